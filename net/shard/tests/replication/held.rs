//! Some or all shards, held together, in ascending index order.

use fulmar_cluster::{HomeTable, ShardIndex};
use fulmar_engine::{Database, Key};
use fulmar_shard::{Placement, Shard, ShardSet};

/// `'l` is the lifetime of the list, `'s` that of the shard borrows.
pub(crate) struct Held<'l, 's> {
    shards: &'l mut [&'s mut Shard],
    placement: Placement<'l>,
    database: Database,
}

impl<'l, 's> Held<'l, 's> {
    pub(crate) fn new(shards: &'l mut [&'s mut Shard], placement: Placement<'l>) -> Self {
        Self {
            shards,
            placement,
            database: Database::FIRST,
        }
    }
}

impl fulmar_shard::Held for Held<'_, '_> {
    fn engine(&mut self, place: usize) -> Option<&mut fulmar_engine::Cache> {
        self.shards.iter_mut().find_map(|shard| shard.engine(place))
    }
}

impl ShardSet for Held<'_, '_> {
    fn budget(&self) -> Option<&std::sync::Arc<fulmar_shard::Budget>> {
        None
    }

    fn place<'k>(&self, key: &'k [u8]) -> (ShardIndex, Key<'k>) {
        let (shard, key) = self.placement.place(key);
        (shard, key.in_database(self.database))
    }

    fn database(&self) -> Database {
        self.database
    }

    fn select(&mut self, database: Database) {
        self.database = database;
    }

    fn homes(&self) -> &HomeTable {
        self.placement.homes
    }

    fn count(&self) -> usize {
        usize::from(self.placement.homes.shards_count())
    }

    fn at(&mut self, index: usize) -> &mut Shard {
        let position = self
            .shards
            .binary_search_by_key(&index, |shard| shard.index().index());
        self.shards[position.expect("the shard is held")]
    }
}
