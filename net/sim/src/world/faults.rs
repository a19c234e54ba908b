//! Begins and ends the faults of a plan.

use super::process::snapshot_config;
use super::{REFERENCE, World};
use crate::clients::{Order, Workload};
use crate::kernel::{CLIENTS, Due, MS};
use crate::plan::{Fault, FaultKind};

impl World<'_> {
    pub(super) fn schedule_faults(&mut self) {
        let mut state = self.scene.kernel.lock();
        for (index, fault) in self.plan.faults.iter().enumerate() {
            state.after(fault.at_ms * MS, Due::Fault(index, true));
            state.after(fault.end_ms() * MS, Due::Fault(index, false));
        }
        let stops = |fault: &Fault| matches!(fault.kind, FaultKind::StopAll { .. });
        let may_fill_disk = !self.plan.faults.iter().any(stops);
        (state.machines.iter_mut()).for_each(|machine| machine.may_fill_disk = may_fill_disk);
        self.faults_left = self.plan.faults.len();
    }

    pub(super) fn change_fault(&mut self, index: usize, begins: bool) {
        let Fault { kind, for_ms, .. } = self.plan.faults[index];
        let kernel = self.scene.kernel.clone();
        if let (FaultKind::Drain { node, .. }, false) = (kind, begins)
            && self.processes[node]
                .as_ref()
                .is_some_and(|one| one.is_draining)
        {
            return kernel.lock().after(100 * MS, Due::Fault(index, false));
        }
        if let (FaultKind::StopAll { node, .. }, false) = (kind, begins)
            && self.processes[node].is_some()
        {
            return kernel.lock().after(100 * MS, Due::Fault(index, false));
        }
        tracing::warn!("{} {kind:?}", if begins { "begins" } else { "ends" });
        self.scene
            .checkers()
            .timeline
            .note_fault(kind, begins, kernel.now());
        self.faults_left -= usize::from(!begins);
        match (kind, begins) {
            (FaultKind::Join { node, cores }, true) => {
                self.cores[node] = cores;
                self.start(node);
            }
            (FaultKind::StopAll { node: 0, .. }, true) => self.stop_all(),
            (
                FaultKind::StopAll {
                    node,
                    cores,
                    is_damaged,
                },
                false,
            ) => {
                if is_damaged {
                    self.damage_snapshot(node);
                }
                self.cores[node] = cores;
                self.start(node);
            }
            (FaultKind::Drain { node, .. }, true) => self.drain(node),
            (
                FaultKind::Drain {
                    node,
                    returns: true,
                }
                | FaultKind::Kill { node, .. },
                false,
            ) => self.start(node),
            (
                FaultKind::Kill {
                    node,
                    loses_power,
                    changes_address,
                },
                true,
            ) => {
                self.kill(node, !loses_power);
                if loses_power && kernel.lock().rng.bool() {
                    self.damage_snapshot(node);
                }
                if changes_address {
                    kernel.lock().machines[node].change_address();
                }
            }
            (FaultKind::Stall { node }, true) => self.stall(node, None, for_ms),
            (FaultKind::CoreStall { node, core }, true) => self.stall(node, Some(core), for_ms),
            (FaultKind::Adopt { node }, true) => (0..REFERENCE)
                .filter(|&other| other != node)
                .for_each(|other| self.kill(other, false)),
            (FaultKind::Adopt { node }, false) => self.order(Order::Adopt(node)),
            (FaultKind::FailOver { node }, true) => self.order(Order::FailOver(node)),
            (FaultKind::Layout(layout), true) => self.order(Order::Layout(layout)),
            (FaultKind::PauseMoves, true) => self.order(Order::CancelMoves),
            (FaultKind::PauseMoves, false) => self.order(Order::ResumeMoves),
            _ => self.change_machines(kind, begins),
        }
    }

    pub(super) fn order(&mut self, order: Order) {
        let seed = self.scene.kernel.lock().rng.u64(..);
        self.spawn(Workload::Operator(order), seed, 0);
    }

    fn damage_snapshot(&self, node: usize) {
        self.scene.checkers().losses.is_snapshot_damaged = true;
        self.scene
            .kernel
            .lock()
            .damage(node, &snapshot_config(&self.plan.setup, 0).file());
    }

    fn stall(&mut self, node: usize, core: Option<usize>, ms: u64) {
        let (now, timeline) = (self.scene.kernel.now(), &mut self.scene.checkers().timeline);
        if let Some(process) = &mut self.processes[node] {
            process.stall(core, now + ms * MS);
            let spans = if core.is_some() {
                &mut timeline.busy
            } else {
                &mut timeline.stalled
            };
            spans.add(node, now..now + ms * MS);
        }
    }

    fn change_machines(&self, kind: FaultKind, begins: bool) {
        let state = &mut *self.scene.kernel.lock();
        let change = |count: &mut u8| *count = if begins { *count + 1 } else { *count - 1 };
        let us = |ms: u64| if begins { ms * MS } else { 0 };
        match kind {
            FaultKind::Partition { nodes, is_one_way } => {
                let (inside, outside): (Vec<usize>, _) =
                    (0..CLIENTS).partition(|node| nodes >> node & 1 == 1);
                for (&from, &to) in inside
                    .iter()
                    .flat_map(|from| outside.iter().map(move |to| (from, to)))
                {
                    change(&mut state.cuts[from][to]);
                    if !is_one_way {
                        change(&mut state.cuts[to][from]);
                    }
                }
            }
            FaultKind::Cut {
                from,
                to,
                is_one_way,
                is_tcp_only,
                delivers_late,
            } => {
                if delivers_late {
                    change(&mut state.queues[from][to]);
                    change(&mut state.queues[to][from]);
                }
                let cuts = if is_tcp_only {
                    &mut state.tcp_cuts
                } else {
                    &mut state.cuts
                };
                change(&mut cuts[from][to]);
                if !is_one_way {
                    change(&mut cuts[to][from]);
                }
            }
            FaultKind::Blackout => state.cuts[..CLIENTS]
                .iter_mut()
                .flat_map(|row| &mut row[..CLIENTS])
                .for_each(change),
            FaultKind::Reset { one, other } => state.reset_between(one, other),
            FaultKind::Delay { node, ms } => state.machines[node].delay_us = us(ms),
            FaultKind::SlowDisk { node, ms } => state.machines[node].disk_delay_us = us(ms),
            FaultKind::ClockJump { node, ms } => {
                state.machines[node].unix_ms += if begins { ms } else { -ms }
            }
            _ => {}
        }
    }

    /// By an operator's command, or by a signal to each. Then the first may leave before the last is asked, so that
    /// some ranges have only one snapshot, and a replica that stands in for a late node may lack its last writes.
    fn stop_all(&mut self) {
        let needs_replicas = |fault: &Fault| match fault.kind {
            FaultKind::StopAll { is_damaged, .. } => is_damaged || fault.for_ms >= 9_000,
            _ => false,
        };
        if self.plan.faults.iter().any(needs_replicas) || self.scene.kernel.lock().rng.bool() {
            return self.order(Order::StopAll);
        }
        (self.processes.iter().flatten()).for_each(|process| process.node.leave());
    }
}
