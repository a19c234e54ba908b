//! The functions of scripts that are written in Rust: the libraries that Redis adds, and replacements for those of Lua's
//! own functions that could break the sandbox or its limits.

pub(crate) mod base;
mod bits;
mod json;
pub(crate) mod math;
mod msgpack;
mod packing;
mod pattern;
pub(crate) mod redis;
mod strings;
mod tables;
#[cfg(test)]
mod tests;

use std::ffi::c_int;

use crate::lua::{Body, End, Item, Raised, Returned, Stack};

/// Adds a library's functions to the table at an index.
type AddTo = fn(&mut Stack<'_>, c_int);

/// The libraries, by their global names.
pub(crate) const ALL: [(&str, AddTo); 10] = [
    ("bit", bits::add_to),
    ("cjson", json::add_to),
    ("cmsgpack", msgpack::add_to),
    ("coroutine", add_coroutines),
    ("math", math::add_to),
    ("os", add_clock),
    ("redis", redis::add_to),
    ("string", strings::add_to),
    ("struct", packing::add_to),
    ("table", tables::add_to),
];

/// The result of a function that has pushed one value.
const ONE: Returned = Ok(End::Values(1));
const NONE: Returned = Ok(End::Values(0));

/// Adds functions to a library. Each gets the one that it replaces as its upvalue.
fn add(stack: &mut Stack<'_>, library: c_int, functions: &[(&str, Body)]) {
    for &(name, body) in functions {
        stack.push_field(library, name);
        stack.push_function(body, 1);
        stack.set_field(library, name);
    }
}

/// All that there is of `os`.
fn add_clock(stack: &mut Stack<'_>, library: c_int) {
    let clock: Body = |stack| {
        let time = stack.state.host.with(|host| host.cpu_time());
        stack.push_number(time.unwrap_or_default().as_secs_f64());
        ONE
    };
    add(stack, library, &[("clock", clock)]);
}

/// A coroutine inherits the number of instructions until its first check.
fn add_coroutines(stack: &mut Stack<'_>, library: c_int) {
    let checked: Body = |stack| {
        stack.hasten_check();
        Ok(End::Original)
    };
    add(
        stack,
        library,
        &[
            ("create", checked),
            ("wrap", checked),
            ("yield", yield_to_caller),
        ],
    );
}

/// Lua crashes if `yield` is itself the function of a coroutine. Results that were too many to resume can become that.
fn yield_to_caller(stack: &mut Stack<'_>) -> Returned {
    match stack.place() {
        Some(_) => Ok(End::Original),
        None => Err("cannot resume dead coroutine".into()),
    }
}

fn add_texts(stack: &mut Stack<'_>, library: c_int, texts: &[(&str, &str)]) {
    for (name, text) in texts {
        stack.push_text(text);
        stack.set_field(library, name);
    }
}

/// Runs one of Lua's functions that scan any number of strings. They could all be the same long one.
fn with_bounded_texts(stack: &mut Stack<'_>) -> Returned {
    match texts_bytes(stack) > stack.state.heap.script_bytes_max {
        true => Err(Raised::Limit),
        false => Ok(End::Original),
    }
}

/// The length of all strings on the stack.
fn texts_bytes(stack: &Stack<'_>) -> usize {
    let length = |at| match stack.item(at) {
        Item::Text(text) => text.len(),
        _ => 0,
    };
    (1..=stack.top()).map(length).sum()
}

/// The highest index of an array, and the number of its elements that are not nil; `None` if the table has other keys.
fn array_extent(stack: &mut Stack<'_>, table: c_int) -> Option<(c_int, c_int)> {
    let (top, mut last, mut count) = (stack.top(), 0, 0);
    stack.push_nil();
    while stack.next(table) {
        stack.pop();
        let key = match stack.item(-1) {
            Item::Number(key) => key,
            _ => 0.0,
        };
        #[expect(clippy::cast_possible_truncation, reason = "it is compared below")]
        let index = key as c_int;
        if index < 1 || f64::from(index) != key {
            stack.set_top(top);
            return None;
        }
        last = last.max(index);
        count += 1;
    }
    Some((last, count))
}
