//! Counts a core's commands and errors, and records how long commands take.

use fulmar_commands::table::{CommandId, Flags, Group};
use fulmar_shard::{LEASED_BYTES_MIN, Outcome, ShardSet};

use super::{Call, Dispatcher};
use crate::client::state::ClientState;
use crate::process::command_counters::CommandCounters;
use crate::wire::form::ReplyForm;

/// A command that copies more into its reply may have been slow, although it is of a fast kind.
const SLOW_REPLY_BYTES: usize = 256 << 10;

/// A command that is being measured.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    since_us: u64,
    /// How many calls it stands for in the statistics.
    calls: u64,
}

impl Dispatcher<'_> {
    #[inline]
    pub(crate) fn commands(&self) -> &CommandCounters {
        &self.handle.commands
    }

    /// Counts a command, and reads the clock if it is time to.
    #[inline(always)]
    pub(crate) fn count(&self, id: CommandId, outcome: Outcome) {
        self.commands().record(id, outcome);
        self.clock.count();
    }

    /// Counts the error at the end of some replies in RESP.
    #[cold]
    pub(crate) fn count_error(&self, replies: &[u8]) {
        self.process.errors.count(replies);
    }

    /// Starts to measure a command if it is a sample, or could be slow.
    #[inline(always)]
    pub(super) fn start_timing(&self, call: Call<'_>) -> Option<Timing> {
        let calls = self.commands().sample_weight(call.spec);
        (calls > 0 || self.process.latency_monitor.may_log(call.spec, call.argv)).then(|| Timing {
            since_us: self.host().clock_us(),
            calls,
        })
    }

    /// Records what is not recorded of every command: its time, and its error.
    #[cold]
    pub(super) fn record(
        &self,
        &call: &Call<'_>,
        timing: Option<Timing>,
        outcome: Outcome,
        reply: &[u8],
    ) {
        if let (Outcome::Failed, ReplyForm::Resp(_)) = (outcome, call.form) {
            self.count_error(reply);
        }
        // The turn's clock was read a few commands ago at most.
        let estimate = || Timing {
            since_us: self.now().time.0 * 1_000,
            calls: 0,
        };
        if let Some(Timing { since_us, calls }) =
            timing.or_else(|| (reply.len() > SLOW_REPLY_BYTES).then(estimate))
        {
            let us = self.host().clock_us().saturating_sub(since_us);
            self.spend(us);
            self.commands().record_duration(call.spec.id, us, calls);
            self.log_if_slow(call.spec.id, call.argv.args, us, call.client());
        }
    }

    /// Records the time of a command that is always measured.
    pub(crate) fn record_time(
        &self,
        id: CommandId,
        args: &[&[u8]],
        us: u64,
        client: Option<&ClientState>,
    ) {
        self.commands().record_duration(id, us, 1);
        self.log_if_slow(id, args, us, client);
    }

    fn log_if_slow(&self, id: CommandId, args: &[&[u8]], us: u64, client: Option<&ClientState>) {
        let (monitor, flags) = (&self.process.latency_monitor, id.spec().flags);
        let (is_slow, is_event) = (
            monitor.is_slow(us) && !flags.contains(Flags::SKIP_SLOWLOG),
            monitor.is_event(us),
        );
        if !is_slow && !is_event {
            return;
        }
        let (unix_seconds, mut slow) = (self.now().unix_ms.div_euclid(1_000), monitor.lock());
        if is_event {
            let event = if flags.contains(Flags::FAST) {
                "fast-command"
            } else {
                "command"
            };
            slow.note(event, unix_seconds, us / 1_000);
        }
        if is_slow {
            let client = client.map(|client| (client.address.to_string(), &*client.name));
            slow.add(
                (unix_seconds, us),
                (id, args),
                client.unwrap_or_default(),
                monitor.commands_max(),
            );
        }
    }
}

/// Counts a long reply about a collection towards a hot key.
#[inline(always)]
pub(super) fn note_long_reply(call: &Call<'_>, bytes: usize, shards: &mut dyn ShardSet) {
    if bytes > LEASED_BYTES_MIN && call.spec.has_one_key && call.spec.group != Group::String {
        let (shard, key) = shards.locate(call.argv.args[1]);
        shard.note_long_reply(&key, bytes);
    }
}
