//! Publishes the events of keys that `notify-keyspace-events` selects.
//!
//! If it selects none, shards have no listener. Each node publishes the events of keys whose primary it is. Cluster clients
//! subscribe at each node, but a plain client must hear the whole cluster. So its node tells the others that it
//! *listens*, once a second, and gets their events for such clients.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_cluster::{Epoch, NodeId, Range, ShardIndex, Time};
use fulmar_commands::server::ChannelKind;
use fulmar_engine::Database;
use fulmar_protocol::command::Publication;
use fulmar_protocol::node::Encoder;
use fulmar_shard::{Change, KeyEvent, KeyEventClasses, Shard};

use super::{PubSub, warn_if_full};
use crate::client::pushes::Pushes;
use crate::client::registry::Registration;
use crate::cluster::shared::Shared;
use crate::cluster::view::{Owner, Views};
use crate::link::links::PUBLISHED_BYTES_MAX;
use crate::locks::lock;

/// How long another node counts as listening after it has said so.
const LISTENS_MS: u64 = 5_000;
/// How often this node says so.
const REPEAT_MS: u64 = 1_000;
/// All channels of events begin so.
const PREFIX: &[u8] = b"__key";

/// The events that go to other nodes, and this node's need for theirs.
#[derive(Default)]
struct Remote {
    /// The listening nodes, with their classes and until when.
    listeners: BTreeMap<NodeId, (KeyEventClasses, Time)>,
    /// Frames for them. The first core sends all, so that they keep their order.
    outgoing: Vec<u8>,
    /// The plain clients that have subscribed to events, by their ids.
    subscribers: BTreeMap<u64, Registration>,
    /// When the other nodes are told again, or at once for a new topology.
    repeat_at: (Epoch, Time),
}

/// Whether a subscription may get keyspace events.
pub(crate) fn names_key_events(kind: ChannelKind, name: &[u8]) -> bool {
    let literal = name
        .split(|byte| b"*?[\\".contains(byte))
        .next()
        .unwrap_or_default();
    match kind {
        ChannelKind::Channel => name.starts_with(PREFIX),
        ChannelKind::Pattern => name.starts_with(PREFIX) || PREFIX.starts_with(literal),
        ChannelKind::Shard => false,
    }
}

/// The publisher of key events.
pub(crate) struct KeyEvents {
    classes: AtomicU16,
    /// The classes that any listening node has selected.
    listened: AtomicU16,
    /// The classes that a plain client has last selected for the whole cluster, as far as this node knows, and when.
    /// That Unix time in milliseconds is 0 if it is unknown.
    pub(crate) of_cluster: Mutex<Option<(KeyEventClasses, u64)>>,
    remote: Mutex<Remote>,
    pubsub: Arc<PubSub>,
    pushes: Arc<Pushes>,
    /// The topology, if there is a cluster.
    views: Option<Arc<Views>>,
}

impl KeyEvents {
    pub(crate) fn new(
        pubsub: &Arc<PubSub>,
        pushes: &Arc<Pushes>,
        cluster: Option<&Shared>,
    ) -> Self {
        Self {
            classes: AtomicU16::new(0),
            listened: AtomicU16::new(0),
            of_cluster: Mutex::default(),
            remote: Mutex::default(),
            pubsub: Arc::clone(pubsub),
            pushes: Arc::clone(pushes),
            views: cluster.map(|shared| Arc::clone(&shared.views)),
        }
    }

    pub(crate) fn classes(&self) -> KeyEventClasses {
        KeyEventClasses::from_bits(self.classes.load(Ordering::Relaxed))
    }

    /// Changes the setting. Shards follow at [`listen`](Self::listen).
    pub(crate) fn set_classes(&self, classes: KeyEventClasses) {
        self.classes.store(classes.to_bits(), Ordering::Relaxed);
    }

    /// Makes a shard report its events if any are selected, and none otherwise.
    pub(crate) fn listen(self: &Arc<Self>, shard: &mut Shard) {
        const LISTENER: &str = "keyspace events";
        let is_wanted = self.classes().are_enabled() || self.listened().are_enabled();
        if is_wanted != shard.has_listener(LISTENER) {
            let (own, index) = (Arc::clone(self), shard.index());
            let listener = move |change: &Change<'_>| {
                if let Some((key, event)) = change.event() {
                    own.publish(event, (index, key.database()), key.bytes());
                }
            };
            shard.set_listener(LISTENER, is_wanted.then(|| Arc::new(listener) as _));
        }
    }

    fn publish(&self, event: KeyEvent, (shard, database): (ShardIndex, Database), key: &[u8]) {
        let (here, elsewhere) = (
            self.classes().channels_of(event),
            self.listened().channels_of(event),
        );
        let ends_by_itself = matches!(event, KeyEvent::Expired | KeyEvent::Evicted);
        if [here, elsewhere] == [[false; 2]; 2] || ends_by_itself && !self.is_primary_of(key) {
            return;
        }
        let name = event.name().as_bytes();
        for (index, (space, about, message)) in [("keyspace", key, name), ("keyevent", name, key)]
            .into_iter()
            .enumerate()
        {
            if !here[index] && !elsewhere[index] {
                continue;
            }
            let publication = Publication {
                is_sharded: false,
                channel: &[format!("__{space}@{}__:", database.0).as_bytes(), about].concat(),
                message,
            };
            if here[index] {
                self.pubsub
                    .publish_here(&self.pushes, &publication, |client| {
                        !client.is_at_other_core(shard)
                    });
            }
            if elsewhere[index] {
                let (mut remote, mut bytes) = (lock(&self.remote), Vec::new());
                publication.encode_event(&mut bytes);
                // No link would take more.
                if remote.outgoing.len() < PUBLISHED_BYTES_MAX {
                    Encoder::new(&mut remote.outgoing).published(&bytes, true);
                    warn_if_full(&remote.outgoing);
                }
            }
        }
    }

    // --- other nodes ---

    fn listened(&self) -> KeyEventClasses {
        KeyEventClasses::from_bits(self.listened.load(Ordering::Relaxed))
    }

    /// Another node listens. Shards follow at [`listen`](Self::listen).
    pub(crate) fn add_listener(&self, node: NodeId, classes: KeyEventClasses, now: Time) {
        let mut remote = lock(&self.remote);
        remote
            .listeners
            .insert(node, (classes, now.plus_ms(LISTENS_MS)));
        self.sum_up(&remote);
    }

    fn sum_up(&self, remote: &Remote) {
        let all = (remote.listeners.values()).fold(0, |all, (classes, _)| all | classes.to_bits());
        self.listened.store(all, Ordering::Relaxed);
    }

    pub(crate) fn add_plain_subscriber(&self, client: &Registration) {
        lock(&self.remote)
            .subscribers
            .insert(client.id, Arc::clone(client));
    }

    pub(crate) fn has_plain_subscribers(&self) -> bool {
        !lock(&self.remote).subscribers.is_empty()
    }

    /// Forgets those who no longer listen; true if it is time to tell the other nodes that this one does.
    pub(crate) fn tick(&self, epoch: Epoch, now: Time) -> bool {
        let subscribers: Vec<_> = lock(&self.remote).subscribers.values().cloned().collect();
        let gone = subscribers
            .iter()
            .filter(|client| lock(&client.names).is_empty());
        let gone: Vec<u64> = gone.map(|client| client.id).collect();
        let mut remote = lock(&self.remote);
        remote
            .subscribers
            .retain(|id, _| gone.binary_search(id).is_err());
        remote.listeners.retain(|_, (_, until)| *until > now);
        self.sum_up(&remote);
        let is_due = !remote.subscribers.is_empty()
            && (epoch != remote.repeat_at.0 || now >= remote.repeat_at.1);
        if is_due {
            remote.repeat_at = (epoch, now.plus_ms(REPEAT_MS));
        }
        is_due
    }

    #[inline]
    pub(crate) fn has_outgoing(&self) -> bool {
        self.listened.load(Ordering::Relaxed) != 0 && !lock(&self.remote).outgoing.is_empty()
    }

    /// The frames of events, and the nodes that get them.
    pub(crate) fn take_outgoing(&self) -> (Vec<u8>, Vec<NodeId>) {
        let mut remote = lock(&self.remote);
        (
            std::mem::take(&mut remote.outgoing),
            remote.listeners.keys().copied().collect(),
        )
    }

    /// Copies on other nodes expire and are evicted, too.
    fn is_primary_of(&self, key: &[u8]) -> bool {
        let view = self.views.as_ref().and_then(|views| views.current());
        view.is_none_or(|view| view.owner(Range::of(key)) == Owner::Own)
    }
}
