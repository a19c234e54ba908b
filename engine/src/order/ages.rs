//! How long ago the items of each list were used, without a time in the items. An item is used when it is put
//! at the head of its list, for whatever reason. The clock counts the bytes of all chunks that were used, so
//! that a turn over the memory takes as long with long values as with short ones.
//!
//! Now and then the head of every list is marked. An item that is moved or removed passes its marks on to the
//! next older one. So all items in front of a mark were used since it was made, and the marked item and all
//! behind it were not. The oldest mark that is still in a list tells its tail's age.
//!
//! A process with several caches tells each of them how much was used in all. By that common clock their
//! tails can be compared, even if one cache is hardly used.
//!
//! Marks are made at even intervals and thinned out as they age, so that the distance between neighbours
//! stays about a quarter of their age.

mod past;

pub use self::past::Arrival;
use super::Moment;
use crate::Time;
use crate::item::Meta;
use crate::order::id::{LISTS_PER_SHARE, ListId};
use crate::slab::{Handle, Slab};

/// Marks kept per list.
const MARKS_MAX: usize = 48;
/// Least number of bytes between two marks, for each share, and
const INTERVAL_MIN: u64 = 64 * 1024;
/// how many are made in a turn over all items, about.
const MARKS_PER_TURNOVER: u64 = 32;

/// While items are used, a mark is also made after this time.
const INTERVAL_MS_MAX: u64 = 500;

/// Bounds of how many bytes ago (of any items) an item was last used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Idle {
    pub(crate) min: u64,
    pub(crate) max: u64,
}

pub(super) struct Ages {
    /// Bytes of all that was used so far.
    clock: u64,
    /// No item is older than this clock.
    started: u64,
    /// When the next mark is due.
    due: u64,
    /// The same, or 0 while each use must be noted. So the common path tests only one number.
    noted_from: u64,
    past: past::Past,
    /// When the marks were made, oldest first: by the clock, and by that of all caches.
    made: [u64; MARKS_MAX],
    made_in_all: [u64; MARKS_MAX],
    /// The same by the time, as far as it was told.
    made_at: [Moment; MARKS_MAX],
    /// Later than all marks.
    now: Moment,
    /// The common clock of all caches when it was last observed, and this cache's clock at that moment.
    reported: u64,
    reported_at: u64,
    /// The common clock when something was last used here, as far as it is known.
    used_at: u64,
    count: usize,
    /// The marked item, per list; none if all items that were there when the mark was made are gone.
    marks: Box<[[Handle; MARKS_MAX]]>,
}

impl Ages {
    /// Bytes beside the struct's own, per list.
    pub(super) const BYTES_PER_LIST: usize = size_of::<[Handle; MARKS_MAX]>();

    pub(super) fn new(lists_count: usize) -> Self {
        Self {
            clock: 0,
            started: 0,
            due: INTERVAL_MIN,
            noted_from: INTERVAL_MIN,
            past: past::Past::default(),
            made: [0; MARKS_MAX],
            made_in_all: [0; MARKS_MAX],
            made_at: [Moment::EARLIEST; MARKS_MAX],
            now: Moment::of(Time(0)),
            reported: 0,
            reported_at: 0,
            used_at: 0,
            count: 0,
            marks: vec![[Handle::NONE; MARKS_MAX]; lists_count].into_boxed_slice(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.marks)
    }

    /// Keeps marks for `lists_count` lists; added and removed lists are empty.
    pub(super) fn resize(&mut self, lists_count: usize) {
        let mut marks = std::mem::take(&mut self.marks).into_vec();
        marks.resize(lists_count, [Handle::NONE; MARKS_MAX]);
        self.marks = marks.into_boxed_slice();
    }

    /// Whether the heads are to be marked before the next use.
    #[inline]
    pub(super) fn is_due(&self) -> bool {
        self.clock >= self.due
    }

    /// Whether the next use takes more than [`advance`](Self::advance).
    #[inline]
    pub(super) fn must_note_use(&self) -> bool {
        self.clock >= self.noted_from
    }

    pub(super) fn note_all_uses(&mut self, notes_all: bool) {
        self.noted_from = if notes_all { 0 } else { self.due };
    }

    fn set_due(&mut self, due: u64) {
        self.due = due;
        self.note_all_uses(self.noted_from == 0);
    }

    pub(super) fn now(&self) -> Moment {
        self.now
    }

    /// Takes the time. True if the heads are to be marked, since items were used and the last mark is old.
    pub(super) fn set_time(&mut self, now: Time) -> bool {
        self.now = self.now.max(Moment::of(now));
        match self.count.checked_sub(1) {
            Some(last) => {
                self.clock > self.made[last]
                    && self.now.ms_since(self.made_at[last]) >= INTERVAL_MS_MAX
            }
            None => self.clock > self.started,
        }
    }

    /// The time of the oldest mark at an item. Neither that item nor one behind it was used since.
    pub(super) fn unused_since(&self, list: ListId, handle: Handle) -> Option<Moment> {
        Some(
            self.made_at[self.marks[list.index()][..self.count]
                .iter()
                .position(|&mark| mark == handle)?],
        )
    }

    /// Records the use of an item of `bytes` bytes.
    #[inline]
    pub(super) fn advance(&mut self, bytes: usize) {
        self.clock += bytes as u64;
    }

    /// Marks the heads of all lists, whose items take `bytes` bytes in total. O(lists + marks).
    pub(super) fn mark(&mut self, heads: impl Iterator<Item = Handle>, bytes: usize) {
        if self.count == MARKS_MAX {
            self.forget_one();
        }
        self.made[self.count] = self.clock;
        self.made_at[self.count] = self.now;
        self.now = self.now.next();
        self.made_in_all[self.count] = self.clock_of_all();
        for (marks, head) in self.marks.iter_mut().zip(heads) {
            marks[self.count] = head;
        }
        self.count += 1;
        self.set_due(self.clock + self.interval(bytes));
    }

    /// The bytes between two marks, if all items take `bytes` bytes.
    fn interval(&self, bytes: usize) -> u64 {
        let shares_count = self.marks.len().div_ceil(LISTS_PER_SHARE) as u64;
        (bytes as u64 / MARKS_PER_TURNOVER).max(INTERVAL_MIN * shares_count)
    }

    /// Moves the marks at `from` to `to`; false if there are none.
    pub(super) fn replace(&mut self, list: ListId, from: Handle, to: Handle) -> bool {
        let mut found = false;
        for mark in &mut self.marks[list.index()][..self.count] {
            if *mark == from {
                *mark = to;
                found = true;
            }
        }
        found
    }

    /// When the newest mark at an item was made. The items in front of it were used later. For no item, these are all of the list.
    pub(super) fn last_mark_at(&self, list: ListId, handle: Handle) -> Option<Moment> {
        let marks = self.marks.get(list.index())?;
        Some(
            self.made_at[marks[..self.count]
                .iter()
                .rposition(|&mark| mark == handle)?],
        )
    }

    pub(super) fn has_mark_at(&self, list: ListId, handle: Handle) -> bool {
        // Without an early exit, this takes a few vector instructions.
        self.marks[list.index()][..self.count]
            .iter()
            .fold(false, |has, &mark| has | (mark == handle))
    }

    /// When the next mark after this moment was made.
    pub(super) fn mark_after(&self, moment: Moment) -> Option<Moment> {
        self.made_at[..self.count]
            .get(self.first_from(moment.next()))
            .copied()
    }

    /// The number of marks before a moment.
    fn first_from(&self, moment: Moment) -> usize {
        self.made_at[..self.count].partition_point(|&made| made < moment)
    }

    /// Finds the place for an item that was not used `since`: as the youngest or the oldest between two marks. Returns the next older
    /// item, and whether the new one has got marks.
    pub(super) fn insert(
        &mut self,
        list: ListId,
        handle: Handle,
        since: Moment,
        is_youngest: bool,
    ) -> (Handle, bool) {
        let first = self.first_from(since);
        let (earlier, later) = self.marks[list.index()][..self.count].split_at_mut(first);
        let older = if is_youngest {
            later.first()
        } else {
            earlier.last()
        };
        let older = older.copied().unwrap_or(Handle::NONE);
        let count = later.iter().take_while(|&&mark| mark == older).count();
        later[..count].fill(handle);
        (older, count > 0)
    }

    /// Forgets all marks; the clock goes on.
    pub(super) fn clear(&mut self) {
        self.count = 0;
        self.started = self.clock;
        self.set_due(self.clock + INTERVAL_MIN);
    }

    /// A list loses its marks in the order of their age.
    fn oldest_mark(&self, list: ListId) -> Option<usize> {
        let first = self.marks[list.index()][..self.count].partition_point(|mark| mark.is_none());
        (first < self.count).then_some(first)
    }

    /// How long ago the tail of a list was used. The list must not be empty.
    pub(super) fn tail_idle(&self, list: ListId) -> Idle {
        let first = self.oldest_mark(list);
        let since = |mark: usize| self.clock - self.made[mark];
        Idle {
            min: first.map_or(0, since),
            max: match first.unwrap_or(self.count) {
                0 => self.clock - self.started,
                first => since(first - 1),
            },
        }
    }

    /// Bytes of all that was used so far.
    pub(super) fn clock(&self) -> u64 {
        self.clock
    }

    /// The same of all caches together, as far as it is known.
    fn clock_of_all(&self) -> u64 {
        self.reported + (self.clock - self.reported_at)
    }

    /// Sets the common clock of all caches.
    pub(super) fn observe(&mut self, clock_of_all: u64) {
        let is_used = self.clock != self.reported_at;
        self.reported = clock_of_all.max(self.clock_of_all());
        self.reported_at = self.clock;
        if is_used {
            self.used_at = self.reported;
        }
    }

    /// How many bytes were used in all caches since the tail of a list was.
    pub(super) fn tail_idle_in_all(&self, list: ListId) -> u64 {
        let used_at = match self.clock == self.reported_at {
            true => self.used_at,
            false => self.clock_of_all(),
        };
        let since = self
            .oldest_mark(list)
            .map_or(used_at, |mark| self.made_in_all[mark]);
        self.clock_of_all() - since
    }

    /// A lower bound of how long ago an item was used.
    pub(super) fn idle_min(&self, list: ListId, handle: Handle) -> u64 {
        self.unused_since(list, handle)
            .map_or(0, |since| self.clock - self.made[self.first_from(since)])
    }

    /// Forgets the oldest mark if no list has it or the one after it. Otherwise forgets the mark whose
    /// neighbours are closest to each other, relative to their age.
    fn forget_one(&mut self) {
        let is_gone = |mark: usize| self.marks.iter().all(|marks| marks[mark].is_none());
        let forgotten = if is_gone(0) && is_gone(1) {
            self.started = self.made[0];
            0
        } else {
            let age = |mark: usize| (self.clock - self.made[mark] + 1) as f64;
            let gap = |mark: &usize| age(mark - 1) / age(mark + 1);
            (1..self.count - 1)
                .min_by(|a, b| gap(a).total_cmp(&gap(b)))
                .expect("there are more than two")
        };
        self.made.copy_within(forgotten + 1.., forgotten);
        self.made_at.copy_within(forgotten + 1.., forgotten);
        self.made_in_all.copy_within(forgotten + 1.., forgotten);
        // A list that lacks the newest mark has none.
        for marks in self
            .marks
            .iter_mut()
            .filter(|marks| !marks[MARKS_MAX - 1].is_none())
        {
            marks.copy_within(forgotten + 1.., forgotten);
        }
        self.count -= 1;
    }

    /// Panics unless the marks of a list, whose items these are from the head on, are in order.
    pub(super) fn check_integrity(&self, slab: &Slab, list: ListId, order: &[Handle]) {
        let mut place_min = 0;
        for mark in self.marks[list.index()][..self.count].iter().rev() {
            let Some(handle) = mark.some() else {
                place_min = order.len();
                continue;
            };
            let place = order.iter().position(|&item| item == handle);
            let place = place.expect("a mark stands at an item of the list");
            assert!(place >= place_min, "an older mark is nearer to the head");
            assert!(
                slab.meta(handle).has(Meta::MARKED),
                "a mark without its bit"
            );
            place_min = place;
        }
    }
}
