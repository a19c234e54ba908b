//! Names of lists: each bin has one list of every kind.

use crate::ShareId;
use crate::slab::{Bin, CLASSES_COUNT};

/// The kinds of list that a bin has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListKind {
    /// The list for new items: S3-FIFO's small queue. Under LRU it is the only list. Under a policy that keeps some
    /// items, it has the evictable ones.
    First,
    /// S3-FIFO's main queue. Items that stay.
    Main,
}

/// The lists of all kinds that a share has.
pub(super) const LISTS_PER_SHARE: usize = ListKind::COUNT * CLASSES_COUNT;

impl ListKind {
    /// Number of kinds.
    pub(super) const COUNT: usize = Self::ALL.len();
    const ALL: [Self; 2] = [Self::First, Self::Main];

    pub(crate) const fn other(self) -> Self {
        match self {
            Self::First => Self::Main,
            Self::Main => Self::First,
        }
    }
}

/// A list of one bin and kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ListId {
    bin: Bin,
    kind: ListKind,
}

impl ListId {
    #[inline]
    pub(crate) const fn new(bin: Bin, kind: ListKind) -> Self {
        Self { bin, kind }
    }

    /// The bin of the chunks that its items' departure frees.
    #[inline]
    pub(crate) const fn bin(self) -> Bin {
        self.bin
    }

    #[inline]
    pub(crate) const fn kind(self) -> ListKind {
        self.kind
    }

    /// The lists of a bin.
    pub(crate) fn of_bin(bin: Bin) -> impl Iterator<Item = Self> {
        ListKind::ALL
            .into_iter()
            .map(move |kind| Self::new(bin, kind))
    }

    /// The lists of a share, in the order of their places.
    pub(crate) fn of_share(share: ShareId) -> impl Iterator<Item = Self> {
        ListKind::ALL
            .into_iter()
            .flat_map(move |kind| Bin::all_of(share).map(move |bin| Self::new(bin, kind)))
    }

    /// Its place among the lists: those of one share lie together, and among these those of one kind.
    #[inline]
    pub(super) const fn index(self) -> usize {
        self.bin.share.index() * LISTS_PER_SHARE
            + self.kind as usize * CLASSES_COUNT
            + self.bin.class.index()
    }
}
