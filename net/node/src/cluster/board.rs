//! Where the control thread posts work for all shards, and the cores post their results.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_cluster::decision::Ballot;
use fulmar_cluster::message::{HandOver, Position};
use fulmar_cluster::replication::{Replication, Unsaved};
use fulmar_cluster::{NodeId, Range, RangeSet, ShardIndex, Topology};
use fulmar_shard::{Now, Shard};

use crate::locks::lock;

/// What each shard has to do.
pub(crate) enum Work {
    /// Apply a topology, and count what is lost by that.
    Install(Arc<Topology>),
    /// Stop following these nodes, and report the positions of the copies.
    Seal {
        serial: u64,
        nodes: Vec<NodeId>,
        ranges: Vec<Range>,
    },
    /// Pause the writes of these ranges until their next primaries have caught up.
    PauseWrites(Ballot, Vec<HandOver>),
    /// Execute the paused writes.
    ResumeWrites,
    /// Note that this node was away for so many milliseconds longer than cached values may be stale.
    SetOverdue(u64),
    /// Keep these copies although the next topologies don't name them.
    KeepMoved(Box<RangeSet>),
    /// Drop those of them.
    DropMoved(Box<RangeSet>),
}

/// What the shards that have done some work say about it.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) shards: Vec<ShardIndex>,
    /// What other nodes take over without having it.
    pub(crate) given_up: Unsaved,
    /// What the copies that are promoted know they lack.
    pub(crate) writes_behind: u64,
    pub(crate) positions: Vec<Position>,
    /// The ranges that go on from stale copies.
    pub(crate) rolled_back_ranges: u64,
    /// Those that may have parts of transactions.
    pub(crate) torn_ranges: u64,
    /// The ranges of which they had complete copies before.
    pub(crate) complete: RangeSet,
}

/// Where work is posted, one at a time, and where the cores report.
#[derive(Default)]
pub(crate) struct Board {
    /// The number of the posted work. It changes only under the lock.
    number: AtomicU64,
    pub(crate) has_reports: AtomicBool,
    pub(crate) state: Mutex<BoardState>,
}

#[derive(Default)]
pub(crate) struct BoardState {
    pub(crate) work: Option<Arc<Work>>,
    pub(crate) outcome: Outcome,
    /// Paused ranges whose next primaries have caught up.
    pub(crate) ready: Vec<(Ballot, Vec<Range>)>,
    /// Learners that are complete in the newest topology that was posted.
    pub(crate) complete: Vec<Range>,
}

impl Board {
    /// Replaces the posted work. Reports about earlier work are void.
    pub(crate) fn post(&self, work: &Arc<Work>) {
        let mut state = lock(&self.state);
        (state.work, state.outcome) = (Some(Arc::clone(work)), Outcome::default());
        state.complete.clear();
        self.number.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn number(&self) -> u64 {
        self.number.load(Ordering::Acquire)
    }
}

impl Outcome {
    pub(crate) fn add(&mut self, other: Self) {
        debug_assert!(
            other
                .shards
                .iter()
                .all(|shard| !self.shards.contains(shard)),
            "each shard reports once"
        );
        self.shards.extend(other.shards);
        self.given_up += other.given_up;
        self.writes_behind += other.writes_behind;
        self.rolled_back_ranges += other.rolled_back_ranges;
        self.torn_ranges += other.torn_ranges;
        self.complete.insert_all(&other.complete);
        self.positions.extend(other.positions);
    }
}

impl Work {
    pub(crate) fn run_on(&self, shard: &mut Shard, now: Now) -> Outcome {
        let mut outcome = Outcome {
            shards: vec![shard.index()],
            ..Outcome::default()
        };
        match self {
            Self::Install(topology) => {
                let counts =
                    |shard: &Shard| shard.replication().map_or_default(Replication::counts);
                let before = counts(shard);
                if let Some(replication) = shard.replication() {
                    replication.count_unsaved(Some(topology), &mut outcome.given_up);
                    outcome.complete = replication.complete_ranges();
                }
                shard.install(topology, now);
                outcome.writes_behind = counts(shard).writes_behind - before.writes_behind;
                outcome.torn_ranges = counts(shard).torn_ranges - before.torn_ranges;
                outcome.rolled_back_ranges =
                    counts(shard).rolled_back_ranges - before.rolled_back_ranges;
                shard.resume_writes();
            }
            Self::Seal { nodes, ranges, .. } => {
                shard.replicate(now, |replication, _| {
                    replication.seal(nodes);
                    outcome
                        .positions
                        .extend(replication.positions(ranges.iter().copied()));
                });
            }
            Self::PauseWrites(_, ranges) => {
                shard.pause_writes(ranges.iter().map(|hand_over| hand_over.range), now);
            }
            Self::ResumeWrites => shard.resume_writes(),
            Self::KeepMoved(ranges) => {
                _ = shard.replicate(now, |replication, _| replication.keep_moved(ranges));
            }
            Self::DropMoved(ranges) => {
                _ = shard.replicate(now, |replication, _| replication.drop_moved(ranges));
            }
            Self::SetOverdue(ms) => {
                _ = shard.replicate(now, |replication, _| replication.set_overdue_ms(*ms));
            }
        }
        outcome
    }
}
