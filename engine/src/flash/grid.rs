//! How a file is divided into *regions*, which are emptied and written again as a whole. This is a part of its format.

use std::ops::Range;

use super::BLOCK_BYTES;

/// The longest record fits into this.
const UNIT_BYTES: u64 = (1 << 20) + BLOCK_BYTES as u64;
/// The fewest regions, the usual number, and the most that fit the header. While the usual number allows it, a region has up to eight
/// units, so that long records waste little.
const COUNTS: [u64; 3] = [15, 128, 1_000];

#[derive(Clone, Copy, Debug)]
pub(super) struct Grid {
    /// The file without its header.
    pub(super) bytes: u64,
    pub(super) region_bytes: u64,
    /// This is also the number of the *surplus*: all that lies behind the end.
    pub(super) count: usize,
}

impl Grid {
    pub(super) const FILE_BYTES_MIN: u64 = (COUNTS[0] + 1) * BLOCK_BYTES as u64;

    pub(super) fn new(file_bytes: u64) -> Self {
        let bytes = file_bytes - BLOCK_BYTES as u64;
        let units_count = bytes / UNIT_BYTES;
        let count =
            (units_count / (units_count / COUNTS[1]).clamp(1, 8)).clamp(COUNTS[0], COUNTS[2]);
        Self {
            bytes,
            region_bytes: bytes / count / BLOCK_BYTES as u64 * BLOCK_BYTES as u64,
            count: count.try_into().expect("it is bounded"),
        }
    }

    /// The last region also has the remainder.
    pub(super) fn span(self, region: usize) -> Range<u64> {
        let start = region as u64 * self.region_bytes;
        match self.count - region {
            0 => self.bytes..u64::MAX,
            1 => start..self.bytes,
            _ => start..start + self.region_bytes,
        }
    }

    pub(super) fn region_at(self, offset: u64) -> usize {
        match usize::try_from(offset / self.region_bytes) {
            Ok(region) if offset < self.bytes => region.min(self.count - 1),
            _ => self.count,
        }
    }

    /// The regions that have some of these bytes, and how many. A record lies in one, unless it is from another grid.
    pub(super) fn pieces(self, offset: u64, bytes: u64) -> impl Iterator<Item = (usize, u64)> {
        self.divide(offset..offset + bytes)
            .map(|(region, part)| (region, part.end - part.start))
    }

    /// The same with their offsets.
    pub(super) fn divide(self, bytes: Range<u64>) -> impl Iterator<Item = (usize, Range<u64>)> {
        (self.region_at(bytes.start)..=self.region_at(bytes.end - 1)).map(move |region| {
            let span = self.span(region);
            (region, span.start.max(bytes.start)..span.end.min(bytes.end))
        })
    }
}
