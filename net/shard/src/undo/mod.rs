//! Takes back the writes of a script that runs out of memory, so that what it has removed is not lost.
//!
//! While the log is open, each write first saves what it is about to change. Each key has one record:
//!
//! ```text
//! key | the inverse of each edit | the whole value, when that was replaced or deleted
//! ```
//! Once the whole value is saved, further writes to the key add nothing. A record names the database in which its key was
//! before all swaps, since these are undone first.

mod restore;

use std::ops::Range;

use fulmar_engine::flash::{Location, Pin};
use fulmar_engine::limits::DATABASES_COUNT_MAX;
use fulmar_engine::{
    Attributes, Cache, Collection, CollectionType, Compressed, Database, Direction, Expiry, Item,
    Key, Text, Time,
};
use hashbrown::HashTable;

use crate::change::effect::{ChangesEncoder, ElementChange};
use crate::keyspace::expiry_of;
use crate::{Now, Shard};

/// The most records whose memory is kept for the next script.
const IDLE_RECORDS_MAX: usize = 64;
/// A small collection is saved whole when its edits have taken this much.
const PACKED_BYTES_MAX: usize = 4 << 10;
/// What a record has room for at first, beside its key.
const FIRST_BYTES: usize = 64;
/// Hidden values have this room of their own, so that they take none from live ones. An undo deletes those that don't fit.
const HIDDEN_BYTES_MAX: usize = 256 << 10;

/// What the keys of one shard were before some writes.
#[derive(Default)]
pub struct UndoLog {
    is_open: bool,
    records: Vec<Record>,
    /// Indices of `records`.
    by_key: HashTable<usize>,
    /// For each database, the one that had its keys at first. Empty until a swap.
    origins: Vec<Database>,
    bytes_count: usize,
    bytes_max: usize,
    /// The saved hidden values, which `bytes_count` leaves out.
    hidden_bytes: usize,
    /// The number of records, of bytes and of hidden bytes when the log was last opened.
    opened_at: (usize, usize, usize),
    /// The record that is being added to.
    current: usize,
    /// Its length and its edits before the last edit of a collection.
    before_edit: (usize, Option<Edits>),
    recorded: Recorded,
    /// The command that is being recorded only stores.
    only_stores: bool,
}

/// How one command was recorded.
#[derive(Clone, Copy, Default)]
pub struct Recorded {
    /// It has changed more than the log had room for.
    pub has_overflowed: bool,
    /// It has changed a key that an earlier command had changed.
    pub overlaps: bool,
}

struct Record {
    hash: u64,
    database: Database,
    key_len: usize,
    /// The key, and then pieces. Each ends with its length in four bytes, since they are read backwards.
    bytes: Vec<u8>,
    expiry: Expiry,
    edits: Option<Edits>,
    whole: Option<Whole>,
    /// So did all commands that have changed the key.
    only_stores: bool,
}

#[derive(Clone, Copy)]
enum Edits {
    /// A piece is an offset and the bytes there. The string had `len` bytes and these attributes at first.
    String { len: usize, attributes: Attributes },
    /// A piece is changes of elements. The edits have left `len` elements.
    Collection { kind: CollectionType, len: usize },
}

/// What the last piece holds.
enum Whole {
    Missing,
    /// Restored plain, a compressed one would take more memory than its deletion has freed.
    String(Option<Box<Attributes>>, Option<Box<Compressed<'static>>>),
    /// Nothing, since the string was not fetched.
    OnFlash(Box<(Attributes, Location, Option<Vec<Pin>>)>),
    /// The changes that add all elements.
    Collection(CollectionType),
}

impl Shard {
    /// Gives a key that is about to be copied an empty record. A later write to it then [overlaps](Recorded::overlaps),
    /// so the copy is not undone once its source is gone for good.
    pub fn save_source(&mut self, key: &Key<'_>, now: Now) {
        let log = &mut self.undo_log;
        if self.cache.peek(key, now.time).is_some() {
            // The copy itself does not change the key.
            let overlaps = log.recorded.overlaps;
            log.select(&self.cache, key, now.time);
            log.recorded.overlaps = overlaps;
        }
    }
}

impl UndoLog {
    /// Records the next command, in about `bytes_max` more memory. One that `only_stores` returns no data.
    pub fn open(&mut self, bytes_max: usize, only_stores: bool) {
        self.only_stores = only_stores;
        self.bytes_max = self.bytes_count + bytes_max.min(u32::MAX as usize / 2);
        self.opened_at = (self.records.len(), self.bytes_count, self.hidden_bytes);
        (self.is_open, self.recorded) = (true, Recorded::default());
    }

    /// Stops recording. A command that has overflowed must then be forgotten.
    pub fn close(&mut self) -> Recorded {
        self.is_open = false;
        self.recorded
    }

    /// Forgets the last command, which must not overlap an earlier one.
    pub fn forget_last(&mut self) {
        debug_assert!(!self.recorded.overlaps);
        let first = self.opened_at.0;
        for (index, record) in (first..).zip(self.records.drain(first..)) {
            let found = self.by_key.find_entry(record.hash, |&other| other == index);
            found.expect("each record is listed").remove();
        }
        (_, self.bytes_count, self.hidden_bytes) = self.opened_at;
    }

    /// Forgets all commands.
    pub fn clear(&mut self) {
        if self.records.capacity() > IDLE_RECORDS_MAX {
            *self = Self::default();
        }
        self.records.clear();
        self.by_key.clear();
        self.origins.clear();
        (self.bytes_count, self.hidden_bytes) = (0, 0);
    }

    /// About its memory.
    pub fn bytes_count(&self) -> usize {
        self.bytes_count
    }

    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// For a flush, which can't be undone.
    pub(crate) fn give_up(&mut self) {
        self.recorded = Recorded {
            has_overflowed: true,
            overlaps: true,
        };
    }

    /// Notes that two databases are about to be swapped.
    pub(crate) fn save_swap(&mut self, [one, two]: [Database; 2]) {
        if !self.is_open {
            return;
        }
        if self.origins.is_empty() {
            self.origins.extend((0..DATABASES_COUNT_MAX).map(Database));
            self.bytes_count += size_of_val(&*self.origins);
        }
        self.origins.swap(one.0.into(), two.0.into());
    }

    fn origin_of(&self, key: &Key<'_>) -> Database {
        let database = key.database();
        *self
            .origins
            .get(usize::from(database.0))
            .unwrap_or(&database)
    }

    // --- keys ---

    /// Saves a key that is about to be replaced or deleted.
    #[inline(always)]
    pub(crate) fn save_value(&mut self, cache: &Cache, key: &Key<'_>, now: Time) {
        if self.is_open
            && let Some(item) = self.select(cache, key, now)
        {
            self.save_whole(&item);
        }
    }

    /// Saves what is lost when a key gets this expiry.
    pub(crate) fn save_deadline(
        &mut self,
        cache: &Cache,
        key: &Key<'_>,
        expiry: Expiry,
        now: Time,
    ) {
        if let Some(item) = self.select(cache, key, now)
            && matches!(expiry, Expiry::At(deadline) if deadline <= now)
        {
            self.save_whole(&item);
        }
    }

    /// Saves the bytes of a string that are about to be overwritten, and its length.
    pub(crate) fn save_substring(
        &mut self,
        cache: &Cache,
        key: &Key<'_>,
        range: Range<usize>,
        now: Time,
    ) {
        if let Some(item) = self.select(cache, key, now)
            && let Some(len) = item.string().map(|value| value.len())
        {
            self.records[self.current]
                .edits
                .get_or_insert_with(|| Edits::String {
                    len,
                    attributes: item.attributes(),
                });
            let range = range.start..range.end.min(len);
            if !range.is_empty() {
                self.save_bytes(&range.start.to_le_bytes(), &item, range);
            }
        }
    }

    /// Makes a key's record the current one. Returns its item if more of it has to be saved.
    #[cold]
    fn select<'c>(&mut self, cache: &'c Cache, key: &Key<'_>, now: Time) -> Option<Item<'c>> {
        let database = self.origin_of(key);
        let is_it =
            |one: &Record| one.database == database && one.bytes[..one.key_len] == *key.bytes();
        let found = self
            .by_key
            .find(key.hash(), |&index| is_it(&self.records[index]))
            .copied();
        self.recorded.overlaps |= found.is_some_and(|index| index < self.opened_at.0);
        if let Some(index) = found {
            self.records[index].only_stores &= self.only_stores;
        }
        if !self.has_room(0) || found.is_some_and(|index| self.records[index].whole.is_some()) {
            return None;
        }
        let live = cache.peek(key, now);
        let hidden = live.is_none().then(|| cache.peek_any(key, now)).flatten();
        let item = live.as_ref().or(hidden.as_ref());
        self.current =
            found.unwrap_or_else(|| self.add_record(key, item.map_or(Expiry::Never, expiry_of)));
        let fits = |one: &Item<'_>| {
            !one.is_ready() || self.hidden_bytes + one.value().len() <= HIDDEN_BYTES_MAX
        };
        if let Some(hidden) = hidden.filter(fits) {
            self.save_hidden(&hidden);
        } else if live.is_none() {
            self.records[self.current].whole = Some(Whole::Missing);
            self.add_piece(0, |_| {});
        }
        live
    }

    /// Saves it whole, since any write replaces it.
    fn save_hidden(&mut self, item: &Item<'_>) {
        let (bytes_count, bytes_max) = (self.bytes_count, self.bytes_max);
        (self.bytes_count, self.bytes_max) = (self.hidden_bytes, usize::MAX);
        self.save_whole(item);
        self.hidden_bytes = self.bytes_count;
        (self.bytes_count, self.bytes_max) = (bytes_count, bytes_max);
    }

    fn add_record(&mut self, key: &Key<'_>, expiry: Expiry) -> usize {
        let (index, key_len) = (self.records.len(), key.bytes().len());
        let mut bytes = Vec::with_capacity(key_len + FIRST_BYTES);
        bytes.extend_from_slice(key.bytes());
        self.bytes_count += size_of::<Record>() + bytes.capacity();
        self.records.push(Record {
            hash: key.hash(),
            database: self.origin_of(key),
            key_len,
            bytes,
            expiry,
            edits: None,
            whole: None,
            only_stores: self.only_stores,
        });
        self.by_key
            .insert_unique(key.hash(), index, |&other| self.records[other].hash);
        index
    }

    #[cold]
    fn save_whole(&mut self, item: &Item<'_>) {
        self.records[self.current].whole = Some(if let Some(collection) = item.collection() {
            self.save_elements(&collection, 0..collection.len());
            Whole::Collection(collection.kind())
        } else if let Some(location) = item.location().filter(|_| !item.is_ready()) {
            self.add_piece(0, |_| {});
            Whole::OnFlash(Box::new((item.attributes(), location, item.pin_record())))
        } else {
            self.save_bytes(&[], item, 0..item.value().len());
            let compressed = item
                .value()
                .compressed()
                .map(|one| Box::new(one.into_owned()));
            self.bytes_count += compressed.as_ref().map_or(0, |one| one.block.len());
            Whole::String(
                item.has_attributes().then(|| Box::new(item.attributes())),
                compressed,
            )
        });
    }

    // --- elements ---

    /// Begins an edit of a collection; true if its changes have to be saved.
    #[cold]
    pub(crate) fn begin_edit(&mut self, cache: &Cache, key: &Key<'_>, now: Time) -> bool {
        let Some(item) = self.select(cache, key, now) else {
            return false;
        };
        let is_cheaper_whole = self.records[self.current].bytes.len() > PACKED_BYTES_MAX
            && item.collection().is_some_and(|one| one.is_packed());
        if is_cheaper_whole {
            self.save_whole(&item);
        }
        let record = &self.records[self.current];
        self.before_edit = (record.bytes.len(), record.edits);
        !is_cheaper_whole
    }

    /// Forgets an edit whose result could not be stored, so that it has changed nothing.
    #[cold]
    pub(crate) fn cancel_edit(&mut self) {
        let (record, (len, edits)) = (&mut self.records[self.current], self.before_edit);
        self.bytes_count -= record.bytes.len() - len;
        record.bytes.truncate(len);
        record.edits = edits;
    }

    pub(crate) fn end_edit(&mut self, edited: &Collection<'_>) {
        let (kind, len) = (edited.kind(), edited.len());
        self.records[self.current].edits = Some(Edits::Collection { kind, len });
    }

    /// Saves the inverse of one change.
    #[cold]
    pub(crate) fn save_change(&mut self, inverse: ElementChange<Text<'_>>) {
        self.add_piece(0, |bytes| ChangesEncoder(bytes).element(inverse));
    }

    /// Saves the element with this name, or that there is none.
    #[cold]
    pub(crate) fn save_named(&mut self, collection: &Collection<'_>, name: &[u8]) {
        self.save_change(collection.get(name).map_or_else(
            || ElementChange::Remove(name.into()),
            |one| ElementChange::Put(one.name, one.value, one.deadline),
        ));
    }

    /// Saves elements that are about to be removed.
    #[cold]
    pub(crate) fn save_elements(&mut self, collection: &Collection<'_>, ranks: Range<usize>) {
        let (mut rank, end, room) = (
            ranks.start,
            ranks.end,
            self.bytes_max.saturating_sub(self.bytes_count),
        );
        self.add_piece(ranks.len(), |bytes| {
            let len_max = bytes.len() + room;
            collection.visit(ranks, Direction::Forward, |one| {
                let fits = bytes.len() + one.bytes_count() <= len_max;
                if fits {
                    ChangesEncoder(bytes).element(ElementChange::adding(
                        collection.kind(),
                        rank,
                        one,
                    ));
                    rank += 1;
                }
                fits
            });
        });
        self.recorded.has_overflowed |= rank < end;
    }

    // --- pieces ---

    fn save_bytes(&mut self, prefix: &[u8], item: &Item<'_>, range: Range<usize>) {
        self.add_piece(range.len(), |bytes| {
            bytes.extend_from_slice(prefix);
            (item.value().parts_in(range)).for_each(|part| bytes.extend_from_slice(part));
        });
    }

    fn add_piece(&mut self, bytes_min: usize, write: impl FnOnce(&mut Vec<u8>)) {
        if self.has_room(bytes_min) {
            let bytes = &mut self.records[self.current].bytes;
            let start = bytes.len();
            write(bytes);
            let len = u32::try_from(bytes.len() - start).expect("the room and one value are less");
            bytes.extend_from_slice(&len.to_le_bytes());
            self.bytes_count += bytes.len() - start;
        }
    }

    fn has_room(&mut self, bytes: usize) -> bool {
        self.recorded.has_overflowed |= self.bytes_count + bytes > self.bytes_max;
        !self.recorded.has_overflowed
    }
}
