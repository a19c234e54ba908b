//! What a family's file needs to declare its commands.
//!
//! A constructor asks for all that could be wrong in silence. What the methods add is for clients to read, or has a
//! default that fails loudly. Rows are formatted by hand, with a line for each property.

use super::spec::{Blocks, Parser};
pub(crate) use super::{Category, CommandSpec, Flags, Group, KeySpec, Keys, Merge, Repeat, Span};
use super::{CommandId, Handler, Scope};
pub(crate) use crate::arguments::Parsed;
pub(crate) use crate::call::{Call, Replied};

/// The `since` of subcommands that Redis does not have.
pub(crate) const FULMAR: &str = "";

/// Its time grows with its data.
pub(crate) const SLOW: Flags = Flags::NONE;
pub(crate) const FAST: Flags = Flags::FAST;
/// It may need memory.
pub(crate) const STORES: Flags = Flags::DENY_OOM;
pub(crate) const PUSHES: Flags = STORES.and(FAST).and(Flags::PUSH);
/// It runs on a full server, although a key may become longer. Consumers of streams take what fits instead.
pub(crate) const GROWS: Flags = Flags::GROWS_KEY;
pub(crate) const GROWS_FAST: Flags = GROWS.and(FAST);
pub(crate) const SETS_TTL: Flags = GROWS_FAST.and(Flags::SETS_TTL);
pub(crate) const ALWAYS: Flags = Flags::LOADING.and(Flags::STALE);
pub(crate) const ALWAYS_FAST: Flags = ALWAYS.and(FAST);
pub(crate) const SESSION: Flags = ALWAYS.and(Flags::NO_SCRIPT);
pub(crate) const OPERATOR: Flags = SESSION.and(Flags::ADMIN);
pub(crate) const TRANSACTION: Flags = SESSION.and(FAST).and(Flags::ALLOW_BUSY);

/// A name, and the number of arguments with it; negative: at least this many.
type Signature = (&'static str, i8);

/// A command that reads keys.
pub(crate) const fn read(
    signature: Signature,
    group: Group,
    flags: Flags,
    keys: Keys,
    handler: fn(&mut Call<'_>) -> Replied,
) -> CommandSpec {
    let flags = flags.and(Flags::READONLY);
    row(
        signature,
        group,
        flags,
        Repeat::Always,
        Handler::Data(handler),
    )
    .keys(keys)
}

/// A command that may change keys.
pub(crate) const fn write(
    signature: Signature,
    group: Group,
    flags: Flags,
    repeat: Repeat,
    keys: Keys,
    handler: fn(&mut Call<'_>) -> Replied,
) -> CommandSpec {
    let flags = flags.and(Flags::WRITE);
    row(signature, group, flags, repeat, Handler::Data(handler)).keys(keys)
}

/// A command that runs a script.
pub(crate) const fn script(signature: Signature, flags: Flags, keys: KeySpec) -> CommandSpec {
    let repeat = match flags.contains(Flags::READONLY) {
        true => Repeat::Always,
        false => Repeat::Never,
    };
    let mut spec = row(signature, Group::Scripting, flags, repeat, Handler::Script).texts();
    (spec.keys, spec.scope) = (Keys::One(keys), Scope::Script);
    spec
}

/// A command that the node executes in steps. It may wait, so scripts and transactions can't use it.
pub(crate) const fn job(signature: Signature, group: Group, flags: Flags) -> CommandSpec {
    let flags = flags.and(Flags::NO_SCRIPT).and(Flags::NO_MULTI);
    server(signature, group, flags, |_| {
        Ok(crate::server::ConnectionCommand::Job)
    })
}

/// A command on the connection or the node.
pub(crate) const fn server(
    signature: Signature,
    group: Group,
    flags: Flags,
    parse: Parser,
) -> CommandSpec {
    row(
        signature,
        group,
        flags,
        Repeat::Never,
        Handler::Server(parse),
    )
}

/// A command that is nothing without one of its subcommands, which follow it.
pub(crate) const fn container(name: &'static str, group: Group) -> CommandSpec {
    server((name, -2), group, Flags::NONE, |_| {
        unreachable!("it takes a subcommand, which is looked up instead")
    })
}

const fn row(
    (name, arity): Signature,
    group: Group,
    flags: Flags,
    repeat: Repeat,
    handler: Handler,
) -> CommandSpec {
    CommandSpec {
        name,
        id: CommandId::at(0),
        arity,
        flags,
        handler,
        repeat,
        keys: Keys::None,
        has_one_key: false,
        replies_with_data: None,
        may_take_steps: false,
        blocks: None,
        reads_other_keys: None,
        reads_strings: match group {
            Group::String | Group::Bitmap | Group::HyperLogLog => |_| true,
            _ => |_| false,
        },
        values: Span::NONE,
        has_texts: matches!(
            group,
            Group::Hash
                | Group::Set
                | Group::SortedSet
                | Group::List
                | Group::Stream
                | Group::HyperLogLog
                | Group::Geo
        ),
        channels: Span::NONE,
        ruled_like: None,
        scope: Scope::Connection,
        group,
        categories: match group {
            Group::Generic => Category::Keyspace.bit(),
            Group::String => Category::String.bit(),
            Group::Bitmap => Category::Bitmap.bit(),
            Group::Hash => Category::Hash.bit(),
            Group::Set => Category::Set.bit(),
            Group::SortedSet => Category::SortedSet.bit(),
            Group::List => Category::List.bit(),
            Group::Stream => Category::Stream.bit(),
            Group::HyperLogLog => Category::HyperLogLog.bit(),
            Group::Geo => Category::Geo.bit(),
            Group::Connection => Category::Connection.bit(),
            Group::Server | Group::Cluster | Group::PubSub => 0,
            Group::Transactions => Category::Transaction.bit(),
            Group::Scripting => Category::Scripting.bit(),
        },
        syntax: "",
        since: "",
        complexity: "",
        summary: "",
        tips: &[],
        deprecated: None,
        subcommands_count: 0,
    }
}

impl CommandSpec {
    pub(crate) const fn keys(mut self, keys: Keys) -> Self {
        self.keys = keys;
        self.scope = match keys {
            Keys::None => panic!("a command on data has keys"),
            Keys::All(_) => Scope::AllShards,
            _ => Scope::Keys,
        };
        if let Keys::One(spec) = keys {
            self.has_one_key = matches!(
                spec.span(),
                Some(Span {
                    first: 1,
                    last: 1,
                    ..
                })
            );
        }
        self
    }

    /// `syntax.rs` has the notation.
    pub(crate) const fn syntax(mut self, syntax: &'static str) -> Self {
        self.syntax = syntax;
        self
    }

    /// These arguments may be longer than 16 KiB, and are then streamed to the shard of the key before them.
    pub(crate) const fn values(mut self, values: Span) -> Self {
        self.values = values;
        self
    }

    /// Its arguments may be longer than 16 KiB, although they are not stored.
    pub(crate) const fn texts(mut self) -> Self {
        self.has_texts = true;
        self
    }

    pub(crate) const fn may_take_steps(mut self) -> Self {
        self.may_take_steps = true;
        self
    }

    pub(crate) const fn blocks(mut self, blocks: Blocks) -> Self {
        self.blocks = Some(blocks);
        self.may_take_steps()
    }

    /// For a write that replies with what is stored, as a pop does, and for a `NO_SCRIPT` command that lists something.
    pub(crate) const fn replies_with_data(self) -> Self {
        self.replies_with_data_if(|_| true)
    }

    pub(crate) const fn replies_with_data_if(mut self, does: fn(&[&[u8]]) -> bool) -> Self {
        self.replies_with_data = Some(does);
        self
    }

    pub(crate) const fn reads_other_keys(mut self, does: fn(&[&[u8]]) -> bool) -> Self {
        self.reads_other_keys = Some(does);
        self
    }

    /// By default the commands on strings, bitmaps and HyperLogLogs do, and no others.
    pub(crate) const fn reads_strings(mut self, does: fn(&[&[u8]]) -> bool) -> Self {
        self.reads_strings = does;
        self
    }

    pub(crate) const fn channels(mut self, channels: Span) -> Self {
        self.channels = channels;
        self
    }

    pub(crate) const fn with_all_shards(mut self) -> Self {
        self.scope = Scope::AllShards;
        self
    }

    pub(crate) const fn ruled_like(mut self, command: &'static str) -> Self {
        self.ruled_like = Some(command);
        self
    }

    /// Replaces the categories that follow from the group.
    pub(crate) const fn only_categories(mut self, categories: &[Category]) -> Self {
        self.categories = 0;
        let mut index = 0;
        while index < categories.len() {
            self.categories |= categories[index].bit();
            index += 1;
        }
        self
    }

    pub(crate) const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    pub(crate) const fn deprecated(mut self, since: &'static str, instead: &'static str) -> Self {
        self.deprecated = Some((since, instead));
        self
    }

    pub(crate) const fn docs(
        mut self,
        since: &'static str,
        complexity: &'static str,
        summary: &'static str,
    ) -> Self {
        self.since = since;
        self.complexity = complexity;
        self.summary = summary;
        self
    }
}
