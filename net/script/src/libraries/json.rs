//! The `cjson` library.

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::{OUTPUT_BYTES_MAX, add, array_extent, text_of};
use crate::number::{format_general, number_of};
use crate::raise::Raised;

/// The most levels of nested tables.
const DEPTH_MAX: usize = 1_000;
/// The most elements of an array that may be mostly nil. In a longer one at most half of them may be.
const SPARSE_LENGTH_MAX: usize = 10;

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("null", Value::NULL)?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;
    add(&library, lua, "encode", |lua, values: MultiValue| {
        if values.len() != 1 {
            return Err("bad argument #1 to 'encode' (expected 1 argument)".into());
        }
        let mut out = Vec::new();
        encode(&values[0], 0, &mut out)?;
        text_of(lua, out)
    })?;
    add(&library, lua, "decode", |lua, values: MultiValue| {
        let value = values.front().filter(|_| values.len() == 1);
        let value = value.ok_or("bad argument #1 to 'decode' (expected 1 argument)")?;
        let text = lua.coerce_string(value.clone())?.ok_or_else(|| {
            let got = value.type_name();
            format!("bad argument #1 to 'decode' (string expected, got {got})")
        })?;
        let bytes = text.as_bytes();
        let mut parser = Parser {
            lua,
            bytes: &bytes,
            at: 0,
        };
        let value = parser.value(0)?;
        parser.skip_space();
        match parser.bytes.get(parser.at) {
            None => Ok(value),
            Some(_) => Err(parser.expected("the end")),
        }
    })?;
    Ok(library)
}

fn encode(value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<(), Raised> {
    if out.len() > OUTPUT_BYTES_MAX {
        return Err("the result is too long".into());
    }
    match value {
        Value::Boolean(value) => out.extend_from_slice(value.to_string().as_bytes()),
        Value::String(text) => encode_text(&text.as_bytes(), out),
        Value::Table(_) if depth >= DEPTH_MAX => {
            return Err(format!("Cannot serialise, excessive nesting ({})", depth + 1).into());
        }
        Value::Table(table) => return encode_table(table, depth + 1, out),
        Value::Integer(_) | Value::Number(_) => {
            let number = number_of(value).unwrap_or(f64::NAN);
            if !number.is_finite() {
                return Err("Cannot serialise number: must not be NaN or Inf".into());
            }
            out.extend_from_slice(format_general(number, 14).as_bytes());
        }
        value if value.is_nil() || value.is_null() => out.extend_from_slice(b"null"),
        other => {
            return Err(
                format!("Cannot serialise {}: type not supported", other.type_name()).into(),
            );
        }
    }
    Ok(())
}

fn encode_table(table: &Table, depth: usize, out: &mut Vec<u8>) -> Result<(), Raised> {
    if let Some(length) = array_length(table)? {
        out.push(b'[');
        for place in 1..=length {
            if place > 1 {
                out.push(b',');
            }
            encode(&table.raw_get(place)?, depth, out)?;
        }
        out.push(b']');
        return Ok(());
    }
    out.push(b'{');
    let start = out.len();
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        if out.len() > start {
            out.push(b',');
        }
        match &key {
            Value::String(text) => encode_text(&text.as_bytes(), out),
            Value::Integer(_) | Value::Number(_) => {
                let number = number_of(&key).unwrap_or_default();
                out.extend_from_slice(format!("\"{}\"", format_general(number, 14)).as_bytes());
            }
            _ => {
                let text = "Cannot serialise table: table key must be a number or string";
                return Err(text.into());
            }
        }
        out.push(b':');
        encode(&value, depth, out)?;
    }
    out.push(b'}');
    Ok(())
}

/// The length of a table if it is an array. An empty table is not an array, and becomes an object.
fn array_length(table: &Table) -> Result<Option<usize>, Raised> {
    let Some((last, count)) = array_extent(table)?.filter(|(_, count)| *count > 0) else {
        return Ok(None);
    };
    if last > SPARSE_LENGTH_MAX && last > 2 * count {
        return Err("Cannot serialise table: excessively sparse array".into());
    }
    Ok(Some(last))
}

fn encode_text(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for &byte in text {
        match byte {
            b'"' | b'\\' | b'/' => out.extend_from_slice(&[b'\\', byte]),
            0x08 => out.extend_from_slice(b"\\b"),
            0x0c => out.extend_from_slice(b"\\f"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0..0x20 | 0x7f => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            _ => out.push(byte),
        }
    }
    out.push(b'"');
}

struct Parser<'a> {
    lua: &'a Lua,
    bytes: &'a [u8],
    at: usize,
}

impl Parser<'_> {
    fn skip_space(&mut self) {
        let rest = &self.bytes[self.at..];
        self.at += rest
            .iter()
            .take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'))
            .count();
    }

    /// Skips spaces, and returns the next byte without consuming it.
    fn peek(&mut self) -> Option<u8> {
        self.skip_space();
        self.bytes.get(self.at).copied()
    }

    /// Consumes the next byte if it is this one, and returns whether it was.
    fn take(&mut self, byte: u8) -> bool {
        let is_it = self.peek() == Some(byte);
        self.at += usize::from(is_it);
        is_it
    }

    fn expected(&mut self, what: &str) -> Raised {
        let found = match self.peek() {
            None => "T_END",
            Some(b'{') => "T_OBJ_BEGIN",
            Some(b'}') => "T_OBJ_END",
            Some(b'[') => "T_ARR_BEGIN",
            Some(b']') => "T_ARR_END",
            Some(b':') => "T_COLON",
            Some(b',') => "T_COMMA",
            Some(b'"') => "T_STRING",
            Some(b'0'..=b'9' | b'-') => "T_NUMBER",
            Some(_) => "invalid token",
        };
        format!(
            "Expected {what} but found {found} at character {}",
            self.at + 1
        )
        .into()
    }

    fn value(&mut self, depth: usize) -> Result<Value, Raised> {
        match self.peek() {
            Some(b'{' | b'[') if depth >= DEPTH_MAX => {
                let (depth, at) = (depth + 1, self.at + 1);
                let text =
                    format!("Found too many nested data structures ({depth}) at character {at}");
                Err(text.into())
            }
            Some(b'{') => self.object(depth + 1),
            Some(b'[') => self.array(depth + 1),
            Some(b'"') => Ok(Value::String(self.text()?)),
            _ => {
                for (word, value) in [
                    (&b"true"[..], Value::Boolean(true)),
                    (b"false", Value::Boolean(false)),
                    (b"null", Value::NULL),
                ] {
                    if self.bytes[self.at..].starts_with(word) {
                        self.at += word.len();
                        return Ok(value);
                    }
                }
                self.number()
            }
        }
    }

    fn number(&mut self) -> Result<Value, Raised> {
        let rest = &self.bytes[self.at..];
        let is_part =
            |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
        let length = rest.iter().take_while(is_part).count();
        let text = str::from_utf8(&rest[..length]).unwrap_or_default();
        let number = match text.strip_prefix("0x") {
            Some(hex) => u32::from_str_radix(hex, 16).ok().map(f64::from),
            None => text.parse::<f64>().ok().filter(|_| !text.starts_with('+')),
        };
        let Some(number) = number else {
            return Err(self.expected("value"));
        };
        self.at += length;
        Ok(Value::Number(number))
    }

    fn array(&mut self, depth: usize) -> Result<Value, Raised> {
        let table = self.lua.create_table()?;
        self.at += 1;
        if self.take(b']') {
            return Ok(Value::Table(table));
        }
        for place in 1.. {
            let value = self.value(depth)?;
            table.raw_set(place, value)?;
            if self.take(b']') {
                break;
            }
            if !self.take(b',') {
                return Err(self.expected("comma or array end"));
            }
        }
        Ok(Value::Table(table))
    }

    fn object(&mut self, depth: usize) -> Result<Value, Raised> {
        let table = self.lua.create_table()?;
        self.at += 1;
        if self.take(b'}') {
            return Ok(Value::Table(table));
        }
        loop {
            if self.peek() != Some(b'"') {
                return Err(self.expected("object key string"));
            }
            let name = self.text()?;
            if !self.take(b':') {
                return Err(self.expected("colon"));
            }
            let value = self.value(depth)?;
            table.raw_set(name, value)?;
            if self.take(b'}') {
                return Ok(Value::Table(table));
            }
            if !self.take(b',') {
                return Err(self.expected("comma or object end"));
            }
        }
    }

    fn text(&mut self) -> Result<LuaString, Raised> {
        let start = self.at;
        let mut text = Vec::new();
        self.at += 1;
        loop {
            let rest = &self.bytes[self.at..];
            let plain = rest
                .iter()
                .take_while(|&&byte| byte >= 0x20 && !matches!(byte, b'"' | b'\\'))
                .count();
            text.extend_from_slice(&rest[..plain]);
            self.at += plain + 1;
            match (rest.get(plain), rest.get(plain + 1)) {
                (Some(b'"'), _) => return text_of(self.lua, text),
                (Some(b'\\'), Some(&escape)) => {
                    self.at += 1;
                    match escape {
                        b'"' | b'\\' | b'/' => text.push(escape),
                        b'b' => text.push(0x08),
                        b'f' => text.push(0x0c),
                        b'n' => text.push(b'\n'),
                        b'r' => text.push(b'\r'),
                        b't' => text.push(b'\t'),
                        b'u' => {
                            let letter =
                                self.unicode_escape().ok_or_else(|| self.invalid(start))?;
                            text.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                        }
                        _ => return Err(self.invalid(start)),
                    }
                }
                _ => return Err(self.invalid(start)),
            }
        }
    }

    /// Parses the four digits after `\u`, and those of a second `\u` if they are a surrogate pair.
    fn unicode_escape(&mut self) -> Option<char> {
        let first = self.digits()?;
        if !(0xd800..0xdc00).contains(&first) {
            return char::from_u32(first);
        }
        if !self.bytes[self.at..].starts_with(b"\\u") {
            return None;
        }
        self.at += 2;
        let second = self
            .digits()?
            .checked_sub(0xdc00)
            .filter(|&low| low < 0x400)?;
        char::from_u32(0x1_0000 + ((first - 0xd800) << 10) + second)
    }

    fn digits(&mut self) -> Option<u32> {
        let digits = str::from_utf8(self.bytes.get(self.at..self.at + 4)?).ok()?;
        self.at += 4;
        u32::from_str_radix(digits, 16).ok()
    }

    fn invalid(&mut self, start: usize) -> Raised {
        format!(
            "Expected value but found invalid string at character {}",
            start + 1
        )
        .into()
    }
}
