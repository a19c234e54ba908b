//! The name of a state of a long value.

use std::num::NonZeroU128;

use crate::{Epoch, Seq, Term};

/// The last write to a long value. An effect applies only to the value whose stamp it names, so a copy is either
/// exactly what its primary had at some time, or absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The term of the primary that executed the write.
    pub term: Term,
    /// The write's number, at least 1. Numbers rise from term to term, so they alone order the stamps of a key.
    pub seq: Seq,
}

impl Stamp {
    /// The stamp before the effect that creates a collection. That replaces whatever its key has.
    pub const NONE: Self = Self {
        term: Epoch(0),
        seq: Seq(0),
    };

    /// The form in which a store keeps it; `None` if it names no write.
    pub fn to_bits(self) -> Option<NonZeroU128> {
        NonZeroU128::new(u128::from(self.term.0) << 64 | u128::from(self.seq.0))
    }

    /// The reverse of [`to_bits`](Self::to_bits).
    #[expect(clippy::cast_possible_truncation, reason = "split into halves")]
    pub fn from_bits(bits: NonZeroU128) -> Self {
        Self {
            term: Epoch((bits.get() >> 64) as u64),
            seq: Seq(bits.get() as u64),
        }
    }
}

/// What one command did to a long value or a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Effect<'a> {
    /// The value's stamp before the command.
    pub before: Stamp,
    /// The term of its stamp afterwards. The number is that of the entry that has the effect.
    pub term: Term,
    /// The changes, in an encoding that only the [`Store`](super::Store) knows.
    pub changes: &'a [u8],
}
