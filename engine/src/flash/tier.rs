//! One cache's part of the flash tier, apart from its stubs.

use std::borrow::Cow;
use std::iter::once;
use std::ops::Range;
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use super::dictionaries::Dictionaries;
use super::fetch::Fetches;
use super::planner::Mailbox;
use super::space::Stream;
use super::twins::{self, Twins};
use super::writer::{Writer, segments_bytes_max};
use super::{
    Availability, Compaction, Fetch, FlashStats, Location, Log, Pin, Quota, Stub, compaction,
};
use crate::compression::compress_within;
use crate::limits::SHARES_MAX;
use crate::{Compressed, Dictionary, ItemValue, ShareId};

/// A longer string would hold up the write that evicts it.
const COMPRESSED_BYTES_MAX: usize = 256 << 10;
/// After strings that did not shrink, up to so many are not tried.
const UNTRIED_MAX: u8 = 63;
/// The most bytes of strings that get their twins back during one command, for which they are kept outside of the limit.
const TWIN_BYTES_MAX: usize = 256 << 10;

/// The most memory that the tier takes beside its stubs, in a cache that starts with `memory_bytes`.
pub fn side_bytes_max(memory_bytes: usize) -> usize {
    segments_bytes_max(memory_bytes)
        + memory_bytes / twins::MEMORY_DIVISOR
        + memory_bytes / compaction::MEMORY_DIVISOR
}

/// The positions of failed writes, and the next page in which their stubs are looked for.
type Purge = (Vec<Range<u64>>, usize);

pub(crate) struct Tier {
    pub(crate) log: Arc<Log>,
    pub(crate) writer: Writer,
    pub(crate) fetches: Fetches,
    pub(crate) stats: FlashStats,
    /// Of all hits so far.
    pub(crate) read_bytes: u64,
    pub(crate) mailbox: Arc<Mailbox>,
    compaction: Option<Compaction>,
    /// With the bytes that are left of it.
    pub(crate) quota: Option<(Arc<Quota>, u64)>,
    pub(crate) purge: Option<Purge>,
    /// Its part of the log's counts, so that a flush need not visit the stubs.
    region_bytes: Box<[i64]>,
    share_bytes: [i64; SHARES_MAX],
    twins: Option<Twins>,
    /// The strings that have got their twins back since the last trim.
    twin_bytes: usize,
    /// That of its cache at the start.
    memory_bytes: usize,
    /// The most that a compaction has taken. It stays counted, or each would displace items anew.
    compaction_bytes: usize,
    dictionaries: Dictionaries,
    /// How many strings are not compressed after the next failure, and now.
    untried: (u8, u8),
}

impl Tier {
    pub(crate) fn new(log: Arc<Log>, memory_bytes: usize) -> Self {
        Self {
            writer: Writer::new(memory_bytes, &log),
            mailbox: log.join(),
            region_bytes: vec![0; log.regions.grid.count + 1].into(),
            log,
            fetches: Fetches::default(),
            stats: FlashStats::default(),
            read_bytes: 0,
            compaction: None,
            quota: None,
            purge: None,
            share_bytes: [0; SHARES_MAX],
            twins: None,
            memory_bytes,
            compaction_bytes: 0,
            twin_bytes: 0,
            dictionaries: Dictionaries::default(),
            untried: (0, 0),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.writer.bytes_max + self.twins.as_ref().map_or(0, Twins::bytes) + self.compaction_bytes
    }

    // --- writing ---

    /// Appends a string to the log, if there is room.
    pub(crate) fn write(&mut self, key: &[u8], value: &ItemValue<'_>) -> Option<Stub> {
        let as_it_is = value.compressed().and_then(
            |Compressed {
                 dictionary, block, ..
             }| Some((self.number_of(&dictionary, false)?, block)),
        );
        let (dictionary, block) = as_it_is
            .or_else(|| Some((0, self.compress(key, value)?.into())))
            .unzip();
        let stored_len = block
            .as_ref()
            .map_or_else(|| value.len(), |block| block.len());
        let (position, checksum) = match block {
            Some(block) => self.writer.append(Stream::New, once(&*block), stored_len),
            None => self.writer.append(Stream::New, value.parts(), stored_len),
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

    /// Appends the stored bytes of a record that compaction has read.
    pub(crate) fn write_again(&mut self, stub: Stub, stored: &[u8]) -> Option<Stub> {
        let (position, checksum) = self
            .writer
            .append(Stream::Moved, once(stored), stored.len())?;
        self.stats.moved_bytes += stub.record_bytes();
        Some(Stub {
            position,
            checksum,
            ..stub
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

    fn number_of(&mut self, dictionary: &Arc<Dictionary>, is_needed: bool) -> Option<u8> {
        self.dictionaries
            .number_of(dictionary, is_needed, &self.log.dictionaries)
    }

    /// `None` if the log no longer has that record. The pins keep it until the stub is counted.
    pub(crate) fn stub_of(&mut self, location: &Location) -> Option<(Stub, Vec<Pin>)> {
        let &Location {
            position,
            len,
            stored_len,
            checksum,
            ..
        } = location;
        location.is_valid().then_some(())?;
        let pins = self
            .log
            .regions
            .pin_record(position, location.record_bytes())?;
        let dictionary = location
            .dictionary
            .as_ref()
            .map_or(Some(0), |one| self.number_of(one, true))?;
        let stub = Stub {
            dictionary,
            read_era: 0,
            position,
            len,
            stored_len,
            checksum,
        };
        Some((stub, pins))
    }

    // --- twins ---

    /// The string of the key with this hash has come back into memory.
    pub(crate) fn add_twin(&mut self, hash: u64, stub: Stub, value: &[u8]) {
        let digest = self.digest(hash, stub, once(value));
        let mean_bytes =
            usize::try_from(self.stats.record_bytes / self.stats.items.max(1)).unwrap_or(0);
        self.twins
            .get_or_insert_with(|| Twins::new(self.memory_bytes, mean_bytes))
            .insert(
                hash,
                Stub {
                    read_era: 0,
                    ..stub
                },
                digest,
            );
    }

    /// As [`stub_of`](Self::stub_of), for a string whose twin is still there.
    pub(crate) fn take_twin(
        &mut self,
        hash: u64,
        value: &ItemValue<'_>,
    ) -> Option<(Stub, Vec<Pin>)> {
        let (stub, digest) = self
            .twins
            .as_mut()?
            .take(hash)
            .filter(|(stub, _)| stub.len == value.len())?;
        let pins = self
            .log
            .regions
            .pin_record(stub.position, stub.record_bytes())?;
        let is_leaving = self
            .compaction
            .as_ref()
            .is_some_and(|work| work.has(stub, &self.log));
        if is_leaving
            || self.twin_bytes > TWIN_BYTES_MAX
            || digest != self.digest(hash, stub, value.parts())
        {
            return None;
        }
        // The present command may still read the string, as it could from a segment.
        if self.availability(stub) != Some(Availability::Ready) {
            self.fetches.get(stub.position).is_none().then_some(())?;
            self.twin_bytes += stub.len;
            self.add_ready(stub, value.to_vec().into());
        }
        Some((stub, pins))
    }

    fn digest<'a>(&self, hash: u64, stub: Stub, parts: impl Iterator<Item = &'a [u8]>) -> u64 {
        let mut digest = Xxh3::with_seed(hash ^ self.dictionaries.digest(stub.dictionary));
        parts.for_each(|part| digest.update(part));
        digest.digest()
    }

    // --- tasks ---

    pub(crate) fn take_compaction(&mut self) -> Option<Compaction> {
        self.compaction.take().or_else(|| {
            let victims = self.mailbox.victims.take().pop()?;
            self.writer.seal_open(|position| {
                victims
                    .regions
                    .contains(&self.log.regions.region_of(position))
            });
            let has_records = victims
                .regions
                .iter()
                .any(|&region| self.region_bytes[region] > 0);
            let mut work = Compaction::new(victims, self.memory_bytes);
            work.next_page = has_records.then_some(0);
            Some(work)
        })
    }

    pub(crate) fn keep_compaction(&mut self, work: Compaction) {
        self.compaction_bytes = self.compaction_bytes.max(work.bytes());
        self.compaction = Some(work);
    }

    pub(crate) fn take_quota(&mut self) -> Option<(Arc<Quota>, u64)> {
        self.quota.take().or_else(|| {
            self.mailbox
                .quotas
                .take()
                .pop()
                .map(|quota| (Arc::clone(&quota), quota.bytes))
        })
    }

    pub(crate) fn take_purge(&mut self) -> Option<Purge> {
        if self.purge.is_none() && self.writer.failed.is_empty() {
            return None;
        }
        self.twins = None;
        self.purge
            .take()
            .or_else(|| Some((std::mem::take(&mut self.writer.failed), 0)))
    }

    pub(crate) fn end_task<T>(&self, task: T) {
        drop(task);
        self.log.regions.note_change();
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
            None => Some(Availability::OnDisk),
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
            Some(self.add_ready(stub, value))
        })
    }

    fn add_ready(&mut self, stub: Stub, value: Box<[u8]>) -> Arc<Fetch> {
        let fetch = self.fetches.add(self.location_of(stub), Box::new(()));
        fetch.end(Some(value));
        self.fetches.note_used(stub.position);
        fetch
    }

    // --- upkeep ---

    /// Counts a stub that has come (`sign` 1) or gone (-1).
    pub(crate) fn count(&mut self, stub: Stub, share: ShareId, sign: isize) {
        let (regions, signed) = (&self.log.regions, |bytes: u64| {
            sign as i64 * bytes.cast_signed()
        });
        for (region, bytes) in regions.pieces(stub.position, stub.record_bytes()) {
            self.region_bytes[region] += signed(bytes);
            regions.add(region, signed(bytes));
        }
        let bytes = signed(stub.record_bytes());
        self.share_bytes[share.index()] += bytes;
        regions.add_to_share(share, bytes);
        self.stats.items = self.stats.items.wrapping_add_signed(sign as i64);
        self.stats.record_bytes = self.stats.record_bytes.wrapping_add_signed(bytes);
        self.dictionaries.count(stub.dictionary, sign);
    }

    /// Panics unless these are the stubs that it has counted, and the records of those that `is_listed` are there.
    pub(crate) fn check_integrity(&self, stubs: impl Iterator<Item = (Stub, ShareId, bool)>) {
        let (mut region_bytes, mut share_bytes) = (self.region_bytes.clone(), self.share_bytes);
        for (stub, share, is_listed) in stubs {
            assert!(
                !is_listed || self.log.has(&self.location_of(stub)),
                "a stub has its record"
            );
            share_bytes[share.index()] -= stub.record_bytes().cast_signed();
            for (region, bytes) in self.log.regions.pieces(stub.position, stub.record_bytes()) {
                region_bytes[region] -= bytes.cast_signed();
            }
        }
        assert!(
            region_bytes
                .iter()
                .chain(&share_bytes)
                .all(|&bytes| bytes == 0),
            "live bytes"
        );
    }

    pub(crate) fn forget_stubs(&mut self) {
        for (region, bytes) in self.region_bytes.iter_mut().enumerate() {
            self.log.regions.add(region, -std::mem::take(bytes));
        }
        for (share, bytes) in ShareId::all().zip(&mut self.share_bytes) {
            self.log.regions.add_to_share(share, -std::mem::take(bytes));
        }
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
        self.twin_bytes = 0;
    }

    pub(crate) fn tick(&mut self) {
        self.trim();
        self.fetches.tick();
        self.writer.tick();
        self.dictionaries.free_unused();
    }
}
