//! What becomes of a node's copies and its snapshot when it has been away.

use fulmar_cluster::{Copies, FormatLevel, Range, RangeSet, Time, Topology};
use fulmar_shard::snapshot::Occasion;

use super::Control;
use super::capacity::report_small_primaries;
use crate::cluster::board::Work;
use crate::config::snapshots::SnapshotConfig;
use crate::locks::lock;
use crate::snapshots::Restored;

#[derive(Default)]
pub(super) struct Restart {
    /// Until the node is admitted: it has loaded a snapshot, and was a member when it stopped.
    is_restored_member: bool,
    /// Until then too: the bytes of its snapshot, and the number of ranges in it.
    size: Option<(u64, u64)>,
    /// When its copies were last current, and their age then. After the stop of a whole cluster they don't age.
    pub(super) current_at: Option<(Time, u64)>,
}

impl Control<'_> {
    /// Tells the coordinator what was loaded, if anything. It must know that before any other input.
    pub(super) fn take_restored(&mut self, now: Time) {
        if self.newest.is_none()
            && let Some(Restored {
                ranges,
                occasion,
                age_ms,
                stale_age_ms,
                bytes,
            }) = self.process.snapshots.take_restored()
        {
            self.restart = Restart {
                is_restored_member: self
                    .coordinator
                    .decided()
                    .is_some_and(|saved| saved.member(self.shared.own).is_some()),
                size: Some((bytes, ranges.iter().count() as u64)).filter(|&(_, count)| count > 0),
                // The age of a snapshot from before a crash was judged when it was loaded.
                current_at: (occasion == Occasion::Stop).then_some((now, age_ms)),
            };
            if occasion != Occasion::ClusterStop {
                self.shared.lease.keys_age.set(now, age_ms);
            }
            self.shared.lease.stale_keys_age.set(now, stale_age_ms);
            self.coordinator
                .handle_restored(now, ranges, occasion == Occasion::ClusterStop);
        }
    }

    /// Keeps the times by which snapshots are dated up to date, while the node takes writes.
    pub(super) fn renew_keys_age(&self, now: Time) {
        let lease = &self.shared.lease;
        if !lease.get().executes(true) {
            return;
        }
        lease.keys_age.renew(now, false);
        // If the branch is discarded, its copies lack all that the other side has written.
        if !self.coordinator.is_provisional() {
            let is_catching_up = self.has_learners || self.process.merges_count() > 0;
            lease
                .stale_keys_age
                .renew(now, is_catching_up || self.has_work());
        }
    }

    /// Tells the next snapshots in which ranges the node may have keys from before an absence.
    pub(super) fn note_stale_ranges(&self, next: &Topology) {
        let own = self.shared.own;
        // One from before the node's start says nothing new.
        if next.member(own).is_none() || next.is_life_of(own, self.shared.incarnation) {
            lock(&self.process.snapshots.state).stale_ranges = Range::all()
                .filter(|&range| {
                    !next.copies(range).is_complete_at(own) && !self.moved.kept.contains(range)
                })
                .collect();
        }
    }

    /// To be called before a topology is installed.
    pub(super) fn follow_restart(&mut self, next: &Topology, now: Time) {
        let (own, snapshots) = (self.shared.own, &self.process.snapshots);
        if !next.is_life_of(own, self.shared.incarnation) {
            return;
        }
        snapshots.note_serving(&*self.process.host);
        let was_removed = self
            .newest
            .as_ref()
            .is_some_and(|before| before.member(own).is_none());
        // Nobody merges its copies, and the cluster may lack them.
        if std::mem::take(&mut self.restart.is_restored_member)
            && next.format_level() < FormatLevel::MERGES
            && (was_removed || self.is_snapshot_passed_over(next))
        {
            snapshots.keep_file(&*self.process.host);
        }
        if let Some((bytes, ranges_count)) = self.restart.size.take()
            && report_small_primaries(self.process, next, bytes, ranges_count) > 0
        {
            snapshots.keep_file(&*self.process.host);
        }
        if let Some((at, age_ms)) = self.restart.current_at.filter(|_| was_removed) {
            let age_max = snapshots
                .config
                .as_ref()
                .map_or(SnapshotConfig::GRACE, |config| {
                    config.age_max.max(SnapshotConfig::GRACE)
                });
            let allowed_ms = u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX);
            self.begin(
                Work::SetOverdue(
                    now.ms_since(at)
                        .saturating_add(age_ms)
                        .saturating_sub(allowed_ms),
                ),
                now,
            );
        }
    }

    /// Below format level 4, no snapshot counts beside a holder that has lived on, even for the ranges that it lacks.
    fn is_snapshot_passed_over(&self, next: &Topology) -> bool {
        self.newest.as_ref().is_some_and(|before| {
            let has_lived_on = |copies: &Copies| {
                copies
                    .nodes()
                    .any(|node| copies.is_complete_at(node) && before.has_same_start(next, node))
            };
            before.ranges().any(|(_, copies)| has_lived_on(copies))
                && self
                    .process
                    .snapshots
                    .saved_ranges()
                    .iter()
                    .any(|range| !has_lived_on(before.copies(range)))
        })
    }

    /// Keeps the snapshot if it has a range that `next` loses, and that is no longer `complete` in memory.
    pub(super) fn keep_last_copies(&self, next: &Topology, complete: &RangeSet) {
        let Some(before) = self.installed.as_ref().filter(|_| next.branch().is_none()) else {
            return;
        };
        let (own, saved) = (self.shared.own, self.process.snapshots.saved_ranges());
        let is_last_copy = |(range, old): (Range, &Copies)| {
            let heir = next.copies(range).primary;
            // One that has restarted has at best a snapshot, which may be older.
            let has_no_heir = heir == own
                || !(old.is_complete_at(heir) && before.has_same_start(next, heir))
                    && next.epoch() == before.epoch().next();
            saved.contains(range)
                && !complete.contains(range)
                && has_no_heir
                && !before.has_same_start(next, old.primary)
        };
        if next.is_life_of(own, self.shared.incarnation) && before.ranges().any(is_last_copy) {
            self.process.snapshots.keep_file(&*self.process.host);
        }
    }
}
