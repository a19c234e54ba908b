//! Starts a script.

use fulmar_protocol::command::{Eval, ScriptSource};
use fulmar_script::Script;
use fulmar_shard::{Now, Outcome, SHORT_REPLY_BYTES, ValueSink};

use super::caller::{Caller, SLICE_US_MAX, SLICE_US_MIN, TimeSlice};
use super::memory::ScriptMemory;
use super::suspended::Suspended;
use crate::dispatch::held_shards::HeldShards;
use crate::script::CoreScripts;
use crate::script::watchdog::KillSwitch;

/// How the first time slice of a script ended.
pub(crate) enum Started<'n> {
    /// The reply is written.
    Ended(Outcome),
    Suspended(Box<Suspended<'n>>),
}

impl CoreScripts<'_> {
    /// Whether a script took long in its last run.
    #[inline]
    pub(crate) fn was_long(&self, eval: &Eval<'_>) -> bool {
        !self.long.is_empty()
            && self
                .identify(eval)
                .is_some_and(|one| self.long.has(one.digest))
    }

    /// Runs the first time slice of a script, on the shards that it needs.
    pub(crate) fn start<'n>(
        &self,
        eval: &Eval<'_>,
        shards: &mut HeldShards<'_, 'n>,
        now: Now,
        reply: &mut dyn ValueSink,
    ) -> Started<'n> {
        let (digest, mut interpreter) = match self.prepare(eval) {
            Ok(compiled) => compiled,
            Err(error) => {
                reply.error(&error);
                return Started::Ended(Outcome::Failed);
            }
        };
        let script = Script {
            digest,
            is_function: eval.source == ScriptSource::Function,
            keys: eval.keys,
            args: eval.args,
            may_write: eval.may_write,
        };
        // The first slice is for scripts that end within it. One that has just taken long would only delay others.
        let was_long = self.long.has(digest);
        let slice_us = if was_long { SLICE_US_MIN } else { SLICE_US_MAX };
        let switch = KillSwitch::default();
        let mut memory = ScriptMemory::new(&script, shards);
        if !reply.can_deliver(SHORT_REPLY_BYTES + 1, 0) {
            memory.undo.begin_early();
        }
        let mut caller = Caller {
            memory: &mut memory,
            shards,
            now,
            switch: &switch,
            slice: TimeSlice::new(slice_us),
            long_call: None,
        };
        if let Some(outcome) = interpreter.run(&script, &mut caller, reply) {
            self.interpreters.give_back(interpreter);
            if was_long {
                self.long.record_run(digest, false);
            }
            self.large.record_run(digest, memory.is_large());
            return Started::Ended(outcome);
        }
        let since_us = caller.slice.since_us.unwrap_or_default();
        let long_call = caller.long_call;

        Started::Suspended(Box::new(Suspended {
            interpreter,
            memory,
            digest,
            run_us: slice_us,
            long_call,
            since_us,
            switch: self.shared.watchdog.register(
                switch,
                script.is_function.then(|| (eval.script.into(), since_us)),
            ),
            now,
            database: shards.database,
            allows_stale: shards.allows_stale,
            permit: shards.permit.take(),
        }))
    }
}
