//! Finds where a value ends, and makes payloads of it. A large one is divided between its elements.

use std::collections::BTreeMap;

use fulmar_protocol::command::number::parse_i64;

use super::input::{Input, Taken};
use super::{Damage, Record, VALKEY_VERSION};
use crate::data::dump::collections::{array, entries_of, next_in_listpack};
use crate::data::dump::forms::{
    ARRAY, EARLY_TIMED_HASH, EARLY_TIMED_HASH_LISTPACK, HASH, HASH_BY_TEMPLATE, HASH_LISTPACK,
    HASH_WITH_TEMPLATE, HASH_ZIPLIST, HASH_ZIPMAP, LIST, LIST_OF_LISTPACKS, LIST_OF_ZIPLISTS,
    LIST_ZIPLIST, MODULE, PACKED_BY_TEMPLATE, PACKED_WITH_TEMPLATE, SET_LISTPACK, SORTED_SET,
    SORTED_SET_LISTPACK, SORTED_SET_OF_TEXTS, STREAMS, STRING, TIMED_HASH, TIMED_HASH_LISTPACK,
    VALKEY_TIMED_HASH,
};
use crate::data::dump::payload::{seal, write_length, write_number, write_text};

/// A part ends with the element that makes it this long.
const PART_BYTES: usize = 64 << 10;
const ID_BYTES: u64 = 16;
/// A stream in form 15 without entries and groups.
const EMPTY_STREAM: [u8; 6] = [STREAMS[0], 0, 0, 0, 0, 0];

type Take<'t, E> = &'t mut dyn FnMut(Record<'_>) -> Result<(), E>;
type Texts = Vec<Vec<u8>>;

pub(super) struct Values<'i> {
    pub(super) input: Input<'i>,
    is_valkey: bool,
    templates: BTreeMap<u64, Texts>,
}

/// Whether a payload of DUMP is that of a stream.
pub fn is_stream(payload: &[u8]) -> bool {
    payload.first().is_some_and(|form| STREAMS.contains(form))
}

/// The same for a string.
pub fn is_string(payload: &[u8]) -> bool {
    payload.first() == Some(&STRING)
}

/// The same for a hash with fields that expire.
pub fn is_timed_hash(payload: &[u8]) -> bool {
    matches!(
        payload.first(),
        Some(EARLY_TIMED_HASH..=TIMED_HASH_LISTPACK)
    )
}

fn emit<E>(mut payload: Vec<u8>, rest: &[u8], take: Take<'_, E>) -> Result<(), E> {
    payload.extend_from_slice(rest);
    payload.extend(seal([&payload[..]].into_iter()));
    take(Record::Part(&payload))
}

impl<'i> Values<'i> {
    pub(super) fn new(input: Input<'i>, version: u16) -> Self {
        Self {
            input,
            is_valkey: version >= VALKEY_VERSION,
            templates: BTreeMap::new(),
        }
    }

    pub(super) fn read<E: From<Damage>>(&mut self, form: u8, take: Take<'_, E>) -> Result<(), E> {
        let (offset, input) = (self.input.offset, &mut self.input);
        let unknown = Damage::Unknown { form, offset };
        input.kept.clear();
        match form {
            VALKEY_TIMED_HASH if self.is_valkey => self.read_elements(form, take),
            VALKEY_TIMED_HASH.. if self.is_valkey => Err(unknown.into()),
            LIST..=SORTED_SET
            | LIST_OF_ZIPLISTS
            | LIST_OF_LISTPACKS
            | EARLY_TIMED_HASH
            | TIMED_HASH => self.read_elements(form, take),
            _ if STREAMS.contains(&form) => self.read_elements(form, take),
            STRING
            | LIST_ZIPLIST..=HASH_ZIPLIST
            | HASH_LISTPACK
            | SORTED_SET_LISTPACK
            | SET_LISTPACK
            | TIMED_HASH_LISTPACK => {
                input.bytes(if form == TIMED_HASH_LISTPACK { 8 } else { 0 })?;
                input.string()?;
                emit(vec![form], &input.kept, take)
            }
            PACKED_WITH_TEMPLATE | PACKED_BY_TEMPLATE | HASH_WITH_TEMPLATE | HASH_BY_TEMPLATE => {
                emit(self.read_templated(form)?, &[], take)
            }
            EARLY_TIMED_HASH_LISTPACK => {
                input.string()?;
                emit(
                    [&[TIMED_HASH_LISTPACK][..], &[0; 8]].concat(),
                    &input.kept,
                    take,
                )
            }
            HASH_ZIPMAP => emit(
                hash_of_zipmap(&input.text()?).ok_or_else(|| input.damage())?,
                &[],
                take,
            ),
            ARRAY => {
                pass_array(input)?;
                take(Record::Lacking("array"))
            }
            MODULE => {
                let name = module_type_name(input.number()?);
                pass_module_data(input)?;
                take(Record::Lacking(&name))
            }
            _ => Err(unknown.into()),
        }
    }

    fn read_elements<E: From<Damage>>(&mut self, form: u8, take: Take<'_, E>) -> Result<(), E> {
        let (input, is_stream) = (&mut self.input, STREAMS.contains(&form));
        let (form, earliest) = match form {
            TIMED_HASH => (form, input.bytes(8)?),
            // Deadlines that count from 1 are absolute.
            EARLY_TIMED_HASH if !self.is_valkey => (TIMED_HASH, &1_u64.to_le_bytes()[..]),
            _ => (form, &[][..]),
        };
        let head = [&[form], earliest].concat();
        let mut emit_part = |count, input: &mut Input<'_>, starts_stream: bool| {
            if starts_stream {
                emit(Vec::new(), &EMPTY_STREAM, take)?;
            }
            let mut head = head.clone();
            write_number(count, &mut head);
            emit(head, &input.kept, take).inspect(|()| input.kept.clear())
        };
        let (total, mut start) = (input.count()?, 0);
        input.kept.clear();
        for index in 0..total {
            if input.kept.len() >= PART_BYTES {
                emit_part(index - start, input, is_stream && start == 0)?;
                start = index;
            }
            take_element(form, input)?;
        }
        if is_stream {
            take_rest_of_stream(form, input)?;
        }
        emit_part(total - start, input, false)
    }

    /// `id | count | names`
    pub(super) fn read_template(&mut self) -> Taken<()> {
        let (id, count) = (self.input.number()?, self.input.count()?);
        self.templates.insert(id, texts(&mut self.input, count)?);
        Ok(())
    }

    /// The start of a plain hash's payload. Values in a listpack follow their template's id.
    fn read_templated(&mut self, form: u8) -> Taken<Vec<u8>> {
        let input = &mut self.input;
        let own = match form {
            PACKED_WITH_TEMPLATE | HASH_WITH_TEMPLATE => Some(match input.number()? {
                0 => packed_texts(input)?,
                _ => input.count().and_then(|count| texts(input, count))?,
            }),
            _ => None,
        };
        let (id, packed) = match form {
            HASH_WITH_TEMPLATE => (None, None),
            HASH_BY_TEMPLATE => (Some(input.number()?), None),
            _ => {
                let mut all = packed_texts(input)?.into_iter();
                let id = all.next().and_then(|id| parse_i64(&id));
                (id.map(i64::cast_unsigned), Some(all.collect()))
            }
        };
        let names = own.as_ref().or_else(|| self.templates.get(&id?));
        let names = names.ok_or_else(|| input.damage())?;
        let values = packed.map_or_else(|| texts(input, names.len() as u64), Ok)?;
        let mut payload = vec![HASH];
        write_length(names.len(), &mut payload);
        for (name, value) in names.iter().zip(&values) {
            write_text(name, &mut payload);
            write_text(value, &mut payload);
        }
        (names.len() == values.len())
            .then_some(payload)
            .ok_or_else(|| input.damage())
    }
}

/// The start of a plain hash's payload, from `count | fields: length, name, length, padding's length, value, padding | END`.
fn hash_of_zipmap(zipmap: &[u8]) -> Option<Vec<u8>> {
    let (mut input, mut fields, mut count) = (entries_of(zipmap, 1).ok()?, Vec::new(), 0);
    while !input.is_empty() {
        for is_value in [false, true] {
            let length = match *input.split_off_first()? {
                254 => u32::from_le_bytes(array(&mut input)?) as usize,
                short => short.into(),
            };
            let padding = if is_value {
                *input.split_off_first()?
            } else {
                0
            };
            write_text(input.split_off(..length)?, &mut fields);
            input.split_off(..usize::from(padding))?;
        }
        count += 1;
    }
    let mut payload = vec![HASH];
    write_length(count, &mut payload);
    Some([payload, fields].concat())
}

fn texts(input: &mut Input<'_>, count: u64) -> Taken<Texts> {
    (0..count).map(|_| input.text()).collect()
}

fn packed_texts(input: &mut Input<'_>) -> Taken<Texts> {
    let packed = input.text()?;
    let mut entries = entries_of(&packed, 6).map_err(|_| input.damage())?;
    let next = || (!entries.is_empty()).then(|| next_in_listpack(&mut entries).map(Vec::from));
    let all: Option<Texts> = std::iter::from_fn(next).collect();
    all.ok_or_else(|| input.damage())
}

/// An element, or a node of a list or a stream.
fn take_element(form: u8, input: &mut Input<'_>) -> Taken<()> {
    if matches!(form, LIST_OF_LISTPACKS | TIMED_HASH) {
        input.number()?;
    }
    input.string()?;
    if matches!(form, HASH | TIMED_HASH | VALKEY_TIMED_HASH) || STREAMS.contains(&form) {
        input.string()?;
    }
    let bytes_count = match form {
        SORTED_SET | VALKEY_TIMED_HASH => 8,
        // The last three lengths stand for scores that are no finite numbers.
        SORTED_SET_OF_TEXTS => Some(input.byte()?).filter(|&n| n < 253).unwrap_or(0),
        _ => 0,
    };
    input.bytes(bytes_count.into()).map(drop)
}

/// What follows the nodes; see `streams`.
fn take_rest_of_stream(form: u8, input: &mut Input<'_>) -> Taken<()> {
    let [_, has_counts, has_active_times, has_producers, has_released] =
        STREAMS.map(|first| form >= first);
    let take_ids = |input: &mut Input<'_>| input.each(|input| input.bytes(ID_BYTES).map(drop));
    input.numbers(if has_counts { 8 } else { 3 })?;
    input.each(|input| {
        input.string()?;
        input.numbers(if has_counts { 3 } else { 2 })?;
        input.each(|input| {
            input.bytes(ID_BYTES + 8)?;
            input.numbers(1)
        })?;
        input.each(|input| {
            input.string()?;
            input.bytes(if has_active_times { 16 } else { 8 })?;
            take_ids(input)
        })?;
        if has_released {
            take_ids(input)
        } else {
            Ok(())
        }
    })?;
    if has_producers {
        input.numbers(2)?;
        input.each(|input| {
            input.string()?;
            input.each(|input| input.string().and_then(|()| input.numbers(2)))
        })?;
        input.numbers(2)?;
    }
    Ok(())
}

/// `count | 0, or 1 and the next index | elements: index, tag, value`
fn pass_array(input: &mut Input<'_>) -> Taken<()> {
    let count = input.count()?;
    if input.number()? == 1 {
        input.number()?;
    }
    (0..count).try_for_each(|_| {
        input.kept.clear();
        match (input.number()?, input.number()?) {
            (_, 1 | 2) => input.bytes(8).map(drop),
            _ => input.string(),
        }
    })
}

/// Tagged values, up to the tag 0.
pub(super) fn pass_module_data(input: &mut Input<'_>) -> Taken<()> {
    loop {
        input.kept.clear();
        match input.number()? {
            0 => return Ok(()),
            1 | 2 => _ = input.number()?,
            3 => _ = input.bytes(4)?,
            4 => _ = input.bytes(8)?,
            5 => input.string()?,
            _ => return Err(input.damage()),
        }
    }
}

/// An id has nine letters of six bits, and a version of ten.
fn module_type_name(id: u64) -> String {
    let letters = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let letter = |place: u32| {
        char::from(letters[usize::from((id >> (58 - 6 * place)).to_le_bytes()[0] % 64)])
    };
    (0..9).map(letter).collect()
}
