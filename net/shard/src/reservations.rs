//! Ranges that transactions on several nodes have reserved between checking their watched keys and executing.
//!
//! Other writes to such a range wait. A reservation ends with its transaction, or after a while if that never comes.

/// Two seconds: enough for a failover at another of its nodes, and less than writes wait. A node that stalls has no ticks.
const RESERVED_TICKS: u8 = 20;

/// Those of one shard: at most one for each range.
#[derive(Default)]
pub struct Reservations(Vec<Reservation>);

struct Reservation {
    range: u16,
    owner: u64,
    ticks_left: u8,
}

impl Reservations {
    /// Whether no range is reserved.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Who has reserved a range.
    #[inline]
    pub fn owner(&self, range: u16) -> Option<u64> {
        self.0
            .iter()
            .find(|one| one.range == range)
            .map(|one| one.owner)
    }

    /// Reserves a range, unless somebody has.
    pub fn add(&mut self, range: u16, owner: u64) {
        if self.owner(range).is_none() {
            self.0.push(Reservation {
                range,
                owner,
                ticks_left: RESERVED_TICKS,
            });
        }
    }

    /// Ends a reservation, if it is this owner's.
    pub fn remove(&mut self, range: u16, owner: u64) {
        self.0
            .retain(|one| (one.range, one.owner) != (range, owner));
    }

    pub(crate) fn tick(&mut self) {
        self.0.iter_mut().for_each(|one| one.ticks_left -= 1);
        self.0.retain(|one| one.ticks_left > 0);
    }
}
