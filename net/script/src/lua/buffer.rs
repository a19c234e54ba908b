//! A string that a function is building. It counts towards the script's memory.

use super::{Raised, Stack};
use crate::heap::Heap;

const CAPACITY_MIN: usize = 128;

pub(crate) struct Buffer<'l> {
    bytes: Vec<u8>,
    heap: &'l Heap,
}

impl<'l> Buffer<'l> {
    pub(crate) fn new(stack: &Stack<'l>) -> Self {
        Self {
            bytes: Vec::new(),
            heap: &stack.state.heap,
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Appends bytes, and counts that as the script's work.
    #[inline]
    pub(crate) fn add(&mut self, stack: &Stack<'_>, bytes: impl AsRef<[u8]>) -> Result<(), Raised> {
        let bytes = bytes.as_ref();
        if bytes.len() > self.bytes.capacity() - self.bytes.len() {
            self.reserve(
                stack,
                bytes.len().max(self.bytes.len() / 4).max(CAPACITY_MIN),
            )?;
        }
        self.bytes.extend_from_slice(bytes);
        stack.spend(4 + bytes.len())
    }

    /// Makes room for this many more bytes.
    pub(crate) fn reserve(&mut self, stack: &Stack<'_>, bytes_count: usize) -> Result<(), Raised> {
        stack.make_room(bytes_count)?;
        let capacity = self.bytes.capacity();
        self.bytes.reserve_exact(bytes_count);
        self.heap.count(capacity, self.bytes.capacity());
        Ok(())
    }

    /// Pushes it as a string.
    pub(crate) fn push(self, stack: &mut Stack<'_>) {
        stack.push_text(&self.bytes);
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        self.heap.count(self.bytes.capacity(), 0);
    }
}
