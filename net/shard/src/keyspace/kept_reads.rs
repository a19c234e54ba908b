//! Reads of large keys that later commands continue, part by part. Each sees its value as that was at its start.

use std::ops::Range;

use fulmar_engine::{Cache, Direction, Element, LongReadId, Progress, StringReadId, Time};

use super::Keyspace;
use super::long_read::STEP_BYTES;

/// A read that is not continued for this long has lost its reader.
const IDLE_MS_MAX: u64 = 10_000;
/// One more read ends the one that has been idle longest.
const READS_MAX: usize = 16;

/// Appends an element to a part.
pub type PartWriter = Box<dyn FnMut(Element<'_>, &mut Vec<u8>) + Send>;

/// Those of a shard, in the order of their last use.
#[derive(Default)]
pub(crate) struct KeptReads {
    all: Vec<KeptRead>,
    begun_count: u64,
}

struct KeptRead {
    id: u64,
    used_at: Time,
    rest: Rest,
}

enum Rest {
    String(StringReadId),
    Elements(LongReadId, PartWriter),
}

impl Rest {
    fn end(self, cache: &mut Cache) {
        match self {
            Self::String(id) => cache.string_read_end(id),
            Self::Elements(id, _) => cache.long_read_end(id),
        }
    }
}

impl KeptReads {
    fn add(&mut self, rest: Rest, cache: &mut Cache, now: Time) -> u64 {
        if self.all.len() == READS_MAX {
            self.all.remove(0).rest.end(cache);
        }
        self.begun_count += 1;
        self.all.push(KeptRead {
            id: self.begun_count,
            used_at: now,
            rest,
        });
        self.begun_count
    }

    pub(crate) fn drop_idle(&mut self, cache: &mut Cache, now: Time) {
        for read in self
            .all
            .extract_if(.., |read| now.0 > read.used_at.0 + IDLE_MS_MAX)
        {
            read.rest.end(cache);
        }
    }
}

impl Keyspace<'_> {
    /// Begins a read of a string that is in memory. Returns its id, which is never 0.
    pub fn begin_string_read(&mut self, key: &[u8]) -> Option<u64> {
        let (shard, key) = self.shards.locate(key);
        let rest = Rest::String(shard.cache.string_read_begin(&key, self.now.time)?);
        Some(shard.kept_reads.add(rest, &mut shard.cache, self.now.time))
    }

    /// The same for these elements of a collection that is not packed.
    pub fn begin_elements_read(
        &mut self,
        key: &[u8],
        ranks: Range<usize>,
        write: PartWriter,
    ) -> u64 {
        let (shard, key) = self.shards.locate(key);
        let id = shard
            .cache
            .long_read_begin(&key, (ranks, Direction::Forward), self.now.time);
        shard
            .kept_reads
            .add(Rest::Elements(id, write), &mut shard.cache, self.now.time)
    }

    /// Appends the next part of such a read.
    pub fn continue_read(&mut self, key: &[u8], id: u64, out: &mut Vec<u8>) -> Progress {
        let (shard, key) = self.shards.locate(key);
        let Some(mut read) = shard
            .kept_reads
            .all
            .extract_if(.., |read| read.id == id)
            .next()
        else {
            return Progress::GivenUp;
        };
        let progress = match &mut read.rest {
            Rest::String(id) => shard.cache.string_read_step(id, STEP_BYTES, out),
            Rest::Elements(id, write) => {
                shard.long_read_step(&key, *id, self.now, &mut |element| write(element, out))
            }
        };
        read.used_at = self.now.time;
        match progress {
            Progress::More => shard.kept_reads.all.push(read),
            Progress::Done | Progress::GivenUp => read.rest.end(&mut shard.cache),
        }
        progress
    }
}
