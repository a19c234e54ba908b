//! Reports which keys are read here to their copies. Nobody reads a copy, so without that the copies of
//! popular keys would be evicted first when memory is short.
//!
//! A key is reported once in a period, not at each read: a table remembers the reported keys until the period
//! ends. A period is a minute. It ends earlier when an eighth of this core's items has moved to the front of
//! the eviction order, by reads or writes. So a copy is never more than an eighth of the way closer to its
//! eviction than its original, if both nodes replace their items equally fast. Reads alone don't make a period
//! shorter than the time between two reports, or a small cache would report each of them.
//!
//! Keys to be reported wait in a ring. When half of it was filled since the last report, further reads are
//! ignored; these keys are reported when they are read again.

use super::limits::{TOUCH_MS, TOUCHES_BYTES_MAX, TOUCHES_PLACES, TOUCHES_REPORT_MS};
use super::{Log, LogEntry, LogKind, LogOffset};
use crate::{Range, Seq, Time};

/// A period ends when this fraction of the items has moved to the front.
const ITEMS_SHARE: usize = 8;
/// Fewer writes end no period early.
const WRITES_MIN: usize = 64;
/// Most bytes that are added to the ring between two reports, so that every sender has time to read them.
const BYTES_PER_REPORT: usize = TOUCHES_BYTES_MAX / 2;

pub(super) struct Touches {
    log: Log,
    /// Indexed by a part of a key's hash; holds the rest of the hash, mixed with the period in which the key
    /// was reported.
    reported: Box<[u32]>,
    /// The number of the period.
    period: u32,
    /// When a tick last began a period.
    began: Time,
    /// Items reported or written in this period.
    moved: usize,
    /// Writes until this period ends.
    writes_left: usize,
    writes_per_period: usize,
    /// Bytes that may still be added before the next report.
    bytes_left: usize,
    filled_at: Time,
}

impl Touches {
    /// Memory, once it is full.
    pub(super) const BYTES_MAX: usize = TOUCHES_BYTES_MAX + TOUCHES_PLACES * size_of::<u32>();

    pub(super) fn new() -> Self {
        Self {
            log: Log::new(TOUCHES_BYTES_MAX, u64::MAX),
            reported: vec![0; TOUCHES_PLACES].into_boxed_slice(),
            period: 1,
            began: Time(0),
            moved: 0,
            writes_left: WRITES_MIN,
            writes_per_period: WRITES_MIN,
            bytes_left: BYTES_PER_REPORT,
            filled_at: Time(0),
        }
    }

    #[inline]
    pub(super) fn note_read(&mut self, range: Range, key: &[u8], hash: u64) {
        let [place, rest] = halves(hash);
        let reported = &mut self.reported[place as usize % TOUCHES_PLACES];
        // Odd, so that it differs from an empty place.
        let mark = rest.wrapping_add(self.period.wrapping_mul(0x9E37_79B9)) | 1;
        if *reported != mark && self.bytes_left > 0 {
            *reported = mark;
            self.add(range, key);
        }
    }

    /// A key was written, by this primary or in a copy of another one's range.
    #[inline]
    pub(super) fn note_write(&mut self) {
        self.moved += 1;
        self.writes_left -= 1;
        if self.writes_left == 0 {
            self.begin_period();
        }
    }

    fn begin_period(&mut self) {
        self.period = self.period.wrapping_add(1);
        (self.moved, self.writes_left) = (0, self.writes_per_period);
    }

    fn add(&mut self, range: Range, key: &[u8]) {
        self.moved += 1;
        let entry = LogEntry {
            range,
            seq: Seq(0),
            kind: LogKind::Changed(key),
        };
        let before = self.log.head();
        self.log.append(&entry, self.began, |_, _| {});
        let added = usize::try_from(self.log.head().0 - before.0).unwrap_or(usize::MAX);
        self.bytes_left = self.bytes_left.saturating_sub(added);
    }

    /// Ends the period if it is time.
    pub(super) fn advance(&mut self, items_count: usize, now: Time) {
        if now.ms_since(self.filled_at) >= TOUCHES_REPORT_MS {
            self.filled_at = now;
            self.bytes_left = BYTES_PER_REPORT;
        }
        self.writes_per_period = (items_count / ITEMS_SHARE).max(WRITES_MIN);
        let ms = now.ms_since(self.began);
        let has_moved = ms >= TOUCHES_REPORT_MS && self.moved > items_count / ITEMS_SHARE;
        if ms >= TOUCH_MS || has_moved {
            self.began = now;
            self.begin_period();
        }
    }

    /// When this changes, a report is due.
    pub(super) fn period(&self) -> u32 {
        self.period
    }

    /// Where the next key will be.
    pub(super) fn head(&self) -> LogOffset {
        self.log.head()
    }

    /// The first key at `offset` or behind it, with its range, and where the next one is.
    pub(super) fn next(&self, offset: LogOffset) -> Option<(Range, &[u8], LogOffset)> {
        let (entry, next) = self.log.at(offset.max(self.log.oldest()))?;
        Some((entry.range, entry.kind.key()?, next))
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the halves are wanted")]
const fn halves(hash: u64) -> [u32; 2] {
    [hash as u32, (hash >> 32) as u32]
}

#[cfg(test)]
mod tests {
    use super::{ITEMS_SHARE, TOUCH_MS, TOUCHES_BYTES_MAX, TOUCHES_REPORT_MS, Touches};
    use crate::replication::LogOffset;
    use crate::{Range, Time};

    fn hash(key: &[u8]) -> u64 {
        u64::from(murmur3::murmur3_32_of_slice(key, 0)).wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    fn read(touches: &mut Touches, key: &[u8]) {
        touches.note_read(Range::of(key), key, hash(key));
    }

    fn reported(touches: &Touches) -> Vec<Vec<u8>> {
        let (mut keys, mut from) = (Vec::new(), LogOffset(0));
        while let Some((range, key, next)) = touches.next(from) {
            assert_eq!(range, Range::of(key));
            keys.push(key.to_vec());
            from = next;
        }
        keys
    }

    #[test]
    fn a_key_is_told_once_in_a_while() {
        let mut touches = Touches::new();
        let mut now = Time(TOUCH_MS);
        touches.advance(1_000_000, now);
        for _ in 0..3 {
            for _ in 0..5 {
                read(&mut touches, b"one");
                read(&mut touches, b"other");
            }
            now = now.plus_ms(TOUCH_MS - 1);
            touches.advance(1_000_000, now);
            read(&mut touches, b"one");
            now = now.plus_ms(1);
            touches.advance(1_000_000, now);
        }
        let keys = reported(&touches);
        assert_eq!(keys, [b"one" as &[u8], b"other"].repeat(3));
    }

    #[test]
    fn a_while_ends_when_many_items_moved() {
        let mut touches = Touches::new();
        touches.advance(80, Time(TOUCH_MS));
        let later = Time(TOUCH_MS + TOUCHES_REPORT_MS);
        read(&mut touches, b"one");
        for _ in 1..80 / ITEMS_SHARE {
            touches.note_write();
        }
        touches.advance(80, later);
        read(&mut touches, b"one");
        assert_eq!(reported(&touches).len(), 1, "an eighth, not more");
        touches.note_write();
        touches.advance(80, Time(later.0 - 1));
        read(&mut touches, b"one");
        assert_eq!(
            reported(&touches).len(),
            1,
            "not sooner than it can be told"
        );
        touches.advance(80, later);
        read(&mut touches, b"one");
        assert_eq!(reported(&touches).len(), 2);
    }

    #[test]
    fn fast_writes_end_a_period_between_two_ticks() {
        let mut touches = Touches::new();
        touches.advance(8_000, Time(TOUCH_MS));
        for _ in 0..3_000 {
            read(&mut touches, b"one");
            touches.note_write();
        }
        assert_eq!(reported(&touches).len(), 3);
    }

    #[test]
    fn what_is_beyond_the_bound_is_told_when_it_is_read_again() {
        let mut touches = Touches::new();
        touches.advance(1_000_000, Time(TOUCH_MS));
        let count = TOUCHES_BYTES_MAX / 10;
        let read_all = |touches: &mut Touches| {
            for number in 0..count {
                read(touches, format!("{number:08}").as_bytes());
            }
        };
        read_all(&mut touches);
        let first = reported(&touches).len();
        // 20 bytes each; half of the ring.
        assert!((first * 20).abs_diff(TOUCHES_BYTES_MAX / 2) < 40, "{first}");
        touches.advance(1_000_000, Time(TOUCH_MS + TOUCHES_REPORT_MS));
        read_all(&mut touches);
        let both = reported(&touches);
        assert!(both.len() >= 2 * first - 2, "{} of {first}", both.len());
        // Keys that share a place in the table are reported twice.
        let distinct: std::collections::BTreeSet<_> = both.iter().collect();
        assert!(
            distinct.len() * 10 > both.len() * 8,
            "{} of {}",
            distinct.len(),
            both.len()
        );
    }
}
