//! A core's part in [cuts](crate::cuts).

use fulmar_cluster::ShardIndex;
use fulmar_shard::{Access, Bug, DelayedFlush, Shard, ShardMask};
use std::sync::atomic::Ordering;

use super::Dispatcher;
use super::time_slice::SLICE_US;
use super::waits::Wake;
use crate::cuts::Pressure;
use crate::host::ConnectionId;
use crate::locks::lock;
use crate::shards::token::Tokens;

/// Its core begins and sends the cuts.
const LEADER: ShardIndex = ShardIndex(0);
/// A replica whose cuts wait for its disk is not read for so long.
const UNREAD_MS: u64 = 100;

impl Dispatcher<'_> {
    /// To be called before a command, once all its shards are held. False if it is a read that must go to the primary.
    #[inline]
    pub(crate) fn align_with_cuts(&mut self, access: Access, tokens: &mut Tokens<'_>) -> bool {
        match access {
            Access::Write if !Bug::WritesIntoOpenCut.is_on() => self.close_cut(tokens, true),
            Access::ReadStale if !self.process.incoming_cuts.apply_all(tokens, self.now()) => {
                self.awaits_flash_until_ms = self.now().time.0 + UNREAD_MS;
                return false;
            }
            _ => {}
        }
        true
    }

    #[inline]
    pub(super) fn close_cut(&mut self, tokens: &mut Tokens<'_>, will_write: bool) {
        if self
            .process
            .outgoing_cuts
            .close(tokens, will_write, &self.placement, self.now())
        {
            self.note_written(LEADER);
        }
    }

    /// At a sole primary, asks for a cut if this core has something for one.
    pub(super) fn report_to_leader(&mut self, own: &mut Tokens<'_>) -> Pressure {
        let cuts = &self.process.outgoing_cuts;
        let mut pressure = cuts.report(own.shard(self.own), self.now());
        if self.own == LEADER {
            self.announce_flush(own.shard(LEADER).delayed_flush);
        }
        let has_borrowed = self.own == LEADER && !self.wakeups.written.is_empty();
        if (pressure.wants_cut || has_borrowed) && cuts.want() {
            self.note_written(LEADER);
        }
        // No cut ends before such a script does, and that may be never.
        if own.scripted_count() > 0 && own.is_any_blocked(&ShardMask::first(own.shards_count())) {
            pressure.awaited.clear();
        }
        pressure
    }

    /// Only the sole primary executes a `flush_all`, but its successor may be the one to carry it out. So the others
    /// are told when one is asked for, and when it is done.
    fn announce_flush(&self, flush: DelayedFlush) {
        let state = flush.asked_unix_ms << 1 | u64::from(flush.at.is_some());
        if let (Some(shared), Some(view)) = (&self.process.cluster, self.view())
            && shared.announced_flush.load(Ordering::Relaxed) != state
        {
            shared.announced_flush.store(state, Ordering::Relaxed);
            let members = view.topology().members().iter().map(|member| member.id);
            lock(&shared.news_due).extend(members.filter(|&node| node != view.own()));
        }
    }

    /// Applies what is queued for this core's shard, for one time slice. True if there is more.
    pub(super) fn apply_cuts(&mut self, shard: &mut Shard) -> bool {
        let (cuts, mut until_us) = (&self.process.incoming_cuts, None);
        while cuts.has_queued(self.own) {
            if shard.checks_writes()
                && let Some((sent_ms, bytes)) = cuts.peek(self.own)
                && self.holds_batch(
                    (bytes, self.now().time.0.saturating_sub(sent_ms)),
                    shard,
                    ConnectionId::NOBODY,
                )
            {
                break;
            }
            if cuts.apply_next(shard, self.now()) && cuts.has_queued(self.own) {
                let now_us = self.host().clock_us();
                if now_us >= *until_us.get_or_insert(now_us + SLICE_US) {
                    return true;
                }
            }
        }
        false
    }

    /// Has all cores set their gates when a follower begins or ceases to hold back a part of a transaction.
    pub(super) fn publish_split(&mut self) {
        let nodes = self.nodes.as_ref().filter(|_| self.own == LEADER);
        if nodes.is_some_and(|nodes| nodes.leader.publish_split(&self.process.outgoing_cuts)) {
            (0..self.process.config.shards).for_each(|shard| self.note_written(ShardIndex(shard)));
        }
    }

    /// Sends the cut that is complete, and begins the next. Shards whose cores sleep are closed from here.
    pub(super) fn lead_cuts(&mut self, is_sole_primary: bool, own: &mut Tokens<'_>) {
        let (cuts, now) = (&self.process.outgoing_cuts, self.now().cluster_time());
        let Some(nodes) = self.nodes.as_mut().filter(|_| self.own == LEADER) else {
            return;
        };
        nodes.send_cut(cuts, now);
        if !is_sole_primary || nodes.leader.is_open() {
            return;
        }
        nodes.begin_cut(cuts, now);
        self.close_cut(own, false);
        for shard in (1..self.process.config.shards)
            .map(ShardIndex)
            .filter(|&shard| cuts.is_open_at(shard))
        {
            let mut tokens = self.tokens();
            match self.may_use(shard) && tokens.try_take(shard) {
                true => self.close_cut(&mut tokens, false),
                false => self.note_written(shard),
            }
        }
        if let Some(nodes) = &mut self.nodes {
            nodes.send_cut(cuts, now);
            match nodes.leader.due(cuts) {
                Some(at) if at > now => self.waits.wake_by(Wake::Links, at),
                due => self.has_unsent_writes |= due.is_some(),
            }
        }
    }
}
