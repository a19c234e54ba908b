//! Decides before its first write whether a transaction fits in a full memory.

use std::collections::BTreeSet;

use fulmar_engine::ShareSet;
use fulmar_engine::limits::PAGE_BYTES;
use fulmar_shard::{Claim, Keyspace, Now, ShardSet, Writes};

use super::Transaction;
use crate::table::{CommandId, Flags, Scope};

/// What a TTL usually adds to an item.
const TTL_BYTES: usize = 12;

impl Transaction {
    /// False if memory might run out between its writes. One that only deletes always runs, and a script alone has its own
    /// rule.
    pub(super) fn claim_memory(&mut self, shards: &mut dyn ShardSet, now: Now) -> bool {
        let Some(budget) = shards.budget().filter(|one| one.needs_claims()).cloned() else {
            return true;
        };
        let writes = self
            .queue
            .commands
            .iter()
            .map(|queued| queued.spec)
            .filter(|spec| spec.is_write());
        // A claim of the transaction would admit it unchecked.
        if writes.clone().map(|spec| spec.scope).eq([Scope::Script]) {
            return true;
        }
        let stores = (writes.clone())
            .any(|spec| spec.flags.contains(Flags::DENY_OOM) || spec.scope == Scope::Script);
        let growing = writes
            .clone()
            .filter(|spec| spec.flags.contains(Flags::GROWS_KEY));
        // Each kind of claim covers the page of a single such command.
        let new_bytes = match growing.count() {
            0 | 1 => 0,
            _ => self.new_pages_count(shards, now) * PAGE_BYTES,
        };
        if !stores && new_bytes == 0 && !budget.is_full() {
            return true;
        }
        let shares = self.written_shares(shards);
        let kind = if stores {
            let bytes = || budget.bytes_to_store(self.argument_lengths()) + new_bytes;
            budget.may_refuse(shares).then(|| Writes::Storing(bytes()))
        } else if new_bytes > 0 || writes.count() > 1 && self.grows_keys(shards, now) {
            Some(Writes::Growing(new_bytes))
        } else {
            Some(Writes::Draining)
        };
        self.claim = kind.map_or(Some(Claim::default()), |kind| {
            budget.claim_in(shares, kind, shards)
        });
        self.claim.is_some() && self.chains.iter().all(Option::is_some)
    }

    fn argument_lengths(&self) -> impl Iterator<Item = usize> {
        (self.queue.ends.iter()).scan(0, |start, &end| Some(end - std::mem::replace(start, end)))
    }

    /// Whether a command may need memory for a key that exists, such as for its first TTL.
    fn grows_keys(&self, shards: &mut dyn ShardSet, now: Now) -> bool {
        let (mut keys, mut has_selected) = (Keyspace::new(shards, now), false);
        self.commands().any(|(spec, args)| {
            has_selected |= spec.id == CommandId::SELECT;
            let mut grows = || {
                let ms_left = keys.entry(args[1]).ms_left();
                ms_left.is_some_and(|ms| ms.is_none() || !spec.flags.contains(Flags::SETS_TTL))
            };
            spec.flags.contains(Flags::GROWS_KEY) && (has_selected || grows())
        })
    }

    /// The pages that new names and first TTLs need for sizes that are new. It counts only what is certain, since a claim
    /// that is too high evicts keys, or refuses a transaction that fits.
    fn new_pages_count(&self, shards: &mut dyn ShardSet, now: Now) -> usize {
        let mut keys = Keyspace::new(shards, now);
        let pages = (self.commands())
            .take_while(|(spec, _)| spec.id != CommandId::SELECT)
            .filter(|(spec, _)| spec.flags.contains(Flags::GROWS_KEY))
            .filter_map(|(spec, args)| match spec.id {
                CommandId::RENAME | CommandId::RENAMENX => keys.new_page_for(args[1], args[2], 0),
                _ if spec.flags.contains(Flags::SETS_TTL)
                    && keys.entry(args[1]).ms_left() == Some(None) =>
                {
                    keys.new_page_for(args[1], args[1], TTL_BYTES)
                }
                _ => None,
            });
        BTreeSet::from_iter(pages).len()
    }

    fn written_shares(&self, shards: &mut dyn ShardSet) -> ShareSet {
        let (mut written, mut selected) = (ShareSet::EMPTY, shards.database());
        let Some(budget) = shards.budget().filter(|one| one.has_refusing_shares()) else {
            return written;
        };
        let (shares, needed) = (budget.shares(), self.shards_needed(budget.shards_count()));
        let Some(held) = needed.iter().next() else {
            return written;
        };
        let all = shards.at(held.index()).databases();
        for (spec, args) in self.commands() {
            selected = spec.selected_database(&args, all).unwrap_or(selected);
            let database = spec.target_database(&args, all).unwrap_or(selected);
            written = (spec.stored_keys_in(&args).filter(|_| spec.is_write()))
                .map(|key| shares.of_key(database, key))
                .fold(written, ShareSet::with);
        }
        written
    }
}
