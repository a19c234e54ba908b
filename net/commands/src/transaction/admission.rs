//! Decides before its first write whether a transaction fits in a full memory.

use fulmar_engine::ShareSet;
use fulmar_shard::{Keyspace, Now, ShardSet, Writes};

use super::Transaction;
use crate::table::{CommandId, Flags, Scope};

impl Transaction {
    /// False if memory might run out between its writes. One that only deletes always runs, and a script alone has its own
    /// rule.
    pub(super) fn claim_memory(&mut self, shards: &mut dyn ShardSet, now: Now) -> bool {
        if !shards.budget().is_some_and(|budget| budget.needs_claims()) {
            return true;
        }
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
        if !(writes.clone())
            .any(|spec| spec.flags.contains(Flags::DENY_OOM) || spec.scope == Scope::Script)
        {
            let Some(budget) = shards.budget().filter(|budget| budget.is_full()).cloned() else {
                return true;
            };
            let kind = match writes.count() > 1 && self.grows_keys(shards, now) {
                true => Writes::Growing,
                false => Writes::Draining,
            };
            self.claim = budget.claim_in(self.written_shares(shards), kind, shards);
            return self.claim.is_some();
        }
        let lengths = self
            .queue
            .ends
            .iter()
            .scan(0, |start, &end| Some(end - std::mem::replace(start, end)));
        let shares = self.written_shares(shards);
        self.claim = Keyspace::new(shards, now).claim(shares, lengths).ok();
        self.claim.is_some() && self.chains.iter().all(Option::is_some)
    }

    /// Whether a command may need memory for a key that exists, such as for its first TTL.
    fn grows_keys(&self, shards: &mut dyn ShardSet, now: Now) -> bool {
        let (mut keys, mut has_selected) = (Keyspace::new(shards, now), false);
        self.commands().any(|(spec, args)| {
            has_selected |= spec.id == CommandId::SELECT;
            let mut grows = || {
                let ms_left = keys.entry(args[1]).ms_left();
                ms_left.is_some_and(|ms| ms.is_none() || !spec.sets_ttl())
            };
            spec.may_grow_key() && (has_selected || grows())
        })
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
