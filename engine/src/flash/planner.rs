//! Decides how regions are emptied. Each cache does its part of a task, and the task is over when all have dropped it.
//!
//! | live records have | regions are compacted if they are | otherwise |
//! |---|---|---|
//! | up to three quarters of the file | up to 90 % full, the emptiest first | |
//! | more: the file is *full* | up to half full | the least recently used records are evicted |

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use super::Queue;
use super::space::{Space, Stream};
use crate::limits::SHARES_MAX;
use crate::{ShareId, ShareSet, Shares};

/// At this use, random overwrites make compaction write each value about one and a half times more.
const FULL_PERCENT: u64 = 75;
/// Long records in a small file can leave much room unused.
const FULL_WITH_SLACK_PERCENT: u64 = 84;
const COMPACTED_PERCENT_MAX: u64 = 90;
const COMPACTED_PERCENT_MAX_IF_FULL: u64 = 50;
/// One task evicts this fraction of a region, so that little more goes than is needed.
const EVICTED_DIVISOR: u64 = 4;

/// Regions whose live records are to leave.
pub(crate) struct Victims {
    /// Sorted.
    pub(super) regions: Vec<usize>,
    /// There is no room to move them to, so they are evicted.
    pub(crate) are_given_up: bool,
    /// They lie behind the end of the file, and get only the room that new records can do without.
    pub(super) is_surplus: bool,
}

/// What each cache is to evict.
pub(crate) struct Quota {
    pub(crate) shares: ShareSet,
    pub(crate) bytes: u64,
    /// Younger records stay, since another cache has older ones.
    pub(crate) idle_ms_min: u64,
}

/// What the planner and one cache tell each other.
#[derive(Default)]
pub(crate) struct Mailbox {
    pub(crate) victims: Queue<Arc<Victims>>,
    pub(crate) quotas: Queue<Arc<Quota>>,
    /// For each share, one more than the idle time of its next victim; 0 if it has none.
    oldest_ms: [AtomicU64; SHARES_MAX],
}

impl Mailbox {
    pub(crate) fn report_oldest(&self, share: ShareId, ms: Option<u64>) {
        self.oldest_ms[share.index()].store(ms.map_or(0, |ms| ms + 1), Relaxed);
    }
}

#[derive(Default)]
pub(super) struct Planner {
    pub(super) mailboxes: Vec<Arc<Mailbox>>,
    victims: Weak<Victims>,
    quota: Weak<Quota>,
    /// The victims since the last tick. What is left in them is leased, or on its way to the disk.
    pub(super) tried: Vec<usize>,
}

impl Planner {
    /// True if the caches have a new task.
    pub(super) fn plan(&mut self, space: &mut Space, shares: &Shares, has_writers: bool) -> bool {
        let regions = Arc::clone(&space.regions);
        let is_above = |bytes: u64, percent: u64| bytes > regions.grid.bytes / 100 * percent;
        let is_full = is_above(regions.all_live_bytes(), FULL_PERCENT)
            || space.spare_count() < space.wanted_count()
                && is_above(
                    space.used().map(|region| space.moving_bytes(region)).sum(),
                    FULL_WITH_SLACK_PERCENT,
                );
        let is_wanted = space.is_wanted || space.has_surplus();
        self.tried.retain(|&region| regions.live_bytes(region) > 0);
        let victims = (is_wanted && self.victims.strong_count() == 0)
            .then(|| self.choose_victims(space, is_full))
            .flatten()
            .map(Arc::new);
        if let Some(victims) = &victims {
            self.victims = Arc::downgrade(victims);
            self.tried.extend(&victims.regions);
            self.mailboxes
                .iter()
                .for_each(|one| one.victims.push(Arc::clone(victims)));
        }

        let may_get_room = self.victims.strong_count() > 0
            || !is_full && (space.awaits_header() || !self.tried.is_empty());
        // What the buffers of readers displace gets the last room, so that an export evicts nothing.
        let is_short =
            space.is_short() && (has_writers || space.spare_count() <= space.kept_count());
        let needs_room = is_wanted && is_short && !may_get_room || is_full && space.has_surplus();
        let quota = (self.quota.strong_count() == 0)
            .then(|| self.choose_quota(space, shares, needs_room))
            .flatten()
            .map(Arc::new);
        if let Some(quota) = &quota {
            self.quota = Arc::downgrade(quota);
            self.mailboxes
                .iter()
                .for_each(|one| one.quotas.push(Arc::clone(quota)));
        }
        victims.is_some() || quota.is_some()
    }

    fn choose_victims(&self, space: &mut Space, is_full: bool) -> Option<Victims> {
        let sparse = (space.spare_count() < space.wanted_count())
            .then(|| self.sparse_regions(space, is_full));
        sparse.flatten().or_else(|| {
            let surplus = space.regions.grid.count;
            (space.has_surplus() && !is_full && !self.tried.contains(&surplus)).then(|| Victims {
                regions: vec![surplus],
                are_given_up: false,
                is_surplus: true,
            })
        })
    }

    /// Several at once, since each task has all stubs looked at.
    fn sparse_regions(&self, space: &mut Space, is_full: bool) -> Option<Victims> {
        let percent_max = if is_full {
            COMPACTED_PERCENT_MAX_IF_FULL
        } else {
            COMPACTED_PERCENT_MAX
        };
        let mut sparse: Vec<_> = space
            .used()
            .filter(|region| {
                !(self.tried.contains(region) || is_full && space.regions.is_being_evicted(*region))
            })
            .map(|region| (space.moving_bytes(region), region))
            .filter(|&(bytes, _)| bytes <= space.regions.grid.region_bytes / 100 * percent_max)
            .collect();
        sparse.sort_unstable();
        let &(least_bytes, emptiest) = sparse.first()?;
        let awaits_region = space.awaits_header() || !self.tried.is_empty();
        if !awaits_region {
            // None is about to replace those that were taken, so compaction needs the ready ones.
            space.taken_count = 0;
        }
        let mut room = space.room_bytes(Stream::Moved) / 100 * COMPACTED_PERCENT_MAX;
        let fitting = sparse
            .iter()
            .take(space.wanted_count())
            .map_while(|&(bytes, region)| {
                room = room.checked_sub(bytes)?;
                Some(region)
            });
        let mut regions: Vec<_> = fitting.collect();
        regions.sort_unstable();
        let lacks_region = regions.is_empty();
        if lacks_region {
            regions.push((!awaits_region).then_some(emptiest)?);
        }
        let leftover_bytes = space.drop_leftovers_of(&regions);
        // A file of version 1 has no leftovers. By their order of use, most records might go before a region is empty.
        let are_given_up =
            lacks_region && leftover_bytes / 100 * COMPACTED_PERCENT_MAX < least_bytes;
        Some(Victims {
            regions,
            are_given_up,
            is_surplus: false,
        })
    }

    /// From shares above their maximums; for room also from those above their minimums, and failing that from any.
    fn choose_quota(&self, space: &Space, shares: &Shares, needs_room: bool) -> Option<Quota> {
        let quota_of = |excess_of: &dyn Fn([u64; 2]) -> u64| {
            let candidates = ShareId::all().take(shares.ids_count()).filter_map(|share| {
                let excess = Some(excess_of(space.regions.excess_of(share, shares)))
                    .filter(|&bytes| bytes > 0)?;
                let ms = self
                    .mailboxes
                    .iter()
                    .map(|one| one.oldest_ms[share.index()].load(Relaxed))
                    .max()?
                    .checked_sub(1)?;
                Some((share, excess, ms))
            });
            // Ages are only known to within a quarter.
            let idle_ms_min = candidates.clone().map(|(.., ms)| ms).max()? / 3 * 2;
            let chosen = candidates.filter(|&(.., ms)| ms >= idle_ms_min);
            let bytes = chosen
                .clone()
                .map(|(_, excess, _)| excess)
                .min()?
                .min(space.regions.grid.region_bytes / EVICTED_DIVISOR);
            Some(Quota {
                shares: chosen.map(|(share, ..)| share).collect(),
                bytes: bytes.div_ceil(self.mailboxes.len() as u64),
                idle_ms_min,
            })
        };
        quota_of(&|[_, above_max]| above_max).or_else(|| {
            needs_room.then(|| {
                quota_of(&|[above_min, _]| above_min).or_else(|| quota_of(&|_| u64::MAX))
            })?
        })
    }
}
