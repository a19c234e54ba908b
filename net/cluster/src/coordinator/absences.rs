//! Nodes that are saving or loading a snapshot. They take no part, but are about to come back with their copies.

use std::collections::{BTreeMap, BTreeSet};

use super::Coordinator;
use super::timing::JOINER_MS;
use crate::topology::MEMBERS_MAX;
use crate::{Copies, Incarnation, NodeId, Time, Topology};

/// A node that keeps crashing while it loads is awaited only for so many starts.
const STARTS_MAX: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct Absences {
    all: BTreeMap<NodeId, Absence>,
    /// The nodes whose copies are still missing.
    removed: BTreeSet<NodeId>,
    /// An operator has asked for moves since a member was last removed.
    pub(super) are_ignored: bool,
}

#[derive(Debug, Default)]
struct Absence {
    start: Incarnation,
    /// The starts that were heard of, with this one.
    starts_count: u64,
    heard: Time,
}

impl Absences {
    fn awaited(&self, now: Time) -> impl Iterator<Item = (NodeId, Incarnation)> {
        let is_awaited = move |one: &Absence| {
            now.ms_since(one.heard) <= JOINER_MS && one.starts_count <= STARTS_MAX
        };
        self.all
            .iter()
            .filter(move |(_, one)| is_awaited(one))
            .map(|(&node, one)| (node, one.start))
    }

    /// Whether all missing copies are about to come back. Those of a dead node must not wait.
    pub(super) fn delay_rebuilding(&self, now: Time) -> bool {
        let is_awaited = |&node: &NodeId| self.awaited(now).any(|(one, _)| one == node);
        !self.are_ignored && !self.removed.is_empty() && self.removed.iter().all(is_awaited)
    }

    pub(super) fn handle_topology(&mut self, before: Option<&Topology>, topology: &Topology) {
        let Some(before) = before else { return };
        self.are_ignored &= topology.members().len() >= before.members().len();
        self.removed
            .extend(before.members().iter().map(|one| one.id));
        self.removed.retain(|&node| topology.member(node).is_none());
        let is_short =
            |(_, copies): (_, &Copies)| copies.replicas.len() < topology.replicas_wanted().into();
        if self.removed.len() > MEMBERS_MAX || !topology.ranges().any(is_short) {
            self.removed.clear();
        }
        self.all.retain(|&node, _| {
            topology.member(node).is_none() || before.has_same_start(topology, node)
        });
    }
}

impl Coordinator {
    /// A node says that it makes progress with saving or loading its snapshot.
    pub fn handle_absence(&mut self, now: Time, (node, start): (NodeId, Incarnation)) {
        let all = &mut self.absences.all;
        if all.len() >= MEMBERS_MAX && !all.contains_key(&node) {
            all.pop_first();
        }
        let known = all.entry(node).or_default();
        if start > known.start {
            (known.start, known.starts_count) = (start, known.starts_count + 1);
        }
        known.heard = now;
        if self.absences.delay_rebuilding(now) {
            self.schedule
                .restart_rebuild_delay(self.config.rebuild_delay_ms, now);
        }
    }

    /// Whether a member has restarted, and is still loading.
    pub(super) fn awaits_loading_member(&self) -> bool {
        let known = |node| Some(self.decided.as_ref()?.member(node)?.incarnation);
        self.absences.awaited(self.now).any(|(node, start)| {
            known(node).is_some_and(|known| known < start) && self.restarted(node).is_none()
        })
    }
}
