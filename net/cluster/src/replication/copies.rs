//! The copies of all ranges at home on one core.

use std::collections::VecDeque;

use super::copy::{RangeCopy, State};
use super::limits::{REFILLED_DIVISOR, REFILLED_MIN};
use crate::{HomeTable, RANGES_COUNT, Range, Seq, ShardIndex};

/// The copies of all ranges at home on one core.
#[derive(Debug)]
pub(super) struct Copies {
    places: Box<[u16; RANGES_COUNT as usize]>,
    list: Vec<RangeCopy>,
    /// Ranges whose copies are being dropped, in this order, each once. Some may be empty already.
    emptying: VecDeque<Range>,
    /// Outdated copies that wait for their turn, each once, and those whose turn it is.
    outdated: VecDeque<Range>,
    refilled: Vec<Range>,
    /// When the last item of a full sync came.
    pub(super) filled_at: Option<crate::Time>,
    /// A primary has flushed all databases of one of them.
    pub(super) was_flushed: bool,
}

/// Marks a range that is at home on another core.
const ELSEWHERE: u16 = u16::MAX;

impl Copies {
    pub(super) fn new(homes: &HomeTable, core: ShardIndex) -> Self {
        let mut places = Box::new([ELSEWHERE; RANGES_COUNT as usize]);
        let mut list = Vec::new();
        for range in Range::all().filter(|&range| homes.home(range) == core) {
            let place = u16::try_from(list.len()).expect("below RANGES_COUNT");
            places[usize::from(range.index())] = place;
            list.push(RangeCopy::new(range));
        }
        Self {
            places,
            list,
            emptying: VecDeque::new(),
            outdated: VecDeque::new(),
            refilled: Vec::new(),
            filled_at: None,
            was_flushed: false,
        }
    }

    /// Number of ranges at home here.
    pub(super) fn count(&self) -> usize {
        self.list.len()
    }

    /// A range's position among those of this core.
    #[inline]
    pub(super) fn place(&self, range: Range) -> Option<usize> {
        let place = self.places[usize::from(range.index())];
        (place != ELSEWHERE).then_some(usize::from(place))
    }

    #[inline]
    pub(super) fn get(&self, range: Range) -> Option<&RangeCopy> {
        Some(&self.list[self.place(range)?])
    }

    #[inline]
    pub(super) fn get_mut(&mut self, range: Range) -> Option<&mut RangeCopy> {
        let place = self.place(range)?;
        Some(&mut self.list[place])
    }

    pub(super) fn at(&self, place: usize) -> &RangeCopy {
        &self.list[place]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &RangeCopy> {
        self.list.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut RangeCopy> {
        self.list.iter_mut()
    }

    /// Gives up the copy of a range. Its items are dropped in steps.
    pub(super) fn begin_emptying(&mut self, range: Range) {
        let Some(copy) = self.get_mut(range) else {
            return;
        };
        copy.begin_emptying();
        if !self.emptying.contains(&range) {
            self.emptying.push_back(range);
        }
    }

    /// Gives up a copy that its primary can't continue. A stale one may be the only other copy, so it waits for its turn.
    pub(super) fn give_up(&mut self, range: Range) {
        let is_of_use = |copy: &&mut RangeCopy| {
            copy.is_stale() && copy.is_restorable() && copy.source().is_some()
        };
        let Some(copy) = self.get_mut(range).filter(is_of_use) else {
            return self.begin_emptying(range);
        };
        copy.state = State::Outdated;
        if !self.outdated.contains(&range) {
            self.outdated.push_back(range);
        }
    }

    #[inline]
    pub(super) fn has_outdated(&self) -> bool {
        !self.outdated.is_empty()
    }

    /// Begins to empty the next outdated copies, or all if their memory is needed.
    #[cold]
    pub(super) fn empty_outdated(&mut self, lacks_room: bool) {
        let mut refilled = std::mem::take(&mut self.refilled);
        refilled.retain(|&range| {
            self.get(range)
                .is_some_and(|copy| !copy.is_complete() && copy.source().is_some())
        });
        while (lacks_room || refilled.len() < REFILLED_MIN.max(self.count() / REFILLED_DIVISOR))
            && let Some(range) = self.outdated.pop_front()
        {
            if self
                .get(range)
                .is_some_and(|copy| copy.state == State::Outdated)
            {
                self.begin_emptying(range);
                refilled.push(range);
            }
        }
        self.refilled = refilled;
    }

    /// The copy that is being dropped.
    pub(super) fn first_emptying(&mut self) -> Option<&mut RangeCopy> {
        while let Some(&range) = self.emptying.front()
            && !self.get(range).is_some_and(RangeCopy::is_emptying)
        {
            self.emptying.pop_front();
        }
        self.get_mut(*self.emptying.front()?)
    }

    /// Checks the invariants of all copies, and that every copy that should be dropped is in the list.
    ///
    /// # Panics
    /// If one does not hold.
    pub(super) fn check_integrity(&self) {
        for copy in &self.list {
            copy.check_integrity();
            assert!(!copy.is_emptying() || self.emptying.contains(&copy.range));
        }
    }

    /// Notes that an entry fell out of the log. Numbers above the head are from an earlier life of the copy.
    pub(super) fn note_dropped(&mut self, range: Range, seq: Seq) {
        if let Some(copy) = self.get_mut(range)
            && seq <= copy.head
        {
            copy.floor = copy.floor.max(seq);
        }
    }
}
