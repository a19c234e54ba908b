//! Spreads each node's primaries evenly over its cores.
//!
//! A range's number decides its core, so a node with few ranges for each core may have several at one and none at
//! another. It then passes a primaryship to a replica, whose node passes on one of its own, and so on until one comes
//! back at another core. No data is copied, and each node keeps its number of primaries.
//!
//! Each such cycle lowers the sum of the cores' [costs](Cores::cost), so they come to an end.

use std::collections::{BTreeMap, VecDeque};

use super::Step;
use crate::{Copies, NodeId, Range, ShardIndex, Topology};

/// A core may have this fraction more than its share. Less is not worth a hand-over.
const TOLERANCE_DIVISOR: usize = 8;
/// The search ends when this many cores could not be helped. It begins with the busiest.
const FAILURES_MAX: usize = 32;

type Core = (NodeId, ShardIndex);

/// A primaryship that goes from one core to another.
#[derive(Clone, Copy)]
struct Pass {
    range: Range,
    from: Core,
    to: Core,
}

struct Cores<'t> {
    topology: &'t Topology,
    table: Vec<Copies>,
    nodes: BTreeMap<NodeId, Node>,
}

struct Node {
    primaries: Vec<Range>,
    /// By core.
    loads: Vec<usize>,
    load_max: usize,
}

/// Whole cycles of at most `handovers_max` hand-overs in all; `None` if none helps. All copies must be in their places.
pub(super) fn even_out(topology: &Topology, handovers_max: usize) -> Option<Step> {
    let mut cores = Cores::new(topology);
    let (mut handovers, mut failures) = (Vec::new(), 0);
    let mut overloaded = VecDeque::from(cores.overloaded());
    while let Some(core) = overloaded.pop_front() {
        let is_needed = cores.cost(core, 0) > 0 && failures < FAILURES_MAX;
        match is_needed.then(|| cores.find_cycle(core, &handovers)) {
            Some(Some(cycle)) if handovers.len() + cycle.len() <= handovers_max => {
                handovers.extend(cycle.into_iter().map(|pass| cores.apply(pass)));
                overloaded.push_back(core);
            }
            Some(_) => failures += 1,
            None => {}
        }
    }
    handovers.sort_unstable();
    let table = cores.table;
    (!handovers.is_empty()).then_some(Step { table, handovers })
}

impl<'t> Cores<'t> {
    fn new(topology: &'t Topology) -> Self {
        let mut nodes = BTreeMap::new();
        for member in topology.members() {
            let own = topology
                .ranges()
                .filter(|(_, copies)| copies.primary == member.id);
            let primaries: Vec<Range> = own.map(|(range, _)| range).collect();
            let mut loads = vec![0; member.cores.into()];
            for &range in &primaries {
                loads[ShardIndex::home_of(range, member.cores).index()] += 1;
            }
            let share = primaries.len().div_ceil(loads.len());
            let load_max = share + share / TOLERANCE_DIVISOR;
            nodes.insert(
                member.id,
                Node {
                    primaries,
                    loads,
                    load_max,
                },
            );
        }
        let table = topology
            .ranges()
            .map(|(_, copies)| copies.clone())
            .collect();
        Self {
            topology,
            table,
            nodes,
        }
    }

    fn core_of(&self, node: NodeId, range: Range) -> Core {
        let count = self.topology.member(node).map_or(1, |member| member.cores);
        (node, ShardIndex::home_of(range, count))
    }

    /// The square of the primaries that a core would have too many, with `more` than now.
    fn cost(&self, (node, core): Core, more: isize) -> usize {
        let Node {
            loads, load_max, ..
        } = &self.nodes[&node];
        loads[core.index()]
            .saturating_add_signed(more)
            .saturating_sub(*load_max)
            .pow(2)
    }

    /// Whether the cost of a node falls, stays or rises if one core gains a primary and one loses one.
    fn effect(&self, gains: Core, loses: Core) -> std::cmp::Ordering {
        let after = if gains == loses { 0 } else { 1 };
        (self.cost(gains, after) + self.cost(loses, -after))
            .cmp(&(self.cost(gains, 0) + self.cost(loses, 0)))
    }

    /// The cores that have too many, the busiest first.
    fn overloaded(&self) -> Vec<Core> {
        let members = self.topology.members().iter();
        let all = members
            .flat_map(|member| (0..member.cores).map(|index| (member.id, ShardIndex(index))));
        let mut cores: Vec<Core> = all.filter(|&core| self.cost(core, 0) > 0).collect();
        cores.sort_by_key(|&core| std::cmp::Reverse(self.cost(core, 0)));
        cores
    }

    /// The shortest cycle that relieves `start`, burdens no other node, and has none of the ranges in `passed`.
    fn find_cycle(&self, start: Core, passed: &[Range]) -> Option<Vec<Pass>> {
        let mut seen = std::collections::BTreeSet::new();
        let mut paths = VecDeque::from([Vec::<Pass>::new()]);
        while let Some(path) = paths.pop_front() {
            let gained = path.last().map(|pass| pass.to);
            let node = gained.unwrap_or(start).0;
            for &range in &self.nodes[&node].primaries {
                let from = self.core_of(node, range);
                let may_go =
                    gained.map_or(from == start, |gained| self.effect(gained, from).is_le());
                if !may_go || passed.contains(&range) {
                    continue;
                }
                for &replica in &self.table[usize::from(range.index())].replicas {
                    let to = self.core_of(replica, range);
                    let longer = || [&path[..], &[Pass { range, from, to }]].concat();
                    if replica == start.0 && self.effect(to, start).is_lt() {
                        return Some(longer());
                    }
                    if !path.iter().any(|pass| pass.from.0 == replica) && seen.insert(to) {
                        paths.push_back(longer());
                    }
                }
            }
        }
        None
    }

    fn apply(&mut self, Pass { range, from, to }: Pass) -> Range {
        let copies = &mut self.table[usize::from(range.index())];
        copies.replicas.retain(|node| *node != to.0);
        copies.replicas.push(from.0);
        (copies.primary, copies.term) = (to.0, self.topology.epoch().next());
        // The range can't be passed again in this step, so the lists of primaries may stay as they are.
        for ((node, core), more) in [(from, -1), (to, 1)] {
            let load = &mut self
                .nodes
                .get_mut(&node)
                .expect("holders are members")
                .loads[core.index()];
            *load = load.saturating_add_signed(more);
        }
        range
    }
}
