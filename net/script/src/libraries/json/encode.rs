//! `cjson.encode`

use std::ffi::c_int;

use super::expect_one_argument;
use super::settings::{Setting, Settings};
use crate::libraries::{ONE, array_extent};
use crate::lua::{Buffer, Item, Raised, Returned, Stack};
use crate::number::format_general;

pub(super) fn encode(stack: &mut Stack<'_>) -> Returned {
    expect_one_argument(stack)?;
    let mut encoder = Encoder {
        settings: Settings::of(stack),
        out: Buffer::new(stack),
    };
    encoder.value(stack, 0)?;
    encoder.out.push(stack);
    ONE
}

struct Encoder<'l> {
    settings: Settings,
    out: Buffer<'l>,
}

impl Encoder<'_> {
    /// Encodes the value on top of the stack, and removes it.
    fn value(&mut self, stack: &mut Stack<'_>, depth: c_int) -> Result<(), Raised> {
        match stack.item(-1) {
            Item::Nil | Item::Null => self.out.add(stack, "null")?,
            Item::Boolean(true) => self.out.add(stack, "true")?,
            Item::Boolean(false) => self.out.add(stack, "false")?,
            Item::Number(number) => self.number(stack, number)?,
            Item::Text(text) => self.text(stack, text)?,
            Item::Table => self.table(stack, depth + 1)?,
            Item::Function | Item::Coroutine => {
                return Err(refuse(stack, -1, "type not supported"));
            }
        }
        stack.pop();
        Ok(())
    }

    fn table(&mut self, stack: &mut Stack<'_>, depth: c_int) -> Result<(), Raised> {
        if depth > self.settings.get(Setting::EncodeDepth) || !stack.has_room() {
            return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
        }
        let table = stack.top();
        if let Some(length) = self.array_length(stack, table)? {
            for number in 1..=length {
                self.out.add(stack, if number == 1 { "[" } else { "," })?;
                stack.push_element(table, number);
                self.value(stack, depth)?;
            }
            return self.out.add(stack, "]");
        }
        self.out.add(stack, "{")?;
        let mut separator = "";
        stack.push_nil();
        while stack.next(table) {
            self.out.add(stack, separator)?;
            separator = ",";
            match stack.item(-2) {
                Item::Text(text) => self.text(stack, text)?,
                Item::Number(number) => {
                    self.out.add(stack, "\"")?;
                    self.number(stack, number)?;
                    self.out.add(stack, "\"")?;
                }
                _ => return Err(refuse(stack, -2, "table key must be a number or string")),
            }
            self.out.add(stack, ":")?;
            self.value(stack, depth)?;
        }
        self.out.add(stack, "}")
    }

    /// The length of a table if it becomes an array. An empty one becomes an object.
    fn array_length(&self, stack: &mut Stack<'_>, table: c_int) -> Result<Option<c_int>, Raised> {
        let Some((last, count @ 1..)) = array_extent(stack, table) else {
            return Ok(None);
        };
        let ratio = self.settings.get(Setting::SparseRatio);
        let dense_max = count.saturating_mul(ratio);
        if ratio == 0 || last <= dense_max.max(self.settings.get(Setting::SparseLength)) {
            return Ok(Some(last));
        }
        match self.settings.get(Setting::ConvertsSparse) {
            0 => Err(refuse(stack, table, "excessively sparse array")),
            _ => Ok(None),
        }
    }

    fn number(&mut self, stack: &Stack<'_>, number: f64) -> Result<(), Raised> {
        let precision = self.settings.get(Setting::Precision).unsigned_abs() as usize;
        match (
            number.is_finite(),
            self.settings.get(Setting::EncodesInvalid),
        ) {
            (false, 0) => Err("Cannot serialise number: must not be NaN or Inf".into()),
            (false, 2) => self.out.add(stack, "null"),
            _ if number.is_nan() => self.out.add(stack, "nan"),
            _ => self.out.add(stack, format_general(number, precision)),
        }
    }

    fn text(&mut self, stack: &Stack<'_>, mut text: &[u8]) -> Result<(), Raised> {
        let is_escaped = |byte: &u8| matches!(byte, 0..0x20 | b'"' | b'\\' | b'/' | 0x7f);
        self.out.add(stack, "\"")?;
        while let Some(at) = text.iter().position(is_escaped) {
            self.out.add(stack, &text[..at])?;
            match text[at] {
                byte @ (b'"' | b'\\' | b'/') => self.out.add(stack, [b'\\', byte]),
                0x08 => self.out.add(stack, "\\b"),
                0x0c => self.out.add(stack, "\\f"),
                b'\n' => self.out.add(stack, "\\n"),
                b'\r' => self.out.add(stack, "\\r"),
                b'\t' => self.out.add(stack, "\\t"),
                byte => self.out.add(stack, format!("\\u{byte:04x}")),
            }?;
            text = &text[at + 1..];
        }
        self.out.add(stack, text)?;
        self.out.add(stack, "\"")
    }
}

fn refuse(stack: &Stack<'_>, at: c_int, why: &str) -> Raised {
    format!("Cannot serialise {}: {why}", stack.type_name(at)).into()
}
