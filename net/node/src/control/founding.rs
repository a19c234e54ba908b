//! A node that has no cluster yet decides whether to found one.
//!
//! With `--bootstrap-expect` the cluster is founded by a node that the first entry of `--join` names, or by a node
//! that is not in its own `--join` at all. Several nodes may fit this description: if that entry is a name with
//! several addresses, or if each node names only the others. They take turns, so the second one will have heard
//! of the first one's cluster before it would found another.

use fulmar_cluster::{NodeId, Time};

use crate::cluster::seeds::Seed;

/// The k-th founder waits k times as long. Meanwhile nodes ask twice a second whether there is a cluster.
const STAGGER_MS: u64 = 1_500;
/// The same for nodes behind one name. Each may resolve it at another time, as caches of DNS expire.
const SHARED_STAGGER_MS: u64 = 60_000;

/// The state of a node without a cluster.
#[derive(Debug)]
pub(crate) struct Founding {
    own: NodeId,
    /// The number of entries in `--join`.
    named: usize,
    expect: Option<u16>,
    /// When enough nodes were present.
    complete_since: Option<Time>,
}

impl Founding {
    pub(crate) fn new(own: NodeId, named: usize, expect: Option<u16>) -> Self {
        Self {
            own,
            named,
            expect,
            complete_since: None,
        }
    }

    /// Whether to found the cluster now. `met` are the other nodes that are present and have no cluster
    /// either.
    pub(crate) fn is_due(&mut self, seeds: &[Seed], met: &[NodeId], now: Time) -> bool {
        let is_complete = self
            .expect
            .is_some_and(|expect| met.len() + 1 >= expect.into());
        if !is_complete || !self.is_founder(seeds, met) {
            self.complete_since = None;
            return false;
        }
        let since = *self.complete_since.get_or_insert(now);
        let before = met.iter().filter(|&&node| node < self.own).count() as u64;
        // If lists name all nodes, either one node is first in all of them, or each in its own. Then the node
        // with the first turn founds, and the others need no turns of their own.
        let is_named = |&node: &NodeId| seeds.iter().any(|seed| seed.node == Some(node));
        let names_all = self.named > met.len() && met.iter().chain([&self.own]).all(is_named);
        let wait_ms_max = if names_all {
            STAGGER_MS * 3 / 2
        } else {
            u64::MAX
        };
        // A name may not have all its addresses yet, and one of the others may be in a cluster.
        let is_one_name =
            seeds.iter().any(|seed| seed.node == Some(self.own)) && self.named <= met.len();
        let is_other =
            |seed: &Seed| seed.entry == 0 && seed.node.is_some_and(|node| node != self.own);
        let turn_ms = match is_one_name && seeds.iter().any(is_other) {
            true => SHARED_STAGGER_MS,
            false => STAGGER_MS,
        };
        let wait_ms = before * turn_ms + u64::from(is_one_name) * STAGGER_MS;
        now >= since.plus_ms(wait_ms_max.min(wait_ms))
    }

    fn is_founder(&self, seeds: &[Seed], met: &[NodeId]) -> bool {
        let mut own = seeds
            .iter()
            .filter(|seed| seed.node == Some(self.own))
            .peekable();
        // A member of a cluster answers too, and its topology may come later.
        let is_met = |entry| {
            seeds.iter().any(|seed| {
                seed.entry == entry && seed.node.is_some_and(|node| met.contains(&node))
            })
        };
        let is_unnamed = own.peek().is_none() && (0..self.named).all(is_met);
        is_unnamed || own.any(|seed| seed.entry == 0)
    }

    /// What the node is waiting for, if `met` others answer.
    pub(crate) fn waits_for(&self, met: usize) -> String {
        let here = met + 1;
        match self.expect {
            Some(expect) if here < expect.into() => {
                format!(
                    "waiting for a cluster: {here} of the {expect} nodes needed to bootstrap it are present"
                )
            }
            Some(_) => format!(
                "waiting for a cluster: {here} nodes are present, and the first node in --join must bootstrap it"
            ),
            None => format!(
                "waiting for a cluster: {met} nodes answer, but none belongs to a cluster; start one of them with \
                 --bootstrap-expect {}, or without --join",
                self.named + 1
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::{NodeId, Time};

    use super::{Founding, SHARED_STAGGER_MS, STAGGER_MS, Seed};

    const NOW: Time = Time(1_000);

    /// Whether node 5 founds the cluster, with these seeds in `--join`.
    fn founds(seeds: &[Option<u64>], met: &[u64], at: Time) -> bool {
        let entries: Vec<_> = seeds.iter().map(std::slice::from_ref).collect();
        founds_by_names(&entries, met, at)
    }

    /// The same if each entry has several addresses.
    fn founds_by_names(entries: &[&[Option<u64>]], met: &[u64], at: Time) -> bool {
        let mut known = Vec::new();
        for (entry, nodes) in entries.iter().enumerate() {
            known.extend(nodes.iter().map(|node| Seed {
                entry,
                address: ([127, 0, 0, 1], 1).into(),
                node: node.map(NodeId),
            }));
        }
        let met: Vec<NodeId> = met.iter().map(|&node| NodeId(node)).collect();
        let mut founding = Founding::new(NodeId(5), entries.len(), Some(3));
        founding.is_due(&known, &met, NOW);
        founding.is_due(&known, &met, at)
    }

    #[test]
    fn the_first_that_is_named_founds_or_one_that_is_not() {
        assert!(founds(&[Some(5), Some(6), None], &[6, 7], NOW));
        assert!(!founds(&[Some(6), Some(5), Some(7)], &[6, 7], NOW));
        assert!(founds(&[Some(6), Some(7)], &[6, 7], NOW));
        assert!(
            !founds(&[Some(6), None], &[6, 7], NOW),
            "that may be this node"
        );
        assert!(!founds(&[Some(6), Some(7)], &[6], NOW), "not all are here");
        assert!(!founds(&[Some(8)], &[6, 7], NOW), "that one has a cluster");
    }

    #[test]
    fn the_first_of_a_complete_list_does_not_wait_for_each() {
        let (all, met) = ([5, 1, 2, 3, 4].map(Some), [1, 2, 3, 4]);
        assert!(!founds(&all, &met, NOW.plus_ms(STAGGER_MS)));
        assert!(founds(&all, &met, NOW.plus_ms(2 * STAGGER_MS)));
        assert!(!founds(&all[1..], &met, NOW.plus_ms(2 * STAGGER_MS)));
    }

    #[test]
    fn all_nodes_behind_one_name_take_turns() {
        let name = [Some(7), Some(5), None];
        assert!(!founds_by_names(&[&name], &[6, 7], NOW));
        assert!(founds_by_names(&[&name], &[6, 7], NOW.plus_ms(STAGGER_MS)));
        let (all, met) = ([1, 2, 3, 5].map(Some), [1, 2, 3]);
        let turn_ms = 3 * SHARED_STAGGER_MS + STAGGER_MS;
        assert!(!founds_by_names(&[&all], &met, NOW.plus_ms(turn_ms - 1)));
        assert!(founds_by_names(&[&all], &met, NOW.plus_ms(turn_ms)));
    }

    #[test]
    fn of_several_one_founds_after_the_other() {
        assert!(!founds(
            &[Some(4), Some(7)],
            &[4, 7],
            Time(NOW.0 + STAGGER_MS - 1)
        ));
        assert!(founds(
            &[Some(4), Some(7)],
            &[4, 7],
            Time(NOW.0 + STAGGER_MS)
        ));
    }
}
