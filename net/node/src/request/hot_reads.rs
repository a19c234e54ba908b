//! Answers the reads of hot keys from this core's [copies](crate::hot).

use std::sync::Arc;

use fulmar_cluster::Range;
use fulmar_commands::SLICE_KEYS;
use fulmar_commands::table::CommandId;
use fulmar_engine::Key;
use fulmar_protocol::ReplySink;
use fulmar_protocol::resp::next_token;
use fulmar_shard::{LEASED_BYTES_MIN, Outcome, ShardIndex};

use super::place::Place;
use super::{Client, Context, Request};
use crate::cluster::serving::Serving;
use crate::cluster::view::Owner;
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Event};
use crate::hot::copies::{Found, HotCopy, Read};
use crate::hot::reads::depends;
use crate::wire::form::ReplyForm;
use crate::wire::output::OUTPUT_BYTES_MAX;
use crate::wire::pending::Pending;
use crate::wire::segment::Shared;
use crate::wire::translate::append_shared_reply;

/// What an MGET of one key has before its value.
const ARRAY_HEAD_BYTES: usize = b"*1\r\n".len();
/// If copies would save less, an MGET for one other node is forwarded whole, which keeps its client's pipeline going.
const SAVED_BYTES_MIN: usize = 4_096;

/// The copies for some keys of an MGET, in the order of all its keys.
pub(super) struct CopiedKeys(Vec<Option<Arc<HotCopy>>>);

impl Request<'_, '_> {
    /// Whether it must go through [`Client::try_hot_copies`].
    #[inline(always)]
    pub(super) fn may_meet_hot_keys(&self, dispatcher: &Dispatcher<'_>) -> bool {
        dispatcher.hot_copies.has_keys()
            && match self.first {
                Some((_, key)) if self.spec.has_one_key => dispatcher.hot_copies.may_have(key),
                _ => self.spec.is_on_data(),
            }
    }
}

impl Client {
    /// True if the request is answered or has become its job. Otherwise it must go its usual way next.
    #[inline(never)]
    pub(super) fn try_hot_copies(
        &mut self,
        request: &Request<'_, '_>,
        place: Place,
        context: &mut Context<'_, '_>,
    ) -> Attempt<bool> {
        if !self.origin.can_wait() || context.aside.is_some() {
            return Ok(false);
        }
        let (spec, args) = (request.spec, request.argv.args);
        self.hot_order
            .catch_up(context.dispatcher.hot_copies.version(), context.output);
        let only = match request.first {
            Some(&first) if spec.has_one_key => Some(first),
            _ => (args.len() == 2 && spec.keys_in(args).count() == 1)
                .then(|| context.dispatcher.placement().place(args[1])),
        };
        let is_taken = match only {
            _ if spec.is_write() || !self.takes_hot_copies(context.dispatcher) => false,
            Some(only) => self
                .copy_for(request, args, only, context)?
                .is_some_and(|copy| {
                    append_shared_reply(&copy.reply, request.form, context.output.replies());
                    context.dispatcher.count(spec.id, Outcome::Done);
                    count_read(&copy, context.dispatcher);
                    true
                }),
            None => spec.id == CommandId::MGET && self.get_many(request, place, context)?,
        };
        self.hot_order.end_wait();
        if !is_taken {
            self.hot_order.note(
                only.filter(|_| !spec.has_other_keys(args))
                    .map(|(_, key)| key.plain_range()),
                context.output,
            );
        }
        Ok(is_taken)
    }

    fn takes_hot_copies(&self, dispatcher: &Dispatcher<'_>) -> bool {
        !self.marks_shards()
            && !self.needs_primary
            && self.aborts_count == 0
            && dispatcher.nodes().is_none_or(|nodes| {
                nodes.shared().serving() == Serving::Everything && !self.mode().reads_replicas
            })
    }

    /// A valid copy for the request's command with these arguments, if its client may use one now.
    fn copy_for(
        &mut self,
        request: &Request<'_, '_>,
        args: &[&[u8]],
        (shard, key): (ShardIndex, Key<'_>),
        context: &mut Context<'_, '_>,
    ) -> Attempt<Option<Arc<HotCopy>>> {
        let (spec, dispatcher, range) = (request.spec, &mut *context.dispatcher, key.plain_range());
        let Some(depends) = dispatcher
            .hot_copies
            .may_have(&key)
            .then(|| depends(spec, args))
            .flatten()
        else {
            return Ok(None);
        };
        let owner = dispatcher
            .view()
            .zip(Range::from_index(range))
            .map_or(Owner::Own, |(view, range)| view.owner(range));
        let read = &Read {
            spec,
            args,
            version: request.form.version(),
            depends,
            key: key.in_database(self.state.database),
            shard,
            owner,
        };
        let now = dispatcher.now().time;
        let (found, due) = dispatcher.hot_copies.find(read, now);
        if let (Some(hot), Owner::Node(node)) = (due, owner) {
            dispatcher.request_lease(&hot, node);
        }
        match (found, owner) {
            (Found::Nothing, _) => Ok(None),
            (Found::Wanted, Owner::Node(node)) => {
                dispatcher.fetch_copy(read, node);
                Ok(None)
            }
            _ if !self.hot_order.is_clear(range, context.output) => {
                match self.hot_order.may_wait(now) {
                    true => Err(Event::Reply.into()),
                    false => Ok(None),
                }
            }
            (Found::Copy(copy), _) => Ok(Some(copy)),
            (Found::Wanted, Owner::Own) => {
                context.take(&shard.into())?;
                Ok(context.dispatcher.make_copy(read, context.tokens))
            }
        }
    }

    /// Uses copies for an MGET whose keys all have one, or that would ask other nodes.
    fn get_many(
        &mut self,
        request: &Request<'_, '_>,
        place: Place,
        context: &mut Context<'_, '_>,
    ) -> Attempt<bool> {
        let (args, placement) = (request.argv.args, *context.dispatcher.placement());
        let may_be_hot = |key: &&[u8]| {
            context
                .dispatcher
                .hot_copies
                .may_have(&placement.place(key).1)
        };
        let is_promising = match place {
            _ if args.len() > SLICE_KEYS || !matches!(request.form, ReplyForm::Resp(_)) => false,
            Place::Here => args[1..].iter().all(may_be_hot),
            _ => args[1..].iter().any(may_be_hot),
        };
        if !is_promising {
            return Ok(false);
        }
        let copies = args[1..]
            .iter()
            .map(|&key| self.copy_for(request, &[args[0], key], placement.place(key), context));
        let copied = CopiedKeys(copies.collect::<Attempt<_>>()?);
        let lengths = || copied.0.iter().flatten().map(|copy| copy.reply.bytes.len());
        let is_worth_gathering = match place {
            _ if lengths()
                .filter(|&len| len < 2 * LEASED_BYTES_MIN)
                .sum::<usize>()
                > OUTPUT_BYTES_MAX =>
            {
                false
            }
            _ if copied.0.iter().all(Option::is_some) && copied.are_valid(context) => {
                copied.reply(Vec::new(), request.form, context);
                context.dispatcher.count(CommandId::MGET, Outcome::Done);
                return Ok(true);
            }
            _ if copied.0.iter().all(Option::is_some) || self.mode().is_cluster_aware => false,
            Place::Here => false,
            Place::Node(_) => lengths().sum::<usize>() >= SAVED_BYTES_MIN,
            Place::Several => lengths().next().is_some(),
        };
        if is_worth_gathering {
            let others = args[1..]
                .iter()
                .zip(&copied.0)
                .filter_map(|(&key, copy)| copy.is_none().then_some(key));
            let others = Pending::of(&Vec::from_iter(std::iter::once(args[0]).chain(others)));
            self.gather_beside_copies(request, others, copied, context)?;
        }
        Ok(is_worth_gathering)
    }
}

impl CopiedKeys {
    /// If so, these keys have not changed since the command began, so its reply is as atomic as without copies.
    pub(super) fn are_valid(&self, context: &Context<'_, '_>) -> bool {
        self.0
            .iter()
            .flatten()
            .all(|copy| copy.is_valid(context.dispatcher.now().time))
    }

    /// Writes the reply. `others` is the array of the other keys' values, if there are any.
    pub(super) fn reply(&self, others: Vec<u8>, form: ReplyForm, context: &mut Context<'_, '_>) {
        let (others, out) = (
            Shared::new(others, &context.dispatcher.process().budget),
            context.output.replies(),
        );
        let mut rest = &others.bytes[..];
        let mut next_other = || {
            let start = others.bytes.len() - rest.len();
            next_token(&mut rest);
            start..others.bytes.len() - rest.len()
        };
        next_other();
        out.sink(form.version()).array(self.0.len());
        for copy in &self.0 {
            match copy {
                Some(copy) => {
                    out.append_shared_part(&copy.reply, ARRAY_HEAD_BYTES..copy.reply.bytes.len());
                    count_read(copy, context.dispatcher);
                }
                None => out.append_shared_part(&others, next_other()),
            }
        }
    }
}

fn count_read(copy: &HotCopy, dispatcher: &Dispatcher<'_>) {
    copy.reads.add(1);
    match copy.owner {
        Owner::Own => dispatcher.counters().own_copy_reads.add(1),
        Owner::Node(_) => dispatcher.counters().hot_copy_reads.add(1),
    }
}
