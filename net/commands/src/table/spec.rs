//! One row of the command table.

use fulmar_protocol::CommandError;
use fulmar_shard::Access;

use super::{COMMANDS, Category, CommandId, Flags, Group, Keys, Merge, Span, keys};
use crate::call::Call;
use crate::server::ConnectionCommand;

/// One command or subcommand.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec {
    /// Name in lower case; a subcommand's is `container|subcommand`.
    pub name: &'static str,
    /// Its place in the table.
    pub id: CommandId,
    /// Number of arguments, name(s) included; negative: at least this many.
    pub arity: i8,
    /// The arguments behind its name, such as `key [NX|XX] (score member)...`; see [`arguments`](Self::arguments).
    pub syntax: &'static str,
    /// What the command does and where it may run.
    pub flags: Flags,
    /// What executes it.
    pub handler: Handler,
    /// Its keys.
    pub keys: Keys,
    /// Whether it may be sent again if its reply is lost.
    pub(super) repeat: Repeat,
    /// Positions of the values that may be streamed.
    pub values: Span,
    /// All its arguments but keys may be long, and are kept as they are.
    pub(super) has_texts: bool,
    /// Positions of channels or of patterns of them.
    pub channels: Span,
    /// Which shards it needs.
    pub scope: Scope,
    /// What it is about.
    pub group: Group,
    /// Bits of [`Category`] that do not follow from `flags`.
    pub(super) categories: u32,
    /// If Redis does not have it: the command whose access rules apply to it, unless a rule names it. So rules mean
    /// the same in both, and Redis can read a user file that is written here.
    pub ruled_like: Option<&'static str>,
    /// The first version of Redis that had it.
    pub since: &'static str,
    /// What the command costs.
    pub complexity: &'static str,
    /// What it does, in one line.
    pub summary: &'static str,
    /// Hints for clients, in Redis's words.
    pub tips: &'static [&'static str],
    /// For a deprecated command: the version since which it is, and the replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    pub(super) subcommands_count: u8,
    /// The first argument is the only key.
    pub has_one_key: bool,
    /// For a write or a `NO_SCRIPT` command that may reply with data: whether it does with these arguments.
    pub(super) replies_with_data: Option<Holds>,
    /// It may handle very many elements, and then leaves [`Steps`](fulmar_shard::Steps) if it can.
    pub may_take_steps: bool,
    /// If it may wait for elements: checks its arguments, and says for what it waits with these.
    pub blocks: Option<Blocks>,
    /// If it may read keys that are not among its arguments: whether it does with these. It then needs all shards, and
    /// the right to all keys.
    pub reads_other_keys: Option<Holds>,
    /// Whether it may look at the bytes of its keys' strings with these arguments. Those on flash are then fetched before it runs.
    pub reads_strings: Holds,
}

pub(crate) type Holds = fn(&[&[u8]]) -> bool;

pub(crate) type Blocks = fn(&[&[u8]]) -> Result<Option<Blocking>, CommandError>;

/// How a blocking command is divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Division {
    /// Keys are left out.
    Plain,
    /// The same, and the argument before them is their number.
    Counted,
    /// It is not, so its keys must be on one node.
    None,
}

/// What a command waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocking {
    /// The positions of the keys of which any will do.
    pub keys: std::ops::Range<usize>,
    /// How a command on some of them is made.
    pub division: Division,
    /// `None`: for ever.
    pub timeout_ms: Option<u64>,
}

/// Reads the arguments of a command on the connection or the node, whose number has been checked.
pub(crate) type Parser = for<'a> fn(&'a [&'a [u8]]) -> Result<ConnectionCommand<'a>, CommandError>;

/// What executes a command.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// This function, on the shards of its keys.
    Data(fn(&mut Call<'_>) -> Result<(), CommandError>),
    /// An interpreter.
    Script,
    /// The node, after this function has read the arguments.
    Server(Parser),
}

/// Whether executing a command twice has the same effect and the same reply as once.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "they answer the question")]
pub enum Repeat {
    Always,
    Never,
    If(fn(&[&[u8]]) -> bool),
}

/// Which shards a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// None by itself: the connection or the node answers. EXEC needs the shards of its commands, and UNWATCH
    /// and DISCARD those of watched keys.
    Connection,
    /// The shards of its keys.
    Keys,
    /// All shards of the node.
    AllShards,
    /// All shards of the node that has its keys, since a script may use other keys.
    Script,
}

impl CommandSpec {
    /// Whether a command on data may reply with what is stored.
    #[inline]
    pub fn returns_data(&self, args: &[&[u8]]) -> bool {
        match self.replies_with_data {
            Some(does) => self.takes(args.len()) && does(args),
            None => self.scope == Scope::Script || !self.is_write(),
        }
    }

    /// The same for any command.
    pub fn replies_with_stored(&self, args: &[&[u8]]) -> bool {
        self.is_on_data() && self.returns_data(args)
    }

    /// Whether its reply may be long: stored data, or a listing of the server's state.
    pub(crate) fn may_reply_much(&self, args: &[&[u8]]) -> bool {
        match self.scope {
            // Most of those that scripts can't call change the connection or the server.
            Scope::Connection if self.flags.contains(Flags::NO_SCRIPT) => {
                self.replies_with_data.is_some()
            }
            Scope::Connection => !self.flags.contains(Flags::FAST),
            _ => self.returns_data(args),
        }
    }

    /// Whether it is a write whose reply may be the only copy of what it has removed or replaced.
    #[inline]
    pub fn may_take_data(&self, args: &[&[u8]]) -> bool {
        self.is_write() && self.returns_data(args)
    }

    /// Whether it may change keys of all slots, as FLUSHALL does.
    #[inline]
    pub fn writes_all_keys(&self) -> bool {
        self.scope == Scope::AllShards && self.is_write() || self.id == CommandId::DELMATCH
    }

    /// Whether its work may grow with a key, so that it [takes long](fulmar_shard::Outcome::TakesLong).
    pub fn may_take_long(&self) -> bool {
        let is_fast = self.flags.contains(Flags::FAST)
            && self.has_one_key
            && self.replies_with_data.is_none()
            && self.group != Group::Stream;
        self.scope == Scope::Keys
            && self.group != Group::String
            && !is_fast
            && !matches!(self.keys, Keys::Apart(..))
    }

    /// Whether it is a write that Redis allows on a full server.
    pub fn only_drains(&self) -> bool {
        self.flags.contains(Flags::WRITE) && !self.flags.contains(Flags::DENY_OOM)
    }

    /// Whether it takes an element from one list to another, as the workers of queues do.
    pub fn moves_element(&self) -> bool {
        matches!(self.name, "lmove" | "blmove" | "rpoplpush" | "brpoplpush")
    }

    /// The subcommands of a container, else none.
    pub fn subcommands(&self) -> &'static [Self] {
        let start = self.id.index() + 1;
        &COMMANDS[start..start + usize::from(self.subcommands_count)]
    }

    /// Whether this is a command with subcommands.
    pub fn is_container(&self) -> bool {
        self.subcommands_count > 0
    }

    /// Whether this is a subcommand.
    pub const fn is_subcommand(&self) -> bool {
        let mut rest = self.name.as_bytes();
        while let [first, behind @ ..] = rest {
            if *first == b'|' {
                return true;
            }
            rest = behind;
        }
        false
    }

    /// Whether it takes `args_count` arguments, name(s) included.
    #[inline]
    pub fn takes(&self, args_count: usize) -> bool {
        let arity = isize::from(self.arity);
        args_count.cast_signed() == arity || arity < 0 && args_count >= arity.unsigned_abs()
    }

    /// Whether it reads or writes keys, by itself or by a script.
    #[inline]
    pub fn is_on_data(&self) -> bool {
        !matches!(self.handler, Handler::Server(_))
    }

    /// Whether it has arguments that are keys.
    pub fn has_keys(&self) -> bool {
        !self.keys.specs().is_empty()
    }

    /// The positions of the keys in `args`.
    #[inline]
    pub fn key_positions(&self, args: &[&[u8]]) -> impl Iterator<Item = usize> {
        (self.keys.specs().iter()).flat_map(|spec| spec.positions(args, args.len()))
    }

    /// The keys in `args`.
    #[inline]
    pub fn keys_in<'a>(&self, args: &[&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
        self.key_positions(args).map(|position| args[position])
    }

    /// Those of them that it stores something in.
    pub fn stored_keys_in<'a>(&self, args: &[&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
        self.key_uses(args)
            .filter(|(_, access)| access.contains(&"insert") || access.contains(&"update"))
            .map(|(position, _)| args[position])
    }

    /// The position of each key in `args`, and how it is used. A command with an invalid number of keys uses none.
    pub fn key_uses(&self, args: &[&[u8]]) -> impl Iterator<Item = (usize, keys::Access)> {
        let specs = self.keys.specs();
        let is_valid = !specs.iter().any(|spec| spec.counts_none(args));
        specs.iter().filter(move |_| is_valid).flat_map(|spec| {
            let access = spec.access_by.map_or(spec.access, |access| access(args));
            (spec.positions(args, args.len())).map(move |position| (position, access))
        })
    }

    /// Whether it reads keys that are not among these arguments.
    #[inline]
    pub fn has_other_keys(&self, args: &[&[u8]]) -> bool {
        self.reads_other_keys.is_some_and(|reads| reads(args))
    }

    /// How the replies of its parts are merged; `None` if it can't be divided.
    pub fn merge(&self) -> Option<Merge> {
        match self.keys {
            Keys::Apart(_, merge) | Keys::All(merge) => Some(merge),
            Keys::Combined(_) => Some(Merge::Combine),
            Keys::None | Keys::One(_) | Keys::Together(_) => None,
        }
    }

    /// Whether executing it twice has the same effect and the same reply as once.
    pub fn may_repeat(&self, args: &[&[u8]]) -> bool {
        match self.repeat {
            Repeat::Always => true,
            Repeat::Never => false,
            Repeat::If(holds) => holds(args),
        }
    }

    /// How it uses its shards. `allows_stale`: its client accepts the values of replicas.
    #[inline]
    pub fn access(&self, allows_stale: bool) -> Access {
        match (self.is_write(), allows_stale) {
            (true, _) => Access::Write,
            (false, true) => Access::ReadStale,
            (false, false) => Access::Read,
        }
    }

    /// Whether its channels belong to slots, as keys do.
    pub fn has_shard_channels(&self) -> bool {
        matches!(
            self.id,
            CommandId::SSUBSCRIBE | CommandId::SUNSUBSCRIBE | CommandId::SPUBLISH
        )
    }

    /// Whether it publishes. That counts as a write where writes are paused.
    pub fn is_publish(&self) -> bool {
        matches!(self.id, CommandId::PUBLISH | CommandId::SPUBLISH)
    }

    /// Whether it changes data.
    #[inline]
    pub fn is_write(&self) -> bool {
        // A script may write whatever it likes.
        self.flags.contains(Flags::WRITE)
            || matches!(self.scope, Scope::Script) && !self.flags.contains(Flags::READONLY)
    }

    /// The access-control categories, in Redis's order.
    pub fn categories(&self) -> impl Iterator<Item = Category> {
        Category::ALL
            .into_iter()
            .map(|(category, _)| category)
            .filter(|&category| {
                let has = |flags| self.flags.contains(flags);
                let is_implied = match category {
                    Category::Write => has(Flags::WRITE),
                    Category::Read => has(Flags::READONLY) && self.group != Group::Scripting,
                    Category::PubSub => has(Flags::PUBSUB),
                    Category::Blocking => has(Flags::BLOCKING),
                    Category::Fast => has(Flags::FAST),
                    Category::Slow => !has(Flags::FAST),
                    Category::Admin | Category::Dangerous => has(Flags::ADMIN),
                    _ => false,
                };
                is_implied || self.categories & category.bit() != 0
            })
    }
}
