//! Makes this core's copies of its own node's hot keys.

use std::sync::Arc;

use fulmar_commands::execute;
use fulmar_commands::table::CommandId;
use fulmar_protocol::command::Argv;
use fulmar_shard::{Access, CopyReads, Outcome, Shard, Single};

use super::Dispatcher;
use crate::hot::copies::{HotCopy, REPLY_BYTES_MAX, Read};
use crate::shards::token::Tokens;
use crate::wire::replies::Replies;

/// The pause after a refusal, since each attempt takes the shard from its core.
const REFUSED_MS: u64 = 50;

impl<'n> Dispatcher<'n> {
    /// Executes a read that wants a copy, if its key can have a lease. Its shard must be held.
    pub(crate) fn make_copy(
        &mut self,
        read: &Read<'_>,
        tokens: &mut Tokens<'n>,
    ) -> Option<Arc<HotCopy>> {
        let (now, key) = (self.now(), &read.key);
        self.hot_copies.postpone(read, REFUSED_MS, now.time);
        self.process
            .settle_intents((read.shard, Some(key)), tokens, now);
        let lease = tokens.shard(read.shard).lease_here(key, now)?;
        let (_, shard) = self
            .prepare_on_one(
                (read.spec, read.args),
                || Access::Read,
                (read.shard, key),
                tokens,
            )
            .ok()?;
        let (fetch, before, mut reply) = (
            self.hot_copies.begin_fetch(read, lease, now.time),
            lookups_of(shard),
            Replies::default(),
        );
        let outcome = execute(
            read.spec,
            &Argv {
                args: read.args,
                staged: &[],
            },
            &mut [],
            &mut Single::new(shard, Some(key), &self.placement),
            now,
            &mut reply.copying_sink(read.version, REPLY_BYTES_MAX),
        );
        (outcome == Outcome::Done).then_some(())?;
        let lookups = [0, 1].map(|index| lookups_of(shard)[index] - before[index]);
        let memcached_lookups = if read.spec.id == CommandId::MCGET {
            lookups
        } else {
            [0; 2]
        };
        self.hot_copies.end_fetch(
            fetch,
            reply.bytes,
            CopyReads {
                lookups,
                memcached_lookups,
                ..CopyReads::default()
            },
            now.time,
        )
    }
}

fn lookups_of(shard: &Shard) -> [u64; 2] {
    let stats = shard.cache().stats();
    [stats.hits, stats.misses]
}
