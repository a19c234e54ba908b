//! CLUSTER STATUS: this node's view of the cluster as JSON.

use fulmar_cluster::coordinator::Counters;
use fulmar_cluster::message::Moves;
use fulmar_cluster::placement::Shortage;
use fulmar_cluster::replication::Counts;
use fulmar_cluster::{Copies, NodeId, Range};
use serde::Serialize;

use super::endpoint::MemberView;
use super::view::ClusterView;

/// How `waiting_for` begins at a node whose replicas don't fit. The tools of other releases look for it too.
pub const WAITING_FOR_MEMORY: &str = "waiting for memory";

/// What this node is doing in the cluster, which its view does not include.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    /// It is handing over its ranges before it stops.
    pub is_draining: bool,
    /// It has asked for primaryships that other nodes still have.
    pub is_failing_over: bool,
    /// Some node is stepping down.
    pub has_step_down: bool,
    /// All its copies have been complete at some time since its start.
    pub is_synced: bool,
    /// How ranges are moved.
    pub moves: Moves,
    /// How far that had come at which time.
    pub filling: Option<(fulmar_cluster::coordinator::Filling, fulmar_cluster::Time)>,
    /// Counts of events since its start.
    pub counters: Counters,
    /// Why it is not ready, or has no quorum.
    pub waiting_for: Option<String>,
    /// Writes that its copies knew they lacked when they were promoted.
    pub writes_behind: u64,
    /// Writes that it had confirmed, and that were discarded.
    pub writes_given_up: u64,
    /// The events of its replication.
    pub counts: Counts,
    /// How often it took over from a sole primary while it was catching up.
    pub inexact_failovers: u64,
    /// How far each follower of this node is behind.
    pub lags: Vec<NodeLag>,
    /// Nodes that are reached through another one, and through which.
    pub detours: Vec<(NodeId, NodeId)>,
    /// Members to which no connection opens.
    pub unreachable: Vec<NodeId>,
    /// Nodes that are running, but are no members.
    pub outsiders: Vec<String>,
    /// Former members that were removed for their silence.
    pub dead: Vec<String>,
}

/// How far a follower is behind, summed over the cores of both nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeLag {
    /// The follower.
    pub node: NodeId,
    /// Connections between the two that are not open.
    pub disconnected: usize,
    /// Ranges that it follows.
    pub ranges: usize,
    /// The ranges among them of which it has no complete copy.
    pub incomplete: usize,
    /// Writes that it has not acknowledged.
    pub entries: u64,
    /// An estimate of the bytes needed to send them.
    pub bytes: u64,
    /// Age of the oldest of them.
    pub ms: u64,
}

#[derive(Serialize)]
struct Status<'v> {
    cluster: String,
    epoch: u64,
    node: String,
    format_level: u8,
    ready: bool,
    waiting_for: Option<&'v str>,
    provisional: bool,
    refuses_writes: bool,
    branch_founder: Option<String>,
    draining: bool,
    failing_over: bool,
    step_down: bool,
    layout: &'static str,
    /// The primary of all keys, once the layout `whole` is reached.
    sole_primary: Option<String>,
    replicas_wanted: u8,
    members: Vec<MemberStatus<'v>>,
    moves: MovesStatus,
    shortage: ShortageStatus,
    lost_ranges: u64,
    writes_behind: u64,
    writes_given_up: u64,
    rolled_back_ranges: u64,
    invalidated_keys: u64,
    merged_keys: u64,
    unmerged_keys: u64,
    inexact_failovers: u64,
    elections: u64,
    divergences: u64,
    aborted_hand_overs: u64,
    lag: Vec<LagStatus>,
    detours: Vec<DetourStatus>,
    unreachable: Vec<String>,
    outsiders: &'v [String],
    dead: &'v [String],
}

#[derive(Serialize)]
struct MemberStatus<'v> {
    node: String,
    incarnation: u64,
    host: &'v str,
    port: u16,
    replica_port: u16,
    cluster_client_port: Option<u16>,
    http_port: Option<u16>,
    cluster_port: u16,
    zone: &'v str,
    weight: u16,
    /// 0 if it only votes.
    memory_mib: Option<u32>,
    cores: u16,
    primaries: usize,
    replicas: usize,
    learners: usize,
    heard: bool,
    ready: bool,
}

#[derive(Serialize)]
struct MovesStatus {
    paused: bool,
    limit: Option<u16>,
    /// Copies that are being filled.
    filling: usize,
    /// All copies that the plan includes and that are incomplete or missing.
    to_fill: usize,
    /// Known once a copy has been filled.
    #[serde(skip_serializing_if = "Option::is_none")]
    percent_filled: Option<u64>,
    /// Known as long as further ones are.
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds_left: Option<u64>,
    /// Primaryships that the plan gives to another node.
    to_hand_over: usize,
}

#[derive(Serialize)]
struct ShortageStatus {
    copies: usize,
    zones: usize,
}

#[derive(Serialize)]
struct LagStatus {
    node: String,
    disconnected: usize,
    ranges: usize,
    incomplete: usize,
    entries: u64,
    bytes: u64,
    ms: u64,
}

#[derive(Serialize)]
struct DetourStatus {
    node: String,
    relay: String,
}

/// The differences between the planned and the current topology.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Work {
    /// The number of incomplete or missing copies, by the member's index.
    pub(super) to_fill: Vec<usize>,
    /// The number of primaryships to be moved.
    pub(super) to_hand_over: usize,
    /// Some range has fewer complete copies than it will have.
    lacks_copies: bool,
}

impl ClusterView {
    /// The number of copies that this node should have, by the plan, and has not yet.
    pub fn own_copies_to_fill(&self) -> usize {
        let rank = self.topology.rank(self.own);
        rank.map_or(0, |rank| self.work().to_fill[rank])
    }

    /// Whether some range has fewer complete copies than it will have.
    pub fn lacks_copies(&self) -> bool {
        self.work().lacks_copies
    }

    /// Whether any copy is still to be filled, or any range to be handed over.
    pub fn has_moves(&self) -> bool {
        let work = self.work();
        work.to_hand_over > 0 || work.to_fill.iter().any(|&count| count > 0)
    }

    /// The number of copies that this node has by the topology, and how many of these are being filled.
    pub fn own_copies(&self) -> (usize, usize) {
        let all = self.topology.ranges();
        let held = all.filter(|(_, copies)| copies.is_held_by(self.own));
        held.fold((0, 0), |(count, learned), (_, copies)| {
            let is_learner = copies.learners.contains(&self.own);
            (count + 1, learned + usize::from(is_learner))
        })
    }

    /// Whether this side has no quorum and this node makes its decisions.
    pub fn is_founder_of_branch(&self) -> bool {
        let branch = self.topology.branch();
        branch.is_some_and(|branch| branch.founder == self.own)
    }

    /// The work that is left. This computes a plan for the whole cluster, once per view.
    fn work(&self) -> &Work {
        self.work.get_or_init(|| {
            let target = fulmar_cluster::placement::target(&self.topology);
            let mut work = Work {
                to_fill: vec![0; self.members.len()],
                to_hand_over: 0,
                lacks_copies: false,
            };
            for (range, wanted) in Range::all().zip(&target) {
                let copies = self.topology.copies(range);
                work.to_hand_over += usize::from(copies.primary != wanted.primary);
                work.lacks_copies |= 1 + copies.replicas.len() < wanted.nodes().count();
                for node in wanted.nodes() {
                    if !copies.is_complete_at(node)
                        && let Some(rank) = self.topology.rank(node)
                    {
                        work.to_fill[rank] += 1;
                    }
                }
            }
            work
        })
    }

    /// The text of CLUSTER STATUS.
    pub(crate) fn status_text(&self, progress: &Progress) -> String {
        let work = self.work();
        let shortage = Shortage::of(&self.topology);
        let members = self.topology.members().iter().zip(&self.members);
        let members = members.enumerate();
        let counters = progress.counters;
        let filling = self
            .topology
            .ranges()
            .map(|(_, copies)| copies.learners.len());
        let (filling, to_fill): (usize, usize) = (filling.sum(), work.to_fill.iter().sum());
        let (percent_filled, seconds_left) = progress
            .filling
            .and_then(|(one, now)| one.estimate(to_fill.max(filling), now))
            .unzip();
        let status = Status {
            cluster: self.topology.cluster().to_string(),
            epoch: self.topology.epoch().0,
            node: self.own.to_string(),
            ready: self.status.is_ready && progress.is_synced && !progress.is_draining,
            format_level: self.topology.format_level().number(),
            waiting_for: progress.waiting_for.as_deref(),
            provisional: self.status.is_provisional,
            refuses_writes: self.status.refuses_writes,
            branch_founder: self
                .topology
                .branch()
                .map(|branch| branch.founder.to_string()),
            draining: progress.is_draining,
            failing_over: progress.is_failing_over,
            step_down: progress.has_step_down,
            layout: self.topology.layout().name(),
            sole_primary: self.topology.sole_primary().map(|node| node.to_string()),
            replicas_wanted: self.topology.replicas_wanted(),
            members: members
                .map(|(rank, (member, view))| self.member_status(rank, member, view))
                .collect(),
            moves: MovesStatus {
                paused: progress.moves.is_paused,
                limit: progress.moves.learners_per_node_max.map(Into::into),
                filling,
                to_fill,
                percent_filled,
                seconds_left: seconds_left.flatten(),
                to_hand_over: work.to_hand_over,
            },
            shortage: ShortageStatus {
                copies: shortage.ranges_short_of_copies,
                zones: shortage.ranges_sharing_a_zone,
            },
            lost_ranges: counters.lost_ranges,
            writes_behind: progress.writes_behind,
            writes_given_up: progress.writes_given_up,
            rolled_back_ranges: progress.counts.rolled_back_ranges,
            invalidated_keys: progress.counts.invalidated_keys,
            merged_keys: progress.counts.merged_keys,
            unmerged_keys: progress.counts.unmerged_keys,
            inexact_failovers: progress.inexact_failovers,
            elections: counters.elections,
            divergences: counters.divergences,
            aborted_hand_overs: counters.aborted_hand_overs,
            lag: progress.lags.iter().map(LagStatus::of).collect(),
            detours: { progress.detours.iter() }
                .map(|(node, relay)| DetourStatus {
                    node: node.to_string(),
                    relay: relay.to_string(),
                })
                .collect(),
            unreachable: progress.unreachable.iter().map(NodeId::to_string).collect(),
            outsiders: &progress.outsiders,
            dead: &progress.dead,
        };
        serde_json::to_string(&status).expect("structures of numbers and texts")
    }

    fn member_status<'v>(
        &'v self,
        rank: usize,
        member: &'v fulmar_cluster::Member,
        view: &'v MemberView,
    ) -> MemberStatus<'v> {
        let count = |is_so: &dyn Fn(&Copies) -> bool| {
            let ranges = self.topology.ranges();
            ranges.filter(|(_, copies)| is_so(copies)).count()
        };
        let learners = count(&|copies| copies.learners.contains(&member.id));
        let ports = view.ports();
        MemberStatus {
            node: member.id.to_string(),
            incarnation: member.incarnation.0,
            host: view.host(),
            port: ports.resp,
            replica_port: ports.replica,
            cluster_client_port: ports.cluster_clients,
            http_port: ports.http,
            cluster_port: ports.cluster,
            zone: member.zone.as_str(),
            weight: member.weight,
            memory_mib: member.memory_mib,
            cores: member.cores,
            primaries: count(&|copies| copies.primary == member.id),
            replicas: count(&|copies| copies.replicas.contains(&member.id)),
            learners,
            heard: view.is_heard(),
            ready: view.is_heard() && learners == 0 && self.work().to_fill[rank] == 0,
        }
    }
}

impl LagStatus {
    fn of(lag: &NodeLag) -> Self {
        Self {
            node: lag.node.to_string(),
            disconnected: lag.disconnected,
            ranges: lag.ranges,
            incomplete: lag.incomplete,
            entries: lag.entries,
            bytes: lag.bytes,
            ms: lag.ms,
        }
    }
}
