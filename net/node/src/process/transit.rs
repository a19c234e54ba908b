//! Long commands and replies on their way, and which client may go on while they take much memory.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use fulmar_engine::Time;
use fulmar_shard::Charge;

use crate::locks::lock;

/// A client loses its turn when it has not used it for this long.
pub(crate) const TURN_MS: u64 = 200;

/// What the cores know of each other's long transfers.
pub(crate) struct Transit {
    /// The number of the last turn, and when it was used last, unless it is over.
    pub(crate) turn: Mutex<(u64, Option<Time>)>,
    /// When a client was last seen that has waited too long.
    pub(crate) starving_at: AtomicU64,
    /// For each core, the memory of the client that it would disconnect first.
    pub(crate) largest: Box<[AtomicUsize]>,
}

impl Transit {
    pub(crate) fn new(cores_count: usize) -> Self {
        Self {
            turn: Mutex::default(),
            starving_at: AtomicU64::new(0),
            largest: (0..cores_count).map(|_| AtomicUsize::new(0)).collect(),
        }
    }

    /// Whether it is or becomes the turn of this client.
    pub(crate) fn take_turn(&self, holding: &mut Holding, now: Time) -> bool {
        let (number, used_at) = &mut *lock(&self.turn);
        if holding.turn != Some(*number) {
            if used_at.is_some_and(|at| now.0 < at.0 + TURN_MS) {
                return false;
            }
            *number += 1;
        }
        (holding.turn, *used_at) = (Some(*number), Some(now));
        true
    }
}

/// One connection's memory in transit.
#[derive(Default)]
pub(crate) struct Holding {
    pub(crate) charge: Option<Charge>,
    pub(crate) turn: Option<u64>,
    pub(crate) waits_since: Option<Time>,
}

impl Holding {
    /// A connection may hold this much without asking.
    pub(crate) const FREE_BYTES: usize = 64 * 1_024;

    pub(crate) fn bytes(&self) -> usize {
        self.charge.as_ref().map_or(0, Charge::in_transit)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.waits_since.is_some()
    }

    pub(crate) fn end_wait(&mut self) {
        self.waits_since = None;
    }

    /// Whether [`Memory::hold`] has nothing to end.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.charge.is_none() && self.turn.is_none()
    }
}
