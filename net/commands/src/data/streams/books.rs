//! The records of consumer groups. Each is a key and a value of big-endian numbers, so they are sorted as bytes. Groups
//! and consumers have numbers of 4 bytes, so that a pending entry costs the same whatever their names.
//!
//! ```text
//! group      2 | name                          number | last delivered id 16 | entries read 8, or all ones
//! in use     3 | group | 0
//! consumer   3 | group | 1 | name              number | seen 8 | [active 8, or all ones]
//! its name   3 | group | 2 | consumer          name
//! pending    3 | group | 3 | id 16             delivered 8 | deliveries 8 | consumer
//! owned      3 | group | 4 | consumer | id 16
//! ```

use std::borrow::Cow;
use std::ops::{Range, RangeInclusive};

use super::entry::{read_text, write_text};
use super::record::Record;
use super::stream::{take, take_id};
use super::*;

const GROUPS: u8 = 2;
const BOOKS: u8 = 3;

const IN_USE: u8 = 0;
const CONSUMER: u8 = 1;
const NAME: u8 = 2;
const PENDING: u8 = 3;
const OWNED: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) number: u32,
    pub(crate) last_id: Id,
    /// `None` if deletions have made that unknown.
    pub(crate) read_count: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Consumer {
    pub(crate) name: Vec<u8>,
    pub(crate) number: u32,
    /// When the consumer last asked for entries, and when it last got some.
    pub(crate) seen_ms: u64,
    pub(crate) active_ms: Option<u64>,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) id: Id,
    pub(crate) delivered_ms: u64,
    pub(crate) deliveries_count: u64,
    pub(crate) consumer: u32,
}

/// A group, and one of its consumers or all.
pub(crate) type Owner = (u32, Option<u32>);

/// The key of a record, or the beginning of many.
struct Key(Record);

impl Key {
    #[inline(always)]
    fn of_section(section: u8) -> Self {
        Self(Record::from_slice(&[section]))
    }

    #[inline(always)]
    fn new(group: u32, kind: u8) -> Self {
        Self::of_section(BOOKS).number(group).and(&[kind])
    }

    #[inline(always)]
    fn and(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    #[inline(always)]
    fn of_pending((group, consumer): Owner) -> Self {
        consumer.map_or_else(
            || Self::new(group, PENDING),
            |consumer| Self::new(group, OWNED).number(consumer),
        )
    }

    #[inline(always)]
    fn number(self, number: u32) -> Self {
        self.and(&number.to_be_bytes())
    }

    #[inline(always)]
    fn text(mut self, text: &[u8]) -> Self {
        write_text(text, &mut self.0);
        self
    }

    #[inline(always)]
    fn id(self, id: Id) -> Self {
        self.and(&id.0.to_be_bytes())
    }

    /// A number above all that follow this key in records.
    fn next_number(&self, stream: &Stream<'_>) -> Parsed<u32> {
        let last = stream.last_record(&self.0);
        let highest = last.map_or(0, |record| {
            take_u32(&mut record.get(self.0.len()..).unwrap_or_default())
        });
        highest.checked_add(1).ok_or(CommandError::Other(
            "too many groups or consumers were created",
        ))
    }

    /// Visits the name that follows this key in each record, and the value.
    fn visit_named(&self, stream: &Stream<'_>, mut visit: impl FnMut(Vec<u8>, &[u8])) {
        stream.visit_records(&self.0, |mut input| {
            visit(read_text(&mut input).unwrap_or_default().to_vec(), input);
        });
    }

    #[inline(always)]
    fn get<'a>(&self, stream: &Stream<'a>) -> Option<Cow<'a, [u8]>> {
        Some(stream.find_record(&self.0).ok()?.1)
    }

    /// Its decoded value, and its place for [`put_at`](Self::put_at).
    #[inline(always)]
    fn find<T>(
        &self,
        edit: Edit<'_, '_, '_>,
        decode: impl FnOnce(&[u8]) -> T,
    ) -> (Option<T>, Result<usize, usize>) {
        match Stream::new(edit.view()).find_record(&self.0) {
            Ok((rank, value)) => (Some(decode(&value)), Ok(rank)),
            Err(rank) => (None, Err(rank)),
        }
    }

    /// True if it is new.
    fn put(self, value: &[&[u8]], edit: Edit<'_, '_, '_>) -> Parsed<bool> {
        let (_, found) = self.find(edit, |_| ());
        self.put_at(found, value, edit)
    }

    /// The same where it was found, or where it belongs.
    #[inline(always)]
    fn put_at(
        mut self,
        found: Result<usize, usize>,
        value: &[&[u8]],
        edit: Edit<'_, '_, '_>,
    ) -> Parsed<bool> {
        value.iter().for_each(|part| self.0.extend_from_slice(part));
        match found {
            Ok(rank) => edit.replace(rank, &self.0).map(|()| false),
            Err(rank) => edit.insert(rank, &self.0).map(|()| true),
        }
    }

    #[inline(always)]
    fn remove(&self, edit: Edit<'_, '_, '_>) -> Option<Record> {
        let (rank, value) = Stream::new(edit.view()).find_record(&self.0).ok()?;
        let value = Record::from_slice(&value);
        edit.remove_range(rank..rank + 1);
        Some(value)
    }
}

fn take_number(input: &mut &[u8]) -> u64 {
    u64::from_be_bytes(take(input))
}

fn take_u32(input: &mut &[u8]) -> u32 {
    u32::from_be_bytes(take(input))
}

// --- groups ---

pub(crate) fn group(stream: &Stream<'_>, name: &[u8]) -> Option<Group> {
    Some(Group::decode(
        &Key::of_section(GROUPS).text(name).get(stream)?,
    ))
}

/// Sorted by name.
pub(crate) fn groups(stream: &Stream<'_>) -> Vec<(Vec<u8>, Group)> {
    let mut all = Vec::new();
    Key::of_section(GROUPS)
        .visit_named(stream, |name, value| all.push((name, Group::decode(value))));
    all.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    all
}

pub(super) fn groups_count(stream: &Stream<'_>) -> usize {
    stream.records(&Key::of_section(GROUPS).0).len()
}

/// Adds a group, or changes how far it has read. Returns its number.
pub(crate) fn put_group(
    edit: Edit<'_, '_, '_>,
    name: &[u8],
    (last_id, read_count): (Id, Option<u64>),
) -> Parsed<u32> {
    let key = Key::of_section(GROUPS).text(name);
    let (old, place) = key.find(edit, Group::decode);
    let number = match old {
        Some(group) => group.number,
        None => {
            let number = Key::of_section(BOOKS).next_number(&Stream::new(edit.view()))?;
            Key::new(number, IN_USE).put(&[], edit).map(|_| number)?
        }
    };
    let value = [
        &number.to_be_bytes()[..],
        &last_id.0.to_be_bytes(),
        &read_count.unwrap_or(u64::MAX).to_be_bytes(),
    ];
    key.put_at(place, &value, edit).map(|_| number)
}

/// False if there is none.
pub(super) fn remove_group(edit: Edit<'_, '_, '_>, name: &[u8]) -> bool {
    let Some(value) = Key::of_section(GROUPS).text(name).remove(edit) else {
        return false;
    };
    let all = Key::of_section(BOOKS).number(Group::decode(&value).number);
    edit.remove_range(Stream::new(edit.view()).records(&all.0));
    true
}

/// About the size of a reply that shows a group's consumers, and up to `count` of its pending entries.
pub(super) fn reply_bytes(stream: &Stream<'_>, group: u32, count: usize) -> usize {
    let (mut all, mut longest) = (0, 0);
    stream.visit_records(&Key::new(group, NAME).0, |record| {
        (all, longest) = (
            all + 2 * (record.len() + PENDING_BYTES),
            record.len().max(longest),
        );
    });
    if count == 0 {
        return all;
    }
    all + count.min(all_pending(stream, (group, None)).len()) * (longest + 2 * PENDING_BYTES)
}

impl Group {
    fn decode(mut input: &[u8]) -> Self {
        Self {
            number: take_u32(&mut input),
            last_id: take_id(&mut input),
            read_count: Some(take_number(&mut input)).filter(|&count| count != u64::MAX),
        }
    }

    /// Counts the next entry as delivered.
    pub(super) fn deliver(&mut self, id: Id, stream: &Stream<'_>) {
        self.read_count = match self.read_count {
            Some(count)
                if self.last_id >= stream.first_id()
                    && !has_deletions_from(stream, self.last_id) =>
            {
                Some(count.saturating_add(1))
            }
            _ => count_up_to(stream, id),
        };
        self.last_id = id;
    }

    /// The number of entries that it has yet to get, if that is known.
    pub(super) fn lag(&self, stream: &Stream<'_>) -> Option<u64> {
        if stream.len() == 0 || self.last_id.max(stream.header().max_deleted_id) < stream.first_id()
        {
            return Some(stream.len() as u64);
        }
        let added_count = stream.added_count();
        let known = self
            .read_count
            .filter(|_| !has_deletions_from(stream, self.last_id));
        // XSETID can lower the count of added entries below what the group has read.
        added_count.checked_sub(known.or_else(|| count_up_to(stream, self.last_id))?)
    }
}

fn has_deletions_from(stream: &Stream<'_>, id: Id) -> bool {
    let deleted = stream.header().max_deleted_id;
    deleted != Id::ZERO && stream.len() > 0 && deleted >= id
}

/// How many entries were added up to an id, where that follows from the stream's ends.
pub(crate) fn count_up_to(stream: &Stream<'_>, id: Id) -> Option<u64> {
    let (header, added_count, first_id) =
        (stream.header(), stream.added_count(), stream.first_id());
    if added_count == 0 || id == header.last_id || stream.len() == 0 && id < header.last_id {
        return Some(added_count);
    }
    let is_known = (id == Id::ZERO || id >= header.max_deleted_id)
        && id < header.last_id
        && id <= first_id
        && header.max_deleted_id < first_id;
    is_known.then(|| header.removed_count.saturating_add((id == first_id).into()))
}

// --- consumers ---

/// Sorted by name.
pub(crate) fn consumers(stream: &Stream<'_>, group: u32) -> Vec<Consumer> {
    let mut all = Vec::new();
    Key::new(group, CONSUMER).visit_named(stream, |name, value| {
        all.push(Consumer::decode(name, value));
    });
    all.sort_unstable();
    all
}

impl Consumer {
    fn decode(name: Vec<u8>, mut input: &[u8]) -> Self {
        let (number, seen_ms) = (take_u32(&mut input), take_number(&mut input));
        // The records of release 0.2 have one time.
        let active_ms = if input.is_empty() {
            seen_ms
        } else {
            take_number(&mut input)
        };
        Self {
            name,
            number,
            seen_ms,
            active_ms: (active_ms != u64::MAX).then_some(active_ms),
        }
    }
}

/// A consumer without its name.
pub(super) fn consumer(stream: &Stream<'_>, group: u32, name: &[u8]) -> Option<Consumer> {
    Some(Consumer::decode(
        Vec::new(),
        &Key::new(group, CONSUMER).text(name).get(stream)?,
    ))
}

pub(super) fn consumers_count(stream: &Stream<'_>, group: u32) -> usize {
    stream.records(&Key::new(group, CONSUMER).0).len()
}

pub(super) fn consumer_number(stream: &Stream<'_>, group: u32, name: &[u8]) -> Option<u32> {
    Some(consumer(stream, group, name)?.number)
}

pub(super) fn consumer_name(stream: &Stream<'_>, group: u32, number: u32) -> Vec<u8> {
    Key::new(group, NAME)
        .number(number)
        .get(stream)
        .unwrap_or_default()
        .into_owned()
}

/// Returns the consumer's number, and whether it is new. Without `active_ms`, that time stays.
pub(crate) fn put_consumer(
    edit: Edit<'_, '_, '_>,
    (group, name): (u32, &[u8]),
    seen_ms: u64,
    active_ms: Option<u64>,
) -> Parsed<(u32, bool)> {
    let key = Key::new(group, CONSUMER).text(name);
    let (old, place) = key.find(edit, |value| Consumer::decode(Vec::new(), value));
    if let Some(old) = &old
        && old.seen_ms == seen_ms
        && active_ms.or(old.active_ms) == old.active_ms
    {
        return Ok((old.number, false));
    }
    let active_ms = active_ms
        .or_else(|| old.as_ref()?.active_ms)
        .unwrap_or(u64::MAX);
    let number = match old {
        Some(old) => old.number,
        None => {
            let number = Key::new(group, NAME).next_number(&Stream::new(edit.view()))?;
            Key::new(group, NAME)
                .number(number)
                .put(&[name], edit)
                .map(|_| number)?
        }
    };
    let is_new = key.put_at(
        place,
        &[
            &number.to_be_bytes(),
            &seen_ms.to_be_bytes(),
            &active_ms.to_be_bytes(),
        ],
        edit,
    );
    if is_new.is_err() && place.is_err() {
        Key::new(group, NAME).number(number).remove(edit);
    }
    Ok((number, is_new?))
}

/// It must have no pending entries.
pub(super) fn remove_consumer(edit: Edit<'_, '_, '_>, (group, name): (u32, &[u8]), number: u32) {
    Key::new(group, CONSUMER).text(name).remove(edit);
    Key::new(group, NAME).number(number).remove(edit);
}

// --- pending entries ---

pub(super) fn drop_last_pending(edit: Edit<'_, '_, '_>, group: u32, consumer: u32) {
    let stream = Stream::new(edit.view());
    if let Some(rank) = all_pending(&stream, (group, Some(consumer))).next_back() {
        let id = pending_id(&stream, rank);
        edit.remove_range(rank..rank + 1);
        Key::new(group, PENDING).id(id).remove(edit);
    }
}

pub(crate) fn all_pending(stream: &Stream<'_>, owner: Owner) -> Range<usize> {
    stream.records(&Key::of_pending(owner).0)
}

pub(super) fn pending_ranks(
    stream: &Stream<'_>,
    owner: Owner,
    ids: RangeInclusive<Id>,
) -> Range<usize> {
    stream.records_between(
        &Key::of_pending(owner).id(*ids.start()).0,
        &Key::of_pending(owner).id(*ids.end()).0,
    )
}

/// The pending entry in one of the records that [`all_pending`] names for a whole group.
pub(super) fn decode_pending(group: u32) -> impl Fn(&[u8]) -> Pending {
    let key_len = Key::new(group, PENDING).0.len();
    move |record| {
        let input = &mut record.get(key_len..).unwrap_or_default();
        Pending::decode(take_id(input), input)
    }
}

/// The id of the record with one of these ranks.
pub(crate) fn pending_id(stream: &Stream<'_>, rank: usize) -> Id {
    let record = stream.record_at(rank);
    take_id(&mut match *record {
        [BOOKS, _, _, _, _, PENDING, ref rest @ ..]
        | [BOOKS, _, _, _, _, OWNED, _, _, _, _, ref rest @ ..] => rest,
        _ => &[],
    })
}

/// All about the same.
pub(crate) fn pending_at(stream: &Stream<'_>, group: u32, rank: usize) -> Option<Pending> {
    match *stream.record_at(rank) {
        [BOOKS, _, _, _, _, PENDING, ref rest @ ..] => {
            let input = &mut &*rest;
            Some(Pending::decode(take_id(input), input))
        }
        _ => pending(stream, group, pending_id(stream, rank)),
    }
}

pub(super) fn pending(stream: &Stream<'_>, group: u32, id: Id) -> Option<Pending> {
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
            consumer: take_u32(&mut input),
        }
    }

    /// Adds it, or takes it from the consumer that had it. On error nothing has changed.
    pub(crate) fn store(&self, edit: Edit<'_, '_, '_>, group: u32) -> Replied {
        Self::update(edit, (group, self.id), |_| Some(*self)).map(drop)
    }

    /// The same for what `change` makes of an entry, which may not be pending. False if that is nothing.
    #[inline]
    pub(super) fn update(
        edit: Edit<'_, '_, '_>,
        (group, id): (u32, Id),
        change: impl FnOnce(Option<Self>) -> Option<Self>,
    ) -> Parsed<bool> {
        let key = Key::new(group, PENDING).id(id);
        let (old, found) = key.find(edit, |value| Self::decode(id, value));
        let Some(new) = change(old) else {
            return Ok(false);
        };
        new.store_at(edit, group, (key, found), old.map(|old| old.consumer))
            .map(|()| true)
    }

    /// The records of owners come later, so its place stays valid.
    fn store_at(
        &self,
        edit: Edit<'_, '_, '_>,
        group: u32,
        (key, found): (Key, Result<usize, usize>),
        before: Option<u32>,
    ) -> Replied {
        let owned_by = |consumer| Key::of_pending((group, Some(consumer))).id(self.id);
        let is_moved = before != Some(self.consumer);
        if is_moved {
            owned_by(self.consumer).put(&[], edit)?;
        }
        let value = [
            &self.delivered_ms.to_be_bytes()[..],
            &self.deliveries_count.to_be_bytes(),
            &self.consumer.to_be_bytes(),
        ];
        let stored = key.put_at(found, &value, edit);
        let loser = if stored.is_ok() {
            before
        } else {
            Some(self.consumer)
        };
        loser
            .filter(|_| is_moved)
            .map(|loser| owned_by(loser).remove(edit));
        stored.map(drop)
    }
}

/// False if it was not pending.
pub(super) fn acknowledge(edit: Edit<'_, '_, '_>, group: u32, id: Id) -> bool {
    let Some(value) = Key::new(group, PENDING).id(id).remove(edit) else {
        return false;
    };
    Key::of_pending((group, Some(Pending::decode(id, &value).consumer)))
        .id(id)
        .remove(edit);
    true
}
