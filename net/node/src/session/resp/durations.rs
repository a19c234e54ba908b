//! The time of this connection's commands.

use fulmar_commands::table::{CommandId, Flags};
use fulmar_protocol::command::Argv;

use super::{Context, Outcome, RespSession};
use crate::shards::dispatch::{Dispatcher, Measured};
use crate::users::secrets::hide_secrets;

impl RespSession {
    /// A measured command has ended, or will continue later.
    #[cold]
    pub(super) fn record_duration(
        &mut self,
        argv: &Argv<'_>,
        measured: Measured,
        outcome: Outcome,
        context: &mut Context<'_, '_>,
    ) {
        // Commands that another core or node executes, and those that wait, take longer than this clock
        // shows.
        let is_over = matches!(outcome, Outcome::Done)
            && context.output.pending_count() == 0
            && self.waiting.is_none()
            && self.gather.is_none();
        let now_us = context.dispatcher.host().clock_us();
        let us = now_us.saturating_sub(measured.since_us);
        context.dispatcher.set_previous_end(Some(now_us));
        if self.sliced.is_some() {
            self.slices_us = us;
        } else if is_over {
            self.record_time(measured.id, || argv.args.to_vec(), us, context.dispatcher);
        }
    }

    pub(crate) fn record_time<'a>(
        &self,
        id: CommandId,
        args: impl FnOnce() -> Vec<&'a [u8]>,
        us: u64,
        dispatcher: &Dispatcher<'_>,
    ) {
        dispatcher.record_duration(id, us);
        let latency_monitor = &dispatcher.process().latency_monitor;
        let flags = id.spec().flags;
        let is_slow = latency_monitor.is_slow(us) && !flags.contains(Flags::SKIP_SLOWLOG);
        let is_event = latency_monitor.is_event(us);
        if !is_slow && !is_event {
            return;
        }
        let unix_seconds = dispatcher.now().unix_ms.div_euclid(1_000);
        let mut slow = latency_monitor.lock();
        if is_event {
            let is_fast = flags.contains(Flags::FAST);
            let event = if is_fast { "fast-command" } else { "command" };
            slow.note(event, unix_seconds, us / 1_000);
        }
        if is_slow {
            let client = (self.client.address.to_string(), &*self.client.name);
            let mut args = args();
            hide_secrets(id, &mut args);
            slow.add(
                (unix_seconds, us),
                &args,
                client,
                latency_monitor.commands_max(),
            );
        }
    }
}
