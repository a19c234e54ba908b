//! The file as all caches of a process share it.

use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::dictionaries::Copies;
use super::header::Generation;
use super::planner::{Mailbox, Planner};
use super::regions::Regions;
use super::space::{Extent, Space, Stream};
use super::{Header, Location, Queue, Segment, SnapshotFigures};
use crate::Shares;

/// How a file is used.
#[derive(Clone, Debug, Default)]
pub struct LogConfig {
    /// The length that it is to have. It must have at least that already.
    pub file_bytes: u64,
    /// From the snapshot that will be loaded.
    pub saved: SnapshotFigures,
    /// Another number at each start.
    pub random: u64,
    /// Writes have a limit.
    pub is_rationed: bool,
    /// The caches that will use it.
    pub caches_count: usize,
    /// The most dictionaries that its records may need.
    pub dictionaries_max: usize,
    /// The strings of these keys are not compressed.
    pub exempt_prefixes: Vec<String>,
}

/// Hands out the room in a file, and takes it back.
pub struct Log {
    /// That of its file. Its regions are as they were at the start.
    pub header: Header,
    /// The segments that are to be written. Each is dropped when that is over, whatever the result.
    pub unwritten: Queue<Arc<Segment>>,
    /// Segments are begun while this is positive, and take their bytes from it.
    pub credit: AtomicI64,
    /// Whether plain strings may be compressed.
    pub compresses: AtomicBool,
    pub(crate) config: LogConfig,
    pub(super) dictionaries: Copies,
    pub(crate) regions: Arc<Regions>,
    state: Mutex<(Space, Planner)>,
    /// Some write has needed room since the last tick.
    has_writers: AtomicBool,
    /// Copies from the space, to be read without the lock.
    room_bytes: AtomicU64,
    is_short: AtomicBool,
    is_wanted: AtomicBool,
    revision: AtomicU64,
    synced_revision: AtomicU64,
}

impl Log {
    /// The log of a file that has this header.
    pub fn new(found: Header, config: LogConfig) -> Arc<Self> {
        let header = found.resized(config.file_bytes, config.saved);
        let regions = Regions::new(&header, found);
        let space = Space::new(
            &header,
            Arc::clone(&regions),
            Generation((config.random >> 48) as u16).next(),
        );
        let log = Self {
            header,
            unwritten: Queue::default(),
            credit: i64::MAX.into(),
            compresses: false.into(),
            dictionaries: Copies::new(config.dictionaries_max),
            config,
            regions,
            state: Mutex::new((space, Planner::default())),
            has_writers: false.into(),
            room_bytes: 0.into(),
            is_short: false.into(),
            is_wanted: false.into(),
            revision: 0.into(),
            synced_revision: 0.into(),
        };
        log.change(|space, _| space.refill());
        Arc::new(log)
    }

    /// What a new snapshot has to keep.
    pub fn snapshot_figures(&self) -> SnapshotFigures {
        SnapshotFigures {
            resizes_count: self.header.resizes_count,
            ..self.config.saved
        }
    }

    /// Whether the file had another length at the start.
    pub fn is_resized(&self) -> bool {
        self.header.file_bytes != self.regions.found.file_bytes
    }

    /// The memory of its dictionaries.
    pub fn dictionary_bytes(&self) -> usize {
        self.dictionaries.bytes()
    }

    /// Whether a record of the snapshot that is loaded was still there at the start.
    pub(crate) fn had_at_start(&self, location: &Location) -> bool {
        (self.regions.found).has(
            location.position,
            location.record_bytes(),
            self.config.saved,
        )
    }

    /// Whether a record's room has not been given to others since the start.
    pub fn has(&self, location: &Location) -> bool {
        self.regions.has(location.position, location.record_bytes())
    }

    // --- taking room back ---

    /// Decides what to compact or evict, if anything has changed. True if all caches have to [reclaim](crate::Cache::reclaim_flash).
    /// Unless it `may_reclaim`, it spares what a snapshot may point to.
    #[inline]
    pub fn plan(&self, shares: &Shares, may_reclaim: bool) -> bool {
        self.regions.has_changed.load(Relaxed)
            && self.regions.has_changed.swap(false, AcqRel)
            && self.change(|space, planner| {
                space.may_reclaim = may_reclaim;
                space.refill();
                may_reclaim && planner.plan(space, shares, self.has_writers.load(Relaxed))
            })
    }

    /// To be called several times a second.
    pub fn tick(&self) {
        self.state().1.tried.clear();
        self.has_writers.store(false, Relaxed);
        self.regions.note_change();
    }

    // --- the header ---

    /// A snapshot has all present stubs.
    pub fn note_snapshot(&self) {
        self.state().0.note_snapshot();
    }

    /// That snapshot has replaced the one before it.
    pub fn note_snapshot_saved(&self) {
        self.change(|space, _| space.drop_surplus());
    }

    /// Whether the file can be cut to its new length after the next snapshot.
    pub fn awaits_snapshot(&self) -> bool {
        self.state().0.is_surplus_empty()
    }

    /// Asks for a sync of the file, and returns what [`is_synced`](Self::is_synced) takes.
    pub fn request_sync(&self) -> u64 {
        self.change(|space, _| {
            space.revision += 1;
            space.revision
        })
    }

    /// Whether this revision of the header is durable, and all that was written before it.
    pub fn is_synced(&self, revision: u64) -> bool {
        self.synced_revision.load(Relaxed) >= revision
    }

    /// Whether [`sync`](Self::sync) has to be called.
    #[inline]
    pub fn needs_sync(&self) -> bool {
        !self.is_synced(self.revision.load(Relaxed))
    }

    /// Has `save` write the header and make the file durable. One caller at a time.
    ///
    /// # Errors
    /// Those of `save`.
    pub fn sync<E>(&self, save: impl FnOnce(&Header) -> Result<(), E>) -> Result<(), E> {
        let (regions, revision) = self.change(|space, _| (space.entries(), space.revision));
        save(&Header {
            regions,
            ..self.header.clone()
        })?;
        self.change(|space, _| space.note_synced(revision));
        self.synced_revision.store(revision, Relaxed);
        self.regions.note_change();
        Ok(())
    }

    // --- for its caches ---

    pub(super) fn join(&self) -> Arc<Mailbox> {
        let mailbox = Arc::default();
        self.state().1.mailboxes.push(Arc::clone(&mailbox));
        mailbox
    }

    pub(super) fn may_compress(&self, key: &[u8]) -> bool {
        self.compresses.load(Relaxed)
            && !self
                .config
                .exempt_prefixes
                .iter()
                .any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    pub(super) fn has_credit(&self) -> bool {
        self.credit.load(Relaxed) > 0
    }

    pub(super) fn note_writer(&self) {
        if !self.has_writers.load(Relaxed) {
            self.has_writers.store(true, Relaxed);
        }
    }

    /// What is left for new records. Whoever asks is about to need some.
    pub(super) fn ask_for_room(&self) -> u64 {
        if !self.is_wanted.load(Relaxed) {
            self.change(|space, _| space.is_wanted = true);
            self.regions.note_change();
        }
        self.room_bytes.load(Relaxed)
    }

    /// Whether new records have less than a region, and somebody has asked for more.
    pub(super) fn lacks_room(&self) -> bool {
        self.is_wanted.load(Relaxed)
            && self.room_bytes.load(Relaxed) < self.regions.grid.region_bytes
    }

    /// Whether new records are about to find no room.
    pub fn is_short(&self) -> bool {
        self.is_short.load(Relaxed)
    }

    pub(super) fn claim(
        &self,
        stream: Stream,
        bytes_min: usize,
        bytes_max: usize,
    ) -> Option<Extent> {
        let extent = self.change(|space, _| space.claim(stream, bytes_min, bytes_max));
        self.regions.note_change();
        extent.inspect(|one| {
            _ = self
                .credit
                .fetch_sub((one.len as u64).cast_signed(), Relaxed);
        })
    }

    /// So many bytes of the segment at `position` were too few for a record.
    pub(super) fn note_slack(&self, position: u64, bytes: usize) {
        self.state()
            .0
            .add_slack(self.regions.region_of(position), bytes as u64);
    }

    fn change<R>(&self, change: impl FnOnce(&mut Space, &mut Planner) -> R) -> R {
        let (space, planner) = &mut *self.state();
        let result = change(space, planner);
        self.room_bytes
            .store(space.room_bytes(Stream::New), Relaxed);
        self.is_short.store(space.is_short(), Relaxed);
        self.is_wanted.store(space.is_wanted, Relaxed);
        self.revision.store(space.revision, Relaxed);
        result
    }

    fn state(&self) -> MutexGuard<'_, (Space, Planner)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::{Header, Log, LogConfig, Stream};
    use crate::flash::writer::Writer;

    const FILE_BYTES: u64 = 80 << 20;

    fn empty_log() -> std::sync::Arc<Log> {
        let config = LogConfig {
            file_bytes: FILE_BYTES,
            ..LogConfig::default()
        };
        let log = Log::new(Header::new(7, FILE_BYTES), config);
        log.change(|space, _| space.refill());
        log
    }

    /// Takes all room for new records but for so many regions. The result keeps it from being reused.
    fn fill(log: &Log, left_count: u64) -> Vec<impl Sized> {
        let region_bytes = log.regions.grid.region_bytes;
        let claim = || {
            (log.ask_for_room() > left_count * region_bytes).then_some(())?;
            log.claim(Stream::New, 1, usize::MAX)
        };
        std::iter::from_fn(claim).collect()
    }

    #[test]
    fn compaction_takes_no_room_that_new_records_were_promised() {
        let log = empty_log();
        let _used = fill(&log, 1);
        let room_bytes = log.ask_for_room();
        assert!(room_bytes > 0 && log.claim(Stream::Moved, 1, 1).is_some());
        assert_eq!(log.ask_for_room(), room_bytes);
        assert!(log.claim(Stream::New, 1, 1).is_some());
    }

    #[test]
    fn a_file_without_room_has_no_headroom() {
        let log = empty_log();
        let writer = Writer::new(16 << 20, &log);
        assert!(writer.headroom_bytes() > 0);
        let _used = fill(&log, 0);
        assert_eq!(writer.headroom_bytes(), 0);
    }
}
