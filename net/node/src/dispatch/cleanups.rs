//! Releases what closed connections leave in shards and in the tables of subscribers.

use std::collections::VecDeque;
use std::sync::Arc;

use fulmar_cluster::ShardIndex;
use fulmar_shard::{Leased, Now, StagedChain, Waiter, WatchToken};

use crate::client::registry::Registration;
use crate::process::Process;
use crate::shards::token::Tokens;

/// The most subscriptions that are ended at a time, which takes some tenths of a millisecond.
const SUBSCRIPTIONS_MAX: usize = 1_024;

/// Something to release in a shard whose token was taken.
enum Cleanup {
    FreeChain(StagedChain),
    Unwatch(WatchToken),
    Release(Leased),
    PassTurns(ShardIndex),
}

impl Cleanup {
    fn shard(&self) -> ShardIndex {
        match self {
            Self::FreeChain(staged) => staged.shard,
            Self::Unwatch(token) => token.shard(),
            Self::Release(leased) => leased.shard,
            Self::PassTurns(shard) => *shard,
        }
    }
}

/// Everything that could not be released yet.
pub(crate) struct Cleanups<'n> {
    process: &'n Process,
    waiting: VecDeque<Cleanup>,
    /// Clients that have disconnected but still have subscriptions.
    subscribers: Vec<Registration>,
}

impl<'n> Cleanups<'n> {
    pub(super) fn new(process: &'n Process) -> Self {
        Self {
            process,
            waiting: VecDeque::new(),
            subscribers: Vec::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.subscribers.is_empty()
    }

    fn add(&mut self, cleanup: Cleanup) {
        self.waiting.push_back(cleanup);
    }

    /// Frees streamed values that were not stored.
    pub(crate) fn free(&mut self, chains: &mut Vec<Option<StagedChain>>) {
        self.waiting
            .extend(chains.drain(..).flatten().map(Cleanup::FreeChain));
    }

    /// Drops a waiter. If it was woken for an element that it leaves, the next one gets its turn.
    pub(crate) fn end_waiter(&mut self, waiter: Arc<Waiter>) {
        if waiter.is_woken() {
            self.waiting.extend(
                (0..self.process.config.shards).map(|shard| Cleanup::PassTurns(ShardIndex(shard))),
            );
        }
    }

    /// Gives back what a transaction has in shards.
    pub(crate) fn end_transaction(&mut self, left: fulmar_commands::Leftovers) {
        self.waiting
            .extend(left.chains.into_iter().map(Cleanup::FreeChain));
        self.waiting
            .extend(left.tokens.into_iter().map(Cleanup::Unwatch));
    }

    /// Ends the subscriptions of a client that has disconnected. Very many are ended in several steps.
    pub(crate) fn end_subscriptions(&mut self, client: &Registration) {
        let pubsub = &self.process.pubsub;
        if !pubsub.end_subscriptions(client, SUBSCRIPTIONS_MAX) {
            self.subscribers.push(Registration::clone(client));
        }
    }

    /// Returns leases to their shards, now or as soon as their tokens are free.
    pub(crate) fn release(&mut self, leases: impl Iterator<Item = Leased>) {
        for leased in leases {
            let mut tokens = Tokens::new(&self.process.shards);
            if tokens.try_take(leased.shard) {
                tokens.shard(leased.shard).release(leased.lease);
            } else {
                self.add(Cleanup::Release(leased));
            }
        }
    }

    /// Releases all that is possible now.
    pub(super) fn resume(&mut self, now: Now) {
        if let Some(client) = self.subscribers.pop() {
            self.end_subscriptions(&client);
        }
        let mut tokens = Tokens::new(&self.process.shards);
        for _ in 0..self.waiting.len() {
            let Some(cleanup) = self.waiting.pop_front() else {
                break;
            };
            let index = cleanup.shard();
            if !tokens.try_take(index) {
                // A tick passes turns, too, so these don't pile up behind a long script.
                if !matches!(cleanup, Cleanup::PassTurns(_)) || tokens.scripted_count() == 0 {
                    self.waiting.push_back(cleanup);
                }
                continue;
            }
            let shard = tokens.shard(index);
            match cleanup {
                Cleanup::FreeChain(staged) => shard.free_staged(staged),
                Cleanup::PassTurns(_) => shard.pass_turns(now),
                Cleanup::Unwatch(token) => shard.unwatch(token),
                Cleanup::Release(leased) => shard.release(leased.lease),
            }
        }
    }
}
