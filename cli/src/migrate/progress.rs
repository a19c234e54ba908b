//! What the threads of a migration share: counts, the rate, and the line that shows them.

use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use signal_hook::consts::SIGTERM;

use super::{Done, Failure};
use crate::line::{Line, bar};
use crate::size::Size;
use crate::tool::Ending;

/// Where a line can't be overwritten, a new one follows after this time.
const LOG_GAP: Duration = Duration::from_secs(1);
/// How long an interrupted copy may take to delete its unfinished key.
const CLEANUP_MAX: Duration = Duration::from_secs(3);
/// Further reasons are counted as one.
const REASONS_MAX: usize = 50;
const EXAMPLES_MAX: usize = 3;
const EXAMPLE_BYTES_MAX: usize = 60;
/// The one reason that leaves the exit code at 0: backup scripts rely on that, and no option could keep the flags.
pub(super) const ONLY_FLAGS: &str = "only their memcached flags, which Redis's format can't carry";

#[derive(Default)]
pub(super) struct Progress {
    /// The keys of the source, as far as they are known, and those that were read.
    pub(super) total_count: AtomicU64,
    pub(super) read_count: AtomicU64,
    pub(super) copied_count: AtomicU64,
    pub(super) expired_count: AtomicU64,
    pub(super) followed_count: AtomicU64,
    /// The followers are to catch up and end, and a copy is to stop.
    pub(super) is_ending: AtomicBool,
    /// A mirror has seen writes after its last round.
    pub(super) is_still_written: AtomicBool,
    /// In bytes a second; 0 for no limit.
    rate: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When the bytes so far may have been sent.
    paced_until: Option<Instant>,
    /// By server.
    lags: BTreeMap<String, Lag>,
    /// By reason: the hashes of all names, since a key can be read many times, and some of the names.
    left_out: BTreeMap<String, (HashSet<u64>, Vec<String>)>,
}

/// How far the target is behind a source.
pub(super) struct Lag {
    /// With PSYNC: the length of the writes that it lacks.
    pub(super) bytes: Option<u64>,
    /// Without: it may lack those after this.
    pub(super) since: Option<Instant>,
    /// The keys that wait for another copy.
    pub(super) keys_count: usize,
}

fn example(name: &[u8]) -> String {
    format!(
        "\"{}\"",
        name[..name.len().min(EXAMPLE_BYTES_MAX)].escape_ascii()
    )
}

impl Progress {
    pub(super) fn new(rate: Size) -> Arc<Self> {
        Arc::new(Self {
            rate: rate.0,
            ..Self::default()
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the rate allows so many more bytes.
    pub(super) fn pace(&self, bytes_count: usize) {
        if self.rate > 0 {
            let (now, mut state) = (Instant::now(), self.state());
            let start = state.paced_until.map_or(now, |until| until.max(now));
            state.paced_until =
                Some(start + Duration::from_secs_f64(bytes_count as f64 / self.rate as f64));
            drop(state);
            sleep(start - now);
        }
    }

    pub(super) fn leave_out(&self, name: &[u8], reason: &str) {
        let all = &mut self.state().left_out;
        let has_room = all.len() < REASONS_MAX || all.contains_key(reason);
        let (hashes, names) = all
            .entry(if has_room { reason } else { "other reasons" }.to_owned())
            .or_default();
        if hashes.insert(hashes.hasher().hash_one(name)) && names.len() < EXAMPLES_MAX {
            names.push(example(name));
        }
    }

    /// The same for keys whose names are not known.
    pub(super) fn leave_out_unnamed(&self, what: String) {
        self.state().left_out.entry(what).or_default();
    }

    /// A key is about to be copied again, so it no longer counts as left out.
    pub(super) fn retry(&self, name: &[u8]) {
        self.state().left_out.retain(|_, (hashes, names)| {
            let had_it = hashes.remove(&hashes.hasher().hash_one(name));
            names.retain(|one| !had_it || *one != example(name));
            !had_it || !hashes.is_empty()
        });
    }

    pub(super) fn set_lag(&self, server: &str, lag: Lag) {
        self.state().lags.insert(server.to_owned(), lag);
    }

    fn text(&self, is_following: bool) -> String {
        if is_following {
            let State { lags, left_out, .. } = &*self.state();
            let lag = match lags.values().filter_map(|lag| lag.since).min() {
                Some(since) => format!("{:.1} s", since.elapsed().as_secs_f64()),
                None => format!(
                    "{} bytes",
                    lags.values().filter_map(|lag| lag.bytes).sum::<u64>()
                ),
            };
            let keys: usize = lags.values().map(|lag| lag.keys_count).sum();
            let count = self.followed_count.load(Relaxed);
            let text = format!("following: {count} writes, lag {lag}, {keys} keys to copy again");
            let missing = left_out.iter().filter(|(reason, _)| *reason != ONLY_FLAGS);
            return match missing.map(|(_, (hashes, _))| hashes.len()).sum() {
                0_usize => text,
                count => format!("{text}, {count} left out"),
            };
        }
        let read = self.read_count.load(Relaxed);
        let total = self.total_count.load(Relaxed).max(read).max(1);
        format!("{}, {read} keys", bar(read, total))
    }

    /// Runs each job in a thread, and shows the progress until all are done or one fails. A signal lets followers catch
    /// up and end, and interrupts a copy. A second one ends all at once.
    pub(super) fn watch(
        self: &Arc<Self>,
        jobs: Vec<impl FnOnce(&Self) -> Done + Send + 'static>,
    ) -> Done<Ending> {
        let (mut line, jobs_count, (sender, results)) = (Line::new()?, jobs.len(), mpsc::channel());
        signal_hook::flag::register(SIGTERM, Arc::clone(&line.interrupted))?;
        for job in jobs {
            let (progress, sender) = (Arc::clone(self), sender.clone());
            spawn(move || sender.send(job(&progress)));
        }
        drop(sender);
        let (mut shown, mut done_count, mut cancelled) = (Instant::now(), 0, None);
        let result = loop {
            let is_interrupted = line.wait();
            let is_following = self.state().lags.len() == jobs_count;
            if line.is_terminal || shown.elapsed() >= LOG_GAP {
                line.show(self.text(is_following));
                shown = Instant::now();
            }
            match results.try_recv() {
                Ok(Ok(()) | Err(Failure::Interrupted)) => done_count += 1,
                Ok(Err(failure)) => break Err(failure),
                Err(mpsc::TryRecvError::Empty) => {}
                Err(mpsc::TryRecvError::Disconnected) => {
                    break Err(Failure::Other("a thread has failed".into()));
                }
            }
            if is_interrupted && !is_following {
                cancelled.get_or_insert_with(Instant::now);
            }
            if done_count == jobs_count {
                break Ok(cancelled.map_or(Ending::Well, |_| Ending::Interrupted));
            }
            if is_interrupted && self.is_ending.swap(true, Relaxed)
                || cancelled.is_some_and(|at| at.elapsed() > CLEANUP_MAX)
            {
                break Ok(Ending::Interrupted);
            }
            line.interrupted.fetch_and(!is_interrupted, Relaxed);
        };
        line.end();
        result
    }

    /// Prints the counts after `verb`, and what was left out. That makes an ending unwell.
    pub(super) fn report(&self, verb: &str, ending: Done<Ending>) -> Done<Ending> {
        let more = [
            (&self.expired_count, "had expired"),
            (&self.followed_count, "writes were followed"),
        ];
        let is_whole = matches!(ending, Ok(Ending::Well));
        let mut text = format!(
            "{verb} {}{} keys",
            if is_whole { "" } else { "only " },
            self.copied_count.load(Relaxed)
        );
        for (count, what) in more.map(|(count, what)| (count.load(Relaxed), what)) {
            text.extend((count > 0).then(|| format!("; {count} {what}")));
        }
        if ending.is_ok() || self.read_count.load(Relaxed) > 0 {
            say!("{text}");
        }
        let left_out = &self.state().left_out;
        for (reason, (hashes, names)) in left_out {
            let count = hashes.len();
            if count == 0 {
                say!("left out: {reason}");
                continue;
            }
            let more = if count > names.len() { ", ..." } else { "" };
            say!(
                "left out: {count} ({}{more}): {}",
                names.join(", "),
                reason.replace(char::is_control, " ")
            );
        }
        match ending {
            Ok(Ending::Well) if left_out.keys().any(|reason| reason != ONLY_FLAGS) => {
                Ok(Ending::Unwell)
            }
            other => other,
        }
    }
}
