//! HyperLogLog: estimates of the number of different elements, in strings of Redis's format.
//!
//! ```text
//! HYLL | form | 3 unused | count 8, whose highest bit says that it is outdated | registers
//! dense    16,384 registers of 6 bits, the lowest bits first
//! sparse   runs: 00xxxxxx and 01xxxxxx xxxxxxxx of zeros, 1vvvvvxx of a value; both numbers less 1
//! ```
//! The estimator is from Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).

mod registers;

use std::borrow::Cow;
use std::ops::Range;

use fulmar_protocol::CommandError;
use fulmar_shard::{Content, Expiry, Extent, KeyEvent, StringValue};

use self::registers::Registers;
use crate::table::declare::*;

const INDEX_BITS: u32 = 14;
const REGISTERS_COUNT: usize = 1 << INDEX_BITS;
const ALL: f64 = (1 << INDEX_BITS) as f64;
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
        .docs("2.8.9", "O(1) for each element", "Add elements to a HyperLogLog"),
    read(("pfcount", -2), Group::HyperLogLog, SLOW, Keys::One(KeySpec::range(1, -1, 1, &["RW", "access"])), count)
        .syntax("key...")
        .docs("2.8.9", "O(keys)", "Estimate how many distinct elements the given keys have together"),
    write(("pfmerge", -2), Group::HyperLogLog, STORES, Repeat::Never,
        Keys::Together(&[KeySpec::at(1, &["RW", "access", "insert"]), KeySpec::range(2, -1, 1, &["RO", "access"])]), merge)
        .syntax("destination [key]...")
        .docs("2.8.9", "O(keys)", "Merge HyperLogLogs into the destination"),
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
    let head = value
        .parts()
        .next()
        .filter(|head| head.len() > MAGIC.len())
        .map_or_else(
            || {
                value
                    .parts()
                    .flatten()
                    .take(MAGIC.len() + 1)
                    .copied()
                    .collect()
            },
            Cow::Borrowed,
        );
    let has_form = |form| head.starts_with(MAGIC) && head[MAGIC.len()] == form;
    match value.len() {
        DENSE_BYTES if has_form(DENSE) => Ok(true),
        HEADER_BYTES.. if has_form(SPARSE) => Ok(false),
        _ => Err(CommandError::script(
            "WRONGTYPE Key is not a valid HyperLogLog string value.",
        )),
    }
}

/// What follows the header. A sparse value with more than two bytes for a register is corrupted, whatever they are.
fn body<'a>(value: &'a StringValue<'_>) -> Cow<'a, [u8]> {
    let range = HEADER_BYTES..value.len().min(HEADER_BYTES + 2 * REGISTERS_COUNT + 2);
    match value.parts_in(range.clone()).next() {
        Some(all) if all.len() == range.len() => all.into(),
        _ => Vec::from_iter(value.parts_in(range)).concat().into(),
    }
}

/// Visits the registers of a sparse value that are not 0, in their order.
fn decode_sparse(body: &[u8], mut visit: impl FnMut(Register)) -> Replied {
    let (mut bytes, mut index) = (body.iter(), 0);
    while let Some(&first) = bytes.next().filter(|_| index <= REGISTERS_COUNT) {
        index += 1 + match first {
            ..0x40 => usize::from(first),
            0x40..0x80 => {
                usize::from(first & 0x3f) << 8
                    | bytes.next().map_or(REGISTERS_COUNT, |&low| low.into())
            }
            _ if first & 3 == 0 && index < REGISTERS_COUNT => {
                visit((index, (first >> 2 & 31) + 1));
                0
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

/// The run of a sparse value that has a register: its bytes, its registers and their value.
fn find_run(body: &[u8], index: usize) -> Option<(Range<usize>, Range<usize>, u8)> {
    let (mut at, mut start) = (0, 0);
    loop {
        while let Some(count) = body
            .get(at..)?
            .first_chunk()
            .copied()
            .and_then(registers_in)
            && start + count <= index
        {
            (at, start) = (at + 8, start + count);
        }
        let first = *body.get(at)?;
        let (bytes_count, count) = match first {
            0x40..0x80 => (
                2,
                usize::from(first & 0x3f) << 8 | usize::from(*body.get(at + 1)?),
            ),
            _ => (1, usize::from(first & if first < 0x40 { 0x3f } else { 3 })),
        };
        if index <= start + count {
            return Some((
                at..at + bytes_count,
                start..start + count + 1,
                if first < 0x80 {
                    0
                } else {
                    (first >> 2 & 31) + 1
                },
            ));
        }
        (at, start) = (at + bytes_count, start + count + 1);
    }
}

/// The number of registers in eight runs of one byte; `None` if a run has two.
#[inline]
fn registers_in(runs: [u8; 8]) -> Option<usize> {
    const EACH: u64 = u64::MAX / 0xff;
    const EACH_PAIR: u64 = u64::MAX / 0xffff;
    let word = u64::from_le_bytes(runs);
    let of_zeros = !word >> 7 & EACH;
    let counts = word & ((of_zeros * 0x3f) | (EACH * 3));
    let pairs = (counts + (counts >> 8)) & (EACH_PAIR * 0xff);
    (of_zeros & word >> 6 == 0).then_some(8 + (pairs.wrapping_mul(EACH_PAIR) >> 48) as usize)
}

fn write_zeros(count: usize, out: &mut Vec<u8>) {
    match count.wrapping_sub(1).to_le_bytes() {
        _ if count == 0 => {}
        [low @ ..0x40, 0, ..] => out.push(low),
        [low, high, ..] => out.extend([0x40 | high, low]),
    }
}

fn header(form: u8) -> Vec<u8> {
    [&MAGIC[..], &[form], &[0; 10], &[OUTDATED]].concat()
}

/// The sparse form of sorted registers, if they fit that.
fn encode_sparse(registers: &[Register]) -> Option<Vec<u8>> {
    let (mut out, mut next) = (header(SPARSE), 0);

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

fn encode_dense(registers: &Registers) -> Vec<u8> {
    let mut out = header(DENSE);
    out.resize(DENSE_BYTES, 0);
    registers.write_dense(&mut out[HEADER_BYTES..]);
    out
}

fn encode(registers: &[Register]) -> Vec<u8> {
    encode_sparse(registers).unwrap_or_else(|| {
        let mut all = Registers::EMPTY;
        registers.iter().for_each(|&one| all.raise(one));
        encode_dense(&all)
    })
}

fn store(call: &mut Call<'_>, bytes: &[u8]) -> Replied {
    (call.keys.entry(call.args[1])).store_string(
        Content::Bytes(bytes),
        Expiry::Keep,
        Some(KeyEvent::PfAdd),
    )
}

fn add(call: &mut Call<'_>) -> Replied {
    let (mut entry, elements) = (call.keys.entry(call.args[1]), &call.args[2..]);
    let changed = match entry.use_string()? {
        Some(value) if is_dense(&value)? => return add_to_dense(call),
        Some(value) => add_to_sparse(&body(&value), elements)?,
        None => Some(add_to_sorted(Vec::new(), elements).unwrap_or_else(|| encode(&[]))),
    };
    if let Some(bytes) = &changed {
        store(call, bytes)?;
    }
    call.reply_integer(changed.is_some())
}

/// The new value, if it changes. One element mostly changes nothing, or splits a run of zeros.
fn add_to_sparse(body: &[u8], elements: &[&[u8]]) -> Parsed<Option<Vec<u8>>> {
    if let [element] = elements
        && let (index, value) = register_of(element)
        && let Some((bytes, run, old)) = find_run(body, index)
    {
        if old >= value {
            return Ok(None);
        }
        let is_amid_zeros = old == 0 && (run.start + 1..run.end - 1).contains(&index);
        if is_amid_zeros
            && value <= SPARSE_VALUE_MAX
            && HEADER_BYTES + body.len() + 3 <= SPARSE_BYTES_MAX
        {
            let mut out = header(SPARSE);
            out.reserve(body.len() + 3);
            out.extend_from_slice(&body[..bytes.start]);
            write_zeros(index - run.start, &mut out);
            out.push(0x80 | (value - 1) << 2);
            write_zeros(run.end - index - 1, &mut out);
            out.extend_from_slice(&body[bytes.end..]);
            return Ok(Some(out));
        }
    }
    let mut registers = Vec::with_capacity(body.len());
    decode_sparse(body, |register| registers.push(register))?;
    Ok(add_to_sorted(registers, elements))
}

fn add_to_sorted(mut registers: Vec<Register>, elements: &[&[u8]]) -> Option<Vec<u8>> {
    let mut has_changed = false;
    for (index, value) in elements.iter().map(|element| register_of(element)) {
        match registers.binary_search_by_key(&index, |one| one.0) {
            Ok(at) if registers[at].1 >= value => continue,
            Ok(at) => registers[at].1 = value,
            Err(at) => registers.insert(at, (index, value)),
        }
        has_changed = true;
    }
    has_changed.then(|| encode(&registers))
}

/// Only the bytes that change are written, and sent to replicas.
fn add_to_dense(call: &mut Call<'_>) -> Replied {
    let (mut entry, elements, mut has_changed) =
        (call.keys.entry(call.args[1]), &call.args[2..], false);
    let extent = Extent {
        writes_count: elements.len() + 1,
        bytes_count: 2 * elements.len() + 1,
    };
    entry.edit(KeyEvent::PfAdd, extent, |edit| -> Replied {
        for (index, value) in elements.iter().map(|element| register_of(element)) {
            let ((offset, shift), mut bytes) = (place_of(index), [0; 2]);
            if !edit.read(offset, &mut bytes) {
                return Err(CommandError::OutOfMemory);
            }
            let word = u16::from_le_bytes(bytes);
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

/// Raises `registers` to the highest values in all keys. True if one of these is dense.
fn unite(call: &mut Call<'_>, registers: &mut Registers) -> Parsed<bool> {
    let mut has_dense = false;
    for key in &call.args[1..] {
        let raise = |value: &StringValue<'_>| {
            if !is_dense(value)? {
                return decode_sparse(&body(value), |one| registers.raise(one));
            }
            has_dense = true;
            registers.raise_by_dense(&body(value));
            Ok(())
        };
        call.keys.entry(key).read_string(raise)?.transpose()?;
    }
    Ok(has_dense)
}

fn merge(call: &mut Call<'_>) -> Replied {
    let (mut registers, mut used) = (Registers::EMPTY, Vec::new());
    let bytes = if unite(call, &mut registers)? {
        encode_dense(&registers)
    } else {
        registers.for_each(|one| used.push(one));
        encode(&used)
    };
    store(call, &bytes)?;
    call.reply_ok()
}

fn count(call: &mut Call<'_>) -> Replied {
    if let [_, key] = call.args {
        let count = call.keys.entry(key).read_count(count_one)?;
        return call.reply_integer(count.unwrap_or(0));
    }
    count_united(call)
}

#[inline(never)]
fn count_united(call: &mut Call<'_>) -> Replied {
    let mut registers = Registers::EMPTY;
    unite(call, &mut registers)?;
    call.reply_integer(count_registers(&registers))
}

fn count_one(value: &StringValue<'_>) -> Parsed<i64> {
    if is_dense(value)? {
        let mut registers = Registers::EMPTY;
        registers.raise_by_dense(&body(value));
        return Ok(count_registers(&registers));
    }
    let mut histogram = Histogram::EMPTY;
    decode_sparse(&body(value), |one| histogram.note(one)).map(|()| estimate(histogram.sum()))
}

fn count_registers(registers: &Registers) -> i64 {
    estimate(registers.sum().unwrap_or_else(|| {
        let mut histogram = Histogram::EMPTY;
        registers.for_each(|one| histogram.note(one));
        histogram.sum()
    }))
}

/// The number of registers with each value but 0.
struct Histogram([u32; 64]);

impl Histogram {
    const EMPTY: Self = Self([0; 64]);

    fn note(&mut self, (_, value): Register) {
        self.0[usize::from(value)] += 1;
    }

    /// As [`Registers::sum`], with a correction for the registers that can't rise any more.
    fn sum(&self) -> (u32, f64) {
        let (mut rest, mut weight) = (1.0 - f64::from(self.0[COUNTED_BITS + 1]) / ALL, 1.0);
        let tau = series(1.0 - rest, || {
            (rest, weight) = (rest.sqrt(), weight / 2.0);
            -(1.0 - rest).powi(2) * weight
        }) / 3.0;
        (
            self.0.iter().sum(),
            self.0[1..=COUNTED_BITS]
                .iter()
                .rfold(ALL * tau, |sum, &count| f64::midpoint(sum, count.into())),
        )
    }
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

/// The estimate for the result of [`Registers::sum`].
#[expect(clippy::cast_possible_truncation, reason = "it saturates")]
fn estimate((used_count, sum): (u32, f64)) -> i64 {
    let (mut zeros, mut weight) = (1.0 - f64::from(used_count) / ALL, 0.5);
    if zeros == 1.0 {
        return 0;
    }
    let sigma = series(zeros, || {
        (zeros, weight) = (zeros * zeros, 2.0 * weight);
        zeros * weight
    });
    (0.5 / std::f64::consts::LN_2 * ALL * ALL / (sum + ALL * sigma)).round() as i64
}
