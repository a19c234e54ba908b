//! Tells the log and the status what a topology or a merge has lost.

use fulmar_cluster::replication::Unsaved;
use fulmar_cluster::{Copies, Range, Time, Topology};

use super::Control;
use crate::cluster::board::Outcome;

/// A primary finds such keys range by range, and logs them no more often.
const UNMERGED_LOG_MS: u64 = 1_000;

impl Control<'_> {
    /// Logs and counts what a failover has lost, and counts what a drain has.
    pub(super) fn count_losses(&mut self, topology: &Topology, outcome: &Outcome) {
        let Outcome {
            given_up,
            writes_behind,
            ..
        } = *outcome;
        if let ranges @ 1.. = outcome.rolled_back_ranges {
            tracing::warn!(
                ranges,
                "ranges were restored from older or incomplete copies: the missing writes are lost, unless a node that has them rejoins"
            );
        }
        let status = &mut self.admin_status;
        let start = (self.shared.own, self.shared.incarnation);
        let is_failover = self.installed.as_ref().is_some_and(|before| {
            let is_gone =
                |old| !before.has_same_start(topology, old) || topology.branch().is_some();
            before.is_life_of(start.0, start.1) && before.sole_primary().is_some_and(is_gone)
        });
        let was_inexact = self.process.incoming_cuts.note_installed(topology, start);
        if was_inexact && is_failover || outcome.torn_ranges > 0 {
            status.inexact_failovers += 1;
            tracing::warn!(
                "this node became a primary before it had caught up, and may have applied only parts of transactions"
            );
        }
        status.writes_behind += writes_behind;
        if self.leaving_since.is_some() {
            status.given_up += given_up;
        } else if given_up != Unsaved::default() {
            let Unsaved { writes, ranges } = given_up;
            status.writes_given_up += writes;
            tracing::error!(
                writes,
                ranges,
                "a failover replaced this node while it was still running; it steps down and gives up {writes} confirmed writes that the new primaries had not \
                 acknowledged, and {ranges} ranges of which they had no complete copy"
            );
        }
        self.shared.admin.publish_status(status.clone());
        let Some(before) = &self.installed else {
            return;
        };
        let own = self.shared.own;
        let is_orphan = |&(range, copies): &(Range, &Copies)| {
            let old = before.copies(range).primary;
            let is_same_start = before.has_same_start(topology, old);
            copies.primary == own && old != own && (!is_same_start || self.silent.contains(&old))
        };
        let ranges = topology.ranges().filter(is_orphan).count();
        if writes_behind > 0 {
            tracing::warn!(
                ranges,
                writes_behind,
                "a failover has promoted this node, although it lacks at least {writes_behind} writes"
            );
        } else if ranges > 0 {
            tracing::info!(
                ranges,
                "this node was promoted in place of one that has failed or left"
            );
        }
    }

    /// Logs the keys that merges have left behind, once they are over.
    pub(super) fn count_unmerged(&mut self, now: Time) {
        let all = self.process.total(|counters| &counters.unmerged_keys);
        if self.process.merges_count() == 0
            && now >= self.logs_unmerged_at
            && let keys @ 1.. = all - std::mem::replace(&mut self.logged_unmerged_keys, all)
        {
            self.logs_unmerged_at = now.plus_ms(UNMERGED_LOG_MS);
            tracing::error!(
                keys,
                "keys are lost: this node could not restore them to the cluster. Clients have written them since, they are too old or too large, or their database is gone"
            );
        }
    }
}
