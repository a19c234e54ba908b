//! Writes a shard's stream in steps, while its items are being written.
//!
//! The stream follows the engine's sweep, so its records add up to the shard's state whenever it has caught up. A large
//! value goes in parts, and is not written again for a small change: its effects are appended.

use std::collections::BTreeSet;
use std::sync::Arc;

use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Cache, Database, Dictionary, Item, Key, Time};

use super::Format;
use super::file::{BLOCK_HEADER_BYTES, BlockId};
use super::outline::{Outline, Section};
use super::record::{Kind, Label, Record, put_compressed, put_location};
use super::stamps::{is_logged, put_stamp};
use super::summary::{FLUSH_KEYS, FLUSH_LABEL, Stream};
use super::uses::{Use, Uses};
use crate::change::Consumer;
use crate::change::effect::{changes_attributes, changes_deadline};
use crate::transfer::attributes::Encoded;
use crate::transfer::{ItemRecord, ValueCursor};
use crate::{Bug, Change, DelayedFlush, Effect, Now, Shard};

/// A block is handed out when it has this much.
const BLOCK_BYTES: usize = 64 << 10;
/// A step passes this many items and writes about this much, and as much again for each so many uses of the shard since
/// the last step. So it outruns the clients, and takes long only when their turn did.
const STEP_ITEMS: usize = 64;
const STEP_BYTES: usize = 8 << 10;
const USES_PER_STEP: usize = STEP_ITEMS / 2;
/// The most that a step writes, apart from its last record.
const STEP_BYTES_MAX: usize = 1 << 20;
/// New deadlines go into the summary while they take less than this. Beyond that only those of values that are this
/// many times as large do; smaller values are written again.
const REDATED_BYTES: usize = 64 << 10;
const REDATED_FACTOR: usize = 1_024;
/// What such a deadline takes beside its key.
const REDATED_ENTRY_BYTES: usize = 64;
/// A stream is given up when it is this many times as long as its shard's memory, plus these bytes.
const LENGTH_FACTOR_MAX: u64 = 4;
const LENGTH_SLACK_BYTES: u64 = 256 << 20;

/// A section has about this fraction of the shard's memory, and at least a block.
const SECTIONS_COUNT: usize = 256;

/// A stream has grown so long that it may never catch up.
#[derive(Debug)]
pub struct TooManyWrites;

/// A stream that is being written.
pub(crate) struct Saver {
    format: Format,
    dictionaries: Vec<Arc<Dictionary>>,
    next_block: BlockId,
    /// Room for its header, then records.
    block: Vec<u8>,
    sealed_bytes: u64,
    /// By database.
    labels: Vec<Label>,
    next_label: Label,
    /// The value that is being written in parts, and its cursor.
    partial: Option<(Label, Vec<u8>, ValueCursor)>,
    /// Large items whose deadlines have changed since they were visited.
    redated: BTreeSet<(Label, Vec<u8>)>,
    redated_bytes: usize,
    /// Items whose last edits are written, but not the stamps that they have got for these. Each step empties it.
    unstamped: BTreeSet<(Label, Vec<u8>)>,
    uses_count: u64,
    /// The large values that were stored meanwhile, as far as no longer steps have made up for them.
    stored_bytes: usize,
    body: Vec<u8>,
    /// That of the item that is being written, and those of the block.
    item_use: Use,
    uses: Uses,
    sections: Vec<Section>,
    section_bytes: u64,
    /// With how many sealed bytes the last section is due to end; `None` if the next block begins one.
    section_end: Option<u64>,
    /// The block has deletions or effects.
    has_changes: bool,
}

impl Saver {
    fn label(&self, database: Database) -> Label {
        self.labels[usize::from(database.0)]
    }

    /// A key of the database that has this label now.
    fn key<'k>(&self, label: Label, key: &'k [u8], cache: &Cache) -> Option<Key<'k>> {
        let mut databases = (0..).map(Database).zip(&self.labels);
        let (database, _) = databases.find(|&(_, &one)| one == label)?;
        Some(cache.key(key).in_database(database))
    }

    /// Appends the deletions of withdrawn items. These must come before any other record.
    fn write_withdrawn(&mut self, cache: &mut Cache) {
        cache.take_withdrawn(|database, key| {
            let label = self.label(database);
            Record::new(Kind::Delete, label, key, &[]).encode(&mut self.block);
            self.has_changes = true;
            (self.partial).take_if(|(one, partial, _)| *one == label && partial == key);
        });
    }

    /// Writes the next piece of an item's value. If more is left, that becomes `partial`.
    fn write_piece(&mut self, label: Label, item: &Item<'_>, mut cursor: ValueCursor, now: Now) {
        self.body.clear();
        let (kind, body) = if let Some(location) = item.location() {
            put_location(&location, &mut self.dictionaries, &mut self.body);
            (Kind::OnFlash, &self.body[..])
        } else if let Some(string) = item
            .value()
            .compressed()
            .filter(|_| self.format != Format::Plain)
        {
            put_compressed(&string, &mut self.dictionaries, &mut self.body);
            (Kind::Compressed, &self.body[..])
        } else {
            match (
                item.is_string(),
                cursor.next_piece(item, STEP_BYTES, &mut self.body),
            ) {
                (true, (body, false)) => (Kind::String, body),
                (true, (body, true)) => (Kind::StringPart, body),
                (false, (body, false)) => (Kind::Collection, body),
                (false, (body, true)) => (Kind::CollectionPart, body),
            }
        };
        let item_record = ItemRecord::of(item);
        let encoded = item_record.encode_attributes(now.time);
        let record = Record {
            deadline: item_record.deadline.map(|at| unix_ms_of(at, now)),
            attributes: Encoded::of(&encoded),
            ..Record::new(kind, label, item.key(), body)
        };
        record.encode(&mut self.block);
        if kind.is_whole() {
            self.uses.push(self.item_use);
            if let Some(stamp) = item.stamp().filter(|&stamp| is_logged(stamp)) {
                put_stamp(stamp, &mut self.body, &mut self.block);
            }
        }
        self.partial = (!kind.is_whole()).then(|| (label, item.key().to_vec(), cursor));
    }

    fn step(&mut self, cache: &mut Cache, now: Now) {
        let extra_bytes = self.stored_bytes.min(STEP_BYTES_MAX / 4);
        self.stored_bytes -= extra_bytes;
        let mut count = 1 + self.take_uses(cache) / USES_PER_STEP + extra_bytes / STEP_BYTES;
        // Few commands that each change much can still outrun these steps.
        if self.sealed_bytes > 2 * cache.stats().pages_resident * PAGE_BYTES as u64 {
            count = count.max(STEP_BYTES_MAX / STEP_BYTES);
        }
        let end = self.block.len() + count.saturating_mul(STEP_BYTES).min(STEP_BYTES_MAX);
        let mut items_count = STEP_ITEMS * count;
        while self.block.len() < end {
            if let Some((label, bytes, cursor)) = self.partial.take() {
                let key = self.key(label, &bytes, cache);
                if let Some(item) = key.and_then(|key| cache.swept_large(&key)) {
                    self.write_piece(label, &item, cursor, now);
                }
                if self.ends_section() {
                    return;
                }
                continue;
            }
            cache.sweep(items_count, now.time, &mut |database, item, recency| {
                self.item_use = Use::of(recency, now);
                self.write_piece(self.label(database), &item, ValueCursor::default(), now);
                self.partial.is_none() && self.block.len() < end
            });
            if self.partial.is_none() {
                return;
            }
            items_count /= 2;
        }
    }

    /// The reads and writes since the last call.
    fn take_uses(&mut self, cache: &Cache) -> usize {
        let stats = cache.stats();
        let before = std::mem::replace(&mut self.uses_count, stats.hits + stats.sets);
        usize::try_from(self.uses_count.saturating_sub(before)).unwrap_or(usize::MAX)
    }

    fn ends_section(&self) -> bool {
        self.partial.is_none()
            && self
                .section_end
                .is_some_and(|end| self.sealed_bytes + self.block.len() as u64 >= end)
    }

    fn end_block(&mut self, append: impl FnOnce(Vec<u8>) -> u64) {
        let ends_section = self.ends_section();
        let mut block = std::mem::replace(&mut self.block, new_block());
        self.uses.end_block(&mut block);
        self.next_block.seal(&mut block);
        self.sealed_bytes += block.len() as u64;
        let (offset, has_changes) = (append(block), std::mem::take(&mut self.has_changes));
        match self
            .sections
            .last_mut()
            .filter(|_| self.section_end.is_some())
        {
            Some(section) => section.has_changes |= has_changes,
            None => {
                self.sections.push(Section {
                    block: self.next_block.number,
                    offset,
                    has_changes,
                });
                self.section_end = Some(self.sealed_bytes + self.section_bytes);
            }
        }
        self.section_end.take_if(|_| ends_section);
        self.next_block.number += 1;
    }

    /// Has the summary tell a large item's deadline; false if writing the item again is cheap enough.
    fn try_redate(&mut self, label: Label, key: &Key<'_>, cache: &Cache) -> bool {
        let (entry, bytes) = (
            (label, key.bytes().to_vec()),
            key.bytes().len() + REDATED_ENTRY_BYTES,
        );
        if Bug::RewritesSlidingKeys.is_on() && key.bytes().len() > 128 {
            return false;
        }
        if self.redated.contains(&entry) {
            return true;
        }
        // The summary's length is limited, so values must be ever larger as it grows.
        let factor = REDATED_FACTOR * (1 + self.redated_bytes / STEP_BYTES_MAX).pow(4);
        let pays = self.redated_bytes < REDATED_BYTES
            || cache.footprint(key, Time(0)) >= Some(bytes * factor);
        if pays {
            self.redated_bytes += bytes;
            self.redated.insert(entry);
        }
        pays
    }

    /// Appends the edits of a large item that is in the stream. Any other item is written again.
    fn write_edits(&mut self, key: &Key<'_>, changes: &[u8], cache: &mut Cache) {
        let label = self.label(key.database());
        // Only whole records have attributes.
        if cache.swept_large(key).is_none() || changes_attributes(changes) {
            return cache.withdraw(key);
        }
        // A record of the new deadline would come too late for an item that is loaded after its old one.
        if changes_deadline(changes) && !self.try_redate(label, key, cache) {
            return cache.withdraw(key);
        }
        self.write_withdrawn(cache);
        Record::new(Kind::Edit, label, key.bytes(), changes).encode(&mut self.block);
        self.has_changes = true;
        match &mut self.partial {
            Some((one, partial, cursor)) if (*one, &partial[..]) == (label, key.bytes()) => {
                cursor.follow(changes);
            }
            _ => _ = self.unstamped.insert((label, key.bytes().to_vec())),
        }
    }

    /// Appends each of the new stamps behind an empty edit. An edit gets its stamp only when it is logged.
    fn write_new_stamps(&mut self, cache: &Cache) {
        for (label, name) in std::mem::take(&mut self.unstamped) {
            let key = self.key(label, &name, cache);
            match key.and_then(|key| cache.swept_large(&key)?.stamp()) {
                Some(stamp) if is_logged(stamp) => {
                    Record::new(Kind::Edit, label, &name, &[]).encode(&mut self.block);
                    put_stamp(stamp, &mut self.body, &mut self.block);
                    self.has_changes = true;
                }
                Some(_) => _ = self.unstamped.insert((label, name)),
                None => {}
            }
        }
    }
}

impl Consumer for Option<Box<Saver>> {
    fn is_active(&self) -> bool {
        self.is_some()
    }

    fn consume(&mut self, change: &Change<'_>, cache: &mut Cache, _: Time) {
        let Some(saver) = self else { return };
        match *change {
            Change::Key(key, _, Effect::Edited(_, edits)) => saver.write_edits(key, edits, cache),
            Change::Key(key, _, Effect::Short) => cache.withdraw(key),
            Change::Key(key, _, Effect::Whole) => {
                saver.stored_bytes += cache
                    .footprint(key, Time(0))
                    .filter(|&bytes| bytes > STEP_BYTES)
                    .unwrap_or(0);
                cache.withdraw(key);
            }
            Change::Swap([one, two]) => {
                saver.write_withdrawn(cache);
                saver.labels.swap(one.0.into(), two.0.into());
            }
            Change::Flush(only) => {
                saver.write_withdrawn(cache);
                for database in
                    only.map_or_else(|| 0..cache.databases_count(), |one| one.0..one.0 + 1)
                {
                    saver.labels[usize::from(database)] = saver.next_label;
                    saver.next_label += 1;
                }
            }
            // The engine withdraws an item that leaves.
            _ => {}
        }
    }

    fn wants_edits(&self, key: &Key<'_>, cache: &Cache) -> bool {
        self.is_some() && cache.swept_large(key).is_some()
    }
}

fn new_block() -> Vec<u8> {
    let mut block = Vec::with_capacity(BLOCK_BYTES + 2 * STEP_BYTES);
    block.resize(BLOCK_HEADER_BYTES, 0);
    block
}

/// At least 1.
fn unix_ms_of(deadline: Time, now: Now) -> u64 {
    let unix_ms = i128::from(now.unix_ms) + i128::from(deadline.0) - i128::from(now.time.0);
    u64::try_from(unix_ms.max(1)).unwrap_or(u64::MAX)
}

impl Shard {
    /// Begins its stream in the file with this id.
    pub fn begin_saving(&mut self, file: u64, format: Format) {
        let count = Label::from(self.cache.databases_count());
        let mut saver = Box::new(Saver {
            format,
            dictionaries: Vec::new(),
            next_block: BlockId {
                file,
                stream: self.index().0,
                number: 0,
            },
            block: new_block(),
            sealed_bytes: 0,
            labels: (0..count).collect(),
            next_label: count,
            partial: None,
            redated: BTreeSet::new(),
            redated_bytes: 0,
            unstamped: BTreeSet::new(),
            uses_count: 0,
            stored_bytes: 0,
            body: Vec::new(),
            item_use: Use::default(),
            uses: Uses::default(),
            sections: Vec::new(),
            section_bytes: (self.cache.stats().pages_in_use * (PAGE_BYTES / SECTIONS_COUNT) as u64)
                .max(BLOCK_BYTES as u64),
            section_end: None,
            has_changes: false,
        });
        saver.take_uses(&self.cache);
        self.cache.sweep_begin();
        self.consumers.saver = Some(saver);
        self.consumers.refresh();
    }

    /// Ends its stream, whole or not.
    pub fn end_saving(&mut self) {
        self.consumers.saver = None;
        self.cache.sweep_end();
        self.consumers.refresh();
    }

    /// Writes the records that can't wait and, with `takes_step`, some items. Passes a block that is full to `append`, which tells its offset.
    /// Returns whether the stream has caught up.
    ///
    /// # Errors
    /// It may never.
    pub fn save_some(
        &mut self,
        takes_step: bool,
        now: Now,
        append: impl FnOnce(Vec<u8>) -> u64,
    ) -> Result<bool, TooManyWrites> {
        let (Some(saver), cache) = (&mut self.consumers.saver, &mut self.cache) else {
            return Ok(false);
        };
        saver.write_withdrawn(cache);
        saver.write_new_stamps(cache);
        match takes_step {
            true => saver.step(cache, now),
            false => _ = saver.take_uses(cache),
        }
        if saver.block.len() >= BLOCK_BYTES || saver.ends_section() {
            saver.end_block(append);
        }
        let memory_bytes = cache.stats().pages_resident * PAGE_BYTES as u64;
        match saver.sealed_bytes > LENGTH_FACTOR_MAX * memory_bytes + LENGTH_SLACK_BYTES {
            true => Err(TooManyWrites),
            false => Ok(saver.partial.is_none() && cache.is_swept()),
        }
    }

    /// Appends the last block of a stream that has just caught up, and returns its part of the summary.
    ///
    /// # Panics
    /// If there is no stream.
    pub fn finish_saving(&mut self, now: Now, append: impl FnOnce(Vec<u8>) -> u64) -> Stream {
        let saver = self.consumers.saver.as_mut().expect("it has caught up");
        saver.end_block(append);
        let cache = &self.cache;
        let labelled = saver.labels.iter().zip((0..).map(Database));
        let mut stream = Stream {
            blocks_count: saver.next_block.number,
            dictionaries: saver.dictionaries.clone(),
            databases: { labelled }
                .map(|(&label, database)| (label, cache.database_len(database) as u64))
                .collect(),
            outline: Some(Outline::new(cache, saver.sections.clone())),
            ..Stream::default()
        };
        for (label, bytes) in &saver.redated {
            let item =
                (saver.key(*label, bytes, cache)).and_then(|key| cache.peek_any(&key, now.time));
            let unix_ms = item.map_or(1, |item| {
                item.deadline().map_or(0, |at| unix_ms_of(at, now))
            });
            (stream.deadlines.entry(*label).or_default()).insert(bytes.clone(), unix_ms);
        }
        let DelayedFlush { asked_unix_ms, at } = self.delayed_flush;
        if asked_unix_ms > 0 {
            let times = [asked_unix_ms]
                .into_iter()
                .chain(at.map(|at| unix_ms_of(at, now)));
            let keys = FLUSH_KEYS.map(Vec::from).into_iter();
            (stream.deadlines).insert(FLUSH_LABEL, keys.zip(times).collect());
        }
        if let Some(replication) = self.replication() {
            replication.encode_copies(&mut stream.copies);
            self.labels().append_to(&mut stream.copies);
        }
        stream
    }
}
