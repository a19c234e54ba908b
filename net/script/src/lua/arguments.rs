//! Reads a function's arguments, with Lua's own conversions and error messages.

use std::ffi::c_int;

use super::{Item, Raised, Stack};

impl<'l> Stack<'l> {
    /// The error for an argument of another type.
    #[cold]
    pub(crate) fn expected(&self, at: c_int, name: &str) -> Raised {
        Raised::argument(at, format!("{name} expected, got {}", self.type_name(at)))
    }

    /// A string, or a number as a string.
    pub(crate) fn text(&mut self, at: c_int) -> Result<&'l [u8], Raised> {
        self.lend_text(at)
            .ok_or_else(|| self.expected(at, "string"))
    }

    /// A number, or a string that has one.
    pub(crate) fn number(&self, at: c_int) -> Result<f64, Raised> {
        match self.item(at) {
            Item::Number(number) => return Ok(number),
            Item::Text(text) => self.spend(text.len())?,
            _ => {}
        }
        self.as_number(at)
            .ok_or_else(|| self.expected(at, "number"))
    }

    /// A number without its fraction.
    #[expect(clippy::cast_possible_truncation, reason = "as Lua does")]
    pub(crate) fn integer(&self, at: c_int) -> Result<i64, Raised> {
        self.number(at).map(|number| number as i64)
    }

    /// The lower 32 bits of an integer.
    #[expect(clippy::cast_possible_truncation, reason = "as Lua does")]
    pub(crate) fn int(&self, at: c_int) -> Result<c_int, Raised> {
        self.integer(at).map(|integer| integer as c_int)
    }

    /// An argument that may be nil or missing.
    pub(crate) fn optional<T>(
        &self,
        at: c_int,
        read: impl FnOnce(&Self, c_int) -> Result<T, Raised>,
    ) -> Result<Option<T>, Raised> {
        match self.item(at) {
            Item::Nil => Ok(None),
            _ => read(self, at).map(Some),
        }
    }

    pub(crate) fn expect_table(&self, at: c_int) -> Result<(), Raised> {
        match self.item(at) {
            Item::Table => Ok(()),
            _ => Err(self.expected(at, "table")),
        }
    }
}
