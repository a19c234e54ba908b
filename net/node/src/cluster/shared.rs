//! The state of the cluster that all cores of a node share.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crossbeam_channel::{Receiver, Sender, bounded};
use fulmar_cluster::Layout;
use fulmar_cluster::{ClusterId, ClusterSecret, Incarnation, NodeId, Time};

use super::board::Board;
use super::busy::BusyNodes;
use super::map::endpoint::MemberView;
use super::operator_requests::Admin;
use super::revocations::Revocations;
use super::seeds::Seeds;
use super::serving::{Serving, ServingLease};
use super::view::Views;
use crate::cluster::map::sentinel::Sentinels;
use crate::config::cluster::ClusterConfig;
use crate::link::connection_generations::ConnectionGenerations;
use crate::link::detour_report::Detours;
use crate::link::greeting::Refusal;
use crate::link::links::Remote;
use crate::locks::lock;
use crate::stats::counters::Counter;

/// The most waiting messages of other nodes' coordinators. Further ones are dropped, and their senders repeat
/// them.
const MESSAGES_MAX: usize = 1_024;

/// The time between two warnings of the same kind in the log.
const WARNING_INTERVAL_MS: u64 = 10_000;

/// A message for the coordinator.
#[derive(Debug)]
pub(crate) struct ControlMessage {
    pub(crate) from: NodeId,
    pub(crate) bytes: Vec<u8>,
}

/// The shared state.
pub(crate) struct Shared {
    pub(crate) config: ClusterConfig,
    /// The secret of the cluster, by which nodes authenticate each other.
    pub(crate) secret: ClusterSecret,
    pub(crate) own: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) views: Arc<Views>,
    pub(crate) admin: Admin,
    pub(crate) board: Board,
    pub(crate) busy: BusyNodes,
    /// Those of them that have too much work. The others only wait for their replicas, and answer as replicas in time.
    pub(crate) overloaded: BusyNodes,
    pub(crate) revocations: Revocations,
    /// When replication last had much to do on some core.
    pub(crate) replicating_at: Counter,
    /// Until this time some core counts as cut off from a replica.
    pub(crate) replica_unreachable_until: Counter,
    /// The shards whose replicas must not be read for now.
    pub(crate) partial_shards_count: AtomicI32,
    /// The members that the first core has to tell what they may have missed.
    pub(crate) news_due: Mutex<BTreeSet<NodeId>>,
    /// When the last `flush_all` that this node has announced was asked for, and in the lowest bit whether it was pending.
    pub(crate) announced_flush: AtomicU64,
    /// This node as clients see it.
    pub(crate) member_view: MemberView,
    cluster: Mutex<Option<ClusterId>>,
    pub(crate) lease: ServingLease,
    /// It has served nothing for so long that commands no longer wait for it.
    is_down: AtomicBool,
    is_whole: AtomicBool,
    /// The topology that the node has started with, if any, is not published yet.
    pub(crate) is_starting: AtomicBool,
    /// Other nodes serve nothing until this one has no merges left.
    pub(crate) is_stepping_down: AtomicBool,
    /// This node or another is stepping down, and may be no member meanwhile.
    pub(crate) has_step_down: AtomicBool,
    /// A member has said that it knows a later start of this node.
    pub(crate) is_superseded: AtomicBool,
    /// How much longer than usual to wait for other nodes, since this one is running late.
    pub(crate) overload_ms: AtomicU64,
    messages: (Sender<ControlMessage>, Receiver<ControlMessage>),
    /// The newest connections for commands from other nodes.
    pub(crate) generations: ConnectionGenerations,
    /// The addresses of `--join`, and the nodes that have answered there.
    pub(crate) seeds: Seeds,
    /// The nodes that are reached through others.
    pub(crate) detours: Detours,
    pub(crate) sentinels: Mutex<Sentinels>,
    /// Counts events after which a WAIT may be complete.
    ack_generation: AtomicU64,
    /// The times of the last warnings about secrets, clusters and versions.
    warned_ms: [AtomicU64; 3],
    /// The addresses at which nodes listen for each other, members or not, and whether they understand TLS there.
    addresses: Mutex<Vec<(NodeId, SocketAddr, bool)>>,
}

impl Shared {
    pub(crate) fn new(
        config: ClusterConfig,
        own: NodeId,
        incarnation: Incarnation,
        member_view: MemberView,
    ) -> Self {
        Self {
            secret: ClusterSecret::new(&config.secret),
            is_whole: AtomicBool::new(config.layout == Layout::Whole),
            config,
            own,
            incarnation,
            views: Arc::default(),
            admin: Admin::default(),
            board: Board::default(),
            revocations: Revocations::default(),
            busy: BusyNodes::default(),
            overloaded: BusyNodes::default(),
            replicating_at: Counter::default(),
            replica_unreachable_until: Counter::default(),
            partial_shards_count: AtomicI32::new(0),
            news_due: Mutex::default(),
            announced_flush: AtomicU64::new(0),
            member_view,
            cluster: Mutex::default(),
            is_stepping_down: AtomicBool::new(false),
            has_step_down: AtomicBool::new(false),
            is_superseded: AtomicBool::new(false),
            lease: ServingLease::default(),
            is_down: AtomicBool::new(false),
            is_starting: AtomicBool::new(true),
            overload_ms: AtomicU64::new(0),
            messages: bounded(MESSAGES_MAX),
            generations: ConnectionGenerations::default(),
            seeds: Seeds::default(),
            detours: Detours::default(),
            sentinels: Mutex::default(),
            ack_generation: AtomicU64::new(0),
            warned_ms: Default::default(),
            addresses: Mutex::default(),
        }
    }

    #[inline]
    pub(crate) fn serving(&self) -> Serving {
        self.lease.get()
    }

    /// Whether clients see a single server: by the newest view, or before there is one, by the settings.
    pub(crate) fn is_whole(&self) -> bool {
        self.is_whole.load(Ordering::Relaxed)
    }

    /// True if that is a change.
    pub(crate) fn set_whole(&self, is_whole: bool) -> bool {
        self.is_whole.swap(is_whole, Ordering::Relaxed) != is_whole
    }

    /// Whether this node has served nothing for so long that commands no longer wait for it.
    pub(crate) fn is_down(&self) -> bool {
        self.is_down.load(Ordering::Relaxed)
    }

    pub(crate) fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::Relaxed);
    }

    /// A follower has acknowledged something, or the view has changed: a WAIT may be complete.
    pub(crate) fn bump_ack_generation(&self) {
        self.ack_generation.fetch_add(1, Ordering::SeqCst);
    }

    /// The number of such events.
    pub(crate) fn ack_generation(&self) -> u64 {
        self.ack_generation.load(Ordering::SeqCst)
    }

    /// Adds a message for the coordinator. It is dropped if too many are waiting.
    pub(crate) fn enqueue(&self, message: ControlMessage) {
        // Coordinators repeat their messages, so each of them may be lost.
        let _ = self.messages.0.try_send(message);
    }

    /// Whether there are messages for control.
    pub(crate) fn has_messages(&self) -> bool {
        !self.messages.1.is_empty() || self.lease.has_stalled()
    }

    pub(crate) fn take_message(&self) -> Option<ControlMessage> {
        self.messages.1.try_recv().ok()
    }

    /// Logs why this node and `who` refuse each other and how to solve it, but not every time.
    pub(crate) fn warn_refused(&self, refusal: Refusal, who: &str, now: Time) {
        let (kind, advice) = match refusal {
            Refusal::Proof => (
                0,
                "it has a different cluster secret: give all nodes the same one",
            ),
            Refusal::OtherCluster => (
                1,
                "it belongs to another cluster, and clusters do not merge: correct --join, or start one of the nodes \
                 with a new --node-dir",
            ),
            Refusal::Version => (
                2,
                "the two nodes have no protocol version or format level in common: upgrade the older one",
            ),
            Refusal::Itself | Refusal::OtherNode => {
                tracing::debug!(who, ?refusal, "no link");
                return;
            }
        };
        let last = &self.warned_ms[kind];
        let before = last.load(Ordering::Relaxed);
        if before > 0 && now.0.saturating_sub(before) < WARNING_INTERVAL_MS {
            return;
        }
        // If several cores are here at the same time, one of them logs it.
        let is_first = last.compare_exchange(before, now.0, Ordering::Relaxed, Ordering::Relaxed);
        if is_first.is_ok() {
            tracing::warn!(who, "cannot link with another node: {advice}");
        }
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        *lock(&self.cluster)
    }

    pub(crate) fn set_cluster(&self, cluster: ClusterId) {
        *lock(&self.cluster) = Some(cluster);
    }

    /// The address at which a node listens for others, if it is known.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        let addresses = lock(&self.addresses);
        let known = addresses.iter().find(|(known, ..)| *known == node);
        known.map(|&(_, address, _)| address)
    }

    /// Whether the node that was dialled at this address supports TLS; true for an unknown node.
    pub(crate) fn understands_tls(&self, remote: Remote, address: SocketAddr) -> bool {
        let addresses = lock(&self.addresses);
        // A node that has left may have had the same address.
        let known = addresses.iter().find(|&&(node, known, _)| match remote {
            Remote::Node(dialled) => node == dialled,
            Remote::Seed(_) => known == address,
        });
        known.is_none_or(|&(.., understands)| understands)
    }

    pub(crate) fn set_addresses(&self, addresses: Vec<(NodeId, SocketAddr, bool)>) {
        *lock(&self.addresses) = addresses;
    }
}
