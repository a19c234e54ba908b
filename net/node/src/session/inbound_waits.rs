//! WAITs of another node's clients, as far as they concern ranges of this node.
//!
//! A request is answered when enough followers have all writes that were made before it, or when its time is
//! over. Answers may come in another order than the requests.

use fulmar_cluster::{Epoch, RangeSet, Time};

use crate::request::acknowledgements::Acknowledgements;
use crate::request::{Attempt, Context, Event};
use crate::shards::dispatch::with_sink;
use crate::shards::message::ReplyForm;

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
    /// Adds a request. Its arguments are the number of followers, the time limit, the epoch up to which terms
    /// count, and the ranges. `None` if it is invalid.
    pub(super) fn begin(
        &mut self,
        form: ReplyForm,
        args: &[&[u8]],
        context: &mut Context<'_, '_>,
    ) -> Option<Attempt> {
        let &[needed, ms, epoch, ranges] = args else {
            return None;
        };
        let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u64>().ok();
        let needed = usize::try_from(number(needed)?).ok()?;
        let (ms, epoch) = (number(ms)?, Epoch(number(epoch)?));
        let ranges = RangeSet::decode(ranges)?;
        if context.output.pending_count() > 0 {
            return Some(Err(Event::Reply.into()));
        }
        if self.0.len() >= WAITS_MAX {
            return Some(Err(Event::Reply.into()));
        }
        let now = context.dispatcher.now().cluster_time();
        let mut wait = InboundWait {
            form,
            deadline: Time(now.0.saturating_add(ms)),
            acknowledgements: Acknowledgements::new(&ranges, epoch, needed),
        };
        if !wait.check(context) {
            return Some(Err(Event::Turn.into()));
        }
        if !wait.answer(now, context) {
            self.0.push(wait);
            context.dispatcher.wakeups.waiting.push(context.id);
        }
        Some(Ok(()))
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

    /// When the first request expires; `None` if there is none.
    pub(super) fn wakes_at(&self) -> Option<Time> {
        self.0.iter().map(|wait| wait.deadline).min()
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
            return false;
        }
        let count = i64::try_from(self.acknowledgements.count()).unwrap_or(i64::MAX);
        with_sink(self.form, context.output.replies(), |sink| {
            sink.integer(count);
        });
        true
    }
}
