//! Publishes the events of keys that `notify-keyspace-events` selects.
//!
//! If it selects none, shards have no listener. Each node publishes the events of keys whose primary it is,
//! only to its own subscribers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use fulmar_cluster::Range;
use fulmar_engine::Database;
use fulmar_protocol::command::Publication;
use fulmar_shard::{KeyEvent, KeyEventClasses, Shard};

use super::PubSub;
use crate::process::cluster::Shared;
use crate::process::view::{Owner, Views};
use crate::push::pushes::Pushes;

/// The publisher of key events.
pub(crate) struct KeyEvents {
    classes: AtomicU16,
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
        let is_wanted = self.classes().are_enabled();
        if is_wanted != shard.has_key_listener() {
            let own = Arc::clone(self);
            let listener = move |event, database, key: &[u8]| own.publish(event, database, key);
            shard.set_key_listener(is_wanted.then(|| Arc::new(listener) as _));
        }
    }

    fn publish(&self, event: KeyEvent, database: Database, key: &[u8]) {
        let [by_key, by_event] = self.classes().channels_of(event);
        let ends_by_itself = matches!(event, KeyEvent::Expired | KeyEvent::Evicted);
        if !by_key && !by_event || ends_by_itself && !self.is_primary_of(key) {
            return;
        }
        let name = event.name().as_bytes();
        for (is_told, space, about, message) in [
            (by_key, "keyspace", key, name),
            (by_event, "keyevent", name, key),
        ] {
            if is_told {
                let publication = Publication {
                    is_sharded: false,
                    channel: &[format!("__{space}@{}__:", database.0).as_bytes(), about].concat(),
                    message,
                };
                self.pubsub.publish_here(&self.pushes, &publication);
            }
        }
    }

    /// Copies on other nodes expire and are evicted, too.
    fn is_primary_of(&self, key: &[u8]) -> bool {
        let view = self.views.as_ref().and_then(|views| views.current());
        view.is_none_or(|view| view.owner(Range::of(key)) == Owner::Own)
    }
}
