//! What a command removes is in its reply, what it delivers is removed, and a capped stream stays short.

use std::collections::BTreeSet;

use super::{Verdict, require};
use crate::clients::Reply;

/// The numbered elements of a key that one client fills and empties.
#[derive(Default)]
pub(crate) struct Batch(BTreeSet<u64>);

impl Batch {
    pub(crate) fn add(&mut self, number: u64) {
        self.0.insert(number);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Takes the elements in `reply` out. `left` is the key's length afterwards.
    pub(crate) fn take(&mut self, reply: &Reply, left: &Reply) -> Verdict {
        let before = self.len();
        // A read may be delivered although the removal behind it is refused.
        if reply.has_error() && left.count() == Some(before) {
            return Ok(());
        }
        for number in numbers_in(reply) {
            require(self.0.remove(&number), || {
                format!("element {number} was delivered twice")
            })?;
        }
        require(left.count() == Some(self.len()), || {
            format!(
                "of {before} elements, {left:?} are left after {} were delivered: {reply:?}",
                before - self.len()
            )
        })
    }
}

/// An element is its number and dots.
fn numbers_in(reply: &Reply) -> BTreeSet<u64> {
    let own = reply.number().filter(|_| reply.text().ends_with(b"."));
    reply
        .items()
        .iter()
        .flat_map(numbers_in)
        .chain(own)
        .collect()
}

/// Approximate trimming keeps fewer than 100 entries, or 4 KiB, too many.
pub(crate) fn check_cap(length: usize, cap: usize, entry_bytes: usize) -> Verdict {
    require(length <= cap + (4_096 / entry_bytes).min(99), || {
        format!("a stream that is capped at {cap} has {length} entries of {entry_bytes} B")
    })
}
