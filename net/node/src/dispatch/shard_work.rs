//! The cores' part in the tasks of the control thread, which never takes a shard's token itself.
//!
//! ```text
//! control --post--> Board <--take, report-- each core's ShardWorker
//! ```

use std::sync::atomic::Ordering;

use fulmar_cluster::decision::Ballot;
use fulmar_cluster::message::HandOver;
use fulmar_cluster::{NodeId, Range, Term, Time, Topology};
use fulmar_shard::{Now, Shard, ShardIndex, Written};

use crate::cluster::board::Work;
use crate::cluster::shared::Shared;
use crate::cluster::view::is_break;
use crate::locks::lock;
use crate::process::Process;
use crate::shards::token::Tokens;
use crate::snapshots::Snapshots;

/// How often a core looks for learners that are complete.
const LEARNERS_CHECK_MS: u64 = 50;
/// The pause after a failed snapshot that merges wait for.
const BACKUP_RETRY_MS: u64 = 5_000;

/// Does the work on one core's shard.
#[derive(Default)]
pub(crate) struct ShardWorker {
    done_number: u64,
    /// Hand-overs whose next primaries have not caught up yet.
    paused: Option<(Ballot, Vec<HandOver>)>,
    learners: Vec<(Range, Term)>,
    learners_checked_at: Time,
    /// The shard's merges and its unmerged keys, as they were last reported.
    merges: (usize, u64),
    /// The number of the snapshot that its merges wait for.
    backup: Option<u64>,
    repeats_backup_at: Option<Time>,
}

impl ShardWorker {
    /// To be called in each turn. Returns true if the control thread must be woken.
    #[inline]
    pub(crate) fn turn(
        &mut self,
        shard: (ShardIndex, &mut Tokens<'_>),
        process: &Process,
        now: Now,
    ) -> bool {
        process.cluster.as_ref().is_some_and(|shared| {
            let has_work = shared.board.number() != self.done_number
                || self.paused.is_some()
                || self.are_learners_due(now);
            has_work && self.work(shard, process, shared, now)
        })
    }

    /// To be called after each step of the merges, before a snapshot can end without the copies that they have given up.
    #[inline]
    pub(crate) fn report_merges(&mut self, shard: &Shard, process: &Process) {
        let (count, unmerged_count) = shard.replication().map_or((0, 0), |one| {
            let is_awaited = process
                .cluster
                .as_ref()
                .is_some_and(|shared| shared.is_stepping_down.load(Ordering::Relaxed));
            let count = if is_awaited {
                one.unconfirmed_merges_count()
            } else {
                one.merges_count()
            };
            (count, one.counts().unmerged_keys)
        });
        if self.merges != (count, unmerged_count) {
            if self.merges.1 != unmerged_count {
                process.snapshots.keep_file(&*process.host);
            }
            let counters = &process.cores[shard.index().index()].counters;
            counters.unmerged_keys.set(unmerged_count);
            counters.merges.set(count as u64);
            self.merges = (count, unmerged_count);
        }
    }

    /// Gets the snapshot that the shard's merges wait for.
    #[cold]
    pub(crate) fn back_up(&mut self, shard: &mut Shard, snapshots: &Snapshots, now: Now) {
        shard.replicate(now, |replication, _| {
            let now = now.cluster_time();
            let is_due = self.repeats_backup_at.is_some_and(|at| now >= at);
            if replication.take_backup_request() || is_due {
                (self.backup, self.repeats_backup_at) = (snapshots.request().ok(), None);
            }
            if let Some(outcome) = self
                .backup
                .map_or(Some(Ok(())), |number| snapshots.outcome(number))
            {
                replication.end_backup(outcome.is_err());
                self.repeats_backup_at
                    .get_or_insert_with(|| now.plus_ms(BACKUP_RETRY_MS));
            }
        });
    }

    fn are_learners_due(&self, now: Now) -> bool {
        !self.learners.is_empty()
            && now.cluster_time().ms_since(self.learners_checked_at) >= LEARNERS_CHECK_MS
    }

    #[cold]
    fn work(
        &mut self,
        (index, tokens): (ShardIndex, &mut Tokens<'_>),
        process: &Process,
        shared: &Shared,
        now: Now,
    ) -> bool {
        let board = &shared.board;
        let work = {
            let state = lock(&board.state);
            let is_new = std::mem::replace(&mut self.done_number, board.number()) != board.number();
            state.work.clone().filter(|_| is_new)
        };
        if work.is_some() {
            process.settle_intents((index, None), tokens, now);
        }
        let shard = tokens.shard(index);
        let is_at_home = |range| process.homes.home(range) == index;
        let outcome = work.map(|work| {
            self.follow(&work, shared.own, is_at_home);
            process.incoming_cuts.apply_queue(shard, now);
            if let Work::Install(topology) = &*work {
                inherit_leases(shard, topology, (process, shared), now);
            }
            let outcome = work.run_on(shard, now);
            self.report_merges(shard, process);
            outcome
        });
        let (ready, complete) = (
            self.take_ready(shard, now),
            self.complete_learners(shard, now),
        );
        if outcome.is_none() && ready.is_none() && complete.is_empty() {
            return false;
        }
        let mut state = lock(&board.state);
        state.ready.extend(ready);
        if board.number() == self.done_number {
            outcome.into_iter().for_each(|one| state.outcome.add(one));
            state.complete.retain(|&range| !is_at_home(range));
            state.complete.extend(complete);
        }
        board.has_reports.store(true, Ordering::Release);
        true
    }

    /// Notes which of its ranges it has to watch from now on.
    fn follow(&mut self, work: &Work, own: NodeId, is_at_home: impl Fn(Range) -> bool) {
        match work {
            Work::Install(topology) => {
                let learned = (topology.ranges())
                    .filter(|(range, copies)| copies.learners.contains(&own) && is_at_home(*range));
                self.learners = learned
                    .map(|(range, copies)| (range, copies.term))
                    .collect();
                self.paused = None;
            }
            Work::PauseWrites(ballot, hand_overs) => {
                let own = hand_overs.iter().filter(|one| is_at_home(one.range));
                self.paused = Some((*ballot, own.copied().collect()));
            }
            Work::ResumeWrites => self.paused = None,
            Work::Seal { .. } | Work::SetOverdue(_) | Work::KeepMoved(_) | Work::DropMoved(_) => {}
        }
    }

    fn take_ready(&mut self, shard: &mut Shard, now: Now) -> Option<(Ballot, Vec<Range>)> {
        let (ballot, hand_overs) = self.paused.as_mut()?;
        let ready = hand_overs.extract_if(.., |one| {
            shard.revoke_leases(Written::Range(one.range.index()), now.time)
                && shard.try_hand_over(one.range, one.to)
        });
        let ranges: Vec<Range> = ready.map(|one| one.range).collect();
        (!ranges.is_empty()).then_some((*ballot, ranges))
    }

    fn complete_learners(&mut self, shard: &Shard, now: Now) -> Vec<Range> {
        let Some(replication) = shard.replication().filter(|_| self.are_learners_due(now)) else {
            return Vec::new();
        };
        self.learners_checked_at = now.cluster_time();
        let complete = self.learners.iter().filter(|&&(range, term)| {
            (replication.position(range)).is_some_and(|one| one.is_complete && one.term == term)
        });
        complete.map(|&(range, _)| range).collect()
    }
}

/// A primary that hands a range over has revoked its leases. Those of one that has died must run out.
fn inherit_leases(
    shard: &mut Shard,
    next: &Topology,
    (process, shared): (&Process, &Shared),
    now: Now,
) {
    let Some(before) = shared.views.current() else {
        return;
    };
    let (before, index) = (before.topology(), shard.index());
    // This node has heard no offers from before its start.
    let unheard_until =
        fulmar_shard::Time(process.started.time.0 + u64::from(process.tuning.hot_copy_ms()));
    let taken = next.ranges().filter(|&(range, copies)| {
        copies.primary == shared.own
            && process.homes.home(range) == index
            && is_break(range, before, next)
    });
    let leased = taken.map(|(range, _)| {
        (
            range,
            process
                .hot_board
                .leased_until(range, now.time)
                .unwrap_or(unheard_until),
        )
    });
    shard.inherit_leases(leased.filter(|&(_, until)| now.time < until));
}
