//! The copies of all ranges at home on one core.

use std::collections::{BTreeMap, VecDeque};

use super::copy::{RangeCopy, Role, State};
use super::limits::{PARTIAL_CHECKED_MS, REFILLED_DIVISOR, REFILLED_MIN};
use crate::{HomeTable, NodeId, RANGES_COUNT, Range, RangeSet, Seq, ShardIndex, Time};

/// The copies of all ranges at home on one core.
#[derive(Debug)]
pub(super) struct Copies {
    places: Box<[u16; RANGES_COUNT as usize]>,
    list: Vec<RangeCopy>,
    /// Ranges whose copies are being dropped, in this order, each once. Some may be empty already.
    emptying: VecDeque<Range>,
    /// By primary, so that the copies of a dead one get no turn.
    refills: BTreeMap<NodeId, Refill>,
    /// When the last item of a full sync came.
    pub(super) filled_at: Option<Time>,
    /// When a primary last changed one of them.
    pub(super) changed_at: Option<Time>,
    /// A primary has flushed all databases of one of them.
    pub(super) was_flushed: bool,
    /// When a primary last flushed database 0 of one of them.
    pub(super) flushed_at: Option<Time>,
    /// Those that may have parts of transactions.
    torn: RangeSet,
    /// A replica awaits a value that it has not evicted, and may have the rest of that value's transaction.
    pub(super) awaits_values: bool,
    /// Set while a replica may be torn or incomplete: when to look again.
    partial_until: Option<Time>,
}

/// The outdated copies that one primary is to fill anew.
#[derive(Debug, Default)]
struct Refill {
    /// Each is listed once.
    waiting: VecDeque<Range>,
    emptied: Vec<Range>,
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
            refills: BTreeMap::new(),
            filled_at: None,
            changed_at: None,
            was_flushed: false,
            flushed_at: None,
            torn: RangeSet::EMPTY,
            awaits_values: false,
            partial_until: None,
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
        self.note_partial(range);
        if !self.emptying.contains(&range) {
            self.emptying.push_back(range);
        }
    }

    pub(super) fn is_torn(&self, range: Range) -> bool {
        self.torn.contains(range)
    }

    /// A copy gets parts of transactions.
    pub(super) fn tear(&mut self, range: Range) {
        self.torn.insert(range);
        self.note_partial(range);
    }

    /// It has the rest of them, or it has become the primary.
    pub(super) fn mend(&mut self, range: Range) {
        self.torn.remove(range);
    }

    pub(super) fn mend_all(&mut self) {
        self.torn = RangeSet::EMPTY;
    }

    pub(super) fn note_awaited_value(&mut self, range: Range) {
        self.awaits_values |= self.is_replica(range);
    }

    fn is_replica(&self, range: Range) -> bool {
        self.get(range)
            .is_some_and(|copy| copy.role() == Role::Replica)
    }

    fn note_partial(&mut self, range: Range) {
        if self.is_replica(range) {
            self.partial_until.get_or_insert(Time(0));
        }
    }

    #[inline]
    pub(super) fn has_partial_replicas(&self) -> bool {
        self.partial_until.is_some() || self.awaits_values
    }

    #[inline]
    pub(super) fn tick(&mut self, now: Time) {
        if self.partial_until.is_some_and(|until| now >= until) {
            self.find_partial_replicas(now);
        }
    }

    /// O(ranges).
    pub(super) fn find_partial_replicas(&mut self, now: Time) {
        let is_partial = |copy: &RangeCopy| {
            copy.role() == Role::Replica && (!copy.is_complete() || self.is_torn(copy.range))
        };
        self.partial_until = self
            .list
            .iter()
            .any(is_partial)
            .then(|| now.plus_ms(PARTIAL_CHECKED_MS));
    }

    /// Gives up a copy that its primary can't continue. A stale one may be the only other copy, so it waits for its turn.
    pub(super) fn give_up(&mut self, range: Range) {
        if let Some(copy) = self.get_mut(range)
            && let Some(primary) = primary_of(copy)
            && copy.is_stale()
            && copy.is_restorable()
        {
            copy.state = State::Outdated;
            let waiting = &mut self.refills.entry(primary).or_default().waiting;
            if !waiting.contains(&range) {
                waiting.push_back(range);
            }
        } else {
            self.begin_emptying(range);
        }
    }

    #[inline]
    pub(super) fn has_outdated(&self) -> bool {
        !self.refills.is_empty()
    }

    /// Begins to empty the next outdated copies of the primaries that have filled the last ones, or all if their memory is needed.
    #[cold]
    pub(super) fn empty_outdated(&mut self, lacks_room: bool) {
        let emptied_max = REFILLED_MIN.max(self.count() / REFILLED_DIVISOR);
        let mut refills = std::mem::take(&mut self.refills);
        refills.retain(|&primary, Refill { waiting, emptied }| {
            let follows = |copy: &RangeCopy| primary_of(copy) == Some(primary);
            emptied.retain(|&range| {
                self.get(range)
                    .is_some_and(|copy| follows(copy) && !copy.is_complete())
            });
            while (lacks_room || emptied.len() < emptied_max)
                && let Some(range) = waiting.pop_front()
            {
                if self
                    .get(range)
                    .is_some_and(|copy| follows(copy) && copy.state == State::Outdated)
                {
                    self.begin_emptying(range);
                    emptied.push(range);
                }
            }
            !emptied.is_empty()
        });
        self.refills = refills;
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

fn primary_of(copy: &RangeCopy) -> Option<NodeId> {
    Some(copy.source()?.core.node)
}

#[cfg(test)]
mod tests {
    use super::{Copies, REFILLED_DIVISOR, primary_of};
    use crate::replication::copy::Assignment;
    use crate::replication::{Address, History, RemoteCore};
    use crate::{HomeTable, Incarnation, NodeId, Range, Seq, ShardIndex};

    #[test]
    fn the_copies_of_a_dead_primary_stay_while_another_fills_its_own() {
        let mut copies = Copies::new(&HomeTable::even(1), ShardIndex(0));
        for range in Range::all() {
            let core = RemoteCore {
                node: NodeId((range.index() % 2).into()),
                core: ShardIndex(0),
            };
            let copy = copies.get_mut(range).expect("all are at home here");
            copy.restore(History::default(), Seq(1), Seq(1));
            copy.assignment = Assignment::Learner {
                source: Address {
                    core,
                    incarnation: Incarnation(1),
                },
            };
            copies.give_up(range);
        }
        let mut filled_count = 0;
        for _ in 0..REFILLED_DIVISOR {
            copies.empty_outdated(false);
            for copy in copies
                .iter_mut()
                .filter(|copy| copy.is_emptying() && primary_of(copy) == Some(NodeId(1)))
            {
                copy.restore(History::default(), Seq(2), Seq(2));
                filled_count += 1;
            }
            let lost = copies.iter().filter(|copy| !copy.is_complete());
            assert_eq!(lost.count(), copies.count() / REFILLED_DIVISOR);
        }
        assert_eq!(filled_count, copies.count() / 2);
    }
}
