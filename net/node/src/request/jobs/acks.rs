//! This node's part of a WAIT at another node. It ends when enough followers have all earlier writes, or when its time is over.

use fulmar_cluster::{RangeSet, Time};
use fulmar_protocol::node::ForwardStatus;

use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::forward::node_request::AcksRequest;
use crate::request::acknowledgements::Acknowledgements;
use crate::request::{Client, Context, Job, Stage};
use crate::wire::form::{ReplyForm, with_sink};

struct Acks {
    deadline: Time,
    acknowledgements: Acknowledgements,
}

pub(crate) fn begin(
    request: AcksRequest<'_>,
    context: &mut Context<'_, '_>,
) -> Attempt<Box<dyn Job>> {
    let ranges = RangeSet::decode(request.ranges).ok_or(Halt::Return(ForwardStatus::Refused))?;
    context.require_no_pending()?;
    let mut acknowledgements = Acknowledgements::new(&ranges, request.epoch, request.needed);
    acknowledgements.check(context)?;
    let deadline = Time(context.now().0.saturating_add(request.ms));
    Ok(Box::new(Acks {
        deadline,
        acknowledgements,
    }))
}

impl Job for Acks {
    fn step(&mut self, _: &mut Client, form: ReplyForm, context: &mut Context<'_, '_>) -> Attempt {
        let checked = self.acknowledgements.check(context);
        if !self.acknowledgements.is_enough() && context.now() < self.deadline {
            context.dispatcher.wait_for_acks(context.id, self.deadline);
            checked?;
            return Err(Event::Reply.into());
        }
        let count = i64::try_from(self.acknowledgements.count()).unwrap_or(i64::MAX);
        with_sink(form, context.output.replies(), |sink| sink.integer(count));
        Ok(())
    }

    fn stage(&self) -> Stage {
        Stage::Blocked
    }
}
