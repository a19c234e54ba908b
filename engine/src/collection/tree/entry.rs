//! The entries of leaves.
//!
//! ```text
//! Fields      length of the name 1 | name | value
//!             length of the name + 128 | deadline 6 | name | value
//! Members     name
//! Positions   name
//! Records     name
//! Scores      score 8 | name
//! Index       32 bits of a member's hash | its leaf 4
//! a stub      score or deadline 8 | hash of the name 8 | first segment 4 | length of the name 4 | length of the value 4
//! ```
//! A stub stands for an element that is too long for a leaf. Its name and its field's value are a *blob*: a chain of
//! segments that is never changed.

use crate::collection::element::{SCORE_BYTES, key_of_score, score_of};
use crate::collection::{CollectionType, DEADLINE_BYTES, Element, FieldDeadline, Text};
use crate::key::KeyHasher;
use crate::short;
use crate::slab::{Handle, Slab};

/// The longest entry that is not a stub.
pub(super) const INLINE_BYTES_MAX: usize = 254;
pub(super) const STUB_BYTES: usize = 28;
pub(super) const INDEX_ENTRY_BYTES: usize = 8;

/// In a field's first byte. A name of this length or more needs a stub.
const WITH_DEADLINE: u8 = 0x80;

const HASH_AT: usize = 8;
pub(super) const SEGMENT_AT: usize = 16;
const NAME_BYTES_AT: usize = 20;
const VALUE_BYTES_AT: usize = 24;
pub(super) const INDEXED_LEAF_AT: usize = 4;

/// What a tree's entries are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Of a hash. The key is 52 bits of the name's hash, so that it can be a client's cursor.
    Fields,
    /// Of a set, with the same key.
    Members,
    /// Of a sorted set. The key has the order of the score.
    Scores,
    /// Of a list. All keys are 0.
    Positions,
    /// The same, of a stream.
    Records,
    /// Of a sorted set's index. The key is the hash in the entry.
    Index,
}

impl Format {
    /// Those of collections are in the order of [`CollectionType::ALL`].
    #[inline(always)]
    pub(super) fn numbered(number: u8) -> Self {
        match number {
            0 => Self::Fields,
            1 => Self::Members,
            2 => Self::Scores,
            3 => Self::Positions,
            4 => Self::Records,
            _ => Self::Index,
        }
    }

    pub(crate) fn of(kind: CollectionType) -> Self {
        Self::numbered(kind as u8)
    }

    /// Whether a leaf has a byte of each name's hash, by which names are searched.
    #[inline]
    pub(super) fn has_tags(self) -> bool {
        matches!(self, Self::Fields | Self::Members | Self::Scores)
    }

    /// The key of an element whose name has this hash.
    #[inline(always)]
    pub(super) fn key(self, hash: u64, value: &[u8]) -> u64 {
        match self {
            Self::Fields | Self::Members => hash >> 12,
            Self::Scores => key_of_score(score_of(value)),
            Self::Positions | Self::Records => 0,
            Self::Index => hash >> 32,
        }
    }
}

/// These bits are a part of the index's key, and too low to be alike within a leaf.
#[inline]
pub(super) fn tag_of(hash: u64) -> u8 {
    hash.to_le_bytes()[4]
}

/// An entry in a leaf.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) format: Format,
    pub(super) is_stub: bool,
    pub(super) bytes: &'a [u8],
}

impl<'a> Entry<'a> {
    #[inline(always)]
    pub(super) fn element(self, slab: &'a Slab) -> Element<'a> {
        if self.is_stub {
            return self.long_element(slab);
        }
        let (name, value) = self.split();
        Element {
            deadline: self.deadline(),
            ..Element::new(name, value)
        }
    }

    #[inline(always)]
    pub(super) fn deadline(self) -> FieldDeadline {
        match self.format {
            Format::Fields if self.is_stub => FieldDeadline::read(self.bytes),
            Format::Fields if self.bytes[0] >= WITH_DEADLINE => {
                FieldDeadline::read(&self.bytes[1..])
            }
            _ => FieldDeadline::NEVER,
        }
    }

    #[inline(always)]
    pub(super) fn name(self, slab: &'a Slab) -> Text<'a> {
        if self.is_stub {
            self.long_element(slab).name
        } else {
            self.split().0.into()
        }
    }

    #[inline(always)]
    pub(super) fn is_named(self, name: &[u8], slab: &Slab) -> bool {
        if self.is_stub {
            self.long_element(slab).name.is(name)
        } else {
            short::equal(self.split().0, name)
        }
    }

    /// The name and the value of one that is no stub.
    #[inline(always)]
    fn split(self) -> (&'a [u8], &'a [u8]) {
        match self.format {
            Format::Fields => match self.bytes[0].checked_sub(WITH_DEADLINE) {
                Some(length) => self.bytes[1 + DEADLINE_BYTES..].split_at(length.into()),
                None => self.bytes[1..].split_at(self.bytes[0].into()),
            },
            Format::Scores => (&self.bytes[SCORE_BYTES..], &self.bytes[..SCORE_BYTES]),
            _ => (self.bytes, &[]),
        }
    }

    #[cold]
    fn long_element(self, slab: &'a Slab) -> Element<'a> {
        let (first, name_bytes) = (self.blob(), self.word(NAME_BYTES_AT) as usize);
        Element {
            name: Text::in_chain(slab, first, 0, name_bytes),
            value: match self.format {
                Format::Scores => self.bytes[..SCORE_BYTES].into(),
                _ => Text::in_chain(slab, first, name_bytes, self.word(VALUE_BYTES_AT) as usize),
            },
            deadline: self.deadline(),
        }
    }

    /// Where a field can get this deadline without changing its length.
    pub(super) fn place_for(self, deadline: FieldDeadline) -> Option<usize> {
        if self.is_stub {
            Some(0)
        } else {
            (deadline.is_set() && self.deadline().is_set()).then_some(1)
        }
    }

    /// The hash of its name.
    #[inline(always)]
    pub(super) fn hash(self, hasher: &KeyHasher) -> u64 {
        match self.is_stub {
            true => u64::from(self.word(HASH_AT)) | u64::from(self.word(HASH_AT + 4)) << 32,
            false => hasher.hash(self.split().0),
        }
    }

    #[inline]
    pub(super) fn key(self, hasher: &KeyHasher) -> u64 {
        match self.format {
            Format::Index => self.word(0).into(),
            Format::Fields | Format::Members => self.format.key(self.hash(hasher), &[]),
            Format::Scores | Format::Positions | Format::Records => self.format.key(0, self.bytes),
        }
    }

    /// A stub's first segment.
    pub(super) fn blob(self) -> Handle {
        debug_assert!(self.is_stub);
        Handle(self.word(SEGMENT_AT))
    }

    /// The length of a stub's name and value.
    pub(super) fn long_bytes(self) -> usize {
        debug_assert!(self.is_stub);
        self.word(NAME_BYTES_AT) as usize + self.word(VALUE_BYTES_AT) as usize
    }

    /// The leaf that an entry of the index names.
    #[inline]
    pub(super) fn indexed_leaf(self) -> Handle {
        Handle(self.word(INDEXED_LEAF_AT))
    }

    #[inline]
    fn word(self, at: usize) -> u32 {
        u32::from_le_bytes(*self.bytes[at..].first_chunk().expect("the entry has it"))
    }
}

/// An element that is to be stored.
#[derive(Clone, Copy)]
pub(crate) struct NewEntry<'a> {
    pub(super) format: Format,
    pub(super) name: &'a [u8],
    pub(super) value: &'a [u8],
    pub(super) hash: u64,
    pub(crate) deadline: FieldDeadline,
    /// The first segment of its blob, if it has one.
    pub(crate) blob: Option<Handle>,
}

impl<'a> NewEntry<'a> {
    #[inline]
    pub(crate) fn new(format: Format, name: &'a [u8], value: &'a [u8], hasher: &KeyHasher) -> Self {
        let hash = match format.has_tags() {
            true => hasher.hash(name),
            false => 0,
        };
        Self {
            format,
            name,
            value,
            hash,
            deadline: FieldDeadline::NEVER,
            blob: None,
        }
    }

    /// What its blob must have, if it is too long for a leaf.
    #[inline]
    pub(crate) fn long_parts(&self) -> Option<[&'a [u8]; 2]> {
        let has_long_name =
            self.format == Format::Fields && self.name.len() >= WITH_DEADLINE.into();
        (has_long_name || self.inline_bytes() > INLINE_BYTES_MAX).then_some(match self.format {
            Format::Scores => [self.name, &[]],
            _ => [self.name, self.value],
        })
    }

    #[inline]
    fn inline_bytes(&self) -> usize {
        let head_bytes = usize::from(self.format == Format::Fields) + self.deadline.stored_bytes();
        head_bytes + self.name.len() + self.value.len()
    }

    /// Its length in a leaf.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.blob
            .map_or_else(|| self.inline_bytes(), |_| STUB_BYTES)
    }

    #[inline]
    pub(super) fn key(&self) -> u64 {
        self.format.key(self.hash, self.value)
    }

    /// Writes its [`len`](Self::len) bytes.
    #[inline]
    pub(super) fn write(&self, out: &mut [u8]) {
        let (out, first, second) = match (self.blob, self.format) {
            (Some(blob), _) => return self.write_stub(blob, out),
            (None, Format::Fields) => {
                out[0] = u8::try_from(self.name.len()).expect("it is short");
                if self.deadline.is_set() {
                    out[0] += WITH_DEADLINE;
                    out[1..=DEADLINE_BYTES].copy_from_slice(&self.deadline.to_bytes());
                }
                let start = 1 + self.deadline.stored_bytes();
                (&mut out[start..], self.name, self.value)
            }
            (None, Format::Scores) => (out, self.value, self.name),
            (None, _) => return short::copy(out, self.name),
        };
        let (for_first, for_second) = out.split_at_mut(first.len());
        short::copy(for_first, first);
        short::copy(for_second, second);
    }

    #[cold]
    fn write_stub(&self, blob: Handle, out: &mut [u8]) {
        let length = |text: &[u8]| u32::try_from(text.len()).expect("at most 512 MiB");
        let mut put = |at: usize, bytes: &[u8]| out[at..at + bytes.len()].copy_from_slice(bytes);
        match self.format {
            Format::Fields => put(0, &self.deadline.to_bytes()),
            _ => put(0, &score_of(self.value).to_le_bytes()),
        }
        put(HASH_AT, &self.hash.to_le_bytes());
        put(SEGMENT_AT, &blob.0.to_le_bytes());
        put(NAME_BYTES_AT, &length(self.name).to_le_bytes());
        put(VALUE_BYTES_AT, &length(self.value).to_le_bytes());
    }
}
