//! One server with many cores, all of them busy for a short while.

use fastrand::Rng;
use fulmar_cluster::Layout;
use fulmar_engine::Eviction;
use fulmar_node::Dispatch;

use super::{Client, Plan, Setup, pick};
use crate::clients::Workload;

pub(crate) const CROWD_PER_CORE: u16 = 16;
const DURATION_MS: u64 = 20;

impl Plan {
    /// Nine GETs or SETs for each MGET of 20 keys: the measure of how a server grows with its cores.
    pub fn crowded(seed: u64, cores: u16) -> Self {
        Self::of_crowd(cores, true, &[], &mut Rng::with_seed(seed))
    }

    pub(super) fn any_crowd(rng: &mut Rng) -> Self {
        let others =
            [Workload::ManyShards, Workload::Groups, Workload::Groups].repeat(rng.usize(1..4));
        Self::of_crowd(
            pick(rng, &[2, 3, 8, 8, 16, 32, 64]),
            rng.bool(),
            &others,
            rng,
        )
    }

    fn of_crowd(cores: u16, has_mgets: bool, others: &[Workload], rng: &mut Rng) -> Self {
        let crowd = std::iter::repeat_n(
            (Workload::Crowd { has_mgets }, 0),
            (CROWD_PER_CORE * cores).into(),
        );
        let all = crowd.chain(others.iter().map(|&workload| (workload, 2)));
        Self {
            clients: all
                .map(|(workload, pause_ms)| Client {
                    workload,
                    seed: rng.u64(..),
                    pause_ms,
                })
                .collect(),
            seed: rng.u64(..),
            setup: Setup {
                cores: vec![cores],
                is_cluster: false,
                is_crowded: true,
                times_holds: true,
                voter: None,
                layout: Layout::Spread,
                changes_layout: false,
                dispatch: Dispatch::Borrow,
                eviction: Eviction::Lru,
                is_memory_full: false,
                has_core_ports: false,
                has_key_events: false,
                is_upgraded: false,
                is_unruly: false,
                snapshot_ms: None,
                ..Setup::new(rng)
            },
            faults: Vec::new(),
            duration_ms: DURATION_MS,
            bug: None,
        }
    }
}
