//! A long command that a script has called. The script keeps its shards meanwhile, but not its core.

use fulmar_protocol::CommandError;
use fulmar_protocol::resp::{RespVersion, next_token};
use fulmar_shard::{ShardIndex, ValueSink};

use super::memory::ScriptMemory;
use crate::dispatch::fiber::Fiber;
use crate::dispatch::held_shards::HeldShards;
use crate::wire::form::ReplyForm;
use crate::wire::replies::Replies;

pub(super) enum LongCall<'n> {
    /// With its only shard, if the undo log is open for it.
    Running(Box<Fiber<'n>>, Option<Option<ShardIndex>>),
    Replied(Vec<u8>),
}

impl<'n> LongCall<'n> {
    /// Gives it a time slice; true once it has its reply.
    pub(super) fn resume(
        &mut self,
        slice_us: u64,
        shards: &mut HeldShards<'_, 'n>,
        memory: &mut ScriptMemory,
    ) -> bool {
        let (Self::Running(fiber, recorded), mut reply) = (&mut *self, Replies::default()) else {
            return true;
        };
        if fiber
            .resume(
                slice_us,
                shards,
                ReplyForm::Part(RespVersion::Resp2),
                &mut reply,
            )
            .is_none()
        {
            return false;
        }
        shards
            .tokens
            .for_each(|shard| shard.log_held_writes(fiber.now));
        recorded
            .iter()
            .for_each(|&only| memory.undo.end_write(only, shards));
        *self = Self::Replied(reply.bytes);
        true
    }
}

/// Gives a script the reply of such a command.
pub(super) fn replay(reply: &[u8], sink: &mut dyn ValueSink) {
    let tokens = || {
        let mut rest = reply;
        std::iter::from_fn(move || next_token(&mut rest))
    };
    match reply.starts_with(b"-OOM") || !sink.can_deliver(reply.len(), tokens().count()) {
        true => sink.error(&CommandError::OutOfMemory),
        false => tokens().for_each(|token| token.write_to(sink)),
    }
}
