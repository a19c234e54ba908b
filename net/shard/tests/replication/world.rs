//! Nodes with real shards, and the connections between their cores.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use fulmar_cluster::replication::{
    Address, Control, ControlEncoder, CopyPosition, EntryEncoder, EntryKind, Limits, RemoteCore,
    Replication, Verdict,
};
use fulmar_cluster::topology::Branch;
use fulmar_cluster::{
    ClusterId, Copies, Epoch, FormatLevel, HomeTable, Incarnation, Member, NodeId, RANGES_COUNT,
    Range, ShardIndex, Topology, Zone,
};
use fulmar_commands::execute;
use fulmar_commands::table::lookup;
use fulmar_engine::{Config, Key, KeyHasher, Time};
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_shard::{Now, Placement, RangeOf, Shard, ShardStore};

use super::held::Held;
use super::wire::{Batch, Reply};

/// A process, alive or dead.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) shards: Vec<Shard>,
    pub(crate) topology: Option<Rc<Topology>>,
    pub(crate) is_alive: bool,
    homes: HomeTable,
    hasher: KeyHasher,
}

/// A connection from a primary's core to a follower's, with its messages in flight.
#[derive(Default)]
pub(crate) struct Pipe {
    pub(crate) is_open: bool,
    pub(crate) batches: VecDeque<Batch>,
    pub(crate) replies: VecDeque<Reply>,
    /// Duplicates and messages from earlier connections that may still arrive.
    pub(crate) late_batches: Vec<Batch>,
    pub(crate) late_replies: Vec<Reply>,
}

/// Hash tags of the keys: six ranges, spread over both cores of a two-core node.
pub(crate) const TAGS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Memory and replication limits.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    pub(crate) memory_bytes: usize,
    pub(crate) limits: Limits,
    pub(crate) format_level: FormatLevel,
}

pub(crate) const ROOMY: Sizes = Sizes {
    memory_bytes: 64 << 20,
    limits: Limits {
        log_bytes_max: 4 << 20,
        log_age_ms_max: 60_000,
        window_bytes_max: 1 << 20,
        sync_bytes_per_second: u64::MAX,
        changed_keys_bytes_max: 0,
    },
    format_level: FormatLevel::NEWEST,
};

pub(crate) struct World {
    pub(crate) nodes: Vec<Node>,
    pub(crate) pipes: BTreeMap<(RemoteCore, RemoteCore), Pipe>,
    pub(crate) newest: Rc<Topology>,
    /// Nodes to leave out of the next topology.
    pub(crate) absent: Vec<NodeId>,
    /// The ranges that are replicated; the others never move.
    pub(crate) ranges: Vec<Range>,
    pub(crate) now: Now,
    pub(crate) sizes: Sizes,
    /// Event counters, to verify that a test exercises the intended path.
    pub(crate) syncs: u64,
    pub(crate) item_bytes: u64,
    pub(crate) entries: u64,
    pub(crate) wire_bytes: usize,
    pub(crate) edits: u64,
    pub(crate) edits_under_way: u64,
    pub(crate) misses: u64,
}

impl Node {
    fn new(id: u64, cores: u16, incarnation: u64, sizes: &Sizes) -> Self {
        let hasher = KeyHasher::new([id, incarnation, 3, 4]);
        let homes = HomeTable::even(cores);
        let mut config = Config::new(sizes.memory_bytes, hasher);
        config.value_bytes_max = 4 << 20;
        config.ranges_count = RANGES_COUNT;
        config.range_of = |key| Range::of(key).index();
        let (id, incarnation) = (NodeId(id), Incarnation(incarnation));
        let shard = |core| {
            let mut shard = Shard::new(ShardIndex(core), config, 7).expect("the limits are sane");
            let core = ShardIndex(core);
            let replication = Replication::new(id, incarnation, core, &homes, sizes.limits);
            shard.start_replication(replication, hasher);
            shard
        };
        Self {
            id,
            incarnation,
            shards: (0..cores).map(shard).collect(),
            topology: None,
            is_alive: true,
            homes,
            hasher,
        }
    }

    pub(crate) fn shard(&self, range: Range) -> &Shard {
        &self.shards[self.homes.home(range).index()]
    }

    pub(crate) fn shard_mut(&mut self, range: Range) -> &mut Shard {
        &mut self.shards[self.homes.home(range).index()]
    }

    pub(crate) fn replication(&self, range: Range) -> &Replication {
        self.shard(range).replication().expect("it has one")
    }

    pub(crate) fn is_primary(&self, range: Range) -> bool {
        self.is_alive && self.replication(range).is_primary(range)
    }

    pub(crate) fn position(&self, range: Range) -> Option<CopyPosition> {
        self.replication(range).position(range)
    }
}

impl World {
    /// Creates nodes 1, 2 and so on with the given core counts; the first holds all ranges.
    pub(crate) fn new(cores: &[u16], sizes: Sizes) -> Self {
        let nodes: Vec<Node> = (1..)
            .zip(cores)
            .map(|(id, &cores)| Node::new(id, cores, 1, &sizes))
            .collect();
        let founded = Topology::founded(ClusterId(1), member(&nodes[0]), 1);
        let mut parts = founded.to_parts();
        parts.members = nodes.iter().map(member).collect();
        parts.format_level = sizes.format_level;
        let newest = Rc::new(Topology::new(parts).expect("consistent"));
        let mut world = Self {
            nodes,
            pipes: BTreeMap::new(),
            newest,
            ranges: TAGS.iter().map(|tag| Range::of(tag.as_bytes())).collect(),
            now: Now {
                time: Time(1_000_000),
                unix_ms: 1_700_000_000_000,
            },
            sizes,
            absent: Vec::new(),
            syncs: 0,
            item_bytes: 0,
            entries: 0,
            wire_bytes: 0,
            edits: 0,
            edits_under_way: 0,
            misses: 0,
        };
        world.learn_all();
        world
    }

    /// Decides the next topology: `change` gets each range's copies.
    pub(crate) fn decide(&mut self, mut change: impl FnMut(&mut Self, Range, &mut Copies)) {
        let mut parts = self.newest.to_parts();
        parts.epoch = parts.epoch.next();
        let members = self
            .nodes
            .iter()
            .filter(|node| !self.absent.contains(&node.id));
        parts.members = members.map(member).collect();
        parts.format_level = self.sizes.format_level;
        for range in self.ranges.clone() {
            let copies = &mut parts.table[usize::from(range.index())];
            let primary = copies.primary;
            change(self, range, copies);
            if copies.primary != primary {
                copies.term = parts.epoch;
            }
        }
        self.newest = Rc::new(Topology::new(parts).expect("consistent"));
    }

    /// Gives each range these copies, the primary first.
    pub(crate) fn decide_copies(&mut self, ids: &[u64]) {
        self.decide(|_, _, copies| {
            copies.primary = NodeId(ids[0]);
            copies.replicas = ids[1..].iter().map(|&id| NodeId(id)).collect();
            copies.learners.clear();
        });
    }

    pub(crate) fn learn(&mut self, index: usize) {
        let newest = self.newest.clone();
        let node = &self.nodes[index];
        let is_new = node
            .topology
            .as_ref()
            .is_none_or(|topology| topology.epoch() < newest.epoch());
        if node.is_alive && is_new {
            self.install(index, newest);
        }
    }

    /// These nodes found a branch, in which the first one is the primary of each range.
    pub(crate) fn found_branch(&mut self, ids: &[u64]) {
        self.found_branch_with(ids, &[]);
    }

    /// Like `found_branch`, but `others` are in the branch too and follow no primary.
    pub(crate) fn found_branch_with(&mut self, ids: &[u64], others: &[u64]) {
        let founder = NodeId(ids[0]);
        let mut parts = self.newest.to_parts();
        parts.branch = Some(Branch { count: 1, founder });
        for range in &self.ranges {
            let copies = &mut parts.table[usize::from(range.index())];
            if copies.primary != founder {
                copies.term = parts.epoch;
            }
            copies.primary = founder;
            copies.replicas = ids[1..].iter().map(|&id| NodeId(id)).collect();
        }
        let branch = Rc::new(Topology::new(parts).expect("consistent"));
        for &id in ids.iter().chain(others) {
            self.install(self.index_of(NodeId(id)), Rc::clone(&branch));
        }
    }

    /// Adopts this node's branch as the next decided topology.
    pub(crate) fn adopt(&mut self, index: usize) {
        let branch = self.nodes[index].topology.as_ref();
        let mut parts = branch.expect("it has one").to_parts();
        parts.branch = None;
        parts.epoch = parts.epoch.next();
        let founder = self.nodes[index].id;
        let is_alive = |id| self.is_alive(id);
        parts.members.retain(|member| is_alive(member.id));
        for copies in &mut parts.table {
            if !is_alive(copies.primary) {
                (copies.primary, copies.term) = (founder, parts.epoch);
            }
        }
        self.newest = Rc::new(Topology::new(parts).expect("consistent"));
    }

    fn install(&mut self, index: usize, newest: Rc<Topology>) {
        let now = self.now;
        let node = &mut self.nodes[index];
        for shard in &mut node.shards {
            shard.replicate(now, |replication, store| {
                replication.handle_topology(&newest, store);
            });
        }
        node.topology = Some(newest);
    }

    pub(crate) fn learn_all(&mut self) {
        (0..self.nodes.len()).for_each(|index| self.learn(index));
    }

    /// Kills the process; messages that it sent may still arrive.
    pub(crate) fn kill(&mut self, index: usize) {
        self.nodes[index].is_alive = false;
        let id = self.nodes[index].id;
        let touching: Vec<_> = self.pipes.keys().copied().collect();
        for (from, to) in touching {
            if from.node == id || to.node == id {
                self.cut(from, to, usize::MAX);
            }
        }
    }

    /// Restarts the process with no data.
    pub(crate) fn restart(&mut self, index: usize) {
        self.kill(index);
        let old = &self.nodes[index];
        let cores = u16::try_from(old.shards.len()).expect("few cores");
        self.nodes[index] = Node::new(old.id.0, cores, old.incarnation.0 + 1, &self.sizes);
    }

    pub(crate) fn index_of(&self, id: NodeId) -> usize {
        usize::try_from(id.0).expect("few nodes") - 1
    }

    fn is_alive(&self, id: NodeId) -> bool {
        self.nodes[self.index_of(id)].is_alive
    }

    /// Breaks the connection; only the first `kept` batches in flight may still arrive.
    pub(crate) fn cut(&mut self, from: RemoteCore, to: RemoteCore, kept: usize) {
        let Some(pipe) = self.pipes.get_mut(&(from, to)).filter(|pipe| pipe.is_open) else {
            return;
        };
        pipe.is_open = false;
        pipe.late_batches.extend(pipe.batches.drain(..).take(kept));
        pipe.late_replies.extend(pipe.replies.drain(..).take(kept));
        if self.is_alive(from.node) {
            self.on_core(from, |replication, _| replication.handle_disconnected(to));
        }
        if self.is_alive(to.node) {
            self.on_core(to, |replication, store| {
                replication.handle_source_closed(from, store);
            });
        }
    }

    /// Breaks the follower's reply connection without the primary's core noticing; replies in flight are lost.
    pub(crate) fn cut_back(&mut self, from: RemoteCore, to: RemoteCore) {
        if let Some(pipe) = self.pipes.get_mut(&(from, to)).filter(|pipe| pipe.is_open)
            && self
                .nodes
                .iter()
                .any(|node| node.id == to.node && node.is_alive)
        {
            pipe.replies.clear();
            self.on_core(to, |replication, store| {
                replication.handle_source_closed(from, store);
            });
        }
    }

    /// Calls `act` with a core's replication and items.
    pub(crate) fn on_core<R>(
        &mut self,
        core: RemoteCore,
        act: impl FnOnce(&mut Replication, &mut ShardStore<'_>) -> R,
    ) -> R {
        let (index, now) = (self.index_of(core.node), self.now);
        let shard = &mut self.nodes[index].shards[core.core.index()];
        shard.replicate(now, act).expect("it is replicated")
    }

    /// All pairs of a primary's core and a live follower's core.
    pub(crate) fn wanted(&self) -> Vec<(RemoteCore, RemoteCore)> {
        let mut wanted = Vec::new();
        for node in self.nodes.iter().filter(|node| node.is_alive) {
            for shard in &node.shards {
                let from = RemoteCore {
                    node: node.id,
                    core: shard.index(),
                };
                let replication = shard.replication().expect("it has one");
                let followers = replication.followers().map(|to| (from, to.core));
                wanted.extend(followers.filter(|(_, to)| self.is_alive(to.node)));
            }
        }
        wanted
    }

    /// Opens the connection, if it is not open.
    pub(crate) fn connect(&mut self, from: RemoteCore, to: RemoteCore) {
        let address = Address {
            core: to,
            incarnation: self.nodes[self.index_of(to.node)].incarnation,
        };
        let is_connected = |replication: &mut Replication, _: &mut ShardStore<'_>| {
            replication.is_connected(address)
        };
        if self.pipes.entry((from, to)).or_default().is_open && self.on_core(from, is_connected) {
            return;
        }
        self.cut(from, to, 2);
        let is_wanted = self.on_core(from, |replication, _| replication.handle_connected(address));
        self.pipes.entry((from, to)).or_default().is_open = is_wanted;
    }

    /// Lets `from` send a batch; false if there is none.
    pub(crate) fn send_batch(&mut self, from: RemoteCore, to: RemoteCore) -> bool {
        let time = fulmar_cluster::Time(self.now.time.0);
        let mut bytes = Vec::new();
        let header = self.on_core(from, |replication, store| {
            replication.poll_batch(to, store, time, &mut EntryEncoder(&mut bytes))
        });
        let Some(header) = header else {
            return false;
        };
        assert!((1..1 << 20).contains(&bytes.len()));
        self.wire_bytes += bytes.len();
        let batch = Batch { header, bytes };
        batch.for_each(|entry| {
            self.entries += 1;
            match entry.kind {
                EntryKind::SyncBegin { .. } => self.syncs += 1,
                EntryKind::Set { key, value, .. } => {
                    self.item_bytes += (key.len() + value[0].len()) as u64;
                }
                EntryKind::Edit { .. } => self.edits += 1,
                EntryKind::ValueEdit { .. } => self.edits_under_way += 1,
                _ => {}
            }
        });
        self.pipes
            .entry((from, to))
            .or_default()
            .batches
            .push_back(batch);
        true
    }

    /// Lets `to` send its pending messages to `from`; false if there are none.
    pub(crate) fn send_reply(&mut self, from: RemoteCore, to: RemoteCore) -> bool {
        let mut bytes = Vec::new();
        let header = self.on_core(to, |replication, _| {
            replication.poll_control(from, &mut ControlEncoder(&mut bytes))
        });
        let Some(header) = header else {
            return false;
        };
        assert!(bytes.len() < 1 << 20, "it fits into a frame");
        let reply = Reply { header, bytes };
        reply.for_each(|control| {
            self.misses += u64::from(matches!(control, Control::Missing { .. }));
        });
        self.pipes
            .entry((from, to))
            .or_default()
            .replies
            .push_back(reply);
        true
    }

    /// Delivers a batch. If the receiver needs a newer topology for it, installs that first.
    pub(crate) fn deliver_batch(&mut self, batch: &Batch) {
        let to = batch.header.to.core;
        if !self.is_alive(to.node) {
            return;
        }
        let time = fulmar_cluster::Time(self.now.time.0);
        let begin = |world: &mut Self| {
            world.on_core(to, |replication, store| {
                replication.begin_batch(&batch.header, store)
            })
        };
        let mut verdict = begin(self);
        if verdict == Verdict::Ahead {
            let index = self.index_of(to.node);
            self.learn(index);
            verdict = begin(self);
        }
        if verdict != Verdict::Apply {
            return;
        }
        self.on_core(to, |replication, store| {
            batch.for_each(|entry| replication.handle_entry(entry, store, time));
            replication.end_batch(store, time);
        });
    }

    pub(crate) fn deliver_reply(&mut self, reply: &Reply) {
        let to = reply.header.to.core;
        if !self.is_alive(to.node) {
            return;
        }
        if reply.header.epoch > self.epoch_of(to.node) {
            let index = self.index_of(to.node);
            self.learn(index);
        }
        let time = fulmar_cluster::Time(self.now.time.0);
        self.on_core(to, |replication, _| {
            if replication.begin_control(&reply.header, time) {
                reply.for_each(|control| replication.handle_control(control));
            }
        });
    }

    fn epoch_of(&self, id: NodeId) -> Epoch {
        let topology = &self.nodes[self.index_of(id)].topology;
        topology.as_ref().map_or(Epoch(0), |one| one.epoch())
    }

    /// Runs background work on all cores; true if more remains.
    pub(crate) fn advance(&mut self) -> bool {
        let now = self.now;
        let time = fulmar_cluster::Time(now.time.0);
        let mut is_more = false;
        for node in self.nodes.iter_mut().filter(|node| node.is_alive) {
            for shard in &mut node.shards {
                is_more |= shard
                    .replicate(now, |replication, store| replication.advance(store, time))
                    .expect("it is replicated");
            }
        }
        is_more
    }

    /// Delivers messages until replication is idle.
    pub(crate) fn settle(&mut self) {
        self.learn_all();
        for _ in 0..20_000 {
            let mut has_moved = self.advance();
            for (from, to) in self.wanted() {
                self.connect(from, to);
                self.send_reply(from, to);
                while self.send_batch(from, to) || self.is_something_on_its_way(from, to) {
                    has_moved = true;
                    while let Some(batch) = self.pipe(from, to).batches.pop_front() {
                        self.deliver_batch(&batch);
                        self.send_reply(from, to);
                    }
                    while let Some(reply) = self.pipe(from, to).replies.pop_front() {
                        self.deliver_reply(&reply);
                    }
                }
            }
            if !has_moved {
                return;
            }
        }
        panic!("it does not come to rest");
    }

    pub(crate) fn pipe(&mut self, from: RemoteCore, to: RemoteCore) -> &mut Pipe {
        self.pipes.get_mut(&(from, to)).expect("it is open")
    }

    fn is_something_on_its_way(&mut self, from: RemoteCore, to: RemoteCore) -> bool {
        let pipe = self.pipe(from, to);
        !pipe.batches.is_empty() || !pipe.replies.is_empty()
    }

    /// Executes a command on a node and returns its reply.
    pub(crate) fn run(&mut self, index: usize, args: &[&[u8]]) -> Vec<u8> {
        for shard in &mut self.nodes[index].shards {
            shard.begin_command(self.now);
            if lookup(args).is_ok_and(|spec| spec.has_one_key) {
                shard.limit_to_one_key();
            }
        }
        self.execute(index, args)
    }

    /// Executes commands as one transaction.
    pub(crate) fn run_all(&mut self, index: usize, lines: &[String]) {
        self.nodes[index]
            .shards
            .iter_mut()
            .for_each(|shard| shard.begin_command(self.now));
        for line in lines {
            self.execute(
                index,
                &line.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
            );
        }
    }

    fn execute(&mut self, index: usize, args: &[&[u8]]) -> Vec<u8> {
        let now = self.now;
        let node = &mut self.nodes[index];
        let spec = lookup(args).expect("the command exists");
        let argv = Argv { args, staged: &[] };
        let placement = Placement {
            homes: &node.homes,
            hasher: node.hasher,
            range_of: RangeOf::Tag,
        };

        let mut held: Vec<&mut Shard> = node.shards.iter_mut().collect();
        let mut shards = Held::new(&mut held, placement);
        let mut out = Vec::new();
        let mut reply = Encoder::new(&mut out, RespVersion::Resp2);
        execute(spec, &argv, &mut [], &mut shards, now, &mut reply);
        out
    }

    pub(crate) fn value(&self, index: usize, key: &[u8]) -> Option<Vec<u8>> {
        let (range, node) = (Range::of(key), &self.nodes[index]);
        let key = Key::new(key, range.index(), node.hasher.hash(key));
        Some(super::check::bytes_of(
            &node.shard(range).cache().peek(&key, self.now.time)?,
        ))
    }

    /// Removes a key from one node without logging that, as eviction does.
    pub(crate) fn evict(&mut self, index: usize, key: &[u8]) {
        let (range, node) = (Range::of(key), &mut self.nodes[index]);
        let key = Key::new(key, range.index(), node.hasher.hash(key));
        let shard = node.shard_mut(range);
        let place = shard.index().index();
        fulmar_shard::Held::engine(shard, place)
            .expect("its own")
            .delete(&key, self.now.time);
    }

    pub(crate) fn advance_ms(&mut self, ms: u64) {
        self.now.time.0 += ms;
        self.now.unix_ms += i64::try_from(ms).expect("short");
    }
}

fn member(node: &Node) -> Member {
    Member {
        id: node.id,
        incarnation: node.incarnation,
        cores: u16::try_from(node.shards.len()).expect("few cores"),
        weight: 1,
        zone: Zone::default(),
        memory_mib: None,
    }
}
