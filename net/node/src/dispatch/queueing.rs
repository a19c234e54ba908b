//! Takes shards, or stands in their [queues](crate::shards::contenders).

use fulmar_protocol::CommandError;
use fulmar_shard::{ShardIndex, ShardMask};

use super::Dispatcher;
use super::halt::{Event, Halt};
use crate::host::ConnectionId;
use crate::shards::contenders::Contender;
use crate::shards::latches::Taker;
use crate::shards::token::Tokens;

impl<'n> Dispatcher<'n> {
    /// An empty set of this core's tokens.
    #[inline]
    pub(crate) fn tokens(&self) -> Tokens<'n> {
        Tokens::new(&self.process.shards, Taker::core(self.own))
    }

    /// Takes all of `shards`. Otherwise it releases all tokens, and `contender` is called when it is its turn.
    pub(crate) fn take_all(
        &self,
        shards: &ShardMask,
        contender: Contender,
        tokens: &mut Tokens<'n>,
    ) -> Result<(), Event> {
        if tokens.try_take_all(shards.iter()) {
            self.contenders.note_served(contender, shards);
            return Ok(());
        }
        self.counters().borrows_failed.add(1);
        self.contenders.wait(contender, shards, false);
        Err(Event::Shard)
    }

    /// For a command that has tried its only shard in vain.
    #[cold]
    pub(super) fn queue_for(
        &self,
        shard: ShardIndex,
        connection: ConnectionId,
        tokens: &Tokens<'_>,
    ) -> Halt {
        if tokens.is_blocked(shard) {
            return CommandError::Busy.into();
        }
        self.contenders
            .wait(Contender::Connection(connection), &shard.into(), false);
        Event::Shard.into()
    }

    /// Takes a shard. If it can't, the core does all its chores again when it is its turn there.
    #[inline]
    pub(crate) fn take_for_chore(&self, shard: ShardIndex, tokens: &mut Tokens<'_>) -> bool {
        tokens.try_take(shard) || {
            self.is_lent.set(self.is_lent.get() || shard == self.own);
            self.contenders
                .wait(Contender::Chores, &shard.into(), false);
            false
        }
    }

    /// Whether the chores on its own shard need no turn before they are called.
    #[inline]
    pub(crate) fn is_lent(&self) -> bool {
        self.is_lent.get()
    }

    /// They are called. Does those that a turn has only now and then.
    pub(crate) fn resume_chores(&mut self) {
        self.is_lent.set(false);
        self.cleanups.resume(&self.contenders, self.now());
        if self.is_tick_due {
            self.tick_shard();
        }
    }

    pub(crate) fn signal_self(&self) {
        self.process.shards.latches.signal(Taker::core(self.own));
    }
}
