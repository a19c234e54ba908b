//! A stream's header and entries among its records.
//!
//! ```text
//! header   0 | last id 16 | highest deleted id 16 | removed count 8
//! ```
//! Adding an entry changes nothing else: the last id counts only if no entry is behind it.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::cmp::Ordering;
use std::ops::{Range, RangeInclusive};

use fulmar_engine::short;
use fulmar_shard::Text;
use fulmar_shard::{Collection, Direction};

use super::entry::TEMPLATES_MAX;
use super::entry::{self, ENTRY, Entry, TEMPLATE, Templates};
use super::*;

/// Beyond this, entries have their own names.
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
    fn encode(&self) -> [u8; 41] {
        let mut record = [0; 41];
        record[1..17].copy_from_slice(&self.last_id.0.to_be_bytes());
        record[17..33].copy_from_slice(&self.max_deleted_id.0.to_be_bytes());
        record[33..].copy_from_slice(&self.removed_count.to_be_bytes());
        record
    }

    /// Its length never changes, so this needs no memory.
    pub(crate) fn store(&self, edit: Edit<'_, '_, '_>) -> Replied {
        edit.replace(0, &self.encode())
    }
}

/// A stream as it is read. It has at least its header.
pub(crate) struct Stream<'a> {
    all: Collection<'a>,
    /// The rank of the first entry, which many commands don't need.
    first: OnceCell<usize>,
    header: OnceCell<Header>,
    top_id: OnceCell<Option<Id>>,
}

impl<'a> Stream<'a> {
    #[inline]
    pub(crate) fn new(all: Collection<'a>) -> Self {
        Self {
            all,
            first: OnceCell::new(),
            header: OnceCell::new(),
            top_id: OnceCell::new(),
        }
    }

    /// A record, or the first thousands of bytes of a long one.
    fn head_at(&self, rank: usize) -> &'a [u8] {
        self.all.at(rank).name.head()
    }

    pub(super) fn record_at(&self, rank: usize) -> Cow<'a, [u8]> {
        self.all.at(rank).name.bytes()
    }

    /// The first record that is not less than `prefix`, and its rank. With `skips_prefixed` it does not begin with that either.
    fn seek(&self, prefix: &[u8], skips_prefixed: bool) -> (usize, Option<Text<'a>>) {
        let (head, head_mask) = (
            head_of(prefix),
            u64::MAX << (8 * 8_usize.saturating_sub(prefix.len())),
        );
        self.all.search(
            Direction::Forward,
            #[inline(always)]
            |record| {
                // Most records differ in their first bytes.
                let order = match (head_of(record.head()) & head_mask).cmp(&head) {
                    Ordering::Equal => match record.head().get(..prefix.len()) {
                        Some(begin) => short::compare(begin, prefix),
                        None => compare_begin(record, prefix),
                    },
                    order => order,
                };
                order.is_lt() || order.is_eq() && skips_prefixed
            },
        )
    }

    /// The ranks of the records from those that begin with one prefix to those that begin with another.
    pub(super) fn records_between(&self, first: &[u8], last: &[u8]) -> Range<usize> {
        match self.seek(first, false) {
            (start, Some(record)) if !is_entry(record.head()) => {
                start..self.seek(last, true).0.max(start)
            }
            (start, _) => start..start,
        }
    }

    /// The ranks of the records that begin with `prefix`.
    pub(super) fn records(&self, prefix: &[u8]) -> Range<usize> {
        self.records_between(prefix, prefix)
    }

    /// The last of them.
    pub(super) fn last_record(&self, prefix: &[u8]) -> Option<Cow<'a, [u8]>> {
        Some(self.record_at(self.seek(prefix, true).0.checked_sub(1)?))
            .filter(|record| behind(record, prefix).is_some())
    }

    /// Visits the rest of each of them.
    pub(super) fn visit_records(&self, prefix: &[u8], mut visit: impl FnMut(&[u8])) {
        self.all.visit(
            self.seek(prefix, false).0..self.all.len(),
            Direction::Forward,
            |record| {
                record.name.head().first() == prefix.first()
                    && behind(&record.name.bytes(), prefix)
                        .map(&mut visit)
                        .is_some()
            },
        );
    }

    /// The rank and the rest of the only such record, or else the rank that it would have.
    #[inline]
    pub(super) fn find_record(&self, prefix: &[u8]) -> Result<(usize, Cow<'a, [u8]>), usize> {
        let (rank, record) = self.seek(prefix, false);
        let rest = match record
            .filter(|record| !is_entry(record.head()))
            .ok_or(rank)?
            .bytes()
        {
            Cow::Borrowed(record) => behind(record, prefix).map(Cow::Borrowed),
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
        *self.header.get_or_init(|| self.read_header())
    }

    fn read_header(&self) -> Header {
        let input = &mut self.head_at(0).get(1..).unwrap_or_default();
        Header {
            last_id: take_id(input).max(self.top_id().unwrap_or_default()),
            max_deleted_id: take_id(input),
            removed_count: u64::from_be_bytes(take(input)),
        }
    }

    pub(crate) fn templates(&self) -> Templates {
        let mut templates = Templates::default();
        self.all.visit(
            1..self.all.len(),
            Direction::Forward,
            #[inline(always)]
            |record| {
                record.name.head().first() == Some(&TEMPLATE) && templates.add(&record.name.bytes())
            },
        );
        templates
    }

    /// The ranks of all entries.
    pub(crate) fn entries(&self) -> Range<usize> {
        let find = || {
            self.all
                .search(Direction::Forward, |record| !is_entry(record.head()))
                .0
                .max(1)
                .min(self.all.len())
        };
        *self.first.get_or_init(find)..self.all.len()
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
        *self.top_id.get_or_init(|| {
            Some(self.head_at(self.all.len() - 1))
                .filter(|record| is_entry(record))
                .map(|record| Entry::decode(record).id)
        })
    }

    /// The first entry whose id is at least this, and its rank. The newest ones are found fastest.
    fn seek_entry(&self, id: Id) -> (usize, Option<Text<'a>>) {
        self.all.search(
            Direction::Backward,
            #[inline(always)]
            |record| !is_entry(record.head()) || Entry::decode(record.head()).id < id,
        )
    }

    pub(super) fn rank_from(&self, id: Id) -> usize {
        self.seek_entry(id).0
    }

    pub(super) fn rank_of(&self, id: Id) -> Option<usize> {
        let (rank, record) = self.seek_entry(id);
        (Entry::decode(record?.head()).id == id).then_some(rank)
    }

    /// Finds an entry, at once if it follows the one before. Also returns about its size in a reply.
    pub(super) fn locate(
        &self,
        id: Id,
        before: Option<&Located>,
        templates: &Templates,
    ) -> (Located, usize) {
        let has_id = |record: &Text<'_>| Entry::decode(record.head()).id == id;
        let next = before
            .and_then(|before| self.rank_of_located(before))
            .map(|rank| rank + 1)
            .filter(|&rank| rank < self.all.len());
        let found = next
            .map(|rank| (rank, self.all.at(rank).name))
            .filter(|found| has_id(&found.1))
            .or_else(|| {
                let (rank, record) = self.seek_entry(id);
                Some((rank, record.filter(has_id)?))
            });
        let bytes = found.map_or(0, |(_, record)| templates.reply_bytes(record));
        (
            Located {
                id,
                from_end: found.map(|(rank, _)| self.all.len() - rank),
            },
            bytes + PENDING_BYTES,
        )
    }

    pub(super) fn rank_of_located(&self, entry: &Located) -> Option<usize> {
        self.all.len().checked_sub(entry.from_end?)
    }

    pub(super) fn ranks_in(&self, ids: RangeInclusive<Id>) -> Range<usize> {
        let start = if *ids.start() == Id::ZERO {
            self.entries().start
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
    pub(super) fn reply_bytes(&self, ranks: Range<usize>) -> usize {
        let (step, templates, mut sum) = (ranks.len().div_ceil(MEASURED_MAX), self.templates(), 0);
        if step > 1 {
            return self.sampled_reply_bytes(ranks, step);
        }
        self.all.visit(ranks, Direction::Forward, |record| {
            sum += templates.reply_bytes(record.name);
            true
        });
        sum
    }

    /// The stored size of long entries is known, so their samples only show by which factor a reply is longer.
    fn sampled_reply_bytes(&self, ranks: Range<usize>, step: usize) -> usize {
        let (templates, mut short, mut long, mut long_stored) = (self.templates(), 0, 1, 1);
        for rank in ranks.clone().step_by(step) {
            if let Some(record) = self.all.short_at(rank) {
                short += templates.reply_bytes(record.name);
            } else {
                let record = self.all.at(rank).name;
                long += templates.reply_bytes(record);
                long_stored += record.len();
            }
        }
        short * step + self.all.long_bytes_of(ranks) * (long * 16 / long_stored) / 16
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
}

/// An entry that a command has looked for.
#[derive(Clone, Copy)]
pub(super) struct Located {
    pub(super) id: Id,
    /// Unlike its rank, this stays when groups change. `None` if it was deleted.
    from_end: Option<usize>,
}

impl Located {
    pub(super) fn exists(&self) -> bool {
        self.from_end.is_some()
    }
}

#[inline(always)]
fn is_entry(record: &[u8]) -> bool {
    record.first() >= Some(&ENTRY)
}

/// The first eight bytes as a number, filled up with zeros.
#[inline(always)]
fn head_of(bytes: &[u8]) -> u64 {
    match bytes.first_chunk() {
        Some(&head) => u64::from_be_bytes(head),
        None => bytes
            .iter()
            .rfold(0, |head, &byte| head >> 8 | u64::from(byte) << 56),
    }
}

#[cold]
fn compare_begin(record: Text<'_>, prefix: &[u8]) -> Ordering {
    record.parts().flatten().take(prefix.len()).cmp(prefix)
}

#[inline(always)]
fn behind<'a>(record: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    record
        .split_at_checked(prefix.len())
        .filter(|(begin, _)| short::equal(begin, prefix))
        .map(|(_, rest)| rest)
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
