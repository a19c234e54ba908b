//! The payload of DUMP and RESTORE: a string in Redis's format.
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

use crc::{CRC_64_REDIS, Crc, Table};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::StringValue;

const CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The version that Redis 7.0 writes. The format of strings never changed, so any version is accepted.
const VERSION: u16 = 10;
const VERSION_BYTES: usize = 2;

/// The type of strings.
const STRING: u8 = 0;

/// Longer texts are not stored as integers.
const NUMBER_BYTES_MAX: usize = 11;

/// These mark something else than plain bytes.
const INTEGER_8: u8 = 0xc0;
const INTEGER_16: u8 = 0xc1;
const INTEGER_32: u8 = 0xc2;
const COMPRESSED: u8 = 0xc3;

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
        match u32::try_from(value.len()).expect("values are shorter") {
            length @ ..0x40 => out.extend(&length.to_be_bytes()[3..]),
            length @ ..0x4000 => out.extend(&(length | 0x4000).to_be_bytes()[2..]),
            length => {
                out.push(0x80);
                out.extend(length.to_be_bytes());
            }
        }
        bytes_count = value.len();
    }
    let mut checksum = CHECKSUM.digest();
    checksum.update(&out);
    value
        .parts_in(0..bytes_count)
        .for_each(|part| checksum.update(part));
    checksum.update(&VERSION.to_le_bytes());
    (
        out,
        bytes_count,
        [
            &VERSION.to_le_bytes()[..],
            &checksum.finalize().to_le_bytes(),
        ]
        .concat(),
    )
}

/// Decodes a dumped string. `allow` is asked about its length, and whether it is compressed.
pub(super) fn decode(
    payload: &[u8],
    allow: impl FnOnce(usize, bool) -> Result<(), CommandError>,
) -> Result<Cow<'_, [u8]>, CommandError> {
    let (checked, checksum) = { payload.split_last_chunk() }.ok_or(CommandError::DumpDamaged)?;
    let object = { checked.split_last_chunk::<VERSION_BYTES>() }
        .ok_or(CommandError::DumpDamaged)?
        .0;
    if CHECKSUM.checksum(checked) != u64::from_le_bytes(*checksum) {
        return Err(CommandError::DumpDamaged);
    }
    match object {
        [STRING, string @ ..] => read_string(string, allow)?.ok_or(CommandError::DumpFormat),
        [] => Err(CommandError::DumpFormat),
        _ => Err(CommandError::DumpOfOtherType),
    }
}

fn read_string(
    input: &[u8],
    allow: impl FnOnce(usize, bool) -> Result<(), CommandError>,
) -> Result<Option<Cow<'_, [u8]>>, CommandError> {
    let number = match *input {
        [INTEGER_8, a, ..] => Some(i8::from_le_bytes([a]).into()),
        [INTEGER_16, a, b, ..] => Some(i16::from_le_bytes([a, b]).into()),
        [INTEGER_32, a, b, c, d, ..] => Some(i32::from_le_bytes([a, b, c, d])),
        _ => None,
    };
    if let Some(number) = number {
        return Ok(Some(number.to_string().into_bytes().into()));
    }
    let (compressed_count, input) = match input {
        [COMPRESSED, rest @ ..] => match read_length(rest) {
            Some((count, rest)) => (Some(count), rest),
            None => return Ok(None),
        },
        _ => (None, input),
    };
    let Some((bytes_count, input)) = read_length(input) else {
        return Ok(None);
    };
    allow(bytes_count, compressed_count.is_some())?;
    let bytes = input.get(..compressed_count.unwrap_or(bytes_count));
    Ok(match compressed_count {
        None => bytes.map(Cow::Borrowed),
        Some(_) => bytes
            .and_then(|bytes| decompress(bytes, bytes_count))
            .map(Cow::Owned),
    })
}

fn read_length(input: &[u8]) -> Option<(usize, &[u8])> {
    let (length, rest) = match *input {
        [first @ ..0x40, ref rest @ ..] => (first.into(), rest),
        [first @ ..0x80, second, ref rest @ ..] => {
            (u64::from(first & 0x3f) << 8 | u64::from(second), rest)
        }
        [0x80, ref rest @ ..] => {
            let (length, rest) = rest.split_first_chunk()?;
            (u32::from_be_bytes(*length).into(), rest)
        }
        [0x81, ref rest @ ..] => {
            let (length, rest) = rest.split_first_chunk()?;
            (u64::from_be_bytes(*length), rest)
        }
        _ => return None,
    };
    Some((usize::try_from(length).ok()?, rest))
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
        let allow = |count, _| {
            (count <= bytes_max)
                .then_some(())
                .ok_or(CommandError::ValueTooLong)
        };
        super::decode(payload, allow).map(Vec::from)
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
