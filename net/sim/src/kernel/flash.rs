//! A machine's flash file. A faulty disk delays, refuses, tears, corrupts and drops its reads and writes.

use std::collections::{BTreeMap, BTreeSet};

use fulmar_engine::flash::{BLOCK_BYTES, Header, Location};
use fulmar_node::host::DiskIo;

use super::{MS, State, number};

/// `EIO` and `ENOSPC`.
const REFUSALS: [i32; 2] = [-5, -28];

#[derive(Default)]
pub(crate) struct FlashFile {
    header: Option<Header>,
    len: u64,
    pub(crate) is_faulty: bool,
    /// By offset.
    blocks: BTreeMap<u64, Vec<u8>>,
    /// The offsets of those that were written since the last sync.
    unsynced: BTreeSet<u64>,
}

impl FlashFile {
    pub(super) fn open(&mut self, new: &Header) -> Header {
        self.len = self.len.max(new.file_bytes);
        self.header.get_or_insert_with(|| new.clone()).clone()
    }

    pub(super) fn sync(&mut self, header: &Header) {
        self.header = Header::decode(&header.encode()).ok();
        self.unsynced.clear();
        if !header.has_surplus() {
            self.len = header.file_bytes;
            self.blocks.split_off(&self.len);
        }
    }

    pub(super) fn lose_power(&mut self) {
        self.blocks
            .retain(|offset, _| !self.unsynced.remove(offset));
    }

    /// `None` if the record is bad.
    pub(crate) fn string_at(&self, location: &Location) -> Option<Vec<u8>> {
        let (position, len) = location.blocks();
        let mut blocks = vec![0; len];
        self.read(self.header.as_ref()?.offset_of(position), &mut blocks);
        location.decode(&blocks).map(Vec::from)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) {
        for (at, block) in (offset..)
            .step_by(BLOCK_BYTES)
            .zip(buffer.chunks_mut(BLOCK_BYTES))
        {
            self.blocks
                .get(&at)
                .inspect(|stored| block.copy_from_slice(stored));
        }
    }
}

impl State {
    /// How long an operation takes that begins now.
    pub(super) fn flash_us(&mut self, machine: usize) -> u64 {
        let machine = &self.machines[machine];
        match self.rng.u16(..2_000) {
            0 if machine.flash.is_faulty => self.rng.u64(..5_000 * MS),
            _ if machine.flash.is_faulty && machine.disk_delay_us > 0 => machine.disk_delay_us,
            ..100 => self.rng.u64(..20 * MS),
            _ => self.rng.u64(20..300),
        }
    }

    /// Carries it out at its end, and returns its result.
    pub(super) fn do_flash_io(&mut self, machine: usize, offset: u64, io: &mut DiskIo) -> i32 {
        let (file, len) = (&mut self.machines[machine].flash, io.blocks().len());
        assert!(
            offset > 0 && (offset + len as u64 <= file.len || matches!(io, DiskIo::Read(_))),
            "a write stays within the file"
        );
        assert!(
            [offset, len as u64, io.blocks().as_ptr().addr() as u64]
                .iter()
                .all(|one| one.is_multiple_of(BLOCK_BYTES as u64)),
            "direct I/O is aligned"
        );
        // How much is transferred, whether a bit of it flips, and what is reported.
        let part = self.rng.usize(..len / BLOCK_BYTES) * BLOCK_BYTES;
        let (moved, flips, result) = match self.rng.u8(..100) {
            _ if !file.is_faulty => (len, false, number(len)),
            0 => (part, false, REFUSALS[self.rng.usize(..2)]),
            1 => (part, false, number(part)),
            2 => (part, false, number(len)),
            3..8 => (len, true, number(len)),
            _ => (len, false, number(len)),
        };
        let (at, bit) = (
            self.rng.usize(..len) >> self.rng.u8(..6),
            u8::from(flips) << self.rng.u8(..8),
        );
        match io {
            DiskIo::Read(buffer) => {
                file.read(offset, &mut buffer[..moved]);
                buffer[at] ^= bit;
            }
            DiskIo::Write(segment) => {
                let mut bytes = segment.blocks().to_vec();
                bytes[at] ^= bit;
                file.unsynced
                    .extend((offset..offset + moved as u64).step_by(BLOCK_BYTES));
                file.blocks.extend(
                    (offset..)
                        .step_by(BLOCK_BYTES)
                        .zip(bytes[..moved].chunks(BLOCK_BYTES).map(Vec::from)),
                );
            }
        }
        result
    }
}
