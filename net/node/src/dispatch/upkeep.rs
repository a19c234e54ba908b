//! A core's periodic work on its own shard: settings that have changed, expiry and statistics.

use fulmar_cluster::ShardIndex;
use fulmar_engine::{Eviction, Time};

use super::Dispatcher;
use crate::locks::lock;
use crate::process::Process;
use crate::shards::token::Tokens;

impl<'n> Dispatcher<'n> {
    /// To be called once a tick.
    pub(crate) fn tick(&mut self) {
        self.clock.synchronize();
        self.memory.tick();
        self.room_waits.tick(self.clock.now().time);
        self.collected_rooms.tick(self.clock.now().time);
        self.compression.is_due = true;
        if let Some(nodes) = &self.nodes {
            let (counts, counters) = (nodes.forward_counts(), self.counters());
            counters.forwards_sent.set(counts.sent);
            counters.forwards_retried.set(counts.retried);
            counters.forwards_failed.set(counts.failed);
            counters.forwards_combined.set(counts.combined);
            counters
                .hot_copies
                .set(self.hot_copies.foreign_count() as u64);
        }
        if self.core() == 0 {
            self.process.hot_board.expire(self.now().time);
        }
        self.hot_copies
            .tick(&self.process.hot_board, self.clock.now().time);
        self.contenders.retry();
        self.tick_shard();
    }

    pub(super) fn tick_shard(&mut self) {
        let mut tokens = self.tokens();
        self.is_tick_due = !self.take_for_chore(self.own, &mut tokens);
        if self.is_tick_due {
            return;
        }
        // Before their keys expire, or the shard gets settings that they have not counted on.
        if tokens.shard(self.own).take_due_intents(self.now().time)
            || !self.can_split_writes()
            || self.process.budget.needs_claims()
        {
            self.settle_intents(self.own, &mut tokens);
        }
        let (shard, counters, now) = (tokens.shard(self.own), self.counters(), self.now());
        let key_rps = self.process.tuning.hot_key_rps();
        if key_rps != self.hot_key_rps {
            self.hot_key_rps = key_rps;
            shard.detect_hot_keys(key_rps);
        }
        shard.pause_expiry(
            self.process
                .clients
                .paused(now)
                .map_or(Time(0), |(until, _)| until),
        );
        self.process.key_events.listen(shard);
        self.process.tracking.tick(shard);
        let eviction = self.process.tuning.eviction();
        shard.set_eviction(eviction);
        // Loading may evict by another policy.
        if !self.process.snapshots.is_loading() {
            *lock(&self.handle.comparison) = shard.compare_policies(shard_bytes(self.process), now);
            if eviction == Eviction::Auto {
                shard.choose_eviction(&self.process.last_clear_comparison());
            }
        }
        if let Some(replication) = shard.replication() {
            counters.lacks_room.set(replication.lacks_room().into());
            counters
                .refused_merges
                .set(replication.counts().refused_merges);
            counters.full_syncs.set(replication.counts().full_syncs);
            counters.sync_progress.set(replication.sync_progress());
            counters.merge_steps.set(replication.merge_steps_count());
            counters
                .merges_without_room
                .set(replication.merges_without_room_count() as u64);
            let is_frozen = self.process.is_frozen(now);
            shard.set_frozen(is_frozen, now);
        }
        self.pace_syncs(shard);
        shard.tick(now);
        self.tick_leases(shard);
        if std::mem::take(&mut shard.was_emptied) {
            self.process.snapshots.note_flush();
        }
        if shard.cache().may_have_large_tree() {
            self.process.note_large_collections();
        }
        if let Some(findings) = shard.continue_survey(shard_bytes(self.process), now) {
            *lock(&self.handle.findings) = findings;
        }
        self.publish(self.own, &mut tokens);
    }

    /// Updates the memory that is used for other nodes.
    pub(crate) fn account_nodes(&mut self) {
        let heap_bytes = self.nodes.as_ref().map_or(0, |nodes| nodes.heap_bytes());
        let held_bytes: usize = self
            .held_replies
            .iter()
            .map(|held| held.reply.bytes.len())
            .sum();
        self.memory
            .account_nodes(heap_bytes + held_bytes + self.confirmations.heap_bytes());
    }

    /// Reclaims expired items and fields. Returns when there will be more: now if there already are, or if the shard is
    /// lent.
    pub(crate) fn reclaim_expired(&mut self, items_max: usize) -> Option<Time> {
        let mut tokens = self.tokens();
        if !self.take_for_chore(self.own, &mut tokens) {
            return Some(self.now().time);
        }
        if tokens.shard(self.own).take_due_intents(self.now().time) {
            self.settle_intents(self.own, &mut tokens);
        }
        let (shard, now) = (tokens.shard(self.own), self.now());
        let may_write = (self.nodes()).is_none_or(|nodes| nodes.shared().serving().executes(true));
        let is_loaded = !self.process.snapshots.is_loading() || shard.has_only_final_values();
        // Otherwise the timers stay due, so that the fields go as soon as their hashes may change.
        let for_fields = match may_write && is_loaded {
            true => shard.expire_fields(now, items_max),
            false => None,
        };
        if shard.advance(now.time, items_max) {
            return Some(now.time);
        }
        shard
            .cache()
            .next_deadline()
            .into_iter()
            .chain(for_fields)
            .min()
    }

    /// Publishes the statistics of a shard, whose token must be held.
    pub(crate) fn publish(&self, shard: ShardIndex, tokens: &mut Tokens<'n>) {
        self.process.cores[shard.index()].publish(tokens.shard(shard).stats(self.now()));
    }
}

/// One shard's part of the memory limit.
pub(super) fn shard_bytes(process: &Process) -> usize {
    process.budget.limit() / usize::from(process.config.shards)
}
