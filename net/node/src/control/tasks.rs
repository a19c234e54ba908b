//! What the coordinator asks of all shards, and what they report back.
//!
//! Tasks are done in order. Each core does its [part](crate::dispatch::shard_work) between two commands.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_cluster::Layout;
use fulmar_cluster::{Copies, FormatLevel, Member, NodeId, Range, Time, Topology};

use super::Control;
use crate::cluster::board::{Outcome, Work};
use crate::locks::lock;
use crate::shards::token::Tokens;

/// A task that takes this long is waiting for a long command or script.
const LATE_MS: u64 = 25;

pub(super) struct Task {
    work: Arc<Work>,
    began: Time,
    is_posted: bool,
}

impl Task {
    pub(super) fn is_install(&self) -> bool {
        matches!(*self.work, Work::Install(_))
    }

    fn is_late(&self, now: Time) -> bool {
        now.ms_since(self.began) >= LATE_MS
    }

    fn is_seal(&self) -> bool {
        matches!(*self.work, Work::Seal { .. })
    }
}

impl Control<'_> {
    pub(super) fn begin(&mut self, work: Work, now: Time) {
        if matches!(work, Work::Install(_) | Work::ResumeWrites) {
            // A pause that waits for a busy shard would keep the other shards paused.
            self.tasks
                .retain(|task| !matches!(*task.work, Work::PauseWrites(..) | Work::ResumeWrites));
        }
        self.tasks.push_back(Task {
            work: Arc::new(work),
            began: now,
            is_posted: false,
        });
    }

    /// Posts the next task, or ends it if all shards have done it. Returns true if one has ended.
    pub(super) fn advance_tasks(&mut self, now: Time) -> bool {
        // The others may have removed the dead member without this node, which still has to seal its copies.
        let is_failover = !self.silent.is_empty() || self.tasks.iter().any(Task::is_seal);
        let is_late = self.tasks.front().is_some_and(|task| task.is_late(now));
        let watchdog = &self.process.scripts.watchdog;
        (watchdog.is_failover_waiting).store(is_failover && is_late, Ordering::Relaxed);
        let Some(task) = self.tasks.front_mut() else {
            return false;
        };
        if !std::mem::replace(&mut task.is_posted, true) {
            self.process.incoming_cuts.prepare_for(&task.work);
            self.shared.board.post(&task.work);
            self.wake_all = true;
        }
        let mut board = lock(&self.shared.board.state);
        if board.outcome.shards.len() < self.process.cores.len() {
            return false;
        }
        let (work, outcome) = (Arc::clone(&task.work), std::mem::take(&mut board.outcome));
        drop(board);
        self.tasks.pop_front();
        match &*work {
            Work::Install(topology) => self.finish_install(topology, &outcome),
            Work::Seal { serial, .. } => {
                self.coordinator
                    .handle_sealed(now, *serial, &outcome.positions);
            }
            Work::ResumeWrites => self.wake_all = true,
            Work::PauseWrites(..)
            | Work::SetOverdue(_)
            | Work::KeepMoved(_)
            | Work::DropMoved(_) => {}
        }
        true
    }

    /// Lets a failover go on while a core is in a long command. That is safe if this node is the only follower of the
    /// ranges that are not sealed yet, since it takes them over whatever their positions are.
    pub(super) fn promise_without_busy_shards(&mut self, now: Time) {
        let task = self.tasks.iter().rfind(|task| task.is_seal());
        let Some((task, topology)) = task.zip(self.newest.as_ref()) else {
            return;
        };
        let Work::Seal { serial, ranges, .. } = &*task.work else {
            return;
        };
        let board = lock(&self.shared.board.state);
        let sealed = if task.is_posted {
            &board.outcome
        } else {
            &Outcome::default()
        };
        let is_settled = |&range: &Range| {
            let copies = topology.copies(range);
            sealed.shards.contains(&self.process.homes.home(range))
                || copies.replicas[..] == [self.shared.own] && copies.learners.is_empty()
        };
        if task.is_late(now) && topology.branch().is_none() && ranges.iter().all(is_settled) {
            let positions = sealed.positions.clone();
            drop(board);
            self.coordinator.handle_sealed(now, *serial, &positions);
        }
    }

    fn finish_install(&mut self, topology: &Arc<Topology>, outcome: &Outcome) {
        debug_assert_eq!(
            outcome.shards.len(),
            self.process.cores.len(),
            "all shards have it"
        );
        if let Some(before) = self
            .installed
            .as_ref()
            .filter(|before| before.cluster() == topology.cluster())
        {
            debug_assert!(before.epoch() <= topology.epoch(), "the epoch never falls");
            debug_assert!(
                before.format_level() <= topology.format_level(),
                "the format level never falls"
            );
        }
        self.count_losses(topology, outcome);
        self.keep_last_copies(topology, &outcome.complete);
        self.process.snapshots.note_ranges(
            &outcome.complete,
            topology.replicas_wanted() == 0,
            fulmar_engine::Time(self.process.host.boot_ms()),
        );
        self.shared.set_cluster(topology.cluster());
        self.discovery.membership.set_cluster(topology.cluster());
        note(topology, self.shared.own);
        match &self.installed {
            Some(before) => self.log_member_changes(before, topology),
            None if self.shared.config.layout == Layout::Whole
                && topology.layout() != Layout::Whole =>
            {
                tracing::warn!(
                    "--layout has no effect: the cluster is spread; see `fulmar cluster layout`"
                );
            }
            None if topology.format_level() > self.shared.config.format_level => {
                let level = topology.format_level();
                tracing::warn!("--format-level has no effect: the cluster is at level {level}");
            }
            // A node that only joins needs no flag, and then has the default.
            None if ![1, topology.replicas_wanted()].contains(&self.shared.config.replicas) => {
                let count = topology.replicas_wanted();
                tracing::warn!("--replicas has no effect: the cluster was founded with {count}");
            }
            None => {}
        }
        self.has_learners = topology
            .ranges()
            .any(|(_, copies)| copies.learners.contains(&self.shared.own));
        lock(&self.shared.sentinels).note_topology(topology);
        self.installed = Some(Arc::clone(topology));
        self.is_view_old = true;
        self.wake_all = true;
    }

    /// SHARE SET refuses CONFIRM during an upgrade, but a configuration is read before the format level is known.
    pub(super) fn follow_confirmed_shares(&mut self) {
        let has_any = self.process.confirmed_shares().is_some();
        self.coordinator.set_needs_replicas(has_any);
        let level = self.installed.as_ref().map(|one| one.format_level());
        let is_early = has_any && level.is_some_and(|level| level < FormatLevel::CONFIRMATIONS);
        if !std::mem::replace(&mut self.confirms_too_early, is_early) && is_early {
            tracing::warn!(
                "CONFIRM replicas needs format level 4: until then, nodes of older releases reply without confirmation; finish the upgrade"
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
        if topology.layout() != before.layout() {
            tracing::info!("the layout is now {}", topology.layout());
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

    /// Whether this node knows that it was removed, while some shard may still take itself for a primary.
    pub(super) fn is_being_deposed(&self) -> bool {
        let (own, incarnation) = (self.shared.own, self.shared.incarnation);
        let removes = |task: &Task| matches!(&*task.work, Work::Install(next) if !next.is_life_of(own, incarnation));
        let has_primaries = |topology: &Topology| {
            topology.is_life_of(own, incarnation)
                && topology.ranges().any(|(_, copies)| copies.primary == own)
        };
        self.tasks.iter().any(removes) && self.installed.as_deref().is_some_and(has_primaries)
    }

    /// Whether a task is waiting for the cores.
    pub(super) fn has_work(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Tells the coordinator which copies are complete, and which next primaries have caught up.
    pub(super) fn check_copies(&mut self, now: Time) {
        let mut board = lock(&self.shared.board.state);
        let (ready, complete) = (
            std::mem::take(&mut board.ready),
            std::mem::take(&mut board.complete),
        );
        drop(board);
        // The next topology would wait for a long script, and until then nobody would serve what was handed over.
        let has_long_script = || Tokens::of_guest(&self.process.shards).scripted_count() > 0;
        for (ballot, ranges) in ready.into_iter().filter(|_| !has_long_script()) {
            self.coordinator.handle_writes_paused(now, ballot, &ranges);
        }
        // A copy that is complete in an older topology may not be in the coordinator's.
        if !complete.is_empty() && !self.tasks.iter().any(Task::is_install) {
            self.coordinator.handle_complete(now, &complete);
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
