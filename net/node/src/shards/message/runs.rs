//! Increments of one counter that follow each other in a batch. Their sender finds them, and the shard executes them as one command.
//!
//! They also stay in the batch one by one. If the combined command has to wait or fails, they are executed like any others.

use fulmar_commands::table::CommandSpec;
use fulmar_commands::{CombinedReply, Deltas, Increment};

use super::{Batch, Request, split_args};
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;

/// A shorter run is cheaper one by one.
const COUNT_MIN: usize = 3;

pub(super) struct Run {
    /// The index of its first command, and the end of the last one's arguments.
    first: usize,
    bytes_end: usize,
    counter: Pending,
    deltas: Deltas,
}

impl Batch {
    /// Adds the last command to a run, if it is an increment. It has the key of the command before it.
    #[inline(never)]
    pub(super) fn extend_run(&mut self, args: &[&[u8]]) {
        let index = self.requests.len() - 1;
        let request = &self.requests[index];
        let is_plain = matches!(request.form, ReplyForm::Resp(_)) && request.write_id.is_none();
        let Some(increment) = Increment::of(request.id, args).filter(|_| is_plain) else {
            return;
        };
        let goes_on = |run: &Run| {
            run.first + run.deltas.count() == index
                && !run.deltas.is_full()
                && run.counter.iter().eq(increment.counter.iter().copied())
        };
        if !self.runs.back().is_some_and(goes_on) {
            if self
                .runs
                .back()
                .is_some_and(|run| run.deltas.count() < COUNT_MIN)
            {
                self.runs.pop_back();
            }
            self.runs.push_back(Run {
                first: index,
                bytes_end: 0,
                counter: Pending::of(increment.counter),
                deltas: Deltas::default(),
            });
        }
        if let Some(run) = self.runs.back_mut() {
            run.deltas.push(increment);
            run.bytes_end = self.bytes.len();
        }
    }

    /// How many commands are to be executed before the next run.
    #[inline]
    pub(crate) fn count_before_run(&self) -> usize {
        self.runs.front().map_or(usize::MAX, |run| {
            run.first.saturating_sub(self.reply_ends.len())
        })
    }

    /// Offers the next run to `execute`, which returns the reply if it has executed that command. Returns the commands that are done by it.
    pub(crate) fn execute_run(
        &mut self,
        execute: impl FnOnce(&Request, (&'static CommandSpec, &[&[u8]])) -> Option<Vec<u8>>,
    ) -> Option<&[Request]> {
        let run = self
            .runs
            .pop_front()
            .filter(|run| run.first == self.reply_ends.len() && run.deltas.count() >= COUNT_MIN)?;
        let (first, mut args) = (&self.requests[run.first], Vec::new());
        split_args(
            &mut &self.bytes[self.bytes_read..],
            first.args_count as usize,
            &mut args,
        );
        let (spec, args) = run.deltas.command(Increment::of(first.id, &args)?);
        let reply = execute(first, (spec, &args))?;
        let reply = CombinedReply::new(&reply);
        for turn in run.deltas.turns() {
            reply.write_for(turn, &mut self.replies.bytes);
            self.reply_ends.push(self.replies.bytes.len());
        }
        self.bytes_read = run.bytes_end;
        Some(&self.requests[run.first..self.reply_ends.len()])
    }
}
