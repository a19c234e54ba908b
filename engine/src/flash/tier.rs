//! One cache's part of the flash tier, apart from its stubs.

use std::borrow::Cow;
use std::iter::once;
use std::sync::Arc;

use super::dictionaries::Dictionaries;
use super::fetch::Fetches;
use super::writer::Writer;
use super::{Availability, Fetch, Location, Log, Stub, record};
use crate::compression::compress_within;
use crate::{Compressed, Dictionary, ItemValue};

/// A longer string would hold up the write that evicts it.
const COMPRESSED_BYTES_MAX: usize = 256 << 10;
/// After strings that did not shrink, up to so many are not tried.
const UNTRIED_MAX: u8 = 63;

/// Counters and gauges of one cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlashStats {
    /// Stubs.
    pub items: u64,
    /// The bytes of their records.
    pub record_bytes: u64,
    /// Uses of their strings by commands.
    pub hits: u64,
    /// Strings that went to flash.
    pub demoted: u64,
    /// Strings that came back.
    pub promoted: u64,
    /// Strings that were evicted instead, since the disk or its limit allowed no write.
    pub skipped: u64,
    /// The bytes of the strings that were stored in memory, or came back into it.
    pub memory_written_bytes: u64,
}

impl FlashStats {
    /// Adds those of another cache.
    pub fn add(&mut self, other: &Self) {
        self.items += other.items;
        self.record_bytes += other.record_bytes;
        self.hits += other.hits;
        self.demoted += other.demoted;
        self.promoted += other.promoted;
        self.skipped += other.skipped;
        self.memory_written_bytes += other.memory_written_bytes;
    }
}

pub(crate) struct Tier {
    pub(crate) log: Arc<Log>,
    pub(crate) writer: Writer,
    pub(crate) fetches: Fetches,
    pub(crate) stats: FlashStats,
    /// Of all hits so far.
    pub(crate) read_bytes: u64,
    /// The keys whose strings should come back although nobody reads them here.
    pub(crate) recalled: std::collections::VecDeque<(crate::Database, Vec<u8>)>,
    dictionaries: Dictionaries,
    /// How many strings are not compressed after the next failure, and now.
    untried: (u8, u8),
}

impl Tier {
    pub(crate) fn new(log: Arc<Log>, memory_bytes: usize) -> Self {
        Self {
            writer: Writer::new(memory_bytes, &log),
            log,
            fetches: Fetches::default(),
            stats: FlashStats::default(),
            read_bytes: 0,
            recalled: std::collections::VecDeque::new(),
            dictionaries: Dictionaries::default(),
            untried: (0, 0),
        }
    }

    // --- writing ---

    /// Appends a string to the log, if there is room.
    pub(crate) fn write(&mut self, key: &[u8], value: &ItemValue<'_>) -> Option<Stub> {
        let as_it_is = value.compressed().and_then(
            |Compressed {
                 dictionary, block, ..
             }| Some((self.number_of(&dictionary)?, block)),
        );
        let (dictionary, block) = as_it_is
            .or_else(|| Some((0, self.compress(key, value)?.into())))
            .unzip();
        let stored_len = block
            .as_ref()
            .map_or_else(|| value.len(), |block| block.len());
        let (position, checksum) = match block {
            Some(block) => self.writer.append(once(&*block), stored_len, &self.log),
            None => self.writer.append(value.parts(), stored_len, &self.log),
        }?;
        Some(Stub {
            dictionary: dictionary.unwrap_or(0),
            read_era: 0,
            position,
            len: value.len(),
            stored_len,
            checksum,
        })
    }

    /// Without a dictionary; `None` unless that saves a quarter.
    fn compress(&mut self, key: &[u8], value: &ItemValue<'_>) -> Option<Vec<u8>> {
        (value.len() <= COMPRESSED_BYTES_MAX && self.log.may_compress(key)).then_some(())?;
        let (next, left) = self.untried;
        if left > 0 {
            self.untried.1 -= 1;
            return None;
        }
        let plain = value
            .as_slice()
            .map_or_else(|| Cow::from(value.to_vec()), Cow::from);
        let block = compress_within(&plain, plain.len() / 4 * 3);
        self.untried = if block.is_some() {
            (0, 0)
        } else {
            ((2 * next + 1).min(UNTRIED_MAX), next)
        };
        block
    }

    fn number_of(&mut self, dictionary: &Arc<Dictionary>) -> Option<u8> {
        self.dictionaries
            .number_of(dictionary, &self.log.dictionaries)
    }

    /// `None` if the log no longer has that record.
    pub(crate) fn stub_of(&mut self, location: &Location) -> Option<Stub> {
        let &Location {
            position,
            len,
            stored_len,
            checksum,
            ..
        } = location;
        (location.is_valid() && self.log.has(position)).then_some(())?;
        let dictionary = location
            .dictionary
            .as_ref()
            .map_or(Some(0), |one| self.number_of(one))?;
        Some(Stub {
            dictionary,
            read_era: 0,
            position,
            len,
            stored_len,
            checksum,
        })
    }

    // --- reading ---

    pub(crate) fn location_of(&self, stub: Stub) -> Location {
        let Stub {
            position,
            len,
            stored_len,
            checksum,
            ..
        } = stub;
        Location {
            position,
            len,
            stored_len,
            checksum,
            dictionary: self.dictionaries.get(stub.dictionary).cloned(),
        }
    }

    /// `None` if the string is lost.
    pub(crate) fn availability(&self, stub: Stub) -> Option<Availability> {
        match self.fetches.get(stub.position) {
            Some(fetch) => fetch.availability(),
            None if self.writer.find(stub.position).is_some() => Some(Availability::Ready),
            None => self.log.has(stub.position).then_some(Availability::OnDisk),
        }
    }

    /// The string, if it is ready.
    pub(crate) fn value(&self, stub: Stub) -> Option<Cow<'_, [u8]>> {
        match self.fetches.get(stub.position) {
            Some(fetch) => fetch.value().map(Cow::from),
            None => self
                .location_of(stub)
                .unpack(&self.writer.find(stub.position)?[..stub.stored_len]),
        }
    }

    /// A string that is ready stays so while the result exists.
    pub(crate) fn keep(&mut self, stub: Stub) -> Option<Arc<Fetch>> {
        self.fetches.get(stub.position).cloned().or_else(|| {
            let value = self.value(stub)?.into();
            let fetch = self.fetches.add(self.location_of(stub), Box::new(()));
            fetch.end(Some(value));
            self.fetches.note_used(stub.position);
            Some(fetch)
        })
    }

    // --- upkeep ---

    /// Counts a stub that has come (`sign` 1) or gone (-1).
    pub(crate) fn count(&mut self, stub: Stub, sign: isize) {
        let bytes = sign * (record::HEADER_BYTES + stub.stored_len).cast_signed();
        self.stats.items = self.stats.items.wrapping_add_signed(sign as i64);
        self.stats.record_bytes = self.stats.record_bytes.wrapping_add_signed(bytes as i64);
        self.dictionaries.count(stub.dictionary, sign);
    }

    pub(crate) fn forget_stubs(&mut self) {
        (self.stats.items, self.stats.record_bytes) = (0, 0);
        self.dictionaries.forget_stubs();
    }

    pub(crate) fn reset_stats(&mut self) {
        self.stats = FlashStats {
            items: self.stats.items,
            record_bytes: self.stats.record_bytes,
            ..FlashStats::default()
        };
    }

    #[inline]
    pub(crate) fn trim(&mut self) {
        self.writer.drop_written();
        self.fetches.drop_used();
    }

    pub(crate) fn tick(&mut self) {
        self.trim();
        self.fetches.tick();
        self.writer.tick();
        self.dictionaries.free_unused();
    }
}
