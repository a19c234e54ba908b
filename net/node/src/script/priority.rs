//! The order of the commands that wait for long scripts. Without it, scripts that follow or overlap each other could keep
//! a command from ever getting its shards.
//!
//! Such a command draws a ticket, and shows it at its shards with each attempt. A script that is likely to be long does not
//! start on a shard that has seen an older ticket than its own. The oldest yields to none, so there is no deadlock.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use fulmar_cluster::ShardIndex;
use fulmar_engine::Time;

use crate::host::ConnectionId;

const NO_TICKET: u64 = u64::MAX;
/// A ticket ends after so many sweeps without an attempt: its command was refused or forwarded.
/// Sweeps are counted instead of time, so that tickets outlast a stall of their core.
const SWEEPS_MAX: u8 = 7;
const SWEEP_MS: u64 = 10;

/// Who wants shards on a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contender {
    Connection(ConnectionId),
    /// A command of another node, with the ticket of its arrival. So each client behind a link has a place of its own.
    Deferred(u64),
    RoamingScript,
    Snapshot,
}

/// What the cores share.
#[derive(Default)]
pub(super) struct Tickets {
    next: AtomicU64,
    oldest_by_shard: Box<[AtomicU64]>,
}

impl Tickets {
    pub(super) fn new(shards_count: u16) -> Self {
        Self {
            next: AtomicU64::new(0),
            oldest_by_shard: (0..shards_count).map(|_| NO_TICKET.into()).collect(),
        }
    }

    fn draw(&self) -> u64 {
        self.next.fetch_add(1, Relaxed)
    }

    fn withdraw(&self, ticket: u64) {
        for oldest in &self.oldest_by_shard {
            _ = oldest.compare_exchange(ticket, NO_TICKET, Relaxed, Relaxed);
        }
    }
}

/// The waiting commands of one core.
pub(crate) struct Priority<'n> {
    tickets: &'n Tickets,
    waiting: RefCell<BTreeMap<Contender, Waiting>>,
    swept_at: Cell<Time>,
}

struct Waiting {
    ticket: u64,
    sweeps: u8,
}

impl<'n> Priority<'n> {
    pub(super) fn new(tickets: &'n Tickets) -> Self {
        Self {
            tickets,
            waiting: RefCell::default(),
            swept_at: Cell::new(Time(0)),
        }
    }

    #[inline]
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }

    pub(crate) fn is_waiting(&self, contender: Contender) -> bool {
        self.waiting.borrow().contains_key(&contender)
    }

    fn ticket_of(&self, contender: Contender) -> Option<u64> {
        match contender {
            Contender::Deferred(ticket) => Some(ticket),
            _ => self.waiting.borrow().get(&contender).map(|one| one.ticket),
        }
    }

    /// Separates the present command of a connection from those that follow it.
    pub(crate) fn defer(&self, connection: Contender) -> Contender {
        let mut waiting = self.waiting.borrow_mut();
        let own = waiting.remove(&connection);
        let deferred = Contender::Deferred(
            own.as_ref()
                .map_or_else(|| self.tickets.draw(), |own| own.ticket),
        );
        waiting.extend(own.map(|own| (deferred, own)));
        deferred
    }

    /// Whether another has waited longer for one of `shards`.
    pub(crate) fn is_behind(
        &self,
        contender: Contender,
        mut shards: impl Iterator<Item = ShardIndex>,
    ) -> bool {
        let own = self.ticket_of(contender).unwrap_or(NO_TICKET);
        shards.any(|shard| self.tickets.oldest_by_shard[shard.index()].load(Relaxed) < own)
    }

    /// To be called after each attempt in vain.
    pub(crate) fn wait(&self, contender: Contender, shards: impl Iterator<Item = ShardIndex>) {
        let ticket = self
            .ticket_of(contender)
            .unwrap_or_else(|| self.tickets.draw());
        self.waiting
            .borrow_mut()
            .insert(contender, Waiting { ticket, sweeps: 0 });
        for shard in shards {
            let oldest = &self.tickets.oldest_by_shard[shard.index()];
            if ticket < oldest.load(Relaxed) {
                oldest.fetch_min(ticket, Relaxed);
            }
        }
    }

    /// Ends the ticket of `contender`, if it has one.
    #[inline]
    pub(crate) fn leave(&self, contender: Contender) {
        if self.has_waiting()
            && let Some(own) = self.waiting.borrow_mut().remove(&contender)
        {
            self.tickets.withdraw(own.ticket);
        }
    }

    #[inline]
    pub(crate) fn end_turn(&self, now: Time) {
        if self.has_waiting() && now.0 >= self.swept_at.get().0 + SWEEP_MS {
            self.swept_at.set(now);
            self.sweep(SWEEPS_MAX);
        }
    }

    fn sweep(&self, sweeps_max: u8) {
        self.waiting.borrow_mut().retain(|_, one| {
            one.sweeps += 1;
            if one.sweeps >= sweeps_max {
                self.tickets.withdraw(one.ticket);
            }
            one.sweeps < sweeps_max
        });
    }
}

impl Drop for Priority<'_> {
    fn drop(&mut self) {
        self.sweep(0);
    }
}

#[cfg(test)]
mod tests {
    use super::{ConnectionId, Contender, Priority, SWEEPS_MAX, ShardIndex, Tickets, Time};

    const FIRST: Contender = Contender::Connection(ConnectionId::new(1, 0));
    const SECOND: Contender = Contender::Connection(ConnectionId::new(2, 0));

    fn shards(indices: &[u16]) -> impl Iterator<Item = ShardIndex> {
        indices.iter().copied().map(ShardIndex)
    }

    #[test]
    fn those_that_share_a_shard_go_in_the_order_of_their_tickets() {
        let tickets = Tickets::new(3);
        let [core, other] = [(); 2].map(|()| Priority::new(&tickets));
        core.wait(FIRST, shards(&[0, 1]));
        other.wait(SECOND, shards(&[1]));
        assert!(!core.is_behind(FIRST, shards(&[0, 1])));
        assert!(other.is_behind(SECOND, shards(&[1])));
        assert!(!other.is_behind(FIRST, shards(&[2])));
        core.leave(FIRST);
        core.wait(FIRST, shards(&[0, 1]));
        other.wait(SECOND, shards(&[1]));
        assert!(core.is_behind(FIRST, shards(&[0, 1])));
        assert!(!other.is_behind(SECOND, shards(&[1])));
        drop(other);
        assert!(!core.is_behind(FIRST, shards(&[0, 1])));
    }

    #[test]
    fn deferred_commands_keep_the_places_of_their_arrival() {
        let tickets = Tickets::new(1);
        let core = Priority::new(&tickets);
        core.wait(FIRST, shards(&[0]));
        for deferred in [core.defer(FIRST), core.defer(FIRST)] {
            core.wait(SECOND, shards(&[0]));
            assert!(!core.is_behind(deferred, shards(&[0])));
            core.leave(deferred);
        }
        assert!(!core.is_behind(SECOND, shards(&[0])));
    }

    #[test]
    fn a_ticket_outlasts_a_stall_but_not_its_command() {
        let tickets = Tickets::new(1);
        let core = Priority::new(&tickets);
        core.wait(FIRST, shards(&[0]));
        for second in 1..=u64::from(SWEEPS_MAX) {
            assert!(core.is_behind(SECOND, shards(&[0])));
            core.end_turn(Time(second * 1_000));
        }
        assert!(!core.is_behind(SECOND, shards(&[0])) && !core.has_waiting());
    }
}
