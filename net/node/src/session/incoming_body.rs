//! Long values of a command that is arriving. Each part is written to the engine of the key's shard at once.

use fulmar_cluster::ShardIndex;
use fulmar_commands::acl::User;
use fulmar_engine::{Database, Rooms, ShareSet, StoreError};
use fulmar_shard::{StagedChain, Transit, Writes};

use crate::dispatch::halt::Attempt;
use crate::request::{Client, Context};

/// The streamed values of one command.
#[derive(Default)]
pub(super) struct IncomingBody {
    /// A value for which memory ran out has no chain any more.
    chains: Vec<Option<StagedChain>>,
    /// The bytes that have arrived of all of them.
    pub(super) bytes_count: usize,
    /// The shard of the command's key.
    shard: Option<ShardIndex>,
    /// The length of the last value, as far as it is known.
    len: usize,
    /// The key of the last value, if that has yet to get its chain.
    new_key: Option<Box<[u8]>>,
    /// Bytes for which there was no memory yet.
    waiting: Vec<u8>,
}

impl IncomingBody {
    pub(super) fn has_begun(&self) -> bool {
        self.shard.is_some()
    }

    /// A value of at least `len` bytes begins.
    pub(super) fn begin(&mut self, key: &[u8], len: usize, context: &Context<'_, '_>) {
        self.shard = Some(context.dispatcher.placement().shard_of(key));
        self.chains.push(None);
        (self.len, self.new_key) = (len, Some(key.into()));
    }

    /// The same for a user whose rights are checked only at the command's end. A value that will be denied must evict nothing.
    pub(super) fn begin_for(
        &mut self,
        user: &User,
        key: &[u8],
        len: usize,
        context: &Context<'_, '_>,
    ) {
        self.begin(key, len, context);
        if !user.may_store(key) {
            (self.len, self.new_key) = (0, None);
        }
    }

    /// Makes room for the next bytes of a command of which a decoder has `buffered_bytes`.
    #[cold]
    pub(super) fn prepare_part(
        &mut self,
        (buffered_bytes, input_bytes): (usize, usize),
        client: &mut Client,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if self.new_key.is_some() {
            client.prepay(self.len, context)?;
        }
        if self.is_waiting() {
            // Its bytes wait for room in their shard.
        } else if buffered_bytes + self.bytes_count
            <= context.dispatcher.process().budget.unasked_bytes_max()
        {
            client.transit.end_wait();
        } else {
            let is_streamed = self.bytes_count > buffered_bytes;
            client.make_room(if is_streamed { 0 } else { input_bytes }, context)?;
        }
        self.prepare(client.state.database, &mut client.transit, context)
    }

    /// Takes the token of the value's shard, if there is a value, and stores what has waited.
    fn prepare(
        &mut self,
        database: Database,
        transit: &mut Transit,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let Some(shard) = self.shard else {
            return Ok(());
        };
        context.take_patiently(&shard.into())?;
        let (dispatcher, part) = (&mut *context.dispatcher, (context.id, self.bytes_count));
        match &self.new_key {
            Some(key) => {
                dispatcher.await_room_for_value((database, key), self.len, context.tokens)?;
            }
            None => dispatcher.await_room_for_part(part, shard, context.tokens)?,
        }
        let budget = &context.dispatcher.process().budget;
        if let (Some(key), Some(place)) = (self.new_key.take(), self.chains.last_mut()) {
            let held = context.tokens.shard(shard);
            let share = held.cache().shares().of_key(database, &key);
            // One that can never fit would evict everything in vain.
            *place =
                (self.len < budget.value_bytes_max(held.cache(), share)).then(|| StagedChain {
                    shard,
                    chain: held.chain_begin(share, self.len),
                });
            // What its share can evict may be in other shards.
            budget.admits(
                Writes::Storing(self.len),
                ShareSet::EMPTY.with(share),
                context.tokens,
            );
        }
        budget.prepare_value(self.len, context.tokens);
        if !self.is_waiting() {
            return Ok(());
        }
        let bytes = std::mem::take(&mut self.waiting);
        self.bytes_count -= bytes.len();
        self.push(&bytes, context);
        let now = context.dispatcher.now().time;
        if self.is_waiting() {
            return Err(budget.wait_for_shard(transit, now).into());
        }
        transit.end_wait();
        Ok(())
    }

    /// Stores a part. If there is no memory but may be soon, the part waits.
    pub(super) fn push(&mut self, bytes: &[u8], context: &mut Context<'_, '_>) {
        // Memory ran out before, and the rest of the value is dropped.
        let Some(mut staged) = self.chains.last_mut().and_then(Option::take) else {
            return;
        };
        let shard = context.tokens.shard(staged.shard);
        let len = staged.chain.len();
        self.len = self.len.max(len + bytes.len());
        let budget = &context.dispatcher.process().budget;
        match shard.chain_push(&mut staged.chain, bytes) {
            Ok(()) => {}
            Err(StoreError::OutOfMemory)
                if budget.may_fit_later(self.len, shard.cache(), staged.chain.share()) =>
            {
                self.waiting = bytes[staged.chain.len() - len..].to_vec();
            }
            Err(_) => return shard.free_staged(staged),
        }
        self.bytes_count += bytes.len();
        self.chains.pop();
        self.chains.push(Some(staged));
    }

    /// Calls `fill` to write the next part directly into the engine's memory; returns the number of bytes.
    pub(super) fn fill(
        &mut self,
        bytes_max: usize,
        context: &mut Context<'_, '_>,
        fill: impl FnOnce(Rooms<'_>) -> usize,
    ) -> usize {
        let Some(Some(staged)) = self.chains.last_mut() else {
            return 0;
        };
        let shard = context.tokens.shard(staged.shard);
        // Without memory the part must come through `push`, where it can wait.
        let count = shard
            .chain_fill(&mut staged.chain, bytes_max, fill)
            .unwrap_or(0);
        self.bytes_count += count;
        count
    }

    /// The values of a command that is complete or was refused.
    #[inline]
    pub(super) fn take(&mut self) -> Vec<Option<StagedChain>> {
        if self.shard.take().is_some() {
            (self.bytes_count, self.waiting) = (0, Vec::new());
        }
        std::mem::take(&mut self.chains)
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.waiting.capacity()
    }
}
