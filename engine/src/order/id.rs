//! Names of lists: each slab class has one list of every kind.

use crate::slab::{CLASSES_COUNT, ClassId};

/// The kinds of list that a class has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListKind {
    /// The list for new items: S3-FIFO's small queue. Under LRU it is the only list. Under a policy that keeps some
    /// items, it has the evictable ones.
    First,
    /// S3-FIFO's main queue. Items that stay.
    Main,
}

/// Number of lists, of all classes and kinds.
pub(super) const LISTS_COUNT: usize = ListKind::COUNT * CLASSES_COUNT;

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

/// A list of one class and kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ListId {
    class: ClassId,
    kind: ListKind,
}

impl ListId {
    #[inline]
    pub(crate) const fn new(class: ClassId, kind: ListKind) -> Self {
        Self { class, kind }
    }

    /// The class of the chunks that its items' departure frees.
    #[inline]
    pub(crate) const fn class(self) -> ClassId {
        self.class
    }

    #[inline]
    pub(crate) const fn kind(self) -> ListKind {
        self.kind
    }

    /// The lists of a class.
    pub(crate) fn of_class(class: ClassId) -> impl Iterator<Item = Self> {
        ListKind::ALL
            .into_iter()
            .map(move |kind| Self::new(class, kind))
    }

    /// All lists, in the order of their places.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        ListKind::ALL
            .into_iter()
            .flat_map(|kind| ClassId::all().map(move |class| Self::new(class, kind)))
    }

    /// Its place among the lists: those of one kind lie together, the first kind's at the start.
    #[inline]
    pub(super) const fn index(self) -> usize {
        self.kind as usize * CLASSES_COUNT + self.class.index()
    }
}
