//! Commands on strings that are numbers.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_float;
use fulmar_shard::{Attributes, Content, Expiry, KeyEvent};

use super::f80::{F80, NotFinite, is_hexadecimal};
use crate::arguments::integer;
use crate::table::declare::*;

/// Redis takes no longer value for a number either; see [`F80::parse`].
pub(super) const NUMBER_BYTES_MAX: usize = 5 * 1024;

const KEY: Keys = Keys::first(&["RW", "access", "update"]);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("incr", 2), Group::String, STORES.and(FAST), Repeat::Never, KEY, |call| add(call, 1))
        .syntax("key")
        .docs("1.0.0", "O(1)", "Add 1 to a counter"),
    write(("decr", 2), Group::String, STORES.and(FAST), Repeat::Never, KEY, |call| add(call, -1))
        .syntax("key")
        .docs("1.0.0", "O(1)", "Subtract 1 from a counter"),
    write(("incrby", 3), Group::String, STORES.and(FAST), Repeat::Never, KEY, incr_by)
        .syntax("key integer")
        .docs("1.0.0", "O(1)", "Add an integer to a counter"),
    write(("decrby", 3), Group::String, STORES.and(FAST), Repeat::Never, KEY, decr_by)
        .syntax("key integer")
        .docs("1.0.0", "O(1)", "Subtract an integer from a counter"),
    write(("incrbyfloat", 3), Group::String, STORES.and(FAST), Repeat::Never, KEY, incr_by_float)
        .syntax("key number")
        .docs("2.6.0", "O(1)", "Add a floating-point number to a counter"),
];

fn incr_by(call: &mut Call<'_>) -> Replied {
    add(call, integer(call.args[2])?)
}

fn decr_by(call: &mut Call<'_>) -> Replied {
    let delta = integer(call.args[2])?.checked_neg();
    add(call, delta.ok_or(CommandError::DecrementOverflow)?)
}

fn add(call: &mut Call<'_>, delta: i64) -> Replied {
    let sum = call.keys.entry(call.args[1]).increment(delta)?;
    call.reply_integer(sum)
}

fn incr_by_float(call: &mut Call<'_>) -> Replied {
    let mut entry = call.keys.entry(call.args[1]);
    entry.peek_string()?;
    if !is_hexadecimal(call.args[2])
        && parse_float(call.args[2])
            .ok_or(CommandError::NotAFloat)?
            .is_infinite()
    {
        return Err(CommandError::IncrementNotFinite);
    }
    let old = match entry.use_string()? {
        None => F80::ZERO,
        Some(value) if value.len() > NUMBER_BYTES_MAX => return Err(CommandError::NotAFloat),
        Some(value) => F80::parse(&value.to_vec())?,
    };
    let mut text = Vec::new();
    old.add(F80::parse(call.args[2])?)?.format(&mut text);
    let head = entry.head()?.filter(|head| !head.attributes.is_hidden());
    let attributes = Attributes::with_flags(head.map_or(0, |head| head.attributes.client_flags));
    entry.store_item(
        Content::Bytes(&text),
        (Expiry::Keep, attributes),
        Some(KeyEvent::IncrByFloat),
    )?;
    call.reply.bulk(&text);
    Ok(())
}

impl From<NotFinite> for CommandError {
    fn from(error: NotFinite) -> Self {
        match error {
            NotFinite::Invalid => Self::NotAFloat,
            NotFinite::Infinite => Self::IncrementNotFinite,
        }
    }
}
