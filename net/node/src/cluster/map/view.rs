//! A snapshot of the cluster, and what is derived from it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use fulmar_cluster::topology::REPLICAS_MAX;
use fulmar_cluster::{Epoch, NodeId, Range, SLOTS_PER_RANGE, Topology};
use fulmar_protocol::CommandError;

use super::endpoint::{Endpoint, EndpointId, MapPorts, MemberView};
use super::status::Work;

/// The state of this node in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterStatus {
    /// It serves the ranges that the topology gives it.
    pub is_serving: bool,
    /// It serves, and its copies are complete.
    pub is_ready: bool,
    /// There is no quorum: the cluster has not decided what this side does.
    pub is_provisional: bool,
    /// It answers writes with CLUSTERDOWN, because there is no quorum.
    pub refuses_writes: bool,
}

/// The cluster at one moment.
#[derive(Clone, Debug)]
pub struct ClusterView {
    pub(crate) topology: Arc<Topology>,
    pub(crate) own: NodeId,
    pub(crate) own_view: MemberView,
    pub(crate) members: Box<[MemberView]>,
    pub(crate) status: ClusterStatus,
    /// By range: the indexes of the members that have copies of it.
    pub(crate) holders: Box<[Holders]>,
    /// The work that is left; computed on demand.
    pub(super) work: Arc<OnceLock<Work>>,
}

/// The indexes of the members that have copies of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Holders {
    pub(crate) primary: u16,
    /// The endpoint of the primary.
    pub(super) endpoint: Endpoint,
    /// Those that are alive, by seniority; unused entries are [`NOBODY`](Self::NOBODY).
    replicas: [u16; REPLICAS_MAX as usize],
}

impl Holders {
    const NOBODY: u16 = u16::MAX;

    pub(super) fn replicas(&self) -> impl Iterator<Item = u16> + '_ {
        let ranks = self.replicas.iter().copied();
        ranks.take_while(|&rank| rank != Self::NOBODY)
    }
}

/// Consecutive slots with the same holders, `last` included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slots {
    pub(super) first: u16,
    pub(super) last: u16,
}

impl Slots {
    fn of(range: Range) -> Self {
        let first = range.index() * SLOTS_PER_RANGE;
        Self {
            first,
            last: first + (SLOTS_PER_RANGE - 1),
        }
    }
}

impl ClusterView {
    /// The cluster as the node `own` sees it. `own_view` has its own addresses, since it may not be a member
    /// yet. O(ranges * log members).
    ///
    /// # Panics
    /// If the number of `members` differs from the topology's. They must be in its order.
    pub fn new(
        topology: Arc<Topology>,
        (own, mut own_view): (NodeId, MemberView),
        mut members: Vec<MemberView>,
        status: ClusterStatus,
    ) -> Self {
        assert_eq!(members.len(), topology.members().len());
        if let Some(rank) = topology.rank(own) {
            members[rank].mark_heard();
        }
        if !topology.cluster().has_client_ports() {
            members.iter_mut().for_each(MemberView::hide_client_port);
            own_view.hide_client_port();
        }
        let holders = topology.ranges().map(|(range, copies)| {
            let rank = |node| {
                let rank = topology.rank(node).expect("holders are members");
                u16::try_from(rank).expect("members are few")
            };
            let mut replicas = [Holders::NOBODY; REPLICAS_MAX as usize];
            let ranks = copies.replicas.iter().map(|&node| rank(node));
            let heard = ranks.filter(|&rank| members[usize::from(rank)].is_heard());
            for (place, rank) in replicas.iter_mut().zip(heard) {
                *place = rank;
            }
            replicas.sort_unstable();
            let primary = rank(copies.primary);
            Holders {
                primary,
                endpoint: members[usize::from(primary)].primary_of(range),
                replicas,
            }
        });
        Self {
            holders: holders.collect(),
            topology,
            own,
            own_view,
            members: members.into(),
            status,
            work: Arc::default(),
        }
    }

    /// The same cluster with other ports for clients.
    #[must_use]
    pub fn with_ports(&self, ports: MapPorts) -> Self {
        let mut view = self.clone();
        for member in view.members.iter_mut().chain([&mut view.own_view]) {
            match ports {
                MapPorts::Usual => {}
                MapPorts::Encrypted => *member = member.encrypted(),
                MapPorts::Resp => *member = member.with_resp_port(),
            }
        }
        for holders in &mut view.holders {
            holders.endpoint = view.members[usize::from(holders.primary)].listed(holders.endpoint);
        }
        view
    }

    /// Reuses what an earlier view has computed for the same topology.
    #[must_use]
    pub fn after(mut self, before: &Self) -> Self {
        if Arc::ptr_eq(&self.topology, &before.topology) {
            self.work = Arc::clone(&before.work);
        }
        self
    }

    /// The topology that the members decided on.
    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// This node.
    pub fn own(&self) -> NodeId {
        self.own
    }

    /// The state of this node.
    pub fn status(&self) -> ClusterStatus {
        self.status
    }

    /// Members from which no heartbeats come.
    pub fn silent_members(&self) -> impl Iterator<Item = NodeId> {
        let members = self.topology.members().iter().zip(&self.members);
        let silent = members.filter(|(_, view)| !view.is_heard());
        silent.map(|(member, _)| member.id)
    }

    /// The members, in the topology's order.
    pub fn members(&self) -> &[MemberView] {
        &self.members
    }

    /// The number of live replicas of the range that has the fewest.
    pub fn replicas_count_min(&self) -> usize {
        let counts = self.holders.iter().map(|one| one.replicas().count());
        counts.min().unwrap_or(0)
    }

    /// The error MOVED with the primary of a slot. O(1), without an allocation.
    ///
    /// # Panics
    /// If there is no such slot.
    pub fn moved(&self, slot: u16) -> CommandError {
        let holders = &self.holders[usize::from(slot / SLOTS_PER_RANGE)];
        let member = &self.members[usize::from(holders.primary)];
        CommandError::Moved {
            slot,
            address: Arc::clone(member.address(holders.endpoint)),
        }
    }

    /// The id of a member's endpoint.
    pub(crate) fn endpoint_id(&self, node: NodeId, endpoint: Endpoint) -> EndpointId {
        EndpointId {
            cluster: self.topology.cluster(),
            node,
            endpoint,
        }
    }

    /// All slots, as runs with the same holders.
    pub(super) fn runs(&self, is_same: fn(&Holders, &Holders) -> bool) -> Vec<(Slots, Holders)> {
        let mut runs: Vec<(Slots, Holders)> = Vec::new();
        for (range, holders) in Range::all().zip(&self.holders) {
            let slots = Slots::of(range);
            match runs.last_mut() {
                Some((run, before)) if is_same(before, holders) => run.last = slots.last,
                _ => runs.push((slots, *holders)),
            }
        }
        runs
    }

    /// The slots of each primary on the map, by its member's index and its endpoint.
    pub(crate) fn slots_by_primary(&self) -> BTreeMap<(usize, Endpoint), Vec<Slots>> {
        let mut by_primary = BTreeMap::new();
        for (rank, member) in self.members.iter().enumerate() {
            by_primary.extend(
                member
                    .primaries()
                    .map(|endpoint| ((rank, endpoint), Vec::new())),
            );
        }
        for (slots, holders) in
            self.runs(|one, other| (one.primary, one.endpoint) == (other.primary, other.endpoint))
        {
            by_primary
                .entry((holders.primary.into(), holders.endpoint))
                .or_default()
                .push(slots);
        }
        by_primary
    }

    /// By the member's index: the primary below which its replica endpoint is listed. It is one whose ranges
    /// the member has copies of, chosen so that each primary gets one endpoint before another gets two.
    pub(crate) fn followed(&self) -> Vec<Option<usize>> {
        let count = self.members.len();
        let mut has_copy = vec![false; count * count];
        for holders in &self.holders {
            for replica in holders.replicas() {
                has_copy[usize::from(replica) * count + usize::from(holders.primary)] = true;
            }
        }
        let mut has_follower = vec![false; count];
        let follow = |rank: usize| {
            let others = (1..count).map(|step| (rank + step) % count);
            let mut held = others.filter(|other| has_copy[rank * count + other]);
            let bare = held.clone().find(|&other| !has_follower[other]);
            let followed = bare.or_else(|| held.next())?;
            has_follower[followed] = true;
            Some(followed)
        };
        (0..count).map(follow).collect()
    }

    /// The epoch in which a member last became primary of a range; 0 if it never did.
    pub(crate) fn config_epoch(&self, node: NodeId) -> Epoch {
        let copies = self.topology.ranges().map(|(_, copies)| copies);
        let own = copies.filter(|copies| copies.primary == node);
        own.map(|copies| copies.term).max().unwrap_or_default()
    }

    /// The ranges as whose master this node appears: its own, or all if it only forwards.
    fn shown_ranges(&self) -> impl Iterator<Item = &Holders> {
        let own = self.topology.rank(self.own);
        let is_own = move |holders: &Holders| Some(usize::from(holders.primary)) == own;
        let has_none = !self.holders.iter().any(is_own);
        self.holders
            .iter()
            .filter(move |holders| has_none || is_own(holders))
    }

    /// The number of live replicas that each of those has.
    pub(crate) fn shown_replicas_count(&self) -> usize {
        self.shown_ranges()
            .map(|one| one.replicas().count())
            .min()
            .unwrap_or(0)
    }

    /// The indexes of the live members that have replicas of any of those.
    pub(crate) fn shown_replicas(&self) -> Vec<u16> {
        let mut ranks: Vec<u16> = self.shown_ranges().flat_map(Holders::replicas).collect();
        ranks.sort_unstable();
        ranks.dedup();
        ranks
    }
}
