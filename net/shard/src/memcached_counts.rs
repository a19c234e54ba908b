//! The outcomes of memcached's commands, as its `stats` has them.

/// One of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is named as memcached names it")]
pub enum MemcachedCounter {
    CmdSet,
    CmdFlush,
    GetHits,
    GetMisses,
    DeleteHits,
    DeleteMisses,
    IncrHits,
    IncrMisses,
    DecrHits,
    DecrMisses,
    CasHits,
    CasMisses,
    CasBadval,
    TouchHits,
    TouchMisses,
}

/// In the order of the variants.
const NAMES: [&str; 15] = [
    "cmd_set",
    "cmd_flush",
    "get_hits",
    "get_misses",
    "delete_hits",
    "delete_misses",
    "incr_hits",
    "incr_misses",
    "decr_hits",
    "decr_misses",
    "cas_hits",
    "cas_misses",
    "cas_badval",
    "touch_hits",
    "touch_misses",
];

/// All of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemcachedCounts([u64; NAMES.len()]);

impl MemcachedCounts {
    #[inline]
    pub(crate) fn add(&mut self, counter: MemcachedCounter, count: u64) {
        self.0[counter as usize] += count;
    }

    pub(crate) fn add_all(&mut self, other: &Self) {
        (self.0.iter_mut().zip(other.0)).for_each(|(sum, count)| *sum += count);
    }

    /// Each with its name, and the sums of some.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let sum = |one: MemcachedCounter, other: MemcachedCounter| {
            self.0[one as usize] + self.0[other as usize]
        };
        let sums = [
            (
                "cmd_get",
                sum(MemcachedCounter::GetHits, MemcachedCounter::GetMisses),
            ),
            (
                "cmd_touch",
                sum(MemcachedCounter::TouchHits, MemcachedCounter::TouchMisses),
            ),
        ];
        sums.into_iter().chain(NAMES.into_iter().zip(self.0))
    }
}
