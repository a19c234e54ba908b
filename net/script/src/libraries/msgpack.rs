//! The `cmsgpack` library, which encodes and decodes `MessagePack`.

use std::ffi::c_int;

use super::{ONE, add, add_texts, array_extent};
use crate::lua::{Buffer, End, Item, Raised, Returned, Stack};

/// The most levels of nested tables that are packed. Deeper ones become nil.
const DEPTH_MAX: usize = 16;
/// The work of one value, for `Stack::spend`.
const VALUE_WORK: usize = 20;
const NIL: u8 = 0xc0;

/// The type bytes of a string, an array or a map.
struct Header {
    /// The first of those that include the length, and the longest length that they can.
    short: (u8, u8),
    /// Those before a length of 1, 2 and 4 bytes.
    wide: (Option<u8>, u8, u8),
}

const TEXT: Header = Header {
    short: (0xa0, 31),
    wide: (Some(0xd9), 0xda, 0xdb),
};
const ARRAY: Header = Header {
    short: (0x90, 15),
    wide: (None, 0xdc, 0xdd),
};
const MAP: Header = Header {
    short: (0x80, 15),
    wide: (None, 0xde, 0xdf),
};

pub(super) fn add_to(stack: &mut Stack<'_>, library: c_int) {
    let texts = [("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")];
    add_texts(stack, library, &texts);
    add(
        stack,
        library,
        &[
            ("pack", pack_all),
            ("unpack", |stack| unpack(stack, 0, 0)),
            ("unpack_one", |stack| {
                let offset = stack.optional(2, Stack::int)?;
                unpack(stack, offset.unwrap_or(0), 1)
            }),
            ("unpack_limit", |stack| {
                let (count, offset) = (stack.int(2)?, stack.optional(3, Stack::int)?);
                unpack(stack, offset.unwrap_or(0), count)
            }),
        ],
    );
}

// --- packing ---

fn pack_all(stack: &mut Stack<'_>) -> Returned {
    if stack.top() == 0 {
        return Err(Raised::argument(0, "MessagePack pack needs input."));
    }
    let mut out = Buffer::new(stack);
    for at in 1..=stack.top() {
        pack(stack, at, 0, &mut out)?;
    }
    out.push(stack);
    ONE
}

fn pack(
    stack: &mut Stack<'_>,
    at: c_int,
    depth: usize,
    out: &mut Buffer<'_>,
) -> Result<(), Raised> {
    match stack.item(at) {
        Item::Boolean(value) => out.add(stack, [0xc2 + u8::from(value)]),
        Item::Number(number) => pack_number(stack, number, out),
        Item::Text(text) => {
            pack_header(stack, &TEXT, text.len(), out)?;
            out.add(stack, text)
        }
        Item::Table if depth < DEPTH_MAX => pack_table(stack, at, depth + 1, out),
        _ => out.add(stack, [NIL]),
    }
}

fn pack_table(
    stack: &mut Stack<'_>,
    table: c_int,
    depth: usize,
    out: &mut Buffer<'_>,
) -> Result<(), Raised> {
    if !stack.has_room() {
        return Err("Too many arguments for MessagePack pack.".into());
    }
    let next = stack.top() + 1;
    if let Some((length, _)) = array_extent(stack, table).filter(|(last, count)| last == count) {
        pack_header(stack, &ARRAY, length.unsigned_abs() as usize, out)?;
        for number in 1..=length {
            stack.push_element(table, number);
            pack(stack, next, depth, out)?;
            stack.pop();
        }
        return Ok(());
    }
    let count = stack.pairs_count(table);
    pack_header(stack, &MAP, count, out)?;
    stack.push_nil();
    while stack.next(table) {
        pack(stack, next, depth, out)?;
        pack(stack, next + 1, depth, out)?;
        stack.pop();
    }
    Ok(())
}

fn pack_header(
    stack: &Stack<'_>,
    header: &Header,
    length: usize,
    out: &mut Buffer<'_>,
) -> Result<(), Raised> {
    let (kind, width) = match (u8::try_from(length), header.wide) {
        (Ok(length), _) if length <= header.short.1 => (header.short.0 | length, 0),
        (Ok(_), (Some(kind), ..)) => (kind, 1),
        (_, (_, kind, _)) if length <= 0xffff => (kind, 2),
        (_, (.., kind)) => (kind, 4),
    };
    pack_typed(stack, kind, (length as u64, width), out)
}

#[expect(clippy::cast_possible_truncation, reason = "the results are compared")]
fn pack_number(stack: &Stack<'_>, number: f64, out: &mut Buffer<'_>) -> Result<(), Raised> {
    let (whole, short) = (number as i64, number as f32);
    if whole as f64 != number || whole == i64::MAX {
        return match f64::from(short) == number {
            true => pack_typed(stack, 0xca, (short.to_bits().into(), 4), out),
            false => pack_typed(stack, 0xcb, (number.to_bits(), 8), out),
        };
    }
    let (kind, width) = match whole {
        -32..=0x7f => (whole as u8, 0),
        0x80..=0xff => (0xcc, 1),
        0x100..=0xffff => (0xcd, 2),
        0x1_0000..=0xffff_ffff => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..=-33 => (0xd0, 1),
        -0x8000..=-0x81 => (0xd1, 2),
        -0x8000_0000..=-0x8001 => (0xd2, 4),
        _ => (0xd3, 8),
    };
    pack_typed(stack, kind, (whole.cast_unsigned(), width), out)
}

/// Packs a type byte, and the lowest `width` bytes of a number.
fn pack_typed(
    stack: &Stack<'_>,
    kind: u8,
    (number, width): (u64, usize),
    out: &mut Buffer<'_>,
) -> Result<(), Raised> {
    out.add(stack, [kind])?;
    out.add(stack, &number.to_be_bytes()[8 - width..])
}

// --- unpacking ---

/// Unpacks up to `count` values from an offset, after the next offset or -1. If both are 0: only the values, and all.
fn unpack(stack: &mut Stack<'_>, offset: c_int, count: c_int) -> Returned {
    let bytes = stack.text(1)?;
    let length = bytes.len();
    let (Ok(start), 0..) = (usize::try_from(offset), count) else {
        // Redis has the length in the place of the limit, too.
        let text =
            format!("Invalid request to unpack with offset of {offset} and limit of {length}.");
        return Err(text.into());
    };
    let Some(rest) = bytes.get(start..) else {
        return Err(format!("Start offset {offset} greater than input length {length}.").into());
    };
    let (is_all, top) = (offset == 0 && count == 0, stack.top());
    let mut reader = Reader(rest);
    while !reader.0.is_empty() && (is_all || stack.top() - top < count) {
        reader.value(stack)?;
    }
    if !is_all {
        match reader.0.len() {
            0 => stack.push_number(-1),
            left => stack.push_count(length - left),
        }
        stack.insert(top + 1);
    }
    Ok(End::Values(stack.top() - top))
}

/// The bytes that are left.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], Raised> {
        Ok(self.0.split_off(..count).ok_or("Missing bytes in input.")?)
    }

    /// Reads an unsigned number of `width` bytes.
    fn number(&mut self, width: usize) -> Result<u64, Raised> {
        let bytes = self.take(width)?.iter();
        Ok(bytes.fold(0, |number, &byte| number << 8 | u64::from(byte)))
    }

    fn length(&mut self, width: usize) -> Result<usize, Raised> {
        Ok(usize::try_from(self.number(width)?).unwrap_or(usize::MAX))
    }

    /// Pushes the next value. The size of Lua's stack bounds the recursion.
    #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
    fn value(&mut self, stack: &mut Stack<'_>) -> Result<(), Raised> {
        stack.spend(VALUE_WORK)?;
        let kind = self.take(1)?[0];
        if !stack.has_room() {
            let text = "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)";
            return Err(text.into());
        }
        match kind {
            0..=0x7f | 0xe0..=0xff => stack.push_number(kind.cast_signed()),
            0x80..=0x8f => self.map(stack, usize::from(kind & 15))?,
            0x90..=0x9f => self.array(stack, usize::from(kind & 15))?,
            0xa0..=0xbf => stack.push_text(self.take(usize::from(kind & 31))?),
            NIL => stack.push_nil(),
            0xc2 | 0xc3 => stack.push_boolean(kind == 0xc3),
            0xca => {
                let bits = u32::try_from(self.number(4)?).expect("4 bytes");
                stack.push_number(f32::from_bits(bits));
            }
            0xcb => stack.push_number(f64::from_bits(self.number(8)?)),
            0xcc..=0xcf => stack.push_number(self.number(1 << (kind - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let width = 1 << (kind - 0xd0);
                let shift = 64 - 8 * width;
                stack.push_number(((self.number(width)? << shift).cast_signed() >> shift) as f64);
            }
            0xd9..=0xdb => {
                let length = self.length(1 << (kind - 0xd9))?;
                stack.push_text(self.take(length)?);
            }
            0xdc | 0xdd => {
                let length = self.length(2 << (kind - 0xdc))?;
                self.array(stack, length)?;
            }
            0xde | 0xdf => {
                let length = self.length(2 << (kind - 0xde))?;
                self.map(stack, length)?;
            }
            _ => return Err("Bad data format in input.".into()),
        }
        Ok(())
    }

    fn array(&mut self, stack: &mut Stack<'_>, length: usize) -> Result<(), Raised> {
        let table = stack.push_table();
        for number in (1..).take(length) {
            self.value(stack)?;
            stack.set_element(table, number);
        }
        Ok(())
    }

    fn map(&mut self, stack: &mut Stack<'_>, length: usize) -> Result<(), Raised> {
        let table = stack.push_table();
        for _ in 0..length {
            self.value(stack)?;
            let error = match stack.item(-1) {
                Item::Nil => "table index is nil",
                _ => "table index is NaN",
            };
            self.value(stack)?;
            if !stack.set_pair(table) {
                return Err(Raised::bare(stack, error));
            }
        }
        Ok(())
    }
}
