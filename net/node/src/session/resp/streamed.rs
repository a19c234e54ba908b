//! Long values of a command that is arriving. Each part is written to the engine of the key's shard at once.

use fulmar_cluster::ShardIndex;
use fulmar_engine::{Rooms, StoreError, Time};
use fulmar_shard::StagedChain;

use super::Context;

/// How long a part waits for memory. The balancer provides it within some tenths of a second.
const MEMORY_WAIT_MS: u64 = 1_000;

/// The streamed values of one command.
#[derive(Default)]
pub(super) struct Streamed {
    /// A value for which memory ran out has no chain any more.
    chains: Vec<Option<StagedChain>>,
    /// The shard of the command's key.
    shard: Option<ShardIndex>,
    /// The length of the last value, if it has no chain yet.
    begins: Option<usize>,
    waiting: Option<Waiting>,
}

/// Bytes for which there was no memory yet.
struct Waiting {
    bytes: Vec<u8>,
    since: Time,
}

impl Streamed {
    /// A value of `len` bytes begins.
    pub(super) fn begin(&mut self, shard: ShardIndex, len: usize) {
        self.shard = Some(shard);
        self.chains.push(None);
        self.begins = Some(len);
    }

    /// Whether the next part can be stored. If so, the shard's token is held, if there is a shard.
    #[inline]
    pub(super) fn is_ready(&mut self, context: &mut Context<'_, '_>) -> bool {
        self.shard.is_none_or(|shard| self.prepare(shard, context))
    }

    fn prepare(&mut self, shard: ShardIndex, context: &mut Context<'_, '_>) -> bool {
        if !context.tokens.try_take(shard) {
            return false;
        }
        if let Some(len) = self.begins.take()
            && let Some(place) = self.chains.last_mut()
        {
            let chain = context.tokens.shard(shard).cache.chain_begin(len);
            *place = Some(StagedChain { shard, chain });
        }
        if let Some(Waiting { bytes, since }) = self.waiting.take() {
            self.push_since(since, &bytes, context);
        }
        self.waiting.is_none()
    }

    /// Stores a part. If there is no memory, the part waits.
    pub(super) fn push(&mut self, bytes: &[u8], context: &mut Context<'_, '_>) {
        self.push_since(context.dispatcher.now().time, bytes, context);
    }

    /// Calls `fill` to write the next part directly into the engine's memory; returns the number of bytes.
    pub(super) fn fill(
        &mut self,
        bytes_max: usize,
        context: &mut Context<'_, '_>,
        fill: impl FnOnce(Rooms<'_>) -> usize,
    ) -> usize {
        if !self.is_ready(context) {
            return 0;
        }
        let Some(Some(staged)) = self.chains.last_mut() else {
            return 0;
        };
        let cache = &mut context.tokens.shard(staged.shard).cache;
        // Without memory the part must come through `push`, where it can wait.
        cache
            .chain_fill(&mut staged.chain, bytes_max, fill)
            .unwrap_or(0)
    }

    fn push_since(&mut self, since: Time, bytes: &[u8], context: &mut Context<'_, '_>) {
        // Memory ran out before, and the rest of the value is dropped.
        let Some(place) = self.chains.last_mut() else {
            return;
        };
        let Some(mut staged) = place.take() else {
            return;
        };
        let cache = &mut context.tokens.shard(staged.shard).cache;
        let len = staged.chain.len();
        let pushed = cache.chain_push(&mut staged.chain, bytes);
        let waited_ms = context.dispatcher.now().time.0.saturating_sub(since.0);
        // Other shards can still give memory to this one.
        let may_wait = cache.growth_bytes() > 0 && waited_ms < MEMORY_WAIT_MS;
        match pushed {
            Ok(()) => {}
            Err(StoreError::OutOfMemory)
                if may_wait && context.dispatcher.process().has_memory_for(staged.shard) =>
            {
                let bytes = bytes[staged.chain.len() - len..].to_vec();
                self.waiting = Some(Waiting { bytes, since });
            }
            Err(_) => return cache.chain_free(staged.chain),
        }
        *place = Some(staged);
    }

    /// The values of a command that is complete or was refused.
    #[inline]
    pub(super) fn take(&mut self) -> Vec<Option<StagedChain>> {
        self.shard = None;
        std::mem::take(&mut self.chains)
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let waiting = self.waiting.as_ref();
        waiting.map_or(0, |waiting| waiting.bytes.capacity())
    }
}
