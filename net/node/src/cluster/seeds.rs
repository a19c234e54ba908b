//! The present addresses of `--join`. Links name one by its place, which it keeps as long as it is listed.

use std::net::SocketAddr;
use std::sync::Mutex;

use fulmar_cluster::{MEMBERS_MAX, NodeId};

use crate::locks::lock;

/// The addresses, by place; `None` is a free place.
#[derive(Debug, Default)]
pub(crate) struct Seeds(Mutex<Vec<Option<Seed>>>);

/// One address of `--join`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seed {
    /// The index of the entry of `--join` that has it.
    pub(crate) entry: usize,
    pub(crate) address: SocketAddr,
    /// The node that has answered there.
    pub(crate) node: Option<NodeId>,
}

impl Seeds {
    /// Replaces the addresses; returns the number of places.
    pub(crate) fn update(&self, mut wanted: Vec<Seed>) -> u16 {
        wanted.truncate(2 * MEMBERS_MAX);
        let mut places = lock(&self.0);
        for place in places.iter_mut() {
            let is_same = |one: &Seed| {
                place.is_some_and(|old| (old.entry, old.address) == (one.entry, one.address))
            };
            let kept = wanted.iter().position(is_same).map(|at| wanted.remove(at));
            *place = kept.map(|seed| Seed {
                node: seed.node.or_else(|| place.as_ref()?.node),
                ..seed
            });
        }
        for seed in wanted {
            match places.iter_mut().find(|place| place.is_none()) {
                Some(place) => *place = Some(seed),
                None => places.push(Some(seed)),
            }
        }
        u16::try_from(places.len()).expect("the addresses are bounded")
    }

    pub(crate) fn address(&self, place: u16) -> Option<SocketAddr> {
        let seed = *lock(&self.0).get(usize::from(place))?;
        Some(seed?.address)
    }

    /// `node` has answered at this place.
    pub(crate) fn note(&self, place: u16, node: NodeId) {
        if let Some(Some(seed)) = lock(&self.0).get_mut(usize::from(place)) {
            seed.node = Some(node);
        }
    }

    pub(crate) fn all(&self) -> Vec<Seed> {
        lock(&self.0).iter().flatten().copied().collect()
    }
}
