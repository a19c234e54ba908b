//! Commands on the connection and the node, with their arguments read.

use fulmar_cluster::replication::WriteId;
use fulmar_protocol::command::Publication;

/// Commands on the connection, its transaction, or the node.
#[expect(missing_docs, reason = "fields are the words of the syntax")]
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ConnectionCommand<'a> {
    /// SCRIPT and its subcommands
    Script(ScriptCommand<'a>),
    /// FUNCTION.
    Function(FunctionCommand<'a>),
    /// HELP, a subcommand of many commands: the name of that command.
    Help(&'a [u8]),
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
    /// A long command, whose job in the node reads the arguments
    Job,
    /// WRITEID slot sequence
    WriteId(WriteId),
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
    /// ROLE
    Role,
    /// MODULE LIST
    Modules,
    /// LOLWUT, by which some tools ask for the version.
    Version,
    /// SHUTDOWN; `is_now`: without handing anything over; `saves`: SAVE or NOSAVE.
    Shutdown {
        is_now: bool,
        saves: Option<bool>,
        is_forced: bool,
    },
    /// SAVE
    Save,
    /// BGSAVE \[SCHEDULE\]
    BackgroundSave { may_wait: bool },
    /// LASTSAVE
    LastSave,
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
    /// REPLCONF
    ReplicaOptions(Option<super::Backup>),
    /// SENTINEL subcommands, with the name of a master; without one, for all names.
    Sentinel(SentinelCommand, Option<&'a [u8]>),
    /// READONLY: reads may be answered by a replica.
    ReadOnly,
    /// READWRITE: takes READONLY back.
    ReadWrite,
    /// ASKING: no slot is ever half moved here, so it changes nothing.
    Asking,
    /// WAIT numreplicas timeout; a timeout of 0 never ends.
    Wait { replicas: i64, timeout_ms: u64 },
}

/// SENTINEL subcommands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SentinelCommand {
    /// SENTINEL GET-MASTER-ADDR-BY-NAME
    Address,
    /// SENTINEL MASTER and MASTERS
    Master,
    /// SENTINEL REPLICAS
    Replicas,
    /// SENTINEL SENTINELS
    Sentinels,
    /// SENTINEL CKQUORUM
    CheckQuorum,
    /// SENTINEL FAILOVER
    Failover,
    /// SENTINEL RESET, with a pattern of names
    Reset,
    /// SENTINEL MYID
    OwnId,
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
    /// The id of the node, whichever endpoint is asked.
    MyShardId,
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
    /// CLUSTER FREEZE
    Freeze,
    /// CLUSTER PLAIN
    Plain,
    /// CLUSTER ADOPT
    Adopt,
    /// CLUSTER BRANCH
    Branch,
    /// CLUSTER LAYOUT SPREAD|WHOLE \[FORCE\]
    Layout(fulmar_cluster::Layout),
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
    /// CLIENT UNBLOCK id \[TIMEOUT|ERROR\]
    Unblock { id: i64, with_error: bool },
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
    /// CLIENT CORE
    Core,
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
    /// CLIENT REPLY ON|OFF|SKIP
    Reply(Replying),
}

/// Which commands of a client are answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replying {
    /// All.
    On,
    /// None.
    Off,
    /// All but the next.
    Skip,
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
    /// MAXAGE: the client has been connected for at least so many seconds.
    pub age_seconds_min: u64,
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

/// The subcommands of FUNCTION.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "all is named as in the syntax")]
pub enum FunctionCommand<'a> {
    Delete {
        name: &'a [u8],
    },
    Dump,
    Flush,
    List {
        pattern: Option<&'a [u8]>,
        with_code: bool,
    },
    Load {
        text: &'a [u8],
        replaces: bool,
    },
    Restore {
        payload: &'a [u8],
        policy: RestorePolicy,
    },
    Stats,
}

/// What becomes of the libraries that are there when others are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePolicy {
    /// One with the same name is an error.
    Append,
    /// It is replaced.
    Replace,
    /// All are removed.
    Flush,
}
