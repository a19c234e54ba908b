//! Ranges that transactions on several nodes have reserved between checking their watched keys and executing.
//!
//! Other writes to such a range wait. A reservation ends with its transaction, or after a while if that never comes.

use std::collections::BTreeMap;

use fulmar_engine::Key;

/// Two seconds: enough for a failover at another of its nodes, and less than writes wait. A node that stalls has no ticks.
const RESERVED_TICKS: u8 = 20;
/// Four seconds: longer than a stalled node goes on with a transaction.
const UNFINISHED_TICKS: u8 = 40;

/// Those of one shard.
#[derive(Default)]
pub struct Reservations {
    /// At most one for each range.
    ranges: Vec<Reservation>,
    /// By their hashes: the watched keys that a transaction has written, while other nodes have yet to execute their parts.
    written: BTreeMap<u64, UnfinishedWrite>,
}

struct UnfinishedWrite {
    owner: u64,
    ticks_left: u8,
}

struct Reservation {
    range: u16,
    owner: u64,
    ticks_left: u8,
}

impl Reservations {
    /// Whether no range is reserved.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Who has reserved a range.
    #[inline]
    pub fn owner(&self, range: u16) -> Option<u64> {
        self.ranges
            .iter()
            .find(|one| one.range == range)
            .map(|one| one.owner)
    }

    /// Reserves a range, unless somebody has.
    pub fn add(&mut self, range: u16, owner: u64) {
        if self.owner(range).is_none() {
            self.ranges.push(Reservation {
                range,
                owner,
                ticks_left: RESERVED_TICKS,
            });
        }
    }

    /// Ends a reservation, if it is this owner's.
    pub fn remove(&mut self, range: u16, owner: u64) {
        self.ranges
            .retain(|one| (one.range, one.owner) != (range, owner));
    }

    /// Lets the write of a key count as unfinished for a while. No command waits for it.
    pub fn begin_write(&mut self, key: &Key<'_>, owner: u64) {
        let ticks_left = UNFINISHED_TICKS;
        self.written
            .insert(key.hash(), UnfinishedWrite { owner, ticks_left });
    }

    /// Ends such a write, if it is this owner's.
    pub fn end_write(&mut self, key: &Key<'_>, owner: u64) {
        if self
            .written
            .get(&key.hash())
            .is_some_and(|one| one.owner == owner)
        {
            self.written.remove(&key.hash());
        }
    }

    /// Whether a watch that begins now must fail, since its client could read older values at other nodes.
    pub fn is_being_written(&self, key: &Key<'_>) -> bool {
        self.written.contains_key(&key.hash())
    }

    pub(crate) fn tick(&mut self) {
        self.written.retain(|_, one| {
            one.ticks_left -= 1;
            one.ticks_left > 0
        });
        self.ranges.iter_mut().for_each(|one| one.ticks_left -= 1);
        self.ranges.retain(|one| one.ticks_left > 0);
    }
}
