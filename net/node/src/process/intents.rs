//! Settles the intents of [split commands](crate::shards::split) in a way that keeps each within one [cut](crate::cuts).

use fulmar_engine::Key;
use fulmar_shard::{IntentOwner, Now, ShardIndex};

use super::Process;
use crate::shards::latches::Taker;
use crate::shards::token::Tokens;

impl Process {
    /// Aborts or finishes the commands that mean to write a key of a shard, or any. To be called before that is used, and before
    /// the caller has written anything.
    pub(crate) fn settle_intents(
        &self,
        (shard, key): (ShardIndex, Option<&Key<'_>>),
        tokens: &mut Tokens<'_>,
        now: Now,
    ) {
        for owner in tokens.shard(shard).abort_writers(key) {
            self.finish_part(&*owner, shard, tokens, now);
        }
    }

    /// Does a command's writes to a shard, if it has committed and they are not done.
    pub(crate) fn finish_part(
        &self,
        owner: &dyn IntentOwner,
        shard: ShardIndex,
        tokens: &mut Tokens<'_>,
        now: Now,
    ) {
        let placement = &self.placement();
        if self.outgoing_cuts.close(tokens, true, placement, now) {
            self.shards.latches.signal(Taker::core(ShardIndex(0)));
        }
        owner.finish(tokens.shard(shard), placement);
    }
}
