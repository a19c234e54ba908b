//! Buffers for direct I/O.

use std::ops::{Deref, DerefMut};

/// Addresses, offsets and lengths of direct I/O are multiples of this.
pub const BLOCK_BYTES: usize = 4_096;

/// Whole blocks at an aligned address.
pub struct Aligned {
    bytes: Box<[u8]>,
    start: usize,
}

impl Aligned {
    /// At least so many zeros.
    pub fn new(len: usize) -> Self {
        let bytes = vec![0; len.next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES].into_boxed_slice();
        Self {
            start: bytes.as_ptr().addr().wrapping_neg() % BLOCK_BYTES,
            bytes,
        }
    }
}

impl Deref for Aligned {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..][..self.bytes.len() - BLOCK_BYTES]
    }
}

impl DerefMut for Aligned {
    fn deref_mut(&mut self) -> &mut [u8] {
        let len = self.len();
        &mut self.bytes[self.start..][..len]
    }
}
