//! Compressing strings after they were written. The caller says when, and with which dictionaries.
//!
//! This is no write: an item keeps its deadline, its attributes, its stamp and about its age.
//!
//! ```text
//! backlog: which item is next --> here: what becomes of it --> replace: its chunks and its place in the lists
//! ```

mod backlog;
mod replace;

use std::sync::Arc;

use self::backlog::{Backlog, Due};
use self::replace::Form;
use crate::ShareId;
use crate::cache::Cache;
use crate::compression::{
    Codebook, Compressed, Compressor, Decoder, Decoders, Dictionary, Effort, Envelope, Slot,
};
use crate::item::{Item, Meta, key_of};
use crate::key::Key;
use crate::limits::{COMPRESSED_BYTES, COMPRESSED_KEY_BYTES_MAX, SHARES_MAX};
use crate::slab::Handle;

/// The most items that a step looks at to find one that it can improve.
const LOOKS_PER_STEP: usize = 16;
/// A string changes to the current dictionary even if it grows by this fraction, so that the old one can go.
const GROWTH_DIVISOR: usize = 8;

/// What a step of compression needs from its caller.
pub trait Guide {
    /// What to compress a key's string with; `None` if it is to be left alone.
    fn codebook(&self, share: ShareId, key: &[u8]) -> Option<&Codebook>;

    /// A key's item now takes so many bytes.
    fn note_resized(&mut self, key: &Key<'_>, bytes: usize);
}

/// The bytes of a share's strings so far, as far as they have a length for compression.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// All that were written.
    pub written: u64,
    /// The new ones that were tried, and about what fast compression leaves of them.
    pub tried: [u64; 2],
}

#[derive(Default)]
pub(super) struct Compression {
    pub(super) decoders: Decoders,
    /// Of all strings so far that have a length for it.
    written_bytes: u64,
    traffic: [Traffic; SHARES_MAX],
    backlog: Option<Backlog>,
    /// There is one with the backlog, but it is taken out during a step.
    workspace: Option<Box<Workspace>>,
    /// A pass is compressing a string, which gives its share about as much memory back as it takes, or more.
    pub(super) is_shrinking: bool,
    /// This cache's part of what all caches share.
    shared_bytes: usize,
    /// All memory beside the items.
    pub(super) bytes: usize,
}

#[derive(Default)]
struct Workspace {
    compressor: Compressor,
    key: Vec<u8>,
    plain: Vec<u8>,
    stored: Vec<u8>,
    /// The last string did not shrink.
    has_failed: bool,
}

impl Workspace {
    const BYTES: usize = Compressor::BYTES + 3 * *COMPRESSED_BYTES.end();

    /// Fills `stored` from `plain`; false if that does not pay.
    fn compress(&mut self, (codebook, slot): (&Codebook, Slot), effort: Effort) -> bool {
        // The fast way finds that out much sooner.
        if effort == Effort::Thorough
            && self.has_failed
            && !self.compress((codebook, slot), Effort::Fast)
        {
            return false;
        }
        self.stored.clear();
        self.stored
            .extend(Envelope::new(slot, effort, self.plain.len()).encode());
        self.compressor
            .compress(&self.plain, codebook, effort, &mut self.stored);
        self.has_failed = !Envelope::pays(self.plain.len(), self.stored.len());
        !self.has_failed
    }
}

impl Item<'_> {
    /// Whether it is a string of a length that may be compressed.
    pub fn is_compressible(&self) -> bool {
        self.key().len() <= COMPRESSED_KEY_BYTES_MAX
            && self.string().is_some_and(|value| {
                !value.is_on_flash() && COMPRESSED_BYTES.contains(&value.len())
            })
    }
}

impl Cache {
    /// Makes all strings due, and from now on each new one. To be called again when the codebooks have changed.
    pub fn begin_compressing(&mut self) {
        let limit = self.config.memory_bytes_max;
        self.compression
            .backlog
            .get_or_insert_with(|| Backlog::new(limit))
            .want_all();
        self.compression.workspace.get_or_insert_default();
        self.fit_compression();
    }

    /// Strings that are compressed stay so.
    pub fn end_compressing(&mut self) {
        (self.compression.backlog, self.compression.workspace) = (None, None);
        self.fit_compression();
    }

    /// Counts so much of the dictionaries and codebooks towards this cache's limit.
    pub fn set_dictionary_bytes(&mut self, bytes: usize) {
        if std::mem::replace(&mut self.compression.shared_bytes, bytes) != bytes {
            self.fit_compression();
        }
    }

    /// The dictionaries that its items use.
    pub fn dictionaries(&self) -> impl Iterator<Item = &Arc<Dictionary>> {
        self.compression.decoders.iter().map(|one| &one.dictionary)
    }

    /// The bytes of all strings so far that were written with a length for compression.
    #[inline]
    pub fn compressible_bytes_ever(&self) -> u64 {
        self.compression.written_bytes
    }

    /// What was written to a share.
    pub fn traffic_of(&self, share: ShareId) -> Traffic {
        let traffic = self.compression.traffic[share.index()];
        if share != ShareId::DEFAULT {
            return traffic;
        }
        // So a write without shares adds to one count.
        let of_others: u64 = self.compression.traffic[1..]
            .iter()
            .map(|one| one.written)
            .sum();
        Traffic {
            written: self.compression.written_bytes - of_others,
            ..traffic
        }
    }

    /// What compression saves.
    pub fn saved_bytes(&self) -> u64 {
        self.compression.decoders.saved_bytes
    }

    /// Compresses at most one string.
    pub fn compress_step(&mut self, effort: Effort, guide: &mut dyn Guide) {
        let Some(mut workspace) = self.compression.workspace.take() else {
            return;
        };
        for _ in 0..LOOKS_PER_STEP {
            if let Some(due) = self.next_due(effort)
                && self.improve(due, effort, guide, &mut workspace)
            {
                break;
            }
        }
        self.compression.workspace = Some(workspace);
        self.fit_compression();
    }

    /// False if there was nothing to try.
    fn improve(
        &mut self,
        Due {
            handle,
            since,
            is_of_pass,
        }: Due,
        effort: Effort,
        guide: &mut dyn Guide,
        workspace: &mut Workspace,
    ) -> bool {
        let item = self.item(handle);
        if !item.is_compressible() || is_of_pass && self.slab.meta(handle).has(Meta::LEASED) {
            return false;
        }
        let (old, old_bytes, len) = (item.envelope(), item.stored().len(), item.value().len());
        let target = guide
            .codebook(self.slab.bin_of(handle).share, item.key())
            .and_then(|one| Some((one, self.slot_for(one.dictionary())?)));
        let slot = target.map(|(_, slot)| slot);
        let must_leave = old.is_some_and(|old| {
            Some(old.slot) != slot && !self.compression.decoders[old.slot].pays()
        });
        if !must_leave && (slot.is_none() || old.is_some_and(|old| old.tried == slot)) {
            return false;
        } else if old.is_some() && effort == Effort::Fast {
            self.owe(Effort::Thorough, len);
            return false;
        }

        workspace.plain.clear();
        self.item(handle).value().copy_to(&mut workspace.plain);
        let pays = target.is_some_and(|target| workspace.compress(target, effort));
        if !is_of_pass {
            let [before, after] =
                &mut self.compression.traffic[self.slab.bin_of(handle).share.index()].tried;
            *before += len as u64;
            *after += effort.as_if_fast(workspace.stored.len()).min(len) as u64;
        }
        let form = match old {
            _ if pays
                && (must_leave
                    || workspace.stored.len() <= old_bytes + old_bytes / GROWTH_DIVISOR) =>
            {
                Form::Compressed(&workspace.stored)
            }
            _ if must_leave => Form::Plain(&workspace.plain),
            Some(mut old) => {
                old.tried = slot;
                self.rewrite_envelope(handle, old);
                return true;
            }
            None => return true,
        };
        key_of(&self.slab, handle).clone_into(&mut workspace.key);
        let (range, hash) = self.range_and_hash(handle);
        let key = Key::new(&workspace.key, range, hash);
        self.compression.is_shrinking = is_of_pass && matches!(form, Form::Compressed(_));
        let replaced = self.replace_stored((&key, handle), form, since);
        self.compression.is_shrinking = false;
        if let Some(new) = replaced {
            guide.note_resized(&key, self.bytes_of(&self.item(new)));
            self.note_improved(is_of_pass, effort, len);
        } else {
            self.note_stalled(len);
        }
        true
    }

    /// Stores a key's plain string in this form, which the caller has [checked](Dictionary::decompress). Without room it stays plain.
    pub fn adopt_compressed(&mut self, key: &Key<'_>, compressed: &Compressed<'_>) {
        let Compressed {
            dictionary,
            effort,
            len,
            block,
        } = compressed;
        if let Some(handle) = self
            .find(key)
            .filter(|&handle| self.item(handle).is_compressible())
            && Envelope::pays(*len, Envelope::BYTES + block.len())
            && let Some(slot) = self.slot_for(dictionary)
        {
            let stored = [&Envelope::new(slot, *effort, *len).encode(), &block[..]].concat();
            self.replace_stored((key, handle), Form::Compressed(&stored), None);
            self.fit_compression();
        }
    }

    /// Makes a key's string plain if there is room, and the most recently used if it was not plain.
    pub fn decompress(&mut self, key: &Key<'_>) {
        if let Some(handle) = self
            .find(key)
            .filter(|&handle| self.item(handle).envelope().is_some())
            && let Some(plain) = self.expand(handle)
            && self
                .replace_stored((key, handle), Form::Plain(&plain), None)
                .is_some()
        {
            self.owe(Effort::Fast, plain.len());
        }
    }

    /// The string of an item, if that is compressed or on flash.
    pub(super) fn expand(&self, handle: Handle) -> Option<Vec<u8>> {
        Some(
            self.item(handle)
                .string()
                .filter(|_| self.slab.meta(handle).has(Meta::ENCODED))?
                .to_vec(),
        )
    }

    fn slot_for(&mut self, dictionary: &Arc<Dictionary>) -> Option<Slot> {
        let decoders = &mut self.compression.decoders;
        decoders
            .find(dictionary)
            .or_else(|| decoders.add(dictionary))
    }

    /// Counts an item's chunks, which were just filled (`sign` 1) or are about to be freed (-1), if it is compressed or a stub.
    pub(super) fn count_encoded(&mut self, handle: Handle, sign: isize) {
        let item = self.item(handle);
        if let Some(envelope) = item.envelope() {
            let stored_bytes = item.stored().len();
            self.compression
                .decoders
                .count(envelope, stored_bytes, sign);
        } else if let Some((stub, tier)) = item.stub().zip(self.flash.as_mut()) {
            tier.count(stub, self.slab.bin_of(handle).share, sign);
        }
    }

    pub(super) fn free_unused_dictionaries(&mut self) {
        if self.compression.decoders.free_unused() {
            self.fit_compression();
        }
    }

    /// To be called after a flush, which only zombies outlive.
    pub(super) fn forget_compressed(&mut self) {
        self.compression.decoders.forget_items();
        self.flash.iter_mut().for_each(|tier| tier.forget_stubs());
        for zombie in Vec::from_iter(self.leases.handles()) {
            self.count_encoded(zombie, 1);
        }
        self.free_unused_dictionaries();
    }

    fn fit_compression(&mut self) {
        let Compression {
            decoders,
            backlog,
            shared_bytes,
            bytes,
            ..
        } = &mut self.compression;
        let sum = *shared_bytes
            + decoders.iter().map(Decoder::bytes).sum::<usize>()
            + backlog
                .as_ref()
                .map_or(0, |one| one.bytes() + Workspace::BYTES);
        if std::mem::replace(bytes, sum) != sum {
            self.fit_budget();
        }
    }
}
