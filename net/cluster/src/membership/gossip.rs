//! The state machine around `foca`.

use std::net::SocketAddr;
use std::sync::Arc;

use foca::{Foca, NoCustomBroadcast, State};

use crate::datagram::{DatagramKind, open_datagram, seal_datagram};
use crate::{ClusterId, ClusterSecret, Time};

use super::codec::{GossipCodec, KEY_BYTES, decode_key, encode_key};
use super::identity::{Identity, Key, Known};
use super::outbox::Outbox;
use super::random::SplitMix;
use super::{Config, Counters, Event, NodeState};

/// One node's view of which nodes there are.
///
/// After each call of a `handle_*` or of [`join`](Self::join), [`change`](Self::change) and
/// [`leave`](Self::leave), fetch all datagrams to send with [`poll_datagram`](Self::poll_datagram) and all
/// news with [`poll_event`](Self::poll_event). Call [`handle_timeout`](Self::handle_timeout) at
/// [`next_deadline`](Self::next_deadline), or somewhat later.
pub struct Membership {
    foca: Foca<Known, GossipCodec, SplitMix, NoCustomBroadcast>,
    outbox: Outbox,
    secret: ClusterSecret,
    cluster: Option<ClusterId>,
}

impl Membership {
    /// A node that knows no other one yet. The seed decides whom it gossips with.
    ///
    /// # Panics
    /// If the node's name is 0, or it has no cores or no weight.
    pub fn new(identity: Identity, config: Config, seed: u64) -> Self {
        assert!(identity.node != Key::ANYBODY.node);
        assert!(identity.cores > 0);
        assert!(identity.weight > 0);
        let settings = config.to_foca();
        Self {
            foca: Foca::new(Known::new(identity), settings, SplitMix(seed), GossipCodec),
            outbox: Outbox::default(),
            secret: config.secret,
            cluster: config.cluster,
        }
    }

    /// Reads a datagram of kind [`DatagramKind::Gossip`], or whatever came in its place.
    pub fn handle_datagram(&mut self, bytes: &[u8], now: Time) {
        self.outbox.set_now(now);
        let counters = &mut self.outbox.counters;
        let datagram = match open_datagram(&self.secret, bytes) {
            Ok(datagram) if datagram.kind == DatagramKind::Gossip => datagram,
            Ok(_) | Err(_) => {
                counters.datagrams_refused += 1;
                return;
            }
        };
        let is_foreign = datagram
            .cluster
            .is_some_and(|theirs| self.cluster.is_some_and(|ours| theirs != ours));
        if is_foreign {
            counters.datagrams_foreign += 1;
            return;
        }
        let Ok(to) = decode_key(&mut &datagram.payload[..]) else {
            counters.datagrams_malformed += 1;
            return;
        };
        let own = self.foca.identity().0.key();
        let result = if to == Key::ANYBODY {
            let mut addressed = Vec::with_capacity(datagram.payload.len());
            encode_key(own, &mut addressed);
            addressed.extend_from_slice(&datagram.payload[KEY_BYTES..]);
            self.foca.handle_data(&addressed, &mut self.outbox)
        } else {
            self.foca.handle_data(datagram.payload, &mut self.outbox)
        };
        if result.is_err() {
            self.outbox.counters.datagrams_malformed += 1;
        }
    }

    /// Does what is due.
    pub fn handle_timeout(&mut self, now: Time) {
        self.outbox.set_now(now);
        for timer in self.outbox.pop_due() {
            if self.foca.handle_timer(timer, &mut self.outbox).is_err() {
                self.outbox.counters.timers_late += 1;
            }
        }
    }

    /// Announces this node to the node at an address. The caller repeats that until it is answered.
    pub fn join(&mut self, address: SocketAddr, now: Time) {
        self.outbox.set_now(now);
        let anybody = Known::new(Identity {
            cluster_address: address,
            ..Identity::named(Key::ANYBODY)
        });
        let result = self.foca.announce(anybody, &mut self.outbox);
        debug_assert!(result.is_ok(), "a header always has room");
    }

    /// Tells the others a new identity of this node. Name and incarnation don't change, and the revision is
    /// counted up.
    pub fn change(&mut self, identity: Identity, now: Time) {
        self.outbox.set_now(now);
        let own = &self.foca.identity().0;
        let next = Identity {
            node: own.node,
            incarnation: own.incarnation,
            revision: own.next_revision(),
            ..identity
        };
        let result = self
            .foca
            .change_identity(Known::new(next), &mut self.outbox);
        debug_assert!(result.is_ok(), "a header always has room");
    }

    /// Tells some others that this node leaves. It takes part in nothing after that.
    pub fn leave(&mut self, now: Time) {
        self.outbox.set_now(now);
        let result = self.foca.leave_cluster(&mut self.outbox);
        debug_assert!(result.is_ok(), "a header always has room");
    }

    /// Sets the cluster, which gets a new name when a branch is adopted.
    pub fn set_cluster(&mut self, cluster: ClusterId) {
        self.cluster = Some(cluster);
    }

    /// The next datagram to send, and where to.
    pub fn poll_datagram(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        let (address, payload) = self.outbox.pop_payload()?;
        let mut bytes = Vec::new();
        let kind = DatagramKind::Gossip;
        seal_datagram(&self.secret, self.cluster, kind, &payload, &mut bytes);
        Some((address, bytes))
    }

    /// The next event.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.outbox.pop_event()
    }

    /// When there is something to do. `None` as long as nobody is known.
    pub fn next_deadline(&self) -> Option<Time> {
        self.outbox.next_deadline()
    }

    /// The other nodes that are not gone, in no order.
    pub fn known_nodes(&self) -> impl Iterator<Item = (&Arc<Identity>, NodeState)> {
        self.foca.iter_members().map(|member| {
            let state = match member.state() {
                State::Suspect => NodeState::Suspect,
                State::Alive | State::Down => NodeState::Alive,
            };
            (&member.id().0, state)
        })
    }

    /// This node, as it tells the others.
    pub fn identity(&self) -> &Arc<Identity> {
        &self.foca.identity().0
    }

    /// What was dropped so far.
    pub fn counters(&self) -> Counters {
        self.outbox.counters
    }
}
