//! The members that are busy, this one included: they are alive, but their replies may be late.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use fulmar_cluster::{NodeId, Time};

use crate::locks::lock;

/// How long an announcement holds. Two in a row may be lost.
const BUSY_MS: u64 = 1_000;

/// The control thread writes it, and each core keeps a copy.
#[derive(Default)]
pub(crate) struct BusyNodes {
    announced_at: Mutex<BTreeMap<NodeId, Time>>,
    version: AtomicU64,
}

impl BusyNodes {
    pub(crate) fn insert(&self, node: NodeId, now: Time) {
        if lock(&self.announced_at).insert(node, now).is_none() {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        lock(&self.announced_at).contains_key(&node)
    }

    pub(crate) fn expire(&self, now: Time) {
        let mut all = lock(&self.announced_at);
        let count = all.len();
        all.retain(|_, at| now.ms_since(*at) < BUSY_MS);
        if all.len() < count {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Updates a copy of this `version`. If nothing has changed, this costs one load.
    #[inline]
    pub(crate) fn refresh(&self, copy: &mut Vec<NodeId>, version: &mut u64) {
        let newest = self.version.load(Ordering::Acquire);
        if std::mem::replace(version, newest) != newest {
            *copy = lock(&self.announced_at).keys().copied().collect();
        }
    }
}
