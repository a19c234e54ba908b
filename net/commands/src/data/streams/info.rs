//! XINFO.

use fulmar_shard::Direction;

use super::entry::Entry;
use super::steps::{self, LOOKUP_WORK};
use super::*;
use crate::server::help;

/// How many entries and pending entries FULL shows by default.
const SHOWN_COUNT: usize = 10;
/// Redis keeps this many entries in a node of its tree, and clients expect the number of nodes.
const ENTRIES_PER_NODE: usize = 100;

const INSPECTED: Keys = Keys::One(KeySpec::at(2, &["RO", "access"]));

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    container("xinfo", Group::Stream)
        .only_categories(&[])
        .docs("5.0.0", "That of the subcommand", "A container for commands that describe a stream"),
    read(("xinfo|stream", -3), Group::Stream, SLOW, INSPECTED, describe_stream)
        .syntax("key [FULL [COUNT count]]")
        .docs("5.0.0", "O(log² N) for each group and each entry that is shown", "Describe a stream"),
    read(("xinfo|groups", 3), Group::Stream, SLOW, INSPECTED, describe_groups)
        .syntax("key")
        .docs("5.0.0", "O(log² N) for each group", "Describe a stream's groups"),
    read(("xinfo|consumers", 4), Group::Stream, SLOW, INSPECTED, describe_consumers)
        .syntax("key group")
        .tips(ANY_OUTPUT)
        .docs("5.0.0", "O(log² N) for each consumer", "Describe a group's consumers"),
    server(("xinfo|help", 2), Group::Stream, ALWAYS, help)
        .docs("5.0.0", "O(1)", "List the subcommands"),
];

/// Writes the name of a map's field; its value follows.
fn field<'r>(reply: &'r mut dyn ValueSink, name: &str) -> &'r mut dyn ValueSink {
    reply.bulk(name.as_bytes());
    reply
}

/// Replies by `write`, once there is room for the bytes that `measure` returns with what it has found.
fn describe<T>(
    call: &mut Call<'_>,
    measure: impl FnOnce(&Stream<'_>) -> Parsed<(usize, T)>,
    write: impl FnOnce(&Stream<'_>, T, &mut dyn ValueSink),
) -> Replied {
    let (bytes, found) = peek(call, call.args[2], measure)?.ok_or(CommandError::NoSuchKey)??;
    call.reserve_reply(call.args[2], bytes)?;
    reply_from(call, call.args[2], |stream, reply| {
        write(stream, found, reply);
    })
    .map(drop)
}

fn describe_stream(call: &mut Call<'_>) -> Replied {
    let shown = match call.args[3..] {
        [] => Ok(None),
        [full] if is(full, b"FULL") => Ok(Some(SHOWN_COUNT)),
        [full, name, count] if is(full, b"FULL") && is(name, b"COUNT") => {
            integer(count).map(|count| match count {
                0 => Some(usize::MAX),
                count => Some(count.try_into().unwrap_or(SHOWN_COUNT)),
            })
        }
        _ => Err(CommandError::arity_of(call.args[1], "XINFO HELP")),
    };
    let count = shown.clone().unwrap_or_default();
    let bytes = |stream: &Stream<'_>| match shown? {
        Some(count) => Ok(stream.reply_bytes(stream.ranks_behind(Id::ZERO, count))
            + books::groups(stream)
                .iter()
                .map(|(name, group)| {
                    name.len() + books::reply_bytes(stream, group.number, usize::MAX)
                })
                .sum::<usize>()),
        None => Ok([stream.entries().next(), stream.entries().next_back()]
            .into_iter()
            .flatten()
            .map(|rank| stream.reply_bytes(rank..rank + 1))
            .sum()),
    };
    if let Some(count) = count {
        let records_count = peek(call, call.args[2], |stream| stream.entries().end)?;
        call.keys
            .expect_work(LOOKUP_WORK * count.min(records_count.unwrap_or(0)))?;
    }
    describe(
        call,
        |stream| bytes(stream).map(|bytes| (bytes, ())),
        |stream, (), reply| {
            let (header, nodes_count) = (
                stream.header(),
                length(stream.len().div_ceil(ENTRIES_PER_NODE)),
            );
            reply.map(if count.is_some() { 9 } else { 10 });
            field(reply, "length").integer(length(stream.len()));
            field(reply, "radix-tree-keys").integer(nodes_count);
            field(reply, "radix-tree-nodes").integer(nodes_count + 1);
            header.last_id.reply(field(reply, "last-generated-id"));
            header
                .max_deleted_id
                .reply(field(reply, "max-deleted-entry-id"));
            reply_number(stream.added_count(), field(reply, "entries-added"));
            stream
                .first_id()
                .reply(field(reply, "recorded-first-entry-id"));
            if count.is_none() {
                reply_ends(stream, reply);
            }
        },
    )?;
    count.map_or(Ok(()), |count| reply_content(call, count))
}

fn reply_ends(stream: &Stream<'_>, reply: &mut dyn ValueSink) {
    field(reply, "groups").integer(length(books::groups_count(stream)));
    for (name, rank) in [
        ("first-entry", stream.entries().next()),
        ("last-entry", stream.entries().next_back()),
    ] {
        match rank {
            Some(rank) => Entry::decode(&stream.record_at(rank))
                .reply(&stream.templates(), field(reply, name)),
            None => field(reply, name).null(),
        }
    }
}

fn reply_content(call: &mut Call<'_>, count: usize) -> Replied {
    let key = call.args[2];
    field(call.reply, "entries");
    steps::reply_entries(call, key, Direction::Forward, |stream| {
        stream.ranks_behind(Id::ZERO, count)
    })?;
    let groups = peek(call, key, books::groups)?.unwrap_or_default();
    field(call.reply, "groups").array(groups.len());
    for (name, group) in &groups {
        call.reply.map(7);
        field(call.reply, "name").bulk(name);
        call.keys.peek_again(key, |all| {
            reply_progress(&Stream::new(*all), group, call.reply);
        })?;
        reply_pending(call, (group.number, None), count)?;
        let consumers =
            peek(call, key, |stream| books::consumers(stream, group.number))?.unwrap_or_default();
        field(call.reply, "consumers").array(consumers.len());
        for consumer in &consumers {
            call.reply.map(5);
            field(call.reply, "name").bulk(&consumer.name);
            reply_number(consumer.seen_ms, field(call.reply, "seen-time"));
            field(call.reply, "active-time")
                .integer(consumer.active_ms.map_or(-1, u64::cast_signed));
            reply_pending(call, (group.number, Some(consumer.number)), count)?;
        }
    }
    Ok(())
}

fn reply_progress(stream: &Stream<'_>, group: &ConsumerGroup, reply: &mut dyn ValueSink) {
    group.last_id.reply(field(reply, "last-delivered-id"));
    for (name, count) in [
        ("entries-read", group.read_count),
        ("lag", group.lag(stream)),
    ] {
        match count {
            Some(count) => reply_number(count, field(reply, name)),
            None => field(reply, name).null(),
        }
    }
}

fn reply_pending(call: &mut Call<'_>, owner: books::Owner, count: usize) -> Replied {
    let ranks = peek(call, call.args[2], |stream| {
        books::all_pending(stream, owner)
    })?
    .unwrap_or_default();
    field(call.reply, "pel-count").integer(length(ranks.len()));
    field(call.reply, "pending").array(ranks.len().min(count));
    steps::for_each(
        call,
        call.args[2],
        ranks.take(count),
        |stream, rank, reply| {
            let Some(one) = books::pending_at(stream, owner.0, rank) else {
                reply.null_array();
                return true;
            };
            reply.array(if owner.1.is_some() { 3 } else { 4 });
            one.id.reply(reply);
            if owner.1.is_none() {
                reply.bulk(&books::consumer_name(stream, owner.0, one.consumer));
            }
            reply_number(one.delivered_ms, reply);
            reply_number(one.deliveries_count, reply);
            true
        },
    )
}

fn describe_groups(call: &mut Call<'_>) -> Replied {
    let measure = |stream: &Stream<'_>| {
        let groups = books::groups(stream);
        Ok((
            groups
                .iter()
                .map(|(name, _)| name.len() + 2 * PENDING_BYTES)
                .sum(),
            groups,
        ))
    };
    describe(call, measure, |stream, groups, reply| {
        reply.array(groups.len());
        for (name, group) in &groups {
            reply.map(6);
            field(reply, "name").bulk(name);
            field(reply, "consumers").integer(length(books::consumers_count(stream, group.number)));
            field(reply, "pending").integer(length(
                books::all_pending(stream, (group.number, None)).len(),
            ));
            reply_progress(stream, group, reply);
        }
    })
}

fn describe_consumers(call: &mut Call<'_>) -> Replied {
    let (key, name, now_ms) = (call.args[2], call.args[3], now_ms(call));
    let measure = |stream: &Stream<'_>| {
        let group = books::group(stream, name)
            .ok_or_else(|| no_group(key, name))?
            .number;
        let consumers = books::consumers(stream, group);
        Ok((
            consumers
                .iter()
                .map(|one| 2 * (one.name.len() + PENDING_BYTES))
                .sum(),
            (group, consumers),
        ))
    };
    describe(call, measure, |stream, (group, consumers), reply| {
        reply.array(consumers.len());
        for one in &consumers {
            reply.map(4);
            field(reply, "name").bulk(&one.name);
            field(reply, "pending").integer(length(
                books::all_pending(stream, (group, Some(one.number))).len(),
            ));
            reply_number(now_ms.saturating_sub(one.seen_ms), field(reply, "idle"));
            field(reply, "inactive").integer(
                one.active_ms
                    .map_or(-1, |ms| now_ms.saturating_sub(ms).cast_signed()),
            );
        }
    })
}
