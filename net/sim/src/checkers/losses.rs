//! A loss of ranges is reported if, and only if, there was one. A range is lost only if no node had it after the last death.
//!
//! The *witnesses* are keys that are written, replicated and saved before anything else happens.

use std::collections::BTreeMap;

use fulmar_cluster::Range;
use fulmar_engine::Time;

use super::timeline::Timeline;
use super::{Case, Excuse, Verdict, require};
use crate::world::Process;

pub(crate) fn witnesses() -> impl Iterator<Item = String> {
    (0..64).map(|number| format!("witness:{number}"))
}

#[derive(Default)]
pub(crate) struct Losses {
    /// Some node has counted lost ranges, or has said at its exit that it gave some up.
    pub(crate) is_reported: bool,
    pub(crate) has_drained_into_smaller: bool,
    pub(crate) is_snapshot_damaged: bool,
    /// When all copies and snapshots had the witnesses.
    pub(crate) written_at: Option<u64>,
    /// The witnesses that were seen in a complete copy since a process last ended: on which machine, and when.
    pub(crate) seen: BTreeMap<String, (usize, u64)>,
}

impl Losses {
    pub(crate) fn look_at(&mut self, machine: usize, process: &Process, now: u64) {
        let shards = process.shards().filter(|_| !process.node.is_loading());
        for mut shard in shards.filter_map(|index| process.node.take_shard(index)) {
            let shard = shard.get();
            let (cache, complete) = (
                shard.cache(),
                shard
                    .replication()
                    .map(|one| one.complete_ranges())
                    .unwrap_or_default(),
            );
            let is_here = |key: &String| {
                let range = Range::of(key.as_bytes());
                // An outdated copy can have its turn before its node notices that the primary has died.
                complete.contains(range)
                    && !shard
                        .replication()
                        .is_some_and(|one| one.is_outdated(range))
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
                    .filter(|_| !timeline.excuse(Excuse::NoMerges, case, setup.is_upgraded));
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
                require(self.is_reported || !setup.is_cluster, || {
                    format!("{key} is lost, and no node has reported it")
                })?;
            }
        }
        let all = &Case {
            keys: None,
            machines: 0,
            span: 0..now,
        };
        // A drain also reports the keys that smaller nodes had no room for.
        let has_drained_into_less = setup.is_memory_full && self.has_drained_into_smaller;
        require(
            !self.is_reported
                || is_lost
                || timeline.excuse(Excuse::Evicted, all, has_drained_into_less)
                || timeline.excuse(Excuse::IncompleteCopy, all, timeline.has_lost_copies(all)),
            || "a loss was reported, but there was none".to_owned(),
        )
    }
}
