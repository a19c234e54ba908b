//! What has gone wrong when, and so which promises hold.
//!
//! A *period* lasts from a fault until all faults are over and the cluster has settled. A range is *failed over* in a
//! period if a topology shows that its primary was replaced without a hand-over. Only then may writes be lost.

use std::ops::Range as Span;
use std::sync::Arc;

use fulmar_cluster::{NodeId, Range, RangeSet, Topology};
use fulmar_engine::Eviction;
use fulmar_node::admin::ClusterView;

use crate::clients::Workload;
use crate::kernel::{MACHINES_MAX, MS};
use crate::plan::{FaultKind, Plan};

/// Without faults, a write is on its replicas after this time.
const REPLICATED_US: u64 = 1_000 * MS;
/// After this time the members know of a failover.
const INFORMED_US: u64 = 400 * MS;
/// A period ends when the cluster has been settled for this long. Links may pause for a second after a fault.
const SETTLED_US: u64 = 1_200 * MS;

/// The periods of a run.
pub(crate) struct Timeline {
    periods: Vec<Period>,
    faults_count: usize,
    settled_since: Option<u64>,
    /// The newest decided topology that any node has had, and the last one that was looked at.
    decided: Option<Arc<Topology>>,
    seen: Vec<Arc<Topology>>,
    /// The id of each machine's node.
    names: [Option<NodeId>; MACHINES_MAX],
    stalls: Vec<(usize, Span<u64>)>,
    /// When each machine's node was last killed, or was stopping.
    stopped_at: [Option<u64>; MACHINES_MAX],
    pub(super) has_long_scripts: bool,
    pub(super) is_memory_full: bool,
    pub(super) may_evict: bool,
}

/// A write or a read: through which node, and between which times.
pub(super) struct Access {
    pub(super) machine: usize,
    pub(super) span: Span<u64>,
}

struct Period {
    /// It ends at `u64::MAX` until it is over.
    span: Span<u64>,
    faults: Vec<FaultKind>,
    failed_over: RangeSet,
    /// When a range was last failed over.
    failed_over_at: u64,
    /// The machines whose nodes were removed, tried to join a removed one, or were in a branch, as bits.
    outsiders: u16,
    /// It began with enough nodes and replicas to lose one of them.
    has_reserve: bool,
}

impl Period {
    fn overlaps(&self, span: &Span<u64>) -> bool {
        self.span.start <= span.end && span.start <= self.span.end
    }

    fn is_harmful(&self) -> bool {
        !self.faults.iter().all(|fault| fault.is_harmless())
    }

    /// Whether all nodes were stopped with snapshots, which may lose nothing.
    fn is_planned_stop(&self) -> bool {
        matches!(self.faults[..], [FaultKind::StopAll { .. }, ..])
    }

    /// Whether a complete replica of each range has survived it, with a quorum.
    fn keeps_replicas(&self) -> bool {
        let strikes_one = |fault: FaultKind| match fault {
            FaultKind::Partition { nodes, .. } => nodes.count_ones() == 1,
            FaultKind::Blackout => false,
            _ => true,
        };
        self.has_reserve && matches!(self.faults[..], [fault] if strikes_one(fault))
    }

    /// Whether a write came after all failovers, and neither it nor the read went through a node that was left out.
    fn is_over_for(&self, write: &Access, read: &Access) -> bool {
        let is_inside = |access: &Access| self.outsiders >> access.machine & 1 == 0;
        write.span.start > self.failed_over_at.saturating_add(INFORMED_US)
            && is_inside(write)
            && (is_inside(read) || !self.overlaps(&read.span))
    }

    /// Whether a node that was replaced may have gone on serving.
    fn has_two_sides(&self) -> bool {
        !self
            .faults
            .iter()
            .all(|fault| matches!(fault, FaultKind::Kill { .. } | FaultKind::Stall { .. }))
    }
}

impl Timeline {
    /// The first period is that in which the cluster forms.
    pub(super) fn new(plan: &Plan) -> Self {
        let has = |workload| (plan.clients.iter()).any(|client| client.workload == workload);
        let mut timeline = Self {
            periods: Vec::new(),
            faults_count: 0,
            settled_since: None,
            decided: None,
            seen: Vec::new(),
            names: [None; MACHINES_MAX],
            stalls: Vec::new(),
            stopped_at: [None; MACHINES_MAX],
            has_long_scripts: has(Workload::LongScripts),
            is_memory_full: plan.setup.full_memory.is_some(),
            may_evict: plan
                .setup
                .full_memory
                // As in memcached, a store that finds no memory removes the old value.
                .is_some_and(|policy| policy != Eviction::Never || has(Workload::KeysByMemcached)),
        };
        timeline.current_period(0);
        timeline
    }

    // --- what happens ---

    pub(crate) fn note_fault(&mut self, kind: FaultKind, begins: bool, now: u64) {
        self.settled_since = None;
        if !begins {
            self.faults_count -= 1;
            return;
        }
        self.faults_count += 1;
        let is_alone = self.decided.is_none() && matches!(kind, FaultKind::Kill { .. });
        let period = self.current_period(now);
        period.faults.push(kind);
        if is_alone {
            (period.failed_over, period.failed_over_at) = (RangeSet::ALL, u64::MAX);
        }
    }

    pub(crate) fn note_stall(&mut self, machine: usize, span: Span<u64>) {
        self.stalls.push((machine, span));
    }

    pub(crate) fn note_stop(&mut self, machine: usize, now: u64) {
        self.stopped_at[machine] = Some(now);
    }

    /// A node has stopped without handing over all that it had. Without a harmful fault that excuses nothing.
    pub(crate) fn note_failed_drain(&mut self, now: u64) {
        let period = self.current_period(now);
        if period.is_harmful() && !period.is_planned_stop() {
            (period.failed_over, period.failed_over_at) = (RangeSet::ALL, u64::MAX);
        }
    }

    pub(crate) fn note_state(&mut self, is_settled: bool, now: u64) {
        self.settled_since =
            (is_settled && self.faults_count == 0).then(|| self.settled_since.unwrap_or(now));
        let is_first = self.periods.len() == 1;
        if self
            .settled_since
            .is_some_and(|since| is_first || now >= since + SETTLED_US)
        {
            tracing::warn!("the cluster has settled");
            self.current_period(now).span.end = now;
        }
    }

    /// The node of a machine has this view.
    pub(crate) fn note_view(&mut self, machine: usize, view: &ClusterView, now: u64) {
        self.note_topology(view.topology(), now);
        self.names[machine] = Some(view.own());
        let is_outside = view.status().is_provisional || self.joins_removed_node(view);
        if let (Some(period), true) = (self.periods.last_mut(), is_outside) {
            period.outsiders |= 1 << machine;
        }
    }

    /// Whether a node is no member yet, and forwards to one that it does not know to be removed.
    fn joins_removed_node(&self, view: &ClusterView) -> bool {
        let is_absent = |node| {
            self.decided
                .as_ref()
                .is_some_and(|one| one.member(node).is_none())
        };
        !self.is_calm()
            && is_absent(view.own())
            && view
                .topology()
                .members()
                .iter()
                .any(|one| is_absent(one.id))
    }

    fn note_topology(&mut self, topology: &Arc<Topology>, now: u64) {
        if self.seen.iter().any(|seen| Arc::ptr_eq(seen, topology)) {
            return;
        }
        if self.seen.len() > 2 * MACHINES_MAX {
            self.seen.remove(0);
        }
        self.seen.push(Arc::clone(topology));
        let before = self.decided.clone().unwrap_or_else(|| Arc::clone(topology));
        let is_branch = topology.branch().is_some();
        if !is_branch && topology.epoch() < before.epoch() {
            return;
        }
        if !is_branch {
            self.decided = Some(Arc::clone(topology));
        }
        let is_gone = |node: NodeId| {
            before
                .member(node)
                .is_none_or(|one| !topology.is_life_of(node, one.incarnation))
        };
        let period = self.periods.last_mut().filter(|period| {
            period.span.end > now && period.is_harmful() && !period.is_planned_stop()
        });
        if let Some(period) = period {
            for (machine, name) in self.names.iter().enumerate() {
                period.outsiders |= u16::from(name.is_some_and(is_gone)) << machine;
            }
            for (range, copies) in before.ranges() {
                if is_gone(copies.primary)
                    || is_branch && topology.copies(range).primary != copies.primary
                {
                    period.failed_over.insert(range);
                    period.failed_over_at = period.failed_over_at.max(now);
                }
            }
        }
    }

    fn current_period(&mut self, now: u64) -> &mut Period {
        if self.is_calm() {
            let has_reserve =
                |one: &Arc<Topology>| one.members().len() >= 3 && one.replicas_wanted() > 0;
            self.periods.push(Period {
                span: now..u64::MAX,
                faults: Vec::new(),
                failed_over: RangeSet::EMPTY,
                failed_over_at: now,
                outsiders: 0,
                has_reserve: self.decided.as_ref().is_some_and(has_reserve) && !self.is_memory_full,
            });
        }
        self.periods.last_mut().expect("one was added")
    }

    // --- what follows from it ---

    /// Whether no period is open.
    pub(crate) fn is_calm(&self) -> bool {
        self.periods
            .last()
            .is_none_or(|period| period.span.end < u64::MAX)
    }

    /// Whether there was no fault and no change then.
    pub(super) fn was_calm(&self, span: Span<u64>) -> bool {
        !self.periods.iter().any(|period| period.overlaps(&span))
    }

    /// Whether all nodes were being stopped then.
    pub(super) fn was_stopping(&self, span: Span<u64>) -> bool {
        (self.periods.iter()).any(|period| period.overlaps(&span) && period.is_planned_stop())
    }

    /// Whether there were at most joins and drains then.
    pub(super) fn was_harmless(&self, span: Span<u64>) -> bool {
        !self
            .periods
            .iter()
            .any(|period| period.overlaps(&span) && period.is_harmful())
    }

    /// Whether no write to any key since then may have been lost or evicted.
    pub(crate) fn keeps_all_since(&self, since: u64) -> bool {
        let loses = |period: &Period| period.span.end >= since && !period.failed_over.is_empty();
        !self.may_evict && !self.periods.iter().any(loses)
    }

    /// Whether keys may be back that were deleted since then on all their replicas. One kill or stall does not excuse that.
    pub(crate) fn may_bring_back(&self, since: u64) -> bool {
        let is_hard = |period: &Period| !period.keeps_replicas() || period.has_two_sides();
        (self.periods.iter()).any(|period| {
            period.span.end >= since && !period.failed_over.is_empty() && is_hard(period)
        })
    }

    fn failovers(&self, range: Range) -> impl Iterator<Item = &Period> {
        self.periods
            .iter()
            .filter(move |period| period.failed_over.contains(range))
    }

    /// Whether a read may miss a write. `is_confirmed`: WAIT has said that all replicas have it.
    pub(super) fn may_lose(
        &self,
        range: Range,
        write: &Access,
        is_confirmed: bool,
        read: &Access,
    ) -> bool {
        let unreplicated = write.span.start..write.span.end + REPLICATED_US;
        self.failovers(range).any(|period| {
            let is_safe = is_confirmed
                && period.keeps_replicas()
                && !(period.has_two_sides() && period.overlaps(&read.span));
            period.overlaps(&unreplicated) && !is_safe && !period.is_over_for(write, read)
        })
    }

    /// Whether a read may find nothing of a key, although a write was on all its replicas.
    pub(super) fn may_be_empty(&self, range: Range, write: &Access, read: &Access) -> bool {
        let empties = |period: &Period| match period.keeps_replicas() {
            _ if period.is_over_for(write, read) => false,
            true => period.has_two_sides() && period.overlaps(&read.span),
            false => period.span.end >= write.span.start,
        };
        self.may_evict || self.failovers(range).any(empties)
    }

    /// How long a node did not run within `span`.
    pub(super) fn stalled_us(&self, machine: usize, span: Span<u64>) -> u64 {
        let own = self.stalls.iter().filter(|(other, _)| *other == machine);
        own.map(|(_, stall)| {
            stall
                .end
                .min(span.end)
                .saturating_sub(stall.start.max(span.start))
        })
        .sum()
    }

    /// Whether a machine's node was killed or was stopping after `since`.
    pub(super) fn has_stopped(&self, machine: usize, since: u64) -> bool {
        self.stopped_at[machine].is_some_and(|at| at >= since)
    }
}
