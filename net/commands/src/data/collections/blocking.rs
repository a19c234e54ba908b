//! Pops that wait for an element. Where they can't, as in a transaction or a script, they reply with null.

use fulmar_shard::CollectionType::{List, SortedSet};
use fulmar_shard::{Element, ValueSink};

use super::lists::move_element;
use super::pop::{End, ManyPop};
use super::reply::reply_text;
use super::score::{reply_score, score};
use super::*;
use crate::table::{Blocking, Division};

const BLOCKS: Flags = Flags::BLOCKING;
const BEFORE_TIMEOUT: Keys = Keys::One(KeySpec::range(1, -2, 1, TAKEN));
const BEHIND_TIMEOUT: Keys = Keys::One(KeySpec::counted(2, TAKEN));

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("blpop", -3), Group::List, BLOCKS, Repeat::Never, BEFORE_TIMEOUT, |call| pop_one(call, End::LEFT))
        .syntax("key... timeout")
        .blocks(|args| on_all_but_last(args).map(Some))
        .replies_with_data()
        .docs("2.0.0", "O(keys + log N)", "Take the first element of the first non-empty list; block if all are empty"),
    write(("brpop", -3), Group::List, BLOCKS, Repeat::Never, BEFORE_TIMEOUT, |call| pop_one(call, End::RIGHT))
        .syntax("key... timeout")
        .blocks(|args| on_all_but_last(args).map(Some))
        .replies_with_data()
        .docs("2.0.0", "O(keys + log N)", "Take the last element of the first non-empty list; block if all are empty"),
    write(("blmpop", -5), Group::List, BLOCKS, Repeat::Never, BEHIND_TIMEOUT, |call| pop_many(call, List))
        .syntax("timeout numkeys key... (LEFT|RIGHT) [COUNT count]")
        .blocks(|args| on_counted(args, List).map(Some))
        .replies_with_data()
        .docs("7.0.0", "O(keys + log N + count)", "Take elements from the first non-empty list; block if all are empty"),
    write(("blmove", 6), Group::List, BLOCKS.and(STORES), Repeat::Never, MOVED, move_one)
        .syntax("key destination (LEFT|RIGHT) (LEFT|RIGHT) timeout")
        .blocks(|args| on_source(args).map(Some))
        .replies_with_data()
        .docs("6.2.0", "O(log N)", "Move an element from one list to another; block if the source is empty"),
    write(("brpoplpush", 4), Group::List, BLOCKS.and(STORES), Repeat::Never, MOVED, move_one)
        .syntax("key destination timeout")
        .blocks(|args| on_source(args).map(Some))
        .deprecated("6.2.0", "`BLMOVE`")
        .replies_with_data()
        .docs("2.2.0", "O(log N)", "Move a list's last element to the beginning of another list; block if the source is empty"),
    write(("bzpopmin", -3), Group::SortedSet, BLOCKS.and(FAST), Repeat::Never, BEFORE_TIMEOUT, |call| pop_one(call, End::MIN))
        .syntax("key... timeout")
        .blocks(|args| on_all_but_last(args).map(Some))
        .replies_with_data()
        .docs("5.0.0", "O(keys + log N)", "Take the lowest member of the first non-empty sorted set; block if all are empty"),
    write(("bzpopmax", -3), Group::SortedSet, BLOCKS.and(FAST), Repeat::Never, BEFORE_TIMEOUT, |call| pop_one(call, End::MAX))
        .syntax("key... timeout")
        .blocks(|args| on_all_but_last(args).map(Some))
        .replies_with_data()
        .docs("5.0.0", "O(keys + log N)", "Take the highest member of the first non-empty sorted set; block if all are empty"),
    write(("bzmpop", -5), Group::SortedSet, BLOCKS, Repeat::Never, BEHIND_TIMEOUT, |call| pop_many(call, SortedSet))
        .syntax("timeout numkeys key... (MIN|MAX) [COUNT count]")
        .blocks(|args| on_counted(args, SortedSet).map(Some))
        .replies_with_data()
        .docs("7.0.0", "O(keys), and O(log N) for each member", "Pop from the first non-empty sorted set; block if all are empty"),
];

/// Reads seconds as milliseconds; `None` is for ever.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it is checked"
)]
fn timeout_ms(text: &[u8]) -> Parsed<Option<u64>> {
    let seconds =
        score(text).map_err(|_| CommandError::Other("timeout is not a float or out of range"))?;
    match (seconds * 1_000.0).ceil() {
        ..0.0 => Err(CommandError::Other("timeout is negative")),
        0.0 => Ok(None),
        ms if ms < i64::MAX as f64 => Ok(Some(ms as u64)),
        _ => Err(CommandError::Other("timeout is out of range")),
    }
}

fn on_all_but_last(args: &[&[u8]]) -> Parsed<Blocking> {
    Ok(Blocking {
        keys: 1..args.len() - 1,
        division: Division::Plain,
        timeout_ms: timeout_ms(args[args.len() - 1])?,
    })
}

fn on_counted(args: &[&[u8]], kind: CollectionType) -> Parsed<Blocking> {
    Ok(Blocking {
        keys: 3..3 + ManyPop::parse(&args[2..], kind)?.keys.len(),
        division: Division::Counted,
        timeout_ms: timeout_ms(args[1])?,
    })
}

fn on_source(args: &[&[u8]]) -> Parsed<Blocking> {
    ends_of(args)?;
    Ok(Blocking {
        keys: 1..2,
        ..on_all_but_last(args)?
    })
}

fn ends_of(args: &[&[u8]]) -> Parsed<(End, End)> {
    match args[3..] {
        [from, to, _] => Ok((End::parse(from, List)?, End::parse(to, List)?)),
        _ => Ok((End::RIGHT, End::LEFT)),
    }
}

/// Tries `take` on each key, until it has replied and says true. If it never does, the command waits or gets `nothing`.
fn take_or_wait(
    call: &mut Call<'_>,
    (blocking, kind): (Blocking, CollectionType),
    nothing: fn(&mut dyn ValueSink),
    take: impl Fn(&mut Call<'_>, &[u8]) -> Parsed<bool>,
) -> Replied {
    let keys = &call.args[blocking.keys];
    for (index, key) in keys.iter().enumerate() {
        let is_turn = call.keys.is_turn(key, kind);
        if is_turn && call.keys.defers_to_other_node(index, key) {
            return Ok(());
        }
        let taken = is_turn.then(|| take(call, key));
        if let Some(Err(error @ CommandError::ReplyNeeds(_))) = &taken
            && call.keys.keeps_turn(error)
        {
            return Ok(());
        }
        if let Some(ended @ (Ok(true) | Err(_))) = taken {
            return call.keys.end_attempt(keys, ended.map(drop));
        }
    }
    if matches!(call.name, "blmove" | "brpoplpush") {
        call.keys.wait_to_fill(call.args[2]);
    }
    if !call.keys.wait_for(keys, kind) {
        nothing(call.reply);
    }
    Ok(())
}

fn pop_one(call: &mut Call<'_>, end: End) -> Replied {
    let write = |key: &[u8], element: Element<'_>, reply: &mut dyn ValueSink| {
        reply.array(if end.kind == List { 2 } else { 3 });
        reply.bulk(key);
        reply_text(element.name, reply);
        if end.kind == SortedSet {
            reply_score(element.score(), reply);
        }
    };
    let wanted = (on_all_but_last(call.args)?, end.kind);
    take_or_wait(
        call,
        wanted,
        |reply| reply.null_array(),
        |call, key| {
            end.pop_with(call, key, 1, |all, ranks, reply| {
                write(key, all.at(ranks.start), reply);
            })
        },
    )
}

fn pop_many(call: &mut Call<'_>, kind: CollectionType) -> Replied {
    let (wanted, many) = (
        (on_counted(call.args, kind)?, kind),
        ManyPop::parse(&call.args[2..], kind)?,
    );
    take_or_wait(
        call,
        wanted,
        |reply| reply.null_array(),
        |call, key| many.pop(call, key),
    )
}

fn move_one(call: &mut Call<'_>) -> Replied {
    let (wanted, ends) = ((on_source(call.args)?, List), ends_of(call.args)?);
    take_or_wait(
        call,
        wanted,
        |reply| reply.null(),
        |call, _| move_element(call, ends),
    )
}
