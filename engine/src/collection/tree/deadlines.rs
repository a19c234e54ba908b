//! Finds the fields of a large hash that have expired.
//!
//! An inner node has a lower bound of the deadlines under it. A new deadline lowers the bounds above it at once. They
//! rise only in a *sweep*, which descends where the bound is past.

use super::entry::Format;
use super::read::{Place, Tree};
use super::write::TreeMut;
use crate::collection::FieldDeadline;
use crate::slab::Handle;

/// A sweep ends with the inner node in which it has read this many leaves.
const SWEPT_LEAVES_MAX: usize = 64;

struct Sweep {
    now: FieldDeadline,
    leaves_count: usize,
    /// The names of expired fields, which count as removed.
    names: Vec<Vec<u8>>,
    names_max: usize,
}

impl Tree<'_> {
    #[inline]
    pub(crate) fn earliest(self) -> FieldDeadline {
        self.earliest_under(self.root)
    }

    pub(super) fn earliest_under(self, node: Handle) -> FieldDeadline {
        match self.inner(node) {
            Some(inner) => inner.earliest(),
            None => (self.deadlines(node).min()).unwrap_or(FieldDeadline::NEVER),
        }
    }

    fn deadlines(self, leaf: Handle) -> impl Iterator<Item = FieldDeadline> {
        let leaf = self.leaf(leaf);
        let count = leaf.count() * usize::from(leaf.format() == Format::Fields);
        leaf.entries(0..count).map(|entry| entry.deadline())
    }

    /// Appends the ranks of the fields that have expired by `now`.
    pub(crate) fn collect_expired(self, now: FieldDeadline, ranks: &mut Vec<usize>) {
        self.collect_under((self.root, 0), now, ranks);
    }

    fn collect_under(
        self,
        (node, mut first): (Handle, usize),
        now: FieldDeadline,
        ranks: &mut Vec<usize>,
    ) {
        let Some(inner) = self.inner(node) else {
            let expired = (self.deadlines(node).zip(first..)).filter(|&(one, _)| one <= now);
            return ranks.extend(expired.map(|(_, rank)| rank));
        };
        if inner.earliest() <= now {
            for slot in 0..inner.count() {
                self.collect_under((inner.child(slot), first), now, ranks);
                first += inner.entries_count(slot..slot + 1);
            }
        }
    }
}

impl TreeMut<'_> {
    /// Lowers the bounds above a node.
    pub(super) fn note_deadline(&mut self, mut node: Handle, deadline: FieldDeadline) {
        while let parent = self.slab.previous(node)
            && parent != self.item
            && self.inner(parent).earliest() > deadline
        {
            self.inner(parent).set_earliest(deadline);
            node = parent;
        }
    }

    /// Changes the deadline of a field; false if that would change its length.
    pub(crate) fn overwrite_deadline(&mut self, place: Place, deadline: FieldDeadline) -> bool {
        let Some(at) = self.leaf(place.leaf).entry(place.index).place_for(deadline) else {
            return false;
        };
        let bytes = deadline.to_bytes();
        self.leaf(place.leaf).entry_mut(place.index)[at..][..bytes.len()].copy_from_slice(&bytes);
        self.note_deadline(place.leaf, deadline);
        true
    }

    /// Raises some bounds, and returns the names of at most `names_max` expired fields. These must be removed next.
    pub(crate) fn sweep(&mut self, now: FieldDeadline, names_max: usize) -> Vec<Vec<u8>> {
        let mut sweep = Sweep {
            now,
            leaves_count: 0,
            names: Vec::new(),
            names_max,
        };
        self.sweep_under(self.read().root, &mut sweep);
        sweep.names
    }

    /// Returns the node's new bound.
    fn sweep_under(&mut self, node: Handle, sweep: &mut Sweep) -> FieldDeadline {
        let (tree, mut earliest) = (self.read(), FieldDeadline::NEVER);
        let Some(inner) = tree.inner(node) else {
            sweep.leaves_count += 1;
            for (index, deadline) in tree.deadlines(node).enumerate() {
                if deadline <= sweep.now && sweep.names.len() < sweep.names_max {
                    let name = tree.element_at(Place { leaf: node, index }).name;
                    sweep.names.push(name.bytes().into_owned());
                } else {
                    earliest = earliest.min(deadline);
                }
            }
            return earliest;
        };
        if inner.earliest() > sweep.now || sweep.leaves_count >= SWEPT_LEAVES_MAX {
            return inner.earliest();
        }
        for slot in 0..inner.count() {
            let child = self.inner(node).child(slot);
            earliest = earliest.min(self.sweep_under(child, sweep));
        }
        self.inner(node).set_earliest(earliest);
        earliest
    }
}
