//! The long values that one follower is waiting for, and the positions that wait for them.
//!
//! # Invariants
//! 1. A key has at most one transfer, which is in exactly one lane. Only the first of a lane can have begun.
//! 2. `holds` and `transactions` have exactly those of all transfers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::replication::limits::TRANSFERS_BYTES_MAX;
use crate::replication::{Lane, LogOffset, Piece, Pinned};
use crate::{Range, Seq, Term};

/// After so many setbacks, writers wait for a transfer even if its copy is still being filled. After more, waiting does
/// not help: a script that doesn't declare its keys never waits.
const AWAITED_SETBACKS: RangeInclusive<u8> = 2..=8;

/// A long value that has to be sent.
pub(super) struct Transfer {
    pub(super) range: Range,
    pub(super) term: Term,
    pub(super) lane: Lane,
    /// Only a full sync wants it, so it keeps that sync's pace, until its first setback.
    pub(super) is_paced: bool,
    /// How often it has started over, or its collection has grown as fast as it was sent.
    setbacks_count: u8,
    /// Who waits for it beside the log: a full sync, or a rewind.
    is_of_sync: bool,
    is_fetched: bool,
    /// The first entry of the log that it stands in for.
    hold: Option<LogOffset>,
    /// The first entry that a pinned value lacks. The key is sent again for it.
    next_hold: Option<LogOffset>,
    /// The last entry of a transaction that it stands in for.
    transaction: Option<LogOffset>,
    pub(super) progress: Option<Progress>,
}

/// How far a transfer is that has begun.
pub(super) struct Progress {
    /// Of the string, or of `piece`.
    pub(super) sent_bytes: usize,
    /// A collection's elements that are being sent, and the cursor behind them.
    pub(super) piece: Option<Piece>,
    pub(super) cursor: u64,
    /// It is a setback once so many more elements are sent.
    pub(super) elements_left: usize,
    /// The follower's parts have all changes before this place in the log.
    pub(super) seen: LogOffset,
    /// The value that is being sent, if it was replaced at this place in the log.
    pub(super) pinned: Option<(Pinned, LogOffset)>,
}

/// The reason for sending a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// A write, or the follower is missing it.
    Change,
    Sync,
    Fetch,
}

/// All transfers to one follower.
#[derive(Default)]
pub(super) struct Transfers {
    by_key: BTreeMap<Arc<[u8]>, Transfer>,
    lanes: [VecDeque<Arc<[u8]>>; Lane::COUNT],
    /// The entries that transfers stand in for, with the position that their range had reached before.
    holds: BTreeMap<(Range, LogOffset), Seq>,
    transactions: BTreeSet<(Range, LogOffset)>,
    /// Lanes whose value was given up. The follower must be told to forget its parts.
    pub(super) aborted: Vec<(Lane, Range, Term)>,
    heap_bytes: usize,
    of_sync_count: usize,
    fetched_count: usize,
}

impl Transfer {
    /// Whether its bytes bring a full sync nearer to its end.
    pub(super) fn advances_sync(&self) -> bool {
        self.is_of_sync && self.setbacks_count <= *AWAITED_SETBACKS.end()
    }

    /// Drops the full sync's pace, at which it might never end.
    pub(super) fn note_setback(&mut self) {
        self.is_paced = false;
        self.setbacks_count = self.setbacks_count.saturating_add(1);
    }

    /// Whether the entry at `offset` is about a later value than the one that is being sent.
    pub(super) fn is_older_than(&self, offset: LogOffset) -> bool {
        let pinned = self.progress.as_ref().and_then(|one| one.pinned.as_ref());
        pinned.is_some_and(|&(_, replaced)| offset >= replaced)
    }
}

impl Transfers {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.heap_bytes >= TRANSFERS_BYTES_MAX
    }

    pub(super) fn has_of_sync(&self) -> bool {
        self.of_sync_count > 0
    }

    pub(super) fn has_fetched(&self) -> bool {
        self.fetched_count > 0
    }

    #[inline]
    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut Transfer> {
        self.by_key.get_mut(key)
    }

    /// The key whose turn it is in the lane with this index.
    pub(super) fn first_of(&self, lane: usize) -> Option<Arc<[u8]>> {
        self.lanes[lane].front().cloned()
    }

    pub(super) fn in_lane(&self, lane: usize) -> impl Iterator<Item = (Range, &[u8])> {
        self.lanes[lane]
            .iter()
            .map(|key| (self.by_key[key].range, &**key))
    }

    /// Queues a key in `lane`, unless it has a transfer already.
    pub(super) fn want(
        &mut self,
        key: &[u8],
        (range, term): (Range, Term),
        lane: Lane,
        origin: Origin,
    ) {
        if !self.by_key.contains_key(key) {
            let transfer = Transfer {
                range,
                term,
                lane,
                is_paced: origin == Origin::Sync,
                setbacks_count: 0,
                is_of_sync: false,
                is_fetched: false,
                hold: None,
                next_hold: None,
                transaction: None,
                progress: None,
            };
            let key = Arc::<[u8]>::from(key);
            self.heap_bytes += heap_bytes(&key);
            self.lanes[lane.index()].push_back(Arc::clone(&key));
            self.by_key.insert(key, transfer);
        }
        let transfer = self.by_key.get_mut(key).expect("it was added");
        // The format level has risen. In the old lane each effect would start the value over.
        if transfer.lane == Lane::ONLY && lane != Lane::ONLY && transfer.progress.is_none() {
            transfer.lane = if transfer.is_paced { Lane::SYNC } else { lane };
            let key = take_from(&mut self.lanes[Lane::ONLY.index()], key);
            self.lanes[transfer.lane.index()].push_back(key);
        }
        let (flag, count) = match origin {
            Origin::Change => return,
            Origin::Sync => (&mut transfer.is_of_sync, &mut self.of_sync_count),
            Origin::Fetch => (&mut transfer.is_fetched, &mut self.fetched_count),
        };
        *count += usize::from(!std::mem::replace(flag, true));
    }

    /// A key's transfer, if it has one, stands in for the entry at `offset`. So its range stays at `reached` for now.
    pub(super) fn hold(&mut self, key: &[u8], offset: LogOffset, reached: Seq) {
        let Some(transfer) = self.by_key.get_mut(key) else {
            return;
        };
        let hold = match transfer.is_older_than(offset) {
            true => &mut transfer.next_hold,
            false => &mut transfer.hold,
        };
        if hold.is_none() {
            *hold = Some(offset);
            self.holds.insert((transfer.range, offset), reached);
        }
    }

    /// That entry is a part of a transaction.
    pub(super) fn note_transaction(&mut self, key: &[u8], offset: LogOffset) {
        if let Some(transfer) = self.by_key.get_mut(key) {
            if let Some(earlier) = transfer.transaction.replace(offset) {
                self.transactions.remove(&(transfer.range, earlier));
            }
            self.transactions.insert((transfer.range, offset));
        }
    }

    #[inline]
    pub(super) fn has_transactions(&self) -> bool {
        !self.transactions.is_empty()
    }

    pub(super) fn has_transaction_in(&self, range: Range) -> bool {
        let mut later = self.transactions.range((range, LogOffset(0))..);
        later.next().is_some_and(|&(found, _)| found == range)
    }

    /// The position that a range can't pass for now.
    pub(super) fn held_at(&self, range: Range) -> Option<Seq> {
        let (&(found, _), &seq) = self.holds.range((range, LogOffset(0))..).next()?;
        (found == range).then_some(seq)
    }

    /// For each range, the oldest entry that a transfer stands in for.
    pub(super) fn first_holds(&self) -> impl Iterator<Item = (Range, LogOffset)> {
        let first = self.holds.keys().next();
        let of_next_range = |&&(range, _): &&(Range, LogOffset)| {
            let mut later = self.holds.range((range, LogOffset(u64::MAX))..);
            later.next().map(|(key, _)| key)
        };
        std::iter::successors(first, of_next_range).copied()
    }

    /// The ranges of the transfers whose turn it is, and that may never end unless their writers wait.
    pub(super) fn outrun_ranges(&self) -> impl Iterator<Item = Range> {
        let firsts = self.lanes.iter().filter_map(VecDeque::front);
        (firsts.map(|key| &self.by_key[key]))
            .filter(|one| AWAITED_SETBACKS.contains(&one.setbacks_count))
            .map(|one| one.range)
    }

    /// Makes a key's transfer start over, behind the others of its lane.
    pub(super) fn restart(&mut self, key: &[u8]) {
        let transfer = self.by_key.get_mut(key).expect("it has a transfer");
        if transfer.progress.take().is_some() {
            transfer.note_setback();
            (self.aborted).push((transfer.lane, transfer.range, transfer.term));
            self.lanes[transfer.lane.index()].rotate_left(1);
        }
        match (transfer.hold, transfer.next_hold.take()) {
            (Some(_), Some(later)) => _ = self.holds.remove(&(transfer.range, later)),
            (first, later) => transfer.hold = first.or(later),
        }
    }

    /// Makes the transfers that have begun start over, if `is_outdated` selects them.
    pub(super) fn restart_all(&mut self, is_outdated: impl Fn(Range, &Progress) -> bool) {
        for lane in 0..Lane::COUNT {
            let Some(key) = self.first_of(lane) else {
                continue;
            };
            let Transfer {
                range, progress, ..
            } = &self.by_key[&key];
            if progress
                .as_ref()
                .is_some_and(|one| is_outdated(*range, one))
            {
                self.restart(&key);
            }
        }
    }

    /// A key's value was sent completely. If it was replaced meanwhile, the key is queued again in `lane`.
    pub(super) fn finish(&mut self, key: &[u8], lane: Lane) {
        let transfer = self.by_key.get_mut(key).expect("it has a transfer");
        transfer.progress = None;
        let (range, term) = (transfer.range, transfer.term);
        let next = transfer.next_hold.map(|at| (at, self.holds[&(range, at)]));
        let transaction = transfer.transaction;
        self.remove(key);
        if let Some((offset, reached)) = next {
            self.want(key, (range, term), lane, Origin::Change);
            self.hold(key, offset, reached);
            if let Some(at) = transaction.filter(|&at| at >= offset) {
                self.note_transaction(key, at);
            }
        }
    }

    /// Gives up a key's transfer, if it has one.
    pub(super) fn remove(&mut self, key: &[u8]) {
        let Some((key, transfer)) = self.by_key.remove_entry(key) else {
            return;
        };
        take_from(&mut self.lanes[transfer.lane.index()], &key);
        self.forget(&key, &transfer);
    }

    /// Gives up the transfers of the ranges and terms that `is_over` selects.
    pub(super) fn remove_all(&mut self, is_over: impl Fn(Range, Term) -> bool) {
        let over = self
            .by_key
            .iter()
            .filter(|(_, one)| is_over(one.range, one.term));
        let over: Vec<_> = over.map(|(key, _)| Arc::clone(key)).collect();
        if over.is_empty() {
            return;
        }
        for key in over {
            let transfer = self.by_key.remove(&key).expect("it was found");
            self.forget(&key, &transfer);
        }
        for lane in &mut self.lanes {
            lane.retain(|key| self.by_key.contains_key(key));
        }
    }

    fn forget(&mut self, key: &[u8], transfer: &Transfer) {
        for offset in [transfer.hold, transfer.next_hold].into_iter().flatten() {
            self.holds.remove(&(transfer.range, offset));
        }
        if let Some(offset) = transfer.transaction {
            self.transactions.remove(&(transfer.range, offset));
        }
        if transfer.progress.is_some() {
            (self.aborted).push((transfer.lane, transfer.range, transfer.term));
        }
        self.heap_bytes -= heap_bytes(key);
        self.of_sync_count -= usize::from(transfer.is_of_sync);
        self.fetched_count -= usize::from(transfer.is_fetched);
    }
}

fn take_from(lane: &mut VecDeque<Arc<[u8]>>, key: &[u8]) -> Arc<[u8]> {
    let place = lane.iter().position(|other| **other == *key);
    place
        .and_then(|place| lane.remove(place))
        .expect("it is in its lane")
}

/// An estimate, with the nodes of the maps.
fn heap_bytes(key: &[u8]) -> usize {
    key.len() + 2 * size_of::<Transfer>()
}
