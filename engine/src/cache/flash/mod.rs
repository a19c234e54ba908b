//! Strings that go to flash instead of being evicted. Their items stay, as *stubs* in classes of their own.
//!
//! Neither way is a write: an item keeps its deadline and its attributes. It loses its stamp.
//!
//! The bytes of a stub's string may be asked for only while they are [ready](crate::flash::Availability). Any allocation may make
//! a stub, but its string stays ready until [`Cache::trim_flash`] or [`Cache::tick`]. So these are called only between commands.

mod demote;
mod promote;

use std::sync::Arc;

use crate::cache::Cache;
use crate::flash::{FlashStats, Log, Tier};
use crate::order::ListId;
use crate::slab::{Bin, ClassId};

impl Cache {
    /// From now on victims go to this log.
    pub fn use_flash(&mut self, log: Arc<Log>) {
        self.flash = Some(Box::new(Tier::new(log, self.config.memory_bytes_max)));
        self.fit_budget();
    }

    /// All zeros without flash.
    #[inline]
    pub fn flash_stats(&self) -> FlashStats {
        self.flash
            .as_ref()
            .map(|tier| tier.stats)
            .unwrap_or_default()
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

    /// Whether many more victims would find no room on their way to a disk that works.
    pub fn is_flash_behind(&self) -> bool {
        self.flash
            .as_ref()
            .is_some_and(|tier| tier.writer.is_behind())
    }

    /// The items so far that were evicted or demoted. It grows while memory is short.
    #[inline]
    pub fn victims_count(&self) -> u64 {
        self.stats.evicted + self.flash_stats().demoted
    }

    /// Has all records so far written; true once that is over.
    pub fn flush_flash(&mut self) -> bool {
        self.flash.as_mut().is_none_or(|tier| {
            tier.writer.seal_open(&tier.log);
            tier.writer.is_written()
        })
    }

    /// Evicts stubs whose records were overwritten; true if there may be more. One that was used since is found later.
    pub(super) fn evict_overwritten(&mut self, mut count_max: usize) -> bool {
        let Some(log) = self.flash.as_ref().map(|tier| Arc::clone(&tier.log)) else {
            return false;
        };
        for list in self.stub_lists() {
            while let Some(tail) = self.lists.tail(list).filter(|&tail| {
                count_max > 0
                    && self
                        .item(tail)
                        .stub()
                        .is_some_and(|stub| !log.has(stub.position))
                    && !self.item(tail).is_ready()
            }) {
                self.discard(tail);
                count_max -= 1;
            }
        }
        count_max == 0
    }

    fn stub_lists(&self) -> impl Iterator<Item = ListId> + use<> {
        self.lists.shares().flat_map(|share| {
            ClassId::of_stubs().flat_map(move |class| ListId::of_bin(Bin::new(share, class)))
        })
    }
}
