//! Commands on lists.

use std::ops::Range;

use fulmar_shard::{Collection, CollectionEdit, CollectionType::List, Direction, Keyspace};
use fulmar_shard::{Pace, Target};

use super::pop::{End, pop_from_first};
use super::reply::{Shown, reply_from, reply_one, with_room};
use super::reply::{framed, reserve_reply};
use super::*;
use crate::arguments::is;
use crate::data::steps::Pause;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("lpush", -3), Group::List, PUSHES, Repeat::Never, INSERTED, |call| push(call, End::LEFT, true))
        .syntax("key element...")
        .docs("1.0.0", "O(log N) for each element", "Add elements at a list's beginning"),
    write(("rpush", -3), Group::List, PUSHES, Repeat::Never, INSERTED, |call| push(call, End::RIGHT, true))
        .syntax("key element...")
        .docs("1.0.0", "O(log N) for each element", "Add elements at a list's end"),
    write(("lpushx", -3), Group::List, PUSHES, Repeat::Never, INSERTED, |call| push(call, End::LEFT, false))
        .syntax("key element...")
        .docs("2.2.0", "O(log N) for each element", "Add elements at the beginning of a list that exists"),
    write(("rpushx", -3), Group::List, PUSHES, Repeat::Never, INSERTED, |call| push(call, End::RIGHT, false))
        .syntax("key element...")
        .docs("2.2.0", "O(log N) for each element", "Add elements at the end of a list that exists"),
    write(("lpop", -2), Group::List, FAST, Repeat::Never, POPPED, |call| pop(call, End::LEFT))
        .syntax("key [count]")
        .replies_with_data()
        .docs("1.0.0", "O(log N + count)", "Take elements from a list's beginning"),
    write(("rpop", -2), Group::List, FAST, Repeat::Never, POPPED, |call| pop(call, End::RIGHT))
        .syntax("key [count]")
        .replies_with_data()
        .docs("1.0.0", "O(log N + count)", "Take elements from a list's end"),
    write(("lmpop", -4), Group::List, SLOW, Repeat::Never, Keys::One(KeySpec::counted(1, TAKEN)),
        |call| pop_from_first(call, List))
        .syntax("numkeys key... (LEFT|RIGHT) [COUNT count]")
        .replies_with_data()
        .docs("7.0.0", "O(keys + log N + count)", "Take elements from the first list that has any"),
    write(("lmove", 5), Group::List, STORES, Repeat::Never, MOVED,
        |call| move_or_null(call, (End::parse(call.args[3], List)?, End::parse(call.args[4], List)?)))
        .syntax("key destination (LEFT|RIGHT) (LEFT|RIGHT)")
        .replies_with_data()
        .docs("6.2.0", "O(log N)", "Move an element from an end of one list to an end of another"),
    write(("rpoplpush", 3), Group::List, STORES, Repeat::Never, MOVED, |call| move_or_null(call, (End::RIGHT, End::LEFT)))
        .syntax("key destination")
        .deprecated("6.2.0", "`LMOVE`")
        .replies_with_data()
        .docs("1.2.0", "O(log N)", "Move a list's last element to the beginning of another"),
    write(("linsert", 5), Group::List, STORES, Repeat::Never, INSERTED, insert)
        .syntax("key (BEFORE|AFTER) pivot element")
        .docs("2.2.0", "O(N) to find the pivot", "Add an element just before or after the pivot element"),
    write(("lset", 4), Group::List, STORES, Repeat::Always, UPDATED, set)
        .syntax("key index element")
        .docs("1.0.0", "O(log N)", "Replace the element at an index"),
    write(("lrem", 4), Group::List, SLOW, Repeat::Never, REMOVED, remove)
        .syntax("key count element")
        .docs("1.0.0", "O(N) to find the elements", "Remove elements that equal the given element"),
    write(("ltrim", 4), Group::List, SLOW, Repeat::Never, REMOVED, trim)
        .syntax("key start stop")
        .docs("1.0.0", "O(log N)", "Keep only a range of a list"),
    read(("llen", 2), Group::List, FAST, COUNTED, |call| count_elements(call, List))
        .syntax("key")
        .docs("1.0.0", "O(1)", "Count a list's elements"),
    read(("lindex", 3), Group::List, SLOW, READ, index)
        .syntax("key index")
        .docs("1.0.0", "O(log N)", "Read the element at an index"),
    read(("lrange", 4), Group::List, SLOW, READ, range)
        .syntax("key start stop")
        .may_take_steps()
        .docs("1.0.0", "O(log N + count)", "Read a range of a list"),
    read(("lpos", -3), Group::List, SLOW, READ, position)
        .syntax("key element [RANK index] [COUNT count] [MAXLEN length]")
        .docs("6.0.6", "O(N)", "Find the indexes of elements that equal the given element"),
];

/// Adds an element at an end.
#[inline]
fn push_one(edit: &mut CollectionEdit<'_, '_>, end: End, element: &[u8]) -> Replied {
    edit.insert(end.ranks(0, edit.view().len()).start, element)
}

fn event_of_push(end: End) -> KeyEvent {
    match end.direction {
        Direction::Forward => KeyEvent::LPush,
        Direction::Backward => KeyEvent::RPush,
    }
}

fn push(call: &mut Call<'_>, end: End, creates: bool) -> Replied {
    let (_claim, elements) = (claim_beyond(call, 3)?, &call.args[2..]);
    let len =
        (call.keys.entry(call.args[1])).edit_collection(List, event_of_push(end), |edit| {
            if creates || !edit.view().is_empty() {
                (elements.iter()).try_for_each(|element| push_one(edit, end, element))?;
            }
            Ok(edit.view().len())
        })?;
    call.reply_count(len)
}

fn pop(call: &mut Call<'_>, end: End) -> Replied {
    let (key, count) = match *call.args {
        [_, key] => return pop_one(call, key, end),
        [_, key, count] => (key, pop_count(count)?),
        _ => return Err(CommandError::WrongArity(call.name)),
    };
    if !end.pop(call, key, (count, Shown::Names))? {
        call.reply.null_array();
    }
    Ok(())
}

fn pop_one(call: &mut Call<'_>, key: &[u8], end: End) -> Replied {
    with_room(call, key, |call, room| {
        (call.keys.entry(key)).edit_collection(List, end.event, |edit| {
            let (list, ranks) = (edit.view(), end.ranks(1, edit.view().len()));
            let element = ranks.clone().next().map(|rank| list.at(rank).name);
            if reply_one(element, room, call.reply) {
                edit.remove_range(ranks);
            }
            Ok(())
        })
    })
}

fn move_or_null(call: &mut Call<'_>, ends: (End, End)) -> Replied {
    if !move_element(call, ends)? {
        call.reply.null();
    }
    Ok(())
}

/// False, and there is no reply, if the source is missing.
pub(super) fn move_element(call: &mut Call<'_>, (from, to): (End, End)) -> Parsed<bool> {
    let (source, target) = (call.args[1], call.args[2]);
    let rank_in = |list: &Collection<'_>| from.ranks(1, list.len()).start;
    let found = (call.keys.entry(source).peek_collection(List)?)
        .map(|list| list.at(rank_in(&list)).name.len());
    let Some(bytes) = found else {
        return Ok(false);
    };
    // One copy is stored, and the other is the reply.
    call.reserve_reply(source, 2 * bytes)?;
    let element = (call.keys.entry(source).peek_collection(List)?)
        .map(|list| list.at(rank_in(&list)).name.bytes().into_owned());
    let element = element.expect("it was not evicted");
    // This can fail, so it comes first. In one list, the copy at the same end is as good as the element.
    let push = |keys: &mut Keyspace<'_>| {
        (keys.entry(target))
            .edit_collection(List, event_of_push(to), |edit| push_one(edit, to, &element))
    };
    match source == target {
        true => push(&mut call.keys)?,
        false => call.keys.keeping(source, push)?,
    }
    (call.keys.entry(source)).edit_collection(List, from.event, |edit| {
        edit.remove_range(from.ranks(1, edit.view().len()));
        Ok(())
    })?;
    call.reply.bulk(&element);
    Ok(true)
}

/// A search for the elements that equal a text.
struct Search<'a> {
    wanted: &'a [u8],
    /// The ranks that it has yet to look at.
    ranks: Range<usize>,
    direction: Direction,
    pace: Pace,
}

impl<'a> Search<'a> {
    /// Looking at this many elements is one unit of work.
    const ELEMENTS_PER_WORK: usize = 64;

    /// Among the `count_max` nearest to an end.
    fn new(
        wanted: &'a [u8],
        (end, count_max): (End, usize),
        list: &Collection<'_>,
        pace: Pace,
    ) -> Self {
        Self {
            wanted,
            ranks: end.ranks(count_max, list.len()),
            direction: end.direction,
            pace,
        }
    }

    /// Visits the ranks of its next matches, while `visit` says true. Returns whether it must go on.
    fn step(
        &mut self,
        list: &Collection<'_>,
        mut visit: impl FnMut(usize) -> bool,
    ) -> Parsed<bool> {
        let work_max = match self.pace {
            Pace::AtOnce => usize::MAX,
            Pace::Brief(work) => work + 1,
            Pace::InSteps(_) => 2,
        };
        let (count, mut goes_on) = (
            work_max
                .saturating_mul(Self::ELEMENTS_PER_WORK)
                .min(self.ranks.len()),
            true,
        );
        let next = match self.direction {
            Direction::Forward => self.ranks.start..self.ranks.start + count,
            Direction::Backward => self.ranks.end - count..self.ranks.end,
        };
        let (wanted, direction, mut seen_count) = (self.wanted, self.direction, 0);
        let visit: &mut dyn FnMut(usize) -> bool = &mut |count| {
            goes_on = visit(match direction {
                Direction::Forward => next.start + count - 1,
                Direction::Backward => next.end - count,
            });
            goes_on
        };
        list.visit(
            next.clone(),
            direction,
            #[inline(always)]
            |element| {
                seen_count += 1;
                !element.name.is(wanted) || visit(seen_count)
            },
        );
        match direction {
            Direction::Forward => self.ranks.start += seen_count,
            Direction::Backward => self.ranks.end -= seen_count,
        }
        goes_on &= !self.ranks.is_empty();
        self.pace
            .expect_work(if goes_on { work_max } else { 0 })
            .map(|()| goes_on)
    }
}

fn insert(call: &mut Call<'_>) -> Replied {
    let distance = match call.args[2] {
        word if is(word, b"BEFORE") => 0,
        word if is(word, b"AFTER") => 1,
        _ => return Err(CommandError::Syntax),
    };
    let (pivot, element) = (call.args[3], call.args[4]);
    let (pace, mut search, mut len) = (call.keys.pace(), None, 0);
    call.keys
        .in_place(call.args[1], List, KeyEvent::LInsert)
        .repeat(|edit| {
            let (list, mut found) = (edit.view(), None);
            let search = search
                .get_or_insert_with(|| Search::new(pivot, (End::LEFT, usize::MAX), &list, pace));
            let goes_on = search.step(&list, |rank| {
                found = Some(rank);
                false
            })?;
            len = match found {
                Some(rank) => edit
                    .insert(rank + distance, element)
                    .map(|()| length(edit.view().len()))?,
                None => -i64::from(!list.is_empty()),
            };
            Ok(goes_on)
        })?;
    call.reply_integer(len)
}

/// The rank of an index, which counts from the end if it is negative.
fn rank_of(index: &[u8], list: &Collection<'_>) -> Parsed<Option<usize>> {
    let index = integer(index)?;
    let rank = if index < 0 {
        index + length(list.len())
    } else {
        index
    };
    Ok(usize::try_from(rank).ok().filter(|&rank| rank < list.len()))
}

fn set(call: &mut Call<'_>) -> Replied {
    let (index, element) = (call.args[2], call.args[3]);
    (call.keys.entry(call.args[1])).edit_collection(List, KeyEvent::LSet, |edit| {
        if edit.view().is_empty() {
            return Err(CommandError::NoSuchKey);
        }
        let rank = rank_of(index, &edit.view())?;
        edit.replace(
            rank.ok_or(CommandError::Other("index out of range"))?,
            element,
        )
    })?;
    call.reply_ok()
}

/// The end that the sign of a number names.
fn end_of(number: i64) -> End {
    if number < 0 { End::RIGHT } else { End::LEFT }
}

fn remove(call: &mut Call<'_>) -> Replied {
    let (count, element) = (integer(call.args[2])?, call.args[3]);
    let (pace, mut search, mut removed) = (call.keys.pace(), None, 0);
    call.keys
        .in_place(call.args[1], List, KeyEvent::LRem)
        .repeat(|edit| {
            let (list, mut ranks) = (edit.view(), Vec::new());
            let search = search.get_or_insert_with(|| {
                Search::new(element, (end_of(count), usize::MAX), &list, pace)
            });
            let goes_on = search.step(&list, |rank| {
                ranks.push(rank);
                (removed + ranks.len()) as u64 != count.unsigned_abs()
            })?;
            pace.expect_work(ranks.len())?;
            ranks.sort_unstable();
            for run in ranks.chunk_by(|one, next| one + 1 == *next).rev() {
                edit.remove_range(run[0]..run[0] + run.len());
            }
            if search.direction == Direction::Forward {
                search.ranks = search.ranks.start - ranks.len()..search.ranks.end - ranks.len();
            }
            removed += ranks.len();
            Ok(goes_on)
        })?;
    call.reply_count(removed)
}

fn trim(call: &mut Call<'_>) -> Replied {
    let ends = (integer(call.args[2])?, integer(call.args[3])?);
    (call.keys.entry(call.args[1])).edit_collection(List, KeyEvent::LTrim, |edit| {
        let len = edit.view().len();
        let kept = ranks_between(ends, len);
        edit.remove_range(kept.end..len);
        edit.remove_range(0..kept.start);
        if len > 0 {
            edit.count_as_write();
        }
        Ok(())
    })?;
    call.reply_ok()
}

fn index(call: &mut Call<'_>) -> Replied {
    let index = call.args[2];
    reply_from(
        call,
        List,
        |reply| reply.null(),
        |list, room, reply| {
            reply_one(
                rank_of(index, list)?.map(|rank| list.at(rank).name),
                room,
                reply,
            );
            Ok(())
        },
    )
}

fn range(call: &mut Call<'_>) -> Replied {
    let ends = (integer(call.args[2])?, integer(call.args[3])?);
    Shown::Names.reply_chosen(call, List, |list| {
        (ranks_between(ends, list.len()), Direction::Forward)
    })
}

fn position(call: &mut Call<'_>) -> Replied {
    let (mut rank, mut count, mut compared_max) = (1, None, 0);
    for option in call.args[3..].chunks(2) {
        match *option {
            [name, value] if is(name, b"RANK") => rank = signed_count(value)?,
            [name, value] if is(name, b"COUNT") => {
                count = Some(at_least(0, value, "COUNT can't be negative")?);
            }
            [name, value] if is(name, b"MAXLEN") => {
                compared_max = at_least(0, value, "MAXLEN can't be negative")?;
            }
            _ => return Err(CommandError::Syntax),
        }
        if rank == 0 {
            return Err(CommandError::Other(
                "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start \
                 from the end of the list",
            ));
        }
    }
    let (key, within) = (
        call.args[1],
        (end_of(rank), compared_max.wrapping_sub(1).saturating_add(1)),
    );
    let (pace, mut ranks, mut matches_count) = (call.keys.pace(), Vec::new(), 0);
    let mut add = |found| {
        matches_count += 1;
        ranks.extend((matches_count >= rank.abs()).then_some(found));
        ranks.is_empty() || ranks.len() != count.unwrap_or(1)
    };
    let begun = call.keys.entry(key).read_collection(List, |list| {
        let mut search = Search::new(call.args[2], within, list, pace);
        search
            .step(list, &mut add)
            .map(|goes_on| goes_on.then_some(search))
    })?;
    if let Some(mut search) = begun.transpose()?.flatten() {
        call.keys
            .peek_each(key, std::iter::repeat(()), |list, ()| {
                search.step(list, &mut add) == Ok(true)
            })?;
    }
    reserve_reply(call, key, framed(0, ranks.len()))?;
    match count {
        None if ranks.is_empty() => call.reply.null(),
        None => {}
        Some(_) => call.reply.array(ranks.len()),
    }
    call.keys
        .for_each(ranks, |rank| call.reply.integer(length(rank)))
}
