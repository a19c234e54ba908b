//! A reply of very many elements, which is made a part per turn so that other clients don't wait for it.
//!
//! The parts are kept until all are there, since the read may be given up. The command is then executed again, at once.

use std::collections::VecDeque;

use fulmar_commands::table::CommandSpec;
use fulmar_shard::{LongRead, Progress, ShardMask};

use super::pending::Pending;
use super::{Attempt, Client, Context, Event, Request};
use crate::connection::replies::Replies;
use crate::shards::dispatch::with_sink;
use crate::shards::message::ReplyForm;

/// Such a reply.
pub(super) struct LongReply {
    command: (&'static CommandSpec, Pending),
    /// `None` once all parts are made.
    read: Option<LongRead>,
    parts: VecDeque<Vec<u8>>,
    parts_bytes: usize,
}

impl LongReply {
    pub(super) fn new(request: &Request<'_, '_>, read: LongRead) -> Self {
        Self {
            command: (request.spec, Pending::of(request.argv.args)),
            read: Some(read),
            parts: VecDeque::new(),
            parts_bytes: 0,
        }
    }

    /// A read has reserved the memory of its parts.
    pub(super) fn heap_bytes(&self) -> usize {
        self.command.1.heap_bytes() + self.read.as_ref().map_or(self.parts_bytes, |_| 0)
    }

    /// Makes the next part, or passes one on. Returns the command if that has to be executed again.
    pub(super) fn step(
        &mut self,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt<Option<(&'static CommandSpec, Pending)>> {
        let Some(read) = &mut self.read else {
            let part = self.parts.pop_front().unwrap_or_default();
            self.parts_bytes -= part.len();
            context.output.replies().bytes.extend_from_slice(&part);
            return match self.parts.is_empty() {
                true => Ok(None),
                false => Err(Event::Turn.into()),
            };
        };
        let (dispatcher, mut mask) = (&*context.dispatcher, ShardMask::EMPTY);
        mask.insert(dispatcher.placement().place(read.key()).0);
        if !dispatcher.try_take_all(context.tokens, &mask) {
            return Err(Event::Turn.into());
        }
        let (mut shards, mut part) = (dispatcher.shards(context.tokens, None), Replies::default());
        match with_sink(form, &mut part, |sink| {
            read.step(&mut shards, dispatcher.now(), sink)
        }) {
            Progress::More => {}
            Progress::Done => self.read = None,
            Progress::GivenUp => {
                let (spec, args) = &self.command;
                return Ok(Some((spec, Pending::of(&args.args()))));
            }
        }
        part.bytes.shrink_to_fit();
        self.parts_bytes += part.bytes.len();
        self.parts.push_back(part.bytes);
        Err(Event::Turn.into())
    }
}

impl Client {
    /// Whether a request may get such a reply. An invalidation must not overtake the reply that it is about.
    #[inline(always)]
    pub(super) fn may_read_later(
        &self,
        request: &Request<'_, '_>,
        context: &Context<'_, '_>,
    ) -> bool {
        request.spec.reads_range
            && context.dispatcher.process().has_large_collections()
            && matches!(request.form, ReplyForm::Resp(_))
            && self.origin.can_wait()
            && context.aside.is_none()
            && !self.state.tracking.is_on
            && !self.reads_at_once
    }
}
