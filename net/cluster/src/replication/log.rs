//! The log of the latest writes on one core: a ring of keys, for all of the core's ranges.
//!
//! ```text
//! offset  oldest                                                      head
//!         | range, seq, key | range, seq, key | (rest of the ring) | range, seq | ...
//!           10 + 2 + key      10 + 2 + key        skipped            flush: no key
//!
//! effect: range, seq, key | stamp before 16 | term 8 | deadline 8 | length 4 | changes
//! ```
//! It has no whole values: these are read when an entry is sent. Appending allocates nothing. The oldest
//! entries are dropped when there is no room, or when they are too old.
//!
//! An effect's changes can be *spilled*: kept beside the ring, until the followers have them. From then on its entry only names the key.
//!
//! # Invariants
//! 1. An entry lies in the ring in one piece. Offsets only rise; an offset's place is its remainder.
//! 2. `head - oldest` is at most the ring's size.
//! 3. Marks rise in time and offset, and the first one is not behind the oldest entry.

use std::collections::VecDeque;

use bytes::{Buf, BufMut};

use super::limits::{EFFECT_BYTES_MAX, EFFECT_LOG_DIVISOR};
use super::{Effect, Stamp};
use crate::{Epoch, Range, Seq, Time};

/// A place in the log. Entries before it were appended before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogOffset(pub u64);

/// The kind of change that an entry records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogKind<'a> {
    /// The key was written or deleted.
    Changed(&'a [u8]),
    /// The key was deleted. That is sent as such if it has a collection by then, whose effects follow.
    Deleted(&'a [u8]),
    /// A part of the key's long value or collection changed, or its deadline. Has the deadline after the change.
    Edited(&'a [u8], Effect<'a>, Option<Time>),
    /// The range was emptied: in the database with this label, or in all.
    Flushed(Option<u8>),
    /// The evictable keys that this [record](super::KeyChange) includes are gone. It names its database by the label.
    Swept(&'a [u8]),
}

impl<'a> LogKind<'a> {
    /// The key, if it is about one.
    pub fn key(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Changed(key) | Self::Deleted(key) | Self::Edited(key, ..) => Some(key),
            Self::Flushed(_) | Self::Swept(_) => None,
        }
    }
}

/// An entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEntry<'a> {
    /// The range.
    pub range: Range,
    /// The number of the write; in a follower's log, the range's last write when the value was read.
    pub seq: Seq,
    /// The kind of change.
    pub kind: LogKind<'a>,
}

/// The ring.
pub struct Log {
    ring: Box<[u8]>,
    oldest: u64,
    head: u64,
    age_ms_max: u64,
    marks: VecDeque<(Time, u64)>,
    /// The flags for the next entry.
    next_flags: u16,
    transactions_end: u64,
    /// Changes, with the ends of their entries.
    spilled: VecDeque<(u64, Box<[u8]>)>,
    spilled_bytes: usize,
}

/// Range, seq and the length of the key.
const HEADER_BYTES: usize = 2 + 8 + 2;
/// Stands in place of a key's length: the range was flushed.
const FLUSHED: u16 = u16::MAX;
/// The same for one database, whose label is added to it.
const FLUSHED_DATABASE: u16 = 0xFE00;
/// Set in a key's length: an effect follows the key.
const EDITED: u16 = 1 << 15;
/// Set in a range: its command may have written on other cores too.
const SHARED: u16 = 1 << 11;
const _: () = assert!(crate::RANGES_COUNT <= SHARED);
/// Set in a range: a record stands in place of the key.
const SWEPT: u16 = 1 << 12;
/// Set in a range: the write does not make other values of its key wrong.
const SPARES: u16 = 1 << 13;
/// Set in a range: the key was deleted.
const DELETED: u16 = 1 << 14;
/// Set in a range: the entry is of the same command as the one before.
const JOINED: u16 = 1 << 15;
/// Stamp, term, deadline and the length of the changes.
const EFFECT_HEADER_BYTES: usize = 16 + 8 + 8 + 4;
/// Stands in place of the length of changes.
const SPILLED: u32 = u32::MAX;
/// Stands in place of a range: the rest of the ring is skipped.
const SKIP: u16 = u16::MAX;
/// The precision of ages, in milliseconds.
const MARK_MS: u64 = 10;
/// With so many marks, the older half is thinned out.
const MARKS_MAX: usize = 8_192;

impl Log {
    /// An empty log of at most `bytes_max` bytes, whose entries are dropped at the given age.
    ///
    /// # Panics
    /// If there is no room for the longest entry.
    pub fn new(bytes_max: usize, age_ms_max: u64) -> Self {
        assert!(bytes_max > 2 * (HEADER_BYTES + usize::from(u16::MAX)));
        Self {
            ring: vec![0; bytes_max].into_boxed_slice(),
            oldest: 0,
            head: 0,
            age_ms_max,
            marks: VecDeque::new(),
            next_flags: 0,
            transactions_end: 0,
            spilled: VecDeque::new(),
            spilled_bytes: 0,
        }
    }

    /// Where the next entry will be.
    #[inline]
    pub fn head(&self) -> LogOffset {
        LogOffset(self.head)
    }

    /// Where the oldest entry is.
    pub fn oldest(&self) -> LogOffset {
        LogOffset(self.oldest)
    }

    /// Size of the ring.
    pub fn bytes_max(&self) -> usize {
        self.ring.len()
    }

    /// The longest changes that an entry may have.
    pub fn effect_bytes_max(&self) -> usize {
        (self.ring.len() / EFFECT_LOG_DIVISOR).min(EFFECT_BYTES_MAX)
    }

    /// Appends an entry. `dropped` is called for entries that are dropped to make room for it.
    #[inline]
    pub fn append(&mut self, entry: &LogEntry<'_>, now: Time, dropped: impl FnMut(Range, Seq)) {
        let (key, flag) = match entry.kind {
            LogKind::Changed(key) | LogKind::Edited(key, ..) => (key, 0),
            LogKind::Deleted(key) => (key, DELETED),
            LogKind::Swept(record) => (record, SWEPT),
            LogKind::Flushed(_) => (&[][..], 0),
        };
        let length = u16::try_from(key.len()).expect("keys are short");
        debug_assert!(length < EDITED);
        let (length, effect_bytes) = match entry.kind {
            LogKind::Changed(_) | LogKind::Deleted(_) | LogKind::Swept(_) => (length, 0),
            LogKind::Edited(_, effect, _) => {
                (length | EDITED, EFFECT_HEADER_BYTES + effect.changes.len())
            }
            LogKind::Flushed(None) => (FLUSHED, 0),
            LogKind::Flushed(Some(label)) => (FLUSHED_DATABASE + u16::from(label), 0),
        };
        let entry_bytes = HEADER_BYTES + key.len() + effect_bytes;
        // The mark stands before the skipped rest, as a cursor that has read everything does.
        let mark = self.head;
        let place = self.make_room(entry_bytes, dropped);
        let (header, rest) = self.ring[place..place + entry_bytes].split_at_mut(HEADER_BYTES);
        let range = entry.range.index() | flag | std::mem::take(&mut self.next_flags);
        header[..2].copy_from_slice(&range.to_le_bytes());
        header[2..10].copy_from_slice(&entry.seq.0.to_le_bytes());
        header[10..].copy_from_slice(&length.to_le_bytes());
        let (key_place, rest) = rest.split_at_mut(key.len());
        key_place.copy_from_slice(key);
        if let LogKind::Edited(_, effect, deadline) = entry.kind {
            write_effect(&effect, deadline, rest);
        }
        let is_new_mark = self
            .marks
            .back()
            .is_none_or(|&(time, _)| now.ms_since(time) >= MARK_MS);
        if is_new_mark {
            self.add_mark(now, mark);
        }
        self.head += entry_bytes as u64;
    }

    /// Gives the last entry its changes. It was appended as an effect without any.
    pub(super) fn spill(&mut self, changes: &[u8]) {
        let end = self.place(self.head - 1) + 1;
        self.ring[end - size_of_val(&SPILLED)..end].copy_from_slice(&SPILLED.to_le_bytes());
        self.spilled.push_back((self.head, changes.into()));
        self.spilled_bytes += changes.len();
    }

    /// The memory of the spilled changes.
    #[inline]
    pub(super) fn spilled_bytes(&self) -> usize {
        self.spilled_bytes + self.spilled.capacity() * size_of::<(u64, Box<[u8]>)>()
    }

    /// Frees those before an entry.
    pub(super) fn free_spilled(&mut self, first_needed: LogOffset) {
        let count = self
            .spilled
            .partition_point(|&(end, _)| end <= first_needed.0);
        self.spilled_bytes -= self
            .spilled
            .drain(..count)
            .map(|(_, changes)| changes.len())
            .sum::<usize>();
        if self.spilled.is_empty() {
            self.spilled = VecDeque::new();
        }
    }

    /// The entry of a spilled effect, which ends at `end`.
    #[cold]
    fn unspill<'l>(
        &'l self,
        end: u64,
        key: &'l [u8],
        effect: Effect<'l>,
        deadline: Option<Time>,
    ) -> LogKind<'l> {
        match self.spilled.binary_search_by_key(&end, |&(end, _)| end) {
            Ok(index) => LogKind::Edited(
                key,
                Effect {
                    changes: &self.spilled[index].1,
                    ..effect
                },
                deadline,
            ),
            Err(_) => LogKind::Changed(key),
        }
    }

    #[cold]
    fn add_mark(&mut self, now: Time, offset: u64) {
        if self.marks.len() == MARKS_MAX {
            let mut places = 0..;
            self.marks.retain(|_| {
                places
                    .next()
                    .is_some_and(|place| place % 2 == 0 || place >= MARKS_MAX / 2)
            });
        }
        self.marks.push_back((now, offset));
    }

    /// Notes that the next entry is a part of a transaction: of the last entry's if it `is_joined`, else of one on several cores.
    #[inline]
    pub(super) fn note_transaction(&mut self, is_joined: bool) {
        self.next_flags |= if is_joined { JOINED } else { SHARED };
        self.transactions_end = self.head + 1;
    }

    /// No entry from here on was noted so.
    #[inline]
    pub(super) fn transactions_end(&self) -> LogOffset {
        LogOffset(self.transactions_end)
    }

    /// Notes that the next entry is no invalidation.
    #[inline]
    pub(super) fn spare_next(&mut self) {
        self.next_flags |= SPARES;
    }

    /// Whether the entry at `offset` is an invalidation.
    pub(super) fn invalidates(&self, offset: LogOffset) -> bool {
        self.flags_at(offset) & SPARES == 0
    }

    /// Whether there is an entry at `offset`, and it is of the same command as the one before.
    pub fn is_joined(&self, offset: LogOffset) -> bool {
        offset.0 < self.head && self.flags_at(offset) & JOINED != 0
    }

    #[inline]
    fn flags_at(&self, offset: LogOffset) -> u16 {
        let place = self.place(offset.0);
        let place = if self.is_skip(place) { 0 } else { place };
        u16::from_le_bytes([self.ring[place], self.ring[place + 1]])
    }

    /// Whether the command of the entry at `offset` may have other entries.
    pub fn is_in_transaction(&self, offset: LogOffset) -> bool {
        self.flags_at(offset) & (JOINED | SHARED) != 0
            || self
                .at(offset)
                .is_some_and(|(_, next)| self.is_joined(next))
    }

    /// Drops entries that are too old, but none from `first_needed` on.
    pub fn expire(
        &mut self,
        now: Time,
        first_needed: impl Fn() -> Option<LogOffset>,
        mut dropped: impl FnMut(Range, Seq),
    ) {
        // What was appended from the second mark on is at least as young as that mark.
        while self.marks.len() > 1 && now.ms_since(self.marks[1].0) >= self.age_ms_max {
            let end = self.marks[1].1;
            if first_needed().is_some_and(|first| first.0 < end) {
                return;
            }
            while self.oldest < end {
                self.drop_oldest(&mut dropped);
            }
        }
    }

    /// The entry at `offset`, or behind a skipped rest of the ring, and where the next one is; `None`
    /// at the head.
    ///
    /// # Panics
    /// If `offset` is before the oldest entry, or inside one.
    #[inline(always)]
    pub fn at(&self, offset: LogOffset) -> Option<(LogEntry<'_>, LogOffset)> {
        assert!(offset.0 >= self.oldest, "the cursor fell out of the log");
        let (mut offset, mut place) = (offset.0, self.place(offset.0));
        if offset < self.head && self.is_skip(place) {
            offset += (self.ring.len() - std::mem::take(&mut place)) as u64;
        }
        if offset >= self.head {
            return None;
        }
        let header = &self.ring[place..place + HEADER_BYTES];
        let marked_range = u16::from_le_bytes([header[0], header[1]]);
        let range = Range::from_index(marked_range & !(JOINED | DELETED | SPARES | SWEPT | SHARED))
            .expect("it was appended as a range");
        let seq = header[2..10].try_into().expect("eight bytes");
        let length = u16::from_le_bytes([header[10], header[11]]);
        let rest = &self.ring[place + HEADER_BYTES..];
        let (kind, body_bytes) = match length {
            FLUSHED => (LogKind::Flushed(None), 0),
            FLUSHED_DATABASE.. => (LogKind::Flushed(Some(header[10])), 0),
            ..EDITED => match &rest[..usize::from(length)] {
                key if marked_range & (DELETED | SWEPT) == 0 => (LogKind::Changed(key), key.len()),
                key if marked_range & SWEPT == 0 => (LogKind::Deleted(key), key.len()),
                record => (LogKind::Swept(record), record.len()),
            },
            _ => {
                let (key, rest) = rest.split_at(usize::from(length - EDITED));
                let (effect, deadline, is_spilled) = read_effect(rest);
                let body_bytes = key.len() + EFFECT_HEADER_BYTES + effect.changes.len();
                let kind = match is_spilled {
                    true => self.unspill(
                        offset + (HEADER_BYTES + body_bytes) as u64,
                        key,
                        effect,
                        deadline,
                    ),
                    false => LogKind::Edited(key, effect, deadline),
                };
                (kind, body_bytes)
            }
        };
        let entry = LogEntry {
            range,
            seq: Seq(u64::from_le_bytes(seq)),
            kind,
        };
        Some((
            entry,
            LogOffset(offset + (HEADER_BYTES + body_bytes) as u64),
        ))
    }

    /// A lower bound of the time when the entries from `offset` on were appended. For the last 40 s it is nearly exact.
    pub fn time_of(&self, offset: LogOffset) -> Option<Time> {
        let next = self.marks.partition_point(|&(_, at)| at <= offset.0);
        let mark = next.checked_sub(1)?;
        Some(self.marks[mark].0)
    }

    fn place(&self, offset: u64) -> usize {
        usize::try_from(offset % self.ring.len() as u64).expect("below the ring's size")
    }

    /// Bytes from `offset` to the end of the ring.
    fn rest(&self, offset: u64) -> u64 {
        (self.ring.len() - self.place(offset)) as u64
    }

    /// Whether the rest of the ring is skipped at `place`. Less than a header is, always.
    fn is_skip(&self, place: usize) -> bool {
        let header = self.ring[place..].first_chunk::<HEADER_BYTES>();
        header.is_none_or(|header| u16::from_le_bytes([header[0], header[1]]) == SKIP)
    }

    /// Makes room for an entry of this size at the head.
    #[inline]
    fn make_room(&mut self, bytes: usize, mut dropped: impl FnMut(Range, Seq)) -> usize {
        let rest = self.rest(self.head);
        let skipped = if rest < bytes as u64 { rest } else { 0 };
        let end = self.head + skipped + bytes as u64;
        while end - self.oldest > self.ring.len() as u64 {
            self.drop_oldest(&mut dropped);
        }
        if skipped > 0 {
            if skipped >= HEADER_BYTES as u64 {
                let place = self.place(self.head);
                self.ring[place..place + 2].copy_from_slice(&SKIP.to_le_bytes());
            }
            if self.oldest == self.head {
                self.oldest += skipped;
            }
            self.head += skipped;
        }
        self.place(self.head)
    }

    #[cold]
    fn drop_oldest(&mut self, dropped: &mut impl FnMut(Range, Seq)) {
        match self.at(LogOffset(self.oldest)) {
            Some((entry, next)) => {
                dropped(entry.range, entry.seq);
                self.oldest = next.0;
            }
            None => self.oldest = self.head,
        }
        while self.marks.len() > 1 && self.marks[1].1 <= self.oldest {
            self.marks.pop_front();
        }
        if self.oldest == self.head {
            self.marks.clear();
        }
    }
}

fn write_effect(effect: &Effect<'_>, deadline: Option<Time>, mut out: &mut [u8]) {
    out.put_u64_le(effect.before.term.0);
    out.put_u64_le(effect.before.seq.0);
    out.put_u64_le(effect.term.0);
    out.put_u64_le(deadline.map_or(0, |time| time.0));
    out.put_u32_le(u32::try_from(effect.changes.len()).expect("at most EFFECT_BYTES_MAX"));
    out.put_slice(effect.changes);
}

/// With its deadline, and whether its changes are spilled.
fn read_effect(mut bytes: &[u8]) -> (Effect<'_>, Option<Time>, bool) {
    let before = Stamp {
        term: Epoch(bytes.get_u64_le()),
        seq: Seq(bytes.get_u64_le()),
    };
    let term = Epoch(bytes.get_u64_le());
    let deadline = Some(Time(bytes.get_u64_le())).filter(|time| time.0 > 0);
    let length = bytes.get_u32_le();
    let effect = Effect {
        before,
        term,
        changes: if length == SPILLED {
            &[]
        } else {
            &bytes[..length as usize]
        },
    };
    (effect, deadline, length == SPILLED)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::{any, prop, prop_assert_eq, proptest};

    use super::{Effect, Log, LogEntry, LogKind, LogOffset, Stamp};
    use crate::{Epoch, Range, Seq, Time};

    const BYTES_MAX: usize = 2 * 66_000;

    fn effect_of(seq: u64, changes: &[u8]) -> Effect<'_> {
        let before = Stamp {
            term: Epoch(!seq),
            seq: Seq(seq / 2),
        };
        Effect {
            before,
            term: Epoch(seq / 3),
            changes,
        }
    }

    fn deadline_of(seq: u64) -> Option<Time> {
        (!seq.is_multiple_of(3)).then_some(Time(seq))
    }

    fn read(log: &Log, mut at: LogOffset) -> Vec<(u16, u64, Option<Vec<u8>>)> {
        let mut found = Vec::new();
        while let Some((entry, next)) = log.at(at) {
            let key = match entry.kind {
                LogKind::Changed(key) | LogKind::Deleted(key) => Some(key.to_vec()),
                LogKind::Edited(key, effect, deadline) => {
                    assert_eq!(deadline, deadline_of(entry.seq.0));
                    assert_eq!(effect, effect_of(entry.seq.0, effect.changes));
                    Some([key, effect.changes].concat())
                }
                LogKind::Flushed(_) | LogKind::Swept(_) => None,
            };
            found.push((entry.range.index(), entry.seq.0, key));
            assert!(next > at);
            at = next;
        }
        found
    }

    proptest! {
        #[test]
        fn entries_come_back_in_order_and_the_oldest_go(
            entries in prop::collection::vec(
                (0..2_048u16, any::<u64>(), prop::option::of(0..16_384usize), 0..400u64),
                1..60,
            ),
        ) {
            let mut log = Log::new(BYTES_MAX, 5_000);
            let mut model = VecDeque::new();
            let (mut gone, mut now) = (Vec::new(), Time(1));
            for (range, seq, key_bytes, ms) in entries {
                now = now.plus_ms(ms);
                let key = key_bytes.map(|count| vec![b'k'; count]);
                let kind = match key.as_deref().map(|key| key.split_at(key.len() / 3)) {
                    Some((key, changes)) if seq % 2 == 0 => LogKind::Edited(key, effect_of(seq, changes), deadline_of(seq)),
                    _ => key.as_deref().map_or(LogKind::Flushed(None), LogKind::Changed),
                };
                let range = Range::from_index(range).expect("below the count");
                let entry = LogEntry { range, seq: Seq(seq), kind };
                log.append(&entry, now, |range, seq| gone.push((range.index(), seq.0)));
                model.push_back((range.index(), seq, key, now));
                log.expire(now, || None, |range, seq| gone.push((range.index(), seq.0)));
                for (range, seq) in gone.drain(..) {
                    let (first_range, first_seq, ..) = model.pop_front().expect("it was appended");
                    prop_assert_eq!((range, seq), (first_range, first_seq));
                }
                let expected: Vec<_> =
                    model.iter().map(|(range, seq, key, _)| (*range, *seq, key.clone())).collect();
                prop_assert_eq!(read(&log, log.oldest()), expected);
                let oldest = model.front().map_or(now, |entry| entry.3);
                assert!(now.ms_since(oldest) < 5_000 + super::MARK_MS + 400);
                let mut at = log.oldest();
                for (_, _, _, time) in &model {
                    let known = log.time_of(at).expect("there are entries");
                    assert!(known <= *time);
                    assert!(time.ms_since(known) < super::MARK_MS);
                    at = log.at(at).expect("there are more").1;
                }
            }
        }
    }

    #[test]
    fn a_cursor_at_the_head_sees_what_comes() {
        let mut log = Log::new(BYTES_MAX, 1_000);
        let key = vec![b'k'; 9_000];
        let mut at = log.head();
        for seq in 1..100 {
            let range = Range::of(&key);
            let entry = LogEntry {
                range,
                seq: Seq(seq),
                kind: LogKind::Changed(&key),
            };
            log.append(&entry, Time(1), |_, _| {});
            assert_eq!(read(&log, at), [(range.index(), seq, Some(key.clone()))]);
            at = log.at(at).expect("it is there").1;
        }
    }
}
