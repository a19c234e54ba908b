//! A *sweep* visits all items in steps, the least recently used first, while the cache goes on changing.
//!
//! An item that has been visited is *swept*. If it then leaves or is changed, it is *withdrawn*: its key is reported, and
//! a changed item is visited again. So whoever applies the visits and the withdrawals in their order has exactly the
//! swept items, and has the whole cache whenever all are swept. A read withdraws nothing.
//!
//! All items that are not swept are ahead of the cursors of their lists, apart from those that were inserted by their ages.

use super::idle::recency_of;
use crate::cache::Cache;
use crate::item::{Item, Meta, key_of};
use crate::key::{Database, Key};
use crate::order::{Moment, Queues};
use crate::slab::{Handle, Slab};
use crate::time::Time;
use crate::{Recency, ShareSet};

/// A sweep has a bit for each so many bytes of the arena: no chunk is shorter.
const BYTES_PER_BIT: usize = 24;
/// A sweep takes at most the cache's memory divided by this.
pub const SWEEP_MEMORY_DIVISOR: usize = 8 * BYTES_PER_BIT;
/// Bits are allocated in groups of this many words, where items are.
const GROUP_WORDS: usize = 1_024;
/// So many inserted items are remembered. Others are found by walking the lists again.
const INSERTED_MAX: usize = 8_192;

#[derive(Default)]
pub(super) struct Sweep {
    groups: Vec<Option<Box<[u64; GROUP_WORDS]>>>,
    swept_count: usize,
    /// The keys of withdrawn items one behind the other, and the database and length of each.
    keys: Vec<u8>,
    withdrawn: Vec<(Database, usize)>,
    inserted: Vec<Inserted>,
    has_insertions: bool,
}

struct Inserted {
    range: u16,
    hash: u64,
    since: Moment,
}

impl Sweep {
    /// The group, the word and the bit of an item.
    fn place_of(handle: Handle) -> (usize, usize, u64) {
        let bit = handle.offset() / BYTES_PER_BIT;
        let word = bit / 64;
        (word / GROUP_WORDS, word % GROUP_WORDS, 1 << (bit % 64))
    }

    fn has(&self, handle: Handle) -> bool {
        let (group, word, bit) = Self::place_of(handle);
        (self.groups.get(group).and_then(Option::as_ref)).is_some_and(|one| one[word] & bit != 0)
    }

    /// Sets whether an item is swept; false if that changes nothing.
    fn set(&mut self, handle: Handle, is_swept: bool) -> bool {
        if self.has(handle) == is_swept {
            return false;
        }
        let (group, word, bit) = Self::place_of(handle);
        if self.groups.len() <= group {
            self.groups.resize(group + 1, None);
        }
        self.groups[group].get_or_insert_with(|| Box::new([0; GROUP_WORDS]))[word] ^= bit;
        self.swept_count = self.swept_count + usize::from(is_swept) - usize::from(!is_swept);
        true
    }

    pub(super) fn forget_items(&mut self) {
        (self.groups, self.swept_count) = (Vec::new(), 0);
    }

    /// An item was put into the middle of its list, perhaps behind the cursor.
    pub(super) fn note_insertion(&mut self, key: &Key<'_>, since: Moment) {
        self.has_insertions = true;
        if self.inserted.len() < INSERTED_MAX {
            self.inserted.push(Inserted {
                range: key.range(),
                hash: key.hash(),
                since,
            });
        }
    }

    /// An item has moved to another chunk.
    pub(super) fn relocate(&mut self, from: Handle, to: Handle) {
        if self.set(from, false) {
            self.set(to, true);
        }
    }
}

impl Cache {
    /// Begins a sweep, in place of any other. The items of a flush or of swapped databases are not withdrawn.
    pub fn sweep_begin(&mut self) {
        self.lists.begin_walk();
        self.sweep = Some(Box::default());
    }

    /// Ends the sweep.
    pub fn sweep_end(&mut self) {
        self.lists.end_walk();
        self.sweep = None;
    }

    /// Whether no item is left to visit.
    pub fn is_swept(&self) -> bool {
        (self.sweep.as_ref()).is_none_or(|sweep| sweep.swept_count == self.len())
    }

    /// Passes at most `count_max` items, and visits those that are live or hidden, and not swept, as long as `visit` says true.
    pub fn sweep(
        &mut self,
        mut count_max: usize,
        now: Time,
        visit: &mut dyn FnMut(Database, Item<'_>, Recency) -> bool,
    ) {
        let (now, len, wheel_ms) = (now.max(self.latest), self.len(), self.wheel.time_ms());
        let is_one_database = self.database_len(Database::FIRST) == len;
        let Self {
            sweep: Some(sweep),
            lists,
            slab,
            index,
            config,
            compression,
            flash,
            ..
        } = self
        else {
            return;
        };
        let fifo_shares = lists
            .shares()
            .filter(|&share| lists.queues(share) == Queues::Fifo)
            .fold(ShareSet::EMPTY, ShareSet::with);
        while count_max > 0 && sweep.swept_count < len {
            let inserted = sweep.inserted.pop();
            let mut pass = |slab: &Slab, handle, since: Option<Moment>| {
                count_max -= 1;
                let item = Item::new(
                    slab,
                    (handle, slab.meta(handle)),
                    wheel_ms,
                    (&config.hasher, &compression.decoders, flash),
                );
                if sweep.set(handle, true) && item.is_kept(now) {
                    let (range, hash) = (config.range_of, |key| config.hasher.hash(key));
                    let locate = |key| index.locate(slab, range(key), hash(key), handle);
                    let database = match is_one_database {
                        true => Database::FIRST,
                        false => Database::of_range(locate(item.key())).0,
                    };
                    let idle_ms = since.map_or(0, |since| Moment::of(now).ms_since(since));
                    let recency = recency_of(
                        slab.meta(handle),
                        fifo_shares.contains(slab.bin_of(handle).share),
                        idle_ms,
                    );
                    if database.0 < config.databases_count && !visit(database, item, recency) {
                        count_max = 0;
                    }
                }
                count_max > 0
            };
            if let Some(Inserted { range, hash, since }) = inserted {
                let is_it = |handle| config.hasher.hash(key_of(slab, handle)) == hash;
                if let Some(handle) = index.find(slab, range, hash, is_it) {
                    pass(slab, handle, Some(since));
                }
            } else if !lists.walk(slab, pass) {
                assert!(
                    std::mem::take(&mut sweep.has_insertions),
                    "what is not swept is ahead of a cursor"
                );
                lists.begin_walk();
            }
        }
    }

    /// A key's item, live or not, if it is swept and its value is a chain or a tree. The caller may follow the changes
    /// to such a value instead of withdrawing it.
    pub fn swept_large(&self, key: &Key<'_>) -> Option<Item<'_>> {
        let (sweep, handle) = (self.sweep.as_ref()?, self.find(key)?);
        (sweep.has(handle) && self.slab.meta(handle).has(Meta::CHAIN)).then(|| self.item(handle))
    }

    /// Withdraws a key's item if it is swept. To be called after each change of an item.
    pub fn withdraw(&mut self, key: &Key<'_>) {
        if let Some(handle) = self.find(key)
            && self.withdraw_item(key.range(), handle)
        {
            let list = self.list_of(handle, self.slab.meta(handle));
            self.lists.move_to_front(&mut self.slab, list, handle);
        }
    }

    #[cold]
    pub(super) fn withdraw_item(&mut self, range: u16, handle: Handle) -> bool {
        let Some(sweep) = &mut self.sweep else {
            return false;
        };
        let (was_swept, (database, _)) = (sweep.set(handle, false), Database::of_range(range));
        if was_swept && database.0 < self.config.databases_count {
            let key = key_of(&self.slab, handle);
            sweep.keys.extend_from_slice(key);
            sweep.withdrawn.push((database, key.len()));
        }
        was_swept
    }

    /// Visits the keys that were withdrawn since the last call.
    pub fn take_withdrawn(&mut self, mut visit: impl FnMut(Database, &[u8])) {
        let Some(sweep) = &mut self.sweep else {
            return;
        };
        let mut start = 0;
        for (database, len) in sweep.withdrawn.drain(..) {
            visit(database, &sweep.keys[start..start + len]);
            start += len;
        }
        sweep.keys.clear();
    }
}
