//! Reads a long value at its primary in a cluster of Fulmar.
//!
//! A primary sends it in steps. Any other node would hold the whole reply, and evict keys for it or refuse.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use fulmar_cluster::Slot;
use redis::Value;

use super::PATIENCE;
use super::pipeline::{Dumped, Pipeline, error_in};
use super::sources::owner_of;
use crate::node::Node;

/// The map is read again after this long. A former primary only forwards the read.
const MAP_AGE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Owners {
    /// Ranges of slots with the addresses of their primaries.
    map: Vec<(i64, i64, String)>,
    read_at: Option<Instant>,
    /// These are not tried again, since each attempt may take seconds.
    unreachable: HashSet<String>,
}

impl Owners {
    /// `None` if the primary is unknown to `first`, is unreachable from here, or refuses.
    pub(super) fn dump(&mut self, first: &mut Node, database: u64, key: &[u8]) -> Option<Dumped> {
        if self.read_at.is_none_or(|at| at.elapsed() > MAP_AGE_MAX) {
            self.map = self.read_map(first).unwrap_or_default();
            self.read_at = Some(Instant::now());
        }
        let slot = i64::from(Slot::of(key).number());
        let (.., address) = (self.map.iter())
            .find(|one| (one.0..=one.1).contains(&slot))?
            .clone();
        let mut owner = Pipeline::to_source(self.connect(first, &address)?).ok()?;
        owner.select(database).ok().filter(|&has_it| has_it)?;
        let dumped = owner.dump_here(key).ok();
        dumped.filter(|(replies, _)| replies.iter().all(|one| error_in(one).is_none()))
    }

    /// In the layout `whole`, a RESP port has no map.
    fn read_map(&mut self, first: &mut Node) -> Option<Vec<(i64, i64, String)>> {
        if let Some(primary) = first.sole_primary().ok()? {
            return Some(vec![(0, i64::MAX, primary)]);
        }
        first.members().ok()?.iter().find_map(|address| {
            let ranges: Vec<Vec<Value>> = self
                .connect(first, address)?
                .query(&["CLUSTER", "SLOTS"], PATIENCE)
                .ok()?;
            ranges
                .iter()
                .map(|range| owner_of(range, address))
                .collect()
        })
    }

    fn connect(&mut self, first: &Node, address: &str) -> Option<Node> {
        if self.unreachable.contains(address) {
            return None;
        }
        let node = first.another(address).ok();
        self.unreachable
            .extend(node.is_none().then(|| address.to_owned()));
        node
    }
}
