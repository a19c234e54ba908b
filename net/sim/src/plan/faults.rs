//! What goes wrong in a run, and what operators do.

use fastrand::Rng;
use fulmar_cluster::Layout;
use fulmar_cluster::coordinator::timing::{LOADING_WAIT_MS, RESTART_WAIT_MS};
use fulmar_node::Minority;

use super::{Setup, pick};
use crate::kernel::CLIENTS;

/// A fault, and its time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) at_ms: u64,
    pub(crate) for_ms: u64,
    pub(crate) kind: FaultKind,
}

/// The kinds of faults. Nodes are named by their machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// A new node joins.
    Join {
        node: usize,
        cores: u16,
    },
    /// SIGTERM, and a new start afterwards unless it leaves for good.
    Drain {
        node: usize,
        returns: bool,
    },
    /// The process ends at once, and is started again afterwards.
    Kill {
        node: usize,
        loses_power: bool,
        changes_address: bool,
    },
    /// An operator stops all nodes at once. This one is started again afterwards, with so many cores.
    StopAll {
        node: usize,
        cores: u16,
        /// Its snapshot is damaged meanwhile.
        is_damaged: bool,
    },
    /// Its cores don't run, but its kernel does.
    Stall {
        node: usize,
    },
    /// One of its cores does not run, which looks like one long command.
    CoreStall {
        node: usize,
        core: usize,
    },
    /// An operator makes it the primary of all ranges that it has.
    FailOver {
        node: usize,
    },
    /// An operator cancels the moves of ranges, and resumes them afterwards.
    PauseMoves,
    /// An operator changes the layout.
    Layout(Layout),
    /// All nodes but this one are lost for good. Afterwards an operator makes its branch a cluster.
    Adopt {
        node: usize,
    },
    /// Nothing passes between the nodes whose bits are set and the others; if `is_one_way`, nothing from them.
    Partition {
        nodes: u16,
        is_one_way: bool,
    },
    /// The same for one pair, perhaps only for TCP.
    Cut {
        from: usize,
        to: usize,
        is_one_way: bool,
        is_tcp_only: bool,
        /// What was sent meanwhile arrives afterwards, even if its sender has given up.
        delivers_late: bool,
    },
    /// No node reaches any other.
    Blackout,
    /// The connections between two nodes are reset.
    Reset {
        one: usize,
        other: usize,
    },
    /// Its packets take longer.
    Delay {
        node: usize,
        ms: u64,
    },
    SlowDisk {
        node: usize,
        ms: u64,
    },
    /// Its wall clock is set, and set back afterwards.
    ClockJump {
        node: usize,
        ms: i64,
    },
}

impl Fault {
    pub(crate) fn end_ms(&self) -> u64 {
        self.at_ms + self.for_ms
    }
}

impl FaultKind {
    pub(crate) fn moves_ranges(self) -> bool {
        !matches!(
            self,
            Self::ClockJump { .. }
                | Self::CoreStall { .. }
                | Self::Reset { .. }
                | Self::SlowDisk { .. }
        )
    }
}

/// The faults of a run: none, an operator's changes, a few faults one after the other, or many at once.
pub(super) fn choose(setup: &Setup, rng: &mut Rng) -> Vec<Fault> {
    let mut chooser = Chooser {
        rng,
        nodes_count: setup.cores.len(),
        faults: Vec::new(),
    };
    match (setup.is_cluster, chooser.rng.u8(..27)) {
        // They would disconnect an operator.
        _ if setup.is_unruly => chooser.add_any(1_200),
        _ if setup.is_upgraded && setup.cores.len() <= 3 && chooser.rng.bool() => {
            chooser.add_rolling_restart();
        }
        _ if setup.snapshot_ms.is_some() && chooser.rng.u8(..4) == 0 => chooser.add_stop(setup),
        (true, 0)
            if setup.minority == Minority::Serve
                && setup.cores.len() > 2
                && setup.voter.is_none() =>
        {
            let kind = FaultKind::Adopt {
                node: chooser.node(),
            };
            chooser.faults.push(Fault {
                at_ms: 1_000,
                for_ms: 2_500,
                kind,
            });
        }
        (false, 6..22) if setup.restores_protected_keys() => chooser.add_crashes(),
        (_, 0) | (false, 1..6) => {}
        (false, _) => chooser.add_for_one_node(500),
        (true, 1..6) => chooser.add_changes(),
        (true, 6..10) if setup.cores.len() > 2 && setup.replicas > 1 => {
            chooser.add_kill_beside_lag();
        }
        (true, 6..9) if setup.cores.len() == 2 => chooser.add_lost_replies(),
        (true, 6..13) => {
            let mut at_ms = 1_200;
            for _ in 0..chooser.rng.u8(1..=2) {
                chooser.add_any(at_ms);
                at_ms = chooser.faults.iter().map(Fault::end_ms).max().unwrap_or(0) + 4_000;
            }
        }
        (true, 13..15) => chooser.add_power_cut(),
        (true, 15) if setup.cores.len() == 3 => chooser.add_slow_detours(),
        (true, 20..24) => chooser.add_staggered_deaths(),
        (true, 24..) if setup.cores.len() > 1 => chooser.add_fault_during_healing(),
        (true, _) => {
            for _ in 0..chooser.rng.u8(2..=6) {
                let at_ms = chooser.rng.u64(300..4_000);
                match chooser.rng.u8(..4) {
                    0 => chooser.add_change(at_ms, true),
                    _ => chooser.add_any(at_ms),
                }
            }
        }
    }
    let ends_all = |one: &Fault| {
        matches!(
            one.kind,
            FaultKind::StopAll { .. } | FaultKind::Adopt { .. }
        )
    };
    if setup.changes_layout && !chooser.faults.iter().any(ends_all) {
        chooser.add_layouts(setup.layout);
    }
    chooser.faults.sort_by_key(|fault| fault.at_ms);
    chooser.faults
}

struct Chooser<'r> {
    rng: &'r mut Rng,
    /// Including those that have joined.
    nodes_count: usize,
    faults: Vec<Fault>,
}

impl Chooser<'_> {
    fn add(&mut self, at_ms: u64, kind: FaultKind) {
        let most_ms = pick(self.rng, &[300, 1_500, 2_500, 4_000, 9_000]);
        let for_ms = self.rng.u64(most_ms / 4..most_ms);
        self.faults.push(Fault {
            at_ms,
            for_ms,
            kind,
        });
    }

    fn node(&mut self) -> usize {
        self.rng.usize(..self.nodes_count)
    }

    fn kill(&mut self, node: usize) -> FaultKind {
        FaultKind::Kill {
            node,
            loses_power: self.rng.bool(),
            changes_address: self.rng.u8(..3) == 0,
        }
    }

    /// Joins and drains, a while apart. No more than half of the nodes leave for good.
    fn add_changes(&mut self) {
        let (mut at_ms, mut leaving_max) = (self.rng.u64(200..600), self.nodes_count / 2);
        for _ in 0..self.rng.u8(1..=3) {
            let returns = leaving_max == 0 || self.rng.bool();
            leaving_max -= usize::from(!returns);
            self.add_change(at_ms, returns);
            at_ms += self.rng.u64(100..2_500);
        }
        let (at_ms, node) = (self.rng.u64(..at_ms), self.node());
        match self.rng.u8(..6) {
            0 | 1 => self.add(at_ms, FaultKind::FailOver { node }),
            2 => self.add(at_ms, FaultKind::PauseMoves),
            _ => {}
        }
    }

    /// To the other layout, and perhaps back before that is reached.
    fn add_layouts(&mut self, first: Layout) {
        let (other, mut at_ms) = (
            if first == Layout::Whole {
                Layout::Spread
            } else {
                Layout::Whole
            },
            0,
        );
        for layout in [other, first].into_iter().take(self.rng.usize(1..=2)) {
            at_ms += self.rng.u64(200..4_000);
            self.faults.push(Fault {
                at_ms,
                for_ms: 3_000,
                kind: FaultKind::Layout(layout),
            });
        }
    }

    fn add_rolling_restart(&mut self) {
        for (node, at_ms) in (0..self.nodes_count).zip((300..).step_by(3_000)) {
            self.faults.push(Fault {
                at_ms,
                for_ms: 800,
                kind: FaultKind::Drain {
                    node,
                    returns: true,
                },
            });
        }
    }

    fn add_change(&mut self, at_ms: u64, returns: bool) {
        let kind = if self.nodes_count < CLIENTS - 1 && self.rng.bool() {
            self.nodes_count += 1;
            FaultKind::Join {
                node: self.nodes_count - 1,
                cores: self.rng.u16(1..=3),
            }
        } else {
            FaultKind::Drain {
                node: self.node(),
                returns,
            }
        };
        let for_ms = self.rng.u64(1_000..2_000);
        self.faults.push(Fault {
            at_ms,
            for_ms,
            kind,
        });
    }

    /// Some nodes come back after the others' short wait. One snapshot may be damaged if its ranges have replicas.
    fn add_stop(&mut self, setup: &Setup) {
        let (at_ms, damaged) = (
            self.rng.u64(500..3_000),
            self.rng.usize(..2 * self.nodes_count),
        );
        let (is_roomy, is_damaged_first) = (
            !setup.is_memory_full,
            damaged < self.nodes_count && self.rng.u8(..3) == 0,
        );
        for (node, &cores) in setup.cores.iter().enumerate() {
            let kind = FaultKind::StopAll {
                node,
                cores: if is_roomy && self.rng.bool() {
                    self.rng.u16(1..=3)
                } else {
                    cores
                },
                is_damaged: node == damaged
                    && is_roomy
                    && setup.replicas > 0
                    && self.nodes_count > 1,
            };
            let most_ms = pick(self.rng, &[500, 500, 3_000, 16_000]);
            let for_ms = match is_damaged_first && node != damaged {
                true => self.rng.u64(11_000..16_000),
                false => self.rng.u64(..most_ms),
            };
            self.faults.push(Fault {
                at_ms,
                for_ms,
                kind,
            });
        }
    }

    fn add_kill_beside_lag(&mut self) {
        let node = self.node();
        let (kill, other) = (self.kill(node), (node + 1) % self.nodes_count);
        let cut = FaultKind::Cut {
            from: node,
            to: other,
            is_one_way: false,
            is_tcp_only: true,
            delivers_late: false,
        };
        let lag = pick(
            self.rng,
            &[
                FaultKind::CoreStall {
                    node: other,
                    core: 0,
                },
                cut,
                cut,
            ],
        );
        self.add(1_200, lag);
        self.add(1_300, kill);
    }

    /// Forwarded commands are executed, but their replies are lost and they can't be sent again.
    fn add_lost_replies(&mut self) {
        let node = self.node();
        let cut = FaultKind::Cut {
            from: node,
            to: 1 - node,
            is_one_way: true,
            is_tcp_only: true,
            delivers_late: false,
        };
        let reset = FaultKind::Reset { one: 0, other: 1 };
        for (at_ms, for_ms, kind) in [
            (1_200, 200, cut),
            (1_390, 10, reset),
            (1_400, 3_500, self.kill(node)),
        ] {
            self.faults.push(Fault {
                at_ms,
                for_ms,
                kind,
            });
        }
    }

    /// Again and again, a direct link replaces a detour through a slow node, on which commands are still under way.
    fn add_slow_detours(&mut self) {
        let node = self.node();
        self.faults.push(Fault {
            at_ms: 1_200,
            for_ms: 9_000,
            kind: FaultKind::Delay { node, ms: 30 },
        });
        let kind = FaultKind::Cut {
            from: (node + 1) % 3,
            to: (node + 2) % 3,
            is_one_way: false,
            is_tcp_only: true,
            delivers_late: self.rng.bool(),
        };
        let cuts = [1_300, 3_500, 5_700, 7_900].map(|at_ms| Fault {
            at_ms,
            for_ms: 1_000,
            kind,
        });
        self.faults.extend(cuts);
    }

    fn add_crashes(&mut self) {
        for at_ms in [1_200, 3_600, 6_000] {
            let kind = self.kill(0);
            self.faults.push(Fault {
                at_ms,
                for_ms: 1_200,
                kind,
            });
        }
    }

    fn add_power_cut(&mut self) {
        for node in 0..self.nodes_count {
            let kind = self.kill(node);
            self.add(500, kind);
        }
    }

    /// Each dies while the loss of the one before is being repaired. They return in any order, before and after each time-out.
    fn add_staggered_deaths(&mut self) {
        let (mut nodes, mut at_ms) = (Vec::from_iter(0..self.nodes_count), 700);
        self.rng.shuffle(&mut nodes);
        nodes.truncate(self.rng.usize(2..=4));
        let longest_ms = if self.rng.u8(..8) == 0 {
            LOADING_WAIT_MS
        } else {
            RESTART_WAIT_MS
        };
        for node in nodes {
            let for_ms =
                pick(self.rng, &[0, 1_000, 3_000, longest_ms + 3_000]) + self.rng.u64(100..2_000);
            let kind = self.kill(node);
            self.faults.push(Fault {
                at_ms,
                for_ms,
                kind,
            });
            at_ms += pick(self.rng, &[0, 0, 800, 2_800]) + self.rng.u64(..400);
        }
    }

    /// The second fault comes while the sides of a partition are being merged.
    fn add_fault_during_healing(&mut self) {
        let (at_ms, for_ms) = (700, self.rng.u64(1_500..4_000));
        let kind = FaultKind::Partition {
            nodes: self.rng.u16(1..(1 << self.nodes_count) - 1),
            is_one_way: false,
        };
        self.faults.push(Fault {
            at_ms,
            for_ms,
            kind,
        });
        let after_ms = self.rng.u64(..1_200);
        self.add_any(at_ms + for_ms + after_ms);
    }

    fn add_for_one_node(&mut self, at_ms: u64) {
        let node = self.node();
        let kind = match self.rng.u8(..11) {
            0..4 => self.kill(node),
            7..10 => FaultKind::CoreStall {
                node,
                core: self.rng.usize(..4),
            },
            4..7 => FaultKind::Stall { node },
            _ => FaultKind::ClockJump {
                node,
                ms: self.rng.i64(-3_600_000..3_600_000),
            },
        };
        self.add(at_ms, kind);
    }

    fn add_any(&mut self, at_ms: u64) {
        let (node, count) = (self.node(), self.nodes_count);
        if count == 1 {
            return self.add_for_one_node(at_ms);
        }
        let other = (node + self.rng.usize(1..count)) % count;
        let is_one_way = self.rng.u8(..3) == 0;
        let kind = match self.rng.u8(..23) {
            20 => FaultKind::Blackout,
            21..23 => FaultKind::Stall { node },
            0..7 => return self.add_for_one_node(at_ms),
            7..10 => FaultKind::Partition {
                nodes: 1 << node,
                is_one_way,
            },
            10..12 => FaultKind::Partition {
                nodes: self.rng.u16(1..(1 << count) - 1),
                is_one_way,
            },
            12..16 => FaultKind::Cut {
                from: node,
                to: other,
                is_one_way,
                is_tcp_only: self.rng.bool(),
                delivers_late: self.rng.bool(),
            },
            16 => FaultKind::Reset { one: node, other },
            17..=18 => FaultKind::Delay {
                node,
                ms: pick(self.rng, &[5, 30, 150]),
            },
            _ => FaultKind::SlowDisk {
                node,
                ms: pick(self.rng, &[30, 150, 600]),
            },
        };
        self.add(at_ms, kind);
    }
}
