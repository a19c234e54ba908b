//! Commands on many keys, which are executed in slices, so that other clients don't wait for the whole
//! command.
//!
//! Other commands can be executed between two slices: each slice is atomic, the whole command is not. Inside
//! a transaction commands are not sliced.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::{Argv, glob};
use fulmar_shard::{
    Digests, KeyList, Keyspace, Now, Placement, ShardIndex, ShardMask, ShardSet, ValueSink,
    parse_ranges,
};

use crate::execute;
use crate::part_sink::PartSink;
use crate::table::{CommandId, CommandSpec, Keys, Merge};

/// The number of keys in a slice.
pub const SLICE_KEYS: usize = 1_024;

/// A command that is being executed.
#[derive(Debug)]
pub struct SlicedCommand {
    spec: &'static CommandSpec,
    /// The arguments behind its name.
    args: KeyList,
    /// The number of keys that have been executed, or written to the reply.
    done: usize,
    work: Work,
}

#[derive(Debug)]
enum Work {
    /// Each slice is the same command with fewer keys. This is the sum of their replies, if these are numbers.
    Keys(i64),
    /// KEYS: where its walk goes on, and what it has found.
    Walk(Option<(ShardIndex, u64)>, KeyList),
    Digests(Digests),
}

impl SlicedCommand {
    /// Copies the arguments of a command that is executed in slices; `None` for others.
    #[inline]
    pub fn begin(spec: &'static CommandSpec, args: &[&[u8]]) -> Option<Box<Self>> {
        let work = match spec.keys {
            Keys::Apart(_, Merge::Sum | Merge::ByKey) if args.len() > SLICE_KEYS + 1 => {
                Work::Keys(0)
            }
            _ if spec.id == CommandId::KEYS => {
                Work::Walk(Some((ShardIndex(0), 0)), KeyList::default())
            }
            // One with invalid arguments is answered at once.
            _ if spec.id == CommandId::CLUSTER_DIGEST => {
                Work::Digests(Digests::new(parse_ranges(&args[2..]).ok()?))
            }
            _ => return None,
        };
        let mut copy = KeyList::default();
        args[1..].iter().for_each(|arg| copy.push(arg));
        Some(Box::new(Self {
            spec,
            args: copy,
            done: 0,
            work,
        }))
    }

    /// Which command it is.
    pub fn spec(&self) -> &'static CommandSpec {
        self.spec
    }

    /// The command's name and arguments.
    pub fn args(&self) -> Vec<&[u8]> {
        self.with_name(self.args.iter())
    }

    /// The same, with only the keys of the next slice.
    pub fn next_args(&self) -> Vec<&[u8]> {
        self.with_name(slice(&self.args, self.done))
    }

    /// Whether a slice has been executed.
    pub fn is_begun(&self) -> bool {
        self.done > 0
    }

    /// Whether it is a KEYS that has not found all its keys yet.
    pub fn is_walking(&self) -> bool {
        matches!(self.work, Work::Walk(Some(_), _))
    }

    /// Memory held, in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.args.heap_bytes()
            + match &self.work {
                Work::Keys(_) => 0,
                Work::Walk(_, found) => found.heap_bytes(),
                Work::Digests(digests) => digests.heap_bytes(),
            }
    }

    /// The shards that the next slice needs.
    #[must_use]
    pub fn shards_needed(&mut self, placement: &Placement<'_>) -> ShardMask {
        match &mut self.work {
            Work::Keys(_) => slice(&self.args, self.done)
                .map(|key| placement.shard_of(key))
                .collect(),
            Work::Walk(position, _) => position.iter().map(|&(shard, _)| shard).collect(),
            Work::Digests(digests) => digests.shard_needed(placement).into_iter().collect(),
        }
    }

    /// Executes a slice on the shards that it needs, and writes what is known of the reply; true after the
    /// last one.
    pub fn step(&mut self, shards: &mut dyn ShardSet, now: Now, reply: &mut dyn ValueSink) -> bool {
        match &mut self.work {
            Work::Keys(sum) => {
                let sum = *sum;
                self.step_in_keys(sum, shards, now, reply)
            }
            Work::Walk(position @ Some(_), found) => {
                let mut visit = |key: &[u8]| {
                    if glob::is_match(self.args.get(0), key) {
                        found.push(key);
                    }
                };
                *position = position.and_then(|at| Keyspace::new(shards, now).walk(at, &mut visit));
                false
            }
            Work::Walk(None, found) => {
                if self.done == 0 {
                    reply.array(found.count());
                }
                slice(found, self.done).for_each(|key| reply.bulk(key));
                self.done += SLICE_KEYS;
                self.done >= found.count()
            }
            Work::Digests(digests) => digests.step(shards, now, reply),
        }
    }

    /// Replies with an error for each key of the next slice; true after the last one.
    pub fn refuse_slice(&mut self, error: &CommandError, reply: &mut dyn ValueSink) -> bool {
        slice(&self.args, self.done).for_each(|_| reply.error(error));
        self.done += SLICE_KEYS;
        self.done >= self.args.count()
    }

    fn step_in_keys(
        &mut self,
        sum: i64,
        shards: &mut dyn ShardSet,
        now: Now,
        reply: &mut dyn ValueSink,
    ) -> bool {
        let is_array = self.spec.merge() == Some(Merge::ByKey);
        if is_array && self.done == 0 {
            reply.array(self.args.count());
        }
        let (args, mut part) = (&self.next_args(), PartSink::new(reply));
        execute(
            self.spec,
            &Argv { args, staged: &[] },
            &mut [],
            shards,
            now,
            &mut part,
        );
        let sum = sum + part.head();
        (self.work, self.done) = (Work::Keys(sum), self.done + SLICE_KEYS);
        let is_over = self.done >= self.args.count();
        if is_over && !is_array {
            reply.integer(sum);
        }
        is_over
    }

    fn with_name<'a>(&self, args: impl Iterator<Item = &'a [u8]>) -> Vec<&'a [u8]> {
        let name = self.spec.name.split('|').next().unwrap_or_default();
        std::iter::once(name.as_bytes()).chain(args).collect()
    }
}

fn slice(keys: &KeyList, done: usize) -> impl Iterator<Item = &[u8]> {
    (done..keys.count().min(done + SLICE_KEYS)).map(|number| keys.get(number))
}
