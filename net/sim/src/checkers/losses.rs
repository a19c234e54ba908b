//! A loss of ranges is reported if, and only if, there was one. A range is lost only if no node had it after the last death.
//!
//! The *witnesses* are keys that are written, replicated and saved before anything else happens.

use std::collections::BTreeMap;

use fulmar_cluster::Range;
use fulmar_engine::Time;

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};
use crate::kernel::MS;
use crate::world::Process;

/// For so long the last messages of a dead primary can end a full sync, which gives an outdated copy its turn to be emptied.
const IN_FLIGHT_US: u64 = 100 * MS;
/// For so long ranges go on moving, since nobody knows of the death.
const UNNOTICED_US: u64 = 800 * MS;

pub(crate) fn witnesses() -> impl Iterator<Item = String> {
    (0..64).map(|number| format!("witness:{number}"))
}

#[derive(Default)]
pub(crate) struct Losses {
    /// Some node has counted lost ranges, or has said at its exit that it gave some up.
    pub(crate) is_reported: bool,
    /// A node has said so while a smaller one was left, which may have evicted its keys.
    pub(crate) is_crowding_reported: bool,
    pub(crate) is_snapshot_damaged: bool,
    /// When all copies and snapshots had the witnesses.
    pub(crate) written_at: Option<u64>,
    /// The witnesses that were seen in a complete copy since a process last ended: on which machine, and when.
    seen: BTreeMap<String, (usize, u64)>,
    last_death_at: u64,
}

impl Losses {
    pub(crate) fn note_death(&mut self, now: u64) {
        self.seen.clear();
        self.last_death_at = now;
    }

    pub(crate) fn look_at(&mut self, machine: usize, process: &Process, now: u64) {
        let shards = process.shards().filter(|_| !process.node.is_loading());
        for mut shard in shards.filter_map(|index| process.node.take_shard(index)) {
            let shard = shard.get();
            let (cache, complete) = (
                shard.cache(),
                shard
                    .replication()
                    .map_or_default(|one| one.complete_ranges()),
            );
            let is_here = |key: &String| {
                let range = Range::of(key.as_bytes());
                complete.contains(range)
                    && !shard.replication().is_some_and(|one| {
                        one.is_outdated(range) && now < self.last_death_at + IN_FLIGHT_US
                    })
                    && cache.peek(&cache.key(key.as_bytes()), Time(0)).is_some()
            };
            self.seen
                .extend(witnesses().filter(is_here).map(|key| (key, (machine, now))));
        }
    }

    /// `missing` are the witnesses that are gone at the end.
    pub(crate) fn check(&self, missing: &[String], timeline: &Timeline, now: u64) -> Verdict {
        let setup = &timeline.setup;
        let must_restore = setup.restores_protected_keys() && !self.is_snapshot_damaged;
        let is_reported = self.is_reported || self.is_crowding_reported;
        let mut is_lost = false;
        for key in missing {
            let case = &Case::of_key(key, 0..now);
            // Where memory is short, a cut-off node may have too many invalidations to tell them apart.
            let is_dropped = timeline.excuse(Excuse::Evicted, case, timeline.was_evicted(case))
                || timeline.excuse(
                    Excuse::Invalidated,
                    case,
                    setup.is_memory_full && timeline.was_invalidated(case),
                );
            if !is_dropped {
                let seen = self
                    .seen
                    .get(key)
                    .filter(|_| !timeline.excuse(Excuse::NoMerges, case, setup.is_upgraded))
                    .filter(|&&(_, at)| {
                        let is_spare = setup.replicas == 0 && setup.changes_layout;
                        let is_early = at < self.last_death_at + UNNOTICED_US;
                        !timeline.excuse(Excuse::SpareCopy, case, is_spare && is_early)
                    });
                require(seen.is_none(), || {
                    format!("{key} is lost, although a node had it after the last death: {seen:?}")
                })?;
                is_lost = timeline.excuse(
                    Excuse::LostRange,
                    case,
                    timeline.has_lost_copies(case) && !must_restore,
                );
                require(is_lost, || {
                    format!("{key} is lost, although a copy of it has survived")
                })?;
                require(is_reported || !setup.is_cluster, || {
                    format!("{key} is lost, and no node has reported it")
                })?;
            }
        }
        let all = &Case {
            keys: None,
            machines: 0,
            span: 0..now,
        };
        let is_crowded = setup.is_memory_full && !self.is_reported;
        require(
            !is_reported
                || is_lost
                || timeline.excuse(Excuse::Evicted, all, is_crowded)
                || timeline.excuse(Excuse::IncompleteCopy, all, timeline.has_lost_copies(all)),
            || "a loss was reported, but there was none".to_owned(),
        )
    }
}
