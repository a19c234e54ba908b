//! How much longer than usual a member of a large cluster waits for others.
//!
//! Removals, repeated messages and competing proposals all make work, which on an overloaded machine makes more
//! members late. So a member waits longer after either sign of overload: its own heartbeats are late, or a
//! removed member comes back alive.

use std::collections::{BTreeMap, BTreeSet};

use super::timing::{
    EXTRA_TIMEOUT_HALF_LIFE_MS, EXTRA_TIMEOUT_MS_MAX, EXTRA_TIMEOUT_STEP_MS, LATE_MS,
    LATENESS_FACTOR,
};
use crate::{Incarnation, NodeId, Time, Topology};

#[derive(Debug, Default)]
pub(super) struct ExtraTimeout {
    /// Members that were removed lately, and when.
    removed: BTreeMap<(NodeId, Incarnation), Time>,
    /// The extra time after the last mistake, and when that happened.
    ms: u64,
    mistaken: Time,
    /// When the extra time for this node's own lateness has run down.
    recovered_at: Time,
}

impl ExtraTimeout {
    /// By how many ms silence must now exceed the usual time.
    pub(super) fn ms(&self, now: Time) -> u64 {
        self.mistakes_ms(now).max(self.lateness_ms(now))
    }

    /// The extra time for this node's own lateness, which also stretches the times of a decision.
    pub(super) fn lateness_ms(&self, now: Time) -> u64 {
        self.recovered_at.ms_since(now)
    }

    /// Heartbeats that were `due` are sent `now`.
    pub(super) fn handle_heartbeats(&mut self, due: Time, now: Time) {
        let ms = now.ms_since(due).saturating_sub(LATE_MS) * LATENESS_FACTOR;
        self.recovered_at = now.plus_ms((self.lateness_ms(now) + ms).min(EXTRA_TIMEOUT_MS_MAX));
    }

    fn mistakes_ms(&self, now: Time) -> u64 {
        let halvings = now.ms_since(self.mistaken) / EXTRA_TIMEOUT_HALF_LIFE_MS;
        self.ms >> halvings.min(63)
    }

    pub(super) fn handle_topology(&mut self, before: &Topology, topology: &Topology, now: Time) {
        self.removed
            .retain(|_, at| now.ms_since(*at) <= EXTRA_TIMEOUT_HALF_LIFE_MS);
        let lives = |topology: &Topology| -> BTreeSet<_> {
            let members = topology.members().iter();
            members.map(|one| (one.id, one.incarnation)).collect()
        };
        let (old, new) = (lives(before), lives(topology));
        let came = new.difference(&old);
        let returned = came
            .filter(|life| self.removed.remove(life).is_some())
            .count();
        if returned > 0 {
            let more = EXTRA_TIMEOUT_STEP_MS.saturating_mul(returned as u64);
            self.ms = (self.mistakes_ms(now) + more).min(EXTRA_TIMEOUT_MS_MAX);
            self.mistaken = now;
        }
        self.removed
            .extend(old.difference(&new).map(|&life| (life, now)));
    }
}

#[cfg(test)]
mod tests {
    use super::{
        EXTRA_TIMEOUT_HALF_LIFE_MS, EXTRA_TIMEOUT_MS_MAX, EXTRA_TIMEOUT_STEP_MS, ExtraTimeout,
    };
    use crate::Time;
    use crate::decision::samples::topology;

    #[test]
    fn a_node_that_is_late_waits_longer_until_it_has_recovered() {
        let mut extra_timeout = ExtraTimeout::default();
        extra_timeout.handle_heartbeats(Time(990), Time(1_000));
        assert_eq!(extra_timeout.ms(Time(1_000)), 0, "on time");
        extra_timeout.handle_heartbeats(Time(1_100), Time(1_160));
        assert_eq!(extra_timeout.ms(Time(1_160)), 800);
        assert_eq!(extra_timeout.ms(Time(1_960)), 0);
        extra_timeout.handle_heartbeats(Time(2_000), Time(60_000));
        assert_eq!(extra_timeout.ms(Time(60_000)), EXTRA_TIMEOUT_MS_MAX);
    }

    #[test]
    fn who_comes_back_alive_makes_the_others_wait_longer_for_a_while() {
        let (all, fewer) = (topology(1, &[1, 2, 3]), topology(2, &[1, 2]));
        let mut extra_timeout = ExtraTimeout::default();
        extra_timeout.handle_topology(&all, &fewer, Time(1_000));
        assert_eq!(extra_timeout.ms(Time(1_000)), 0, "it may be dead");
        extra_timeout.handle_topology(&fewer, &all, Time(2_000));
        assert_eq!(extra_timeout.ms(Time(2_000)), EXTRA_TIMEOUT_STEP_MS);
        assert_eq!(
            extra_timeout.ms(Time(2_000 + EXTRA_TIMEOUT_HALF_LIFE_MS)),
            EXTRA_TIMEOUT_STEP_MS / 2
        );
        for _ in 0..20 {
            extra_timeout.handle_topology(&all, &fewer, Time(3_000));
            extra_timeout.handle_topology(&fewer, &all, Time(3_000));
        }
        assert_eq!(extra_timeout.ms(Time(3_000)), EXTRA_TIMEOUT_MS_MAX);
        assert_eq!(
            extra_timeout.ms(Time(3_000 + 13 * EXTRA_TIMEOUT_HALF_LIFE_MS)),
            0
        );
    }

    #[test]
    fn who_comes_back_much_later_was_away() {
        let (all, fewer) = (topology(1, &[1, 2, 3]), topology(2, &[1, 2]));
        let mut extra_timeout = ExtraTimeout::default();
        extra_timeout.handle_topology(&all, &fewer, Time(1_000));
        let later = Time(1_001 + EXTRA_TIMEOUT_HALF_LIFE_MS);
        extra_timeout.handle_topology(&fewer, &all, later);
        assert_eq!(extra_timeout.ms(later), 0);
    }
}
