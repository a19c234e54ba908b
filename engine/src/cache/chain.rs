//! Long values: chains of segments. A chain grows out of sight, and becomes a value when it is complete.
//!
//! ```text
//! item: header | chain extension | key    (in a list of the largest segment's class)
//!                  |          |
//!                  v          v
//!            segment <-> ... last segment, cut to size
//! ```
//! A growing chain takes whole segments. If its length is known at the beginning, these are the largest that
//! it fills; else it begins with 4 KiB, and its segments grow with it. The last one is cut to size when the
//! chain is committed. `grow` changes committed chains in place.
//!
//! # Invariants
//! 1. Segments are linked both ways; the first one's back link and the last one's forward link are
//!    the item, or none while the chain is uncommitted.
//! 2. No committed segment is empty, and all but the last are full and of a class in
//!    `SEGMENT_CLASSES`; their payloads add up to the length in the item.
//! 3. The last segment of a committed chain has the right size, or room left for at most 1/`SLACK_DIVISOR` of
//!    the value, or a flag that there was no memory to cut it.
//! 4. Uncommitted segments are pinned: eviction can't reach them.

use crate::ShareId;
use crate::attributes::Attributes;
use crate::cache::Cache;
use crate::cache::write::Resolved;
use crate::collection::tree::give_roots;
use crate::error::StoreError;
use crate::item::{Extensions, Layout, Meta, Parts, SEGMENT_HEADER_BYTES, Segments, segment_after};
use crate::key::Key;
use crate::slab::{Bin, ClassId, Handle, Slab};
use crate::time::{Expiry, Time};

/// Classes of segments while a chain grows.
const SEGMENT_CLASSES: [ClassId; 3] = [
    ClassId::SEGMENT_LARGE,
    ClassId::SEGMENT_MIDDLE,
    ClassId::SEGMENT_SMALL,
];
/// A chain of unknown length takes segments of at most this fraction of its present length.
const GROWTH_DIVISOR: usize = 4;
/// The last segment of a value that grew in place has room left for at most this fraction of the value. So
/// little is wasted, and many small appends still make few segments.
pub(super) const SLACK_DIVISOR: usize = 16;
/// Most pieces that one last segment is cut into: 3 middle, 3 small, 1 right-sized.
const PIECES_MAX: usize = 8;

/// Most separate pieces of memory that one call of `chain_fill` writes into.
const ROOMS_MAX: usize = 8;

/// Where the next bytes of a value are to be written, in this order. The last ones may be empty.
pub type Rooms<'a> = [&'a mut [u8]; ROOMS_MAX];

/// A value under construction. No key has it yet.
///
/// Hand it to `Cache::set_chain` or `Cache::chain_free`: dropping it loses its memory for good.
#[must_use = "a chain holds memory until it is committed or freed"]
#[derive(Debug)]
pub struct Chain {
    pub(super) share: ShareId,
    pub(super) segments: Segments,
    /// The least length that it will have, as far as known.
    expected_len: usize,
    /// It will have exactly that length, so its last segment need not be cut.
    is_exact: bool,
    /// A new segment has room for at most this fraction of the present length beyond the bytes that are known
    /// to come.
    growth_divisor: usize,
}

impl Chain {
    /// Bytes pushed so far.
    pub fn len(&self) -> usize {
        self.segments.len
    }

    /// The share whose memory it takes.
    pub fn share(&self) -> ShareId {
        self.share
    }

    /// Whether nothing was pushed yet.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) const fn of(share: ShareId, segments: Segments, growth_divisor: usize) -> Self {
        Self {
            share,
            segments,
            expected_len: 0,
            is_exact: false,
            growth_divisor,
        }
    }
}

/// Where bytes for a chain come from.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// From outside.
    Bytes(&'a [u8]),
    /// From a pinned chunk, starting at an offset inside it.
    Chunk(Handle, usize),
    Zeros,
}

impl Cache {
    /// An empty chain, which holds no memory yet. A value whose length is given here lies in fewer pieces.
    /// It is copied if its key turns out to be of another share.
    pub fn chain_begin(&mut self, share: ShareId, expected_len: usize) -> Chain {
        Chain {
            expected_len,
            ..Chain::of(share, Segments::NONE, GROWTH_DIVISOR)
        }
    }

    /// An empty chain that will get exactly `len` bytes.
    pub(super) fn chain_exact(&mut self, share: ShareId, len: usize) -> Chain {
        Chain {
            is_exact: true,
            ..self.chain_begin(share, len)
        }
    }

    /// Appends bytes to a chain. Evicts items if it needs their memory.
    ///
    /// # Errors
    /// `ValueTooLong` changes nothing. After `OutOfMemory` part of the bytes may have been
    /// appended. The caller still owns the chain.
    pub fn chain_push(&mut self, chain: &mut Chain, bytes: &[u8]) -> Result<(), StoreError> {
        if bytes.len() > self.config.value_bytes_max.saturating_sub(chain.len()) {
            return Err(StoreError::ValueTooLong);
        }
        self.extend(chain, Source::Bytes(bytes), bytes.len())
    }

    /// Gives `fill` memory to write into, and appends as many bytes as it returns. The memory has room for at
    /// most `bytes_max` bytes, or for less if that would be too many pieces.
    ///
    /// # Errors
    /// As [`chain_push`](Self::chain_push); `fill` is not called then.
    pub fn chain_fill(
        &mut self,
        chain: &mut Chain,
        bytes_max: usize,
        fill: impl FnOnce(Rooms<'_>) -> usize,
    ) -> Result<usize, StoreError> {
        let len = chain.len();
        if bytes_max > self.config.value_bytes_max.saturating_sub(len) {
            return Err(StoreError::ValueTooLong);
        }
        let mut rooms = [(Handle::NONE, 0, 0); ROOMS_MAX];
        for room in &mut rooms {
            let bytes_left = bytes_max - (chain.len() - len);
            if bytes_left == 0 {
                break;
            }
            match self.room_for(chain, bytes_left) {
                Ok(found) => *room = found,
                Err(error) if chain.len() == len => return Err(error),
                Err(_) => break,
            }
            self.note_pushed(chain, room.2);
        }
        let count = fill(self.slab.many_bytes_mut(rooms));
        self.truncate(chain, len + count);
        Ok(count)
    }

    /// What was pushed so far, piece by piece.
    pub fn chain_parts<'a>(&'a self, chain: &Chain) -> Parts<'a> {
        Parts::of_chain(&self.slab, chain.segments.first)
    }

    /// Gives a chain's memory back. O(segments).
    pub fn chain_free(&mut self, chain: Chain) {
        self.free_uncommitted(chain.segments.first);
        self.fit_after_unpinning();
    }

    /// Deletes a key, and returns the segments of its string. `None`, and the key stays, unless that string is long,
    /// plain and not leased. O(segments).
    pub fn take_chain(&mut self, key: &Key<'_>, now: Time) -> Option<Chain> {
        let handle = self.find_or_expire(key, now)?;
        let meta = self.slab.meta(handle);
        if !meta.has(Meta::CHAIN) || meta.has(Meta::ENCODED | Meta::LEASED) {
            return None;
        }
        let segments = Extensions::chain(&self.slab, handle, meta);
        self.slab.set_previous(segments.first, Handle::NONE);
        self.slab.set_next(segments.last, Handle::NONE);
        let mut at = segments.first.some();
        while let Some(segment) = at {
            self.mark_uncommitted(segment);
            at = segment_after(&self.slab, segment);
        }
        // The item keeps the length, which its removal takes out of the counts.
        let none = Segments {
            len: segments.len,
            ..Segments::NONE
        };
        Extensions::set_chain(&mut self.slab, handle, meta, none);
        self.delete_found(key, Some(handle));
        Some(Chain::of(self.share_of(key), segments, GROWTH_DIVISOR))
    }

    /// Frees the first segment of a chain, and returns its bytes; `None` if the chain is empty.
    pub fn chain_pop_front(&mut self, chain: &mut Chain) -> Option<Vec<u8>> {
        let first = chain.segments.first.some()?;
        let bytes = self.chain_parts(chain).next()?.to_vec();
        chain.segments.len -= bytes.len();
        chain.segments.first = self.slab.next(first);
        match chain.segments.first.some() {
            Some(next) => self.slab.set_previous(next, Handle::NONE),
            None => chain.segments.last = Handle::NONE,
        }
        self.mark_committed(first);
        self.slab.free(first);
        Some(bytes)
    }

    /// Makes a chain the value of a key. O(segments).
    ///
    /// # Errors
    /// The chain is freed and the key keeps what it had.
    pub fn set_chain(
        &mut self,
        key: &Key<'_>,
        chain: Chain,
        expiry: Expiry,
        now: Time,
    ) -> Result<(), StoreError> {
        self.set_chain_with(key, chain, expiry, Attributes::NONE, now)
    }

    /// The same with attributes; see [`set_with`](Self::set_with).
    ///
    /// # Errors
    /// As `set_chain`.
    pub fn set_chain_with(
        &mut self,
        key: &Key<'_>,
        chain: Chain,
        expiry: Expiry,
        mut attributes: Attributes,
        now: Time,
    ) -> Result<(), StoreError> {
        if let Err(error) = self.check_lengths(key, chain.len()) {
            self.chain_free(chain);
            return Err(error);
        }
        let (old, _) = self.find_replaced(key, now);
        match self.resolve_with(expiry, old, &mut attributes) {
            Resolved::Deadline(deadline) => {
                self.note_string(key, chain.len());
                self.commit(key, chain, deadline, &attributes)?;
                self.count_write(old.is_some());
                if let Some(handle) = self.find(key).filter(|_| self.slab.is_over()) {
                    self.fit_budget_around(handle);
                }
            }
            Resolved::Past => {
                self.chain_free(chain);
                self.delete(key, now);
            }
        }
        Ok(())
    }

    pub(super) fn chain_from(&mut self, share: ShareId, bytes: &[u8]) -> Result<Chain, StoreError> {
        let mut chain = self.chain_begin(share, bytes.len());
        let filled = self.extend(&mut chain, Source::Bytes(bytes), bytes.len());
        self.keep_if(filled, chain)
    }

    /// Replaces a chain by a copy in the memory of another share.
    #[cold]
    fn chain_moved(&mut self, share: ShareId, chain: Chain) -> Result<Chain, StoreError> {
        let mut copy = self.chain_begin(share, chain.len());
        let filled = self.copy_segments(&mut copy, chain.segments.first.some());
        self.chain_free(chain);
        self.keep_if(filled, copy)
    }

    /// Frees a chain that could not be filled.
    fn keep_if(
        &mut self,
        filled: Result<(), StoreError>,
        chain: Chain,
    ) -> Result<Chain, StoreError> {
        if let Err(error) = filled {
            self.chain_free(chain);
            return Err(error);
        }
        Ok(chain)
    }

    /// Appends `count` bytes.
    pub(super) fn extend(
        &mut self,
        chain: &mut Chain,
        source: Source<'_>,
        count: usize,
    ) -> Result<(), StoreError> {
        let mut done = 0;
        while done < count {
            let (segment, at, bytes) = self.room_for(chain, count - done)?;
            match source {
                Source::Bytes(all) => self
                    .slab
                    .bytes_mut(segment, at, bytes)
                    .copy_from_slice(&all[done..done + bytes]),
                Source::Chunk(from, from_at) => {
                    self.slab.copy((from, from_at + done), (segment, at), bytes);
                }
                Source::Zeros => self.slab.bytes_mut(segment, at, bytes).fill(0),
            }
            self.note_pushed(chain, bytes);
            done += bytes;
        }
        Ok(())
    }

    /// Finds room for up to `count` more bytes: the segment, the offset in it, and the number of bytes.
    fn room_for(
        &mut self,
        chain: &mut Chain,
        count: usize,
    ) -> Result<(Handle, usize, usize), StoreError> {
        if self.tail_room(chain).2 == 0 {
            self.add_segment(chain, count)?;
        }
        let (segment, used, room) = self.tail_room(chain);
        Ok((segment, SEGMENT_HEADER_BYTES + used, room.min(count)))
    }

    /// Notes that the last segment has `count` bytes more.
    fn note_pushed(&mut self, chain: &mut Chain, count: usize) {
        let meta = self.slab.meta(chain.segments.last);
        let meta = meta.with_payload_bytes(meta.payload_bytes() + count);
        self.slab.set_meta(chain.segments.last, meta);
        chain.segments.len += count;
        if self.evacuation.is_some() {
            self.evacuate_for(count, 0);
        }
    }

    /// Overwrites bytes that are there already. O(segments from the nearer end to them + bytes).
    pub(super) fn overwrite_segments(&mut self, segments: Segments, offset: usize, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        assert!(offset + bytes.len() <= segments.len);
        let (mut segment, start) = self.segment_at(segments, offset);
        let (mut at, mut done) = (offset - start, 0);
        while done < bytes.len() {
            let payload_bytes = self.slab.meta(segment).payload_bytes();
            let count = (payload_bytes - at).min(bytes.len() - done);
            let target = self
                .slab
                .bytes_mut(segment, SEGMENT_HEADER_BYTES + at, count);
            target.copy_from_slice(&bytes[done..done + count]);
            (at, done) = (0, done + count);
            segment = self.slab.next(segment);
        }
    }

    /// The segment that has the byte at `offset`, and where in the value it starts.
    fn segment_at(&self, segments: Segments, offset: usize) -> (Handle, usize) {
        let payload_bytes = |segment| self.slab.meta(segment).payload_bytes();
        if offset < segments.len / 2 {
            let (mut segment, mut start) = (segments.first, 0);
            while offset >= start + payload_bytes(segment) {
                start += payload_bytes(segment);
                segment = segment_after(&self.slab, segment).expect("the value goes on");
            }
            return (segment, start);
        }
        let mut segment = segments.last;
        let mut start = segments.len - payload_bytes(segment);
        while offset < start {
            let previous = self.slab.previous(segment);
            self.slab.prefetch_onwards(segment, previous);
            segment = previous;
            start -= payload_bytes(segment);
        }
        (segment, start)
    }

    /// Forgets all bytes from `len` on.
    pub(super) fn truncate(&mut self, chain: &mut Chain, len: usize) {
        while chain.len() > len {
            let meta = self.slab.meta(chain.segments.last);
            let excess = chain.len() - len;
            if excess < meta.payload_bytes() {
                let meta = meta.with_payload_bytes(meta.payload_bytes() - excess);
                self.slab.set_meta(chain.segments.last, meta);
                chain.segments.len = len;
                return;
            }
            chain.segments.len -= meta.payload_bytes();
            let dropped = chain.segments.last;
            chain.segments.last = self.slab.previous(dropped);
            match chain.segments.last.some() {
                Some(last) => self.slab.set_next(last, Handle::NONE),
                None => chain.segments.first = Handle::NONE,
            }
            self.free_uncommitted(dropped);
        }
    }

    /// A plain copy of an item's string.
    pub(super) fn chain_of_item(
        &mut self,
        key: &Key<'_>,
        handle: Handle,
    ) -> Result<Chain, StoreError> {
        let meta = self.slab.meta(handle);
        self.pin_item(handle);
        let mut chain = self.chain_begin(self.share_of(key), 0);
        let copied = if let Some(plain) = self.expand(handle) {
            self.extend(&mut chain, Source::Bytes(&plain), plain.len())
        } else if meta.has(Meta::CHAIN) {
            self.copy_segments(
                &mut chain,
                Extensions::segments(&self.slab, handle, meta).first.some(),
            )
        } else {
            let layout = Layout::of(&self.slab, handle, meta);
            let source = Source::Chunk(handle, layout.value_at());
            self.extend(&mut chain, source, layout.inline_len)
        };
        self.unpin_item(handle);
        self.keep_if(copied, chain)
    }

    /// Makes a chain the value of a key, whatever was there; counts nothing. A short one becomes
    /// an inline value. Frees the chain on error.
    pub(super) fn commit(
        &mut self,
        key: &Key<'_>,
        chain: Chain,
        deadline: Option<Time>,
        attributes: &Attributes,
    ) -> Result<(), StoreError> {
        let extensions = self.extensions(deadline, attributes);
        if let Some((layout, class)) = Self::inline_layout(key, chain.len(), extensions) {
            return self.commit_inline(key, chain, (&layout, class), deadline, attributes);
        }
        let share = self.share_of(key);
        let mut chain = if chain.share == share {
            chain
        } else {
            self.chain_moved(share, chain)?
        };
        let flags = extensions | Meta::CHAIN;
        let layout = Layout::new(key.bytes().len(), 0, flags);
        let class = ClassId::fitting(layout.bytes()).expect("the longest key fits a class");
        let handle = match self.allocate(Bin::new(share, class)) {
            Ok(handle) => handle,
            Err(error) => {
                self.chain_free(chain);
                return Err(error);
            }
        };
        // Until it is an item, it is marked as an uncommitted segment, which eviction doesn't touch.
        self.slab.set_meta(handle, Meta::segment(0));
        self.mark_uncommitted(handle);
        self.cut_last(&mut chain, 0);
        self.mark_committed(handle);
        let list = self.settle(&chain);
        let meta = Meta::item(layout.key_len, list.index(), flags);
        self.slab.set_meta(handle, meta);
        layout.write_key(&mut self.slab, handle, key.bytes());
        self.give_segments(handle, chain.segments);
        Extensions::set_stamp(&mut self.slab, handle, meta, 0);
        self.write_attributes(handle, attributes);
        let old = self.find(key);
        self.publish(key, handle, old, deadline)
    }

    fn commit_inline(
        &mut self,
        key: &Key<'_>,
        chain: Chain,
        (layout, class): (&Layout, ClassId),
        deadline: Option<Time>,
        attributes: &Attributes,
    ) -> Result<(), StoreError> {
        let mut result = self.allocate(self.bin_for(key, class));
        if let Ok(handle) = result {
            self.slab.set_meta(
                handle,
                Meta::item(layout.key_len, chain.len(), layout.flags),
            );
            layout.write_key(&mut self.slab, handle, key.bytes());
            let (mut at, mut segment) = (layout.value_at(), chain.segments.first.some());
            while let Some(from) = segment {
                let bytes = self.slab.meta(from).payload_bytes();
                self.slab
                    .copy((from, SEGMENT_HEADER_BYTES), (handle, at), bytes);
                at += bytes;
                segment = self.slab.next(from).some();
            }
            self.write_attributes(handle, attributes);
            let old = self.find(key);
            result = self.publish(key, handle, old, deadline).map(|()| handle);
        }
        self.free_uncommitted(chain.segments.first);
        result.map(|_| ())
    }

    /// Links a chain of segments, or the roots of a tree, to an item.
    pub(super) fn give_segments(&mut self, handle: Handle, segments: Segments) {
        let meta = self.slab.meta(handle);
        if meta.is_tree() {
            return give_roots(&mut self.slab, handle, segments);
        }
        Extensions::set_chain(&mut self.slab, handle, meta, segments);
        self.slab.set_previous(segments.first, handle);
        self.slab.set_next(segments.last, handle);
    }

    fn copy_segments(
        &mut self,
        chain: &mut Chain,
        mut at: Option<Handle>,
    ) -> Result<(), StoreError> {
        while let Some(segment) = at {
            let payload_bytes = self.slab.meta(segment).payload_bytes();
            self.extend(
                chain,
                Source::Chunk(segment, SEGMENT_HEADER_BYTES),
                payload_bytes,
            )?;
            at = segment_after(&self.slab, segment);
        }
        Ok(())
    }

    /// The last segment, its payload, and what still fits in it.
    pub(super) fn tail_room(&self, chain: &Chain) -> (Handle, usize, usize) {
        match chain.segments.last.some() {
            None => (Handle::NONE, 0, 0),
            Some(last) => {
                let used = self.slab.meta(last).payload_bytes();
                (
                    last,
                    used,
                    payload_bytes_max(self.slab.class_of(last)) - used,
                )
            }
        }
    }

    /// Adds an empty segment, given that `remaining` more bytes are known to come. Falls back to smaller
    /// segments when no whole page can be had.
    fn add_segment(&mut self, chain: &mut Chain, remaining: usize) -> Result<(), StoreError> {
        let expected = chain.expected_len.saturating_sub(chain.len());
        let wanted = match chain.is_exact {
            true => expected,
            false => { remaining.max(expected) }.max(chain.len() / chain.growth_divisor),
        };
        let mut result = Err(StoreError::OutOfMemory);
        for class in SEGMENT_CLASSES {
            if payload_bytes_max(class) > wanted && class != ClassId::SEGMENT_SMALL {
                continue;
            }
            let class = if chain.is_exact {
                class.min(piece_class(wanted, 0))
            } else {
                class
            };
            result = self.allocate(Bin::new(chain.share, class));
            if result.is_ok() {
                break;
            }
        }
        let segment = result?;
        self.slab.set_meta(segment, Meta::segment(0));
        self.mark_uncommitted(segment);
        // Start now, so that the next page is empty by the time that this one is full.
        if self.evacuation.is_none() && !self.slab.has_free_page() && !self.grow_before_evicting() {
            self.look_for_page(self.slab.bin_of(segment));
        }
        link_after(&mut self.slab, chain.segments.last, segment);
        if chain.segments.first.is_none() {
            chain.segments.first = segment;
        }
        chain.segments.last = segment;
        Ok(())
    }

    pub(super) fn mark_uncommitted(&mut self, segment: Handle) {
        let meta = self.slab.meta(segment).with(Meta::UNCOMMITTED);
        self.slab.set_meta(segment, meta);
        self.slab.pin(segment);
        self.uncommitted_count += 1;
        self.stats.uncommitted_bytes += self.slab.class_of(segment).chunk_bytes() as u64;
    }

    fn mark_committed(&mut self, segment: Handle) {
        let meta = self.slab.meta(segment).without(Meta::UNCOMMITTED);
        self.slab.set_meta(segment, meta);
        self.slab.unpin(segment);
        self.uncommitted_count -= 1;
        self.stats.uncommitted_bytes -= self.slab.class_of(segment).chunk_bytes() as u64;
    }

    fn free_uncommitted(&mut self, first: Handle) {
        let mut at = first.some();
        while let Some(segment) = at {
            at = segment_after(&self.slab, segment);
            self.mark_committed(segment);
            self.slab.free(segment);
        }
    }

    /// Makes all segments committed; returns the largest one's class.
    pub(super) fn settle(&mut self, chain: &Chain) -> ClassId {
        let mut largest = self.slab.class_of(chain.segments.first);
        let mut at = chain.segments.first.some();
        while let Some(segment) = at {
            self.mark_committed(segment);
            largest = largest.max(self.slab.class_of(segment));
            at = segment_after(&self.slab, segment);
        }
        largest
    }

    /// Replaces the last segment by smaller pieces that fit its payload, with room for at most `slack` bytes
    /// beside what rounding up adds. Without memory for that it stays as it is.
    pub(super) fn cut_last(&mut self, chain: &mut Chain, slack: usize) {
        let last = chain.segments.last;
        let payload_bytes = self.slab.meta(last).payload_bytes();
        let mut pieces = [(Handle::NONE, 0); PIECES_MAX];
        let mut count = 0;
        let mut left = payload_bytes;
        while left > 0 {
            let class = piece_class(left, slack);
            if count == 0 && class >= self.slab.class_of(last) {
                let meta = self.slab.meta(last).without(Meta::UNCUT);
                return self.slab.set_meta(last, meta);
            }
            let Ok(piece) = self.allocate(Bin::new(chain.share, class)) else {
                break;
            };
            let bytes = left.min(payload_bytes_max(class));
            self.slab.set_meta(piece, Meta::segment(bytes));
            self.mark_uncommitted(piece);
            pieces[count] = (piece, bytes);
            count += 1;
            left -= bytes;
        }
        if left > 0 {
            for &(piece, _) in &pieces[..count] {
                self.mark_committed(piece);
                self.slab.free(piece);
            }
            let meta = self.slab.meta(last).with(Meta::UNCUT);
            self.slab.set_meta(last, meta);
            return;
        }
        self.replace_last(chain, &pieces[..count]);
    }

    /// Moves the last segment's payload to other segments; `pieces` says how much each of them gets.
    pub(super) fn replace_last(&mut self, chain: &mut Chain, pieces: &[(Handle, usize)]) {
        let last = chain.segments.last;
        let mut at = SEGMENT_HEADER_BYTES;
        let mut before = self.slab.previous(last);
        for &(piece, bytes) in pieces {
            self.slab
                .copy((last, at), (piece, SEGMENT_HEADER_BYTES), bytes);
            at += bytes;
            link_after(&mut self.slab, before, piece);
            if chain.segments.first == last {
                chain.segments.first = piece;
            }
            before = piece;
        }
        chain.segments.last = before;
        self.mark_committed(last);
        self.slab.free(last);
    }
}

/// Most payload of a segment.
fn payload_bytes_max(class: ClassId) -> usize {
    class.chunk_bytes() - SEGMENT_HEADER_BYTES
}

/// The class of the next segment of a value with `left` bytes left: the largest that these fill, or at the
/// end the one that fits them. `slack` bytes of it may stay empty.
pub(super) fn piece_class(left: usize, slack: usize) -> ClassId {
    let is_filled = |class: &&ClassId| payload_bytes_max(**class) <= left + slack;
    if let Some(&class) = SEGMENT_CLASSES.iter().find(is_filled) {
        return class;
    }
    let right_sized = ClassId::fitting(left + SEGMENT_HEADER_BYTES).expect("at most 4 KiB");
    right_sized.max(ClassId::filled_by(left + slack + SEGMENT_HEADER_BYTES))
}

fn link_after(slab: &mut Slab, before: Handle, segment: Handle) {
    slab.set_previous(segment, before);
    slab.set_next(segment, Handle::NONE);
    if let Some(before) = before.some() {
        slab.set_next(before, segment);
    }
}
