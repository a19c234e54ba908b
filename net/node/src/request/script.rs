//! Starts a script and, if it takes long, continues it in the core's later turns.

use std::time::Duration;

use fulmar_engine::Database;
use fulmar_protocol::command::Eval;
use fulmar_protocol::node::Encoder as NodeEncoder;
use fulmar_protocol::resp::Encoder;
use fulmar_shard::{ShardMask, ValueSink};

use super::call::{Call, Context};
use super::queue::continue_queue;
use crate::connection::replies::Replies;
use crate::script::Started;
use crate::shards::dispatch::{Dispatcher, LongScript, Origin, Outcome, with_sink};
use crate::shards::message::ReplyForm;

/// A step that Lua can't interrupt, such as growing a large table, delays the core's clients. After one of this length a
/// script rests, so that such steps delay far less than 1 % of their requests. One that holds shards must hurry instead.
const LONG_STEP: Duration = Duration::from_micros(100);
const REST_PER_STEP: u32 = 300;

impl Call<'_> {
    /// Starts the script on `shards`, which must be held.
    pub(crate) fn start_script(
        &self,
        eval: &Eval<'_>,
        (shards, database): (&ShardMask, Database),
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        let dispatcher = &mut *context.dispatcher;
        let host = dispatcher.host();
        let must_yield = !shards.is_empty() && dispatcher.scripts.must_yield(eval);
        if must_yield || !dispatcher.long_scripts.have_room() {
            return Outcome::Busy;
        }
        let mut held = dispatcher.shards(context.tokens, self.client);
        (held.database, held.allows_stale) = (database, self.allows_stale);
        let replied = context.output.writer().len();
        let started = with_sink(form, context.output.replies(), |sink| {
            dispatcher
                .scripts
                .start(eval, &mut held, dispatcher.now(), sink)
        });
        match started {
            Started::Ended(executed) => dispatcher.count(self.spec.id, executed),
            Started::Suspended(script) => {
                // The reply to another node has a frame even if it is empty.
                context.output.writer().truncate(replied);
                let long =
                    context.detach(script, shards, self.client, (self.spec.id, self.args, form));
                context.dispatcher.long_scripts.push(long, host);
            }
        }
        Outcome::Done
    }
}

/// The command of a long script, when it has ended.
pub(crate) struct Ended {
    pub(crate) origin: Origin,
    pub(crate) reply: Replies,
    /// The time since its first long script began.
    pub(crate) us: u64,
}

/// Gives the next long script a time slice. `load`: whether the core has replies to send, and connections that wait.
#[inline]
pub(crate) fn resume_script(dispatcher: &mut Dispatcher<'_>, load: (bool, bool)) -> Option<Ended> {
    let process = dispatcher.process();
    let (long, slice_us) = dispatcher.long_scripts.next(load, process)?;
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
    // Values are leased, but not for another node, whose frame needs all bytes.
    let sink: &mut dyn ValueSink = match long.origin.form {
        ReplyForm::Resp(version) => &mut long.reply.sink(version),
        form => &mut Encoder::new(&mut long.reply.bytes, form.version()),
    };
    let Some(executed) = long.script.resume(slice_us, &mut shards, sink) else {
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
    match &mut long.rest {
        None => dispatcher.count(long.origin.id, executed),
        Some(rest) => {
            dispatcher.count(rest.transaction.suspended_id(), executed);
            if let Some(script) = continue_queue(rest, &mut shards, now, dispatcher, sink) {
                long.script = script;
                dispatcher.long_scripts.push(long, host);
                return None;
            }
        }
    }
    for shard in long.tokens.held().collect::<Vec<_>>() {
        // Its client may have used NO-TOUCH.
        long.tokens.shard(shard).cache.leave_untouched(false);
        if dispatcher.nodes().is_some() {
            dispatcher.note_written(shard);
        }
    }
    let (origin, mut reply) = (long.origin, long.reply);
    if let ReplyForm::Node { request, .. } = origin.form {
        let payload = std::mem::take(&mut reply.bytes);
        NodeEncoder::new(&mut reply.bytes).whole_reply(request, &payload);
    }
    Some(Ended { origin, reply, us })
}
