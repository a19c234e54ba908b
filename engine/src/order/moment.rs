//! The times of age marks.

use crate::Time;

/// Marks that are made within a millisecond still get different moments.
const PER_MS: i64 = 1_024;
/// Longer times are cut to this, so that nothing overflows.
const MS_MAX: u64 = 1 << 50;

/// A point in time. It lies before the start of the clock if an item was last used in an earlier process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(i64);

impl Moment {
    pub(super) const EARLIEST: Self = Self(i64::MIN / 2);

    pub(crate) fn of(time: Time) -> Self {
        Self(0).plus_ms(time.0)
    }

    pub(super) fn next(self) -> Self {
        Self(self.0 + 1)
    }

    pub(crate) fn plus_ms(self, ms: u64) -> Self {
        Self(self.0 + ms.min(MS_MAX).cast_signed() * PER_MS)
    }

    pub(crate) fn minus_ms(self, ms: u64) -> Self {
        Self(self.0 - ms.min(MS_MAX).cast_signed() * PER_MS)
    }

    /// 0 if `earlier` is not.
    pub(crate) fn ms_since(self, earlier: Self) -> u64 {
        (self.0.div_euclid(PER_MS) - earlier.0.div_euclid(PER_MS))
            .max(0)
            .cast_unsigned()
    }

    pub(super) fn distance(self, other: Self) -> u64 {
        self.0.abs_diff(other.0)
    }
}
