//! Unions, intersections and differences of sets and sorted sets.
//!
//! The operands are keys of this node, or what the nodes of a cluster have sent of theirs.

pub(crate) mod foreign;

use std::ops::Range;

use fulmar_engine::KeyHasher;
use fulmar_engine::limits::PACKED_ELEMENTS_MAX;
use fulmar_shard::CollectionType::{Set, SortedSet};
use fulmar_shard::{Direction, Keyspace, Purpose, ValueSink};

use super::members::zero_if_nan;
use super::members::{Members, SCORE_IN_SET};
use super::reply::Shown;
use super::score::score;
use super::*;
use crate::arguments::is;
use crate::data::reserve_per_key;
use crate::data::steps::Pause;

/// About what a command keeps about each operand: its weight, its size and its lock.
const OPERAND_BYTES: usize = 64;
const SOURCES: &[&str] = &["RO", "access"];
const TARGET: KeySpec = KeySpec::at(1, &["OW", "update"]);
const LISTED: Keys = Keys::Combined(KeySpec::range(1, -1, 1, SOURCES));
const NUMBERED: Keys = Keys::Combined(KeySpec::counted(1, SOURCES));
const LISTED_SOURCES: KeySpec = KeySpec::range(2, -1, 1, SOURCES);
const FROM_LISTED: Keys = Keys::Together(&[TARGET, LISTED_SOURCES]);
const FROM_NUMBERED: Keys = Keys::Together(&[TARGET, KeySpec::counted(2, SOURCES)]);

/// A count with a limit looks at this many members at a time.
const COUNTED_AT_ONCE: usize = 256;
/// A union drops its repeated members on the way once its copies take this much.
const UNITED_BYTES_MIN: usize = 1 << 20;
/// An operand of a difference is short if the first one is this many times as large. So many short ones pay for an index.
const SHORT_FACTOR: usize = 4;
const OF_ALL: &str = "O(N log N) with N members in all keys";
const OF_SMALLEST: &str = "O(keys × members of the smallest key × log N)";
const OF_FIRST: &str = "O(N log N) with N members in all keys; less if the first key is small";

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    read(("sunion", -2), Group::Set, SLOW, LISTED, execute)
        .syntax("key...")
        .tips(ANY_ORDER)
        .docs("1.0.0", OF_ALL, "Read the members that any of the sets has"),
    read(("sinter", -2), Group::Set, SLOW, LISTED, execute)
        .syntax("key...")
        .tips(ANY_ORDER)
        .docs("1.0.0", OF_SMALLEST, "Read the members that all of the sets have"),
    read(("sdiff", -2), Group::Set, SLOW, LISTED, execute)
        .syntax("key...")
        .tips(ANY_ORDER)
        .docs("1.0.0", OF_FIRST, "Read the members that only the first set has"),
    read(("sintercard", -3), Group::Set, SLOW, NUMBERED, execute)
        .syntax("numkeys key... [LIMIT count]")
        .docs("7.0.0", OF_SMALLEST, "Count the members that all of the sets have"),
    write(("sunionstore", -3), Group::Set, STORES, Repeat::Never, FROM_LISTED, execute)
        .syntax("destination key...")
        .docs("1.0.0", OF_ALL, "Store the members that any of the sets has"),
    write(("sinterstore", -3), Group::Set, STORES, Repeat::Never,
        Keys::Together(&[KeySpec::at(1, &["RW", "update"]), LISTED_SOURCES]), execute)
        .syntax("destination key...")
        .docs("1.0.0", OF_SMALLEST, "Store the members that all of the sets have"),
    write(("sdiffstore", -3), Group::Set, STORES, Repeat::Never, FROM_LISTED, execute)
        .syntax("destination key...")
        .docs("1.0.0", OF_FIRST, "Store the members that only the first set has"),
    read(("zunion", -3), Group::SortedSet, SLOW, NUMBERED, execute)
        .syntax("numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES]")
        .docs("6.2.0", OF_ALL, "Read the members that any of the sorted sets has"),
    read(("zinter", -3), Group::SortedSet, SLOW, NUMBERED, execute)
        .syntax("numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES]")
        .docs("6.2.0", OF_SMALLEST, "Read the members that all of the sorted sets have"),
    read(("zdiff", -3), Group::SortedSet, SLOW, NUMBERED, execute)
        .syntax("numkeys key... [WITHSCORES]")
        .docs("6.2.0", OF_FIRST, "Read the members that only the first sorted set has"),
    read(("zintercard", -3), Group::SortedSet, SLOW, NUMBERED, execute)
        .syntax("numkeys key... [LIMIT count]")
        .docs("7.0.0", OF_SMALLEST, "Count the members that all of the sorted sets have"),
    write(("zunionstore", -4), Group::SortedSet, STORES, Repeat::Never, FROM_NUMBERED, execute)
        .syntax("destination numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)]")
        .docs("2.0.0", OF_ALL, "Store the members that any of the sorted sets has"),
    write(("zinterstore", -4), Group::SortedSet, STORES, Repeat::Never, FROM_NUMBERED, execute)
        .syntax("destination numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)]")
        .docs("2.0.0", OF_SMALLEST, "Store the members that all of the sorted sets have"),
    write(("zdiffstore", -4), Group::SortedSet, STORES, Repeat::Never, FROM_NUMBERED, execute)
        .syntax("destination numkeys key...")
        .docs("6.2.0", OF_FIRST, "Store the members that only the first sorted set has"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

impl Operation {
    fn of(command: &str) -> Self {
        match command.as_bytes()[1] {
            b'u' => Self::Union,
            b'i' => Self::Intersection,
            _ => Self::Difference,
        }
    }
}

/// What becomes of the result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Reply(Shown),
    /// Its size, up to a limit; 0 is none.
    Count(usize),
    Store(KeyEvent),
}

/// The operands of a command.
trait Operands: Pause {
    /// The number of members of one.
    fn len(&mut self, index: usize) -> Parsed<usize>;

    /// See [`Keyspace::expect_work`].
    fn expect_work(&self, _work: usize) -> Replied {
        Ok(())
    }

    /// What orders the members of large ones, if they are of this node.
    fn hasher(&mut self) -> Option<KeyHasher> {
        None
    }

    /// Adds its members with these ranks to `members`, with their scores times a weight.
    fn copy(
        &mut self,
        index: usize,
        weighted: (Range<usize>, f64),
        members: &mut Members,
    ) -> Replied;

    /// Only the memory of these members is still needed.
    fn keep_only(&mut self, _members: &Members) -> Replied {
        Ok(())
    }

    /// Visits the names of one with `len` members.
    fn visit(&mut self, index: usize, len: usize, visit: impl FnMut(&[u8])) -> Replied;

    /// Gives each of `members` the score that `update` makes of its own and of that in this operand.
    fn compare(
        &mut self,
        index: usize,
        members: &mut Members,
        update: impl Fn(f64, Option<f64>) -> f64,
    ) -> Replied;
}

/// One of the commands with its arguments.
struct Algebra<'a> {
    kind: CollectionType,
    operation: Operation,
    output: Output,
    keys: &'a [&'a [u8]],
    options: &'a [&'a [u8]],
    /// Empty if all are 1.
    weights: Vec<f64>,
    aggregate: fn(f64, f64) -> f64,
}

fn sum(one: f64, other: f64) -> f64 {
    zero_if_nan(one + other)
}

impl<'a> Algebra<'a> {
    /// Reads the arguments. As in Redis, the options for sorted sets are left until the types of the keys are known.
    fn new(name: &'static str, args: &'a [&'a [u8]]) -> Parsed<Self> {
        let kind = if name.starts_with('z') {
            SortedSet
        } else {
            Set
        };
        let operation = Operation::of(name);
        let events = match operation {
            Operation::Union => [KeyEvent::SUnionStore, KeyEvent::ZUnionStore],
            Operation::Intersection => [KeyEvent::SInterStore, KeyEvent::ZInterStore],
            Operation::Difference => [KeyEvent::SDiffStore, KeyEvent::ZDiffStore],
        };
        let (output, rest) = match kind {
            _ if name.ends_with("store") => (
                Output::Store(events[usize::from(kind == SortedSet)]),
                &args[2..],
            ),
            _ if name.ends_with("card") => (Output::Count(0), &args[1..]),
            Set => (Output::Reply(Shown::NamesAsSet), &args[1..]),
            _ => (Output::Reply(Shown::Names), &args[1..]),
        };
        let (keys, options) = match (kind, output) {
            (Set, Output::Count(_)) => (rest[1..].split_at_checked(keys_count(rest[0])?)).ok_or(
                CommandError::Other("Number of keys can't be greater than number of args"),
            )?,
            (Set, _) => (rest, &[][..]),
            _ => match usize::try_from(integer(rest[0])?) {
                Ok(count @ 1..) => {
                    (rest[1..].split_at_checked(count)).ok_or(CommandError::Syntax)?
                }
                _ => {
                    let text = format!("ERR at least 1 input key is needed for '{name}' command");
                    return Err(CommandError::script(text));
                }
            },
        };
        let mut algebra = Self {
            kind,
            operation,
            output,
            keys,
            options,
            weights: Vec::new(),
            aggregate: sum,
        };
        if kind == Set {
            algebra.parse_options()?;
        }
        Ok(algebra)
    }

    fn parse_options(&mut self) -> Parsed<()> {
        let is_counted = matches!(self.output, Output::Count(_));
        let has_scores = self.operation != Operation::Difference && !is_counted;
        while let Some(word) = self.options.split_off_first() {
            let mut take = |count| self.options.split_off(..count).ok_or(CommandError::Syntax);
            if is(word, b"WEIGHTS") && has_scores {
                let weights: Parsed<_> = take(self.keys.len())?
                    .iter()
                    .map(|text| score(text))
                    .collect();
                self.weights =
                    weights.map_err(|_| CommandError::Other("weight value is not a float"))?;
            } else if is(word, b"AGGREGATE") && has_scores {
                self.aggregate = match take(1)?[0] {
                    name if is(name, b"SUM") => sum,
                    name if is(name, b"MIN") => |one, other| if other < one { other } else { one },
                    name if is(name, b"MAX") => |one, other| if other > one { other } else { one },
                    _ => return Err(CommandError::Syntax),
                };
            } else if is(word, b"WITHSCORES") && matches!(self.output, Output::Reply(_)) {
                self.output = Output::Reply(Shown::Scores);
            } else if is(word, b"LIMIT") && is_counted {
                self.output = Output::Count(at_least(0, take(1)?[0], "LIMIT can't be negative")?);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(())
    }

    /// The size of the result, and its members unless they are only counted.
    fn compute(&mut self, operands: &mut impl Operands) -> Parsed<(usize, Members)> {
        let sizes = (0..self.keys.len()).map(|index| Ok((index, operands.len(index)?)));
        let mut sizes = sizes.collect::<Parsed<Vec<_>>>()?;
        self.parse_options()?;
        // The order is Redis's, since sums of scores depend on it.
        if self.operation != Operation::Difference {
            sizes.sort_by_key(|&(_, len)| len);
        }
        let len = sizes[0].1;
        let Output::Count(limit) = self.output else {
            operands.expect_work(match self.operation {
                Operation::Union => sizes.iter().map(|size| size.1).sum(),
                _ => len * sizes.len(),
            })?;
            let result = self.compute_part(operands, &sizes, 0..len)?;
            return Ok((result.len(), result));
        };
        let (limit, mut count) = (if limit == 0 { usize::MAX } else { limit }, 0);
        for start in (0..len).step_by(COUNTED_AT_ONCE) {
            // The members that it needs at its rate so far. A long command begins anew, so it should find out early.
            let needed = (start.saturating_mul(limit) / count.max(1)).max(limit);
            operands.expect_work(needed.min(len) * sizes.len())?;
            count += self
                .compute_part(operands, &sizes, start..len.min(start + COUNTED_AT_ONCE))?
                .len();
            if count >= limit {
                break;
            }
        }
        Ok((count.min(limit), Members::default()))
    }

    /// The result if the first operand had only the members of these ranks. `sizes` has each operand's index and size.
    fn compute_part(
        &self,
        operands: &mut impl Operands,
        sizes: &[(usize, usize)],
        ranks: Range<usize>,
    ) -> Parsed<Members> {
        let weight = |index: usize| self.weights.get(index).copied().unwrap_or(1.0);
        let aggregate = self.aggregate;
        let mut result = Members::default();
        operands.copy(sizes[0].0, (ranks, weight(sizes[0].0)), &mut result)?;
        let mut united_bytes_max = UNITED_BYTES_MIN.max(3 * result.heap_bytes());
        let done_len = match self.operation {
            Operation::Difference => subtract_short(&mut result, operands, &sizes[1..])?,
            _ => 0,
        };
        for &(index, len) in sizes[1..].iter().filter(|size| size.1 > done_len) {
            match self.operation {
                Operation::Union => {
                    // Many operands with the same members must not all be in memory at once.
                    if let bytes = result.heap_bytes()
                        && bytes >= united_bytes_max
                        && index != sizes[sizes.len() - 1].0
                    {
                        self.unite(&mut result, operands)?;
                        result.shrink(operands)?;
                        operands.keep_only(&result)?;
                        let has_paid = result.heap_bytes() < bytes / 4 * 3;
                        united_bytes_max = UNITED_BYTES_MIN
                            .max(result.heap_bytes() * if has_paid { 3 } else { 8 });
                    }
                    operands.copy(index, (0..len, weight(index)), &mut result)?;
                    continue;
                }
                Operation::Intersection => {
                    operands.compare(index, &mut result, |score, other| {
                        other.map_or(f64::NAN, |other| aggregate(score, other * weight(index)))
                    })?;
                }
                Operation::Difference => operands.compare(index, &mut result, |score, other| {
                    other.map_or(score, |_| f64::NAN)
                })?,
            }
            result.compact(operands)?;
        }
        if self.operation == Operation::Union {
            self.unite(&mut result, operands)?;
        }
        if self.kind == SortedSet && !matches!(self.output, Output::Count(_)) {
            result.sort_by_score(operands)?;
        }
        Ok(result)
    }

    /// Makes one member of those with the same name.
    fn unite(&self, all: &mut Members, operands: &mut impl Operands) -> Replied {
        match (all.len() > PACKED_ELEMENTS_MAX)
            .then(|| operands.hasher())
            .flatten()
        {
            Some(hasher) if self.kind == SortedSet => all.unite(&hasher, self.aggregate, operands),
            hasher => all.sort_by_name(hasher.as_ref(), self.aggregate, operands),
        }
    }

    fn reply(
        &self,
        (count, result): (usize, Members),
        reply: &mut dyn ValueSink,
        steps: &mut impl Pause,
    ) -> Replied {
        match self.output {
            Output::Reply(shown) => return result.reply(shown, reply, steps),
            Output::Count(_) | Output::Store(_) => reply.integer(length(count)),
        }
        Ok(())
    }
}

/// Removes the members of many short operands from a large result, since asking each for all of it would take quadratic
/// time. Returns the size up to which it has dealt with the operands.
fn subtract_short(
    result: &mut Members,
    operands: &mut impl Operands,
    sizes: &[(usize, usize)],
) -> Parsed<usize> {
    let len_max = result.len() / SHORT_FACTOR;
    let short = sizes.iter().filter(|size| (1..=len_max).contains(&size.1));
    if result.len() <= PACKED_ELEMENTS_MAX || short.clone().count() < SHORT_FACTOR {
        return Ok(0);
    }
    let hasher = operands.hasher();
    result.sort_by_name(hasher.as_ref(), sum, operands)?;
    for &(index, len) in short {
        operands.visit(index, len, |name| result.strike_out(name, hasher.as_ref()))?;
    }
    result.compact(operands).map(|()| len_max)
}

fn execute(call: &mut Call<'_>) -> Replied {
    let mut algebra = Algebra::new(call.name, call.args)?;
    reserve_per_key(call, algebra.keys.len(), OPERAND_BYTES)?;
    let (count, result) = algebra.compute(&mut Stored {
        purpose: Purpose::work_if(!matches!(algebra.output, Output::Reply(_))),
        keyspace: &mut call.keys,
        keys: algebra.keys,
        kind: algebra.kind,
    })?;
    match algebra.output {
        Output::Store(event) => return result.store(call, algebra.kind, event),
        Output::Reply(_) => {
            let mut bytes = 0;
            call.keys
                .for_each(result.iter(), |(name, _)| bytes += name.len())?;
            call.require_reader_room(bytes)?;
        }
        Output::Count(_) => {}
    }
    algebra.reply((count, result), call.reply, &mut call.keys)
}

/// Keys of this node. Commands on sorted sets take plain ones, too.
struct Stored<'a, 's> {
    purpose: Purpose,
    keyspace: &'a mut Keyspace<'s>,
    keys: &'a [&'a [u8]],
    kind: CollectionType,
}

impl Operands for Stored<'_, '_> {
    fn hasher(&mut self) -> Option<KeyHasher> {
        Some(self.keyspace.hasher(self.keys[0]))
    }

    fn len(&mut self, index: usize) -> Parsed<usize> {
        let mut entry = self.keyspace.entry(self.keys[index]);
        let is_set = matches!(entry.peek_collection(Set), Ok(Some(_)));
        let len = entry.read_collection(if is_set { Set } else { self.kind }, |one| one.len())?;
        Ok(len.unwrap_or(0))
    }

    fn expect_work(&self, work: usize) -> Replied {
        self.keyspace.expect_work(work)
    }

    fn copy(
        &mut self,
        index: usize,
        weighted: (Range<usize>, f64),
        members: &mut Members,
    ) -> Replied {
        if members.len() == 0 {
            self.keyspace.release_reserved();
        }
        members.copy(self.keyspace, self.keys[index], weighted, self.purpose)
    }

    fn keep_only(&mut self, members: &Members) -> Replied {
        self.keyspace.release_reserved();
        (self.keyspace).reserve_for(
            self.keys[0],
            members.reserved_bytes(self.purpose),
            self.purpose,
        )
    }

    fn visit(&mut self, index: usize, len: usize, mut visit: impl FnMut(&[u8])) -> Replied {
        let key = self.keys[index];
        // The memory for the members may have evicted it.
        let len = len * usize::from(self.keyspace.entry(key).exists());
        self.keyspace
            .visit(key, (0..len, Direction::Forward), |one| {
                visit(&one.name.bytes());
                true
            })
    }

    fn compare(
        &mut self,
        index: usize,
        members: &mut Members,
        update: impl Fn(f64, Option<f64>) -> f64,
    ) -> Replied {
        // The memory for the members may have evicted it.
        if !self.keyspace.entry(self.keys[index]).exists() {
            return self.for_each(members.scores_mut(), |(_, score)| {
                *score = update(*score, None);
            });
        }
        let (count, mut all) = (self.step_work(), members.scores_mut().peekable());
        while all.peek().is_some() {
            self.keyspace.peek_again(self.keys[index], |set| {
                let (mut get, is_set) = (set.getter(), set.kind() == Set);
                for (name, score) in all.by_ref().take(count) {
                    *score = update(
                        *score,
                        get(name).map(|one| if is_set { SCORE_IN_SET } else { one.score() }),
                    );
                }
            })?;
            self.pause()?;
        }
        Ok(())
    }
}

impl Pause for Stored<'_, '_> {
    fn step_work(&self) -> usize {
        self.keyspace.step_work()
    }

    fn pause(&mut self) -> Replied {
        self.keyspace.pause()
    }
}
