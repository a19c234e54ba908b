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
/// A transfer of less than this fraction of an even part isn't worth it,
const STEPS_PER_PART: usize = 64;
/// but one of this size always is.
const STEP_BYTES_MIN: usize = 1 << 20;
/// How many of these smallest transfers a shard should have free.
const FREE_STEPS: usize = 2;
/// No shard's limit falls below what the longest value needs, with this much for the index and some items,
const KEPT_BESIDE_VALUE_BYTES: usize = 1 << 20;
/// or below this fraction of an even part, if that is less.
const KEPT_DIVISOR: usize = 8;

/// A shard's part of the memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Allotment {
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
    /// of all writes,
    pub(crate) allocated_bytes: usize,
    /// and the number of evicted items.
    pub(crate) evicted: u64,
    /// The bytes that were used in all shards since the last use of the items that go next.
    pub(crate) idle_bytes: u64,
    /// It is still emptying what it lost, and loses no more meanwhile.
    pub(crate) is_giving: bool,
}

impl Allotment {
    /// The allotment of a shard's engine.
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
            allocated_bytes: cache.allocated_bytes_ever(),
            evicted: cache.victims_count(),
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
    /// for a shard that was not written to.
    wanted_bytes: Vec<usize>,
    /// The allotments at the last call.
    seen: Vec<Allotment>,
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
    pub(crate) fn observe(&mut self, allotments: &[Allotment]) {
        // Before the first call, all memory for items was free.
        let unseen = allotments.iter().skip(self.left_bytes.len());
        let for_items = |allotment: &Allotment| {
            allotment
                .limit_bytes
                .saturating_sub(allotment.reserved_bytes)
        };
        self.left_bytes.extend(unseen.map(for_items));
        self.wanted_bytes.resize(allotments.len(), 0);
        self.seen.resize(allotments.len(), Allotment::default());
        let free_bytes = FREE_STEPS * step_bytes_min(allotments);
        for (place, allotment) in allotments.iter().enumerate() {
            let seen = std::mem::replace(&mut self.seen[place], *allotment);
            let used_bytes = allotment.used_bytes - seen.used_bytes;
            let needed_bytes = match allotment.evicted == seen.evicted {
                true => self.left_bytes[place].saturating_sub(allotment.free_bytes),
                // If items were evicted, the free memory says nothing about the need.
                false => usize::try_from(used_bytes / 2).unwrap_or(usize::MAX),
            };
            // Reads need no memory, so no other shard evicts for them.
            let wanted_bytes = match allotment.allocated_bytes - seen.allocated_bytes {
                0 => 0,
                _ => free_bytes.saturating_add(needed_bytes.saturating_mul(2)),
            };
            // A shard that had no free memory to use still needs some.
            self.wanted_bytes[place] = wanted_bytes.max(self.wanted_bytes[place] / 2);
        }
    }

    /// The next transfer, if there should be one. O(shards).
    pub(crate) fn next_transfer(&mut self, allotments: &[Allotment]) -> Option<Transfer> {
        self.left_bytes.clear();
        self.left_bytes
            .extend(allotments.iter().map(|allotment| allotment.free_bytes));
        self.wanted_bytes.resize(allotments.len(), 0);
        let (transfer, is_free) = self.snapshot(allotments).next_transfer()?;
        // So that a transfer doesn't count as memory that was used or freed.
        if is_free {
            self.left_bytes[transfer.from] -= transfer.bytes;
        }
        self.left_bytes[transfer.to] += transfer.bytes;
        Some(transfer)
    }

    fn snapshot<'a>(&'a self, allotments: &'a [Allotment]) -> Snapshot<'a> {
        Snapshot {
            allotments,
            wanted_bytes: &self.wanted_bytes,
            kept_bytes: self.kept_bytes,
            even_bytes: even_bytes(allotments),
            step_bytes: step_bytes_min(allotments),
        }
    }
}

/// The allotments and wishes of all shards at one moment.
struct Snapshot<'a> {
    allotments: &'a [Allotment],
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
        let idle_when_full = |place: usize| self.allotments[place].idle_bytes_when_full();
        let is_older = |place: &usize| idle_when_full(*place) > idle_when_full(to);
        let spare = |place: &usize| self.spare(*place);
        let from = self.places().filter(is_older).max_by_key(spare)?;
        if self.spare(from) < self.step_bytes {
            return None;
        }
        // Half of the free memory, if that is more: a shard that fills fast needs more soon.
        let bytes = self.lacking(to).max(self.spare(from) / 2);
        let bytes = bytes.min(self.spare_at_once(from));
        let bytes = bytes.min(self.allotments[to].growth_bytes);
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
        let bytes = levelling_bytes(&self.allotments[from], &self.allotments[to]) / 4;
        let bytes = bytes.clamp(self.step_bytes, STEP_BYTES_MAX);
        let bytes = bytes.min(self.lacking(to)).min(self.evictable(from));
        Some(Transfer { from, to, bytes })
    }

    fn places(&self) -> std::ops::Range<usize> {
        0..self.allotments.len()
    }

    fn idle(&self, place: usize) -> u64 {
        self.allotments[place].idle_bytes
    }

    /// The shard whose oldest items are the oldest, among those that may lose memory. While that one is still
    /// emptying memory, it can be another whose items are nearly as old.
    fn oldest(&self) -> Option<usize> {
        let has_more = |place: &usize| self.evictable(*place) > self.step_bytes;
        let places = self.places().filter(has_more);
        let idle_bytes_max = places.clone().map(|place| self.idle(place)).max()?;
        let can_give = |place: &usize| !self.allotments[*place].is_giving;
        let oldest = places
            .filter(can_give)
            .max_by_key(|&place| self.idle(place))?;
        (self.idle(oldest) >= idle_bytes_max / 2).then_some(oldest)
    }

    /// How much it can lose by evicting items.
    fn evictable(&self, place: usize) -> usize {
        { self.above_kept(place) }.min(self.allotments[place].items_bytes)
    }

    fn above_kept(&self, place: usize) -> usize {
        let kept_bytes = self.kept_bytes.min(self.even_bytes / KEPT_DIVISOR);
        let kept_bytes = kept_bytes.saturating_add(self.allotments[place].reserved_bytes);
        { self.allotments[place].limit_bytes }.saturating_sub(kept_bytes.min(self.even_bytes))
    }

    fn lacking(&self, place: usize) -> usize {
        let bytes = self.wanted_bytes[place].saturating_sub(self.allotments[place].free_bytes);
        bytes.min(self.allotments[place].growth_bytes)
    }

    /// The free memory that it can lose now.
    fn spare(&self, place: usize) -> usize {
        match self.allotments[place].is_giving {
            true => 0,
            false => self.unwanted(place),
        }
    }

    /// Its free memory beyond what it should have.
    fn unwanted(&self, place: usize) -> usize {
        let bytes = { self.allotments[place].free_bytes }.saturating_sub(self.wanted_bytes[place]);
        bytes.min(self.above_kept(place))
    }

    fn spare_at_once(&self, place: usize) -> usize {
        { self.spare(place) }.min(self.allotments[place].untouched_bytes + RETURNED_BYTES_MAX)
    }
}

/// The limit of each shard if all had the same.
fn even_bytes(allotments: &[Allotment]) -> usize {
    let limit_bytes: usize = allotments
        .iter()
        .map(|allotment| allotment.limit_bytes)
        .sum();
    limit_bytes / allotments.len().max(1)
}

/// The smallest transfer.
fn step_bytes_min(allotments: &[Allotment]) -> usize {
    (even_bytes(allotments) / STEPS_PER_PART).clamp(1, STEP_BYTES_MIN)
}

/// How much must be transferred until the oldest items of both shards have the same age, if items are spread
/// evenly over all ages.
fn levelling_bytes(from: &Allotment, to: &Allotment) -> usize {
    let per_byte =
        |allotment: &Allotment| allotment.idle_bytes as f64 / allotment.items_bytes.max(1) as f64;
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
    use super::{Allotment, Balance, Transfer};

    const MIB: usize = 1 << 20;

    /// Shards that are written to at these speeds, in bytes a millisecond.
    struct Node {
        allotments: Vec<Allotment>,
        speeds: Vec<usize>,
        balance: Balance,
    }

    impl Node {
        fn new(limit_bytes: usize, speeds: &[usize]) -> Self {
            let even_bytes = limit_bytes / speeds.len();
            let allotment = Allotment {
                limit_bytes: even_bytes,
                growth_bytes: limit_bytes,
                free_bytes: even_bytes,
                untouched_bytes: even_bytes,
                ..Allotment::default()
            };
            Self {
                allotments: vec![allotment; speeds.len()],
                speeds: speeds.to_vec(),
                balance: Balance::new(MIB),
            }
        }

        /// Writes for 100 ms, and makes the transfers that are due.
        fn tick(&mut self) -> Option<Transfer> {
            for (allotment, &speed) in self.allotments.iter_mut().zip(&self.speeds) {
                allotment.used_bytes += speed as u64 * 100;
                allotment.allocated_bytes += speed * 100;
                allotment.items_bytes =
                    (allotment.items_bytes + speed * 100).min(allotment.limit_bytes);
                allotment.idle_bytes = match speed {
                    0 => allotment.idle_bytes + 100,
                    _ => (allotment.items_bytes / speed) as u64,
                };
            }
            let mut last = None;
            self.fit();
            self.balance.observe(&self.allotments);
            for _ in 0..self.allotments.len() {
                self.fit();
                let Some(transfer) = self.balance.next_transfer(&self.allotments) else {
                    break;
                };
                self.allotments[transfer.from].limit_bytes -= transfer.bytes;
                self.allotments[transfer.to].limit_bytes += transfer.bytes;
                last = Some(transfer);
            }
            last
        }

        fn fit(&mut self) {
            for allotment in &mut self.allotments {
                allotment.items_bytes = allotment.items_bytes.min(allotment.limit_bytes);
                allotment.free_bytes = allotment.limit_bytes - allotment.items_bytes;
                allotment.untouched_bytes = allotment.free_bytes;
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
        assert!(
            node.allotments[3].items_bytes > 215 * MIB,
            "{:?}",
            node.allotments
        );
        node.speeds = vec![0, 50_000, 0, 0, 0, 0, 0, 0];
        node.run(600);
        assert!(
            node.allotments[1].items_bytes > 215 * MIB,
            "{:?}",
            node.allotments
        );
        let least = node
            .allotments
            .iter()
            .map(|allotment| allotment.limit_bytes)
            .min();
        assert!(least > Some(2 * MIB), "the longest value fits everywhere");
    }

    #[test]
    fn items_become_as_old_everywhere_and_then_nothing_moves() {
        let mut node = Node::new(1024 * MIB, &[1_000, 3_000, 10_000, 90_000]);
        node.run(5_000);
        let ages = node.allotments.iter().map(|allotment| allotment.idle_bytes);
        let (least, most) = (ages.clone().min().unwrap(), ages.max().unwrap());
        assert!(most * 4 <= least * 5 + 4, "{:?}", node.allotments);
        assert_eq!(node.tick(), None);
        let limit_bytes: usize = node
            .allotments
            .iter()
            .map(|allotment| allotment.limit_bytes)
            .sum();
        assert_eq!(limit_bytes, 1024 * MIB, "nothing is lost");
    }

    #[test]
    fn free_room_stays_where_items_are_younger() {
        let shard = |items_bytes, idle_bytes, used_bytes| Allotment {
            limit_bytes: 32 * MIB,
            growth_bytes: 32 * MIB,
            items_bytes,
            free_bytes: 32 * MIB - items_bytes,
            idle_bytes,
            used_bytes,
            allocated_bytes: usize::from(used_bytes > 0),
            evicted: used_bytes,
            ..Allotment::default()
        };
        for (idle_bytes, is_taken) in [(10, false), (1_000, true)] {
            let mut balance = Balance::new(MIB);
            let allotments = [
                shard(28 * MIB, idle_bytes, 0),
                shard(32 * MIB, 100, MIB as u64),
            ];
            balance.observe(&allotments);
            assert_eq!(balance.next_transfer(&allotments).is_some(), is_taken);
        }
    }

    #[test]
    fn nothing_is_evicted_for_a_shard_that_is_only_read() {
        for (allocated_bytes, is_moved) in [(0, false), (1, true)] {
            let shard = |idle_bytes| Allotment {
                limit_bytes: 32 * MIB,
                growth_bytes: 32 * MIB,
                items_bytes: 32 * MIB,
                idle_bytes,
                used_bytes: MIB as u64,
                allocated_bytes,
                ..Allotment::default()
            };
            let (mut balance, allotments) = (Balance::new(MIB), [shard(1_000), shard(10)]);
            balance.observe(&allotments);
            assert_eq!(balance.next_transfer(&allotments).is_some(), is_moved);
        }
    }

    #[test]
    fn nothing_moves_where_there_is_nothing() {
        for allotments in [&[][..], &[Allotment::default()], &[Allotment::default(); 2]] {
            let mut balance = Balance::new(MIB);
            assert_eq!(
                balance.next_transfer(allotments),
                None,
                "before any snapshot"
            );
            balance.observe(allotments);
            assert_eq!(balance.next_transfer(allotments), None);
        }
    }
}
