//! How a node finds the others, and at which address they find it.
//!
//! Gossip spreads addresses among nodes that know each other. While members are missing, a node announces itself at
//! all addresses of `--join` and wherever it last saw them. So two nodes meet if either one knows where the other is.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use fulmar_cluster::membership::{Event, Identity, Membership, NodeState};
use fulmar_cluster::topology::MEMBERS_MAX;
use fulmar_cluster::{NodeId, Time, Topology};

use super::names::Names;
use super::remembered::Remembered;
use crate::cluster::seeds::Seed;
use crate::cluster::shared::Shared;
use crate::config::endpoint::Endpoint;
use crate::host::Host;

/// How often other nodes are contacted while some are missing.
const CALL_MS: u64 = 500;
/// The same at first, while names are being resolved.
const FIRST_CALLS_MS: u64 = 20;
/// How often names are resolved and unknown seeds are contacted while nobody is missing.
const ROUTINE_MS: u64 = 30_000;
/// With more known nodes, those that have left are forgotten.
const KNOWN_MAX: usize = 2 * MEMBERS_MAX;

/// A node's knowledge of addresses.
pub(crate) struct Discovery {
    pub(super) membership: Membership,
    /// The other nodes that are known, including those that have left.
    known: BTreeMap<NodeId, Arc<Identity>>,
    remembered: Remembered,
    names: Names,
    host: Arc<dyn Host>,
    /// The address on which this node listens for others.
    bound: SocketAddr,
    /// The announced name, if it has to stand in for an unspecified `bound`.
    own_name: Option<Endpoint>,
    routine_at: Time,
    call_at: Time,
    call_ms: u64,
}

impl Discovery {
    pub(crate) fn new(
        membership: Membership,
        bound: SocketAddr,
        remembered: Remembered,
        host: Arc<dyn Host>,
    ) -> Self {
        let identity = membership.identity();
        let own_name = Endpoint {
            host: identity.announce_host.as_str().to_owned(),
            port: bound.port(),
        };
        let is_named = identity.cluster_address.ip().is_unspecified()
            && own_name.host.parse::<IpAddr>().is_err();
        Self {
            own_name: is_named.then_some(own_name),
            membership,
            known: BTreeMap::new(),
            remembered,
            names: Names::new(Arc::clone(&host)),
            host,
            bound,
            routine_at: Time(0),
            call_at: Time(0),
            call_ms: FIRST_CALLS_MS,
        }
    }

    pub(super) fn identity_of(&self, node: NodeId) -> Option<&Identity> {
        self.known.get(&node).map(|identity| &**identity)
    }

    /// A node's name and last address, for people.
    pub(super) fn describe(&self, node: NodeId) -> String {
        match self.endpoint_of(node) {
            Some(endpoint) => format!("{:016x} at {endpoint}", node.0),
            None => format!("{:016x}", node.0),
        }
    }

    fn endpoint_of(&self, node: NodeId) -> Option<Endpoint> {
        let known = self.identity_of(node).map(|one| one.cluster_address.into());
        known.or_else(|| self.remembered.0.get(&node)?.first().cloned())
    }

    /// Whether a member listens where this node did, as after a restart with an empty directory.
    pub(super) fn is_replaced(&self, node: NodeId, topology: &Topology) -> bool {
        let endpoint = self.endpoint_of(node);
        endpoint.is_some()
            && (topology.members().iter()).any(|one| self.endpoint_of(one.id) == endpoint)
    }

    /// Describes the nodes that gossip finds alive, although they are no members.
    pub(super) fn outsiders(&self, topology: &Topology) -> Vec<String> {
        let alive = (self.membership.known_nodes()).filter(|(_, state)| *state == NodeState::Alive);
        let nodes = alive.map(|(identity, _)| identity.node);
        let outsiders = BTreeSet::from_iter(nodes.filter(|&node| topology.member(node).is_none()));
        outsiders
            .into_iter()
            .map(|node| self.describe(node))
            .collect()
    }

    /// Whether other nodes can be told where this one is.
    pub(super) fn has_address(&self) -> bool {
        self.own_name.is_none() || !self.own_address().ip().is_unspecified()
    }

    fn own_address(&self) -> SocketAddr {
        self.membership.identity().cluster_address
    }

    /// The names of `--join` and `--announce` that don't resolve.
    pub(super) fn unresolved<'a>(&'a self, shared: &'a Shared) -> impl Iterator<Item = &'a str> {
        let endpoints = shared.config.join.iter().chain(&self.own_name);
        let failed = endpoints.filter(|endpoint| self.names.has_failed(endpoint));
        failed.map(|endpoint| endpoint.host.as_str())
    }

    /// Contacts other nodes if that is due. Returns the number of places of seeds then.
    pub(super) fn call(
        &mut self,
        shared: &Shared,
        topology: Option<&Topology>,
        silent: &[NodeId],
        now: Time,
    ) -> Option<u16> {
        if now < self.call_at {
            return None;
        }
        self.call_at = now.plus_ms(self.call_ms);
        self.call_ms = (2 * self.call_ms).min(CALL_MS);
        // Nodes that were started during a partition know only their own side, and would never find the others.
        let known: BTreeSet<NodeId> = { self.membership.known_nodes() }
            .map(|(one, _)| one.node)
            .collect();
        let members = topology
            .iter()
            .flat_map(|one| one.members())
            .map(|member| member.id);
        let is_missing =
            |id: &NodeId| *id != shared.own && (!known.contains(id) || silent.contains(id));
        let missing: Vec<NodeId> = members.filter(is_missing).collect();
        let is_inside = topology.is_some_and(|one| one.is_life_of(shared.own, shared.incarnation));
        let is_searching = !is_inside || known.is_empty() || !missing.is_empty();
        if !is_searching && now < self.routine_at {
            return None;
        }
        self.routine_at = now.plus_ms(ROUTINE_MS);
        self.resolve_own_name(shared, now);
        let seeds = self.resolve_seeds(shared, now);
        let mut addresses: BTreeSet<SocketAddr> = seeds.iter().map(|seed| seed.address).collect();
        let remembered = missing.iter().filter_map(|id| self.remembered.0.get(id));
        addresses.extend(
            remembered
                .flatten()
                .flat_map(|endpoint| self.resolve(endpoint, now)),
        );
        addresses.remove(&self.own_address());
        if !is_searching {
            // A node that was removed during a partition may know only addresses that have changed since.
            for (node, _) in self.membership.known_nodes() {
                addresses.remove(&node.cluster_address);
            }
        }
        if self.has_address() {
            addresses
                .into_iter()
                .for_each(|address| self.membership.join(address, now));
        }
        is_searching.then(|| shared.seeds.update(seeds))
    }

    /// Where the members were last seen, and the addresses of `--join`. This needs no gossip.
    pub(super) fn likely_addresses(&self, shared: &Shared, now: Time) -> BTreeSet<SocketAddr> {
        let endpoints = self
            .remembered
            .0
            .values()
            .flatten()
            .chain(&shared.config.join);
        endpoints
            .flat_map(|endpoint| self.resolve(endpoint, now))
            .collect()
    }

    /// The addresses of an endpoint that this node's socket can reach.
    fn resolve(&self, endpoint: &Endpoint, now: Time) -> Vec<SocketAddr> {
        let mut addresses = self.names.addresses(endpoint, now);
        addresses.retain(|address| address.is_ipv4() || self.bound.is_ipv6());
        addresses
    }

    fn resolve_seeds(&self, shared: &Shared, now: Time) -> Vec<Seed> {
        let mut seeds = Vec::new();
        for (entry, endpoint) in shared.config.join.iter().enumerate() {
            for address in self.resolve(endpoint, now) {
                let is_own = address == self.bound || address == self.own_address();
                let node = is_own.then_some(shared.own);
                seeds.push(Seed {
                    entry,
                    address,
                    node,
                });
            }
        }
        seeds
    }

    /// Tells the others the address of the announced name.
    fn resolve_own_name(&mut self, shared: &Shared, now: Time) {
        let Some(name) = &self.own_name else {
            return;
        };
        let found = self.resolve(name, now);
        if found.is_empty() && !self.names.has_failed(name) {
            return;
        }
        let ips = || found.iter().map(SocketAddr::ip);
        let is_local = |ip: &IpAddr| self.host.is_own_address(*ip);
        let routable = || ips().filter(|ip| !ip.is_loopback());
        let named = routable().find(is_local).or_else(|| routable().next());
        // A machine's own name often leads to loopback on that machine alone.
        let guessed = || {
            self.source_address(shared)
                .filter(|_| name.host != "localhost")
        };
        let Some(ip) = named.or_else(guessed).or_else(|| ips().next()) else {
            return;
        };
        let cluster_address = SocketAddr::new(ip, name.port);
        if cluster_address != self.own_address() {
            tracing::info!("other nodes reach {} at {cluster_address}", name.host);
            let own = Identity::clone(self.membership.identity());
            self.membership.change(
                Identity {
                    cluster_address,
                    ..own
                },
                now,
            );
        }
    }

    /// The address from which packets would leave for a seed, or else by the default route. Nothing is sent.
    fn source_address(&self, shared: &Shared) -> Option<IpAddr> {
        let anywhere: IpAddr = match self.bound {
            SocketAddr::V4(_) => Ipv4Addr::new(203, 0, 113, 1).into(),
            SocketAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
        };
        let seeds = shared.seeds.all().into_iter().map(|seed| seed.address);
        let mut targets = seeds.chain([SocketAddr::new(anywhere, self.bound.port())]);
        targets.find_map(|target| {
            let source = self.host.source_address(self.bound.ip(), target)?;
            Some(source.to_canonical()).filter(|ip| !ip.is_loopback())
        })
    }

    /// Takes the news of the gossip, and publishes the addresses; true if there were any.
    pub(super) fn follow_gossip(&mut self, shared: &Shared) -> bool {
        let mut has_news = false;
        while let Some(event) = self.membership.poll_event() {
            // The address of a node that seems gone is kept, since the coordinator decides about members.
            if let Event::Up(node) | Event::Changed(node) = event {
                self.known.insert(node.node, node);
                has_news = true;
            }
        }
        if has_news {
            self.forget_departed();
            let known = self.known.values();
            let addresses =
                known.map(|node| (node.node, node.cluster_address, node.understands_tls()));
            shared.set_addresses(addresses.collect());
        }
        has_news
    }

    fn forget_departed(&mut self) {
        if self.known.len() > KNOWN_MAX {
            let living =
                BTreeSet::from_iter(self.membership.known_nodes().map(|(one, _)| one.node));
            (self.known)
                .retain(|node, _| living.contains(node) || self.remembered.0.contains_key(node));
        }
    }

    /// Notes where the members of `topology` are. Returns the new text of the file, if it has changed.
    pub(super) fn remember(&mut self, topology: &Topology) -> Option<String> {
        let endpoints = |id| {
            let known = self.identity_of(id).map(Remembered::endpoints_of);
            Some((id, known.or_else(|| self.remembered.0.get(&id).cloned())?))
        };
        let members = topology.members().iter().map(|member| member.id);
        let remembered = Remembered(members.filter_map(endpoints).collect());
        let has_changed = remembered != self.remembered;
        self.remembered = remembered;
        has_changed.then(|| self.remembered.encode())
    }
}
