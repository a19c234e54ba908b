//! Commands on one set, and SMOVE.

use fulmar_shard::Target;
use fulmar_shard::{Collection, CollectionType::Set, Put, ValueSink};

use super::random::{distinct_ranks, reply_random};
use super::reply::{Shown, reply_text, with_room};
use super::reply::{framed, reply_one, reserve_reply};
use super::scan::scan;
use super::*;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("sadd", -3), Group::Set, FAST_STORES, Repeat::Never, INSERTED, add)
        .syntax("key member...")
        .docs("1.0.0", "O(log N) for each member", "Add members, and count the new ones"),
    write(("srem", -3), Group::Set, FAST, Repeat::Never, REMOVED, |call| remove_names(call, Set, KeyEvent::SRem))
        .syntax("key member...")
        .docs("1.0.0", "O(log N) for each member", "Remove members"),
    write(("spop", -2), Group::Set, FAST, Repeat::Never, POPPED, pop)
        .syntax("key [count]")
        .tips(ANY_OUTPUT)
        .replies_with_data()
        .docs("1.0.0", "O(log N) for each member", "Take members out at random"),
    write(("smove", 4), Group::Set, GROWS_FAST, Repeat::Never, MOVED, move_member)
        .syntax("key destination member")
        .docs("1.0.0", "O(log N)", "Move a member to another set"),
    read(("scard", 2), Group::Set, FAST, COUNTED, |call| count_elements(call, Set))
        .syntax("key")
        .docs("1.0.0", "O(1)", "Count a set's members"),
    read(("sismember", 3), Group::Set, FAST, COUNTED, is_member)
        .syntax("key member")
        .docs("1.0.0", "O(log N)", "Tell whether a set has a member"),
    read(("smismember", -3), Group::Set, FAST, READ, are_members)
        .syntax("key member...")
        .docs("6.2.0", "O(log N) for each member", "Tell which of these members a set has"),
    read(("smembers", 2), Group::Set, SLOW, READ, |call| Shown::NamesAsSet.reply_all(call, Set))
        .syntax("key")
        .may_take_steps()
        .tips(ANY_ORDER)
        .docs("1.0.0", "O(N)", "Read all members"),
    read(("srandmember", -2), Group::Set, SLOW, READ, |call| reply_random(call, Set, None))
        .syntax("key [count]")
        .tips(ANY_OUTPUT)
        .docs("1.0.0", "O(log N) for each member", "Pick members at random"),
    read(("sscan", -3), Group::Set, SLOW, READ, |call| scan(call, Set))
        .syntax("key cursor [MATCH pattern] [COUNT count]")
        .tips(ANY_OUTPUT)
        .docs("2.8.0", "O(log N + COUNT)", "Walk over a set's members, some at a time"),
];

fn add(call: &mut Call<'_>) -> Replied {
    let (_claim, members) = (claim_beyond(call, 3)?, &call.args[2..]);
    let count = (call.keys.entry(call.args[1])).edit_collection(Set, KeyEvent::SAdd, |edit| {
        let is_added = |member: &&[u8]| Ok(usize::from(edit.put(member, &[])? == Put::Added));
        members.iter().map(is_added).sum()
    })?;
    call.reply_count(count)
}

fn pop(call: &mut Call<'_>) -> Replied {
    match call.args[2..] {
        [] => pop_one(call),
        [count] => pop_many(call, pop_count(count)?),
        _ => Err(CommandError::Syntax),
    }
}

fn pop_one(call: &mut Call<'_>) -> Replied {
    let random = call.keys.entry(call.args[1]).random();
    with_room(call, call.args[1], |call, room| {
        call.keys
            .entry(call.args[1])
            .edit_collection(Set, KeyEvent::SPop, |edit| {
                let set = edit.view();
                let rank = (!set.is_empty()).then(|| { random }.below(set.len()));
                if let (true, Some(rank)) = (
                    reply_one(rank.map(|rank| set.at(rank).name), room, call.reply),
                    rank,
                ) {
                    edit.remove_range(rank..rank + 1);
                }
                Ok(())
            })
    })
}

fn pop_many(call: &mut Call<'_>, count: usize) -> Replied {
    let (key, mut bytes) = (call.args[1], 0);
    let mut entry = call.keys.entry(key);
    let (random, len) = (
        entry.random(),
        entry.peek_collection(Set)?.map_or(0, |set| set.len()),
    );
    call.keys.expect_work(count.min(len))?;
    let ranks = distinct_ranks(random, count.min(len), len, &mut call.keys)?;
    call.keys.peek_each(key, ranks.iter(), |set, &rank| {
        bytes += set.at(rank).name.len();
        true
    })?;
    reserve_reply(call, key, framed(bytes, ranks.len()))?;
    let mut head = Some(ranks.len());
    let mut left = ranks
        .into_iter()
        .enumerate()
        .map(|(removed_count, rank)| rank - removed_count);
    call.keys.in_place(key, Set, KeyEvent::SPop).repeat(|edit| {
        head.take()
            .into_iter()
            .for_each(|count| call.reply.set(count));
        if let Some(rank) = left.next() {
            reply_text(edit.view().at(rank).name, call.reply);
            edit.remove_range(rank..rank + 1);
        }
        Ok(left.len() > 0)
    })
}

fn move_member(call: &mut Call<'_>) -> Replied {
    let [from, to, member] = [1, 2, 3].map(|position| call.args[position]);
    let source = call.keys.entry(from);
    let Some(is_member) = (source.peek_collection(Set)?).map(|set| set.get(member).is_some())
    else {
        return call.reply_integer(0);
    };
    if !is_member {
        call.keys.entry(from).mark_used();
        call.keys.entry(to).peek_collection(Set)?;
    } else if from != to {
        // This can fail, so it comes first.
        let put = call.keys.keeping(from, |keys| {
            keys.entry(to)
                .edit_collection(Set, None, |edit| edit.put(member, &[]))
        })?;
        (call.keys.entry(from))
            .edit_collection(Set, KeyEvent::SRem, |edit| Ok(edit.remove(member)))?;
        if put == Put::Added {
            call.keys.entry(to).report(KeyEvent::SAdd);
        }
    }
    call.reply_integer(is_member)
}

fn is_member(call: &mut Call<'_>) -> Replied {
    let found = (call.keys.entry(call.args[1]))
        .read_collection(Set, |set| set.get(call.args[2]).is_some())?;
    call.reply_integer(found == Some(true))
}

fn are_members(call: &mut Call<'_>) -> Replied {
    reply_for_each_name(call, Set, |set, name, reply| {
        reply.integer(set.and_then(|set| set.get(name)).is_some().into());
    })
}

/// Replies with an array that has a short answer for each name behind the key.
pub(super) fn reply_for_each_name(
    call: &mut Call<'_>,
    kind: CollectionType,
    answer: fn(Option<&Collection<'_>>, &[u8], &mut dyn ValueSink),
) -> Replied {
    let mut write = |collection: Option<&Collection<'_>>| {
        call.reply.array(call.args.len() - 2);
        (call.args[2..].iter()).for_each(|name| answer(collection, name, call.reply));
    };
    if (call
        .keys
        .entry(call.args[1])
        .read_collection(kind, |one| write(Some(one)))?)
    .is_none()
    {
        write(None);
    }
    Ok(())
}
