//! Determines how many cores serve clients: no more than the load needs.
//!
//! If other processes use the CPUs, too, each thread that is awake competes with them, and requests may wait
//! for a thread that does not get a CPU. So at first only a few cores serve, and others join when these are
//! full. Any core can execute commands on any shard, so only connections have to move.
//!
//! ```text
//! each core, at its ticks                              the first core, at its ticks
//!   reports how much CPU time it used                     reads all reports
//!   moves connections to cores with less load             decides how many cores serve
//! ```
//! A connection moves while it has no work in progress: its receive is cancelled, and the other core starts a
//! new one.

mod serving;
pub(crate) mod state;

use super::arrivals::Arrival;
use super::{Core, TICK_MS};
use crate::connection::Connection;
use crate::host::{Backend, ConnectionId};
use crate::process::CoreHandle;

/// Connections don't move between cores whose loads differ by less than this, in thousandths of the time.
const UNEVEN: u32 = 300;
/// The most connections that one core moves per tick.
const MOVES_PER_TICK: usize = 64;
/// After some were moved, the loads are not compared for this many ticks.
const REST_TICKS: u32 = 2;

impl<B: Backend> Core<'_, B> {
    /// To be called at a tick: reports the load of this core, and moves connections if the loads are uneven.
    pub(super) fn spread(&mut self) {
        let Some(spread) = &mut self.spread else {
            return;
        };
        self.handle.set_load(spread.take_load(&*self.process.host));
        let cores = &self.process.cores;
        if self.index == 0 {
            let serving = self.process.serving();
            let loads: Vec<u32> = cores[..serving].iter().map(CoreHandle::load).collect();
            let idle_ms = || self.process.host.idle_ms(&self.process.config.cpus);
            let wanted = (spread.serving).decide(&loads, cores.len(), TICK_MS, idle_ms);
            if wanted != serving {
                self.process.set_serving(wanted);
                self.spread_accepts();
            }
        }
        self.move_some();
    }

    /// Makes the kernel assign new connections to the cores that serve.
    pub(super) fn spread_accepts(&self) {
        if self.spread.is_some() && self.index == 0 {
            for listener in self.listeners.iter().filter(|one| !one.is_for_all_cores) {
                listener.socket.give_to_first(self.process.serving());
            }
        }
    }

    /// Marks some connections to be moved as soon as they have no work in progress.
    fn move_some(&mut self) {
        self.keep_the_rest();
        let Some((count, to)) = self.excess() else {
            return;
        };
        let Some(spread) = &mut self.spread else {
            return;
        };
        if to.is_some() && spread.ticks_to_rest > 0 {
            spread.ticks_to_rest -= 1;
            return;
        }
        spread.ticks_to_rest = REST_TICKS;
        let count = count.min(MOVES_PER_TICK);
        let (ids, next) = self.connections.some_ids(spread.next, count);
        spread.next = next;
        spread.moving.clone_from(&ids);
        let serving = self.process.serving();
        for (turn, id) in ids.into_iter().enumerate() {
            if let Some(connection) = self.connections.get_mut(id).filter(|one| one.may_move()) {
                connection.moves_to = Some(to.unwrap_or(turn % serving));
                self.settle(id);
            }
        }
    }

    /// Those that could not move within a tick stay on this core.
    fn keep_the_rest(&mut self) {
        let moving = self
            .spread
            .as_mut()
            .map(|spread| std::mem::take(&mut spread.moving));
        for id in moving.unwrap_or_default() {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.moves_to = None;
                self.settle(id);
            }
        }
    }

    /// How many connections should leave this core, and for which one; `None`: for all that serve, in turn.
    fn excess(&self) -> Option<(usize, Option<usize>)> {
        let count = self.connections.count();
        let serving = self.process.serving();
        if self.index >= serving {
            return Some((count, None));
        }
        let loads = self.process.cores[..serving].iter().map(CoreHandle::load);
        let (least, least_load) = loads.enumerate().min_by_key(|&(_, load)| load)?;
        let own_load = self.handle.load();
        let excess = own_load.saturating_sub(least_load);
        // This many would make both loads equal if all connections were equally busy.
        let moved = count * excess as usize / (2 * own_load.max(1) as usize);
        (excess >= UNEVEN).then_some((moved, Some(least)))
    }

    /// Moves a connection without work in progress to another core.
    pub(super) fn move_away(&mut self, id: ConnectionId, core: usize) {
        let connection = self.connections.remove(id);
        let mut connection = connection.expect("who settles it has found it");
        self.network.release(connection.fd(), id);
        connection.leave_core(&mut self.dispatcher);
        self.send_to(core, Arrival::Moved(connection));
    }

    /// Continues with a connection of another core.
    pub(super) fn take_over(&mut self, connection: Box<Connection>) {
        let id = self.connections.insert(|id| {
            let mut connection = connection;
            connection.join_core(id, &mut self.dispatcher);
            connection
        });
        if self.draining_ticks.is_some()
            && let Some(connection) = self.connections.get_mut(id)
        {
            let progress = connection.finish(&mut self.dispatcher, &mut self.pool);
            return self.follow(id, progress);
        }
        self.settle(id);
    }
}
