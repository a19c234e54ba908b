//! A command on the keys of several busy shards, which is executed [in parts](crate::shards::split) and answered as one.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_commands::SLICE_KEYS;
use fulmar_commands::table::{CommandId, CommandSpec, Flags, Group, Handler, Keys, Merge};
use fulmar_protocol::ReplySink;
use fulmar_shard::{Bug, LEASED_BYTES_MIN, Outcome, ShardMask};

use super::retry::Retry;
use crate::config::Dispatch;
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Event};
use crate::locks::lock;
use crate::request::{Client, Context, Job, Origin, Request, Stage};
use crate::shards::split::{Decision, Split};
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;
use crate::wire::replies::Replies;
use crate::wire::translate::append_reply;

/// So few shards are held for little more than their own parts, which costs less than splitting.
const UNSPLIT_SHARDS_MAX: usize = 2;
/// Then it runs unsplit. Such commands exclude each other, so a few percent of them would slow down 64 cores to 6.
const ABORTS_MAX: u8 = 3;
/// The arguments are copied.
const SPLIT_BYTES_MAX: usize = 256 << 10;
/// So do some commands on streams. Time stands still in a transaction, but each part reads at its own.
const TELL_THE_TIME: [CommandId; 4] = [
    CommandId::named("ttl"),
    CommandId::named("pttl"),
    CommandId::named("httl"),
    CommandId::named("hpttl"),
];

struct Splitting {
    spec: &'static CommandSpec,
    split: Arc<Split>,
}

impl Client {
    /// True if the request has become its job. `shards` are those that it needs.
    pub(in crate::request) fn try_split(
        &mut self,
        request: &Request<'_, '_>,
        shards: &ShardMask,
        context: &mut Context<'_, '_>,
    ) -> bool {
        let (spec, dispatcher) = (request.spec, &*context.dispatcher);
        let is_apart = matches!(spec.keys, Keys::Apart(..));
        let is_simple = match self.origin {
            // A link that closes takes its unanswered commands for not executed.
            Origin::Node { .. } => is_apart && !spec.is_write(),
            Origin::Returned => false,
            _ => {
                is_apart || spec.id == CommandId::EXEC && matches!(request.form, ReplyForm::Resp(_))
            }
        } && shards.iter().nth(1).is_some()
            && !self.marks_shards()
            && !self.mode().reads_replicas
            && request.chains.is_empty()
            && self.aborts_count < ABORTS_MAX
            && self.state.write_id.is_none()
            && !Bug::ReservesNoShards.is_on();
        let are_idle = || {
            dispatcher.process().config.dispatch == Dispatch::Borrow
                && (shards.iter().nth(UNSPLIT_SHARDS_MAX).is_none()
                    || shards.iter().all(|shard| dispatcher.may_use(shard)))
        };
        if !is_simple || are_idle() && context.tokens.try_take_all(shards.iter()) {
            return false;
        }
        let Some(split) = self.split(request, shards, context).map(Arc::new) else {
            return false;
        };
        context.tokens.release_all();
        context.dispatcher.send_parts(&split);
        self.begin(Box::new(Splitting { spec, split }), request.form);
        true
    }

    fn split(
        &self,
        request: &Request<'_, '_>,
        shards: &ShardMask,
        context: &Context<'_, '_>,
    ) -> Option<Split> {
        let (spec, dispatcher, queue) = (request.spec, &*context.dispatcher, &self.transaction);
        let is_write = spec.is_write() || queue.writes();
        (!is_write || dispatcher.can_split_writes()).then_some(())?;
        let mut split = Split::new(
            (dispatcher.own_shard(), context.id),
            request.form,
            shards,
            &dispatcher.split_reply_bytes,
        );
        let bytes_max = dispatcher
            .process()
            .config
            .value_bytes_max
            .min(LEASED_BYTES_MIN);
        let mut push = |spec, args: &[&[u8]]| {
            let fits = split.commands_count() < SLICE_KEYS
                && split.heap_bytes()
                    + size_of_val(args)
                    + args.iter().map(|arg| arg.len()).sum::<usize>()
                    < SPLIT_BYTES_MAX
                && args.iter().all(|arg| arg.len() < bytes_max);
            fits.then(|| split.push((spec, args), self.state.database, dispatcher.placement()))
        };
        if spec.id == CommandId::EXEC {
            // EXEC checks the rights again.
            (!self.checks.is_restricted
                && !queue.is_aborted()
                && queue.watches_count() == 0
                && queue.staged_bytes() == 0)
                .then_some(())?;
            queue.commands().try_for_each(|(spec, args)| {
                is_simple(spec, &args, is_write).then(|| push(spec, &args[1..]))?
            })?;
        } else {
            let mut chunks = request.argv.args[1..]
                .chunks_exact(1 + usize::from(spec.merge() == Some(Merge::Ok)));
            chunks.remainder().is_empty().then_some(())?;
            chunks.try_for_each(|args| push(spec, args))?;
        }
        let budget = &dispatcher.process().budget;
        if is_write && budget.needs_claims() {
            split.claim =
                Some(budget.claim_ahead(budget.bytes_to_store(split.args().map(<[u8]>::len)))?);
        }
        Some(split)
    }
}

/// Whether a queued command is brief and has one key. Beside writes it must have a short reply, since it can't be aborted.
fn is_simple(spec: &CommandSpec, args: &[&[u8]], is_beside_writes: bool) -> bool {
    let has_one_key = spec.has_one_key || matches!(spec.keys, Keys::Apart(..)) && args.len() == 2;
    has_one_key
        && matches!(spec.handler, Handler::Data(_))
        && !spec.flags.contains(Flags::NO_SCRIPT)
        && spec.group != Group::Stream
        && !TELL_THE_TIME.contains(&spec.id)
        && !(is_beside_writes && (spec.may_take_long() || spec.returns_data(args)))
}

impl Job for Splitting {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if !self.split.is_over() {
            return Err(Event::Reply.into());
        }
        let (spec, dispatcher) = (self.spec, &mut *context.dispatcher);
        let name = spec.name.to_ascii_uppercase();
        let args = Vec::from_iter(
            std::iter::once(name.as_bytes())
                .chain(self.split.args().take_while(|_| spec.id != CommandId::EXEC)),
        );
        if self.split.decision() != Decision::Committed {
            client.aborts_count += match self.split.decision() {
                Decision::GivenUp => ABORTS_MAX,
                _ => 1,
            };
            client.begin(Retry::new(spec, Pending::of(&args), Event::Turn), form);
            return Ok(());
        }
        dispatcher.counters().split_commands.add(1);
        if spec.id == CommandId::EXEC {
            dispatcher
                .cleanups
                .end_transaction(client.transaction.abandon());
        }
        let (out, mut whole) = (context.output.replies(), Replies::default());
        let start = out.bytes.len();
        if let ReplyForm::Resp(_) = form {
            dispatcher.count(spec.id, self.reply(form, out, dispatcher));
        } else {
            dispatcher.count(spec.id, self.reply(form, &mut whole, dispatcher));
            append_reply(&whole.bytes, form, out);
        }
        dispatcher.record_time(
            spec.id,
            &args,
            self.split.us.load(Relaxed),
            Some(&client.state),
        );
        let writes = std::mem::take(&mut *lock(&self.split.large_writes));
        if !writes.is_empty() {
            context.hold_reply(start, form, writes);
        }
        Ok(())
    }

    fn end(&mut self, dispatcher: &mut Dispatcher<'_>) {
        self.split
            .take_replies()
            .for_each(|mut left| dispatcher.cleanups.release(left.take_leases()));
    }

    fn heap_bytes(&self) -> usize {
        // Its vectors have grown by doubling, and its parts keep two indices for each command.
        2 * self.split.heap_bytes()
    }

    fn stage(&self) -> Stage {
        Stage::Gathering {
            has_parts_in_flight: true,
        }
    }
}

impl Splitting {
    fn reply(&self, form: ReplyForm, out: &mut Replies, dispatcher: &Dispatcher<'_>) -> Outcome {
        let (merge, mut sum, mut outcome) = (self.spec.merge(), 0, Outcome::Done);
        if matches!(merge, None | Some(Merge::ByKey)) {
            out.sink(form.version()).array(self.split.commands_count());
        }
        self.split.for_each_reply(|spec, replies, at| {
            let has_failed = replies.bytes[at.start] == b'-';
            match merge {
                None => {
                    dispatcher.count(spec.id, Outcome::of(&replies.bytes[at.start..]));
                    out.append_part(replies, at);
                }
                Some(Merge::ByKey) => out.append_part(replies, at.start + b"*1\r\n".len()..at.end),
                Some(_) if has_failed && outcome == Outcome::Done => {
                    out.append_part(replies, at);
                    outcome = Outcome::Failed;
                }
                Some(_) => return sum += i64::from(replies.bytes[at] == *b":1\r\n"),
            }
            if has_failed && matches!(form, ReplyForm::Resp(_)) {
                dispatcher.count_error(&out.bytes);
            }
        });
        match (merge, outcome) {
            (Some(Merge::Sum), Outcome::Done) => out.sink(form.version()).integer(sum),
            (Some(Merge::Ok), Outcome::Done) => out.sink(form.version()).ok(),
            _ => {}
        }
        outcome
    }
}
