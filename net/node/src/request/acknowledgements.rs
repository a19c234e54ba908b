//! Counts the followers that have acknowledged the writes to some ranges whose primary this node is.
//!
//! The writes are those before the first check. A range with enough acknowledgements is not checked again, so
//! a check costs only what is still missing.

use fulmar_cluster::replication::Write;
use fulmar_cluster::{Epoch, Range, RangeSet};

use super::Context;
use crate::dispatch::halt::Attempt;

/// The progress of a WAIT on this node.
#[derive(Debug)]
pub(crate) struct Acknowledgements {
    open: Vec<(Range, Option<Write>)>,
    /// In ranges with a later term the writes were made by another primary.
    epoch: Epoch,
    needed: usize,
    /// The lowest count among the ranges that have enough.
    least_done: usize,
    least: usize,
}

impl Acknowledgements {
    /// Waits for `needed` followers of each of `ranges`, whose terms began by `epoch`.
    pub(crate) fn new(ranges: &RangeSet, epoch: Epoch, needed: usize) -> Self {
        Self {
            open: ranges.iter().map(|range| (range, None)).collect(),
            epoch,
            needed,
            least_done: usize::MAX,
            least: 0,
        }
    }

    /// Looks at the ranges that lack acknowledgements, unless one of their shards is in use.
    pub(crate) fn check(&mut self, context: &mut Context<'_, '_>) -> Attempt {
        let homes = context.dispatcher.placement().homes;
        context.take_patiently(
            &self
                .open
                .iter()
                .map(|(range, _)| homes.home(*range))
                .collect(),
        )?;
        let (needed, epoch) = (self.needed, self.epoch);
        let (mut least_done, mut least) = (self.least_done, usize::MAX);
        self.open.retain_mut(|(range, write)| {
            let shard = context.tokens.shard(homes.home(*range));
            let count = shard.replication().map_or(0, |replication| {
                *write = write.or_else(|| replication.last_write(*range));
                let write = write.filter(|write| write.term <= epoch);
                write.map_or(0, |write| replication.acknowledged_by(write))
            });
            let is_done = count >= needed;
            let of = if is_done { &mut least_done } else { &mut least };
            *of = (*of).min(count);
            !is_done
        });
        self.least_done = least_done;
        self.least = least_done.min(least);
        Ok(())
    }

    /// Whether every range has enough acknowledgements.
    pub(crate) fn is_enough(&self) -> bool {
        self.open.is_empty()
    }

    /// How many followers had acknowledged everything at the last check.
    pub(crate) fn count(&self) -> usize {
        self.least
    }
}
