//! The dictionaries that a cache's items use, and how much each of them saves.

use std::cell::RefCell;
use std::ops::Index;
use std::sync::Arc;

use super::{Dictionary, Envelope, lz4};
use crate::limits::{COMPRESSED_BYTES, DICTIONARIES_MAX};

/// The place of a dictionary in one cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot(pub(super) u8);

#[derive(Default)]
pub(crate) struct Decoders {
    slots: Vec<Option<Decoder>>,
    /// Of all items, including zombies.
    pub(crate) items_count: u64,
    pub(crate) saved_bytes: u64,
}

pub(crate) struct Decoder {
    pub(crate) dictionary: Arc<Dictionary>,
    /// A copy of the dictionary, with room for a string behind it.
    window: RefCell<Box<[u8]>>,
    /// Each item saves something, so this is 0 only if there are none.
    saved_bytes: usize,
}

impl Decoders {
    pub(crate) fn find(&self, dictionary: &Arc<Dictionary>) -> Option<Slot> {
        self.position(|one| one.is_some_and(|one| Arc::ptr_eq(&one.dictionary, dictionary)))
    }

    /// `None` if all slots are in use.
    pub(crate) fn add(&mut self, dictionary: &Arc<Dictionary>) -> Option<Slot> {
        if self.slots.len() < DICTIONARIES_MAX && self.slots.iter().all(Option::is_some) {
            self.slots.push(None);
        }
        let slot = self.position(|one| one.is_none())?;
        let window = [dictionary.bytes(), &[0; *COMPRESSED_BYTES.end()]].concat();
        self.slots[usize::from(slot.0)] = Some(Decoder {
            dictionary: Arc::clone(dictionary),
            window: RefCell::new(window.into()),
            saved_bytes: 0,
        });
        Some(slot)
    }

    fn position(&self, is_it: impl Fn(Option<&Decoder>) -> bool) -> Option<Slot> {
        (0..)
            .zip(&self.slots)
            .find_map(|(number, one)| is_it(one.as_ref()).then_some(Slot(number)))
    }

    /// Counts an item that has come (`sign` 1) or gone (-1).
    pub(crate) fn count(&mut self, envelope: Envelope, stored_bytes: usize, sign: isize) {
        let saved = sign * (envelope.len() - stored_bytes).cast_signed();
        let decoder = self.slots[usize::from(envelope.slot.0)]
            .as_mut()
            .expect("a slot outlives its items");
        decoder.saved_bytes = decoder.saved_bytes.wrapping_add_signed(saved);
        self.saved_bytes = self.saved_bytes.wrapping_add_signed(saved as i64);
        self.items_count = self.items_count.wrapping_add_signed(sign as i64);
    }

    pub(crate) fn forget_items(&mut self) {
        self.slots
            .iter_mut()
            .flatten()
            .for_each(|one| one.saved_bytes = 0);
        (self.items_count, self.saved_bytes) = (0, 0);
    }

    /// Frees the slots without items; false if there are none.
    pub(crate) fn free_unused(&mut self) -> bool {
        self.slots
            .iter_mut()
            .filter_map(|one| one.take_if(|one| one.saved_bytes == 0))
            .count()
            > 0
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Decoder> {
        self.slots.iter().flatten()
    }
}

impl Index<Slot> for Decoders {
    type Output = Decoder;

    #[inline]
    fn index(&self, slot: Slot) -> &Decoder {
        self.slots[usize::from(slot.0)]
            .as_ref()
            .expect("a slot outlives its items")
    }
}

impl Decoder {
    /// Lends the string of a stored block.
    #[inline]
    pub(crate) fn read<R>(&self, block: &[u8], len: usize, read: impl FnOnce(&[u8]) -> R) -> R {
        // A reader may ask for a second string meanwhile.
        let Ok(mut window) = self.window.try_borrow_mut() else {
            return read(
                &self
                    .dictionary
                    .decompress(block, len)
                    .expect("stored blocks are valid"),
            );
        };
        let at = self.dictionary.bytes().len();
        assert_eq!(
            lz4::decompress_behind(&mut window, at, block),
            Some(len),
            "stored blocks are valid"
        );
        read(&window[at..at + len])
    }

    pub(crate) fn bytes(&self) -> usize {
        self.dictionary.bytes().len() + COMPRESSED_BYTES.end()
    }

    /// Whether it saves more than it costs, with the original of its dictionary.
    pub(crate) fn pays(&self) -> bool {
        self.saved_bytes > 2 * self.bytes()
    }
}
