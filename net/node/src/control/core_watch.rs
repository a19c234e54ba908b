//! Tells a busy core from a hung one.
//!
//! Heartbeats don't depend on the cores. So a node with a busy core announces that, and the others wait for its replies.
//! A node with a core that has not finished a turn within `--hang-timeout` falls silent, and is replaced.

use fulmar_cluster::coordinator::timing::PAUSE_MS;
use fulmar_cluster::datagram::DatagramKind;
use fulmar_cluster::{NodeId, Time};
use fulmar_shard::Bug;

use super::Control;

/// A core is busy if its turn has lasted this long. An idle one turns at each tick.
const LONG_TURN_MS: u64 = 200;
/// The least time between two announcements.
const ANNOUNCE_MS: u64 = 250;

/// What the control thread has seen of the cores.
#[derive(Default)]
pub(super) struct CoreWatch {
    checked_at: Time,
    /// Since when this thread has run without a break. A stall of the whole process is no core's fault.
    running_since: Time,
    /// The cores' counts at the last check. Times would not do, since a core's clock stands still during a turn.
    backlogs: u64,
    hold_backs: u64,
    /// The last checks at which commands were waiting for a core, and for a core, for replicas or for the network.
    backlog_at: Option<Time>,
    waiting_at: Option<Time>,
    /// The last announcement said that this node has too much work.
    was_overloaded: bool,
    announced_at: Time,
    pub(super) has_hung_core: bool,
}

impl Control<'_> {
    /// To be called once a tick.
    pub(crate) fn watch_cores(&mut self, now: Time) {
        let (watch, cores) = (&mut self.core_watch, &self.process.cores);
        let last_check = std::mem::replace(&mut watch.checked_at, now);
        let is_late =
            now.ms_since(last_check) >= LONG_TURN_MS || self.coordinator.has_quiet_member(now);
        self.process
            .control
            .counters
            .has_late_heartbeats
            .set(is_late.into());
        if now.ms_since(last_check) > PAUSE_MS && !watch.has_hung_core {
            watch.running_since = now;
        }
        let starts = cores.iter().map(|core| Time(core.counters.turn_at.get()));
        let (start, core) = starts.zip(0..).min().expect("a node has a core");
        let turn_ms = now.ms_since(start.max(watch.running_since));
        let backlogs = self.process.total(|counters| &counters.backlogs);
        let has_backlog = std::mem::replace(&mut watch.backlogs, backlogs) != backlogs;
        let hold_backs = self.process.total(|counters| &counters.hold_backs);
        let holds_back = std::mem::replace(&mut watch.hold_backs, hold_backs) != hold_backs;
        let recurs = |last: &mut Option<Time>| {
            last.replace(now)
                .is_some_and(|at| now.ms_since(at) < 2 * LONG_TURN_MS)
        };
        let is_overloaded = has_backlog && recurs(&mut watch.backlog_at) || turn_ms >= LONG_TURN_MS;
        let keeps_waiting = (has_backlog || holds_back) && recurs(&mut watch.waiting_at);
        let hangs = turn_ms > self.shared.config.hang_ms()
            || turn_ms >= LONG_TURN_MS && Bug::BusyNodeFallsSilent.is_on();
        match (std::mem::replace(&mut watch.has_hung_core, hangs), hangs) {
            (false, true) => self.fall_silent(core, turn_ms),
            (true, false) => tracing::warn!("no core is stuck any longer"),
            _ => {}
        }
        if !hangs && (is_overloaded || keeps_waiting) {
            self.announce_busy(is_overloaded, now);
        }
        self.shared.overloaded.expire(now);
        self.shared.busy.expire(now);
    }

    fn fall_silent(&self, core: usize, turn_ms: u64) {
        tracing::error!(
            core,
            "a core has been stuck for {} s, so this node gives up its ranges; if a command may take that long, \
             raise --hang-timeout",
            turn_ms / 1_000
        );
        self.stop_serving();
    }

    fn announce_busy(&mut self, is_overloaded: bool, now: Time) {
        let own = self.shared.own;
        self.shared.busy.insert(own, now);
        let watch = &mut self.core_watch;
        let is_news = is_overloaded && !watch.was_overloaded;
        if !is_news && now.ms_since(watch.announced_at) < ANNOUNCE_MS {
            return;
        }
        (watch.announced_at, watch.was_overloaded) = (now, is_overloaded);
        let payload = [&own.0.to_le_bytes()[..], &[is_overloaded.into()]].concat();
        self.send_to_members(DatagramKind::Busy, &payload);
    }

    /// Handles another node's announcement.
    pub(super) fn handle_busy(&self, payload: &[u8], now: Time) {
        let node = payload
            .first_chunk()
            .map(|id| NodeId(u64::from_le_bytes(*id)));
        if let Some((node, topology)) = node.zip(self.newest.as_ref())
            && topology.member(node).is_some()
            && !Bug::GivesUpOnBusyNode.is_on()
        {
            if payload.get(size_of::<NodeId>()) != Some(&0) {
                self.shared.overloaded.insert(node, now);
            }
            self.shared.busy.insert(node, now);
        }
    }
}
