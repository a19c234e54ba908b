//! Long values that a follower needs whole, because an effect did not fit what it has.
//!
//! That happens after the follower has evicted a value, let it expire, or had it on flash. While it asks for the value, the range's
//! position waits, so WAIT confirms no write that the follower lacks. A follower that loses a value again and again has
//! no room for it. It asks less and less often, and meanwhile the key counts as evicted.
//!
//! A value on flash only lacks its stamp. The follower keeps it, and asks for it however many others it is waiting for. So it
//! does for any key while it has memory to spare.
//!
//! A value that had no room and may not be evicted is missing too, whatever its size. The position waits until it is
//! stored, however long that takes. Meanwhile the key may have its old value. It is asked for sooner once memory has been freed.
//! While such values take all places, queued keys get one attempt each: they may have shrunk, and so make the room.

use std::collections::{BTreeMap, BTreeSet};

use crate::replication::limits::{
    ASKED_BYTES_MAX, MISSING_CHECKED_MS, MISSING_KEYS_MAX, MISSING_RETRY_MS, MISSING_RETRY_MS_MAX,
    QUEUED_BYTES_MAX, STALL_MS,
};
use crate::replication::{Control, ControlSink};
use crate::{Range, RangeSet, Term, Time};

/// A value that had no room is asked for early if the room has grown by this fraction.
const ROOM_GROWTH_DIVISOR: usize = 8;
/// So many queued keys at a time get an attempt beside the awaited values that have no room.
const ATTEMPTS_MAX: usize = 64;

/// The keys of one primary's core that are missing, or were lately.
#[derive(Default)]
pub(super) struct MissingKeys {
    awaited: BTreeMap<Box<[u8]>, Missing>,
    arrived: BTreeMap<Box<[u8]>, Missing>,
    /// Those that are next to be awaited, and their memory.
    queued: BTreeSet<Queued>,
    queued_bytes: usize,
    /// Ranges that have lost more values than `awaited` had room for. Only a new session brings these back.
    overflowed: RangeSet,
    checked: Time,
}

type Queued = (Range, Term, Box<[u8]>);

/// With its part of the set's nodes.
fn bytes_of((.., key): &Queued) -> usize {
    2 * size_of::<Queued>() + key.len()
}

#[derive(Clone, Copy)]
struct Missing {
    range: Range,
    term: Term,
    /// A request has to be sent: at once if the value is awaited, else after `wait_ms`.
    is_wanted: bool,
    /// It came, but there was no room. It is asked for again after `wait_ms`.
    is_lost: bool,
    /// The room that was too little.
    room_bytes: usize,
    /// When it was last wanted, or arrived.
    since: Time,
    /// The least time from an arrival to the next request.
    wait_ms: u64,
}

impl Missing {
    fn wanted(range: Range, term: Term, wait_ms: u64, now: Time) -> Self {
        Self {
            range,
            term,
            is_wanted: true,
            is_lost: false,
            room_bytes: 0,
            since: now,
            wait_ms,
        }
    }

    fn has_waited(&self, now: Time) -> bool {
        now.ms_since(self.since) >= self.wait_ms
    }

    /// Whether another attempt is worth its traffic.
    fn may_fit(&self, room_bytes: impl FnOnce() -> usize, now: Time) -> bool {
        now.ms_since(self.since) >= MISSING_RETRY_MS
            && room_bytes() > self.room_bytes + self.room_bytes / ROOM_GROWTH_DIVISOR
    }

    fn next_wait_ms(&self) -> u64 {
        (2 * self.wait_ms).min(MISSING_RETRY_MS_MAX)
    }
}

impl MissingKeys {
    /// An effect did not fit `key`. True if its value is requested at once, and the range's position waits for it.
    pub(super) fn want(&mut self, range: Range, term: Term, key: &[u8], now: Time) -> bool {
        if let Some(missing) = self.awaited.get_mut(key) {
            missing.term = term;
            return true;
        }
        let has_room = self.awaited.len() < MISSING_KEYS_MAX;
        let wait_ms = match self.arrived.get_mut(key) {
            Some(missing) if has_room && missing.has_waited(now) => missing.next_wait_ms(),
            Some(missing) => {
                (missing.term, missing.is_wanted) = (term, true);
                return false;
            }
            None if has_room => MISSING_RETRY_MS,
            None => return false,
        };
        let missing = Missing::wanted(range, term, wait_ms, now);
        self.arrived.remove(key);
        self.awaited.insert(key.into(), missing);
        true
    }

    /// Whether the key's value was asked for, and has arrived, within about a minute.
    pub(super) fn had_lately(&self, key: &[u8]) -> bool {
        self.arrived.contains_key(key)
    }

    /// Like [`want`](Self::want), however often it was requested before.
    fn want_now(&mut self, range: Range, term: Term, key: &[u8], now: Time) -> bool {
        self.arrived.remove(key);
        self.want(range, term, key, now)
    }

    /// The same for a value that may not be evicted: the position waits in any case.
    pub(super) fn insist(&mut self, range: Range, term: Term, key: &[u8], now: Time) -> bool {
        let is_awaited = self.want_now(range, term, key, now);
        if !is_awaited {
            self.overflowed.insert(range);
        }
        is_awaited
    }

    /// The same for a value that the follower has in an older state. It waits its turn if too many are awaited.
    pub(super) fn renew(&mut self, range: Range, term: Term, key: &[u8], now: Time) -> bool {
        if self.queued_bytes >= QUEUED_BYTES_MAX {
            return self.insist(range, term, key, now);
        }
        if !self.want_now(range, term, key, now) {
            let queued = (range, term, key.into());
            let bytes = bytes_of(&queued);
            self.queued_bytes += bytes * usize::from(self.queued.insert(queued));
        }
        true
    }

    /// There was no room for such a value.
    #[cold]
    pub(super) fn note_lost(
        &mut self,
        range: Range,
        term: Term,
        key: &[u8],
        room_bytes: usize,
        now: Time,
    ) {
        if self.awaited.len() > MISSING_KEYS_MAX {
            self.awaited.remove(key);
        }
        self.insist(range, term, key, now);
        if let Some(missing) = self.awaited.get_mut(key) {
            (missing.is_lost, missing.room_bytes, missing.since) = (true, room_bytes, now);
        }
    }

    /// Asks for such a value at once, since room was made for it.
    pub(super) fn hurry(&mut self, key: &[u8]) {
        if let Some(missing) = self.awaited.get_mut(key) {
            missing.is_wanted = true;
        }
    }

    /// Whether some values are missing for that reason.
    pub(super) fn lacks_room(&self) -> bool {
        !self.overflowed.is_empty() || self.awaited.values().any(|missing| missing.is_lost)
    }

    pub(super) fn awaits_any(&self) -> bool {
        !(self.awaited.is_empty() && self.queued.is_empty() && self.overflowed.is_empty())
    }

    /// Whether there is room again for values that were lost without a record.
    pub(super) fn needs_session(&self) -> bool {
        self.awaited.is_empty() && self.queued.is_empty() && !self.overflowed.is_empty()
    }

    /// The key's whole value has arrived, or the fact that it has none.
    #[inline]
    pub(super) fn note_arrived(&mut self, key: &[u8], now: Time) {
        if !self.awaited.is_empty() || !self.arrived.is_empty() {
            self.mark_arrived(key, now);
        }
    }

    #[cold]
    fn mark_arrived(&mut self, key: &[u8], now: Time) {
        if let Some((key, missing)) = self.awaited.remove_entry(key) {
            if self.arrived.len() >= MISSING_KEYS_MAX {
                self.arrived.pop_first();
            }
            self.arrived.insert(key, missing);
        }
        if let Some(missing) = self.arrived.get_mut(key) {
            (missing.is_wanted, missing.is_lost, missing.since) = (false, false, now);
        }
        self.await_queued(MISSING_KEYS_MAX, now);
    }

    fn await_queued(&mut self, count_max: usize, now: Time) {
        while self.awaited.len() < count_max
            && let Some(queued) = self.queued.pop_first()
        {
            self.queued_bytes -= bytes_of(&queued);
            let (range, term, key) = queued;
            self.arrived.remove(&key);
            let wanted = Missing::wanted(range, term, MISSING_RETRY_MS, now);
            self.awaited.entry(key).or_insert(wanted).term = term;
        }
    }

    /// Whether the position of `range` waits for a value.
    #[inline]
    pub(super) fn holds(&self, range: Range, term: Term) -> bool {
        let mut all = self.awaited.values();
        self.overflowed.contains(range)
            || all.any(|missing| (missing.range, missing.term) == (range, term))
            || (self.queued.range((range, term, Box::default())..).next())
                .is_some_and(|next| (next.0, next.1) == (range, term))
    }

    /// The ranges whose positions wait, in any term.
    pub(super) fn ranges(&self) -> RangeSet {
        let awaited = self.awaited.values().map(|missing| missing.range);
        let mut ranges = self.overflowed.clone();
        (awaited.chain(self.queued.iter().map(|one| one.0))).for_each(|range| ranges.insert(range));
        ranges
    }

    /// A new session sends the effects again that positions were waiting for.
    pub(super) fn begin_session(&mut self) {
        self.awaited.clear();
        (self.queued, self.queued_bytes) = Default::default();
        self.overflowed = RangeSet::EMPTY;
    }

    /// Makes requests due whose time has come. Forgets old keys, and those of ranges that are not followed any more.
    pub(super) fn advance(
        &mut self,
        is_followed: impl Fn(Range, Term) -> bool,
        room_for: impl Fn(Range, &[u8]) -> usize,
        now: Time,
    ) {
        if now.ms_since(self.checked) < MISSING_CHECKED_MS {
            return;
        }
        self.checked = now;
        self.awaited.retain(|key, missing| {
            let is_due = match missing.is_lost {
                true => {
                    missing.has_waited(now) || missing.may_fit(|| room_for(missing.range, key), now)
                }
                false => now.ms_since(missing.since) >= STALL_MS,
            };
            if is_due {
                if missing.is_lost {
                    missing.wait_ms = missing.next_wait_ms();
                }
                (missing.is_wanted, missing.since) = (true, now);
            }
            is_followed(missing.range, missing.term)
        });
        self.queued.retain(|one| is_followed(one.0, one.1));
        self.queued_bytes = self.queued.iter().map(bytes_of).sum();
        let attempts_count = ATTEMPTS_MAX * usize::from(self.lacks_room());
        self.await_queued(MISSING_KEYS_MAX + attempts_count, now);
        self.arrived.retain(|key, missing| {
            let is_due = missing.is_wanted
                && missing.has_waited(now)
                && self.awaited.len() < MISSING_KEYS_MAX;
            let is_old = !missing.is_wanted && now.ms_since(missing.since) > MISSING_RETRY_MS_MAX;
            let is_followed = is_followed(missing.range, missing.term);
            if is_due && is_followed {
                (missing.wait_ms, missing.since) = (missing.next_wait_ms(), now);
                self.awaited.insert(key.clone(), *missing);
            }
            is_followed && !is_due && !is_old
        });
    }

    /// Sends the requests that are due, as far as they have room.
    pub(super) fn ask(&mut self, sink: &mut dyn ControlSink) {
        let mut asked_bytes = 0;
        for (key, missing) in &mut self.awaited {
            if asked_bytes < ASKED_BYTES_MAX && std::mem::take(&mut missing.is_wanted) {
                asked_bytes += key.len();
                let (range, term) = (missing.range, missing.term);
                sink.control(&Control::Missing { range, term, key });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{MissingKeys, Range, Time};
    use crate::Epoch;

    #[test]
    fn a_lost_value_is_asked_for_soon_after_memory_was_freed() {
        let (mut missing, range) = (MissingKeys::default(), Range::all().next().unwrap());
        missing.note_lost(range, Epoch(1), b"key", 1_000, Time(0));
        let mut is_asked_at = |ms, room_bytes| {
            missing
                .awaited
                .values_mut()
                .for_each(|one| one.is_wanted = false);
            missing.advance(|_, _| true, |_, _| room_bytes, Time(ms));
            missing.awaited.values().any(|one| one.is_wanted)
        };
        let seconds = Vec::from_iter((1..40).filter(|second| is_asked_at(second * 1_000, 1_100)));
        assert_eq!(seconds, [1, 3, 7, 15, 31]);
        assert!(is_asked_at(40_000, 1_200));
        assert!(!is_asked_at(40_500, 1_200));
    }

    #[test]
    fn keys_beyond_the_queue_come_with_a_new_session() {
        let (mut missing, range) = (MissingKeys::default(), Range::all().next().unwrap());
        let keys = Vec::from_iter((0..6_000).map(|number| format!("{number:01000}")));
        for key in &keys {
            missing.renew(range, Epoch(1), key.as_bytes(), Time(0));
        }
        for key in &keys {
            assert!(missing.holds(range, Epoch(1)));
            missing.note_arrived(key.as_bytes(), Time(0));
        }
        assert!(missing.needs_session() && missing.queued_bytes == 0);
        missing.begin_session();
        assert!(!missing.holds(range, Epoch(1)));
    }
}
