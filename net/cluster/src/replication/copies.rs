//! The copies of all ranges at home on one core.

use std::collections::VecDeque;

use super::copy::RangeCopy;
use crate::{HomeTable, RANGES_COUNT, Range, Seq, ShardIndex};

/// The copies of all ranges at home on one core.
#[derive(Debug)]
pub(super) struct Copies {
    places: Box<[u16; RANGES_COUNT as usize]>,
    list: Vec<RangeCopy>,
    /// Ranges whose copies are being dropped, in this order, each once. Some may be empty already.
    emptying: VecDeque<Range>,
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
