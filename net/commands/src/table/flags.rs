//! Redis's flags, groups and access-control categories of commands.

/// What a command does and where it may run, as bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(u32);

impl Flags {
    /// No flags, as containers have.
    pub const NONE: Self = Self(0);
    /// Changes data.
    pub const WRITE: Self = Self(1);
    /// Reads data and changes none.
    pub const READONLY: Self = Self(1 << 1);
    /// May need memory, so it is refused when there is none.
    pub const DENY_OOM: Self = Self(1 << 2);
    /// For operators.
    pub const ADMIN: Self = Self(1 << 3);
    /// Not allowed in scripts.
    pub const NO_SCRIPT: Self = Self(1 << 4);
    /// Allowed while data is loaded.
    pub const LOADING: Self = Self(1 << 5);
    /// Allowed on a stale replica.
    pub const STALE: Self = Self(1 << 6);
    /// Never in the slow log.
    pub const SKIP_SLOWLOG: Self = Self(1 << 7);
    /// Takes constant or logarithmic time.
    pub const FAST: Self = Self(1 << 8);
    /// Allowed before authentication.
    pub const NO_AUTH: Self = Self(1 << 9);
    /// Allowed while the server is busy.
    pub const ALLOW_BUSY: Self = Self(1 << 10);
    /// Not allowed while data is loaded in the background.
    pub const NO_ASYNC_LOADING: Self = Self(1 << 11);
    /// About channels.
    pub const PUBSUB: Self = Self(1 << 12);
    /// Not allowed in a transaction.
    pub const NO_MULTI: Self = Self(1 << 13);
    /// It is executed as if ASKING came before it.
    pub const ASKING: Self = Self(1 << 14);
    /// It may wait for another client's write.
    pub const BLOCKING: Self = Self(1 << 15);
    /// It may give a job to a worker. Redis has no such flag.
    pub const PUSH: Self = Self(1 << 16);
    /// It stores nothing new, but may need a new place for a key or a field. Redis has no such flag.
    pub const GROWS_KEY: Self = Self(1 << 17);
    /// It only gives its key a TTL. Redis has no such flag.
    pub const SETS_TTL: Self = Self(1 << 18);

    /// Each flag with Redis's name for it, in Redis's order.
    const NAMES: [(Self, &'static str); 16] = [
        (Self::WRITE, "write"),
        (Self::READONLY, "readonly"),
        (Self::DENY_OOM, "denyoom"),
        (Self::ADMIN, "admin"),
        (Self::PUBSUB, "pubsub"),
        (Self::NO_SCRIPT, "noscript"),
        (Self::BLOCKING, "blocking"),
        (Self::LOADING, "loading"),
        (Self::STALE, "stale"),
        (Self::SKIP_SLOWLOG, "skip_slowlog"),
        (Self::ASKING, "asking"),
        (Self::FAST, "fast"),
        (Self::NO_AUTH, "no_auth"),
        (Self::NO_ASYNC_LOADING, "no_async_loading"),
        (Self::NO_MULTI, "no_multi"),
        (Self::ALLOW_BUSY, "allow_busy"),
    ];

    /// The union of both.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether all flags of `other` are set.
    #[must_use]
    #[inline]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names that Redis gives them.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES
            .into_iter()
            .filter(move |(flag, _)| self.contains(*flag))
            .map(|(_, name)| name)
    }
}

/// The topic of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Keys of any type.
    Generic,
    /// String values.
    String,
    /// Single bits of string values.
    Bitmap,
    /// Hashes.
    Hash,
    /// Sets.
    Set,
    /// Sorted sets.
    SortedSet,
    /// Lists.
    List,
    /// Streams.
    Stream,
    /// Estimates of the number of different elements.
    HyperLogLog,
    /// Places on the earth, in sorted sets.
    Geo,
    /// The connection.
    Connection,
    /// The server.
    Server,
    /// Transactions.
    Transactions,
    /// The cluster.
    Cluster,
    /// Lua scripts.
    Scripting,
    /// Channels and their subscribers.
    PubSub,
}

impl Group {
    /// Redis's name for it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Generic => "generic",
            Self::String => "string",
            Self::Bitmap => "bitmap",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::List => "list",
            Self::Stream => "stream",
            Self::HyperLogLog => "hyperloglog",
            Self::Geo => "geo",
            Self::Connection => "connection",
            Self::Server => "server",
            Self::Transactions => "transactions",
            Self::Cluster => "cluster",
            Self::Scripting => "scripting",
            Self::PubSub => "pubsub",
        }
    }
}

/// An access-control category.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is named as Redis names it")]
pub enum Category {
    Keyspace,
    Read,
    Write,
    Set,
    SortedSet,
    List,
    Hash,
    String,
    Bitmap,
    HyperLogLog,
    Geo,
    Stream,
    PubSub,
    Admin,
    Fast,
    Slow,
    Blocking,
    Dangerous,
    Connection,
    Transaction,
    Scripting,
}

impl Category {
    /// Each with Redis's name for it, in Redis's order, which is that of the variants.
    pub const ALL: [(Self, &'static str); 21] = [
        (Self::Keyspace, "keyspace"),
        (Self::Read, "read"),
        (Self::Write, "write"),
        (Self::Set, "set"),
        (Self::SortedSet, "sortedset"),
        (Self::List, "list"),
        (Self::Hash, "hash"),
        (Self::String, "string"),
        (Self::Bitmap, "bitmap"),
        (Self::HyperLogLog, "hyperloglog"),
        (Self::Geo, "geo"),
        (Self::Stream, "stream"),
        (Self::PubSub, "pubsub"),
        (Self::Admin, "admin"),
        (Self::Fast, "fast"),
        (Self::Slow, "slow"),
        (Self::Blocking, "blocking"),
        (Self::Dangerous, "dangerous"),
        (Self::Connection, "connection"),
        (Self::Transaction, "transaction"),
        (Self::Scripting, "scripting"),
    ];

    pub(crate) const fn bit(self) -> u32 {
        1 << self as u32
    }

    /// Redis's name for it, without the `@`.
    pub const fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}
