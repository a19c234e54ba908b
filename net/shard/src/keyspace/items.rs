//! A string together with its attributes. These calls also find [hidden](fulmar_engine::Freshness) items.
#![allow(
    clippy::missing_errors_doc,
    reason = "a call fails on another type, without memory or beyond a limit, and changes nothing"
)]

use fulmar_cluster::Range;
use fulmar_cluster::replication::{Replication, Role};
use fulmar_engine::{Attributes, Expiry, Item, ItemValue, Time, Version};
use fulmar_protocol::CommandError;

use super::Entry;
use crate::{Content, KeyEvent, MemcachedCounter};

/// All about a string but its bytes.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "they are the item's")]
pub struct Head {
    pub attributes: Attributes,
    pub deadline: Option<Time>,
    pub bytes_count: usize,
}

impl Head {
    /// An error if it is a collection.
    #[inline]
    pub fn of(item: &Item<'_>) -> Result<Self, CommandError> {
        Ok(Self {
            bytes_count: item.string().ok_or(CommandError::WrongType)?.len(),
            attributes: item.attributes(),
            deadline: item.deadline(),
        })
    }

    /// Gives another value the same deadline.
    pub fn expiry(&self) -> Expiry {
        self.deadline.map_or(Expiry::Never, Expiry::At)
    }

    /// Whether some caller is computing a new value.
    pub fn is_locked(&self, now: Time) -> bool {
        self.attributes.locked_until.is_some_and(|end| now < end)
    }
}

impl Entry<'_, '_> {
    /// Peeks at its head.
    pub fn head(&mut self) -> Result<Option<Head>, CommandError> {
        let item = self.shard.cache.look_up_any(&self.key, self.now.time);
        item.as_ref().map(Head::of).transpose()
    }

    /// Peeks at its bytes.
    pub fn peek_any(&self) -> Option<ItemValue<'_>> {
        self.shard
            .cache
            .peek_any(&self.key, self.now.time)?
            .string()
    }

    /// Reads its item. A hidden one counts as a miss.
    #[inline(always)]
    pub fn read_item<R>(&mut self, mut read: impl FnMut(&Item<'_>) -> R) -> Option<R> {
        let result = self
            .shard
            .cache
            .get(&self.key, self.now.time)
            .map(|item| read(&item));
        match self.end_read(result.is_some()) {
            true => result,
            false => self
                .shard
                .cache
                .peek_any(&self.key, self.now.time)
                .map(|item| read(&item)),
        }
    }

    /// A version that no item has had.
    pub fn new_version(&mut self) -> Version {
        self.shard.cache.new_version()
    }

    /// The version that a client has chosen for the next write.
    pub fn chosen_version(&mut self, number: u64) -> Version {
        self.shard.expect_chosen_version(&self.key);
        Version(number)
    }

    /// Its head, after it has got a version. It stays without one at a replica, or if there is no memory.
    pub fn versioned(&mut self, head: Head) -> Option<Head> {
        if head.attributes.version.is_some() {
            return Some(head);
        }
        let version = Some(self.new_version());
        let _ = self.annotate(
            Expiry::Keep,
            Attributes {
                version,
                ..head.attributes
            },
        );
        self.head().ok().flatten()
    }

    /// Changes its attributes in the course of a read. No client is told. False if that is not possible.
    pub fn annotate(&mut self, expiry: Expiry, attributes: Attributes) -> bool {
        let range = Range::from_index(self.key.plain_range());
        let is_primary =
            |one: &Replication| range.is_some_and(|range| one.role(range) == Role::Primary);
        self.shard.replication().is_none_or(is_primary)
            && self.set_head(expiry, attributes, None).is_ok()
    }

    /// Notes the time of this read. That stays on this node, and is left out if there is no memory.
    pub fn note_read_time(&mut self, attributes: Attributes) {
        let (read_at, cache) = (Some(self.now.time), &mut self.shard.cache);
        let _ = cache.set_attributes(
            &self.key,
            Expiry::Keep,
            Attributes {
                read_at,
                ..attributes
            },
            self.now.time,
        );
    }

    /// Changes its deadline and its attributes, if it exists. Only an `event` makes that a write for clients.
    pub fn set_head(
        &mut self,
        expiry: Expiry,
        attributes: Attributes,
        event: Option<KeyEvent>,
    ) -> Result<(), CommandError> {
        if event == Some(KeyEvent::Expire) {
            self.shard.expect_expiry(&self.key, expiry, self.now);
        }
        (self.shard).set_attributes(&self.key, (expiry, attributes), event, self.now)
    }

    /// Replaces its value, as [`store_string`](Self::store_string) does.
    #[inline]
    pub fn store_item(
        &mut self,
        content: Content<'_>,
        (expiry, attributes): (Expiry, Attributes),
        event: Option<KeyEvent>,
    ) -> Result<(), CommandError> {
        match attributes == Attributes::NONE {
            true => self.store_string(content, expiry, event),
            false => self.shard.store_with_attributes(
                event,
                &self.key,
                content,
                (expiry, attributes),
                self.now,
            ),
        }
    }

    /// Counts the outcome of a command of memcached.
    #[inline]
    pub fn count(&mut self, counter: MemcachedCounter) {
        self.shard.memcached_counts.add(counter, 1);
    }
}
