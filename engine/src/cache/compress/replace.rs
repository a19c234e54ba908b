//! Stores a string in another form. One that lies in its item gets a new chunk. A chain gets new segments however short it becomes,
//! since its item has the stamp.

use crate::cache::Cache;
use crate::cache::chain::Source;

use crate::compression::Envelope;
use crate::item::{Extensions, Layout, Meta, SEGMENT_HEADER_BYTES};
use crate::key::Key;
use crate::order::{Moment, Queues};
use crate::slab::Handle;

#[derive(Clone, Copy)]
pub(super) enum Form<'a> {
    Plain(&'a [u8]),
    /// With its envelope.
    Compressed(&'a [u8]),
}

impl Cache {
    /// Returns the item; `None` if it is leased or a stray, if there is no room, or if it was evicted for the room. Without an age it goes to
    /// the head of its list.
    pub(super) fn replace_stored(
        &mut self,
        (key, old): (&Key<'_>, Handle),
        form: Form<'_>,
        since: Option<Moment>,
    ) -> Option<Handle> {
        let (meta, out_of_memory) = (self.slab.meta(old), self.stats.out_of_memory);
        if meta.has(Meta::LEASED) || self.slab.bin_of(old).share != self.share_of(key) {
            return None;
        }
        let (bytes, flag) = match form {
            Form::Plain(bytes) => (bytes, 0),
            Form::Compressed(bytes) => (bytes, Meta::ENCODED),
        };
        self.compact(self.list_bin_of(old, meta));
        let new = match meta.has(Meta::CHAIN) {
            true => self.replace_segments(key, bytes),
            false => self.replace_chunk(key, meta, bytes),
        };
        // No client was refused.
        self.stats.out_of_memory = out_of_memory;
        let new = new?;
        let meta = self.slab.meta(new).without(Meta::ENCODED).with(flag);
        self.slab.set_meta(new, meta);
        self.stats.value_bytes += bytes.len() as u64;
        self.count_encoded(new, 1);
        // While lists are sorted, its old kind of list may be about to go out of use.
        let list = match self.queues_of(new) {
            Queues::Parted => self.choose_list(new),
            Queues::One | Queues::Fifo => self.list_of(new, meta),
        };
        match since {
            Some(since) => {
                self.lists.insert(&mut self.slab, list, new, since);
                self.note_insertion(key, list, since);
            }
            None => self.lists.push_front(&mut self.slab, list, new),
        }
        Some(new)
    }

    fn replace_chunk(&mut self, key: &Key<'_>, meta: Meta, bytes: &[u8]) -> Option<Handle> {
        let (layout, class) = Self::inline_layout(key, bytes.len(), meta.0)?;
        let new = self.allocate(self.bin_for(key, class)).ok()?;
        self.slab.set_meta(new, meta);
        let Some(old) = self.take_out(key) else {
            self.slab.free(new);
            return None;
        };
        self.slab.copy((old, 0), (new, 0), layout.value_at());
        self.slab
            .set_meta(new, self.slab.meta(old).with_value_field(bytes.len()));
        self.slab
            .bytes_mut(new, layout.value_at(), bytes.len())
            .copy_from_slice(bytes);
        if meta.has(Meta::TTL) {
            self.wheel.replace(&mut self.slab, old, new);
        }
        self.index
            .replace(&mut self.slab, key.range(), key.hash(), old, new);
        self.slab.free(old);
        Some(new)
    }

    fn replace_segments(&mut self, key: &Key<'_>, bytes: &[u8]) -> Option<Handle> {
        let mut chain = self.chain_exact(self.share_of(key), bytes.len());
        let filled = self.extend(&mut chain, Source::Bytes(bytes), bytes.len());
        let Some(item) = filled.ok().and_then(|()| self.take_out(key)) else {
            self.chain_free(chain);
            return None;
        };
        let meta = self.slab.meta(item);
        self.free_segments(item, meta);
        let class = self.settle(&chain);
        self.slab
            .set_meta(item, meta.with_value_field(class.index()));
        self.give_segments(item, chain.segments);
        Some(item)
    }

    /// Takes a key's item out of its list and the counts. A sweep visits it again, so that a snapshot fits where the cache did.
    fn take_out(&mut self, key: &Key<'_>) -> Option<Handle> {
        let handle = self
            .find(key)
            .filter(|&handle| self.item(handle).stub().is_none())?;
        self.withdraw_item(key.range(), handle);
        let list = self.list_of(handle, self.slab.meta(handle));
        self.lists.remove(&mut self.slab, list, handle);
        self.stats.value_bytes -= self.item(handle).stored().len() as u64;
        self.count_encoded(handle, -1);
        self.handle_generation += 1;
        Some(handle)
    }

    pub(super) fn rewrite_envelope(&mut self, handle: Handle, envelope: Envelope) {
        let meta = self.slab.meta(handle);
        let (chunk, at) = match Extensions::segments(&self.slab, handle, meta).first.some() {
            Some(first) => (first, SEGMENT_HEADER_BYTES),
            None => (handle, Layout::of(&self.slab, handle, meta).value_at()),
        };
        self.slab
            .bytes_mut(chunk, at, Envelope::BYTES)
            .copy_from_slice(&envelope.encode());
    }
}
