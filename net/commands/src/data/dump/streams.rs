//! Streams in the payload of DUMP and RESTORE.
//!
//! ```text
//! stream     nodes | length | last id | first id, highest deleted id, entries added (from form 19 on) | groups
//! node       base id | listpack: count, deleted count, names, 0, then its entries
//! entry      flags | id less the base | values, or a count and names with values | number of these items
//! group      name | last id | entries read (from form 19 on) | pending: id, time, count | consumers: name, times, ids
//!            | ids without a consumer (from form 27 on)
//! ```
//! What follows the groups from form 26 on serves XADD's option IDMP, and is ignored.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::Target;
use fulmar_shard::{Account, Budget, Buffer, Collection, CollectionEdit, Direction, PartWriter};

use super::collections::{END, array, next_in_listpack};
use super::forms::STREAMS;
use super::payload::{Allow, read_number, read_string, write_number, write_text};
use crate::arguments::Parsed;
use crate::data::streams::books::{self, Group, Pending};
use crate::data::streams::entry::{Entry, Templates};
use crate::data::streams::id::Id;
use crate::data::streams::stream::{self, Header, Stream};

const DELETED: i64 = 1;
const SAME_NAMES: i64 = 2;
const ENTRIES_PER_NODE: usize = 100;
/// Entries that would make a longer node get one each, since RESTORE takes a node only up to the longest value.
const NODE_BYTES_MAX: usize = 512 << 10;
/// A node that is sent in parts has fewer entries, since it must be in memory as a whole.
const ENTRIES_PER_SMALL_NODE: usize = 8;
/// About what a record of a group takes in a payload.
const GROUP_RECORD_BYTES: usize = 24;
/// About what a name or value takes in the list of its entry's texts, although it may have two bytes in a payload.
const LISTED_TEXT_BYTES: usize = 64;
const LISTPACK_HEADER_BYTES: usize = 6;

const WRONG: CommandError = CommandError::DumpFormat;

fn write_id(id: Id, out: &mut Vec<u8>) {
    write_number(id.ms(), out);
    write_number(id.sequence(), out);
}

/// A listpack that is being written.
#[derive(Default)]
struct Listpack {
    items: Vec<u8>,
    count: usize,
}

impl Listpack {
    fn integer(&mut self, number: i64) {
        match u8::try_from(number) {
            Ok(small @ ..0x80) => self.item(&[small], &[]),
            _ => self.item(&[0xf4], &number.to_le_bytes()),
        }
    }

    fn text(&mut self, text: &[u8]) {
        let length = u32::try_from(text.len())
            .expect("values are shorter")
            .to_le_bytes();
        match text.len() {
            ..0x40 => self.item(&[0x80 | length[0]], text),
            _ => self.item(&[&[0xf0][..], &length].concat(), text),
        }
    }

    fn item(&mut self, form: &[u8], content: &[u8]) {
        self.items.extend(form.iter().chain(content));
        let length = form.len() + content.len();
        let groups_count = super::collections::back_length_bytes(length);
        for group in (0..groups_count).rev() {
            let is_further = group + 1 < groups_count;
            self.items
                .push((length >> (7 * group) & 0x7f).to_le_bytes()[0] | u8::from(is_further) << 7);
        }
        self.count += 1;
    }

    fn finish(self) -> Vec<u8> {
        let bytes = u32::try_from(LISTPACK_HEADER_BYTES + self.items.len() + 1).unwrap_or(u32::MAX);
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [
            &bytes.to_le_bytes()[..],
            &count.to_le_bytes(),
            &self.items,
            &[END],
        ]
        .concat()
    }
}

/// What is left to write of a payload.
pub(super) struct Rest(VecDeque<Piece>);

enum Piece {
    Bytes(Vec<u8>),
    /// With the number of entries in each node.
    Entries(Range<usize>, usize),
    /// Those of a group, with their times and counts.
    Pending(u32, Range<usize>),
    /// The ids of a consumer's.
    Owned(Range<usize>),
}

impl Rest {
    pub(super) fn of(collection: &Collection<'_>) -> Self {
        let stream = Stream::new(*collection);
        let mut runs = Vec::new();
        divide(collection, stream.entries(), &mut runs);
        let nodes_count = runs
            .iter()
            .map(|(ranks, each)| ranks.len().div_ceil(*each))
            .sum();
        let mut pieces = VecDeque::from([Piece::Bytes(head_of(nodes_count))]);
        pieces.extend(
            runs.into_iter()
                .map(|(ranks, each)| Piece::Entries(ranks, each)),
        );
        pieces.extend(Self::behind_entries(&stream).0);
        Self(pieces)
    }

    fn behind_entries(stream: &Stream<'_>) -> Self {
        let (mut rest, out) = (Self(VecDeque::new()), &mut Vec::new());
        let (header, groups) = (stream.header(), books::groups(stream));
        write_number(stream.len() as u64, out);
        [header.last_id, stream.first_id(), header.max_deleted_id]
            .into_iter()
            .for_each(|id| write_id(id, out));
        write_number(stream.added_count(), out);
        write_number(groups.len() as u64, out);
        groups
            .iter()
            .for_each(|(name, group)| rest.push_group(stream, (name, group), out));
        rest.0.push_back(Piece::Bytes(std::mem::take(out)));
        rest
    }

    /// Writes up to a node's worth of records; true if more are left.
    pub(super) fn step(&mut self, collection: &Collection<'_>, out: &mut Vec<u8>) -> bool {
        let stream = Stream::new(*collection);
        let take = |ranks: &mut Range<usize>, count: usize| {
            let end = ranks.end.min(ranks.start + count);
            std::mem::replace(&mut ranks.start, end)..end
        };
        let next = |ranks: &mut Range<usize>| take(ranks, ENTRIES_PER_NODE);
        while let Some(piece) = self.0.front_mut() {
            match piece {
                Piece::Bytes(bytes) => out.append(bytes),
                Piece::Entries(ranks, _) | Piece::Pending(_, ranks) | Piece::Owned(ranks)
                    if ranks.start == ranks.end => {}
                Piece::Entries(ranks, each) => {
                    let (ranks, templates) = (take(ranks, *each), stream.templates());
                    let mut node = Node::new(ranks.len());
                    stream.visit(ranks, Direction::Forward, |record| {
                        node.add(record, &templates);
                    });
                    node.finish(out);
                    return true;
                }
                Piece::Pending(group, ranks) => {
                    for one in
                        next(ranks).filter_map(|rank| books::pending_at(&stream, *group, rank))
                    {
                        out.extend(
                            one.id
                                .0
                                .to_be_bytes()
                                .into_iter()
                                .chain(one.delivered_ms.to_le_bytes()),
                        );
                        write_number(one.deliveries_count, out);
                    }
                    return true;
                }
                Piece::Owned(ranks) => {
                    out.extend(
                        next(ranks)
                            .flat_map(|rank| books::pending_id(&stream, rank).0.to_be_bytes()),
                    );
                    return true;
                }
            }
            self.0.pop_front();
        }
        false
    }

    fn push(&mut self, before: &mut Vec<u8>, piece: Piece) {
        self.0.extend([Piece::Bytes(std::mem::take(before)), piece]);
    }

    fn push_group(
        &mut self,
        stream: &Stream<'_>,
        (name, group): (&[u8], &Group),
        out: &mut Vec<u8>,
    ) {
        write_text(name, out);
        write_id(group.last_id, out);
        write_number(group.read_count.unwrap_or(u64::MAX), out);
        let (pending, consumers) = (
            books::all_pending(stream, (group.number, None)),
            books::consumers(stream, group.number),
        );
        write_number(pending.len() as u64, out);
        self.push(out, Piece::Pending(group.number, pending));
        write_number(consumers.len() as u64, out);
        for consumer in consumers {
            write_text(&consumer.name, out);
            out.extend(consumer.seen_ms.to_le_bytes());
            let owned = books::all_pending(stream, (group.number, Some(consumer.number)));
            write_number(owned.len() as u64, out);
            self.push(out, Piece::Owned(owned));
        }
    }
}

/// [`collections::in_parts`](super::collections::in_parts) for a stream. Its groups are copied at once.
pub(super) fn in_parts(
    all: &Collection<'_>,
    budget: Option<&Arc<Budget>>,
) -> Option<(Range<usize>, PartWriter)> {
    let stream = Stream::new(*all);
    let (entries, templates) = (stream.entries(), stream.templates());
    if budget.is_some_and(|budget| entries.start * GROUP_RECORD_BYTES > budget.lend_for_parts()) {
        return None;
    }
    let (mut rest, mut tail) = (Rest::behind_entries(&stream), Vec::new());
    while rest.step(all, &mut tail) {}
    let tail = Buffer::new(tail, Account::Commands, budget);
    let mut head = Some(head_of(entries.len().div_ceil(ENTRIES_PER_SMALL_NODE)));
    let (mut left_count, mut node) = (entries.len(), None);
    let write: PartWriter = Box::new(move |record, out| {
        if let Some(head) = head.take() {
            out.extend(head);
        } else {
            node.get_or_insert_with(|| Node::new(left_count.min(ENTRIES_PER_SMALL_NODE)))
                .add(&record.name.bytes(), &templates);
            left_count -= 1;
        }
        if let Some(full) = node.take_if(|node| node.left_count == 0) {
            full.finish(out);
        }
        if left_count == 0 {
            out.extend_from_slice(&tail);
        }
    });
    // The record before the entries stands for the head, since there may be no entry.
    Some((entries.start - 1..entries.end, write))
}

/// Adds runs of these entries, each with the number of entries in its nodes.
fn divide(all: &Collection<'_>, ranks: Range<usize>, runs: &mut Vec<(Range<usize>, usize)>) {
    let each = if all.long_bytes_of(ranks.clone()) <= NODE_BYTES_MAX {
        ENTRIES_PER_NODE
    } else if ranks.len() <= ENTRIES_PER_NODE {
        1
    } else {
        let middle = ranks.start + (ranks.len() / 2).next_multiple_of(ENTRIES_PER_NODE);
        divide(all, ranks.start..middle, runs);
        return divide(all, middle..ranks.end, runs);
    };
    match runs.last_mut() {
        Some((last, same)) if *same == each => last.end = ranks.end,
        _ => runs.push((ranks, each)),
    }
}

fn head_of(nodes_count: usize) -> Vec<u8> {
    let mut head = vec![STREAMS[1]];
    write_number(nodes_count as u64, &mut head);
    head
}

/// A node that is being written.
struct Node {
    pack: Listpack,
    base: Option<Id>,
    left_count: usize,
}

impl Node {
    fn new(entries_count: usize) -> Self {
        let mut pack = Listpack::default();
        // No entry is deleted, and the node has no names of its own.
        for number in [crate::call::length(entries_count), 0, 0, 0] {
            pack.integer(number);
        }
        Self {
            pack,
            base: None,
            left_count: entries_count,
        }
    }

    fn add(&mut self, record: &[u8], templates: &Templates) {
        let entry = Entry::decode(record);
        let base = *self.base.get_or_insert(entry.id);
        let count = crate::call::length(entry.fields(templates).count());
        let [ms, sequence] = [Id::ms, Id::sequence]
            .map(|part| part(entry.id).wrapping_sub(part(base)).cast_signed());
        for number in [0, ms, sequence, count / 2] {
            self.pack.integer(number);
        }
        entry
            .fields(templates)
            .for_each(|text| self.pack.text(text));
        self.pack.integer(count + 4);
        self.left_count -= 1;
    }

    fn finish(self, out: &mut Vec<u8>) {
        write_text(&self.base.unwrap_or_default().0.to_be_bytes(), out);
        write_text(&self.pack.finish(), out);
    }
}

fn read_id(input: &mut &[u8]) -> Parsed<Id> {
    Ok(Id::new(read_number(input)?, read_number(input)?))
}

fn read_raw_id(input: &mut &[u8]) -> Parsed<Id> {
    Ok(Id(u128::from_be_bytes(array(input).ok_or(WRONG)?)))
}

fn read_ms(input: &mut &[u8]) -> Parsed<u64> {
    array(input).map(u64::from_le_bytes).ok_or(WRONG)
}

/// Adds a payload's entries to a stream, and gives it the payload's groups.
pub(super) fn decode(
    form: u8,
    input: &mut &[u8],
    allow: Allow<'_>,
    target: &mut impl Target,
) -> Parsed<()> {
    let is_continued = target.edit(|edit| Ok(!edit.view().is_empty()))?;
    target.edit(stream::begin)?;
    target.for_each(0..read_number(input)?, |edit, _| {
        let base = read_raw_id(&mut &*read_string(input, allow)?)?;
        let pack = read_string(input, allow)?;
        let Some([items @ .., END]) = pack.get(LISTPACK_HEADER_BYTES..) else {
            return Err(WRONG);
        };
        decode_node(base, Items(items), allow, edit)
    })?;
    // Only the last part of a stream that is restored in parts has the rest.
    if is_continued && input.is_empty() {
        return Ok(());
    }
    let (len, last_id, mut header) = (read_number(input)?, read_id(input)?, Header::default());
    if form > STREAMS[0] {
        read_id(input)?;
        header.max_deleted_id = read_id(input)?;
        header.removed_count = read_number(input)?.saturating_sub(len);
    }
    target.edit(|edit| match Stream::new(edit.view()).len() as u64 == len {
        true => Header { last_id, ..header }.store(edit),
        false => Err(WRONG),
    })?;
    (0..read_number(input)?).try_for_each(|_| decode_group(form, input, allow, target))
}

/// The rest of a listpack.
struct Items<'a>(&'a [u8]);

impl<'a> Items<'a> {
    fn text(&mut self) -> Parsed<Cow<'a, [u8]>> {
        next_in_listpack(&mut self.0).ok_or(WRONG)
    }

    fn integer(&mut self) -> Parsed<i64> {
        parse_i64(&self.text()?).ok_or(WRONG)
    }

    fn texts(&mut self, count: i64, allow: Allow<'_>) -> Parsed<Vec<Cow<'a, [u8]>>> {
        let count = usize::try_from(count).ok();
        let count = count.filter(|&count| count <= self.0.len()).ok_or(WRONG)?;
        allow(0, count * LISTED_TEXT_BYTES)?;
        (0..count).map(|_| self.text()).collect()
    }
}

fn decode_node(
    base: Id,
    mut items: Items<'_>,
    allow: Allow<'_>,
    edit: &mut CollectionEdit<'_, '_>,
) -> Parsed<()> {
    let [_, _, names_count] = [items.integer()?, items.integer()?, items.integer()?];
    let (names, _) = (items.texts(names_count, allow)?, items.integer()?);
    while !items.0.is_empty() {
        let [flags, ms, sequence] = [items.integer()?, items.integer()?, items.integer()?];
        let id = Id::new(
            base.ms().wrapping_add_signed(ms),
            base.sequence().wrapping_add_signed(sequence),
        );
        let has_names = flags & SAME_NAMES == 0;
        let count = if has_names {
            items.integer()?.saturating_mul(2)
        } else {
            names_count
        };
        let (texts, _) = (items.texts(count, allow)?, items.integer()?);
        let fields: Vec<&[u8]> = match has_names {
            true => texts.iter().map(|text| &**text).collect(),
            false => names
                .iter()
                .zip(&texts)
                .flat_map(|(name, value)| [&**name, value])
                .collect(),
        };
        if fields.is_empty() || id <= Stream::new(edit.view()).header().last_id {
            return Err(WRONG);
        } else if flags & DELETED == 0 {
            stream::append(edit, id, &fields)?;
        }
    }
    Ok(())
}

fn decode_group(
    form: u8,
    input: &mut &[u8],
    allow: Allow<'_>,
    target: &mut impl Target,
) -> Parsed<()> {
    let (name, last_id) = (read_string(input, allow)?, read_id(input)?);
    let read_count = match form > STREAMS[0] {
        true => Some(read_number(input)?).filter(|&count| count != u64::MAX),
        false => target.edit(|edit| Ok(books::count_up_to(&Stream::new(edit.view()), last_id)))?,
    };
    let group = target.edit(|edit| books::put_group(edit, &name, (last_id, read_count)))?;
    let mut unowned = BTreeMap::new();
    target.for_each(0..read_number(input)?, |_, _| {
        unowned.insert(read_raw_id(input)?, (read_ms(input)?, read_number(input)?));
        Ok(())
    })?;
    let mut give = |name: &[u8], seen_ms, active_ms, count: u64, input: &mut &[u8]| {
        let (consumer, _) =
            target.edit(|edit| books::put_consumer(edit, (group, name), seen_ms, active_ms))?;
        target.for_each(0..count, |edit, _| {
            let (id, (delivered_ms, deliveries_count)) =
                unowned.remove_entry(&read_raw_id(input)?).ok_or(WRONG)?;
            let pending = Pending {
                id,
                delivered_ms,
                deliveries_count,
                consumer,
            };
            pending.store(edit, group).map(drop)
        })
    };
    for _ in 0..read_number(input)? {
        let (name, seen_ms) = (read_string(input, allow)?, read_ms(input)?);
        let active_ms = if form > STREAMS[1] {
            read_ms(input)?
        } else {
            seen_ms
        };
        give(&name, seen_ms, Some(active_ms), read_number(input)?, input)?;
    }
    // Here each pending entry has a consumer, so those that XNACK has released get one without a name.
    if form > STREAMS[3]
        && let count @ 1.. = read_number(input)?
    {
        give(b"", 0, None, count, input)?;
    }
    unowned.is_empty().then_some(()).ok_or(WRONG)
}
