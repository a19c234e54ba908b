//! Sends commands in batches.

use std::thread::sleep;
use std::time::{Duration, Instant};

use fulmar_commands::rdb;
use redis::{FromRedisValue, Value};

use super::owners::Owners;
use super::{Done, Failure, unix_ms};
use crate::node::{Node, REPLY_MAX, info_field};

/// A batch fits the sockets' buffers unless it is one command. So it is sent even if the server stops reading until
/// its replies are taken.
const BATCH_BYTES: usize = 64 << 10;
/// About the most bytes of values that are asked for at a time.
const REPLIES_BYTES: usize = 512 << 10;
const RETRY_GAP: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A full server may make room by compressing.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(2);

/// The replies to PTTL and DUMP, and the Unix time in milliseconds from which the first counts.
pub(super) type Dumped = ([Value; 2], i64);

pub(super) struct Pipeline {
    pub(super) node: Node,
    /// Only [`Self::to_all_keys`] finds that out.
    pub(super) is_fulmar: bool,
    /// The same: `Some` at a node of a cluster of Fulmar.
    owners: Option<Owners>,
    database: u64,
    batch: Vec<u8>,
    batch_count: usize,
    /// Of the replies to the batch.
    expected_bytes: usize,
    replies: Vec<Value>,
    /// A wait for room was in vain, so there is no other.
    is_full: bool,
    /// `None` once they have taken too long.
    pub(super) spent_on_idle_times: Option<Duration>,
}

/// The text of a reply that is an error.
pub(super) fn error_in(reply: &Value) -> Option<String> {
    match reply {
        Value::ServerError(error) => Some(format!(
            "{} {}",
            error.code(),
            error.details().unwrap_or_default()
        )),
        _ => None,
    }
}

/// Whether an error says that its command was not executed, and may be later.
pub(super) fn is_passing(error: &str) -> bool {
    [
        "TRYAGAIN ",
        "CLUSTERDOWN ",
        "NOREPLICAS ",
        "LOADING ",
        "BUSY ",
    ]
    .iter()
    .any(|code| error.starts_with(code))
}

/// The same, or that it may have been executed: for commands that can be repeated.
pub(super) fn is_passing_or_unknown(error: &str) -> bool {
    is_passing(error) || error.starts_with("ERR outcome is unknown")
}

pub(super) fn encode(args: &[&[u8]], out: &mut Vec<u8>) {
    let mut number = itoa::Buffer::new();
    let mut head = |mark, count: usize, out: &mut Vec<u8>| {
        out.push(mark);
        out.extend_from_slice(number.format(count).as_bytes());
        out.extend_from_slice(b"\r\n");
    };
    head(b'*', args.len(), out);
    for arg in args {
        head(b'$', arg.len(), out);
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

impl Pipeline {
    pub(super) fn new(node: Node) -> Done<Self> {
        node.set_wait(REPLY_MAX)?;
        Ok(Self {
            node,
            is_fulmar: false,
            owners: None,
            database: 0,
            batch: Vec::new(),
            batch_count: 0,
            expected_bytes: 0,
            replies: Vec::new(),
            is_full: false,
            spent_on_idle_times: Some(Duration::ZERO),
        })
    }

    /// The same for a server at which SCAN must see all keys. At Fulmar's ports for cluster clients it sees one node's.
    pub(super) fn to_all_keys(node: Node) -> Done<Self> {
        let mut server = Self::new(node)?;
        // A user of Fulmar need not have the right to ask.
        let info = server.info("server")?;
        server.is_fulmar = info.is_empty() || info_field(&info, "fulmar_version").is_some();
        let reply = server.call(&[b"CLUSTER", b"PLAIN"], |_| false)?;
        let is_single = error_in(&reply).is_some_and(|error| error.contains("support disabled"));
        server.owners = (server.is_fulmar && !is_single).then(Owners::default);
        let reply = server.call(&[b"EXISTS", b"{a}", b"{b}"], |_| false)?;
        match error_in(&reply).is_some_and(|error| error.starts_with("CROSSSLOT")) {
            true => Err(Failure::Other(format!(
                "{} serves only a part of its cluster's keys; {}",
                server.node.address(),
                if server.is_fulmar {
                    "use a node's --port"
                } else {
                    "a Redis Cluster can't be the target"
                }
            ))),
            false => Ok(server),
        }
    }

    /// The same for reading all keys, which must not change the order of eviction.
    pub(super) fn to_source(node: Node) -> Done<Self> {
        Self::to_all_keys(node)?.touching_nothing()
    }

    /// The same for a Redis, which may be one node of a cluster.
    pub(super) fn to_redis_source(node: Node) -> Done<Self> {
        Self::new(node)?.touching_nothing()
    }

    /// Redis refuses that before 7.2.
    fn touching_nothing(mut self) -> Done<Self> {
        self.call(&[b"CLIENT", b"NO-TOUCH", b"ON"], is_passing)?;
        Ok(self)
    }

    /// A new connection for reading from the same server.
    pub(super) fn another(&self) -> Done<Self> {
        self.another_at(self.node.address())
    }

    /// The same for any node of its cluster.
    pub(super) fn another_at(&self, address: &str) -> Done<Self> {
        let open = if self.is_fulmar {
            Self::to_source
        } else {
            Self::to_redis_source
        };
        open(self.node.another(address)?)
    }

    /// A section of INFO; empty if that is refused.
    pub(super) fn info(&mut self, section: &str) -> Done<String> {
        let reply = self.call(&[b"INFO", section.as_bytes()], is_passing_or_unknown)?;
        Ok(String::from_redis_value(reply).unwrap_or_default())
    }

    /// The id of its cluster or its process.
    pub(super) fn identity(&mut self) -> Done<Option<String>> {
        let info = self.info("default")?;
        let id = info_field(&info, "cluster_id").or_else(|| info_field(&info, "run_id"));
        Ok(id.map(str::to_owned))
    }

    /// A copy onto its own source would drop memcached's flags, and undo concurrent writes.
    pub(super) fn require_other_than(&mut self, source: &mut Self) -> Done {
        let own = self.identity()?;
        match own.is_some() && own == source.identity()? {
            true => Err(Failure::Other(
                "the target is the source: both addresses lead to the same server or cluster"
                    .to_owned(),
            )),
            false => Ok(()),
        }
    }

    /// Keeps an idle connection open, and notices if it is lost. No reply may be outstanding.
    pub(super) fn keep_alive(&mut self) -> Done {
        self.call(&[b"PING"], |_| false).map(drop)
    }

    /// Whether other nodes may have the keys that it serves.
    pub(super) fn may_forward(&self) -> bool {
        self.owners.is_some()
    }

    /// Reads a large key of Fulmar: at its primary if that can be done, and else here. No reply may be outstanding.
    pub(super) fn dump_large(&mut self, key: &[u8]) -> Done<Dumped> {
        let at_owner = (self.owners.as_mut())
            .and_then(|owners| owners.dump(&mut self.node, self.database, key));
        self.node.set_wait(REPLY_MAX)?;
        at_owner.map_or_else(|| self.dump_here(key), Ok)
    }

    /// The same at this node. The TTL comes first, since the payload has the value as it was at its start.
    pub(super) fn dump_here(&mut self, key: &[u8]) -> Done<Dumped> {
        let ask = |own: &mut Self, name: &[u8]| own.call(&[name, key], is_passing_or_unknown);
        if String::from_redis_value(ask(self, b"TYPE")?).is_ok_and(|kind| kind == "string") {
            let (ttl, asked_ms) = (ask(self, b"PTTL")?, unix_ms());
            if let Some(payload) = self.dump_string_in_parts(key)? {
                return Ok(([ttl, Value::BulkString(payload)], asked_ms));
            }
        }
        let (ttl, asked_ms) = (ask(self, b"PTTL")?, unix_ms());
        Ok(([ttl, ask(self, b"DUMP")?], asked_ms))
    }

    /// An edit during a DUMP would copy the string. `None` if the server is too old, or refuses.
    fn dump_string_in_parts(&mut self, key: &[u8]) -> Done<Option<Vec<u8>>> {
        let (mut payload, mut cursor) = (Vec::new(), 0);
        loop {
            let text = cursor.to_string();
            let reply = self.call(&[b"CLUSTER", b"DUMPPART", key, text.as_bytes()], |_| false)?;
            if let Some(text) = error_in(&reply).filter(|text| text.contains(rdb::READ_GIVEN_UP)) {
                return Err(self.node.refused(text).into());
            }
            let Ok((next, part, ..)) = <(i64, Vec<u8>, i64, i64)>::from_redis_value(reply) else {
                return Ok(None);
            };
            payload.extend(part);
            if next == 0 {
                rdb::seal_joined(&mut payload);
                return Ok(rdb::is_string(&payload).then_some(payload));
            }
            cursor = next;
        }
    }

    pub(super) fn database(&self) -> u64 {
        self.database
    }

    /// False if the server has no such database, or does not let this user select it.
    pub(super) fn select(&mut self, database: u64) -> Done<bool> {
        Ok(self.try_select(database)?.is_none())
    }

    /// Returns the server's error, if it refuses. No reply may be outstanding.
    pub(super) fn try_select(&mut self, database: u64) -> Done<Option<String>> {
        if database == self.database {
            return Ok(None);
        }
        let reply = self.call(&[b"SELECT", database.to_string().as_bytes()], is_passing)?;
        let error = error_in(&reply);
        if error.is_none() {
            self.database = database;
        }
        Ok(error)
    }

    pub(super) fn push(&mut self, args: &[&[u8]]) -> Done {
        if self.batch.len() + args.iter().map(|arg| arg.len()).sum::<usize>() > BATCH_BYTES {
            self.exchange()?;
        }
        encode(args, &mut self.batch);
        self.batch_count += 1;
        Ok(())
    }

    /// To be called before commands with about so long replies. A full Redis evicts keys for the replies that it has not sent yet.
    pub(super) fn expect_reply(&mut self, bytes: usize) -> Done {
        if self.expected_bytes + bytes > REPLIES_BYTES {
            self.exchange()?;
        }
        self.expected_bytes += bytes;
        Ok(())
    }

    fn exchange(&mut self) -> Done {
        self.expected_bytes = 0;
        self.node.send(&self.batch)?;
        self.batch.clear();
        for _ in 0..std::mem::take(&mut self.batch_count) {
            let reply = self.node.receive()?;
            // These would be the replies to all other commands, too.
            let is_fatal = |text: &String| {
                ["NOAUTH ", "MOVED ", "ASK ", "READONLY "]
                    .iter()
                    .any(|code| text.starts_with(code))
            };
            if let Some(text) = error_in(&reply).filter(is_fatal) {
                return Err(self.node.refused(text).into());
            }
            self.replies.push(reply);
        }
        Ok(())
    }

    /// The replies to all commands since the last call.
    pub(super) fn finish(&mut self) -> Done<Vec<Value>> {
        self.exchange()?;
        Ok(std::mem::take(&mut self.replies))
    }

    /// The error in a command's reply. After a temporary error the command is sent again, so that must be safe.
    pub(super) fn lasting_error(&mut self, args: &[&[u8]], reply: &Value) -> Done<Option<String>> {
        let lacks_room = |error: &str| error.starts_with("OOM ");
        let is_retried =
            |error: &str| is_passing_or_unknown(error) || lacks_room(error) && !self.is_full;
        let error = error_in(reply);
        if !error.as_deref().is_some_and(is_retried) {
            return Ok(error);
        }
        let started = Instant::now();
        loop {
            let error = error_in(&self.call(args, is_passing_or_unknown)?);
            if self.is_full || !error.as_deref().is_some_and(lacks_room) {
                return Ok(error);
            }
            self.is_full = started.elapsed() > ROOM_WAIT_MAX;
            sleep(RETRY_GAP);
        }
    }

    /// Sends one command, and again for a while if its error `is_retried`. No reply may be outstanding.
    pub(super) fn call(&mut self, args: &[&[u8]], is_retried: fn(&str) -> bool) -> Done<Value> {
        let (mut started, mut loaded) = (Instant::now(), None);
        loop {
            self.push(args)?;
            let reply = self.finish()?.pop().expect("one was sent");
            match error_in(&reply).filter(|error| is_retried(error)) {
                Some(text) if started.elapsed() > RETRY_MAX => {
                    // A large snapshot takes minutes.
                    let info: String = self
                        .node
                        .query(&["INFO", "persistence"], REPLY_MAX)
                        .unwrap_or_default();
                    let bytes = info_field(&info, "loading_loaded_bytes").map(str::to_owned);
                    if !text.starts_with("LOADING ") || bytes == loaded {
                        return Err(self.node.refused(text).into());
                    }
                    (started, loaded) = (Instant::now(), bytes);
                }
                Some(_) => sleep(RETRY_GAP),
                None => return Ok(reply),
            }
        }
    }
}
