//! A stream's header and entries among its records.
//!
//! ```text
//! header   0 | last id 16 | highest deleted id 16 | removed count 8
//! ```
//! Adding an entry changes nothing else: the last id counts only if no entry is behind it.

use std::borrow::Cow;
use std::ops::{Range, RangeInclusive};

use fulmar_shard::Text;
use fulmar_shard::{Collection, Direction};

use super::entry::{self, ENTRY, Entry, TEMPLATE, Templates};
use super::*;

/// Beyond these limits entries have their own names.
const TEMPLATES_MAX: usize = 16;
const TEMPLATE_BYTES_MAX: usize = 254;
/// The size of more entries than this is estimated.
const MEASURED_MAX: usize = 256;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) last_id: Id,
    pub(crate) max_deleted_id: Id,
    /// The entries that were ever added, less those that are left.
    pub(crate) removed_count: u64,
}

/// Takes a big-endian number from the front of a record; 0 if it is too short.
pub(super) fn take<const N: usize>(input: &mut &[u8]) -> [u8; N] {
    (input.split_off(..N).and_then(|bytes| bytes.try_into().ok())).unwrap_or([0; N])
}

pub(super) fn take_id(input: &mut &[u8]) -> Id {
    Id(u128::from_be_bytes(take(input)))
}

impl Header {
    fn encode(&self) -> Vec<u8> {
        let [last, deleted] = [self.last_id, self.max_deleted_id].map(|id| id.0.to_be_bytes());
        [&[0][..], &last, &deleted, &self.removed_count.to_be_bytes()].concat()
    }

    /// Its length never changes, so this needs no memory.
    pub(crate) fn store(&self, edit: Edit<'_, '_, '_>) -> Replied {
        edit.replace(0, &self.encode())
    }
}

/// A stream as it is read. It has at least its header.
#[derive(Clone, Copy)]
pub(crate) struct Stream<'a> {
    all: Collection<'a>,
    /// The rank of the first entry.
    first: usize,
}

impl<'a> Stream<'a> {
    pub(crate) fn new(all: Collection<'a>) -> Self {
        let first = all.partition_point(0..all.len(), Direction::Forward, |record| {
            record
                .name
                .head()
                .first()
                .is_none_or(|&first| first < ENTRY)
        });
        Self {
            all,
            first: first.max(1).min(all.len()),
        }
    }

    /// A record, or the first thousands of bytes of a long one.
    fn head_at(&self, rank: usize) -> &'a [u8] {
        self.all.at(rank).name.head()
    }

    pub(super) fn record_at(&self, rank: usize) -> Cow<'a, [u8]> {
        self.all.at(rank).name.bytes()
    }

    /// The rank of the first record before the entries that is not less than `prefix`.
    pub(super) fn rank_of_record(&self, prefix: &[u8]) -> usize {
        self.all.partition_point(
            self.first.min(1)..self.first,
            Direction::Forward,
            |record| is_less(record.name, prefix),
        )
    }

    /// The ranks of the records before the entries that begin with `prefix`.
    pub(super) fn records(&self, prefix: &[u8]) -> Range<usize> {
        let start = self.rank_of_record(prefix);
        start
            ..self
                .all
                .partition_point(start..self.first, Direction::Forward, |record| {
                    record.name.bytes().starts_with(prefix)
                })
    }

    /// The rank and the rest of the only such record, or else the rank that it would have.
    pub(super) fn find_record(&self, prefix: &[u8]) -> Result<(usize, Cow<'a, [u8]>), usize> {
        let rank = self.rank_of_record(prefix);
        let rest = match (rank < self.first)
            .then(|| self.record_at(rank))
            .ok_or(rank)?
        {
            Cow::Borrowed(record) => record.strip_prefix(prefix).map(Cow::Borrowed),
            Cow::Owned(record) => record.strip_prefix(prefix).map(|rest| rest.to_vec().into()),
        };
        Ok((rank, rest.ok_or(rank)?))
    }

    pub(crate) fn visit(
        &self,
        ranks: Range<usize>,
        direction: Direction,
        mut visit: impl FnMut(&[u8]),
    ) {
        self.all.visit(ranks, direction, |record| {
            visit(&record.name.bytes());
            true
        });
    }

    /// With the true last id.
    pub(crate) fn header(&self) -> Header {
        let input = &mut self.head_at(0).get(1..).unwrap_or_default();
        Header {
            last_id: take_id(input).max(self.top_id().unwrap_or_default()),
            max_deleted_id: take_id(input),
            removed_count: u64::from_be_bytes(take(input)),
        }
    }

    pub(crate) fn templates(&self) -> Templates {
        let mut records = Vec::new();
        self.all.visit(1..self.first, Direction::Forward, |record| {
            let record =
                Some(record.name.bytes()).filter(|record| record.first() == Some(&TEMPLATE));
            record
                .map(|record| records.push(record.into_owned()))
                .is_some()
        });
        Templates(records)
    }

    /// The ranks of all entries.
    pub(crate) fn entries(&self) -> Range<usize> {
        self.first..self.all.len()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries().len()
    }

    pub(crate) fn added_count(&self) -> u64 {
        self.header()
            .removed_count
            .saturating_add(self.len() as u64)
    }

    pub(super) fn id_at(&self, rank: usize) -> Id {
        Entry::decode(self.head_at(rank)).id
    }

    /// 0-0 if it has no entries.
    pub(crate) fn first_id(&self) -> Id {
        self.entries()
            .next()
            .map_or(Id::ZERO, |rank| self.id_at(rank))
    }

    pub(super) fn top_id(&self) -> Option<Id> {
        self.entries().next_back().map(|rank| self.id_at(rank))
    }

    /// The rank of the first entry whose id is at least this. The newest ones are found fastest.
    pub(super) fn rank_from(&self, id: Id) -> usize {
        self.all
            .partition_point(self.entries(), Direction::Backward, |record| {
                Entry::decode(record.name.head()).id < id
            })
    }

    pub(super) fn rank_of(&self, id: Id) -> Option<usize> {
        Some(self.rank_from(id)).filter(|&rank| rank < self.all.len() && self.id_at(rank) == id)
    }

    pub(super) fn ranks_in(&self, ids: RangeInclusive<Id>) -> Range<usize> {
        let start = if *ids.start() == Id::ZERO {
            self.first
        } else {
            self.rank_from(*ids.start())
        };
        start
            ..ids
                .end()
                .next()
                .map_or(self.all.len(), |behind| self.rank_from(behind))
                .max(start)
    }

    /// The ranks of up to `count` entries behind an id.
    pub(super) fn ranks_behind(&self, id: Id, count: usize) -> Range<usize> {
        let start = id
            .next()
            .map_or(self.all.len(), |next| self.rank_from(next));
        start..start.saturating_add(count).min(self.all.len())
    }

    /// The stored size of these entries, judged by the first and the last.
    pub(super) fn bytes_of(&self, ranks: Range<usize>) -> usize {
        let ends = ranks
            .clone()
            .next()
            .into_iter()
            .chain(ranks.clone().next_back());
        let longer = ends.map(|rank| self.all.at(rank).name.len()).max();
        longer.unwrap_or(0) * ranks.len()
    }

    /// About the size of a reply with these entries.
    pub(super) fn reply_bytes(&self, ranks: impl ExactSizeIterator<Item = usize>) -> usize {
        let (count, templates) = (ranks.len(), self.templates());
        let step = count.div_ceil(MEASURED_MAX).max(1);
        let measured = ranks
            .step_by(step)
            .map(|rank| Entry::decode(&self.record_at(rank)).reply_bytes(&templates));
        measured.sum::<usize>().saturating_mul(step)
    }

    pub(super) fn reply_entries(
        &self,
        ranks: Range<usize>,
        direction: Direction,
        reply: &mut dyn ValueSink,
    ) {
        let templates = self.templates();
        reply.array(ranks.len());
        self.visit(ranks, direction, |record| {
            Entry::decode(record).reply(&templates, reply);
        });
    }

    pub(super) fn reply_bytes_of_named(&self, ids: impl ExactSizeIterator<Item = Id>) -> usize {
        let (count, step) = (ids.len(), ids.len().div_ceil(MEASURED_MAX).max(1));
        let ranks: Vec<_> = ids
            .step_by(step)
            .filter_map(|id| self.rank_of(id))
            .collect();
        self.reply_bytes(ranks.into_iter()) * step + count * PENDING_BYTES
    }
}

/// Most records differ in their first bytes, which saves a call.
#[inline(always)]
fn is_less(record: Text<'_>, prefix: &[u8]) -> bool {
    match (record.head().first_chunk(), prefix.first_chunk()) {
        (Some(&one), Some(&other)) if one != other => {
            u64::from_be_bytes(one) < u64::from_be_bytes(other)
        }
        _ => record.compare(prefix).is_lt(),
    }
}

/// Makes a missing key an empty stream.
pub(crate) fn begin(edit: Edit<'_, '_, '_>) -> Replied {
    match edit.view().is_empty() {
        true => edit.insert(0, &Header::default().encode()),
        false => Ok(()),
    }
}

/// Adds an entry, whose id must be higher than all others.
pub(crate) fn append(edit: Edit<'_, '_, '_>, id: Id, fields: &[&[u8]]) -> Replied {
    let (template, mut known) = (entry::template_of(fields), None);
    let (all, mut count) = (edit.view(), 0);
    all.visit(1..all.len(), Direction::Forward, |record| {
        let is_template = record.name.as_slice().and_then(<[u8]>::first) == Some(&TEMPLATE);
        count += usize::from(is_template);
        known = record.name.is(&template).then_some(count);
        is_template && known.is_none()
    });
    if known.is_none() && count < TEMPLATES_MAX && template.len() <= TEMPLATE_BYTES_MAX {
        edit.insert(count + 1, &template)?;
        known = Some(count + 1);
    }
    let number = u8::try_from(known.unwrap_or(0)).unwrap_or(0);
    edit.insert(edit.view().len(), &entry::encode(id, fields, number))
}

/// Removes the entries with these ranks. `is_deletion`: they need not be the oldest.
pub(super) fn remove(edit: Edit<'_, '_, '_>, ranks: Range<usize>, is_deletion: bool) -> Replied {
    let stream = Stream::new(edit.view());
    let (mut header, Some(last)) = (stream.header(), ranks.clone().next_back()) else {
        return Ok(());
    };
    header.removed_count = header.removed_count.saturating_add(ranks.len() as u64);
    if is_deletion {
        header.max_deleted_id = header.max_deleted_id.max(stream.id_at(last));
    }
    header.store(edit)?;
    edit.remove_range(ranks);
    Ok(())
}
