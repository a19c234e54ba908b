//! Files the receipt of a write that has an id, under the tokens with which it was executed.

use fulmar_cluster::Range;
use fulmar_cluster::replication::{Receipt, WriteId};
use fulmar_commands::table::CommandSpec;
use fulmar_engine::Key;
use fulmar_protocol::CommandError;
use fulmar_shard::Single;
use fulmar_shard::{Shard, ShardIndex, ShardMask};
use smallvec::SmallVec;

use super::Call;
use super::Dispatcher;
use super::halt::Attempt;
use super::prepare::{Command, Ready};
use crate::cluster::route::keys_or_empty;
use crate::shards::token::Tokens;
use crate::wire::replies::Replies;

/// A receipt that lacks only its reply.
pub(crate) struct DueReceipt {
    id: WriteId,
    ranges: SmallVec<(ShardIndex, Range), 2>,
    is_idempotent: bool,
}

impl DueReceipt {
    /// Refuses a write that comes after its sender has asked for the receipt.
    pub(super) fn begin(
        id: WriteId,
        commands: &[Command<'_>],
        (shards, tokens): (&ShardMask, &mut Tokens<'_>),
        dispatcher: &Dispatcher<'_>,
    ) -> Attempt<Box<Self>> {
        shards
            .iter()
            .try_for_each(|shard| require_unsettled(id, tokens.shard(shard)))?;
        let mut receipt = Box::new(Self {
            id,
            ranges: SmallVec::new(),
            is_idempotent: true,
        });
        commands
            .iter()
            .for_each(|&(spec, args)| receipt.add(spec, args, dispatcher));
        Ok(receipt)
    }

    fn add(&mut self, spec: &CommandSpec, args: &[&[u8]], dispatcher: &Dispatcher<'_>) {
        self.is_idempotent &= spec.may_repeat(args) && self.ranges.is_empty();
        for key in keys_or_empty(spec, args, dispatcher.is_whole()).filter(|_| spec.is_write()) {
            let range = dispatcher.placement.range_of.range(key);
            let placed = (dispatcher.placement.homes.home(range), range);
            if let Err(index) = self.ranges.binary_search_by_key(&range, |one| one.1) {
                self.ranges.insert(index, placed);
            }
        }
    }

    pub(crate) fn file(&self, reply: &[u8], tokens: &mut Tokens<'_>, dispatcher: &Dispatcher<'_>) {
        let receipt = Receipt {
            id: self.id,
            reply,
            is_idempotent: self.is_idempotent,
        };
        for &(shard, range) in &self.ranges {
            // A script that is refused may not have taken the shards of its keys.
            if tokens.holds(shard) {
                tokens
                    .shard(shard)
                    .file_receipt(receipt, range, dispatcher.now());
            }
        }
    }
}

impl Dispatcher<'_> {
    /// Executes such a write whose keys are all in one shard. `key` is its first.
    #[inline(never)]
    pub(super) fn execute_with_receipt(
        &self,
        ready: Ready,
        &call: &Call<'_>,
        id: WriteId,
        (shard, key): (&mut Shard, &Key<'_>),
        out: &mut Replies,
    ) -> Attempt {
        let (spec, args, start) = (call.spec, call.argv.args, out.bytes.len());
        if let Err(error) = require_unsettled(id, shard) {
            self.refuse(Some(spec.id), &error, *call.form, out);
            return Ok(());
        }
        self.execute(
            ready,
            call,
            &mut [],
            &mut Single::new(shard, Some(key), &self.placement),
            out,
        )?;
        let receipt = Receipt {
            id,
            reply: out.short_reply_at(start, *call.form),
            is_idempotent: spec.may_repeat(args),
        };
        let file = |range| shard.file_receipt(receipt, range, self.now());
        match spec.has_one_key {
            true => Range::from_index(key.plain_range())
                .into_iter()
                .for_each(file),
            false => spec
                .keys_in(args)
                .map(|key| self.placement.range_of.range(key))
                .for_each(file),
        }
        Ok(())
    }
}

#[inline]
fn require_unsettled(id: WriteId, shard: &Shard) -> Result<(), CommandError> {
    match shard.is_settled(id) {
        true => Err(CommandError::Other("this write id was used or cancelled")),
        false => Ok(()),
    }
}
