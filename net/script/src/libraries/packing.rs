//! The `struct` library, which packs numbers and strings as in a struct of C.
//!
//! A format is a sequence of letters, some of which can be followed by a size: `>` and `<` set the byte order, `!` the
//! alignment. `b h i l` are signed integers, their capitals and `T` unsigned ones, `f d` floating-point numbers, `s` is
//! a string that ends with a zero byte, `c` one of a fixed length, and `x` a byte of padding.

use std::ffi::c_int;

use super::{ONE, add};
use crate::lua::{Buffer, End, Raised, Returned, Stack};

const WIDTH_MAX: usize = 32;
/// The work of one field, for `Stack::spend`.
const FIELD_WORK: usize = 20;

pub(super) fn add_to(stack: &mut Stack<'_>, library: c_int) {
    add(
        stack,
        library,
        &[("pack", pack), ("size", size), ("unpack", unpack)],
    );
}

fn pack(stack: &mut Stack<'_>) -> Returned {
    let fields = Fields::new(stack.text(1)?);
    let (mut out, mut at) = (Buffer::new(stack), 1);
    // As in Redis, a missing argument is reported as nil.
    stack.push_nil();
    for field in fields {
        let field = field?;
        out.add(stack, &[0; WIDTH_MAX][..field.padding(out.bytes().len())])?;
        at += c_int::from(field.kind != Kind::Padding);
        match field.kind {
            Kind::Padding => out.add(stack, [0])?,
            Kind::Text | Kind::CString => {
                let text = stack.text(at)?;
                let part = text.get(..field.width.unwrap_or(text.len()));
                // As in Redis, the error names the next argument.
                out.add(
                    stack,
                    part.ok_or_else(|| Raised::argument(at + 1, "string too short"))?,
                )?;
                out.add(stack, &[0][..usize::from(field.kind == Kind::CString)])?;
            }
            _ => {
                let (bytes, width) = field.write(stack.number(at)?);
                out.add(stack, &bytes[..width])?;
            }
        }
    }
    out.push(stack);
    ONE
}

fn unpack(stack: &mut Stack<'_>) -> Returned {
    let (fields, data) = (Fields::new(stack.text(1)?), stack.text(2)?);
    let too_short = || Raised::argument(2, "data string too short");
    let mut at = match stack.optional(3, Stack::integer)?.unwrap_or(1) {
        0 => return Err(Raised::argument(3, "offset must be 1 or greater")),
        position => usize::try_from(position).map_or(usize::MAX / 2, |position| position - 1),
    };
    let top = stack.top();
    for field in fields {
        let field = field?;
        at += field.padding(at);
        let rest = data.get(at..).ok_or_else(too_short)?;
        let length = match (field.kind, field.width) {
            (Kind::CString, _) => memchr::memchr(0, rest).ok_or("unfinished string in data")?,
            // The previous value is the length.
            (Kind::Text, None) => {
                let length = stack.integer(-1).ok().filter(|_| stack.top() > top);
                let length = length.ok_or("format 'c0' needs a previous size")?;
                stack.pop();
                usize::try_from(length).unwrap_or(usize::MAX)
            }
            (_, width) => width.unwrap_or(1),
        };
        let part = rest.get(..length).ok_or_else(too_short)?;
        at += length + usize::from(field.kind == Kind::CString);
        stack.spend(FIELD_WORK + length)?;
        if !stack.has_room() {
            return Err("stack overflow (too many results)".into());
        }
        match field.kind {
            Kind::Padding => {}
            Kind::Text | Kind::CString => stack.push_text(part),
            _ => stack.push_number(field.read(part)),
        }
    }
    stack.push_count(at + 1);
    Ok(End::Values(stack.top() - top))
}

fn size(stack: &mut Stack<'_>) -> Returned {
    let mut size = 0;
    for field in Fields::new(stack.text(1)?) {
        let field = field?;
        stack.spend(FIELD_WORK)?;
        size += field.padding(size);
        size += match (field.kind, field.width) {
            (_, Some(width)) => width,
            (Kind::CString, _) => return Err(Raised::argument(1, "option 's' has no fixed size")),
            _ => return Err(Raised::argument(1, "option 'c0' has no fixed size")),
        };
    }
    stack.push_count(size);
    ONE
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Integer {
        is_signed: bool,
    },
    Float,
    /// A string of a given length.
    Text,
    /// A string that ends with a zero byte.
    CString,
    Padding,
}

/// One field of a format.
struct Field {
    kind: Kind,
    width: Option<usize>,
    is_big_endian: bool,
    alignment: usize,
}

impl Field {
    /// The padding before the field if it would start at this offset.
    fn padding(&self, at: usize) -> usize {
        let is_number = matches!(self.kind, Kind::Integer { .. } | Kind::Float);
        let alignment = self.width.unwrap_or(1).min(self.alignment);
        if is_number && alignment > 1 {
            // As in Redis, also for widths that are no power of two.
            (alignment - (at & (alignment - 1))) & (alignment - 1)
        } else {
            0
        }
    }

    /// The bytes of a number, and how many of them are used. As in Redis, those beyond the lowest eight are zero.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "only the lower bytes are packed"
    )]
    fn write(&self, number: f64) -> ([u8; WIDTH_MAX], usize) {
        let width = self.width.unwrap_or(1);
        let bits = match self.kind {
            Kind::Float if width == 4 => (number as f32).to_bits().into(),
            Kind::Float => number.to_bits(),
            _ => number as i128 as u64,
        };
        let mut bytes = [0; WIDTH_MAX];
        bytes[..8].copy_from_slice(&bits.to_le_bytes());
        if self.is_big_endian {
            bytes[..width].reverse();
        }
        (bytes, width)
    }

    #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
    fn read(&self, bytes: &[u8]) -> f64 {
        let append = |bits: u64, &byte: &u8| bits << 8 | u64::from(byte);
        let bits = match self.is_big_endian {
            true => bytes.iter().fold(0, append),
            false => bytes.iter().rfold(0, append),
        };
        match (self.kind, bytes.len()) {
            (Kind::Float, 4) => f32::from_bits(u32::try_from(bits).expect("4 bytes")).into(),
            (Kind::Float, _) => f64::from_bits(bits),
            (Kind::Integer { is_signed: true }, width @ 1..) => {
                let shift = 64 - 8 * width.min(8);
                ((bits << shift).cast_signed() >> shift) as f64
            }
            _ => bits as f64,
        }
    }
}

struct Fields<'f> {
    format: &'f [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'f> Fields<'f> {
    fn new(format: &'f [u8]) -> Self {
        Self {
            format,
            is_big_endian: false,
            alignment: 1,
        }
    }

    /// The number after a letter.
    fn number(&mut self, default: usize) -> Result<usize, Raised> {
        let count = self
            .format
            .iter()
            .take_while(|byte| byte.is_ascii_digit())
            .count();
        let digits = self.format.split_off(..count).unwrap_or_default();
        if digits.is_empty() {
            return Ok(default);
        }
        let number = str::from_utf8(digits)
            .ok()
            .and_then(|digits| digits.parse::<i32>().ok());
        Ok(number.ok_or("integral size overflow")?.unsigned_abs() as usize)
    }

    /// The field that starts with a letter; `None` if that is a setting.
    fn field(&mut self, letter: u8) -> Result<Option<Field>, Raised> {
        let integer = Kind::Integer {
            is_signed: letter.is_ascii_lowercase(),
        };
        let (kind, width) = match letter {
            b' ' => return Ok(None),
            b'<' | b'>' => {
                self.is_big_endian = letter == b'>';
                return Ok(None);
            }
            b'!' => {
                self.alignment = self.number(8)?;
                return match self.alignment.is_power_of_two() {
                    true => Ok(None),
                    false => {
                        Err(format!("alignment {} is not a power of 2", self.alignment).into())
                    }
                };
            }
            b'b' | b'B' => (integer, Some(1)),
            b'h' | b'H' => (integer, Some(2)),
            b'l' | b'L' | b'T' => (integer, Some(8)),
            b'i' | b'I' => match self.number(4)? {
                width @ ..=WIDTH_MAX => (integer, Some(width)),
                width => {
                    let text = format!("integral size {width} is larger than limit of {WIDTH_MAX}");
                    return Err(text.into());
                }
            },
            b'f' => (Kind::Float, Some(4)),
            b'd' => (Kind::Float, Some(8)),
            b'x' => (Kind::Padding, Some(1)),
            b's' => (Kind::CString, None),
            b'c' => (Kind::Text, Some(self.number(1)?).filter(|&width| width > 0)),
            other => {
                let text = format!("invalid format option '{}'", char::from(other));
                return Err(Raised::argument(1, text));
            }
        };
        Ok(Some(Field {
            kind,
            width,
            is_big_endian: self.is_big_endian,
            alignment: self.alignment,
        }))
    }
}

impl Iterator for Fields<'_> {
    type Item = Result<Field, Raised>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let letter = self
                .format
                .split_off_first()
                .filter(|&&letter| letter != 0)?;
            if let Some(field) = self.field(*letter).transpose() {
                return Some(field);
            }
        }
    }
}
