//! A list for each core, to which any thread adds. At the end of its turn a core wakes those whose lists have grown.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::locks::lock;

pub(crate) struct CoreLists<T> {
    cores: Box<[CoreList<T>]>,
    /// Some core may not know yet that its list has entries.
    has_updates: AtomicBool,
}

struct CoreList<T> {
    has_some: AtomicBool,
    entries: Mutex<Vec<T>>,
}

impl<T> CoreLists<T> {
    pub(crate) fn new(cores_count: usize) -> Self {
        let list = |_| CoreList {
            has_some: AtomicBool::new(false),
            entries: Mutex::default(),
        };
        Self {
            cores: (0..cores_count).map(list).collect(),
            has_updates: AtomicBool::new(false),
        }
    }

    pub(crate) fn push(&self, core: usize, entry: T) {
        let list = &self.cores[core];
        lock(&list.entries).push(entry);
        // This comes after the entry, and before `has_updates` is set.
        list.has_some.store(true, Ordering::Release);
        self.has_updates.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn has_some(&self, core: usize) -> bool {
        self.cores[core].has_some.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn take(&self, core: usize) -> Vec<T> {
        if !self.has_some(core) {
            return Vec::new();
        }
        let list = &self.cores[core];
        list.has_some.store(false, Ordering::Relaxed);
        std::mem::take(&mut *lock(&list.entries))
    }

    /// The cores whose lists have new entries. The caller must wake them.
    #[inline]
    pub(crate) fn take_updated(&self) -> impl Iterator<Item = usize> {
        let has_updates = self.has_updates.load(Ordering::Relaxed)
            && self.has_updates.swap(false, Ordering::Acquire);
        let cores = self.cores.iter().enumerate().filter(move |_| has_updates);
        let with_some = cores.filter(|(_, list)| list.has_some.load(Ordering::Acquire));
        with_some.map(|(core, _)| core)
    }
}
