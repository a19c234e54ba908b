//! Releases what closed connections leave in shards and in the tables of subscribers.

use std::collections::VecDeque;
use std::sync::Arc;

use fulmar_cluster::ShardIndex;
use fulmar_shard::{Leased, LongRead, Now, StagedChain, Waiter, WatchToken};

use crate::client::registry::Registration;
use crate::process::Process;
use crate::shards::contenders::{Contender, Contenders};
use crate::shards::token::Tokens;

/// The most subscriptions that are ended at a time, which takes some tenths of a millisecond.
const SUBSCRIPTIONS_MAX: usize = 1_024;

/// Something to release in a shard whose token was taken.
enum Cleanup {
    FreeChain(StagedChain),
    Unwatch(WatchToken),
    Release(Leased),
    PassTurns(ShardIndex),
    EndRead(ShardIndex, Box<LongRead>),
}

impl Cleanup {
    fn shard(&self) -> ShardIndex {
        match self {
            Self::FreeChain(staged) => staged.shard,
            Self::Unwatch(token) => token.shard(),
            Self::Release(leased) => leased.shard,
            Self::PassTurns(shard) | Self::EndRead(shard, _) => *shard,
        }
    }
}

/// Everything that could not be released yet.
pub(crate) struct Cleanups<'n> {
    process: &'n Process,
    waiting: VecDeque<Cleanup>,
    /// Clients that have disconnected but still have subscriptions.
    subscribers: Vec<Registration>,
    /// Some need the next turn. The others wait for their shards.
    pub(super) has_news: bool,
}

impl<'n> Cleanups<'n> {
    pub(super) fn new(process: &'n Process) -> Self {
        Self {
            process,
            waiting: VecDeque::new(),
            subscribers: Vec::new(),
            has_news: false,
        }
    }

    fn add(&mut self, cleanups: impl IntoIterator<Item = Cleanup>) {
        self.waiting.extend(cleanups);
        self.has_news |= !self.waiting.is_empty();
    }

    /// Frees streamed values that were not stored.
    pub(crate) fn free(&mut self, chains: &mut Vec<Option<StagedChain>>) {
        self.add(chains.drain(..).flatten().map(Cleanup::FreeChain));
    }

    /// Drops a waiter. If it was woken for an element that it leaves, the next one gets its turn.
    pub(crate) fn end_waiter(&mut self, waiter: Arc<Waiter>) {
        if waiter.is_woken() {
            self.add(
                (0..self.process.config.shards).map(|shard| Cleanup::PassTurns(ShardIndex(shard))),
            );
        }
    }

    /// Ends a read that may be keeping a deleted value in this shard.
    pub(crate) fn end_read(&mut self, shard: ShardIndex, read: LongRead) {
        self.add([Cleanup::EndRead(shard, Box::new(read))]);
    }

    /// Gives back what a transaction has in shards.
    pub(crate) fn end_transaction(&mut self, left: fulmar_commands::Leftovers) {
        self.add(left.chains.into_iter().map(Cleanup::FreeChain));
        self.add(left.tokens.into_iter().map(Cleanup::Unwatch));
    }

    /// Ends the subscriptions of a client that has disconnected. Very many are ended in several steps.
    pub(crate) fn end_subscriptions(&mut self, client: &Registration) {
        let pubsub = &self.process.pubsub;
        if !pubsub.end_subscriptions(client, SUBSCRIPTIONS_MAX) {
            self.subscribers.push(Registration::clone(client));
            self.has_news = true;
        }
    }

    /// Returns leases to their shards, now or as soon as their tokens are free.
    pub(crate) fn release(&mut self, leases: impl Iterator<Item = Leased>) {
        for leased in leases {
            let mut tokens = Tokens::of_guest(&self.process.shards);
            if tokens.try_take(leased.shard) {
                tokens.shard(leased.shard).release(leased.lease);
            } else {
                self.add([Cleanup::Release(leased)]);
            }
        }
    }

    /// Releases all that is possible now.
    pub(super) fn resume(&mut self, contenders: &Contenders<'_>, now: Now) {
        if let Some(client) = self.subscribers.pop() {
            self.end_subscriptions(&client);
        }
        let mut tokens = Tokens::of_guest(&self.process.shards);
        self.has_news = !self.subscribers.is_empty();
        for _ in 0..self.waiting.len() {
            let Some(cleanup) = self.waiting.pop_front() else {
                break;
            };
            let index = cleanup.shard();
            if !tokens.try_take(index) {
                // A tick passes turns, too, so these don't pile up behind a long script.
                if !matches!(cleanup, Cleanup::PassTurns(_)) || tokens.scripted_count() == 0 {
                    self.waiting.push_back(cleanup);
                    contenders.wait(Contender::Chores, &index.into(), false);
                }
                continue;
            }
            let shard = tokens.shard(index);
            match cleanup {
                Cleanup::FreeChain(staged) => shard.free_staged(staged),
                Cleanup::PassTurns(_) => shard.pass_turns(now),
                Cleanup::EndRead(_, read) => read.end(shard),
                Cleanup::Unwatch(token) => shard.unwatch(token),
                Cleanup::Release(leased) => shard.release(leased.lease),
            }
        }
    }
}
