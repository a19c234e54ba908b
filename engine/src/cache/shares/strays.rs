//! Eviction while there are [strays](super::relocation). Each is judged by the share of its key. The memory of each share is
//! corrected by estimates, in its favour. Without them, a full cache that gets a new share would have nothing to evict.

use crate::item::Meta;
use crate::limits::{PAGE_BYTES, SHARES_MAX, STRAYS_PASSED_MAX, STRAYS_PASSED_PER_TICK};
use crate::shares::Strays;
use crate::slab::{Bin, Handle};
use crate::{Cache, ShareId};

const SAMPLES_COUNT: usize = 1_024;
/// An estimate has a margin of so many standard deviations.
const DEVIATIONS: usize = 4;
/// Samples in long values may take this many steps to their items.
const STEPS_MAX: usize = 16 * SAMPLES_COUNT;

impl Cache {
    /// Estimates anew how much each share has yet to get and to give.
    pub(super) fn estimate_strays(&mut self) {
        let (mut counts, mut steps_count) = ([[0_usize; 2]; SHARES_MAX], 0);
        for number in (0..SAMPLES_COUNT).take_while(|_| self.has_strays()) {
            let chunk = self
                .slab
                .random_chunk(self.config.hasher.hash(&number.to_le_bytes()))
                .filter(|_| steps_count < STEPS_MAX);
            if let Some(stray) = chunk.and_then(|chunk| self.stray_at(chunk, &mut steps_count)) {
                counts[stray.to.share.index()][Strays::Coming as usize] += 1;
                counts[stray.from.share.index()][Strays::Leaving as usize] += 1;
            }
        }
        let bytes_per_sample = self.sampled_bytes() / SAMPLES_COUNT;
        let margin = |count: usize| {
            DEVIATIONS * ((count * (SAMPLES_COUNT - count) / SAMPLES_COUNT).isqrt() + count.min(1))
        };
        for (share, [coming, leaving]) in ShareId::all().zip(counts).take(self.ledgers.len()) {
            let coming_bytes = coming.saturating_sub(margin(coming)) * bytes_per_sample;
            self.set_stray_bytes(share, Strays::Coming, coming_bytes);
            // Its stubs come first, and must not be evicted for being most of it.
            self.slab.expect_bytes(share, coming_bytes);
            self.set_stray_bytes(
                share,
                Strays::Leaving,
                (leaving + margin(leaving)) * bytes_per_sample,
            );
        }
        self.strays_to_pass = STRAYS_PASSED_PER_TICK;
    }

    pub(super) fn is_mostly_leaving(&self, share: ShareId) -> bool {
        let leaving_bytes = self.ledgers[share.index()].stray_bytes[Strays::Leaving as usize];
        2 * leaving_bytes >= self.slab.pages_of(share) * PAGE_BYTES
    }

    /// So much has come to its share, or was evicted.
    pub(super) fn forget_stray(&mut self, from: ShareId, to: ShareId, bytes: usize) {
        for (share, kind) in [(from, Strays::Leaving), (to, Strays::Coming)] {
            let before = self.ledgers[share.index()].stray_bytes[kind as usize];
            self.set_stray_bytes(share, kind, before.saturating_sub(bytes));
        }
    }

    fn set_stray_bytes(&mut self, share: ShareId, kind: Strays, bytes: usize) {
        let before = std::mem::replace(
            &mut self.ledgers[share.index()].stray_bytes[kind as usize],
            bytes,
        );
        if bytes != before {
            self.shares
                .usage()
                .add_strays(share, kind, bytes.cast_signed() - before.cast_signed());
        }
    }

    /// Whether an item whose memory `share` wants back belongs to another share, which must keep it.
    pub(in crate::cache) fn is_spared_stray(&self, item: Handle, share: ShareId) -> bool {
        self.has_strays() && {
            let (due, has_deadline) = (self.due_share(item), self.slab.meta(item).has(Meta::TTL));
            let bytes_min = self.shares[due].bytes_min;
            let is_protected = bytes_min > 0
                && self.shares.usage().bytes_with_strays(due) < bytes_min + PAGE_BYTES;
            due != share && (is_protected || !self.policies[due.index()].may_lose(has_deadline))
        }
    }

    /// The next victim of a bin that is no such item.
    #[cold]
    pub(in crate::cache) fn victim_among_strays(&mut self, bin: Bin) -> Option<Handle> {
        let count: usize = self
            .lists
            .losing(bin)
            .map(|list| self.lists.count(list))
            .sum();
        for _ in 0..count.min(self.strays_to_pass).clamp(1, STRAYS_PASSED_MAX) {
            let victim = self.victim(bin)?;
            if !self.is_spared_stray(victim, bin.share) {
                return Some(victim);
            }
            let list = self.list_of(victim, self.slab.meta(victim));
            self.lists.move_to_front(&mut self.slab, list, victim);
            self.strays_to_pass = self.strays_to_pass.saturating_sub(1);
        }
        None
    }
}
