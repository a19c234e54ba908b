//! Commands on many keys, which are executed a slice per turn so that other clients don't wait for them.

use fulmar_commands::SlicedCommand;
use fulmar_protocol::CommandError;
use fulmar_shard::{Access, Outcome};

use super::retry::Retry;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::request::{Client, Context, Job, Stage};
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::pending::Pending;

pub(crate) struct Slices {
    pub(crate) sliced: Box<SlicedCommand>,
    /// The time that the slices so far have taken.
    pub(crate) us: u64,
    /// It counts on finding all keys at this node, and begins again if they leave.
    pub(crate) needs_all_ranges: bool,
}

impl Job for Slices {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let Self {
            sliced,
            us,
            needs_all_ranges,
        } = self;
        let mask = sliced.shards_needed(context.dispatcher.placement());
        if !context.try_take(&mask) {
            return Err(Event::Turn.into());
        }
        let (budget, now) = (
            &context.dispatcher.process().budget,
            context.dispatcher.now().time,
        );
        if !sliced.is_begun()
            && !sliced.spec().is_write()
            && budget.delays_leases(&mut client.transit, context.tokens, now)
        {
            return Err(Event::Memory.into());
        }
        let spec = sliced.spec();
        if *needs_all_ranges && !sliced.is_begun() && !client.can_read_all(spec, &mask, context) {
            client.begin(
                Retry::new(spec, Pending::of(&sliced.args()), Event::Turn),
                form,
            );
            return Ok(());
        }
        let dispatcher = &mut *context.dispatcher;
        if mask
            .iter()
            .any(|shard| context.tokens.shard(shard).has_locks())
        {
            dispatcher.await_locks(spec, &sliced.next_args(), &mask, context.tokens)?;
        }
        if dispatcher.disk.is_some() {
            let args = sliced.next_args();
            match dispatcher.await_strings(&[(spec, &args)], client.state.database, context.tokens)
            {
                // It is too late for one error, so each key gets it.
                Err(Halt::Refuse(error)) if sliced.is_begun() => {
                    let is_over = with_sink(form, context.output.replies(), |sink| {
                        sliced.refuse_slice(&error, sink)
                    });
                    return if is_over {
                        Ok(())
                    } else {
                        Err(Event::Turn.into())
                    };
                }
                awaited => awaited?,
            }
        }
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
        let walked_bytes = sliced.is_walking().then(|| sliced.heap_bytes());
        let mut shards = client.shards(context.tokens, dispatcher);
        let is_over = with_sink(form, context.output.replies(), |sink| {
            sliced.step(&mut shards, dispatcher.now(), sink)
        });
        *us += dispatcher.host().clock_us().saturating_sub(since_us);
        if !is_over {
            if let Some(before) = walked_bytes {
                context.reserve_list(before, sliced.heap_bytes())?;
            }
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
