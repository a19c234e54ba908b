//! Converts the result of a script to a reply, as Redis does.

use std::ffi::c_int;

use fulmar_protocol::command::double;
use fulmar_protocol::{CommandError, ReplySink};

use crate::lua::{Item, Raised, Stack, before_zero};

use crate::recording::{Part, Recording};

/// The most levels of nested tables. Deeper ones are replaced by an error.
const DEPTH_MAX: usize = 1_000;
/// The work of one value, for `State::spend`.
const VALUE_WORK: usize = 50;

/// The most bytes of a reply. A table that occurs in others several times counts each time.
pub(crate) const BYTES_MAX: usize = 64 << 20;

/// Records the value on top of the stack. The inner error is for a reply that would be too long.
pub(crate) fn answer(stack: &mut Stack<'_>) -> Result<Result<(), CommandError>, Raised> {
    let state = stack.state;
    let mut reply = state.recording.borrow_mut();
    reply.reset(BYTES_MAX);
    answer_at(stack, stack.top(), 0, &mut reply);
    match state.must_end() {
        true => Err(Raised::Limit),
        false if reply.is_too_long() => {
            state.has_lacked_memory.set(true);
            Ok(Err(too_long()))
        }
        false => Ok(Ok(())),
    }
}

pub(crate) fn too_long() -> CommandError {
    CommandError::script("ERR the script's reply is too long")
}

/// Records a value; false if the reply is given up.
fn answer_at(stack: &mut Stack<'_>, at: c_int, depth: usize, reply: &mut Recording) -> bool {
    match stack.item(at) {
        Item::Boolean(value) if stack.state.is_resp3.get() => reply.boolean(value),
        Item::Boolean(true) => reply.integer(1),
        #[expect(clippy::cast_possible_truncation, reason = "as Redis does")]
        Item::Number(number) => reply.integer(number as i64),
        Item::Text(text) => {
            // The recording exists first beside Lua's memory, and then beside the client's reply.
            let recorded = reply.bytes_count() + text.len();
            if stack
                .state
                .can_afford(recorded + recorded.max(stack.state.heap.grown_bytes()))
            {
                reply.bulk(text);
            }
        }
        Item::Table => {
            let top = stack.top();
            match depth < DEPTH_MAX && stack.has_room() {
                true => answer_table(stack, at, depth + 1, reply),
                false => reply.error(&CommandError::script("ERR reached lua stack limit")),
            }
            stack.set_top(top);
        }
        _ => reply.null(),
    }
    stack.state.spend(VALUE_WORK);
    !reply.is_too_long() && !stack.state.must_end()
}

/// Leaves values on the stack.
fn answer_table(stack: &mut Stack<'_>, at: c_int, depth: usize, reply: &mut Recording) {
    let value = stack.top() + 1;
    if let Item::Text(text) = field(stack, at, value, "err") {
        let text = before_zero(text);
        let end = text.iter().rposition(|byte| !b"\r\n".contains(byte));
        let text = &text[..end.map_or(0, |last| last + 1)];
        return reply.error(&CommandError::script(text));
    }
    if let Item::Text(text) = field(stack, at, value, "ok") {
        return reply.status(&one_line(before_zero(text)));
    }
    if let Item::Number(number) = field(stack, at, value, "double") {
        return double::with_text(number, |text| reply.double(text));
    }
    if let Item::Table = field(stack, at, value, "map") {
        return answer_pairs(stack, value, Part::Map, reply, |stack, key, reply| {
            answer_at(stack, key, depth, reply) && answer_at(stack, key + 1, depth, reply)
        });
    }
    if let Item::Table = field(stack, at, value, "set") {
        return answer_pairs(stack, value, Part::Set, reply, |stack, key, reply| {
            answer_at(stack, key, depth, reply)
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
        stack.state.spend(VALUE_WORK / 4);
        count += 1;
    }
    reply.array(usize::try_from(count).unwrap_or_default());
    for number in 1..=count {
        stack.set_top(value - 1);
        stack.push_element(at, number);
        if !answer_at(stack, value, depth, reply) {
            return;
        }
    }
}

/// Reads a field of a table. Its value is then on top of the stack, at `value`.
fn field<'s>(stack: &'s mut Stack<'_>, table: c_int, value: c_int, name: &str) -> Item<'s> {
    stack.set_top(value - 1);
    stack.push_field(table, name);
    stack.item(value)
}

/// Records a map or a set. Calls `record` with the stack index of each key, until it returns false. The value is at the
/// next index, on top.
fn answer_pairs(
    stack: &mut Stack<'_>,
    table: c_int,
    header: fn(usize) -> Part,
    reply: &mut Recording,
    mut record: impl FnMut(&mut Stack<'_>, c_int, &mut Recording) -> bool,
) {
    // A weak table can lose pairs meanwhile, so they can't be counted before.
    reply.add_aggregate(|reply| {
        stack.push_nil();
        let (key, mut count) = (stack.top(), 0);
        while stack.next(table) && record(stack, key, reply) {
            stack.set_top(key);
            count += 1;
        }
        header(count)
    });
}

/// The text of a status reply, which can't contain line breaks.
pub(crate) fn one_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}
