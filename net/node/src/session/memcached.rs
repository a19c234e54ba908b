//! A connection of a memcached client: decodes its requests into commands, and streams long values into shards.

use arrayvec::ArrayVec;
use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_engine::Rooms;
use fulmar_protocol::command::{Argv, StagedArgument};
use fulmar_protocol::memcached::{self, Access, Decoded, Decoder, ItemCommand, Limits};
use fulmar_shard::{PREFETCH_KEYS_MAX, PrefetchBatch};

use super::affinity::Affinity;
use super::incoming_body::IncomingBody;
use super::pipeline::prefetch;
use super::stop::{
    COMMANDS_PER_TURN, Served, Stop, begin_serving, end_serving, stop_after, stop_for,
};
use crate::dispatch::Dispatcher;
use crate::dispatch::flash::READ_AHEAD_COMMANDS;
use crate::dispatch::halt::Halt;
use crate::flash::Waiting;
use crate::request::{Client, Context, Request};
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;

pub(crate) struct MemcachedSession {
    decoder: Decoder,
    arriving: Option<Box<Arriving>>,
    affinity: Affinity,
    pub(super) client: Client,
}

/// A command whose long value is arriving.
struct Arriving {
    args: Pending,
    form: memcached::ReplyForm,
    bytes_count: usize,
    /// `None` once there was no memory for it.
    value: Option<IncomingBody>,
}

/// A command that was read ahead, with the decoder and the position behind it.
type Ahead<'i> = (ItemCommand<'i>, Decoder, usize);

impl MemcachedSession {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            decoder: Decoder::default(),
            arriving: None,
            affinity: Affinity::NONE,
            client,
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.arriving.is_none() && self.client.is_empty()
    }

    fn value(&self) -> Option<&IncomingBody> {
        self.arriving.as_ref()?.value.as_ref()
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.value().map_or(0, IncomingBody::heap_bytes) + self.client.heap_bytes()
    }

    pub(crate) fn arriving_bytes(&self) -> usize {
        self.value().map_or(0, |value| value.bytes_count) + self.client.arriving_bytes()
    }

    /// The missing bytes of a long value but the last, which must come as input: nothing follows a binary value that would
    /// have its command executed.
    pub(crate) fn value_bytes_left(&self) -> usize {
        self.value()
            .map_or(0, |_| self.decoder.value_bytes_left().saturating_sub(1))
    }

    /// Calls `fill` to write its next part directly into the engine's memory, if that is possible now.
    pub(crate) fn fill_value(
        &mut self,
        context: &mut Context<'_, '_>,
        fill: impl FnOnce(Rooms<'_>) -> usize,
    ) {
        let bytes_left = self.value_bytes_left();
        if let Some(value) = self
            .arriving
            .as_mut()
            .and_then(|arriving| arriving.value.as_mut())
            && value
                .prepare_part((0, 0), &mut self.client, context)
                .is_ok()
        {
            let count = value.fill(bytes_left, context, fill);
            self.decoder.skip_value(count);
        }
    }

    #[inline(never)]
    pub(crate) fn serve(&mut self, input: &[u8], context: &mut Context<'_, '_>) -> Served {
        let (mut consumed, mut steps_count) = (0, 0);
        let mut stop = begin_serving(&mut self.client, context);
        while stop.is_none() && steps_count < COMMANDS_PER_TURN {
            stop = self.serve_some(input, (&mut consumed, &mut steps_count), context);
        }
        if stop == Some(Stop::Wait) && context.dispatcher.take_read_ahead() {
            self.read_ahead(&input[consumed..], context);
        }
        end_serving(&mut self.client, context);
        let stop = stop.unwrap_or(Stop::Again);
        Served { consumed, stop }
    }

    /// Has the strings of the next commands read from flash, while the one before them waits for its own.
    #[cold]
    fn read_ahead(&self, mut input: &[u8], context: &mut Context<'_, '_>) {
        let (mut decoder, limits) = (self.decoder, self.limits(context));
        for _ in 0..2 * READ_AHEAD_COMMANDS {
            let (decoded, used) = decoder.decode(input, &limits);
            match decoded {
                Decoded::Need => break,
                Decoded::Item(command) => command.with_args(|args| {
                    context.dispatcher.read_ahead(
                        (spec_of(command.access), args),
                        self.client.state.database,
                        context.tokens,
                    );
                }),
                _ => {}
            }
            input = &input[used..];
        }
        context
            .dispatcher
            .assign_reads(Waiting::Connection(context.id));
    }

    #[inline]
    fn limits(&self, context: &Context<'_, '_>) -> Limits {
        Limits {
            value_bytes_max: context.dispatcher.process().config.value_bytes_max,
            is_authenticated: self.client.state.is_authenticated(),
        }
    }

    /// Executes the next commands on keys, whose items are prefetched together, and whatever ends their run.
    #[inline(always)]
    fn serve_some(
        &mut self,
        input: &[u8],
        (consumed, steps_count): (&mut usize, &mut usize),
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        if self.arriving.is_some()
            && let Some(stop) = self.prepare_part(input.len() - *consumed, context)
        {
            return Some(stop);
        }
        let limits = self.limits(context);
        let (mut commands, mut keys) = (
            ArrayVec::<Ahead<'_>, PREFETCH_KEYS_MAX>::new(),
            PrefetchBatch::default(),
        );
        let (mut decoder, mut at, mut other) = (self.decoder, *consumed, None);
        while other.is_none() && !commands.is_full() {
            let (decoded, used) = decoder.decode(&input[at..], &limits);
            at += used;
            match decoded {
                Decoded::Item(command) if !command.is_base64 => {
                    keys.push(
                        context
                            .dispatcher
                            .placement()
                            .place_inline(command.args()[1]),
                    );
                    commands.push((command, decoder, at));
                }
                decoded => other = Some(decoded),
            }
        }
        *steps_count += commands.len().max(1);
        if commands.len() > 1 {
            prefetch(&keys, context);
        }
        if let Some(&(shard, _)) = keys.keys().last()
            && self.affinity.observe(shard)
        {
            context.dispatcher.note_affinity(context.id, shard);
        }
        let chains = &mut Vec::new();
        for ((command, decoder, at), first) in commands.iter().zip(keys.keys()) {
            if context.output.is_full() {
                return Some(Stop::Wait);
            }
            (self.decoder, *consumed) = (*decoder, *at);
            let request = &mut Request {
                spec: spec_of(command.access),
                argv: Argv {
                    args: command.args(),
                    staged: &[],
                },
                chains,
                first: Some(first),
                form: ReplyForm::Memcached(command.form),
            };
            let submitted = self.client.submit(request, context);
            if let Some(stop) = stop_after(submitted, &self.client, context) {
                return Some(stop);
            }
        }
        match other? {
            Decoded::Need => Some(Stop::NeedInput),
            _ if context.output.is_full() => Some(Stop::Wait),
            decoded => {
                (self.decoder, *consumed) = (decoder, at);
                self.handle(decoded, context)
            }
        }
    }

    #[inline(never)]
    fn handle(&mut self, decoded: Decoded<'_>, context: &mut Context<'_, '_>) -> Option<Stop> {
        let mut submit = |args: &[&[u8]], form, context: &mut Context<'_, '_>| {
            let command = (Argv { args, staged: &[] }, &mut Vec::new());
            let submitted = self
                .client
                .submit_args(command, ReplyForm::Memcached(form), context);
            stop_after(submitted, &self.client, context)
        };
        match decoded {
            Decoded::Need | Decoded::Skip => {}
            Decoded::Item(command) => {
                return command.with_args(|args| submit(args, command.form, context));
            }
            Decoded::Server(command, form) => {
                return command.with_args(|args| submit(args, form, context));
            }
            Decoded::Answer(answer) => answer.encode(context.output.writer()),
            Decoded::TooLarge(answer, deletion) => {
                answer.encode(context.output.writer());
                return deletion.and_then(|command| {
                    command.with_args(|args| submit(args, command.form, context))
                });
            }
            Decoded::Close(answer) => {
                answer.inspect(|answer| answer.encode(context.output.writer()));
                return Some(Stop::Close);
            }
            Decoded::ValueBegin(command, bytes_count) => {
                let (args, mut value) = (command.with_args(Pending::of), IncomingBody::default());
                value.begin_for(
                    &self.client.state.user,
                    args.args()[1],
                    bytes_count,
                    context,
                );
                self.arriving = Some(Box::new(Arriving {
                    args,
                    form: command.form,
                    bytes_count,
                    value: Some(value),
                }));
            }
            Decoded::ValuePart(bytes) => {
                self.arriving.as_mut()?.value.as_mut()?.push(bytes, context);
            }
            Decoded::ValueEnd(None) => return self.submit_arrived(context),
            Decoded::ValueEnd(Some(answer)) => {
                self.drop_value(context.dispatcher);
                self.arriving = None;
                answer.encode(context.output.writer());
            }
        }
        None
    }

    #[cold]
    fn prepare_part(&mut self, input_bytes: usize, context: &mut Context<'_, '_>) -> Option<Stop> {
        let value = self.arriving.as_mut()?.value.as_mut()?;
        match value.prepare_part((0, input_bytes), &mut self.client, context) {
            Ok(()) => {}
            Err(Halt::Wait(event)) => return Some(stop_for(event, context)),
            Err(_) => self.drop_value(context.dispatcher),
        }
        None
    }

    fn submit_arrived(&mut self, context: &mut Context<'_, '_>) -> Option<Stop> {
        let Arriving {
            args,
            form,
            bytes_count,
            value,
        } = *self.arriving.take()?;
        let staged = &[StagedArgument {
            position: ItemCommand::VALUE,
            bytes_count,
        }];
        let chains = &mut value.map_or_else(|| vec![None], |mut value| value.take());
        let argv = Argv {
            args: &args.args(),
            staged,
        };
        let submitted =
            self.client
                .submit_args((argv, chains), ReplyForm::Memcached(form), context);
        stop_after(submitted, &self.client, context)
    }

    fn drop_value(&mut self, dispatcher: &mut Dispatcher<'_>) {
        if let Some(mut value) = self
            .arriving
            .as_mut()
            .and_then(|arriving| arriving.value.take())
        {
            dispatcher.cleanups.free(&mut value.take());
        }
    }

    /// Releases what it has in shards.
    pub(crate) fn close(&mut self, dispatcher: &mut Dispatcher<'_>) {
        self.drop_value(dispatcher);
        self.client.close(dispatcher);
    }
}

#[inline]
fn spec_of(access: Access) -> &'static CommandSpec {
    let id = match access {
        Access::Get => CommandId::MCGET,
        Access::Touch => CommandId::MCTOUCH,
        Access::Set => CommandId::MCSET,
        Access::Delete => CommandId::MCDEL,
        Access::Increment => CommandId::MCINCR,
    };
    id.spec()
}
