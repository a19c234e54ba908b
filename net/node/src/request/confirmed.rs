//! Executes a request that may use keys of shares with `CONFIRM replicas`, and holds its reply.
//!
//! It runs on its client's core, unsplit and without further jobs. So its reply is made here or by a long command.

use fulmar_cluster::Range;
use fulmar_commands::table::{CommandId, Handler, Scope};
use fulmar_shard::{Access, Bug};

use super::execute::route_of;
use super::{Client, Context, Request};
use crate::dispatch::Dispatcher;
use crate::dispatch::confirmations::{ConfirmedRanges, add_confirmed, admit_confirmed};
use crate::dispatch::halt::{Attempt, Event};
use crate::forward::forwards::{Destination, Target};
use crate::forward::gather::SELECT;

impl Client {
    /// `None` for any other request. Neither replicas nor hot copies answer such a one.
    #[inline(never)]
    pub(super) fn attempt_confirmed(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Option<Attempt> {
        self.needs_primary = !self
            .confirmed_ranges(request, context.dispatcher)
            .is_empty();
        let attempt = (self.needs_primary || self.may_use_confirmed(request)).then(|| {
            match self.place_unless_copied(request, context)? {
                Some(place) => self.attempt_at(place, request, context),
                None => Ok(()),
            }
        });
        self.needs_primary = false;
        attempt
    }

    /// The ranges in which a request names such keys.
    pub(super) fn confirmed_ranges(
        &self,
        request: &Request<'_, '_>,
        dispatcher: &Dispatcher<'_>,
    ) -> ConfirmedRanges {
        let (mut ranges, mut database) = (ConfirmedRanges::new(), Some(self.state.database));
        match &dispatcher.confirmations.shares {
            _ if Bug::ShowsUnconfirmed.is_on() && !self.writes_with(request) => {}
            Some(shares) if request.spec.id == CommandId::EXEC => {
                for (spec, args) in self.transaction.commands() {
                    database.take_if(|_| spec.id == SELECT);
                    add_confirmed((spec, &args), database, shares, &mut ranges);
                }
            }
            Some(shares) if request.spec.is_on_data() => {
                add_confirmed(
                    (request.spec, request.argv.args),
                    database,
                    shares,
                    &mut ranges,
                );
            }
            _ => {}
        }
        ranges
    }

    /// Whether it may be about such keys without naming them.
    fn may_use_confirmed(&self, request: &Request<'_, '_>) -> bool {
        match request.spec.id {
            CommandId::EXEC => self.transaction.has_script(),
            CommandId::RECEIPT => true,
            _ => request.spec.scope == Scope::Script,
        }
    }

    /// Like [`execute`](Self::execute), and for any request.
    #[inline(never)]
    pub(super) fn execute_confirmed(
        &mut self,
        request: &mut Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let ranges = self.confirmed_ranges(request, context.dispatcher);
        if ranges.is_empty() && !self.may_use_confirmed(request) {
            return self.execute(request, context);
        }
        if context.dispatcher.confirmations.is_full() && context.output.passed_count() > 0 {
            // A link must go on for its other clients.
            return Err(if self.origin.can_wait() {
                Event::Reply
            } else {
                Event::Cluster
            }
            .into());
        }
        let command = match request.spec.handler {
            Handler::Server(parse) => Some(parse(request.argv.args)?),
            Handler::Data(_) | Handler::Script => None,
        };
        let (start, is_write) = (context.output.writer().len(), self.writes_with(request));
        self.confirmed = Some(ranges);
        let attempt = self.execute_on_held(
            request,
            command.as_ref(),
            &route_of(request, context.dispatcher),
            context,
        );
        if let Some(ranges) = self.confirmed.take()
            && attempt.is_ok()
            && let Some(confirmation) = context
                .dispatcher
                .begin_confirmation(&ranges, context.tokens)
        {
            let (reply, form) = (context.output.replies().take_from(start), request.form);
            let is_passed = context.aside.is_none();
            let destination = match is_passed {
                true => Destination {
                    connection: context.id,
                    target: Target::Reply(context.output.reserve_passed()),
                    form,
                },
                false => context.reply_later(form),
            };
            context.dispatcher.hold_until_confirmed(
                (destination, reply),
                (confirmation, is_write),
                is_passed,
            );
        }
        attempt
    }

    /// Whether it can overtake only commands on other keys, as any command on one key may.
    pub(super) fn may_overtake(
        &self,
        request: &Request<'_, '_>,
        dispatcher: &Dispatcher<'_>,
    ) -> bool {
        self.confirmed.is_some()
            && request.spec.has_one_key
            && !self.marks_shards()
            && request
                .first
                .is_some_and(|&(shard, _)| !dispatcher.has_batches_for(shard))
    }

    /// The last step of its preparation.
    #[inline(never)]
    pub(super) fn prepare_confirmed(
        &mut self,
        request: &Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let (is_write, process) = (self.writes_with(request), context.dispatcher.process());
        let ranges = self.confirmed.get_or_insert_default();
        // A receipt does not say which keys its write has used. Those of the cache need it in a minority too.
        let is_optional = request.spec.id == CommandId::RECEIPT && ranges.is_empty();
        ranges.extend(is_optional.then(|| (Range::of(request.argv.args[1]), 0)));
        match admit_confirmed(ranges, is_write, context.tokens, process) {
            Err(_) if is_optional => ranges.clear(),
            admitted => admitted?,
        }
        if request.spec.has_one_key
            && let [(range, _)] = ranges[..]
        {
            context
                .tokens
                .shard(process.homes.home(range))
                .limit_to_one_key();
        }
        // A read adds to the log too, which would keep a hand-over from ending.
        let is_paused = |&(range, _): &(Range, _)| {
            context
                .tokens
                .shard(process.homes.home(range))
                .is_paused(range, Access::Write)
        };
        match !is_write && ranges.iter().any(is_paused) {
            true => Err(Event::Cluster.into()),
            false => Ok(()),
        }
    }

    fn writes_with(&self, request: &Request<'_, '_>) -> bool {
        request.spec.is_write() || request.spec.id == CommandId::EXEC && self.transaction.writes()
    }
}
