//! Replacements for Lua's global functions.

use std::ffi::c_int;

use super::{ONE, add};
use crate::lua::{Buffer, End, Item, Raised, Returned, Stack, upvalue};
use crate::sandbox::{expect_writable, push_real};

pub(crate) fn add_to(stack: &mut Stack<'_>, globals: c_int) {
    stack.push_field(globals, "next");
    stack.push_function(pairs, 1);
    stack.set_field(globals, "pairs");
    add(
        stack,
        globals,
        &[
            ("collectgarbage", collect_garbage),
            ("load", load),
            ("loadstring", load_string),
            ("next", read_raw),
            ("pcall", protected_call),
            ("rawget", read_raw),
            ("rawset", write_raw),
            ("setmetatable", write_raw),
            ("unpack", unpack),
            ("xpcall", call_with_handler),
        ],
    );
}

// --- read-only tables ---

/// Runs a function that ignores metatables on the table behind a proxy.
fn read_raw(stack: &mut Stack<'_>) -> Returned {
    if push_real(stack, 1) {
        stack.replace(1);
    }
    Ok(End::Original)
}

fn write_raw(stack: &mut Stack<'_>) -> Returned {
    expect_writable(stack, 1).map(|()| End::Original)
}

/// Its upvalue is Lua's own `next`, which is the fastest for other tables than proxies.
fn pairs(stack: &mut Stack<'_>) -> Returned {
    stack.expect_table(1)?;
    let is_proxy = push_real(stack, 1);
    stack.push_copy(upvalue(1));
    if is_proxy {
        stack.push_function(read_raw, 1);
    }
    stack.push_copy(1);
    stack.push_nil();
    Ok(End::Values(3))
}

// --- calls ---

/// `pcall`. As in Redis, it returns the error of a command as text.
fn protected_call(stack: &mut Stack<'_>) -> Returned {
    if stack.top() == 0 {
        return Err(Raised::argument(1, "value expected"));
    }
    stack.push_boolean(true);
    stack.insert(1);
    if stack.call(stack.top() - 2, None, None).is_ok() {
        return Ok(End::Values(stack.top()));
    }
    stack.push_boolean(false);
    stack.replace(1);
    if let Item::Table = stack.item(2) {
        stack.push_field(2, "err");
        match stack.item(3) {
            Item::Text(_) | Item::Number(_) => stack.replace(2),
            _ => stack.pop(),
        }
    }
    Ok(End::Values(2))
}

/// `xpcall`. A loop around Lua's own could escape all checks, if there is no memory for calling the hook.
fn call_with_handler(stack: &mut Stack<'_>) -> Returned {
    if stack.top() < 2 {
        return Err(Raised::argument(2, "value expected"));
    }
    stack.set_top(2);
    stack.insert(1);
    stack.push_boolean(true);
    stack.insert(2);
    if stack.call(0, None, Some(1)).is_err() {
        stack.push_boolean(false);
        stack.replace(2);
    }
    Ok(End::Values(stack.top() - 1))
}

/// Lua's own overflows an integer with a range of 2^32 elements (CVE-2025-46817).
fn unpack(stack: &mut Stack<'_>) -> Returned {
    stack.expect_table(1)?;
    let first = stack.optional(2, Stack::int)?.unwrap_or(1);
    let last = stack.optional(3, Stack::int)?;
    let last = last.unwrap_or_else(|| stack.length(1));
    let count = c_int::try_from((i64::from(last) - i64::from(first) + 1).max(0)).ok();
    let Some(count) = count.filter(|&count| stack.has_room_for(count)) else {
        return Err("too many results to unpack".into());
    };
    for number in first..=last {
        stack.push_element(1, number);
    }
    Ok(End::Values(count))
}

// --- compiling ---

fn load_string(stack: &mut Stack<'_>) -> Returned {
    let text = stack.text(1)?;
    let name = match stack.item(2) {
        Item::Nil => text,
        _ => stack.text(2)?,
    };
    compile(stack, text, name)
}

fn load(stack: &mut Stack<'_>) -> Returned {
    let name = match stack.item(2) {
        Item::Nil => b"=(load)",
        _ => stack.text(2)?,
    };
    if !matches!(stack.item(1), Item::Function) {
        return Err(stack.expected(1, "function"));
    }
    let mut text = Buffer::new(stack);
    loop {
        stack.push_copy(1);
        if let Err(raised) = stack.call(0, Some(1), None) {
            return failed_to_load(stack, raised);
        }
        stack.as_text(-1);
        match stack.item(-1) {
            Item::Nil | Item::Text([]) => return compile(stack, text.bytes(), name),
            Item::Text(piece) => text.add(stack, piece)?,
            _ => {
                let raised = Raised::bare(stack, "reader function must return a string");
                return failed_to_load(stack, raised);
            }
        }
        stack.pop();
    }
}

fn compile(stack: &mut Stack<'_>, text: &[u8], name: &[u8]) -> Returned {
    let state = stack.state;
    let mut continues = || {
        state.spend(usize::MAX);
        !state.must_end()
    };
    match stack.load(text, name, &mut continues) {
        Ok(()) => ONE,
        Err(raised) => failed_to_load(stack, raised),
    }
}

/// Returns nil and the message.
fn failed_to_load(stack: &mut Stack<'_>, raised: Raised) -> Returned {
    let Raised::Top = raised else {
        return Err(raised);
    };
    stack.push_nil();
    stack.insert(stack.top() - 1);
    Ok(End::Values(2))
}

// --- garbage ---

/// Collects in steps. The collector's settings can't be changed, since the next script would have them too.
fn collect_garbage(stack: &mut Stack<'_>) -> Returned {
    match stack.item(1) {
        Item::Nil | Item::Text(b"collect") => {
            stack.collect_garbage(|| false);
            stack.push_number(0);
        }
        Item::Text(b"step") => {
            stack.collect_garbage(|| true);
            stack.push_boolean(true);
        }
        Item::Text(b"stop" | b"restart") => stack.push_number(0),
        // Their previous value.
        Item::Text(b"setpause" | b"setstepmul") => stack.push_number(200),
        Item::Text(option) if option != b"count" => {
            let text = format!("invalid option '{}'", String::from_utf8_lossy(option));
            return Err(Raised::argument(1, text));
        }
        _ => return Ok(End::Original),
    }
    ONE
}
