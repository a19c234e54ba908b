//! Leases: items pinned, so that they can be sent from where they are.
//!
//! While a lease lasts, the item's chunks are neither written, moved nor freed. A leased item that
//! is deleted, overwritten or flushed leaves index, list and wheel at once and becomes a zombie;
//! its chunks are freed at the last release. Eviction passes over leased items.

use std::ops::Range;
use std::sync::Arc;

use hashbrown::HashTable;

use crate::cache::Cache;
use crate::compression::{Dictionary, block_of};
use crate::flash::Fetch;
use crate::item::{
    Extensions, ItemValue, Kind, Layout, Meta, SEGMENT_HEADER_BYTES, Stored, segment_after, within,
};
use crate::key::Key;
use crate::slab::{Handle, Span};
use crate::time::Time;

/// A pinned value. Give it back with `Cache::release`: dropping it pins its memory for good.
#[must_use = "a lease pins memory until it is released"]
#[derive(Debug)]
pub struct Lease {
    pub(super) handle: Handle,
    parts: Vec<Span>,
    value_bytes: usize,
    compressed: Option<Box<Unpacking>>,
    /// Keeps the string of a stub ready.
    _fetched: Option<Arc<Fetch>>,
}

/// How the parts of a compressed string become the leased bytes.
#[derive(Debug)]
struct Unpacking {
    dictionary: Arc<Dictionary>,
    len: usize,
    start: usize,
}

impl Lease {
    /// Whether its parts must be [decompressed](Self::decompress).
    #[inline]
    pub fn is_compressed(&self) -> bool {
        self.compressed.is_some()
    }

    /// The leased bytes, from those of its parts.
    ///
    /// # Panics
    /// If it is not compressed, or these are other bytes.
    pub fn decompress<'a>(&self, parts: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        let Unpacking {
            dictionary,
            len,
            start,
        } = self.compressed.as_deref().expect("it is compressed");
        let mut plain = dictionary
            .decompress(&block_of(parts), *len)
            .expect("stored blocks are valid");
        plain.truncate(start + self.value_bytes);
        plain.drain(..start);
        plain
    }

    /// Where the value lies, piece by piece; no piece is empty.
    pub fn parts(&self) -> &[Span] {
        &self.parts
    }

    /// The number of leased bytes: those of the value, unless it was narrowed.
    pub fn value_bytes(&self) -> usize {
        self.value_bytes
    }

    /// Cuts the parts to a range of the value's bytes. O(parts).
    pub fn narrow(&mut self, range: Range<usize>) {
        if let Some(unpacking) = &mut self.compressed {
            let within = within(&range, 0, self.value_bytes);
            (unpacking.start, self.value_bytes) = (unpacking.start + within.start, within.len());
            return;
        }
        let (mut position, mut left) = (0, 0);
        self.parts.retain_mut(|part| {
            let within = within(&range, position, part.len());
            position += part.len();
            *part = part.narrowed(within);
            left += part.len();
            part.len() > 0
        });
        self.value_bytes = left;
    }
}

/// How often each item is leased.
pub(super) struct LeaseTable {
    counts: HashTable<(Handle, u32)>,
}

impl LeaseTable {
    pub(super) const fn new() -> Self {
        Self {
            counts: HashTable::new(),
        }
    }

    /// Number of leased items.
    pub(super) fn len(&self) -> usize {
        self.counts.len()
    }

    /// Bytes held.
    pub(super) fn bytes(&self) -> usize {
        self.counts.allocation_size()
    }

    /// All leased items.
    pub(super) fn handles(&self) -> impl Iterator<Item = Handle> + '_ {
        self.counts.iter().map(|&(handle, _)| handle)
    }

    /// How often an item is leased.
    pub(super) fn count_of(&self, handle: Handle) -> u32 {
        let found = self
            .counts
            .find(spread(handle), |&(held, _)| held == handle);
        found.map_or(0, |&(_, count)| count)
    }

    /// Counts one more; true if it is the first.
    fn add(&mut self, handle: Handle) -> bool {
        let hash = spread(handle);
        if let Some((_, count)) = self.counts.find_mut(hash, |&(held, _)| held == handle) {
            *count += 1;
            return false;
        }
        self.counts
            .insert_unique(hash, (handle, 1), |&(handle, _)| spread(handle));
        true
    }

    /// Counts one less; true if it was the last.
    fn remove(&mut self, handle: Handle) -> bool {
        let entry = self
            .counts
            .find_entry(spread(handle), |&(held, _)| held == handle);
        let Ok(mut entry) = entry else {
            panic!("a lease is released once, to its own cache");
        };
        let (_, count) = entry.get_mut();
        *count -= 1;
        if *count > 0 {
            return false;
        }
        entry.remove();
        true
    }
}

/// Fibonacci hashing (Knuth); handles are chosen by the slab, so nobody can make them collide.
fn spread(handle: Handle) -> u64 {
    u64::from(handle.0).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

impl Cache {
    /// Pins a key's live or hidden string and makes it the most recently used. Neither a hit nor a miss. `None` if it is on flash.
    ///
    /// O(segments). Allocates the list of parts.
    pub fn lease(&mut self, key: &Key<'_>, now: Time) -> Option<Lease> {
        let handle = self.find_any(key, now)?;
        self.item(handle)
            .string()
            .filter(|value| !value.is_on_flash())?;
        self.hold(key, now)
    }

    /// The same for a value of any type. A collection must not be edited or renamed until the release, and its lease
    /// serves only to keep it from being evicted.
    pub fn hold(&mut self, key: &Key<'_>, now: Time) -> Option<Lease> {
        let handle = self.find_any(key, now)?;
        self.touch_handle(handle);
        self.pin_item(handle);
        let meta = self.slab.meta(handle);
        let fetched = self
            .item(handle)
            .stub()
            .and_then(|stub| self.flash.as_mut()?.keep(stub));
        let value = self.item(handle).value();
        Some(Lease {
            _fetched: fetched,
            handle,
            parts: self.spans(handle, meta),
            value_bytes: value.len(),
            compressed: value.dictionary().map(|one| {
                Box::new(Unpacking {
                    dictionary: Arc::clone(one),
                    len: value.len(),
                    start: 0,
                })
            }),
        })
    }

    /// Whether a key's memory would stay in use after its deletion.
    pub fn is_leased(&self, key: &Key<'_>) -> bool {
        self.find(key)
            .is_some_and(|handle| self.slab.meta(handle).has(Meta::LEASED))
    }

    /// The whole value of a lease, even if its key has another one by now.
    pub fn leased_value(&self, lease: &Lease) -> ItemValue<'_> {
        self.item(lease.handle).value()
    }

    /// Ends a lease. Frees the item if it has left the cache meanwhile and this was its last lease.
    ///
    /// # Panics
    /// If the lease is of another cache and this one has no lease of the same place.
    pub fn release(&mut self, lease: Lease) {
        self.unpin_item(lease.handle);
        self.fit_after_unpinning();
    }

    fn spans(&self, handle: Handle, meta: Meta) -> Vec<Span> {
        if meta.has(Meta::CHAIN) {
            let span = |segment| {
                let payload_bytes = self.slab.meta(segment).payload_bytes();
                self.slab.span(segment, SEGMENT_HEADER_BYTES, payload_bytes)
            };
            return self.segments(handle, meta).map(span).collect();
        }
        let layout = Layout::of(&self.slab, handle, meta);
        if layout.inline_len == 0 {
            return Vec::new();
        }
        vec![self.slab.span(handle, layout.value_at(), layout.inline_len)]
    }

    /// The segments of an item's value.
    pub(super) fn segments(&self, handle: Handle, meta: Meta) -> impl Iterator<Item = Handle> + '_ {
        let first = Extensions::segments(&self.slab, handle, meta).first;
        std::iter::successors(first.some(), |&segment| segment_after(&self.slab, segment))
    }

    /// Keeps an item's chunks from being freed, moved or evicted until `unpin_item`.
    pub(super) fn pin_item(&mut self, handle: Handle) {
        if !self.leases.add(handle) {
            return;
        }
        let meta = self.slab.meta(handle);
        self.stats.leased_bytes += Stored::new(&self.slab, handle, meta).len() as u64;
        self.pin_chunk(handle);
        self.pin_segments(handle);
    }

    /// Undoes one `pin_item`.
    pub(super) fn unpin_item(&mut self, handle: Handle) {
        if !self.leases.remove(handle) {
            return;
        }
        let meta = self.slab.meta(handle);
        self.stats.leased_bytes -= Stored::new(&self.slab, handle, meta).len() as u64;
        self.unpin(handle);
        if meta.kind() == Kind::Zombie {
            self.stats.zombies -= 1;
            self.free_item(handle, self.slab.meta(handle));
        }
    }

    /// Keeps an item that isn't leased from being evicted, and its own chunk from being moved, until
    /// `unpin`; its segments may move. O(1).
    pub(super) fn pin_chunk(&mut self, handle: Handle) {
        let meta = self.slab.meta(handle);
        self.slab.set_meta(handle, meta.with(Meta::LEASED));
        self.slab.pin(handle);
    }

    /// Also keeps the segments of a pinned item from being moved.
    pub(super) fn pin_segments(&mut self, handle: Handle) {
        let mut at = self.segments(handle, self.slab.meta(handle)).next();
        while let Some(segment) = at {
            let meta = self.slab.meta(segment);
            self.slab.set_meta(segment, meta.with(Meta::SEGMENT_LEASED));
            self.slab.pin(segment);
            at = segment_after(&self.slab, segment);
        }
    }

    /// Undoes `pin_chunk`, and `pin_segments` if it was called.
    pub(super) fn unpin(&mut self, handle: Handle) {
        let meta = self.slab.meta(handle).without(Meta::LEASED);
        self.slab.set_meta(handle, meta);
        self.slab.unpin(handle);
        let mut at = self.segments(handle, meta).next();
        while let Some(segment) = at
            && self.slab.meta(segment).has(Meta::SEGMENT_LEASED)
        {
            let meta = self.slab.meta(segment).without(Meta::SEGMENT_LEASED);
            self.slab.set_meta(segment, meta);
            self.slab.unpin(segment);
            at = segment_after(&self.slab, segment);
        }
    }
}
