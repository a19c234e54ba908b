//! Changes long values in place: their bytes, or their headers.
//!
//! Bytes inside a value are overwritten. Bytes behind its end fill the last segment, and then new ones:
//!
//! ```text
//! item -> segment <-> segment <-> segment -> item      the last one is taken out,
//! item -> segment <-> segment -> item                  the others stay, and may move;
//!                     segment <-> new <-> new          it grows as any uncommitted chain,
//! item -> segment <-> segment <-> new <-> new -> item  and is put back
//! ```
//! So a call costs as much as it writes, however long the value is. The item is pinned meanwhile: it isn't
//! evicted for its own growth, and if there is no memory the value stays as it was.

use crate::ShareId;
use crate::attributes::Attributes;
use crate::cache::Cache;
use crate::cache::chain::{Chain, SLACK_DIVISOR, piece_class};
use crate::error::StoreError;
use crate::item::{Extensions, Layout, Meta, Segments};
use crate::key::Key;
use crate::slab::{Bin, ClassId, Handle};
use crate::time::Time;

impl Cache {
    /// Writes into a long value that is not leased, with zeros in a gap behind its end. O(bytes), plus the segments
    /// between what is overwritten and the nearer end.
    pub(super) fn write_in_place(
        &mut self,
        key: &Key<'_>,
        handle: Handle,
        offset: usize,
        bytes: &[u8],
    ) -> Result<(), StoreError> {
        let meta = self.slab.meta(handle);
        let len = Extensions::chain(&self.slab, handle, meta).len;
        let inside = len.saturating_sub(offset).min(bytes.len());
        let (inside, behind) = bytes.split_at(inside);
        if !behind.is_empty() {
            self.grow(self.share_of(key), handle, offset.max(len), behind)?;
        }
        let segments = Extensions::chain(&self.slab, handle, meta);
        self.overwrite_segments(segments, offset, inside);
        self.keep_only_flags(key, handle);
        self.touch_handle(handle);
        Ok(())
    }

    /// Removes all attributes but the client flags, which come first. Only the key lies behind them, and moves. The item
    /// keeps its chunk, even if a smaller one would do.
    fn keep_only_flags(&mut self, key: &Key<'_>, handle: Handle) {
        let meta = self.slab.meta(handle);
        if meta.has(Meta::VERSION) {
            let kept = self.extensions(None, &self.attributes_after_edit(Some(handle)));
            let meta = meta.without(Meta::ATTRIBUTES).with(kept);
            self.slab.set_meta(handle, meta);
            let layout = Layout::new(key.bytes().len(), 0, meta.0);
            layout.write_key(&mut self.slab, handle, key.bytes());
        }
    }

    /// Replaces the header of such a value by one with this deadline and these attributes. The segments stay.
    /// O(1).
    pub(super) fn change_header(
        &mut self,
        key: &Key<'_>,
        handle: Handle,
        deadline: Option<Time>,
        attributes: &Attributes,
    ) -> Result<(), StoreError> {
        let kept = self.slab.meta(handle).0 & (Meta::CHAIN | Meta::ENCODED);
        let flags = self.extensions(deadline, attributes) | kept;
        let layout = Layout::new(key.bytes().len(), 0, flags);
        let class = ClassId::fitting(layout.bytes()).expect("the longest key fits a class");
        self.pin_chunk(handle);
        let allocated = self.allocate_in_place(self.bin_for(key, class));
        self.unpin(handle);
        let new = allocated?;
        let old = self.slab.meta(handle);
        let meta = Meta::item(layout.key_len, old.value_field(), flags);
        self.slab.set_meta(new, meta);
        layout.write_key(&mut self.slab, new, key.bytes());
        let segments = Extensions::chain(&self.slab, handle, old);
        self.give_segments(new, segments);
        self.long_reads.hand_over(handle, new);
        let stamp = Extensions::stamp(&self.slab, handle, old);
        Extensions::set_stamp(&mut self.slab, new, meta, stamp);
        self.write_attributes(new, attributes);
        let len = segments.len;
        let none = Segments {
            len,
            ..Segments::NONE
        };
        Extensions::set_chain(&mut self.slab, handle, old, none);
        self.publish(key, new, Some(handle), deadline)
    }

    /// Writes bytes at an offset at or behind the end. On error the value is as it was.
    fn grow(
        &mut self,
        share: ShareId,
        handle: Handle,
        offset: usize,
        bytes: &[u8],
    ) -> Result<(), StoreError> {
        self.pin_chunk(handle);
        let mut tail = Chain::of(share, self.take_last(handle), SLACK_DIVISOR);
        let old_len = tail.len();
        let old_class = self.slab.class_of(tail.segments.last);
        let written = self.write_chain_at(&mut tail, offset, bytes);
        if written.is_err() {
            self.truncate(&mut tail, old_len);
        }
        let slack = tail.len() / SLACK_DIVISOR;
        self.cut_last(&mut tail, slack);
        self.unpin(handle);
        let class = self.settle(&tail);
        self.put_behind(handle, tail.segments);
        self.stats.value_bytes += (tail.len() - old_len) as u64;
        self.change_list(handle, old_class, class);
        written
    }

    /// Detaches the last segment of a value as an uncommitted chain, which has the whole value's length.
    fn take_last(&mut self, handle: Handle) -> Segments {
        let meta = self.slab.meta(handle);
        let all = Extensions::chain(&self.slab, handle, meta);
        let before = self.slab.previous(all.last);
        let others = if before == handle {
            Segments {
                len: all.len,
                ..Segments::NONE
            }
        } else {
            self.slab.set_next(before, handle);
            Segments {
                last: before,
                ..all
            }
        };
        Extensions::set_chain(&mut self.slab, handle, meta, others);
        self.slab.set_previous(all.last, Handle::NONE);
        self.slab.set_next(all.last, Handle::NONE);
        self.mark_uncommitted(all.last);
        Segments {
            first: all.last,
            ..all
        }
    }

    /// Appends segments to an item, and sets its length to theirs.
    fn put_behind(&mut self, handle: Handle, segments: Segments) {
        let others = Extensions::chain(&self.slab, handle, self.slab.meta(handle));
        let Some(before) = others.last.some() else {
            return self.give_segments(handle, segments);
        };
        self.slab.set_next(before, segments.first);
        self.slab.set_previous(segments.first, before);
        let first = others.first;
        self.give_segments(handle, Segments { first, ..segments });
    }

    /// Moves an item to the list of its largest segment's class, after its last segment, of class `old`, was
    /// replaced by others, the largest of class `new`. O(1), unless an earlier cut had failed for want of
    /// memory and was made now.
    fn change_list(&mut self, handle: Handle, old: ClassId, new: ClassId) {
        let meta = self.slab.meta(handle);
        let listed = ClassId::from_index(meta.value_field());
        let class = if new < old && old == listed {
            let classes =
                { self.segments(handle, meta) }.map(|segment| self.slab.class_of(segment));
            classes.max().expect("a long value has segments")
        } else {
            new.max(listed)
        };
        if class != listed {
            let list = self.list_of(handle, meta);
            self.lists.remove(&mut self.slab, list, handle);
            let meta = self.slab.meta(handle).with_value_field(class.index());
            self.slab.set_meta(handle, meta);
            let list = self.list_of(handle, meta);
            self.lists.push_front(&mut self.slab, list, handle);
        }
    }

    /// Replaces a last segment that was cut to size by a larger one, if `count` more bytes need it. Else each
    /// small write would add a segment.
    pub(super) fn enlarge_last(
        &mut self,
        chain: &mut Chain,
        count: usize,
    ) -> Result<(), StoreError> {
        let (last, used, room) = self.tail_room(chain);
        if room >= count || last.is_none() || self.slab.class_of(last) >= ClassId::SEGMENT_SMALL {
            return Ok(());
        }
        let slack = (chain.len() + count) / SLACK_DIVISOR;
        let class = piece_class(used + count, slack).min(ClassId::SEGMENT_SMALL);
        let mut allocate = |class| self.allocate(Bin::new(chain.share, class));
        let larger = allocate(class).or_else(|_| allocate(ClassId::SEGMENT_SMALL))?;
        self.slab.set_meta(larger, Meta::segment(used));
        self.mark_uncommitted(larger);
        self.replace_last(chain, &[(larger, used)]);
        Ok(())
    }
}
