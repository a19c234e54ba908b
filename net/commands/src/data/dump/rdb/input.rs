//! Takes numbers and strings from a file, and keeps them as they were encoded.

use std::io::BufRead;

use crc::{Digest, Table};

use super::Damage;
use crate::data::dump::payload::{
    CHECKSUM, COMPRESSED, INTEGER_8, INTEGER_16, INTEGER_32, read_number, read_string,
};

/// Twice what Redis accepts by default.
const STRING_BYTES_MAX: u64 = 1 << 30;

pub(super) type Taken<T> = Result<T, Damage>;

pub(super) struct Input<'i> {
    source: &'i mut dyn BufRead,
    checksum: Digest<'static, u64, Table<16>>,
    pub(super) offset: u64,
    /// No byte follows this offset.
    end: u64,
    /// What was taken since the caller last cleared this.
    pub(super) kept: Vec<u8>,
}

impl<'i> Input<'i> {
    pub(super) fn new(source: &'i mut dyn BufRead, end: u64) -> Self {
        Self {
            source,
            checksum: CHECKSUM.digest(),
            offset: 0,
            end,
            kept: Vec::new(),
        }
    }

    pub(super) fn checksum(&self) -> u64 {
        self.checksum.clone().finalize()
    }

    pub(super) fn damage(&self) -> Damage {
        Damage::At(self.offset)
    }

    fn require(&self, bytes_count: u64) -> Taken<u64> {
        (bytes_count <= self.end - self.offset)
            .then_some(bytes_count)
            .ok_or(Damage::Truncated(self.offset))
    }

    /// Memory grows only with the bytes that really arrive.
    pub(super) fn bytes(&mut self, count: u64) -> Taken<&[u8]> {
        let (start, end) = (self.kept.len(), self.offset + self.require(count)?);
        if count > STRING_BYTES_MAX {
            return Err(self.damage());
        }
        while self.offset < end {
            let (ready, wanted) = (self.source.fill_buf()?, end - self.offset);
            let taken = ready.len().min(wanted.try_into().unwrap_or(usize::MAX));
            if taken == 0 {
                return Err(Damage::Truncated(self.offset));
            }
            self.kept.extend_from_slice(&ready[..taken]);
            self.source.consume(taken);
            self.offset += taken as u64;
        }
        self.checksum.update(&self.kept[start..]);
        Ok(&self.kept[start..])
    }

    pub(super) fn array<const N: usize>(&mut self) -> Taken<[u8; N]> {
        Ok(self.bytes(N as u64)?.try_into().expect("so many"))
    }

    pub(super) fn byte(&mut self) -> Taken<u8> {
        Ok(self.bytes(1)?[0])
    }

    pub(super) fn number(&mut self) -> Taken<u64> {
        let first = self.byte()?;
        self.rest_of_number(first)
    }

    fn rest_of_number(&mut self, first: u8) -> Taken<u64> {
        let start = self.kept.len() - 1;
        self.bytes(match first {
            0x40..0x80 => 1,
            0x80 => 4,
            0x81 => 8,
            _ => 0,
        })?;
        read_number(&mut &self.kept[start..]).map_err(|_| self.damage())
    }

    pub(super) fn numbers(&mut self, count: usize) -> Taken<()> {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    /// The number of things that follow. Each takes a byte at least.
    pub(super) fn count(&mut self) -> Taken<u64> {
        let count = self.number()?;
        self.require(count)
    }

    /// Takes a count, and calls `take` so many times.
    pub(super) fn each(&mut self, mut take: impl FnMut(&mut Self) -> Taken<()>) -> Taken<()> {
        (0..self.count()?).try_for_each(|_| take(self))
    }

    /// Takes a string without decoding it.
    pub(super) fn string(&mut self) -> Taken<()> {
        let bytes_count = match self.byte()? {
            INTEGER_8 => 1,
            INTEGER_16 => 2,
            INTEGER_32 => 4,
            COMPRESSED => (self.number()?, self.number()?).0,
            first => self.rest_of_number(first)?,
        };
        self.bytes(bytes_count).map(drop)
    }

    /// Takes a string and decodes it. It is not kept.
    pub(super) fn text(&mut self) -> Taken<Vec<u8>> {
        let start = self.kept.len();
        self.string()?;
        let text = read_string(&mut &self.kept[start..], &mut |_, _| Ok(())).map(Vec::from);
        self.kept.truncate(start);
        text.map_err(|_| self.damage())
    }
}
