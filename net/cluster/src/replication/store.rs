//! The items that are replicated, as this crate sees them: implemented on the engine by the shard.

use std::sync::Arc;

use super::limits::SYNC_ITEMS_PER_STEP;
use super::receipts::Receipts;
use super::{LogOffset, Stamp};
use crate::Range;

/// What is known of an item without reading its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ItemHead {
    /// Length of its value, if that is a string.
    pub value_bytes: usize,
    /// The number of its elements; 0 for a string, since no collection is empty.
    pub elements_count: usize,
    /// Milliseconds until it expires, if it does: at least 1.
    pub ttl_ms: Option<u64>,
    /// Its last write. Only long values and collections have a stamp.
    pub stamp: Option<Stamp>,
}

/// A live item, borrowed.
pub struct ItemView<'a> {
    /// Its key.
    pub key: &'a [u8],
    /// Its length, time to live and stamp.
    pub head: ItemHead,
    /// What a string has beside its value, in an encoding that only the [`Store`] knows. Mostly empty.
    pub attributes: &'a [u8],
    /// The value, piece by piece.
    pub parts: &'a mut dyn Iterator<Item = &'a [u8]>,
    /// Its elements instead, if it is a collection.
    pub elements: Option<&'a dyn Elements>,
}

/// A hash, a set, a sorted set or a list.
pub trait Elements {
    /// About the bytes of all its elements; exact for up to a thousand of them.
    fn bytes_count(&self) -> usize;

    /// The elements from a cursor on, about `bytes_max` of them; `None` if there are no more. The first cursor is 0.
    fn piece(&self, cursor: u64, bytes_max: usize) -> Option<Piece>;

    /// The length of a piece from a cursor on, without making it: at least `bytes_min` unless the elements end. Advances
    /// the cursor, to `None` at the end.
    fn skip(&self, cursor: &mut Option<u64>, bytes_min: usize) -> usize;

    /// Visits some records that are the same in all copies, although their order is not.
    fn sample(&self, visit: &mut dyn FnMut(&[u8]));
}

/// Some elements of a collection, in an encoding that only the [`Store`] knows.
pub struct Piece {
    /// They count as memory until this is dropped.
    pub bytes: Box<dyn AsRef<[u8]> + Send>,
    /// How many they are.
    pub elements_count: usize,
    /// The cursor behind them.
    pub next: u64,
}

/// How recently an item was used, in an encoding that only the [`Store`] knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodedRecency(pub u64);

/// A place in [`Store`] where a long value is assembled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StageId(pub u32);

/// A value that [`Store`] keeps as it was, whatever happens to its key, until the last clone of this is dropped.
#[derive(Clone, Debug, Default)]
pub struct Pinned(pub Arc<()>);

/// The memory of the changes that a follower holds back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeldBytes {
    /// On the heap.
    pub buffered: usize,
    /// In the [`Store`], as long values that have no key yet.
    pub staged: usize,
}

impl HeldBytes {
    /// Both together.
    pub fn total(self) -> usize {
        self.buffered + self.staged
    }
}

/// When a value is needed that may be on flash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// Nothing goes on without it.
    Now,
    /// Its transaction is sent without it, so followers count it as evicted until it comes.
    Overdue,
    /// It is fetched if there is room.
    Soon,
    /// It has been read.
    NoMore,
}

/// A core's items at one moment. What replication calls a key also tells the item's database, in a way that only the store knows.
pub trait Store {
    /// The same store, if it can take part in merges.
    fn for_merges(&mut self) -> Option<&mut dyn super::MergeStore> {
        None
    }

    /// Visits a key's live item; false if there is none. Does not count as a use.
    fn read(&self, range: Range, key: &[u8], visit: &mut dyn FnMut(ItemView<'_>)) -> bool;

    /// Whether values can go to flash, even if none is there now.
    fn uses_flash(&self) -> bool {
        false
    }

    /// Whether values must be [wanted](Self::want) before their parts are read.
    fn has_values_on_flash(&self) -> bool {
        false
    }

    /// Whether the parts of a key's value can be read, if it has any. If not, they are fetched.
    fn want(&self, _range: Range, _key: &[u8], _wanted: Wanted) -> bool {
        true
    }

    /// Whether a long command is at work. Its writes enter the log only at its end.
    fn has_unlogged(&self) -> bool {
        false
    }

    /// Whether such a command has written this key, whose value must therefore not be sent now.
    fn is_unlogged(&self, _range: Range, _key: &[u8]) -> bool {
        false
    }

    /// How long the changes that are being applied were on their way. Their times to live are shorter by this.
    fn late_ms(&self) -> u64 {
        0
    }

    /// Sets that time.
    fn set_late_ms(&mut self, _ms: u64) {}

    /// Counts all that this core holds back now. False if that is too much.
    fn set_held_bytes(&mut self, _bytes: HeldBytes) -> bool {
        true
    }

    /// So many of those bytes are about to be applied, so that their items can have the memory.
    fn free_held_bytes(&mut self, _bytes: usize) {}

    /// Whether some protected keys have `CONFIRM replicas`.
    fn has_confirmed_shares(&self) -> bool {
        false
    }

    /// Whether new values fit without evictions.
    fn has_spare_memory(&self) -> bool {
        false
    }

    /// About how many more bytes fit under a key that may not be evicted.
    fn room_for(&self, _range: Range, _key: &[u8]) -> usize {
        0
    }

    /// Lets the writes until [`end_claim`](Self::end_claim) use all of the reserve, if this is such a key and memory is low.
    fn claim_reserve(&mut self, _range: Range, _key: &[u8]) -> bool {
        false
    }

    /// Ends that.
    fn end_claim(&mut self) {}

    /// The head of a key's live item.
    fn head(&self, range: Range, key: &[u8]) -> Option<ItemHead> {
        let mut head = None;
        self.read(range, key, &mut |item| head = Some(item.head));
        head
    }

    /// If a later command than that of the log's `entry` has written this key among others: visits the short string that
    /// the key had before, unless it had nothing, and returns true.
    fn read_old(
        &self,
        _range: Range,
        _key: &[u8],
        _entry: LogOffset,
        _visit: &mut dyn FnMut(ItemView<'_>),
    ) -> bool {
        false
    }

    /// Whether [`read_old`](Self::read_old) may find something.
    fn has_old_values(&self) -> bool {
        false
    }

    /// The receipts of its writes, if it keeps any.
    fn receipts(&self) -> Option<&Receipts> {
        None
    }

    /// The same, to change them.
    fn receipts_mut(&mut self) -> Option<&mut Receipts> {
        None
    }

    /// Pins a key's live value; `None` if there is none, or too much is pinned.
    fn pin(&mut self, range: Range, key: &[u8]) -> Option<Pinned>;

    /// Visits a pinned value, without its key; false if it has expired.
    fn read_pinned(&self, pinned: &Pinned, visit: &mut dyn FnMut(ItemView<'_>)) -> bool;

    /// Stores a value. If it can't be stored, the result is false. The key is then deleted, since a copy may lack items but
    /// must not have outdated ones. Only if the value may not be evicted, the old one may be left: the caller deletes that
    /// unless the copy's position waits for the new one.
    fn set(
        &mut self,
        range: Range,
        key: &[u8],
        value: &[&[u8]],
        ttl_ms: Option<u64>,
        stamp: Option<Stamp>,
        attributes: &[u8],
    ) -> bool;

    /// The same for a collection in one piece.
    fn set_collection(&mut self, range: Range, key: &[u8], piece: &[u8], head: ItemHead) -> bool;

    /// Where a collection's [cursor](Elements::piece) stands after an effect's changes.
    fn cursor_after(&self, changes: &[u8], cursor: u64) -> u64;

    /// Whether an item with this time to live may be dropped for lack of memory.
    fn may_evict(&self, range: Range, key: &[u8], ttl_ms: Option<u64>) -> bool;

    /// Whether a key exists, and the policy may evict it.
    fn is_evictable(&self, range: Range, key: &[u8]) -> bool {
        self.head(range, key)
            .is_some_and(|head| self.may_evict(range, key, head.ttl_ms))
    }

    /// Applies an effect's changes to a long value or a collection, and gives it a new stamp. If they change its deadline, it
    /// has `ttl_ms` left. If that fails, the result is false, and the key is deleted or left as by [`set`](Self::set).
    fn edit(
        &mut self,
        range: Range,
        key: &[u8],
        changes: &[u8],
        ttl_ms: Option<u64>,
        stamp: Stamp,
    ) -> bool;

    /// Deletes a key.
    fn delete(&mut self, range: Range, key: &[u8]);

    /// Notes that a key, if it is there, was used.
    fn touch(&mut self, range: Range, key: &[u8]);

    /// Takes a step towards knowing the [`recency`](Self::recency) of all items, and keeps that knowledge for some seconds.
    fn find_ages(&mut self) {}

    /// Whether more such steps are needed.
    fn lacks_ages(&self) -> bool {
        false
    }

    /// Whether [`recency`](Self::recency) may know something.
    fn has_ages(&self) -> bool {
        false
    }

    /// How recently a key was used; `None` if just now, or if that is not known.
    fn recency(&self, _range: Range, _key: &[u8]) -> Option<EncodedRecency> {
        None
    }

    /// Gives a key that was just stored the place in the order of eviction that it had at its sender.
    fn backdate(&mut self, _range: Range, _key: &[u8], _recency: EncodedRecency) {}

    /// Whether a long value counts as evicted at once, since it would only take the room of younger ones.
    fn declines(
        &mut self,
        _range: Range,
        _key: &[u8],
        _head: ItemHead,
        _recency: EncodedRecency,
    ) -> bool {
        false
    }

    /// Number of items, of all ranges of the core.
    fn items_count(&self) -> usize;

    /// Visits live items of a range, `count` or somewhat more; gives the cursor to go on with. 0 starts
    /// and ends. An item that is there from the first call to the last is visited.
    fn walk_range(
        &self,
        range: Range,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(ItemView<'_>),
    ) -> u64;

    /// The keys of one step of [`walk_range`](Self::walk_range), and the cursor to go on with.
    fn names_from(&self, range: Range, cursor: u64) -> (Vec<Box<[u8]>>, u64) {
        let mut names = Vec::new();
        let next = self.walk_range(range, cursor, SYNC_ITEMS_PER_STEP, &mut |item| {
            names.push(item.key.into());
        });
        (names, next)
    }

    /// Drops items of a range, `count` or somewhat more; gives the cursor to go on with. 0 starts and
    /// ends. With a `label`, only those of one database.
    fn drop_range(&mut self, range: Range, label: Option<u8>, cursor: u64, count: usize) -> u64;

    /// Begins a long value, or a collection whose pieces are pushed one behind the other.
    fn stage_begin(&mut self, range: Range, key: &[u8], head: ItemHead) -> StageId;

    /// Appends to a long value; false if there is no room, and then it can only be aborted.
    fn stage_push(&mut self, stage: StageId, bytes: &[u8]) -> bool;

    /// Applies an effect's changes to what was pushed so far. Fails like `stage_push`.
    fn stage_edit(&mut self, stage: StageId, changes: &[u8]) -> bool;

    /// Stores a long value, and frees the place. Fails like `set`.
    fn stage_end(
        &mut self,
        stage: StageId,
        range: Range,
        key: &[u8],
        head: ItemHead,
        attributes: &[u8],
    ) -> bool;

    /// Forgets a long value, and frees the place.
    fn stage_abort(&mut self, stage: StageId);
}
