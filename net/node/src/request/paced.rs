//! Executes a write at the pace of its replicas.

use fulmar_cluster::{Range, ShardIndex};
use fulmar_commands::table::{CommandId, CommandSpec};

use super::{Client, Context, Origin, Request};
use crate::dispatch::HeldReply;
use crate::dispatch::halt::{Attempt, Event};
use crate::shards::message::LargeWrites;
use crate::wire::form::ReplyForm;

impl Client {
    /// Like [`execute`](Self::execute), for a request that may write in a cluster.
    #[inline(never)]
    pub(super) fn execute_paced(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if context.dispatcher.nodes().is_some() && self.is_held_back(request, context) {
            context.dispatcher.report_held_back();
            context.dispatcher.contenders.keep_place(context.contender);
            return Err(Event::Replicas.into());
        }
        let start = (
            context.output.writer().len(),
            context.output.reserved_count(),
        );
        match context.dispatcher.confirmations.shares {
            None => self.execute(request, context)?,
            Some(_) => self.execute_confirmed(request, context)?,
        }
        if !request.spec.has_one_key {
            context.dispatcher.limit_old_values(context.tokens);
        }
        let writes = context.tokens.take_large_writes();
        // Otherwise its reply is still to be made.
        if !writes.is_empty()
            && context.output.reserved_count() == start.1
            && self.waiting.is_none()
        {
            context.hold_reply(start.0, request.form, writes);
        }
        Ok(())
    }

    #[inline]
    fn is_held_back(&self, request: &Request<'_, '_>, context: &Context<'_, '_>) -> bool {
        let is_held_back = match request.first {
            Some((shard, key)) if request.spec.has_one_key && request.spec.is_write() => (context
                .dispatcher)
                .is_held_back(*shard, Range::from_index(key.range()), context.tokens),
            // The parts of a watched transaction must follow their reservations at once.
            _ if request.spec.id == CommandId::EXEC => {
                self.transaction.guard_owner().is_none()
                    && (self.transaction.commands())
                        .any(|(spec, args)| context.holds_back(spec, &args))
            }
            _ => context.holds_back(request.spec, request.argv.args),
        };
        // One that has come back from another node has little time left.
        is_held_back && !matches!(self.origin, Origin::Returned)
    }
}

impl Context<'_, '_> {
    fn holds_back(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let (dispatcher, process) = (&*self.dispatcher, self.dispatcher.process());
        let is_any_closed = || {
            (0..process.config.shards)
                .any(|shard| dispatcher.is_held_back(ShardIndex(shard), None, self.tokens))
        };
        let mut ranges = spec.keys_in(args).map(Range::of).peekable();
        spec.is_write()
            && match ranges.peek() {
                None => is_any_closed(),
                Some(_) => ranges.any(|range| {
                    dispatcher.is_held_back(process.homes.home(range), Some(range), self.tokens)
                }),
            }
    }

    /// Takes the last reply, which begins at `start`, out of the output until the replicas have its writes.
    #[cold]
    pub(super) fn hold_reply(&mut self, start: usize, form: ReplyForm, writes: LargeWrites) {
        debug_assert!(
            start <= self.output.writer().len(),
            "nothing was sent since its command began"
        );
        let reply = self.output.replies().split_off(start);
        if reply.is_empty() {
            return;
        }
        let destination = self.reply_later(form);
        self.dispatcher.held_replies.push(HeldReply {
            destination,
            reply,
            writes,
        });
    }
}
