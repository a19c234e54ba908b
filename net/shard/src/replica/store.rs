//! A shard's items in the form that replication uses.

use std::cell::RefCell;
use std::sync::Arc;

use arrayvec::ArrayVec;
use fulmar_cluster::Range;
use fulmar_cluster::replication::Receipts;
use fulmar_cluster::replication::{
    Elements, EncodedRecency, HeldBytes, ItemHead, ItemView, LogOffset, MergeStore, Pinned,
    Replication, StageId, Stamp, Store, Wanted, pass_entry,
};
use fulmar_engine::{Arrival, Cache, Expiry, Item, Key, KeyHasher, Recency, Time};

use super::fetches::Wish;
use super::names::{Labels, Names, WHOLE_DATABASES_COUNT};
use super::old_values::OldValues;
use super::pieces::{Arriving, Source};
use super::pins::Pins;
use super::replacement::NewValue;
use super::rollback::Edited;
use super::set_stamp;
use crate::change::{Consumer, Consumers};
use crate::memory::HeldChanges;
use crate::prefetch::{PREFETCH_KEYS_MAX, prefetch_range};
use crate::transfer::attributes::Encoded;
use crate::transfer::{Assembler, ItemRecord, ValueCursor};
use crate::{Budget, Cause, Change, Claim, Effect, ShardIndex};

/// A walk goes through a range's databases in the order of their labels. Its cursor has the label from this bit on.
const LABEL_SHIFT: u32 = 56;
/// The items whose ages are found in a turn.
const AGES_PER_STEP: usize = 2_048;
/// About the least that an element takes.
const ELEMENT_BYTES_MIN: usize = 8;

/// A shard's items at one moment.
pub struct ShardStore<'s> {
    pub(super) index: ShardIndex,
    pub(super) cache: &'s mut Cache,
    pub(super) consumers: &'s mut Consumers,
    pub(super) stages: &'s mut Vec<Option<Arriving>>,
    pub(super) budget: Option<&'s Arc<Budget>>,
    pub(super) pins: &'s mut Pins,
    pub(super) old_values: &'s OldValues,
    pub(super) held_changes: &'s mut HeldChanges,
    pub(super) receipts: &'s mut Receipts,
    pub(super) hasher: KeyHasher,
    pub(super) names: Names,
    pub(super) former_labels: Labels,
    pub(super) value_bytes_max: usize,
    pub(super) time: Time,
    /// How long the changes that are being applied were on their way: the time to live of their keys is
    /// shorter by this.
    pub late_ms: u64,
    pub(super) wishes: RefCell<Vec<Wish>>,
    pub(super) claim: Option<Claim>,
}

impl ShardStore<'_> {
    pub(super) fn key<'k>(&self, range: Range, name: &'k [u8]) -> Key<'k> {
        let (database, key) = self.names.resolve(range, name);
        Key::new(key, database.range(range.index()), self.hasher.hash(key))
    }

    /// Starts to load what the next entries of a batch will need. Returns the length of those behind them.
    pub fn prefetch(&self, mut entries: &[u8], replication: &Replication) -> usize {
        let mut keys = ArrayVec::<Key<'_>, PREFETCH_KEYS_MAX>::new();
        while !keys.is_full() && !entries.is_empty() {
            match pass_entry(&mut entries) {
                Ok(Some((range, name))) => keys.push(self.key(range, name)),
                Ok(None) => {}
                Err(_) => return 0,
            }
        }
        keys.iter().for_each(|key| prefetch_range(key, replication));
        self.cache.prefetch(keys.iter());
        entries.len()
    }

    /// The first label from `first` on with items in a range, and the engine's number for these.
    fn next_part(&self, range: Range, first: u8) -> Option<(u8, u16)> {
        let part = |label| {
            Some((
                label,
                self.names.labels.database(label)?.range(range.index()),
            ))
        };
        (first..WHOLE_DATABASES_COUNT)
            .filter_map(part)
            .find(|&(_, number)| self.cache.range_len(number) > 0)
    }

    /// Where a walk goes on: a label, the engine's number, and the engine's cursor.
    fn part_at(&self, range: Range, cursor: u64) -> Option<(u8, u16, u64)> {
        let first = (cursor >> LABEL_SHIFT).to_le_bytes()[0];
        let (label, number) = self.next_part(range, first)?;
        Some((
            label,
            number,
            if label == first {
                cursor % (1 << LABEL_SHIFT)
            } else {
                0
            },
        ))
    }

    /// The walk's cursor, once the engine has come to `next` under a label.
    fn cursor_at(&self, range: Range, label: u8, next: u64) -> u64 {
        let label = match next {
            0 => self
                .next_part(range, label + 1)
                .map_or(0, |(label, _)| label),
            _ => label,
        };
        u64::from(label) << LABEL_SHIFT | next
    }

    fn deadline(&self, ttl_ms: Option<u64>) -> Option<Time> {
        let left_ms = ttl_ms?.saturating_sub(self.late_ms).max(1);
        Some(Time(self.time.0.saturating_add(left_ms)))
    }

    #[inline]
    fn record(&self, ttl_ms: Option<u64>, attributes: &[u8]) -> Option<ItemRecord> {
        ItemRecord::decode(self.deadline(ttl_ms), Encoded::of(attributes), self.time)
    }

    /// Stamps a key's new value, or deletes the key if that could not be stored.
    #[inline]
    pub(super) fn end_write(
        &mut self,
        key: &Key<'_>,
        is_stored: bool,
        stamp: Option<Stamp>,
        effect: Effect<'_>,
    ) {
        match is_stored {
            true => set_stamp(self.cache, key, stamp),
            false => _ = self.cache.delete(key, self.time),
        }
        self.emit(move || {
            Change::Key(
                key,
                Cause::Replication,
                if is_stored { effect } else { Effect::Deleted },
            )
        });
    }

    #[inline(always)]
    pub(super) fn emit<'a>(&mut self, change: impl FnOnce() -> Change<'a>) {
        self.consumers.emit(change, self.cache, self.time);
    }

    /// Stores a value that has arrived, or deletes its key.
    fn store(
        &mut self,
        value: Option<Arriving>,
        range: Range,
        key: &[u8],
        head: ItemHead,
        attributes: &[u8],
    ) -> bool {
        let key = self.key(range, key);
        let is_stored = value.is_some_and(|value| self.try_store(value, &key, head, attributes));
        self.end_write(&key, is_stored, head.stamp, Effect::Whole);
        is_stored
    }

    /// If this fails, the key keeps what it has.
    fn try_store(
        &mut self,
        mut value: Arriving,
        key: &Key<'_>,
        head: ItemHead,
        attributes: &[u8],
    ) -> bool {
        match self.record(head.ttl_ms, attributes) {
            Some(record) if value.is_whole(head.elements_count, self.cache) => {
                record.store(key, value.assembler, self.cache, self.time)
            }
            _ => {
                value.assembler.free(self.cache);
                false
            }
        }
    }

    fn view(&self, name: &[u8], item: &Item<'_>, visit: &mut dyn FnMut(ItemView<'_>)) {
        let (value, budget) = (item.value(), self.budget);
        let source = (item.collection()).map(|collection| Source { collection, budget });
        let (record, stamp) = (ItemRecord::of(item), item.stamp().map(Stamp::from_bits));
        let parts: &mut dyn Iterator<Item = &[u8]> = match item.plain_slice() {
            Some(whole) => &mut std::iter::once(whole),
            // Many visitors want only the head, so nothing is decompressed for them.
            None => &mut std::iter::once(&value).flat_map(|value| value.parts()),
        };
        visit(ItemView {
            key: name,
            attributes: &record.encode_attributes(self.time),
            head: ItemHead {
                elements_count: source.as_ref().map_or(0, |source| source.collection.len()),
                ..record.head(
                    item.string().map_or(0, |value| value.len()),
                    stamp,
                    self.time,
                )
            },
            parts,
            elements: source.as_ref().map(|source| source as &dyn Elements),
        });
    }
}

impl Store for ShardStore<'_> {
    fn for_merges(&mut self) -> Option<&mut dyn MergeStore> {
        Some(self)
    }

    fn read(&self, range: Range, key: &[u8], visit: &mut dyn FnMut(ItemView<'_>)) -> bool {
        let item = self.cache.peek_any(&self.key(range, key), self.time);
        let Some(item) = item else {
            return false;
        };
        self.view(key, &item, visit);
        true
    }

    fn uses_flash(&self) -> bool {
        self.cache.has_flash()
    }

    fn has_values_on_flash(&self) -> bool {
        self.cache.flash_stats().items > 0
    }

    fn want(&self, range: Range, key: &[u8], wanted: Wanted) -> bool {
        let key = self.key(range, key);
        let Some(item) = self
            .cache
            .peek_any(&key, self.time)
            .filter(|item| item.value().is_on_flash())
        else {
            return true;
        };
        if !item.is_ready() || wanted != Wanted::Soon {
            self.wishes
                .borrow_mut()
                .push((key.database(), key.bytes().into(), wanted));
        }
        item.is_ready()
    }

    fn has_unlogged(&self) -> bool {
        self.consumers.locks.is_active()
    }

    fn is_unlogged(&self, range: Range, key: &[u8]) -> bool {
        self.consumers.locks.has_unlogged(&self.key(range, key))
    }

    fn late_ms(&self) -> u64 {
        self.late_ms
    }

    fn set_late_ms(&mut self, ms: u64) {
        self.late_ms = ms;
    }

    fn set_held_bytes(&mut self, bytes: HeldBytes) -> bool {
        self.held_changes.set(bytes, self.budget, self.cache)
    }

    fn free_held_bytes(&mut self, bytes: usize) {
        self.held_changes.free(bytes);
    }

    fn has_confirmed_shares(&self) -> bool {
        (self.budget).is_some_and(|budget| budget.confirmed_shares().0 != 0)
    }

    fn has_spare_memory(&self) -> bool {
        (self.budget).is_some_and(|budget| budget.has_spare_memory())
    }

    fn room_for(&self, range: Range, key: &[u8]) -> usize {
        let share = self.cache.share_of(&self.key(range, key));
        (self.budget).map_or(0, |budget| budget.bytes_as_replica(share, self.cache))
    }

    fn claim_reserve(&mut self, range: Range, key: &[u8]) -> bool {
        self.claim_if_confirmed(range, key)
    }

    fn end_claim(&mut self) {
        self.claim = None;
    }

    fn read_old(
        &self,
        range: Range,
        key: &[u8],
        entry: LogOffset,
        visit: &mut dyn FnMut(ItemView<'_>),
    ) -> bool {
        let key = self.key(range, key);
        let old = self
            .old_values
            .after(entry, (&key, self.names.labels.of(key.database())));
        old.map(|old| old.visit(self.time, visit)).is_some()
    }

    fn receipts(&self) -> Option<&Receipts> {
        Some(self.receipts)
    }

    fn receipts_mut(&mut self) -> Option<&mut Receipts> {
        Some(self.receipts)
    }

    fn has_old_values(&self) -> bool {
        !self.old_values.is_empty()
    }

    fn pin(&mut self, range: Range, key: &[u8]) -> Option<Pinned> {
        let key = self.key(range, key);
        self.pins.add(self.cache, &key, self.time)
    }

    fn read_pinned(&self, pinned: &Pinned, visit: &mut dyn FnMut(ItemView<'_>)) -> bool {
        let pin = self.pins.get(pinned);
        if pin.record.is_expired(self.time) {
            return false;
        }
        let value = self.cache.leased_value(&pin.lease);
        let head = pin.record.head(value.len(), pin.stamp, self.time);
        let parts = &mut value.parts();
        visit(ItemView {
            key: &[],
            attributes: &pin.record.encode_attributes(self.time),
            head,
            parts,
            elements: None,
        });
        true
    }

    fn set(
        &mut self,
        range: Range,
        key: &[u8],
        value: &[&[u8]],
        ttl_ms: Option<u64>,
        stamp: Option<Stamp>,
        attributes: &[u8],
    ) -> bool {
        let key = self.key(range, key);
        let record = self.record(ttl_ms, attributes);
        if (record.as_ref()).is_some_and(|one| one.store_string(&key, value, self.cache, self.time))
        {
            self.end_write(&key, true, stamp, Effect::Whole);
            return true;
        }
        let new = NewValue {
            bytes_count: value.iter().map(|part| part.len()).sum(),
            has_deadline: ttl_ms.is_some(),
            stamp,
        };
        self.replace_when_full(&key, new, &|store| {
            (record.as_ref())
                .is_some_and(|one| one.store_string(&key, value, store.cache, store.time))
        })
    }

    fn set_collection(&mut self, range: Range, key: &[u8], piece: &[u8], head: ItemHead) -> bool {
        let key = self.key(range, key);
        let attempt = |store: &mut Self| {
            let mut arriving = Arriving::new(Assembler::new(false, &key, store.cache), None);
            // If this fails, elements are missing at the end.
            arriving.push(store.cache, piece);
            store.try_store(arriving, &key, head, &[])
        };
        if attempt(self) {
            self.end_write(&key, true, head.stamp, Effect::Whole);
            return true;
        }
        let new = NewValue {
            bytes_count: piece.len(),
            has_deadline: head.ttl_ms.is_some(),
            stamp: head.stamp,
        };
        self.replace_when_full(&key, new, &attempt)
    }

    fn cursor_after(&self, changes: &[u8], cursor: u64) -> u64 {
        let mut cursor = ValueCursor::at(cursor);
        cursor.follow(changes);
        cursor.position
    }

    fn may_evict(&self, range: Range, key: &[u8], ttl_ms: Option<u64>) -> bool {
        self.cache.may_lose(&self.key(range, key), ttl_ms.is_some())
    }

    fn edit(
        &mut self,
        range: Range,
        key: &[u8],
        changes: &[u8],
        ttl_ms: Option<u64>,
        stamp: Stamp,
    ) -> bool {
        let key = self.key(range, key);
        let expiry = self.deadline(ttl_ms).map_or(Expiry::Never, Expiry::At);
        let is_stored = match self.try_edit(&key, changes, expiry) {
            Edited::Wholly => true,
            Edited::NotAtAll => return false,
            Edited::Spoiled => false,
        };
        self.end_write(&key, is_stored, Some(stamp), Effect::Edited(None, changes));
        is_stored
    }

    fn delete(&mut self, range: Range, key: &[u8]) {
        // A primary logs this name when it has only something to be acknowledged.
        let is_placeholder = key == range.any_key().as_bytes();
        let key = self.key(range, key);
        // The primary may have had a key that was evicted here.
        if self.cache.delete(&key, self.time) || !is_placeholder {
            self.emit(|| Change::Key(&key, Cause::Replication, Effect::Deleted));
        }
    }

    fn touch(&mut self, range: Range, key: &[u8]) {
        let key = self.key(range, key);
        self.cache.touch(&key, self.time);
    }

    fn find_ages(&mut self) {
        self.cache.fill_age_table(AGES_PER_STEP, self.time);
    }

    fn lacks_ages(&self) -> bool {
        self.cache.lacks_ages()
    }

    fn has_ages(&self) -> bool {
        self.cache.has_age_table()
    }

    fn recency(&self, range: Range, key: &[u8]) -> Option<EncodedRecency> {
        let recency = self.cache.recency(&self.key(range, key), self.time)?;
        (recency != Recency::idle(0)).then(|| EncodedRecency(recency.to_bits()))
    }

    fn backdate(&mut self, range: Range, key: &[u8], recency: EncodedRecency) {
        let recency = Recency::from_bits(recency.0).after(self.late_ms);
        self.cache.backdate(
            &self.key(range, key),
            recency,
            Arrival::Unordered,
            self.time,
        );
    }

    fn declines(
        &mut self,
        range: Range,
        key: &[u8],
        head: ItemHead,
        recency: EncodedRecency,
    ) -> bool {
        let bytes = head
            .value_bytes
            .max(head.elements_count.saturating_mul(ELEMENT_BYTES_MIN));
        self.cache.declines(
            &self.key(range, key),
            (bytes, head.ttl_ms.is_some()),
            Recency::from_bits(recency.0),
            self.time,
        )
    }

    fn items_count(&self) -> usize {
        self.cache.len()
    }

    fn walk_range(
        &self,
        range: Range,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(ItemView<'_>),
    ) -> u64 {
        self.part_at(range, cursor)
            .map_or(0, |(label, number, cursor)| {
                let next =
                    self.cache
                        .walk_range_any(number, cursor, count, self.time, &mut |item| {
                            self.view(&self.names.with_label(label, item.key()), &item, visit);
                        });
                self.cursor_at(range, label, next)
            })
    }

    fn drop_range(&mut self, range: Range, label: Option<u8>, cursor: u64, count: usize) -> u64 {
        let next = match label {
            Some(label) => self.names.labels.database(label).map_or(0, |one| {
                self.cache
                    .drop_range(one.range(range.index()), cursor, count)
            }),
            None => self
                .part_at(range, cursor)
                .map_or(0, |(label, number, cursor)| {
                    let next = self.cache.drop_range(number, cursor, count);
                    self.cursor_at(range, label, next)
                }),
        };
        if next == 0 {
            self.emit(|| Change::Range(range));
        }
        next
    }

    fn stage_begin(&mut self, range: Range, key: &[u8], head: ItemHead) -> StageId {
        let assembler = Assembler::new(head.elements_count == 0, &self.key(range, key), self.cache);
        let begun = Some(Arriving::new(assembler, self.budget));
        let free = self.stages.iter().position(Option::is_none);
        let place = free.unwrap_or(self.stages.len());
        match self.stages.get_mut(place) {
            Some(stage) => *stage = begun,
            None => self.stages.push(begun),
        }
        StageId(u32::try_from(place).expect("a few stages per source"))
    }

    fn stage_push(&mut self, stage: StageId, bytes: &[u8]) -> bool {
        self.stages[stage.0 as usize]
            .as_mut()
            .is_some_and(|value| value.push(self.cache, bytes))
    }

    fn stage_edit(&mut self, stage: StageId, changes: &[u8]) -> bool {
        self.stages[stage.0 as usize]
            .as_mut()
            .is_some_and(|value| value.edit(self.cache, changes))
    }

    fn stage_end(
        &mut self,
        stage: StageId,
        range: Range,
        key: &[u8],
        head: ItemHead,
        attributes: &[u8],
    ) -> bool {
        let stage = self.stages[stage.0 as usize].take();
        self.store(stage, range, key, head, attributes)
    }

    fn stage_abort(&mut self, stage: StageId) {
        if let Some(value) = self.stages[stage.0 as usize].take() {
            value.assembler.free(self.cache);
        }
    }
}
