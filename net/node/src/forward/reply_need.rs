//! The memory for the long reply of a forwarded pop, which is reserved before anything is removed.
//!
//! ```text
//! this node                                 the owner
//!   offers 256 KiB, LPOP jobs 5      -->      -NOROOM 5000080     nothing was removed
//!   reserves 5000080 bytes, or waits
//!   offers these, LPOP jobs 5        -->      the elements
//! ```
//! A later command of the same client would overtake the second attempt. So a pop gets an offer only if its client waits for it.

use std::sync::Arc;

use fulmar_cluster::Time;
use fulmar_commands::table::{CommandSpec, Group};
use fulmar_protocol::command::number::parse_i64;
use fulmar_protocol::node::BLOCKED;
use fulmar_shard::{Budget, Charge, Denial, Held};

/// How often a blocked pop that waits for memory looks whether its elements are still there.
const LOOK_MS: u64 = 100;

/// What the owner has said that a reply needs.
#[derive(Debug, Default)]
pub(crate) struct ReplyNeed {
    bytes: usize,
    /// The reply was too long even for a reservation, so it may grow again.
    has_grown: bool,
    /// When it was first denied memory since the owner's last answer.
    denied_at: Option<Time>,
    /// When the command first asked for memory.
    since: Option<Time>,
    /// The memory for the part of the reply that has yet to arrive.
    charge: Option<Charge>,
}

impl ReplyNeed {
    /// Whether a command is a pop that has done nothing at all if its reply has no room.
    #[inline]
    pub(crate) fn applies_to(spec: &CommandSpec, args: &[&[u8]]) -> bool {
        matches!(
            spec.group,
            Group::List | Group::Set | Group::SortedSet | Group::Hash
        ) && spec.may_take_data(args)
    }

    /// The bytes that an owner asks for, if that is its answer. A waiter that keeps its turn gets a status instead of the error.
    pub(crate) fn bytes_in(reply: &[u8]) -> Option<usize> {
        let text = match reply.split_first()? {
            (b'-', text) => text,
            (b'+', text) => text.strip_prefix(BLOCKED.as_bytes())?.trim_ascii_start(),
            _ => return None,
        };
        let number = text.strip_prefix(b"NOROOM ")?.trim_ascii_end();
        parse_i64(number)?.try_into().ok()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes the owner's answer. The time that the command has waited so far still counts.
    pub(crate) fn set(&mut self, bytes: usize) {
        self.has_grown = (1..bytes).contains(&self.bytes);
        (self.bytes, self.charge, self.denied_at) = (bytes, None, None);
    }

    pub(crate) fn is_reserved(&self) -> bool {
        self.charge.is_some()
    }

    /// # Errors
    /// There is no room now.
    pub(crate) fn reserve(
        &mut self,
        budget: &Arc<Budget>,
        held: &mut dyn Held,
        now: Time,
    ) -> Result<(), Denial> {
        let waited_ms = now.ms_since(*self.since.get_or_insert(now));
        let mut admit = |bytes| budget.admit_reply(bytes, waited_ms, held);
        // Otherwise a pop of all elements would never catch up with a fast writer.
        let charge = match self.has_grown {
            true => admit(self.bytes.saturating_mul(2)).or_else(|_| admit(self.bytes))?,
            false => admit(self.bytes)?,
        };
        (self.bytes, self.charge) = (charge.bytes(), Some(charge));
        Ok(())
    }

    /// Notes that it gets no memory now; true if the owner's answer is too old to go on waiting, or to fail.
    pub(crate) fn note_denied(&mut self, denial: Denial, now: Time) -> bool {
        let waited_ms = now.ms_since(*self.denied_at.get_or_insert(now));
        match denial {
            Denial::Wait => waited_ms >= LOOK_MS,
            Denial::Refuse => waited_ms > 0,
        }
    }

    /// Moves the reservation, if there is one, to a job's next attempt.
    pub(crate) fn hand_over(&mut self) -> Option<Box<Self>> {
        Some(Box::new(Self {
            charge: Some(self.charge.take()?),
            ..*self
        }))
    }

    /// These bytes are counted as a buffer from now on.
    pub(super) fn note_arrived(&mut self, bytes: usize) {
        if let Some(charge) = &mut self.charge {
            charge.set(charge.bytes().saturating_sub(bytes));
        }
    }
}

/// Whether a client sends commands ahead, one by one. An offer would then delay each of its pipelines by a round trip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pipelining {
    No,
    /// One of its commands has had to wait for the reply to an earlier one.
    Yes,
    /// Its last forwarded command came alone, but so does the first of each pipeline.
    Maybe,
}

impl Pipelining {
    /// Notes a forwarded command, which `is_alone` if no other is pending or received. True if none is expected before its reply.
    #[inline]
    pub(crate) fn will_wait(&mut self, is_alone: bool) -> bool {
        *self = match (*self, is_alone) {
            (Self::No, _) | (Self::Maybe, true) => Self::No,
            (Self::Yes, true) => Self::Maybe,
            (_, false) => Self::Yes,
        };
        is_alone && *self == Self::No
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::Time;
    use fulmar_engine::Eviction;
    use fulmar_protocol::CommandError;
    use fulmar_shard::Budget;

    use super::{BLOCKED, ReplyNeed};

    #[test]
    fn a_reply_that_grows_gets_room_to_spare_however_late() {
        let budget = Budget::new(64 << 20, 1, Eviction::Never);
        let mut need = ReplyNeed::default();
        for (ms, asked, reserved) in [(0, 1 << 20, 1 << 20), (5_000, 2 << 20, 4 << 20)] {
            need.set(asked);
            assert_eq!(need.reserve(&budget, &mut (), Time(ms)), Ok(()));
            assert_eq!([need.bytes(), budget.buffers_bytes()], [reserved; 2]);
        }
    }

    #[test]
    fn both_answers_of_an_owner_are_understood_and_no_others() {
        let text = CommandError::ReplyNeeds(5_000_080);
        for reply in [format!("-{text}\r\n"), format!("+{BLOCKED} {text}\r\n")] {
            assert_eq!(ReplyNeed::bytes_in(reply.as_bytes()), Some(5_000_080));
        }
        for reply in ["", "+BLOCKED 1\r\n", "-OOM 1\r\n", "$8\r\nNOROOM 1\r\n"] {
            assert_eq!(ReplyNeed::bytes_in(reply.as_bytes()), None);
        }
    }
}
