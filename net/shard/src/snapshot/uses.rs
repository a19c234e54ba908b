//! When the items of a block were last used. That is its last record, under a label that earlier releases skip.
//!
//! The body has runs of items that are alike: their count, and how their *use* differs from the one before. A use is an
//! encoded [`Recency`] with a Unix time in place of the idle time.

use fulmar_engine::Recency;

use super::record::{Kind, Label, Record, number, put_number};
use crate::Now;

/// No database has it.
pub(super) const USES_LABEL: Label = Label::MAX - 1;

/// Turns an idle time into a Unix time, and back.
fn mirror(recency: Recency, now: Now) -> Recency {
    Recency {
        idle_ms: now
            .unix_ms
            .max(0)
            .cast_unsigned()
            .saturating_sub(recency.idle_ms),
        ..recency
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Use(u64);

impl Use {
    pub(super) fn of(recency: Recency, now: Now) -> Self {
        Self(mirror(recency, now).to_bits())
    }

    pub(super) fn at(unix_ms: u64) -> Self {
        Self(Recency::idle(unix_ms).to_bits())
    }

    pub(super) fn recency(self, now: Now) -> Recency {
        mirror(Recency::from_bits(self.0), now)
    }
}

/// The uses of the items that end in a block.
#[derive(Default)]
pub(super) struct Uses(Vec<(u64, Use)>);

impl Uses {
    pub(super) fn push(&mut self, next: Use) {
        match self.0.last_mut() {
            Some((count, last)) if *last == next => *count += 1,
            _ => self.0.push((1, next)),
        }
    }

    /// Appends their record to their block, and forgets them.
    pub(super) fn end_block(&mut self, block: &mut Vec<u8>) {
        let (mut body, mut before) = (Vec::new(), 0);
        for (count, Use(bits)) in self.0.drain(..) {
            put_number(count, &mut body);
            put_number(bits ^ std::mem::replace(&mut before, bits), &mut body);
        }
        if !body.is_empty() {
            Record::new(Kind::Delete, USES_LABEL, &[], &body).encode(block);
        }
    }

    /// One for each item, from the body of that record.
    pub(super) fn decode(mut body: &[u8]) -> impl Iterator<Item = Use> {
        let mut bits = 0;
        let runs = std::iter::from_fn(move || {
            let count = usize::try_from(number(&mut body)?).ok()?;
            bits ^= number(&mut body)?;
            Some(std::iter::repeat_n(Use(bits), count))
        });
        runs.flatten()
    }
}
