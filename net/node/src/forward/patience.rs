//! How long each client has already waited for the cluster, so that its waits don't add up.
//!
//! A command may wait for a quorum and then for another node, and the commands behind it have waited just as long. So
//! all of them share one budget. It refills while the client does not wait, and at once when it has no commands left.

use std::collections::BTreeMap;

use fulmar_cluster::{NodeId, Time};

use super::forwards::{DEFERRED_MS_MAX, FORWARD_MS_MAX};
use crate::host::ConnectionId;

/// The time that a command gets even if the budget is spent. It is plenty for a node that works.
pub(crate) const LAST_CHANCE_MS: u64 = 300;
/// A client that is parked again within this time has been waiting meanwhile.
const PARKED_GAP_MS_MAX: u64 = 30;
/// For this long after a node has used up a client's budget, that client does not ask it again.
const GIVEN_UP_MS: u64 = 100;

/// The clients of a core that have waited lately.
#[derive(Debug, Default)]
pub(super) struct Patience(BTreeMap<ConnectionId, Waited>);

#[derive(Debug)]
struct Waited {
    ms: u64,
    /// When it last waited.
    at: Time,
    given_up: Vec<NodeId>,
}

impl Waited {
    fn ms(&self, now: Time) -> u64 {
        self.ms.saturating_sub(now.ms_since(self.at))
    }
}

impl Patience {
    /// The time from which the deadline of a client's next command counts.
    #[inline]
    pub(super) fn start(&self, client: ConnectionId, now: Time) -> Time {
        let waited_ms = self.0.get(&client).map_or(0, |waited| waited.ms(now));
        Time(
            now.0
                .saturating_sub(waited_ms.min(FORWARD_MS_MAX - LAST_CHANCE_MS)),
        )
    }

    /// Whether a command for `node` should fail at once: one before it has just waited in vain, for the same node or
    /// while this one is silent.
    #[inline]
    pub(super) fn has_given_up(
        &self,
        client: ConnectionId,
        node: NodeId,
        is_heard: impl FnOnce() -> bool,
        now: Time,
    ) -> bool {
        let is_recent =
            |waited: &&Waited| !waited.given_up.is_empty() && now.ms_since(waited.at) < GIVEN_UP_MS;
        let waited = self.0.get(&client).filter(is_recent);
        waited.is_some_and(|waited| waited.given_up.contains(&node) || !is_heard())
    }

    pub(super) fn note_parked(&mut self, client: ConnectionId, now: Time) {
        let waited = self.entry(client, now);
        waited.ms = match now.ms_since(waited.at) {
            gap_ms @ ..=PARKED_GAP_MS_MAX => FORWARD_MS_MAX.min(waited.ms + gap_ms),
            _ => waited.ms(now),
        };
        waited.at = now;
    }

    /// A command has failed, perhaps at `node`, that would have waited until `deadline`.
    pub(super) fn note_failed(
        &mut self,
        client: ConnectionId,
        node: Option<NodeId>,
        deadline: Time,
        now: Time,
    ) {
        let spent_ms = FORWARD_MS_MAX.saturating_sub(deadline.ms_since(now));
        let waited = self.entry(client, now);
        (waited.ms, waited.at) = (waited.ms(now).max(spent_ms), now);
        let is_new = |node: &NodeId| spent_ms >= DEFERRED_MS_MAX && !waited.given_up.contains(node);
        waited.given_up.extend(node.filter(is_new));
    }

    #[inline]
    pub(super) fn refill(&mut self, client: ConnectionId) {
        if !self.0.is_empty() {
            self.0.remove(&client);
        }
    }

    /// Forgets the clients whose budget is full again.
    pub(super) fn tick(&mut self, now: Time) {
        self.0.retain(|_, waited| waited.ms(now) > 0);
    }

    fn entry(&mut self, client: ConnectionId, now: Time) -> &mut Waited {
        let new = || Waited {
            ms: 0,
            at: now,
            given_up: Vec::new(),
        };
        self.0.entry(client).or_insert_with(new)
    }
}

#[cfg(test)]
mod tests {
    use super::{ConnectionId, FORWARD_MS_MAX, LAST_CHANCE_MS, NodeId, Patience, Time};

    const CLIENT: ConnectionId = ConnectionId::new(1, 0);

    #[test]
    fn time_that_was_parked_counts_and_short_waits_do_not_add_up() {
        let mut patience = Patience::default();
        (10_000..=11_000)
            .step_by(5)
            .for_each(|ms| patience.note_parked(CLIENT, Time(ms)));
        assert_eq!(patience.start(CLIENT, Time(11_000)), Time(10_000));
        for ms in (11_100..20_000).step_by(100) {
            (ms..=ms + 10)
                .step_by(5)
                .for_each(|ms| patience.note_parked(CLIENT, Time(ms)));
        }
        assert_eq!(patience.start(CLIENT, Time(20_000)), Time(20_000));
    }

    #[test]
    fn after_a_full_wait_only_other_nodes_that_are_heard_get_a_last_chance() {
        let (mut patience, now) = (Patience::default(), Time(10_000));
        patience.note_failed(CLIENT, Some(NodeId(1)), now, now);
        let gives_up = |patience: &Patience, node, is_heard| {
            patience.has_given_up(CLIENT, NodeId(node), || is_heard, now)
        };
        assert!(
            gives_up(&patience, 1, true)
                && gives_up(&patience, 2, false)
                && !gives_up(&patience, 2, true)
        );
        assert_eq!(
            patience.start(CLIENT, now).plus_ms(FORWARD_MS_MAX),
            now.plus_ms(LAST_CHANCE_MS)
        );
        patience.refill(CLIENT);
        assert!(!gives_up(&patience, 1, true) && patience.start(CLIENT, now) == now);
    }
}
