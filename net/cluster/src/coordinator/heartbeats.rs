//! To whom heartbeats are sent, and what they contain.
//!
//! Each heartbeat relays what its sender knows of all members.
//! In a small cluster each member sends heartbeats to all. In a larger one it sends four heartbeats in 100
//! ms, in turn to the members that are 1, 3, 9 ... places from it in seniority.
//! So a sign of life reaches all of 250 members in 0.4 s, and the number of
//! heartbeats that a node sends does not grow with the cluster.

use std::collections::BTreeSet;
use std::iter::successors;

use super::timing::{
    HEARTBEAT_MS, QUIET_MARGIN_MS, RELAYED_COUNT, RELAYED_HEARTBEAT_MS, REPORT_FANOUT,
};
use super::{Coordinator, Event};
use crate::message::{Envelope, HEARTBEAT_BYTES_MAX, Heartbeat, Message};
use crate::{FormatLevel, NodeId, Time, Topology};

/// The members that `me` sends heartbeats to in a large cluster. Neighbours are mutual. For a
/// node that is no member, all members are neighbours.
fn neighbours(topology: &Topology, me: NodeId) -> Vec<NodeId> {
    let members = topology.members();
    let count = members.len();
    let Some(rank) = topology.rank(me) else {
        return members.iter().map(|member| member.id).collect();
    };
    let distances = successors(Some(1), |distance| Some(distance * 3));
    let distances = distances.take_while(|&distance| distance <= count / 2);
    let places = distances.flat_map(|distance| [rank + distance, rank + count - distance]);
    let mut neighbours: Vec<NodeId> = places.map(|place| members[place % count].id).collect();
    neighbours.dedup();
    neighbours
}

impl Coordinator {
    /// Whether a member that still counts as alive has not been heard for longer than usual.
    pub fn has_quiet_member(&self, now: Time) -> bool {
        (self.others()).any(|id| self.liveness.is_heard(id, now) && self.is_overdue(id, now))
    }

    /// Whether a member has not been heard for longer than usual. It need not be silent yet.
    pub fn is_overdue(&self, id: NodeId, now: Time) -> bool {
        !self.liveness.is_heard(id, now.plus_ms(QUIET_MARGIN_MS))
    }

    /// Sends the heartbeats that are due, or asks for answers at once, and sets the time of the next ones.
    pub(super) fn send_heartbeats(&mut self, is_asking: bool) {
        let Some(topology) = self.decided.clone() else {
            self.heartbeat_at = self.now.plus_ms(HEARTBEAT_MS);
            return;
        };
        let (targets, interval_ms) = if self.is_large(&topology) {
            (self.liveness.extra_timeout).handle_heartbeats(self.heartbeat_at, self.now);
            (
                self.next_targets(&topology, is_asking),
                RELAYED_HEARTBEAT_MS,
            )
        } else {
            (self.others().collect(), HEARTBEAT_MS)
        };
        self.heartbeat_at = self.now.plus_ms(interval_ms);
        let has_quorum = !self.is_quorum_lost(self.now);
        for to in targets {
            self.put_heartbeat(to, is_asking, has_quorum);
        }
        self.ask_for_format_levels(&topology);
    }

    /// Tells those who handed ranges to this node that it has the topology. Their clients' writes wait for
    /// that, and relaying would take several rounds.
    pub(super) fn inform_former_primaries(&mut self, before: &Topology, topology: &Topology) {
        let own = topology
            .ranges()
            .filter(|(_, copies)| copies.primary == self.me);
        let former: BTreeSet<NodeId> = own.map(|(range, _)| before.copies(range).primary).collect();
        for id in former {
            if id != self.me && topology.member(id).is_some() {
                self.send_heartbeat(id, false);
            }
        }
    }

    /// Whether there are too many members for each to send heartbeats to all.
    pub(super) fn is_large(&self, topology: &Topology) -> bool {
        topology.members().len() > self.config.direct_members_max
    }

    /// The neighbours whose turn it is, or all of them if they are asked for answers; and the nodes that must
    /// hear this node directly.
    fn next_targets(&mut self, topology: &Topology, is_asking: bool) -> Vec<NodeId> {
        let neighbours = neighbours(topology, self.me);
        let is_for_all = is_asking && self.is_voter();
        let count = if is_for_all {
            neighbours.len()
        } else {
            RELAYED_COUNT.min(neighbours.len())
        };
        let first = self.next_neighbour;
        self.next_neighbour = (first + count) % neighbours.len().max(1);
        let due = neighbours.iter().cycle().skip(first).take(count);
        let mut targets: Vec<NodeId> = due.copied().collect();
        targets.extend(
            self.others()
                .filter(|&id| self.liveness.takes_no_relayed(id)),
        );
        if self.branch.is_some() {
            // The most senior others, who can end the branch.
            targets.extend(self.others().take(REPORT_FANOUT));
        }
        targets
    }

    /// The other members of the decided topology.
    pub fn others(&self) -> impl Iterator<Item = NodeId> {
        let members = self.decided.iter().flat_map(|topology| topology.members());
        members.map(|member| member.id).filter(|&id| id != self.me)
    }

    /// Whether this node probes quiet members and plans moves. In a large cluster only those do that would propose
    /// first: when all are late, such work by everybody would make them later still.
    pub(super) fn is_senior(&self, topology: &Topology) -> bool {
        let seniors = topology
            .members()
            .iter()
            .take_while(|one| one.id != self.me);
        let mut living = seniors.filter(|one| self.is_presumed_alive(one.id));
        !self.is_large(topology) || living.nth(REPORT_FANOUT - 1).is_none()
    }

    /// When the next question is due.
    pub(super) fn next_probe(&self) -> Option<Time> {
        let topology = self.decided.as_ref();
        topology.filter(|topology| self.is_senior(topology))?;
        self.liveness.next_probe(self.others(), self.now)
    }

    pub(super) fn probe_quiet_members(&mut self) {
        let Some(topology) = self.decided.clone().filter(|one| self.is_senior(one)) else {
            return;
        };
        for member in topology.members() {
            if member.id != self.me && self.liveness.needs_probe(member.id, self.now) {
                self.send_heartbeat(member.id, true);
            }
        }
    }

    pub(super) fn send_heartbeat(&mut self, to: NodeId, is_asking: bool) {
        let has_quorum = !self.is_quorum_lost(self.now);
        self.put_heartbeat(to, is_asking, has_quorum);
    }

    fn put_heartbeat(&mut self, to: NodeId, is_asking: bool, has_quorum: bool) {
        let takes_vouching = (self.liveness.get(to))
            .is_some_and(|contact| contact.format_level >= FormatLevel::VOUCHING.number());
        let topology = (self.decided.as_ref()).filter(|one| takes_vouching || self.is_large(one));
        let relayed = topology.and_then(|topology| {
            let branch = self.branch.as_ref().and_then(|branch| branch.branch());
            let own = (self.me, has_quorum);
            self.liveness.relayed(to, (topology, branch), own, self.now)
        });
        let heartbeat = Heartbeat {
            nonce: self.now.0,
            echo: self.liveness.get(to).map_or(0, |contact| contact.nonce),
            is_asking,
            has_quorum,
            takes_relayed: true,
            format_level: self.config.format_level.number(),
            relayed,
        };
        let envelope = self.envelope(Some(to), Message::Heartbeat(heartbeat));
        let mut bytes = Vec::with_capacity(HEARTBEAT_BYTES_MAX);
        envelope.encode(&mut bytes);
        self.outbox.push(Event::Datagram { to, bytes });
    }

    pub(super) fn receive_heartbeat(
        &mut self,
        envelope: &Envelope,
        heartbeat: &Heartbeat,
        is_for_me: bool,
    ) {
        let from = envelope.from;
        let context = (self.epoch(), is_for_me, self.now);
        self.liveness
            .handle_heartbeat(from, heartbeat, envelope.epoch, envelope.branch, context);
        if let (Some(relayed), Some(topology)) = (&heartbeat.relayed, &self.decided)
            && is_for_me
            && heartbeat.echo > 0
            && envelope.epoch == topology.epoch()
        {
            let echo = Time(heartbeat.echo);
            let sent = echo.plus_ms(relayed.echo_ms.into()).min(self.now);
            if self.is_large(topology) {
                let place = (&**topology, self.me);
                self.liveness
                    .handle_relayed(&relayed.signs, sent, envelope.branch, place);
            } else {
                self.liveness
                    .handle_vouching(&relayed.signs, (echo, sent), topology);
            }
        }
        self.note_epoch(from, envelope.epoch);
        let is_member = self
            .decided
            .as_ref()
            .is_some_and(|topology| topology.member(from).is_some());
        if heartbeat.is_asking || (!is_member && envelope.epoch < self.epoch()) {
            self.send_heartbeat(from, false);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::neighbours;
    use crate::NodeId;
    use crate::decision::samples::topology;

    #[test]
    fn neighbours_are_few_and_mutual_and_connect_all() {
        for count in 2..=256 {
            let members: Vec<u64> = (1..=count).collect();
            let topology = topology(1, &members);
            let of = |id: &u64| neighbours(&topology, NodeId(*id));
            assert!(of(&1).len() <= 10, "{count}");
            let mut reached = BTreeSet::from([NodeId(1)]);
            let mut next = vec![1];
            while let Some(id) = next.pop() {
                for neighbour in of(&id) {
                    assert!(of(&neighbour.0).contains(&NodeId(id)), "{count}: {id}");
                    if reached.insert(neighbour) {
                        next.push(neighbour.0);
                    }
                }
            }
            assert_eq!(reached.len(), members.len());
        }
    }
}
