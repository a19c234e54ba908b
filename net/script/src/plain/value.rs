//! The values of plain scripts, which correspond to Lua's, with Redis's conversions from and to replies.

use std::rc::Rc;

use fulmar_protocol::command::number::parse_i64;
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::ValueSink;

use crate::answer::one_line;
use crate::execution::tidy;
use crate::lua::Lua;
use crate::number::format_argument;

/// With a tag of one byte it would be moved in unaligned pieces, for which the CPU stalls.
#[derive(Clone, Default)]
#[repr(u64)]
pub(super) enum Value<'r> {
    #[default]
    Nil,
    Boolean(bool),
    Number(f64),
    Text(&'r [u8]),
    Owned(Rc<[u8]>),
    /// This and the following are tables in Lua, each of which is equal only to itself.
    Status(Rc<str>),
    Error(Box<CommandError>),
    Array(Rc<[Self]>),
}

impl Value<'_> {
    pub(super) fn is_true(&self) -> bool {
        !matches!(self, Self::Nil | Self::Boolean(false))
    }

    pub(super) fn is_equal(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Nil, Self::Nil) => true,
            (Self::Boolean(one), Self::Boolean(other)) => one == other,
            #[expect(clippy::float_cmp, reason = "as Lua does")]
            (Self::Number(one), Self::Number(other)) => one == other,
            (Self::Status(one), Self::Status(other)) => Rc::ptr_eq(one, other),
            (Self::Array(one), Self::Array(other)) => Rc::ptr_eq(one, other),
            _ => self.text().is_some_and(|text| Some(text) == other.text()),
        }
    }

    pub(super) fn text(&self) -> Option<&[u8]> {
        match self {
            Self::Text(text) => Some(text),
            Self::Owned(text) => Some(text),
            _ => None,
        }
    }

    /// The result of `tonumber`. Texts other than plain integers are left to Lua.
    pub(super) fn to_number(&self, lua: &Lua) -> Option<f64> {
        if let Self::Number(number) = self {
            return Some(*number);
        }
        let text = self.text()?;
        #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
        let integer = parse_i64(text).map(|integer| integer as f64);
        integer.or_else(|| {
            let mut stack = lua.stack();
            stack.push_text(text);
            let number = stack.as_number(-1);
            stack.pop();
            tidy(&mut stack);
            number
        })
    }

    /// The text of a number.
    pub(super) fn number_text(&self) -> Option<String> {
        match self {
            Self::Number(number) => Some(format_argument(*number)),
            _ => None,
        }
    }

    /// Its approximate size in bytes, in memory and in a reply.
    pub(super) fn size(&self) -> usize {
        16 + match self {
            Self::Text(text) => text.len(),
            Self::Owned(text) => text.len(),
            Self::Array(values) => values.iter().map(|value| 16 + value.size()).sum(),
            _ => 0,
        }
    }

    pub(super) fn answer(&self, reply: &mut dyn ReplySink) {
        match self {
            Self::Nil | Self::Boolean(false) => reply.null(),
            Self::Boolean(true) => reply.integer(1),
            #[expect(clippy::cast_possible_truncation, reason = "as Redis does")]
            Self::Number(number) => reply.integer(*number as i64),
            Self::Text(text) => reply.bulk(text),
            Self::Owned(text) => reply.bulk(text),
            Self::Status(text) => reply.status(&one_line(text.as_bytes())),
            Self::Error(error) => reply.error(error),
            Self::Array(values) => {
                reply.array(values.len());
                values.iter().for_each(|value| value.answer(reply));
            }
        }
    }
}

/// Converts a command's reply to a value, as for RESP2.
#[derive(Default)]
pub(super) struct Reply {
    whole: Value<'static>,
    /// The arrays that are not complete yet, from the outermost to the innermost, and their final lengths.
    open: Vec<(Vec<Value<'static>>, usize)>,
}

impl Reply {
    pub(super) fn finish(self) -> Value<'static> {
        self.whole
    }

    #[inline]
    fn put(&mut self, value: Value<'static>) {
        match self.open.is_empty() {
            true => self.whole = value,
            false => self.put_in_array(value),
        }
    }

    /// Adds a value to the innermost array, and does the same with each array that this completes.
    #[inline(never)]
    fn put_in_array(&mut self, mut value: Value<'static>) {
        while let Some((values, count)) = self.open.last_mut() {
            values.push(value);
            if values.len() < *count {
                return;
            }
            value = Value::Array(std::mem::take(values).into());
            self.open.pop();
        }
        self.whole = value;
    }
}

impl ReplySink for Reply {
    fn status(&mut self, text: &str) {
        self.put(Value::Status(text.into()));
    }

    fn error(&mut self, error: &CommandError) {
        self.put(Value::Error(error.clone().into()));
    }

    fn null(&mut self) {
        self.put(Value::Boolean(false));
    }

    fn null_array(&mut self) {
        self.null();
    }

    fn integer(&mut self, value: i64) {
        #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
        self.put(Value::Number(value as f64));
    }

    fn bulk(&mut self, bytes: &[u8]) {
        self.put(Value::Owned(bytes.into()));
    }

    fn bulk_parts(&mut self, bytes_count: usize, parts: &mut dyn Iterator<Item = &[u8]>) {
        let mut bytes = Vec::with_capacity(bytes_count);
        parts.for_each(|part| bytes.extend_from_slice(part));
        self.put(Value::Owned(bytes.into()));
    }

    fn array(&mut self, count: usize) {
        match count {
            0 => self.put(Value::Array(Rc::new([]))),
            _ => self.open.push((Vec::new(), count)),
        }
    }

    fn map(&mut self, count: usize) {
        self.array(2 * count);
    }

    fn verbatim(&mut self, text: &str) {
        self.bulk(text.as_bytes());
    }
}

/// It copies all values, so none is leased.
impl ValueSink for Reply {}
