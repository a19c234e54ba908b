//! Replacements for functions of the `table` library. Lua's own loop without a check, and not only over what is in
//! memory: a table with thirty elements can have a length of 2^29.

use std::ffi::c_int;

use super::{NONE, ONE, add, texts_bytes};
use crate::lua::{Buffer, End, Item, Raised, Returned, Stack, upvalue};
use crate::sandbox::expect_writable;

pub(super) fn add_to(stack: &mut Stack<'_>, library: c_int) {
    add(
        stack,
        library,
        &[
            ("concat", concatenate),
            ("foreach", with_checked_callback),
            ("foreachi", with_checked_callback),
            ("insert", insert),
            // It must not start once memory has run out: it could loop in a broken table.
            ("maxn", |_| Ok(End::Original)),
            ("remove", remove),
            ("sort", sort),
        ],
    );
}

/// Lua's own makes several times its result in garbage, which can't be collected meanwhile.
fn concatenate(stack: &mut Stack<'_>) -> Returned {
    let separator = match stack.item(2) {
        Item::Nil => &[],
        _ => stack.text(2)?,
    };
    stack.expect_table(1)?;
    let first = stack.optional(3, Stack::int)?.unwrap_or(1);
    let last = stack.optional(4, Stack::int)?;
    let mut out = Buffer::new(stack);
    for number in first..=last.unwrap_or_else(|| stack.length(1)) {
        out.add(stack, if number == first { &[] } else { separator })?;
        stack.push_element(1, number);
        stack.as_text(-1);
        let Item::Text(text) = stack.item(-1) else {
            let name = stack.type_name(-1);
            return Err(
                format!("invalid value ({name}) at index {number} in table for 'concat'").into(),
            );
        };
        out.add(stack, text)?;
        stack.pop();
    }
    out.push(stack);
    ONE
}

fn insert(stack: &mut Stack<'_>) -> Returned {
    stack.expect_table(1)?;
    expect_writable(stack, 1)?;
    let end = stack.length(1).saturating_add(1);
    let position = match stack.top() {
        2 => end,
        3 => stack.int(2)?,
        _ => return Err("wrong number of arguments to 'insert'".into()),
    };
    for from in (position..end).rev() {
        copy_element(stack, from, from + 1)?;
    }
    stack.set_element(1, position);
    NONE
}

fn remove(stack: &mut Stack<'_>) -> Returned {
    stack.expect_table(1)?;
    let last = stack.length(1);
    let position = stack.optional(2, Stack::int)?.unwrap_or(last);
    if !(1..=last).contains(&position) {
        return NONE;
    }
    stack.push_element(1, position);
    for to in position..last {
        copy_element(stack, to + 1, to)?;
    }
    stack.push_nil();
    stack.set_element(1, last);
    ONE
}

fn copy_element(stack: &mut Stack<'_>, from: c_int, to: c_int) -> Result<(), Raised> {
    stack.push_element(1, from);
    stack.set_element(1, to);
    stack.spend(10)
}

fn sort(stack: &mut Stack<'_>) -> Returned {
    if stack.top() == 0 || !matches!(stack.item(2), Item::Nil) {
        return with_checked_callback(stack);
    }
    stack.set_top(1);
    stack.push_function(
        |stack| stack.spend(texts_bytes(stack)).map(|()| End::Less),
        0,
    );
    Ok(End::Original)
}

/// Runs a function that calls its second argument for the elements of a table. If that is written in Lua, its
/// instructions are checked.
fn with_checked_callback(stack: &mut Stack<'_>) -> Returned {
    if stack.is_native(2) {
        stack.push_copy(2);
        stack.push_function(check_and_call, 1);
        stack.replace(2);
    }
    Ok(End::Original)
}

fn check_and_call(stack: &mut Stack<'_>) -> Returned {
    stack.spend(usize::MAX)?;
    stack.push_copy(upvalue(1));
    stack.insert(1);
    stack.call(stack.top() - 1, Some(1), None)?;
    ONE
}
