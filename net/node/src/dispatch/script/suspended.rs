//! A script that has outlasted its first time slice.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_engine::Database;
use fulmar_script::Digest;
use fulmar_shard::{Now, Outcome, ValueSink};

use super::caller::{Caller, SLICE_US_MAX, TimeSlice};
use super::long_call::LongCall;
use super::memory::ScriptMemory;
use crate::dispatch::fiber::Fiber;
use crate::dispatch::held_shards::HeldShards;
use crate::process::Process;
use crate::script::interpreters::Pooled;
use crate::script::watchdog::{KILLED, KillSwitch};
use crate::script::{CoreScripts, Permit};
use crate::shards::latches::Hold;

/// The time limit while the server is stopping or a failover is waiting.
const URGENT_US_MAX: u64 = 1_000_000;

/// A script between two time slices. Its shards must stay held until it has ended.
pub(crate) struct Suspended<'n> {
    pub(super) interpreter: Pooled,
    pub(super) digest: Digest,
    pub(super) memory: ScriptMemory,
    pub(super) switch: Arc<KillSwitch>,
    /// Its time limits count from then.
    pub(crate) since_us: u64,
    /// The sum of its time slices.
    pub(super) run_us: u64,
    /// The time for deadlines, which stands still during a script.
    pub(crate) now: Now,
    /// The database that it has selected.
    pub(super) database: Database,
    pub(super) allows_stale: bool,
    pub(crate) permit: Option<Permit>,
    pub(super) long_call: Option<LongCall<'n>>,
}

impl<'n> Suspended<'n> {
    pub(crate) fn elapsed_us(&self, process: &Process) -> u64 {
        process.host.clock_us().saturating_sub(self.since_us)
    }

    /// The long command that it waits for.
    pub(crate) fn called(&self) -> Option<&Fiber<'n>> {
        match self.long_call.as_ref()? {
            LongCall::Running(fiber, _) => Some(fiber),
            LongCall::Replied(_) => None,
        }
    }

    /// The error with which it must end now, if any.
    pub(crate) fn ending(&self, process: &Process) -> Option<&'static str> {
        let (watchdog, elapsed_us) = (&process.scripts.watchdog, self.elapsed_us(process));
        if self.switch.is_killed() {
            Some(KILLED)
        } else if watchdog.is_late(elapsed_us) {
            Some("ERR Script ended, since it ran for longer than script-time-limit allows.")
        } else if elapsed_us <= URGENT_US_MAX {
            None
        } else if process.is_stopping() && !process.snapshots.will_save() {
            // A snapshot would keep what it has half done.
            Some("ERR Script ended, since the server is stopping.")
        } else if watchdog.is_failover_waiting.load(Ordering::Relaxed) {
            Some("ERR Script ended, since it delayed a failover.")
        } else {
            None
        }
    }

    /// Runs it for about `slice_us`. `None`: it is suspended again, and there is no reply yet.
    pub(crate) fn resume(
        &mut self,
        slice_us: u64,
        shards: &mut HeldShards<'_, 'n>,
        reply: &mut dyn ValueSink,
    ) -> Option<Outcome> {
        let process = shards.publisher.process;
        // A command that has begun is finished, whatever becomes of its script.
        if self
            .long_call
            .as_mut()
            .is_some_and(|call| !call.resume(slice_us, shards, &mut self.memory))
        {
            self.run_us += slice_us;
            shards.tokens.set_hold(Hold::Long);
            return None;
        }
        if let Some(error) = self.ending(process) {
            self.interpreter.abort(error);
        }
        (shards.database, shards.allows_stale) = (self.database, self.allows_stale);
        shards.permit = self.permit.take();

        let mut caller = Caller {
            memory: &mut self.memory,
            shards,

            now: self.now,
            switch: &self.switch,
            slice: TimeSlice::new(slice_us),
            long_call: self.long_call.take(),
        };
        let outcome = self.interpreter.resume(&mut caller, reply);
        self.long_call = caller.long_call;
        (self.database, self.permit) = (shards.database, shards.permit.take());
        self.run_us += slice_us;
        shards.tokens.set_hold(match outcome {
            Some(_) => Hold::Brief,
            None if process.scripts.watchdog.is_busy(self.elapsed_us(process)) => Hold::Blocked,
            None => Hold::Long,
        });
        outcome
    }

    /// To be called when it has ended.
    pub(crate) fn finish(self, scripts: &CoreScripts<'_>) {
        scripts
            .large
            .record_run(self.digest, self.memory.is_large());
        scripts
            .long
            .record_run(self.digest, self.run_us > SLICE_US_MAX);
        scripts.interpreters.give_back(self.interpreter);
    }
}
