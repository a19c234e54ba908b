//! The replies to recent writes, so that a sender who has missed one can ask for it instead of writing twice.
//!
//! # Invariants
//! 1. A slot has one receipt, that of its newest write. So the table grows with the writes in flight, not with their rate.
//! 2. A follower gets a receipt before any value that has its write.
//! 3. No receipt that was filed after `forgotten.at` is missing, unless its slot was used again.

use std::collections::VecDeque;
use std::num::NonZeroU64;

use hashbrown::HashMap;
use rustc_hash::FxBuildHasher;
use smallvec::SmallVec;

use super::history::Fork;
use super::limits::{RECEIPT_MS_MAX, RECEIPT_REPLY_BYTES_MAX};
use crate::{Range, Seq, Time};

/// What a receipt takes in the table and in the queue.
const RECEIPT_BYTES: usize = 256;

/// The queue is compacted when it has this many entries more than twice the receipts.
const STALE_ENTRIES_MAX: usize = 256;
/// Longer than any sender waits.
const ALWAYS_MS: u64 = 1 << 40;

/// Names one attempt at a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteId {
    /// A random number. Its sender uses it again only when it no longer cares about the last write.
    pub slot: NonZeroU64,
    /// Rises with each use of the slot, and may wrap.
    pub sequence: u32,
}

/// The record of an executed write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt<'a> {
    /// The write.
    pub id: WriteId,
    /// Its reply in RESP; empty if that is too long to keep.
    pub reply: &'a [u8],
    /// Executing it twice gives the same result.
    pub is_idempotent: bool,
}

/// What has become of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate<'a> {
    /// It was executed, and had this reply.
    Executed(&'a [u8]),
    /// It will never be executed. Nor was it, if it was sent less than so many milliseconds ago.
    Cancelled(u64),
    /// It may have been executed, and executing it twice gives the same result.
    Repeatable,
    /// It may have been executed.
    Unknown,
}

struct Filed {
    sequence: u32,
    /// Its place in the order of filing, from 1.
    number: u64,
    at: Time,
    /// The ranges of its keys, each with its last write then. A cancelled write has none.
    writes: SmallVec<(Range, Seq), 1>,
    reply: SmallVec<u8, 24>,
    is_idempotent: bool,
    /// A failover may have lost the write, which is idempotent.
    is_repeatable: bool,
}

impl Filed {
    fn bytes(&self) -> usize {
        RECEIPT_BYTES + self.reply.len() + size_of_val(&self.writes[..])
    }

    /// Whether it is of this write, or of a later one.
    fn covers(&self, id: WriteId) -> bool {
        self.sequence.wrapping_sub(id.sequence).cast_signed() >= 0
    }

    fn has(&self, range: Range) -> bool {
        self.writes.iter().any(|write| write.0 == range)
    }
}

/// The newest receipt that was dropped.
#[derive(Clone, Copy)]
struct Forgotten {
    number: u64,
    at: Time,
}

/// The receipts of one shard.
pub struct Receipts {
    by_slot: HashMap<NonZeroU64, Filed, FxBuildHasher>,
    /// Numbers and slots, oldest first. An entry is stale once its slot has another number.
    queue: VecDeque<(u64, NonZeroU64)>,
    last_number: u64,
    forgotten: Option<Forgotten>,
    bytes: usize,
    bytes_max: usize,
}

impl Receipts {
    /// An empty table, which drops its oldest receipts beyond `bytes_max`.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            by_slot: HashMap::default(),
            queue: VecDeque::new(),
            last_number: 0,
            forgotten: None,
            bytes: 0,
            bytes_max,
        }
    }

    /// Changes that bound, from the next receipt on.
    pub fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// About the memory that it takes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a write must not be executed: it has been, or its sender has given it up.
    #[inline]
    pub fn is_settled(&self, id: WriteId) -> bool {
        self.by_slot
            .get(&id.slot)
            .is_some_and(|filed| filed.covers(id))
    }

    /// Files a receipt for one range of its write. Only the first call for a write needs the reply.
    pub fn file(&mut self, receipt: Receipt<'_>, write: (Range, Seq), now: Time) {
        self.put(receipt, Some(write), now);
    }

    /// What has become of a write to `range`. Without a receipt it is cancelled.
    pub fn settle(&mut self, id: WriteId, range: Range, now: Time) -> Fate<'_> {
        let known_ms = self.forgotten.map_or(ALWAYS_MS, |one| now.ms_since(one.at));
        if !self.is_settled(id) {
            self.put(
                Receipt {
                    id,
                    reply: &[],
                    is_idempotent: false,
                },
                None,
                now,
            );
        }
        match self
            .by_slot
            .get(&id.slot)
            .filter(|filed| filed.sequence == id.sequence)
        {
            Some(filed) if filed.is_repeatable => Fate::Repeatable,
            Some(filed) if !filed.has(range) => Fate::Cancelled(known_ms),
            Some(filed) if !filed.reply.is_empty() => Fate::Executed(&filed.reply),
            _ => Fate::Unknown,
        }
    }

    /// Notes that the shard may have writes up to this time without their receipts.
    pub fn forget_until(&mut self, at: Time) {
        self.note_forgotten(Forgotten { number: 0, at });
    }

    /// Drops the receipts that are too old.
    pub fn expire(&mut self, now: Time) {
        while self.drop_oldest_if(|filed| now.ms_since(filed.at) >= RECEIPT_MS_MAX) {}
        if self.queue.is_empty() {
            (self.by_slot, self.queue) = Default::default();
        }
    }

    pub(super) fn last_number(&self) -> u64 {
        self.last_number
    }

    /// If receipts behind this number were dropped: the number and the time of the newest.
    pub(super) fn forgotten_after(&self, number: u64) -> Option<(u64, Time)> {
        self.forgotten
            .filter(|one| one.number > number)
            .map(|one| (one.number, one.at))
    }

    /// The receipts behind this number, each with its own and with its writes.
    pub(super) fn after(
        &self,
        number: u64,
    ) -> impl Iterator<Item = (u64, Receipt<'_>, &[(Range, Seq)])> {
        let first = self.queue.partition_point(|entry| entry.0 <= number);
        self.queue.range(first..).filter_map(|&(number, slot)| {
            let filed = self
                .by_slot
                .get(&slot)
                .filter(|filed| filed.number == number)?;
            let id = WriteId {
                slot,
                sequence: filed.sequence,
            };
            Some((
                number,
                Receipt {
                    id,
                    reply: &filed.reply,
                    is_idempotent: filed.is_idempotent,
                },
                &filed.writes[..],
            ))
        })
    }

    /// Withdraws the receipts of writes that promoted copies lack. `fork_of` tells where such a copy begins its term.
    /// If it may or may not have a write, only an idempotent one is to be repeated.
    pub(super) fn withdraw(&mut self, fork_of: impl Fn(Range) -> Option<Fork>) {
        for filed in self.by_slot.values_mut() {
            self.bytes -= filed.bytes();
            filed.writes.retain(|(range, seq)| {
                let Some(fork) = fork_of(*range).filter(|fork| *seq > fork.seq) else {
                    return true;
                };
                let may_be_there = *seq <= fork.start;
                filed.is_repeatable |= may_be_there && filed.is_idempotent;
                may_be_there
            });
            self.bytes += filed.bytes();
        }
    }

    fn put(&mut self, receipt: Receipt<'_>, write: Option<(Range, Seq)>, now: Time) {
        let Receipt {
            id,
            reply,
            is_idempotent,
        } = receipt;
        let filed = self.by_slot.entry(id.slot).or_insert_with(|| {
            self.bytes += RECEIPT_BYTES;
            Filed {
                sequence: id.sequence.wrapping_sub(1),
                number: 0,
                at: now,
                writes: SmallVec::new(),
                reply: SmallVec::new(),
                is_idempotent,
                is_repeatable: false,
            }
        });
        let bytes_before = filed.bytes();
        if !filed.covers(id) {
            self.last_number += 1;
            self.queue.push_back((self.last_number, id.slot));
            (filed.sequence, filed.number, filed.at) = (id.sequence, self.last_number, now);
            (filed.writes, filed.reply, filed.is_idempotent) =
                (SmallVec::new(), SmallVec::new(), is_idempotent);
            filed.is_repeatable = false;
        }
        if let Some(write) =
            write.filter(|write| filed.sequence == id.sequence && !filed.has(write.0))
        {
            filed.writes.push(write);
            if filed.reply.is_empty() && reply.len() <= RECEIPT_REPLY_BYTES_MAX {
                filed.reply = SmallVec::from(reply);
            }
        }
        self.bytes = self.bytes + filed.bytes() - bytes_before;
        while self.bytes > self.bytes_max && self.drop_oldest_if(|_| true) {}
        if self.queue.len() > 2 * self.by_slot.len() + STALE_ENTRIES_MAX {
            self.queue.retain(|(number, slot)| {
                self.by_slot
                    .get(slot)
                    .is_some_and(|filed| filed.number == *number)
            });
        }
    }

    /// Removes the first entry of the queue if it is stale or `is_over`.
    fn drop_oldest_if(&mut self, is_over: impl Fn(&Filed) -> bool) -> bool {
        let Some(&(number, slot)) = self.queue.front() else {
            return false;
        };
        if let Some(filed) = self
            .by_slot
            .get(&slot)
            .filter(|filed| filed.number == number)
        {
            if !is_over(filed) {
                return false;
            }
            self.bytes -= filed.bytes();
            self.note_forgotten(Forgotten {
                number,
                at: filed.at,
            });
            self.by_slot.remove(&slot);
        }
        self.queue.pop_front().is_some()
    }

    fn note_forgotten(&mut self, new: Forgotten) {
        let known = self.forgotten.get_or_insert(new);
        (known.number, known.at) = (known.number.max(new.number), known.at.max(new.at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::history::PrimaryTerm;
    use crate::{Epoch, Incarnation, NodeId};

    fn id(slot: u64, sequence: u32) -> WriteId {
        WriteId {
            slot: slot.try_into().unwrap(),
            sequence,
        }
    }

    fn file(receipts: &mut Receipts, id: WriteId, reply: &[u8], ms: u64) {
        receipts.file(
            Receipt {
                id,
                reply,
                is_idempotent: false,
            },
            (Range::of(b"a"), Seq(ms)),
            Time(ms),
        );
    }

    const CANCELLED: Fate<'_> = Fate::Cancelled(0);

    /// What its sender concludes.
    fn ask(receipts: &mut Receipts, id: WriteId, sent_ms: u64) -> Fate<'_> {
        let now_ms = sent_ms.max(100);
        match receipts.settle(id, Range::of(b"a"), Time(now_ms)) {
            Fate::Cancelled(known_ms) if known_ms <= now_ms - sent_ms => Fate::Unknown,
            Fate::Cancelled(_) => CANCELLED,
            fate => fate,
        }
    }

    #[test]
    fn a_write_has_its_reply_or_is_cancelled_for_good() {
        let mut receipts = Receipts::new(1 << 20);
        file(&mut receipts, id(1, u32::MAX), b":1\r\n", 5);
        assert_eq!(
            ask(&mut receipts, id(1, u32::MAX), 4),
            Fate::Executed(b":1\r\n")
        );
        assert!(!receipts.is_settled(id(1, 0)));
        assert_eq!(ask(&mut receipts, id(1, 0), 6), CANCELLED);
        assert!(receipts.is_settled(id(1, 0)));
        file(&mut receipts, id(1, u32::MAX), b":1\r\n", 7);
        assert_eq!(ask(&mut receipts, id(1, 0), 6), CANCELLED);
    }

    #[test]
    fn the_rate_of_writes_does_not_fill_it() {
        let mut receipts = Receipts::new(1 << 20);
        file(&mut receipts, id(9, 1), b"+OK\r\n", 1);
        (0..100_000).for_each(|n| file(&mut receipts, id(u64::from(n) % 4 + 1, n), b":1\r\n", 2));
        assert!(receipts.queue.len() <= 10 + STALE_ENTRIES_MAX);
        assert_eq!(receipts.after(0).count(), 5);
        assert_eq!(ask(&mut receipts, id(9, 1), 0), Fate::Executed(b"+OK\r\n"));
    }

    #[test]
    fn what_was_dropped_is_unknown_and_not_cancelled() {
        let mut receipts = Receipts::new(10 * RECEIPT_BYTES);
        (1..=100).for_each(|n| file(&mut receipts, id(n, 1), b":1\r\n", n));
        assert!(receipts.heap_bytes() <= 10 * RECEIPT_BYTES);
        assert_eq!(ask(&mut receipts, id(50, 1), 50), Fate::Unknown);
        receipts.expire(Time(100 + RECEIPT_MS_MAX));
        assert_eq!(receipts.heap_bytes(), 0);
        assert_eq!(ask(&mut receipts, id(100, 1), 100), Fate::Unknown);
        assert_eq!(ask(&mut receipts, id(101, 1), 101), CANCELLED);
    }

    #[test]
    fn a_long_reply_is_unknown_and_a_withdrawn_write_is_cancelled() {
        let mut receipts = Receipts::new(1 << 20);
        file(
            &mut receipts,
            id(1, 1),
            &[b'x'; RECEIPT_REPLY_BYTES_MAX + 1],
            1,
        );
        file(&mut receipts, id(2, 1), b":1\r\n", 2);
        receipts.withdraw(|_| Some(fork(1, 1)));
        assert_eq!(ask(&mut receipts, id(1, 1), 0), Fate::Unknown);
        assert_eq!(ask(&mut receipts, id(2, 1), 0), CANCELLED);
    }

    #[test]
    fn a_write_that_a_promoted_copy_may_have_is_not_called_cancelled() {
        let mut receipts = Receipts::new(1 << 20);
        for n in 1..=3 {
            let receipt = Receipt {
                id: id(n, 1),
                reply: b"+OK\r\n",
                is_idempotent: true,
            };
            receipts.file(receipt, (Range::of(b"a"), Seq(n)), Time(n));
        }
        file(&mut receipts, id(4, 1), b":1\r\n", 2);
        receipts.withdraw(|_| Some(fork(1, 2)));
        let fates = [
            Fate::Executed(b"+OK\r\n"),
            Fate::Repeatable,
            CANCELLED,
            Fate::Executed(b":1\r\n"),
        ];
        for (n, fate) in (1..).zip(fates) {
            assert_eq!(ask(&mut receipts, id(n, 1), 0), fate);
        }
    }

    fn fork(seq: u64, start: u64) -> Fork {
        let primary_term = PrimaryTerm {
            term: Epoch(2),
            primary: NodeId(1),
            incarnation: Incarnation(1),
            number: 1,
        };
        Fork {
            primary_term,
            seq: Seq(seq),
            start: Seq(start),
            is_branch: false,
        }
    }
}
