//! Commands on many keys, which are executed a slice per turn so that other clients don't wait for them.

use fulmar_commands::SlicedCommand;
use fulmar_protocol::CommandError;
use fulmar_shard::{Access, Outcome, ShardSet};

use super::{Attempt, Client, Context, Event};
use crate::shards::dispatch::with_sink;
use crate::shards::message::ReplyForm;

impl Client {
    /// Executes the next slice, and adds its time to `us`.
    pub(super) fn run_slice(
        &self,
        sliced: &mut SlicedCommand,
        us: &mut u64,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let mask = sliced.shards_needed(context.dispatcher.placement());
        if !context.try_take(&mask) {
            return Err(Event::Turn.into());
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
        }
        let (since_us, tracking) = (dispatcher.host().clock_us(), &dispatcher.process().tracking);
        let executing = tracking.begin(&self.state, dispatcher.core(), &mask, context.tokens);
        if executing.is_some() {
            tracking.track_read(dispatcher.core(), spec, &sliced.next_args());
        }
        let mut shards = dispatcher.shards(context.tokens, None);
        shards.select(self.state.database);
        shards.endpoint = self.endpoint();
        let is_over = with_sink(form, context.output.replies(), |sink| {
            sliced.step(&mut shards, dispatcher.now(), sink)
        });
        *us += dispatcher.host().clock_us().saturating_sub(since_us);
        if !is_over {
            return Err(Event::Turn.into());
        }
        dispatcher.count(spec.id, Outcome::Done);
        dispatcher.record_time(spec.id, &sliced.args(), *us, Some(&self.state));
        Ok(())
    }
}
