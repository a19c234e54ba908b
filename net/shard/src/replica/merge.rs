//! A shard's part in merges: when their writes may happen, their memory, and the items as they see them.

use std::borrow::Cow;

use fulmar_cluster::replication::{
    EncodedRecency, Forgotten, Header, MergeStore, Replication, SendMerge, Store,
};
use fulmar_cluster::{Range, RangeSet};
use fulmar_engine::{CollectionType, Database, probe};

use super::{ShardStore, WHOLE_DATABASES_COUNT};
use crate::{Access, Account, Cause, Change, Charge, Effect, Now, Shard, Shortage, patterns};

/// Changed keys give way when less than this is free, and nothing can be evicted. They keep as much themselves.
const SPARE_BYTES: usize = 64 << 10;
/// The names of deleted keys may then still grow by this much, since a full node needs deletions most.
const DELETIONS_BYTES: usize = 1 << 20;

impl Shard {
    /// Sends the requests and replies of its merges. True if it has sent some to itself, which the next call answers.
    #[cold]
    pub fn poll_merges(&mut self, now: Now, send: &mut SendMerge<'_>) -> bool {
        let mut own = Vec::new();
        self.replicate(now, |replication, store| {
            replication.poll_merges(store, now.cluster_time(), &mut |header, bytes| {
                own.extend((header.to == header.from).then(|| (*header, bytes.to_vec())));
                header.to == header.from || send(header, bytes)
            });
        });
        for (header, bytes) in &own {
            self.handle_merge((header, bytes), &|_| false, now);
        }
        !own.is_empty()
    }

    /// Handles a message of a merge; false if it is invalid. A request waits for whatever a client's write would.
    pub fn handle_merge(
        &mut self,
        message: (&Header, &[u8]),
        is_held_back: &dyn Fn(Range) -> bool,
        now: Now,
    ) -> bool {
        let Some(range) = Replication::range_of_merge(message.1) else {
            return false;
        };
        let may_write = self.can_serve(range.index(), Access::Write)
            && self.reservations.owner(range.index()).is_none()
            && !self.consumers.locks.has_range(range)
            && !self.batch_awaits_room(now)
            && !is_held_back(range)
            && self.revoke_leases(crate::Written::Range(range.index()), now.time);
        let last_seq = |shard: &Self| {
            shard
                .replication()
                .and_then(|one| one.last_write(range))
                .map_or(0, |write| write.seq.0)
        };
        let merged_keys = |shard: &Self| shard.replication().map(|one| one.counts().merged_keys);
        let (before, merged_before) = (last_seq(self), merged_keys(self));
        let handled = self.replicate(now, |replication, store| {
            replication.handle_merge(message, may_write, store, now.cluster_time())
        });
        if let (count @ 1.., Some(replica)) = (last_seq(self) - before, &mut self.replica) {
            self.changes_count += count;
            replica.absent_keys.forget_range(range.index());
        }
        // The writes in these keys come without their receipts.
        if merged_keys(self) != merged_before {
            self.note_missing_receipts(now);
        }
        handled == Some(Ok(()))
    }

    /// Counts the memory of merges and changed keys. To be called at every tick.
    pub(crate) fn charge_merges(&mut self) {
        let bytes = self.replication().map_or(0, Replication::merge_bytes);
        let budget = self
            .budget
            .clone()
            .filter(|budget| bytes > SPARE_BYTES && budget.is_node_full());
        let is_full = budget.is_some_and(|budget| {
            budget.make_room(SPARE_BYTES.cast_signed(), usize::MAX, self) == Err(Shortage::Full)
        });
        if let Some(replica) = &mut self.replica {
            if is_full {
                let replication = &mut replica.replication;
                replication.forget_changed_keys(Forgotten::Writes, SPARE_BYTES.max(bytes / 2));
                // Deletions keep the memory that they have got within the limit.
                replication.forget_changed_keys(
                    Forgotten::Deletions,
                    replica.granted_merge_bytes + DELETIONS_BYTES,
                );
            } else {
                replica.granted_merge_bytes = bytes;
            }
            let charge = replica
                .merge_charge
                .get_or_insert_with(|| Charge::new(Account::Replication, &self.budget));
            charge.set(replica.replication.merge_bytes());
        }
    }

    /// Notes that some items of these ranges were left out of its snapshot.
    pub fn mark_incomplete(&mut self, ranges: &RangeSet) {
        self.replica
            .iter_mut()
            .for_each(|replica| replica.replication.mark_incomplete(ranges));
    }
}

impl MergeStore for ShardStore<'_> {
    fn backdate_own(&mut self, range: Range, name: &[u8], recency: EncodedRecency) {
        self.cache.fill_age_table(0, self.time);
        self.backdate(range, name, recency);
    }

    fn resolve<'n>(&self, range: Range, name: &'n [u8]) -> (u8, &'n [u8]) {
        let (database, key) = self.names.resolve(range, name);
        (database.0, key)
    }

    fn name_of<'k>(&self, database: u8, key: &'k [u8]) -> Option<Cow<'k, [u8]>> {
        (database < WHOLE_DATABASES_COUNT).then(|| {
            self.names
                .with_label(self.names.labels.of(Database(database)), key)
        })
    }

    fn label_of(&self, database: u8) -> u8 {
        self.names
            .labels
            .of(Database(database % WHOLE_DATABASES_COUNT))
    }

    fn database_of(&self, label: u8) -> u8 {
        self.names.labels.database(label).unwrap_or_default().0
    }

    fn former_number(&self, database: u8) -> u8 {
        self.former_labels
            .database(self.names.labels.of(Database(database)))
            .unwrap_or_default()
            .0
    }

    fn is_match(&self, pattern: &[u8], key: &[u8]) -> bool {
        patterns::is_match(pattern, key)
    }

    fn is_value(&self, range: Range, name: &[u8]) -> bool {
        let item = self.cache.peek_any(&self.key(range, name), self.time);
        item.and_then(|item| item.collection())
            .is_none_or(|all| all.kind() == CollectionType::Hash)
    }

    fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    fn evict(&mut self, range: Range, name: &[u8]) {
        let key = self.key(range, name);
        probe::report_loss(key.bytes(), probe::Loss::Invalidated);
        self.cache.delete(&key, self.time);
        self.emit(|| Change::Key(&key, Cause::Eviction, Effect::Deleted));
    }
}
