//! The control thread's permission to execute commands, which lapses if the process stalls.

use std::sync::atomic::{AtomicI64, AtomicU8, AtomicU64, Ordering::SeqCst};

use fulmar_cluster::Time;
use fulmar_cluster::coordinator::timing::PAUSE_MS;

/// Set beside a [`Serving`] from the detection of a stall until the control thread has heard of it.
const STALLED: u8 = 0x80;

/// Which commands this node may execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Serving {
    /// None: it is not a member, or not since its last start.
    Outside,
    /// All that the topology assigns to it.
    Everything,
    /// Only reads: there is no quorum, and it is configured to refuse writes.
    Reads,
    /// None for now: the machine was asleep, and the node does not know yet what has changed.
    Unconfirmed,
}

impl Serving {
    /// Whether a command on keys of this node may be executed.
    pub(crate) fn executes(self, is_write: bool) -> bool {
        match self {
            Self::Everything => true,
            Self::Reads => !is_write,
            Self::Outside | Self::Unconfirmed => false,
        }
    }
}

/// A [`Serving`] that the control thread sets and renews, and that any thread can suspend.
#[derive(Debug, Default)]
pub(crate) struct ServingLease {
    state: AtomicU8,
    renewed_at: AtomicU64,
    /// That of the copies that count as complete.
    pub(crate) keys_age: KeysAge,
    /// That of the others, which an absence has left behind.
    pub(crate) stale_keys_age: KeysAge,
}

/// When some keys were last current; 0 if that is unknown. A snapshot's may be older than the clock.
#[derive(Debug, Default)]
pub(crate) struct KeysAge(AtomicI64);

impl KeysAge {
    /// Notes that the keys are current. After a gap their node must also have caught up.
    pub(crate) fn renew(&self, now: Time, is_catching_up: bool) {
        if self.ms(now) == 0 || !is_catching_up {
            self.set(now, 0);
        }
    }

    pub(crate) fn set(&self, now: Time, age_ms: u64) {
        let at = now.0.cast_signed().saturating_sub_unsigned(age_ms);
        self.0.store(at, SeqCst);
    }

    /// For how long the keys may have missed writes, pauses of the process included.
    pub(crate) fn ms(&self, now: Time) -> u64 {
        let current_at = self.0.load(SeqCst);
        match u64::try_from(now.0.cast_signed().saturating_sub(current_at)) {
            Ok(ms) if current_at != 0 && ms > PAUSE_MS => ms,
            _ => 0,
        }
    }
}

impl ServingLease {
    #[inline]
    pub(crate) fn get(&self) -> Serving {
        match self.state.load(SeqCst) {
            0 => Serving::Outside,
            1 => Serving::Everything,
            2 => Serving::Reads,
            _ => Serving::Unconfirmed,
        }
    }

    /// Does not undo a suspension: the stall may have come after the control thread made up its mind.
    pub(crate) fn set(&self, serving: Serving) {
        self.state
            .update(SeqCst, SeqCst, |state| state & STALLED | serving as u8);
    }

    pub(crate) fn renew(&self, now: Time) {
        self.renewed_at.store(now.0, SeqCst);
    }

    pub(crate) fn unrenewed_ms(&self, now: Time) -> u64 {
        now.ms_since(Time(self.renewed_at.load(SeqCst)))
    }

    /// Stops all commands if the control thread has not run for so long that other nodes may have taken over.
    #[inline]
    pub(crate) fn detect_stall(&self, now: Time) {
        if self.unrenewed_ms(now) > PAUSE_MS && self.get().executes(false) {
            self.state.fetch_or(STALLED, SeqCst);
        }
    }

    pub(crate) fn has_stalled(&self) -> bool {
        self.state.load(SeqCst) & STALLED != 0
    }

    /// Whether a stall was detected since the last call. Commands stay stopped until the next [`set`](Self::set).
    pub(crate) fn take_stall(&self) -> bool {
        let has_stalled = self.has_stalled();
        if has_stalled {
            self.state.store(Serving::Unconfirmed as u8, SeqCst);
        }
        has_stalled
    }
}

#[cfg(test)]
mod tests {
    use super::{KeysAge, PAUSE_MS, Serving, ServingLease, Time};

    #[test]
    fn keys_age_until_their_node_has_caught_up() {
        let age = KeysAge::default();
        assert_eq!(age.ms(Time(5_000)), 0);

        age.renew(Time(5_000), false);
        assert_eq!(age.ms(Time(5_000 + PAUSE_MS)), 0);
        age.renew(Time(65_000), true);
        assert_eq!(age.ms(Time(66_000)), 61_000);

        age.renew(Time(66_000), false);
        // New copies of a node that was not away have nothing outdated.
        age.renew(Time(66_400), true);
        assert_eq!(age.ms(Time(66_800)), 0);
    }

    #[test]
    fn loaded_keys_may_be_older_than_the_clock() {
        let age = KeysAge::default();
        age.set(Time(1_000), 60_000);
        assert_eq!(age.ms(Time(2_000)), 61_000);
    }

    #[test]
    fn a_decision_from_before_a_stall_does_not_resume_commands() {
        let lease = ServingLease::default();
        lease.set(Serving::Everything);
        lease.detect_stall(Time(PAUSE_MS));
        assert_eq!(lease.get(), Serving::Everything);

        lease.detect_stall(Time(PAUSE_MS + 1));
        lease.set(Serving::Everything);
        assert_eq!(lease.get(), Serving::Unconfirmed);
        assert!(lease.take_stall());
        assert_eq!(lease.get(), Serving::Unconfirmed);

        lease.set(Serving::Everything);
        assert_eq!(
            (lease.get(), lease.take_stall()),
            (Serving::Everything, false)
        );
    }
}
