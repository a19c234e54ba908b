//! The records of a stream. Numbers are LEB128, and a text is its length and its bytes.
//!
//! ```text
//! kind and flags u8 | label | key text | [deadline] | [attributes] | body text
//! ```

use std::borrow::Cow;
use std::sync::Arc;

use fulmar_engine::flash::Location;
use fulmar_engine::{Compressed, Dictionary, Effort, KEY_BYTES_MAX};

use crate::transfer::attributes::{Encoded, PRESENT};

const HAS_DEADLINE: u8 = 0x10;

/// Stands for a database. A flush gives a database a new label and a swap exchanges two, so neither needs a record.
pub(super) type Label = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A string, or its last bytes.
    String = 1,
    /// The changes that add a collection's elements, or its last ones.
    Collection,
    /// The same, with more to come.
    StringPart,
    CollectionPart,
    /// An effect on a value, or on its parts so far.
    Edit,
    /// What was written of the key no longer holds.
    Delete,
    /// A whole string, as [`put_compressed`] writes it.
    Compressed,
    /// A string on flash, as [`put_location`] writes it.
    OnFlash,
}

impl Kind {
    /// Whether it completes an item.
    pub(super) fn is_whole(self) -> bool {
        matches!(
            self,
            Self::String | Self::Collection | Self::Compressed | Self::OnFlash
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record<'a> {
    pub(super) kind: Kind,
    pub(super) label: Label,
    pub(super) key: &'a [u8],
    /// In Unix milliseconds.
    pub(super) deadline: Option<u64>,
    pub(super) attributes: Encoded<'a>,
    pub(super) body: &'a [u8],
}

impl<'a> Record<'a> {
    pub(super) fn new(kind: Kind, label: Label, key: &'a [u8], body: &'a [u8]) -> Self {
        Self {
            kind,
            label,
            key,
            deadline: None,
            attributes: Encoded::default(),
            body,
        }
    }

    #[inline]
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(
            self.kind as u8 | self.deadline.map_or(0, |_| HAS_DEADLINE) | self.attributes.present,
        );
        put_number(self.label, out);
        put_text(self.key, out);
        self.deadline.iter().for_each(|&ms| put_number(ms, out));
        if self.attributes.present != 0 {
            out.extend_from_slice(self.attributes.numbers);
        }
        put_text(self.body, out);
    }

    /// Takes one from the front of `input`.
    #[inline]
    pub(super) fn decode(input: &mut &'a [u8]) -> Option<Self> {
        let first = *input.split_off_first()?;
        let kind = match first & !(HAS_DEADLINE | PRESENT) {
            1 => Kind::String,
            2 => Kind::Collection,
            3 => Kind::StringPart,
            4 => Kind::CollectionPart,
            5 => Kind::Edit,
            6 => Kind::Delete,
            7 => Kind::Compressed,
            8 => Kind::OnFlash,
            _ => return None,
        };
        let (label, key) = (number(input)?, text(input)?);
        let deadline = match first & HAS_DEADLINE {
            0 => None,
            _ => Some(number(input)?),
        };
        let attributes = Encoded::take(first & PRESENT, input)?;
        let record = Self::new(kind, label, key, text(input)?);
        (key.len() <= KEY_BYTES_MAX).then_some(Self {
            deadline,
            attributes,
            ..record
        })
    }
}

/// Appends the body of a compressed string, and its dictionary to those of the stream if it is new.
pub(super) fn put_compressed(
    string: &Compressed<'_>,
    dictionaries: &mut Vec<Arc<Dictionary>>,
    out: &mut Vec<u8>,
) {
    put_number(
        2 * place_among(dictionaries, &string.dictionary) + string.effort as u64,
        out,
    );
    put_number(string.len as u64, out);
    out.extend_from_slice(&string.block);
}

pub(super) fn compressed<'a>(
    mut body: &'a [u8],
    dictionaries: &'a [Arc<Dictionary>],
) -> Option<Compressed<'a>> {
    let [first, len] = [(); 2].map(|()| usize::try_from(number(&mut body)?).ok());
    Some(Compressed {
        dictionary: Cow::Borrowed(dictionaries.get(first? / 2)?),
        effort: [Effort::Fast, Effort::Thorough][first? % 2],
        len: len?,
        block: body.into(),
    })
}

/// The same for a string on flash.
pub(super) fn put_location(
    location: &Location,
    dictionaries: &mut Vec<Arc<Dictionary>>,
    out: &mut Vec<u8>,
) {
    let dictionary = location
        .dictionary
        .as_ref()
        .map_or(0, |one| 1 + place_among(dictionaries, one));
    for number in [
        location.position,
        location.len as u64,
        location.stored_len as u64,
        location.checksum.into(),
        dictionary,
    ] {
        put_number(number, out);
    }
}

pub(super) fn location(mut body: &[u8], dictionaries: &[Arc<Dictionary>]) -> Option<Location> {
    let [position, len, stored_len, checksum, dictionary] = [(); 5].map(|()| number(&mut body));
    let dictionary = match usize::try_from(dictionary?).ok()? {
        0 => None,
        number => Some(Arc::clone(dictionaries.get(number - 1)?)),
    };
    Some(Location {
        position: position?,
        len: len?.try_into().ok()?,
        stored_len: stored_len?.try_into().ok()?,
        checksum: checksum?.try_into().ok()?,
        dictionary,
    })
    .filter(Location::is_valid)
}

/// Adds the dictionary if it is missing.
pub(super) fn place_among(all: &mut Vec<Arc<Dictionary>>, dictionary: &Arc<Dictionary>) -> u64 {
    all.iter()
        .position(|one| Arc::ptr_eq(one, dictionary))
        .unwrap_or_else(|| {
            all.push(Arc::clone(dictionary));
            all.len() - 1
        }) as u64
}

#[inline]
pub(crate) fn put_number(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

#[inline]
pub(super) fn put_text(text: &[u8], out: &mut Vec<u8>) {
    put_number(text.len() as u64, out);
    out.extend_from_slice(text);
}

#[inline]
pub(crate) fn number(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *input.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[inline]
pub(super) fn text<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(number(input)?).ok()?;
    input.split_off(..len)
}
