//! Continues a long script in the core's later turns.

use std::time::Duration;

use fulmar_commands::table::CommandId;
use fulmar_shard::ShardMask;

use super::queue::continue_queue;
use super::{Client, Context};
use crate::dispatch::script::suspended::Suspended;
use crate::dispatch::{Dispatcher, LongScript, ScriptOrigin};
use crate::shards::message::LargeWrites;
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::pending::Pending;
use crate::wire::replies::Replies;

/// A step that Lua can't interrupt, such as growing a large table, delays the core's clients. After one of this length a
/// script rests, so that such steps delay far less than 1 % of their requests. One that holds shards must hurry instead.
const LONG_STEP: Duration = Duration::from_micros(100);
const REST_PER_STEP: u32 = 300;

impl<'n> Context<'_, 'n> {
    /// Gives a suspended script its shards, and the place of its command's reply.
    pub(super) fn detach(
        &mut self,
        script: Box<Suspended>,
        shards: &ShardMask,
        client: &mut Client,
        (id, args, form): (CommandId, &[&[u8]], ReplyForm),
    ) -> &mut LongScript<'n> {
        let destination = self.reply_later(form);
        let long = LongScript {
            script,
            tokens: self.tokens.split_off(shards.iter()),
            client: client.limited().cloned(),
            endpoint: client.endpoint(),
            is_plain: !client.mode().is_cluster_aware,
            origin: ScriptOrigin {
                id,
                args: Pending::of(args),
                destination,
            },
            reply: Replies::default(),
            rest: None,
            receipt: client.receipt.take(),
            rests_until_us: 0,
        };
        let host = self.dispatcher.host();
        self.dispatcher.long_scripts.push(long, host)
    }
}

/// The command of a long script, when it has ended.
pub(crate) struct Ended {
    pub(crate) origin: ScriptOrigin,
    pub(crate) reply: Replies,
    pub(crate) writes: LargeWrites,
    /// The time since its first long script began.
    pub(crate) us: u64,
}

/// Gives the next long script a time slice. `load`: whether the core has replies to send, and connections that wait.
#[inline]
pub(crate) fn resume_script(dispatcher: &mut Dispatcher<'_>, load: (bool, bool)) -> Option<Ended> {
    let process = dispatcher.process();
    let (long, slice_us) = dispatcher.long_scripts.next(load, process)?;
    dispatcher.report_backlog();
    run_slice(long, slice_us, dispatcher)
}

fn run_slice<'n>(
    mut long: LongScript<'n>,
    slice_us: u64,
    dispatcher: &mut Dispatcher<'n>,
) -> Option<Ended> {
    let (process, host) = (dispatcher.process(), dispatcher.host());
    let _executing = long.script.tracking.map(|client| {
        let shards = long.tokens.held().collect();
        (process.tracking.executors).begin(client, dispatcher.core(), shards)
    });
    let may_rest = long.tokens.held().next().is_none();
    let due = may_rest.then(|| host.cpu_time() + Duration::from_micros(slice_us));
    let mut shards = dispatcher.shards(&mut long.tokens, long.client.as_ref());
    (shards.endpoint, shards.is_plain) = (long.endpoint, long.is_plain);
    let form = long.origin.destination.form;
    let resumed = with_sink(form.unframed(), &mut long.reply, |sink| {
        long.script.resume(slice_us, &mut shards, sink)
    });
    let Some(executed) = resumed else {
        let step = due.map(|due| host.cpu_time().saturating_sub(due));
        if let Some(step) = step.filter(|&step| step > LONG_STEP) {
            let rest_us = u64::try_from((step * REST_PER_STEP).as_micros());
            long.rests_until_us = host.clock_us() + rest_us.unwrap_or_default();
        }
        dispatcher.long_scripts.push(long, host);
        return None;
    };
    let (now, us) = (long.script.now, long.script.elapsed_us(process));
    shards.long_since_us = Some(long.script.since_us);
    long.script.finish(&dispatcher.scripts);
    let id = (long.rest.as_ref()).map_or(long.origin.id, |rest| rest.transaction.suspended_id());
    dispatcher.count(id, executed);
    if let (fulmar_shard::Outcome::Failed, ReplyForm::Resp(_)) = (executed, form) {
        dispatcher.count_error(&long.reply.bytes);
    }
    if let Some(rest) = &mut long.rest {
        with_sink(form.unframed(), &mut long.reply, |sink| {
            continue_queue(rest, &mut shards, (now, form), dispatcher, sink);
        });
        if let Some(script) = shards.suspended.take() {
            long.script = script;
            dispatcher.long_scripts.push(long, host);
            return None;
        }
    }
    for shard in long.tokens.held().collect::<Vec<_>>() {
        // Its client may have used NO-TOUCH.
        long.tokens.shard(shard).leave_untouched(false);
        if dispatcher.nodes().is_some() {
            dispatcher.note_written(shard);
        }
    }
    if let Some(receipt) = &long.receipt {
        receipt.file(
            long.reply.short_reply_at(0, form.unframed()),
            &mut long.tokens,
            dispatcher,
        );
    }
    let (origin, reply) = (long.origin, form.frame(long.reply));
    let writes = long.tokens.take_large_writes();
    Some(Ended {
        origin,
        reply,
        writes,
        us,
    })
}
