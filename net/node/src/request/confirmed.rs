//! Executes a request that may use keys of shares with `CONFIRM replicas`, and holds its reply.
//!
//! It runs on its client's core, unsplit and without further jobs. So its reply is made here or by a long command.

use fulmar_cluster::Range;
use fulmar_cluster::replication::{Room, WriteKind};
use fulmar_commands::table::{CommandId, Handler, Scope};
use fulmar_engine::{Database, ShareId};
use fulmar_protocol::CommandError;
use fulmar_shard::{Access, Bug, UNASKED_BYTES_MAX};

use super::execute::route_of;
use super::{Client, Context, Request};
use crate::dispatch::Dispatcher;
use crate::dispatch::confirmations::{ConfirmedRanges, add_confirmed, admit_confirmed};
use crate::dispatch::halt::{Attempt, Event};
use crate::dispatch::prepare::Command;
use crate::dispatch::replica_room::{Stored, kind_of, room_at_replicas};
use crate::forward::forwards::{Destination, Target};
use crate::process::Process;

/// A pipeline waits while the unconfirmed writes to its share take this fraction of a replica's room. So they fit the log too.
const PIPELINED_DIVISOR: usize = 32;
/// How long a write waits that is too long for that room: a few of the replica's ticks.
const ROOM_WAIT_MS: u64 = 300;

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
        let mut visit_uses = |(spec, args): Command<'_>| {
            selected = spec.selected_database(args, all).unwrap_or(selected);
            for database in spec.used_databases(args, selected, all) {
                visit((spec, args), database);
            }
        };
        if request.spec.id == CommandId::EXEC {
            (self.transaction.commands()).for_each(|(spec, args)| visit_uses((spec, &args)));
        } else if request.spec.is_on_data() {
            visit_uses((request.spec, request.argv.args));
        }
    }

    /// Refuses a write for which a replica has no room, and delays one that may not fit behind the unconfirmed ones.
    fn admit_at_replicas(
        &mut self,
        request: &Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let Some((room, share, kind)) = self.least_room(request, context) else {
            return Ok(());
        };
        let bytes = self.bytes_of(request);
        let stored = Stored {
            share,
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
        };
        let (earlier, free) = (
            stored.unconfirmed_bytes(context.dispatcher.process()),
            room.bytes as usize,
        );
        let is_pipelined = context.output.passed_count() > 0;
        if !room.fits(kind, bytes) {
            // Earlier commands may have made room that the replica has yet to tell of.
            let is_early = context.now() < context.waits_since().plus_ms(ROOM_WAIT_MS);
            return Err(if is_pipelined && self.origin.can_wait() {
                Event::Reply.into()
            } else if kind <= room.kind && bytes > UNASKED_BYTES_MAX && is_early {
                Event::Cluster.into()
            } else {
                CommandError::OutOfMemory.into()
            });
        }
        if is_pipelined && earlier > (free / PIPELINED_DIVISOR).max(UNASKED_BYTES_MAX) {
            return Err(self.confirmation_event().into());
        }
        if earlier > 0 && earlier + bytes > free {
            return Err(Event::Cluster.into());
        }
        self.stored = Some(stored);
        Ok(())
    }

    /// The least room for a request's keys, its share, and the kind of write; `None` if the room is ample or not needed.
    fn least_room(
        &self,
        request: &Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Option<(Room, ShareId, WriteKind)> {
        let (process, shares) = (
            context.dispatcher.process(),
            context.dispatcher.confirmations.shares.as_ref()?,
        );
        let mut writes = (self.transaction.commands()).filter(|(spec, _)| spec.is_write());
        let (has_several_writes, is_alone) =
            (writes.nth(1).is_some(), request.spec.id != CommandId::EXEC);
        let (mut least, mut kind) = (None, WriteKind::Draining);
        self.for_each_use(request, process, |(spec, args), database| {
            kind = kind.max(match spec.scope {
                _ if !spec.is_write() => return,
                Scope::Script if has_several_writes => WriteKind::Compound,
                // Its first write decides.
                Scope::Script => WriteKind::Draining,
                _ if spec.only_drains() => return,
                _ => kind_of(spec, is_alone),
            });
            let keys = spec.stored_keys_in(args);
            let room = room_at_replicas(keys, (database, shares), context.tokens, process);
            least = least.into_iter().chain(room).min_by_key(|one| one.0);
        });
        least.map(|(room, share)| (room, share, kind))
    }

    /// What a request waits for behind its connection's unconfirmed ones. A link must go on for its other clients.
    fn confirmation_event(&self) -> Event {
        match self.origin.can_wait() {
            true => Event::Reply,
            false => Event::Cluster,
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
            return Err(self.confirmation_event().into());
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
        let stored = self.stored.take();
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
                (confirmation, is_write, stored),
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
