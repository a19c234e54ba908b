//! Strings that go to flash instead of being evicted. Their items stay, as *stubs* in classes of their own.
//!
//! Neither way is a write: an item keeps its deadline and its attributes. It loses its stamp.
//!
//! The bytes of a stub's string may be asked for only while they are [ready](crate::flash::Availability). Any allocation may make
//! a stub, but its string stays ready until [`Cache::trim_flash`], [`Cache::reclaim_flash`] or [`Cache::tick`]. So these are called only between commands.

mod compact;
mod demote;
mod evict;
mod promote;

use std::fmt::Debug;
use std::sync::Arc;

use crate::cache::Cache;
use crate::flash::{Fetch, FlashStats, Log, Tier, Unwritten};
use crate::limits::PAGE_BYTES;
use crate::{Key, Lag};

/// A long value may need a new page for each size of its segments, and evicts as soon as it has taken the last free one.
const CHAIN_MARGIN_BYTES: usize = 4 * PAGE_BYTES;

/// What is left of a cache's part in emptying regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reclaim {
    /// Nothing.
    Done,
    /// It waits for the disk.
    Waits,
    /// It can go on at once.
    More,
}

impl Cache {
    /// From now on victims go to this log.
    pub fn use_flash(&mut self, log: Arc<Log>) {
        self.flash = Some(Box::new(Tier::new(log, self.config.memory_bytes_max)));
        self.fit_budget();
    }

    /// Whether strings can go to flash.
    #[inline]
    pub fn has_flash(&self) -> bool {
        self.flash.is_some()
    }

    /// All zeros without flash.
    #[inline]
    pub fn flash_stats(&self) -> FlashStats {
        self.flash.as_ref().map_or_default(|tier| tier.stats)
    }

    /// Adds to [`FlashStats::memory_written_bytes`]. The caller counts writes, so that they cost nothing without flash.
    pub fn count_written(&mut self, bytes: usize) {
        self.flash
            .iter_mut()
            .for_each(|tier| tier.stats.memory_written_bytes += bytes as u64);
    }

    /// Frees the segments that are written, and the fetched strings that were used.
    #[inline]
    pub fn trim_flash(&mut self) {
        self.flash.iter_mut().for_each(|tier| tier.trim());
    }

    /// Only the former.
    pub fn trim_segments(&mut self) {
        self.flash
            .iter_mut()
            .for_each(|tier| tier.writer.drop_written());
    }

    /// How far the disk is behind, for a write of so many bytes to a key, or to any.
    #[inline]
    pub fn flash_lag(&self, key: Option<&Key<'_>>, bytes: usize) -> Lag {
        self.flash
            .as_ref()
            .filter(|_| self.lacks_room(key, bytes + CHAIN_MARGIN_BYTES))
            .map_or(Lag::None, |tier| tier.writer.lag(bytes))
    }

    /// Whether so many bytes, stored in one step, could displace more than a sound disk takes.
    pub fn outruns_flash(&self, bytes: usize) -> bool {
        self.flash.as_ref().is_some_and(|tier| {
            self.lacks_room(None, bytes + CHAIN_MARGIN_BYTES) && tier.writer.is_outrun_by(bytes)
        })
    }

    /// Whether pages that can be emptied later should wait for the disk.
    #[inline]
    pub fn awaits_flash(&self) -> bool {
        self.flash_lag(None, 0) == Lag::Much
    }

    /// The same even if memory is free: for a caller that needs more than that.
    pub fn is_flash_behind(&self) -> bool {
        (self.flash.as_ref()).is_some_and(|tier| tier.writer.lag(0) == Lag::Much)
    }

    /// How far its limit can fall at once without losing strings that flash would take. One write may have to free all of that.
    pub fn lowerable_bytes(&self) -> usize {
        self.flash.as_ref().map_or(usize::MAX, |tier| {
            (self.free_bytes()).saturating_add(tier.writer.headroom_bytes())
        })
    }

    /// The items so far that were evicted or demoted. It grows while memory is short.
    #[inline]
    pub fn victims_count(&self) -> u64 {
        self.stats.evicted + self.flash_stats().demoted
    }

    /// Has all records so far written.
    pub fn flush_flash(&mut self) -> Unwritten {
        self.flash.as_mut().map_or_else(Unwritten::default, |tier| {
            tier.writer.seal_open(|_| true);
            tier.writer.unwritten()
        })
    }

    /// Takes a step of what its log has [planned](Log::plan). The caller must do and end the reads that `read` gets; what `charge`
    /// makes of their lengths lasts as long as their memory.
    ///
    /// # Panics
    /// Without flash.
    pub fn reclaim_flash<C: Debug + Send + Sync + 'static>(
        &mut self,
        charge: impl Fn(usize) -> C,
        read: impl FnMut(Arc<Fetch>),
    ) -> Reclaim {
        self.trim_flash();
        let bytes = self.tier().bytes();
        let progress = self
            .evict_unwritten()
            .max(self.evict_for_quota())
            .max(self.compact_flash(charge, read));
        self.fit_tier(bytes);
        progress
    }

    pub(super) fn tick_flash(&mut self) {
        if let Some(tier) = &mut self.flash {
            tier.tick();
            self.report_oldest_stubs();
            let lent_bytes = self.supply.as_ref().map_or(0, |one| one.in_transit_bytes());
            (self.lists.shares()).for_each(|share| self.slab.update_peak(share, lent_bytes));
        }
    }

    /// Counts the tier's memory, if it is no longer `bytes_before`.
    fn fit_tier(&mut self, bytes_before: usize) {
        if self.tier().bytes() != bytes_before {
            self.count_pages();
        }
    }

    fn tier(&mut self) -> &mut Tier {
        self.flash.as_mut().expect("it has flash")
    }
}
