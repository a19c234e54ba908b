//! What a request is executed with.

use fulmar_cluster::Time;
use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_protocol::CommandError;
use fulmar_shard::{
    Account, Charge, Input, LEASED_BYTES_MIN, Purpose, ShardMask, Transit, UNASKED_BYTES_MAX,
    ValueSink,
};

use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::forward::forwards::{Destination, Target};
use crate::host::ConnectionId;
use crate::shards::contenders::Contender;
use crate::shards::token::Tokens;
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::output::Output;
use crate::wire::replies::Replies;

/// A connection's place on its core.
pub(crate) struct Context<'c, 'n> {
    pub(crate) id: ConnectionId,
    pub(crate) tokens: &'c mut Tokens<'n>,
    pub(crate) output: &'c mut Output,
    pub(crate) dispatcher: &'c mut Dispatcher<'n>,
    /// Set if `output` is not the connection's own: where a reply belongs that comes later.
    pub(crate) aside: Option<Target>,
    pub(crate) contender: Contender,
}

impl<'c, 'n> Context<'c, 'n> {
    /// For a connection with its own output.
    #[inline]
    pub(crate) fn new(
        id: ConnectionId,
        tokens: &'c mut Tokens<'n>,
        output: &'c mut Output,
        dispatcher: &'c mut Dispatcher<'n>,
    ) -> Self {
        Self {
            id,
            tokens,
            output,
            dispatcher,
            aside: None,
            contender: Contender::Connection(id),
        }
    }

    pub(crate) fn now(&self) -> Time {
        self.dispatcher.now().cluster_time()
    }

    /// The time from which the deadline of the client's present command counts.
    pub(crate) fn waits_since(&self) -> Time {
        let nodes = self.dispatcher.nodes();
        nodes.map_or_else(|| self.now(), |nodes| nodes.waits_since(self.id))
    }

    /// Waits until the client's earlier commands have been executed by other cores and nodes.
    pub(crate) fn require_no_pending(&self) -> Attempt {
        match self.output.pending_count() {
            0 => Ok(()),
            _ => Err(Event::Reply.into()),
        }
    }

    /// Waits until there is room for `count` short commands to other nodes.
    pub(super) fn require_room(&mut self, count: usize) -> Attempt {
        self.require_room_for(count, || 0)
    }

    /// The same for commands that take so many bytes.
    pub(super) fn require_room_for(
        &mut self,
        count: usize,
        bytes: impl FnOnce() -> usize,
    ) -> Attempt {
        let fits_as_first = || {
            self.output.pending_count() == 0
                && (self.dispatcher.nodes())
                    .is_some_and(|nodes| nodes.has_room_for_first(self.id, count, bytes()))
        };
        if self.dispatcher.can_forward(count) || fits_as_first() {
            return Ok(());
        }
        self.dispatcher.park(self.id);
        Err(Event::Reply.into())
    }

    /// Refuses to forward a write that replies with data if the node is flooded, and this client has a part in that.
    pub(super) fn require_no_flood(&self) -> Attempt {
        match self.dispatcher.process().budget.is_flooded()
            && self.output.bytes() > LEASED_BYTES_MIN
        {
            true => Err(CommandError::OutOfMemory.into()),
            false => Ok(()),
        }
    }

    /// Makes room for `bytes` that the connection is about to take in this turn.
    #[cold]
    pub(crate) fn make_room(
        &mut self,
        kind: Input,
        bytes: usize,
        transit: &mut Transit,
    ) -> Attempt {
        let (budget, now) = (
            &self.dispatcher.process().budget,
            self.dispatcher.now().time,
        );
        let charge = &mut self.dispatcher.memory.reserved;
        Ok(budget.admit(kind, bytes, charge, transit, self.tokens, now)?)
    }

    /// Takes all of `shards`, or queues for them.
    pub(crate) fn take_patiently(&mut self, shards: &ShardMask) -> Result<(), Event> {
        self.dispatcher
            .take_all(shards, self.contender, self.tokens)
    }

    /// The same for a command that gets BUSY instead of waiting for ever.
    pub(super) fn take(&mut self, shards: &ShardMask) -> Attempt {
        if self.tokens.is_any_blocked(shards) {
            return Err(CommandError::Busy.into());
        }
        Ok(self.take_patiently(shards)?)
    }

    /// The same for a job that lists their keys, which also waits for long writes.
    pub(super) fn take_for_listing(&mut self, shards: &ShardMask) -> Attempt {
        self.take(shards)?;
        if (shards.iter()).any(|shard| self.tokens.shard(shard).has_write_locks()) {
            (self.dispatcher.contenders).park(self.contender, shards, true);
            return Err(Event::Lock.into());
        }
        Ok(())
    }

    /// Gives a command a place in the queues of its held `shards`, if it has met locked keys or reserved ranges there.
    #[cold]
    pub(super) fn queue_for_locks(
        &mut self,
        halt: Halt,
        spec: &CommandSpec,
        shards: &ShardMask,
    ) -> Halt {
        let mut has_reservations = false;
        self.tokens
            .for_each(|shard| has_reservations |= !shard.reservations.is_empty());
        let contenders = &self.dispatcher.contenders;
        match halt {
            Halt::Wait(Event::Lock) => contenders.park(self.contender, shards, !spec.has_one_key),
            // It must not keep back their owner, which may be long.
            Halt::Wait(Event::Cluster) if has_reservations => {
                contenders.park(self.contender, shards, false);
            }
            _ => {}
        }
        halt
    }

    /// Writes a reply that is no error, and counts its command.
    pub(super) fn reply(
        &mut self,
        id: CommandId,
        form: ReplyForm,
        write: impl FnOnce(&mut dyn ValueSink),
    ) {
        with_sink(form, self.output.replies(), write);
        self.dispatcher.count(id, fulmar_shard::Outcome::Done);
    }

    /// Reserves memory for a list of keys that has grown from `before` to `after` bytes, and for its copy in the reply.
    pub(super) fn reserve_list(&mut self, before: usize, after: usize) -> Attempt {
        if after <= UNASKED_BYTES_MAX {
            return Ok(());
        }

        // Asked for apart from what the core has reserved for other clients, which would count as this reply's.
        let mut charge = Charge::new(Account::Connections, &self.dispatcher.process().budget);
        charge
            .reserve(2 * after - before, Purpose::Reply, self.tokens)
            .or(Err(CommandError::OutOfMemory))?;
        let reserved = &mut self.dispatcher.memory.reserved;
        reserved.set(reserved.bytes() + charge.bytes());
        Ok(())
    }

    /// The place for a reply that this core makes later. The client's next commands wait for it.
    pub(super) fn reply_later(&mut self, form: ReplyForm) -> Destination {
        let target = self.aside.unwrap_or_else(|| {
            let reply_id = self.output.reserve();
            self.output.mark_delayed(reply_id);
            Target::Reply(reply_id)
        });
        Destination {
            connection: self.id,
            target,
            form,
        }
    }

    /// Lets `act` execute a request whose reply does not go to the end of the output. Returns that reply, which is
    /// empty if it goes to `target` later.
    pub(super) fn aside(
        &mut self,
        target: Target,
        act: impl FnOnce(&mut Context<'_, 'n>) -> Attempt,
    ) -> Attempt<Replies> {
        let mut output = Output::default();
        act(&mut Context {
            id: self.id,
            tokens: self.tokens,
            output: &mut output,
            dispatcher: self.dispatcher,
            aside: Some(target),
            contender: self.contender,
        })?;
        Ok(output.take_ready())
    }
}
