//! The subscriptions of one client.

use std::collections::BTreeSet;
use std::sync::Arc;

use fulmar_commands::acl::User;
use fulmar_commands::server::ChannelKind;

use super::state::Subscriptions;

/// The memory of a subscription excluding its name, here and in the register.
const SUBSCRIPTION_BYTES: usize = 160;
/// What a pattern takes beside that, in the index of patterns.
const PATTERN_BYTES: usize = 320;

pub(crate) const KINDS: [ChannelKind; 3] = [
    ChannelKind::Channel,
    ChannelKind::Pattern,
    ChannelKind::Shard,
];

/// The names to which a client has subscribed.
#[derive(Debug, Default)]
pub(crate) struct Names {
    sets: [Set; 3],
}

#[derive(Debug, Default)]
pub(crate) struct Set {
    names: BTreeSet<Arc<[u8]>>,
    bytes: usize,
}

impl Set {
    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.names.contains(name)
    }

    pub(crate) fn insert(&mut self, name: Arc<[u8]>) -> bool {
        self.bytes += name.len() + SUBSCRIPTION_BYTES;
        self.names.insert(name)
    }

    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let was_there = self.names.remove(name);
        if was_there {
            self.bytes -= name.len() + SUBSCRIPTION_BYTES;
        }
        was_there
    }
}

impl Names {
    pub(crate) fn of(&mut self, kind: ChannelKind) -> &mut Set {
        &mut self.sets[kind as usize]
    }

    /// At most `most` names of one kind.
    pub(crate) fn some(&self, kind: ChannelKind, most: usize) -> Vec<Arc<[u8]>> {
        let names = self.sets[kind as usize].names.iter();
        names.take(most).cloned().collect()
    }

    pub(crate) fn any(&self, is_meant: impl Fn(ChannelKind, &[u8]) -> bool) -> bool {
        let has_one = |kind| {
            self.sets[kind as usize]
                .names
                .iter()
                .any(|name| is_meant(kind, name))
        };
        KINDS.into_iter().any(has_one)
    }

    /// Whether a user may have all these subscriptions.
    pub(crate) fn are_allowed(&self, user: &User) -> bool {
        !self.any(|kind, name| !user.may_hear(name, kind == ChannelKind::Pattern))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sets.iter().all(|set| set.names.is_empty())
    }

    pub(crate) fn counts(&self) -> Subscriptions {
        let [channels, patterns, shard_channels] = &self.sets;
        Subscriptions {
            channels: channels.names.len(),
            patterns: patterns.names.len(),
            shard_channels: shard_channels.names.len(),
            bytes: self.sets.iter().map(|set| set.bytes).sum::<usize>()
                + patterns.names.len() * PATTERN_BYTES,
        }
    }
}
