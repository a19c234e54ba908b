//! A RESP connection: decodes commands for its client, and streams long values into shards.

use fulmar_commands::server::Replying;
use fulmar_commands::table::long_argument;
use fulmar_engine::Rooms;
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::{Decoded, Decoder, Slices, WireError};
use fulmar_shard::LEASED_BYTES_MIN;

use super::affinity::Affinity;
use super::incoming_body::IncomingBody;
use super::pipeline::{Pipeline, read_ahead};
use super::stop::{
    COMMANDS_PER_TURN, Served, Stop, begin_serving, end_serving, stop_after, stop_for, with_copy,
};
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Halt};
use crate::request::{Client, Context, Request};
use crate::wire::form::ReplyForm;

/// A core lists the arguments of one command at a time, and its part of the fixed base has room for this much.
const UNCOUNTED_ARGS_BYTES: usize = 8 << 20;

/// The state of a RESP connection.
pub(crate) struct RespSession {
    decoder: Decoder,
    body: IncomingBody,
    affinity: Affinity,
    pub(super) client: Client,
}

impl RespSession {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            decoder: Decoder::guarded(),
            body: IncomingBody::default(),
            affinity: Affinity::NONE,
            client,
        }
    }

    #[inline]
    pub(crate) fn has_pending(&self) -> bool {
        self.client.has_pending()
    }

    /// Whether it has no memory to account for, as is usual between commands.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.decoder.is_between_commands() && self.client.is_empty()
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        with_copy(self.decoder.buffered_bytes())
            + self
                .decoder
                .args_bytes()
                .saturating_sub(UNCOUNTED_ARGS_BYTES)
            + self.body.heap_bytes()
            + self.client.heap_bytes()
    }

    #[inline]
    pub(crate) fn arriving_bytes(&self) -> usize {
        self.decoder.buffered_bytes() + self.body.bytes_count + self.client.arriving_bytes()
    }

    pub(crate) fn serve(&mut self, input: &[u8], context: &mut Context<'_, '_>) -> Served {
        let mut consumed = 0;
        let stop = match begin_serving(&mut self.client, context) {
            Some(stop) => stop,
            None => self.decode(input, &mut consumed, context),
        };
        if stop == Stop::Wait && context.dispatcher.take_read_ahead() {
            read_ahead(&input[consumed..], self.client.state.database, context);
        }
        end_serving(&mut self.client, context);
        Served { consumed, stop }
    }

    /// The missing bytes of a long value.
    #[inline]
    pub(crate) fn value_bytes_left(&self) -> usize {
        self.decoder.value_bytes_left()
    }

    /// Calls `fill` to write its next part directly into the engine's memory, if that is possible now.
    pub(crate) fn fill_value(
        &mut self,
        context: &mut Context<'_, '_>,
        fill: impl FnOnce(Rooms<'_>) -> usize,
    ) {
        if self.prepare_part(0, context).is_err() {
            return;
        }
        let bytes_left = self.decoder.value_bytes_left();
        let count = self.body.fill(bytes_left, context, fill);
        self.decoder.skip_value(count);
    }

    /// Decodes and executes the commands in `input`, from `consumed` on.
    #[inline(always)]
    fn decode(
        &mut self,
        input: &[u8],
        consumed: &mut usize,
        context: &mut Context<'_, '_>,
    ) -> Stop {
        let mut steps_count = 0;
        while steps_count < COMMANDS_PER_TURN {
            if *consumed == input.len() && self.decoder.is_between_commands() {
                return Stop::NeedInput;
            }
            let mut pipeline = Pipeline::default();
            if self.decoder.is_between_commands() {
                pipeline.read(&input[*consumed..]);
                pipeline.route(context.dispatcher);
                pipeline.prefetch(self.client.state.database, context);
                if let Some(shard) = pipeline.last_shard()
                    && self.affinity.observe(shard)
                {
                    context.dispatcher.note_affinity(context.id, shard);
                }
            }
            let stop = self.run_pipeline(&pipeline, input.len(), consumed, context);
            // Unchecked commands don't note this themselves. Less than that is in the socket before it could matter.
            if context.output.bytes() >= LEASED_BYTES_MIN && pipeline.may_take_data() {
                context.output.has_removed_data = true;
            }
            if let Some(stop) = stop {
                return stop;
            }
            if pipeline.commands().is_empty()
                && let Some(stop) = self.decode_step(input, consumed, context)
            {
                return stop;
            }
            steps_count += pipeline.commands().len().max(1);
        }
        Stop::Again
    }

    /// Executes the commands of a pipeline. If this must stop, returns why.
    #[inline(always)]
    fn run_pipeline(
        &mut self,
        pipeline: &Pipeline<'_>,
        input_bytes: usize,
        consumed: &mut usize,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        let mut needs_no_checks = self.client.needs_no_checks(context.dispatcher);
        for command in pipeline.commands() {
            if context.output.is_full() {
                return Some(Stop::Wait);
            }
            *consumed = input_bytes - command.bytes_left;
            let (args, first) = (pipeline.args(command), pipeline.first_key(command));
            if needs_no_checks
                && command.spec.has_one_key
                && let Some(first) = first
                && self
                    .client
                    .try_unchecked((command.spec, args), first, context)
            {
                if context.dispatcher.is_slice_over() {
                    return Some(Stop::Again);
                }
                continue;
            }
            self.client.is_last_command = command.bytes_left == 0;
            let request = &mut Request {
                spec: command.spec,
                argv: Argv { args, staged: &[] },
                chains: &mut Vec::new(),
                first,
                form: self.next_form(),
            };
            if let Some(stop) =
                stop_after(self.client.submit(request, context), &self.client, context)
            {
                return Some(stop);
            }
            needs_no_checks = self.client.needs_no_checks(context.dispatcher);
        }
        None
    }

    /// Takes one step in a command that is incomplete, long, inline or wrong.
    #[inline(never)]
    fn decode_step(
        &mut self,
        input: &[u8],
        consumed: &mut usize,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        if context.output.is_full() {
            return Some(Stop::Wait);
        }
        if self.decoder.is_inside_command() {
            match self.prepare_part(input.len() - *consumed, context) {
                Ok(()) => {}
                Err(Halt::Wait(event)) => return Some(stop_for(event, context)),
                Err(_) => {
                    context.dispatcher.cleanups.free(&mut self.body.take());
                    self.decoder
                        .refuse(fulmar_protocol::CommandError::OutOfMemory);
                }
            }
        }
        if self.decoder.is_guarded() && self.client.state.is_authenticated() {
            self.decoder.trust(
                context.dispatcher.process().config.value_bytes_max,
                long_argument,
            );
        }
        // A frame borrows from the decoder while the other fields are used to execute it.
        let mut decoder = std::mem::replace(&mut self.decoder, Decoder::guarded());
        let stop = self.handle(
            decoder.decode(&input[*consumed..], &mut Slices::new()),
            consumed,
            context,
        );
        decoder.release();
        self.decoder = decoder;
        stop
    }

    fn handle(
        &mut self,
        decoded: Decoded<'_>,
        consumed: &mut usize,
        context: &mut Context<'_, '_>,
    ) -> Option<Stop> {
        match decoded {
            Decoded::Need => return Some(Stop::NeedInput),
            Decoded::Skip { consumed: used } => *consumed += used,
            Decoded::Command {
                frame,
                consumed: used,
            } => {
                *consumed += used;
                self.client.is_last_command = false;
                let (chains, form) = (&mut self.body.take(), self.next_form());
                let submitted = self
                    .client
                    .submit_args((frame.argv(), chains), form, context);
                return stop_after(submitted, &self.client, context);
            }
            Decoded::StagedBegin {
                key,
                staged,
                consumed: used,
            } => {
                *consumed += used;
                self.body
                    .begin_for(&self.client.state.user, key, staged.bytes_count, context);
            }
            Decoded::StagedPart {
                bytes,
                consumed: used,
            } => {
                *consumed += used;
                self.body.push(bytes, context);
            }
            Decoded::Refused {
                error,
                consumed: used,
            } => {
                *consumed += used;
                let form = self.next_form();
                self.client
                    .refuse(None, &error, (&mut self.body.take(), form), context);
            }
            Decoded::Error(error) => {
                context.dispatcher.cleanups.free(&mut self.body.take());
                if error == WireError::Tls {
                    let client = &self.client.state.address;
                    tracing::info!(%client, "disconnected: the client uses TLS on a plaintext port");
                }
                error.write_to(context.output.writer());
                return Some(Stop::Close);
            }
        }
        None
    }

    fn prepare_part(&mut self, input_bytes: usize, context: &mut Context<'_, '_>) -> Attempt {
        let bytes = (self.decoder.buffered_bytes(), input_bytes);
        self.body.prepare_part(bytes, &mut self.client, context)
    }

    /// The form of the next command's reply.
    #[inline]
    fn next_form(&mut self) -> ReplyForm {
        let state = &mut self.client.state;
        match state.replying {
            Replying::On => return ReplyForm::Resp(state.version()),
            Replying::Skip => state.replying = Replying::On,
            Replying::Off => {}
        }
        ReplyForm::Silent
    }

    /// Releases what it has in shards.
    pub(crate) fn close(&mut self, dispatcher: &mut Dispatcher<'_>) {
        dispatcher.cleanups.free(&mut self.body.take());
        self.client.close(dispatcher);
    }
}
