//! WAITs of another node's clients, as far as they concern ranges of this node.
//!
//! A request is answered when enough followers have all writes that were made before it, or when its time is
//! over. Answers may come in another order than the requests.

use fulmar_cluster::{RangeSet, Time};
use fulmar_protocol::node::ForwardStatus;

use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::forward::node_request::AcksRequest;
use crate::request::Context;
use crate::request::acknowledgements::Acknowledgements;
use crate::wire::form::{ReplyForm, with_sink};

/// The most open requests of one connection; further ones wait until one is answered.
const WAITS_MAX: usize = 4_096;

/// The open requests of a connection.
#[derive(Default)]
pub(super) struct InboundWaits(Vec<InboundWait>);

struct InboundWait {
    form: ReplyForm,
    deadline: Time,
    acknowledgements: Acknowledgements,
}

impl InboundWaits {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn begin(
        &mut self,
        request: AcksRequest<'_>,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let ranges =
            RangeSet::decode(request.ranges).ok_or(Halt::Return(ForwardStatus::Refused))?;
        context.require_no_pending()?;
        if self.0.len() >= WAITS_MAX {
            return Err(Event::Reply.into());
        }
        let mut wait = InboundWait {
            form,
            deadline: Time(context.now().0.saturating_add(request.ms)),
            acknowledgements: Acknowledgements::new(&ranges, request.epoch, request.needed),
        };
        if !wait.check(context) {
            return Err(Event::Turn.into());
        }
        if !wait.answer(context.now(), context) {
            self.0.push(wait);
        }
        Ok(())
    }

    /// Answers the requests that are complete; false if a token was taken.
    #[inline]
    pub(super) fn run(&mut self, context: &mut Context<'_, '_>) -> bool {
        self.0.is_empty() || self.run_some(context)
    }

    fn run_some(&mut self, context: &mut Context<'_, '_>) -> bool {
        let now = context.dispatcher.now().cluster_time();
        let mut has_checked = true;
        self.0.retain_mut(|wait| {
            has_checked &= wait.check(context);
            !wait.answer(now, context)
        });
        has_checked
    }
}

impl InboundWait {
    /// Checks the ranges; false if a token is taken.
    fn check(&mut self, context: &mut Context<'_, '_>) -> bool {
        let placement = *context.dispatcher.placement();
        let is_taken = context.try_take(&self.acknowledgements.shards(&placement));
        if is_taken {
            self.acknowledgements.check(&placement, context.tokens);
        }
        is_taken
    }

    /// Answers the request if it is complete; true if it was.
    fn answer(&self, now: Time, context: &mut Context<'_, '_>) -> bool {
        if !self.acknowledgements.is_enough() && now < self.deadline {
            context.dispatcher.wait_for_acks(context.id, self.deadline);
            return false;
        }
        let count = i64::try_from(self.acknowledgements.count()).unwrap_or(i64::MAX);
        with_sink(self.form, context.output.replies(), |sink| {
            sink.integer(count);
        });
        true
    }
}
