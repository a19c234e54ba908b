//! Commands on single bits of strings. Bit 0 is the highest of the first byte.

pub(super) mod fields;

use std::ops::Range;

use fulmar_engine::vectorized;
use fulmar_protocol::CommandError;
use fulmar_protocol::command::number;
use fulmar_protocol::resp::BULK_BYTES_MAX;
use fulmar_shard::{Content, Expiry, KeyEvent, StringValue};

use self::fields::{bit_field, bit_field_access};
use super::UNRESERVED_BYTES;
use super::strings::{cut_range, resolve_range};
use crate::arguments::{integer, is};
use crate::call::length;
use crate::table::declare::*;

const BITOP_KEYS: &[KeySpec] = &[
    KeySpec::at(2, &["OW", "update"]),
    KeySpec::range(3, -1, 1, &["RO", "access"]),
];
const BITFIELD_KEY: KeySpec =
    KeySpec::at(1, &["RW", "access", "update", "variable_flags"]).access_by(bit_field_access);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("setbit", 4), Group::Bitmap, STORES, Repeat::Never, Keys::first(&["RW", "access", "update"]), set_bit)
        .syntax("key offset (0|1)")
        .docs("2.2.0", "O(1)", "Write one bit, and reply with its old value"),
    read(("getbit", 3), Group::Bitmap, FAST, Keys::first(&["RO", "access"]), get_bit)
        .syntax("key offset")
        .docs("2.2.0", "O(1)", "Read one bit"),
    read(("bitcount", -2), Group::Bitmap, SLOW, Keys::first(&["RO", "access"]), bit_count)
        .syntax("key [start stop [BYTE|BIT]]")
        .docs("2.6.0", "O(bytes)", "Tell how many bits are 1"),
    read(("bitpos", -3), Group::Bitmap, SLOW, Keys::first(&["RO", "access"]), bit_pos)
        .syntax("key (0|1) [start [stop [BYTE|BIT]]]")
        .docs("2.8.7", "O(bytes)", "Tell where the first 0 or 1 is"),
    write(("bitop", -4), Group::Bitmap, STORES, Repeat::Never, Keys::Together(BITOP_KEYS), bit_op)
        .syntax("(AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE) destination key...")
        .docs("2.6.0", "O(bytes)", "Combine strings bit by bit, and store the result"),
    write(("bitfield", -2), Group::Bitmap, STORES, Repeat::Never, Keys::One(BITFIELD_KEY), |call| bit_field(call, true))
        .syntax("key [GET encoding offset|(SET|INCRBY) encoding offset integer|OVERFLOW (WRAP|SAT|FAIL)]...")
        .docs("3.2.0", "O(operations)", "Read, write and add to integers of any width within a string"),
    read(("bitfield_ro", -2), Group::Bitmap, FAST, Keys::first(&["RO", "access"]), |call| bit_field(call, false))
        .syntax("key [GET encoding offset]...")
        .docs("6.0.0", "O(operations)", "Read integers of any width within a string"),
];

/// What BITOP does with values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BitOperation {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first value that no other has.
    Diff,
    /// The bits of the other values that the first lacks.
    Diff1,
    /// The bits of the first value that some other has.
    AndOr,
    /// The bits that exactly one value has.
    One,
}

/// The part of a value in which bits are counted or searched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BitRange {
    /// The first; negative: from the end.
    start: i64,
    /// The last one, inclusive; `None`: the end of the value, behind which a search finds zeros.
    end: Option<i64>,
    /// `start` and `end` are bits, not bytes.
    counts_bits: bool,
}

fn set_bit(call: &mut Call<'_>) -> Replied {
    let offset = bit_offset(call.args[2], None)?;
    let is_set = match call.args[3] {
        b"0" => false,
        b"1" => true,
        _ => return Err(CommandError::BitValue),
    };
    let (mut entry, at) = (call.keys.entry(call.args[1]), offset / 8);
    if at >= entry.value_bytes_max() {
        return Err(CommandError::BitOffset);
    }
    let old = entry.use_string()?.and_then(|value| byte_at(&value, at));
    let byte = old.unwrap_or(0);
    let new = match is_set {
        true => byte | bit(offset),
        false => byte & !bit(offset),
    };
    if old != Some(new) {
        entry.write_at(at, &[new], KeyEvent::SetBit)?;
    }
    call.reply_integer(byte & bit(offset) != 0)
}

fn get_bit(call: &mut Call<'_>) -> Replied {
    let offset = bit_offset(call.args[2], None)?;
    let byte = call
        .keys
        .entry(call.args[1])
        .read_string(|value| byte_at(value, offset / 8))?;
    call.reply_integer(byte.flatten().is_some_and(|byte| byte & bit(offset) != 0))
}

fn bit_count(call: &mut Call<'_>) -> Replied {
    let range = BitRange::to_count(&call.args[2..])?;
    let count = call.keys.entry(call.args[1]).read_string(|value| {
        let all = 0..value.len() * 8;
        let bits = range.map_or(all, |range| bits_in(range, value, resolve_range));
        count_ones(value, &bits)
    })?;
    call.reply_count(count.unwrap_or(0))
}

fn bit_pos(call: &mut Call<'_>) -> Replied {
    let is_set = match integer(call.args[2])? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::BitWanted),
    };
    let range = BitRange::to_search(&call.args[3..])?;
    let found = call.keys.entry(call.args[1]).read_string(|value| {
        let bits = bits_in(range, value, cut_range);
        let behind = (!is_set && range.end.is_none() && !bits.is_empty()).then_some(bits.end);
        find_bit(value, &bits, is_set).or(behind).map_or(-1, length)
    })?;
    // A missing key is a value of zeros.
    call.reply_integer(found.unwrap_or_else(|| -i64::from(is_set)))
}

fn bit_op(call: &mut Call<'_>) -> Replied {
    let (name, keys) = (call.args[1], &call.args[3..]);
    let operation = match name {
        _ if is(name, b"AND") => BitOperation::And,
        _ if is(name, b"OR") => BitOperation::Or,
        _ if is(name, b"XOR") => BitOperation::Xor,
        _ if is(name, b"NOT") && keys.len() > 1 => return Err(CommandError::BitNotKeys),
        _ if is(name, b"NOT") => BitOperation::Not,
        _ if is(name, b"DIFF") => BitOperation::Diff,
        _ if is(name, b"DIFF1") => BitOperation::Diff1,
        _ if is(name, b"ANDOR") => BitOperation::AndOr,
        _ if is(name, b"ONE") => BitOperation::One,
        _ => return Err(CommandError::Syntax),
    };
    let unites_others = matches!(
        operation,
        BitOperation::Diff | BitOperation::Diff1 | BitOperation::AndOr
    );
    if unites_others && keys.len() < 2 {
        let text = [
            b"ERR BITOP ",
            &name.to_ascii_uppercase()[..],
            b" must be called with at least two source keys.",
        ];
        return Err(CommandError::script(text.concat()));
    }
    let buffers_count = 1 + usize::from(operation == BitOperation::One);
    let len = reserve_for_operands(call, keys, buffers_count)?;
    let (mut result, mut repeated) = (Vec::with_capacity(len), Vec::new());
    // The first value is copied, unless it is to be merged with the union of all others.
    let (last, first) = keys.split_at(usize::from(unites_others));
    for (number, key) in first.iter().chain(last).enumerate() {
        let operation = match operation {
            _ if unites_others && number < first.len() => BitOperation::Or,
            operation => operation,
        };
        let bytes_count = call.keys.entry(key).read_string(|value| {
            if operation == BitOperation::Not {
                value.parts().for_each(|part| {
                    vectorized(
                        #[inline(always)]
                        || result.extend(part.iter().map(|byte| !byte)),
                    );
                });
                return value.len();
            } else if number == 0 {
                value.copy_to(&mut result);
                return value.len();
            }
            result.resize(result.len().max(value.len()), 0);
            let mut at = 0;
            for part in value.parts() {
                if operation == BitOperation::One {
                    repeated.resize(len.max(result.len()), 0);
                    let both = result[at..].iter().zip(part).map(|(old, new)| old & new);
                    repeated[at..]
                        .iter_mut()
                        .zip(both)
                        .for_each(|(into, both)| *into |= both);
                }
                merge(operation, &mut result[at..], part);
                at += part.len();
            }
            value.len()
        })?;
        if matches!(
            operation,
            BitOperation::And | BitOperation::AndOr | BitOperation::Diff
        ) {
            result[bytes_count.unwrap_or(0)..].fill(0);
        }
    }
    repeated.truncate(result.len());
    merge(BitOperation::Diff1, &mut result, &repeated);
    let mut target = call.keys.entry(call.args[2]);
    if result.is_empty() {
        target.delete();
    } else {
        target.store_string(Content::Bytes(&result), Expiry::Never, Some(KeyEvent::Set))?;
    }
    call.reply_count(result.len())
}

/// Reserves buffers for BITOP that are as long as its longest operand, and returns that length.
fn reserve_for_operands(call: &mut Call<'_>, keys: &[&[u8]], count: usize) -> Parsed<usize> {
    let mut len = 0;
    for key in keys {
        let entry = call.keys.entry(key);
        len = len.max(entry.peek_string()?.map_or(0, |value| value.len()));
    }
    if len > UNRESERVED_BYTES {
        call.keys.entry(call.args[2]).require_room_for(len)?;
        call.keys
            .keeping_all(keys, |all| all.reserve(count * len))?;
    }
    Ok(len)
}

impl BitRange {
    /// Reads the range of BITCOUNT; `None`: the whole value.
    fn to_count(options: &[&[u8]]) -> Parsed<Option<Self>> {
        let (start, end, unit) = match *options {
            [] => return Ok(None),
            [start, end] => (start, end, None),
            [start, end, unit] => (start, end, Some(unit)),
            _ => return Err(CommandError::Syntax),
        };
        Ok(Some(Self {
            start: integer(start)?,
            end: Some(integer(end)?),
            counts_bits: unit.map_or(Ok(false), counts_bits)?,
        }))
    }

    /// Reads the range of BITPOS.
    fn to_search(options: &[&[u8]]) -> Parsed<Self> {
        let (start, end, unit) = match *options {
            [] => (&b"0"[..], None, None),
            [start] => (start, None, None),
            [start, end] => (start, Some(end), None),
            [start, end, unit] => (start, Some(end), Some(unit)),
            _ => return Err(CommandError::Syntax),
        };
        let start = integer(start)?;
        let counts_bits = unit.map_or(Ok(false), counts_bits)?;
        Ok(Self {
            start,
            end: end.map(integer).transpose()?,
            counts_bits,
        })
    }
}

fn counts_bits(unit: &[u8]) -> Parsed<bool> {
    match unit {
        _ if is(unit, b"BIT") => Ok(true),
        _ if is(unit, b"BYTE") => Ok(false),
        _ => Err(CommandError::Syntax),
    }
}

/// The offset of a bit inside the longest value. For a field of this many `bits` it may also count fields:
/// `#1`.
fn bit_offset(text: &[u8], bits: Option<u8>) -> Parsed<usize> {
    let (number, unit) = match (text, bits) {
        ([b'#', number @ ..], Some(bits)) => (number, usize::from(bits)),
        _ => (text, 1),
    };
    let number = number::parse_i64(number).and_then(|number| usize::try_from(number).ok());
    { number.and_then(|number| number.checked_mul(unit)) }
        .filter(|offset| offset / 8 < BULK_BYTES_MAX)
        .ok_or(CommandError::BitOffset)
}

/// The mask of a bit in its byte.
fn bit(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}

fn byte_at(value: &StringValue<'_>, at: usize) -> Option<u8> {
    value.parts_in(at..at + 1).flatten().next().copied()
}

/// The bits of a value that a range selects.
fn bits_in(
    range: BitRange,
    value: &StringValue<'_>,
    resolve: fn(i64, i64, usize) -> Range<usize>,
) -> Range<usize> {
    let unit = if range.counts_bits { 1 } else { 8 };
    let units = resolve(range.start, range.end.unwrap_or(-1), value.len() * 8 / unit);
    units.start * unit..units.end * unit
}

fn count_ones(value: &StringValue<'_>, bits: &Range<usize>) -> usize {
    let parts = value.parts_in(bits.start / 8..bits.end.div_ceil(8));
    let ones = parts.map(|part| {
        vectorized(
            #[inline(always)]
            || ones_in(part),
        )
    });
    // The bits of the first and the last byte that are outside the range.
    let outside = |at: usize, mask: u8| {
        let byte = byte_at(value, at / 8).unwrap_or(0);
        (byte & mask).count_ones() as usize
    };
    let before = outside(bits.start, !(0xff >> (bits.start % 8)));
    let behind = match bits.end % 8 {
        0 => 0,
        used => outside(bits.end, 0xff >> used),
    };
    ones.sum::<usize>() - before - behind
}

/// The first bit in a range that has the value `is_set`.
fn find_bit(value: &StringValue<'_>, bits: &Range<usize>, is_set: bool) -> Option<usize> {
    // After this, the wanted bit is always a one.
    let flip = if is_set { 0 } else { 0xff };
    let mut at = bits.start / 8 * 8;
    let mut mask = 0xff >> (bits.start % 8);
    for part in value.parts_in(bits.start / 8..bits.end.div_ceil(8)) {
        let mut rest = part;
        while let Some((&byte, behind)) = rest.split_first() {
            let wanted = (byte ^ flip) & mask;
            if wanted != 0 {
                let found = at + wanted.leading_zeros() as usize;
                return (found < bits.end).then_some(found);
            }
            mask = 0xff;
            let skipped = vectorized(
                #[inline(always)]
                || {
                    let blocks_bytes = equal_bytes::<256>(behind, flip);
                    blocks_bytes + equal_bytes::<8>(&behind[blocks_bytes..], flip)
                },
            );
            at += 8 + skipped * 8;
            rest = &behind[skipped..];
        }
    }
    None
}

/// The length of the first blocks of `N` bytes that are all `wanted`.
#[inline(always)]
fn equal_bytes<const N: usize>(bytes: &[u8], wanted: u8) -> usize {
    let mut count = 0;
    for block in bytes.as_chunks::<N>().0 {
        if block
            .iter()
            .fold(0, |others, byte| others | (byte ^ wanted))
            != 0
        {
            break;
        }
        count += N;
    }
    count
}

/// Adds eight words bit by bit before it counts one: Muła, Kurz and Lemire, "Faster Population Counts Using AVX2 Instructions".
#[inline(always)]
fn ones_in(bytes: &[u8]) -> usize {
    const LANES: usize = 16;
    let add = |sum: &mut u64, one: u64, other: u64| {
        let (carry, odd) = (one & other, one ^ other);
        carry | std::mem::replace(sum, *sum ^ odd) & odd
    };
    // No load spans two cache lines then.
    let (head, bytes) = bytes.split_at(if bytes.len() < 4_096 {
        0
    } else {
        bytes.as_ptr().align_offset(32)
    });
    let (words, tail) = bytes.as_chunks::<8>();
    let (blocks, rest) = words.as_chunks::<{ 8 * LANES }>();
    let [mut ones, mut twos, mut fours, mut eights_count] = [[0_u64; LANES]; 4];
    for block in blocks {
        for lane in 0..LANES {
            let word = |row: usize| u64::from_le_bytes(block[row * LANES + lane]);
            let mut pair = |row| add(&mut ones[lane], word(row), word(row + 1));
            let (low, high) = (
                add(&mut twos[lane], pair(0), pair(2)),
                add(&mut twos[lane], pair(4), pair(6)),
            );
            eights_count[lane] += u64::from(add(&mut fours[lane], low, high).count_ones());
        }
    }
    let mut count = 0;
    for lane in (0..LANES).filter(|_| !blocks.is_empty()) {
        count += 8 * eights_count[lane]
            + u64::from(
                4 * fours[lane].count_ones()
                    + 2 * twos[lane].count_ones()
                    + ones[lane].count_ones(),
            );
    }
    for &word in rest {
        count += u64::from(u64::from_le_bytes(word).count_ones());
    }
    for byte in head.iter().chain(tail) {
        count += u64::from(byte.count_ones());
    }
    usize::try_from(count).expect("64 bits")
}

fn merge(operation: BitOperation, into: &mut [u8], from: &[u8]) {
    fn each(into: &mut [u8], from: &[u8], merged: impl Fn(u8, u8) -> u8) {
        vectorized(
            #[inline(always)]
            move || {
                for (into, &from) in into.iter_mut().zip(from) {
                    *into = merged(*into, from);
                }
            },
        );
    }
    match operation {
        BitOperation::Diff => each(into, from, |into, from| from & !into),
        BitOperation::Diff1 => each(into, from, |into, from| into & !from),
        BitOperation::And | BitOperation::AndOr => each(into, from, |into, from| into & from),
        BitOperation::Or | BitOperation::One => each(into, from, |into, from| into | from),
        BitOperation::Xor => each(into, from, |into, from| into ^ from),
        BitOperation::Not => each(into, from, |_, from| !from),
    }
}

#[cfg(test)]
mod tests {
    use super::{ones_in, vectorized};

    #[test]
    fn bits_are_counted_at_any_length_and_alignment() {
        let mut bytes = vec![0xff; 10_000];
        fastrand::Rng::with_seed(1).fill(&mut bytes[..7_000]);
        for part in (0..300).map(|step| &bytes[step % 33..][..step * 33]) {
            let count = part
                .iter()
                .map(|byte| byte.count_ones() as usize)
                .sum::<usize>();
            assert_eq!(
                [
                    ones_in(part),
                    vectorized(
                        #[inline(always)]
                        || ones_in(part)
                    )
                ],
                [count; 2]
            );
        }
    }
}
