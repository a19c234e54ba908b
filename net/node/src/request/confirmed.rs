//! Executes a request that may use keys of shares with `CONFIRM replicas`, and holds its reply.
//!
//! It runs on its client's core, unsplit and without further jobs. So its reply is made here or by a long command.

use fulmar_cluster::Range;
use fulmar_cluster::replication::Room;
use fulmar_commands::table::{CommandId, Handler, Scope};
use fulmar_engine::Database;
use fulmar_protocol::CommandError;
use fulmar_shard::{Access, Bug, UNASKED_BYTES_MAX};

use super::execute::route_of;
use super::{Client, Context, Request};
use crate::dispatch::Dispatcher;
use crate::dispatch::confirmations::{
    ConfirmedRanges, add_confirmed, admit_confirmed, room_at_replicas, room_needed_by,
    unconfirmed_bytes,
};
use crate::dispatch::databases::{selected_by, used_by};
use crate::dispatch::halt::{Attempt, Event};
use crate::dispatch::prepare::Command;
use crate::forward::forwards::{Destination, Target};
use crate::process::Process;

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
        let mut ranges = ConfirmedRanges::new();
        if let Some(shares) = &dispatcher.confirmations.shares
            && (!Bug::ShowsUnconfirmed.is_on() || self.writes_with(request))
        {
            self.for_each_use(request, dispatcher.process(), |command, database| {
                add_confirmed(command, database, shares, &mut ranges);
            });
        }
        ranges
    }

    /// Visits each command of a request with each database that it may use.
    fn for_each_use(
        &self,
        request: &Request<'_, '_>,
        process: &Process,
        mut visit: impl FnMut(Command<'_>, Database),
    ) {
        let (mut selected, all) = (self.state.database, process.databases());
        let mut visit_uses = |command: Command<'_>| {
            selected = selected_by(command, all).unwrap_or(selected);
            for database in used_by(command, selected, all) {
                visit(command, database);
            }
        };
        if request.spec.id == CommandId::EXEC {
            (self.transaction.commands()).for_each(|(spec, args)| visit_uses((spec, &args)));
        } else if request.spec.is_on_data() {
            visit_uses((request.spec, request.argv.args));
        }
    }

    /// Refuses a write for which a replica has no room.
    fn admit_at_replicas(
        &self,
        request: &Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let process = context.dispatcher.process();
        let Some(shares) = &context.dispatcher.confirmations.shares else {
            return Ok(());
        };
        let mut writes = (self.transaction.commands()).filter(|(spec, _)| spec.is_write());
        let has_several_writes = writes.nth(1).is_some();
        let (mut room, mut needed) = (Room::AMPLE, Room::FOR_DRAINING);
        self.for_each_use(request, process, |(spec, args), database| {
            let is_script = spec.scope == Scope::Script;
            if spec.is_write() && (is_script || !spec.only_drains()) {
                let keys = spec.stored_keys_in(args);
                room = room.min(room_at_replicas(
                    keys,
                    (database, shares),
                    context.tokens,
                    process,
                ));
                needed = needed.max(match is_script {
                    true if has_several_writes => Room::FOR_STORING,
                    // Its first write decides.
                    true => Room::FOR_DRAINING,
                    false => room_needed_by(spec),
                });
            }
        });
        let bytes = self.bytes_of(request);
        if room >= Room::FOR_STORING {
            needed = Room::for_bytes(bytes);
        }
        if room < needed {
            Err(CommandError::OutOfMemory.into())
        } else if bytes > UNASKED_BYTES_MAX
            && (Room::FOR_STORING..Room::for_bytes(bytes + unconfirmed_bytes(process)))
                .contains(&room)
        {
            // The replica has not counted the writes that are on their way.
            Err(Event::Cluster.into())
        } else {
            Ok(())
        }
    }

    /// About the length of a request, or of the transaction that it executes.
    fn bytes_of(&self, request: &Request<'_, '_>) -> usize {
        match request.spec.id {
            CommandId::EXEC => self.transaction.arguments_bytes(),
            _ => (0..request.argv.args.len())
                .map(|at| request.argv.bytes_count(at))
                .sum(),
        }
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
        let start = context.output.writer().len();
        let written_bytes = self.writes_with(request).then(|| self.bytes_of(request));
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
                (confirmation, written_bytes),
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
        if is_write && !ranges.is_empty() {
            self.admit_at_replicas(request, context)?;
        }
        let ranges = self.confirmed.get_or_insert_default();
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
