//! Commands on single members of a sorted set, and on its ends.

use fulmar_shard::{
    Collection, CollectionEdit, CollectionType::SortedSet, Direction, Put, ValueSink,
};

use super::pop::{End, pop_from_first};
use super::random::reply_random;
use super::reply::{Shown, reply_from};
use super::scan::scan;
use super::score::{encode_score, reply_score, score};
use super::sets::reply_for_each_name;
use super::*;
use crate::arguments::is;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("zadd", -4), Group::SortedSet, PUSHES, Repeat::Never, UPDATED, |call| add(call, Adding::default()))
        .syntax("key [NX|XX] [GT|LT] [CH] [INCR] (score member)...")
        .docs("1.2.0", "O(log N) for each member", "Add members with their scores, or update the scores of existing members"),
    write(("zincrby", 4), Group::SortedSet, FAST_STORES, Repeat::Never, INCREMENTED,
        |call| add(call, Adding { increments: true, ..Adding::default() }))
        .syntax("key number member")
        .docs("1.2.0", "O(log N)", "Add to a member's score"),
    write(("zrem", -3), Group::SortedSet, FAST, Repeat::Never, REMOVED, |call| remove_names(call, SortedSet, KeyEvent::ZRem))
        .syntax("key member...")
        .docs("1.2.0", "O(log N) for each member", "Remove members"),
    write(("zpopmin", -2), Group::SortedSet, FAST, Repeat::Never, POPPED, |call| pop(call, End::MIN))
        .syntax("key [count]")
        .replies_with_data()
        .docs("5.0.0", "O(log N) for each member", "Take the members with the lowest scores"),
    write(("zpopmax", -2), Group::SortedSet, FAST, Repeat::Never, POPPED, |call| pop(call, End::MAX))
        .syntax("key [count]")
        .replies_with_data()
        .docs("5.0.0", "O(log N) for each member", "Take the members with the highest scores"),
    write(("zmpop", -4), Group::SortedSet, SLOW, Repeat::Never, Keys::One(KeySpec::counted(1, TAKEN)),
        |call| pop_from_first(call, SortedSet))
        .syntax("numkeys key... (MIN|MAX) [COUNT count]")
        .replies_with_data()
        .docs("7.0.0", "O(keys), and O(log N) for each member", "Take members from the first sorted set that has any"),
    read(("zcard", 2), Group::SortedSet, FAST, COUNTED, |call| count_elements(call, SortedSet))
        .syntax("key")
        .docs("1.2.0", "O(1)", "Count a sorted set's members"),
    read(("zscore", 3), Group::SortedSet, FAST, READ, score_of_one)
        .syntax("key member")
        .docs("1.2.0", "O(log N)", "Read a member's score"),
    read(("zmscore", -3), Group::SortedSet, FAST, READ, scores)
        .syntax("key member...")
        .docs("6.2.0", "O(log N) for each member", "Read the scores of several members"),
    read(("zrank", -3), Group::SortedSet, FAST, READ, |call| rank(call, Direction::Forward))
        .syntax("key member [WITHSCORE]")
        .docs("2.0.0", "O(log N)", "Tell a member's rank, lowest score first"),
    read(("zrevrank", -3), Group::SortedSet, FAST, READ, |call| rank(call, Direction::Backward))
        .syntax("key member [WITHSCORE]")
        .docs("2.0.0", "O(log N)", "Tell a member's rank, highest score first"),
    read(("zrandmember", -2), Group::SortedSet, SLOW, READ,
        |call| reply_random(call, SortedSet, Some(("WITHSCORES", Shown::Scores))))
        .syntax("key [count [WITHSCORES]]")
        .tips(ANY_OUTPUT)
        .docs("6.2.0", "O(log N) for each member", "Pick members at random"),
    read(("zscan", -3), Group::SortedSet, SLOW, READ, |call| scan(call, SortedSet))
        .syntax("key cursor [MATCH pattern] [COUNT count]")
        .tips(ANY_OUTPUT)
        .docs("2.8.0", "O(log N + COUNT)", "Walk over a sorted set's members, some at a time"),
];

/// The options of ZADD.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Adding {
    only_new: bool,
    only_old: bool,
    only_higher: bool,
    only_lower: bool,
    counts_changed: bool,
    increments: bool,
}

impl Adding {
    /// Reads options from the front of `args`, and returns the scores and members behind them.
    fn parse<'a>(&mut self, mut args: &'a [&'a [u8]]) -> Parsed<&'a [[&'a [u8]; 2]]> {
        while let [word, rest @ ..] = args {
            *match word {
                _ if is(word, b"NX") => &mut self.only_new,
                _ if is(word, b"XX") => &mut self.only_old,
                _ if is(word, b"GT") => &mut self.only_higher,
                _ if is(word, b"LT") => &mut self.only_lower,
                _ if is(word, b"CH") => &mut self.counts_changed,
                _ if is(word, b"INCR") => &mut self.increments,
                _ => break,
            } = true;
            args = rest;
        }
        let (members @ [_, ..], []) = args.as_chunks() else {
            return Err(CommandError::Syntax);
        };
        let conditions = [self.only_new, self.only_higher, self.only_lower];
        Err(CommandError::Other(if self.only_new && self.only_old {
            "XX and NX options at the same time are not compatible"
        } else if conditions.map(u8::from).iter().sum::<u8>() > 1 {
            "GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increments && members.len() > 1 {
            "INCR option supports a single increment-element pair"
        } else {
            return Ok(members);
        }))
    }

    /// Returns what became of the member, and its score; `None` if an option forbids the change.
    fn apply(
        self,
        edit: &mut CollectionEdit<'_, '_>,
        member: &[u8],
        mut score: f64,
    ) -> Parsed<Option<(Put, f64)>> {
        // The two zeros are equal, but their bytes are not.
        let needs_old = self != Self::default() || score == 0.0;
        match needs_old
            .then(|| edit.view().get(member))
            .flatten()
            .map(|old| old.score())
        {
            None if self.only_old => return Ok(None),
            None => {}
            Some(_) if self.only_new => return Ok(None),
            Some(old) => {
                if self.increments {
                    score += old;
                }
                if score.is_nan() {
                    return Err(CommandError::Other("resulting score is not a number (NaN)"));
                } else if self.only_higher && score <= old || self.only_lower && score >= old {
                    return Ok(None);
                } else if score == old {
                    return Ok(Some((Put::Unchanged, score)));
                }
            }
        }
        let bytes = encode_score(score, || edit.view().is_packed());
        Ok(Some((edit.put(member, &bytes)?, score)))
    }
}

fn add(call: &mut Call<'_>, mut adding: Adding) -> Replied {
    let members = adding.parse(&call.args[2..])?;
    // Nothing changes if one of the scores is wrong.
    let first_score = score(members[0][0])?;
    (members[1..].iter()).try_for_each(|[text, _]| score(text).map(drop))?;
    let _claim = claim_beyond(call, if members.len() > 1 { 0 } else { usize::MAX })?;
    let event = if adding.increments {
        KeyEvent::ZIncr
    } else {
        KeyEvent::ZAdd
    };
    let (mut count, mut last_score) = (0, None);
    (call.keys.entry(call.args[1])).edit_collection(SortedSet, event, |edit| {
        for (index, [text, member]) in members.iter().enumerate() {
            let given = if index == 0 {
                first_score
            } else {
                score(text)?
            };
            let Some((put, score)) = adding.apply(edit, member, given)? else {
                continue;
            };
            count +=
                usize::from(put == Put::Added || put == Put::Replaced && adding.counts_changed);
            last_score = Some(score);
        }
        Ok(())
    })?;
    match last_score {
        _ if !adding.increments => return call.reply_count(count),
        Some(score) => reply_score(score, call.reply),
        None => call.reply.null(),
    }
    Ok(())
}

fn pop(call: &mut Call<'_>, end: End) -> Replied {
    let wanted = match call.args[2..] {
        [] => (1, Shown::ScoresFlat),
        [count] => (pop_count(count)?, Shown::Scores),
        _ => return Err(CommandError::Syntax),
    };
    if !end.pop(call, call.args[1], wanted)? {
        call.reply.array(0);
    }
    Ok(())
}

fn score_of_one(call: &mut Call<'_>) -> Replied {
    let member = call.args[2];
    reply_from(
        call,
        SortedSet,
        |reply| reply.null(),
        |set, _, reply| {
            reply_score_of(Some(set), member, reply);
            Ok(())
        },
    )
}

fn scores(call: &mut Call<'_>) -> Replied {
    const SCORE_REPLY_BYTES: usize = 31;
    call.reserve_reply(call.args[1], call.args[2..].len() * SCORE_REPLY_BYTES)?;
    reply_for_each_name(call, SortedSet, reply_score_of)
}

fn reply_score_of(set: Option<&Collection<'_>>, member: &[u8], reply: &mut dyn ValueSink) {
    match set.and_then(|set| set.get(member)) {
        Some(found) => reply_score(found.score(), reply),
        None => reply.null(),
    }
}

fn rank(call: &mut Call<'_>, direction: Direction) -> Replied {
    let with_score = match call.args[3..] {
        [] => false,
        [option] if is(option, b"WITHSCORE") => true,
        [_] => return Err(CommandError::Syntax),
        _ => return Err(CommandError::WrongArity(call.name)),
    };
    let found = (call.keys.entry(call.args[1])).read_collection(SortedSet, |set| {
        let rank = set.rank_of(call.args[2])?;
        let score = with_score.then(|| set.at(rank).score());
        Some((
            if direction == Direction::Forward {
                rank
            } else {
                set.len() - 1 - rank
            },
            score,
        ))
    })?;
    match found.flatten() {
        Some((rank, None)) => call.reply.integer(length(rank)),
        Some((rank, Some(score))) => {
            call.reply.array(2);
            call.reply.integer(length(rank));
            reply_score(score, call.reply);
        }
        None if with_score => call.reply.null_array(),
        None => call.reply.null(),
    }
    Ok(())
}
