//! A reply of very many elements, which is made a part per turn so that other clients don't wait for it.
//!
//! The parts are kept until all are there, since the read may be given up. The command is then executed again, at once.
//! If there is no memory for that, each part is sent when it is made, and a read that is given up breaks off its reply.

use std::collections::VecDeque;

use fulmar_commands::table::CommandSpec;
use fulmar_protocol::node::{Encoder, PART_BYTES_MAX};
use fulmar_shard::{LongRead, Progress, ShardMask};

use super::pending::Pending;
use super::waiting::Work;
use super::{Attempt, Context, Event, Request};
use crate::connection::replies::Replies;
use crate::shards::dispatch::with_sink;
use crate::shards::message::ReplyForm;

/// How such a reply has ended.
pub(crate) enum Ending {
    Sent,
    /// Nothing was sent, and its command must be executed again.
    GivenUp,
    /// Only a part was sent. Another node has been told; a client must be disconnected.
    Broken,
}

/// Such a reply.
pub(crate) struct LongReply {
    command: (&'static CommandSpec, Pending),
    form: ReplyForm,
    /// `None` once all parts are made.
    read: Option<LongRead>,
    parts: VecDeque<Vec<u8>>,
    parts_bytes: usize,
    sent_bytes: u64,
    has_begun: bool,
}

impl LongReply {
    pub(super) fn new(request: &Request<'_, '_>, read: LongRead) -> Self {
        Self {
            command: (request.spec, Pending::of(request.argv.args)),
            form: request.form,
            read: Some(read),
            parts: VecDeque::new(),
            parts_bytes: 0,
            sent_bytes: 0,
            has_begun: false,
        }
    }

    /// A read has reserved the memory of its parts.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.command.1.heap_bytes() + self.read.as_ref().map_or(self.parts_bytes, |_| 0)
    }

    /// Its command, to be executed again.
    pub(super) fn again(&self) -> Work {
        Work::Request(self.command.0, Pending::of(&self.command.1.args()))
    }

    /// Makes the next part, or passes one on.
    pub(crate) fn step(&mut self, context: &mut Context<'_, '_>) -> Attempt<Ending> {
        if context.output.is_full() {
            return Err(Event::Reply.into());
        }
        let Some(read) = &mut self.read else {
            self.send_part(context.output.writer());
            return match self.parts.is_empty() {
                true => Ok(Ending::Sent),
                false => Err(Event::Step.into()),
            };
        };
        let mut mask = ShardMask::EMPTY;
        mask.insert(context.dispatcher.placement().place(read.key()).0);
        if !context.try_take(&mask) {
            return Err(Event::Step.into());
        }
        let dispatcher = &*context.dispatcher;
        let (mut shards, mut part) = (dispatcher.shards(context.tokens, None), Replies::default());
        match with_sink(self.form.unframed(), &mut part, |sink| {
            read.step(&mut shards, dispatcher.now(), sink)
        }) {
            Progress::More => {}
            Progress::Done => self.read = None,
            Progress::GivenUp if self.has_begun => {
                return Ok(self.break_off(context.output.writer()));
            }
            Progress::GivenUp => return Ok(Ending::GivenUp),
        }
        part.bytes.shrink_to_fit();
        self.parts_bytes += part.bytes.len();
        self.parts.push_back(part.bytes);
        if self.read.as_ref().is_some_and(|read| !read.has_room()) {
            self.send_part(context.output.writer());
        }
        Err(Event::Step.into())
    }

    fn break_off(&self, out: &mut Vec<u8>) -> Ending {
        tracing::warn!(
            "a long reply is broken off: there was no memory to copy it, and its key was replaced or its client stopped reading"
        );
        if let ReplyForm::Node { request, .. } = self.form {
            Encoder::new(out).abort(request, self.sent_bytes);
        }
        Ending::Broken
    }

    fn send_part(&mut self, out: &mut Vec<u8>) {
        debug_assert!(!self.parts.is_empty());
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let part = self.parts.pop_front().unwrap_or_default();
        self.parts_bytes -= part.len();
        let ReplyForm::Node { request, .. } = self.form else {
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
