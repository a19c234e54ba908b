//! Collections in the payload of DUMP and RESTORE.
//!
//! They are written as plain sequences of strings, which every Redis reads. Redis itself writes small ones in its own
//! packed forms: ziplists up to version 6, listpacks since, and sets of integers.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use fulmar_engine::Direction;
use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::{parse_float, parse_i64};
use fulmar_shard::Target;
use fulmar_shard::{
    Budget, Collection, CollectionEdit, CollectionType, Element, ElementWriter, FieldDeadline,
    PartWriter, Put, Text,
};

use super::forms::{
    HASH, HASH_LISTPACK, HASH_ZIPLIST, LIST, LIST_OF_LISTPACKS, LIST_OF_ZIPLISTS, LIST_ZIPLIST,
    SET, SET_LISTPACK, SET_OF_INTEGERS, SORTED_SET, SORTED_SET_LISTPACK, SORTED_SET_OF_TEXTS,
    SORTED_SET_ZIPLIST, STREAMS, TIMED_HASH, TIMED_HASH_LISTPACK, VALKEY_TIMED_HASH,
};
use super::payload::{
    Allow, CHECKSUM, read_length, read_number, read_string, seal, seal_digest, write_length,
    write_number,
};
use super::streams;
use crate::arguments::Parsed;

/// A part of a list of listpacks that is one element by itself.
const PLAIN_PART: usize = 1;
/// Ends a ziplist and a listpack.
pub(super) const END: u8 = 0xff;

const WRONG: CommandError = CommandError::DumpFormat;

pub(super) fn encode(collection: &Collection<'_>) -> Vec<u8> {
    let mut encoder = Encoder::new(collection);
    while encoder.step(collection, usize::MAX) {}
    encoder.out.extend(seal([&encoder.out[..]].into_iter()));
    encoder.out
}

/// Writes a payload up to its version, some elements at a time.
pub(super) struct Encoder {
    pub(super) out: Vec<u8>,
    rest: Rest,
}

enum Rest {
    /// A hash's earliest deadline is being looked for, from this rank on.
    Deadlines(usize, FieldDeadline),
    Elements(Range<usize>, FieldDeadline),
    Stream(streams::Rest),
}

impl Encoder {
    pub(super) fn new(all: &Collection<'_>) -> Self {
        let rest = match all.kind() {
            CollectionType::Stream => Rest::Stream(streams::Rest::of(all)),
            _ => Rest::Deadlines(
                if all.earliest().is_set() {
                    0
                } else {
                    all.len()
                },
                FieldDeadline::NEVER,
            ),
        };
        Self {
            out: Vec::new(),
            rest,
        }
    }

    /// Looks at about `count` elements; true if more are left.
    pub(super) fn step(&mut self, all: &Collection<'_>, count: usize) -> bool {
        let next = |start: usize| start..start.saturating_add(count).min(all.len());
        match &mut self.rest {
            Rest::Deadlines(start, earliest) => {
                all.visit(next(*start), Direction::Forward, |field| {
                    *earliest = field.deadline.min(*earliest);
                    true
                });
                *start = next(*start).end;
                if *start < all.len() {
                    return true;
                }
                self.out = head_of(all, *earliest);
                self.rest = Rest::Elements(0..all.len(), *earliest);
                self.step(all, count)
            }
            Rest::Elements(ranks, earliest) => {
                let kind = all.kind();
                all.visit(next(ranks.start), Direction::Forward, |one| {
                    write_element(one, kind, *earliest, &mut self.out);
                    true
                });
                ranks.start = next(ranks.start).end;
                ranks.start < ranks.end
            }
            Rest::Stream(rest) => rest.step(all, &mut self.out),
        }
    }
}

/// The ranks to read for a payload, and what writes it from these elements up to its version.
/// `None` if there is no memory for a stream's groups.
pub(super) fn in_parts(
    all: &Collection<'_>,
    budget: Option<&Arc<Budget>>,
) -> Option<(Range<usize>, PartWriter)> {
    let (kind, earliest) = (all.kind(), earliest_in(all));
    if kind == CollectionType::Stream {
        return streams::in_parts(all, budget);
    }
    let mut head = head_of(all, earliest);
    let write: PartWriter = Box::new(move |element, out| {
        out.append(&mut head);
        write_element(element, kind, earliest, out);
    });
    Some((0..all.len(), write))
}

/// The same as a reply, and its length.
pub(super) fn reply_in_parts(
    all: &Collection<'_>,
    budget: Option<&Arc<Budget>>,
) -> Option<(Range<usize>, usize, ElementWriter)> {
    let (mut checksum, mut one) = (CHECKSUM.digest(), Vec::new());
    let mut bytes_count = seal_digest(checksum.clone()).len();
    let (ranks, mut measure) = in_parts(all, budget)?;
    all.visit(ranks, Direction::Forward, |element| {
        measure(element, &mut one);
        bytes_count += one.drain(..).len();
        true
    });
    drop(measure);

    let (ranks, mut write) = in_parts(all, budget)?;
    let (mut head, mut left_count) = (format!("${bytes_count}\r\n").into_bytes(), ranks.len());
    let writer: ElementWriter = Box::new(move |element, reply| {
        one.clear();
        write(element, &mut one);
        checksum.update(&one);
        left_count -= 1;
        if left_count == 0 {
            one.extend(seal_digest(checksum.clone()).iter().chain(b"\r\n"));
        }
        reply.append_resp(&std::mem::take(&mut head));
        reply.append_resp(&one);
    });
    Some((ranks, bytes_count, writer))
}

/// The deadline that a payload's others are relative to.
fn earliest_in(collection: &Collection<'_>) -> FieldDeadline {
    let mut earliest = FieldDeadline::NEVER;
    if collection.earliest().is_set() {
        collection.for_each(|field| earliest = earliest.min(field.deadline));
    }
    earliest
}

fn head_of(collection: &Collection<'_>, earliest: FieldDeadline) -> Vec<u8> {
    let mut out = Vec::with_capacity(512);
    out.push(match collection.kind() {
        CollectionType::Hash if earliest.is_set() => TIMED_HASH,
        CollectionType::Hash => HASH,
        CollectionType::Set => SET,
        CollectionType::SortedSet => SORTED_SET,
        CollectionType::List => LIST,
        CollectionType::Stream => STREAMS[1],
    });
    out.extend(earliest.unix_ms().into_iter().flat_map(i64::to_le_bytes));
    write_length(collection.len(), &mut out);
    out
}

fn write_element(
    element: Element<'_>,
    kind: CollectionType,
    earliest: FieldDeadline,
    out: &mut Vec<u8>,
) {
    let write = |text: Text<'_>, out: &mut Vec<u8>| {
        write_length(text.len(), out);
        match text.as_slice() {
            Some(bytes) => out.extend_from_slice(bytes),
            None => text.parts().for_each(|part| out.extend_from_slice(part)),
        }
    };
    if let Some(earliest_ms) = earliest.unix_ms() {
        let after = (element.deadline.unix_ms()).map_or(0, |ms| ms - earliest_ms + 1);
        write_number(after.cast_unsigned(), out);
    }
    write(element.name, out);
    match kind {
        CollectionType::Hash => write(element.value, out),
        _ => out.extend_from_slice(&element.value.bytes()),
    }
}

/// The type of collection that a payload's first byte stands for.
pub(super) fn kind_of(form: u8) -> Option<CollectionType> {
    match form {
        HASH | HASH_ZIPLIST | HASH_LISTPACK | VALKEY_TIMED_HASH | TIMED_HASH
        | TIMED_HASH_LISTPACK => Some(CollectionType::Hash),
        SET | SET_OF_INTEGERS | SET_LISTPACK => Some(CollectionType::Set),
        SORTED_SET | SORTED_SET_OF_TEXTS | SORTED_SET_ZIPLIST | SORTED_SET_LISTPACK => {
            Some(CollectionType::SortedSet)
        }
        LIST | LIST_ZIPLIST | LIST_OF_ZIPLISTS | LIST_OF_LISTPACKS => Some(CollectionType::List),
        _ => STREAMS.contains(&form).then_some(CollectionType::Stream),
    }
}

/// Adds the elements of a payload to a collection.
pub(super) fn decode(
    form: u8,
    mut input: &[u8],
    allow: Allow<'_>,
    target: &mut impl Target,
) -> Parsed<()> {
    let input = &mut input;
    if STREAMS.contains(&form) {
        return streams::decode(form, input, allow, target);
    }
    let is_appending = target.edit(|edit| Ok(!edit.view().is_empty()))?;
    if form >= VALKEY_TIMED_HASH {
        return decode_timed_hash((form, is_appending), input, allow, target);
    }

    let is_sequence = matches!(
        form,
        LIST..=SORTED_SET | LIST_OF_ZIPLISTS | LIST_OF_LISTPACKS
    );
    let count = if is_sequence { read_length(input)? } else { 1 };
    target.for_each(0..count, |edit, index| {
        if index == 0 && edit.view().is_empty() {
            edit.reserve(count)?;
        }
        let mut filler = Filler {
            edit,
            name: None,
            is_appending,
        };
        let is_plain =
            form <= SORTED_SET || form == LIST_OF_LISTPACKS && read_length(input)? == PLAIN_PART;
        let text = read_string(input, allow)?;
        match form {
            HASH => filler.add(&text, &read_string(input, allow)?)?,
            SORTED_SET => {
                filler.add_scored(&text, f64::from_le_bytes(array(input).ok_or(WRONG)?))?;
            }
            SORTED_SET_OF_TEXTS => {
                filler.add_scored(&text, score_text(input).and_then(parse_float).ok_or(WRONG)?)?;
            }
            _ if is_plain => filler.take(&text)?,
            SET_OF_INTEGERS => read_integers(&text, &mut filler)?,
            ..=LIST_OF_ZIPLISTS => read_packed(&text, 10, next_in_ziplist, &mut filler)?,
            _ => read_packed(&text, 6, next_in_listpack, &mut filler)?,
        }

        filler.name.is_none().then_some(()).ok_or(WRONG)
    })?;
    require_elements(target)
}

fn require_elements(target: &mut impl Target) -> Parsed<()> {
    target.edit(|edit| (!edit.view().is_empty()).then_some(()).ok_or(WRONG))
}

/// A payload must not repeat a name. One that is appended may replace the collection's elements.
fn check_put(put: Put, is_appending: bool) -> Parsed<()> {
    (put == Put::Added || is_appending)
        .then_some(())
        .ok_or(WRONG)
}

fn decode_timed_hash(
    (form, is_appending): (u8, bool),
    input: &mut &[u8],
    allow: Allow<'_>,
    target: &mut impl Target,
) -> Parsed<()> {
    for_each_timed_field(form, input, allow, |name, value, unix_ms| {
        let deadline = if unix_ms > 0 {
            FieldDeadline::at(unix_ms)
        } else {
            FieldDeadline::NEVER
        };
        check_put(
            target.edit(|edit| edit.put_until(name, value, deadline))?,
            is_appending,
        )
    })?;
    require_elements(target)
}

/// Calls `add` with each field's name, value and deadline. That is not positive if it has none.
pub(super) fn for_each_timed_field(
    form: u8,
    input: &mut &[u8],
    allow: Allow<'_>,
    mut add: impl FnMut(&[u8], &[u8], i64) -> Parsed<()>,
) -> Parsed<()> {
    let read_time = |input: &mut &[u8]| array(input).map(i64::from_le_bytes).ok_or(WRONG);
    let earliest_ms = if form == VALKEY_TIMED_HASH {
        0
    } else {
        read_time(input)?
    };
    if form == TIMED_HASH_LISTPACK {
        let packed = read_string(input, allow)?;
        let mut entries = entries_of(&packed, 6)?;
        while !entries.is_empty() {
            let [name, value, time] = [(); 3].map(|()| next_in_listpack(&mut entries).ok_or(WRONG));
            add(&name?, &value?, parse_i64(&time?).ok_or(WRONG)?)?;
        }
    } else {
        for _ in 0..read_length(input)? {
            let after = (form == TIMED_HASH)
                .then(|| read_number(input))
                .transpose()?;
            let (name, value) = (read_string(input, allow)?, read_string(input, allow)?);
            let unix_ms = match after {
                None => read_time(input)?,
                Some(0) => 0,
                Some(after) => earliest_ms.saturating_add_unsigned(after - 1),
            };
            add(&name, &value, unix_ms)?;
        }
    }
    Ok(())
}

/// Makes elements of texts, of which a hash and a sorted set have two for each.
struct Filler<'f, 'a, 'c> {
    edit: &'f mut CollectionEdit<'a, 'c>,
    name: Option<Vec<u8>>,
    is_appending: bool,
}

impl Filler<'_, '_, '_> {
    fn take(&mut self, text: &[u8]) -> Parsed<()> {
        match (self.edit.view().kind(), self.name.take()) {
            (CollectionType::List | CollectionType::Stream, _) => {
                self.edit.insert(self.edit.view().len(), text)
            }
            (CollectionType::Set, _) => self.add(text, &[]),
            (_, None) => {
                self.name = Some(text.to_vec());
                Ok(())
            }
            (CollectionType::Hash, Some(name)) => self.add(&name, text),
            (CollectionType::SortedSet, Some(name)) => {
                self.add_scored(&name, parse_float(text).ok_or(WRONG)?)
            }
        }
    }

    fn add_scored(&mut self, name: &[u8], score: f64) -> Parsed<()> {
        match score.is_nan() {
            true => Err(WRONG),
            false => self.add(name, &score.to_le_bytes()),
        }
    }

    fn add(&mut self, name: &[u8], value: &[u8]) -> Parsed<()> {
        check_put(self.edit.put(name, value)?, self.is_appending)
    }
}

pub(super) fn array<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

fn byte(input: &mut &[u8]) -> Option<usize> {
    input.split_off_first().copied().map(usize::from)
}

/// A signed little-endian integer of 1 to 8 bytes, as text.
fn integer<'a>(input: &mut &[u8], bytes_count: usize) -> Option<Cow<'a, [u8]>> {
    let mut bytes = [0; 8];
    bytes[8 - bytes_count..].copy_from_slice(input.split_off(..bytes_count)?);
    Some(text_of(i64::from_le_bytes(bytes) >> (64 - 8 * bytes_count)))
}

fn text_of<'a>(number: impl ToString) -> Cow<'a, [u8]> {
    number.to_string().into_bytes().into()
}

fn score_text<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    match byte(input)? {
        254 => Some(b"inf"),
        255 => Some(b"-inf"),
        length => input.split_off(..length),
    }
}

/// `width u32 | count u32 | integers`
fn read_integers(mut input: &[u8], filler: &mut Filler<'_, '_, '_>) -> Parsed<()> {
    let [width, count] = [(); 2].map(|()| array(&mut input).map(u32::from_le_bytes));
    let width = width
        .filter(|width| matches!(width, 2 | 4 | 8))
        .ok_or(WRONG)?;
    for _ in 0..count.ok_or(WRONG)? {
        filler.take(&integer(&mut input, width as usize).ok_or(WRONG)?)?;
    }
    input.is_empty().then_some(()).ok_or(WRONG)
}

/// `header | entries | END`
pub(super) fn entries_of(packed: &[u8], header_bytes: usize) -> Parsed<&[u8]> {
    match packed.get(header_bytes..) {
        Some([entries @ .., END]) => Ok(entries),
        _ => Err(WRONG),
    }
}

fn read_packed(
    input: &[u8],
    header_bytes: usize,
    next: for<'a> fn(&mut &'a [u8]) -> Option<Cow<'a, [u8]>>,
    filler: &mut Filler<'_, '_, '_>,
) -> Parsed<()> {
    let mut entries = entries_of(input, header_bytes)?;
    while !entries.is_empty() {
        filler.take(&next(&mut entries).ok_or(WRONG)?)?;
    }
    Ok(())
}

/// `length of the previous entry | form | content`
fn next_in_ziplist<'a>(input: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    if byte(input)? == 254 {
        input.split_off(..4)?;
    }
    let length = match byte(input)? {
        form @ ..0x40 => form,
        form @ ..0x80 => (form & 0x3f) << 8 | byte(input)?,
        0x80 => u32::from_be_bytes(array(input)?) as usize,
        0xc0 => return integer(input, 2),
        0xd0 => return integer(input, 4),
        0xe0 => return integer(input, 8),
        0xf0 => return integer(input, 3),
        0xfe => return integer(input, 1),
        form @ 0xf1..=0xfd => return Some(text_of(form - 0xf1)),
        _ => return None,
    };
    input.split_off(..length).map(Cow::Borrowed)
}

/// `form | content | length of both, in groups of 7 bits`
pub(super) fn next_in_listpack<'a>(input: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    let before = input.len();
    let text = |input: &mut &'a [u8], length| input.split_off(..length).map(Cow::Borrowed);
    let entry = match byte(input)? {
        form @ ..0x80 => text_of(form),
        form @ ..0xc0 => text(input, form & 0x3f)?,
        form @ ..0xe0 => text_of(
            ((form << 8 | byte(input)?).cast_signed() << (isize::BITS - 13)) >> (isize::BITS - 13),
        ),
        form @ ..0xf0 => {
            let length = (form & 0xf) << 8 | byte(input)?;
            text(input, length)?
        }
        0xf0 => {
            let length = u32::from_le_bytes(array(input)?);
            text(input, length as usize)?
        }
        form @ 0xf1..=0xf4 => integer(input, [2, 3, 4, 8][form - 0xf1])?,
        _ => return None,
    };
    // Older servers put a zero before some lengths.
    let length = before - input.len();
    let bytes = length.ilog2() as usize / 7 + 1 + usize::from(input.first() == Some(&0));
    input.split_off(..bytes).map(|_| entry)
}

/// The size of the length that ends a listpack's entry, as Redis 7.0 expects it.
pub(super) fn back_length_bytes(length: usize) -> usize {
    1 + [128, 16_383, 2_097_151, 268_435_455].partition_point(|&limit| limit <= length)
}
