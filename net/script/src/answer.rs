//! Converts the result of a script to a reply, as Redis does.

use std::ffi::c_int;

use fulmar_protocol::{CommandError, ReplySink};

use crate::lua::{Item, Stack};
use crate::number::format_general;

/// The most levels of nested tables. Deeper ones are replaced by an error.
const DEPTH_MAX: usize = 1_000;

/// The most bytes of a reply. A table that occurs in others several times counts each time.
pub(crate) const BYTES_MAX: usize = 64 << 20;
/// What a table counts beside its values, since it takes long to find out which kind of reply it is.
const TABLE_BYTES: usize = 64;

/// Replies with the value on top of the stack.
///
/// # Errors
/// If the reply would be too long. Then nothing is written.
pub(crate) fn answer(
    stack: &mut Stack<'_>,
    is_resp3: bool,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    let (at, mut left) = (stack.top(), BYTES_MAX);
    if !fits(stack, at, 0, &mut left) {
        return Err(too_long());
    }
    answer_at(stack, at, (0, is_resp3), reply);
    Ok(())
}

pub(crate) fn too_long() -> CommandError {
    CommandError::script("ERR the script's reply is too long")
}

/// Subtracts the size of a value from the bytes that are left; false if it is larger.
fn fits(stack: &mut Stack<'_>, at: c_int, depth: usize, left: &mut usize) -> bool {
    let (bytes, is_table) = match stack.item(at) {
        Item::Text(text) => (text.len(), false),
        Item::Table => (TABLE_BYTES, depth < DEPTH_MAX),
        _ => (0, false),
    };
    // With its header and line breaks.
    let Some(rest) = left.checked_sub(bytes + 16) else {
        return false;
    };
    *left = rest;
    !is_table || {
        let top = stack.top();
        let mut fits = stack.has_room();
        stack.push_nil();
        while fits && stack.next(at) {
            fits = (top + 1..=top + 2).all(|at| self::fits(stack, at, depth + 1, left));
            stack.set_top(top + 1);
        }
        stack.set_top(top);
        fits
    }
}

fn answer_at(
    stack: &mut Stack<'_>,
    at: c_int,
    (depth, is_resp3): (usize, bool),
    reply: &mut dyn ReplySink,
) {
    match stack.item(at) {
        Item::Boolean(value) if is_resp3 => reply.boolean(value),
        Item::Boolean(true) => reply.integer(1),
        #[expect(clippy::cast_possible_truncation, reason = "as Redis does")]
        Item::Number(number) => reply.integer(number as i64),
        Item::Text(text) => reply.bulk(text),
        Item::Table => {
            let top = stack.top();
            match depth < DEPTH_MAX && stack.has_room() {
                true => answer_table(stack, at, (depth + 1, is_resp3), reply),
                false => reply.error(&CommandError::script("ERR reached lua stack limit")),
            }
            stack.set_top(top);
        }
        _ => reply.null(),
    }
}

/// Leaves values on the stack.
fn answer_table(stack: &mut Stack<'_>, at: c_int, depth: (usize, bool), reply: &mut dyn ReplySink) {
    let value = stack.top() + 1;
    if let Item::Text(text) = field(stack, at, value, "err") {
        let end = text.iter().rposition(|byte| !b"\r\n".contains(byte));
        let text = &text[..end.map_or(0, |last| last + 1)];
        return reply.error(&CommandError::script(text));
    }
    if let Item::Text(text) = field(stack, at, value, "ok") {
        return reply.status(&one_line(text));
    }
    if let Item::Number(number) = field(stack, at, value, "double") {
        return reply.double(&format_general(number, 17));
    }
    if let Item::Table = field(stack, at, value, "map") {
        reply.map(pairs_count(stack, value));
        return for_each_pair(stack, value, |stack, key| {
            answer_at(stack, key, depth, reply);
            answer_at(stack, key + 1, depth, reply);
        });
    }
    if let Item::Table = field(stack, at, value, "set") {
        reply.set(pairs_count(stack, value));
        return for_each_pair(stack, value, |stack, key| {
            answer_at(stack, key, depth, reply);
        });
    }
    if let Item::Text(number) = field(stack, at, value, "big_number") {
        return reply.big_number(&one_line(number));
    }
    if let Item::Table = field(stack, at, value, "verbatim_string") {
        stack.push_field(value, "format");
        stack.push_field(value, "string");
        let format = stack.item(value + 1);
        if let (Item::Text(_), Item::Text(text)) = (format, stack.item(value + 2)) {
            return reply.verbatim(&String::from_utf8_lossy(text));
        }
    }
    stack.set_top(value - 1);
    let mut count = 0;
    while stack.push_element(at, count + 1) {
        stack.set_top(value - 1);
        count += 1;
    }
    reply.array(usize::try_from(count).unwrap_or_default());
    for number in 1..=count {
        stack.set_top(value - 1);
        stack.push_element(at, number);
        answer_at(stack, value, depth, reply);
    }
}

/// Reads a field of a table. Its value is then on top of the stack, at `value`.
fn field<'s>(stack: &'s mut Stack<'_>, table: c_int, value: c_int, name: &str) -> Item<'s> {
    stack.set_top(value - 1);
    stack.push_field(table, name);
    stack.item(value)
}

fn pairs_count(stack: &mut Stack<'_>, table: c_int) -> usize {
    let mut count = 0;
    for_each_pair(stack, table, |_, _| count += 1);
    count
}

/// Calls `visit` with the stack index of each key. The value is at the next index, on top.
fn for_each_pair(
    stack: &mut Stack<'_>,
    table: c_int,
    mut visit: impl FnMut(&mut Stack<'_>, c_int),
) {
    stack.push_nil();
    let key = stack.top();
    while stack.next(table) {
        visit(stack, key);
        stack.set_top(key);
    }
}

/// The text of a status reply, which can't contain line breaks.
pub(crate) fn one_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}
