//! `--serve-while-loading`: which commands may run before the snapshot is loaded, and what it must then leave out.
//!
//! A key that is not loaded yet counts as evicted. A write *hides* its keys before it runs, so that the snapshot can't undo it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use fulmar_cluster::ShardIndex;
use fulmar_commands::table::{CommandId, CommandSpec, Flags, Group, Scope};
use fulmar_engine::{Database, Eviction, Key, Shares};
use fulmar_protocol::CommandError;
use fulmar_shard::snapshot::{NOTED_KEY_BYTES, Placed, Summary, key_id};
use fulmar_shard::{Account, Budget, Charge, Placement};

use crate::locks::lock;

/// The hidden keys take at most this fraction of the memory. After that all keys that may miss are hidden.
const MEMORY_DIVISOR: usize = 16;
/// These may write to another database than their client's.
const CROSSING: [CommandId; 2] = [CommandId::named("move"), CommandId::named("copy")];
const DBSIZE: CommandId = CommandId::named("dbsize");

pub(crate) struct Early {
    /// Later rules must not change which keys were allowed to miss.
    shares: Arc<Shares>,
    /// The policy of the shares that have none of their own.
    eviction: Eviction,
    has_lasting_items: bool,
    hidden_count_max: usize,
    shards: Box<[Mutex<Notes>]>,
}

/// What is noted of one shard's keys.
struct Notes {
    hidden: BTreeSet<u64>,
    /// All other keys that may miss are hidden too, unless they are deferred.
    hides_all: bool,
    /// The hashes of the keys that are whole only at the end.
    deferred: BTreeSet<u64>,
    memory: Charge,
}

/// Stands for a key in all databases.
fn name_id(key: &Key<'_>) -> u64 {
    !key.hash()
}

impl Notes {
    fn charge(&mut self) {
        let count = self.hidden.len() + self.deferred.len();
        self.memory.set(count * NOTED_KEY_BYTES / 2);
    }
}

impl Early {
    pub(crate) fn new(summary: &Summary, budget: &Arc<Budget>, eviction: Eviction) -> Self {
        let notes = |_| {
            Mutex::new(Notes {
                hidden: BTreeSet::new(),
                hides_all: false,
                deferred: BTreeSet::new(),
                memory: Charge::new(Account::Snapshots, budget),
            })
        };
        Self {
            shares: budget.shares(),
            eviction,
            has_lasting_items: summary.has_lasting_items(),
            hidden_count_max: budget.limit()
                / MEMORY_DIVISOR
                / budget.shards_count()
                / (NOTED_KEY_BYTES / 2),
            shards: (0..budget.shards_count()).map(notes).collect(),
        }
    }

    /// Whether whatever the snapshot has for a key may be evicted. Without a key, for any.
    fn may_miss(&self, key: Option<&Key<'_>>) -> bool {
        let may_lose = |policy: Eviction| policy.may_lose(!self.has_lasting_items);
        let (shares, general) = (&self.shares, self.eviction);
        match key {
            Some(key) => may_lose(
                shares[shares.of_key(key.database(), key.bytes())]
                    .eviction
                    .unwrap_or(general),
            ),
            None => shares
                .iter()
                .all(|(_, share)| may_lose(share.eviction.unwrap_or(general))),
        }
    }

    /// Lets a command run, and hides the keys that it may write. `database` is `None` if it may yet change.
    pub(crate) fn admit(
        &self,
        (spec, args): (&CommandSpec, &[&[u8]]),
        database: Option<Database>,
        placement: &Placement<'_>,
    ) -> Result<(), CommandError> {
        let database = database.filter(|_| !CROSSING.contains(&spec.id));
        let place = |name| {
            let (shard, key) = placement.place(name);
            (shard, key.in_database(database.unwrap_or(Database::FIRST)))
        };
        let is_admitted = match spec.scope {
            Scope::Connection => matches!(
                spec.group,
                Group::Connection | Group::Transactions | Group::Scripting | Group::PubSub
            ),
            // Whoever lists keys in order to delete them would miss some.
            Scope::AllShards => spec.id == DBSIZE,
            // A queue that was begun anew would lose its jobs.
            Scope::Keys if spec.is_write() && matches!(spec.group, Group::List | Group::Stream) => {
                false
            }
            Scope::Keys
                if spec.flags.contains(Flags::BLOCKING)
                    && matches!(spec.group, Group::SortedSet | Group::Stream) =>
            {
                false
            }
            Scope::Keys | Scope::Script => {
                let is_free = |(shard, key): (ShardIndex, Key<'_>)| {
                    self.may_miss(database.map(|_| &key))
                        && !lock(&self.shards[shard.index()])
                            .deferred
                            .contains(&key.hash())
                };
                !spec.has_other_keys(args) && spec.keys_in(args).map(place).all(is_free)
            }
        };
        if is_admitted && spec.scope == Scope::Keys && spec.is_write() {
            let written = spec
                .key_uses(args)
                .filter(|(_, access)| !access.contains(&"RO"));
            for (shard, key) in written.map(|(position, _)| place(args[position])) {
                self.hide(
                    shard,
                    &key,
                    database.map_or_else(|| name_id(&key), |_| key_id(&key)),
                );
            }
        }
        is_admitted.then_some(()).ok_or(CommandError::Loading)
    }

    fn hide(&self, shard: ShardIndex, key: &Key<'_>, id: u64) {
        let mut notes = lock(&self.shards[shard.index()]);
        if !notes.hides_all || notes.deferred.contains(&key.hash()) {
            notes.hidden.insert(id);
        }
        if notes.hidden.len() > self.hidden_count_max
            && !std::mem::replace(&mut notes.hides_all, true)
        {
            tracing::warn!(
                shard = shard.0,
                "clients have written too many keys during loading, so the snapshot's other evictable keys are left out"
            );
        }
        notes.charge();
    }

    pub(crate) fn defer(&self, record: &Placed<'_>) {
        let mut notes = lock(&self.shards[record.shard.index()]);
        if !notes.hides_all {
            notes.deferred.insert(record.key.hash());
        }
        notes.charge();
    }

    /// Removes the records of a shard's hidden keys. The shard must be held until the others are loaded.
    pub(crate) fn leave_out_hidden(&self, shard: ShardIndex, records: &mut Vec<Placed<'_>>) {
        let notes = lock(&self.shards[shard.index()]);
        let is_hidden = |key: &Key<'_>| {
            notes.hidden.contains(&key_id(key))
                || notes.hidden.contains(&name_id(key))
                || notes.hides_all
                    && self.may_miss(Some(key))
                    && !notes.deferred.contains(&key.hash())
        };
        records.retain(|one| one.shard != shard || !is_hidden(&one.key));
    }

    /// Frees its memory.
    pub(crate) fn end(&self) {
        for mut notes in self.shards.iter().map(lock) {
            (notes.hidden, notes.deferred) = Default::default();
            notes.hides_all = true;
            notes.charge();
        }
    }
}
