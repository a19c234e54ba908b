//! Takes back the writes of a script that runs out of memory, so that what it has removed is not lost.
//!
//! While the log is open, each write first saves what it is about to change. An undo is a series of ordinary writes, so
//! replicas, snapshots and waiters follow it.

use std::collections::BTreeMap;
use std::ops::Range;

use fulmar_engine::{
    Attributes, Cache, Collection, CollectionType, Database, Direction, Expiry, Item, Key, Text,
    Time,
};
use fulmar_protocol::CommandError;

use crate::replica::{ChangesEncoder, ElementChange};
use crate::{Content, Entry, Extent, KeyEvent, Now, Shard};

/// The most memory that is kept for the next script.
const IDLE_BYTES_MAX: usize = 16 << 10;
const EVENT: Option<KeyEvent> = Some(KeyEvent::Restore);

/// What the keys of one shard were before some writes.
#[derive(Default)]
pub struct UndoLog {
    /// While the log is open: the size that it may reach.
    bytes_max: Option<usize>,
    records: Vec<Record>,
    /// Where each piece begins in `bytes`. A record's first piece is its key.
    pieces: Vec<usize>,
    bytes: Vec<u8>,
}

/// One write to one key.
struct Record {
    database: Database,
    first_piece: usize,
    expiry: Expiry,
    saved: Saved,
}

/// What the pieces behind the key hold.
enum Saved {
    /// None: the key did not exist.
    Missing,
    /// None: only the deadline changed.
    Deadline,
    String(Option<Box<Attributes>>),
    /// A part of a string that had `len` bytes.
    Substring {
        offset: usize,
        len: usize,
    },
    /// The changes that add all elements.
    Collection(CollectionType),
    /// The inverse of each change, for a collection that was left with `len` elements.
    Elements {
        kind: CollectionType,
        len: usize,
    },
}

impl UndoLog {
    /// Records the writes that follow, in at most `bytes_max` more memory.
    pub fn open(&mut self, bytes_max: usize) {
        self.bytes_max = Some(self.bytes_count().saturating_add(bytes_max));
    }

    /// Stops recording. False if a write could not be recorded; the log must then be cleared.
    pub fn close(&mut self) -> bool {
        self.bytes_max.take().is_some()
    }

    /// Forgets all writes.
    pub fn clear(&mut self) {
        if self.bytes.capacity() > IDLE_BYTES_MAX || self.bytes_count() > IDLE_BYTES_MAX {
            *self = Self::default();
        }
        self.records.clear();
        self.pieces.clear();
        self.bytes.clear();
    }

    /// About its memory.
    pub fn bytes_count(&self) -> usize {
        size_of_val(&self.records[..]) + size_of_val(&self.pieces[..]) + self.bytes.len()
    }

    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.bytes_max.is_some()
    }

    /// For a write that can't be undone.
    pub(crate) fn give_up(&mut self) {
        self.bytes_max = None;
    }

    /// Saves a key that is about to be replaced or deleted.
    #[inline(always)]
    pub(crate) fn save_value(&mut self, cache: &Cache, key: &Key<'_>, now: Time) {
        if self.is_open() {
            self.save_whole(cache, key, now);
        }
    }

    #[cold]
    fn save_whole(&mut self, cache: &Cache, key: &Key<'_>, now: Time) {
        let Some(item) = cache.peek(key, now) else {
            return self.begin(key, None, Saved::Missing);
        };
        if let Some(collection) = item.collection() {
            self.begin(key, Some(&item), Saved::Collection(collection.kind()));
            return self.save_elements(&collection, 0..collection.len());
        }
        let attributes = item.has_attributes().then(|| Box::new(item.attributes()));
        self.begin(key, Some(&item), Saved::String(attributes));
        self.save_bytes(&item, 0..item.value().len());
    }

    /// Saves the bytes of a string that are about to be overwritten, and its length.
    #[cold]
    pub(crate) fn save_substring(
        &mut self,
        key: &Key<'_>,
        item: Option<Item<'_>>,
        range: Range<usize>,
    ) {
        let Some(item) = item else {
            return self.begin(key, None, Saved::Missing);
        };
        if let Some(len) = item.string().map(|value| value.len()) {
            let offset = range.start.min(len);
            self.begin(key, Some(&item), Saved::Substring { offset, len });
            self.save_bytes(&item, offset..range.end.min(len));
        }
    }

    /// Saves what is lost when a key gets this expiry.
    #[cold]
    pub(crate) fn save_deadline(
        &mut self,
        cache: &Cache,
        key: &Key<'_>,
        expiry: Expiry,
        now: Time,
    ) {
        match expiry {
            Expiry::At(deadline) if deadline <= now => self.save_whole(cache, key, now),
            _ => self.begin(key, cache.peek(key, now).as_ref(), Saved::Deadline),
        }
    }

    /// Begins the record of an edit of a collection.
    #[cold]
    pub(crate) fn begin_edit(&mut self, cache: &Cache, key: &Key<'_>, now: Time) {
        self.begin(key, cache.peek(key, now).as_ref(), Saved::Deadline);
    }

    /// Ends that record, if the edit has changed something.
    pub(crate) fn end_edit(&mut self, edited: &Collection<'_>) {
        let (kind, len) = (edited.kind(), edited.len());
        self.records.last_mut().expect("the edit has begun").saved = Saved::Elements { kind, len };
    }

    /// Saves the inverse of one change in an edit.
    #[cold]
    pub(crate) fn save_change(&mut self, inverse: ElementChange<Text<'_>>) {
        if self.begin_piece(0) {
            ChangesEncoder(&mut self.bytes).element(inverse);
        }
    }

    /// Saves the element with this name, or that there is none.
    #[cold]
    pub(crate) fn save_named(&mut self, collection: &Collection<'_>, name: &[u8]) {
        self.save_change(match collection.get(name) {
            Some(one) => ElementChange::Put(one.name, one.value, one.deadline),
            None => ElementChange::Remove(name.into()),
        });
    }

    /// Saves elements that are about to be removed.
    #[cold]
    pub(crate) fn save_elements(&mut self, collection: &Collection<'_>, ranks: Range<usize>) {
        if !self.begin_piece(ranks.len()) {
            return;
        }
        let mut rank = ranks.start;
        collection.visit(ranks, Direction::Forward, |one| {
            if self.has_room(one.name.len() + one.value.len()) {
                ChangesEncoder(&mut self.bytes).element(ElementChange::adding(
                    collection.kind(),
                    rank,
                    one,
                ));
            }
            rank += 1;
            self.is_open()
        });
    }

    fn save_bytes(&mut self, item: &Item<'_>, range: Range<usize>) {
        if self.begin_piece(range.len()) {
            (item.value().parts_in(range)).for_each(|part| self.bytes.extend_from_slice(part));
        }
    }

    fn begin(&mut self, key: &Key<'_>, item: Option<&Item<'_>>, saved: Saved) {
        self.records.push(Record {
            database: key.database(),
            first_piece: self.pieces.len(),
            expiry: item.map_or(Expiry::Never, expiry_of),
            saved,
        });
        if self.begin_piece(0) {
            self.bytes.extend_from_slice(key.bytes());
        }
    }

    fn begin_piece(&mut self, bytes: usize) -> bool {
        if self.has_room(bytes) {
            self.pieces.push(self.bytes.len());
        }
        self.is_open()
    }

    /// Gives up if there is none.
    fn has_room(&mut self, bytes: usize) -> bool {
        self.bytes_max = self
            .bytes_max
            .filter(|&max| self.bytes_count() + bytes <= max);
        self.is_open()
    }
}

fn expiry_of(item: &Item<'_>) -> Expiry {
    item.deadline().map_or(Expiry::Never, Expiry::At)
}

impl Shard {
    /// Takes back the recorded writes, the last one first. A key that was evicted meanwhile may stay missing.
    ///
    /// # Errors
    /// Some key could not be restored.
    pub fn undo(&mut self, now: Now) -> Result<(), CommandError> {
        /// Short elements take this many times more memory in a tree than in the log.
        const STORED_FACTOR: usize = 4;
        const NEW_PAGES_BYTES: usize = 4 << 20;
        let mut log = std::mem::take(&mut self.undo_log);
        let bytes = STORED_FACTOR * log.bytes_count() + NEW_PAGES_BYTES;
        let _claim = (self.budget.clone()).map(|budget| budget.overdraw(bytes, self));
        let (mut rest, mut result) = (&log.bytes[..], Ok(()));
        // Shortening a string copies it, so that is done only once.
        let mut lengths = BTreeMap::new();
        self.begin_command();
        for record in log.records.iter().rev() {
            let starts = log.pieces.drain(record.first_piece..).rev();
            let mut pieces: Vec<_> = starts.filter_map(|start| rest.split_off(start..)).collect();
            let name = pieces.pop().expect("a record has a key");
            match record.saved {
                Saved::Deadline => None,
                Saved::Substring { len, .. } => lengths.insert((record.database.0, name), len),
                _ => lengths.remove(&(record.database.0, name)),
            };
            let key = self.cache.key(name).in_database(record.database);
            result = self.restore(key, record, &pieces, now).and(result);
        }
        for ((database, name), len) in lengths {
            let key = self.cache.key(name).in_database(Database(database));
            result = self.truncate(key, len, now).and(result);
        }
        result
    }

    /// `pieces` has the last one first.
    fn restore(
        &mut self,
        key: Key<'_>,
        record: &Record,
        pieces: &[&[u8]],
        now: Now,
    ) -> Result<(), CommandError> {
        let (mut entry, expiry) = (Entry::new(self, key, now), record.expiry);
        match record.saved {
            Saved::Missing => _ = entry.delete(),
            Saved::String(ref attributes) => {
                let attributes = attributes.as_deref().copied().unwrap_or(Attributes::NONE);
                entry.store_item(Content::Bytes(pieces[0]), (expiry, attributes), EVENT)?;
            }
            Saved::Substring { offset, .. } if entry.exists() && !pieces[0].is_empty() => {
                entry.edit(KeyEvent::Restore, Extent::of(pieces[0]), |edit| {
                    edit.write(offset, pieces[0])
                })?;
            }
            Saved::Substring { .. } | Saved::Deadline => {}
            Saved::Collection(kind) => {
                entry.store_collection((kind, expiry), EVENT, |edit| edit.apply(pieces[0]))?;
            }
            Saved::Elements { kind, len } => entry.edit_collection(kind, EVENT, |edit| {
                let is_evicted = edit.view().len() != len;
                (pieces.iter().filter(|_| !is_evicted)).try_for_each(|piece| edit.apply(piece))
            })?,
        }
        match self.cache.peek(&key, now.time) {
            Some(item) if expiry_of(&item) != expiry => {
                Entry::new(self, key, now).set_expiry(expiry)
            }
            _ => Ok(()),
        }
    }

    fn truncate(&mut self, key: Key<'_>, len: usize, now: Now) -> Result<(), CommandError> {
        let Some(item) = self
            .cache
            .peek(&key, now.time)
            .filter(|item| item.value().len() > len)
        else {
            return Ok(());
        };
        let (value, kept) = (item.value().to_vec(), (expiry_of(&item), item.attributes()));
        Entry::new(self, key, now).store_item(Content::Bytes(&value[..len]), kept, EVENT)
    }
}
