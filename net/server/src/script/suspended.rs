//! A script that has outlasted its first time slice.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_engine::Database;
use fulmar_shard::{Now, Outcome, ValueSink};

use super::caller::{Caller, TimeSlice};
use super::interpreters::Pooled;
use super::watchdog::{KILLED, KillSwitch};
use crate::held_shards::HeldShards;
use crate::latency_monitor::clock_us;
use crate::token::Hold;

/// The time limit while the server is stopping or a failover is waiting.
const URGENT_US_MAX: u64 = 1_000_000;

/// A script between two time slices. Its shards must stay held until it has ended.
pub(crate) struct Suspended {
    pub(super) interpreter: Pooled,
    pub(super) switch: Arc<KillSwitch>,
    pub(super) since_us: u64,
    /// The time for deadlines, which stands still during a script.
    pub(super) now: Now,
    /// The database that it has selected.
    pub(super) database: Database,
}

impl Suspended {
    pub(crate) fn elapsed_us(&self) -> u64 {
        clock_us().saturating_sub(self.since_us)
    }

    /// Runs it for about `slice_us`. `None`: it is suspended again, and there is no reply yet. `keys` are
    /// those that its client tracks.
    pub(crate) fn resume(
        &mut self,
        slice_us: u64,
        keys: &[&[u8]],
        shards: &mut HeldShards<'_, '_>,
        reply: &mut dyn ValueSink,
    ) -> Option<Outcome> {
        let watchdog = &shards.publisher.process.scripts.watchdog;
        let elapsed_us = self.elapsed_us();
        if self.switch.is_killed() {
            self.interpreter.abort(KILLED);
        } else if watchdog.is_late(elapsed_us) {
            let error = "ERR Script ended, since it ran for longer than script-time-limit allows.";
            self.interpreter.abort(error);
        } else if shards.publisher.process.is_stopping() && elapsed_us > URGENT_US_MAX {
            self.interpreter
                .abort("ERR Script ended, since the server is stopping.");
        } else if watchdog.is_failover_waiting.load(Ordering::Relaxed) && elapsed_us > URGENT_US_MAX
        {
            self.interpreter
                .abort("ERR Script ended, since it delayed a failover.");
        }
        shards.database = self.database;
        let mut caller = Caller {
            shards,
            keys,
            now: self.now,
            switch: &self.switch,
            slice: TimeSlice::new(slice_us),
        };
        let outcome = self.interpreter.resume(&mut caller, reply);
        self.database = shards.database;
        shards.tokens.set_hold(match outcome {
            Some(_) => Hold::Brief,
            None if watchdog.is_busy(elapsed_us) => Hold::Blocked,
            None => Hold::Long,
        });
        outcome
    }

    /// To be called when it has ended.
    pub(crate) fn finish(self) {
        self.interpreter.give_back();
    }
}
