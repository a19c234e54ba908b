//! Commands on many keys, which are executed a slice per turn so that other clients don't wait for them.

use fulmar_cluster::{Epoch, Time};
use fulmar_commands::SlicedCommand;
use fulmar_commands::table::{CommandId, Merge};
use fulmar_protocol::CommandError;
use fulmar_shard::{Outcome, ShardMask};

use super::retry::Retry;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::dispatch::prepare::{Footprint, Ready};
use crate::forward::forwards::FORWARD_MS_MAX;
use crate::request::{Client, Context, Job, Stage};
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::pending::Pending;

pub(crate) struct Slices {
    sliced: Box<SlicedCommand>,
    /// The time that the slices so far have taken.
    us: u64,
    /// It counts on finding all keys at this node, and begins again if they leave.
    needs_all_ranges: bool,
    /// The topology by which its keys are here.
    epoch: Epoch,
    last_slice_at: Time,
}

impl Job for Slices {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (spec, is_begun) = (self.sliced.spec(), self.sliced.is_begun());
        let mask = self.sliced.shards_needed(context.dispatcher.placement());
        context.take_patiently(&mask)?;
        let is_new_topology = context.dispatcher.epoch() != self.epoch;
        let error = match self.prepare(client, &mask, context) {
            Ok(ready) => return self.execute(ready, (client, form), &mask, context),
            Err(Halt::Wait(Event::Cluster)) if is_new_topology && !is_begun => {
                client.begin(
                    Retry::new(spec, Pending::of(&self.sliced.args()), Event::Turn),
                    form,
                );
                return Ok(());
            }
            Err(Halt::Wait(Event::Cluster))
                if is_new_topology
                    || context.now().ms_since(self.last_slice_at) >= FORWARD_MS_MAX =>
            {
                CommandError::TryAgain
            }
            Err(Halt::Refuse(error)) => error,
            Err(halt) => return Err(context.queue_for_locks(halt, spec, &mask)),
        };
        if is_begun && spec.is_write() {
            return Err(CommandError::OutcomeUnknown.into());
        } else if !is_begun || spec.merge() != Some(Merge::ByKey) {
            return Err(error.into());
        }
        // It is too late for one error, so each key gets it.
        match with_sink(form, context.output.replies(), |sink| {
            self.sliced.refuse_slice(&error, sink)
        }) {
            true => Ok(()),
            false => Err(Event::Turn.into()),
        }
    }

    fn heap_bytes(&self) -> usize {
        self.sliced.heap_bytes()
    }

    fn stage(&self) -> Stage {
        Stage::Replying
    }
}

impl Slices {
    pub(crate) fn new(
        sliced: Box<SlicedCommand>,
        client: &Client,
        context: &Context<'_, '_>,
    ) -> Box<Self> {
        Box::new(Self {
            needs_all_ranges: client.state.sees_one_server(context.dispatcher.is_whole()),
            sliced,
            us: 0,
            epoch: context.dispatcher.epoch(),
            last_slice_at: context.now(),
        })
    }

    fn prepare(
        &self,
        client: &mut Client,
        mask: &ShardMask,
        context: &mut Context<'_, '_>,
    ) -> Attempt<Ready> {
        let (spec, args, dispatcher) = (
            self.sliced.spec(),
            self.sliced.next_args(),
            &mut *context.dispatcher,
        );
        if spec.is_write() {
            if dispatcher
                .nodes()
                .is_some_and(|nodes| !nodes.shared().serving().executes(true))
            {
                return Err(CommandError::TryAgain.into());
            }
        } else if !self.sliced.is_begun()
            && dispatcher.process().budget.delays_leases(
                &mut client.transit,
                context.tokens,
                dispatcher.now().time,
            )
        {
            return Err(Event::Memory.into());
        }
        let footprint = Footprint {
            needs_all_ranges: self.needs_all_ranges,
            ..client.footprint((spec, &args), mask, dispatcher)
        };
        Ok(dispatcher.prepare(&footprint, context.tokens)?.0)
    }

    fn execute(
        &mut self,
        _: Ready,
        (client, form): (&Client, ReplyForm),
        mask: &ShardMask,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (spec, sliced, dispatcher) =
            (self.sliced.spec(), &mut self.sliced, &*context.dispatcher);
        self.last_slice_at = context.now();
        let (since_us, tracking) = (dispatcher.host().clock_us(), &dispatcher.process().tracking);
        let executing = tracking.begin(&client.state, dispatcher.core(), mask, context.tokens);
        if executing.is_some() {
            tracking.track_read(dispatcher.core(), spec, &sliced.next_args());
        }
        let walked_bytes = sliced.is_walking().then(|| sliced.heap_bytes());
        let mut shards = client.shards(context.tokens, dispatcher);
        let is_untouched = client.state.is_no_touch && spec.id != CommandId::TOUCH;
        shards
            .tokens
            .for_each(|shard| shard.leave_untouched(is_untouched));
        let is_over = with_sink(form, context.output.replies(), |sink| {
            sliced.step(&mut shards, dispatcher.now(), sink)
        });
        shards.tokens.for_each(|shard| shard.leave_untouched(false));
        self.us += dispatcher.host().clock_us().saturating_sub(since_us);
        if !is_over {
            if let Some(before) = walked_bytes {
                context.reserve_list(before, sliced.heap_bytes())?;
            }
            return Err(Event::Turn.into());
        }
        dispatcher.count(spec.id, Outcome::Done);
        dispatcher.record_time(spec.id, &sliced.args(), self.us, Some(&client.state));
        Ok(())
    }
}
