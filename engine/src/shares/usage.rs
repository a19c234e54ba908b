//! The pages of each share in all caches of a process.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::ShareId;
use crate::limits::{PAGE_BYTES, SHARES_MAX};

/// Counters that the caches write when a page changes hands. A clone has the same ones.
#[derive(Clone, Debug, Default)]
pub struct Usage(Arc<[Counters; SHARES_MAX]>);

#[derive(Debug, Default)]
struct Counters {
    pages: AtomicUsize,
    stray_bytes: [AtomicUsize; 2],
    reserve_start: AtomicUsize,
}

/// The two kinds of items that have yet to change pages, as one share sees them.
#[derive(Clone, Copy)]
pub(crate) enum Strays {
    /// Its own, in the pages of others.
    Coming,
    /// Those of others, in its pages.
    Leaving,
}

impl Usage {
    /// The memory of a share's pages, without the items of others that have yet to leave them.
    #[inline]
    pub fn bytes_of(&self, share: ShareId) -> usize {
        (self.pages_of(share) * PAGE_BYTES)
            .saturating_sub(self.strays(share, Strays::Leaving).load(Relaxed))
    }

    /// The same with what it has yet to get from the pages of other shares.
    pub fn bytes_with_strays(&self, share: ShareId) -> usize {
        self.bytes_of(share) + self.strays(share, Strays::Coming).load(Relaxed)
    }

    #[inline]
    pub(super) fn pages_of(&self, share: ShareId) -> usize {
        self.0[share.index()].pages.load(Relaxed)
    }

    #[inline]
    fn strays(&self, share: ShareId, kind: Strays) -> &AtomicUsize {
        &self.0[share.index()].stray_bytes[kind as usize]
    }

    /// Where a share's reserve begins: at its maximum, or above what it had to take beyond that, so that it can still be emptied.
    pub fn reserve_start(&self, share: ShareId) -> usize {
        self.0[share.index()].reserve_start.load(Relaxed)
    }

    pub(crate) fn move_reserve(&self, share: ShareId, change: impl Fn(usize) -> usize) {
        self.0[share.index()]
            .reserve_start
            .update(Relaxed, Relaxed, change);
    }

    pub(crate) fn add_strays(&self, share: ShareId, kind: Strays, bytes: isize) {
        self.strays(share, kind)
            .fetch_add(bytes.cast_unsigned(), Relaxed);
    }

    pub(crate) fn add(&self, share: ShareId, pages_count: isize) {
        self.0[share.index()]
            .pages
            .fetch_add(pages_count.cast_unsigned(), Relaxed);
    }
}
