//! When a node that is to stop begins to hand over, and when it stops waiting.

use fulmar_cluster::{RANGES_COUNT, Time};

use super::Control;
use crate::cluster::serving::Serving;
use crate::forward::forwards::LINGER_MS;

/// How long after its time limit a leaving node stops even if tasks are still waiting for the cores.
const LEFT_LATE_MS: u64 = 1_000;
/// How long a node that has left waits for its merges to go on. The primaries may have stopped too.
const LEFT_MERGING_MS: u64 = 8_000;
/// With more full syncs than this, a drain is going round in circles.
const SYNCS_MAX: u64 = 4 * RANGES_COUNT as u64;

/// The progress of a drain.
pub(super) struct Drain {
    /// The node's count of full syncs when it began.
    first_sync: u64,
    /// A sum that all progress raises.
    progress: u64,
    /// From when its time limit counts.
    counts_from: Time,
}

impl Control<'_> {
    /// A step-down gets half of the time to end first, since its successors lack confirmed writes until then.
    pub(super) fn leave_if_due(&mut self, now: Time) {
        let waited_ms = self.leaving_since.map_or(0, |since| now.ms_since(since));
        let waits = self.step_downs.are_under_way()
            && u128::from(waited_ms) < self.shared.config.drain_timeout.as_millis() / 2;
        if !waits && std::mem::take(&mut self.is_leave_due) {
            if self.process.snapshots.will_save() {
                self.coordinator.note_snapshots();
            }
            self.coordinator.shorten_leave(waited_ms);
            self.coordinator.handle_leave(now);
        }
    }

    /// Stops a node that is leaving, once all is handed over or it has waited long enough.
    pub(super) fn stop_if_left(&mut self, now: Time) {
        let Some(since) = self
            .leaving_since
            .filter(|_| !self.process.is_stopping() && !self.is_leave_due)
        else {
            return;
        };
        let has_left = self.has_left || self.shared.serving() == Serving::Outside;
        let limit_ms = self.shared.config.drain_timeout.as_millis();
        let is_late = u128::from(self.drain_ms(since, now)) > limit_ms + u128::from(LEFT_LATE_MS);
        if has_left
            && self.left_at.is_none()
            && !self.has_work()
            && (self.process.merges_count() == 0
                || self.merges_idle_ms(now).min(now.ms_since(since)) > LEFT_MERGING_MS)
        {
            self.left_at = Some(now);
        }
        // Even the only member lingers: a node that it has removed may be about to ask for the topology.
        let waits_ms = if self.installed.is_some() || self.process.clients.count() > 0 {
            LINGER_MS
        } else {
            0
        };
        let has_lingered = self.left_at.is_some_and(|at| now.ms_since(at) >= waits_ms);
        if is_late || has_lingered && !self.coordinator.is_last_to_know(now) {
            tracing::info!("stopping");
            self.process.stop();
        }
    }

    /// For how long this node's merges have made no progress, as far as earlier calls have seen.
    pub(super) fn merges_idle_ms(&mut self, now: Time) -> u64 {
        let count = (
            self.process.merges_count(),
            self.process.total(|counters| &counters.merge_steps),
        );
        if count != self.merges.0 {
            self.merges = (count, now);
        }
        now.ms_since(self.merges.1)
    }

    /// For how long the drain that began `since` has been using up its time. Unless the operator has set the limit, progress renews it.
    fn drain_ms(&mut self, since: Time, now: Time) -> u64 {
        let syncs_count = self.process.total(|counters| &counters.full_syncs);
        let progress = self.process.total(|counters| &counters.sync_progress)
            + self.process.total(|counters| &counters.merge_steps);
        let drain = self.drain.get_or_insert(Drain {
            first_sync: syncs_count,
            progress,
            counts_from: since,
        });
        if std::mem::replace(&mut drain.progress, progress) != progress
            && self.shared.config.has_default_drain_timeout
            && syncs_count - drain.first_sync <= SYNCS_MAX
        {
            self.coordinator
                .extend_leave(now.ms_since(std::mem::replace(&mut drain.counts_from, now)));
        }
        now.ms_since(drain.counts_from)
    }
}
