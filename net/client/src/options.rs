//! The options of a client, with their defaults and limits.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::local_cache::LocalCache;

/// Which nodes answer reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadFrom {
    /// The node that has the latest writes of the key.
    #[default]
    Primary,
    /// A replica. If there are several, they take turns; if there is none, or it does not answer, the primary
    /// is used.
    ///
    /// Replication is asynchronous, so a replica may lack the latest writes, even those of this client.
    Replica,
    /// A random one of the primary and its replicas. This spreads a key's reads most, and they can be as old
    /// as those of a replica.
    Any,
}

/// The options of a client. The defaults are for a cluster in one data centre.
///
/// ```
/// use std::time::Duration;
/// use fulmar_client::{Options, ReadFrom};
///
/// let options = Options::default()
///     .timeout(Duration::from_millis(500))
///     .read_from(ReadFrom::Any);
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    pub(crate) timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) reply_timeout: Duration,
    pub(crate) ping_interval: Duration,
    pub(crate) connections_per_node: usize,
    pub(crate) has_connection_per_core: bool,
    pub(crate) queue_max: usize,
    pub(crate) retries_max: u32,
    pub(crate) backoff_min: Duration,
    pub(crate) backoff_max: Duration,
    pub(crate) refresh_interval: Duration,
    pub(crate) read_from: ReadFrom,
    pub(crate) zone: Option<Arc<str>>,
    pub(crate) hot_keys_interval: Option<Duration>,
    pub(crate) reply_bytes_max: usize,
    pub(crate) compute_grace: Duration,
    pub(crate) compute_wait: Duration,
    /// The limits of the local cache. Each client creates its own from them.
    pub(crate) local_cache: Option<Arc<LocalCache>>,
    pub(crate) login: Option<Login>,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<crate::Tls>,
}

/// The user and its password, which must not be logged.
#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) user: Arc<str>,
    pub(crate) password: Arc<str>,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(3),
            connect_timeout: Duration::from_secs(1),
            reply_timeout: Duration::from_secs(1),
            ping_interval: Duration::from_secs(5),
            connections_per_node: 2,
            has_connection_per_core: true,
            queue_max: 1_024,
            retries_max: 16,
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_millis(200),
            refresh_interval: Duration::from_secs(30),
            read_from: ReadFrom::Primary,
            zone: None,
            hot_keys_interval: Some(Duration::from_millis(500)),
            reply_bytes_max: REPLY_BYTES_MAX,
            compute_grace: Duration::ZERO,
            compute_wait: Duration::from_secs(10),
            local_cache: None,
            login: None,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }
}

/// The most retries of a call.
const RETRIES_MAX: u32 = 1_024;
/// The longest value of the servers.
const REPLY_BYTES_MAX: usize = 512 << 20;
/// The shortest time of all options, since timers count in milliseconds.
const TIME_MIN: Duration = Duration::from_millis(1);
/// The longest time of all options, so that sums of them don't overflow.
const TIME_MAX: Duration = Duration::from_hours(24);

fn bounded(time: Duration) -> Duration {
    time.clamp(TIME_MIN, TIME_MAX)
}

/// Times below 1 ms count as 1 ms, and times above a day as a day.
impl Options {
    /// The longest time of a call, including waiting for a connection, all retries, and the reply. 3 s by
    /// default.
    ///
    /// A pipeline is one call. Only two methods can take longer, and say so: flushing a
    /// [`Batcher`](crate::Batcher), and computing a value.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = bounded(timeout);
        self
    }

    /// The servers' password (`--requirepass`). None by default.
    #[must_use]
    pub fn password(self, password: &str) -> Self {
        self.user("default", password)
    }

    /// The user as which the client authenticates itself, and its password. None by default.
    #[must_use]
    pub fn user(mut self, user: &str, password: &str) -> Self {
        self.login = Some(Login {
            user: user.into(),
            password: password.into(),
        });
        self
    }

    /// Uses TLS for all connections. Off by default.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(mut self, tls: crate::Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    #[cfg_attr(
        not(feature = "tls"),
        expect(clippy::unused_self, reason = "there is none")
    )]
    pub(crate) fn has_tls(&self) -> bool {
        #[cfg(feature = "tls")]
        return self.tls.is_some();
        #[cfg(not(feature = "tls"))]
        false
    }

    /// The longest time to open a connection, including the server's first answer. 1 s by default.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = bounded(timeout);
        self
    }

    /// How long a server may be silent while it owes a reply. After that the connection is closed, and its
    /// calls fail or are retried on another node. 1 s by default.
    ///
    /// It must be longer than the slowest command takes, and shorter than [`timeout`](Self::timeout), so that
    /// reads succeed although a node is paused.
    #[must_use]
    pub fn reply_timeout(mut self, timeout: Duration) -> Self {
        self.reply_timeout = bounded(timeout);
        self
    }

    /// How long a connection may be idle before the server is checked with a PING. 5 s by default.
    #[must_use]
    pub fn ping_interval(mut self, interval: Duration) -> Self {
        self.ping_interval = bounded(interval);
        self
    }

    /// The number of connections to each node, 1 to 64. They are shared: each can carry many calls at the same time.
    ///
    /// By default there is one for each core of the node, which gets the calls for that core's keys, and two for
    /// pipelines that mix them. Set a number if many clients would exceed the node's `maxclients` that way.
    ///
    /// The same number of connections is opened when needed for hot keys and commands without a key, and
    /// again for reads of replicas.
    #[must_use]
    pub fn connections_per_node(mut self, count: usize) -> Self {
        self.connections_per_node = count.clamp(1, 64);
        self.has_connection_per_core = false;
        self
    }

    /// The most calls that wait to be sent on one connection, and the most that wait for a reply. Further
    /// ones wait until there is room. 1 to 65,536, by default 1,024.
    #[must_use]
    pub fn queue_max(mut self, count: usize) -> Self {
        self.queue_max = count.clamp(1, 65_536);
        self
    }

    /// The most retries of a call within its time-out, including redirections. 16 by default, at most 1,024.
    #[must_use]
    pub fn retries_max(mut self, count: u32) -> Self {
        self.retries_max = count.min(RETRIES_MAX);
        self
    }

    /// The pause before a retry. It begins with `min` and is doubled each time up to `max`; a random part
    /// between a half and all of it is used. 10 and 200 ms by default.
    ///
    /// With 16 retries this is longer than a failover, which takes about a second.
    #[must_use]
    pub fn backoff(mut self, min: Duration, max: Duration) -> Self {
        self.backoff_min = bounded(min);
        self.backoff_max = bounded(max).max(self.backoff_min);
        self
    }

    /// How often the map of the cluster is requested when there is no sign of a change. 30 s by default.
    #[must_use]
    pub fn refresh_interval(mut self, interval: Duration) -> Self {
        self.refresh_interval = bounded(interval);
        self
    }

    /// Which nodes answer reads. The primary by default.
    #[must_use]
    pub fn read_from(mut self, read_from: ReadFrom) -> Self {
        self.read_from = read_from;
        self
    }

    /// Reads at a node with this `--zone`, if one has the key: at its primary, or else at a replica, which may lack the latest
    /// writes. For other keys [`read_from`](Self::read_from) decides.
    #[must_use]
    pub fn prefer_zone(mut self, zone: &str) -> Self {
        self.zone = Some(zone.into());
        self
    }

    /// How often each node is asked for its hot keys. Their reads are then sent to random nodes, each of
    /// which keeps a copy for a while (`--hot-copy-ms`, by default 250, at most 1,000). 500 ms by default, so
    /// that a hot key's reads are spread within 2 s. With `None` all reads go to the keys' owners. With a
    /// great many clients choose a longer interval, since each of them asks each node, and an answer takes a
    /// node about 20 us.
    ///
    /// With servers up to 0.3, other clients' writes to hot keys may become visible with this delay, and a read may return an older
    /// value than an earlier read. Writes of this client and its clones are visible at once.
    #[must_use]
    pub fn hot_keys_interval(mut self, interval: Option<Duration>) -> Self {
        self.hot_keys_interval = interval.map(bounded);
        self
    }

    /// How long after its end a value of [`get_or_compute`](crate::Client::get_or_compute) is still returned
    /// to all but the one caller that computes the next. Zero by default, so that they wait. Other reads never
    /// see such a value.
    #[must_use]
    pub fn compute_grace(mut self, grace: Duration) -> Self {
        self.compute_grace = grace.min(TIME_MAX);
        self
    }

    /// How long [`get_or_compute`](crate::Client::get_or_compute) waits for another process's value before it
    /// computes its own. 10 s by default.
    #[must_use]
    pub fn compute_wait(mut self, wait: Duration) -> Self {
        self.compute_wait = wait.min(TIME_MAX);
        self
    }

    /// Keeps values that were read by GET in this process, up to these limits, and returns them for later
    /// calls of [`get`](crate::Client::get) and `get_many`, also in pipelines. Off by default.
    ///
    /// The servers report changed keys. So another client's write becomes visible as soon as this message has
    /// come, which takes much less than a millisecond in one data centre. Writes of this client and its
    /// clones are visible at once. If a command writes several keys, this holds only for its first.
    /// If a connection is lost without notice, its values are dropped after up to
    /// [`ping_interval`](Self::ping_interval) and [`reply_timeout`](Self::reply_timeout).
    /// [`Command::at_primary`] always asks the server.
    ///
    /// Reads that can be answered locally go to the primaries, whatever [`read_from`](Self::read_from) is.
    /// With servers that can't track keys, no values are kept.
    ///
    /// [`Command::at_primary`]: crate::Command::at_primary
    #[must_use]
    pub fn local_cache(mut self, entries_max: usize, bytes_max: usize) -> Self {
        self.local_cache = Some(Arc::new(LocalCache::new(entries_max, bytes_max)));
        self
    }

    /// The longest reply, in which each element of an array counts 40 bytes more. A longer one closes the
    /// connection. 512 MiB by default, which is the servers' longest value; at least 1 KiB, at most 4 GiB.
    #[must_use]
    pub fn reply_bytes_max(mut self, bytes: usize) -> Self {
        self.reply_bytes_max = bytes.clamp(1 << 10, 4 << 30);
        self
    }
}
