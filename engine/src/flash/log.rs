//! The log that all caches of a process share. A *position* in it only grows, and the file has the last so many bytes.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use super::dictionaries::Copies;
use super::{BLOCK_BYTES, Header, Queue, Segment};

/// Hands out the room in a file.
pub struct Log {
    /// That of its file.
    pub header: Header,
    /// The segments that are to be written. Each is dropped when that is over, whatever the result.
    pub unwritten: Queue<Arc<Segment>>,
    /// Segments are begun while this is positive, and take their bytes from it.
    pub credit: AtomicI64,
    /// Whether plain strings may be compressed.
    pub compresses: AtomicBool,
    exempt_prefixes: Vec<String>,
    head: AtomicU64,
    pub(super) dictionaries: Copies,
}

impl Log {
    /// A log that goes on at `head`. It keeps at most `dictionaries_max`, and compresses no key with one of these prefixes.
    pub fn new(
        header: Header,
        head: u64,
        dictionaries_max: usize,
        exempt_prefixes: Vec<String>,
    ) -> Arc<Self> {
        Arc::new(Self {
            header,
            unwritten: Queue::default(),
            credit: AtomicI64::new(i64::MAX),
            compresses: AtomicBool::new(false),
            exempt_prefixes,
            head: AtomicU64::new(head.min(u64::MAX / 2).next_multiple_of(BLOCK_BYTES as u64)),
            dictionaries: Copies::new(dictionaries_max),
        })
    }

    /// The position behind the last segment.
    pub fn head(&self) -> u64 {
        self.head.load(Relaxed)
    }

    /// The memory of its dictionaries.
    pub fn dictionary_bytes(&self) -> usize {
        self.dictionaries.bytes()
    }

    /// Whether a position has been handed out, and not overwritten.
    pub fn has(&self, position: u64) -> bool {
        (1..=self.header.ring_bytes()).contains(&self.head().wrapping_sub(position))
    }

    /// Whether it is in the eighth that is overwritten next, or gone.
    pub(crate) fn is_old(&self, position: u64) -> bool {
        self.head().wrapping_sub(position) > self.header.ring_bytes() / 8 * 7
    }

    pub(super) fn may_compress(&self, key: &[u8]) -> bool {
        self.compresses.load(Relaxed)
            && !self
                .exempt_prefixes
                .iter()
                .any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    pub(super) fn has_credit(&self) -> bool {
        self.credit.load(Relaxed) > 0
    }

    /// The position of a new segment, which lies in one piece.
    pub(super) fn claim(&self, bytes: usize) -> u64 {
        let (bytes, ring) = (bytes as u64, self.header.ring_bytes());
        debug_assert!(bytes <= ring);
        self.credit.fetch_sub(bytes.cast_signed(), Relaxed);
        let start = |head: u64| {
            if head % ring + bytes > ring {
                head.next_multiple_of(ring)
            } else {
                head
            }
        };
        let (Ok(head) | Err(head)) = self
            .head
            .fetch_update(Relaxed, Relaxed, |head| Some(start(head) + bytes));
        start(head)
    }
}
