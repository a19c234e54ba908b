//! A command: its encoding, the key that determines its node, and whether it can be sent twice.

use bytes::{BufMut, Bytes, BytesMut};

use crate::error::{Error, Result};
use crate::slot::slot_of;

/// Whether a command can be executed twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Changes nothing. It is retried, and may be answered by a replica or by any node that has a copy.
    Read,
    /// Changes something, but executing it twice has the same result as once (`SET key value`). It is
    /// retried.
    IdempotentWrite,
    /// Changes something, and executing it twice has another result (`INCRBY`). It is sent again only if it
    /// was certainly not executed.
    Write,
}

/// Any command, for those without a method of the client.
///
/// ```
/// use fulmar_client::Command;
///
/// let command = Command::read("GETRANGE").key("song").arg("0").arg("9");
/// ```
///
/// The first [`key`](Self::key) determines the node that gets the command. As in Redis Cluster, all its keys
/// must be in one slot. A command without a key goes to any node, and applies to the whole cluster (`DBSIZE`,
/// `FLUSHALL`).
///
/// Add each key by [`key`](Self::key). If a command with several keys, or with none, is answered by an error,
/// a part of it may have been executed. So it counts as one that [may have been
/// applied](crate::Error::may_have_been_applied). So does a script that fails.
///
/// Commands that change the state of a connection are refused, since connections are shared: `MULTI`,
/// `WATCH`, `SUBSCRIBE`, `SELECT`, `HELLO`, `CLIENT` and similar ones. `CLUSTER SLOTS`, `SHARDS` and `NODES`
/// are refused, too, because the server would then assume that the connection's client knows the map. Use
/// [`nodes`](crate::Client::nodes) instead.
#[derive(Clone, Debug)]
pub struct Command {
    kind: Kind,
    arguments: BytesMut,
    arguments_count: usize,
    key: Option<Bytes>,
    keys_count: usize,
    is_refused: bool,
    is_at_primary: bool,
}

/// Commands that would change, block or close a connection that other calls use, too.
const REFUSED: [&str; 34] = [
    "ASKING",
    "AUTH",
    "BLMOVE",
    "BLMPOP",
    "BLPOP",
    "BRPOP",
    "BRPOPLPUSH",
    "BZMPOP",
    "BZPOPMAX",
    "BZPOPMIN",
    "CLIENT",
    "DISCARD",
    "EXEC",
    "GUARD",
    "HELLO",
    "MONITOR",
    "MULTI",
    "PSUBSCRIBE",
    "PSYNC",
    "PUNSUBSCRIBE",
    "QUIT",
    "READONLY",
    "READWRITE",
    "RESET",
    "SELECT",
    "SSUBSCRIBE",
    "SUBSCRIBE",
    "SUNSUBSCRIBE",
    "SYNC",
    "UNSUBSCRIBE",
    "UNWATCH",
    "WAIT",
    "WATCH",
    "WRITEID",
];

/// The beginnings of commands that request the map. After one of these, a server assumes that the client
/// knows it, and `FLUSHALL` and `DBSIZE` apply to one node only.
const MAPS: [&[u8]; 3] = [
    b"$7\r\nCLUSTER\r\n$5\r\nSLOTS\r\n",
    b"$7\r\nCLUSTER\r\n$6\r\nSHARDS\r\n",
    b"$7\r\nCLUSTER\r\n$5\r\nNODES\r\n",
];

impl Command {
    /// A command of this kind and name. The name is one word; a subcommand is an argument.
    #[must_use]
    pub fn new(kind: Kind, name: &str) -> Self {
        let command = Self {
            kind,
            arguments: BytesMut::with_capacity(64),
            arguments_count: 0,
            key: None,
            keys_count: 0,
            is_at_primary: false,
            is_refused: REFUSED
                .iter()
                .any(|refused| refused.eq_ignore_ascii_case(name)),
        };
        command.arg(name)
    }

    /// A command that changes nothing.
    #[must_use]
    pub fn read(name: &str) -> Self {
        Self::new(Kind::Read, name)
    }

    /// A command that may be executed twice.
    #[must_use]
    pub fn idempotent_write(name: &str) -> Self {
        Self::new(Kind::IdempotentWrite, name)
    }

    /// A command that must not be executed twice.
    #[must_use]
    pub fn write(name: &str) -> Self {
        Self::new(Kind::Write, name)
    }

    /// Appends a key. The first one determines the node that gets the command.
    #[must_use]
    pub fn key(mut self, key: impl AsRef<[u8]>) -> Self {
        if self.key.is_none() {
            self.key = Some(Bytes::copy_from_slice(key.as_ref()));
        }
        self.keys_count += 1;
        self.arg(key)
    }

    /// Whether it is XREAD or XREADGROUP, and its keys are yet to come.
    fn is_stream_read(&self) -> bool {
        let name = self.arguments[..]
            .split(|&byte| byte == b'\n')
            .nth(1)
            .unwrap_or_default();
        self.keys_count == 0
            && name
                .get(..5)
                .is_some_and(|name| name.eq_ignore_ascii_case(b"XREAD"))
    }

    /// Appends an argument.
    #[must_use]
    pub fn arg(mut self, argument: impl AsRef<[u8]>) -> Self {
        let argument = argument.as_ref();
        self.is_refused |= argument.eq_ignore_ascii_case(b"BLOCK") && self.is_stream_read();
        self.arguments_count += 1;
        put_header(b'$', argument.len(), &mut self.arguments);
        self.arguments.reserve(argument.len() + 2);
        self.arguments.put_slice(argument);
        self.arguments.put_slice(b"\r\n");
        self
    }

    /// Appends a number.
    #[must_use]
    pub fn integer(self, number: i64) -> Self {
        self.arg(itoa::Buffer::new().format(number))
    }

    /// Lets only the key's primary answer, whatever [`Options::read_from`](crate::Options::read_from) is, and
    /// even if the key is hot. So the read includes all writes that were answered before.
    #[must_use]
    pub fn at_primary(mut self) -> Self {
        self.is_at_primary = true;
        self
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    /// The encoded command, if it is allowed on shared connections.
    pub(crate) fn encode(self) -> Result<Request> {
        let asks_for_map = MAPS.iter().any(|map| {
            let start = self.arguments.get(..map.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(map))
        });
        if self.is_refused || asks_for_map {
            return Err(Error::invalid(
                "the command changes the connection, which others use too",
            ));
        }
        Ok(self.into_request())
    }

    /// The encoded command, for commands of this crate.
    pub(crate) fn into_request(self) -> Request {
        let mut frame = BytesMut::with_capacity(self.arguments.len() + 16);
        put_header(b'*', self.arguments_count, &mut frame);
        frame.put_slice(&self.arguments);
        Request {
            frame: frame.freeze(),
            kind: self.kind,
            key: self.key,
            has_one_key: self.keys_count == 1,
            is_at_primary: self.is_at_primary,
        }
    }
}

fn put_header(sign: u8, number: usize, out: &mut BytesMut) {
    out.put_u8(sign);
    out.put_slice(itoa::Buffer::new().format(number).as_bytes());
    out.put_slice(b"\r\n");
}

/// An encoded command. Clones are cheap.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) frame: Bytes,
    pub(crate) kind: Kind,
    pub(crate) key: Option<Bytes>,
    /// Unless it is a script, it is executed completely or not at all.
    pub(crate) has_one_key: bool,
    is_at_primary: bool,
}

impl Request {
    pub(crate) fn slot(&self) -> Option<u16> {
        self.key.as_deref().map(slot_of)
    }

    /// The same as [`Command::at_primary`].
    pub(crate) fn read_at_primary(&mut self) {
        self.is_at_primary = true;
    }

    /// Whether a replica, or a node with a copy, may answer it.
    pub(crate) fn may_be_old(&self) -> bool {
        self.kind == Kind::Read && !self.is_at_primary
    }

    /// Whether the local cache may answer it and keep the reply.
    pub(crate) fn may_be_kept(&self) -> bool {
        self.may_be_old() && self.is_get()
    }

    /// Whether a server can keep its reply. The channel of a message is no key.
    pub(crate) fn can_have_receipt(&self) -> bool {
        self.kind != Kind::Read && self.key.is_some() && !self.is_one_of(&["PUBLISH", "SPUBLISH"])
    }

    /// Whether it can fail with any error, also after it has written.
    pub(crate) fn is_script(&self) -> bool {
        self.is_one_of(&["EVAL", "EVALSHA", "FCALL"])
    }

    /// Whether it changes keys that it does not name.
    pub(crate) fn changes_any_key(&self) -> bool {
        self.is_one_of(&["DELMATCH", "FLUSHALL", "FLUSHDB", "SWAPDB"])
    }

    fn is_one_of(&self, names: &[&str]) -> bool {
        let mut lines = self.frame[..].split(|&byte| byte == b'\n');
        let own = lines.nth(2).unwrap_or_default().trim_ascii_end();
        (names.iter()).any(|name| own.eq_ignore_ascii_case(name.as_bytes()))
    }

    /// Whether it is a GET, the only command that all releases answer from copies of hot keys.
    pub(crate) fn is_get(&self) -> bool {
        self.frame.starts_with(b"*2\r\n$3\r\nGET\r\n")
    }
}

#[cfg(test)]
mod tests {
    use super::Command;

    #[test]
    fn a_command_is_an_array_of_its_arguments() {
        let command = Command::read("GETRANGE").key("k\r\n").integer(-1).arg("");
        let request = command.encode().expect("allowed");
        assert_eq!(
            &request.frame[..],
            b"*4\r\n$8\r\nGETRANGE\r\n$3\r\nk\r\n\r\n$2\r\n-1\r\n$0\r\n\r\n"
        );
        assert_eq!(request.key.as_deref(), Some(&b"k\r\n"[..]));
    }

    #[test]
    fn what_changes_a_connection_is_refused() {
        assert!(Command::write("Multi").encode().is_err());
        assert!(Command::read("subscribe").arg("news").encode().is_err());
        assert!(Command::read("PING").encode().is_ok());
        for map in ["SLOTS", "shards", "Nodes"] {
            let command = Command::read("Cluster").arg(map);
            assert!(command.clone().encode().is_err(), "{map}");
            assert!(command.arg("more").encode().is_err(), "{map}");
        }
        assert!(Command::read("CLUSTER").arg("INFO").encode().is_ok());
        assert!(Command::read("CLUSTER").encode().is_ok());
    }
}
