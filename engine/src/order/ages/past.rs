//! Marks for items that were last used elsewhere, and arrive with that time.
//!
//! Such an item joins those of the nearest mark. Now and then its time gets a mark of its own, so that marks gather where the items are.

use super::{Ages, MARKS_MAX};
use crate::order::Moment;
use crate::slab::Handle;

/// Times that differ by less are the same: only their ways here took more or less long.
const JITTER_MS: u64 = 20;
/// Storing an item can advance the clock by a multiple of its size, as when it is compressed.
const STORING_FACTOR_MAX: u64 = 16;

/// The order in which items arrive. Items of the same age keep it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// As in a full sync.
    Unordered,
    /// As in a snapshot.
    OldestFirst,
    /// As in a snapshot that is read from its end.
    NewestFirst,
}

#[derive(Default)]
pub(super) struct Past {
    /// The clock at the last arrival.
    clock: u64,
    /// What has arrived since a mark was last added.
    unmarked_bytes: u64,
}

impl Ages {
    /// Counts the last use, of an item of `bytes` bytes, as one of `idle_ms` before `now`. Returns the moment of the item's
    /// mark; `None` if it is younger than all. All items take `all_bytes`.
    pub(in crate::order) fn backdate(
        &mut self,
        (now, idle_ms): (Moment, u64),
        arrival: Arrival,
        (bytes, all_bytes): (usize, usize),
    ) -> Option<Moment> {
        self.now = self.now.max(now);
        let passed = self.clock - std::mem::replace(&mut self.past.clock, self.clock);
        let bytes = passed.min(bytes as u64 * STORING_FACTOR_MAX);
        if idle_ms <= 2 * JITTER_MS {
            return None;
        }
        let is_due = self.past.unmarked_bytes >= self.interval(all_bytes);
        let first = self.mark_for(now.minus_ms(idle_ms), arrival, is_due)?;
        self.past.unmarked_bytes += bytes;
        // The younger items have not aged. While a snapshot is loaded, that holds for what other caches do too.
        let (clock, clock_of_all) = (self.clock, self.clock_of_all());
        let bytes_in_all = if arrival == Arrival::OldestFirst {
            clock_of_all - self.made_in_all[self.count - 1]
        } else {
            bytes
        };
        for made in &mut self.made[first..self.count] {
            *made = clock.min(*made + bytes);
        }
        for made in &mut self.made_in_all[first..self.count] {
            *made = clock_of_all.min(*made + bytes_in_all);
        }
        self.set_due(self.due + bytes);
        Some(self.made_at[first])
    }

    fn mark_for(&mut self, since: Moment, arrival: Arrival, is_due: bool) -> Option<usize> {
        let first = self.first_from(since.minus_ms(JITTER_MS));
        let end = since.plus_ms(JITTER_MS);
        let same_count = self.made_at[first..self.count]
            .iter()
            .take_while(|&&made| made < end)
            .count();
        match (same_count, arrival) {
            (0, Arrival::Unordered) if self.count == MARKS_MAX && !is_due => {
                let later = self.made_at.get(first).unwrap_or(&self.now);
                let is_nearer =
                    |&mark: &usize| self.made_at[mark].distance(since) < later.distance(since);
                first
                    .checked_sub(1)
                    .filter(is_nearer)
                    .or_else(|| (first < MARKS_MAX).then_some(first))
            }
            (0, _) => Some(self.add_mark(since)),
            (_, Arrival::OldestFirst) => {
                let last = first + same_count - 1;
                let next = self.made_at[last].next();
                Some(if is_due && next < end {
                    self.add_mark(next)
                } else {
                    last
                })
            }
            _ => Some(first),
        }
    }

    /// The items that are there count as used after it, unless an older mark says otherwise. O(lists).
    #[cold]
    fn add_mark(&mut self, at: Moment) -> usize {
        if self.count == MARKS_MAX {
            self.forget_one();
        }
        let (place, count) = (self.first_from(at), self.count);
        let (made, made_in_all) = match count {
            0 => (self.clock, self.clock_of_all()),
            _ => (self.made[0], self.made_in_all[0]),
        };
        repeat_previous(
            &mut self.made_in_all[..=count],
            place,
            made_in_all.saturating_sub(made - self.started),
        );
        repeat_previous(&mut self.made[..=count], place, self.started);
        repeat_previous(&mut self.made_at[..=count], place, at);
        self.made_at[place] = at;
        for marks in &mut self.marks {
            repeat_previous(&mut marks[..=count], place, Handle::NONE);
        }
        self.count += 1;
        self.past.unmarked_bytes = 0;
        place
    }
}

/// Inserts a copy of the element before `place`, or `first`. The last element is lost.
fn repeat_previous<T: Copy>(all: &mut [T], place: usize, first: T) {
    all.copy_within(place..all.len() - 1, place + 1);
    all[place] = all[..place].last().copied().unwrap_or(first);
}
