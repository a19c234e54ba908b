//! The first block of the file, and what the *positions* of records mean. Integers are little-endian.
//!
//! ```text
//! "FULMARFL" | version u32 | id u64 | length of the file u64 | length of the ring u64 | for each region: generation u16, flags u8
//!            | former length of the file u64, or 0 | for each of its regions: mark u8 | resizes until then u64 | resizes u64 | zeros
//! position:  1 | generation of its region, 16 bits | offset behind the header, 47 bits
//! ```
//! Version 1 ends behind the length of the file. It was a ring, and its positions, whose top bit is 0, count all bytes ever written.

use std::ops::Range;

use super::BLOCK_BYTES;
use super::grid::Grid;

const MAGIC: [u8; 8] = *b"FULMARFL";
const VERSION: u32 = 2;
const OFFSET_BITS: u32 = 47;
const HAS_GENERATION: u64 = 1 << 63;

/// Counts how often a region was emptied, so that an old position does not pass for a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Generation(pub(super) u16);

impl Generation {
    /// That of a region whose records are from version 1, or from a file of another size.
    pub(super) const MIXED: Self = Self(0);

    pub(super) fn of(position: u64) -> Option<Self> {
        u16::try_from(position.checked_sub(HAS_GENERATION)? >> OFFSET_BITS)
            .ok()
            .map(Self)
    }

    pub(super) fn position(self, offset: u64) -> u64 {
        HAS_GENERATION | u64::from(self.0) << OFFSET_BITS | offset
    }

    pub(super) fn next(self) -> Self {
        Self(self.0.checked_add(1).unwrap_or(1))
    }

    /// Neither [`Former::EMPTY`] nor [`Former::MIXED`].
    fn mark(self) -> u8 {
        2 + (self.0 % 254) as u8
    }
}

/// What the file says of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RegionEntry {
    pub(super) generation: Generation,
    /// A snapshot may point into it.
    pub(super) is_saved: bool,
    /// The last one does.
    pub(super) is_needed: bool,
}

impl RegionEntry {
    /// All that fits the header once the file has another size.
    fn mark(self) -> u8 {
        match self.generation {
            _ if !self.is_saved => Former::EMPTY,
            Generation::MIXED => Former::MIXED,
            generation => generation.mark(),
        }
    }
}

/// The regions that the last snapshot knew, before a change of size. The new ones overlap them, so only these tell what was overwritten until then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Former {
    file_bytes: u64,
    marks: Vec<u8>,
    /// That of the header that had these regions.
    resizes_count: u64,
}

impl Former {
    const EMPTY: u8 = 0;
    const MIXED: u8 = 1;

    fn has(&self, offset: u64, bytes: u64, generation: Option<Generation>) -> bool {
        Grid::new(self.file_bytes)
            .pieces(offset, bytes)
            .map(|(region, _)| self.marks[region])
            .all(|mark| mark == Self::MIXED || Some(mark) == generation.map(Generation::mark))
    }

    /// Gives up the regions of which a part was reused while the file had the size of `later`.
    fn without_reused(mut self, later: &Header) -> Self {
        let grid = Grid::new(self.file_bytes);
        for (region, mark) in self.marks.iter_mut().enumerate() {
            if (later.entries_of(grid.span(region))).any(|entry| entry.mark() != Self::MIXED) {
                *mark = Self::EMPTY;
            }
        }
        self
    }
}

/// What a snapshot keeps of its file, to tell later which of its records are still there.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotFigures {
    /// How far the file had been written while it had version 1.
    pub ring_head: u64,
    /// How often its length had changed.
    pub resizes_count: u64,
}

/// What a file says of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// A snapshot names its file by this.
    pub id: u64,
    /// The length of the file, in whole blocks. It is longer while it [has a surplus](Self::has_surplus).
    pub file_bytes: u64,
    /// How often its length has changed.
    pub(super) resizes_count: u64,
    pub(super) ring_bytes: u64,
    /// The last one is for the surplus.
    pub(super) regions: Vec<RegionEntry>,
    pub(super) former: Option<Former>,
}

/// Why a file is not used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say what they mean")]
pub enum HeaderError {
    #[error("its header is missing or damaged")]
    Damaged,
    #[error("it has format version {0}, and this release reads up to {VERSION}")]
    Newer(u32),
}

impl Header {
    /// That of a new file of at most so many bytes.
    pub fn new(id: u64, bytes_max: u64) -> Self {
        let file_bytes = (bytes_max - bytes_max % BLOCK_BYTES as u64)
            .clamp(Grid::FILE_BYTES_MIN, 1 << (OFFSET_BITS - 1));
        let (grid, empty) = (
            Grid::new(file_bytes),
            RegionEntry {
                generation: Generation(1),
                is_saved: false,
                is_needed: false,
            },
        );
        Self {
            id,
            file_bytes,
            resizes_count: 0,
            ring_bytes: grid.bytes,
            regions: vec![empty; grid.count + 1],
            former: None,
        }
    }

    /// A whole block.
    pub fn encode(&self) -> Vec<u8> {
        let mut block = [&MAGIC[..], &VERSION.to_le_bytes()].concat();
        block.extend(
            [self.id, self.file_bytes, self.ring_bytes]
                .map(u64::to_le_bytes)
                .as_flattened(),
        );
        for region in &self.regions {
            block.extend(region.generation.0.to_le_bytes());
            block.push(u8::from(region.is_saved) | u8::from(region.is_needed) << 1);
        }
        if let Some(former) = &self.former {
            block.extend(former.file_bytes.to_le_bytes());
            block.extend(&former.marks);
            block.extend(former.resizes_count.to_le_bytes());
            block.extend(self.resizes_count.to_le_bytes());
        }
        assert!(block.len() <= BLOCK_BYTES, "the most regions fit");
        block.resize(BLOCK_BYTES, 0);
        block
    }

    /// # Errors
    /// See [`HeaderError`].
    pub fn decode(block: &[u8]) -> Result<Self, HeaderError> {
        let (&version, rest) = block
            .strip_prefix(&MAGIC)
            .and_then(<[u8]>::split_first_chunk)
            .ok_or(HeaderError::Damaged)?;
        match u32::from_le_bytes(version) {
            version @ 1..=VERSION => Self::decode_fields(version, rest).ok_or(HeaderError::Damaged),
            0 => Err(HeaderError::Damaged),
            version => Err(HeaderError::Newer(version)),
        }
    }

    fn decode_fields(version: u32, mut rest: &[u8]) -> Option<Self> {
        let mut number = || Some(u64::from_le_bytes(*rest.split_off(..8)?.first_chunk()?));
        let mut header = Self::new(number()?, number()?);
        if version == 1 {
            header.regions.split_last_mut()?.1.fill(RegionEntry {
                generation: Generation::MIXED,
                is_saved: true,
                is_needed: false,
            });
            return Some(header);
        }
        header.ring_bytes = number().filter(|bytes| (1..1 << OFFSET_BITS).contains(bytes))?;
        for region in &mut header.regions {
            let &[low, high, flags] = rest.split_off(..3)?.first_chunk()?;
            *region = RegionEntry {
                generation: Generation(u16::from_le_bytes([low, high])),
                is_saved: flags & 1 != 0,
                is_needed: flags & 2 != 0,
            };
        }
        let (&file_bytes, mut rest) = rest.split_first_chunk()?;
        if let file_bytes @ Grid::FILE_BYTES_MIN.. = u64::from_le_bytes(file_bytes) {
            let marks = rest.split_off(..=Grid::new(file_bytes).count)?.to_vec();
            let mut number = || Some(u64::from_le_bytes(*rest.split_off(..8)?.first_chunk()?));
            header.former = Some(Former {
                file_bytes,
                marks,
                resizes_count: number()?,
            });
            header.resizes_count = number()?;
        }
        Some(header)
    }

    /// Whether records lie behind `file_bytes`, since the file is being made smaller.
    pub fn has_surplus(&self) -> bool {
        self.regions.last().is_some_and(|surplus| surplus.is_saved)
    }

    /// Where a position lies in the file.
    pub fn offset_of(&self, position: u64) -> u64 {
        BLOCK_BYTES as u64 + self.offset_in_grid(position)
    }

    pub(super) fn offset_in_grid(&self, position: u64) -> u64 {
        match Generation::of(position) {
            Some(_) => position % (1 << OFFSET_BITS),
            None => position % self.ring_bytes,
        }
    }

    fn entries_of(&self, span: Range<u64>) -> impl Iterator<Item = RegionEntry> {
        (Grid::new(self.file_bytes).divide(span)).map(|(region, _)| self.regions[region])
    }

    fn former_of(&self, saved: SnapshotFigures) -> Option<&Former> {
        (self.former.as_ref()).filter(|former| former.resizes_count == saved.resizes_count)
    }

    /// Whether a snapshot's record is known to have been there still when this was written.
    pub(super) fn has(&self, position: u64, bytes: u64, saved: SnapshotFigures) -> bool {
        let (offset, own) = (self.offset_in_grid(position), Generation::of(position));
        let is_in_ring = (1..=self.ring_bytes).contains(&saved.ring_head.wrapping_sub(position));
        // A region that is still mixed has not been reused since the last change of size.
        let has_outlasted_resizes = || {
            saved.resizes_count >= self.resizes_count
                || (self.former_of(saved)).is_some_and(|former| former.has(offset, bytes, own))
        };
        (own.is_some() || is_in_ring)
            && self
                .entries_of(offset..offset + bytes)
                .all(|entry| match entry.generation {
                    _ if !entry.is_saved => false,
                    Generation::MIXED => has_outlasted_resizes(),
                    generation => Some(generation) == own,
                })
    }

    /// The regions that no snapshot points into.
    pub(super) fn unsaved_spans(&self) -> impl Iterator<Item = Range<u64>> {
        let grid = Grid::new(self.file_bytes);
        (0..grid.count)
            .filter(|&region| !self.regions[region].is_saved)
            .map(move |region| grid.span(region))
    }

    /// The same file with another length. `saved` is from its last snapshot.
    pub(super) fn resized(&self, file_bytes: u64, saved: SnapshotFigures) -> Self {
        let former = match self.former_of(saved) {
            Some(former) => former.clone().without_reused(self),
            None => Former {
                file_bytes: self.file_bytes,
                marks: self.regions.iter().map(|entry| entry.mark()).collect(),
                resizes_count: self.resizes_count,
            },
        };
        let mut resized = Self {
            resizes_count: self.resizes_count.saturating_add(1),
            ring_bytes: self.ring_bytes,
            former: Some(former),
            ..Self::new(self.id, file_bytes)
        };
        if resized.file_bytes == self.file_bytes {
            return self.clone();
        }
        let grid = Grid::new(resized.file_bytes);
        for (region, entry) in resized.regions.iter_mut().enumerate() {
            let overlapped = || self.entries_of(grid.span(region));
            *entry = RegionEntry {
                generation: Generation::MIXED,
                is_saved: overlapped().any(|one| one.is_saved),
                is_needed: overlapped().any(|one| one.is_needed),
            };
        }
        resized
    }
}
