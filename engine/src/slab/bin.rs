//! A bin: the pages of one slab class that one share has.

use super::{CLASSES_COUNT, ClassId, Slab};
use crate::ShareId;
use crate::limits::PAGE_BYTES;

/// A share's peak loses this fraction at each tick, and so halves in about four seconds.
const PEAK_DECAY_DIVISOR: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Bin {
    pub(crate) share: ShareId,
    pub(crate) class: ClassId,
}

impl Bin {
    #[inline(always)]
    pub(crate) const fn new(share: ShareId, class: ClassId) -> Self {
        Self { share, class }
    }

    pub(crate) fn all_of(share: ShareId) -> impl Iterator<Item = Self> {
        ClassId::all().map(move |class| Self { share, class })
    }

    /// Those of one share lie together.
    #[inline(always)]
    pub(crate) const fn index(self) -> usize {
        self.share.index() * CLASSES_COUNT + self.class.index()
    }

    #[inline(always)]
    pub(crate) const fn chunk_bytes(self) -> usize {
        self.class.chunk_bytes()
    }

    #[inline(always)]
    pub(crate) const fn chunks_per_page(self) -> usize {
        self.class.chunks_per_page()
    }

    #[inline(always)]
    pub(crate) fn has_nodes(self) -> bool {
        self.class == ClassId::NODE
    }

    #[inline(always)]
    pub(crate) fn has_stubs(self) -> bool {
        self.class > ClassId::NODE
    }
}

impl Slab {
    /// Whether stubs have more than half of a share's memory. Up to that they keep it, although they are the oldest items.
    /// Memory that the share has lost only lately still counts, since buffers and bursts soon give it back.
    pub(crate) fn has_many_stubs(&self, share: ShareId) -> bool {
        let pages_count: usize = ClassId::of_stubs()
            .map(|class| self.owned_count(Bin::new(share, class)))
            .sum();
        2 * pages_count > (self.pages_of(share)).max(self.peak_bytes[share.index()] / PAGE_BYTES)
    }

    /// To be called once a tick. The peak does not fall by `lent_bytes`, which the share may get back.
    pub(crate) fn update_peak(&mut self, share: ShareId, lent_bytes: usize) {
        let bytes = self.pages_of(share) * PAGE_BYTES;
        let peak = &mut self.peak_bytes[share.index()];
        *peak = (*peak - *peak / PEAK_DECAY_DIVISOR)
            .max((*peak).min(bytes + lent_bytes))
            .max(bytes);
    }

    /// Counts memory towards the peak that the share is about to get.
    pub(crate) fn expect_bytes(&mut self, share: ShareId, coming_bytes: usize) {
        let bytes = self.pages_of(share) * PAGE_BYTES + coming_bytes;
        let peak = &mut self.peak_bytes[share.index()];
        *peak = bytes.max(*peak);
    }

    #[inline]
    pub(crate) fn spares_stubs_of(&self, bin: Bin) -> bool {
        bin.has_stubs() && !self.has_many_stubs(bin.share)
    }

    /// The bins of a share that have pages.
    pub(crate) fn bins_of(&self, share: ShareId) -> impl Iterator<Item = Bin> {
        let has_pages = self.pages_of(share) > 0;
        Bin::all_of(share)
            .take_while(move |_| has_pages)
            .filter(|&bin| self.owned_count(bin) > 0)
    }
}

impl From<ClassId> for Bin {
    /// That of the default share.
    #[inline(always)]
    fn from(class: ClassId) -> Self {
        Self::new(ShareId::DEFAULT, class)
    }
}
