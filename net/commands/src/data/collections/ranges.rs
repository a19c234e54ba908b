//! Commands on ranges of a sorted set: by rank, by score, or by name where all scores are equal.

use fulmar_shard::Target;
use fulmar_shard::{Collection, CollectionType::SortedSet, Direction, Purpose};

use self::By::{Name, Rank, Score};
use super::members::Members;
use super::pop::remove_some;
use super::reply::Shown;
use super::score::bound;
use super::*;
use crate::arguments::is;

const FORWARD: Option<Direction> = Some(Direction::Forward);
const BACKWARD: Option<Direction> = Some(Direction::Backward);
const READING: &str = "O(log N + count)";
const REMOVING: &str = "O(log N) for each member";

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    read(("zrange", -4), Group::SortedSet, SLOW, READ, |call| range(call, None, None))
        .syntax("key (start stop|min-score max-score BYSCORE|min-name max-name BYLEX) [REV] [LIMIT offset count] [WITHSCORES]")
        .may_take_steps()
        .docs("1.2.0", READING, "Read a range of members"),
    read(("zrevrange", -4), Group::SortedSet, SLOW, READ, |call| range(call, Some(Rank), BACKWARD))
        .syntax("key start stop [WITHSCORES]")
        .may_take_steps()
        .deprecated("6.2.0", "`ZRANGE ... REV`")
        .docs("1.2.0", READING, "Read the members whose ranks are in a range, highest score first"),
    read(("zrangebyscore", -4), Group::SortedSet, SLOW, READ, |call| range(call, Some(Score), FORWARD))
        .syntax("key min-score max-score [WITHSCORES] [LIMIT offset count]")
        .may_take_steps()
        .deprecated("6.2.0", "`ZRANGE ... BYSCORE`")
        .docs("1.0.5", READING, "Read the members whose scores are in a range"),
    read(("zrevrangebyscore", -4), Group::SortedSet, SLOW, READ, |call| range(call, Some(Score), BACKWARD))
        .syntax("key max-score min-score [WITHSCORES] [LIMIT offset count]")
        .may_take_steps()
        .deprecated("6.2.0", "`ZRANGE ... BYSCORE REV`")
        .docs("2.2.0", READING, "Read the members whose scores are in a range, highest first"),
    read(("zrangebylex", -4), Group::SortedSet, SLOW, READ, |call| range(call, Some(Name), FORWARD))
        .syntax("key min-name max-name [LIMIT offset count]")
        .may_take_steps()
        .deprecated("6.2.0", "`ZRANGE ... BYLEX`")
        .docs("2.8.9", READING, "Read the members in a lexicographic range"),
    read(("zrevrangebylex", -4), Group::SortedSet, SLOW, READ, |call| range(call, Some(Name), BACKWARD))
        .syntax("key max-name min-name [LIMIT offset count]")
        .may_take_steps()
        .deprecated("6.2.0", "`ZRANGE ... BYLEX REV`")
        .docs("2.8.9", READING, "Read the members in a lexicographic range, last first"),
    write(("zrangestore", -5), Group::SortedSet, STORES, Repeat::Never,
        Keys::Together(&[KeySpec::at(1, &["OW", "update"]), KeySpec::at(2, &["RO", "access"])]), store)
        .syntax("destination key (start stop|min-score max-score BYSCORE|min-name max-name BYLEX) [REV] [LIMIT offset count]")
        .docs("6.2.0", "O(log N) for each member", "Copy a range of members to another key"),
    read(("zcount", 4), Group::SortedSet, FAST, READ, |call| count(call, Score))
        .syntax("key min-score max-score")
        .docs("2.0.0", "O(log N)", "Count the members in a range of scores"),
    read(("zlexcount", 4), Group::SortedSet, FAST, READ, |call| count(call, Name))
        .syntax("key min-name max-name")
        .docs("2.8.9", "O(log N)", "Count the members in a lexicographic range"),
    write(("zremrangebyrank", 4), Group::SortedSet, SLOW, Repeat::Never, REMOVED,
        |call| remove(call, Rank, KeyEvent::ZRemRangeByRank))
        .syntax("key start stop")
        .docs("2.0.0", REMOVING, "Remove the members whose ranks are in a range"),
    write(("zremrangebyscore", 4), Group::SortedSet, SLOW, Repeat::Never, REMOVED,
        |call| remove(call, Score, KeyEvent::ZRemRangeByScore))
        .syntax("key min-score max-score")
        .docs("1.2.0", REMOVING, "Remove the members whose scores are in a range"),
    write(("zremrangebylex", 4), Group::SortedSet, SLOW, Repeat::Never, REMOVED,
        |call| remove(call, Name, KeyEvent::ZRemRangeByLex))
        .syntax("key min-name max-name")
        .docs("2.8.9", REMOVING, "Remove the members in a lexicographic range"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Name,
}

/// A place between two members.
#[derive(Clone, Copy)]
enum Cut<'a> {
    First,
    Last,
    /// Before the members with this score or name; or, if true, behind them.
    Score(f64, bool),
    Name(&'a [u8], bool),
}

impl<'a> Cut<'a> {
    /// Reads a range's lower or upper end.
    fn parse(text: &'a [u8], by: By, is_upper: bool) -> Parsed<Self> {
        let number = |text| bound(text).ok_or(CommandError::Other("min or max is not a float"));
        match (by, text) {
            (Score, [b'(', text @ ..]) => Ok(Self::Score(number(text)?, !is_upper)),
            (Score, _) => Ok(Self::Score(number(text)?, is_upper)),
            (_, b"-") => Ok(Self::First),
            (_, b"+") => Ok(Self::Last),
            (_, [b'(', name @ ..]) => Ok(Self::Name(name, !is_upper)),
            (_, [b'[', name @ ..]) => Ok(Self::Name(name, is_upper)),
            _ => Err(CommandError::Other(
                "min or max not valid string range item",
            )),
        }
    }

    /// The number of members before it.
    fn rank_in(self, set: &Collection<'_>) -> usize {
        match self {
            Self::First | Self::Score(f64::NEG_INFINITY, false) => 0,
            Self::Last | Self::Score(f64::INFINITY, true) => set.len(),
            Self::Score(score, is_behind) => set.count_below(score, is_behind),
            Self::Name(name, true) => set.count_while(|one| one.name.compare(name).is_le()),
            Self::Name(name, false) => set.count_while(|one| one.name.compare(name).is_lt()),
        }
    }
}

/// The ends of a range.
#[derive(Clone, Copy)]
enum Ends<'a> {
    Ranks((i64, i64)),
    Cuts(Cut<'a>, Cut<'a>),
}

impl<'a> Ends<'a> {
    fn parse([lower, upper]: [&'a [u8]; 2], by: By) -> Parsed<Self> {
        Ok(match by {
            Rank => Self::Ranks((integer(lower)?, integer(upper)?)),
            _ => Self::Cuts(Cut::parse(lower, by, false)?, Cut::parse(upper, by, true)?),
        })
    }

    fn ranks_in(self, set: &Collection<'_>) -> Range<usize> {
        match self {
            Self::Ranks(ends) => ranks_between(ends, set.len()),
            Self::Cuts(lower, upper) => {
                let start = lower.rank_in(set);
                start..upper.rank_in(set).max(start)
            }
        }
    }
}

/// The arguments of ZRANGE and its kin.
struct Query<'a> {
    ends: Ends<'a>,
    direction: Direction,
    /// LIMIT: how many to skip, and to take.
    limit: (usize, usize),
    shown: Shown,
}

impl<'a> Query<'a> {
    /// Reads the two ends and the options. Those may say what the command's name does not.
    fn parse(
        args: &[&'a [u8]],
        mut by: Option<By>,
        mut direction: Option<Direction>,
        stores: bool,
    ) -> Parsed<Self> {
        let (mut limit, mut shown, mut options) = ((0, -1), Shown::Names, &args[2..]);
        while let Some(word) = options.split_off_first() {
            match options {
                _ if is(word, b"WITHSCORES") && !stores => shown = Shown::Scores,
                [offset, count, rest @ ..] if is(word, b"LIMIT") => {
                    (limit, options) = ((integer(offset)?, integer(count)?), rest);
                }
                _ if is(word, b"REV") && direction.is_none() => direction = BACKWARD,
                _ if is(word, b"BYLEX") && by.is_none() => by = Some(Name),
                _ if is(word, b"BYSCORE") && by.is_none() => by = Some(Score),
                _ => return Err(CommandError::Syntax),
            }
        }
        let (by, direction) = (by.unwrap_or(Rank), direction.unwrap_or(Direction::Forward));
        let ends = match (by, direction) {
            (Rank, _) if limit.1 != -1 => {
                return Err(CommandError::Other(
                    "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
                ));
            }
            (Name, _) if shown == Shown::Scores => {
                return Err(CommandError::Other(
                    "syntax error, WITHSCORES not supported in combination with BYLEX",
                ));
            }
            (Score | Name, Direction::Backward) => [args[1], args[0]],
            _ => [args[0], args[1]],
        };
        // A negative offset skips all, and a negative count takes all.
        let all_if_negative = |number| usize::try_from(number).unwrap_or(usize::MAX);
        Ok(Self {
            ends: Ends::parse(ends, by)?,
            direction,
            limit: (all_if_negative(limit.0), all_if_negative(limit.1)),
            shown,
        })
    }

    fn ranks_in(&self, set: &Collection<'_>) -> Range<usize> {
        let (all, (skipped, taken)) = (self.ends.ranks_in(set), self.limit);
        let skipped = skipped.min(all.len());
        let taken = taken.min(all.len() - skipped);
        match (self.ends, self.direction) {
            (Ends::Ranks(_), Direction::Forward) => all,
            (Ends::Ranks(_), Direction::Backward) => set.len() - all.end..set.len() - all.start,
            (_, Direction::Forward) => all.start + skipped..all.start + skipped + taken,
            (_, Direction::Backward) => all.end - skipped - taken..all.end - skipped,
        }
    }
}

fn range(call: &mut Call<'_>, by: Option<By>, direction: Option<Direction>) -> Replied {
    let query = Query::parse(&call.args[2..], by, direction, false)?;
    (query.shown).reply_chosen(call, SortedSet, |set| {
        (query.ranks_in(set), query.direction)
    })
}

fn store(call: &mut Call<'_>) -> Replied {
    let (query, source) = (
        Query::parse(&call.args[3..], None, None, true)?,
        call.args[2],
    );
    let ranks = (call.keys.entry(source)).read_collection(SortedSet, |set| query.ranks_in(set))?;
    let (ranks, mut members) = (ranks.unwrap_or(0..0), Members::default());
    call.keys.expect_work(ranks.len())?;
    members.copy(&mut call.keys, source, (ranks, 1.0), Purpose::Work)?;
    members.store(call, SortedSet, KeyEvent::ZRangeStore)
}

fn count(call: &mut Call<'_>, by: By) -> Replied {
    let ends = Ends::parse([call.args[2], call.args[3]], by)?;
    let count = (call.keys.entry(call.args[1]))
        .read_collection(SortedSet, |set| ends.ranks_in(set).len())?;
    call.reply_count(count.unwrap_or(0))
}

fn remove(call: &mut Call<'_>, by: By, event: KeyEvent) -> Replied {
    let ends = Ends::parse([call.args[2], call.args[3]], by)?;
    let (pace, mut left, mut count) = (call.keys.pace(), None, 0);
    call.keys
        .in_place(call.args[1], SortedSet, event)
        .repeat(|edit| {
            let ranks = left.get_or_insert_with(|| ends.ranks_in(&edit.view()));
            count = count.max(ranks.len());
            pace.expect_work(count).map(|()| remove_some(edit, ranks))
        })?;
    call.reply_count(count)
}
