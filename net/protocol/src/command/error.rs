//! The errors of commands, in Redis's words.
//!
//! This file has the errors and their texts, not the checks. Text of a client is quoted as in Redis: up to
//! its first NUL byte, with CR and LF turned into spaces, so that an error stays one line of RESP.

use std::io::Write;
use std::sync::Arc;

/// Why a user may not do something. If several selectors refuse, the greatest of their reasons is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The command is not allowed.
    Command,
    /// A key is not allowed: the argument at this position.
    Key(usize),
    /// A channel is not allowed.
    Channel(usize),
}

/// A command's error reply.
///
/// All of them occur in normal operation. None of them changed state, except perhaps for `OutcomeUnknown`.
/// `Display` is the text after the `-` of RESP, code word included; it replaces quoted bytes that are not
/// UTF-8, and [`write_to`](Self::write_to) keeps them. An error allocates only if it quotes the client; MOVED
/// shares the address with the cluster's map.
#[expect(missing_docs, reason = "the texts say what they mean")]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The whole text of an error that quotes the client, or comes from a script.
    #[error("{}", String::from_utf8_lossy(.0))]
    Text(Box<[u8]>),
    /// An error that only one command has, whose text stands in its handler.
    #[error("ERR {0}")]
    Other(&'static str),
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    #[error("ERR collection is too large: one key holds at most a billion elements")]
    TooManyElements,
    /// Some member of the cluster could not keep a copy.
    #[error(
        "ERR hashes, sets, sorted sets and lists need format level 2: upgrade all nodes, and remove --format-level"
    )]
    FormatLevelTooLow,
    #[error("ERR syntax error")]
    Syntax,
    /// An argument or a stored value is not an integer.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    /// An argument or a stored value is not a float.
    #[error("ERR value is not a valid float")]
    NotAFloat,
    #[error("ERR value is out of range, value must between -2147483648 and 2147483647")]
    NotAnI32,
    #[error("{}wrong number of arguments for '{}' command", code(.0, "ERR "), .0)]
    WrongArity(&'static str),
    #[error("ERR invalid expire time in '{}' command", .0)]
    InvalidExpireTime(&'static str),
    #[error("ERR NX and XX, GT or LT options at the same time are not compatible")]
    ExpireNxConflict,
    #[error("ERR GT and LT options at the same time are not compatible")]
    ExpireGtLtConflict,
    #[error("ERR offset is out of range")]
    OffsetOutOfRange,
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    StringTooLong,
    /// LCS.
    #[error("ERR If you want both the length and indexes, please just use IDX.")]
    LcsForms,
    #[error("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")]
    LcsTooLong,
    #[error("ERR bit offset is not an integer or out of range")]
    BitOffset,
    /// SETBIT.
    #[error("ERR bit is not an integer or out of range")]
    BitValue,
    /// BITPOS.
    #[error("ERR The bit argument must be 1 or 0.")]
    BitWanted,
    #[error("ERR BITOP NOT must be called with a single source key.")]
    BitNotKeys,
    #[error(
        "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
    )]
    BitFieldType,
    /// BITFIELD.
    #[error("ERR Invalid OVERFLOW type specified")]
    BitFieldOverflow,
    #[error("ERR BITFIELD_RO only supports the GET subcommand")]
    BitFieldReadOnly,
    /// DECRBY of the smallest integer.
    #[error("ERR decrement would overflow")]
    DecrementOverflow,
    #[error("ERR increment or decrement would overflow")]
    IncrementOverflow,
    #[error("ERR increment would produce NaN or Infinity")]
    IncrementNotFinite,
    #[error("ERR invalid cursor")]
    InvalidCursor,
    #[error("ERR DB index is out of range")]
    DbIndexOutOfRange,
    /// SWAPDB.
    #[error("ERR invalid first DB index")]
    FirstDbIndex,
    /// SWAPDB.
    #[error("ERR invalid second DB index")]
    SecondDbIndex,
    /// A cluster has one database.
    #[error("ERR {0} is not allowed in cluster mode")]
    OneDatabase(&'static str),
    #[error("ERR the cluster's layout is now 'spread', which has only database 0")]
    DatabaseClosed,
    #[error("ERR Protocol version is not an integer or out of range")]
    HelloVersionNotAnInteger,
    #[error("NOPROTO unsupported protocol version")]
    HelloVersionUnsupported,
    #[error("ERR Client names cannot contain spaces, newlines or special characters.")]
    ClientName,
    #[error("ERR Invalid client ID")]
    ClientId,
    /// COMMAND GETKEYS.
    #[error("ERR Invalid command specified")]
    GetKeysCommand,
    /// COMMAND GETKEYS.
    #[error("ERR The command has no key arguments")]
    GetKeysNoKeys,
    /// COMMAND GETKEYS.
    #[error("ERR Invalid number of arguments specified for command")]
    GetKeysArity,
    #[error("ERR MULTI calls can not be nested")]
    NestedMulti,
    #[error("ERR EXEC without MULTI")]
    ExecWithoutMulti,
    #[error("ERR DISCARD without MULTI")]
    DiscardWithoutMulti,
    #[error("ERR WATCH inside MULTI is not allowed")]
    WatchInsideMulti,
    #[error("EXECABORT Transaction discarded because of previous errors.")]
    ExecAbort,
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// Longer than the engine holds.
    #[error("ERR key is too long")]
    KeyTooLong,
    /// Longer than the configured maximum.
    #[error("ERR value is too long")]
    ValueTooLong,
    /// Neither a key nor a value, and longer than [`ARGUMENT_BYTES_MAX`](crate::resp::ARGUMENT_BYTES_MAX).
    #[error("ERR argument is too long")]
    ArgumentTooLong,
    /// More than [`FRAME_BYTES_MAX`](crate::resp::FRAME_BYTES_MAX) had to be held for one command.
    #[error("ERR command is too large")]
    CommandTooLarge,
    /// More than the node queues for one connection.
    #[error("ERR transaction is too large")]
    TransactionTooLarge,
    /// The replies before this one take too much memory.
    #[error("ERR reply is too long")]
    ReplyTooLong,
    /// Said once to a connection that is then closed.
    #[error("ERR max number of clients reached")]
    TooManyClients,
    #[error(
        "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?"
    )]
    AuthNotConfigured,
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPassword,
    #[error("NOAUTH Authentication required.")]
    AuthRequired,
    #[error(
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time"
    )]
    HelloNeedsAuth,
    #[error("{}NOPERM this user has no permissions to run the '{}' command", code(.0, ""), .0)]
    NotPermitted(&'static str),
    #[error("NOPERM this user has no permissions to access one of the keys used as arguments")]
    KeyNotPermitted,
    #[error("NOPERM this user has no permissions to access one of the channels used as arguments")]
    ChannelNotPermitted,
    /// The client has subscriptions and speaks RESP2.
    #[error("{}Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context", code(.0, "ERR "), .0)]
    NotForSubscribers(&'static str),
    #[error("NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer allowed for the following reason: {}", reason(*.0))]
    NoLongerPermitted(Denied),
    /// RENAME.
    #[error("ERR no such key")]
    NoSuchKey,
    /// COPY.
    #[error("ERR source and destination objects are the same")]
    SameKey,
    /// RESTORE.
    #[error("BUSYKEY Target key name already exists.")]
    BusyKey,
    /// RESTORE.
    #[error("ERR Invalid TTL value, must be >= 0")]
    RestoreTtl,
    /// RESTORE.
    #[error("ERR Invalid IDLETIME value, must be >= 0")]
    RestoreIdleTime,
    /// RESTORE.
    #[error("ERR Invalid FREQ value, must be >= 0 and <= 255")]
    RestoreFrequency,
    /// RESTORE.
    #[error("ERR DUMP payload version or checksum are wrong")]
    DumpDamaged,
    /// RESTORE.
    #[error("ERR Bad data format")]
    DumpFormat,
    /// RESTORE of a stream, say.
    #[error(
        "ERR Bad data format: only strings, hashes, sets, sorted sets, lists and streams can be restored here"
    )]
    DumpOfOtherType,
    /// CLIENT KILL.
    #[error("ERR client-id should be greater than 0")]
    KillId,
    /// CLIENT KILL of one address.
    #[error("ERR No such client")]
    NoSuchClient,
    #[error("ERR CLIENT PAUSE mode must be WRITE or ALL")]
    PauseMode,
    #[error("ERR Usernames can't contain spaces or null characters")]
    AclUserName,
    #[error(
        "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis configuration."
    )]
    AclNoFile,
    #[error(
        "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096"
    )]
    AclPasswordBits,
    /// OBJECT FREQ.
    #[error(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust."
    )]
    FrequencyNotTracked,
    /// OBJECT IDLETIME.
    #[error("ERR idle time not tracked under this eviction policy")]
    IdleTimeNotTracked,
    /// SLOWLOG GET.
    #[error("ERR count should be greater than or equal to -1")]
    SlowlogCount,
    /// WAIT.
    #[error("ERR timeout is not an integer or out of range")]
    TimeoutNotAnInteger,
    /// WAIT.
    #[error("ERR timeout is negative")]
    TimeoutNegative,
    #[error("ERR This instance has cluster support disabled")]
    ClusterDisabled,
    #[error("CLUSTERDOWN This node has yet to join a cluster; {0}")]
    NoClusterYet(Box<str>),
    /// Another node serves the slot.
    #[error("MOVED {slot} {address}")]
    Moved {
        slot: u16,
        /// Host and port of the node that serves it, separated by a colon; no CR or LF.
        address: Arc<str>,
    },
    #[error("CROSSSLOT Keys in request don't hash to the same slot")]
    CrossSlot,
    /// A plain client's script has keys on several nodes.
    #[error(
        "CROSSSLOT Keys in request don't hash to the same slot: give a script's keys one {{hash tag}}, for example in the name of their queue"
    )]
    ScriptAcrossNodes,
    /// One node's part of a transaction was left out.
    #[error("ERR not executed: a watched key has changed while other nodes executed their part")]
    WatchedKeyChanged,
    /// The slot is changing hands, or a command was forwarded too often; it was not executed.
    #[error("TRYAGAIN Multiple keys request during rehashing of slot")]
    TryAgain,
    /// A script has held a shard of the command for longer than `busy-reply-threshold`.
    #[error(
        "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
    )]
    Busy,
    /// A snapshot is being loaded.
    #[error("LOADING Redis is loading the dataset in memory")]
    Loading,
    /// Too few nodes can be heard.
    #[error("CLUSTERDOWN The cluster is down")]
    ClusterDown,
    #[error("CLUSTERDOWN The cluster is down and only accepts read commands")]
    ClusterDownReadsOnly,
    /// A client of a replica has sent a write.
    #[error("READONLY You can't write against a read only replica.")]
    ReadOnly,
    /// Another node did not answer in time, or one part of the command was executed and another can't be.
    /// This is the one error after which a write may have been executed, wholly or in part.
    #[error("ERR outcome is unknown: a node that holds a key did not answer in time")]
    OutcomeUnknown,
    /// A write of a transaction is left out, since it might remove what a refused read has not delivered.
    #[error(
        "OOM command not executed, since an earlier command in the transaction ran out of memory"
    )]
    SkippedForMemory,
    /// The command has done nothing, and is to be executed as a long one. No client gets this.
    #[error("ERR the command takes long")]
    TakesLong,
    /// The command has done nothing, since its reply needs this many bytes, and the node that has forwarded it has offered
    /// fewer. No client gets this.
    #[error("NOROOM {0}")]
    ReplyNeeds(usize),
    /// A long command has lost one of its keys between two steps.
    #[error("TRYAGAIN the command was interrupted")]
    Interrupted,
    #[error("ERR Invalid slot")]
    InvalidSlot,
    #[error("ERR Invalid slot or number of keys")]
    InvalidSlotOrCount,
    /// An invalid slot range in CLUSTER DIGEST.
    #[error("ERR Invalid range")]
    InvalidRange,
    /// CLUSTER ADOPT.
    #[error("ERR no branch was founded here, so there is none to adopt")]
    NoBranch,
    #[error("ERR The specified node is not a master")]
    NotAMaster,
    #[error("ERR You should send CLUSTER FAILOVER to a replica")]
    FailoverNotReplica,
}

/// An EXEC that is refused ends its transaction, and says so.
fn code(name: &str, code: &'static str) -> &'static str {
    match name {
        "exec" => "EXECABORT Transaction discarded because of: ",
        _ => code,
    }
}

fn reason(denied: Denied) -> &'static str {
    match denied {
        Denied::Command => "no permission to execute the command or subcommand",
        Denied::Key(_) => "no permission to touch the specified keys",
        Denied::Channel(_) => "no permission to access one of the channels used as arguments",
    }
}

impl From<(Denied, &'static str)> for CommandError {
    /// The reply to a client whose user may not execute this command with its arguments.
    fn from((denied, name): (Denied, &'static str)) -> Self {
        match denied {
            Denied::Command => Self::NotPermitted(name),
            Denied::Key(_) => Self::KeyNotPermitted,
            Denied::Channel(_) => Self::ChannelNotPermitted,
        }
    }
}

impl CommandError {
    fn quoting(before: &str, quoted: &[u8], after: &str) -> Self {
        let mut text = before.as_bytes().to_vec();
        quote_into(&mut text, quoted, usize::MAX);
        quote_into(&mut text, after.as_bytes(), usize::MAX);
        Self::Text(text.into())
    }

    /// `ERR Unknown option or number of arguments for CONFIG SET - '<parameter>'`.
    pub fn config_unknown(parameter: &[u8]) -> Self {
        let before = "ERR Unknown option or number of arguments for CONFIG SET - '";
        Self::quoting(before, parameter, "'")
    }

    /// `ERR CONFIG SET failed (possibly related to argument '<parameter>') - <reason>`.
    pub fn config_set(parameter: &[u8], reason: &str) -> Self {
        let before = "ERR CONFIG SET failed (possibly related to argument '";
        Self::quoting(before, parameter, &format!("') - {reason}"))
    }

    /// `ERR Error in ACL SETUSER modifier '<rule>': <reason>`.
    pub fn acl_rule(rule: &[u8], reason: &str) -> Self {
        let reason = [b"': ", reason.as_bytes()].concat();
        Self::acl("Error in ACL SETUSER modifier '", rule, &reason)
    }

    /// A selector that is not closed.
    pub fn acl_parenthesis(rules: &[u8]) -> Self {
        Self::acl(
            "Unmatched parenthesis in acl selector starting at '",
            rules,
            b"'.",
        )
    }

    /// `ERR unknown subcommand or wrong number of arguments for '<subcommand>'. Try <help>.`, with `help` as in `ACL HELP`.
    pub fn arity_of(subcommand: &[u8], help: &str) -> Self {
        let before = "unknown subcommand or wrong number of arguments for '";
        Self::acl(before, subcommand, format!("'. Try {help}.").as_bytes())
    }

    /// `ERR <before><quoted><after>`, about users and their rules.
    pub fn acl(before: &str, quoted: &[u8], after: &[u8]) -> Self {
        let mut text = [b"ERR ", before.as_bytes()].concat();
        quote_into(&mut text, quoted, usize::MAX);
        quote_into(&mut text, after, usize::MAX);
        Self::Text(text.into())
    }

    /// An error with this text up to its first NUL byte, in which line ends become spaces.
    pub fn script(text: impl AsRef<[u8]>) -> Self {
        Self::quoting("", text.as_ref(), "")
    }

    /// `ERR Unknown node <id>`.
    pub fn unknown_node(id: &[u8]) -> Self {
        Self::quoting("ERR Unknown node ", id, "")
    }

    /// With its first arguments.
    pub fn unknown_command(args: &[&[u8]]) -> Self {
        let mut text = b"ERR unknown command '".to_vec();
        quote_into(
            &mut text,
            args.first().unwrap_or(&&[][..]),
            QUOTED_BYTES_MAX,
        );
        text.extend_from_slice(b"', with args beginning with: ");
        let start = text.len();
        for arg in args.iter().skip(1) {
            let shown = text.len() - start;
            if shown >= QUOTED_BYTES_MAX {
                break;
            }
            text.push(b'\'');
            quote_into(&mut text, arg, QUOTED_BYTES_MAX - shown);
            text.extend_from_slice(b"' ");
        }
        Self::Text(text.into())
    }

    /// It points to HELP.
    pub fn unknown_subcommand(container: &str, subcommand: &[u8]) -> Self {
        let shown = &subcommand[..subcommand.len().min(QUOTED_BYTES_MAX)];
        let help = container.to_ascii_uppercase();
        Self::quoting(
            "ERR unknown subcommand '",
            shown,
            &format!("'. Try {help} HELP."),
        )
    }

    /// `ERR Unsupported option <option>`.
    pub fn unsupported_option(option: &[u8]) -> Self {
        let mut option = option;
        while let [start @ .., b'\r' | b'\n'] = option {
            option = start;
        }
        Self::quoting("ERR Unsupported option ", option, "")
    }

    /// HELLO has no such option.
    pub fn hello_option(option: &[u8]) -> Self {
        Self::quoting("ERR Syntax error in HELLO option '", option, "'")
    }

    /// CLIENT SETINFO has no such attribute.
    pub fn client_attribute(attribute: &[u8]) -> Self {
        Self::quoting("ERR Unrecognized option '", attribute, "'")
    }

    /// The value of this attribute is not allowed.
    pub fn client_attribute_value(attribute: &[u8]) -> Self {
        let after = " cannot contain spaces, newlines or special characters.";
        Self::quoting("ERR ", attribute, after)
    }

    /// CLIENT KILL and LIST know no such type.
    pub fn client_type(name: &[u8]) -> Self {
        Self::quoting("ERR Unknown client type '", name, "'")
    }

    /// Appends the text after the `-` of RESP, without its final CR LF.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        match self {
            Self::Text(text) => out.extend_from_slice(text),
            _ => write!(out, "{self}").expect("a Vec takes any text"),
        }
    }
}

/// The most bytes of a command's name, and of all its arguments, that an error quotes.
const QUOTED_BYTES_MAX: usize = 128;

/// Appends `text` as Redis prints it: a C string on one line.
fn quote_into(out: &mut Vec<u8>, text: &[u8], bytes_max: usize) {
    let end = memchr::memchr(0, text).unwrap_or(text.len()).min(bytes_max);
    let line = text[..end].iter().map(|&byte| match byte {
        b'\r' | b'\n' => b' ',
        other => other,
    });
    out.extend(line);
}
