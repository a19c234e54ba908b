//! Writes a snapshot. Each core lets its shard's stream catch up. When all have, the first core takes all shards at once
//! and ends the file there, so that it has a state that existed.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};

use fulmar_cluster::ShardIndex;
use fulmar_shard::snapshot::{Format, Occasion, Summary, encode_header};
use fulmar_shard::{Account, Bug, Charge, Shard};

use super::work::{Pace, take_all};
use crate::dispatch::Dispatcher;
use crate::locks::lock;
use crate::process::Process;
use crate::snapshots::attempt::{Attempt, OUTGROWN, backlog_bytes_kept};
use crate::snapshots::watchdog::{STALLED, Watchdog};
use crate::snapshots::{Last, State};

/// Deletions and effects can't wait. An attempt is given up once they have added this share of the memory limit
/// meanwhile, within these bounds.
const OVERRUN_DIVISOR: usize = 32;
const OVERRUN_BYTES: (usize, usize) = (4 << 20, 256 << 20);

/// The least and the most time for which long commands wait while it saves the results of the last ones.
const CLOSING_MS: (u64, u64) = (200, 10_000);
const ENDLESS: &str = "values are replaced faster than they can be saved";
const TOO_SLOW: &str = "the disk is too slow for the writes that arrive";

/// A core's part.
pub(super) struct Writer {
    attempt: Arc<Attempt>,
    has_caught_up: bool,
}

/// The first core's part: begins an attempt, ends it, and takes its result. True if the other cores should look.
pub(super) fn lead(dispatcher: &Dispatcher<'_>) -> bool {
    let (snapshots, budget) = (
        &dispatcher.process().snapshots,
        &dispatcher.process().budget,
    );
    let mut state = lock(&snapshots.state);
    let Some(attempt) = state.attempt.clone() else {
        let is_wanted = std::mem::take(&mut state.is_wanted);
        snapshots.is_active.store(is_wanted, Relaxed);
        if is_wanted && let Err(failure) = begin(&mut state, dispatcher) {
            end(&mut state, Err(failure), dispatcher);
        }
        return is_wanted;
    };
    if dispatcher.process().shares.saved().is_some()
        && let Some(outcome) = attempt.file.take_outcome()
    {
        attempt.is_closed.store(true, Relaxed);
        let ending = lock(&attempt.ending).unwrap_or(Err("it was not finished"));
        if attempt.is_outgrown() {
            (state.attempt, state.keeps_closing, state.is_wanted) = (None, false, true);
            return true;
        }
        let result = (outcome.map_err(|error| describe(&error, dispatcher)))
            .and_then(|()| ending.map_err(str::to_owned))
            .map(|(occasion, unix_ms, items)| {
                let bytes = attempt.bytes_count();
                let ms = dispatcher.now().time.0 - attempt.began.0;
                tracing::info!(items, bytes, ms, "saved a snapshot");
                let stats = &mut state.stats;
                (stats.saved_unix_ms, stats.saved_bytes, stats.saving_ms) = (unix_ms, bytes, ms);
                occasion
            });
        end(&mut state, result, dispatcher);
        return true;
    }
    if attempt.awaits_flash(dispatcher) {
        return false;
    }
    if attempt.is_stalled(budget, dispatcher.now().time) {
        attempt.close(Err(STALLED));
        state.stalled = Some(attempt);
        end(&mut state, Err(STALLED.to_owned()), dispatcher);
        return true;
    }
    if attempt.format < format_for(dispatcher.process()) {
        attempt.close(Err(OUTGROWN));
    }
    drop(state);
    lock(&attempt.memory).set(
        attempt
            .file
            .backlog_bytes()
            .saturating_sub(backlog_bytes_kept(budget)),
    );
    if !attempt.is_closed() && attempt.are_caught_up.iter().all(|one| one.load(Relaxed)) {
        attempt.finish(dispatcher);
    }
    false
}

/// The oldest that will do.
fn format_for(process: &Process) -> Format {
    if process.flash.is_some() {
        Format::Flash
    } else if process.learner.dictionaries_count() > 0 {
        Format::Compressed
    } else {
        Format::Plain
    }
}

fn describe(error: &std::io::Error, dispatcher: &Dispatcher<'_>) -> String {
    let (process, text) = (dispatcher.process(), error.to_string());
    (process.snapshots.config.iter()).fold(text, |text, config| {
        let advice = process.host.access_advice(&config.directory, error);
        format!("{}.new: {text}{advice}", config.file().display())
    })
}

fn begin(state: &mut State, dispatcher: &Dispatcher<'_>) -> Result<(), String> {
    assert!(state.attempt.is_none(), "one snapshot is written at a time");
    if state.stalled.is_some() {
        return Err(STALLED.to_owned());
    }
    let process = dispatcher.process();
    let config = process
        .snapshots
        .require()
        .map_err(|error| error.to_string())?;
    if !std::mem::take(&mut state.orphans).is_empty() && state.replaceable.take().is_some() {
        tracing::warn!(
            "this node's snapshot has ranges that moved to other nodes, which have not saved them yet. {}",
            crate::snapshots::found::KEPT
        );
    }
    if Bug::OverwritesRefusedSnapshot.is_on() {
        state.replaceable = crate::snapshots::found::stored_id(config, &*process.host);
    }
    let file = (process
        .host
        .create_snapshot(&config.file(), state.replaceable))
    .map_err(|error| describe(&error, dispatcher))?;
    // Without their rules, the next start could evict protected keys.
    process.shares.save_again(&process.host);
    let attempt = Attempt {
        id: process.host.random(),
        format: format_for(process),
        file,
        began: dispatcher.now().time,
        bytes_count: Mutex::new(0),
        overrun_bytes: AtomicUsize::new(0),
        behind_count: AtomicUsize::new(process.cores.len()),
        are_caught_up: process
            .cores
            .iter()
            .map(|_| AtomicBool::new(false))
            .collect(),
        is_closed: AtomicBool::new(false),
        ending: Mutex::new(None),
        ranges: OnceLock::new(),
        flash_sync: Mutex::new(None),
        changes_count: 0.into(),
        memory: Mutex::new(Charge::new(Account::Snapshots, &process.budget)),
        watchdog: Mutex::new(Watchdog::new(dispatcher.now().time)),
    };
    attempt.append(encode_header(attempt.id, attempt.format));
    state.attempt = Some(Arc::new(attempt));
    Ok(())
}

fn end(state: &mut State, result: Result<Occasion, String>, dispatcher: &Dispatcher<'_>) {
    if let (Ok(_), Some(attempt)) = (&result, &state.attempt) {
        state.stats.saved_changes_count = attempt.changes_count.load(Relaxed);
        state.saved_ranges = attempt.ranges.get().cloned().unwrap_or_default();
    }
    let snapshots = &dispatcher.process().snapshots;
    let mut id = state.attempt.take().map(|attempt| attempt.id);
    // A kept file has another name now.
    state.unmarked.take_if(|_| result.is_ok());
    if let Some(kept) = id.take_if(|_| std::mem::take(&mut state.keeps_closing) && result.is_ok()) {
        snapshots.mark_kept(kept, state, dispatcher.host());
    }
    state.ended_at = dispatcher.now().time;
    state.ended_count += 1;
    snapshots.closing_until_ms.store(0, Relaxed);
    match &result {
        Ok(_) => {
            (state.replaceable, state.is_unused) = (id, false);
            state.stats.saves_count += 1;
            dispatcher
                .process()
                .flash
                .iter()
                .for_each(|flash| flash.tier.log.note_snapshot_saved());
        }
        Err(failure) => {
            tracing::error!("cannot save a snapshot: {failure}");
            state.stats.failures_count += 1;
        }
    }
    // An attempt that began before the clients were gone may have ended too early, or failed because of them.
    let is_final = result
        .as_ref()
        .map_or(!state.is_wanted, |&one| one != Occasion::Running);
    // The file counts as saved, but without the rules the next start could evict its protected keys.
    let rules = dispatcher
        .process()
        .shares
        .saved()
        .filter(|_| result.is_ok());
    state.rules_failure = rules
        .and_then(Result::err)
        .map(|error| format!("the rules of the shares: {error}"));
    if let Some(failure) = &state.rules_failure {
        tracing::error!("cannot save a snapshot: {failure}");
        state.stats.failures_count += 1;
    }
    state.failure = result.err();
    if is_final && state.last == Last::Due {
        let has_failed = state.any_failure().is_some();
        (state.last, state.is_wanted) = (Last::Over { has_failed }, false);
    }
}

impl Writer {
    /// Joins the attempt that is under way, if the core's shard is free.
    pub(super) fn join(dispatcher: &Dispatcher<'_>) -> Option<Self> {
        let (process, own) = (dispatcher.process(), dispatcher.own_shard());
        let attempt = lock(&process.snapshots.state).attempt.clone();
        let mut tokens = dispatcher.tokens();
        let attempt = attempt
            .filter(|one| !one.is_closed() && dispatcher.take_for_chore(own, &mut tokens))?;
        tokens.shard(own).begin_saving(attempt.id, attempt.format);
        Some(Self {
            attempt,
            has_caught_up: false,
        })
    }

    /// `None` when it is done.
    pub(super) fn turn(&mut self, dispatcher: &Dispatcher<'_>) -> Option<Pace> {
        let (process, own, now) = (
            dispatcher.process(),
            dispatcher.own_shard(),
            dispatcher.now(),
        );
        let (attempt, mut tokens) = (&*self.attempt, dispatcher.tokens());
        if !dispatcher.take_for_chore(own, &mut tokens) {
            return Some(Pace::Now);
        }
        if attempt.is_closed() {
            tokens.shard(own).end_saving();
            return None;
        }
        let has_room = attempt.has_room(&process.budget);
        let takes_step =
            has_room && (!self.has_caught_up || attempt.behind_count.load(Relaxed) == 0);
        let saved = tokens.shard(own).save_some(takes_step, now, |block| {
            match has_room {
                true => attempt.overrun_bytes.store(0, Relaxed),
                false => _ = attempt.overrun_bytes.fetch_add(block.len(), Relaxed),
            }
            attempt.append(block)
        });
        let (least, most) = OVERRUN_BYTES;
        let overrun_max = (process.budget.limit() / OVERRUN_DIVISOR).clamp(least, most);
        let is_caught_up = match saved {
            Ok(is_caught_up) if attempt.overrun_bytes.load(Relaxed) <= overrun_max => is_caught_up,
            failed => {
                attempt.close(Err(failed.map_or(ENDLESS, |_| TOO_SLOW)));
                return Some(Pace::Now);
            }
        };
        attempt.are_caught_up[own.index()].store(is_caught_up, Relaxed);
        if is_caught_up && !std::mem::replace(&mut self.has_caught_up, true) {
            let behind_count = attempt.behind_count.fetch_sub(1, Relaxed);
            assert!(behind_count > 0, "each core catches up once");
        }
        Some(if takes_step && !is_caught_up {
            Pace::Now
        } else {
            Pace::Soon
        })
    }
}

impl Attempt {
    /// Closes a complete file once the records that it points to are durable.
    fn awaits_flash(&self, dispatcher: &Dispatcher<'_>) -> bool {
        let mut sync = lock(&self.flash_sync);
        if let Some(flash) = &dispatcher.process().flash
            && sync
                .take_if(|sync| flash.continue_sync(sync, dispatcher.now().time))
                .is_some()
        {
            self.file.close(matches!(*lock(&self.ending), Some(Ok(_))));
        }
        sync.is_some()
    }

    /// Ends the file if all streams can catch up in one step.
    fn finish(&self, dispatcher: &Dispatcher<'_>) {
        let (process, now) = (dispatcher.process(), dispatcher.now());
        let Some(mut tokens) = take_all(dispatcher) else {
            return;
        };
        let closing_until_ms = &process.snapshots.closing_until_ms;
        let indices = || (0..process.config.shards).map(ShardIndex);
        let step = |shard: &mut Shard| shard.save_some(true, now, |block| self.append(block));
        if !indices().all(|index| matches!(step(tokens.shard(index)), Ok(true))) {
            // For as long as it has taken so far, so that each try has more time than the last.
            if now.time.0 > closing_until_ms.load(Relaxed) + CLOSING_MS.0 {
                let ms = (now.time.0 - self.began.0).clamp(CLOSING_MS.0, CLOSING_MS.1);
                closing_until_ms.store(now.time.0 + ms, Relaxed);
            }
            return;
        }
        closing_until_ms.store(0, Relaxed);
        *lock(&self.flash_sync) = process.flash.as_ref().map(|flash| {
            flash.begin_sync(
                indices()
                    .map(|index| tokens.shard(index).flush_flash())
                    .collect(),
                now.time,
            )
        });
        let finish = |index| {
            self.changes_count
                .fetch_add(tokens.shard(index).changes_count(), Relaxed);
            tokens
                .shard(index)
                .finish_saving(now, |block| self.append(block))
        };
        let streams = indices().map(finish).collect();
        // A SAVE that comes later must see that this attempt is closed.
        let state = lock(&process.snapshots.state);
        let unix_ms = now.unix_ms.max(0).cast_unsigned();
        let mut summary = Summary {
            format: self.format,
            unix_ms: match state.last {
                Last::Due => unix_ms,
                _ => process.current_unix_ms(now),
            },
            occasion: match state.last {
                Last::Due if state.is_cluster_stop => Occasion::ClusterStop,
                Last::Due => Occasion::Stop,
                _ => Occasion::Running,
            },
            seeds: process.snapshots.seeds,
            node: process.cluster.as_ref().map(|shared| shared.own),
            libraries: dispatcher.scripts.library_records(),
            flash: None,
            streams,
        };
        if let Some(log) = process.flash.as_ref().map(|flash| &flash.tier.log) {
            summary.set_flash_file(log.header.id, log.snapshot_figures());
        }
        if let Some(shared) = process
            .cluster
            .as_ref()
            .filter(|_| !state.stale_ranges.is_empty())
            && let age_ms @ 1.. = shared.lease.stale_keys_age.ms(now.cluster_time())
        {
            summary.set_stale_ranges(&state.stale_ranges, unix_ms.saturating_sub(age_ms));
        }
        summary.set_saving_ms(now.time.0 - self.began.0);
        let free_bytes = process.budget.available().max(0).unsigned_abs();
        summary.set_memory_bytes(process.budget.limit().saturating_sub(free_bytes) as u64);
        self.ranges
            .get_or_init(|| summary.copies().map(|copy| copy.range).collect());
        self.append(summary.seal(self.id));
        self.close(Ok((summary.occasion, unix_ms, summary.items_count())));
    }
}
