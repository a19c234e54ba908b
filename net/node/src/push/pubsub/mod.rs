//! Channels: the subscriptions of all clients, and the delivery of messages.
//!
//! All cores share one register, so a publisher knows at once how many subscribers there are. If nobody has
//! any subscriptions, a message costs a look at a counter. If nobody is subscribed to its channel, it costs a
//! lock without contention and a look into a table. No core is woken, and nothing is allocated.
//!
//! ```text
//! PUBLISH, on any core      the channel's part of the register -> the subscribers' mailboxes (`crate::client::pushes`)
//!                      \--> frames for other nodes at the end of the turn, which do the same
//! ```
//! Invariants:
//! 1. Each subscription is in the client's own names and in the register, or in neither.
//! 2. All subscribers of a channel get its messages in the same order, because its part is locked meanwhile.
//! 3. Locks are taken in this order: a client's names, a part, the patterns, a mailbox.

mod answer;
mod key_events;
mod patterns;
mod subscribers;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use fulmar_cluster::Slot;
use fulmar_commands::server::ChannelKind;
use fulmar_engine::KeyHasher;
use fulmar_protocol::command::{Publication, glob};
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_protocol::{ReplySink, node};
use fulmar_shard::LEASED_BYTES_MIN;

pub(crate) use self::key_events::{KeyEvents, names_key_events};
use self::patterns::Patterns;
pub(crate) use self::subscribers::shrink;
use self::subscribers::{ByName, Subscribers};
use crate::client::pushes::{PushKind, Pushes};
use crate::client::registry::Registration;
use crate::client::subscriptions::KINDS;
use crate::cluster::map::endpoint::Endpoint;
use crate::link::links::PUBLISHED_BYTES_MAX;
use crate::locks::lock;

/// There are many parts, so publishers for different channels hardly ever wait for each other.
const PARTS_COUNT: usize = 64;

/// The beginning of a message in RESP2 and in RESP3.
const MESSAGE: &PushKind = &PushKind::new(["*3\r\n$7\r\nmessage\r\n", ">3\r\n$7\r\nmessage\r\n"]);
const SHARD_MESSAGE: &PushKind =
    &PushKind::new(["*3\r\n$8\r\nsmessage\r\n", ">3\r\n$8\r\nsmessage\r\n"]);
const PATTERN_MESSAGE: &PushKind =
    &PushKind::new(["*4\r\n$8\r\npmessage\r\n", ">4\r\n$8\r\npmessage\r\n"]);

/// The register of subscriptions.
pub(crate) struct PubSub {
    parts: Box<[Mutex<Part>]>,
    patterns: Mutex<Patterns>,
    channels_count: AtomicUsize,
    patterns_count: AtomicUsize,
    shard_channels_count: AtomicUsize,
    /// The frames that each core has for other nodes.
    outgoing: Box<[Mutex<Vec<u8>>]>,
}

/// The channels of some slots.
struct Part {
    channels: ByName,
    shard_channels: ByName,
}

impl Part {
    fn of(&mut self, is_sharded: bool) -> &mut ByName {
        match is_sharded {
            true => &mut self.shard_channels,
            false => &mut self.channels,
        }
    }
}

/// `outgoing` has just got a message for other nodes.
fn warn_if_full(outgoing: &[u8]) {
    if outgoing.len() >= PUBLISHED_BYTES_MAX {
        tracing::warn!(
            "32 MiB of messages or keyspace events were published at once; subscribers at other nodes miss any further ones of this burst"
        );
    }
}

impl PubSub {
    pub(crate) fn new(cores_count: usize, hasher: KeyHasher) -> Self {
        let part = || Part {
            channels: ByName::with_hasher(hasher),
            shard_channels: ByName::with_hasher(hasher),
        };
        Self {
            parts: (0..PARTS_COUNT).map(|_| Mutex::new(part())).collect(),
            patterns: Mutex::new(Patterns::new(hasher)),
            channels_count: AtomicUsize::new(0),
            patterns_count: AtomicUsize::new(0),
            shard_channels_count: AtomicUsize::new(0),
            outgoing: (0..cores_count).map(|_| Mutex::default()).collect(),
        }
    }

    fn part(&self, channel: &[u8]) -> MutexGuard<'_, Part> {
        lock(&self.parts[usize::from(Slot::of(channel).number()) % PARTS_COUNT])
    }

    fn count(&self, kind: ChannelKind) -> &AtomicUsize {
        match kind {
            ChannelKind::Channel => &self.channels_count,
            ChannelKind::Pattern => &self.patterns_count,
            ChannelKind::Shard => &self.shard_channels_count,
        }
    }

    // --- subscriptions ---

    /// Adds a subscription; false if it exists.
    fn subscribe(&self, client: &Registration, kind: ChannelKind, name: &[u8]) -> bool {
        let mut names = lock(&client.names);
        if names.of(kind).contains(name) {
            return false;
        }
        let (name, is_first) = match kind {
            ChannelKind::Pattern => lock(&self.patterns).add(name, client),
            _ => subscribers::add(self.part(name).of(kind == ChannelKind::Shard), name, client),
        };
        if is_first {
            self.count(kind).fetch_add(1, Ordering::Relaxed);
        }
        names.of(kind).insert(name)
    }

    /// Removes a subscription; false if it does not exist.
    fn unsubscribe(&self, client: &Registration, kind: ChannelKind, name: &[u8]) -> bool {
        let mut names = lock(&client.names);
        if !names.of(kind).remove(name) {
            return false;
        }
        let was_last = match kind {
            ChannelKind::Pattern => lock(&self.patterns).remove(name, client),
            _ => subscribers::remove(self.part(name).of(kind == ChannelKind::Shard), name, client),
        };
        if was_last {
            self.count(kind).fetch_sub(1, Ordering::Relaxed);
        }
        true
    }

    /// Ends up to `most` subscriptions of a client; true if none is left.
    pub(crate) fn end_subscriptions(&self, client: &Registration, most: usize) -> bool {
        let mut left = most;
        for kind in KINDS {
            let some = lock(&client.names).some(kind, left);
            left -= some.len();
            for name in some {
                self.unsubscribe(client, kind, &name);
            }
        }
        left > 0
    }

    // --- messages ---

    /// Sends a message to the subscribers at this node that it is meant for; returns their number.
    pub(crate) fn publish_here(
        &self,
        pushes: &Pushes,
        message: &Publication<'_>,
        is_meant: impl Fn(&Registration) -> bool,
    ) -> usize {
        // Sentinel clients would take it for an event, and might switch to any address.
        let looks_like_event = matches!(message.channel, [b'+' | b'-', ..]);
        self.deliver(pushes, message, |client| {
            !(client.is_sentinel_guest() || looks_like_event && client.is_at_sentinel())
                && is_meant(client)
        })
    }

    /// The same for an event of Sentinel, which clients get without a password too.
    pub(crate) fn deliver(
        &self,
        pushes: &Pushes,
        message: &Publication<'_>,
        is_meant: impl Fn(&Registration) -> bool,
    ) -> usize {
        let has_some = |kind| self.count(kind).load(Ordering::Relaxed) > 0;
        let (kind, push_kind) = match message.is_sharded {
            true => (ChannelKind::Shard, SHARD_MESSAGE),
            false => (ChannelKind::Channel, MESSAGE),
        };
        let has_patterns = !message.is_sharded && has_some(ChannelKind::Pattern);
        if !has_patterns && !has_some(kind) {
            return 0;
        }
        let mut part = self.part(message.channel);
        let mut count = 0;
        let is_long = message.channel.len() + message.message.len() >= LEASED_BYTES_MIN;
        let mut long_end = None;
        let mut send = |kind, words: &[&[u8]], subscribers: &Subscribers| {
            let push = if is_long {
                // The messages of all patterns share the channel and the text.
                let (start, end) = words.split_at(words.len() - 2);
                let end = long_end.get_or_insert_with(|| pushes.share(encode(end)));
                pushes.long_message(kind, encode(start), end)
            } else {
                pushes.message(kind, encode(words))
            };
            for client in subscribers.iter().filter(|client| is_meant(client)) {
                pushes.send(&client.mailbox, push.clone());
                count += 1;
            }
        };
        let words = [message.channel, message.message];
        if let Some(subscribers) = part.of(message.is_sharded).get(message.channel) {
            send(push_kind, &words, subscribers);
        }
        if has_patterns {
            lock(&self.patterns).visit(message.channel, |pattern, subscribers| {
                let words = [pattern, message.channel, message.message];
                send(PATTERN_MESSAGE, &words, subscribers);
            });
        }
        count
    }

    /// Publishes a message at the other nodes, too, when this core's turn is over.
    pub(crate) fn publish_remotely(&self, core: usize, message: &Publication<'_>) {
        let mut outgoing = lock(&self.outgoing[core]);
        // A script can publish any amount in one turn. No link would take more.
        if outgoing.len() >= PUBLISHED_BYTES_MAX {
            return;
        }
        let mut bytes = Vec::with_capacity(message.channel.len() + message.message.len() + 8);
        message.encode(&mut bytes);
        let mut encoder = node::Encoder::new(&mut outgoing);
        let mut parts = bytes.chunks(node::PUBLISHED_BYTES_MAX).peekable();
        while let Some(part) = parts.next() {
            encoder.published(part, parts.peek().is_none());
        }
        warn_if_full(&outgoing);
    }

    pub(crate) fn has_outgoing(&self, core: usize) -> bool {
        !lock(&self.outgoing[core]).is_empty()
    }

    /// The frames that a core has for other nodes.
    pub(crate) fn take_outgoing(&self, core: usize) -> Vec<u8> {
        std::mem::take(&mut *lock(&self.outgoing[core]))
    }

    // --- what there is ---

    pub(crate) fn counts(&self) -> ChannelCounts {
        let count = |kind| self.count(kind).load(Ordering::Relaxed);
        ChannelCounts {
            channels: count(ChannelKind::Channel),
            patterns: count(ChannelKind::Pattern),
            shard_channels: count(ChannelKind::Shard),
        }
    }

    /// The channels that have subscribers and match a pattern.
    pub(crate) fn channels(
        &self,
        is_sharded: bool,
        pattern: Option<&[u8]>,
        endpoint: Endpoint,
    ) -> Vec<Arc<[u8]>> {
        let fits = |name: &&Arc<[u8]>| pattern.is_none_or(|pattern| glob::is_match(pattern, name));
        let mut all = Vec::new();
        for part in &self.parts {
            let mut part = lock(part);
            let heard = (part.of(is_sharded).iter())
                .filter(|(_, all)| all.iter().any(|one| one.is_at(endpoint)));
            all.extend(heard.map(|(name, _)| name).filter(fits).cloned());
        }
        all
    }

    /// The number of patterns that have subscribers.
    pub(crate) fn patterns_count(&self, endpoint: Endpoint) -> usize {
        let patterns = lock(&self.patterns);
        patterns
            .subscribers()
            .filter(|all| all.iter().any(|one| one.is_at(endpoint)))
            .count()
    }

    /// The number of subscribers to a channel, without those to patterns.
    pub(crate) fn subscribers_count(
        &self,
        is_sharded: bool,
        channel: &[u8],
        endpoint: Endpoint,
    ) -> usize {
        let mut part = self.part(channel);
        let subscribers = part.of(is_sharded).get(channel);
        subscribers.map_or(0, |all| {
            all.iter().filter(|one| one.is_at(endpoint)).count()
        })
    }
}

/// The part of a message after its head, which is the same in both versions of RESP.
fn encode(words: &[&[u8]]) -> Vec<u8> {
    let bytes_count: usize = words.iter().map(|word| word.len() + 32).sum();
    let mut out = Vec::with_capacity(bytes_count);
    let mut encoder = Encoder::new(&mut out, RespVersion::Resp2);
    words.iter().for_each(|word| encoder.bulk(word));
    out
}

/// The number of different things that clients have subscribed to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelCounts {
    /// Channels.
    pub channels: usize,
    /// Patterns of channels.
    pub patterns: usize,
    /// Channels that belong to a slot.
    pub shard_channels: usize,
}
