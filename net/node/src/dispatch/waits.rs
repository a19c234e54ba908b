//! A core's wait table: the connections that must be served again without new input, and the one timer for them.
//!
//! A wait lasts for one wake-up, so a connection that still can't go on adds itself again. Replies of other cores and
//! nodes need no entry, since they name their connection.

use std::collections::BTreeSet;
use std::sync::Arc;

use fulmar_cluster::{Epoch, Time};
use fulmar_shard::Waiter;

use super::Dispatcher;
use crate::client::pushes::Notice;
use crate::cluster::serving::Serving;
use crate::host::ConnectionId;
use crate::process::Process;

/// The timer is not set further ahead, since it can't be cancelled. A tick looks at the table before then.
const TIMER_MS_MAX: u64 = 200;

/// What wakes all connections of one list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    /// Other clients may have freed memory.
    Memory,
    /// The topology, a link or the lag of a replica has changed.
    Cluster,
    /// A replica has acknowledged writes.
    Acks,
    /// A blocked client has come for its element.
    Keys,
    /// A read from flash that somebody else has asked for may have ended, a write may have got its room or its leases back,
    /// or a small file may be saved.
    Disk,
    /// A batch has come back from another core.
    Batch,
    Tick,
    /// The core itself has forwarded commands to send again, a full sync to continue, or a cut to begin.
    Links,
    /// The core itself continues a snapshot.
    Snapshot,
    /// The core itself looks for strings to compress.
    Compression,
}

impl Wake {
    pub(crate) const ALL: [Self; 10] = [
        Self::Batch,
        Self::Disk,
        Self::Keys,
        Self::Memory,
        Self::Cluster,
        Self::Acks,
        Self::Tick,
        Self::Links,
        Self::Snapshot,
        Self::Compression,
    ];

    /// After this time a list is woken anyway, since not every cause is signalled.
    fn retry_ms(self) -> u64 {
        match self {
            Self::Snapshot => 1,
            Self::Memory | Self::Compression | Self::Disk => 2,
            Self::Cluster | Self::Links | Self::Keys => 5,
            Self::Batch => TIMER_MS_MAX,
            // Each tick wakes these.
            Self::Acks | Self::Tick => 2 * TIMER_MS_MAX,
        }
    }
}

/// What decides where a command is executed.
pub(crate) type ClusterState = Option<(Epoch, Serving)>;
/// When a blocked command times out, its connection, and its ticket if it is another node's.
pub(crate) type Alarm = (Time, ConnectionId, u64);

#[derive(Default)]
pub(crate) struct Waits {
    lists: [List; Wake::ALL.len()],
    alarms: BTreeSet<Alarm>,
    /// The state at the last look at the alarms.
    cluster: ClusterState,
    /// The earliest timer that has not fired yet.
    timer_at: Option<Time>,
    /// The timer may have to be set.
    has_changed: bool,
}

#[derive(Default)]
struct List {
    in_order: Vec<ConnectionId>,
    members: BTreeSet<ConnectionId>,
    due: Option<Time>,
}

impl Waits {
    /// With [`ConnectionId::NOBODY`], only the core gets a turn.
    pub(crate) fn add(&mut self, wake: Wake, id: ConnectionId, now: Time) {
        let list = &mut self.lists[wake as usize];
        if list.members.insert(id) {
            list.in_order.push(id);
        }
        self.wake_by(wake, now.plus_ms(wake.retry_ms()));
    }

    /// Wakes a list at this time at the latest.
    pub(crate) fn wake_by(&mut self, wake: Wake, at: Time) {
        let due = &mut self.lists[wake as usize].due;
        if due.is_none_or(|due| at < due) {
            (*due, self.has_changed) = (Some(at), true);
        }
    }

    /// When a list is woken at the latest; `None` if nothing waits in it.
    #[inline]
    pub(crate) fn due(&self, wake: Wake) -> Option<Time> {
        self.lists[wake as usize].due
    }

    /// Empties a list, and returns its connections in the order of their arrival.
    pub(crate) fn take(&mut self, wake: Wake) -> Vec<ConnectionId> {
        std::mem::take(&mut self.lists[wake as usize]).in_order
    }

    #[inline]
    pub(crate) fn has_alarms(&self) -> bool {
        !self.alarms.is_empty()
    }

    /// Whoever sets a distant alarm also clears it, whether it has gone off or not.
    pub(crate) fn set_alarm(&mut self, alarm: Alarm) {
        self.alarms.insert(alarm);
        self.has_changed = true;
    }

    pub(crate) fn clear_alarm(&mut self, alarm: &Alarm) {
        self.alarms.remove(alarm);
    }

    /// The alarms whose time has come; all of them if `cluster` is new, since their keys may be elsewhere.
    pub(crate) fn take_alarms(&mut self, now: Time, cluster: ClusterState) -> Vec<Alarm> {
        let is_new = std::mem::replace(&mut self.cluster, cluster) != cluster;
        let due = self
            .alarms
            .iter()
            .copied()
            .take_while(|alarm| is_new || alarm.0 <= now)
            .collect();
        while self.alarms.first().is_some_and(|alarm| alarm.0 <= now) {
            self.alarms.pop_first();
        }
        self.has_changed = true;
        due
    }

    pub(crate) fn timer_fired(&mut self) {
        (self.timer_at, self.has_changed) = (None, true);
    }

    /// The time to which the timer must be set at the end of a turn.
    #[inline]
    pub(crate) fn timer_wanted(&mut self, now: Time) -> Option<Time> {
        if !self.has_changed {
            return None;
        }
        self.has_changed = false;
        let lists = self.lists.iter().filter_map(|list| list.due);
        let at = lists
            .chain(self.alarms.first().map(|alarm| alarm.0))
            .min()?;
        let is_earlier = at < self.timer_at.unwrap_or_else(|| now.plus_ms(TIMER_MS_MAX));
        is_earlier.then(|| *self.timer_at.insert(at))
    }
}

impl Dispatcher<'_> {
    /// Has a connection served again when its list is woken.
    pub(crate) fn wait(&mut self, wake: Wake, id: ConnectionId) {
        self.waits.add(wake, id, self.now().cluster_time());
    }

    /// Waits for the cluster, which uses up the patience of the connection's client.
    pub(crate) fn park(&mut self, id: ConnectionId) {
        if let Some(nodes) = self.nodes_mut() {
            nodes.note_parked(id);
        }
        self.wait(Wake::Cluster, id);
    }

    /// Waits for the next acknowledgement of a replica, at the latest until `deadline`.
    pub(crate) fn wait_for_acks(&mut self, id: ConnectionId, deadline: Time) {
        self.process.outgoing_cuts.hurry(self.now().cluster_time());
        self.wait(Wake::Acks, id);
        self.waits.wake_by(Wake::Acks, deadline);
    }

    pub(crate) fn cluster_state(&self) -> ClusterState {
        (self.nodes()).map(|nodes| (nodes.epoch(), nodes.shared().serving()))
    }

    /// A number that is higher than all that this node has given out.
    pub(crate) fn next_ticket(&self) -> u64 {
        self.process.clients.next_ticket()
    }

    /// A waiter for a connection of this core, which is told `ticket` when it is woken.
    pub(crate) fn new_waiter(&self, id: ConnectionId, ticket: u64) -> Arc<Waiter> {
        waiter_of(self.process, self.core(), id, ticket)
    }
}

pub(super) fn waiter_of(
    process: &Process,
    core: usize,
    id: ConnectionId,
    ticket: u64,
) -> Arc<Waiter> {
    let pushes = Arc::clone(&process.pushes);
    Waiter::new(process.clients.next_ticket(), move || {
        pushes.lists.push(core, Notice::Woken(id, ticket));
    })
}

#[cfg(test)]
mod tests {
    use super::{ConnectionId, Time, Waits, Wake};

    const IDS: [ConnectionId; 2] = [ConnectionId::new(9, 0), ConnectionId::new(1, 0)];

    #[test]
    fn a_list_is_woken_once_and_in_order() {
        let mut waits = Waits::default();
        for (ms, id) in (10..).zip([IDS, IDS].concat()) {
            waits.add(Wake::Cluster, id, Time(ms));
        }
        assert_eq!(waits.due(Wake::Cluster), Some(Time(15)));
        assert_eq!(waits.take(Wake::Cluster), IDS);
        assert_eq!(waits.due(Wake::Cluster), None);
    }

    #[test]
    fn the_timer_follows_the_earliest_wait_that_is_near() {
        let mut waits = Waits::default();
        waits.set_alarm((Time(1_000), IDS[0], 0));
        assert_eq!(waits.timer_wanted(Time(0)), None);
        assert_eq!(waits.take_alarms(Time(900), None), []);
        assert_eq!(waits.timer_wanted(Time(900)), Some(Time(1_000)));
        waits.add(Wake::Memory, IDS[1], Time(910));
        assert_eq!(waits.timer_wanted(Time(910)), Some(Time(912)));
        waits.timer_fired();
        waits.take(Wake::Memory);
        assert_eq!(waits.timer_wanted(Time(912)), Some(Time(1_000)));
    }
}
