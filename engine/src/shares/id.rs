//! The numbers of shares.

use std::num::{NonZeroU8, NonZeroU16};

use crate::limits::SHARES_MAX;

/// A share within one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareId(NonZeroU8);

impl ShareId {
    /// That of the keys that no other has.
    pub const DEFAULT: Self = Self(NonZeroU8::MIN);

    /// All that there can be, in the order of their indexes.
    pub fn all() -> impl Iterator<Item = Self> + Clone {
        (0..u8::MAX)
            .take(SHARES_MAX)
            .map(|index| Self(NonZeroU8::MIN.saturating_add(index)))
    }

    /// Below [`SHARES_MAX`].
    #[inline(always)]
    pub const fn index(self) -> usize {
        self.0.get() as usize - 1
    }
}

impl Default for ShareId {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Some shares, as a bit for each index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareSet(pub u16);

const _: () = assert!(SHARES_MAX <= u16::BITS as usize);

impl ShareSet {
    /// None.
    pub const EMPTY: Self = Self(0);

    /// These and another.
    #[must_use]
    #[inline]
    pub fn with(self, share: ShareId) -> Self {
        Self(self.0 | 1 << share.index())
    }

    /// Whether it has this one.
    #[inline]
    pub fn contains(self, share: ShareId) -> bool {
        self.with(share) == self
    }

    /// In the order of their indexes.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = ShareId> + Clone {
        let mut bits = self.0;
        std::iter::from_fn(move || {
            let index = u8::try_from(NonZeroU16::new(bits)?.trailing_zeros()).ok()?;
            bits &= bits - 1;
            Some(ShareId(NonZeroU8::MIN.saturating_add(index)))
        })
    }
}

impl FromIterator<ShareId> for ShareSet {
    fn from_iter<I: IntoIterator<Item = ShareId>>(shares: I) -> Self {
        shares.into_iter().fold(Self::EMPTY, Self::with)
    }
}
