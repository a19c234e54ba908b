//! XGROUP: a stream's consumer groups, and their consumers.

use fulmar_shard::Target;

use super::KIND;
use super::steps::LOOKUP_WORK;
use super::*;
use crate::server::help;

const INSERTED: Keys = Keys::One(KeySpec::at(2, &["RW", "insert"]));
const REMOVED: Keys = Keys::One(KeySpec::at(2, &["RW", "delete"]));

const NO_KEY: CommandError = CommandError::Other(
    "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to \
     create an empty stream automatically.",
);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    container("xgroup", Group::Stream)
        .only_categories(&[])
        .docs("5.0.0", "That of the subcommand", "A container for commands on consumer groups"),
    write(("xgroup|create", -5), Group::Stream, STORES, Repeat::Never, INSERTED, |call| put(call, true))
        .syntax("key group (id|$) [MKSTREAM] [ENTRIESREAD count]")
        .docs("5.0.0", "O(log² N)", "Add a consumer group"),
    write(("xgroup|setid", -5), Group::Stream, SLOW, Repeat::Never, Keys::One(KeySpec::at(2, &["RW", "update"])),
        |call| put(call, false))
        .syntax("key group (id|$) [ENTRIESREAD count]")
        .docs("5.0.0", "O(log² N)", "Set the id up to which a group has read"),
    write(("xgroup|destroy", 4), Group::Stream, SLOW, Repeat::Never, REMOVED, destroy)
        .syntax("key group")
        .docs("5.0.0", "O(log² N)", "Remove a group"),
    write(("xgroup|createconsumer", 5), Group::Stream, STORES, Repeat::Never, INSERTED, create_consumer)
        .syntax("key group consumer")
        .docs("6.2.0", "O(log² N)", "Add a consumer to a group"),
    write(("xgroup|delconsumer", 5), Group::Stream, SLOW, Repeat::Never, REMOVED, delete_consumer)
        .syntax("key group consumer")
        .docs("5.0.0", "O(log² N) for each pending entry", "Remove a consumer with its pending entries"),
    server(("xgroup|help", 2), Group::Stream, ALWAYS, help)
        .docs("5.0.0", "O(1)", "List the subcommands"),
];

/// CREATE and SETID.
fn put(call: &mut Call<'_>, creates: bool) -> Replied {
    let (key, name, mut makes_stream, mut read_count) = (call.args[2], call.args[3], false, None);
    let wrong = || CommandError::arity_of(call.args[1], "XGROUP HELP");
    let mut options = &call.args[5..];
    while let Some(option) = options.split_off_first() {
        if is(option, b"MKSTREAM") && creates {
            makes_stream = true;
        } else if is(option, b"ENTRIESREAD") && !options.is_empty() {
            read_count = match integer(options.split_off_first().copied().unwrap_or_default())? {
                ..-1 => {
                    return Err(CommandError::Other(
                        "value for ENTRIESREAD must be positive or -1",
                    ));
                }
                count => u64::try_from(count).ok(),
            };
        } else {
            return Err(wrong());
        }
    }
    let is_too_long = (call.args.len() > if creates { 8 } else { 7 }).then(wrong);
    let found = peek(call, key, |stream| books::group(stream, name).is_some())?;
    let exists = found
        .or_else(|| makes_stream.then(Default::default))
        .ok_or(NO_KEY)?;
    if !creates && !exists {
        return Err(no_group(key, name));
    }
    let last_id = match (is_too_long, call.args[4]) {
        (Some(error), _) => return Err(error),
        (_, b"$") => peek(call, key, |stream| stream.header().last_id)?.unwrap_or_default(),
        (_, text) if creates => Id::parse(text)?,
        (_, text) => Id::parse_bound(text, 0)?,
    };
    if creates && exists {
        return Err(CommandError::script(
            "BUSYGROUP Consumer Group name already exists",
        ));
    }
    // Or MKSTREAM would leave an empty stream.
    if name.len() > call.keys.entry(key).value_bytes_max() {
        return Err(CommandError::ValueTooLong);
    }
    edit(
        call,
        key,
        if creates {
            KeyEvent::XGroupCreate
        } else {
            KeyEvent::XGroupSetId
        },
        |edit| {
            stream::begin(edit)?;
            let read_count =
                read_count.map(|count| Stream::new(edit.view()).added_count().min(count));
            books::put_group(edit, name, (last_id, read_count))
        },
    )?;
    call.reply_ok()
}

fn destroy(call: &mut Call<'_>) -> Replied {
    let (key, name) = (call.args[2], call.args[3]);
    peek(call, key, |_| ())?.ok_or(NO_KEY)?;
    let is_removed = edit(call, key, KeyEvent::XGroupDestroy, |edit| {
        Ok(books::remove_group(edit, name))
    })?;
    call.reply_integer(is_removed)
}

/// The number of the group that the arguments name, and that of its consumer.
fn find_consumer(call: &mut Call<'_>) -> Parsed<(u32, Option<u32>)> {
    let (key, group, name) = (call.args[2], call.args[3], call.args[4]);
    let found = peek(call, key, |stream| {
        let group = books::group(stream, group)?.number;
        Some((group, books::consumer_number(stream, group, name)))
    })?;
    found.ok_or(NO_KEY)?.ok_or_else(|| no_group(key, group))
}

fn create_consumer(call: &mut Call<'_>) -> Replied {
    let ((group, old), name, now_ms) = (find_consumer(call)?, call.args[4], now_ms(call));
    if old.is_none() {
        edit(call, call.args[2], KeyEvent::XGroupCreateConsumer, |edit| {
            books::put_consumer(edit, (group, name), now_ms, None)
        })?;
    }
    call.reply_integer(old.is_none())
}

fn delete_consumer(call: &mut Call<'_>) -> Replied {
    let (group, Some(number)) = find_consumer(call)? else {
        return call.reply_count(0);
    };
    let reader = (group, call.args[4]);
    let count = peek(call, call.args[2], |stream| {
        books::all_pending(stream, (group, Some(number))).len()
    })?
    .unwrap_or(0);
    call.keys.expect_work(count * LOOKUP_WORK)?;
    call.keys
        .in_place(call.args[2], KIND, KeyEvent::XGroupDelConsumer)
        .for_each(0..=count, |edit, step| {
            if step < count {
                books::drop_last_pending(edit, group, number);
            } else {
                books::remove_consumer(edit, reader, number);
            }
            Ok(())
        })?;
    call.reply_count(count)
}
