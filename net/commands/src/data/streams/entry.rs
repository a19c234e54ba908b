//! The record of an entry. Most entries of a stream have the same fields, whose names are kept once, in a template.
//!
//! ```text
//! entry      0x80 + number of its template | ms | sequence | text for each value
//!            0x80                          | ms | sequence | text for each name and each value
//! template   1 | text for each name
//! text       length | bytes                                  numbers have 7 bits a byte, the lowest first
//! ```
//! Records may come from another node, so a reader makes the best of any bytes.

use arrayvec::ArrayVec;
use fulmar_engine::Text;

use super::record::Record;
use super::*;

pub(super) const TEMPLATE: u8 = 1;
/// The lowest first byte of an entry.
pub(super) const ENTRY: u8 = 0x80;
/// The most that RESP adds to a text, and to an entry with its id.
const TEXT_FRAMING_BYTES: usize = 16;
const ENTRY_FRAMING_BYTES: usize = 64;

/// With this many templates, further entries have their own names.
pub(super) const TEMPLATES_MAX: usize = 16;

#[inline(always)]
fn write_number(mut number: u64, out: &mut Record) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

#[inline(always)]
fn read_number(input: &mut &[u8]) -> u64 {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = input.split_off_first().copied().unwrap_or(0);
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    number
}

#[inline(always)]
pub(super) fn write_text(text: &[u8], out: &mut Record) {
    write_number(text.len() as u64, out);
    out.extend_from_slice(text);
}

#[inline(always)]
pub(super) fn read_text<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    input.first()?;
    let length = usize::try_from(read_number(input)).ok()?;
    input.split_off(..length)
}

fn texts(mut input: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    std::iter::from_fn(move || read_text(&mut input))
}

/// The template for these names and values.
pub(super) fn template_of(fields: &[&[u8]]) -> Record {
    let mut record = Record::from_slice(&[TEMPLATE]);
    fields
        .iter()
        .step_by(2)
        .for_each(|name| write_text(name, &mut record));
    record
}

/// The record of an entry. Templates are numbered from 1; with 0 it has its own names.
pub(super) fn encode(id: Id, fields: &[&[u8]], template: u8) -> Record {
    let mut record =
        Record::with_capacity(21 + fields.iter().map(|text| 4 + text.len()).sum::<usize>());
    record.push(ENTRY + template);
    write_number(id.ms(), &mut record);
    write_number(id.sequence(), &mut record);
    let left_out = usize::from(template > 0);
    (fields.iter().skip(left_out).step_by(1 + left_out))
        .for_each(|text| write_text(text, &mut record));
    record
}

/// An entry as it is read.
pub(crate) struct Entry<'a> {
    pub(crate) id: Id,
    template: usize,
    texts: &'a [u8],
}

/// A copy of a stream's templates.
#[derive(Default)]
pub(crate) struct Templates {
    texts: Record,
    /// For each: where its texts end, and their number.
    ends: ArrayVec<(usize, usize), TEMPLATES_MAX>,
}

impl Templates {
    /// False if there are too many.
    pub(super) fn add(&mut self, record: &[u8]) -> bool {
        self.texts.extend_from_slice(&record[1..]);
        self.ends
            .try_push((self.texts.len(), texts(&record[1..]).count()))
            .is_ok()
    }

    /// The texts of the one with this number, and how many they are.
    #[inline]
    fn get(&self, number: usize) -> Option<(&[u8], usize)> {
        let (end, count) = *self.ends.get(number.checked_sub(1)?)?;
        Some((
            &self.texts[number
                .checked_sub(2)
                .map_or(0, |before| self.ends[before].0)..end],
            count,
        ))
    }

    /// The most that an entry takes in a reply.
    #[inline]
    pub(super) fn reply_bytes(&self, record: Text<'_>) -> usize {
        let known = self.get(
            record
                .head()
                .first()
                .map_or(0, |first| first & !ENTRY)
                .into(),
        );
        let (names_bytes, texts_count) = known.map_or_else(
            || (0, texts(Entry::decode(&record.bytes()).texts).count()),
            |(names, count)| (names.len(), 2 * count),
        );
        ENTRY_FRAMING_BYTES + record.len() + names_bytes + texts_count * TEXT_FRAMING_BYTES
    }
}

impl<'a> Entry<'a> {
    /// Its id needs only the beginning of a record.
    #[inline(always)]
    pub(crate) fn decode(mut record: &'a [u8]) -> Self {
        let template = record
            .split_off_first()
            .map_or(0, |&first| first & !ENTRY)
            .into();
        let id = Id::new(read_number(&mut record), read_number(&mut record));
        Self {
            id,
            template,
            texts: record,
        }
    }

    /// Each name and then its value.
    pub(crate) fn fields(
        &self,
        templates: &'a Templates,
    ) -> impl Iterator<Item = &'a [u8]> + Clone {
        let mut names = texts(templates.get(self.template).unwrap_or_default().0);
        texts(self.texts).flat_map(move |text| names.next().into_iter().chain([text]))
    }

    pub(super) fn reply(&self, templates: &'a Templates, reply: &mut dyn ValueSink) {
        reply.array(2);
        self.reply_content(templates, reply);
    }

    /// Writes two values: the id and the fields.
    pub(super) fn reply_content(&self, templates: &'a Templates, reply: &mut dyn ValueSink) {
        self.id.reply(reply);
        let ((mut names, names_count), count) = (
            templates.get(self.template).unwrap_or_default(),
            texts(self.texts).count(),
        );
        reply.array(count + names_count.min(count));
        for text in texts(self.texts) {
            if let Some(name) = read_text(&mut names) {
                reply.bulk(name);
            }
            reply.bulk(text);
        }
    }
}
