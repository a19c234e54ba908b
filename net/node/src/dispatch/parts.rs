//! Runs the parts of [split commands](crate::shards::split): here if a shard's core is idle, and otherwise on that core.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::Key;
use fulmar_shard::{PREFETCH_KEYS_MAX, ShardIndex};
use smallvec::SmallVec;

use super::Dispatcher;
use super::flash::needs_strings;
use super::halt::{Attempt, Event};
use crate::host::ConnectionId;
use crate::locks::lock;
use crate::shards::latches::{Hold, Taker};
use crate::shards::split::{Decision, Split};
use crate::shards::token::Tokens;

impl<'n> Dispatcher<'n> {
    /// Subscribers need a command's writes in order. After the commit no part can be refused by a share.
    pub(crate) fn can_split_writes(&self) -> bool {
        !self.process.budget.has_refusing_shares()
            && self.process.key_events.classes() == Default::default()
    }

    /// Aborts or finishes all split commands that mean to write to a shard.
    pub(crate) fn settle_intents(&self, shard: ShardIndex, tokens: &mut Tokens<'_>) {
        self.process
            .settle_intents((shard, None), tokens, self.now());
    }

    /// Begins a round. The caller must hold no token.
    pub(crate) fn send_parts(&mut self, split: &Arc<Split>) {
        for shard in split.begin_round() {
            let mut tokens = self.tokens();
            match self.may_use(shard) && tokens.try_take(shard) {
                true => self.run_part(split, shard, tokens),
                false => self.send_split(split, shard),
            }
        }
    }

    fn send_split(&self, split: &Arc<Split>, core: ShardIndex) {
        lock(&self.process.cores[core.index()].splits).push(Arc::clone(split));
        self.process.shards.latches.signal(Taker::core(core));
    }

    /// Runs the parts that were sent to this core. Returns its connections whose commands are over.
    pub(crate) fn run_parts(&mut self) -> Vec<ConnectionId> {
        let (all, mut ended) = (std::mem::take(&mut *lock(&self.handle.splits)), Vec::new());
        if !all.is_empty() {
            // They may have been sent after this turn began.
            self.clock.read();
            self.process.budget.settle(&mut ());
        }
        for split in all {
            let mut tokens = self.tokens();
            if tokens.hold(self.own) != Hold::Brief {
                // As a whole it can get BUSY.
                split.give_up();
            }
            if split.is_over() {
                ended.push(split.origin.1);
            } else if matches!(split.decision(), Decision::Aborted | Decision::GivenUp)
                || self.take_for_chore(self.own, &mut tokens)
            {
                self.run_part(&split, self.own, tokens);
            } else {
                lock(&self.handle.splits).push(split);
            }
        }
        ended
    }

    fn run_part(&mut self, split: &Arc<Split>, shard: ShardIndex, mut tokens: Tokens<'n>) {
        let since_us = self.host().clock_us();
        match split.decision() {
            Decision::Open => self
                .open_part(split, shard, &mut tokens)
                .unwrap_or_else(|_| split.give_up()),
            Decision::Committed => {
                self.process
                    .finish_part(&**split, shard, &mut tokens, self.now());
                if self.nodes.is_some() {
                    self.note_written(shard);
                    self.limit_old_values(&mut tokens);
                }
            }
            Decision::Aborted | Decision::GivenUp => {}
        }
        drop(tokens);
        split
            .us
            .fetch_add(self.host().clock_us().saturating_sub(since_us), Relaxed);
        if split.end_part() {
            match split.end_round(self.now(), || self.process.outgoing_cuts.number()) {
                true => self.send_parts(split),
                false => self.send_split(split, split.origin.0),
            }
        }
    }

    /// Fails if one of its commands would have to wait.
    fn open_part(
        &mut self,
        split: &Arc<Split>,
        index: ShardIndex,
        tokens: &mut Tokens<'n>,
    ) -> Attempt {
        let mut keys = SmallVec::<Key<'_>, PREFETCH_KEYS_MAX>::new();
        for (spec, args, key) in split.commands_of(index) {
            // A string may go to flash before the second round, which can't wait.
            if self.disk.is_some()
                && needs_strings(spec, &args, self.process)
                && (split.is_write || tokens.shard(index).cache().has_stub(&key))
            {
                return Err(Event::Disk.into());
            }
            self.prepare_on_one((spec, &args), || spec.access(false), (index, &key), tokens)?;
            keys.push(key);
        }
        let (shard, now) = (tokens.shard(index), self.now());
        keys.chunks(PREFETCH_KEYS_MAX)
            .for_each(|some| shard.cache().prefetch(some.iter()));
        let until = shard.add_intents(&keys, split.is_write, split, now);
        split.note_times(now.time.max(shard.cache().time()), until);
        if !split.is_write {
            split.execute(shard, &self.placement, now);
            if let Some(mut replies) = split.take_unwanted(index) {
                self.cleanups.release(replies.take_leases());
            }
        } else if !self.can_split_writes()
            || self.process.budget.needs_claims() && split.claim.is_none()
        {
            split.give_up();
        }
        Ok(())
    }
}
