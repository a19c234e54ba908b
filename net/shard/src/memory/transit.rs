//! A connection's long commands and replies on their way, and its turn to go on while these take much memory.

use std::sync::{Arc, MutexGuard, PoisonError};

use fulmar_engine::Time;

use super::policy::TURN_MS;
use super::{Account, Budget, Charge};

/// The right to go on, which one connection of the node has at a time.
#[derive(Debug, Default)]
pub(super) struct Turn {
    number: u64,
    /// `None` if the turn is over.
    used_at: Option<Time>,
}

/// One connection's memory in transit.
#[derive(Default)]
pub struct Transit {
    charge: Option<Charge>,
    turn: Option<u64>,
    pub(super) waits_since: Option<Time>,
}

impl Transit {
    pub(super) fn bytes(&self) -> usize {
        self.charge.as_ref().map_or(0, Charge::in_transit)
    }

    /// Updates the memory. With none, the connection's turn ends.
    #[cold]
    pub fn set(&mut self, bytes: usize, budget: &Arc<Budget>) {
        if bytes > 0 {
            return self
                .charge
                .get_or_insert_with(|| Charge::new(Account::Connections, budget))
                .set_in_transit(bytes);
        }
        self.charge = None;
        let mut turn = budget.turn();
        if self.turn.take() == Some(turn.number) {
            turn.used_at = None;
        }
    }

    /// Whether the connection has the turn, or gets it now.
    pub(super) fn take_turn(&mut self, budget: &Budget, now: Time) -> bool {
        let mut turn = budget.turn();
        if self.turn != Some(turn.number) {
            if turn.used_at.is_some_and(|at| now.0 < at.0 + TURN_MS) {
                return false;
            }
            turn.number += 1;
        }
        (self.turn, turn.used_at) = (Some(turn.number), Some(now));
        true
    }

    /// Whether the connection waits for memory.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.waits_since.is_some()
    }

    /// The command that waited has its memory, or its reply.
    #[inline]
    pub fn end_wait(&mut self) {
        self.waits_since = None;
    }

    /// Whether the connection has neither memory in transit nor a turn.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.charge.is_none() && self.turn.is_none()
    }
}

impl Budget {
    fn turn(&self) -> MutexGuard<'_, Turn> {
        self.turn.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
