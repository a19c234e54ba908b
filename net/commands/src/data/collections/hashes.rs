//! Commands on hashes.

use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::{
    Collection, CollectionEdit, CollectionType::Hash, Element, FieldDeadline, Now, Put, ValueSink,
};

use super::random::reply_random;
use super::reply::{Shown, reply_from, reply_one, reply_text};
use super::scan::scan;
use super::*;
use crate::data::f80::{F80, NotFinite};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("hset", -4), Group::Hash, FAST_STORES, Repeat::Never, UPDATED, set)
        .syntax("key (field value)...")
        .docs("2.0.0", "O(log N) for each field", "Write values to fields, and count the new fields"),
    write(("hmset", -4), Group::Hash, FAST_STORES, Repeat::Always, UPDATED, set_quietly)
        .syntax("key (field value)...")
        .deprecated("4.0.0", "`HSET`")
        .docs("2.0.0", "O(log N) for each field", "Write values to fields"),
    write(("hsetnx", 4), Group::Hash, FAST_STORES, Repeat::Never, INSERTED, set_new)
        .syntax("key field value")
        .docs("2.0.0", "O(log N)", "Add a field unless it exists"),
    write(("hdel", -3), Group::Hash, FAST, Repeat::Never, REMOVED, delete)
        .syntax("key field...")
        .docs("2.0.0", "O(log N) for each field", "Remove fields"),
    write(("hincrby", 4), Group::Hash, FAST_STORES, Repeat::Never, INCREMENTED, increment)
        .syntax("key field integer")
        .docs("2.0.0", "O(log N)", "Add an integer to a field's value"),
    write(("hincrbyfloat", 4), Group::Hash, FAST_STORES, Repeat::Never, INCREMENTED, increment_float)
        .syntax("key field number")
        .docs("2.6.0", "O(log N)", "Add a floating-point number to a field's value"),
    read(("hget", 3), Group::Hash, FAST, READ, get)
        .syntax("key field")
        .docs("2.0.0", "O(log N)", "Read a field"),
    read(("hmget", -3), Group::Hash, FAST, READ, get_many)
        .syntax("key field...")
        .docs("2.0.0", "O(log N) for each field", "Read several fields"),
    read(("hexists", 3), Group::Hash, FAST, COUNTED, |call| measure(call, |_| 1))
        .syntax("key field")
        .docs("2.0.0", "O(log N)", "Tell whether a field exists"),
    read(("hstrlen", 3), Group::Hash, FAST, COUNTED, |call| measure(call, |bytes| bytes))
        .syntax("key field")
        .docs("3.2.0", "O(log N)", "Tell the length of a field's value"),
    read(("hlen", 2), Group::Hash, FAST, COUNTED, count)
        .syntax("key")
        .docs("2.0.0", "O(1)", "Count a hash's fields"),
    read(("hgetall", 2), Group::Hash, SLOW, READ, |call| Shown::FieldsAsMap.reply_all(call, Hash))
        .syntax("key")
        .may_take_steps()
        .tips(ANY_ORDER)
        .docs("2.0.0", "O(N)", "Read all fields with their values"),
    read(("hkeys", 2), Group::Hash, SLOW, READ, |call| Shown::Names.reply_all(call, Hash))
        .syntax("key")
        .may_take_steps()
        .tips(ANY_ORDER)
        .docs("2.0.0", "O(N)", "Read the names of all fields"),
    read(("hvals", 2), Group::Hash, SLOW, READ, |call| Shown::Values.reply_all(call, Hash))
        .syntax("key")
        .may_take_steps()
        .tips(ANY_ORDER)
        .docs("2.0.0", "O(N)", "Read the values of all fields"),
    read(("hrandfield", -2), Group::Hash, SLOW, READ, |call| reply_random(call, Hash, Some(("WITHVALUES", Shown::Fields))))
        .syntax("key [count [WITHVALUES]]")
        .tips(ANY_OUTPUT)
        .docs("6.2.0", "O(log N) for each field", "Pick fields at random"),
    read(("hscan", -3), Group::Hash, SLOW, READ, |call| scan(call, Hash))
        .syntax("key cursor [MATCH pattern] [COUNT count] [NOVALUES]")
        .tips(ANY_OUTPUT)
        .docs("2.8.0", "O(log N + COUNT)", "Walk over a hash's fields, some at a time"),
];

/// The field with this name, unless it has expired.
#[inline]
pub(in crate::data) fn live_field<'a>(
    hash: &Collection<'a>,
    name: &[u8],
    now: Now,
) -> Option<Element<'a>> {
    hash.get(name)
        .filter(|field| !field.deadline.is_set() || field.deadline > now.for_fields())
}

/// Lets `act` change the field that stands behind the key, which it does not find if that has expired.
#[inline]
fn edit_field<R>(
    call: &mut Call<'_>,
    event: KeyEvent,
    act: impl FnOnce(&mut CollectionEdit<'_, '_>) -> Parsed<R>,
) -> Parsed<R> {
    let mut entry = call.keys.entry(call.args[1]);
    entry.expire_fields([call.args[2]].into_iter())?;
    entry.edit_collection(Hash, event, act)
}

fn deadline_of(field: Option<Element<'_>>) -> FieldDeadline {
    field.map_or(FieldDeadline::NEVER, |field| field.deadline)
}

fn set(call: &mut Call<'_>) -> Replied {
    let added_count = set_fields(call)?;
    call.reply_count(added_count)
}

fn set_quietly(call: &mut Call<'_>) -> Replied {
    set_fields(call)?;
    call.reply_ok()
}

fn set_fields(call: &mut Call<'_>) -> Parsed<usize> {
    let (fields, []) = call.args[2..].as_chunks() else {
        return Err(CommandError::WrongArity(call.name));
    };
    let _claim = claim_beyond(call, 4)?;
    let mut entry = call.keys.entry(call.args[1]);
    entry.expire_fields(fields.iter().map(|[name, _]| *name))?;
    entry.edit_collection(Hash, KeyEvent::HSet, |edit| {
        let mut added_count = 0;
        for [name, value] in fields {
            added_count += usize::from(edit.put(name, value)? == Put::Added);
        }
        edit.count_as_write();
        Ok(added_count)
    })
}

fn set_new(call: &mut Call<'_>) -> Replied {
    let (name, value) = (call.args[2], call.args[3]);
    call.keys.entry(call.args[1]).expect_addition();
    let is_added = edit_field(call, KeyEvent::HSet, |edit| {
        Ok(edit.view().get(name).is_none() && edit.put(name, value)? == Put::Added)
    })?;
    call.reply_integer(is_added)
}

fn increment(call: &mut Call<'_>) -> Replied {
    let delta = integer(call.args[3])?;
    let sum = add_to_field(call, |_| Ok(delta))?;
    call.reply_integer(sum)
}

/// Adds what `delta_for` chooses by the field's value, and returns the sum.
pub(crate) fn add_to_field(
    call: &mut Call<'_>,
    delta_for: impl FnOnce(i64) -> Parsed<i64>,
) -> Parsed<i64> {
    let name = call.args[2];
    edit_field(call, KeyEvent::HIncrBy, |edit| {
        let field = edit.view().get(name);
        let old = field.map_or(Some(0), |old| parse_i64(old.value.as_slice()?));
        let old = old.ok_or(CommandError::Other("hash value is not an integer"))?;
        let sum = old
            .checked_add(delta_for(old)?)
            .ok_or(CommandError::IncrementOverflow)?;
        edit.put_until(
            name,
            itoa::Buffer::new().format(sum).as_bytes(),
            deadline_of(field),
        )?;
        edit.count_as_write();
        Ok(sum)
    })
}

fn increment_float(call: &mut Call<'_>) -> Replied {
    let delta = F80::parse(call.args[3]).map_err(|error| match error {
        NotFinite::Infinite => CommandError::Other("value is NaN or Infinity"),
        NotFinite::Invalid => CommandError::NotAFloat,
    })?;
    let (name, mut text) = (call.args[2], Vec::new());
    edit_field(call, KeyEvent::HIncrByFloat, |edit| {
        let field = edit.view().get(name);
        let old = field.map_or(Ok(F80::ZERO), |old| {
            F80::parse(old.value.as_slice().ok_or(NotFinite::Invalid)?)
        });
        if old == Err(NotFinite::Invalid) {
            return Err(CommandError::Other("hash value is not a float"));
        }
        old?.add(delta)?.format(&mut text);
        edit.put_until(name, &text, deadline_of(field))?;
        edit.count_as_write();
        Ok(())
    })?;
    call.reply.bulk(&text);
    Ok(())
}

fn delete(call: &mut Call<'_>) -> Replied {
    (call.keys.entry(call.args[1])).expire_fields(call.args[2..].iter().copied())?;
    remove_names(call, Hash, KeyEvent::HDel)
}

fn count(call: &mut Call<'_>) -> Replied {
    let now = call.keys.now().for_fields();
    let count = (call.keys.entry(call.args[1]))
        .read_collection(Hash, |hash| hash.len() - hash.expired_ranks(now).len())?;
    call.reply_count(count.unwrap_or(0))
}

fn get(call: &mut Call<'_>) -> Replied {
    let (name, now) = (call.args[2], call.keys.now());
    reply_from(
        call,
        Hash,
        |reply| reply.null(),
        |hash, room, reply| {
            reply_one(
                live_field(hash, name, now).map(|field| field.value),
                room,
                reply,
            );
            Ok(())
        },
    )
}

fn get_many(call: &mut Call<'_>) -> Replied {
    let (names, now) = (&call.args[2..], call.keys.now());
    let missing = |reply: &mut dyn ValueSink| {
        reply.array(names.len());
        names.iter().for_each(|_| reply.null());
    };
    reply_from(call, Hash, missing, |hash, room, reply| {
        let values: Vec<_> = names
            .iter()
            .map(|name| Some(live_field(hash, name, now)?.value))
            .collect();
        if room.has(
            values.iter().flatten().map(|value| value.len()).sum(),
            names.len(),
        ) {
            reply.array(names.len());
            for value in values {
                match value {
                    Some(value) => reply_text(value, reply),
                    None => reply.null(),
                }
            }
        }
        Ok(())
    })
}

/// Replies with what `number` makes of the length of a field's value, or with 0.
fn measure(call: &mut Call<'_>, number: fn(usize) -> usize) -> Replied {
    let (name, now) = (call.args[2], call.keys.now());
    let bytes = (call.keys.entry(call.args[1]))
        .read_collection(Hash, |hash| Some(live_field(hash, name, now)?.value.len()))?;
    call.reply_count(bytes.flatten().map_or(0, number))
}
