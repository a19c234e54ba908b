//! Continues a long command or script in the core's later turns.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use fulmar_cluster::replication::Confirmation;
use fulmar_commands::table::CommandId;
use fulmar_protocol::CommandError;
use fulmar_shard::ShardMask;
use fulmar_shard::{Outcome, Resumption, Shard, Writes};

use super::queue::continue_queue;
use super::{Client, Context};
use crate::dispatch::locks::Locked;
use crate::dispatch::long_commands::Rest;
use crate::dispatch::{CommandOrigin, Dispatcher, LongCommand};
use crate::host::ConnectionId;
use crate::shards::contenders::Contender;
use crate::shards::latches::Hold;
use crate::shards::message::LargeWrites;
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::pending::Pending;
use crate::wire::replies::Replies;

/// A step that Lua can't interrupt, such as growing a large table, delays the core's clients. After one of this length a
/// script rests, so that such steps delay far less than 1 % of their requests. One that holds shards must hurry instead.
const LONG_STEP: Duration = Duration::from_micros(100);
const REST_PER_STEP: u32 = 300;

impl<'n> Context<'_, 'n> {
    /// Gives a suspended command its shards, and the place of its reply.
    pub(super) fn detach(
        &mut self,
        rest: Rest<'n>,
        shards: &ShardMask,
        client: &mut Client,
        (id, args, form): (CommandId, &[&[u8]], ReplyForm),
    ) -> LongCommand<'n> {
        let args = match &rest {
            Rest::Handler(fiber) if fiber.spec.id == id => Rc::clone(&fiber.args),
            _ => Rc::new(Pending::of(args)),
        };
        let origin = CommandOrigin {
            id,
            args,
            destination: self.reply_later(form),
        };
        LongCommand {
            client: client.limited().cloned(),
            endpoint: client.endpoint(),
            is_plain: !client.mode().is_cluster_aware,
            is_untouched: client.state.is_no_touch && id != CommandId::TOUCH,
            receipt: client.receipt.take(),
            confirmed: client.confirmed.take().unwrap_or_default(),
            ..LongCommand::new(
                rest,
                self.tokens.split_off(shards.iter()),
                origin,
                self.dispatcher,
            )
        }
    }
}

/// A long command that has ended.
pub(crate) struct Ended {
    pub(crate) origin: CommandOrigin,
    pub(crate) reply: Replies,
    pub(crate) writes: LargeWrites,
    pub(crate) confirmation: Option<Arc<Confirmation>>,
    /// The time since it began.
    pub(crate) us: u64,
}

/// Gives a time slice to the long command that is `called`, or else to the next.
/// `load`: whether the core has replies to send, and connections that wait.
#[inline]
pub(crate) fn resume_long_command<'c>(
    dispatcher: &mut Dispatcher<'_>,
    called: Option<Contender>,
    load: (bool, bool),
    client_of: impl FnOnce(ConnectionId) -> Option<&'c mut Client>,
) -> Option<Ended> {
    let process = dispatcher.process();
    let (mut long, slice_us) = match called {
        Some(called) => dispatcher
            .long_commands
            .take_called(called, &*process.host)?,
        None => dispatcher
            .long_commands
            .next(load, process, &dispatcher.contenders)?,
    };
    dispatcher.report_backlog();
    let resumption = match &long.locked {
        None => Some(Resumption::Intact),
        Some(locked) => locked.resume(&mut long.tokens, dispatcher),
    };
    let Some(resumption) = resumption else {
        dispatcher.long_commands.put_back(long);
        return None;
    };
    let executing = long.tracking.map(|client| {
        process
            .tracking
            .executors
            .begin(client, dispatcher.core(), long.tokens.held().collect())
    });

    let has_ended = match resumption {
        Resumption::Deposed => {
            give_up(&mut long, dispatcher);
            true
        }
        Resumption::Intact => {
            let client = client_of(long.origin.destination.connection);
            let slice_us_min = long.locked.as_ref().map_or(0, Locked::slice_us_min);
            run_slice(&mut long, client, slice_us.max(slice_us_min), dispatcher)
        }
    };
    if executing.is_some() {
        // Its transaction may have used CLIENT CACHING.
        long.tracking = process.tracking.executors.client(dispatcher.core());
    }
    drop(executing);
    if has_ended {
        return Some(end(long, dispatcher));
    }
    dispatcher.suspend_long(long);
    None
}

/// One of its keys has a new primary. What it has written to the others stays.
fn give_up<'n>(long: &mut LongCommand<'n>, dispatcher: &mut Dispatcher<'n>) {
    if let Rest::Handler(fiber) = &mut long.present {
        fiber.interrupt(
            &mut dispatcher.shards(&mut long.tokens, None),
            &mut long.reply,
        );
    }
    let writes = long.rest.as_ref().map_or_else(
        || long.origin.id.spec().is_write(),
        |rest| rest.transaction.writes(),
    );
    if let Some(rest) = &mut long.rest {
        dispatcher
            .cleanups
            .end_transaction(rest.transaction.abandon());
    }
    dispatcher
        .cleanups
        .release(std::mem::take(&mut long.reply).take_leases());
    let error = if writes {
        CommandError::OutcomeUnknown
    } else {
        CommandError::TryAgain
    };
    dispatcher.refuse(
        None,
        &error,
        long.origin.destination.form.unframed(),
        &mut long.reply,
    );
}

/// True if the command has ended, with the rest of its transaction.
fn run_slice<'n>(
    long: &mut LongCommand<'n>,
    client: Option<&mut Client>,
    slice_us: u64,
    dispatcher: &mut Dispatcher<'n>,
) -> bool {
    let (process, form) = (dispatcher.process(), long.origin.destination.form);
    let may_rest = long.tokens.held().next().is_none();
    let due = may_rest.then(|| process.host.cpu_time() + Duration::from_micros(slice_us));
    let mut shards = dispatcher.shards(&mut long.tokens, long.client.as_ref());
    (shards.endpoint, shards.is_plain) = (long.endpoint, long.is_plain);
    if long.locked.is_none() {
        shards.trim_flash(long.present.fiber());
    }
    let (outcome, now) = match &mut long.present {
        Rest::Script(script) => {
            shards.long_since_us = Some(script.since_us);
            (
                with_sink(form.unframed(), &mut long.reply, |sink| {
                    script.resume(slice_us, &mut shards, sink)
                }),
                script.now,
            )
        }
        Rest::Handler(fiber) => {
            if long.is_untouched {
                shards.tokens.for_each(|shard| shard.leave_untouched(true));
            }
            let _claim = (process.budget.is_full() && fiber.spec.only_drains())
                .then(|| process.budget.claim(Writes::Draining, &mut shards));
            (
                fiber.resume(slice_us, &mut shards, form.unframed(), &mut long.reply),
                fiber.now,
            )
        }
    };
    let Some(outcome) = outcome else {
        let step = due.map(|due| process.host.cpu_time().saturating_sub(due));
        if let Some(step) = step.filter(|&step| step > LONG_STEP) {
            let rest_us = u64::try_from((step * REST_PER_STEP).as_micros());
            long.rests_until_us = process.host.clock_us() + rest_us.unwrap_or_default();
        }
        return false;
    };
    let id = long
        .rest
        .as_ref()
        .map_or(long.origin.id, |rest| rest.transaction.suspended_id());
    dispatcher.count(id, outcome);
    if let (Outcome::Failed, ReplyForm::Resp(_)) = (outcome, form) {
        dispatcher.count_error(&long.reply.bytes);
    }
    if long.rest.is_none() && matches!(long.present, Rest::Handler(_)) {
        let mut writes_count = 0;
        shards
            .tokens
            .for_each(|shard| writes_count += shard.held_writes_count());
        // Other writes need not wait for one large result, such as that of SUNIONSTORE.
        if writes_count == 1 {
            shards.tokens.for_each(Shard::limit_to_one_key);
        }
    }
    if let Some(locked) = &mut long.locked {
        locked.end_command(shards.tokens);
    } else {
        // Nothing is replicated while it holds its shards, and a flush may follow.
        shards.tokens.for_each(|shard| shard.log_held_writes(now));
    }
    if let Some(rest) = &mut long.rest {
        with_sink(form.unframed(), &mut long.reply, |sink| {
            continue_queue((rest, client), &mut shards, (now, form), dispatcher, sink);
        });
    }
    let Some(next) = shards.suspended.take() else {
        return true;
    };
    long.client = shards.limited().cloned();
    finish(std::mem::replace(&mut long.present, next), dispatcher);
    long.update_charge();
    false
}

fn finish(rest: Rest<'_>, dispatcher: &Dispatcher<'_>) {
    if let Rest::Script(script) = rest {
        script.finish(&dispatcher.scripts);
    }
}

fn end<'n>(mut long: LongCommand<'n>, dispatcher: &mut Dispatcher<'n>) -> Ended {
    let (form, now) = (long.origin.destination.form, dispatcher.now());
    let since = match &long.present {
        Rest::Script(script) => script.now,
        Rest::Handler(fiber) => fiber.now,
    };
    finish(long.present, dispatcher);
    dispatcher.count_long_commands();
    if dispatcher.long_commands.were_full() {
        dispatcher.contenders.retry();
    }
    long.tokens.for_each(|shard: &mut Shard| {
        shard.log_held_writes(now);
        shard.begin_turns(since, now);
        // Its client may have used NO-TOUCH.
        shard.leave_untouched(false);
        if dispatcher.nodes().is_some() {
            dispatcher.note_written(shard.index());
        }
    });
    if let Some(receipt) = &long.receipt {
        receipt.file(
            long.reply.short_reply_at(0, form.unframed()),
            &mut long.tokens,
            dispatcher,
        );
    }
    match long.locked {
        Some(locked) => locked.end(&mut long.tokens, now),
        None => long.tokens.set_hold(Hold::Brief),
    }
    Ended {
        origin: long.origin,
        reply: form.frame(long.reply, &dispatcher.process().budget),
        confirmation: dispatcher.begin_confirmation(&long.confirmed, &mut long.tokens),
        writes: long.tokens.take_large_writes(),
        us: dispatcher.host().clock_us().saturating_sub(long.since_us),
    }
}
