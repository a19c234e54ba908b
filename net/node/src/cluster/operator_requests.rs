//! Requests of operators, which any core adds and the control thread handles, and the status that it publishes.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fulmar_cluster::Layout;
use fulmar_cluster::Time;
use fulmar_cluster::coordinator::Counters;
use fulmar_cluster::message::Moves;
use fulmar_cluster::replication::Unsaved;

use crate::locks::lock;

/// The most waiting requests; others are refused.
const REQUESTS_MAX: usize = 64;

/// A request of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdminRequest {
    /// Hand over all ranges, then stop the node.
    Leave,
    /// Make the branch that was founded here a cluster of its own.
    Adopt,
    /// Serve without a quorum, so that there is a branch to adopt.
    Branch,
    /// Change how ranges are moved.
    Rebalance(Moves),
    /// Become the primary of all ranges of which this node has replicas.
    FailOver,
    /// Ask a replica of the sole primary to do so, until it has.
    FailOverTo(fulmar_cluster::NodeId),
    /// Propose another layout.
    Layout(Layout),
}

/// The status that operators see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AdminStatus {
    pub(crate) moves: Moves,
    pub(crate) filling: Option<fulmar_cluster::coordinator::Filling>,
    pub(crate) counters: Counters,
    pub(crate) is_failing_over: bool,
    /// Why this node is not ready, or has no quorum.
    pub(crate) waiting_for: Option<String>,
    /// Nodes that are running, but are no members.
    pub(crate) outsiders: Vec<String>,
    /// Former members that were removed for their silence.
    pub(crate) dead: Vec<String>,
    /// Writes that this node's copies knew they lacked when they were promoted.
    pub(crate) writes_behind: u64,
    /// How often this node took over from a sole primary while it was catching up.
    pub(crate) inexact_failovers: u64,
    /// Confirmed writes that the next primaries had not acknowledged when this node was deposed.
    pub(crate) writes_given_up: u64,
    /// What other nodes took over during a drain without having it.
    pub(crate) given_up: Unsaved,
    /// If a drain began during this node's step-down: how many keys were unmerged before that step-down.
    pub(crate) unmerged_before: Option<u64>,
    /// All members are leaving, so nothing can be handed over.
    pub(crate) is_cluster_stopping: bool,
}

/// The requests and the status.
#[derive(Debug, Default)]
pub(crate) struct Admin {
    requests: Mutex<VecDeque<AdminRequest>>,
    status: Mutex<AdminStatus>,
    is_leaving: AtomicBool,
    is_synced: AtomicBool,
    frozen_until_ms: AtomicU64,
}

impl Admin {
    /// Adds a request; false if too many are waiting.
    pub(crate) fn submit(&self, request: AdminRequest) -> bool {
        let mut requests = lock(&self.requests);
        let has_room = requests.len() < REQUESTS_MAX || request == AdminRequest::Leave;
        if has_room {
            requests.push_back(request);
        }
        if request == AdminRequest::Leave {
            self.is_leaving.store(true, Ordering::Relaxed);
        }
        has_room
    }

    pub(crate) fn take(&self) -> Option<AdminRequest> {
        lock(&self.requests).pop_front()
    }

    /// Whether this node was asked to leave the cluster.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    /// Pauses all writes and changes of the topology until this time.
    pub(crate) fn freeze(&self, until: Time) {
        self.frozen_until_ms.fetch_max(until.0, Ordering::Relaxed);
    }

    pub(crate) fn is_frozen(&self, now: Time) -> bool {
        now.0 < self.frozen_until_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn publish_status(&self, status: AdminStatus) {
        *lock(&self.status) = status;
    }

    pub(crate) fn status(&self) -> AdminStatus {
        lock(&self.status).clone()
    }

    /// Whether all copies that this node should have were complete at some time since its start.
    pub(crate) fn is_synced(&self) -> bool {
        self.is_synced.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_synced(&self) {
        self.is_synced.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::{Admin, AdminRequest, REQUESTS_MAX};

    #[test]
    fn requests_are_taken_in_order_and_bounded() {
        let admin = Admin::default();
        for _ in 0..REQUESTS_MAX {
            assert!(admin.submit(AdminRequest::FailOver));
        }
        assert!(!admin.submit(AdminRequest::Adopt));
        assert!(!admin.is_leaving());
        assert!(admin.submit(AdminRequest::Leave), "a signal is never lost");
        assert!(admin.is_leaving());
        for _ in 0..REQUESTS_MAX {
            assert_eq!(admin.take(), Some(AdminRequest::FailOver));
        }
        assert_eq!(
            (admin.take(), admin.take()),
            (Some(AdminRequest::Leave), None)
        );
    }
}
