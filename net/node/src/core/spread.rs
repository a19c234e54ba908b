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

mod serving;
pub(crate) mod state;

use super::moves::MOVES_PER_TICK;
use super::{Core, TICK_MS};
use crate::host::Backend;
use crate::process::core_handle::CoreHandle;

/// Connections don't move between cores whose loads differ by less than this, in thousandths of the time.
const UNEVEN: u32 = 300;
/// After some were moved, the loads are not compared for this many ticks.
const REST_TICKS: u32 = 2;

impl<B: Backend> Core<'_, B> {
    /// To be called at a tick: reports the load of this core, and moves connections if the loads are uneven.
    pub(super) fn spread(&mut self) {
        let Some(spread) = &mut self.spread else {
            return;
        };
        self.handle
            .set_load(spread.meter.take_load(&*self.process.host));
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
        let serving = self.process.serving();
        for (turn, id) in ids.into_iter().enumerate() {
            self.begin_move(id, to.unwrap_or(turn % serving));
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
}
