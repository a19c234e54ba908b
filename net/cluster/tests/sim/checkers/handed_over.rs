//! A live primary hands over a range with all its writes, even those that no client waited for: no machine failed, so
//! none may be lost.

use std::collections::BTreeMap;

use fulmar_cluster::{ClusterId, Range, Term};

use super::Verdict;
use crate::items::Held;

type RangeTerm = (ClusterId, Range, Term);

#[derive(Debug, Default)]
pub(crate) struct HandedOver {
    /// The writes that the previous primary had.
    given: BTreeMap<RangeTerm, Held>,
    /// The writes that the new primary started with.
    taken: BTreeMap<RangeTerm, Held>,
    pub(crate) checked: u64,
}

impl HandedOver {
    /// Records the writes that a primary had when it learned that it was replaced.
    pub(crate) fn gave(&mut self, range_term: RangeTerm, had: Held) -> Verdict {
        self.given.insert(range_term, had);
        self.compare(range_term)
    }

    /// Records the writes that the new primary starts with.
    pub(crate) fn took(&mut self, range_term: RangeTerm, has: &Held) -> Verdict {
        self.taken.entry(range_term).or_insert_with(|| has.clone());
        self.compare(range_term)
    }

    fn compare(&mut self, range_term: RangeTerm) -> Verdict {
        let (Some(given), Some(taken)) = (self.given.get(&range_term), self.taken.get(&range_term))
        else {
            return Ok(());
        };
        self.checked += 1;
        match given.difference(taken).next() {
            None => Ok(()),
            Some(write) => Err(format!(
                "range {}: write {write} was not handed over in term {}",
                range_term.1.index(),
                range_term.2.0
            )),
        }
    }
}
