//! Collects one cache's records in segments. They can be read from there until they are on the disk.

use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use super::regions::Pin;
use super::space::{Extent, Stream};
use super::{Aligned, BLOCK_BYTES, Log, record};
use crate::Lag;

/// The segments in memory take this fraction of the cache's.
const MEMORY_DIVISOR: usize = 8;
/// At 80 MB/s, this much bridges a disk that stalls for 0.4 s.
const MEMORY_BYTES_MAX: usize = 32 << 20;
/// One write of the longest string can displace two of them. This is in a shard's fixed memory.
const OVERDRAFT_BYTES: usize = 1 << 20;
/// The segments' memory has room for so many of the usual length: at least, and at most.
const SEGMENTS: (usize, usize) = (16, 512);
const SEGMENT_BYTES_MAX: usize = 512 << 10;
/// The open segments of all caches take at most this fraction of a region.
const REGION_DIVISOR: usize = 4;
/// Nothing waits for a disk that has written no segment during so many ticks, or for a region that has not come for so long.
const STUCK_TICKS: u8 = 10;

/// The most memory that segments take in a cache that starts with `memory_bytes`.
pub(super) fn segments_bytes_max(memory_bytes: usize) -> usize {
    (memory_bytes / MEMORY_DIVISOR).min(MEMORY_BYTES_MAX)
}

/// Records that are written together.
pub struct Segment {
    position: u64,
    buffer: Aligned,
    len: usize,
    /// What it has of the file.
    len_max: usize,
    has_failed: AtomicBool,
    _pin: Pin,
}

/// Segments that were on their way to the disk at some moment.
#[derive(Default)]
pub struct Unwritten(Vec<Weak<Segment>>);

impl Segment {
    fn new(Extent { position, len, pin }: Extent, buffer: Aligned) -> Self {
        Self {
            position,
            buffer,
            len: 0,
            len_max: len,
            has_failed: false.into(),
            _pin: pin,
        }
    }

    /// Where it begins in the log.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// What is to be written.
    pub fn blocks(&self) -> &[u8] {
        &self.buffer[..self.len.next_multiple_of(BLOCK_BYTES)]
    }

    /// It could not be written, so its keys will be evicted.
    pub fn fail(&self) {
        self.has_failed.store(true, Relaxed);
    }

    /// Returns the record's position and its checksum.
    fn append<'a>(&mut self, parts: impl Iterator<Item = &'a [u8]>, bytes: usize) -> (u64, u32) {
        let (position, start) = (self.position + self.len as u64, self.len);
        self.len += bytes;
        (
            position,
            record::encode(position, parts, &mut self.buffer[start..self.len]),
        )
    }
}

impl Unwritten {
    /// Whether their writes have ended by now.
    pub fn is_over(&self) -> bool {
        self.0.iter().all(|segment| segment.strong_count() <= 1)
    }
}

pub(crate) struct Writer {
    log: Arc<Log>,
    /// By stream.
    open: [Option<Segment>; 2],
    sealed: Vec<Arc<Segment>>,
    spare: Vec<Aligned>,
    /// The positions of segments that could not be written.
    pub(crate) failed: Vec<Range<u64>>,
    segment_bytes: usize,
    stuck_ticks: u8,
    roomless_ticks: u8,
    /// The regions that had been reused at the last tick.
    regions_count: u64,
    /// Of the open and the sealed segments.
    used_bytes: usize,
    pub(super) bytes_max: usize,
}

impl Writer {
    pub(super) fn new(memory_bytes: usize, log: &Arc<Log>) -> Self {
        let [file_bytes, region_bytes] = [log.regions.grid.bytes, log.regions.grid.region_bytes]
            .map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let bytes_max = segments_bytes_max(memory_bytes).min(file_bytes / 4);
        let bytes = (bytes_max / SEGMENTS.0)
            .min(region_bytes / REGION_DIVISOR / log.config.caches_count.max(1));
        let segment_bytes = bytes.clamp(BLOCK_BYTES, SEGMENT_BYTES_MAX) / BLOCK_BYTES * BLOCK_BYTES;
        Self {
            log: Arc::clone(log),
            open: [None, None],
            sealed: Vec::new(),
            spare: Vec::new(),
            failed: Vec::new(),
            segment_bytes,
            stuck_ticks: 0,
            roomless_ticks: 0,
            regions_count: 0,
            used_bytes: 0,
            bytes_max: bytes_max.min(SEGMENTS.1 * segment_bytes),
        }
    }

    // --- its pace ---

    /// How far the disk would be behind after so many more bytes. Nobody waits for the write limit, or for a disk that is stuck.
    pub(crate) fn lag(&self, bytes: usize) -> Lag {
        if bytes > 0 {
            self.log.note_writer();
        }
        match self.is_awaited() {
            true => self.true_lag(bytes),
            false => Lag::None,
        }
    }

    /// Whether so many bytes at once are too much. They may be even if the disk is idle.
    pub(crate) fn is_outrun_by(&self, bytes: usize) -> bool {
        self.lag(bytes) == Lag::Much
            || self.is_awaited() && self.used_bytes + bytes > self.bytes_max
    }

    /// How much it takes at once even while writes wait for it. Nothing is held back for a disk that nobody waits for.
    pub(crate) fn headroom_bytes(&self) -> usize {
        if !self.is_awaited() {
            return usize::MAX;
        }
        // The last half of a region is for the writes that were let in.
        let file_bytes =
            (self.awaited_room_bytes()).saturating_sub(self.log.regions.grid.region_bytes / 2);
        (self.bytes_max + OVERDRAFT_BYTES / 2)
            .saturating_sub(self.used_bytes.max(self.bytes_max / 4 * 3))
            .min(usize::try_from(file_bytes).unwrap_or(usize::MAX))
    }

    /// The file's room for new records. It counts as endless once nobody waits for more.
    fn awaited_room_bytes(&self) -> u64 {
        let room_bytes = self.log.ask_for_room();
        if self.roomless_ticks < STUCK_TICKS {
            room_bytes
        } else {
            u64::MAX
        }
    }

    fn is_awaited(&self) -> bool {
        self.log.has_credit() && self.stuck_ticks < STUCK_TICKS
    }

    fn true_lag(&self, bytes: usize) -> Lag {
        let used_bytes = if self.sealed.is_empty() {
            0
        } else {
            self.used_bytes + bytes
        };
        let (room_bytes, region_bytes) = (
            self.awaited_room_bytes(),
            self.log.regions.grid.region_bytes,
        );
        if used_bytes > self.bytes_max / 4 * 3
            || room_bytes < region_bytes.min(region_bytes / 2 + bytes as u64)
        {
            Lag::Much
        } else if used_bytes > self.bytes_max / 2 || room_bytes < region_bytes {
            Lag::Some
        } else {
            Lag::None
        }
    }

    /// Whether the disk keeps up with ease.
    pub(crate) fn is_relaxed(&self) -> bool {
        self.log.has_credit() && self.true_lag(0) == Lag::None && !self.log.lacks_room()
    }

    /// Whether compaction may add a record now. It comes before the clients' writes only when the file is short of room.
    pub(crate) fn takes_moved(&self, stored_len: usize) -> bool {
        let eighths = if self.log.is_short() { 5 } else { 3 };
        self.log.has_credit()
            && (self.sealed.is_empty()
                || self.used_bytes + stored_len <= self.bytes_max / 8 * eighths)
    }

    pub(super) fn tick(&mut self) {
        let next = |ticks: u8, waits: bool| if waits { ticks.saturating_add(1) } else { 0 };
        let count = self.log.regions.renewed_count();
        let has_progress = std::mem::replace(&mut self.regions_count, count) != count;
        self.stuck_ticks = next(self.stuck_ticks, !self.sealed.is_empty());
        self.roomless_ticks = next(self.roomless_ticks, self.log.lacks_room() && !has_progress);
    }

    // --- writing ---

    /// Whether a new string that is stored in so many bytes is likely to be taken now.
    pub(crate) fn has_room(&self, stored_len: usize) -> bool {
        let bytes = record::HEADER_BYTES + stored_len;
        self.fits_open(Stream::New, bytes)
            || self.log.has_credit()
                && self.used_bytes < self.bytes_max + OVERDRAFT_BYTES
                && self.log.ask_for_room() >= bytes as u64
    }

    fn fits_open(&self, stream: Stream, bytes: usize) -> bool {
        self.open[stream as usize]
            .as_ref()
            .is_some_and(|open| open.len + bytes <= open.len_max)
    }

    /// Returns the record's position and its checksum.
    pub(super) fn append<'a>(
        &mut self,
        stream: Stream,
        parts: impl Iterator<Item = &'a [u8]>,
        stored_len: usize,
    ) -> Option<(u64, u32)> {
        let bytes = record::HEADER_BYTES + stored_len;
        if !self.fits_open(stream, bytes) {
            let blocks_bytes = bytes.next_multiple_of(BLOCK_BYTES);
            (blocks_bytes as u64 <= self.log.regions.grid.region_bytes
                && (stream == Stream::Moved || self.has_room(stored_len)))
            .then_some(())?;
            // It would waste much of the open one.
            if bytes > (self.segment_bytes / 8).max(BLOCK_BYTES) {
                let mut own = self.begin(stream, blocks_bytes, blocks_bytes)?;
                let appended = own.append(parts, bytes);
                self.seal_full(own);
                return Some(appended);
            }
            let next = self.begin(stream, blocks_bytes, self.segment_bytes)?;
            if let Some(full) = self.open[stream as usize].replace(next) {
                self.seal_full(full);
            }
        }
        Some(self.open[stream as usize].as_mut()?.append(parts, bytes))
    }

    fn begin(&mut self, stream: Stream, bytes_min: usize, bytes_max: usize) -> Option<Segment> {
        let extent = self.log.claim(stream, bytes_min, bytes_max)?;
        let spare = self.spare.pop_if(|one| one.len() == bytes_max);
        self.used_bytes += bytes_max;
        self.spare
            .truncate(self.bytes_max.saturating_sub(self.used_bytes) / self.segment_bytes);
        Some(Segment::new(
            extent,
            spare.unwrap_or_else(|| Aligned::new(bytes_max)),
        ))
    }

    fn seal_full(&mut self, segment: Segment) {
        self.log
            .note_slack(segment.position, segment.len_max - segment.len);
        self.seal(segment);
    }

    /// Has the open segments written whose positions `is_meant`.
    pub(crate) fn seal_open(&mut self, is_meant: impl Fn(u64) -> bool) {
        for open in self
            .open
            .each_mut()
            .map(|one| one.take_if(|open| is_meant(open.position)))
            .into_iter()
            .flatten()
        {
            self.seal(open);
        }
    }

    fn seal(&mut self, mut segment: Segment) {
        let padding = segment.len..segment.blocks().len();
        segment.buffer[padding].fill(0);
        let segment = Arc::new(segment);
        self.log.unwritten.push(Arc::clone(&segment));
        self.sealed.push(segment);
    }

    // --- what is not written yet ---

    /// The stored bytes of a record, and what follows them.
    pub(crate) fn find(&self, position: u64) -> Option<&[u8]> {
        let mut segments = self
            .open
            .iter()
            .flatten()
            .chain(self.sealed.iter().map(Arc::as_ref));
        segments.find_map(|one| {
            one.buffer[..one.len].get(
                usize::try_from(position.checked_sub(one.position)?).ok()? + record::HEADER_BYTES..,
            )
        })
    }

    pub(crate) fn unwritten(&self) -> Unwritten {
        Unwritten(self.sealed.iter().map(Arc::downgrade).collect())
    }

    #[inline]
    pub(crate) fn drop_written(&mut self) {
        if self.sealed.is_empty() {
            return;
        }
        for one in self
            .sealed
            .extract_if(.., |one| Arc::strong_count(one) == 1)
            .filter_map(Arc::into_inner)
        {
            (self.stuck_ticks, self.used_bytes) = (0, self.used_bytes - one.buffer.len());
            if one.has_failed.load(Relaxed) {
                self.failed
                    .push(one.position..one.position + one.len as u64);
            }
            if one.buffer.len() == self.segment_bytes {
                self.spare.push(one.buffer);
            }
        }
    }
}
