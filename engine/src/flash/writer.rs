//! Collects one cache's records in segments. They can be read from there until they are on the disk.

use std::sync::Arc;

use super::{Aligned, BLOCK_BYTES, Log, record};

/// The segments in memory take this fraction of the cache's.
const MEMORY_DIVISOR: usize = 8;
/// At 80 MB/s, this much bridges a disk that stalls for 0.4 s.
const MEMORY_BYTES_MAX: usize = 32 << 20;
/// That has room for at least so many of the usual length.
const SEGMENTS_MIN: usize = 8;
const SEGMENT_BYTES_MAX: usize = 512 << 10;
/// Nothing waits for a disk that has written no segment during so many ticks.
const STUCK_TICKS: u8 = 10;

/// The most memory that segments take in a cache that starts with `memory_bytes`.
pub fn segments_bytes_max(memory_bytes: usize) -> usize {
    (memory_bytes / MEMORY_DIVISOR).min(MEMORY_BYTES_MAX)
}

/// Records that are written together.
pub struct Segment {
    position: u64,
    buffer: Aligned,
    len: usize,
}

impl Segment {
    /// Where it begins in the log.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// What is to be written.
    pub fn blocks(&self) -> &[u8] {
        &self.buffer[..self.len.next_multiple_of(BLOCK_BYTES)]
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

pub(crate) struct Writer {
    open: Option<Segment>,
    sealed: Vec<Arc<Segment>>,
    spare: Vec<Aligned>,
    segment_bytes: usize,
    stuck_ticks: u8,
    pub(crate) bytes_max: usize,
}

impl Writer {
    pub(super) fn new(memory_bytes: usize, log: &Log) -> Self {
        let quarter = usize::try_from(log.header.ring_bytes() / 4).unwrap_or(usize::MAX);
        let bytes_max = segments_bytes_max(memory_bytes).min(quarter);
        let blocks_count = (bytes_max / SEGMENTS_MIN).min(SEGMENT_BYTES_MAX) / BLOCK_BYTES;
        Self {
            open: None,
            sealed: Vec::new(),
            spare: Vec::new(),
            stuck_ticks: 0,
            segment_bytes: blocks_count.max(1) * BLOCK_BYTES,
            bytes_max,
        }
    }

    fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.open.iter().chain(self.sealed.iter().map(Arc::as_ref))
    }

    fn free_bytes(&self) -> usize {
        self.bytes_max
            .saturating_sub(self.segments().map(|one| one.buffer.len()).sum())
    }

    /// Whether the disk keeps up with ease.
    pub(crate) fn is_relaxed(&self, log: &Log) -> bool {
        log.has_credit() && self.free_bytes() >= self.bytes_max / 2
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.free_bytes() < self.bytes_max / 2 && self.stuck_ticks < STUCK_TICKS
    }

    pub(super) fn tick(&mut self) {
        self.stuck_ticks = self
            .stuck_ticks
            .saturating_add(u8::from(!self.sealed.is_empty()));
    }

    /// Whether a string that is stored in so many bytes can be appended now.
    pub(crate) fn has_room(&self, stored_len: usize, log: &Log) -> bool {
        let bytes = record::HEADER_BYTES + stored_len;
        self.fits_open(bytes, log)
            || log.has_credit()
                && bytes.next_multiple_of(BLOCK_BYTES).max(self.segment_bytes) <= self.free_bytes()
    }

    /// Other caches may have gone round the ring since it was begun.
    fn fits_open(&self, bytes: usize, log: &Log) -> bool {
        self.open
            .as_ref()
            .is_some_and(|open| open.len + bytes <= open.buffer.len() && !log.is_old(open.position))
    }

    /// Returns the record's position and its checksum.
    pub(super) fn append<'a>(
        &mut self,
        parts: impl Iterator<Item = &'a [u8]>,
        stored_len: usize,
        log: &Log,
    ) -> Option<(u64, u32)> {
        let bytes = self
            .has_room(stored_len, log)
            .then_some(record::HEADER_BYTES + stored_len)?;
        let begin = |buffer: Aligned| Segment {
            position: log.claim(buffer.len()),
            buffer,
            len: 0,
        };
        if !self.fits_open(bytes, log) {
            // It would waste much of the open one.
            if bytes > self.segment_bytes / 4 {
                self.spare
                    .truncate(self.free_bytes().saturating_sub(bytes) / self.segment_bytes);
                let mut own = begin(Aligned::new(bytes));
                let appended = own.append(parts, bytes);
                self.seal(own, log);
                return Some(appended);
            }
            self.seal_open(log);
            self.open = Some(begin(
                self.spare
                    .pop()
                    .unwrap_or_else(|| Aligned::new(self.segment_bytes)),
            ));
        }
        Some(self.open.as_mut()?.append(parts, bytes))
    }

    pub(crate) fn seal_open(&mut self, log: &Log) {
        if let Some(open) = self.open.take() {
            self.seal(open, log);
        }
    }

    fn seal(&mut self, mut segment: Segment, log: &Log) {
        let padding = segment.len..segment.blocks().len();
        segment.buffer[padding].fill(0);
        let segment = Arc::new(segment);
        log.unwritten.push(Arc::clone(&segment));
        self.sealed.push(segment);
    }

    /// The stored bytes of a record, and what follows them.
    pub(super) fn find(&self, position: u64) -> Option<&[u8]> {
        self.segments().find_map(|one| {
            one.buffer[..one.len].get(
                usize::try_from(position.checked_sub(one.position)?).ok()? + record::HEADER_BYTES..,
            )
        })
    }

    pub(crate) fn is_written(&self) -> bool {
        self.sealed.iter().all(|one| Arc::strong_count(one) == 1)
    }

    #[inline]
    pub(crate) fn drop_written(&mut self) {
        if !self.sealed.is_empty() {
            let written = self
                .sealed
                .extract_if(.., |one| Arc::strong_count(one) == 1)
                .filter_map(Arc::into_inner)
                .inspect(|_| self.stuck_ticks = 0);
            self.spare.extend(
                written
                    .map(|one| one.buffer)
                    .filter(|buffer| buffer.len() == self.segment_bytes),
            );
        }
    }
}
