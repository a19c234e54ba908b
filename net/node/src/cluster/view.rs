//! The cluster as all cores see it: the current topology, and the addresses of the members.
//!
//! A view is immutable. Control publishes new ones, and each core switches to the latest at the start of a
//! turn, so that all look-ups within a turn agree. A view only determines where commands are sent. Whether a
//! shard may execute one is decided by the shard, under its token.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use fulmar_cluster::{Epoch, NodeId, RANGES_COUNT, Range, Topology};
use fulmar_commands::server::ClusterMap;
use fulmar_protocol::resp::RespVersion;

use super::map::endpoint::MapPorts;
use super::map::view::ClusterView;
use crate::locks::lock;

/// The forms of the map: three commands, two versions of RESP, three kinds of ports.
const MAPS_COUNT: usize = 18;
/// The most former members that a view remembers.
const DEPARTURES_MAX: usize = 64;

/// The node that executes the commands on a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// This node.
    Own,
    /// Another node.
    Node(NodeId),
}

/// A snapshot of the cluster. It takes about 28 KiB beside the topology.
#[derive(Debug)]
pub(crate) struct View {
    /// The cluster as clients see it.
    pub(crate) cluster: Arc<ClusterView>,
    /// The same with other ports.
    encrypted: OnceLock<ClusterView>,
    with_resp_ports: OnceLock<ClusterView>,
    /// By range, an index into `owners`. The table is small enough to stay in the processor's cache.
    primaries: [u16; RANGES_COUNT as usize],
    owners: Box<[Owner]>,
    /// This node is a replica of a sole primary.
    pub(crate) is_whole_replica: bool,
    /// The members that execute a command on all keys, by seniority. A branch names those of the other side as
    /// well, but gives them no ranges.
    pub(crate) key_holders: Box<[NodeId]>,
    /// By the members' index: the newest epoch that they are known to have applied; 0: none.
    informed: Box<[AtomicU64]>,
    /// The members had enough time to confirm that they have applied the topology, so the others are not
    /// waited for.
    is_late: AtomicBool,
    /// A newer topology was decided, and other nodes may know that this one has applied it.
    is_superseded: AtomicBool,
    /// By range: the last epoch in which writes may have been lost with the range's primary.
    breaks: Box<[Epoch]>,
    /// Former members, the latest first, each with the last epoch in which this node saw it as a member.
    departures: Box<[(NodeId, Epoch)]>,
    /// Each form of the map that was requested so far.
    maps: [OnceLock<Box<[u8]>>; MAPS_COUNT],
}

impl View {
    /// A new view, which follows `before`.
    pub(crate) fn new(cluster: ClusterView, before: Option<&Self>) -> Self {
        let own = cluster.own();
        let topology = Arc::clone(cluster.topology());
        let owners = topology
            .members()
            .iter()
            .map(|member| {
                if member.id == own {
                    Owner::Own
                } else {
                    Owner::Node(member.id)
                }
            })
            .collect();
        let mut primaries = [0; RANGES_COUNT as usize];
        for (place, (_, copies)) in primaries.iter_mut().zip(topology.ranges()) {
            *place = topology
                .rank(copies.primary)
                .and_then(|rank| rank.try_into().ok())
                .expect("a primary is a member");
        }
        Self {
            cluster: Arc::new(cluster),
            encrypted: OnceLock::new(),
            with_resp_ports: OnceLock::new(),
            primaries,
            owners,
            is_whole_replica: topology.is_whole()
                && topology.whole_replicas().any(|node| node == own),
            key_holders: key_holders(&topology),
            informed: informed(&topology, before),
            is_late: AtomicBool::new(false),
            is_superseded: AtomicBool::new(false),
            breaks: breaks(&topology, before),
            departures: departures(&topology, before),
            maps: Default::default(),
        }
    }

    /// The reply to CLUSTER SLOTS, SHARDS or NODES, which is rendered only once.
    pub(crate) fn map(&self, map: ClusterMap, version: RespVersion, ports: MapPorts) -> &[u8] {
        let place = usize::from(version == RespVersion::Resp3) + 2 * ports as usize;
        let rendered = &self.maps[map as usize * 6 + place];
        rendered.get_or_init(|| self.cluster_for(ports).render(map, version).into())
    }

    /// Whether a node is a member whose heartbeats arrive.
    pub(crate) fn is_heard(&self, node: NodeId) -> bool {
        let rank = self.topology().rank(node);
        rank.is_some_and(|rank| self.cluster.members()[rank].is_heard())
    }

    /// The cluster as seen by clients that are given these ports.
    pub(crate) fn cluster_for(&self, ports: MapPorts) -> &ClusterView {
        let other = match ports {
            MapPorts::Usual => return &self.cluster,
            MapPorts::Encrypted => &self.encrypted,
            MapPorts::Resp => &self.with_resp_ports,
        };
        other.get_or_init(|| self.cluster.with_ports(ports))
    }

    pub(crate) fn own(&self) -> NodeId {
        self.cluster.own()
    }

    pub(crate) fn topology(&self) -> &Topology {
        self.cluster.topology()
    }

    /// The owner of `range`.
    #[inline]
    pub(crate) fn owner(&self, range: Range) -> Owner {
        self.owners[usize::from(self.primaries[usize::from(range.index())])]
    }

    /// The owner of all ranges, if the cluster has a sole primary.
    #[inline]
    pub(crate) fn sole_owner(&self) -> Option<Owner> {
        self.topology()
            .is_whole()
            .then(|| self.owners[usize::from(self.primaries[0])])
    }

    /// Notes which members have applied this topology.
    pub(crate) fn mark_informed(&self, is_informed: impl Fn(NodeId) -> bool) {
        let epoch = self.topology().epoch().0;
        for (member, informed) in self.topology().members().iter().zip(&self.informed) {
            if informed.load(Ordering::Relaxed) < epoch && is_informed(member.id) {
                informed.store(epoch, Ordering::Relaxed);
            }
        }
    }

    /// The members that have not confirmed it may be unreachable from this node only, so clients are sent to
    /// them from now on.
    pub(crate) fn note_late(&self) {
        self.is_late.store(true, Ordering::Release);
    }

    /// A newer topology is about to replace this one.
    pub(crate) fn mark_superseded(&self) {
        self.is_superseded.store(true, Ordering::Release);
    }

    /// Whether clients can be redirected to the owner of `range`, because it has applied the topology. If it
    /// has not, or knows already that it is not the owner any more, it would send them back.
    pub(crate) fn is_owner_informed(&self, range: Range) -> bool {
        if self.is_superseded.load(Ordering::Acquire) {
            return false;
        }
        if self.is_late.load(Ordering::Acquire) {
            return true;
        }
        let copies = self.topology().copies(range);
        let rank = self.topology().rank(copies.primary);
        rank.is_some_and(|rank| self.informed[rank].load(Ordering::Relaxed) >= copies.term.0)
    }

    /// The last epoch in which the primary of `range` changed without a hand-over, so that earlier writes may
    /// be lost.
    pub(crate) fn last_break(&self, range: Range) -> Epoch {
        self.breaks[usize::from(range.index())]
    }

    /// The epoch that has removed `node`, if that came after `epoch`.
    pub(crate) fn removal_after(&self, node: NodeId, epoch: Epoch) -> Option<Epoch> {
        let (_, last) = self.departures.iter().find(|(id, _)| *id == node)?;
        (epoch <= *last).then(|| last.next())
    }

    /// Whether this node has a replica of `range`, and can answer reads that accept stale values.
    pub(crate) fn is_replica(&self, range: Range) -> bool {
        self.topology().copies(range).replicas.contains(&self.own())
    }

    /// The members other than this node.
    pub(crate) fn other_members(&self) -> impl Iterator<Item = NodeId> {
        let all = self.topology().members().iter().map(|member| member.id);
        all.filter(|&id| id != self.own())
    }
}

fn key_holders(topology: &Topology) -> Box<[NodeId]> {
    let is_primary = |id| topology.ranges().any(|(_, copies)| copies.primary == id);
    let members = topology.members().iter().map(|member| member.id);
    (members.filter(|&id| topology.branch().is_none() && !topology.is_whole() || is_primary(id)))
        .collect()
}

fn departures(topology: &Topology, before: Option<&View>) -> Box<[(NodeId, Epoch)]> {
    let Some(before) = before.filter(|view| view.topology().cluster() == topology.cluster()) else {
        return Box::default();
    };
    let last = before.topology().epoch();
    let gone = before
        .other_members()
        .filter(|&node| last < topology.epoch() && topology.member(node).is_none());
    gone.map(|node| (node, last))
        .chain(before.departures.iter().copied())
        .take(DEPARTURES_MAX)
        .collect()
}

/// The epochs that the members are known to have applied when a topology is new. A branch continues the epoch
/// in which it began, so neither the epochs before it nor its own say anything about other topologies.
fn informed(topology: &Topology, before: Option<&View>) -> Box<[AtomicU64]> {
    let is_chain = |view: &&View| topology.branch().is_none() && view.topology().branch().is_none();
    let before = before.filter(is_chain);
    let members = topology.members().iter();
    let known = members.map(|member| {
        let view = before?;
        let rank = view.topology().rank(member.id)?;
        // After a restart a member may have an older topology than before.
        let is_same = view.topology().members()[rank].incarnation == member.incarnation;
        is_same.then_some(())?;
        Some(view.informed[rank].load(Ordering::Relaxed))
    });
    known.map(|epoch| epoch.unwrap_or(0).into()).collect()
}

/// In a hand-over the old primary stays a member, and the next one has all its writes. A primary that died is
/// no member any more, or was restarted. Nothing is known about epochs that this node has missed.
fn breaks(topology: &Topology, before: Option<&View>) -> Box<[Epoch]> {
    let Some(before) = before else {
        return vec![Epoch(0); usize::from(RANGES_COUNT)].into();
    };
    let last = |range| match is_break(range, before.topology(), topology) {
        true => topology.epoch(),
        false => before.last_break(range),
    };
    Range::all().map(last).collect()
}

/// Whether a range may have got its primary without a hand-over.
pub(crate) fn is_break(range: Range, old: &Topology, new: &Topology) -> bool {
    let was = old.copies(range);
    let is_next =
        new.epoch() == old.epoch().next() && new.branch().is_none() && old.branch().is_none();
    let start = |topology: &Topology| {
        topology
            .member(was.primary)
            .map(|member| member.incarnation)
    };
    was.term != new.copies(range).term && !(is_next && start(new) == start(old))
}

/// The current view, and how cores notice a new one.
#[derive(Default)]
pub(crate) struct Views {
    version: AtomicU64,
    current: Mutex<Option<Arc<View>>>,
}

impl Views {
    /// Publishes `view` for all cores, which use it from their next turn on.
    pub(crate) fn publish(&self, view: Arc<View>) {
        let mut current = lock(&self.current);
        *current = Some(view);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// The current view; `None` before there is one. Replies with the map must use this one, so that they are
    /// at least as new as any redirection by another core of this node.
    pub(crate) fn current(&self) -> Option<Arc<View>> {
        let current = lock(&self.current);
        current.clone()
    }
}

/// A core's reference to the current view.
#[derive(Default)]
pub(crate) struct CachedView {
    version: u64,
    view: Option<Arc<View>>,
}

impl CachedView {
    /// Switches to a newer view; true if there was one. If not, this costs one load.
    #[inline]
    pub(crate) fn refresh(&mut self, views: &Views) -> bool {
        let version = views.version.load(Ordering::Acquire);
        let is_new = version != self.version;
        if is_new {
            self.version = version;
            self.view = views.current();
        }
        is_new
    }

    #[inline]
    pub(crate) fn get(&self) -> Option<&Arc<View>> {
        self.view.as_ref()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use fulmar_cluster::{ClusterId, Epoch, Incarnation, Member, NodeId, Range, Topology, Zone};
    use fulmar_commands::server::ClusterMap;
    use fulmar_protocol::resp::RespVersion;

    use super::{CachedView, MapPorts, Owner, View, Views};
    use crate::cluster::map::endpoint::{MemberPorts, MemberView};
    use crate::cluster::map::view::{ClusterStatus, ClusterView};

    /// A view of `own` with this topology, in which all members are heard and act on it.
    pub(crate) fn view_of(own: NodeId, topology: Topology) -> View {
        let view = view_behind(None, own, topology);
        view.mark_informed(|_| true);
        view
    }

    /// One behind another, that no other member acts on yet.
    pub(crate) fn view_behind(before: Option<&View>, own: NodeId, topology: Topology) -> View {
        let ports = MemberPorts {
            resp: 1,
            replaced_resp: None,
            cluster_clients: None,
            cores_count: 0,
            tls: None,
            replica: 2,
            http: None,
            cluster: 3,
        };
        let member = MemberView::new("host".into(), ports, true);
        let members = vec![member.clone(); topology.members().len()];
        let status = ClusterStatus::default();
        let own = (own, member);
        View::new(
            ClusterView::new(Arc::new(topology), own, members, status),
            before,
        )
    }

    fn view(own: u64) -> View {
        view_of(
            NodeId(own),
            Topology::founded(ClusterId(1), member(1, 1), 1),
        )
    }

    fn member(id: u64, incarnation: u64) -> Member {
        Member {
            id: NodeId(id),
            incarnation: Incarnation(incarnation),
            cores: 1,
            weight: 1,
            zone: Zone::default(),
            memory_mib: None,
        }
    }

    #[test]
    fn a_hand_over_breaks_nothing_and_a_death_does() {
        let mut parts = Topology::founded(ClusterId(1), member(1, 1), 1).to_parts();
        parts.members.push(member(2, 1));
        let mut view = view_of(NodeId(1), Topology::new(parts.clone()).expect("consistent"));
        let mut epoch = 1;
        let mut next = |view: &View, skipped: u64, primary, incarnation| {
            epoch += 1 + skipped;
            parts.epoch = Epoch(epoch);
            parts.members[0].incarnation = Incarnation(incarnation);
            parts.table[7].primary = NodeId(primary);
            parts.table[7].term = Epoch(epoch);
            let topology = Topology::new(parts.clone()).expect("consistent");
            view_behind(Some(view), NodeId(1), topology)
        };
        let [seven, eight] = [7, 8].map(|index| Range::from_index(index).expect("small"));
        // Skipped epochs, next primary, node 1's incarnation, the last break expected.
        for (skipped, primary, incarnation, expected) in [
            (0, 2, 1, 0),
            (0, 1, 2, 0),
            (0, 2, 3, 4),
            (0, 1, 3, 4),
            (1, 2, 3, 7),
        ] {
            view = next(&view, skipped, primary, incarnation);
            assert_eq!(view.last_break(seven), Epoch(expected));
            assert_eq!(view.last_break(eight), Epoch(0));
        }
    }

    #[test]
    fn what_a_member_acts_on_is_not_known_of_another_start_of_it() {
        let mut parts = Topology::founded(ClusterId(1), member(1, 1), 1).to_parts();
        parts.members.push(member(2, 1));
        let range = Range::from_index(7).expect("small");
        parts.table[7].primary = NodeId(2);
        let before = view_of(NodeId(1), Topology::new(parts.clone()).expect("consistent"));
        assert!(before.is_owner_informed(range));
        parts.epoch = parts.epoch.next();
        for (incarnation, expected) in [(1, true), (2, false)] {
            parts.members[1].incarnation = Incarnation(incarnation);
            let topology = Topology::new(parts.clone()).expect("consistent");
            let view = view_behind(Some(&before), NodeId(1), topology);
            assert_eq!(view.is_owner_informed(range), expected);
        }
    }

    #[test]
    fn a_map_is_rendered_once_for_each_form() {
        let view = view(1);
        let mut distinct = std::collections::BTreeSet::new();
        for map in [ClusterMap::Nodes, ClusterMap::Shards, ClusterMap::Slots] {
            for version in [RespVersion::Resp2, RespVersion::Resp3] {
                let rendered = view.map(map, version, MapPorts::Usual);
                assert_eq!(rendered, view.cluster.render(map, version));
                assert!(std::ptr::eq(
                    rendered,
                    view.map(map, version, MapPorts::Usual)
                ));
                distinct.insert(rendered.to_vec());
            }
        }
        assert_eq!(distinct.len(), 6);
    }

    #[test]
    fn a_core_takes_over_what_is_published() {
        let views = Views::default();
        let mut cached = CachedView::default();
        cached.refresh(&views);
        assert!(cached.get().is_none());
        let range = Range::of(b"foo");
        for (own, owner) in [(1, Owner::Own), (2, Owner::Node(NodeId(1)))] {
            views.publish(Arc::new(view(own)));
            cached.refresh(&views);
            let view = cached.get().expect("published");
            assert_eq!(view.owner(range), owner);
            assert!(!view.is_replica(range));
        }
    }
}
