//! The changes in an effect: what one command did to one long string or one collection. A piece of a collection is
//! the changes that add its elements. Integers are little-endian.
//!
//! ```text
//! write       1 | offset u32 | text        a gap behind the string's end is filled with zeros
//! deadline    2                            the entry that carries the effect has the new one
//! attributes 11 | text                     all of them; the entry has the deadline, too
//! collection  3 | type u8                  the first change, if those below follow
//! put         4 | text | text              a name and its value
//! remove      5 | text
//! timed put   9 | text | text | deadline u48    of a hash, in Unix milliseconds
//! expire     10 | text | deadline u48
//! insert      6 | rank u32 | text          in a list, like those below
//! replace     7 | rank u32 | text
//! cut         8 | rank u32 | count u32
//! text:       length u32 | bytes
//! ```

use bytes::{Buf, BufMut};
use fulmar_engine::{
    Cache, Chain, CollectionType, Editor, Element, Expiry, FieldDeadline, Key, Text, Time,
};

use crate::transfer::attributes::Encoded;

const WRITE: u8 = 1;
const DEADLINE: u8 = 2;
const COLLECTION: u8 = 3;
const PUT: u8 = 4;
const REMOVE: u8 = 5;
const INSERT: u8 = 6;
const REPLACE: u8 = 7;
const CUT: u8 = 8;
const TIMED_PUT: u8 = 9;
const EXPIRE: u8 = 10;
const ATTRIBUTES: u8 = 11;

/// The most that a change of a string, or of a collection, takes beside its texts.
pub(crate) const WRITE_HEADER_BYTES: usize = 9;
pub(crate) const ELEMENT_HEADER_BYTES: usize = 15;

/// One change of a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ValueChange<'a> {
    Write { offset: usize, bytes: &'a [u8] },
    Deadline,
    Attributes(&'a [u8]),
}

/// One change of a collection, with texts of the type `T`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ElementChange<T> {
    Put(T, T, FieldDeadline),
    Expire(T, FieldDeadline),
    Remove(T),
    Insert(usize, T),
    Replace(usize, T),
    Cut { rank: usize, count: usize },
}

impl<'a> ElementChange<Text<'a>> {
    /// The change that adds an element, in a list at this rank.
    pub(crate) fn adding(kind: CollectionType, rank: usize, element: Element<'a>) -> Self {
        match kind.is_list() {
            true => Self::Insert(rank, element.name),
            false => Self::Put(element.name, element.value, element.deadline),
        }
    }
}

/// The length of [`ElementChange::adding`] when it is encoded.
pub(crate) fn adding_bytes(element: Element<'_>) -> usize {
    element.bytes_count()
        + match element.deadline.is_set() {
            true => ELEMENT_HEADER_BYTES,
            false => WRITE_HEADER_BYTES,
        }
}

/// Appends changes to a buffer.
pub(crate) struct ChangesEncoder<'a>(pub(crate) &'a mut Vec<u8>);

impl ChangesEncoder<'_> {
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.begin(WRITE, offset).text(bytes.into());
    }

    pub(crate) fn deadline(&mut self) {
        self.0.put_u8(DEADLINE);
    }

    pub(crate) fn attributes(&mut self, encoded: &[u8]) {
        self.kind(ATTRIBUTES).text(encoded.into());
    }

    pub(crate) fn collection(&mut self, kind: CollectionType) {
        self.0.put_slice(&[COLLECTION, kind as u8]);
    }

    pub(crate) fn element(&mut self, change: ElementChange<Text<'_>>) {
        match change {
            ElementChange::Put(name, value, FieldDeadline::NEVER) => {
                self.kind(PUT).text(name).text(value)
            }
            ElementChange::Put(name, value, at) => {
                self.kind(TIMED_PUT).text(name).text(value).time(at)
            }
            ElementChange::Expire(name, at) => self.kind(EXPIRE).text(name).time(at),
            ElementChange::Remove(name) => self.kind(REMOVE).text(name),
            ElementChange::Insert(rank, element) => self.begin(INSERT, rank).text(element),
            ElementChange::Replace(rank, element) => self.begin(REPLACE, rank).text(element),
            ElementChange::Cut { rank, count } => self.begin(CUT, rank).number(count),
        };
    }

    fn kind(&mut self, kind: u8) -> &mut Self {
        self.0.put_u8(kind);
        self
    }

    fn begin(&mut self, kind: u8, number: usize) -> &mut Self {
        self.kind(kind).number(number)
    }

    fn number(&mut self, number: usize) -> &mut Self {
        (self.0).put_u32_le(u32::try_from(number).expect("values and collections are smaller"));
        self
    }

    fn time(&mut self, deadline: FieldDeadline) -> &mut Self {
        self.0.put_slice(&deadline.to_bytes());
        self
    }

    fn text(&mut self, text: Text<'_>) -> &mut Self {
        self.number(text.len());
        match text.as_slice() {
            Some(bytes) => self.0.put_slice(bytes),
            None => text.parts().for_each(|part| self.0.put_slice(part)),
        }
        self
    }
}

/// Applies an effect to a key's value. If it changes the deadline, `expiry` is the new one. False if that fails.
pub(crate) fn apply_effect(
    cache: &mut Cache,
    key: &Key<'_>,
    (changes, expiry): (&[u8], Expiry),
    now: Time,
) -> bool {
    match ElementChanges::new(changes) {
        Some(all) => {
            cache.edit_collection(key, all.kind, now, |editor| all.apply(editor)) == Ok(true)
        }
        None => apply_all(changes, |change| match change {
            ValueChange::Write { offset, bytes } => {
                // It may have been hidden here, or gone to flash, before the effect came.
                cache.peek(key, now).is_some_and(|item| item.is_ready())
                    && cache.set_range(key, offset, bytes, now).is_ok()
            }
            ValueChange::Deadline => cache.set_expiry(key, expiry, now) == Ok(true),
            ValueChange::Attributes(bytes) => (Encoded::of(bytes).decode(now))
                .is_some_and(|all| cache.set_attributes(key, expiry, all, now) == Ok(true)),
        }),
    }
}

/// The same for the beginning of a string.
pub(crate) fn overwrite_chain(cache: &mut Cache, chain: &mut Chain, changes: &[u8]) -> bool {
    apply_all(changes, |change| {
        if let ValueChange::Write { offset, bytes } = change {
            cache.chain_overwrite(chain, offset, bytes);
        }
        true
    })
}

pub(crate) fn changes_attributes(changes: &[u8]) -> bool {
    changes.first() == Some(&ATTRIBUTES)
}

pub(crate) fn changes_deadline(mut changes: &[u8]) -> bool {
    std::iter::from_fn(|| decode(&mut changes)).any(|change| change == ValueChange::Deadline)
}

/// Such an effect changes nothing if it fails. A collection's new deadline is one, too.
pub(crate) fn is_single_string_change(mut changes: &[u8]) -> bool {
    decode(&mut changes).is_some() && changes.is_empty()
}

/// Passes each change of a string to `apply`. False if that fails, or the bytes are not such changes.
fn apply_all(mut changes: &[u8], mut apply: impl FnMut(ValueChange<'_>) -> bool) -> bool {
    while !changes.is_empty() {
        if !decode(&mut changes).is_some_and(&mut apply) {
            return false;
        }
    }
    true
}

fn decode<'a>(input: &mut &'a [u8]) -> Option<ValueChange<'a>> {
    match input.try_get_u8().ok()? {
        WRITE => Some(ValueChange::Write {
            offset: number(input)?,
            bytes: text(input)?,
        }),
        DEADLINE => Some(ValueChange::Deadline),
        ATTRIBUTES => Some(ValueChange::Attributes(text(input)?)),
        _ => None,
    }
}

fn number(input: &mut &[u8]) -> Option<usize> {
    Some(input.try_get_u32_le().ok()? as usize)
}

fn time(input: &mut &[u8]) -> Option<FieldDeadline> {
    let (&bytes, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(FieldDeadline::from_bytes(bytes))
}

fn text<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = number(input)?;
    input.split_off(..length)
}

/// The encoded changes of one collection.
#[derive(Clone, Copy)]
pub(crate) struct ElementChanges<'a> {
    pub(crate) kind: CollectionType,
    pub(crate) encoded: &'a [u8],
}

impl<'a> ElementChanges<'a> {
    /// `None` if they are about something else.
    pub(crate) fn new(changes: &'a [u8]) -> Option<Self> {
        let [COLLECTION, kind, encoded @ ..] = changes else {
            return None;
        };
        let kind = *CollectionType::ALL.get(usize::from(*kind))?;
        Some(Self { kind, encoded })
    }

    /// Each of them; `None` for one that can't be read.
    pub(crate) fn iter(self) -> impl Iterator<Item = Option<ElementChange<&'a [u8]>>> {
        let decode = |kind, input: &mut &'a [u8]| match kind {
            PUT => Some(ElementChange::Put(
                text(input)?,
                text(input)?,
                FieldDeadline::NEVER,
            )),
            TIMED_PUT => Some(ElementChange::Put(text(input)?, text(input)?, time(input)?)),
            EXPIRE => Some(ElementChange::Expire(text(input)?, time(input)?)),
            REMOVE => Some(ElementChange::Remove(text(input)?)),
            INSERT => Some(ElementChange::Insert(number(input)?, text(input)?)),
            REPLACE => Some(ElementChange::Replace(number(input)?, text(input)?)),
            CUT => Some(ElementChange::Cut {
                rank: number(input)?,
                count: number(input)?,
            }),
            _ => None,
        };
        let mut input = self.encoded;
        std::iter::from_fn(move || Some(decode(input.try_get_u8().ok()?, &mut input)))
    }

    /// Applies all of them; false if one does not fit, or there is no memory.
    pub(crate) fn apply(self, editor: &mut Editor<'_>) -> bool {
        editor.view().kind() == self.kind
            && (self.iter()).all(|change| change.is_some_and(|change| change.apply(editor)))
    }

    /// The same for a subset of the collection. Of a list that is a prefix.
    pub(crate) fn apply_to_part(self, editor: &mut Editor<'_>) -> bool {
        let mut apply = |change: ElementChange<&[u8]>| {
            (change.within(editor.view().len())).is_none_or(|change| change.apply(editor))
        };
        self.iter().all(|change| change.is_some_and(&mut apply))
    }

    /// The length of such a prefix after them.
    pub(crate) fn prefix_after(self, len: usize) -> usize {
        let all = self.iter().map_while(|change| change);
        all.fold(len, |len, change| match change.within(len) {
            Some(ElementChange::Insert(..)) => len + 1,
            Some(ElementChange::Cut { count, .. }) => len - count,
            _ => len,
        })
    }
}

impl ElementChange<&[u8]> {
    /// What it does to the first `len` elements of a list.
    fn within(self, len: usize) -> Option<Self> {
        match self {
            Self::Put(..) | Self::Expire(..) | Self::Remove(_) => Some(self),
            Self::Insert(rank, _) | Self::Replace(rank, _) => (rank < len).then_some(self),
            Self::Cut { rank, count } => {
                let count = count.min(len.checked_sub(rank)?);
                Some(Self::Cut { rank, count })
            }
        }
    }

    /// It comes from another node, so nothing about it is taken for granted.
    pub(crate) fn apply(self, editor: &mut Editor<'_>) -> bool {
        let (kind, len) = (editor.view().kind(), editor.view().len());
        let (is_list, is_hash) = (kind.is_list(), kind == CollectionType::Hash);
        match self {
            Self::Put(name, value, at) if is_value(kind, value) && (is_hash || !at.is_set()) => {
                editor.put_until(name, value, at).is_ok()
            }
            Self::Expire(name, at) if is_hash => editor.set_deadline(name, at).is_ok(),
            Self::Remove(name) if !is_list => {
                editor.remove(name);
                true
            }
            Self::Insert(rank, one) if is_list && rank <= len => editor.insert(rank, one).is_ok(),
            Self::Replace(rank, one) if is_list && rank < len => editor.replace(rank, one).is_ok(),
            Self::Cut { rank, count } if is_list && rank + count <= len => {
                editor.remove_range(rank..rank + count);
                true
            }
            _ => false,
        }
    }
}

fn is_value(kind: CollectionType, value: &[u8]) -> bool {
    match kind {
        CollectionType::Hash => true,
        CollectionType::Set => value.is_empty(),
        CollectionType::SortedSet => {
            (value.try_into()).is_ok_and(|score| !f64::from_le_bytes(score).is_nan())
        }
        CollectionType::List | CollectionType::Stream => false,
    }
}

#[cfg(test)]
mod tests {
    use super::{ChangesEncoder, ValueChange, apply_all};

    #[test]
    fn changes_survive_and_torn_ones_are_refused() {
        let mut bytes = Vec::new();
        ChangesEncoder(&mut bytes).write(70_000, b"new");
        let write_bytes = bytes.len();
        ChangesEncoder(&mut bytes).deadline();
        let write = ValueChange::Write {
            offset: 70_000,
            bytes: b"new",
        };
        let mut expected = [write, ValueChange::Deadline].into_iter();
        assert!(apply_all(&bytes, |change| Some(change) == expected.next()));
        assert_eq!(expected.next(), None);
        assert!((1..write_bytes).all(|end| !apply_all(&bytes[..end], |_| true)));
        assert!(!apply_all(&[3], |_| true));
    }
}
