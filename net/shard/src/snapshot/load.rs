//! Applies the records of streams to shards, which need not be those that wrote them.

use std::num::NonZeroU128;
use std::sync::Arc;

use fulmar_cluster::{Range, RangeSet, ShardIndex};
use fulmar_engine::flash::Location;
use fulmar_engine::{
    Arrival, Cache, Database, Dictionary, Eviction, Expiry, Freshness, Key, Shares, Time,
};

use super::Contents;
use super::record::{Kind, Record, compressed, location};
use super::stamps::{STAMP_LABEL, stamp};
use super::summary::{Occasion, Stream, Summary};
use super::uses::{USES_LABEL, Use, Uses};
use crate::change::effect::apply_effect;
use crate::transfer::{Assembler, ItemRecord};
use crate::{
    Cause, Change, DelayedFlush, Effect, Labels, Now, PREFETCH_KEYS_MAX, Placement, Shard,
};

/// So a file can't claim more items than it has room for.
const RECORD_BYTES_MIN: u64 = 4;
/// Few blocks have shorter records in the mean.
const SHORT_RECORD_BYTES: usize = 48;

/// A record with its shard, and its key there.
pub struct Placed<'a> {
    /// The shard.
    pub shard: ShardIndex,
    /// The key.
    pub key: Key<'a>,
    pub(super) record: Record<'a>,
    /// When its item was last used, if it completes one.
    pub(super) last_use: Option<Use>,
    stamp: Option<NonZeroU128>,
    /// Effects on its value may follow. Only [`Backwards`](super::Backwards) knows that.
    pub(super) is_edited: bool,
    /// Those of its stream.
    dictionaries: &'a [Arc<Dictionary>],
}

impl Placed<'_> {
    /// The range of its key.
    pub fn range(&self) -> u16 {
        self.key.plain_range()
    }

    /// Whether its share's policy lets its value go, if the node's policy is `general`.
    pub fn is_evictable(&self, shares: &Shares, general: Eviction) -> bool {
        let share = &shares[shares.of_key(self.key.database(), self.key.bytes())];
        share
            .eviction
            .unwrap_or(general)
            .may_lose(self.record.deadline.is_some())
    }

    /// How it changes the number of items.
    pub fn items_count(&self) -> i64 {
        i64::from(self.record.kind.is_whole()) - i64::from(self.record.kind == Kind::Delete)
    }

    /// Where its string is, if that is on flash.
    pub fn location(&self) -> Option<Location> {
        (self.record.kind == Kind::OnFlash)
            .then(|| location(self.record.body, self.dictionaries))?
    }

    /// The same record with that string.
    pub fn with_string<'s>(&'s self, body: &'s [u8]) -> Placed<'s> {
        Placed {
            record: Record {
                kind: Kind::String,
                body,
                ..self.record
            },
            ..*self
        }
    }
}

pub(super) type Name = (Database, Box<[u8]>);

/// A value whose parts are being loaded.
pub(crate) struct Staged {
    pub(super) key: Name,
    range: u16,
    pub(super) has_deadline: bool,
    /// Of its records so far.
    pub(super) bytes_count: usize,
    /// `None` if it did not fit.
    value: Option<Assembler>,
}

/// What a shard has after its last record.
#[derive(Debug, Default)]
pub struct Loaded {
    /// Its items.
    pub items_count: u64,
    /// Items that found no room or are too long. Those that the policy has evicted don't count.
    pub dropped_count: u64,
    /// The ranges of which it has a copy, in a cluster.
    pub ranges: RangeSet,
}

impl Stream {
    /// The records of a block that still count; `None` if they can't be read.
    pub fn place<'a>(
        &'a self,
        mut block: &'a [u8],
        placement: &Placement<'_>,
    ) -> Option<Vec<Placed<'a>>> {
        let mut all = Vec::<Placed<'_>>::with_capacity(block.len() / SHORT_RECORD_BYTES);
        // The place among these of each item of the block.
        let mut places = Vec::<Option<usize>>::with_capacity(all.capacity());
        // That of the last record, if it counts.
        let mut last = None::<usize>;
        while !block.is_empty() {
            let mut record = Record::decode(&mut block)?;
            if record.label == USES_LABEL {
                for (place, last_use) in places.drain(..).zip(Uses::decode(record.body)) {
                    place
                        .into_iter()
                        .for_each(|place| all[place].last_use = Some(last_use));
                }
            }
            if let (STAMP_LABEL, Some(place)) = (record.label, last) {
                all[place].stamp = stamp(record.body);
            }
            let mut databases = self.databases.iter().zip((0..).map(Database));
            // A database without items may be beyond those that there are now.
            let found = databases.find(|&(&(label, count), _)| label == record.label && count > 0);
            last = found.map(|_| all.len());
            if record.kind.is_whole() {
                places.push(last);
            }
            let Some((_, database)) = found else {
                continue;
            };
            let later = self.deadlines.get(&record.label);
            if let Some(&unix_ms) = later.and_then(|keys| keys.get(record.key)) {
                record.deadline = (unix_ms > 0).then_some(unix_ms);
            }
            let (shard, key) = placement.place_inline(record.key);
            let key = key.in_database(database);
            all.push(Placed {
                shard,
                key,
                record,
                last_use: None,
                stamp: None,
                is_edited: false,
                dictionaries: &self.dictionaries,
            });
        }
        Some(all)
    }
}

pub(super) fn is_name_of((database, bytes): &Name, key: &Key<'_>) -> bool {
    *database == key.database() && **bytes == *key.bytes()
}

/// Adds a piece or an edit to a value, which is freed if that fails.
fn add_record(mut value: Assembler, record: &Record<'_>, cache: &mut Cache) -> Option<Assembler> {
    let is_added = match record.kind {
        Kind::Edit => value.edit(record.body, cache),
        _ => value.push(record.body, cache),
    };
    if !is_added {
        value.free(cache);
        return None;
    }
    Some(value)
}

/// A Unix time on the monotonic clock; the present if it is past.
fn time_of(unix_ms: u64, now: Now) -> Time {
    let left_ms = unix_ms.saturating_add_signed(now.unix_ms.saturating_neg());
    Time(now.time.0.saturating_add(left_ms))
}

/// A record's item on this node's clock, with what is left of its grace time.
fn item_of(record: &Record<'_>, now: Now) -> ItemRecord {
    let deadline = record.deadline.map(|at| time_of(at, now));
    let mut item = ItemRecord::decode(deadline, record.attributes, now.time)
        .expect("it was read with its record");
    if let (Some(attributes), Some(unix_ms)) = (&mut item.attributes, record.deadline)
        && let Freshness::Fresh { grace_ms } = &mut attributes.freshness
    {
        let late_ms = now.unix_ms.max(0).unsigned_abs().saturating_sub(unix_ms);
        *grace_ms = grace_ms.saturating_sub(late_ms.try_into().unwrap_or(u32::MAX));
    }
    item
}

impl Shard {
    /// Prepares an empty shard for the records of a snapshot. In a cluster it then takes only those of whole copies.
    pub fn begin_loading(&mut self, summary: &Summary) {
        self.fit.saved_with = (summary.streams.len(), summary.memory_bytes());
        if let Some(replica) = &mut self.replica {
            let labels = summary
                .streams
                .iter()
                .map(|stream| Labels::appended_to(&stream.copies));
            replica.labels = labels.clone().next().unwrap_or_default();
            // A replica may have been in the middle of a swap.
            for (stream, _) in summary
                .streams
                .iter()
                .zip(labels)
                .filter(|&(_, labels)| labels == replica.labels)
            {
                replica
                    .replication
                    .restore_copies(&stream.copies, summary.occasion != Occasion::Running);
            }
        }
    }

    /// Clients use it from now on, so its items come [`Backwards`](super::Backwards), and loading never starts over.
    pub fn serve_while_loading(&mut self, now: Now) {
        self.fit.is_beside_clients = true;
        self.receipts.forget_until(now.cluster_time());
    }

    /// While it is being loaded: whether no effect can follow for any of its present values.
    pub fn has_only_final_values(&self) -> bool {
        self.fit.is_beside_clients && self.fit.edited.is_empty()
    }

    /// Sizes its index for a snapshot that is likely to fit. `is_own` tells whether a range is at home here.
    pub fn expect_items_of(&mut self, contents: &Contents, is_own: impl Fn(Range) -> bool) {
        let outlines = contents
            .summary
            .streams
            .iter()
            .filter_map(|stream| stream.outline.as_ref());
        let mut items_left =
            usize::try_from(contents.bytes_count() / RECORD_BYTES_MIN).unwrap_or(0);
        let databases_count = self.cache.databases_count();
        let own = outlines
            .flat_map(|one| &one.ranges)
            .copied()
            .filter(|&(number, count)| {
                let (database, range) = Database::of_range(number);
                items_left = items_left.saturating_sub(count);
                items_left > 0
                    && database.0 < databases_count
                    && Range::from_index(range).is_some_and(&is_own)
            });
        self.cache.expect_items(own);
    }

    /// Applies those records of a block that are for this shard.
    pub fn load(&mut self, records: &[Placed<'_>], now: Now) {
        let own: Vec<_> = records
            .iter()
            .filter(|placed| placed.shard == self.index())
            .collect();
        self.fit.is_under_way = true;
        let exceeded = self.cache.exceed_maximums(true);
        let mut ahead = own.iter();
        ahead
            .by_ref()
            .take(PREFETCH_KEYS_MAX)
            .for_each(|one| self.cache.prefetch_new(&one.key));
        for Placed {
            key,
            record,
            dictionaries,
            last_use,
            is_edited,
            stamp,
            ..
        } in &own
        {
            if let Some(next) = ahead.next() {
                self.cache.prefetch_new(&next.key);
            }
            if self.skips(key, record) {
                continue;
            }
            if *is_edited && record.kind.is_whole() {
                self.fit.edited.push((key.database(), key.bytes().into()));
            }
            let has_deadline = self.has_deadline(key, record, now);
            let is_loaded = match record.kind {
                Kind::Compressed => self
                    .load_compressed(key, record, dictionaries, now)
                    .is_some(),
                Kind::OnFlash => location(record.body, dictionaries).is_some_and(|location| {
                    (self.cache).load_on_flash(
                        key,
                        &location,
                        item_of(record, now).parts(),
                        now.time,
                    )
                }),
                _ => self.load_one((key, has_deadline), record, now),
            };
            // An effect could still take a field's TTL away, and only reading backwards tells that none follows.
            if is_loaded
                && self.fit.is_beside_clients
                && !is_edited
                && self.has_expired_hash(key, now)
            {
                self.cache.delete(key, now.time);
                continue;
            }
            // An effect outdates the stamp. A later one brings the new stamp.
            if self.replica.is_some() && (stamp.is_some() || record.kind == Kind::Edit) {
                self.cache.set_stamp(key, *stamp);
            }
            if let Some(last_use) = last_use {
                let arrival = if self.fit.is_beside_clients {
                    Arrival::NewestFirst
                } else {
                    Arrival::OldestFirst
                };
                self.cache
                    .backdate(key, last_use.recency(now), arrival, now.time);
                // A client may have seen it missing.
                self.consumers.emit(
                    || Change::Key(key, Cause::Replication, Effect::Whole),
                    &mut self.cache,
                    now.time,
                );
            }
            if !is_loaded {
                self.note_misfit(key, has_deadline, None);
                self.cache.delete(key, now.time);
                self.fit.dropped_count += 1;
                // A copy may lack only what can be evicted.
                if !self.may_drop(key, has_deadline) {
                    self.give_up_copy(key.plain_range());
                }
            }
        }
        self.cache.exceed_maximums(exceeded);
        self.note_stored();
    }

    /// Of a record's item. An effect does not tell.
    fn has_deadline(&self, key: &Key<'_>, record: &Record<'_>, now: Now) -> bool {
        if record.kind != Kind::Edit {
            return record.deadline.is_some();
        }
        (self.staged.iter()).any(|one| one.has_deadline && is_name_of(&one.key, key))
            || (self.cache.peek(key, now.time)).is_some_and(|item| item.deadline().is_some())
    }

    /// `None` if it is invalid, or did not fit.
    fn load_compressed(
        &mut self,
        key: &Key<'_>,
        record: &Record<'_>,
        dictionaries: &[Arc<Dictionary>],
        now: Now,
    ) -> Option<()> {
        let string = compressed(record.body, dictionaries)?;
        let plain = string.dictionary.decompress(&string.block, string.len)?;
        item_of(record, now)
            .store_string(key, &[&plain], &mut self.cache, now.time)
            .then_some(())?;
        self.adopt_compressed(key, &string, now);
        Some(())
    }

    /// False if the key's value did not fit.
    fn load_one(
        &mut self,
        (key, has_deadline): (&Key<'_>, bool),
        record: &Record<'_>,
        now: Now,
    ) -> bool {
        let is_declined = matches!(record.kind, Kind::StringPart | Kind::CollectionPart)
            && self.declines_part(key, has_deadline);
        let (cache, time) = (&mut self.cache, now.time);
        let place = (self.staged.iter()).position(|one| is_name_of(&one.key, key));
        let bytes_count =
            place.map_or(0, |place| self.staged[place].bytes_count) + record.body.len();
        let staged = place.map(|place| self.staged.swap_remove(place).value);
        let value = match (record.kind, staged) {
            (Kind::String, None) => {
                return item_of(record, now).store_string(key, &[record.body], cache, time);
            }
            (Kind::Edit, None) if cache.peek(key, time).is_some() => {
                return apply_effect(cache, key, (record.body, Expiry::Keep), time);
            }
            // A hidden value would lack the change.
            (Kind::Edit, None) => {
                cache.delete(key, time);
                return true;
            }
            (Kind::Delete, staged) => {
                (staged.flatten().into_iter()).for_each(|value| value.free(cache));
                cache.delete(key, time);
                return true;
            }
            (Kind::StringPart | Kind::CollectionPart, None) if self.fit.is_oversized(key) => None,
            (_, staged) if is_declined => {
                staged
                    .flatten()
                    .into_iter()
                    .for_each(|value| value.free(cache));
                None
            }
            (_, Some(staged)) => staged,
            (kind, None) => Some(Assembler::new(matches!(kind, Kind::StringPart), key, cache)),
        };
        let name = || (key.database(), key.bytes().into());
        let applied = value.map(|value| add_record(value, record, cache));
        if matches!(applied, Some(None)) {
            self.note_misfit(key, has_deadline, self.is_large(bytes_count).then(name));
        }
        let cache = &mut self.cache;
        match (record.kind, applied.flatten()) {
            (Kind::StringPart | Kind::CollectionPart | Kind::Edit, value) => {
                self.staged.push(Staged {
                    key: name(),
                    range: key.plain_range(),
                    has_deadline,
                    bytes_count,
                    value,
                });
                true
            }
            (_, value) => {
                value.is_some_and(|value| item_of(record, now).store(key, value, cache, time))
            }
        }
    }

    /// Ends the loading of the snapshot with this summary. `None`: it is damaged, so nothing of it stays, unless clients have used it.
    pub fn end_loading(&mut self, summary: Option<&Summary>, now: Now) -> Loaded {
        // A follower gets them from its primary.
        if self.replica.is_none() && !self.fit.is_beside_clients {
            self.note_missing_receipts(now);
        }
        self.free_unfinished(|_| true);
        self.cache.shrink_reserve(false);
        self.cache.expect_items([]);
        let mut fit = std::mem::take(&mut self.fit);
        fit.end_pass(&mut self.cache);
        if summary.is_none() && !fit.is_beside_clients {
            self.forget_loaded();
        }
        for (database, name) in fit.edited.iter().filter(|_| summary.is_none()) {
            let key = self.cache.key(name).in_database(*database);
            self.cache.delete(&key, now.time);
        }
        let is_restored =
            |&range: &Range| self.replication().is_some_and(|one| one.is_restored(range));
        let ranges = Range::all().filter(is_restored).collect();
        let [asked, due] = summary.map_or_default(Summary::flush_unix_ms);
        self.delayed_flush = DelayedFlush {
            asked_unix_ms: asked.unwrap_or(0),
            at: due.map(|unix_ms| time_of(unix_ms, now)),
        };
        let has_one_database = self.cache.database_len(Database::FIRST) == self.cache.len();
        match self.delayed_flush.take_due(now) {
            // Its ranges still count as restored, so that nobody waits for keys that are flushed anyway.
            true if self.replica.is_some() && has_one_database => self.forget_loaded(),
            true => self.cache.flush_database(Database::FIRST),
            false => {}
        }
        if !fit.is_beside_clients {
            self.cache.reset_stats();
        }
        self.compression
            .iter()
            .for_each(|own| own.learner.add(self.cache.dictionaries()));
        Loaded {
            items_count: self.cache.len() as u64,
            dropped_count: fit.dropped_count,
            ranges,
        }
    }

    /// Frees the values of some ranges whose last parts have not come.
    pub(super) fn free_unfinished(&mut self, is_meant: impl Fn(u16) -> bool) {
        for value in self
            .staged
            .extract_if(.., |staged| is_meant(staged.range))
            .filter_map(|staged| staged.value)
        {
            value.free(&mut self.cache);
        }
    }

    fn forget_loaded(&mut self) {
        self.cache.flush();
        (self.replica.iter_mut()).for_each(|replica| replica.replication.forget_restored(|_| true));
    }
}
