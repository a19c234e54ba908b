//! The cluster's part of the configuration.

use std::path::PathBuf;
use std::time::Duration;

use fulmar_cluster::Layout;
use fulmar_cluster::{FormatLevel, Zone};
use fulmar_engine::Eviction;

use super::endpoint::Endpoint;

/// What a node does without a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Minority {
    /// It serves the ranges that it has, and takes over those of missing nodes: for a cache any answer is
    /// better than none.
    Serve,
    /// It serves reads of the ranges that it has, and refuses writes.
    Refuse,
}

/// The configuration of a node in a cluster.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// Port of the protocol between nodes, for TCP and UDP; 0 lets the kernel choose.
    pub port: u16,
    /// The host name or address at which clients and other nodes reach this node.
    pub announce_host: String,
    /// The RESP port that clients are given; `None`: the one on which it listens.
    pub announce_port: Option<u16>,
    /// Port for cluster clients; `None`: [`CLIENT_PORT_OFFSET`](fulmar_cluster::membership::CLIENT_PORT_OFFSET) above
    /// RESP if that is free and `announce_port` is not given, 0: none.
    pub client_port: Option<u16>,
    /// Each core is a primary on the map, with a port of its own behind that one.
    pub has_core_ports: bool,
    /// The cluster addresses of nodes to join; none: this node founds a cluster.
    pub join: Vec<Endpoint>,
    /// The number of nodes that must be present before the first of `join` founds the cluster.
    pub bootstrap_expect: Option<u16>,
    /// Replicas of each range, beside its primary. The founder's value applies to the cluster.
    pub replicas: u8,
    /// The layout of a cluster that this node founds.
    pub layout: Layout,
    /// Nodes in one zone may fail together.
    pub zone: Zone,
    /// Its share of the ranges, relative to that of other nodes.
    pub weight: u16,
    /// It holds no keys.
    pub is_vote_only: bool,
    /// The directory with its identity and votes.
    pub directory: PathBuf,
    /// What to do without a quorum.
    pub minority: Minority,
    /// Whether every forwarded write is sent again if its node was lost, although it may then be executed twice.
    pub repeats_writes: bool,
    /// How long to wait for a node to come back before its copies are replaced.
    pub rebuild_delay: Duration,
    /// How long a drain waits for other nodes to take this one's ranges.
    pub drain_timeout: Duration,
    /// The operator has not set that. Then it counts from the last progress.
    pub has_default_drain_timeout: bool,
    /// How long a core may be stuck before its node gives up its ranges.
    pub hang_timeout: Duration,
    /// Writers are slowed so that living replicas stay within this many milliseconds; 0: they never are.
    pub replica_lag_ms_max: u32,
    /// The highest format level to which the cluster may rise.
    pub format_level: FormatLevel,
    /// The secret that all nodes of the cluster share.
    pub secret: Vec<u8>,
}

impl ClusterConfig {
    /// A port as clients reach it: `announce_port` shifts it as far as it shifts the RESP port.
    pub(crate) fn announced(&self, port: u16, resp_port: u16) -> u16 {
        port.wrapping_sub(resp_port)
            .wrapping_add(self.announce_port.unwrap_or(resp_port))
    }

    /// What the node offers the cluster with this memory limit and policy. With flash, the limit does not tell how much it can hold,
    /// unless its policy protects keys: these stay in memory.
    pub(crate) fn memory_mib(
        &self,
        limit_bytes: u64,
        eviction: Eviction,
        config: &super::Config,
    ) -> Option<u32> {
        if self.is_vote_only {
            return Some(0);
        }
        (config.flash.is_none() || !eviction.may_lose(false))
            .then(|| u32::try_from(limit_bytes >> 20).unwrap_or(u32::MAX).max(1))
    }

    pub(crate) fn hang_ms(&self) -> u64 {
        u64::try_from(self.hang_timeout.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
impl ClusterConfig {
    pub(crate) fn for_tests() -> Self {
        Self {
            port: 0,
            announce_host: "127.0.0.1".to_owned(),
            announce_port: None,
            client_port: Some(0),
            has_core_ports: false,
            join: Vec::new(),
            bootstrap_expect: None,
            replicas: 1,
            layout: Layout::Spread,
            zone: Zone::default(),
            weight: 1,
            directory: "".into(),
            minority: Minority::Serve,
            rebuild_delay: Duration::ZERO,
            repeats_writes: false,
            is_vote_only: false,
            drain_timeout: Duration::from_secs(20),
            has_default_drain_timeout: false,
            hang_timeout: Duration::from_secs(60),
            replica_lag_ms_max: 250,
            format_level: FormatLevel::NEWEST,
            secret: Vec::new(),
        }
    }
}
