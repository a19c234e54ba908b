//! Ranges that transactions on several nodes have reserved between checking their watched keys and executing.
//!
//! Other writes to such a range wait. A reservation ends with its transaction, or after a while if that never comes.

use fulmar_engine::Time;

/// Well below the time for which writes wait.
const RESERVED_MS_MAX: u64 = 1_000;

/// Those of one shard: at most one for each range.
#[derive(Default)]
pub struct Reservations(Vec<Reservation>);

struct Reservation {
    range: u16,
    owner: u64,
    until: Time,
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
    pub fn add(&mut self, range: u16, owner: u64, now: Time) {
        if self.owner(range).is_none() {
            let until = Time(now.0 + RESERVED_MS_MAX);
            self.0.push(Reservation {
                range,
                owner,
                until,
            });
        }
    }

    /// Ends a reservation, if it is this owner's.
    pub fn remove(&mut self, range: u16, owner: u64) {
        self.0
            .retain(|one| (one.range, one.owner) != (range, owner));
    }

    pub(crate) fn tick(&mut self, now: Time) {
        self.0.retain(|one| one.until > now);
    }
}
