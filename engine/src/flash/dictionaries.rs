//! The dictionaries of compressed records. They are copies, since records live so long that the originals would leave no room for new ones.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::Dictionary;

/// Those of all caches.
pub(super) struct Copies {
    all: Mutex<Vec<Weak<Dictionary>>>,
    count_max: usize,
}

impl Copies {
    pub(super) fn new(count_max: usize) -> Self {
        Self {
            all: Mutex::default(),
            count_max,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.all
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .filter_map(Weak::upgrade)
            .map(|one| one.bytes().len())
            .sum()
    }

    fn of(&self, original: &Dictionary, is_needed: bool) -> Option<Arc<Dictionary>> {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|one| one.strong_count() > 0);
        let known = all
            .iter()
            .filter_map(Weak::upgrade)
            .find(|one| **one == *original);
        known.or_else(|| {
            (is_needed || all.len() < self.count_max).then_some(())?;
            let copy = Arc::new(Dictionary::new(original.bytes())?);
            all.push(Arc::downgrade(&copy));
            Some(copy)
        })
    }
}

/// Those of one cache, by the numbers in its stubs. 0 stands for none.
#[derive(Default)]
pub(super) struct Dictionaries(Vec<Entry>);

struct Entry {
    number: u8,
    copy: Arc<Dictionary>,
    original: Weak<Dictionary>,
    stubs_count: usize,
    digest: u64,
}

impl Dictionaries {
    /// `None` if there are too many. One that `is_needed` by an existing record may exceed the limit, which depends on the memory.
    pub(super) fn number_of(
        &mut self,
        original: &Arc<Dictionary>,
        is_needed: bool,
        copies: &Copies,
    ) -> Option<u8> {
        if let Some(known) = self.0.iter().find(|one| {
            one.original.as_ptr() == Arc::as_ptr(original) || Arc::ptr_eq(&one.copy, original)
        }) {
            return Some(known.number);
        }
        let copy = copies.of(original, is_needed)?;
        let number = (1..=u8::MAX).find(|&number| self.get(number).is_none())?;
        self.0.push(Entry {
            number,
            digest: xxhash_rust::xxh3::xxh3_64(copy.bytes()),
            copy,
            original: Arc::downgrade(original),
            stubs_count: 0,
        });
        Some(number)
    }

    pub(super) fn get(&self, number: u8) -> Option<&Arc<Dictionary>> {
        self.0
            .iter()
            .find(|one| one.number == number)
            .map(|one| &one.copy)
    }

    /// Tells a dictionary from others that had its number.
    pub(super) fn digest(&self, number: u8) -> u64 {
        self.0
            .iter()
            .find(|one| one.number == number)
            .map_or(0, |one| one.digest)
    }

    pub(super) fn count(&mut self, number: u8, sign: isize) {
        if let Some(entry) = self.0.iter_mut().find(|one| one.number == number) {
            entry.stubs_count = entry.stubs_count.wrapping_add_signed(sign);
        }
    }

    pub(super) fn forget_stubs(&mut self) {
        self.0.iter_mut().for_each(|one| one.stubs_count = 0);
    }

    pub(super) fn free_unused(&mut self) {
        self.0.retain(|one| one.stubs_count > 0);
    }
}
