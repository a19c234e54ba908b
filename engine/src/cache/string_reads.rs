//! Reads a long string in parts, as it was when the reading began.
//!
//! Such a read pins its string as a lease does. But it copies each part out, so an edit need not copy the string: it saves
//! the blocks that it overwrites, and is made in place.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::cache::{Cache, Lease, Progress};
use crate::item::Meta;
use crate::key::Key;
use crate::slab::Handle;
use crate::time::Time;

const BLOCK_BYTES: usize = 64;
/// With their index, the saved blocks of a cache take under 4 MiB. An edit that needs more copies the string. If that would
/// evict items, which the reader may have yet to read, the reads are given up instead.
const BLOCKS_MAX: usize = 24 << 10;

/// A read in progress. End it with `Cache::string_read_end`: dropping it pins its string for good.
#[must_use = "a read pins memory until it is ended"]
#[derive(Debug)]
pub struct StringReadId(u64);

/// Those of a cache.
#[derive(Default)]
pub(super) struct StringReads {
    all: Vec<StringRead>,
    begun_count: u64,
}

impl StringReads {
    fn take(&mut self, id: u64) -> Option<StringRead> {
        self.all.extract_if(.., |read| read.id == id).next()
    }
}

struct StringRead {
    id: u64,
    lease: Lease,
    /// The offsets that are left to read.
    rest: Range<usize>,
    /// The former bytes of blocks that were edited, by offset.
    saved: BTreeMap<usize, [u8; BLOCK_BYTES]>,
}

impl StringRead {
    /// The offsets of the unread blocks that have some of these bytes.
    fn blocks_in(&self, bytes: &Range<usize>) -> impl ExactSizeIterator<Item = usize> + use<> {
        let start = (bytes.start / BLOCK_BYTES * BLOCK_BYTES).max(self.rest.start);
        (start..bytes.end.min(self.rest.end)).step_by(BLOCK_BYTES)
    }
}

impl Cache {
    /// Begins a read of a key's string. `None` if [`lease`](Self::lease) finds none.
    pub fn string_read_begin(&mut self, key: &Key<'_>, now: Time) -> Option<StringReadId> {
        let lease = self.lease(key, now)?;
        let reads = &mut self.string_reads;
        reads.begun_count += 1;
        reads.all.push(StringRead {
            id: reads.begun_count,
            rest: 0..lease.value_bytes(),
            lease,
            saved: BTreeMap::new(),
        });
        Some(StringReadId(reads.begun_count))
    }

    /// Appends the next part, of about so many bytes.
    pub fn string_read_step(
        &mut self,
        id: &StringReadId,
        bytes_count: usize,
        out: &mut Vec<u8>,
    ) -> Progress {
        let Some(mut read) = self.string_reads.take(id.0) else {
            return Progress::GivenUp;
        };
        let Range { start, end } = read.rest;
        let part = start..end.min(start + bytes_count.next_multiple_of(BLOCK_BYTES));
        let out_start = out.len();
        self.leased_value(&read.lease)
            .parts_in(part.clone())
            .for_each(|piece| out.extend_from_slice(piece));
        let later = read.saved.split_off(&part.end);
        for (offset, block) in std::mem::replace(&mut read.saved, later) {
            let len = BLOCK_BYTES.min(part.end - offset);
            out[out_start + offset - start..][..len].copy_from_slice(&block[..len]);
        }
        read.rest.start = part.end;
        self.string_reads.all.push(read);
        match part.end < end {
            true => Progress::More,
            false => Progress::Done,
        }
    }

    /// Ends a read, whether it is done or not.
    pub fn string_read_end(&mut self, StringReadId(id): StringReadId) {
        if let Some(read) = self.string_reads.take(id) {
            self.release(read.lease);
        }
    }

    /// Lets `change` alter a key's long string in place, or give it a new header. `None` if the string must be copied instead.
    #[inline]
    pub(super) fn change_in_place<R>(
        &mut self,
        (key, handle): (&Key<'_>, Handle),
        overwritten: Range<usize>,
        change: impl FnOnce(&mut Self) -> R,
    ) -> Option<R> {
        let meta = self.slab.meta(handle);
        if !meta.has(Meta::CHAIN) {
            return None;
        }
        if !meta.has(Meta::LEASED) {
            return Some(change(self));
        }
        let reads = self.suspend_reads((key, handle), &overwritten)?;
        let result = change(self);
        self.resume_reads(key, reads);
        Some(result)
    }

    /// Saves what the reads of an item would miss, and takes their pins off. `None` if the item must be copied.
    #[cold]
    fn suspend_reads(
        &mut self,
        (key, handle): (&Key<'_>, Handle),
        overwritten: &Range<usize>,
    ) -> Option<Vec<StringRead>> {
        let (mut pins_count, mut blocks_count) = (0, 0);
        for read in &self.string_reads.all {
            blocks_count += read.saved.len();
            if read.lease.handle == handle {
                pins_count += 1;
                blocks_count += read.blocks_in(overwritten).len();
            }
        }
        let is_too_much = blocks_count > BLOCKS_MAX;
        let len = self.item(handle).value().len();
        if pins_count < self.leases.count_of(handle)
            || is_too_much && !self.lacks_room(Some(key), len + len / 8)
        {
            return None;
        }
        let all = &mut self.string_reads.all;
        let mut reads = Vec::from_iter(all.extract_if(.., |read| read.lease.handle == handle));
        if is_too_much {
            reads.drain(..).for_each(|read| self.release(read.lease));
        }
        for read in &mut reads {
            for offset in read.blocks_in(overwritten) {
                read.saved.entry(offset).or_insert_with(|| {
                    let (mut block, value) = ([0; BLOCK_BYTES], self.item(handle).value());
                    let bytes = value.parts_in(offset..offset + BLOCK_BYTES).flatten();
                    bytes.zip(&mut block).for_each(|(from, to)| *to = *from);
                    block
                });
            }
            self.unpin_item(handle);
        }
        Some(reads)
    }

    #[cold]
    fn resume_reads(&mut self, key: &Key<'_>, reads: Vec<StringRead>) {
        let Some(handle) = self.find(key) else {
            return;
        };
        for mut read in reads {
            self.pin_item(handle);
            read.lease.handle = handle;
            self.string_reads.all.push(read);
        }
    }
}
