//! Commands on many keys, which are executed a slice per turn so that other clients don't wait for them.

use fulmar_commands::SlicedCommand;
use fulmar_protocol::CommandError;
use fulmar_shard::{Access, OVERDRAFT_BYTES_MAX, Outcome};

use crate::dispatch::WAIT_MS_MAX;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::request::{Client, Context, Job, Stage};
use crate::wire::form::{ReplyForm, with_sink};

pub(crate) struct Slices {
    pub(crate) sliced: Box<SlicedCommand>,
    /// The time that the slices so far have taken.
    pub(crate) us: u64,
}

impl Client {
    /// Thousands of leases take memory, too. If there is none, a read waits a while for those that are being sent.
    fn await_earlier_replies(&mut self, context: &mut Context<'_, '_>) -> Attempt {
        let (dispatcher, mut has_leases) = (&mut *context.dispatcher, false);
        if dispatcher.process().budget.overdraft_bytes() > OVERDRAFT_BYTES_MAX {
            context
                .tokens
                .for_each(|shard| has_leases |= shard.cache().stats().leased_bytes > 0);
        }
        let now = dispatcher.now().time;
        if has_leases
            && let waits @ Err(Halt::Wait(_)) =
                dispatcher.memory.wait(&mut self.holding, WAIT_MS_MAX, now)
        {
            return waits;
        }
        self.holding.end_wait();
        Ok(())
    }
}

impl Job for Slices {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let Self { sliced, us } = self;
        let mask = sliced.shards_needed(context.dispatcher.placement());
        if !context.try_take(&mask) {
            return Err(Event::Turn.into());
        }
        if !sliced.is_begun() && !sliced.spec().is_write() {
            client.await_earlier_replies(context)?;
        }
        let (spec, dispatcher) = (sliced.spec(), &mut *context.dispatcher);
        // Keys that have moved since the last slice are not deleted here, since that would only remove a copy.
        if let (true, Some(nodes)) = (spec.is_write(), dispatcher.nodes()) {
            let is_here = nodes.shared().serving().executes(true)
                && (dispatcher.check_ownership(
                    spec,
                    &sliced.next_args(),
                    (Access::Write, None),
                    None,
                    context.tokens,
                ))
                .is_ok();
            match (is_here, sliced.is_begun()) {
                (true, _) => {}
                (false, true) => return Err(CommandError::OutcomeUnknown.into()),
                (false, false) => return Err(CommandError::TryAgain.into()),
            }
        } else if spec.is_write() {
            context
                .tokens
                .for_each(|shard| shard.begin_command(dispatcher.now()));
        }
        let (since_us, tracking) = (dispatcher.host().clock_us(), &dispatcher.process().tracking);
        let executing = tracking.begin(&client.state, dispatcher.core(), &mask, context.tokens);
        if executing.is_some() {
            tracking.track_read(dispatcher.core(), spec, &sliced.next_args());
        }
        let mut shards = client.shards(context.tokens, dispatcher);
        let is_over = with_sink(form, context.output.replies(), |sink| {
            sliced.step(&mut shards, dispatcher.now(), sink)
        });
        *us += dispatcher.host().clock_us().saturating_sub(since_us);
        if !is_over {
            return Err(Event::Turn.into());
        }
        dispatcher.count(spec.id, Outcome::Done);
        dispatcher.record_time(spec.id, &sliced.args(), *us, Some(&client.state));
        Ok(())
    }

    fn heap_bytes(&self) -> usize {
        self.sliced.heap_bytes()
    }

    fn stage(&self) -> Stage {
        Stage::Replying
    }
}
