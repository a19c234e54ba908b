//! The waiters of a core's connections, by the time at which they must be looked at without being woken.

use std::collections::BTreeSet;
use std::sync::Arc;

use fulmar_cluster::{Epoch, Time};
use fulmar_shard::Waiter;

use super::Dispatcher;
use crate::host::ConnectionId;
use crate::process::serving::Serving;
use crate::push::pushes::Notice;

/// What decides where a command is executed.
pub(crate) type ClusterState = Option<(Epoch, Serving)>;

/// A time, and the connection and the ticket of a waiter.
pub(crate) type Alarm = (Time, ConnectionId, u64);

#[derive(Default)]
pub(crate) struct Blocked {
    alarms: BTreeSet<Alarm>,
    /// The earliest timer that has not fired yet.
    timer_at: Option<Time>,
    wants_timer: bool,
    cluster: ClusterState,
}

impl Blocked {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.alarms.is_empty()
    }

    /// Whoever sets an alarm also clears it, whether it has gone off or not.
    pub(crate) fn set(&mut self, alarm: Alarm) {
        self.alarms.insert(alarm);
        self.wants_timer = true;
    }

    pub(crate) fn clear(&mut self, alarm: &Alarm) {
        self.alarms.remove(alarm);
    }

    /// The waiters whose time has come; all of them if `cluster` is new, since their keys may be elsewhere.
    pub(crate) fn take_due(
        &mut self,
        now: Time,
        cluster: ClusterState,
    ) -> Vec<(ConnectionId, u64)> {
        let has_changed = std::mem::replace(&mut self.cluster, cluster) != cluster;
        self.wants_timer |= self.timer_at.take_if(|at| *at <= now).is_some();
        let due = self
            .alarms
            .iter()
            .take_while(|alarm| has_changed || alarm.0 <= now);
        let due = due.map(|&(_, id, ticket)| (id, ticket)).collect();
        while self.alarms.first().is_some_and(|alarm| alarm.0 <= now) {
            self.alarms.pop_first();
        }
        due
    }

    #[inline]
    pub(crate) fn timer_wanted(&mut self) -> Option<Time> {
        if !self.wants_timer {
            return None;
        }
        self.wants_timer = false;
        let at = self.alarms.first()?.0;
        let is_earlier = at < self.timer_at.unwrap_or(Time(u64::MAX));
        is_earlier.then(|| *self.timer_at.insert(at))
    }
}

impl Dispatcher<'_> {
    pub(crate) fn cluster_state(&self) -> ClusterState {
        (self.nodes()).map(|nodes| (nodes.epoch(), nodes.shared().serving()))
    }

    /// A number that is higher than all that this node has given out.
    pub(crate) fn next_ticket(&self) -> u64 {
        self.process.clients.next_ticket()
    }

    /// A waiter for a connection of this core, which is told `ticket` when it is woken.
    pub(crate) fn new_waiter(&self, id: ConnectionId, ticket: u64) -> Arc<Waiter> {
        let (pushes, core) = (Arc::clone(&self.process.pushes), self.core());
        Waiter::new(self.next_ticket(), move || {
            pushes.lists.push(core, Notice::Woken(id, ticket));
        })
    }
}
