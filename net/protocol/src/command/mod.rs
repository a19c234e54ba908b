//! Commands: the const table that names them, and their typed form.
//!
//! Parsing is in two steps, because a transaction queues a command after the first:
//! [`lookup`](table::lookup) checks name and arity; [`Command::parse`] reads the options.

mod bits;
mod describe;
mod error;
pub mod glob;
pub mod number;
mod parse;
pub mod table;

pub use bits::{
    BitCommand, BitField, BitFieldAction, BitFieldStep, BitFields, BitOperation, BitRange, Overflow,
};
pub use describe::{reply_command, reply_help};
pub use error::CommandError;

/// The arguments of one command, its name first.
///
/// An argument longer than [`ARGUMENT_BYTES_MAX`](crate::resp::ARGUMENT_BYTES_MAX) is staged: its parts were
/// given to the shard as they came, and it is an empty slice in `args`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Argv<'a> {
    /// Name and arguments.
    pub args: &'a [&'a [u8]],
    /// The staged ones, sorted by position; almost always empty.
    pub staged: &'a [StagedArgument],
}

impl<'a> Argv<'a> {
    /// The argument at `position` as a value to store.
    #[inline]
    pub fn value(&self, position: usize) -> Option<Value<'a>> {
        let bytes = *self.args.get(position)?;
        if !bytes.is_empty() || self.staged.is_empty() {
            return Some(Value::Bytes(bytes));
        }
        let staged = self
            .staged
            .binary_search_by_key(&position, |staged| staged.position);
        Some(staged.map_or(Value::Bytes(bytes), Value::Staged))
    }

    /// The length of the argument at `position`, staged or not; 0 if there is none.
    pub fn bytes_count(&self, position: usize) -> usize {
        match self.value(position) {
            Some(Value::Bytes(bytes)) => bytes.len(),
            Some(Value::Staged(index)) => self.staged.get(index).map_or(0, |s| s.bytes_count),
            None => 0,
        }
    }
}

/// An argument that was streamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StagedArgument {
    /// Its index in `args`.
    pub position: usize,
    /// Its length.
    pub bytes_count: usize,
}

/// A value to store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// Borrowed from the input.
    Bytes(&'a [u8]),
    /// The n-th staged argument of this command, 0-based.
    Staged(usize),
}

/// A parsed command; borrows its arguments.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Command<'a> {
    /// Answered by the connection and the node: no shard is touched, except by EXEC and WATCH.
    Connection(ConnectionCommand<'a>),
    /// Reads or writes keys.
    Data(DataCommand<'a>),
}

/// Commands on the connection, its transaction, or the node.
#[expect(missing_docs, reason = "fields are the words of the syntax")]
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ConnectionCommand<'a> {
    /// SCRIPT and its subcommands
    Script(ScriptCommand<'a>),
    /// HELP, a subcommand of many commands: its own id, or that of DEBUG.
    Help(table::CommandId),
    /// MONITOR
    Monitor,
    /// Commands on channels.
    PubSub(PubSubCommand<'a>),
    /// PING \[message\]
    Ping { message: Option<&'a [u8]> },
    /// ECHO message
    Echo { message: &'a [u8] },
    /// QUIT: replies OK, then closes.
    Quit,
    /// HELLO \[2|3\] \[AUTH user pass\] \[SETNAME name\]
    Hello {
        version: Option<u8>,
        auth: Option<(&'a [u8], &'a [u8])>,
        name: Option<&'a [u8]>,
    },
    /// AUTH \[user\] password
    Auth {
        user: Option<&'a [u8]>,
        password: &'a [u8],
    },
    /// RESET: the connection is as it was at its start.
    Reset,
    /// SELECT index
    Select { index: i32 },
    /// CLIENT subcommands.
    Client(ClientCommand<'a>),
    /// COMMAND subcommands; answered from the table alone.
    Command(CommandCommand<'a>),
    /// CONFIG GET pattern \[pattern ...\]
    ConfigGet { patterns: &'a [&'a [u8]] },
    /// CONFIG SET parameter value \[parameter value ...\]
    ConfigSet { pairs: &'a [&'a [u8]] },
    /// CONFIG RESETSTAT
    ConfigResetStat,
    /// HOTKEYS GET
    HotKeysGet,
    /// MEMORY STATS
    MemoryStats,
    /// LATENCY subcommands.
    Latency(LatencyCommand<'a>),
    /// SLOWLOG subcommands.
    Slowlog(SlowlogCommand),
    /// ACL subcommands.
    Acl(AclCommand<'a>),
    /// INFO \[section ...\]
    Info { sections: &'a [&'a [u8]] },
    /// TIME
    Time,
    /// DEBUG SLEEP seconds
    Sleep { us: u64 },
    /// MULTI
    Multi,
    /// EXEC
    Exec,
    /// DISCARD
    Discard,
    /// WATCH key \[key ...\]
    Watch { keys: &'a [&'a [u8]] },
    /// UNWATCH
    Unwatch,
    /// CLUSTER subcommands.
    Cluster(ClusterCommand<'a>),
    /// READONLY: reads may be answered by a replica.
    ReadOnly,
    /// READWRITE: takes READONLY back.
    ReadWrite,
    /// ASKING: no slot is ever half moved here, so it changes nothing.
    Asking,
    /// WAIT numreplicas timeout; a timeout of 0 never ends.
    Wait { replicas: i64, timeout_ms: u64 },
}

/// A property of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyProperty {
    /// OBJECT ENCODING
    Encoding,
    /// OBJECT FREQ
    Frequency,
    /// OBJECT IDLETIME
    IdleTime,
    /// OBJECT REFCOUNT
    References,
    /// MEMORY USAGE
    Bytes,
}

/// LATENCY subcommands.
#[expect(missing_docs, reason = "fields are the words of the syntax")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LatencyCommand<'a> {
    /// LATENCY HISTOGRAM \[command ...\]
    Histogram { names: &'a [&'a [u8]] },
    /// LATENCY HISTORY event
    History { event: &'a [u8] },
    /// LATENCY LATEST
    Latest,
    /// LATENCY RESET \[event ...\]
    Reset { events: &'a [&'a [u8]] },
}

/// SLOWLOG subcommands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlowlogCommand {
    /// SLOWLOG GET \[count\]
    Get {
        /// The maximum number; `None`: all.
        count: Option<usize>,
    },
    /// SLOWLOG LEN
    Len,
    /// SLOWLOG RESET
    Reset,
}

/// ACL subcommands.
#[expect(missing_docs, reason = "fields are the words of the syntax")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclCommand<'a> {
    /// ACL CAT \[category\]
    Cat { category: Option<&'a [u8]> },
    /// ACL DELUSER user \[user ...\]
    DelUser { names: &'a [&'a [u8]] },
    /// ACL DRYRUN user command \[argument ...\]
    DryRun {
        name: &'a [u8],
        args: &'a [&'a [u8]],
    },
    /// ACL GENPASS \[bits\], of which there are 1 to 4096.
    GenPass { bits: usize },
    /// ACL GETUSER user
    GetUser { name: &'a [u8] },
    /// ACL LIST
    List,
    /// ACL LOAD
    Load,
    /// ACL LOG \[count\]
    Log { count: usize },
    /// ACL LOG RESET
    LogReset,
    /// ACL SAVE
    Save,
    /// ACL SETUSER user \[rule ...\]
    SetUser {
        name: &'a [u8],
        rules: &'a [&'a [u8]],
    },
    /// ACL USERS
    Users,
    /// ACL WHOAMI
    WhoAmI,
}

/// CLUSTER subcommands.
///
/// Arguments stand here as they came: without a cluster they are not looked at.
#[expect(missing_docs, reason = "fields are the words of the syntax")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterCommand<'a> {
    /// CLUSTER COUNT-FAILURE-REPORTS node-id
    CountFailureReports { id: &'a [u8] },
    /// CLUSTER COUNTKEYSINSLOT slot
    CountKeysInSlot { slot: &'a [u8] },
    /// CLUSTER FAILOVER \[FORCE|TAKEOVER\]; `argv` is the whole, name included.
    Failover { argv: &'a [&'a [u8]] },
    /// CLUSTER GETKEYSINSLOT slot count
    GetKeysInSlot { slot: &'a [u8], count: &'a [u8] },
    /// CLUSTER INFO
    Info,
    /// CLUSTER KEYSLOT key
    KeySlot { key: &'a [u8] },
    /// CLUSTER MYID
    MyId,
    /// CLUSTER REPLICAS node-id (and SLAVES)
    Replicas { id: &'a [u8] },
    /// CLUSTER NODES, SHARDS and SLOTS: the slot map.
    Map(ClusterMap),
    /// CLUSTER STATUS
    Status,
    /// CLUSTER DIGEST range|first-last \[range|first-last ...\]
    Digest { ranges: &'a [&'a [u8]] },
    /// CLUSTER DRAIN
    Drain,
    /// CLUSTER PLAIN
    Plain,
    /// CLUSTER ADOPT
    Adopt,
    /// CLUSTER REBALANCE \[LIMIT count | CANCEL\]
    Rebalance { options: &'a [&'a [u8]] },
}

/// The three forms in which a cluster is described to its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterMap {
    /// CLUSTER NODES
    Nodes,
    /// CLUSTER SHARDS
    Shards,
    /// CLUSTER SLOTS
    Slots,
}

/// CLIENT subcommands.
#[expect(missing_docs, reason = "fields are the words of the syntax")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCommand<'a> {
    /// CLIENT ID
    Id,
    /// CLIENT SETNAME name; already checked for spaces and control characters.
    SetName { name: &'a [u8] },
    /// CLIENT GETNAME
    GetName,
    /// CLIENT SETINFO LIB-NAME|LIB-VER value
    SetInfo {
        attribute: ClientAttribute,
        value: &'a [u8],
    },
    /// CLIENT INFO
    Info,
    /// CLIENT LIST \[TYPE type | ID id ...\]: `ids` holds the raw, checked decimal ids (none: all).
    List {
        ids: &'a [&'a [u8]],
        kind: Option<ClientKind>,
    },
    /// CLIENT CACHING YES|NO; checked at execution.
    Caching { mode: &'a [u8] },
    /// CLIENT GETREDIR
    GetRedir,
    /// CLIENT NO-EVICT ON|OFF
    NoEvict { on: bool },
    /// CLIENT KILL
    Kill(ClientFilter<'a>),
    /// CLIENT NO-TOUCH ON|OFF
    NoTouch { on: bool },
    /// CLIENT PAUSE milliseconds \[WRITE|ALL\]
    Pause { ms: u64, only_writes: bool },
    /// CLIENT TRACKING ON|OFF \[option ...\]: parsed at execution, since an option can name another client.
    Tracking {
        mode: &'a [u8],
        options: &'a [&'a [u8]],
    },
    /// CLIENT TRACKINGINFO
    TrackingInfo,
    /// CLIENT UNPAUSE
    Unpause,
}

/// RENAME, RENAMENX, COPY and MOVE: gives a value with its deadline another key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move<'a> {
    /// Which of these commands.
    pub id: table::CommandId,
    /// The old key.
    pub from: &'a [u8],
    /// The new key.
    pub to: &'a [u8],
    /// The database of the new key; `None`: the same.
    pub database: Option<i32>,
    /// An existing value is replaced.
    pub replaces: bool,
}

/// LCS: the longest common subsequence of two values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lcs<'a> {
    /// The two keys.
    pub keys: [&'a [u8]; 2],
    /// The form of the reply.
    pub form: LcsForm,
}

/// The form of LCS's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LcsForm {
    /// The subsequence itself.
    Bytes,
    /// LEN: its length.
    Length,
    /// IDX: where it is in both values.
    Matches {
        /// MINMATCHLEN: shorter matches are left out.
        bytes_min: i64,
        /// WITHMATCHLEN: each match with its length.
        with_lengths: bool,
    },
}

/// RESTORE: stores a value that DUMP returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restore<'a> {
    /// The key.
    pub key: &'a [u8],
    /// What DUMP returned.
    pub payload: Value<'a>,
    /// The time to live, not parsed yet: [`deadline`](Self::deadline) does that, in Redis only if the key is
    /// free.
    pub ttl: &'a [u8],
    /// ABSTTL: `ttl` is a Unix time.
    pub is_absolute: bool,
    /// An existing value is replaced.
    pub replaces: bool,
}

/// Runs a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Eval<'a> {
    /// The script's text, or its SHA-1.
    pub script: &'a [u8],
    /// `script` is the SHA-1 in hexadecimal.
    pub is_digest: bool,
    /// The declared keys.
    pub keys: &'a [&'a [u8]],
    /// Its other arguments.
    pub args: &'a [&'a [u8]],
    /// Not one of the read-only forms.
    pub may_write: bool,
}

/// SCRIPT and its subcommands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "fields are named as in the syntax")]
pub enum ScriptCommand<'a> {
    /// SCRIPT EXISTS sha1 \[sha1 ...\]
    Exists { digests: &'a [&'a [u8]] },
    /// SCRIPT FLUSH \[ASYNC|SYNC\]
    Flush,
    /// SCRIPT KILL
    Kill,
    /// SCRIPT LOAD script
    Load { text: &'a [u8] },
}

/// Which clients CLIENT KILL closes: those that match all fields that are set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientFilter<'a> {
    /// The client's id.
    pub id: Option<u64>,
    /// Its remote address.
    pub address: Option<&'a [u8]>,
    /// The server's address that it connected to.
    pub local_address: Option<&'a [u8]>,
    /// The user that it is authenticated as.
    pub user: Option<&'a [u8]>,
    /// Its type.
    pub kind: Option<ClientKind>,
    /// The client that sends the command is spared.
    pub skips_me: bool,
    /// The old form with a single address: it is an error if there is no such client.
    pub is_one: bool,
}

/// The types of clients in CLIENT KILL and LIST.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// A client without subscriptions.
    Normal,
    /// A client with subscriptions.
    PubSub,
    /// Another server: no client here is one.
    Server,
}

/// Commands on channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "fields are the words of the syntax")]
pub enum PubSubCommand<'a> {
    /// SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE
    Subscribe {
        kind: ChannelKind,
        names: &'a [&'a [u8]],
    },
    /// UNSUBSCRIBE, PUNSUBSCRIBE and SUNSUBSCRIBE; without names: all.
    Unsubscribe {
        kind: ChannelKind,
        names: &'a [&'a [u8]],
    },
    /// PUBLISH and SPUBLISH
    Publish(Publication<'a>),
    /// PUBSUB CHANNELS and SHARDCHANNELS \[pattern\]
    Channels {
        is_sharded: bool,
        pattern: Option<&'a [u8]>,
    },
    /// PUBSUB NUMSUB and SHARDNUMSUB \[channel ...\]
    NumSub {
        is_sharded: bool,
        names: &'a [&'a [u8]],
    },
    /// PUBSUB NUMPAT
    NumPat,
}

/// What can be subscribed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelKind {
    /// A channel.
    Channel,
    /// All channels that fit a pattern.
    Pattern,
    /// A channel that belongs to a slot, as keys do.
    Shard,
}

/// A message for a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Publication<'a> {
    /// The channel belongs to a slot.
    pub is_sharded: bool,
    /// Its name.
    pub channel: &'a [u8],
    /// What its subscribers get.
    pub message: &'a [u8],
}

/// What CLIENT SETINFO can set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAttribute {
    /// LIB-NAME
    LibName,
    /// LIB-VER
    LibVer,
}

/// COMMAND and its subcommands.
#[expect(missing_docs, reason = "fields are the words of the syntax")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandCommand<'a> {
    /// COMMAND: the whole table.
    All,
    /// COMMAND COUNT
    Count,
    /// COMMAND DOCS \[name ...\]
    Docs { names: &'a [&'a [u8]] },
    /// COMMAND INFO \[name ...\]
    Info { names: &'a [&'a [u8]] },
    /// COMMAND LIST \[FILTERBY MODULE name|ACLCAT category|PATTERN pattern\]
    List { filter: Option<CommandFilter<'a>> },
    /// COMMAND GETKEYS and GETKEYSANDFLAGS command \[argument ...\]
    GetKeys {
        argv: &'a [&'a [u8]],
        with_flags: bool,
    },
}

/// Which commands COMMAND LIST names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandFilter<'a> {
    /// Those of a module; there are no modules.
    Module,
    /// Those in an access-control category.
    Category(&'a [u8]),
    /// Those whose names match a glob pattern.
    Pattern(&'a [u8]),
}

/// Commands that read or write keys.
#[expect(missing_docs, reason = "fields are the words of the syntax")]
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum DataCommand<'a> {
    /// GET key
    Get { key: &'a [u8] },
    /// EVAL, EVALSHA and their read-only forms
    Eval(Eval<'a>),
    /// SET, SETNX, SETEX, PSETEX and GETSET: all the ways to store a whole value.
    Set(Set<'a>),
    /// DELIFEQ key value
    DelIfEqual { key: &'a [u8], value: Value<'a> },
    /// GETDEL key
    GetDel { key: &'a [u8] },
    /// GETEX key \[EX|PX|EXAT|PXAT|PERSIST\]; `None` leaves the TTL alone.
    GetEx {
        key: &'a [u8],
        expiry: Option<Expiry>,
    },
    /// MGET key \[key ...\]
    MGet { keys: &'a [&'a [u8]] },
    /// MSET key value \[key value ...\]; `pairs` is the whole argv, name included.
    MSet { pairs: Argv<'a> },
    /// MSETNX key value \[key value ...\]; `pairs` is the whole argv, name included.
    MSetNx { pairs: Argv<'a> },
    /// STRLEN key
    StrLen { key: &'a [u8] },
    /// APPEND key value
    Append { key: &'a [u8], value: Value<'a> },
    /// GETRANGE key start end (and SUBSTR)
    GetRange { key: &'a [u8], start: i64, end: i64 },
    /// SETRANGE key offset value
    SetRange {
        key: &'a [u8],
        offset: i64,
        value: Value<'a>,
    },
    /// LCS key1 key2 \[LEN\] \[IDX\] \[MINMATCHLEN length\] \[WITHMATCHLEN\]
    Lcs(Lcs<'a>),
    /// SETBIT, GETBIT, BITCOUNT, BITPOS, BITOP, BITFIELD and BITFIELD_RO
    Bits(BitCommand<'a>),
    /// INCR, DECR, INCRBY, DECRBY
    IncrBy { key: &'a [u8], delta: i64 },
    /// INCRBYFLOAT key increment; the text is parsed at execution.
    IncrByFloat { key: &'a [u8], delta: &'a [u8] },
    /// DEL and UNLINK
    Del { keys: &'a [&'a [u8]] },
    /// EXISTS key \[key ...\]; a key named twice counts twice.
    Exists { keys: &'a [&'a [u8]] },
    /// TOUCH key \[key ...\]
    Touch { keys: &'a [&'a [u8]] },
    /// TYPE key
    Type { key: &'a [u8] },
    /// EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT
    Expire {
        key: &'a [u8],
        at: Deadline,
        condition: ExpireCondition,
    },
    /// TTL, PTTL, EXPIRETIME, PEXPIRETIME
    Ttl { key: &'a [u8], form: TtlForm },
    /// PERSIST key
    Persist { key: &'a [u8] },
    /// RENAME, RENAMENX, COPY and MOVE
    Move(Move<'a>),
    /// DUMP key
    Dump { key: &'a [u8] },
    /// RESTORE key ttl payload \[REPLACE\] \[ABSTTL\] \[IDLETIME seconds\] \[FREQ frequency\]
    Restore(Restore<'a>),
    /// OBJECT subcommands on a key, and MEMORY USAGE key \[SAMPLES count\]
    Inspect {
        key: &'a [u8],
        property: KeyProperty,
    },
    /// RANDOMKEY
    RandomKey,
    /// SCAN cursor \[MATCH pattern\] \[COUNT count\] \[TYPE type\]
    Scan {
        cursor: u64,
        pattern: Option<&'a [u8]>,
        count: u64,
        of_type: Option<&'a [u8]>,
    },
    /// KEYS pattern
    Keys { pattern: &'a [u8] },
    /// DBSIZE
    DbSize,
    /// FLUSHALL
    FlushAll,
    /// FLUSHDB
    FlushDb,
    /// SWAPDB index1 index2
    SwapDb { indexes: [i32; 2] },
}

/// Stores a whole value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Set<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: Value<'a>,
    /// When to store at all.
    pub condition: SetCondition<'a>,
    /// What happens to the TTL.
    pub expiry: SetExpiry,
    /// How to reply.
    pub reply: SetReply,
}

/// NX, XX and IFEQ of SET.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetCondition<'a> {
    /// Store always.
    Always,
    /// Only if the key does not exist.
    IfAbsent,
    /// Only if the key exists.
    IfPresent,
    /// Only if the key has this value.
    IfEqual(Value<'a>),
}

/// TTL options of SET.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetExpiry {
    /// No TTL; an old one is forgotten.
    Never,
    /// KEEPTTL.
    Keep,
    /// EX, PX, EXAT, PXAT: already checked to be positive.
    At(Deadline),
}

/// How a store is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetReply {
    /// `OK`, or null if the condition failed (SET, SETEX, PSETEX).
    Ok,
    /// The old value or null, whether stored or not (SET GET, GETSET).
    Old,
    /// 1 or 0 (SETNX).
    Stored,
}

/// A point in time as the client named it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deadline {
    /// This many milliseconds from now; may be negative for EXPIRE. Immune to wall-clock jumps.
    In {
        /// Milliseconds from now.
        ms: i64,
    },
    /// At this Unix time.
    AtUnix {
        /// Milliseconds since the Unix epoch.
        ms: i64,
    },
}

/// TTL options of GETEX.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// PERSIST.
    Never,
    /// EX, PX, EXAT, PXAT: already checked to be positive.
    At(Deadline),
    /// An invalid time: an error, but only for a key that exists.
    Bad(BadExpiry),
}

/// Why an expire time is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadExpiry {
    /// It is no integer.
    NotAnInteger,
    /// It is not positive, or too far away.
    OutOfRange,
}

/// NX, XX, GT and LT of EXPIRE: flags, since XX goes together with GT or LT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireCondition {
    /// NX: only if the key has no TTL.
    pub if_none: bool,
    /// XX: only if the key has a TTL.
    pub if_some: bool,
    /// GT: only if the new deadline is later; no TTL counts as infinitely late.
    pub if_later: bool,
    /// LT: only if the new deadline is earlier.
    pub if_earlier: bool,
}

/// The four commands that return when a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlForm {
    /// TTL: seconds left, rounded as Redis rounds.
    Seconds,
    /// PTTL: milliseconds left.
    Milliseconds,
    /// EXPIRETIME: Unix seconds.
    UnixSeconds,
    /// PEXPIRETIME: Unix milliseconds.
    UnixMilliseconds,
}
