//! Unions, intersections and differences of sets and sorted sets.
//!
//! The operands are keys of this node, or what the nodes of a cluster have sent of theirs.

pub(crate) mod foreign;

use std::ops::Range;

use fulmar_shard::CollectionType::{Set, SortedSet};
use fulmar_shard::{Keyspace, Purpose, Value, ValueSink};

use super::members::{Members, SCORE_IN_SET};
use super::reply::Shown;
use super::score::score;
use super::*;
use crate::arguments::is;

const SOURCES: &[&str] = &["RO", "access"];
const TARGET: KeySpec = KeySpec::at(1, &["OW", "update"]);
const LISTED: Keys = Keys::Combined(KeySpec::range(1, -1, 1, SOURCES));
const NUMBERED: Keys = Keys::Combined(KeySpec::counted(1, SOURCES));
const LISTED_SOURCES: KeySpec = KeySpec::range(2, -1, 1, SOURCES);
const FROM_LISTED: Keys = Keys::Together(&[TARGET, LISTED_SOURCES]);
const FROM_NUMBERED: Keys = Keys::Together(&[TARGET, KeySpec::counted(2, SOURCES)]);

/// A count with a limit looks at this many members at a time.
const COUNTED_AT_ONCE: usize = 256;
const OF_ALL: &str = "O(N log N) for the members of all keys";
const OF_SMALLEST: &str = "O(log N) for each key and member of the smallest";
const OF_FIRST: &str = "O(log N) for each key and member of the first";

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
trait Operands {
    /// The number of members of one.
    fn len(&mut self, index: usize) -> Parsed<usize>;

    fn copy(&mut self, index: usize, ranks: Range<usize>) -> Parsed<Members>;

    /// Lets `update` change or remove each of `members`, given its score there and in this operand.
    fn compare(
        &mut self,
        index: usize,
        members: &mut Members,
        update: &dyn Fn(f64, Option<f64>) -> Option<f64>,
    );
}

/// One of the commands with its arguments.
struct Algebra<'a> {
    kind: CollectionType,
    operation: Operation,
    output: Output,
    keys: &'a [&'a [u8]],
    options: &'a [&'a [u8]],
    weights: Vec<f64>,
    aggregate: fn(f64, f64) -> f64,
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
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
            weights: vec![1.0; keys.len()],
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

    fn compute(&mut self, operands: &mut dyn Operands) -> Parsed<Members> {
        let sizes = (0..self.keys.len()).map(|index| Ok((index, operands.len(index)?)));
        let mut sizes = sizes.collect::<Parsed<Vec<_>>>()?;
        self.parse_options()?;
        // The order is Redis's, since sums of scores depend on it.
        if self.operation != Operation::Difference {
            sizes.sort_by_key(|&(_, len)| len);
        }
        let len = sizes[0].1;
        let Output::Count(limit @ 1..) = self.output else {
            return self.compute_part(operands, &sizes, 0..len);
        };
        let mut result = Members::default();
        for start in (0..len).step_by(COUNTED_AT_ONCE) {
            let part =
                self.compute_part(operands, &sizes, start..len.min(start + COUNTED_AT_ONCE))?;
            part.iter()
                .for_each(|(name, score)| result.push(name, score));
            if result.len() >= limit {
                break;
            }
        }
        Ok(result)
    }

    /// The result if the first operand had only the members of these ranks. `sizes` has each operand's index and size.
    fn compute_part(
        &self,
        operands: &mut dyn Operands,
        sizes: &[(usize, usize)],
        ranks: Range<usize>,
    ) -> Parsed<Members> {
        let (weights, aggregate) = (&self.weights, self.aggregate);
        let mut result = operands.copy(sizes[0].0, ranks)?;
        result.update(|_, score| Some(zero_if_nan(score * weights[sizes[0].0])));
        for &(index, len) in &sizes[1..] {
            match self.operation {
                Operation::Union => {
                    (operands.copy(index, 0..len)?.iter()).for_each(|(name, score)| {
                        result.push(name, zero_if_nan(score * weights[index]));
                    });
                }
                Operation::Intersection => operands.compare(index, &mut result, &|score, other| {
                    Some(aggregate(score, other? * weights[index]))
                }),
                Operation::Difference => {
                    operands.compare(index, &mut result, &|score, other| {
                        other.is_none().then_some(score)
                    });
                }
            }
        }
        if self.operation == Operation::Union {
            result.sort_by_name(aggregate);
        }
        if self.kind == SortedSet && !matches!(self.output, Output::Count(_)) {
            result.sort_by_score();
        }
        Ok(result)
    }

    fn reply(&self, result: &Members, reply: &mut dyn ValueSink) {
        match self.output {
            Output::Reply(shown) => result.reply(shown, reply),
            Output::Count(limit @ 1..) => reply.integer(length(result.len().min(limit))),
            Output::Count(0) | Output::Store(_) => reply.integer(length(result.len())),
        }
    }
}

fn execute(call: &mut Call<'_>) -> Replied {
    let mut algebra = Algebra::new(call.name, call.args)?;
    let result = algebra.compute(&mut Stored {
        purpose: Purpose::work_if(!matches!(algebra.output, Output::Reply(_))),
        keyspace: &mut call.keys,
        keys: algebra.keys,
        kind: algebra.kind,
    })?;
    match algebra.output {
        Output::Store(event) => return result.store(call, algebra.kind, event),
        Output::Reply(_) => {
            call.require_reader_room(result.iter().map(|(name, _)| name.len()).sum())?;
        }
        Output::Count(_) => {}
    }
    algebra.reply(&result, call.reply);
    Ok(())
}

/// Keys of this node. Commands on sorted sets take plain ones, too.
struct Stored<'a, 's> {
    purpose: Purpose,
    keyspace: &'a mut Keyspace<'s>,
    keys: &'a [&'a [u8]],
    kind: CollectionType,
}

impl Operands for Stored<'_, '_> {
    fn len(&mut self, index: usize) -> Parsed<usize> {
        let mut entry = self.keyspace.entry(self.keys[index]);
        let is_set = matches!(entry.peek_collection(Set), Ok(Some(_)));
        let len = entry.read_collection(if is_set { Set } else { self.kind }, |one| one.len())?;
        Ok(len.unwrap_or(0))
    }

    fn copy(&mut self, index: usize, ranks: Range<usize>) -> Parsed<Members> {
        Members::copy(self.keyspace, self.keys[index], ranks, self.purpose)
    }

    fn compare(
        &mut self,
        index: usize,
        members: &mut Members,
        update: &dyn Fn(f64, Option<f64>) -> Option<f64>,
    ) {
        let entry = self.keyspace.entry(self.keys[index]);
        let score_of = |name: &[u8], value| match value {
            Some(Value::Collection(set)) if set.kind() == Set => {
                set.get(name).map(|_| SCORE_IN_SET)
            }
            Some(Value::Collection(set)) => set.get(name).map(|member| member.score()),
            _ => None,
        };
        let value = entry.peek();
        members.update(|name, score| update(score, score_of(name, value)));
    }
}
