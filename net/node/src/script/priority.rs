//! The order of the commands that wait for long scripts. Without it, scripts that follow or overlap each other could keep
//! a command from ever getting its shards.
//!
//! Such a command draws a rank, and shows it at its shards with each attempt. A script that is likely to be long does not
//! start on a shard that has seen a lower rank than its own. The lowest yields to none, so there is no deadlock.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use fulmar_cluster::ShardIndex;
use fulmar_engine::Time;

use crate::host::ConnectionId;

const NO_RANK: u64 = u64::MAX;
/// A rank ends after so many sweeps without an attempt: its command was refused or forwarded.
/// Sweeps are counted instead of time, so that ranks outlast a stall of their core.
const SWEEPS_MAX: u8 = 7;
const SWEEP_MS: u64 = 10;

/// Who wants shards on a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contender {
    Connection(ConnectionId),
    /// A command of another node, with the rank of its arrival. So each client behind a link has a place of its own.
    Deferred(u64),
    RoamingScript,
    Snapshot,
}

/// What the cores share.
#[derive(Default)]
pub(super) struct Ranks {
    next: AtomicU64,
    oldest_by_shard: Box<[AtomicU64]>,
}

impl Ranks {
    pub(super) fn new(shards_count: u16) -> Self {
        Self {
            next: AtomicU64::new(0),
            oldest_by_shard: (0..shards_count).map(|_| NO_RANK.into()).collect(),
        }
    }

    fn draw(&self) -> u64 {
        self.next.fetch_add(1, Relaxed)
    }

    fn withdraw(&self, rank: u64) {
        for oldest in &self.oldest_by_shard {
            _ = oldest.compare_exchange(rank, NO_RANK, Relaxed, Relaxed);
        }
    }
}

/// The waiting commands of one core.
pub(crate) struct Priority<'n> {
    ranks: &'n Ranks,
    waiting: RefCell<BTreeMap<Contender, Waiting>>,
    swept_at: Cell<Time>,
}

struct Waiting {
    rank: u64,
    sweeps: u8,
}

impl<'n> Priority<'n> {
    pub(super) fn new(ranks: &'n Ranks) -> Self {
        Self {
            ranks,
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

    fn rank_of(&self, contender: Contender) -> Option<u64> {
        match contender {
            Contender::Deferred(rank) => Some(rank),
            _ => self.waiting.borrow().get(&contender).map(|one| one.rank),
        }
    }

    /// Separates the present command of a connection from those that follow it.
    pub(crate) fn defer(&self, connection: Contender) -> Contender {
        let mut waiting = self.waiting.borrow_mut();
        let own = waiting.remove(&connection);
        let deferred = Contender::Deferred(
            own.as_ref()
                .map_or_else(|| self.ranks.draw(), |own| own.rank),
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
        let own = self.rank_of(contender).unwrap_or(NO_RANK);
        shards.any(|shard| self.ranks.oldest_by_shard[shard.index()].load(Relaxed) < own)
    }

    /// To be called after each attempt in vain.
    pub(crate) fn wait(&self, contender: Contender, shards: impl Iterator<Item = ShardIndex>) {
        let rank = self.rank_of(contender).unwrap_or_else(|| self.ranks.draw());
        self.waiting
            .borrow_mut()
            .insert(contender, Waiting { rank, sweeps: 0 });
        for shard in shards {
            let oldest = &self.ranks.oldest_by_shard[shard.index()];
            if rank < oldest.load(Relaxed) {
                oldest.fetch_min(rank, Relaxed);
            }
        }
    }

    /// Ends the rank of `contender`, if it has one.
    #[inline]
    pub(crate) fn leave(&self, contender: Contender) {
        if self.has_waiting()
            && let Some(own) = self.waiting.borrow_mut().remove(&contender)
        {
            self.ranks.withdraw(own.rank);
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
                self.ranks.withdraw(one.rank);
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
    use super::{ConnectionId, Contender, Priority, Ranks, SWEEPS_MAX, ShardIndex, Time};

    const FIRST: Contender = Contender::Connection(ConnectionId::new(1, 0));
    const SECOND: Contender = Contender::Connection(ConnectionId::new(2, 0));

    fn shards(indices: &[u16]) -> impl Iterator<Item = ShardIndex> {
        indices.iter().copied().map(ShardIndex)
    }

    #[test]
    fn those_that_share_a_shard_go_in_the_order_of_their_ranks() {
        let ranks = Ranks::new(3);
        let [core, other] = [(); 2].map(|()| Priority::new(&ranks));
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
        let ranks = Ranks::new(1);
        let core = Priority::new(&ranks);
        core.wait(FIRST, shards(&[0]));
        for deferred in [core.defer(FIRST), core.defer(FIRST)] {
            core.wait(SECOND, shards(&[0]));
            assert!(!core.is_behind(deferred, shards(&[0])));
            core.leave(deferred);
        }
        assert!(!core.is_behind(SECOND, shards(&[0])));
    }

    #[test]
    fn a_rank_outlasts_a_stall_but_not_its_command() {
        let ranks = Ranks::new(1);
        let core = Priority::new(&ranks);
        core.wait(FIRST, shards(&[0]));
        for second in 1..=u64::from(SWEEPS_MAX) {
            assert!(core.is_behind(SECOND, shards(&[0])));
            core.end_turn(Time(second * 1_000));
        }
        assert!(!core.is_behind(SECOND, shards(&[0])) && !core.has_waiting());
    }
}
