//! Decides which writes of a script can be undone if it runs out of memory.
//!
//! Only what a script has received can be lost with its reply. So recording begins when it gets stored data, and the
//! logs are bounded by how much of that it holds. A command that exceeds the bound by itself is final. So are all
//! before it, if they have changed or may have copied one of its keys, or exceed the bound together and find no free
//! memory. Once data that the script has received is gone for good, an undo leaves what it has stored, since that may be
//! the only copy.

use fulmar_commands::table::{CommandSpec, Flags};
use fulmar_engine::Key;
use fulmar_shard::{Account, Charge, Now, Purpose, Shard, ShardIndex, ShardSet};

use super::read_keys::ReadKeys;
use crate::dispatch::held_shards::HeldShards;

/// The logs may take this much, and this many times what the script holds.
const BASE_BYTES: usize = 256 << 10;
const HELD_FACTOR: usize = 4;
/// Beyond that they take free memory, up to this fraction of the limit.
const EXCESS_DIVISOR: usize = 4;

/// The state of the undo logs in all shards of one script.
#[derive(Default)]
pub(super) struct Undo {
    /// 0 until recording begins.
    bytes_max: usize,
    bytes: usize,
    /// All stored data that the script has received.
    received_bytes: usize,
    read_keys: ReadKeys,
    /// The present write changes a key that it has read.
    changes_read_key: bool,
    /// Some of what it has received is gone for good.
    has_only_copy: bool,
    /// The memory for what exceeds the bound. It is not the script's, so that it is free again when the logs are cleared.
    excess: Option<Charge>,
    /// Some writes are final, so the script may have the only copy of something.
    pub(super) is_incomplete: bool,
}

impl Undo {
    /// Records all writes, since even a modest reply would be refused. The first may be the `ZREM` that claims a job.
    pub(super) fn begin_early(&mut self) {
        self.bytes_max = BASE_BYTES;
    }

    /// See [`fulmar_script::Host::hold`].
    pub(super) fn hold(&mut self, held_bytes: usize, received_bytes: usize) -> usize {
        if std::mem::replace(&mut self.received_bytes, received_bytes) < received_bytes {
            self.read_keys.keep();
        }
        self.bytes_max = self.bytes_max.max(BASE_BYTES + HELD_FACTOR * held_bytes);
        (self.bytes).saturating_sub(self.excess.as_ref().map_or(0, Charge::bytes))
    }

    /// Prepares for a command on one key, or on any. True if [`end_write`](Self::end_write) must follow.
    #[inline]
    pub(super) fn begin_command(
        &mut self,
        (spec, args): (&CommandSpec, &[&[u8]]),
        only: Option<&(ShardIndex, Key<'_>)>,
        shards: &mut HeldShards<'_, '_>,
        now: Now,
    ) -> bool {
        let returns_data = spec.returns_data(args);
        match only {
            Some((_, key)) => self.note_keys(spec, returns_data, || [key.hash()].into_iter()),
            None => self.note_keys(spec, returns_data, || {
                spec.keys_in(args).map(|key| shards.place(key).1.hash())
            }),
        }
        if only.is_none() && returns_data && spec.has_other_keys(args) {
            self.read_keys.include_all();
        }
        spec.is_write()
            && self.begin_write(
                (spec, args),
                returns_data,
                only.map(|one| one.0),
                shards,
                now,
            )
    }

    #[inline]
    fn note_keys<Hashes: Iterator<Item = u64>>(
        &mut self,
        spec: &CommandSpec,
        returns_data: bool,
        hashes: impl Fn() -> Hashes,
    ) {
        if spec.is_write() {
            self.changes_read_key = self.read_keys.has_any(hashes());
        }
        if returns_data {
            self.read_keys.begin_read(hashes());
        }
    }

    #[inline]
    fn begin_write(
        &mut self,
        (spec, args): (&CommandSpec, &[&[u8]]),
        returns_data: bool,
        only: Option<ShardIndex>,
        shards: &mut HeldShards<'_, '_>,
        now: Now,
    ) -> bool {
        if self.bytes_max == 0 && !returns_data {
            return false;
        }
        if self.bytes > self.bytes_max.max(BASE_BYTES) && !self.reserve_excess(shards) {
            self.give_up(shards);
        }
        let only_stores = spec.flags.contains(Flags::DENY_OOM) && !returns_data;
        // A pop removes no more than it has reserved for its reply.
        let room = if returns_data {
            usize::MAX
        } else {
            self.bytes_max
        };
        for_each(only, shards, |shard| {
            self.bytes -= shard.undo_log.bytes_count();
            shard.undo_log.open(room, only_stores);
        });
        if only.is_none() {
            let sources = (spec.key_uses(args)).filter(|(_, access)| access.contains(&"RO"));
            for (position, _) in sources {
                let (shard, key) = shards.place(args[position]);
                shards.tokens.shard(shard).save_source(&key, now);
            }
        }
        true
    }

    pub(super) fn end_write(&mut self, only: Option<ShardIndex>, shards: &mut HeldShards<'_, '_>) {
        let (mut has_overflowed, mut overlaps) = (false, false);
        for_each(only, shards, |shard| {
            let recorded = shard.undo_log.close();
            has_overflowed |= recorded.has_overflowed;
            overlaps |= recorded.overlaps;
        });
        for_each(only, shards, |shard| {
            if has_overflowed && !overlaps {
                shard.undo_log.forget_last();
            }
            self.bytes += shard.undo_log.bytes_count();
        });
        if has_overflowed && overlaps {
            self.give_up(shards);
        } else if has_overflowed && self.changes_read_key {
            (self.is_incomplete, self.has_only_copy) = (true, true);
        }
    }

    /// Lets the logs exceed their bound while as much memory stays free. So they evict nothing, and an undo has room.
    #[cold]
    fn reserve_excess(&mut self, shards: &mut HeldShards<'_, '_>) -> bool {
        let budget = &shards.publisher.process.budget;
        let excess = (self.excess).get_or_insert_with(|| Charge::new(Account::Scripts, budget));
        // One step ahead, so that the script itself need not reserve memory for the next write.
        let bytes = (self.bytes - self.bytes_max).next_multiple_of(BASE_BYTES) + BASE_BYTES;
        let lacking = bytes.saturating_sub(excess.bytes());
        let wanted = bytes + lacking;
        let is_reserved = bytes <= budget.limit() / EXCESS_DIVISOR
            && budget.spare_bytes(wanted, shards) >= wanted.cast_signed()
            && (lacking == 0 || excess.reserve(lacking, Purpose::Work, shards).is_ok());
        excess.set_in_transit(excess.bytes());
        is_reserved
    }

    fn give_up(&mut self, shards: &mut HeldShards<'_, '_>) {
        (self.is_incomplete, self.has_only_copy) = (true, self.received_bytes > 0);
        self.commit(shards);
    }

    /// Makes the writes so far final.
    #[inline]
    pub(super) fn commit(&mut self, shards: &mut HeldShards<'_, '_>) {
        if std::mem::take(&mut self.bytes) > 0 {
            self.excess = None;
            shards.tokens.for_each(|shard| shard.undo_log.clear());
        }
    }

    pub(super) fn roll_back(&mut self, shards: &mut HeldShards<'_, '_>, now: Now) {
        (self.bytes, self.excess) = (0, None);
        shards.tokens.for_each(|shard| {
            if shard.undo_log.bytes_count() > 0
                && let Err(error) = shard.undo(self.has_only_copy, now)
            {
                tracing::error!(
                    ?error,
                    "a script ran out of memory, and a key that it had changed was not restored"
                );
            }
        });
    }
}

fn for_each(
    only: Option<ShardIndex>,
    shards: &mut HeldShards<'_, '_>,
    mut visit: impl FnMut(&mut Shard),
) {
    match only {
        Some(shard) => visit(shards.tokens.shard(shard)),
        None => shards.tokens.for_each(visit),
    }
}
