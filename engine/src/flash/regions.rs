//! What all caches have in each region. Counting takes no lock.
//!
//! A region's generation and its live bytes share one word. It gets a new generation only while it has no live byte, so a stub
//! never outlives its record.

use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::grid::Grid;
use super::header::{Generation, Header};
use crate::limits::SHARES_MAX;
use crate::{Share, ShareId, Shares};

const LIVE_BITS: u32 = 48;

pub(crate) struct Regions {
    pub(super) grid: Grid,
    /// The header at the start.
    pub(super) found: Header,
    all: Box<[Region]>,
    share_bytes: [AtomicU64; SHARES_MAX],
    evicted_bytes: AtomicU64,
    renewed_count: AtomicU64,
    /// Something has happened that may call for a new plan.
    pub(super) has_changed: AtomicBool,
}

#[derive(Default)]
struct Region {
    word: AtomicU64,
    /// How many regions had been opened before it.
    opened_at: AtomicU64,
    /// `evicted_bytes` when it last lost a record by eviction.
    evicted_at: AtomicU64,
}

/// Keeps a region from being reused, by one live byte.
pub struct Pin(Arc<Regions>, usize);

impl Regions {
    pub(super) fn new(header: &Header, found: Header) -> Arc<Self> {
        let grid = Grid::new(header.file_bytes);
        let all = header.regions.iter().map(|entry| Region {
            word: word_of(entry.generation).into(),
            ..Region::default()
        });
        Arc::new(Self {
            grid,
            found,
            all: all.collect(),
            share_bytes: Default::default(),
            evicted_bytes: grid.bytes.into(),
            renewed_count: 0.into(),
            has_changed: true.into(),
        })
    }

    // --- records ---

    pub(super) fn pieces(
        &self,
        position: u64,
        bytes: u64,
    ) -> impl Iterator<Item = (usize, u64)> + use<> {
        self.grid.pieces(self.found.offset_in_grid(position), bytes)
    }

    pub(super) fn region_of(&self, position: u64) -> usize {
        self.grid.region_at(self.found.offset_in_grid(position))
    }

    /// Whether a record that was there at the start, or was written since, still has its room.
    pub(super) fn has(&self, position: u64, bytes: u64) -> bool {
        let own = Generation::of(position);
        self.pieces(position, bytes)
            .all(|(region, _)| match self.generation(region) {
                Generation::MIXED => true,
                present => own == Some(present) && region < self.grid.count,
            })
    }

    /// Keeps a record that no stub may lead to; `None` if it is gone.
    pub(crate) fn pin_record(self: &Arc<Self>, position: u64, bytes: u64) -> Option<Vec<Pin>> {
        let pins = self
            .pieces(position, bytes)
            .map(|(region, _)| self.pin(region))
            .collect();
        self.has(position, bytes).then_some(pins)
    }

    // --- regions ---

    pub(super) fn pin(self: &Arc<Self>, region: usize) -> Pin {
        self.add(region, 1);
        Pin(Arc::clone(self), region)
    }

    pub(super) fn add(&self, region: usize, bytes: i64) {
        let before = self.all[region]
            .word
            .fetch_add(bytes.cast_unsigned(), AcqRel);
        if before
            .wrapping_add_signed(bytes)
            .is_multiple_of(1 << LIVE_BITS)
        {
            self.note_change();
        }
    }

    pub(super) fn note_change(&self) {
        self.has_changed.store(true, Release);
    }

    pub(super) fn live_bytes(&self, region: usize) -> u64 {
        self.all[region].word.load(Acquire) % (1 << LIVE_BITS)
    }

    pub(super) fn generation(&self, region: usize) -> Generation {
        Generation((self.all[region].word.load(Acquire) >> LIVE_BITS) as u16)
    }

    /// Gives up the dead records of a region; false if it has live ones. A mixed one goes on with the generation `first`.
    pub(super) fn renew(&self, region: usize, first: Generation) -> bool {
        let old = self.generation(region);
        let new = if old == Generation::MIXED {
            first
        } else {
            old.next()
        };
        self.all[region]
            .word
            .compare_exchange(word_of(old), word_of(new), AcqRel, Acquire)
            .inspect(|_| _ = self.renewed_count.fetch_add(1, Relaxed))
            .is_ok()
    }

    pub(super) fn renewed_count(&self) -> u64 {
        self.renewed_count.load(Relaxed)
    }

    pub(super) fn opened_at(&self, region: usize) -> &AtomicU64 {
        &self.all[region].opened_at
    }

    // --- eviction ---

    /// Older records come first.
    pub(crate) fn order_of(&self, position: u64) -> (u64, u64) {
        (
            self.opened_at(self.region_of(position)).load(Relaxed),
            position,
        )
    }

    pub(crate) fn note_eviction(&self, position: u64, bytes: u64) {
        self.all[self.region_of(position)]
            .evicted_at
            .store(self.evicted_bytes.fetch_add(bytes, Relaxed), Relaxed);
    }

    /// Whether eviction has just taken records from it, and so is likely to take more.
    pub(super) fn is_being_evicted(&self, region: usize) -> bool {
        self.evicted_bytes.load(Relaxed)
            < self.all[region].evicted_at.load(Relaxed) + 2 * self.grid.region_bytes
    }

    // --- shares ---

    pub(super) fn add_to_share(&self, share: ShareId, bytes: i64) {
        self.share_bytes[share.index()].fetch_add(bytes.cast_unsigned(), Relaxed);
    }

    pub(super) fn all_live_bytes(&self) -> u64 {
        self.share_bytes
            .iter()
            .map(|bytes| bytes.load(Relaxed))
            .sum()
    }

    /// What a share has above its minimum, and above its maximum.
    pub(super) fn excess_of(&self, share: ShareId, shares: &Shares) -> [u64; 2] {
        let bytes = self.share_bytes[share.index()].load(Relaxed);
        shares[share]
            .flash_parts
            .map(|part| bytes.saturating_sub(self.grid.bytes * part / Share::WHOLE))
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.0.add(self.1, -1);
    }
}

fn word_of(generation: Generation) -> u64 {
    u64::from(generation.0) << LIVE_BITS
}
