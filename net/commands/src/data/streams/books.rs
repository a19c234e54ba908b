//! The records of consumer groups. Each is a key and a value of big-endian numbers, so they are sorted as bytes.
//!
//! ```text
//! group      2 | group | 0                     last delivered id 16 | entries read 8, or all ones
//! consumer   2 | group | 1 | consumer          seen 8
//! pending    2 | group | 2 | id 16             delivered 8 | deliveries 8 | consumer
//! owned      2 | group | 3 | consumer | id 16
//! ```

use std::ops::{Range, RangeInclusive};

use fulmar_shard::Direction;

use super::entry::{read_text, write_text};
use super::stream::{take, take_id};
use super::*;

const BOOKS: u8 = 2;
const GROUP: u8 = 0;
const CONSUMER: u8 = 1;
const PENDING: u8 = 2;
const OWNED: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) last_id: Id,
    /// `None` if deletions have made that unknown.
    pub(crate) read_count: Option<u64>,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) id: Id,
    pub(crate) delivered_ms: u64,
    pub(crate) deliveries_count: u64,
    pub(crate) consumer: Vec<u8>,
}

/// The key of a record, or the beginning of many.
struct Key(Vec<u8>);

impl Key {
    fn of_all(group: &[u8]) -> Self {
        let mut key = Vec::with_capacity(group.len() + 96);
        key.push(BOOKS);
        Self(key).text(group)
    }

    fn new(group: &[u8], kind: u8) -> Self {
        let mut key = Self::of_all(group);
        key.0.push(kind);
        key
    }

    /// That of a group's pending entries, or of one consumer's.
    fn of_pending(group: &[u8], consumer: Option<&[u8]>) -> Self {
        consumer.map_or_else(
            || Self::new(group, PENDING),
            |name| Self::new(group, OWNED).text(name),
        )
    }

    fn text(mut self, text: &[u8]) -> Self {
        write_text(text, &mut self.0);
        self
    }

    fn id(mut self, id: Id) -> Self {
        self.0.extend(id.0.to_be_bytes());
        self
    }

    fn get(&self, stream: &Stream<'_>) -> Option<Vec<u8>> {
        Some(stream.find_record(&self.0).ok()?.1)
    }

    /// True if it is new.
    fn put(mut self, value: &[&[u8]], edit: Edit<'_, '_, '_>) -> Parsed<bool> {
        let found = Stream::new(edit.view()).find_record(&self.0);
        value.iter().for_each(|part| self.0.extend_from_slice(part));
        match found {
            Ok((rank, _)) => edit.replace(rank, &self.0).map(|()| false),
            Err(rank) => edit.insert(rank, &self.0).map(|()| true),
        }
    }

    fn remove(&self, edit: Edit<'_, '_, '_>) -> Option<Vec<u8>> {
        let (rank, value) = Stream::new(edit.view()).find_record(&self.0).ok()?;
        edit.remove_range(rank..rank + 1);
        Some(value)
    }
}

fn take_number(input: &mut &[u8]) -> u64 {
    u64::from_be_bytes(take(input))
}

// --- groups ---

pub(crate) fn group(stream: &Stream<'_>, name: &[u8]) -> Option<Group> {
    let value = Key::new(name, GROUP).get(stream)?;
    let input = &mut &value[..];
    Some(Group {
        last_id: take_id(input),
        read_count: Some(take_number(input)).filter(|&count| count != u64::MAX),
    })
}

/// Sorted by name.
pub(crate) fn groups(stream: &Stream<'_>) -> Vec<(Vec<u8>, Group)> {
    let (mut ranks, mut all) = (stream.records(&[BOOKS]), Vec::new());
    while let Some(rank) = ranks.next() {
        let record = stream.record_at(rank);
        let name = read_text(&mut record.get(1..).unwrap_or_default()).unwrap_or_default();
        ranks.start = ranks.start.max(stream.records(&Key::of_all(name).0).end);
        all.extend(group(stream, name).map(|group| (name.to_vec(), group)));
    }
    all.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    all
}

pub(crate) fn put_group(edit: Edit<'_, '_, '_>, name: &[u8], group: Group) -> Replied {
    let read_count = group.read_count.unwrap_or(u64::MAX).to_be_bytes();
    (Key::new(name, GROUP).put(&[&group.last_id.0.to_be_bytes(), &read_count], edit)).map(drop)
}

/// False if there is none.
pub(super) fn remove_group(edit: Edit<'_, '_, '_>, name: &[u8]) -> bool {
    let ranks = Stream::new(edit.view()).records(&Key::of_all(name).0);
    edit.remove_range(ranks.clone());
    !ranks.is_empty()
}

/// About the size of a reply that shows all records.
pub(super) fn reply_bytes(stream: &Stream<'_>, group: Option<&[u8]>) -> usize {
    let ranks = group.map_or_else(
        || stream.records(&[BOOKS]),
        |name| stream.records(&Key::new(name, CONSUMER).0),
    );
    let longest = ranks
        .clone()
        .step_by(ranks.len() / 16 + 1)
        .map(|rank| stream.record_at(rank).len())
        .max();
    2 * ranks.len() * (longest.unwrap_or(0) + PENDING_BYTES)
}

impl Group {
    /// Counts the next entry as delivered.
    pub(super) fn deliver(&mut self, id: Id, stream: &Stream<'_>) {
        self.read_count = match self.read_count {
            Some(count) if !has_deletions_from(stream, id) => Some(count.saturating_add(1)),
            _ => count_up_to(stream, id),
        };
        self.last_id = id;
    }

    /// The number of entries that it has yet to get, if that is known.
    pub(super) fn lag(&self, stream: &Stream<'_>) -> Option<u64> {
        let added_count = stream.added_count();
        let known = self
            .read_count
            .filter(|_| added_count > 0 && !has_deletions_from(stream, self.last_id));
        Some(added_count.wrapping_sub(known.or_else(|| count_up_to(stream, self.last_id))?))
    }
}

fn has_deletions_from(stream: &Stream<'_>, id: Id) -> bool {
    let deleted = stream.header().max_deleted_id;
    deleted != Id::ZERO && stream.len() > 0 && deleted >= id.max(stream.first_id())
}

/// How many entries were added up to an id, where that follows from the stream's ends.
pub(crate) fn count_up_to(stream: &Stream<'_>, id: Id) -> Option<u64> {
    let (header, added_count, first_id) =
        (stream.header(), stream.added_count(), stream.first_id());
    if added_count == 0 || id == header.last_id || stream.len() == 0 && id < header.last_id {
        return Some(added_count);
    }
    let is_known = id < header.last_id && id <= first_id && header.max_deleted_id < first_id;
    is_known.then(|| header.removed_count.saturating_add((id == first_id).into()))
}

// --- consumers ---

/// The name of each, and when it was last seen. Sorted by name.
pub(crate) fn consumers(stream: &Stream<'_>, group: &[u8]) -> Vec<(Vec<u8>, u64)> {
    let (key, mut all) = (Key::new(group, CONSUMER).0, Vec::new());
    stream.visit(stream.records(&key), Direction::Forward, |record| {
        let input = &mut record.get(key.len()..).unwrap_or_default();
        all.push((
            read_text(input).unwrap_or_default().to_vec(),
            take_number(input),
        ));
    });
    all.sort_unstable();
    all
}

pub(super) fn consumers_count(stream: &Stream<'_>, group: &[u8]) -> usize {
    stream.records(&Key::new(group, CONSUMER).0).len()
}

pub(super) fn has_consumer(stream: &Stream<'_>, group: &[u8], name: &[u8]) -> bool {
    Key::new(group, CONSUMER).text(name).get(stream).is_some()
}

/// True if it is new.
pub(crate) fn put_consumer(
    edit: Edit<'_, '_, '_>,
    (group, name): (&[u8], &[u8]),
    seen_ms: u64,
) -> Parsed<bool> {
    Key::new(group, CONSUMER)
        .text(name)
        .put(&[&seen_ms.to_be_bytes()], edit)
}

/// Returns the number of its pending entries, which go with it.
pub(super) fn remove_consumer(edit: Edit<'_, '_, '_>, (group, name): (&[u8], &[u8])) -> usize {
    let stream = Stream::new(edit.view());
    let ranks = pending_ranks(&stream, (group, Some(name)), Id::ZERO..=Id::MAX);
    let ids: Vec<_> = ranks
        .clone()
        .map(|rank| pending_id(&stream, (group, Some(name)), rank))
        .collect();
    edit.remove_range(ranks);
    for &id in &ids {
        Key::new(group, PENDING).id(id).remove(edit);
    }
    Key::new(group, CONSUMER).text(name).remove(edit);
    ids.len()
}

// --- pending entries ---

/// A group, and one of its consumers or all.
pub(crate) type Owner<'a> = (&'a [u8], Option<&'a [u8]>);

pub(crate) fn pending_ranks(
    stream: &Stream<'_>,
    (group, consumer): Owner<'_>,
    ids: RangeInclusive<Id>,
) -> Range<usize> {
    let key = || Key::of_pending(group, consumer);
    let start = stream.rank_of_record(&key().id(*ids.start()).0);
    start..stream.records(&key().id(*ids.end()).0).end.max(start)
}

/// The id of the record with one of these ranks.
pub(crate) fn pending_id(stream: &Stream<'_>, (group, consumer): Owner<'_>, rank: usize) -> Id {
    take_id(
        &mut stream
            .record_at(rank)
            .get(Key::of_pending(group, consumer).0.len()..)
            .unwrap_or_default(),
    )
}

/// All about the same.
pub(crate) fn pending_at(stream: &Stream<'_>, owner: Owner<'_>, rank: usize) -> Option<Pending> {
    pending(stream, owner.0, pending_id(stream, owner, rank))
}

pub(crate) fn pending(stream: &Stream<'_>, group: &[u8], id: Id) -> Option<Pending> {
    Some(Pending::decode(
        id,
        &Key::new(group, PENDING).id(id).get(stream)?,
    ))
}

impl Pending {
    fn decode(id: Id, mut input: &[u8]) -> Self {
        Self {
            id,
            delivered_ms: take_number(&mut input),
            deliveries_count: take_number(&mut input),
            consumer: input.to_vec(),
        }
    }

    /// Adds it, or takes it from the consumer that had it.
    pub(crate) fn store(&self, edit: Edit<'_, '_, '_>, group: &[u8]) -> Replied {
        let owned_by = |consumer: &[u8]| Key::of_pending(group, Some(consumer)).id(self.id);
        let before =
            pending(&Stream::new(edit.view()), group, self.id).map(|before| before.consumer);
        let is_moved = before.as_ref() != Some(&self.consumer);
        if is_moved {
            owned_by(&self.consumer).put(&[], edit)?;
        }
        let value = [
            &self.delivered_ms.to_be_bytes()[..],
            &self.deliveries_count.to_be_bytes(),
            &self.consumer,
        ];
        let stored = Key::new(group, PENDING).id(self.id).put(&value, edit);
        let loser = if stored.is_ok() {
            before.as_ref()
        } else {
            Some(&self.consumer)
        };
        loser
            .filter(|_| is_moved)
            .map(|loser| owned_by(loser).remove(edit));
        stored.map(drop)
    }
}

/// False if it was not pending.
pub(super) fn acknowledge(edit: Edit<'_, '_, '_>, group: &[u8], id: Id) -> bool {
    let Some(value) = Key::new(group, PENDING).id(id).remove(edit) else {
        return false;
    };
    Key::of_pending(group, Some(&Pending::decode(id, &value).consumer))
        .id(id)
        .remove(edit);
    true
}
