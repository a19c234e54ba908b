//! What a side of a partition without a quorum does: a branch of the decided topology, dictated by
//! the most senior member there.
//!
//! ```text
//! no quorum for QUORUM_LOST_MS --> founder: Gather ----> its side
//!                                           <---- Gathered(positions)
//!                                  BranchIs(topology) ----> all of its side install it
//! a quorum is heard again --> the next decision ends it
//! ```
//! Ranges whose primary is on this side stay where they are. The others get a new primary, which only those
//! follow that answered: a node that is late may have more than the new primary, and keeps its copy as it is.
//! After a restart of all, nodes that find no quorum and no member with data found a branch among themselves, from their
//! snapshots. In the layout `whole` a side without a complete copy founds none, unless an operator asks for it.
//! A branch has the epoch of the topology that it grew from, and no acknowledgement in it counts for WAIT.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::timing::{GATHER_MS, OPERATOR_REQUEST_MS, RESEND_MS};
use super::{Coordinator, Event, Minority};
use crate::decision::{Change, successor};
use crate::message::{Envelope, Message, Position};
use crate::topology::Branch;
use crate::{Bug, ClusterId, Epoch, Member, NodeId, RANGES_COUNT, Time, Topology};

/// What a node remembers of its branches.
#[derive(Debug, Default)]
pub(super) struct Branches {
    /// How many branches this node founded in this epoch.
    count: u64,
    /// Who was on this side when it founded the last one.
    side: BTreeSet<NodeId>,
    not_before: Time,
    /// The ranges that had no whole copy on that side. They are lost if the branch is adopted.
    missing_ranges: u32,
    /// It was to found one in this epoch, but its side lacked the keys.
    pub(super) lacks_data: bool,
    adopted: Option<Adopted>,
    /// Until then an operator overrules [`Minority::Refuse`].
    allowed_until: Time,
}

/// A branch that became a cluster, to be told to members that missed it.
#[derive(Debug)]
struct Adopted {
    cluster: ClusterId,
    base: Epoch,
    side: BTreeSet<NodeId>,
}

/// A branch that is being founded.
#[derive(Debug)]
pub(super) struct Gathering {
    count: u64,
    side: BTreeSet<NodeId>,
    answers: BTreeMap<NodeId, Vec<Position>>,
    until: Time,
}

impl Branches {
    pub(super) fn handle_topology(&mut self) {
        (self.count, self.allowed_until, self.lacks_data) = (0, Time(0), false);
        self.side.clear();
    }
}

impl Coordinator {
    pub(super) fn gathering_deadline(&self) -> Option<Time> {
        self.gathering.as_ref().map(|gathering| gathering.until)
    }

    /// Founds a branch if one is needed and this node is the one to found it.
    pub(super) fn advance_branch(&mut self) {
        let now = self.now;
        let Some(topology) = self.decided.clone() else {
            return;
        };
        let is_gathered = |gathering: &mut Gathering| {
            now >= gathering.until || gathering.answers.len() == gathering.side.len()
        };
        if let Some(gathering) = self.gathering.take_if(is_gathered) {
            if self.is_cut_off(&topology) {
                self.found_branch(&topology, &gathering);
            }
            return;
        }
        let is_idle = self.gathering.is_some() || now < self.branches.not_before;
        if is_idle || !self.is_cut_off(&topology) {
            return;
        }
        let side = self.side(&topology);
        let founder = topology.members().iter().find(|m| side.contains(&m.id));
        let is_founder = founder.is_some_and(|founder| founder.id == self.me);
        if is_founder && self.is_side_new(&side) && self.may_found(&topology) {
            self.gather(&topology, side);
        }
    }

    /// Lets this node found or join a branch in the next seconds, whatever it is set to do without a quorum.
    pub fn allow_branch(&mut self, now: Time) {
        self.branches.allowed_until = now.plus_ms(OPERATOR_REQUEST_MS);
    }

    fn is_branch_asked_for(&self) -> bool {
        self.now < self.branches.allowed_until
    }

    fn may_branch(&self) -> bool {
        self.config.minority == Minority::Serve || self.is_branch_asked_for()
    }

    /// Whether this node is in the minority, and is to serve. If a member vouches for a quorum, that quorum
    /// is about to remove this node, and would discard the branch's writes.
    fn is_cut_off(&self, topology: &Topology) -> bool {
        let lives = |id| self.is_presumed_alive(id) || self.liveness.is_vouched_for(id, self.now);
        self.may_branch()
            && self.is_voter()
            && self.is_quorum_lost(self.now)
            && !self.is_behind()
            && !topology.is_quorum(lives)
    }

    /// A node that has restarted has only old data, so it leaves the branch to members that have their data. It also
    /// waits for the others to start, unless an operator says that they are gone.
    fn may_found(&self, topology: &Topology) -> bool {
        let has_data = |member: &Member| self.is_heard(member.id) && !self.has_restarted(member);
        match self.is_current() {
            true => !self.is_frozen(),
            false => {
                (self.has_waited_for_restarts()
                    || self.is_branch_asked_for() && !self.awaits_loading_member())
                    && !topology.members().iter().any(has_data)
            }
        }
    }

    pub(super) fn has_restarted(&self, member: &Member) -> bool {
        self.newest_incarnation(member.id) != Some(member.incarnation)
    }

    /// What a member that has restarted is now, if it can be in a branch. Those of release 0.1 can't.
    pub(super) fn restarted(&self, id: NodeId) -> Option<&Member> {
        if id == self.me {
            return Some(&self.config.member);
        }
        let contact = self.liveness.get(id).filter(|one| one.format_level > 0)?;
        let hello = self.requests.joiner(id, self.now);
        hello.filter(|hello| hello.incarnation == contact.incarnation)
    }

    /// The members that are heard: those that have restarted since the topology if this node has, else the others.
    fn side(&self, topology: &Topology) -> BTreeSet<NodeId> {
        let is_current = self.is_current();
        let is_here = |member: &&Member| match is_current {
            true => member.id == self.me || !self.has_restarted(member),
            false => self.restarted(member.id).is_some(),
        };
        let heard = topology
            .members()
            .iter()
            .filter(|one| self.is_heard(one.id));
        heard.filter(is_here).map(|member| member.id).collect()
    }

    /// Whether there is no branch yet, or one of another set of members.
    fn is_side_new(&self, side: &BTreeSet<NodeId>) -> bool {
        let mine = self.branch.as_ref().and_then(|branch| branch.branch());
        let Some(mine) = mine.filter(|mine| mine.founder == self.me) else {
            return true;
        };
        let is_elsewhere = |&id: &NodeId| {
            let contact = self.liveness.get(id);
            id != self.me && contact.is_some_and(|c| c.branch != Some(mine) && !c.has_quorum)
        };
        self.branches.side != *side || side.iter().any(is_elsewhere)
    }

    fn gather(&mut self, topology: &Topology, side: BTreeSet<NodeId>) {
        self.branches.count += 1;
        self.branches.not_before = self.now.plus_ms(2 * GATHER_MS);
        let count = self.branches.count;
        let members = topology.members().iter().map(|member| member.id);
        let message = Message::Gather {
            count,
            silent: members.filter(|id| !side.contains(id)).collect(),
        };
        self.gathering = Some(Gathering {
            count,
            side: side.clone(),
            answers: BTreeMap::new(),
            until: self.now.plus_ms(GATHER_MS),
        });
        self.send_all(side, &message);
    }

    pub(super) fn receive_gather(&mut self, from: NodeId, count: u64, silent: &[NodeId]) {
        let Some(topology) = self.decided.clone() else {
            return;
        };
        // This node may notice somewhat later that it is cut off.
        let is_senior = topology.rank(from) <= topology.rank(self.me);
        if is_senior && self.may_branch() {
            self.answer_gather(from, count, silent);
        }
    }

    pub(super) fn receive_gathered(&mut self, from: NodeId, count: u64, all: Vec<Position>) {
        if let Some(gathering) = &mut self.gathering
            && gathering.count == count
            && gathering.side.contains(&from)
        {
            gathering.answers.insert(from, all);
        }
    }

    fn found_branch(&mut self, topology: &Topology, gathering: &Gathering) {
        let members = topology.members().iter().map(|member| member.id);
        let side = gathering.side.iter().filter(|_| !self.is_current());
        let restarted = Vec::from_iter(side.filter_map(|&id| self.restarted(id).cloned()));
        let change = Change {
            removed: members.filter(|id| !gathering.side.contains(id)).collect(),
            restored: self.restored_by(&restarted),
            restarted,
            ..Change::default()
        };
        let answers = gathering.answers.iter();
        let positions = answers.flat_map(|(&node, all)| all.iter().map(move |p| (node, p)));
        let outcome = successor(topology, &change, positions);
        self.branches.lacks_data = topology.is_whole() && outcome.lost_ranges > 0
            || outcome.topology.members().iter().all(Member::is_vote_only);
        if self.branches.lacks_data && !self.is_branch_asked_for() && !Bug::LeadsWithoutData.is_on()
        {
            return;
        }
        let mut parts = outcome.topology.to_parts();
        parts.epoch = topology.epoch();
        let present = |old: &Member| outcome.topology.member(old.id).unwrap_or(old).clone();
        parts.members = topology.members().iter().map(present).collect();
        parts.branch = Some(Branch {
            count: gathering.count,
            founder: self.me,
        });
        for ((_, before), copies) in topology.ranges().zip(&mut parts.table) {
            copies.term = copies.term.min(topology.epoch());
            if copies.primary != before.primary {
                let has_answered = |node: &mut NodeId| gathering.answers.contains_key(node);
                copies.replicas.retain(has_answered);
                copies.learners.retain(has_answered);
            }
        }
        let branch = Arc::new(Topology::new(parts).expect("of members, with older terms"));
        self.branches.side.clone_from(&gathering.side);
        self.branches.missing_ranges = outcome.lost_ranges;
        self.install_branch(Arc::clone(&branch));
        self.send_others(gathering.side.iter().copied(), &Message::BranchIs(branch));
    }

    pub(super) fn receive_branch(&mut self, from: NodeId, branch: Arc<Topology>) {
        let Some(topology) = self.decided.clone() else {
            return;
        };
        let founded = branch.branch().filter(|branch| branch.founder == from);
        let is_of_this =
            branch.epoch() == topology.epoch() && branch.cluster() == topology.cluster();
        let Some(founded) = founded.filter(|_| is_of_this) else {
            return;
        };
        let mine = self.branch.as_ref().and_then(|branch| branch.branch());
        let is_newer = mine.is_none_or(|mine| {
            let is_senior = topology.rank(from) < topology.rank(mine.founder);
            let is_same = mine.founder == from;
            (is_same && founded.count > mine.count)
                || (!is_same && (is_senior || !self.is_heard(mine.founder)))
        });
        let is_named = self.is_current() || branch.is_life_of(self.me, self.incarnation());
        if is_newer && is_named && self.is_cut_off(&topology) {
            self.install_branch(branch);
        }
    }

    fn install_branch(&mut self, branch: Arc<Topology>) {
        self.write_pause = None;
        if self.plan.is_some() {
            // The hand-overs of the attempt no longer make sense.
            self.abandon(RESEND_MS);
        }
        self.branch = Some(Arc::clone(&branch));
        self.outbox.push(Event::Install(branch));
        self.seal_again();
    }

    /// Makes the branch that this node founded a cluster of its own. It gets another name, so that it never
    /// mixes with what the lost quorum may have decided.
    pub(super) fn adopt(&mut self, cluster: ClusterId) -> bool {
        let Some(topology) = self.decided.clone() else {
            return false;
        };
        let founded = self.branch.clone().filter(|branch| {
            branch
                .branch()
                .is_some_and(|branch| branch.founder == self.me)
        });
        let Some(branch) = founded else {
            return false;
        };
        let side = self.side(&topology);
        let members = topology.members().iter().map(|member| member.id);
        let change = Change {
            removed: members.filter(|id| !side.contains(id)).collect(),
            ..Change::default()
        };
        // The branch has the topology's epoch, and knows which members have restarted.
        let outcome = successor(&branch, &change, std::iter::empty());
        let mut parts = outcome.topology.to_parts();
        parts.cluster = cluster;
        // Members of the branch may have died since it was founded.
        let lost_ranges = self.branches.missing_ranges + outcome.lost_ranges;
        self.counters.lost_ranges += u64::from(lost_ranges.min(RANGES_COUNT.into()));
        let adopted = Arc::new(Topology::new(parts).expect("only its name is another"));
        self.branches.adopted = Some(Adopted {
            cluster: topology.cluster(),
            base: topology.epoch(),
            side: side.clone(),
        });
        let message = Message::AdoptedIs {
            base: topology.epoch(),
            topology: Arc::clone(&adopted),
        };
        self.send_others(side, &message);
        self.install(adopted);
        true
    }

    /// A member of the branch that became this cluster may have missed it.
    pub(super) fn announce_adoption(&mut self, envelope: &Envelope) {
        let Some((adopted, topology)) = self.branches.adopted.as_ref().zip(self.decided.clone())
        else {
            return;
        };
        let is_of_branch = envelope.cluster == Some(adopted.cluster)
            && adopted.side.contains(&envelope.from)
            && envelope.epoch == adopted.base;
        if !is_of_branch || envelope.heartbeat().is_none() {
            return;
        }
        let base = adopted.base;
        let cluster = adopted.cluster;
        let mut answer = self.envelope(Some(envelope.from), Message::AdoptedIs { base, topology });
        answer.cluster = Some(cluster);
        answer.to_incarnation = Some(envelope.from_incarnation);
        answer.epoch = base;
        self.outbox.send(envelope.from, answer);
    }

    pub(super) fn receive_adopted(&mut self, from: NodeId, base: Epoch, topology: Arc<Topology>) {
        let mine = self.branch.as_ref().and_then(|branch| branch.branch());
        let is_founder = mine.is_some_and(|mine| mine.founder == from);
        if is_founder && base == self.epoch() && topology.epoch() > base {
            self.install(topology);
        }
    }
}
