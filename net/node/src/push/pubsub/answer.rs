//! SUBSCRIBE, UNSUBSCRIBE and their variants.

use fulmar_commands::server::ChannelKind;
use fulmar_protocol::ReplySink;

use super::PubSub;
use crate::client::registry::Registration;
use crate::client::state::{ClientState, Subscriptions};
use crate::locks::lock;

/// The first word of the replies.
fn word(kind: ChannelKind, is_subscribing: bool) -> &'static [u8] {
    match (kind, is_subscribing) {
        (ChannelKind::Channel, true) => b"subscribe",
        (ChannelKind::Channel, false) => b"unsubscribe",
        (ChannelKind::Pattern, true) => b"psubscribe",
        (ChannelKind::Pattern, false) => b"punsubscribe",
        (ChannelKind::Shard, true) => b"ssubscribe",
        (ChannelKind::Shard, false) => b"sunsubscribe",
    }
}

/// The number of subscriptions in the reply. Channels of slots are counted separately.
fn count(kind: ChannelKind, all: Subscriptions) -> i64 {
    let count = match kind {
        ChannelKind::Shard => all.shard_channels,
        _ => all.channels + all.patterns,
    };
    i64::try_from(count).unwrap_or(i64::MAX)
}

impl PubSub {
    /// Subscribes to a name, and replies.
    pub(crate) fn answer_subscribe(
        &self,
        (registration, client): (&Registration, &mut ClientState),
        kind: ChannelKind,
        name: &[u8],
        reply: &mut dyn ReplySink,
    ) {
        self.subscribe(registration, kind, name);
        client.subscriptions = lock(&registration.names).counts();
        reply.push(3);
        reply.bulk(word(kind, true));
        reply.bulk(name);
        reply.integer(count(kind, client.subscriptions));
    }

    /// Ends the subscriptions to these names, or all of one kind, with a reply for each.
    pub(crate) fn answer_unsubscribe(
        &self,
        (registration, client): (&Registration, &mut ClientState),
        kind: ChannelKind,
        names: &[&[u8]],
        reply: &mut dyn ReplySink,
    ) {
        let mut end = |name: &[u8]| {
            self.unsubscribe(registration, kind, name);
            client.subscriptions = lock(&registration.names).counts();
            reply.push(3);
            reply.bulk(word(kind, false));
            reply.bulk(name);
            reply.integer(count(kind, client.subscriptions));
        };
        names.iter().for_each(|name| end(name));
        if !names.is_empty() {
            return;
        }
        let all = lock(&registration.names).some(kind, usize::MAX);
        all.iter().for_each(|name| end(name));
        if all.is_empty() {
            reply.push(3);
            reply.bulk(word(kind, false));
            reply.null();
            reply.integer(count(kind, client.subscriptions));
        }
    }
}
