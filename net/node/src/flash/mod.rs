//! The flash tier's file, and how well its disk works. docs/internals/flash.md has the whole tier.

mod pace;
mod queue;
mod sync;

use std::fmt::Display;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use fulmar_engine::Time;
use fulmar_engine::flash::{FlashStats, Header, Log, LogConfig, SnapshotFigures};
use fulmar_engine::limits::DICTIONARY_BYTES_MAX;
use fulmar_shard::{Account, Budget, Charge, Flash};

use self::pace::Pace;
pub(crate) use self::queue::{DiskQueue, Waiting};
pub(crate) use self::sync::SnapshotSync;
use crate::config::Config;
use crate::config::flash::FlashConfig;
use crate::host::{Descriptor, Host};
use crate::locks::lock;
use crate::stats::commands::Durations;

/// The dictionaries of its records take at most this fraction of the memory limit.
const DICTIONARIES_DIVISOR: u64 = 64;
/// What is unused of the write limit is kept for so long.
const BURST_MS: u64 = 10_000;
/// After a failed write there is none for so long.
const PAUSE_MS: u64 = 1_000;
/// Each kind of trouble is logged once in this time.
const WARNING_MS: u64 = 60_000;
const BAD_RECORD: &str = "a record is damaged, and its key is evicted";

/// What has happened on the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounts {
    /// The time of each successful read, from when it was asked for.
    pub reads: Durations,
    /// The sum of these.
    pub read_us: u64,
    /// In whole blocks.
    pub read_bytes: u64,
    /// The same.
    pub written_bytes: u64,
    /// Those that are being written now.
    pub writing_bytes: u64,
    /// Reads that failed, took too long, or found a bad record.
    pub failed_reads: u64,
    /// Writes that failed.
    pub failed_writes: u64,
}

impl DiskCounts {
    fn add(&mut self, other: &Self) {
        self.reads
            .0
            .iter_mut()
            .zip(other.reads.0)
            .for_each(|(sum, more)| *sum += more);
        self.read_us += other.read_us;
        self.read_bytes += other.read_bytes;
        self.written_bytes += other.written_bytes;
        self.failed_reads += other.failed_reads;
        self.failed_writes += other.failed_writes;
    }
}

#[derive(Clone, Copy)]
enum Trouble {
    ReadError,
    BadRecord,
    SlowRead,
    WriteError,
    SlowWrite,
    NoSync,
}

/// A file that has no shards yet.
pub(crate) struct OpenedFlash {
    config: FlashConfig,
    descriptor: Descriptor,
    log: Arc<Log>,
}

impl OpenedFlash {
    /// `saved` is what the snapshot that will be loaded says of the file.
    pub(crate) fn open(
        all: &Config,
        saved: Option<(u64, SnapshotFigures)>,
        host: &dyn Host,
    ) -> Result<Option<Self>, String> {
        let open = |config: FlashConfig| {
            let opened = host.open_flash(
                &config.file(),
                &Header::new(host.random(), config.bytes_max),
            );
            let (descriptor, header) = opened.map_err(|error| {
                format!(
                    "cannot use {}: {error}{}",
                    config.file().display(),
                    host.access_advice(&config.directory, &error)
                )
            })?;
            tracing::info!(
                bytes = config.bytes_max,
                "flash is on: cold evictable strings go to {}",
                config.file().display()
            );
            let dictionaries_max = usize::try_from(all.memory_bytes_max / DICTIONARIES_DIVISOR)
                .unwrap_or(usize::MAX)
                / DICTIONARY_BYTES_MAX;
            let log_config = LogConfig {
                file_bytes: config.bytes_max,
                saved: saved
                    .filter(|&(id, _)| id == header.id)
                    .map_or_default(|(_, figures)| figures),
                random: host.random(),
                is_rationed: config.write_limit.is_some(),
                caches_count: all.shards.into(),
                dictionaries_max: dictionaries_max.max(2),
                exempt_prefixes: all.compression_exempt.clone(),
            };
            Ok(Self {
                log: Log::new(header, log_config),
                config,
                descriptor,
            })
        };
        all.flash.clone().map(open).transpose()
    }

    pub(crate) fn id(&self) -> u64 {
        self.log.header.id
    }
}

pub(crate) struct FlashFile {
    pub(crate) tier: Arc<Flash>,
    pub(crate) config: FlashConfig,
    descriptor: Descriptor,
    writing_bytes: AtomicUsize,
    is_syncing: AtomicBool,
    /// It has a new length, and no snapshot was asked for since.
    is_resized: AtomicBool,
    /// 0 until the file is ready to be cut.
    cuts_until_ms: AtomicU64,
    state: Mutex<State>,
}

struct State {
    counts: DiskCounts,
    pace: Pace,
    dictionaries: Charge,
    credited_at: Time,
    paused_until: Time,
    /// By [`Trouble`].
    quiet_until: [Time; 6],
    /// At the last tick.
    stats: FlashStats,
}

impl FlashFile {
    pub(crate) fn new(
        OpenedFlash {
            config,
            descriptor,
            log,
        }: OpenedFlash,
        budget: &Arc<Budget>,
        now: Time,
    ) -> Self {
        config.write_limit.inspect(|&bytes| {
            log.credit
                .store(bytes.try_into().unwrap_or(i64::MAX), Relaxed);
        });
        let state = State {
            counts: DiskCounts::default(),
            pace: Pace::new(),
            dictionaries: Charge::new(Account::FlashFile, budget),
            credited_at: now,
            paused_until: now,
            quiet_until: [now; 6],
            stats: FlashStats::default(),
        };
        Self {
            is_resized: log.is_resized().into(),
            tier: Flash::new(log, budget),
            config,
            descriptor,
            writing_bytes: AtomicUsize::new(0),
            is_syncing: AtomicBool::new(false),
            cuts_until_ms: AtomicU64::new(0),
            state: Mutex::new(state),
        }
    }

    /// They are up to a tick old.
    pub(crate) fn counts(&self) -> DiskCounts {
        DiskCounts {
            writing_bytes: self.writing_bytes.load(Relaxed) as u64,
            ..lock(&self.state).counts
        }
    }

    /// Notes that a batch of replication would wait for the disk. False if that has been too slow lately.
    pub(crate) fn is_worth_waiting_for(&self) -> bool {
        let pace = &mut lock(&self.state).pace;
        pace.is_awaited = true;
        pace.is_sound()
    }

    /// Allows the next writes.
    pub(crate) fn tick(&self, compresses: bool, stats: &FlashStats, now: Time) {
        self.tier.log.tick();
        let before = std::mem::replace(&mut lock(&self.state).stats, *stats);
        if stats.damaged > before.damaged {
            lock(&self.state).counts.failed_reads += stats.damaged - before.damaged;
            self.warn(Trouble::BadRecord, BAD_RECORD, now);
        }
        let (log, mut state) = (&self.tier.log, lock(&self.state));
        log.compresses.store(compresses, Relaxed);
        state.dictionaries.set(log.dictionary_bytes());
        let ms = now
            .0
            .saturating_sub(std::mem::replace(&mut state.credited_at, now).0);
        let written_bytes = state.counts.written_bytes;
        state.pace.tick(written_bytes, ms);
        if now < state.paused_until {
            return;
        }
        drop(state);
        let bytes_in = |ms: u64| {
            self.config
                .write_limit
                .and_then(|bytes| (bytes.saturating_mul(ms) / 1_000).try_into().ok())
                .unwrap_or(i64::MAX)
        };
        let left = log.credit.update(Relaxed, Relaxed, |left| {
            left.saturating_add(bytes_in(ms)).min(bytes_in(BURST_MS))
        });
        if stats.skipped > before.skipped
            && left > 0
            && self
                .config
                .write_limit
                .is_none_or(|_| left > bytes_in(PAUSE_MS))
        {
            self.warn(
                Trouble::SlowWrite,
                "values leave memory faster than the disk takes them, so some are evicted",
                now,
            );
        }
    }

    fn pause_writes(&self, error: &std::io::Error, now: Time) {
        self.warn(
            Trouble::WriteError,
            format_args!("cannot write, so cold values are evicted: {error}"),
            now,
        );
        lock(&self.state).paused_until = Time(now.0 + PAUSE_MS);
        self.tier.log.credit.fetch_min(0, Relaxed);
    }

    fn warn(&self, trouble: Trouble, text: impl Display, now: Time) {
        let quiet_until = &mut lock(&self.state).quiet_until[trouble as usize];
        if now >= *quiet_until {
            *quiet_until = Time(now.0 + WARNING_MS);
            tracing::warn!("{}: {text}", self.config.file().display());
        }
    }
}
