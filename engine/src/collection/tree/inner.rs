//! An inner node: for each child a lower bound of its keys, its handle, and the number of entries under it.

use std::ops::Range;

use crate::collection::{DEADLINE_BYTES, FieldDeadline};
use crate::item::Meta;
use crate::limits::NODE_BYTES;
use crate::slab::{Handle, Plain};

pub(super) const CHILDREN_MAX: usize = 62;

#[derive(Clone, Copy)]
#[repr(C)]
pub(super) struct Inner {
    meta: u32,
    parent: u32,
    count: u16,
    earliest: [u8; DEADLINE_BYTES],
    /// The bytes of the long elements under it.
    pub(super) long_bytes: usize,
    _unused: u64,
    /// The first is not used: that bound is in an ancestor. Those behind the last child are the highest number.
    keys: [u64; CHILDREN_MAX],
    children: [u32; CHILDREN_MAX],
    counts: [u32; CHILDREN_MAX],
}

const _: () = assert!(size_of::<Inner>() == NODE_BYTES);

// SAFETY: integers without padding, as its size shows.
unsafe impl Plain for Inner {}

impl Inner {
    pub(super) fn begin(&mut self, meta: Meta, parent: Handle) {
        (self.meta, self.parent, self.count) = (meta.0, parent.0, 0);
        self.long_bytes = 0;
        self.set_earliest(FieldDeadline::NEVER);
        self.keys.fill(u64::MAX);
    }

    /// No field under it expires before this.
    #[inline]
    pub(super) fn earliest(&self) -> FieldDeadline {
        FieldDeadline::from_bytes(self.earliest)
    }

    pub(super) fn set_earliest(&mut self, deadline: FieldDeadline) {
        self.earliest = deadline.to_bytes();
    }

    /// The number of its children.
    #[inline]
    pub(super) fn count(&self) -> usize {
        self.count.into()
    }

    #[inline]
    pub(super) fn child(&self, slot: usize) -> Handle {
        debug_assert!(slot < self.count());
        Handle(self.children[slot])
    }

    pub(super) fn set_child(&mut self, slot: usize, child: Handle) {
        self.children[slot] = child.0;
    }

    /// The bound of a child; `None` behind the last.
    #[inline]
    pub(super) fn key(&self, slot: usize) -> Option<u64> {
        self.keys[..self.count()].get(slot).copied()
    }

    pub(super) fn set_key(&mut self, slot: usize, key: u64) {
        self.keys[slot] = key;
    }

    /// The number of entries under these children.
    #[inline]
    pub(super) fn entries_count(&self, slots: Range<usize>) -> usize {
        self.counts[slots].iter().sum::<u32>() as usize
    }

    #[inline]
    pub(super) fn set_entries_count(&mut self, slot: usize, count: usize) {
        self.counts[slot] = u32::try_from(count).expect("collections are smaller");
    }

    #[inline]
    pub(super) fn add_entries(&mut self, slot: usize, count: i32) {
        self.counts[slot] = self.counts[slot].wrapping_add_signed(count);
    }

    #[inline]
    pub(super) fn slot_of(&self, child: Handle) -> usize {
        let children = &self.children[..self.count()];
        if children.last() == Some(&child.0) {
            return children.len() - 1;
        }
        // Whole groups are compared without a branch for each child.
        let (groups, _) = children.as_chunks::<8>();
        let has = |group: &[u32; 8]| group.iter().fold(false, |has, &one| has | (one == child.0));
        let start = 8 * groups.iter().position(has).unwrap_or(groups.len());
        let within = children[start..].iter().position(|&one| one == child.0);
        start + within.expect("a node is among its parent's children")
    }

    /// The first child that can have `key`.
    #[inline]
    pub(super) fn slot_for(&self, key: u64) -> usize {
        // The comparisons of a round don't wait for each other, unlike those of a binary search.
        let is_below = |slot: usize| usize::from(self.keys[slot] < key);
        let start =
            (8 * (1..8).map(|group| is_below(8 * group)).sum::<usize>()).min(CHILDREN_MAX - 8);
        start + (1..8).map(|offset| is_below(start + offset)).sum::<usize>()
    }

    /// The child that has a rank, and the rank within it. Its `total` entries are counted from the nearer end.
    #[inline]
    pub(super) fn slot_of_rank(&self, mut rank: usize, total: usize) -> (usize, usize) {
        let counts = &self.counts[..self.count()];
        if 2 * rank < total {
            let mut slot = 0;
            while let Some(rest) = rank.checked_sub(counts[slot] as usize) {
                (slot, rank) = (slot + 1, rest);
            }
            return (slot, rank);
        }
        let (mut slot, mut before) = (counts.len(), total);
        loop {
            slot -= 1;
            before -= counts[slot] as usize;
            if before <= rank {
                return (slot, rank - before);
            }
        }
    }

    /// Adds a child, for which it must have room.
    pub(super) fn insert(&mut self, slot: usize, key: u64, child: Handle, entries_count: usize) {
        self.shift(slot, slot + 1);
        (self.keys[slot], self.children[slot]) = (key, child.0);
        self.set_entries_count(slot, entries_count);
    }

    pub(super) fn remove(&mut self, slots: Range<usize>) {
        self.shift(slots.end, slots.start);
        self.keys[self.count.into()..][..slots.len()].fill(u64::MAX);
    }

    /// Moves the children from a slot on.
    fn shift(&mut self, from: usize, to: usize) {
        let moved = from..self.count();
        self.count = u16::try_from(to + moved.len()).expect("it has room");
        self.keys.copy_within(moved.clone(), to);
        self.children.copy_within(moved.clone(), to);
        self.counts.copy_within(moved, to);
    }
}
