//! The shards whose tokens the caller holds, as commands use them.

use std::sync::Arc;

use fulmar_cluster::replication::Role;
use fulmar_cluster::{HomeTable, Range, ShardIndex};
use fulmar_engine::{Database, Key, KeyHasher, ShareSet};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Eval;

use crate::{Budget, Held, LongRead, Now, ScanPart, Shard, ValueSink};

/// How a command ended, for the counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The reply was not an error.
    Done,
    /// The reply was an error.
    Failed,
    /// It has done nothing and has no reply, since it would take longer than its [`Pace`] allows.
    TakesLong,
}

impl Outcome {
    /// That of a command with this reply in RESP.
    pub fn of(reply: &[u8]) -> Self {
        match reply {
            [b'-', ..] => Self::Failed,
            _ => Self::Done,
        }
    }
}

/// How a command deals with much work. The unit of work is about that of adding one element to a large collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// It does all of it.
    AtOnce,
    /// With more than this much it ends as [`Outcome::TakesLong`], and is executed again in steps.
    Brief(usize),
    /// It [pauses](ShardSet::pause) after each step of this much.
    InSteps(usize),
}

/// The shards whose tokens the caller holds right now.
pub trait ShardSet: Held {
    /// The memory of the node, if it has a budget.
    fn budget(&self) -> Option<&Arc<Budget>>;

    /// The database on which commands operate.
    fn database(&self) -> Database;

    /// The shares of these keys, as far as a [claim](Budget::claim_in) needs them. Keys of shards that are not held are left out.
    fn shares_of(&mut self, keys: &mut dyn Iterator<Item = &[u8]>) -> ShareSet {
        if !self
            .budget()
            .is_some_and(|budget| budget.has_refusing_shares())
        {
            return ShareSet::EMPTY;
        }
        keys.filter_map(|key| {
            let (shard, key) = self.place(key);
            Some(self.engine(shard.index())?.share_of(&key))
        })
        .collect()
    }

    /// Changes the database.
    ///
    /// # Panics
    /// If this is the shard of a single command.
    fn select(&mut self, database: Database) {
        unreachable!("one command alone can't select database {}", database.0);
    }

    /// The shard of `key`, and the key in the form that its engine needs.
    fn place<'k>(&self, key: &'k [u8]) -> (ShardIndex, Key<'k>);

    /// The home shard of each range.
    fn homes(&self) -> &HomeTable;

    /// The number of shards of the node. Commands on whole shards hold all of them.
    fn count(&self) -> usize;

    /// The indexes of the shards that commands on all keys mean.
    fn visible(&self) -> std::ops::Range<usize> {
        0..self.count()
    }

    /// The role that this node has for the keys that they read.
    fn role(&self) -> Role {
        Role::Primary
    }

    /// The shard with this index in the node, below [`count`](Self::count).
    ///
    /// # Panics
    /// If its token is not held.
    fn at(&mut self, index: usize) -> &mut Shard;

    /// Runs a script on these shards, which must be all shards of the node.
    fn run_script(&mut self, eval: &Eval<'_>, now: Now, reply: &mut dyn ValueSink) -> Outcome {
        let _ = (eval, now);
        reply.error(&CommandError::script(
            "ERR scripts are run by a server alone",
        ));
        Outcome::Failed
    }

    /// Beyond this many bytes in the buffer, a command or transaction that is executed in one piece reads no more values.
    fn reply_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// Notes that a reply lacks something for want of memory, which later commands must then not remove.
    fn note_shortage(&mut self) {}

    /// Whether that has happened since the last call.
    fn take_shortage(&mut self) -> bool {
        false
    }

    /// The part of a SCAN that these shards are.
    fn scan_part(&self) -> ScanPart {
        ScanPart::ALL
    }

    /// Whether the last command has no reply yet: a suspended script, for which its transaction must wait, or one that
    /// has to be executed again.
    fn is_unfinished(&self) -> bool {
        false
    }

    /// How the command deals with much work.
    fn pace(&self) -> Pace {
        Pace::AtOnce
    }

    /// Lets other commands run, if it is time to. They don't see or change this one's keys.
    ///
    /// # Errors
    /// [`CommandError::Interrupted`]: the command must end without another write.
    fn pause(&mut self) -> Result<(), CommandError> {
        Ok(())
    }

    /// Like [`pause`](Self::pause), before a step that needs memory. It also waits while making room would outrun the disk.
    ///
    /// # Errors
    /// The same.
    fn await_room(&mut self) -> Result<(), CommandError> {
        self.pause()
    }

    /// False if none of them is replicated.
    fn may_have_copies(&self) -> bool {
        true
    }

    /// Whether the command may [`leave`](Self::leave) some of its work to later steps.
    fn may_take_steps(&self) -> bool {
        false
    }

    /// The command as a waiter, if it may leave [`Steps::Blocked`].
    fn waiter(&self) -> Option<Arc<crate::Waiter>> {
        None
    }

    /// Takes that work.
    fn leave(&mut self, _: Steps) {
        unreachable!("the command must be executed at once");
    }

    /// The shard of `key`, which must be held, and the key in the form that its engine needs.
    ///
    /// # Panics
    /// If the shard is not held.
    #[inline]
    fn locate<'k>(&mut self, key: &'k [u8]) -> (&mut Shard, Key<'k>) {
        let (shard, key) = self.place(key);
        (self.at(shard.index()), key)
    }
}

/// How keys are assigned to shards in this process.
#[derive(Clone, Copy)]
pub struct Placement<'a> {
    /// The home shard of each range.
    pub homes: &'a HomeTable,
    /// The hash function of all engines.
    pub hasher: KeyHasher,
    /// How the range of a key is computed.
    pub range_of: RangeOf,
}

/// Which bytes of a key determine its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeOf {
    /// The hash tag, if the key has one: in a cluster, where keys with one tag must be together.
    Tag,
    /// The whole key: without a cluster, so that keys with one tag can use the memory of all shards.
    AllBytes,
}

impl RangeOf {
    /// The range of `key`.
    #[inline(always)]
    pub fn range(self, key: &[u8]) -> Range {
        match self {
            Self::Tag => Range::of(key),
            Self::AllBytes => Range::of_all_bytes(key),
        }
    }

    /// The same as a function for an engine.
    pub fn for_engine(self) -> fn(&[u8]) -> u16 {
        match self {
            Self::Tag => |key| Range::of(key).index(),
            Self::AllBytes => |key| Range::of_all_bytes(key).index(),
        }
    }
}

impl Placement<'_> {
    /// The shard of `key`, and the key with its range and hash. O(length of the key).
    pub fn place<'k>(&self, key: &'k [u8]) -> (ShardIndex, Key<'k>) {
        self.place_inline(key)
    }

    /// The same without a call, for a loop over many keys.
    #[inline(always)]
    pub fn place_inline<'k>(&self, key: &'k [u8]) -> (ShardIndex, Key<'k>) {
        let range = self.range_of.range(key);
        (self.homes.home(range), self.key_in(key, range))
    }

    /// Only the shard of `key`.
    #[inline]
    pub fn shard_of(&self, key: &[u8]) -> ShardIndex {
        self.homes.home(self.range_of.range(key))
    }

    #[inline(always)]
    fn key_in<'k>(&self, key: &'k [u8], range: Range) -> Key<'k> {
        Key::new(key, range.index(), self.hasher.hash(key))
    }
}

/// A single held shard, for a command on one key or on keys of one shard.
///
/// It remembers the routed key, so that this is not hashed again. Other keys are in the same database.
pub struct Single<'s, 'k> {
    shard: &'s mut Shard,
    routed: Option<&'s Key<'k>>,
    placement: &'s Placement<'s>,
}

impl<'s, 'r> Single<'s, 'r> {
    /// Uses `shard`. `routed` is the key by which the command was routed.
    #[inline]
    pub fn new(
        shard: &'s mut Shard,
        routed: Option<&'s Key<'r>>,
        placement: &'s Placement<'s>,
    ) -> Self {
        Self {
            shard,
            routed,
            placement,
        }
    }

    #[cold]
    fn locate_other<'k>(&mut self, key: &'k [u8]) -> (&mut Shard, Key<'k>) {
        let (shard, key) = self.place(key);
        (self.at(shard.index()), key)
    }
}

impl Held for Single<'_, '_> {
    fn engine(&mut self, place: usize) -> Option<&mut fulmar_engine::Cache> {
        self.shard.engine(place)
    }
}

impl ShardSet for Single<'_, '_> {
    fn budget(&self) -> Option<&Arc<Budget>> {
        self.shard.budget.as_ref()
    }

    #[inline]
    fn pace(&self) -> Pace {
        self.shard.pace
    }

    fn may_have_copies(&self) -> bool {
        self.shard.replica.is_some()
    }

    fn database(&self) -> Database {
        self.routed.map_or(Database::FIRST, |key| key.database())
    }

    #[inline]
    fn place<'k>(&self, key: &'k [u8]) -> (ShardIndex, Key<'k>) {
        match recognize(self.routed, key) {
            Some(known) => (self.shard.index(), known),
            None => {
                let (shard, key) = self.placement.place(key);
                (shard, key.in_database(self.database()))
            }
        }
    }

    fn locate<'k>(&mut self, key: &'k [u8]) -> (&mut Shard, Key<'k>) {
        match recognize(self.routed, key) {
            Some(known) => (self.shard, known),
            None => self.locate_other(key),
        }
    }

    fn homes(&self) -> &HomeTable {
        self.placement.homes
    }

    fn count(&self) -> usize {
        usize::from(self.placement.homes.shards_count())
    }

    fn at(&mut self, index: usize) -> &mut Shard {
        assert_eq!(index, self.shard.index().index(), "the shard is held");
        self.shard
    }
}

/// `routed` if it was made from this very slice, so that its range and hash can be reused.
#[inline]
fn recognize<'k>(routed: Option<&Key<'_>>, key: &'k [u8]) -> Option<Key<'k>> {
    routed
        .filter(|known| std::ptr::eq(known.bytes(), key))
        .map(|known| Key::new(key, known.range(), known.hash()))
}

/// What is left of a command that blocks, or handles a large collection. Other commands are served between its steps.
pub enum Steps {
    /// Its whole reply.
    Read(LongRead),
    /// It has had no visible effect yet, and goes on when it is executed again.
    Again,
    /// The same, once its waiter is woken. These words, divided by spaces, then replace its last arguments.
    Blocked(String),
}
