//! A record that is being put together. Most are short and need no allocation. Unlike in a `SmallVec`, adding a number to one is a few
//! instructions.

use std::ops::Deref;

use arrayvec::ArrayVec;

const SHORT_BYTES_MAX: usize = 60;

#[derive(Default)]
pub(super) struct Record {
    short: ArrayVec<u8, SHORT_BYTES_MAX>,
    /// Counts instead, once it has a capacity.
    long: Vec<u8>,
}

impl Record {
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self {
            long: Vec::with_capacity(if bytes > SHORT_BYTES_MAX { bytes } else { 0 }),
            ..Self::default()
        }
    }

    #[inline(always)]
    pub(super) fn from_slice(bytes: &[u8]) -> Self {
        let mut record = Self::default();
        record.extend_from_slice(bytes);
        record
    }

    #[inline(always)]
    pub(super) fn push(&mut self, byte: u8) {
        self.extend_from_slice(&[byte]);
    }

    #[inline(always)]
    pub(super) fn extend_from_slice(&mut self, bytes: &[u8]) {
        if self.long.capacity() > 0 || self.short.try_extend_from_slice(bytes).is_err() {
            self.extend_long(bytes);
        }
    }

    #[inline(never)]
    fn extend_long(&mut self, bytes: &[u8]) {
        self.long.extend(self.short.drain(..));
        self.long.extend_from_slice(bytes);
    }
}

impl Deref for Record {
    type Target = [u8];

    #[inline(always)]
    fn deref(&self) -> &[u8] {
        if self.long.capacity() > 0 {
            &self.long
        } else {
            &self.short
        }
    }
}
