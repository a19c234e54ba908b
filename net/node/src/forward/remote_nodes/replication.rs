//! A core's replication over its links, and which followers its writers wait for.

use fulmar_cluster::replication::{Backlog, Replication};
use fulmar_cluster::{NodeId, Time};
use fulmar_protocol::node::Purpose;
use fulmar_shard::{Now, Shard};

use super::RemoteNodes;
use crate::cluster::shared::Shared;
use crate::cuts::OutgoingCuts;
use crate::link::links::Links;
use crate::link::replicate::replicate;

/// Nobody waits for a replica that has not answered for this long. A busy one has said so by then.
const REPLICA_SILENT_MS: u64 = 500;
/// Linux may delay an acknowledgement by 40 ms.
const STALL_MS_MIN: u64 = 60;
/// How often the links are checked while a replica's answer takes at least this long.
const STALL_CHECK_MS: u64 = 10;
/// A link that was found cut counts as such for a few ticks.
const CUT_OFF_MS: u64 = 500;

impl RemoteNodes<'_> {
    /// Sends this core's writes to their copies on other nodes; true if there are more.
    pub(crate) fn replicate(&mut self, shard: &mut Shard, cuts: &OutgoingCuts, now: Now) -> bool {
        if self.core.0 == 0 && !self.broken.is_empty() {
            self.leader.note_broken(cuts, &self.broken);
        }
        let left = replicate(shard, &mut self.links, &mut self.broken, now);
        self.sync_at = left.sync_at;
        left.is_more
    }

    /// What the replicas that are alive and take data have yet to acknowledge. With `is_urgent`, all of that is late.
    /// A sole primary knows them from core 0, as `awaited`.
    #[inline]
    pub(crate) fn backlog(
        &mut self,
        replication: &Replication,
        awaited: Option<&[NodeId]>,
        is_urgent: bool,
        now: Time,
    ) -> Backlog {
        let allowed_ms = if is_urgent {
            0
        } else {
            u64::from(self.shared.config.replica_lag_ms_max) / 2
        };
        replication.backlog(
            Time(now.0.saturating_sub(allowed_ms)),
            now,
            |node, silent_ms| match awaited {
                Some(all) => all.contains(&node),
                None => is_awaited(
                    (node, silent_ms),
                    self.shared,
                    &self.links,
                    &mut self.stall_check_at,
                    now,
                ),
            },
        )
    }

    /// Tells all cores if this one is cut off from a replica. Called at each tick if replies may wait for replicas.
    pub(crate) fn watch_replica_links(&mut self) {
        self.stall_check_at.get_or_insert(self.now);
        if self.links.has_unreachable_replica(self.now) {
            self.shared
                .replica_unreachable_until
                .set(self.now.0 + CUT_OFF_MS);
        }
    }

    /// Whether some core has found that lately.
    pub(crate) fn has_unreachable_replica(&self) -> bool {
        self.now.0 < self.shared.replica_unreachable_until.get()
    }

    /// Begins a cut if one is due.
    pub(crate) fn begin_cut(&mut self, cuts: &OutgoingCuts, now: Time) {
        self.leader
            .begin(cuts, &mut self.links, now, |links, node, silent_ms| {
                is_awaited(
                    (node, silent_ms),
                    self.shared,
                    links,
                    &mut self.stall_check_at,
                    now,
                )
            });
    }

    /// Sends the open cut if it is complete.
    pub(crate) fn send_cut(&mut self, cuts: &OutgoingCuts, now: Time) {
        self.leader.send(cuts, &mut self.links, now);
    }
}

/// A link that delivers nothing for this long has stalled.
pub(super) fn stall_ms(shared: &Shared) -> u64 {
    STALL_MS_MIN.max(u64::from(shared.config.replica_lag_ms_max) / 4)
}

/// Whether writers wait for a replica that has left batches unanswered for this long. May ask for a check of its link.
fn is_awaited(
    (node, silent_ms): (NodeId, u64),
    shared: &Shared,
    links: &Links,
    stall_check_at: &mut Option<Time>,
    now: Time,
) -> bool {
    if shared.config.replica_lag_ms_max == 0 {
        return false;
    }
    if silent_ms >= STALL_CHECK_MS {
        stall_check_at.get_or_insert_with(|| now.plus_ms(STALL_CHECK_MS));
    }
    let is_busy = || {
        links.busy.contains(&node)
            && shared.overloaded.contains(node)
            && links
                .reached(Purpose::Replicate, now)
                .any(|(one, _)| one == node)
    };
    // After a stall, a short silence is enough to suspect the network again.
    let is_cut_off = links.has_stalled(node, now) && silent_ms >= stall_ms(shared);
    silent_ms < REPLICA_SILENT_MS && !is_cut_off || is_busy()
}
