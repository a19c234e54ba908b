//! Keeps the map up to date.
//!
//! A refresh asks one node after the other, alternating between known nodes and seeds, without waiting long
//! for any. It uses the first map of the same cluster that is not older than the current one. The names of
//! seeds are resolved each time, while known nodes are asked, so a cluster is found again even if all its
//! addresses have changed. If no node has a map of this cluster, one of another cluster is used, which may
//! have the addresses now. A map from a node without a quorum is also used only then, because that node is
//! cut off from the others, or serves a branch.
//!
//! After a change to another cluster, and for a server without one, only the seeds tell whether it is the right one.
//!
//! A single task makes the refreshes: on request, after a connection has ended, or after an interval. The
//! pause between them grows while nothing changes. In between, it regularly asks a node whether the map is
//! outdated, because a node that is cut off only from the other nodes still answers normally.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::command::Command;
use crate::connection::{Connection, Role};
use crate::error::{ConnectError, Error, ErrorKind, Result};
use crate::lock::{read, write};
use crate::name::Name;
use crate::nodes::Nodes;
use crate::options::Options;
use crate::topology::Topology;
use crate::value::Value;

/// How long to wait for a node before the next one is asked, too.
const HEAD_START: Duration = Duration::from_millis(100);
/// The shortest pause between refreshes, and the longest while nothing changes.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// If the map is unchanged after a lost connection, it is requested again after this time at the latest.
const DECISION_TIME: Duration = Duration::from_secs(2);
/// The time between two checks whether the map is outdated.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most addresses that one refresh asks.
const ASKED_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct Discovery {
    seeds: Box<[Name]>,
    nodes: Arc<Nodes>,
    options: Arc<Options>,
    map: RwLock<Arc<Topology>>,
    /// The map is of another cluster than before, and no seed has answered since.
    is_in_doubt: AtomicBool,
    wanted: Arc<Notify>,
}

impl Discovery {
    /// Requests the first map from the seeds.
    pub(crate) async fn start(
        seeds: Vec<String>,
        nodes: Arc<Nodes>,
        options: Arc<Options>,
    ) -> Result<Self> {
        let deadline = Instant::now() + options.timeout;
        let names: Box<[Name]> = seeds.iter().map(|seed| Name::new(&**seed)).collect();
        let map = loop {
            let found = find(&names, None, &nodes, &options);
            let found = timeout_at(deadline, found).await;
            let reason = match found.unwrap_or(Err(ConnectError::TimedOut)) {
                Ok(found) => break found.map,
                Err(reason) => reason,
            };
            // A seed may just be starting.
            if Instant::now() + PAUSE_MAX >= deadline {
                let address = seeds.join(", ").into();
                return Err(Error::new(ErrorKind::Unreachable { address, reason }));
            }
            sleep(PAUSE_MAX).await;
        };
        let map = RwLock::new(Arc::new(map));
        let wanted = Arc::clone(nodes.connection_lost());
        let discovery = Self {
            seeds: names,
            nodes,
            options,
            map,
            is_in_doubt: AtomicBool::new(false),
            wanted,
        };
        discovery.forget_others();
        Ok(discovery)
    }

    pub(crate) fn map(&self) -> Arc<Topology> {
        Arc::clone(&read(&self.map))
    }

    /// Requests a refresh, without waiting for it.
    pub(crate) fn request(&self) {
        self.wanted.notify_one();
    }

    /// Runs the refresh loop forever.
    pub(crate) async fn run(&self) {
        let mut pause = PAUSE_MIN;
        let mut wait = self.options.refresh_interval;
        loop {
            let is_wanted = tokio::select! {
                () = self.wanted.notified() => true,
                () = sleep(wait) => false,
                () = self.wait_until_old() => false,
            };
            let has_changed = self.refresh(!is_wanted).await;
            pause = if has_changed {
                PAUSE_MIN
            } else {
                (pause * 2).min(PAUSE_MAX)
            };
            // A node was lost, and the cluster has not replaced it yet.
            let is_early = is_wanted && !has_changed;
            wait = if is_early {
                DECISION_TIME
            } else {
                self.options.refresh_interval
            };
            wait = wait.min(self.options.refresh_interval);
            sleep(pause.mul_f64(0.5 + fastrand::f64() / 2.0)).await;
        }
    }

    /// Asks one node after the other, until one has another epoch than the current map.
    async fn wait_until_old(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let map = self.map();
            // A server without a cluster never has another map.
            let asked = map.any_node().filter(|_| map.epoch() > 0);
            let Some(node) = asked else { continue };
            let standing = timeout(self.options.reply_timeout, async {
                let connection = self.nodes.pool(node, Role::Routed).connection().await;
                let info = query(&connection.ok()?, "INFO").await;
                Some(NodeState::of(info))
            });
            if let Ok(Some(standing)) = standing.await
                && (standing.epoch > map.epoch() || !standing.has_quorum)
            {
                return;
            }
        }
    }

    /// Requests a map; returns whether it was a new one. Only a routine refresh has the time to wait for dead seeds.
    async fn refresh(&self, is_routine: bool) -> bool {
        let old = self.map();
        let found = find(&self.seeds, Some(&old), &self.nodes, &self.options).await;
        if let Ok(Found { map, .. }) = found {
            (self.is_in_doubt).fetch_or(!map.is_of_cluster_of(&old), Ordering::Relaxed);
            self.set_map(map);
        }
        if is_routine && let Some(map) = self.other_map_of_seeds().await {
            self.set_map(map);
        }
        self.forget_others();
        !Arc::ptr_eq(&old, &self.map())
    }

    fn set_map(&self, new: Topology) {
        if new != *self.map() {
            *write(&self.map) = Arc::new(new);
            // This comes after the new map is set, so that readers that use the old one can't keep their
            // replies.
            self.options
                .local_cache
                .iter()
                .for_each(|cache| cache.clear());
        }
    }

    /// The map that a new client would get, if the current one may be of the wrong servers.
    async fn other_map_of_seeds(&self) -> Option<Topology> {
        let map = self.map();
        let is_in_doubt = match map.is_of_one() {
            true => self.seeds_lead_elsewhere(&map).await,
            false => self.is_in_doubt.load(Ordering::Relaxed),
        };
        is_in_doubt.then_some(())?;
        let found = find(&self.seeds, None, &self.nodes, &self.options).await;
        let found = found.ok().filter(|found| found.has_quorum)?;
        self.is_in_doubt.store(false, Ordering::Relaxed);
        (map.is_of_one() || !found.map.is_of_cluster_of(&map)).then_some(found.map)
    }

    /// Whether all seeds resolve, and none to an address in the map.
    async fn seeds_lead_elsewhere(&self, map: &Topology) -> bool {
        for seed in &self.seeds {
            let Ok(Ok(addresses)) = timeout(self.options.connect_timeout, seed.resolve()).await
            else {
                return false;
            };
            if map.has(seed.text()) || addresses.iter().any(|one| map.has(&one.to_string())) {
                return false;
            }
        }
        true
    }

    /// Closes the connections to nodes that have left, and to seeds that were asked by another address.
    fn forget_others(&self) {
        let map = self.map();
        self.nodes.retain(|address| map.has(address));
    }
}

/// Returns the first map that is of the same cluster and not older. Otherwise the best one: of the same
/// cluster, with a quorum, and the newest. If there is none, returns the reason of one of the nodes.
async fn find(seeds: &[Name], old: Option<&Topology>, nodes: &Nodes, options: &Options) -> Answer {
    let longest = options.connect_timeout + options.reply_timeout;
    let mut known: Vec<String> = Vec::new();
    known.extend(
        old.into_iter()
            .flat_map(|map| map.nodes())
            .map(|node| (**node).to_owned()),
    );
    fastrand::shuffle(&mut known);
    let lookups = seeds
        .iter()
        .map(async |seed| (seed, timeout(longest, seed.resolve()).await));
    let mut lookups: FuturesUnordered<_> = lookups.collect();
    let mut resolved: Vec<String> = Vec::new();
    let mut asked = FuturesUnordered::new();
    let mut asked_count = 0;
    let mut next_at = Instant::now();
    let mut best = Err(ConnectError::TimedOut);
    let newest = (true, true, old.map_or(0, Topology::epoch));
    loop {
        let has_next = asked_count < ASKED_MAX && !(known.is_empty() && resolved.is_empty());
        tokio::select! {
            biased;
            Some(answer) = asked.next() => {
                match answer {
                    Ok(Ok(found)) if Found::rank(&found, old) >= newest => return Ok(found),
                    Ok(answer) => best = better(best, answer, old),
                    Err(_) => {}
                }
                next_at = Instant::now();
            }
            Some((seed, found)) = lookups.next() => match found {
                Ok(Ok(addresses)) => {
                    resolved.extend(addresses.iter().map(ToString::to_string));
                    fastrand::shuffle(&mut resolved);
                    // A certificate usually has the name, and only sometimes the address.
                    if options.has_tls() && !resolved.iter().any(|one| **one == **seed.text()) {
                        resolved.push(seed.text().to_string());
                    }
                }
                Ok(Err(error)) => best = better(best, Err(ConnectError::Io(error.kind())), old),
                Err(_) => {}
            },
            () = sleep_until(next_at), if has_next => {
                // Alternates, beginning with known nodes.
                let asks_seed = asked_count % 2 == 1;
                let (first, second) = if asks_seed {
                    (&mut resolved, &mut known)
                } else {
                    (&mut known, &mut resolved)
                };
                if let Some(address) = first.pop().or_else(|| second.pop()) {
                    asked.push(timeout(longest, ask(address, nodes)));
                }
                asked_count += 1;
                next_at = Instant::now() + HEAD_START;
            }
            else => return best,
        }
    }
}

/// The answer of a node, or the reason why there is none.
type Answer = std::result::Result<Found, ConnectError>;

struct Found {
    map: Topology,
    has_quorum: bool,
}

impl Found {
    /// A map of the same cluster is better than another one, then one of a node with a quorum, then a newer
    /// one.
    fn rank(&self, old: Option<&Topology>) -> (bool, bool, u64) {
        let is_ours = old.is_none_or(|old| self.map.is_of_cluster_of(old));
        (is_ours, self.has_quorum, self.map.epoch())
    }
}

fn better(one: Answer, other: Answer, old: Option<&Topology>) -> Answer {
    match (&one, &other) {
        (Ok(found), Ok(other_found)) if found.rank(old) < other_found.rank(old) => other,
        (Ok(_), _) | (_, Err(ConnectError::Backoff)) => one,
        (Err(_), _) => other,
    }
}

async fn ask(address: String, nodes: &Nodes) -> Answer {
    let connection = nodes.pool(&address, Role::Routed).connection().await;
    let connection = connection.map_err(|error| match error.kind() {
        ErrorKind::Unreachable { reason, .. } => *reason,
        _ => ConnectError::TimedOut,
    })?;
    let (info, slots) = tokio::join!(query(&connection, "INFO"), query(&connection, "SLOTS"));
    let NodeState { epoch, has_quorum } = NodeState::of(info);
    let map = match slots.ok_or(ConnectError::TimedOut)? {
        // The server has no cluster, or the user may not ask. Any node takes any key.
        Value::Error(error) if error.code() == "ERR" || error.code() == "NOPERM" => {
            Topology::of_one(&address)
        }
        slots => Topology::from_slots(slots, &address, epoch).ok_or(ConnectError::NoMap)?,
    };
    Ok(Found { map, has_quorum })
}

async fn query(connection: &Connection, subcommand: &str) -> Option<Value> {
    let request = Command::read("CLUSTER").arg(subcommand).into_request();
    connection.send(request.frame).await.ok()?.wait().await.ok()
}

/// The state of a node, from CLUSTER INFO.
struct NodeState {
    epoch: u64,
    has_quorum: bool,
}

impl NodeState {
    /// Also works for a server without a cluster.
    fn of(info: Option<Value>) -> Self {
        let info = info.and_then(|info| info.into_bytes().ok()?);
        let text = info
            .as_deref()
            .and_then(|info| std::str::from_utf8(info).ok());
        let lines = || text.unwrap_or_default().lines();
        let epoch = lines().find_map(|line| line.strip_prefix("cluster_current_epoch:"));
        Self {
            epoch: epoch
                .and_then(|epoch| epoch.trim().parse().ok())
                .unwrap_or(0),
            has_quorum: !lines()
                .any(|line| ["cluster_state:fail", "cluster_provisional:1"].contains(&line)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::{Discovery, find};
    use crate::fake::{Action, FakeServer, Map};
    use crate::name::Name;
    use crate::nodes::Nodes;
    use crate::options::Options;
    use crate::topology::Topology;

    const MINUTE: Duration = Duration::from_mins(1);

    #[tokio::test]
    async fn a_single_server_is_left_only_when_no_seed_leads_to_it() {
        let serve = || FakeServer::start(|_| Action::reply("-ERR no cluster\r\n"));
        let (seed, other_seed, former) = (serve().await, serve().await, serve().await);
        let options = Arc::new(Options::default());
        let nodes = Arc::new(Nodes::new(Arc::clone(&options)));
        let seeds = vec![seed.address.clone(), other_seed.address.clone()];
        let discovery = Discovery::start(seeds, nodes, options).await.unwrap();
        for _ in 0..20 {
            assert!(!discovery.refresh(true).await);
        }
        discovery.set_map(Topology::of_one(&former.address));
        discovery.refresh(true).await;
        assert!(!discovery.map().has(&former.address));
    }

    #[tokio::test]
    async fn known_nodes_and_other_seeds_do_not_wait_for_a_slow_name() {
        let map = Map::default();
        let node = map.node(|_| Action::Close).await;
        map.set_all(1, &node.address);
        let options = Options::default()
            .connect_timeout(MINUTE)
            .reply_timeout(MINUTE);
        let nodes = Nodes::new(Arc::new(options.clone()));
        let slow = Name::new("slow.example:1");
        let _under_way = slow.block_lookups().await;
        let old = Topology::of_one(&node.address);
        let seeds = [slow, Name::new(&*node.address)];
        for (seeds, old) in [(&seeds[..1], Some(&old)), (&seeds, None)] {
            let found = find(seeds, old, &nodes, &options);
            let found = tokio::time::timeout(MINUTE / 6, found).await;
            assert_eq!(found.expect("in time").expect("it answers").map.epoch(), 1);
        }
    }
}
