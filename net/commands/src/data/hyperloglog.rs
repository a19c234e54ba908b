//! HyperLogLog: estimates of the number of different elements, in strings of Redis's format.
//!
//! ```text
//! HYLL | form | 3 unused | count 8, whose highest bit says that it is outdated | registers
//! dense    16,384 registers of 6 bits, the lowest bits first
//! sparse   runs: 00xxxxxx and 01xxxxxx xxxxxxxx of zeros, 1vvvvvxx of a value; both numbers less 1
//! ```
//! The estimator is from Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).

use fulmar_protocol::CommandError;
use fulmar_shard::{Content, Expiry, Extent, KeyEvent, StringValue};

use crate::table::declare::*;

const INDEX_BITS: u32 = 14;
const REGISTERS_COUNT: usize = 1 << INDEX_BITS;
/// The bits of a hash in which zeros are counted.
const COUNTED_BITS: usize = 64 - INDEX_BITS as usize;

const MAGIC: &[u8; 4] = b"HYLL";
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const HEADER_BYTES: usize = 16;
const OUTDATED: u8 = 0x80;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS_COUNT * 6 / 8;
const SPARSE_BYTES_MAX: usize = 3_000;
const SPARSE_VALUE_MAX: u8 = 32;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("pfadd", -2), Group::HyperLogLog, STORES.and(FAST), Repeat::Never, Keys::first(&["RW", "insert"]), add)
        .syntax("key [element]...")
        .docs("2.8.9", "O(1) for each element", "Add elements to an estimate"),
    read(("pfcount", -2), Group::HyperLogLog, SLOW, Keys::One(KeySpec::range(1, -1, 1, &["RW", "access"])), count)
        .syntax("key...")
        .docs("2.8.9", "O(keys)", "Estimate the number of different elements of all keys"),
    write(("pfmerge", -2), Group::HyperLogLog, STORES, Repeat::Never,
        Keys::Together(&[KeySpec::at(1, &["RW", "access", "insert"]), KeySpec::range(2, -1, 1, &["RO", "access"])]), merge)
        .syntax("destination [key]...")
        .docs("2.8.9", "O(keys)", "Add other estimates to one"),
];

/// The index of a register that is not 0, and its value.
type Register = (usize, u8);

/// MurmurHash64A, with Redis's seed.
fn hash(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |number: u64| number ^ number >> 47;
    let (words, tail) = bytes.as_chunks();
    let mut hash = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for &word in words {
        let mixed = fold(u64::from_le_bytes(word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ mixed).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        hash = (hash
            ^ tail
                .iter()
                .rfold(0, |word, &byte| word << 8 | u64::from(byte)))
        .wrapping_mul(FACTOR);
    }
    fold(fold(hash).wrapping_mul(FACTOR))
}

#[expect(clippy::cast_possible_truncation, reason = "both are small")]
fn register_of(element: &[u8]) -> Register {
    let hash = hash(element);
    let zeros = (hash >> INDEX_BITS | 1 << COUNTED_BITS).trailing_zeros();
    (hash as usize % REGISTERS_COUNT, zeros as u8 + 1)
}

/// Checks a value's header. True if it is dense.
fn is_dense(value: &StringValue<'_>) -> Parsed<bool> {
    let head = || {
        value
            .parts_in(0..value.len().min(MAGIC.len() + 1))
            .flatten()
    };
    let has_form = |form| head().eq(MAGIC.iter().chain(&[form]));
    match value.len() {
        DENSE_BYTES if has_form(DENSE) => Ok(true),
        HEADER_BYTES.. if has_form(SPARSE) => Ok(false),
        _ => Err(CommandError::script(
            "WRONGTYPE Key is not a valid HyperLogLog string value.",
        )),
    }
}

/// Visits the registers of a value that are not 0, in their order.
fn decode(value: &StringValue<'_>, mut visit: impl FnMut(Register)) -> Replied {
    if is_dense(value)? {
        for (group, &[a, b, c]) in value.to_vec()[HEADER_BYTES..]
            .as_chunks()
            .0
            .iter()
            .enumerate()
        {
            let values = [
                a & 63,
                (a >> 6 | b << 2) & 63,
                (b >> 4 | c << 4) & 63,
                c >> 2,
            ];
            (4 * group..)
                .zip(values)
                .filter(|&(_, value)| value > 0)
                .for_each(&mut visit);
        }
        return Ok(());
    }
    let (mut bytes, mut index) = (value.parts_in(HEADER_BYTES..value.len()).flatten(), 0);
    while let Some(&first) = bytes.next().filter(|_| index <= REGISTERS_COUNT) {
        index += 1 + match first {
            ..0x40 => usize::from(first),
            0x40..0x80 => {
                usize::from(first & 0x3f) << 8
                    | bytes.next().map_or(REGISTERS_COUNT, |&low| low.into())
            }
            _ => {
                let run = index..REGISTERS_COUNT.min(index + 1 + usize::from(first & 3));
                run.for_each(|index| visit((index, (first >> 2 & 31) + 1)));
                usize::from(first & 3)
            }
        };
    }
    let corrupted = || CommandError::script("INVALIDOBJ Corrupted HLL object detected");
    (index == REGISTERS_COUNT)
        .then_some(())
        .ok_or_else(corrupted)
}

fn header(form: u8) -> Vec<u8> {
    [&MAGIC[..], &[form], &[0; 10], &[OUTDATED]].concat()
}

/// The sparse form of sorted registers, if they fit that.
fn encode_sparse(registers: &[Register]) -> Option<Vec<u8>> {
    let (mut out, mut next) = (header(SPARSE), 0);
    let write_zeros = |count: usize, out: &mut Vec<u8>| match count.wrapping_sub(1).to_le_bytes() {
        _ if count == 0 => {}
        [low @ ..0x40, 0, ..] => out.push(low),
        [low, high, ..] => out.extend([0x40 | high, low]),
    };
    let runs = registers.chunk_by(|one, next| (one.0 + 1, one.1) == *next);
    for run in runs.flat_map(|run| run.chunks(4)) {
        let (index, value) = Some(run[0])
            .filter(|one| one.1 <= SPARSE_VALUE_MAX && out.len() <= SPARSE_BYTES_MAX)?;
        write_zeros(index - next, &mut out);
        out.push(0x80 | (value - 1) << 2 | (run.len() - 1).to_le_bytes()[0]);
        next = index + run.len();
    }
    write_zeros(REGISTERS_COUNT - next, &mut out);
    Some(out)
}

/// The offset of the two bytes that have a dense register, and its shift in them. The last register has one byte.
fn place_of(index: usize) -> (usize, usize) {
    let bit = 6 * index;
    let offset = (HEADER_BYTES + bit / 8).min(DENSE_BYTES - 2);
    (offset, bit - 8 * (offset - HEADER_BYTES))
}

fn store(call: &mut Call<'_>, registers: &[Register]) -> Replied {
    let bytes = encode_sparse(registers).unwrap_or_else(|| {
        let mut out = header(DENSE);
        out.resize(DENSE_BYTES, 0);
        for &(index, value) in registers {
            let (offset, shift) = place_of(index);
            let [low, high] = (u16::from(value) << shift).to_le_bytes();
            (out[offset], out[offset + 1]) = (out[offset] | low, out[offset + 1] | high);
        }
        out
    });
    (call.keys.entry(call.args[1])).store_string(
        Content::Bytes(&bytes),
        Expiry::Keep,
        Some(KeyEvent::PfAdd),
    )
}

fn add(call: &mut Call<'_>) -> Replied {
    let (entry, mut registers) = (call.keys.entry(call.args[1]), Vec::new());
    let mut has_changed = match entry.peek_string()? {
        Some(value) if is_dense(&value)? => return add_to_dense(call),
        Some(value) => decode(&value, |register| registers.push(register)).map(|()| false)?,
        None => true,
    };
    for (index, value) in call.args[2..].iter().map(|element| register_of(element)) {
        match registers.binary_search_by_key(&index, |one| one.0) {
            Ok(at) if registers[at].1 >= value => continue,
            Ok(at) => registers[at].1 = value,
            Err(at) => registers.insert(at, (index, value)),
        }
        has_changed = true;
    }
    match has_changed {
        true => store(call, &registers)?,
        false => _ = call.keys.entry(call.args[1]).touch(),
    }
    call.reply_integer(has_changed)
}

/// Only the bytes that change are written, and sent to replicas.
fn add_to_dense(call: &mut Call<'_>) -> Replied {
    let (mut entry, elements, mut has_changed) =
        (call.keys.entry(call.args[1]), &call.args[2..], false);
    let extent = Extent {
        writes_count: elements.len() + 1,
        bytes_count: 2 * elements.len() + 1,
    };
    entry.touch();
    entry.edit(KeyEvent::PfAdd, extent, |edit| -> Replied {
        for (index, value) in elements.iter().map(|element| register_of(element)) {
            let ((offset, shift), string) = (
                place_of(index),
                edit.string().ok_or(CommandError::OutOfMemory)?,
            );
            let mut bytes = string.parts_in(offset..offset + 2).flatten().copied();
            let word = u16::from_le_bytes([(); 2].map(|()| bytes.next().unwrap_or(0)));
            drop(bytes);
            if word >> shift & 63 < value.into() {
                if !std::mem::replace(&mut has_changed, true) {
                    edit.write(HEADER_BYTES - 1, &[OUTDATED])?;
                }
                edit.write(
                    offset,
                    &(word & !(63 << shift) | u16::from(value) << shift).to_le_bytes(),
                )?;
            }
        }
        Ok(())
    })?;
    call.reply_integer(has_changed)
}

/// The highest value of each register in all keys.
fn union(call: &mut Call<'_>) -> Parsed<Vec<Register>> {
    let mut values = vec![0; REGISTERS_COUNT];
    for key in &call.args[1..] {
        let mut raise = |(index, value): Register| values[index] = value.max(values[index]);
        call.keys
            .entry(key)
            .read_string(|value| decode(value, &mut raise))?
            .transpose()?;
    }
    Ok(values
        .into_iter()
        .enumerate()
        .filter(|&(_, value)| value > 0)
        .collect())
}

fn merge(call: &mut Call<'_>) -> Replied {
    let registers = union(call)?;
    store(call, &registers)?;
    call.reply_ok()
}

fn count(call: &mut Call<'_>) -> Replied {
    let mut histogram = [0_u32; 64];
    let mut note = |(_, value): Register| histogram[usize::from(value)] += 1;
    match call.args[1..] {
        [key] => {
            _ = call
                .keys
                .entry(key)
                .read_string(|value| decode(value, note))?
                .transpose()?;
        }
        _ => union(call)?.into_iter().for_each(&mut note),
    }
    call.reply_integer(estimate(&histogram))
}

/// Adds the terms that `next` makes, until the sum no longer changes.
fn series(mut sum: f64, mut next: impl FnMut() -> f64) -> f64 {
    loop {
        let before = sum;
        sum += next();
        if sum == before {
            return sum;
        }
    }
}

/// `histogram` has the number of registers with each value but 0.
#[expect(clippy::cast_possible_truncation, reason = "it saturates")]
fn estimate(histogram: &[u32; 64]) -> i64 {
    let all = f64::from(1_u32 << INDEX_BITS);
    let (mut zeros, mut weight) = (1.0 - f64::from(histogram.iter().sum::<u32>()) / all, 0.5);
    if zeros == 1.0 {
        return 0;
    }
    let sigma = series(zeros, || {
        (zeros, weight) = (zeros * zeros, 2.0 * weight);
        zeros * weight
    });
    let (mut rest, mut weight) = (1.0 - f64::from(histogram[COUNTED_BITS + 1]) / all, 1.0);
    let tau = series(1.0 - rest, || {
        (rest, weight) = (rest.sqrt(), weight / 2.0);
        -(1.0 - rest).powi(2) * weight
    }) / 3.0;
    let middle = (histogram[1..=COUNTED_BITS].iter())
        .rfold(all * tau, |sum, &count| f64::midpoint(sum, count.into()));
    (0.5 / std::f64::consts::LN_2 * all * all / (middle + all * sigma)).round() as i64
}
