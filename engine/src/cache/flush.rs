//! Emptying the whole cache, or one range.

use crate::cache::Cache;
use crate::cache::field_timers::FieldTimers;
use crate::item::{Kind, Meta};
use crate::key::Database;
use crate::slab::Handle;

impl Cache {
    /// Removes every item. Leases and uncommitted chains live on; drafts don't.
    ///
    /// O(pages + ranges), not O(items): only pages with pinned chunks are looked into.
    pub fn flush(&mut self) {
        self.stats.flushed += self.index.len() as u64;
        let is_item = |&handle: &Handle| self.slab.meta(handle).kind() == Kind::Item;
        let leased: Vec<Handle> = self.leases.handles().filter(is_item).collect();
        for handle in leased {
            self.remove_handle(handle);
        }
        self.forget_trees();
        self.handle_generation += 1;
        self.stop_evacuation();
        self.slab.unassign_page();
        self.index.clear(&mut self.slab);
        self.flushed.clear();
        self.flushed_cursor = 0;
        self.wheel.clear();
        self.field_timers = FieldTimers::default();
        self.lists.clear();
        self.relocation = None;
        self.sweep.iter_mut().for_each(|sweep| sweep.forget_items());
        self.stats.key_bytes = 0;
        self.stats.value_bytes = 0;
        self.slab.clear_unpinned();
        let unpinned: Vec<Handle> = self
            .slab
            .all_chunks()
            .filter(|&chunk| !self.is_kept(chunk))
            .collect();
        for chunk in unpinned {
            self.slab.free(chunk);
        }
        self.forget_compressed();
        self.fit_budget();
    }

    /// Removes `count` items of one range, or up to an index table more, and returns the cursor to go on
    /// with; 0 starts and ends. Keys that are added meanwhile may stay. Reads nothing of other ranges.
    pub fn drop_range(&mut self, range: u16, cursor: u64, count: usize) -> u64 {
        let items = Self::indexed(&self.config);
        let mut handles = Vec::new();
        let (database, part) = Database::part(range);
        let mut collect = |handle| handles.push(handle);
        let next = self.index.walk(
            &self.slab,
            (database, part),
            cursor,
            count,
            &items,
            &mut collect,
        );
        self.drop_all(database, handles);
        next
    }

    /// Removes these items of a database.
    pub(super) fn drop_all(&mut self, database: Database, handles: Vec<Handle>) {
        self.stats.flushed += handles.len() as u64;
        for handle in handles {
            let (range, hash) = self.range_and_hash_in_first(handle);
            self.remove_entry(database.range(range), hash, handle);
        }
    }

    /// Whether a chunk outlives a flush; free ones count as kept.
    fn is_kept(&self, chunk: Handle) -> bool {
        let meta = self.slab.meta(chunk);
        match meta.kind() {
            Kind::Free | Kind::Zombie => true,
            Kind::Item => false,
            Kind::Segment => meta.has(Meta::SEGMENT_LEASED | Meta::UNCOMMITTED),
        }
    }
}
