//! Decides what is loaded when a snapshot is larger than the memory.
//!
//! Items come in their order of use, so the engines evict the oldest by themselves. That fails in three cases, which show
//! only while loading, so it then starts over:
//!
//! 1. A value evicts all others, and still doesn't fit. The next pass skips it.
//! 2. The protected items did fit before the restart, but now take more pages: a full server had left shrunken collections in
//!    their old chunks. The next pass pads those, and exceeds the limit a little if that is not enough.
//! 3. The protected items alone don't fit. The next pass takes only them, and evicts the oldest. In a cluster a
//!    copy of a range must have all of them, so the next pass takes only the primaries, and gives up whole ranges.

use fulmar_cluster::{Range, RangeSet};
use fulmar_engine::{Cache, Key};

use super::load::{Name, Placed, is_name_of};
use super::record::{Kind, Record};
use super::summary::Summary;
use crate::memory::limit_of;
use crate::{Budget, Labels, Shard, Shortage, Writes};

/// Only a value with this share of the memory limit is taken for the cause of a shortage.
const LARGE_DIVISOR: usize = 16;
/// Bounds on the first case.
const OVERSIZED_MAX: usize = 64;
const PASSES_MAX: usize = 5;
const DROPPED_PER_CALL: usize = 4_096;
/// More than the parts in an ordinary block take in memory.
const PARTS_BYTES: isize = 512 << 10;

/// What another pass over a snapshot takes. Where shards differ, the greater one is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pass {
    /// The items that the policy may not evict.
    Protected,
    /// The ranges of which the node was the primary.
    Primaries,
    /// All, with collections of rare sizes padded. What fitted before the restart may exceed the limit a little.
    Tight,
    /// All but the values that have proved too large.
    All,
}

/// What has not fitted into a shard.
#[derive(Default)]
pub(crate) struct Fit {
    /// Records have been loaded, and more may follow.
    pub(crate) is_under_way: bool,
    /// Then there is only one pass.
    pub(super) is_beside_clients: bool,
    /// The values that lack their last effects if that pass fails.
    pub(super) edited: Vec<Name>,
    passes_count: usize,
    oversized: Vec<Name>,
    takes_only_protected: bool,
    takes_only_primaries: bool,
    /// The shards and the bytes that the saving server had in use. Release 0.3 did not note the bytes.
    pub(super) saved_with: (usize, Option<u64>),
    has_collections: bool,
    is_tight: bool,
    /// A tight pass has begun, or it is too late for one.
    has_been_tight: bool,
    wanted: Option<Pass>,
    /// The engine's count at the last failure. If it is the same at the next, that has another cause.
    out_of_memory: u64,
    pub(super) dropped_count: u64,
}

impl Fit {
    pub(super) fn is_oversized(&self, key: &Key<'_>) -> bool {
        self.oversized.iter().any(|name| is_name_of(name, key))
    }

    fn add_oversized(&mut self, name: Name) {
        let has_room = self.oversized.len() < OVERSIZED_MAX && self.passes_count < PASSES_MAX;
        if has_room && !self.oversized.contains(&name) {
            self.oversized.push(name);
            self.wanted = Some(Pass::All);
        }
    }

    /// Gives the engine its policies back.
    pub(super) fn end_pass(&mut self, cache: &mut Cache) {
        cache.pad_collections(false);
        if std::mem::take(&mut self.takes_only_protected) {
            self.dropped_count += cache.stats().evicted;
            cache.suspend_policies(false);
        }
    }
}

impl Shard {
    /// Whether this pass leaves out a record. Its item is counted if that is for lack of room.
    #[inline]
    pub(super) fn skips(&mut self, key: &Key<'_>, record: &Record<'_>) -> bool {
        let fit = &mut self.fit;
        let (skips, lacks_room) = match &self.replica {
            Some(replica) => (
                Range::from_index(key.plain_range())
                    .is_none_or(|range| !replica.replication.is_restored(range)),
                fit.takes_only_primaries || fit.dropped_count > 0,
            ),
            None => (
                fit.takes_only_protected && self.cache.may_lose(key, record.deadline.is_some()),
                true,
            ),
        };
        fit.has_collections |= record.kind == Kind::Collection;
        fit.dropped_count += u64::from(skips && lacks_room && record.kind.is_whole());
        skips
    }

    /// In a cluster, drops what it has loaded of a range, and takes no more of it.
    pub(super) fn give_up_copy(&mut self, range: u16) {
        let Some(replica) = &mut self.replica else {
            return;
        };
        replica
            .replication
            .forget_restored(|one| one.index() == range);
        self.free_unfinished(|one| one == range);
        let before = self.cache.len();
        for database in Labels::databases() {
            let mut cursor = 0;
            while let next @ 1.. =
                self.cache
                    .drop_range(database.range(range), cursor, DROPPED_PER_CALL)
            {
                cursor = next;
            }
        }
        self.fit.dropped_count += (before - self.cache.len()) as u64;
    }

    pub(super) fn is_large(&self, bytes_count: usize) -> bool {
        let limit =
            (self.budget.as_ref()).map_or_else(|| limit_of(&self.cache), |budget| budget.limit());
        bytes_count >= limit / LARGE_DIVISOR
    }

    /// Beside clients the oldest values come last, so the parts of a large one would evict younger items.
    pub(super) fn declines_part(&self, key: &Key<'_>, has_deadline: bool) -> bool {
        self.fit.is_beside_clients
            && self.may_drop(key, has_deadline)
            && self.cache.stats().evicted > 0
            && self
                .budget
                .as_ref()
                .is_none_or(|budget| budget.available() < 2 * PARTS_BYTES)
    }

    /// Whether this pass may evict a key.
    pub(super) fn may_drop(&self, key: &Key<'_>, has_deadline: bool) -> bool {
        self.fit.takes_only_protected || self.cache.may_lose(key, has_deadline)
    }

    /// Whether the server that saved the snapshot had no more room than this one.
    fn has_former_room(&self) -> bool {
        let (shards_count, bytes) = self.fit.saved_with;
        self.budget.as_ref().is_some_and(|budget| {
            budget.shards_count() <= shards_count
                && bytes.is_none_or(|bytes| bytes <= budget.limit() as u64)
        })
    }

    /// The memory that the next records may take. What was in memory before may include all of the reserve.
    pub fn loading_writes(&self, budget: &Budget) -> Writes {
        let is_only_pass = self.fit.is_beside_clients && budget.needs_claims();
        match (self.fit.is_tight || is_only_pass) && self.has_former_room() {
            true => Writes::Exceeding(budget.restart_credit()),
            false => Writes::Admitted,
        }
    }

    /// Notes that a record could not be applied. A large value is named.
    #[cold]
    pub(super) fn note_misfit(&mut self, key: &Key<'_>, has_deadline: bool, large: Option<Name>) {
        let may_drop = self.may_drop(key, has_deadline);
        let may_tighten =
            !self.fit.has_been_tight && (self.fit.has_collections || self.has_former_room());
        let (fit, count) = (&mut self.fit, self.cache.stats().out_of_memory);
        if std::mem::replace(&mut fit.out_of_memory, count) == count {
            return;
        }
        match (may_drop, large) {
            (true, Some(name)) => fit.add_oversized(name),
            (false, _) if may_tighten => fit.wanted = fit.wanted.max(Some(Pass::Tight)),
            (false, _) if self.replica.is_none() => {
                fit.wanted = fit.wanted.max(Some(Pass::Protected));
            }
            (false, _) if !fit.takes_only_primaries => {
                fit.wanted = fit.wanted.max(Some(Pass::Primaries));
            }
            _ => {}
        }
    }

    /// To be called if a pass ends early for a protected item. An unfinished value can't be evicted, so it may have
    /// taken that item's room.
    pub fn abandon_pass(&mut self) {
        for staged in &self.staged {
            let (database, name) = &staged.key;
            if self.may_drop(
                &self.cache.key(name).in_database(*database),
                staged.has_deadline,
            ) && self.is_large(staged.bytes_count)
            {
                self.fit.add_oversized(staged.key.clone());
            }
        }
    }

    /// The pass that should follow this one, if any.
    pub fn wanted_pass(&self) -> Option<Pass> {
        self.fit.wanted.filter(|_| !self.fit.is_beside_clients)
    }

    /// Forgets what it has loaded, for another pass.
    pub fn begin_pass(&mut self, pass: Pass, summary: &Summary, primaries: &RangeSet) {
        self.free_unfinished(|_| true);
        self.cache.flush();
        self.cache.shrink_reserve(false);
        self.fit.end_pass(&mut self.cache);
        self.cache.reset_stats();
        self.fit = Fit {
            passes_count: self.fit.passes_count + 1,
            oversized: std::mem::take(&mut self.fit.oversized),
            takes_only_primaries: pass == Pass::Primaries,
            is_tight: pass == Pass::Tight || pass == Pass::All && self.fit.is_tight,
            has_been_tight: self.fit.has_been_tight || pass != Pass::All,
            ..Fit::default()
        };
        self.cache.pad_collections(self.fit.is_tight);
        self.begin_loading(summary);
        if let (Pass::Primaries, Some(replica)) = (pass, &mut self.replica) {
            replica
                .replication
                .forget_restored(|range| !primaries.contains(range));
        }
        if pass == Pass::Protected {
            self.fit.takes_only_protected = true;
            self.cache.suspend_policies(true);
        }
    }
}

impl Budget {
    /// Evicts the oldest items of all shards for a block's large values, and to refill the reserve. A shard would evict
    /// all its own first, and fail if the others are in use then. False if they are in use now.
    pub fn make_room_for(&self, records: &[Placed<'_>], used_bytes_in_all: u64) -> bool {
        let has_parts = (records.iter())
            .any(|one| matches!(one.record.kind, Kind::StringPart | Kind::CollectionPart));
        let wanted = if has_parts { PARTS_BYTES } else { 0 };
        if self.available() >= wanted {
            return true;
        }
        // The items may have had the pages that each engine keeps free, too.
        let needs_all_pages = self.needs_claims() && self.is_deep_in_reserve();
        for place in 0..self.shards_count() {
            self.with(place, &mut (), |cache| {
                cache.observe_used_in_all(used_bytes_in_all);
                if needs_all_pages {
                    cache.shrink_reserve(true);
                }
            });
        }
        // By age alone: a shard that has finished loading is calm, but its items are no older for that.
        self.make_room_in_order(&|_| true, |_| true, wanted, usize::MAX, &mut ())
            != Err(Shortage::Busy)
    }
}
