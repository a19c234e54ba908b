//! Converts a command's reply to a Lua value, as Redis does for both versions of RESP.

use std::ffi::c_int;

use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::ValueSink;

use crate::lua::{Raised, Stack};

/// About the memory of a value in a table, beside the bytes of a string.
const VALUE_BYTES: usize = 48;

/// Builds the value on top of the stack.
pub(crate) struct LuaReply<'s, 'l> {
    stack: &'s mut Stack<'l>,
    is_resp3: bool,
    /// The tables that are not complete yet, from the outermost to the innermost.
    open: Vec<Open>,
    /// The memory that is left for further values; `None` after one that was too large. So a single value always fits.
    room: Option<usize>,
    /// A value was left out, for want of memory or of room on the stack.
    is_cut: bool,
    is_error: bool,
}

struct Open {
    /// Its stack index.
    table: c_int,
    kind: TableKind,
    next: c_int,
    count: c_int,
}

/// The kind of collection that a table holds.
#[derive(Clone, Copy)]
enum TableKind {
    Array,
    /// Values as keys. Sets and maps are inside another table, as its field `set` or `map`.
    Set,
    /// Alternating keys and values.
    Map,
}

impl<'s, 'l> LuaReply<'s, 'l> {
    pub(crate) fn new(stack: &'s mut Stack<'l>) -> Self {
        Self {
            is_resp3: stack.state.is_resp3.get(),
            room: Some(stack.state.heap.room()),
            stack,
            open: Vec::new(),
            is_cut: false,
            is_error: false,
        }
    }

    /// Returns whether the command has succeeded. Its reply is on top of the stack.
    pub(crate) fn finish(self) -> Result<bool, Raised> {
        match self.is_cut {
            true => Err(Raised::Limit),
            false => Ok(!self.is_error),
        }
    }

    /// Pushes a value, and adds it to the innermost table.
    fn put(&mut self, push: impl FnOnce(&mut Stack<'_>)) {
        self.is_cut |= self.room.is_none();
        if !self.is_cut {
            push(self.stack);
            self.add_to_table();
            self.use_room(VALUE_BYTES);
        }
    }

    fn use_room(&mut self, bytes: usize) {
        self.room = self.room.and_then(|room| room.checked_sub(bytes));
    }

    /// Adds the value on top to the innermost table, and does the same with each table that this completes.
    fn add_to_table(&mut self) {
        while let Some(open) = self.open.last_mut() {
            open.next += 1;
            match open.kind {
                TableKind::Array => self.stack.set_element(open.table, open.next),
                TableKind::Set => {
                    self.stack.push_boolean(true);
                    self.stack.set_pair(open.table);
                }
                TableKind::Map if open.next % 2 == 0 => _ = self.stack.set_pair(open.table),
                TableKind::Map => {}
            }
            if open.next < open.count {
                return;
            }
            self.close();
        }
    }

    fn begin(&mut self, count: usize, kind: TableKind) {
        self.is_cut |= !self.stack.has_room();
        if self.is_cut {
            return;
        }
        let name = match kind {
            TableKind::Array => None,
            TableKind::Set => Some("set"),
            TableKind::Map => Some("map"),
        };
        if let Some(name) = name {
            self.stack.push_table();
            self.stack.push_text(name);
        }
        self.open.push(Open {
            table: self.stack.push_table(),
            kind,
            next: 0,
            count: c_int::try_from(count).unwrap_or(c_int::MAX),
        });
        if count == 0 {
            self.close();
            self.add_to_table();
        }
    }

    /// Completes the innermost table.
    fn close(&mut self) {
        if let Some(Open { table, kind, .. }) = self.open.pop()
            && !matches!(kind, TableKind::Array)
        {
            self.stack.set_pair(table - 2);
        }
    }
}

/// Pushes a table with one field.
pub(crate) fn push_tagged(stack: &mut Stack<'_>, name: &str, push: impl FnOnce(&mut Stack<'_>)) {
    let table = stack.push_table();
    stack.push_text(name);
    push(stack);
    stack.set_pair(table);
}

impl ReplySink for LuaReply<'_, '_> {
    fn status(&mut self, text: &str) {
        self.put(|stack| push_tagged(stack, "ok", |stack| stack.push_text(text)));
    }

    fn error(&mut self, error: &CommandError) {
        let mut text = Vec::new();
        error.write_to(&mut text);
        self.is_error |= self.open.is_empty();
        self.put(|stack| push_tagged(stack, "err", |stack| stack.push_text(&text)));
    }

    fn null(&mut self) {
        match self.is_resp3 {
            true => self.put(|stack| stack.push_nil()),
            false => self.put(|stack| stack.push_boolean(false)),
        }
    }

    fn null_array(&mut self) {
        self.null();
    }

    fn integer(&mut self, value: i64) {
        #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
        self.put(|stack| stack.push_number(value as f64));
    }

    fn bulk(&mut self, bytes: &[u8]) {
        self.put(|stack| stack.push_text(bytes));
        self.use_room(bytes.len());
    }

    fn bulk_parts(&mut self, bytes_count: usize, parts: &mut dyn Iterator<Item = &[u8]>) {
        let mut bytes = Vec::new();
        if self.room.is_some() {
            bytes.reserve_exact(bytes_count);
            parts.for_each(|part| bytes.extend_from_slice(part));
        }
        self.bulk(&bytes);
    }

    fn array(&mut self, count: usize) {
        self.begin(count, TableKind::Array);
    }

    fn set(&mut self, count: usize) {
        match self.is_resp3 {
            true => self.begin(count, TableKind::Set),
            false => self.array(count),
        }
    }

    fn map(&mut self, count: usize) {
        match self.is_resp3 {
            true => self.begin(2 * count, TableKind::Map),
            false => self.array(2 * count),
        }
    }

    fn double(&mut self, text: &str) {
        match text.parse::<f64>() {
            Ok(number) if self.is_resp3 => {
                self.put(|stack| push_tagged(stack, "double", |stack| stack.push_number(number)));
            }
            _ => self.bulk(text.as_bytes()),
        }
    }

    fn verbatim(&mut self, text: &str) {
        if !self.is_resp3 {
            return self.bulk(text.as_bytes());
        }
        self.put(|stack| {
            push_tagged(stack, "verbatim_string", |stack| {
                push_tagged(stack, "string", |stack| stack.push_text(text));
                stack.push_text("txt");
                stack.set_field(stack.top() - 1, "format");
            });
        });
    }
}

/// Lua copies all values, so none is leased.
impl ValueSink for LuaReply<'_, '_> {}
