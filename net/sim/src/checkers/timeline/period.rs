//! The time from a fault until all faults are over and the cluster has settled.

use std::ops::Range as Span;

use fulmar_cluster::Range;
use fulmar_cluster::RangeSet;

use super::Access;
use crate::kernel::MS;
use crate::plan::FaultKind;

/// After this time the members know of a failover.
const INFORMED_US: u64 = 400 * MS;

/// Sets of machines are bits.
pub(super) struct Period {
    /// It ends at `u64::MAX` until it is over.
    pub(super) span: Span<u64>,
    pub(super) faults: Vec<FaultKind>,
    /// The machines that its faults may have cut off from some other; all, if the rest may have had no quorum.
    pub(super) struck: u16,
    /// Those of them that may have fallen silent.
    pub(super) silenced: u16,
    /// The machines that have joined or left.
    pub(super) changed: u16,
    /// The machines whose nodes were removed, tried to join a removed one, or were in a branch.
    pub(super) outsiders: u16,
    /// The ranges whose primary was replaced without a hand-over. Only they may lose writes.
    pub(super) failed_over: RangeSet,
    /// When a range was last failed over.
    pub(super) failed_over_at: u64,
    /// It began with enough nodes and replicas to lose one of them.
    pub(super) has_reserve: bool,
}

impl Period {
    pub(super) fn new(now: u64, has_reserve: bool) -> Self {
        Self {
            span: now..u64::MAX,
            faults: Vec::new(),
            struck: 0,
            silenced: 0,
            changed: 0,
            outsiders: 0,
            failed_over: RangeSet::EMPTY,
            failed_over_at: now,
            has_reserve,
        }
    }

    pub(super) fn add(&mut self, fault: FaultKind, members: u16) {
        self.faults.push(fault);
        match fault {
            FaultKind::Join { node, .. } | FaultKind::Drain { node, .. } => {
                self.changed |= 1 << node;
            }
            FaultKind::Kill { node, .. }
            | FaultKind::Stall { node }
            | FaultKind::Delay { node, .. } => self.silenced |= 1 << node,
            FaultKind::Cut { from, to, .. } => self.silenced |= 1 << from | 1 << to,
            FaultKind::Partition { nodes, .. } => self.silenced |= nodes,
            FaultKind::Blackout | FaultKind::Adopt { .. } => self.silenced = u16::MAX,
            FaultKind::Reset { one, other } => self.struck |= 1 << one | 1 << other,
            // Any decision may wait for that disk.
            FaultKind::StopAll { .. } | FaultKind::SlowDisk { .. } => self.struck = u16::MAX,
            FaultKind::ClockJump { .. }
            | FaultKind::CoreStall { .. }
            | FaultKind::FailOver { .. }
            | FaultKind::Layout(_)
            | FaultKind::PauseMoves => {}
        }
        self.check_quorum(members);
    }

    pub(super) fn fail_over(&mut self, ranges: Vec<Range>, now: u64) {
        for range in ranges {
            self.failed_over.insert(range);
            self.failed_over_at = now;
        }
    }

    /// Whether its only fault is one cut, so that either end has a quorum with the other `members`.
    pub(super) fn is_one_cut(&self, members: u16) -> bool {
        matches!(self.faults[..], [FaultKind::Cut { .. }]) && members.count_ones() >= 3
    }

    pub(super) fn check_quorum(&mut self, members: u16) {
        if self.silenced != 0
            && !self.is_one_cut(members)
            && 2 * (self.silenced & members).count_ones() >= members.count_ones()
        {
            self.silenced = u16::MAX;
        }
        self.struck |= self.silenced;
    }

    pub(super) fn overlaps(&self, span: &Span<u64>) -> bool {
        self.span.start <= span.end && span.start <= self.span.end
    }

    /// Whether all nodes were stopped with snapshots, which may lose nothing.
    pub(super) fn is_planned_stop(&self) -> bool {
        matches!(self.faults[..], [FaultKind::StopAll { .. }, ..])
    }

    /// Whether a complete replica of each range has survived it, with a quorum.
    pub(super) fn keeps_replicas(&self) -> bool {
        let strikes_one = |fault: FaultKind| match fault {
            FaultKind::Partition { nodes, .. } => nodes.count_ones() == 1,
            FaultKind::Blackout | FaultKind::Adopt { .. } => false,
            _ => true,
        };
        let is_harmful = |fault: &FaultKind| {
            !matches!(
                fault,
                FaultKind::CoreStall { .. } | FaultKind::ClockJump { .. }
            )
        };
        let harmful: Vec<_> = self.faults.iter().copied().filter(is_harmful).collect();
        self.has_reserve
            && match harmful[..] {
                [fault] => strikes_one(fault),
                [
                    FaultKind::Cut {
                        from,
                        is_tcp_only: true,
                        ..
                    },
                    FaultKind::Kill { node, .. },
                ] => from == node,
                _ => false,
            }
    }

    /// Whether a write came after all failovers, and neither it nor the read went through a node that was left out.
    pub(super) fn is_over_for(&self, write: &Access, read: &Access) -> bool {
        // After a stall, a node asks the others before it executes anything.
        let asks_first = self.has_reserve && matches!(self.faults[..], [FaultKind::Stall { .. }]);
        let is_inside = |access: &Access| asks_first || self.outsiders >> access.machine & 1 == 0;
        write.span.start > self.failed_over_at.saturating_add(INFORMED_US)
            && is_inside(write)
            && (is_inside(read) || !self.overlaps(&read.span))
    }

    /// Whether a node that was replaced may have gone on serving.
    pub(super) fn has_two_sides(&self) -> bool {
        !(self.faults.iter()).all(|fault| {
            matches!(
                fault,
                FaultKind::Kill { .. }
                    | FaultKind::Stall { .. }
                    | FaultKind::CoreStall { .. }
                    | FaultKind::Cut {
                        is_tcp_only: true,
                        ..
                    }
            )
        })
    }
}
