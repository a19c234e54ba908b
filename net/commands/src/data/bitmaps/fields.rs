//! BITFIELD: integers of any width at any bit of a string.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number;
use fulmar_shard::{Edit, Extent, KeyEvent};

use super::bit_offset;
use crate::arguments::{Parsed, integer, is};
use crate::call::{Call, Replied};

/// The most bytes over which a field of 64 bits is spread.
const FIELD_BYTES_MAX: usize = 9;

/// An integer in some bits of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BitField {
    /// Its first bit.
    offset: usize,
    /// Its width: 1 to 63 bits, or 64 if it is signed.
    bits: u8,
    /// It is in two's complement.
    is_signed: bool,
}

/// What BITFIELD does with an integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BitFieldAction {
    /// GET
    Get,
    /// SET
    Set(i64, Overflow),
    /// INCRBY
    Add(i64, Overflow),
}

/// What happens to a number that does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overflow {
    /// Its lowest bits are stored.
    Wrap,
    /// The nearest number that fits is stored.
    Saturate,
    /// Nothing is stored.
    Fail,
}

/// The subcommands of BITFIELD, read from its arguments one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BitFields<'a> {
    rest: &'a [&'a [u8]],
    overflow: Overflow,
}

impl<'a> BitFields<'a> {
    /// The subcommands of a whole BITFIELD, name included.
    fn new(args: &'a [&'a [u8]]) -> Self {
        Self {
            rest: args.get(2..).unwrap_or_default(),
            overflow: Overflow::Wrap,
        }
    }

    /// The fields that the valid ones write.
    fn written(self) -> impl Iterator<Item = BitField> {
        let writes = |(field, action)| (action != BitFieldAction::Get).then_some(field);
        self.flatten().filter_map(writes)
    }

    /// Whether all of them are valid and none writes.
    fn only_read(self) -> bool {
        { self }.all(|one| matches!(one, Ok((_, BitFieldAction::Get))))
    }
}

/// A subcommand, or what is wrong with it.
type BitFieldStep = Result<(BitField, BitFieldAction), CommandError>;

impl Iterator for BitFields<'_> {
    type Item = BitFieldStep;

    fn next(&mut self) -> Option<BitFieldStep> {
        while let [option, name, rest @ ..] = self.rest
            && is(option, b"OVERFLOW")
        {
            self.rest = rest;
            self.overflow = match name {
                _ if is(name, b"WRAP") => Overflow::Wrap,
                _ if is(name, b"SAT") => Overflow::Saturate,
                _ if is(name, b"FAIL") => Overflow::Fail,
                _ => return Some(Err(CommandError::BitFieldOverflow)),
            };
        }
        let (first, _) = self.rest.split_first()?;
        Some(self.step(first))
    }
}

impl BitFields<'_> {
    fn step(&mut self, action: &[u8]) -> BitFieldStep {
        // Nothing is read behind an invalid subcommand.
        let (field, value) = match *std::mem::take(&mut self.rest) {
            [_, kind, offset, ref rest @ ..] if is(action, b"GET") => {
                self.rest = rest;
                (field_of(kind, offset)?, None)
            }
            [_, kind, offset, value, ref rest @ ..]
                if is(action, b"SET") || is(action, b"INCRBY") =>
            {
                self.rest = rest;
                (field_of(kind, offset)?, Some(integer(value)?))
            }
            _ => return Err(CommandError::Syntax),
        };
        let action = match value {
            None => BitFieldAction::Get,
            Some(value) if is(action, b"SET") => BitFieldAction::Set(value, self.overflow),
            Some(value) => BitFieldAction::Add(value, self.overflow),
        };
        Ok((field, action))
    }
}

fn field_of(kind: &[u8], offset: &[u8]) -> Parsed<BitField> {
    let (is_signed, bits) = match kind {
        [b'i', bits @ ..] => (true, bits),
        [b'u', bits @ ..] => (false, bits),
        _ => return Err(CommandError::BitFieldType),
    };
    let bits_max = if is_signed { 64 } else { 63 };
    let bits = number::parse_i64(bits).and_then(|bits| u8::try_from(bits).ok());
    let bits = bits.filter(|bits| (1..=bits_max).contains(bits));
    let bits = bits.ok_or(CommandError::BitFieldType)?;
    Ok(BitField {
        offset: bit_offset(offset, Some(bits))?,
        bits,
        is_signed,
    })
}

pub(super) fn bit_field_access(args: &[&[u8]]) -> &'static [&'static str] {
    match BitFields::new(args).only_read() {
        true => &["RO", "access"],
        false => &["RW", "access", "update"],
    }
}

/// The offset of the last byte that a BITFIELD writes, if it writes any.
pub fn last_byte_of_bit_fields(args: &[&[u8]]) -> Option<usize> {
    BitFields::new(args).written().map(last_byte).max()
}

pub(super) fn bit_field(call: &mut Call<'_>, may_write: bool) -> Replied {
    let fields = BitFields::new(call.args);
    { fields }.try_for_each(|one| one.map(|_| ()))?;
    if !may_write && !fields.only_read() {
        return Err(CommandError::BitFieldReadOnly);
    }
    // One more, for the byte that makes the value long enough.
    let writes_count = fields.written().count() + 1;
    let last = last_byte_of_bit_fields(call.args);
    let mut entry = call.keys.entry(call.args[1]);
    let bytes_count = match last {
        Some(last) if last >= entry.value_bytes_max() => return Err(CommandError::BitOffset),
        Some(_) => entry.use_string()?.map(|value| value.len()),
        None => entry.read_string(|value| value.len())?,
    };
    entry.require_room_for(last.map_or(0, |last| last + 1))?;
    let extent = Extent {
        writes_count,
        bytes_count: writes_count * FIELD_BYTES_MAX,
    };
    // The replies are collected, since a write can still fail: the first one, if the value is leased.
    let results = entry.edit(KeyEvent::SetBit, extent, |edit| {
        if let Some(last) = last.filter(|&last| last >= bytes_count.unwrap_or(0)) {
            edit.write(last, &[0])?;
        }
        let results = fields
            .flatten()
            .map(|(field, action)| apply(edit, field, action));
        results.collect::<Parsed<Vec<_>>>()
    })?;
    call.reply.array(results.len());
    for result in results {
        match result.map(i64::try_from) {
            Some(number) => call
                .reply
                .integer(number.expect("63 bits, or 64 with a sign")),
            None => call.reply.null(),
        }
    }
    Ok(())
}

/// Executes one operation of BITFIELD, and returns its reply.
fn apply(edit: &mut Edit<'_>, field: BitField, action: BitFieldAction) -> Parsed<Option<i128>> {
    let bytes = bytes_of(edit, field);
    let old = number_in(bytes << (field.offset % 8), field);
    let (number, overflow) = match action {
        BitFieldAction::Get => (old, Overflow::Wrap),
        BitFieldAction::Add(delta, overflow) => (old + i128::from(delta), overflow),
        BitFieldAction::Set(value, overflow) if field.is_signed => (value.into(), overflow),
        BitFieldAction::Set(value, overflow) => (value.cast_unsigned().into(), overflow),
    };
    let new = fit(number, field, overflow);
    if let Some(new) = new.filter(|&new| new != old) {
        let unused = 128 - u32::from(field.bits);
        let place = (u128::MAX << unused) >> (field.offset % 8);
        let moved = (new.cast_unsigned() << unused) >> (field.offset % 8);
        let bytes = (bytes & !place | moved).to_be_bytes();
        let first = field.offset / 8;
        edit.write(first, &bytes[..=last_byte(field) - first])?;
    }
    Ok(match action {
        BitFieldAction::Set(..) => new.map(|_| old),
        _ => new,
    })
}

fn last_byte(field: BitField) -> usize {
    (field.offset + usize::from(field.bits) - 1) / 8
}

/// The bytes from the field's first one on, which is the highest; zeros behind the value.
fn bytes_of(edit: &mut Edit<'_>, field: BitField) -> u128 {
    let mut bytes = [0; 16];
    edit.read(field.offset / 8, &mut bytes[..FIELD_BYTES_MAX]);
    u128::from_be_bytes(bytes)
}

/// The number in a field, whose bits are the highest ones of `bits`.
fn number_in(bits: u128, field: BitField) -> i128 {
    let unused = 128 - u32::from(field.bits);
    match field.is_signed {
        true => bits.cast_signed() >> unused,
        false => (bits >> unused).cast_signed(),
    }
}

/// The number that a field stores; `None` if it overflows and nothing is to be stored.
fn fit(number: i128, field: BitField, overflow: Overflow) -> Option<i128> {
    let wrapped = number_in(
        number.cast_unsigned() << (128 - u32::from(field.bits)),
        field,
    );
    match overflow {
        Overflow::Fail if wrapped != number => None,
        Overflow::Saturate if wrapped != number => {
            let (min, max) = match field.is_signed {
                true => (-1 << (field.bits - 1), (1 << (field.bits - 1)) - 1),
                false => (0, (1 << field.bits) - 1),
            };
            Some(number.clamp(min, max))
        }
        _ => Some(wrapped),
    }
}

#[cfg(test)]
mod tests {
    use super::{BitField, Overflow, fit};

    #[test]
    fn numbers_without_room_become_what_is_asked_for() {
        let field = |is_signed, bits| BitField {
            offset: 0,
            bits,
            is_signed,
        };
        for (number, field, wrapped, saturated) in [
            (255, field(false, 8), 255, 255),
            (256, field(false, 8), 0, 255),
            (-1, field(false, 8), 255, 0),
            (128, field(true, 8), -128, 127),
            (-129, field(true, 8), 127, -128),
            (1, field(true, 1), -1, 0),
            (1 << 63, field(true, 64), i64::MIN.into(), i64::MAX.into()),
        ] {
            assert_eq!(fit(number, field, Overflow::Wrap), Some(wrapped));
            assert_eq!(fit(number, field, Overflow::Saturate), Some(saturated));
            let kept = (wrapped == number).then_some(number);
            assert_eq!(fit(number, field, Overflow::Fail), kept);
        }
    }
}
