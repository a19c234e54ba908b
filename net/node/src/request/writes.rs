//! The writes of a connection, for WAIT: in which ranges they were, and whether they may be lost.
//!
//! Positions in the log are not kept, because WAIT waits for all earlier writes to these ranges, whichever
//! client made them. This takes about 300 bytes for a connection that writes, however much, and none for one that
//! only reads.

use fulmar_cluster::{Epoch, Range, RangeSet};
use fulmar_commands::table::{CommandId, CommandSpec, Scope};

use super::{Client, Request};
use crate::cluster::route::keys_or_empty;
use crate::cluster::view::{Owner, View};
use crate::dispatch::Dispatcher;

/// The writes of one connection.
#[derive(Clone, Debug)]
pub(crate) struct Writes {
    ranges: RangeSet,
    /// The nodes whose ranges in `epoch` are all among these, which spares most scripts a pass over all ranges.
    whole_nodes: Vec<Owner>,
    /// Up to this epoch no such write was lost.
    epoch: Epoch,
    /// Some writes went to a primary that died before they were acknowledged, or that the cluster had not
    /// decided on: they can't be acknowledged any more.
    is_lost: bool,
    /// WAIT has reported that they are acknowledged, or lost. The next write starts over.
    is_reported: bool,
}

impl Writes {
    pub(crate) fn new(view: &View) -> Self {
        Self {
            ranges: RangeSet::EMPTY,
            whole_nodes: Vec::new(),
            epoch: view.topology().epoch(),
            is_lost: false,
            is_reported: false,
        }
    }

    /// Adds a write to `range` that is executed now or soon. `view` must not be newer than the topology by
    /// which it is executed.
    #[inline]
    pub(crate) fn note(&mut self, range: Range, view: &View) {
        if self.is_reported {
            *self = Self::new(view);
        }
        let topology = view.topology();
        if self.epoch != topology.epoch() {
            self.follow(view);
        }
        self.ranges.insert(range);
        self.is_lost |= topology.branch().is_some();
    }

    /// The same for a script that may write to any range of a node.
    pub(crate) fn note_node(&mut self, owner: Owner, view: &View) {
        let is_current = !self.is_reported && self.epoch == view.topology().epoch();
        if !is_current || !self.whole_nodes.contains(&owner) {
            let ranges = Range::all().filter(|&range| view.owner(range) == owner);
            ranges.for_each(|range| self.note(range, view));
            self.whole_nodes.retain(|&other| other != owner);
            self.whole_nodes.push(owner);
        }
    }

    /// Checks whether the writes are still valid in `view`.
    #[cold]
    pub(crate) fn follow(&mut self, view: &View) {
        let is_acknowledged = self.is_reported && !self.is_lost;
        let is_broken = |range| view.last_break(range) > self.epoch;
        if !is_acknowledged {
            self.is_lost |= self.ranges.iter().any(is_broken);
        }
        self.epoch = view.topology().epoch();
        self.whole_nodes.clear();
    }

    /// The ranges that WAIT must check.
    pub(crate) fn ranges(&self) -> &RangeSet {
        &self.ranges
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Called with the reply of WAIT. If that falls short of `wanted`, the next WAIT covers these writes too.
    pub(crate) fn note_reported(&mut self, replicas: usize, wanted: usize) {
        self.is_reported |= replicas >= wanted.max(1) || self.is_lost;
    }
}

impl Client {
    /// Notes the writes of a request that is executed now or soon.
    #[inline(never)]
    pub(super) fn record_writes(&mut self, request: &Request<'_, '_>, dispatcher: &Dispatcher<'_>) {
        let (true, Some(view)) = (self.origin.is_resp(), dispatcher.view()) else {
            return;
        };
        let is_exec = request.spec.id == CommandId::EXEC;
        if is_exec && !self.transaction.writes() {
            return;
        }
        let writes = self
            .writes
            .get_or_insert_with(|| Box::new(Writes::new(view)));
        self.state.replicas_acknowledged = 0;
        let first = request.first.filter(|_| request.spec.has_one_key);
        if let Some(range) = first.and_then(|(_, key)| Range::from_index(key.range())) {
            return writes.note(range, view);
        }
        let mut note = |spec, args: &[&[u8]]| {
            note(
                writes,
                (spec, args),
                (self.state.is_cluster_client, is_exec),
                view,
                dispatcher,
            );
        };
        match is_exec {
            true => (self.transaction.commands())
                .filter(|(spec, _)| spec.is_write())
                .for_each(|(spec, args)| note(spec, &args)),
            false => note(request.spec, request.argv.args),
        }
    }
}

fn note(
    writes: &mut Writes,
    (spec, args): (&'static CommandSpec, &[&[u8]]),
    (is_cluster_aware, is_queued): (bool, bool),
    view: &View,
    dispatcher: &Dispatcher<'_>,
) {
    let may_use_any_key =
        spec.scope == Scope::Script && !dispatcher.scripts.uses_only_declared_keys(spec, args);
    let first = || keys_or_empty(spec, args, view.sole_owner().is_some()).next();
    // In a transaction, a script without keys runs at the node that has those of the other commands.
    if spec.scope == Scope::AllShards || may_use_any_key && is_queued && first().is_none() {
        let is_meant = |range| !is_cluster_aware || view.owner(range) == Owner::Own;
        Range::all()
            .filter(|&range| is_meant(range))
            .for_each(|range| writes.note(range, view));
    } else if may_use_any_key {
        let owner = first().map_or(Owner::Own, |key| view.owner(Range::of(key)));
        writes.note_node(owner, view);
    }
    for key in spec.keys_in(args) {
        writes.note(Range::of(key), view);
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::topology::Parts;
    use fulmar_cluster::{ClusterId, Epoch, Incarnation, Member, NodeId, Range, Topology, Zone};

    use super::{RangeSet, Writes};
    use crate::cluster::view::View;
    use crate::cluster::view::tests::{view_behind, view_of};

    /// Views of epochs 1, 2, ...; in each the primaries of some ranges have died.
    fn views(died: &[&[u16]]) -> Vec<View> {
        let member = |incarnation| Member {
            id: NodeId(1),
            incarnation: Incarnation(incarnation),
            cores: 1,
            weight: 1,
            zone: Zone::default(),
            memory_mib: None,
        };
        let mut parts = Topology::founded(ClusterId(1), member(1), 1).to_parts();
        let mut views = vec![view_of(
            NodeId(1),
            Topology::new(parts.clone()).expect("consistent"),
        )];
        for (epoch, ranges) in (2..).zip(died) {
            parts.epoch = Epoch(epoch);
            parts.members[0] = member(epoch);
            for &range in *ranges {
                parts.table[usize::from(range)].term = Epoch(epoch);
            }
            let topology = Topology::new(Parts { ..parts.clone() }).expect("consistent");
            views.push(view_behind(views.last(), NodeId(1), topology));
        }
        views
    }

    fn range(index: u16) -> Range {
        Range::from_index(index).expect("below the count")
    }

    #[test]
    fn a_set_of_ranges_survives_its_encoding() {
        let mut set = RangeSet::EMPTY;
        assert!(set.is_empty());
        for index in [0, 63, 64, 2_047] {
            set.insert(range(index));
        }
        let bytes = set.encode();
        assert_eq!(bytes.len(), 256);
        assert_eq!(RangeSet::decode(&bytes), Some(set.clone()));
        assert_eq!(RangeSet::decode(&bytes[1..]), None);
        let indices: Vec<u16> = set.iter().map(Range::index).collect();
        assert_eq!(indices, [0, 63, 64, 2_047]);
    }

    #[test]
    fn what_a_dead_primary_had_is_lost_until_that_was_told() {
        let views = views(&[&[6], &[5]]);
        let mut writes = Writes::new(&views[0]);
        writes.note(range(5), &views[0]);
        writes.follow(&views[1]);
        assert!(!writes.is_lost(), "another range");
        writes.follow(&views[2]);
        assert!(writes.is_lost());
        writes.note(range(5), &views[2]);
        assert!(writes.is_lost(), "what came before is not told yet");
        writes.note_reported(0, 1);
        assert!(writes.is_lost(), "asked again, it is told again");
        writes.note(range(7), &views[2]);
        assert!(!writes.is_lost());
        let ranges: Vec<u16> = writes.ranges().iter().map(Range::index).collect();
        assert_eq!(ranges, [7]);
    }

    #[test]
    fn what_was_acknowledged_outlives_its_primary() {
        let views = views(&[&[5]]);
        let mut writes = Writes::new(&views[0]);
        writes.note(range(5), &views[0]);
        writes.note_reported(0, 1);
        writes.note(range(6), &views[0]);
        assert!(writes.ranges().contains(range(5)), "nothing was told of it");
        writes.note_reported(1, 2);
        writes.note(range(7), &views[0]);
        assert!(writes.ranges().contains(range(5)), "a replica lacks it");
        writes.note_reported(1, 1);
        writes.follow(&views[1]);
        assert!(!writes.is_lost());
        writes.note(range(8), &views[1]);
        assert!(!writes.ranges().contains(range(5)));
    }
}
