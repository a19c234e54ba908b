//! Decides whether a message may be handled, and passes it on.

use std::sync::Arc;

use super::Coordinator;
use crate::message::{Envelope, Message};
use crate::{Bug, Epoch, NodeId, Topology};

impl Coordinator {
    pub(super) fn receive(&mut self, mut envelope: Envelope) {
        // A message to a join target names no receiver, and may come back if that is this node itself.
        let is_stray = envelope
            .to
            .map_or(envelope.from == self.me, |to| to != self.me);
        if is_stray {
            return;
        }
        if !self.is_of_this_cluster(&envelope) {
            self.announce_adoption(&envelope);
            return;
        }
        let (from, incarnation) = (envelope.from, envelope.from_incarnation);
        let is_newest = from == self.me || self.liveness.admits(from, incarnation, self.now);
        if !is_newest && !Bug::IgnoresIncarnations.is_on() {
            return;
        }
        let meant = envelope.to_incarnation;
        let is_for_me = meant.is_none_or(|meant| meant == self.incarnation());
        if let Message::Heartbeat(heartbeat) = &envelope.message {
            self.receive_heartbeat(&envelope, heartbeat, is_for_me && meant.is_some());
            return;
        }
        if !is_for_me {
            self.send_heartbeat(from, false);
            return;
        }
        if let Some(whole) = self.expand(&envelope) {
            envelope.message = whole;
        }
        let brings_topology = matches!(
            envelope.message,
            Message::HelloReply(_) | Message::TopologyIs(_) | Message::Commit(_)
        );
        if !brings_topology {
            self.note_epoch(from, envelope.epoch);
        }
        self.dispatch(envelope);
    }

    /// The whole form of a message with a delta, if this node has the topology that it changes.
    fn expand(&self, envelope: &Envelope) -> Option<Message> {
        let base = self.decided.as_ref()?;
        match &envelope.message {
            Message::AcceptDelta { ballot, delta } if envelope.epoch == base.epoch() => {
                let (ballot, topology) = (*ballot, Arc::new(delta.apply(base).ok()?));
                Some(Message::Accept { ballot, topology })
            }
            Message::CommitDelta(delta) if envelope.epoch == base.epoch().next() => {
                Some(Message::Commit(Arc::new(delta.apply(base).ok()?)))
            }
            _ => None,
        }
    }

    fn dispatch(&mut self, envelope: Envelope) {
        let (from, theirs) = (envelope.from, envelope.epoch);
        match envelope.message {
            Message::Hello {
                member,
                stale_copies,
            } => {
                self.receive_hello((from, theirs), member, (*stale_copies, false));
            }
            Message::HelloAfterStop {
                member,
                stale_copies,
            } => {
                self.receive_hello((from, theirs), member, (*stale_copies, true));
            }
            Message::HelloReply(None) => self.requests.meet(from, self.now),
            Message::HelloReply(Some(topology))
            | Message::TopologyIs(topology)
            | Message::Commit(topology) => self.receive_topology(topology),
            Message::FetchTopology => self.send_topology(from),
            Message::Rebalance(request) => self.receive_rebalance(request),
            Message::AdoptedIs { base, topology } => self.receive_adopted(from, base, topology),
            message if theirs == self.epoch() => self.dispatch_same_epoch(from, message),
            message if theirs < self.epoch() => {
                let is_answer = matches!(
                    message,
                    Message::Promise { .. }
                        | Message::Accepted { .. }
                        | Message::Nack { .. }
                        | Message::Alive { .. }
                );
                if !is_answer {
                    self.send_topology(from);
                }
            }
            // From a newer epoch: that topology was asked for, and the message will be sent again.
            _ => {}
        }
    }

    /// Handles messages that only make sense between nodes with the same topology.
    fn dispatch_same_epoch(&mut self, from: NodeId, message: Message) {
        let Some(topology) = self.decided.clone() else {
            return;
        };
        if topology.member(from).is_none() || !self.is_voter() {
            return;
        }
        let incarnation = self.newest_incarnation(from).unwrap_or_default();
        match message {
            Message::Prepare { ballot, accused } => self.receive_prepare(from, ballot, &accused),
            Message::Accept { ballot, topology } => self.receive_accept(from, ballot, topology),
            Message::Promise {
                ballot,
                accepted,
                positions,
            } => {
                if let Some(proposer) = self.attempt(ballot) {
                    proposer.handle_promise(from, accepted, positions);
                }
            }
            Message::Accepted { ballot } => {
                if let Some(proposer) = self.attempt(ballot) {
                    proposer.handle_accepted(from);
                }
            }
            Message::Nack { ballot, promised } => self.receive_nack(ballot, promised),
            Message::Alive {
                ballot,
                node,
                heard_ms_ago,
            } => self.receive_alive(from, ballot, node, heard_ms_ago),
            Message::Complete(completions) => {
                self.requests.complete(from, incarnation, &completions);
            }
            Message::Leave => self.requests.note_leaving(from, incarnation, self.now),
            Message::Memory(mib) => self.requests.note_memory(from, mib),
            Message::AllLeave => {
                self.restart.is_left_behind = self.config.member.is_vote_only();
                self.stop_with_all();
            }
            Message::FailOver => self.receive_fail_over(from),
            Message::PauseWrites { ballot, hand_overs } => {
                self.receive_pause_writes(from, ballot, hand_overs);
            }
            Message::HandOverReady { ballot, ranges } => self.receive_ready(ballot, &ranges),
            Message::ResumeWrites { ballot } => self.receive_resume_writes(ballot),
            Message::Gather { count, silent } => self.receive_gather(from, count, &silent),
            Message::Gathered { count, positions } => self.receive_gathered(from, count, positions),
            Message::BranchIs(branch) => self.receive_branch(from, branch),
            _ => {}
        }
    }

    /// Nodes of other clusters are ignored; one without a cluster may only say hello, and a node
    /// without a cluster only listens to answers.
    fn is_of_this_cluster(&self, envelope: &Envelope) -> bool {
        let is_hello = matches!(
            envelope.message,
            Message::Hello { .. } | Message::HelloAfterStop { .. } | Message::HelloReply(_)
        );
        match (&self.decided, envelope.cluster) {
            (Some(mine), Some(theirs)) => mine.cluster() == theirs,
            (_, None) => is_hello,
            (None, Some(_)) => {
                let is_topology = matches!(
                    envelope.message,
                    Message::TopologyIs(_) | Message::Commit(_)
                );
                is_hello || is_topology
            }
        }
    }

    pub(super) fn note_epoch(&mut self, from: NodeId, epoch: Epoch) {
        if epoch <= self.epoch() || self.decided.is_none() {
            return;
        }
        self.ahead = Some((epoch, self.now));
        if self.now >= self.fetch_at {
            self.fetch_at = self.resend_at();
            self.send(from, Message::FetchTopology);
        }
    }

    fn receive_topology(&mut self, topology: Arc<Topology>) {
        let is_mine = self
            .decided
            .as_ref()
            .is_none_or(|mine| mine.cluster() == topology.cluster());
        if is_mine && topology.branch().is_none() && topology.epoch() > self.epoch() {
            self.install(topology);
        }
    }

    fn send_topology(&mut self, to: NodeId) {
        if let Some(topology) = self.decided.clone() {
            self.send(to, Message::TopologyIs(topology));
        }
    }
}
