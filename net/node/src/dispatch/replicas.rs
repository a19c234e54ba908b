//! Keeps the replicas within `--max-replica-lag-ms`.
//!
//! 1. Writes to a range wait while its replica is half of that time behind. The other half is for catching up.
//! 2. A large write takes longer than that to send, so its reply is held until the replicas have it.
//! 3. After a slow command, the clients that send such commands rest for as long, unless replication has nothing to do.
//! 4. Writes wait while a replica holds back a part of a transaction.

use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::replication::Replication;
use fulmar_cluster::{Range, RangeSet, ShardIndex};
use fulmar_shard::Shard;

use super::Dispatcher;
use super::time_slice::SLICE_US;
use super::waits::Wake;
use crate::cuts::Pressure;
use crate::forward::forwards::Destination;
use crate::host::ConnectionId;
use crate::shards::message::LargeWrites;
use crate::shards::token::Tokens;
use crate::wire::replies::Replies;

/// A client whose commands take this long in one turn is slow.
const SLOW_US: u64 = 10_000;
/// Replication counts as idle when it has had no bulk of work for this long.
const IDLE_AFTER_MS: u64 = 20;

/// The reply to a large write.
pub(crate) struct HeldReply {
    pub(crate) destination: Destination,
    pub(crate) reply: Replies,
    pub(crate) writes: LargeWrites,
}

impl Tokens<'_> {
    /// The large writes of the command that has just used these shards.
    #[inline]
    pub(crate) fn take_large_writes(&mut self) -> LargeWrites {
        let mut writes = Vec::new();
        self.for_each(|shard| {
            if let Some(end) = shard.take_large_write() {
                writes.push((shard.index(), end));
            }
        });
        writes
    }
}

impl Dispatcher<'_> {
    /// Does the control thread's tasks on this core's shard, and sends its writes to their copies on other nodes. Returns
    /// true if the control thread must be woken.
    pub(crate) fn replicate(&mut self) -> bool {
        let (now, mut tokens) = (self.now(), self.tokens());
        if !self.take_for_chore(self.own, &mut tokens) {
            self.has_unsent_writes = false;
            self.prefer_replication();
            return false;
        }
        self.close_cut(&mut tokens, false);
        let (shard, cuts) = (tokens.shard(self.own), &self.process.outgoing_cuts);
        self.has_unsent_writes = self.apply_cuts(shard);
        self.compression.is_due |= shard.has_new_strings() && !self.process.is_stopping();
        self.settle_confirmations(shard);
        let has_reports = self.worker.turn((self.own, &mut tokens), self.process, now);
        let shard = tokens.shard(self.own);
        if shard.replication().is_some_and(Replication::awaits_backup) {
            self.worker.back_up(shard, &self.process.snapshots, now);
        }
        if shard
            .replication()
            .is_some_and(Replication::awaits_kept_snapshot)
            && self.process.snapshots.keep_file(self.host())
        {
            shard.replicate(now, |replication, _| replication.note_snapshot_kept());
        }
        self.has_unsent_writes |= self
            .nodes
            .as_mut()
            .is_some_and(|nodes| nodes.replicate(shard, cuts, now));
        self.worker.report_merges(shard, self.process);
        let is_sole_primary = shard
            .replication()
            .is_some_and(Replication::is_sole_primary);
        let pressure = is_sole_primary.then(|| self.report_to_leader(&mut tokens));
        self.lead_cuts(is_sole_primary, &mut tokens);
        self.publish_split();
        self.publish_partial_replicas(tokens.shard(self.own));
        self.settle_confirmations(tokens.shard(self.own));
        self.set_gate(tokens.shard(self.own), pressure.as_ref());
        has_reports
    }

    /// Has reads go to the primaries while this core's replicas must not be read.
    fn publish_partial_replicas(&mut self, shard: &Shard) {
        let are_partial = shard
            .replication()
            .is_some_and(Replication::has_partial_replicas)
            || self.now().time.0 < self.awaits_flash_until_ms;
        if std::mem::replace(&mut self.has_partial_replicas, are_partial) != are_partial
            && let Some(nodes) = &self.nodes
        {
            nodes
                .shared()
                .partial_shards_count
                .fetch_add(if are_partial { 1 } else { -1 }, Relaxed);
        }
    }

    fn set_gate(&mut self, shard: &Shard, pressure: Option<&Pressure>) {
        let now = self.now().cluster_time();
        let (Some(replication), Some(nodes)) = (shard.replication(), &mut self.nodes) else {
            return;
        };
        let is_urgent = shard.has_many_old_values() || pressure.is_some_and(|one| one.is_urgent);
        let mut backlog = nodes.backlog(
            replication,
            pressure.map(|one| &one.awaited[..]),
            is_urgent,
            now,
        );
        if pressure.is_some_and(|one| !one.awaited.is_empty())
            && self.process.outgoing_cuts.is_split()
        {
            backlog.lagging = Some(RangeSet::ALL);
        }
        let (gate, last) = (&self.handle.gate, shard.last_large_write());
        if gate.set(&backlog, last, now) && self.waits.due(Wake::Cluster).is_some() {
            self.waits.wake_by(Wake::Cluster, now);
        }
        if self.has_unsent_writes || gate.is_lagging() || !gate.is_saved(last) {
            self.prefer_replication();
        }
    }

    /// Whether a write to this range, or without one to any range of the shard, has to wait for the replicas.
    #[inline]
    pub(crate) fn is_held_back(
        &self,
        shard: ShardIndex,
        range: Option<Range>,
        tokens: &Tokens<'_>,
    ) -> bool {
        let gate = &self.process.cores[shard.index()].gate;
        let is_closed = gate.is_stale(self.now().cluster_time()) || gate.holds_back(range);
        // Commands that wait for a script have their own order, and end with BUSY.
        is_closed && self.bounds_lag() && !tokens.is_held_long(shard) && !tokens.is_blocked(shard)
    }

    /// A core that borrows a shard could fill the memory for its old values before the shard's own core gets to close the gate.
    pub(crate) fn limit_old_values(&self, tokens: &mut Tokens<'_>) {
        let cores = &self.process.cores;
        tokens.for_each(|shard| {
            if shard.take_old_values_alarm() {
                cores[shard.index().index()].gate.mark_stale();
            }
        });
    }

    fn bounds_lag(&self) -> bool {
        (self.nodes()).is_some_and(|nodes| nodes.shared().config.replica_lag_ms_max > 0)
    }

    /// The held replies whose writes the replicas have by now.
    pub(crate) fn take_saved_replies(&mut self) -> Vec<HeldReply> {
        let cores = &self.process.cores;
        let saved = self.held_replies.extract_if(.., |held| {
            (held.writes.iter()).all(|&(shard, end)| cores[shard.index()].gate.is_saved(end))
        });
        let saved = saved.collect();
        if !self.held_replies.is_empty() {
            self.wait_for_replicas(ConnectionId::NOBODY);
        }
        saved
    }

    /// Tells the control thread that commands are waiting for replicas or for the network.
    pub(crate) fn report_held_back(&self) {
        self.counters().hold_backs.add(1);
    }

    /// Has a connection served again in a moment.
    pub(crate) fn wait_for_replicas(&mut self, connection: ConnectionId) {
        self.report_held_back();
        self.wait(Wake::Cluster, connection);
    }

    /// Replication has much to do on this node, as a primary or as a follower.
    pub(crate) fn prefer_replication(&self) {
        if let Some(nodes) = &self.nodes {
            nodes.shared().replicating_at.set(self.now().time.0);
        }
    }

    /// Whether the client that was just served is slow. If so, a rest begins.
    #[inline]
    pub(crate) fn detect_slow_client(&mut self) -> bool {
        let us = self.slice_us.get();
        if us >= SLOW_US {
            self.rests_until_ms = self.rests_until_ms.max(self.now().time.0 + us / 1_000);
            // The slice stays over, and the next client is not blamed for it.
            self.slice_us.set(SLICE_US);
        }
        us >= SLOW_US
    }

    /// Whether slow clients have to leave the core to replication for now.
    pub(crate) fn is_resting(&self) -> bool {
        let now_ms = self.now().time.0;
        now_ms < self.rests_until_ms
            && self.bounds_lag()
            && (self.nodes())
                .is_some_and(|nodes| now_ms < nodes.shared().replicating_at.get() + IDLE_AFTER_MS)
    }
}
