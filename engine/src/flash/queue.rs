//! Work for the disk, which any thread adds and any thread takes.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};

/// Looking at an empty one takes no lock.
pub struct Queue<T> {
    entries: Mutex<Vec<T>>,
    has_some: AtomicBool,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self {
            entries: Mutex::default(),
            has_some: AtomicBool::new(false),
        }
    }
}

impl<T> Queue<T> {
    /// Adds an entry.
    pub fn push(&self, entry: T) {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.push(entry);
        self.has_some.store(true, Relaxed);
    }

    /// All entries, in their order.
    #[inline]
    pub fn take(&self) -> Vec<T> {
        if !self.has_some.load(Relaxed) {
            return Vec::new();
        }
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        self.has_some.store(false, Relaxed);
        std::mem::take(&mut entries)
    }
}
