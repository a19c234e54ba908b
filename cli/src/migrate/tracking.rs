//! Connections on which the source names the keys that change, as it does for a client-side cache.
//!
//! A node of Fulmar names only its own keys, so each primary of such a cluster has a connection.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use fulmar_cluster::RANGES_COUNT;
use redis::{FromRedisValue, PushKind, Value};

use super::losses::Losses;
use super::pipeline::{error_in, is_passing};
use super::{Done, Failure, PATIENCE, info_field, scan};
use crate::node::{Node, REPLY_MAX};

/// The source buffers its messages between two polls.
pub(super) const POLL_GAP: Duration = Duration::from_millis(100);
/// Beyond so many changed keys, all count as changed.
const CHANGED_MAX: usize = 10_000_000;
/// While these fields of INFO stay the same, a server is the primary of the same keys.
const ROLE_FIELDS: [&str; 4] = [
    "run_id",
    "role",
    "cluster_ranges_primary",
    "cluster_provisional",
];

pub(super) struct Tracking {
    /// At least one.
    feeds: Vec<Feed>,
    /// In a cluster of Fulmar: what its members said at the start.
    cluster: Option<Losses>,
    pub(super) changed: Changed,
    /// All changes before this are known.
    pub(super) polled_at: Instant,
}

pub(super) struct Changed {
    /// The source does not say in which database.
    pub(super) keys: HashSet<Vec<u8>>,
    /// Any key may have changed: at first, and after a flush or a swap.
    pub(super) is_all: bool,
}

/// The connection to one server.
struct Feed {
    node: Node,
    /// Its reply to INFO at the start.
    first_info: String,
    /// SWAPDB sends no message, so it is noticed by its line in INFO.
    swaps: Option<String>,
}

/// The ranges that a node of Fulmar writes to with the consent of a quorum.
fn ranges_count(info: &str) -> usize {
    let is_trusted = info_field(info, "role") == Some("master")
        && info_field(info, "cluster_provisional") == Some("0");
    let count = info_field(info, "cluster_ranges_primary").filter(|_| is_trusted);
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}

impl Tracking {
    pub(super) fn begin(mut first: Node) -> Done<Self> {
        let info: String = first.query(&["INFO"], PATIENCE)?;
        let cluster = info_field(&info, "cluster_id").map(|_| Losses::read(&mut first));
        let feeds = match &cluster {
            Some(cluster) => Feed::of_primaries(cluster, &first)?,
            None => vec![Feed::begin(first, REPLY_MAX)?],
        };
        Ok(Self {
            feeds,
            cluster,
            changed: Changed {
                keys: HashSet::new(),
                is_all: true,
            },
            polled_at: Instant::now(),
        })
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// Where to read the keys: not beyond a partition.
    pub(super) fn primary(&self) -> &str {
        self.feeds[0].node.address()
    }

    /// Where the source may be found again.
    pub(super) fn addresses(&self) -> Vec<String> {
        match &self.cluster {
            Some(cluster) => cluster
                .members()
                .map(|(address, _)| address.to_owned())
                .collect(),
            None => vec![self.primary().to_owned()],
        }
    }

    /// Whether the source is known to have kept its keys: it is one process in one role, or one cluster with all ranges.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        let (info, old) = (&self.feeds[0].first_info, &earlier.feeds[0]);
        match (&self.cluster, &earlier.cluster) {
            (Some(now), Some(before)) => {
                old.has_same(&["cluster_id"], info) && !now.has_lost_ranges_since(before)
            }
            _ => info_field(info, "run_id").is_some() && old.has_same(&ROLE_FIELDS, info),
        }
    }

    pub(super) fn poll_if_due(&mut self) -> Done {
        match self.polled_at.elapsed() >= POLL_GAP {
            true => self.poll(),
            false => Ok(()),
        }
    }

    /// Takes the messages about all writes so far.
    pub(super) fn poll(&mut self) -> Done {
        self.polled_at = Instant::now();
        let changed = &mut self.changed;
        for feed in &mut self.feeds {
            // Redis sends them at the end of a turn, so some can follow the first reply.
            let info = feed.ask(&["INFO"], changed)?;
            let has_new_epoch = epoch_in(&info) != epoch_in(&feed.first_info);
            if has_new_epoch || !feed.has_same(&ROLE_FIELDS, &info) {
                return Err(match self.cluster {
                    Some(_) => Failure::Unsettled,
                    None => Failure::Other(format!(
                        "{} has had a failover; flush the target, and begin again",
                        feed.node.address()
                    )),
                });
            }
            let info = feed.ask(&["INFO", "commandstats"], changed)?;
            let swaps = info_field(&info, "cmdstat_swapdb").map(str::to_owned);
            changed.is_all |= swaps != feed.swaps;
            feed.swaps = swaps;
        }
        Ok(())
    }

    /// Those that have keys.
    pub(super) fn databases(&mut self) -> Done<Vec<u64>> {
        let mut databases = Vec::new();
        for feed in &mut self.feeds {
            databases.extend(scan::databases_in(
                &feed.ask(&["INFO", "keyspace"], &mut self.changed)?,
            ));
        }
        Ok(databases)
    }
}

/// It changes if ranges leave a node of Fulmar and return between two polls. Release 0.3 tells only the cluster's, which changes more often.
fn epoch_in(info: &str) -> Option<&str> {
    info_field(info, "cluster_my_epoch").or_else(|| info_field(info, "cluster_epoch"))
}

impl Feed {
    fn begin(mut node: Node, wait: Duration) -> Done<Self> {
        let first_info: String = node.query(&["INFO"], wait)?;
        node.query::<()>(&["HELLO", "3"], wait)?;
        node.query::<()>(&["CLIENT", "TRACKING", "ON", "BCAST"], wait)?;
        Ok(Self {
            node,
            first_info,
            swaps: None,
        })
    }

    fn of_primaries(cluster: &Losses, first: &Node) -> Done<Vec<Self>> {
        // A node may have two addresses.
        let primaries = cluster.members().filter(|(_, info)| ranges_count(info) > 0);
        let primaries: BTreeMap<_, _> = primaries
            .map(|(address, info)| (info_field(info, "run_id"), address))
            .collect();
        let feeds = primaries
            .into_values()
            .map(|address| Self::begin(first.another(address)?, PATIENCE));
        let feeds = feeds.collect::<Done<Vec<_>>>()?;
        let count: usize = feeds
            .iter()
            .map(|feed| ranges_count(&feed.first_info))
            .sum();
        (count == usize::from(RANGES_COUNT))
            .then_some(feeds)
            .ok_or(Failure::Unsettled)
    }

    fn has_same(&self, fields: &[&str], info: &str) -> bool {
        fields
            .iter()
            .all(|name| info_field(info, name) == info_field(&self.first_info, name))
    }

    fn ask(&mut self, words: &[&str], changed: &mut Changed) -> Done<String> {
        let (command, started) = (
            redis::Cmd::new().arg(words).get_packed_command(),
            Instant::now(),
        );
        loop {
            self.node.send(&command)?;
            let reply = self.next_reply(changed)?;
            match error_in(&reply) {
                None => {
                    return Ok(String::from_redis_value(reply).map_err(|_| self.node.unknown())?);
                }
                Some(text) if is_passing(&text) && started.elapsed() < REPLY_MAX => {
                    std::thread::sleep(POLL_GAP);
                }
                Some(text) => return Err(self.node.refused(text).into()),
            }
        }
    }

    fn next_reply(&mut self, changed: &mut Changed) -> Done<Value> {
        loop {
            match self.node.receive()? {
                Value::Push {
                    kind: PushKind::Invalidate,
                    mut data,
                } => match data.pop() {
                    Some(Value::Array(keys)) if changed.keys.len() < CHANGED_MAX => {
                        changed
                            .keys
                            .extend(keys.into_iter().flat_map(Vec::from_redis_value));
                    }
                    _ => changed.is_all = true,
                },
                Value::Push { .. } => {}
                reply => return Ok(reply),
            }
        }
    }
}
