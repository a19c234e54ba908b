//! The state of a client's connection that CLIENT shows.

use std::fmt::{self, Write};
use std::sync::Arc;

use fulmar_cluster::replication::WriteId;
use fulmar_commands::acl::{Denied, User};
use fulmar_commands::server::Backup;
use fulmar_commands::server::{ClientFilter, ClientKind, Replying};
use fulmar_commands::table::{CommandId, CommandSpec};
use fulmar_engine::{Database, Time};
use fulmar_protocol::command::number::parse_i64;
use fulmar_protocol::resp::RespVersion;
use fulmar_shard::Now;

use super::map_ports::FirstRelease;
use super::tracking::{Tracking, TrackingMode};
use crate::cluster::map::endpoint::Endpoint;
use crate::host::socket::ClientAddress;
use crate::users::acl_log::{Reason, Refusal, RefusedIn};

/// How much a client has subscribed to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Subscriptions {
    /// Channels.
    pub channels: usize,
    /// Patterns of channels.
    pub patterns: usize,
    /// Channels that belong to a slot.
    pub shard_channels: usize,
    /// The memory that all of them take, in bytes.
    pub bytes: usize,
}

/// Whether a client may act as its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Login {
    Required,
    /// The user had no password.
    Unneeded,
    /// By a password or a certificate.
    Proven,
}

impl Login {
    pub(crate) fn of_new_client(user: &User) -> Self {
        if user.is_open() {
            Self::Unneeded
        } else {
            Self::Required
        }
    }
}

/// What a client is doing. These figures are filled in only when they are shown.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    /// A command waits for an element.
    pub is_blocked: bool,
    /// `None` without an open transaction.
    pub queued_commands: Option<usize>,
    pub watched_keys: usize,
    /// Received, but not executed yet.
    pub input_bytes: usize,
    /// Replies that are not sent yet.
    pub output_bytes: usize,
}

/// What a connection knows about its client. The connection updates the public fields.
#[derive(Clone, Debug)]
pub(crate) struct ClientState {
    /// Unique in this process; newer clients have higher ids.
    pub id: u64,
    /// The ends of its connection.
    pub address: ClientAddress,
    /// CLIENT SETNAME; empty: none.
    pub name: Box<[u8]>,
    /// CLIENT SETINFO LIB-NAME; empty: none.
    pub lib_name: Box<[u8]>,
    /// CLIENT SETINFO LIB-VER; empty: none.
    pub lib_version: Box<[u8]>,
    /// The memory of these three names, if they are unusually long.
    pub long_names_bytes: usize,
    version: RespVersion,
    /// When it connected.
    pub created: Time,
    /// When it last sent a command.
    pub last_active: Time,
    /// The command it last sent.
    pub last_command: Option<CommandId>,
    /// Its user.
    pub user: Arc<User>,
    pub login: Login,
    /// It is at a port that only Sentinel clients use.
    pub is_at_sentinel: bool,
    /// It may ask what clients ask a Sentinel, even if it has not logged in.
    pub is_at_open_sentinel: bool,
    /// What it has announced by REPLCONF that its SYNC is for.
    pub backup: Option<Backup>,
    /// CLIENT REPLY.
    pub replying: Replying,
    /// It speaks TLS.
    pub is_encrypted: bool,
    /// CLIENT NO-EVICT ON: it is the last to be disconnected when memory is short.
    pub is_no_evict: bool,
    /// CLIENT NO-TOUCH ON: its commands don't count as uses of the keys.
    pub is_no_touch: bool,
    /// The present command gets a receipt under this id.
    pub write_id: Option<WriteId>,
    /// The endpoint of the node that it connected to.
    pub endpoint: Endpoint,
    /// The database that it selected.
    pub database: Database,
    /// It asked for the cluster's map, or sent READONLY. So its commands on keys of other nodes are
    /// redirected, and its commands on all keys mean this node's keys only.
    pub is_cluster_client: bool,
    pub(crate) first_release: FirstRelease,
    /// READONLY: replicas may answer its reads.
    pub is_readonly: bool,
    /// The number of replicas that have acknowledged all its writes: the reply to WAIT.
    pub replicas_acknowledged: u32,
    /// The connection closes once its replies are sent.
    pub is_closing: bool,
    /// MONITOR: it gets the commands of all clients.
    pub is_monitor: bool,
    /// Its subscriptions.
    pub subscriptions: Subscriptions,
    /// Its settings for client-side caching.
    pub tracking: Tracking,
    pub activity: Activity,
}

impl ClientState {
    /// A client that just connected.
    pub(crate) fn new(id: u64, address: ClientAddress, user: Arc<User>, now: Now) -> Self {
        Self {
            id,
            address,
            name: Box::default(),
            lib_name: Box::default(),
            lib_version: Box::default(),
            long_names_bytes: 0,
            version: RespVersion::Resp2,
            created: now.time,
            last_active: now.time,
            last_command: None,
            login: Login::of_new_client(&user),
            user,
            is_at_sentinel: false,
            is_at_open_sentinel: false,
            backup: None,
            replying: Replying::On,
            is_encrypted: false,
            is_no_evict: false,
            is_no_touch: false,
            write_id: None,
            endpoint: Endpoint::Primary,
            database: Database::FIRST,
            is_cluster_client: false,
            first_release: FirstRelease::No,
            is_readonly: false,
            replicas_acknowledged: 0,
            is_closing: false,
            is_monitor: false,
            subscriptions: Subscriptions::default(),
            tracking: Tracking::default(),
            activity: Activity::default(),
        }
    }

    /// The encoding of its replies, which HELLO changes.
    #[inline]
    pub(crate) fn version(&self) -> RespVersion {
        self.version
    }

    #[inline]
    pub(crate) fn is_authenticated(&self) -> bool {
        self.login != Login::Required
    }

    /// Whether it has subscriptions.
    #[inline]
    pub(crate) fn is_subscriber(&self) -> bool {
        let all = self.subscriptions;
        all.channels + all.patterns + all.shard_channels > 0
    }

    /// Whether it accepts the values of replicas, which may be stale.
    #[inline]
    pub(crate) fn reads_replicas(&self) -> bool {
        self.is_readonly || self.endpoint == Endpoint::Replica
    }

    /// Whether it gets messages in the same form as replies, because it speaks RESP2. Then it may send few
    /// commands.
    #[inline]
    pub(crate) fn is_only_subscriber(&self) -> bool {
        self.is_subscriber() && self.version == RespVersion::Resp2
    }

    /// The memory that it counts with, beyond that of every client.
    #[inline(always)]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.subscriptions.bytes + self.long_names_bytes + self.tracking.prefixes_bytes
    }

    /// To be called when one of its names has changed.
    pub(crate) fn count_names(&mut self) {
        const USUAL_BYTES_MAX: usize = 512;
        let bytes = self.name.len() + self.lib_name.len() + self.lib_version.len();
        // Its registration has a copy.
        self.long_names_bytes = if bytes > USUAL_BYTES_MAX {
            2 * bytes
        } else {
            0
        };
    }

    /// Applies the options of HELLO.
    pub(crate) fn apply_hello(&mut self, version: Option<u8>, name: Option<&[u8]>) {
        match version {
            Some(3) => self.version = RespVersion::Resp3,
            Some(_) => self.version = RespVersion::Resp2,
            None => {}
        }
        if let Some(name) = name {
            self.name = name.into();
        }
    }

    /// Resets everything that the client has set, as if it had just connected. It still counts as one that
    /// knows the cluster's map.
    pub(crate) fn reset(&mut self) {
        self.version = RespVersion::Resp2;
        self.name = Box::default();
        self.is_no_evict = false;
        self.is_no_touch = false;
        self.replying = Replying::On;
        self.is_monitor = false;
        self.is_readonly = false;
        self.database = Database::FIRST;
        self.tracking = Tracking::default();
    }

    /// Whether its id is among these decimal numbers.
    pub(crate) fn is_among(&self, ids: &[&[u8]]) -> bool {
        ids.iter()
            .any(|id| parse_i64(id) == Some(self.id.cast_signed()))
    }

    /// Whether it is of this type.
    pub(crate) fn is_a(&self, kind: ClientKind) -> bool {
        match kind {
            ClientKind::Normal => !self.is_subscriber(),
            ClientKind::PubSub => self.is_subscriber(),
            ClientKind::Server => false,
        }
    }

    /// Whether CLIENT KILL applies to it.
    pub(crate) fn matches(&self, filter: &ClientFilter<'_>, now: Now) -> bool {
        let local = match &self.address {
            ClientAddress::Tcp { local, .. } => local.to_string(),
            ClientAddress::Unix(_) => self.address.to_string(),
        };
        let is = |wanted: Option<&[u8]>, own: &[u8]| wanted.is_none_or(|wanted| wanted == own);
        filter.kind.is_none_or(|kind| self.is_a(kind))
            && filter.id.is_none_or(|id| id == self.id)
            && is(filter.address, self.address.to_string().as_bytes())
            && is(filter.local_address, local.as_bytes())
            && is(filter.user, self.user.name())
            && now.time.0.saturating_sub(self.created.0) / 1_000 >= filter.age_seconds_min
    }

    /// Appends its line of CLIENT LIST, with those of Redis's fields that mean something here.
    pub(crate) fn describe(&self, now: Now, out: &mut String) {
        self.write_line(now, out).expect("a String takes any text");
    }

    fn write_line(&self, now: Now, out: &mut String) -> fmt::Result {
        let seconds_since = |time: Time| now.time.0.saturating_sub(time.0) / 1_000;
        write!(out, "id={} ", self.id)?;
        write!(out, "addr={} laddr=", self.address)?;
        match &self.address {
            ClientAddress::Tcp { local, .. } => write!(out, "{local}")?,
            ClientAddress::Unix(_) => write!(out, "{}", self.address)?,
        }
        write!(out, " name={}", String::from_utf8_lossy(&self.name))?;
        write!(out, " age={}", seconds_since(self.created))?;
        write!(out, " idle={} flags=", seconds_since(self.last_active))?;
        self.write_flags(out)?;
        let subscribed = self.subscriptions;
        write!(out, " db={} sub={}", self.database.0, subscribed.channels)?;
        write!(out, " psub={}", subscribed.patterns)?;
        write!(out, " ssub={} multi=", subscribed.shard_channels)?;
        match self.activity.queued_commands {
            Some(count) => write!(out, "{count}")?,
            None => out.write_str("-1")?,
        }
        write!(
            out,
            " watch={} qbuf={} qbuf-free=0 argv-mem=0 obl=0 oll=0",
            self.activity.watched_keys, self.activity.input_bytes
        )?;
        let buffered_bytes = self.activity.input_bytes + self.activity.output_bytes;
        write!(
            out,
            " omem={} tot-mem={buffered_bytes}",
            self.activity.output_bytes
        )?;
        write!(
            out,
            " cmd={}",
            self.last_command.map_or("NULL", |id| id.spec().name)
        )?;
        let version = match self.version {
            RespVersion::Resp2 => 2,
            RespVersion::Resp3 => 3,
        };
        let user = String::from_utf8_lossy(self.user.name());
        write!(out, " user={user} redir={}", self.tracking.target())?;
        write!(out, " resp={version}")?;
        write!(out, " lib-name={}", String::from_utf8_lossy(&self.lib_name))?;
        writeln!(
            out,
            " lib-ver={}",
            String::from_utf8_lossy(&self.lib_version)
        )
    }

    fn write_flags(&self, out: &mut String) -> fmt::Result {
        let flags = [
            (self.is_monitor, 'O'),
            (self.is_subscriber(), 'P'),
            (self.activity.queued_commands.is_some(), 'x'),
            (self.activity.is_blocked, 'b'),
            (self.tracking.is_on(), 't'),
            (self.tracking.is_redirect_broken, 'R'),
            (self.tracking.mode == TrackingMode::Broadcast, 'B'),
            (self.is_closing, 'c'),
            (matches!(self.address, ClientAddress::Unix(_)), 'U'),
            (self.is_readonly, 'r'),
            (self.is_no_evict, 'e'),
            (self.is_no_touch, 'T'),
        ];
        if flags.iter().all(|(is_set, _)| !is_set) {
            return out.write_char('N');
        }
        flags
            .iter()
            .filter(|(is_set, _)| *is_set)
            .try_for_each(|&(_, flag)| out.write_char(flag))
    }
}

/// The ACL log entry for a denied command.
pub(crate) fn refusal(
    denied: Denied,
    spec: &CommandSpec,
    args: &[&[u8]],
    client: &ClientState,
    now: Now,
) -> Refusal {
    let (reason, object) = match denied {
        Denied::Command => (Reason::Command, spec.name.as_bytes()),
        Denied::Key(position) => (Reason::Key, args[position]),
        Denied::Channel(position) => (Reason::Channel, args[position]),
    };
    refusal_of((reason, object, client.user.name()), client, now)
}

pub(crate) fn refusal_of(
    (reason, object, user): (Reason, &[u8], &[u8]),
    client: &ClientState,
    now: Now,
) -> Refusal {
    let mut line = String::new();
    client.describe(now, &mut line);
    Refusal {
        reason,
        place: match client.activity.queued_commands {
            Some(_) => RefusedIn::Transaction,
            None => RefusedIn::TopLevel,
        },
        object: object.into(),
        user: user.into(),
        client: line.trim_end().to_owned(),
    }
}
