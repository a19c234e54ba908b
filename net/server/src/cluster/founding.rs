//! A node that has no cluster yet decides whether to found one, and logs what it is waiting for.
//!
//! With `--bootstrap-expect` the cluster is founded by the first node in `--join`, or by a node that is not
//! in its own `--join` at all. Several nodes may fit this description, if each names only the others. They
//! take turns, so the second one will have heard of the first one's cluster before it would found another.

use std::collections::BTreeMap;
use std::sync::Mutex;

use fulmar_cluster::{NodeId, Time};

use crate::locks::lock;

/// The k-th founder waits k times as long. Meanwhile nodes ask twice a second whether there is a cluster.
const STAGGER_MS: u64 = 1_500;
/// How often the log says what the node is waiting for; the first time after this interval.
const LOG_MS: u64 = 5_000;

/// The nodes that have answered at the addresses of `--join`, by position.
#[derive(Debug, Default)]
pub(crate) struct Seeds(Mutex<BTreeMap<u16, NodeId>>);

impl Seeds {
    pub(crate) fn note(&self, place: u16, node: NodeId) {
        lock(&self.0).insert(place, node);
    }

    /// Whether `own` is the first of these `count` nodes, or not among them.
    fn is_founder(&self, own: NodeId, count: usize) -> bool {
        let nodes = lock(&self.0);
        let is_unnamed = nodes.len() == count && nodes.values().all(|&node| node != own);
        nodes.get(&0) == Some(&own) || is_unnamed
    }

    fn has(&self, node: NodeId) -> bool {
        lock(&self.0).values().any(|&named| named == node)
    }
}

/// The state of a node without a cluster.
#[derive(Debug)]
pub(crate) struct Founding {
    own: NodeId,
    /// The number of addresses in `--join`.
    named: usize,
    expect: Option<u16>,
    /// When enough nodes were present.
    complete_since: Option<Time>,
    log_at: Time,
}

impl Founding {
    pub(crate) fn new(own: NodeId, named: usize, expect: Option<u16>, now: Time) -> Self {
        Self {
            own,
            named,
            expect,
            complete_since: None,
            log_at: now.plus_ms(LOG_MS),
        }
    }

    /// Whether to found the cluster now. `met` are the other nodes that are present and have no cluster
    /// either.
    pub(crate) fn is_due(&mut self, seeds: &Seeds, met: &[NodeId], now: Time) -> bool {
        let is_complete = self
            .expect
            .is_some_and(|expect| met.len() + 1 >= expect.into());
        if !is_complete || !seeds.is_founder(self.own, self.named) {
            self.complete_since = None;
            return false;
        }
        let since = *self.complete_since.get_or_insert(now);
        let before = met.iter().filter(|&&node| node < self.own).count() as u64;
        // If lists name all nodes, either one node is first in all of them, or each in its own. Then the node
        // with the first turn founds, and the others need no turns of their own.
        let names_all = met.iter().chain([&self.own]).all(|&node| seeds.has(node));
        let wait_ms_max = if names_all {
            STAGGER_MS * 3 / 2
        } else {
            u64::MAX
        };
        now >= since.plus_ms(wait_ms_max.min(before * STAGGER_MS))
    }

    /// The message to log now, if there is one.
    pub(crate) fn waits_for(&mut self, met: usize, now: Time) -> Option<String> {
        if now < self.log_at {
            return None;
        }
        self.log_at = now.plus_ms(LOG_MS);
        let here = met + 1;
        Some(match self.expect {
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
        })
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::{NodeId, Time};

    use super::{Founding, STAGGER_MS, Seeds};

    const NOW: Time = Time(1_000);

    /// Whether node 5 founds the cluster, with these seeds in `--join`.
    fn founds(seeds: &[Option<u64>], met: &[u64], at: Time) -> bool {
        let known = Seeds::default();
        for (place, node) in (0..).zip(seeds) {
            if let Some(node) = node {
                known.note(place, NodeId(*node));
            }
        }
        let met: Vec<NodeId> = met.iter().map(|&node| NodeId(node)).collect();
        let mut founding = Founding::new(NodeId(5), seeds.len(), Some(3), NOW);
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
    }

    #[test]
    fn the_first_of_a_complete_list_does_not_wait_for_each() {
        let (all, met) = ([5, 1, 2, 3, 4].map(Some), [1, 2, 3, 4]);
        assert!(!founds(&all, &met, NOW.plus_ms(STAGGER_MS)));
        assert!(founds(&all, &met, NOW.plus_ms(2 * STAGGER_MS)));
        assert!(!founds(&all[1..], &met, NOW.plus_ms(2 * STAGGER_MS)));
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
