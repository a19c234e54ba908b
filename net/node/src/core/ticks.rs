//! Work that a core does ten times a second.

use super::{Core, TICK_MS};
use crate::cluster::serving::Serving;
use crate::host::{Backend, Operation};
use crate::locks::lock;
use crate::report::collect::totals;
use crate::report::shares;
use crate::request::jobs::news::repeat_listening;

/// A tick comes at most this much earlier than usual.
const TICK_SHIFT_MS_MAX: u64 = 10;
/// The most connections that one tick checks for being idle.
const IDLE_CHECKS_PER_TICK: usize = 1_024;
/// The time in which a client must authenticate itself.
const UNPROVEN_MS_MAX: u64 = 10_000;

impl<B: Backend> Core<'_, B> {
    pub(super) fn handle_tick(&mut self) {
        let now_ms = self.dispatcher.now().time.0;
        self.network.timer(Operation::Tick, self.next_tick(now_ms));
        if self.control.is_some() {
            return self.tick_control();
        }
        self.expiry_pacer.check(now_ms);
        self.dispatcher.tick();
        self.tick_memory();
        self.look_for_closed_clients();
        self.tick_waits();
        self.tick_flash();
        if self.index == 0 {
            let version = || super::snapshots::version::data_version(&self.dispatcher);
            self.process.snapshots.tick(
                &self.process.budget,
                &self.process.host,
                self.dispatcher.now().time,
                self.process.current_unix_ms(self.dispatcher.now()),
                version,
            );
            self.process.snapshots.retry_mark(&*self.process.host);
            let unix_ms = self.dispatcher.now().unix_ms;
            lock(&self.process.history).tick(unix_ms, || totals(self.process, unix_ms));
            lock(&self.process.share_trends)
                .tick(self.dispatcher.now().time, || shares::counted(self.process));
            let cluster = self.process.cluster.as_ref();
            let is_informed = cluster.is_none_or(|one| one.serving() == Serving::Everything);
            self.process.tracking.catch_up(is_informed);
            self.close_broadcasts_at_standby();
            let (epoch, now) = (
                self.dispatcher.epoch(),
                self.dispatcher.now().cluster_time(),
            );
            if cluster.is_some() && self.process.key_events.tick(epoch, now) {
                repeat_listening(&mut self.dispatcher);
            }
            if let Some(tls) = &self.process.tls {
                tls.check_files(&*self.process.host, self.dispatcher.now().time);
            }
        }
        self.tick_nodes();
        self.serve_slow_readers();
        if self.process.is_stopping() {
            self.drain();
        } else {
            self.arm_listeners();
            self.renew_users();
            self.close_idle();
            self.refuse_silent_operator();
            self.move_connections();
        }
    }

    /// Ticks move to the times of the heartbeats, so that the control thread wakes once for both.
    fn next_tick(&self, now_ms: u64) -> u64 {
        let heartbeat = self.control.as_ref().map(|one| one.next_heartbeat().0);
        let offset_ms = heartbeat.map_or(0, |ms| ms.saturating_sub(now_ms) % TICK_MS);
        now_ms + TICK_MS - ((TICK_MS - offset_ms) % TICK_MS).min(TICK_SHIFT_MS_MAX)
    }

    /// Disconnects idle clients whose users were deleted. Active clients are checked when they are served.
    fn renew_users(&mut self) {
        let generation = self.process.access.generation();
        if std::mem::replace(&mut self.users_generation, generation) == generation {
            return;
        }
        for id in self.connections.ids() {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.renew_user(&self.dispatcher);
                self.settle(id);
            }
        }
    }

    /// A node without a copy sees no changes, so its clients would keep what they have cached for ever.
    fn close_broadcasts_at_standby(&self) {
        let (process, view) = (self.process, self.dispatcher.view());
        if process.tracking.has_broadcasts()
            && view.is_some_and(|view| view.topology().is_standby(view.own()))
        {
            let ids = process.tracking.broadcast_clients();
            // A cluster client caches only this node's keys here.
            if process
                .clients
                .kill(&|one| !one.is_cluster_client && ids.contains(&one.id))
                > 0
            {
                process.access.renew();
            }
        }
    }

    /// Disconnects clients that exceed the idle timeout, or that don't authenticate themselves. Each tick
    /// checks some of them.
    fn close_idle(&mut self) {
        let is_open = self.process.access.users().default_user().is_open();
        let timeout_ms = match self.process.clients.timeout_seconds() {
            0 if is_open && self.process.tls.is_none() => return,
            0 => u64::MAX,
            seconds => u64::from(seconds) * 1_000,
        };
        let now = self.dispatcher.now().time;
        let (ids, next) = self
            .connections
            .some_ids(self.idle_check_at, IDLE_CHECKS_PER_TICK);
        self.idle_check_at = next;
        for id in ids {
            let connection = self.connections.get_mut(id);
            if let Some(connection) = connection
                && !connection.listed.as_held
                && (connection.is_handshake_late(&self.dispatcher)
                    || connection.is_unproven_for(UNPROVEN_MS_MAX, now)
                    || connection.is_idle_for(timeout_ms, now))
            {
                connection.abort();
                self.settle(id);
            }
        }
    }

    /// A client whose commands wait for a pause may have closed its connection behind input that is not being read.
    fn look_for_closed_clients(&mut self) {
        if self.process.clients.paused(self.dispatcher.now()).is_some()
            || (self.dispatcher.nodes()).is_some_and(|nodes| nodes.has_kept())
        {
            for id in self.connections.ids() {
                if let Some(connection) = self.connections.get_mut(id) {
                    connection.look_for_close();
                }
            }
        }
    }

    /// Continues with clients that send commands before they read replies.
    fn serve_slow_readers(&mut self) {
        for id in std::mem::take(&mut self.slow_readers) {
            let Some(connection) = self.connections.get_mut(id) else {
                continue;
            };
            connection.listed.as_slow_reader = false;
            connection.check_slow_reader(&mut self.dispatcher, &mut self.pool);
            let progress = connection.serve(&mut self.dispatcher, &mut self.pool);
            self.follow(id, progress);
        }
    }

    /// Reclaims expired items, up to the limit for this turn.
    pub(super) fn reclaim_expired(&mut self) {
        let now_ms = self.dispatcher.now().time.0;
        let budget = self.expiry_pacer.budget(now_ms);
        if budget > 0 {
            let next = self.dispatcher.reclaim_expired(budget);
            self.expiry_pacer.reclaimed(budget, next.map(|time| time.0));
            if let Some(at_ms) = self.expiry_pacer.timer_wanted(now_ms) {
                self.network.timer(Operation::Expire, at_ms);
            }
        }
    }
}
