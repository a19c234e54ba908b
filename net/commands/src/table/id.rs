//! The dense identities of commands.

use std::fmt;

use super::{COMMANDS, COUNT, CommandSpec};

/// A command or subcommand, numbered from 0, so that it can be an index for arrays of counters. It is valid only
/// within one build.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CommandId(u16);

/// The commands that other code has to tell from the rest.
#[expect(missing_docs, reason = "each is named like its command")]
impl CommandId {
    pub const ACL_SETUSER: Self = Self::named("acl|setuser");
    pub const AUTH: Self = Self::named("auth");
    pub const CLIENT_CACHING: Self = Self::named("client|caching");
    pub const CLIENT_NO_TOUCH: Self = Self::named("client|no-touch");
    pub const CLIENT_TRACKING: Self = Self::named("client|tracking");
    pub const CLUSTER_COUNTKEYSINSLOT: Self = Self::named("cluster|countkeysinslot");
    pub const CLUSTER_DIGEST: Self = Self::named("cluster|digest");
    pub const CLUSTER_DELSTEP: Self = Self::named("cluster|delstep");
    pub const CLUSTER_DUMPSTEP: Self = Self::named("cluster|dumpstep");
    pub const CLUSTER_GETKEYSINSLOT: Self = Self::named("cluster|getkeysinslot");
    pub const DELMATCH: Self = Self::named("delmatch");
    pub const OVERVIEW: Self = Self::named("overview");
    pub const PREFIXES: Self = Self::named("prefixes");
    pub const RECEIPT: Self = Self::named("receipt");
    pub const WRITEID: Self = Self::named("writeid");
    pub const CLUSTER_KEYVERSION: Self = Self::named("cluster|keyversion");
    pub const CLUSTER_RELEASE: Self = Self::named("cluster|release");
    pub const CLUSTER_RESERVE: Self = Self::named("cluster|reserve");
    pub const CONFIG_SET: Self = Self::named("config|set");
    pub const DEBUG: Self = Self::named("debug");
    pub const DECR: Self = Self::named("decr");
    pub const DECRBY: Self = Self::named("decrby");
    pub const DEL: Self = Self::named("del");
    pub const SCAN: Self = Self::named("scan");
    pub const SAVE: Self = Self::named("save");
    pub const DISCARD: Self = Self::named("discard");
    pub const DUMP: Self = Self::named("dump");
    pub const ECHO: Self = Self::named("echo");
    pub const EXEC: Self = Self::named("exec");
    pub const GET: Self = Self::named("get");
    pub const GETITEM: Self = Self::named("getitem");
    pub const HELLO: Self = Self::named("hello");
    pub const HINCRBY: Self = Self::named("hincrby");
    pub const HINCRMANY: Self = Self::named("hincrmany");
    pub const INCR: Self = Self::named("incr");
    pub const INCRBY: Self = Self::named("incrby");
    pub const INCRMANY: Self = Self::named("incrmany");
    pub const KEYS: Self = Self::named("keys");
    pub const MCDEL: Self = Self::named("mcdel");
    pub const MCGET: Self = Self::named("mcget");
    pub const MCINCR: Self = Self::named("mcincr");
    pub const MCSET: Self = Self::named("mcset");
    pub const MCTOUCH: Self = Self::named("mctouch");
    pub const MGET: Self = Self::named("mget");
    pub const MONITOR: Self = Self::named("monitor");
    pub const MOVE: Self = Self::named("move");
    pub const MULTI: Self = Self::named("multi");
    pub const PING: Self = Self::named("ping");
    pub const PSETEX: Self = Self::named("psetex");
    pub const PSUBSCRIBE: Self = Self::named("psubscribe");
    pub const PUBLISH: Self = Self::named("publish");
    pub const QUIT: Self = Self::named("quit");
    pub const RENAME: Self = Self::named("rename");
    pub const RENAMENX: Self = Self::named("renamenx");
    pub const RESET: Self = Self::named("reset");
    pub const SCRIPT_LOAD: Self = Self::named("script|load");
    pub const SELECT: Self = Self::named("select");
    pub const SET: Self = Self::named("set");
    pub const SETEX: Self = Self::named("setex");
    pub const SPUBLISH: Self = Self::named("spublish");
    pub const SSUBSCRIBE: Self = Self::named("ssubscribe");
    pub const SUBSCRIBE: Self = Self::named("subscribe");
    pub const SUNSUBSCRIBE: Self = Self::named("sunsubscribe");
    pub const TIME: Self = Self::named("time");
    pub const TOUCH: Self = Self::named("touch");
    pub const UNLINK: Self = Self::named("unlink");
    pub const WAIT: Self = Self::named("wait");
    pub const WATCH: Self = Self::named("watch");
}

impl CommandId {
    /// The number of commands and subcommands.
    pub const COUNT: usize = COUNT;

    #[expect(clippy::cast_possible_truncation, reason = "asserted")]
    pub(super) const fn at(index: usize) -> Self {
        assert!(index < u16::MAX as usize);
        Self(index as u16)
    }

    /// The command with this name in the table.
    ///
    /// # Panics
    /// If there is none; in a constant, while compiling.
    #[must_use]
    pub const fn named(name: &str) -> Self {
        let mut index = 0;
        while !are_equal(COMMANDS[index].name.as_bytes(), name.as_bytes()) {
            index += 1;
        }
        Self::at(index)
    }

    /// Its index, below [`COUNT`](Self::COUNT).
    #[must_use]
    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// Its row of the command table.
    #[must_use]
    #[inline]
    pub fn spec(self) -> &'static CommandSpec {
        &COMMANDS[self.index()]
    }
}

impl fmt::Debug for CommandId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.spec().name)
    }
}

pub(super) const fn are_equal(one: &[u8], other: &[u8]) -> bool {
    match (one, other) {
        ([first, one @ ..], [same, other @ ..]) => *first == *same && are_equal(one, other),
        _ => one.is_empty() && other.is_empty(),
    }
}
