//! A node's snapshots: when one is written or loaded, and how its cores share that work.
//!
//! ```text
//! start --> loading --> idle <--> saving --> closing --> idle
//! ```
//! Each core works on its own shard in its turns. The first core also begins and ends an attempt to save.

pub(crate) mod attempt;
pub(crate) mod early;
pub(crate) mod found;
mod keeping;
pub(crate) mod load;
pub(crate) mod stats;
mod unchanged;
pub(crate) mod watchdog;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use fulmar_cluster::RangeSet;
use fulmar_engine::{SWEEP_MEMORY_DIVISOR, Time};
use fulmar_protocol::CommandError;
use fulmar_shard::snapshot::Occasion;
use fulmar_shard::{Account, Budget, Charge, Now};

use self::attempt::Attempt;
use self::early::Early;
pub(crate) use self::found::Found;
use self::load::Load;
use self::stats::Persistence;
use crate::config::snapshots::SnapshotConfig;
use crate::host::Host;
use crate::locks::lock;

const NO_DIRECTORY: CommandError =
    CommandError::Other("snapshots are off: start the server with --snapshot-dir");

/// Ranges move in many steps, which are over after such a pause.
const MOVES_PAUSE_MS: u64 = 5_000;

/// What the cores share.
pub(crate) struct Snapshots {
    pub(super) config: Option<SnapshotConfig>,
    pub(super) seeds: [u64; 4],
    /// See [`Found::primaries`].
    pub(super) primaries: RangeSet,
    /// See [`Found::skips_evictable`].
    pub(super) skips_evictable: bool,
    /// See [`Found::outdated_ranges`].
    pub(super) outdated_ranges: RangeSet,
    /// See [`Found::lacks_flash`].
    pub(super) lacks_flash: bool,
    /// See [`Found::current_unix_ms`].
    pub(super) current_unix_ms: u64,
    /// See [`Found::is_kept`].
    pub(super) is_kept: bool,
    /// Some core may have work.
    pub(super) is_active: AtomicBool,
    /// No long command begins before this time, since a snapshot is catching up with the last ones.
    pub(crate) closing_until_ms: AtomicU64,
    pub(super) is_loading: AtomicBool,
    /// See [`Found::serves_early`].
    pub(super) serves_early: bool,
    /// Set once that has begun.
    pub(super) early: OnceLock<Early>,
    /// See [`Node::wanted_shards`](crate::Node::wanted_shards).
    pub(crate) wanted_shards: OnceLock<u16>,

    pub(super) state: Mutex<State>,
}

pub(crate) struct State {
    pub(super) load: Option<Arc<Load>>,
    /// What was loaded, until the cluster's control takes it.
    pub(super) restored: Option<Restored>,
    /// The ranges of which the file has copies.
    pub(super) saved_ranges: RangeSet,
    /// Those of them that had moved away before the node's start, and that no holder is known to have saved.
    pub(super) orphans: RangeSet,
    /// The ranges of which the node has no complete copy. Their keys, if any, may be from before an absence.
    pub(super) stale_ranges: RangeSet,
    /// The file that is being closed must be kept.
    pub(super) keeps_closing: bool,
    /// The id of a kept file whose mark could not be written, and when to try again.
    pub(super) unmarked: Option<(u64, Time)>,
    /// The file was loaded, but the node has not served yet.
    pub(super) is_unused: bool,
    /// The id of the file that this process has written, or loaded whole. Any other must be kept.
    pub(super) replaceable: Option<u64>,
    pub(super) attempt: Option<Arc<Attempt>>,
    /// One that was given up, but still waits for the disk. All others fail until it has ended.
    pub(super) stalled: Option<Arc<Attempt>>,
    pub(super) is_wanted: bool,
    /// The present value of [`SnapshotConfig::every`].
    every: Option<Duration>,
    /// When the node last changed its ranges, if its file lacks some of them.
    moved_at: Option<Time>,
    /// The file may have keys that were flushed.
    was_flushed: bool,
    unchanged: Option<unchanged::Unchanged>,
    pub(super) last: Last,
    /// All other members stop as well.
    pub(super) is_cluster_stop: bool,
    /// The number of attempts that have ended, and why the latest has failed.
    pub(super) ended_count: u64,
    pub(super) failure: Option<String>,
    /// Its file was saved, but the rules of the shares were not. Merges need only the file.
    pub(super) rules_failure: Option<String>,
    pub(super) ended_at: Time,
    /// The memory of the sweeps and the backlog. It is always kept: a full node would evict for it, or find no room.
    set_aside: Charge,
    pub(super) stats: Persistence,
}

/// The copies that were loaded, and their snapshot's occasion, age and size.
pub(crate) struct Restored {
    pub(crate) ranges: RangeSet,
    pub(crate) occasion: Occasion,
    pub(crate) age_ms: u64,
    /// That of its oldest range.
    pub(crate) stale_age_ms: u64,
    pub(crate) bytes: u64,
}

impl State {
    /// Whether no write has followed the file of the start. A new one would no longer tell of a cluster's stop.
    fn is_file_current(&self) -> bool {
        self.load.is_some() || self.is_unused
    }
}

/// The snapshot at the node's stop.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Last {
    /// It is to be written when the clients are gone.
    Planned,
    /// They are gone.
    Due,
    Over {
        has_failed: bool,
    },
}

impl Snapshots {
    pub(crate) fn new(
        config: Option<SnapshotConfig>,
        found: Found,
        budget: &Arc<Budget>,
        now: Now,
    ) -> Self {
        let load = found.contents.map(|contents| {
            Arc::new(Load::new(
                Arc::new(contents),
                budget.shards_count(),
                now.time,
            ))
        });
        let snapshots = Self {
            seeds: found.seeds,
            primaries: found.primaries,
            skips_evictable: found.skips_evictable,
            outdated_ranges: found.outdated_ranges,
            lacks_flash: found.lacks_flash,
            is_kept: found.is_kept,
            current_unix_ms: found.current_unix_ms,
            serves_early: found.serves_early,
            early: OnceLock::new(),
            wanted_shards: OnceLock::new(),
            closing_until_ms: AtomicU64::new(0),
            is_active: AtomicBool::new(load.is_some()),
            is_loading: AtomicBool::new(load.is_some()),

            state: Mutex::new(State {
                load,
                restored: None,
                saved_ranges: RangeSet::EMPTY,
                orphans: RangeSet::EMPTY,
                stale_ranges: RangeSet::EMPTY,
                keeps_closing: false,
                unmarked: None,
                is_unused: false,
                replaceable: None,
                attempt: None,
                stalled: None,
                is_wanted: false,
                moved_at: None,
                was_flushed: false,
                unchanged: None,
                every: config.as_ref().and_then(|config| config.every),
                last: match config {
                    Some(_) => Last::Planned,
                    None => Last::Over { has_failed: false },
                },
                is_cluster_stop: false,
                ended_count: 0,
                failure: None,
                rules_failure: None,
                ended_at: now.time,
                set_aside: Charge::new(Account::Snapshots, budget),
                stats: Persistence {
                    saved_unix_ms: now.unix_ms.max(0).cast_unsigned(),
                    ..Persistence::default()
                },
            }),
            config,
        };
        snapshots.set_memory_aside(budget);
        snapshots
    }

    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    #[inline]
    pub(crate) fn is_loading(&self) -> bool {
        self.is_loading.load(Relaxed)
    }

    /// While a snapshot is loaded: who says which commands may run, if any may.
    #[inline]
    pub(crate) fn early(&self) -> Option<&Early> {
        self.is_loading().then(|| self.early.get())?
    }

    /// Lets clients in while this snapshot is loaded.
    pub(crate) fn serve_early(&self, early: Early, host: &dyn Host) {
        self.config
            .iter()
            .for_each(|config| found::mark_used(config, host));
        self.early.get_or_init(|| early);
    }

    /// # Errors
    /// There are no snapshots.
    pub(crate) fn require(&self) -> Result<&SnapshotConfig, CommandError> {
        self.config.as_ref().ok_or(NO_DIRECTORY)
    }

    fn set_memory_aside(&self, budget: &Budget) {
        if self.config.is_none() {
            return;
        }
        let mut state = lock(&self.state);
        // Loading uses the backlog's memory for its own buffers.
        let backlog_bytes = if state.load.is_some() {
            0
        } else {
            attempt::backlog_bytes_kept(budget)
        };
        state
            .set_aside
            .set(budget.limit() / SWEEP_MEMORY_DIVISOR + backlog_bytes);
    }

    /// To be called at each tick of the first core. `version` changes with the node's data, which was last current at `current_unix_ms`.
    pub(crate) fn tick(
        &self,
        budget: &Budget,
        host: &Arc<dyn Host>,
        now: Time,
        current_unix_ms: u64,
        version: impl FnOnce() -> u64,
    ) {
        let Some(config) = &self.config else {
            return;
        };
        self.set_memory_aside(budget);
        let mut state = lock(&self.state);
        attempt::release_stalled(&mut state);
        let idle_ms = u128::from(now.0.saturating_sub(state.ended_at.0));
        let is_idle = state.attempt.is_none() && !state.is_file_current();
        let has_moved = state
            .moved_at
            .take_if(|at| is_idle && now.0 >= at.0 + MOVES_PAUSE_MS)
            .is_some();
        let was_flushed = is_idle && std::mem::take(&mut state.was_flushed);
        if state.has_renewal_failed() || (has_moved || was_flushed) && state.every.is_some() {
            self.want(&mut state);
        } else if is_idle
            && !state.is_wanted
            && state
                .every
                .is_some_and(|every| idle_ms >= every.as_millis())
        {
            // The statistics take this lock too.
            drop(state);
            let version = version();
            let state = &mut *lock(&self.state);
            if !state.renews_file(version, config, host, now, current_unix_ms) {
                self.want(state);
            }
        }
    }

    /// Brings the next regular snapshot forward if the node has new ranges, since their former holders keep them until then.
    /// If it `has_only_copies`, further moves don't put that off.
    pub(crate) fn note_ranges(&self, complete: &RangeSet, has_only_copies: bool, now: Time) {
        let mut state = lock(&self.state);
        state.moved_at = complete
            .iter()
            .any(|range| !state.saved_ranges.contains(range))
            .then(|| state.moved_at.filter(|_| has_only_copies).unwrap_or(now));
    }

    /// Brings the next regular snapshot forward, so that a crash does not undo a flush.
    pub(crate) fn note_flush(&self) {
        lock(&self.state).was_flushed = true;
    }

    /// The seconds between snapshots, rounded up; 0: there are no regular ones.
    pub(crate) fn every_seconds(&self) -> u64 {
        let every = lock(&self.state).every.unwrap_or_default();
        every.as_secs() + u64::from(every.subsec_nanos() > 0)
    }

    pub(crate) fn set_every_seconds(&self, seconds: u32) {
        let age_max = self.config.as_ref().map(|config| config.age_max.as_secs());
        if let Some(age_max) = age_max.filter(|&most| most < seconds.into()) {
            tracing::warn!(
                "snapshots are {seconds} s apart now, but after a crash a snapshot is loaded only if it is at most {age_max} s old; raise --snapshot-max-age"
            );
        }
        lock(&self.state).every = (seconds > 0).then(|| Duration::from_secs(seconds.into()));
    }

    fn want(&self, state: &mut State) {
        state.is_wanted = true;
        self.is_active.store(true, Relaxed);
    }

    /// Whether the node has not served since it has loaded its file.
    pub(crate) fn is_file_current(&self) -> bool {
        lock(&self.state).is_file_current()
    }

    /// Asks for a snapshot with all writes so far. Returns the number for [`outcome`](Self::outcome). An attempt that
    /// is under way will do unless it is being closed, since it has the state at its end.
    ///
    /// # Errors
    /// There are no snapshots.
    pub(crate) fn request(&self) -> Result<u64, CommandError> {
        self.require()?;
        let mut state = lock(&self.state);
        let is_closing = state
            .attempt
            .as_ref()
            .map(|attempt| attempt.is_closed() && !attempt.is_outgrown());
        if is_closing != Some(false) {
            self.want(&mut state);
        }
        Ok(state.ended_count + u64::from(is_closing == Some(true)))
    }

    /// Whether the snapshot of a number, or a later one, was saved; `None` until that is known.
    pub(crate) fn outcome(&self, number: u64) -> Option<Result<(), String>> {
        let state = lock(&self.state);
        (state.ended_count > number).then(|| state.failure.clone().map_or(Ok(()), Err))
    }

    /// The other members stop at the same point of their logs. False if that was known.
    pub(crate) fn note_cluster_stop(&self) -> bool {
        let mut state = lock(&self.state);
        let is_new = !state.is_cluster_stop;
        state.is_cluster_stop |= state.last == Last::Planned;
        is_new
    }

    pub(crate) fn is_cluster_stop(&self) -> bool {
        lock(&self.state).is_cluster_stop
    }

    /// Whether the last snapshot is yet to come.
    pub(crate) fn will_save(&self) -> bool {
        !matches!(lock(&self.state).last, Last::Over { .. })
    }

    /// The node is to stop without a snapshot, or without waiting for it.
    pub(crate) fn skip_last(&self) {
        let last = &mut lock(&self.state).last;
        if !matches!(last, Last::Over { .. }) {
            *last = Last::Over { has_failed: false };
        }
    }

    /// To be called when no client is left: begins the last snapshot. True when the cores may end.
    pub(crate) fn save_last(&self) -> bool {
        let mut state = lock(&self.state);
        match state.last {
            // Once clients may have written, it finishes loading and then saves.
            Last::Planned if state.is_file_current() && self.early.get().is_none() => {
                state.last = Last::Over { has_failed: false }
            }
            Last::Planned => {
                state.last = Last::Due;
                self.want(&mut state);
            }
            Last::Due | Last::Over { .. } => {}
        }
        matches!(state.last, Last::Over { .. })
    }

    /// Whether the last snapshot was wanted, and could not be written.
    pub(crate) fn has_last_failed(&self) -> bool {
        lock(&self.state).last == Last::Over { has_failed: true }
    }

    /// To be called before the node serves.
    pub(crate) fn note_serving(&self, host: &dyn Host) {
        let is_unused = std::mem::take(&mut lock(&self.state).is_unused);
        if let Some(config) = self.config.as_ref().filter(|_| is_unused) {
            found::mark_used(config, host);
        }
    }

    /// How much of the present snapshot is read or written.
    pub(crate) fn progress_bytes(&self) -> u64 {
        let state = lock(&self.state);
        let written = state.attempt.as_ref().map(|attempt| attempt.bytes_count());
        state
            .load
            .as_ref()
            .map(|load| load.progress().0)
            .or(written)
            .unwrap_or(0)
    }

    pub(crate) fn saved_ranges(&self) -> RangeSet {
        lock(&self.state).saved_ranges.clone()
    }

    pub(crate) fn take_restored(&self) -> Option<Restored> {
        lock(&self.state).restored.take()
    }

    /// What INFO and the metrics show.
    pub(crate) fn stats(&self) -> Persistence {
        let state = lock(&self.state);
        Persistence {
            is_on: self.config.is_some(),
            loading: state.load.as_ref().map(|load| load.progress()),
            is_serving_early: self.early().is_some(),
            is_saving: state.attempt.is_some() || state.is_wanted,
            failure: state.any_failure().cloned(),
            ..state.stats.clone()
        }
    }
}
