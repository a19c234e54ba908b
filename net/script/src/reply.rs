//! Converts a command's reply to a Lua value, as Redis does for both versions of RESP.

use crate::lua::{Raised, Stack};
use crate::recording::{Part, TextKind};

/// Pushes the value that starts with the next part.
pub(crate) fn push_reply<'r>(
    stack: &mut Stack<'_>,
    parts: &mut impl Iterator<Item = (Part, &'r [u8])>,
) -> Result<(), Raised> {
    let (part, text) = parts.next().unwrap_or((Part::Null, &[]));
    match (part, stack.state.is_resp3.get()) {
        (Part::Null, true) => stack.push_nil(),
        (Part::Null, false) => stack.push_boolean(false),
        (Part::Boolean(value), _) => stack.push_number(value),
        #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
        (Part::Integer(value), _) => stack.push_number(value as f64),
        (Part::Text(TextKind::Status, _), _) => push_tagged(stack, "ok", text),
        (Part::Text(TextKind::Error, _), _) => push_tagged(stack, "err", text),
        (Part::Text(TextKind::Double, _), true) => {
            let number = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
            stack.push_number(number.unwrap_or(f64::NAN));
            tag(stack, "double");
        }
        (Part::Text(TextKind::Verbatim, _), true) => {
            push_tagged(stack, "string", text);
            stack.push_text("txt");
            stack.set_field(stack.top() - 1, "format");
            tag(stack, "verbatim_string");
        }
        (Part::Text(..), _) => stack.push_text(text),
        (Part::Array(count), _) | (Part::Set(count), false) => push_array(stack, count, parts)?,
        (Part::Map(count), false) => push_array(stack, 2 * count, parts)?,
        (Part::Set(count) | Part::Map(count), true) => {
            let (table, is_set) = (push_table(stack, 0)?, matches!(part, Part::Set(_)));
            for _ in 0..count {
                push_reply(stack, parts)?;
                match is_set {
                    true => stack.push_boolean(true),
                    false => push_reply(stack, parts)?,
                }
                stack.set_pair(table);
            }
            tag(stack, if is_set { "set" } else { "map" });
        }
    }
    Ok(())
}

fn push_array<'r>(
    stack: &mut Stack<'_>,
    count: usize,
    parts: &mut impl Iterator<Item = (Part, &'r [u8])>,
) -> Result<(), Raised> {
    // In RESP3 it may have holes, and then its length would depend on its room.
    let table = push_table(stack, if stack.state.is_resp3.get() { 0 } else { count })?;
    for number in (1..).take(count) {
        stack.spend(stack.scan_work())?;
        push_reply(stack, parts)?;
        stack.set_element(table, number);
    }
    Ok(())
}

fn push_table(stack: &mut Stack<'_>, count: usize) -> Result<i32, Raised> {
    match stack.has_room() {
        true => Ok(stack.push_table_for(count, 0)),
        false => Err("reached lua stack limit".into()),
    }
}

/// Pushes a table with one field.
pub(crate) fn push_tagged(stack: &mut Stack<'_>, name: &str, text: impl AsRef<[u8]>) {
    stack.push_text(text);
    tag(stack, name);
}

/// Replaces the value on top by a table that has it in a field.
fn tag(stack: &mut Stack<'_>, name: &str) {
    let value = stack.top();
    stack.push_table_for(0, 1);
    stack.insert(value);
    stack.set_field(value, name);
}
