//! Reads a file's marks and keys.

use std::io::BufRead;

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;

use super::input::{Input, Taken};
use super::values::{Values, pass_module_data};
use super::{DATABASE, DEADLINE_MS, Damage, END, Entry, IDLE_TIME, Record, VALKEY_VERSION};
use crate::data::dump::forms::LIBRARY;
use crate::data::dump::payload::unseal;
use crate::data::dump::restore_libraries;

const TEMPLATE: u8 = 242;
/// In Redis what modules attach to a key; in Valkey the slots that are being imported.
const ATTACHMENTS: u8 = 243;
const SLOT_SIZES: u8 = 244;
const MODULE_DATA: u8 = 247;
const FREQUENCY: u8 = 249;
const PROPERTY: u8 = 250;
const DATABASE_SIZES: u8 = 251;
const DEADLINE_SECONDS: u8 = 253;

/// Files of older versions end without a checksum.
const CHECKSUM_VERSION: u16 = 5;

/// Passes all records of a file to `take`, and reads no byte beyond its end. `bytes_count` is its length if that is
/// known. A wrong checksum is noticed only after the last record.
///
/// # Errors
/// [`Damage`], or the first error of `take`.
pub fn read<E: From<Damage>>(
    source: &mut dyn BufRead,
    bytes_count: Option<u64>,
    take: &mut dyn FnMut(Record<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut input = Input::new(source, bytes_count.unwrap_or(u64::MAX));
    let version = read_version(&mut input)?;
    let (mut values, mut entry) = (Values::new(input, version), Entry::default());
    loop {
        let input = &mut values.input;
        input.kept.clear();
        match input.byte()? {
            END if version < CHECKSUM_VERSION => return Ok(()),
            END => return Ok(check_sum(input)?),
            DATABASE => entry.database = input.number()?,
            DEADLINE_MS => entry.deadline = Some(i64::from_le_bytes(input.array()?)),
            DEADLINE_SECONDS => {
                entry.deadline = Some(1_000 * i64::from(u32::from_le_bytes(input.array()?)));
            }
            IDLE_TIME => entry.idle_seconds = Some(input.number()?),
            LIBRARY => take(Record::Library(&input.text()?))?,
            PROPERTY => {
                let (name, value) = (input.text()?, input.text()?);
                if name == b"repl-stream-db"
                    && let Some(database @ 0..) = parse_i64(&value)
                {
                    take(Record::StreamDatabase(database.unsigned_abs()))?;
                }
            }
            TEMPLATE => values.read_template()?,
            mark @ ATTACHMENTS.. => pass(mark, version, input)?,
            form => {
                entry.key = input.text()?;
                take(Record::Key(&entry))?;
                values.read(form, take)?;
                (entry.deadline, entry.idle_seconds) = (None, None);
            }
        }
    }
}

/// The same for a key and its payload from DUMP.
///
/// # Errors
/// [`Damage`], or the first error of `take`.
pub fn read_payload<E: From<Damage>>(
    (entry, payload): (&Entry, &[u8]),
    take: &mut dyn FnMut(Record<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut content = unseal(payload).map_err(|_| Damage::Checksum)?;
    let end = content.len();
    let version = u16::from_le_bytes([payload[end], payload[end + 1]]);
    let mut values = Values::new(Input::new(&mut content, end as u64), version);
    let mut form = values.input.byte()?;
    if form == ATTACHMENTS {
        pass(form, version, &mut values.input)?;
        form = values.input.byte()?;
    }
    take(Record::Key(entry))?;
    values.read(form, take)
}

/// The same for the payload of FUNCTION DUMP.
///
/// # Errors
/// [`Damage`], or the first error of `take`.
pub fn read_libraries<E: From<Damage>>(
    payload: &[u8],
    take: &mut dyn FnMut(Record<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let texts = restore_libraries(payload, (usize::MAX, CommandError::DumpFormat));
    let texts = texts.map_err(|_| Damage::At(0))?;
    texts
        .iter()
        .try_for_each(|text| take(Record::Library(text)))
}

fn read_version(input: &mut Input<'_>) -> Taken<u16> {
    let header: [u8; 9] = input.array().map_err(|damage| match damage {
        Damage::Truncated(_) => Damage::Foreign,
        other => other,
    })?;
    // gzip, zstd, xz, bzip2 and zip
    let packed: [&[u8]; 5] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh", b"PK"];
    if packed.iter().any(|magic| header.starts_with(magic)) {
        return Err(Damage::Compressed);
    }
    let digits = (header.strip_prefix(b"REDIS")).or_else(|| header.strip_prefix(b"VALKEY"));
    let version = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
    version.ok_or(Damage::Foreign)
}

/// A server with `rdbchecksum no` writes 0.
fn check_sum(input: &mut Input<'_>) -> Taken<()> {
    let right = [input.checksum(), 0];
    (right.contains(&u64::from_le_bytes(input.array()?)))
        .then_some(())
        .ok_or(Damage::Checksum)
}

/// Passes over what follows a mark that means nothing here.
fn pass(mark: u8, version: u16, input: &mut Input<'_>) -> Taken<()> {
    match mark {
        ATTACHMENTS if version >= VALKEY_VERSION => {
            input.string()?;
            input.each(|input| input.numbers(2))
        }
        ATTACHMENTS => input.each(|input| {
            input.bytes(4)?;
            pass_module_data(input)
        }),
        MODULE_DATA => input.numbers(3).and_then(|()| pass_module_data(input)),
        SLOT_SIZES => input.numbers(3),
        DATABASE_SIZES => input.numbers(2),
        FREQUENCY => input.byte().map(drop),
        form => Err(Damage::Unknown {
            form,
            offset: input.offset,
        }),
    }
}
