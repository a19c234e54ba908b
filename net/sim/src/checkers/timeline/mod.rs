//! What has happened when, and to which machines, ranges and keys. The world writes it, and excuses rest on it.

mod period;
mod questions;
mod spans;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range as Span;
use std::sync::Arc;

use fulmar_cluster::{NodeId, Range, Topology};
use fulmar_engine::probe::{Evicted, Loss};
use fulmar_node::status::ClusterView;

use self::period::Period;
use self::spans::Spans;
use super::{Tally, Verdict, require};
use crate::kernel::{MACHINES_MAX, MS};
use crate::plan::{DRAIN_MS_MAX, FaultKind, Setup};

/// A period ends when the cluster has been settled for this long. Links may pause for a second after a fault.
const SETTLED_US: u64 = 1_200 * MS;

/// The record of a run.
pub(crate) struct Timeline {
    pub(super) setup: Setup,
    periods: Vec<Period>,
    faults_count: usize,
    /// The machines whose nodes are leaving, as bits.
    draining: u16,
    settled_since: Option<u64>,
    /// The newest decided topology that any node has had.
    decided: Option<Arc<Topology>>,
    /// All topologies, and when each was first seen.
    topologies: Vec<(u64, Arc<Topology>)>,
    /// The id of each machine's node.
    pub(crate) names: [Option<NodeId>; MACHINES_MAX],
    /// The machines at which a client has redirected its broadcasts to another connection.
    pub(crate) redirects_broadcasts: [bool; MACHINES_MAX],
    /// When each machine's node was last killed, or was stopping.
    pub(crate) stopped_at: [Option<u64>; MACHINES_MAX],
    /// When each node last went from one primary to several, which ends the connections to its replica port.
    pub(crate) spread_at: [Option<u64>; MACHINES_MAX],
    /// When it was last asked to leave.
    pub(crate) drained_at: [Option<u64>; MACHINES_MAX],
    /// Whether it is leaving its ranges to larger nodes, for which it has itself removed.
    pub(crate) steps_down: [bool; MACHINES_MAX],
    /// Its process did not run; a core of it was busy or did not run; its memory was nearly full.
    pub(crate) stalled: Spans,
    pub(crate) busy: Spans,
    pub(crate) full: Spans,
    /// Its reserve had no page left.
    pub(crate) without_reserve: Spans,
    /// For each receiving machine: it sent there as fast as their connection allows.
    pub(crate) saturated: BTreeMap<usize, Spans>,
    /// It ran a long script.
    pub(crate) scripting: Spans,
    /// When each machine last evicted each key.
    evicted_at: BTreeMap<Vec<u8>, [Option<u64>; MACHINES_MAX]>,
    /// When a key was last dropped for a discarded write.
    invalidated_at: BTreeMap<Vec<u8>, u64>,
    pub(crate) tally: RefCell<Tally>,
}

/// A write or a read: through which node, and between which times.
pub(super) struct Access {
    pub(super) machine: usize,
    pub(super) span: Span<u64>,
}

impl Timeline {
    /// The first period is that in which the cluster forms.
    pub(super) fn new(setup: &Setup) -> Self {
        Self {
            setup: setup.clone(),
            periods: vec![Period::new(0, false)],
            faults_count: 0,
            draining: 0,
            settled_since: None,
            decided: None,
            topologies: Vec::new(),
            names: [None; MACHINES_MAX],
            redirects_broadcasts: [false; MACHINES_MAX],
            stopped_at: [None; MACHINES_MAX],
            spread_at: [None; MACHINES_MAX],
            drained_at: [None; MACHINES_MAX],
            steps_down: [false; MACHINES_MAX],
            stalled: Spans::default(),
            busy: Spans::default(),
            full: Spans::default(),
            without_reserve: Spans::default(),
            saturated: BTreeMap::new(),
            scripting: Spans::default(),
            evicted_at: BTreeMap::new(),
            invalidated_at: BTreeMap::new(),
            tally: RefCell::default(),
        }
    }

    pub(crate) fn note_fault(&mut self, kind: FaultKind, begins: bool, now: u64) {
        self.settled_since = None;
        if let FaultKind::Drain { node, .. } = kind {
            self.draining = self.draining & !(1 << node) | u16::from(begins) << node;
        }
        if !begins {
            self.faults_count -= 1;
            return;
        }
        self.faults_count += 1;
        if self.is_calm() {
            let may_lack_room = self.setup.is_memory_full && !self.setup.eviction.may_lose(false);
            let has_reserve =
                self.members().count_ones() >= 3 && self.setup.replicas > 0 && !may_lack_room;
            self.periods.push(Period::new(now, has_reserve));
        }
        let members = self.members();
        self.last_period().add(kind, members);
        // A shard may serve by the next topology a moment before its node shows it.
        if let FaultKind::Kill { node, .. } = kind {
            let is_own = |&range: &Range| {
                self.decided
                    .as_ref()
                    .is_none_or(|one| Some(one.copies(range).primary) == self.names[node])
            };
            let ranges = Range::all().filter(is_own).collect();
            self.last_period().fail_over(ranges, now);
        }
    }

    /// Only a full node, a faulty disk, a failover or a transaction that is sent from flash evicts, and only what its policy allows.
    pub(crate) fn note_eviction(&mut self, machine: usize, item: Evicted, now: u64) -> Verdict {
        let has_reason = match item.loss {
            Loss::Value => false,
            Loss::Stub => self.setup.has_faulty_flash(),
            Loss::Record => {
                self.setup.has_faulty_flash()
                    || self.setup.snapshot_ms.is_some() && self.setup.loads_after_crash
            }
            Loss::Copy => true,
            Loss::Invalidated => self
                .periods
                .iter()
                .any(|period| period.failed_over.contains(Range::of(&item.key))),
        };
        let is_allowed = (self.setup.is_memory_full || has_reason)
            && super::shares::may_lose(&item, &self.setup);
        require(is_allowed, || {
            format!("{} was evicted", item.key.escape_ascii())
        })?;
        if item.loss == Loss::Invalidated {
            self.invalidated_at.insert(item.key, now);
            return Ok(());
        }
        // A lost copy is reported by the primary, which is the one node that keeps the key.
        let all = self
            .evicted_at
            .entry(item.key)
            .or_default()
            .iter_mut()
            .enumerate();
        all.filter(|&(other, _)| (other == machine) != (item.loss == Loss::Copy))
            .for_each(|(_, at)| *at = Some(now));
        Ok(())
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
            self.last_period().span.end = now;
        }
    }

    /// The node of a machine has a new view. No node is removed that runs and can be reached, unless it steps down.
    pub(crate) fn note_view(&mut self, machine: usize, view: &ClusterView, now: u64) -> Verdict {
        let topology = view.topology();
        let name = |one: &Topology| (one.cluster(), one.epoch(), one.branch());
        if !self
            .topologies
            .iter()
            .any(|(_, seen)| name(seen) == name(topology))
        {
            self.topologies.push((now, Arc::clone(topology)));
            self.note_topology(topology, now)?;
        }
        if view.status().is_provisional || self.joins_removed_node(view) {
            self.last_period().outsiders |= 1 << machine;
        }
        if self.last_period().failed_over.is_empty()
            || self.last_period().outsiders >> machine & 1 == 1
        {
            return Ok(());
        }
        // A busy node learns of a failover late.
        let (seen_at, _) = self
            .topologies
            .iter()
            .find(|(_, seen)| name(seen) == name(topology))
            .expect("it was added");
        let (seen_at, is_late) = (
            *seen_at,
            self.busy.us(1 << machine, &(*seen_at..now)) > 100 * MS,
        );
        let period = self.last_period();
        period.outsiders |= u16::from(is_late && seen_at <= period.failed_over_at) << machine;
        Ok(())
    }

    /// Whether a node is no member yet, and forwards to one that it does not know to be removed.
    fn joins_removed_node(&self, view: &ClusterView) -> bool {
        let is_absent = |node| self.machine_of(node) & self.members() == 0;
        !self.is_calm()
            && is_absent(view.own())
            && view
                .topology()
                .members()
                .iter()
                .any(|one| is_absent(one.id))
    }

    fn note_topology(&mut self, topology: &Arc<Topology>, now: u64) -> Verdict {
        let before = self.decided.clone().unwrap_or_else(|| Arc::clone(topology));
        let is_branch = topology.branch().is_some();
        if !is_branch && topology.epoch() < before.epoch() {
            return Ok(());
        }
        if !is_branch {
            self.decided = Some(Arc::clone(topology));
        }
        let gone = before
            .members()
            .iter()
            .filter(|one| !topology.is_life_of(one.id, one.incarnation));
        let gone = gone.fold(0, |bits, one| bits | self.machine_of(one.id));
        let is_overdue = |&machine: &usize| {
            self.drained_at[machine].is_some_and(|at| now >= at + DRAIN_MS_MAX * MS)
        };
        let overdue = (0..MACHINES_MAX)
            .filter(is_overdue)
            .fold(0, |bits, machine| bits | 1 << machine);
        let (silenced, changed) = match self.periods.last().filter(|_| !self.is_calm()) {
            Some(period) if period.is_planned_stop() => return Ok(()),
            Some(period) => (period.silenced | overdue & period.changed, period.changed),
            None => (0, 0),
        };
        // That is no failover: the node's writes must reach its successors.
        let stepping_down = (0..MACHINES_MAX)
            .filter(|&machine| self.setup.is_memory_full && self.steps_down[machine])
            .fold(0, |bits, machine| bits | 1 << machine);
        let is_bridged =
            (self.periods.last()).is_some_and(|period| period.is_one_cut(self.members() | gone));
        let unreached = if is_bridged { 0 } else { silenced };
        require(gone & !(unreached | changed | stepping_down) == 0, || {
            format!("the living nodes {gone:#b} were removed")
        })?;
        require(!is_branch || silenced != 0, || {
            "a branch was founded while all nodes could be reached".to_owned()
        })?;
        let is_standby = |node| before.is_standby(node) && before.has_same_start(topology, node);
        let is_adopted = self
            .last_period()
            .faults
            .iter()
            .any(|fault| matches!(fault, FaultKind::Adopt { .. }));
        require(
            !is_branch
                || before.epoch() != topology.epoch()
                || is_adopted
                || !topology.sole_primary().is_some_and(is_standby),
            || "a standby without the keys leads a branch".to_owned(),
        )?;
        let has_failed = |range, primary| {
            self.machine_of(primary) & gone & silenced != 0
                || is_branch && topology.copies(range).primary != primary
        };
        let ranges = before
            .ranges()
            .filter(|&(range, copies)| has_failed(range, copies.primary));
        let (ranges, members): (Vec<_>, _) =
            (ranges.map(|(range, _)| range).collect(), self.members());
        let period = self.last_period();
        period.outsiders |= gone;
        period.struck |= gone & silenced;
        period.has_reserve &= gone & overdue == 0;
        period.check_quorum(members);
        period.fail_over(ranges, now);
        Ok(())
    }

    fn last_period(&mut self) -> &mut Period {
        self.periods.last_mut().expect("there is a first")
    }

    /// A node's machine, as a bit.
    fn machine_of(&self, node: NodeId) -> u16 {
        (self.names.iter().position(|&name| name == Some(node))).map_or(0, |machine| 1 << machine)
    }

    fn members(&self) -> u16 {
        let members = self.decided.iter().flat_map(|one| one.members());
        members.fold(0, |bits, one| bits | self.machine_of(one.id))
    }

    /// Whether no period is open.
    pub(crate) fn is_calm(&self) -> bool {
        self.periods
            .last()
            .is_none_or(|period| period.span.end < u64::MAX)
    }
}
