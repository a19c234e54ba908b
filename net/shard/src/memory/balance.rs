//! Divides the node's memory between its shards.
//!
//! There is one limit for the node, but each shard evicts by a limit of its own. So memory that a shard does
//! not use goes to those that fill up, unless its own items are younger than theirs, since then it needs the
//! memory soon. Once all memory is used, it goes from the shard whose oldest items are the oldest to the
//! shard whose oldest items are the youngest, until their ages are about the same.

use fulmar_engine::Cache;
use fulmar_engine::limits::PAGE_BYTES;

/// The most memory with items that one transfer takes: emptying it takes some milliseconds, spread over many
/// turns.
const STEP_BYTES_MAX: usize = 32 << 20;
/// The most free but resident memory that one transfer takes: it is returned to the system in a single turn.
const RETURNED_BYTES_MAX: usize = 4 << 20;
/// A transfer of less than this fraction of an even share isn't worth it,
const STEPS_PER_SHARE: usize = 64;
/// but one of this size always is.
const STEP_BYTES_MIN: usize = 1 << 20;
/// How many of these smallest transfers a shard should have free.
const FREE_STEPS: usize = 2;
/// No shard's limit falls below what the longest value needs, with this much for the index and some items,
const KEPT_BESIDE_VALUE_BYTES: usize = 1 << 20;
/// or below this fraction of an even share, if that is less.
const KEPT_DIVISOR: usize = 8;

/// A shard's part of the memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    /// Its limit,
    pub(crate) limit_bytes: usize,
    /// and how much higher it can be set.
    pub(crate) growth_bytes: usize,
    /// Of the limit: what logs and the engine's own tables take,
    pub(crate) reserved_bytes: usize,
    /// what evictable items take,
    pub(crate) items_bytes: usize,
    /// what is free for items,
    pub(crate) free_bytes: usize,
    /// and how much of that is not resident.
    pub(crate) untouched_bytes: usize,
    /// The bytes of all uses of items so far,
    pub(crate) used_bytes: u64,
    /// and the number of evicted items.
    pub(crate) evicted: u64,
    /// The bytes that were used in all shards since the last use of the items that go next.
    pub(crate) idle_bytes: u64,
    /// It is still emptying what it lost, and loses no more meanwhile.
    pub(crate) is_giving: bool,
}

impl Share {
    /// The share of a shard's engine.
    pub(crate) fn of(cache: &Cache) -> Self {
        let stats = cache.stats();
        let bytes = |pages: u64| usize::try_from(pages * PAGE_BYTES as u64).unwrap_or(usize::MAX);
        let pinned_bytes = stats.uncommitted_bytes + stats.leased_bytes;
        let pinned_bytes = usize::try_from(pinned_bytes).unwrap_or(usize::MAX);
        Self {
            limit_bytes: usize::try_from(stats.memory_bytes_max).unwrap_or(usize::MAX),
            growth_bytes: cache.growth_bytes(),
            reserved_bytes: usize::try_from(stats.reserved_bytes)
                .unwrap_or(usize::MAX)
                .saturating_add(cache.side_bytes()),
            items_bytes: cache.evictable_bytes().saturating_sub(pinned_bytes),
            free_bytes: cache.free_bytes(),
            untouched_bytes: bytes(stats.pages_total.saturating_sub(stats.pages_resident)),
            used_bytes: cache.used_bytes_ever(),
            evicted: stats.evicted,
            idle_bytes: cache.oldest_idle_bytes(),
            is_giving: false,
        }
    }

    /// An estimate of how old its oldest items will be once its free memory is used.
    fn idle_bytes_when_full(&self) -> f64 {
        match self.items_bytes {
            0 => f64::INFINITY,
            items => self.idle_bytes as f64 * (1.0 + self.free_bytes as f64 / items as f64),
        }
    }

    /// Adds this much to its limit.
    pub(crate) fn gain(&mut self, bytes: usize) {
        self.free_bytes += bytes;
        self.growth_bytes = self.growth_bytes.saturating_sub(bytes);
    }
}

/// Memory that goes from one shard to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    /// The index of the shard that loses it.
    pub(crate) from: usize,
    /// The index of the shard that gets it.
    pub(crate) to: usize,
    /// How much.
    pub(crate) bytes: usize,
}

/// The state kept between two decisions.
#[derive(Clone, Debug)]
pub(crate) struct Balance {
    /// The memory that the longest value needs.
    kept_bytes: usize,
    /// The free memory of each shard after the last transfer.
    left_bytes: Vec<usize>,
    /// The free memory that each shard should have: twice what it has used since, plus some for a start. 0
    /// for a shard that was not used.
    wanted_bytes: Vec<usize>,
    /// The shares at the last call.
    seen: Vec<Share>,
}

impl Balance {
    /// For shards with values of up to this length.
    pub(crate) fn new(value_bytes_max: usize) -> Self {
        Self {
            kept_bytes: value_bytes_max + value_bytes_max / 16 + KEPT_BESIDE_VALUE_BYTES,
            left_bytes: Vec::new(),
            wanted_bytes: Vec::new(),
            seen: Vec::new(),
        }
    }

    /// Measures how much memory the shards have used since the last call. To be called at regular intervals.
    pub(crate) fn observe(&mut self, shares: &[Share]) {
        // Before the first call, all memory for items was free.
        let unseen = shares.iter().skip(self.left_bytes.len());
        let for_items = |share: &Share| share.limit_bytes.saturating_sub(share.reserved_bytes);
        self.left_bytes.extend(unseen.map(for_items));
        self.wanted_bytes.resize(shares.len(), 0);
        self.seen.resize(shares.len(), Share::default());
        let free_bytes = FREE_STEPS * step_bytes_min(shares);
        for (place, share) in shares.iter().enumerate() {
            let seen = std::mem::replace(&mut self.seen[place], *share);
            let used_bytes = share.used_bytes - seen.used_bytes;
            let needed_bytes = match share.evicted == seen.evicted {
                true => self.left_bytes[place].saturating_sub(share.free_bytes),
                // If items were evicted, the free memory says nothing about the need.
                false => usize::try_from(used_bytes / 2).unwrap_or(usize::MAX),
            };
            let wanted_bytes = match used_bytes {
                0 => 0,
                _ => free_bytes.saturating_add(needed_bytes.saturating_mul(2)),
            };
            // A shard that had no free memory to use still needs some.
            self.wanted_bytes[place] = wanted_bytes.max(self.wanted_bytes[place] / 2);
        }
    }

    /// The next transfer, if there should be one. O(shards).
    pub(crate) fn next_transfer(&mut self, shares: &[Share]) -> Option<Transfer> {
        self.left_bytes.clear();
        self.left_bytes
            .extend(shares.iter().map(|share| share.free_bytes));
        self.wanted_bytes.resize(shares.len(), 0);
        let (transfer, is_free) = self.snapshot(shares).next_transfer()?;
        // So that a transfer doesn't count as memory that was used or freed.
        if is_free {
            self.left_bytes[transfer.from] -= transfer.bytes;
        }
        self.left_bytes[transfer.to] += transfer.bytes;
        Some(transfer)
    }

    fn snapshot<'a>(&'a self, shares: &'a [Share]) -> Snapshot<'a> {
        Snapshot {
            shares,
            wanted_bytes: &self.wanted_bytes,
            kept_bytes: self.kept_bytes,
            even_bytes: even_bytes(shares),
            step_bytes: step_bytes_min(shares),
        }
    }
}

/// The shares and wishes of all shards at one moment.
struct Snapshot<'a> {
    shares: &'a [Share],
    wanted_bytes: &'a [usize],
    kept_bytes: usize,
    even_bytes: usize,
    /// The smallest transfer.
    step_bytes: usize,
}

impl Snapshot<'_> {
    /// The next transfer, and whether it takes free memory.
    fn next_transfer(&self) -> Option<(Transfer, bool)> {
        let to = self.places().max_by_key(|&place| self.lacking(place))?;
        if self.lacking(to) < self.step_bytes {
            return None;
        }
        let of_free = self.of_free(to).map(|transfer| (transfer, true));
        of_free.or_else(|| Some((self.of_items()?, false)))
    }

    /// Takes free memory from the shard that needs it least.
    fn of_free(&self, to: usize) -> Option<Transfer> {
        // A shard with free memory but young items got that memory for its next items.
        let idle_when_full = |place: usize| self.shares[place].idle_bytes_when_full();
        let is_older = |place: &usize| idle_when_full(*place) > idle_when_full(to);
        let spare = |place: &usize| self.spare(*place);
        let from = self.places().filter(is_older).max_by_key(spare)?;
        if self.spare(from) < self.step_bytes {
            return None;
        }
        // Half of the free memory, if that is more: a shard that fills fast needs more soon.
        let bytes = self.lacking(to).max(self.spare(from) / 2);
        let bytes = bytes.min(self.spare_at_once(from));
        let bytes = bytes.min(self.shares[to].growth_bytes);
        Some(Transfer { from, to, bytes })
    }

    /// Takes memory with items from the shard whose oldest items are the oldest, for the shard that lacks
    /// memory and whose oldest items are the youngest.
    fn of_items(&self) -> Option<Transfer> {
        let from = self.oldest()?;
        let to = { self.places() }
            .filter(|&place| self.lacking(place) >= self.step_bytes)
            .min_by_key(|&place| self.idle(place))?;
        // Ages are accurate to some percent.
        if self.idle(from) <= self.idle(to) + self.idle(to) / 16 {
            return None;
        }
        // Only a quarter of what would make the ages equal, since they are estimates.
        let bytes = levelling_bytes(&self.shares[from], &self.shares[to]) / 4;
        let bytes = bytes.clamp(self.step_bytes, STEP_BYTES_MAX);
        let bytes = bytes.min(self.lacking(to)).min(self.evictable(from));
        Some(Transfer { from, to, bytes })
    }

    fn places(&self) -> std::ops::Range<usize> {
        0..self.shares.len()
    }

    fn idle(&self, place: usize) -> u64 {
        self.shares[place].idle_bytes
    }

    /// The shard whose oldest items are the oldest, among those that may lose memory. While that one is still
    /// emptying memory, it can be another whose items are nearly as old.
    fn oldest(&self) -> Option<usize> {
        let has_more = |place: &usize| self.evictable(*place) > self.step_bytes;
        let places = self.places().filter(has_more);
        let idle_bytes_max = places.clone().map(|place| self.idle(place)).max()?;
        let can_give = |place: &usize| !self.shares[*place].is_giving;
        let oldest = places
            .filter(can_give)
            .max_by_key(|&place| self.idle(place))?;
        (self.idle(oldest) >= idle_bytes_max / 2).then_some(oldest)
    }

    /// How much it can lose by evicting items.
    fn evictable(&self, place: usize) -> usize {
        { self.above_kept(place) }.min(self.shares[place].items_bytes)
    }

    fn above_kept(&self, place: usize) -> usize {
        let kept_bytes = self.kept_bytes.min(self.even_bytes / KEPT_DIVISOR);
        let kept_bytes = kept_bytes.saturating_add(self.shares[place].reserved_bytes);
        { self.shares[place].limit_bytes }.saturating_sub(kept_bytes.min(self.even_bytes))
    }

    fn lacking(&self, place: usize) -> usize {
        let bytes = self.wanted_bytes[place].saturating_sub(self.shares[place].free_bytes);
        bytes.min(self.shares[place].growth_bytes)
    }

    /// The free memory that it can lose now.
    fn spare(&self, place: usize) -> usize {
        match self.shares[place].is_giving {
            true => 0,
            false => self.unwanted(place),
        }
    }

    /// Its free memory beyond what it should have.
    fn unwanted(&self, place: usize) -> usize {
        let bytes = { self.shares[place].free_bytes }.saturating_sub(self.wanted_bytes[place]);
        bytes.min(self.above_kept(place))
    }

    fn spare_at_once(&self, place: usize) -> usize {
        { self.spare(place) }.min(self.shares[place].untouched_bytes + RETURNED_BYTES_MAX)
    }
}

/// The limit of each shard if all had the same.
fn even_bytes(shares: &[Share]) -> usize {
    let limit_bytes: usize = shares.iter().map(|share| share.limit_bytes).sum();
    limit_bytes / shares.len().max(1)
}

/// The smallest transfer.
fn step_bytes_min(shares: &[Share]) -> usize {
    (even_bytes(shares) / STEPS_PER_SHARE).clamp(1, STEP_BYTES_MIN)
}

/// How much must be transferred until the oldest items of both shards have the same age, if items are spread
/// evenly over all ages.
fn levelling_bytes(from: &Share, to: &Share) -> usize {
    let per_byte = |share: &Share| share.idle_bytes as f64 / share.items_bytes.max(1) as f64;
    let bytes = (from.idle_bytes - to.idle_bytes) as f64 / (per_byte(from) + per_byte(to));
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "less than one of them has"
    )]
    let bytes = bytes as usize;
    bytes
}

#[cfg(test)]
mod tests {
    use super::{Balance, Share, Transfer};

    const MIB: usize = 1 << 20;

    /// Shards that are written to at these speeds, in bytes a millisecond.
    struct Node {
        shares: Vec<Share>,
        speeds: Vec<usize>,
        balance: Balance,
    }

    impl Node {
        fn new(limit_bytes: usize, speeds: &[usize]) -> Self {
            let even_bytes = limit_bytes / speeds.len();
            let share = Share {
                limit_bytes: even_bytes,
                growth_bytes: limit_bytes,
                free_bytes: even_bytes,
                untouched_bytes: even_bytes,
                ..Share::default()
            };
            Self {
                shares: vec![share; speeds.len()],
                speeds: speeds.to_vec(),
                balance: Balance::new(MIB),
            }
        }

        /// Writes for 100 ms, and makes the transfers that are due.
        fn tick(&mut self) -> Option<Transfer> {
            for (share, &speed) in self.shares.iter_mut().zip(&self.speeds) {
                share.used_bytes += speed as u64 * 100;
                share.items_bytes = (share.items_bytes + speed * 100).min(share.limit_bytes);
                share.idle_bytes = match speed {
                    0 => share.idle_bytes + 100,
                    _ => (share.items_bytes / speed) as u64,
                };
            }
            let mut last = None;
            self.fit();
            self.balance.observe(&self.shares);
            for _ in 0..self.shares.len() {
                self.fit();
                let Some(transfer) = self.balance.next_transfer(&self.shares) else {
                    break;
                };
                self.shares[transfer.from].limit_bytes -= transfer.bytes;
                self.shares[transfer.to].limit_bytes += transfer.bytes;
                last = Some(transfer);
            }
            last
        }

        fn fit(&mut self) {
            for share in &mut self.shares {
                share.items_bytes = share.items_bytes.min(share.limit_bytes);
                share.free_bytes = share.limit_bytes - share.items_bytes;
                share.untouched_bytes = share.free_bytes;
            }
        }

        fn run(&mut self, ticks: usize) {
            for _ in 0..ticks {
                self.tick();
            }
        }
    }

    #[test]
    fn one_busy_shard_gets_nearly_all() {
        let mut node = Node::new(256 * MIB, &[0, 0, 0, 50_000, 0, 0, 0, 0]);
        node.run(100);
        assert!(node.shares[3].items_bytes > 215 * MIB, "{:?}", node.shares);
        node.speeds = vec![0, 50_000, 0, 0, 0, 0, 0, 0];
        node.run(600);
        assert!(node.shares[1].items_bytes > 215 * MIB, "{:?}", node.shares);
        let least = node.shares.iter().map(|share| share.limit_bytes).min();
        assert!(least > Some(2 * MIB), "the longest value fits everywhere");
    }

    #[test]
    fn items_become_as_old_everywhere_and_then_nothing_moves() {
        let mut node = Node::new(1024 * MIB, &[1_000, 3_000, 10_000, 90_000]);
        node.run(5_000);
        let ages = node.shares.iter().map(|share| share.idle_bytes);
        let (least, most) = (ages.clone().min().unwrap(), ages.max().unwrap());
        assert!(most * 4 <= least * 5 + 4, "{:?}", node.shares);
        assert_eq!(node.tick(), None);
        let limit_bytes: usize = node.shares.iter().map(|share| share.limit_bytes).sum();
        assert_eq!(limit_bytes, 1024 * MIB, "nothing is lost");
    }

    #[test]
    fn free_room_stays_where_items_are_younger() {
        let shard = |items_bytes, idle_bytes, used_bytes| Share {
            limit_bytes: 32 * MIB,
            growth_bytes: 32 * MIB,
            items_bytes,
            free_bytes: 32 * MIB - items_bytes,
            idle_bytes,
            used_bytes,
            evicted: used_bytes,
            ..Share::default()
        };
        for (idle_bytes, is_taken) in [(10, false), (1_000, true)] {
            let mut balance = Balance::new(MIB);
            let shares = [
                shard(28 * MIB, idle_bytes, 0),
                shard(32 * MIB, 100, MIB as u64),
            ];
            balance.observe(&shares);
            assert_eq!(balance.next_transfer(&shares).is_some(), is_taken);
        }
    }

    #[test]
    fn nothing_moves_where_there_is_nothing() {
        for shares in [&[][..], &[Share::default()], &[Share::default(); 2]] {
            let mut balance = Balance::new(MIB);
            assert_eq!(balance.next_transfer(shares), None, "before any snapshot");
            balance.observe(shares);
            assert_eq!(balance.next_transfer(shares), None);
        }
    }
}
