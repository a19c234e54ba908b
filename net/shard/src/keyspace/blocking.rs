//! Commands that wait until one of their keys has elements.

use std::sync::atomic::Ordering;

use fulmar_engine::{CollectionType, Time};
use fulmar_protocol::CommandError;

use super::Keyspace;
use crate::Steps;
use crate::waiters::Interest;

impl Keyspace<'_> {
    /// Whether the command may take elements from a key now, or must leave them to those who have waited longer.
    pub fn is_turn(&mut self, key: &[u8], kind: CollectionType) -> bool {
        self.shards.waiter().is_none_or(|waiter| {
            let (shard, key) = self.shards.locate(key);
            (shard.consumers.waiters).is_turn(&waiter, (&key, kind), (&shard.cache, self.now.time))
        })
    }

    /// If the command may not take from its key with this index yet, and that has something, tells its caller the index and
    /// returns true. The command must not reply then.
    pub fn defers_to_other_node(&mut self, index: usize, key: &[u8]) -> bool {
        let is_beyond = self
            .shards
            .waiter()
            .is_some_and(|waiter| index >= waiter.keys_max.load(Ordering::Relaxed));
        let defers = is_beyond && self.entry(key).exists();
        if defers {
            self.shards.leave(Steps::Blocked(index.to_string()));
        }
        defers
    }

    /// If the command is a waiter, tells its caller why it has taken nothing and returns true. It keeps its turn, and must
    /// not reply.
    pub fn keeps_turn(&mut self, reason: &impl ToString) -> bool {
        let is_waiter = self.shards.waiter().is_some();
        if is_waiter {
            self.shards.leave(Steps::Blocked(reason.to_string()));
        }
        is_waiter
    }

    /// Has the command executed again when one of these keys has a collection of this type, and must not reply now.
    /// False if it can't wait, as in a transaction.
    pub fn wait_for(&mut self, keys: &[&[u8]], kind: CollectionType) -> bool {
        self.wait(keys, (Interest::Elements(kind), Time::NEVER), String::new())
    }

    /// To be called before that, if the command will move its element to this key.
    pub fn wait_to_fill(&mut self, key: &[u8]) {
        if let Some(waiter) = self.shards.waiter() {
            let (shard, key) = self.shards.locate(key);
            shard.consumers.waiters.add_destination(&waiter, &key);
            shard.consumers.refresh();
        }
    }

    /// Like [`wait_for`](Self::wait_for), for new entries of streams, as a reader of its own or of a group. From now on the words of `resolved`
    /// replace the command's last arguments. A reader that `claims` entries which are idle for some milliseconds also looks again
    /// when the next one is due.
    pub fn wait_for_entries(
        &mut self,
        keys: &[&[u8]],
        group: Option<&[u8]>,
        claims: Option<(u64, Time)>,
        resolved: String,
    ) -> bool {
        let (idle_ms, due) = claims.unwrap_or((u64::MAX, Time::NEVER));
        // That one of a group has found nothing says nothing of those with another idle time.
        let group = group.map(|name| self.shards.place(name).1.hash() ^ idle_ms);
        self.wait(keys, (Interest::Entries(group), due), resolved)
    }

    /// The same until a key is written, at the latest until `end`.
    pub fn wait_for_write(&mut self, keys: &[&[u8]], end: Time) -> bool {
        self.wait(keys, (Interest::Write, end), String::new())
    }

    fn wait(
        &mut self,
        keys: &[&[u8]],
        (interest, due): (Interest, Time),
        resolved: String,
    ) -> bool {
        let Some(waiter) = self.shards.waiter() else {
            return false;
        };
        for key in keys {
            let (shard, key) = self.shards.locate(key);
            shard.consumers.waiters.join(&waiter, &key, interest, due);
            shard.consumers.waiters.charge(shard.budget.as_ref());
            shard.consumers.refresh();
        }
        // Those before it may not know yet of elements that a failover has brought.
        self.wake_next(keys);
        self.shards.leave(Steps::Blocked(resolved));
        true
    }

    /// Stops waiting, unless the command [takes long](CommandError::TakesLong). That may not begin at once, and is attempted again
    /// only while it stays woken.
    ///
    /// # Errors
    /// Those of `result`.
    pub fn end_attempt(
        &mut self,
        keys: &[&[u8]],
        result: Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        if !matches!(result, Err(CommandError::TakesLong)) {
            self.stop_waiting(keys);
        }
        result
    }

    /// The command has ended, so the next waiters get their turn.
    pub fn stop_waiting(&mut self, keys: &[&[u8]]) {
        if let Some(waiter) = self.shards.waiter() {
            for key in keys {
                let (shard, key) = self.shards.locate(key);
                shard.consumers.waiters.leave(&waiter, &key, self.now.time);
            }
            self.wake_next(keys);
        }
    }

    /// Lets a stream's blocked readers look again, which a change of its groups' records alone does not.
    pub fn wake_readers(&mut self, key: &[u8]) {
        let (shard, key) = self.shards.locate(key);
        (shard.consumers.waiters).tell(&key, &shard.cache, self.now.time);
    }

    fn wake_next(&mut self, keys: &[&[u8]]) {
        for key in keys {
            let (shard, key) = self.shards.locate(key);
            shard
                .consumers
                .waiters
                .wake(&key, &shard.cache, self.now.time);
        }
    }
}
