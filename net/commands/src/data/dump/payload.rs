//! The payload of DUMP and RESTORE in Redis's format, and the strings in it. That of a string is:
//!
//! ```text
//! +------+-----------------------------------+-----------+-----------+
//! | type | length and bytes, a number of 1 to | version   | CRC-64 of |
//! | 0    | 4 bytes, or a compressed string   | (2 bytes) | all this  |
//! +------+-----------------------------------+-----------+-----------+
//! ```
//! The first two bits of a length give its size, or say that something else than plain bytes follows. The
//! lengths are big endian; integers in the place of a string, the version and the checksum are little endian.

use std::borrow::Cow;

use crc::{CRC_64_REDIS, Crc, Digest, Table};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::StringValue;

use super::forms::STRING;
use crate::arguments::Parsed;
use crate::data::steps::{AtOnce, Pause};

pub(super) static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The version that Redis 7.0 writes. The format of strings never changed, so any version is accepted.
const VERSION: u16 = 10;
const VERSION_BYTES: usize = 2;

/// A long command checks or copies this much of a payload between two pauses.
pub(super) const STEP_BYTES: usize = 128 << 10;

/// Longer texts are not stored as integers.
const NUMBER_BYTES_MAX: usize = 11;

/// These mark something else than plain bytes.
pub(super) const INTEGER_8: u8 = 0xc0;
pub(super) const INTEGER_16: u8 = 0xc1;
pub(super) const INTEGER_32: u8 = 0xc2;
pub(super) const COMPRESSED: u8 = 0xc3;

/// The dump of a value: its head, how many bytes of the value follow, and its tail.
pub(super) fn encode(value: &StringValue<'_>) -> (Vec<u8>, usize, Vec<u8>) {
    let (mut out, mut bytes_count) = (vec![STRING], 0);
    let text = value
        .as_slice()
        .filter(|text| text.len() <= NUMBER_BYTES_MAX);
    let number = text.and_then(parse_i64);
    if let Some(number) = number.and_then(|number| i8::try_from(number).ok()) {
        out.push(INTEGER_8);
        out.extend(number.to_le_bytes());
    } else if let Some(number) = number.and_then(|number| i16::try_from(number).ok()) {
        out.push(INTEGER_16);
        out.extend(number.to_le_bytes());
    } else if let Some(number) = number.and_then(|number| i32::try_from(number).ok()) {
        out.push(INTEGER_32);
        out.extend(number.to_le_bytes());
    } else {
        write_length(value.len(), &mut out);
        bytes_count = value.len();
    }
    let tail = seal([&out[..]].into_iter().chain(value.parts_in(0..bytes_count)));
    (out, bytes_count, tail)
}

pub(super) fn write_length(length: usize, out: &mut Vec<u8>) {
    write_number(length as u64, out);
}

pub(super) fn write_text(text: &[u8], out: &mut Vec<u8>) {
    write_length(text.len(), out);
    out.extend_from_slice(text);
}

pub(super) fn write_number(number: u64, out: &mut Vec<u8>) {
    match number {
        ..0x40 => out.extend(&number.to_be_bytes()[7..]),
        0x40..0x4000 => out.extend(&(number | 0x4000).to_be_bytes()[6..]),
        0x4000..=0xffff_ffff => out.extend([0x80].iter().chain(&number.to_be_bytes()[4..])),
        _ => out.extend([0x81].into_iter().chain(number.to_be_bytes())),
    }
}

/// The version and the checksum that end a payload with these parts.
pub(super) fn seal<'a>(parts: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut checksum = CHECKSUM.digest();
    parts.for_each(|part| checksum.update(part));
    seal_digest(checksum)
}

/// Appends them to the joined parts of a payload.
pub fn seal_joined(payload: &mut Vec<u8>) {
    payload.extend(seal([&payload[..]].into_iter()));
}

/// The version and the checksum, from the checksum of the parts.
pub(super) fn seal_digest(mut checksum: Digest<'static, u64, Table<16>>) -> Vec<u8> {
    checksum.update(&VERSION.to_le_bytes());
    [
        &VERSION.to_le_bytes()[..],
        &checksum.finalize().to_le_bytes(),
    ]
    .concat()
}

/// Appends them to a payload.
pub(super) fn seal_in_steps(mut payload: Vec<u8>, steps: &mut impl Pause) -> Parsed<Vec<u8>> {
    payload.extend(seal_digest(digest_of(&payload, steps)?));
    Ok(payload)
}

fn digest_of(bytes: &[u8], steps: &mut impl Pause) -> Parsed<Digest<'static, u64, Table<16>>> {
    let mut digest = CHECKSUM.digest();
    for part in bytes.chunks(STEP_BYTES) {
        digest.update(part);
        steps.pause()?;
    }
    Ok(digest)
}

/// Checks a payload, and returns its type and what follows that.
pub(super) fn open<'a>(payload: &'a [u8], steps: &mut impl Pause) -> Parsed<(u8, &'a [u8])> {
    let (&form, content) = unseal_in_steps(payload, steps)?
        .split_first()
        .ok_or(CommandError::DumpFormat)?;
    Ok((form, content))
}

/// Checks a payload, and returns it without its version and checksum.
pub(super) fn unseal(payload: &[u8]) -> Parsed<&[u8]> {
    unseal_in_steps(payload, &mut AtOnce)
}

fn unseal_in_steps<'a>(payload: &'a [u8], steps: &mut impl Pause) -> Parsed<&'a [u8]> {
    let (checked, checksum) = { payload.split_last_chunk() }.ok_or(CommandError::DumpDamaged)?;
    let object = { checked.split_last_chunk::<VERSION_BYTES>() }
        .ok_or(CommandError::DumpDamaged)?
        .0;
    if digest_of(checked, steps)?.finalize() != u64::from_le_bytes(*checksum) {
        return Err(CommandError::DumpDamaged);
    }
    Ok(object)
}

/// Is asked before a string is read: about its length, and the memory that is allocated for it if it is compressed.
pub(super) type Allow<'a> = &'a mut dyn FnMut(usize, usize) -> Parsed<()>;

/// Takes a string from the front of `input`.
pub(super) fn read_string<'a>(input: &mut &'a [u8], allow: Allow<'_>) -> Parsed<Cow<'a, [u8]>> {
    let number = match **input {
        [INTEGER_8, a, ref rest @ ..] => Some((i8::from_le_bytes([a]).into(), rest)),
        [INTEGER_16, a, b, ref rest @ ..] => Some((i16::from_le_bytes([a, b]).into(), rest)),
        [INTEGER_32, a, b, c, d, ref rest @ ..] => Some((i32::from_le_bytes([a, b, c, d]), rest)),
        _ => None,
    };
    if let Some((number, rest)) = number {
        *input = rest;
        return Ok(number.to_string().into_bytes().into());
    }
    let compressed_count = match input.strip_prefix(&[COMPRESSED]) {
        Some(rest) => {
            *input = rest;
            Some(read_length(input)?)
        }
        None => None,
    };
    let bytes_count = read_length(input)?;
    allow(bytes_count, compressed_count.map_or(0, |_| bytes_count))?;
    let bytes = input.split_off(..compressed_count.unwrap_or(bytes_count));
    let string = match compressed_count {
        None => bytes.map(Cow::Borrowed),
        Some(_) => bytes
            .and_then(|bytes| decompress(bytes, bytes_count))
            .map(Cow::Owned),
    };
    string.ok_or(CommandError::DumpFormat)
}

/// Takes a length from the front of `input`.
pub(super) fn read_length(input: &mut &[u8]) -> Parsed<usize> {
    usize::try_from(read_number(input)?).map_err(|_| CommandError::DumpFormat)
}

/// The same for any number.
pub(super) fn read_number(input: &mut &[u8]) -> Parsed<u64> {
    let found = match **input {
        [first @ ..0x40, ref rest @ ..] => Some((first.into(), rest)),
        [first @ ..0x80, second, ref rest @ ..] => {
            Some((u64::from(first & 0x3f) << 8 | u64::from(second), rest))
        }
        [0x80, ref rest @ ..] => (rest.split_first_chunk())
            .map(|(length, rest)| (u32::from_be_bytes(*length).into(), rest)),
        [0x81, ref rest @ ..] => {
            (rest.split_first_chunk()).map(|(length, rest)| (u64::from_be_bytes(*length), rest))
        }
        _ => None,
    };
    let (number, rest) = found.ok_or(CommandError::DumpFormat)?;
    *input = rest;
    Ok(number)
}

/// Decompresses LZF: runs of plain bytes, and references to earlier output. `None` unless the result has
/// `bytes_count` bytes.
fn decompress(mut input: &[u8], bytes_count: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let Some((&control, rest)) = input.split_first() {
        if control < 0x20 {
            let (run, rest) = rest.split_at_checked(usize::from(control) + 1)?;
            out.extend_from_slice(run);
            input = rest;
        } else {
            let (more, rest) = match control >> 5 {
                7 => rest.split_first()?,
                _ => (&0, rest),
            };
            let (&low, rest) = rest.split_first()?;
            let distance = usize::from(control & 0x1f) << 8 | usize::from(low);
            let start = out.len().checked_sub(distance + 1)?;
            let count = usize::from(control >> 5) + usize::from(*more) + 2;
            // The reference may include bytes that it has just produced.
            (start..start + count).for_each(|at| out.push(out[at]));
            input = rest;
        }
        if out.len() > bytes_count {
            return None;
        }
    }
    (out.len() == bytes_count).then_some(out)
}

#[cfg(test)]
mod tests {
    use fulmar_protocol::CommandError;
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::{CHECKSUM, decompress};

    const BYTES_MAX: usize = 1_000;

    fn decode(payload: &[u8], bytes_max: usize) -> Result<Vec<u8>, CommandError> {
        let mut allow = |count, _| {
            (count <= bytes_max)
                .then_some(())
                .ok_or(CommandError::ValueTooLong)
        };
        match super::open(payload, &mut super::AtOnce)? {
            (super::STRING, mut content) => {
                super::read_string(&mut content, &mut allow).map(Vec::from)
            }
            _ => Err(CommandError::DumpOfOtherType),
        }
    }

    /// With the checksum that it needs.
    fn sealed(object: &[u8]) -> Vec<u8> {
        let checked = [object, &[10, 0]].concat();
        let checksum = CHECKSUM.checksum(&checked).to_le_bytes();
        [&checked[..], &checksum].concat()
    }

    #[test]
    fn what_redis_dumped_is_read() {
        // SET i 12345, and SET x with 100 times `x`, dumped by Redis 7.0.15.
        let number = b"\0\xc190\n\0\x9d\x94\xea'\x93\xfc\x08\xb9";
        assert_eq!(decode(number, BYTES_MAX), Ok(b"12345".to_vec()));
        let long = b"\x00\xc3\x09@d\x01xx\xe0W\x00\x01xx\x0a\x00]\xb7\xf6c\xbb\x08b_";
        assert_eq!(decode(long, BYTES_MAX), Ok(vec![b'x'; 100]));
        assert_eq!(decode(long, 99), Err(CommandError::ValueTooLong));
        for at in 0..long.len() {
            let mut damaged = long.to_vec();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged, BYTES_MAX), Err(CommandError::DumpDamaged));
            assert_eq!(
                decode(&long[..at], BYTES_MAX),
                Err(CommandError::DumpDamaged)
            );
        }
    }

    #[test]
    fn what_is_no_string_is_refused() {
        for (object, error) in [
            (&b""[..], CommandError::DumpFormat),
            (b"\0", CommandError::DumpFormat),
            (b"\0\x05abc", CommandError::DumpFormat),
            (
                b"\0\x81\xff\xff\xff\xff\xff\xff\xff\xff",
                CommandError::ValueTooLong,
            ),
            (b"\0\xc3\x04\x05\x20\x00\x00\x00", CommandError::DumpFormat),
            (b"\x01\x01a", CommandError::DumpOfOtherType),
        ] {
            assert_eq!(decode(&sealed(object), BYTES_MAX), Err(error), "{object:?}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_do_harm(object in vec(any::<u8>(), 0..60)) {
            let _ = decode(&sealed(&[&[0, 0xc3], &object[..]].concat()), BYTES_MAX);
            let _ = decode(&sealed(&object), BYTES_MAX);
            let _ = decompress(&object, 200);
        }
    }
}
