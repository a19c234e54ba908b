//! Commands on single bits.

use std::ops::Range;

use fulmar_engine::{Expiry, ItemValue, StoreError};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::{
    BitCommand, BitField, BitFieldAction, BitFields, BitOperation, BitRange, Overflow,
};

use super::strings::{cut_range, length, resolve_range};
use super::{Context, failure};
use crate::edit::{Edit, Extent};
use crate::key_events::KeyEvent;
use crate::shard::Content;

/// The most bytes over which a field of 64 bits is spread.
const FIELD_BYTES_MAX: usize = 9;

impl Context<'_> {
    pub(super) fn bits(&mut self, command: &BitCommand<'_>) -> Result<(), CommandError> {
        let number = match *command {
            BitCommand::Set { key, offset, bit } => i64::from(self.set_bit(key, offset, bit)?),
            BitCommand::Get { key, offset } => {
                let byte = self.read(key, |value| byte_at(value, offset / 8));
                i64::from(byte.flatten().is_some_and(|byte| byte & bit(offset) != 0))
            }
            BitCommand::Count { key, range } => {
                let count = self.read(key, |value| {
                    let range = BitRange::to_count(range)?;
                    let all = 0..value.len() * 8;
                    let bits = range.map_or(all, |range| bits_in(range, value, resolve_range));
                    Ok::<_, CommandError>(count_ones(value, &bits))
                });
                length(count.transpose()?.unwrap_or(0))
            }
            BitCommand::Position { key, bit, range } => {
                let found = self.read(key, |value| {
                    let range = BitRange::to_search(range)?;
                    let bits = bits_in(range, value, cut_range);
                    let found = find_bit(value, &bits, bit);
                    let behind =
                        (!bit && range.end.is_none() && !bits.is_empty()).then_some(bits.end);
                    Ok::<_, CommandError>(found.or(behind).map_or(-1, length))
                });
                // A missing key is a value of zeros.
                found.transpose()?.unwrap_or(if bit { -1 } else { 0 })
            }
            BitCommand::Combine {
                operation,
                target,
                keys,
            } => self.combine(operation, target, keys)?,
            BitCommand::Fields { key, fields } => return self.fields(key, fields),
        };
        self.reply.integer(number);
        Ok(())
    }

    /// Sets a bit and returns the old one.
    fn set_bit(&mut self, key: &[u8], offset: usize, is_set: bool) -> Result<bool, CommandError> {
        let at = offset / 8;
        let (shard, key) = self.shards.locate(key);
        if at >= shard.value_bytes_max() {
            return Err(CommandError::BitOffset);
        }
        let item = shard.cache.get(&key, self.now.time);
        let old = item.and_then(|item| byte_at(&item.value(), at));
        let byte = old.unwrap_or(0);
        let new = match is_set {
            true => byte | bit(offset),
            false => byte & !bit(offset),
        };
        if old != Some(new) {
            let event = KeyEvent::SetBit;
            { shard.set_range(event, &key, at, &[new], self.now) }.map_err(failure::grow)?;
        }
        Ok(byte & bit(offset) != 0)
    }

    /// BITOP; returns the length of the result.
    fn combine(
        &mut self,
        operation: BitOperation,
        target: &[u8],
        keys: &[&[u8]],
    ) -> Result<i64, CommandError> {
        let mut result = Vec::new();
        for (number, key) in keys.iter().enumerate() {
            // The first value is copied.
            let operation = match operation {
                BitOperation::And | BitOperation::Xor if number == 0 => BitOperation::Or,
                operation => operation,
            };
            let bytes_count = self.read(key, |value| {
                result.resize(result.len().max(value.len()), 0);
                let mut rest = &mut result[..];
                for part in value.parts() {
                    let (into, behind) = rest.split_at_mut(part.len());
                    merge(operation, into, part);
                    rest = behind;
                }
                value.len()
            });
            if operation == BitOperation::And {
                result[bytes_count.unwrap_or(0)..].fill(0);
            }
        }
        let (shard, key) = self.shards.locate(target);
        if result.is_empty() {
            shard.delete(&key, self.now);
        } else {
            let content = Content::Bytes(&result);
            { shard.store(&key, content, Expiry::Never, self.now) }.map_err(failure::store)?;
        }
        Ok(length(result.len()))
    }

    /// BITFIELD and BITFIELD_RO.
    fn fields(&mut self, key: &[u8], fields: BitFields<'_>) -> Result<(), CommandError> {
        let (now, time) = (self.now, self.now.time);
        let (shard, key) = self.shards.locate(key);
        let bytes_count = { shard.cache.get(&key, time) }.map(|item| item.value().len());
        // The parser has checked all of them.
        let written = fields
            .flatten()
            .filter(|(_, action)| *action != BitFieldAction::Get);
        // One more, for the byte that makes the value long enough.
        let writes_count = written.clone().count() + 1;
        let last = written.map(|(field, _)| last_byte(field)).max();
        match last {
            Some(last) if last >= shard.value_bytes_max() => return Err(CommandError::BitOffset),
            Some(_) => {}
            None if bytes_count.is_some() => shard.note_read(&key),
            None => shard.report(KeyEvent::KeyMiss, &key),
        }
        let extent = Extent {
            writes_count,
            bytes_count: writes_count * FIELD_BYTES_MAX,
        };
        // The replies are collected, since a write can still fail: the first one, if the value is leased.
        let results = shard.edit(&key, KeyEvent::SetBit, extent, now, |edit| {
            if let Some(last) = last.filter(|&last| last >= bytes_count.unwrap_or(0)) {
                edit.write(last, &[0])?;
            }
            let results = fields
                .flatten()
                .map(|(field, action)| apply(edit, field, action));
            results.collect::<Result<Vec<_>, _>>()
        });
        let results = results.map_err(failure::grow)?;
        self.reply.array(results.len());
        for result in results {
            match result.map(i64::try_from) {
                Some(number) => self
                    .reply
                    .integer(number.expect("63 bits, or 64 with a sign")),
                None => self.reply.null(),
            }
        }
        Ok(())
    }
}

/// Executes one operation of BITFIELD, and returns its reply.
fn apply(
    edit: &mut Edit<'_>,
    field: BitField,
    action: BitFieldAction,
) -> Result<Option<i128>, StoreError> {
    let bytes = edit.item().map_or(0, |item| bytes_of(&item.value(), field));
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

/// The mask of a bit in its byte.
fn bit(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}

fn byte_at(value: &ItemValue<'_>, at: usize) -> Option<u8> {
    value.parts_in(at..at + 1).flatten().next().copied()
}

/// The bits of a value that a range selects.
fn bits_in(
    range: BitRange,
    value: &ItemValue<'_>,
    resolve: fn(i64, i64, usize) -> Range<usize>,
) -> Range<usize> {
    let unit = if range.counts_bits { 1 } else { 8 };
    let units = resolve(range.start, range.end.unwrap_or(-1), value.len() * 8 / unit);
    units.start * unit..units.end * unit
}

fn count_ones(value: &ItemValue<'_>, bits: &Range<usize>) -> usize {
    let parts = value.parts_in(bits.start / 8..bits.end.div_ceil(8));
    let ones = parts.map(|part| {
        let (words, rest) = part.as_chunks::<8>();
        let words = words
            .iter()
            .map(|word| u64::from_le_bytes(*word).count_ones());
        let rest = rest.iter().map(|byte| byte.count_ones());
        words.chain(rest).map(|count| count as usize).sum::<usize>()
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
fn find_bit(value: &ItemValue<'_>, bits: &Range<usize>, is_set: bool) -> Option<usize> {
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
            let words = behind.as_chunks::<8>().0.iter();
            let skipped = words.take_while(|word| **word == [flip; 8]).count() * 8;
            at += 8 + skipped * 8;
            rest = &behind[skipped..];
        }
    }
    None
}

fn merge(operation: BitOperation, into: &mut [u8], from: &[u8]) {
    let pairs = into.iter_mut().zip(from);
    match operation {
        BitOperation::And => pairs.for_each(|(into, from)| *into &= from),
        BitOperation::Or => pairs.for_each(|(into, from)| *into |= from),
        BitOperation::Xor => pairs.for_each(|(into, from)| *into ^= from),
        BitOperation::Not => pairs.for_each(|(into, from)| *into = !from),
    }
}

fn last_byte(field: BitField) -> usize {
    (field.offset + usize::from(field.bits) - 1) / 8
}

/// The bytes from the field's first one on, which is the highest; zeros behind the value.
fn bytes_of(value: &ItemValue<'_>, field: BitField) -> u128 {
    let first = field.offset / 8;
    let mut bytes = [0; 16];
    let there = value.parts_in(first..first + FIELD_BYTES_MAX).flatten();
    bytes
        .iter_mut()
        .zip(there)
        .for_each(|(to, from)| *to = *from);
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
    use fulmar_protocol::command::{BitField, Overflow};

    use super::fit;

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
