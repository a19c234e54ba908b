//! Decides before its first write whether a transaction fits in a full memory.

use fulmar_engine::ShareSet;
use fulmar_shard::{Claim, Keyspace, Now, ShardSet, Writes};

use super::Transaction;
use crate::table::{CommandId, Flags, Scope};

/// The most that a TTL adds to an item.
const TTL_BYTES: usize = 16;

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
        let is_draining = !stores && budget.is_full();
        // Otherwise the one page of a single such command is sure to be free.
        let may_tear = growing.count() > usize::from(!is_draining) && writes.count() > 1;
        let growth_bytes = match may_tear {
            true => budget.bytes_to_grow(self.growing_keys(shards, now)),
            false => 0,
        };
        if !stores && !is_draining && growth_bytes == 0 {
            return true;
        }
        let shares = self.written_shares(shards);
        let kind = match (stores, growth_bytes) {
            (true, _) if !budget.may_refuse(shares) => None,
            (true, _) => Some(Writes::Storing(
                budget.bytes_to_store(self.argument_lengths()) + growth_bytes,
            )),
            (false, 0) => Some(Writes::Draining),
            (false, _) => Some(Writes::Growing(growth_bytes)),
        };
        self.claim = kind.map_or(Some(Claim::default()), |kind| {
            budget.claim_in(shares, kind, shards)
        });
        self.claim.is_some() && self.chains.iter().all(Option::is_some)
    }

    fn argument_lengths(&self) -> impl Iterator<Item = usize> {
        (self.queue.ends.iter()).scan(0, |start, &end| Some(end - std::mem::replace(start, end)))
    }

    /// For each command that may make a key longer: the bytes of the key's chunk, and about the most that it gains.
    fn growing_keys(&self, shards: &mut dyn ShardSet, now: Now) -> Vec<(usize, usize)> {
        let (mut keys, mut growing) = (Keyspace::new(shards, now), Vec::new());
        let mut has_selected = false;
        for (spec, args) in self.commands() {
            has_selected |= spec.id == CommandId::SELECT;
            if !spec.flags.contains(Flags::GROWS_KEY) {
                continue;
            }
            let gain = TTL_BYTES + args[2..].iter().map(|arg| arg.len()).sum::<usize>();
            // A size of its own stands for one that is not known.
            let unknown = (growing.len(), gain);
            if has_selected {
                growing.push(unknown);
                continue;
            }
            let entry = keys.entry(args[1]);
            let has_ttl = || entry.ms_left().flatten().is_some();
            match entry.chunk_bytes() {
                Some(_) if spec.flags.contains(Flags::SETS_TTL) && has_ttl() => {}
                Some(bytes) => growing.push((bytes, gain)),
                // An earlier command may have given a key this name.
                None if !growing.is_empty() => growing.push(unknown),
                None => {}
            }
        }
        growing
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
