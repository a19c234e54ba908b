//! A reply of very many elements, which is made a part per turn so that other clients don't wait for it.
//!
//! The parts are kept until all are there, since the read may be given up. The command is then executed again, at once.
//! If there is no memory for that, each part is sent when it is made, and a read that is given up breaks off its reply.

use std::collections::VecDeque;

use fulmar_commands::table::CommandSpec;
use fulmar_protocol::node::{Encoder, PART_BYTES_MAX};
use fulmar_shard::{LongRead, Progress};

use super::retry::Retry;
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Event};
use crate::request::{Client, Context, Job, Request, Stage};
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::pending::Pending;
use crate::wire::replies::Replies;

pub(crate) struct LongReply {
    spec: &'static CommandSpec,
    args: Pending,
    /// `None` once all parts are made.
    read: Option<LongRead>,
    parts: VecDeque<Vec<u8>>,
    parts_bytes: usize,
    sent_bytes: u64,
    has_begun: bool,
}

impl LongReply {
    pub(crate) fn new(request: &Request<'_, '_>, read: LongRead) -> Self {
        Self {
            spec: request.spec,
            args: Pending::of(request.argv.args),
            read: Some(read),
            parts: VecDeque::new(),
            parts_bytes: 0,
            sent_bytes: 0,
            has_begun: false,
        }
    }

    fn break_off(&self, client: &mut Client, form: ReplyForm, out: &mut Vec<u8>) {
        tracing::warn!(
            "a large reply was aborted: there was no memory to copy it, and its value was flushed, evicted or heavily changed, or its client stopped reading"
        );
        if let ReplyForm::Node { request, .. } = form {
            Encoder::new(out).abort(request, self.sent_bytes);
        } else {
            client.state.is_closing = true;
        }
    }

    fn send_part(&mut self, form: ReplyForm, out: &mut Vec<u8>) {
        debug_assert!(!self.parts.is_empty());
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let part = self.parts.pop_front().unwrap_or_default();
        self.parts_bytes -= part.len();
        let ReplyForm::Node { request, .. } = form else {
            return out.extend_from_slice(&part);
        };
        let mut encoder = Encoder::new(out);
        if is_first {
            encoder.reply(request, None, &[], false);
        }
        for bytes in part.chunks(PART_BYTES_MAX) {
            encoder.part(request, self.sent_bytes, bytes, false);
            self.sent_bytes += bytes.len() as u64;
        }
        if self.parts.is_empty() && self.read.is_none() {
            encoder.part(request, self.sent_bytes, &[], true);
        }
    }
}

impl Job for LongReply {
    /// Makes the next part, or passes one on.
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if context.output.is_full() {
            return Err(Event::Reply.into());
        }
        let Some(read) = &mut self.read else {
            self.send_part(form, context.output.writer());
            return match self.parts.is_empty() {
                true => Ok(()),
                false => Err(Event::Step.into()),
            };
        };
        context.take_patiently(&context.dispatcher.placement().shard_of(read.key()).into())?;
        let dispatcher = &*context.dispatcher;
        let (mut shards, mut part) = (dispatcher.shards(context.tokens, None), Replies::default());
        match with_sink(form.unframed(), &mut part, |sink| {
            read.step(&mut shards, dispatcher.now(), sink)
        }) {
            Progress::More => {}
            Progress::Done => self.read = None,
            Progress::GivenUp if self.has_begun => {
                self.break_off(client, form, context.output.writer());
                return Ok(());
            }
            Progress::GivenUp => {
                (self.read, client.reads_at_once) = (None, true);
                client.begin(
                    Retry::new(self.spec, std::mem::take(&mut self.args), Event::Turn),
                    form,
                );
                return Ok(());
            }
        }
        part.bytes.shrink_to_fit();
        self.parts_bytes += part.bytes.len();
        self.parts.push_back(part.bytes);
        if self.read.as_ref().is_some_and(|read| !read.has_room()) {
            self.send_part(form, context.output.writer());
        }
        Err(Event::Step.into())
    }

    fn end(&mut self, dispatcher: &mut Dispatcher<'_>) {
        if let Some(read) = self.read.take() {
            let shard = dispatcher.placement().shard_of(read.key());
            dispatcher.cleanups.end_read(shard, read);
        }
    }

    /// A read has reserved the memory of its parts.
    fn heap_bytes(&self) -> usize {
        self.args.heap_bytes() + self.read.as_ref().map_or(self.parts_bytes, |_| 0)
    }

    fn stage(&self) -> Stage {
        Stage::Replying
    }
}
