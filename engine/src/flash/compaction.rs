//! One cache's records in the victims of a compaction, and the reads that get them.
//!
//! The file has no keys, so they are found by a look at all stubs. Then they are read in the order of the file, neighbours together.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::fmt::Debug;
use std::sync::Arc;

use super::{Availability, Fetch, Log, Stub, Victims};

/// The records that are found take this fraction of the cache's memory. If they are more, the search goes on when they are moved.
pub(super) const MEMORY_DIVISOR: usize = 256;
/// One read has about so many bytes at most, and bridges such gaps.
const READ_BYTES_MAX: u64 = 128 << 10;
const GAP_BYTES_MAX: u64 = 32 << 10;
const READS_MAX: usize = 3;

/// A record, and where the index has its stub.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Found {
    pub(crate) position: u64,
    pub(crate) bytes: u32,
    pub(crate) range: u16,
    pub(crate) hash: u64,
}

pub(crate) struct Compaction {
    pub(crate) victims: Arc<Victims>,
    /// The page of the slab that is searched next; `None` at the end.
    pub(crate) next_page: Option<usize>,
    found: BinaryHeap<Reverse<Found>>,
    found_max: usize,
    /// Up to this position each record is read alone.
    single_until: u64,
    pub(crate) reads: VecDeque<(Arc<Fetch>, VecDeque<Found>)>,
}

impl Compaction {
    pub(super) fn new(victims: Arc<Victims>, memory_bytes: usize) -> Self {
        Self {
            victims,
            next_page: Some(0),
            found: BinaryHeap::new(),
            found_max: memory_bytes / MEMORY_DIVISOR / size_of::<Found>(),
            single_until: 0,
            reads: VecDeque::new(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.found.len() * size_of::<Found>()
    }

    pub(crate) fn has(&self, stub: Stub, log: &Log) -> bool {
        log.regions
            .pieces(stub.position, stub.record_bytes())
            .any(|(region, _)| self.victims.regions.binary_search(&region).is_ok())
    }

    pub(crate) fn add(&mut self, found: Found) {
        self.found.push(Reverse(found));
    }

    /// Whether the first read has its result. The records of a failed one are tried singly, so that a bad sector costs only its own.
    pub(crate) fn poll_first_read(&mut self) -> bool {
        while let Some((fetch, records)) = self.reads.front_mut() {
            // Another core may end it, so it is asked only once.
            let availability = fetch.availability();
            if availability.is_some() || records.len() == 1 {
                return availability != Some(Availability::Coming);
            }
            for found in std::mem::take(records) {
                self.single_until = self.single_until.max(found.position);
                self.add(found);
            }
            self.reads.pop_front();
        }
        false
    }

    /// Whether the search goes on before anything is read.
    pub(crate) fn is_searching(&self) -> bool {
        self.next_page.is_some() && self.reads.is_empty() && self.found.len() <= self.found_max
    }

    pub(crate) fn is_over(&self, log: &Log) -> bool {
        self.reads.is_empty() && self.next_page.is_none() && self.found.is_empty()
            || self.victims.is_surplus && log.lacks_room()
    }

    /// Passes the next reads to `read`. What `charge` makes of a length lasts as long as their memory.
    pub(crate) fn read_ahead<C: Debug + Send + Sync + 'static>(
        &mut self,
        log: &Log,
        charge: impl Fn(usize) -> C,
        mut read: impl FnMut(Arc<Fetch>),
    ) {
        while self.reads.len() < READS_MAX
            && let Some(Reverse(first)) = self.found.pop()
        {
            let (mut records, mut len) = (VecDeque::from([first]), u64::from(first.bytes));
            while let Some(&Reverse(next)) = self.found.peek()
                && first.position > self.single_until
                && let at = next.position - first.position
                && at <= READ_BYTES_MAX.min(len + GAP_BYTES_MAX)
                // The ring of version 1 may end in between.
                && log.header.offset_of(next.position) == log.header.offset_of(first.position) + at
            {
                len = at + u64::from(next.bytes);
                records.extend(self.found.pop().map(|one| one.0));
            }
            let len = usize::try_from(len).expect("it is bounded");
            let fetch = Fetch::of_records(first.position, len, Box::new(charge(len)));
            read(Arc::clone(&fetch));
            self.reads.push_back((fetch, records));
        }
    }
}
