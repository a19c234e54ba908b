//! What the coordinator asks of all shards, and what they report back.
//!
//! Tasks need the shards' tokens. They are done in order, on each shard as soon as its token is free, which may take
//! several turns.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_cluster::coordinator::SealedPosition;
use fulmar_cluster::decision::Ballot;
use fulmar_cluster::message::HandOver;
use fulmar_cluster::replication::Unsaved;
use fulmar_cluster::{Copies, Member, NodeId, Range, ShardIndex, Time, Topology};
use fulmar_shard::{Now, Shard};

use super::Control;
use crate::shards::token::Tokens;

/// How often copies are checked.
const COPIES_CHECK_MS: u64 = 50;

/// A task on all shards. Tasks are done one after the other.
pub(super) enum Work {
    /// Apply a topology, and count what is lost by that.
    Install {
        topology: Arc<Topology>,
        /// What other nodes take over without having it.
        given_up: Unsaved,
        /// What the copies that are promoted know they lack.
        writes_behind: u64,
    },
    /// Stop following these nodes, and report the positions of the copies.
    Seal {
        serial: u64,
        nodes: Vec<NodeId>,
        ranges: Vec<Range>,
        positions: Vec<SealedPosition>,
    },
    /// Pause the writes of these ranges until their next primaries have caught up.
    PauseWrites(Ballot, Vec<HandOver>),
    /// Execute the paused writes.
    ResumeWrites,
    /// Let the copies from a snapshot become primaries.
    TrustRestored,
}

pub(super) struct Task {
    work: Work,
    /// Shards that have not done it yet.
    left: Vec<ShardIndex>,
}

impl Task {
    pub(super) fn is_install(&self) -> bool {
        matches!(self.work, Work::Install { .. })
    }
}

impl Control<'_> {
    pub(super) fn begin(&mut self, work: Work) {
        if matches!(work, Work::Install { .. } | Work::ResumeWrites) {
            // A pause that waits for a long script's shard would keep the other shards paused.
            self.tasks
                .retain(|task| !matches!(task.work, Work::PauseWrites(..)));
        }
        let shards = (0..self.process.config.shards).map(ShardIndex);
        self.tasks.push_back(Task {
            work,
            left: shards.collect(),
        });
    }

    /// Does the next task on all shards whose tokens are free; true if it is complete.
    pub(super) fn do_tasks(&mut self, now: Time, dispatcher_now: Now) -> bool {
        let Some(mut task) = self.tasks.pop_front() else {
            return false;
        };
        task.left.retain(|&shard| {
            let mut tokens = Tokens::new(&self.process.shards);
            let is_taken = tokens.try_take(shard);
            if is_taken {
                task.work.run_on(tokens.shard(shard), dispatcher_now);
            }
            !is_taken
        });
        // The others may have removed the dead member without this node, which still has to seal its copies.
        let is_seal = |one: &Task| matches!(one.work, Work::Seal { .. });
        let is_failover =
            !self.silent.is_empty() || is_seal(&task) || self.tasks.iter().any(is_seal);
        let is_waiting = !task.left.is_empty() && is_failover;
        let watchdog = &self.process.scripts.watchdog;
        (watchdog.is_failover_waiting).store(is_waiting, Ordering::Relaxed);
        if !task.left.is_empty() {
            self.tasks.push_front(task);
            return false;
        }
        match task.work {
            Work::Install {
                topology,
                given_up,
                writes_behind,
            } => {
                self.count_losses(&topology, given_up, writes_behind);
                self.shared.set_cluster(topology.cluster());
                self.discovery.membership.learn_cluster(topology.cluster());
                self.paused = None;
                note(&topology, self.shared.own);
                if self.installed.is_none()
                    && topology.format_level() > self.shared.config.format_level
                {
                    tracing::warn!(
                        "--format-level has no effect: the cluster is at level {}",
                        topology.format_level()
                    );
                }
                if let Some(before) = &self.installed {
                    self.log_member_changes(before, &topology);
                }
                self.has_learners = topology
                    .ranges()
                    .any(|(_, copies)| copies.learners.contains(&self.shared.own));
                self.installed = Some(topology);
                self.is_view_old = true;
                self.wake_all = true;
            }
            Work::Seal {
                serial, positions, ..
            } => self.coordinator.handle_sealed(now, serial, &positions),
            Work::PauseWrites(ballot, hand_overs) => self.paused = Some((ballot, hand_overs)),
            Work::ResumeWrites => {
                self.paused = None;
                self.wake_all = true;
            }
            Work::TrustRestored => {}
        }
        true
    }

    /// Logs and counts what a failover has lost, and counts what a drain has.
    fn count_losses(&mut self, topology: &Topology, given_up: Unsaved, writes_behind: u64) {
        let status = &mut self.admin_status;
        status.writes_behind += writes_behind;
        if self.leaving_since.is_some() {
            status.given_up.ranges += given_up.ranges;
            status.given_up.writes += given_up.writes;
        }
        self.shared.admin.publish_status(status.clone());
        let Some(before) = &self.installed else {
            return;
        };
        let own = self.shared.own;
        let is_orphan = |&(range, copies): &(Range, &Copies)| {
            let old = before.copies(range).primary;
            let is_same_start = before.member(old) == topology.member(old);
            copies.primary == own && old != own && (!is_same_start || self.silent.contains(&old))
        };
        let ranges = topology.ranges().filter(is_orphan).count();
        if writes_behind > 0 {
            tracing::warn!(
                ranges,
                writes_behind,
                "promoted copies that were at least {writes_behind} writes behind"
            );
        } else if ranges > 0 {
            tracing::info!(
                ranges,
                writes_behind,
                "promoted copies that had all writes they were told of"
            );
        }
    }

    /// Logs which members have joined and left, and why.
    fn log_member_changes(&self, before: &Topology, topology: &Topology) {
        let name = |id| self.discovery.describe(id);
        if topology.format_level() > before.format_level() {
            let level = topology.format_level();
            tracing::info!(
                "the format level is now {level}; nodes of older releases can no longer join"
            );
        }
        if before.branch().is_none() && topology.branch().is_some() {
            tracing::warn!(
                "serving without a quorum: ranges with no copy on this side start empty, and writes may be discarded later"
            );
        }
        for member in topology.members() {
            match before.member(member.id) {
                None => tracing::info!("node {} has joined", name(member.id)),
                Some(older) if older.incarnation < member.incarnation => {
                    tracing::info!("node {} has restarted", name(member.id));
                }
                Some(_) => {}
            }
        }
        for Member { id, .. } in before.members() {
            if topology.member(*id).is_some() || topology.branch().is_some() {
                continue;
            }
            let primaries = before.ranges().filter(|(_, copies)| copies.primary == *id);
            let primaries = primaries.count();
            if self.silent.contains(id) {
                tracing::warn!(
                    primaries,
                    "node {} is considered dead: it does not answer",
                    name(*id)
                );
            } else {
                tracing::info!(primaries, "node {} is no longer a member", name(*id));
            }
        }
    }

    /// Whether a task is waiting for tokens.
    pub(crate) fn has_work(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Tells the coordinator which copies are complete, and which next primaries have caught up.
    pub(super) fn check_copies(&mut self, now: Time) {
        if now.ms_since(self.copies_checked_at) < COPIES_CHECK_MS && self.paused.is_none() {
            return;
        }
        self.copies_checked_at = now;
        let placement = &self.process.homes;
        if let Some((ballot, hand_overs)) = &mut self.paused {
            let mut ready = Vec::new();
            hand_overs.retain(|hand_over| {
                let mut tokens = Tokens::new(&self.process.shards);
                let home = placement.home(hand_over.range);
                let is_ready = tokens.try_take(home)
                    && (tokens.shard(home)).try_hand_over(hand_over.range, hand_over.to);
                if is_ready {
                    ready.push(hand_over.range);
                }
                !is_ready
            });
            if !ready.is_empty() {
                self.coordinator.handle_writes_paused(now, *ballot, &ready);
            }
        }
        if self.has_learners
            && let Some(topology) = self.installed.clone()
        {
            let complete = self.complete_learners(&topology);
            tracing::debug!(complete = complete.len(), "learners");
            if !complete.is_empty() {
                self.coordinator.handle_complete(now, &complete);
            }
        }
    }

    fn complete_learners(&self, topology: &Topology) -> Vec<Range> {
        let mut complete = Vec::new();
        for shard in (0..self.process.config.shards).map(ShardIndex) {
            let mut tokens = Tokens::new(&self.process.shards);
            if !tokens.try_take(shard) {
                continue;
            }
            let Some(replication) = tokens.shard(shard).replication() else {
                continue;
            };
            let learned = topology.ranges().filter(|(range, copies)| {
                self.process.homes.home(*range) == shard
                    && copies.learners.contains(&self.shared.own)
                    && replication
                        .position(*range)
                        .is_some_and(|one| one.is_complete && one.term == copies.term)
            });
            complete.extend(learned.map(|(range, _)| range));
        }
        complete
    }
}

impl Work {
    fn run_on(&mut self, shard: &mut Shard, now: Now) {
        match self {
            Self::Install {
                topology,
                given_up,
                writes_behind,
            } => {
                let behind = |shard: &Shard| {
                    shard
                        .replication()
                        .map_or(0, |one| one.counts().writes_behind)
                };
                let before = behind(shard);
                if let Some(replication) = shard.replication() {
                    replication.count_unsaved(Some(topology), given_up);
                }
                shard.install(topology, now);
                *writes_behind += behind(shard) - before;
                shard.resume_writes();
            }
            Self::Seal {
                nodes,
                ranges,
                positions,
                ..
            } => {
                shard.replicate(now, |replication, _| {
                    replication.seal(nodes);
                    let held = replication.positions(ranges.iter().copied());
                    positions.extend(held.map(|position| SealedPosition {
                        range: position.range,
                        term: position.term,
                        seq: position.seq,
                        is_complete: position.is_complete,
                    }));
                });
            }
            Self::PauseWrites(_, ranges) => {
                shard.pause_writes(ranges.iter().map(|hand_over| hand_over.range), now);
            }
            Self::ResumeWrites => shard.resume_writes(),
            Self::TrustRestored => {
                _ = shard.replicate(now, |replication, _| replication.trust_restored());
            }
        }
    }
}

/// Logs how a topology changes this node's role.
fn note(topology: &Topology, own: NodeId) {
    let count = |is_so: &dyn Fn(&Copies) -> bool| {
        topology
            .ranges()
            .filter(|(_, copies)| is_so(copies))
            .count()
    };
    tracing::info!(
        epoch = topology.epoch().0,
        members = topology.members().len(),
        primaries = count(&|copies| copies.primary == own),
        replicas = count(&|copies| copies.replicas.contains(&own)),
        learners = count(&|copies| copies.learners.contains(&own)),
        "topology"
    );
}
