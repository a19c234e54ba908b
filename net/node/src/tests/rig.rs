//! Starts a node, and turns its first core until a client has its reply. That core borrows the other shards.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::{NodeId, ShardIndex};
use fulmar_engine::Eviction;
use fulmar_shard::{Now, Shard};

use super::host::{Handle, TestBackend, TestHost, Wire};
use crate::boot::member::MemberParts;
use crate::boot::{Boot, Ports};
use crate::client::service::Port;
use crate::config::cluster::ClusterConfig;
use crate::config::{Config, Dispatch, Io};
use crate::control::state::State;
use crate::core::{Core, Listener, Pause};
use crate::host::clock::Clock;
use crate::host::{ConnectionId, Descriptor, Operation};
use crate::node::Node;

pub(super) const DATABASES_COUNT: u8 = 3;
pub(super) const UNIX_MS: i64 = 1_700_000_000_000;
const BOOT_MS: u32 = 1_000_000;
const PORTS: [Port; 3] = [Port::Resp, Port::Replica, Port::Http];
const TURNS_MAX: usize = 100_000;

pub(super) struct Server {
    pub(super) node: Node,
    host: Arc<TestHost>,
}

/// A server's first core.
pub(super) struct Rig<'s> {
    pub(super) server: &'s Server,
    core: Core<'s, TestBackend>,
    wire: Rc<RefCell<Wire>>,
    clients_count: Descriptor,
}

#[derive(Clone, Copy)]
pub(super) struct Client(Descriptor);

impl Server {
    pub(super) fn new(shards: u16) -> Self {
        Self::start(shards, UNIX_MS, None)
    }

    /// With an id it is a node of a cluster, whose control thread never runs. The time also seeds its hashes.
    pub(super) fn start(shards: u16, unix_ms: i64, id: Option<NodeId>) -> Self {
        let host = Arc::new(TestHost {
            boot_ms: u64::from(BOOT_MS).into(),
            unix_offset_ms: unix_ms - i64::from(BOOT_MS),
            random: unix_ms.unsigned_abs().into(),
        });
        let member = id.map(|id| MemberParts {
            state: State::for_start(None, id, 0).expect("there is no file to decode"),
            remembered: String::new(),
            cluster_port: 2,
            replica_port: 3,
            client_port: None,
            udp: Box::new(Handle(0)),
            disk: Box::new(Handle(0)),
        });
        let boot = Boot::new(
            config(shards, id.is_some()),
            Ports::default(),
            id,
            host.clone(),
        )
        .expect("no certificates");
        let shards = (0..shards)
            .map(|index| boot.shard(ShardIndex(index)).expect("address space"))
            .collect();
        let node = boot.finish(shards, Io::Epoll, member).expect("no users");
        node.process
            .cores
            .iter()
            .for_each(|core| core.set_in_kernel(true));
        Self { node, host }
    }

    /// To be called once. Also returns a first client.
    pub(super) fn open(&self) -> (Rig<'_>, Client) {
        let (backend, listeners) = (
            TestBackend::default(),
            PORTS.map(|port| Listener::new(Box::new(Handle(0)), port)),
        );
        let mut rig = Rig {
            server: self,
            wire: Rc::clone(&backend.wire),
            core: self.node.core(0, backend, listeners.into()),
            clients_count: 0,
        };
        let client = rig.client();
        (rig, client)
    }

    pub(super) fn now(&self) -> Now {
        Clock::new(&*self.host).now()
    }

    pub(super) fn advance_ms(&self, ms: u32) {
        self.host.boot_ms.fetch_add(ms.into(), Relaxed);
    }

    pub(super) fn each_shard<T>(&self, mut act: impl FnMut(&mut Shard) -> T) -> Vec<T> {
        let shards = (0..self.node.process.config.shards)
            .map(|index| self.node.take_shard(ShardIndex(index)));
        shards
            .map(|shard| act(shard.expect("no core is turning").get()))
            .collect()
    }

    pub(super) fn check_integrity(&self) {
        self.each_shard(|shard| shard.cache().check_integrity());
    }
}

impl Rig<'_> {
    pub(super) fn client(&mut self) -> Client {
        self.client_at(Port::Resp)
    }

    pub(super) fn client_at(&mut self, port: Port) -> Client {
        let (listener, _) = (0..)
            .zip(PORTS)
            .find(|&(_, one)| one == port)
            .expect("it listens there");
        self.clients_count += 1;
        self.wire.borrow_mut().complete(
            Operation::Accept,
            ConnectionId::new(listener, 0),
            self.clients_count,
        );
        self.settle();
        Client(self.clients_count)
    }

    /// Sends one command and returns its reply.
    pub(super) fn run(&mut self, client: Client, args: &[&[u8]]) -> Vec<u8> {
        self.feed(client, &encode(args))
    }

    /// The same with text.
    pub(super) fn ask(&mut self, client: Client, line: &str) -> String {
        String::from_utf8(self.run(client, &words(line))).expect("this reply is text")
    }

    pub(super) fn feed(&mut self, client: Client, input: &[u8]) -> Vec<u8> {
        self.wire.borrow_mut().input = Some((client.0, input.to_vec()));
        self.settle();
        std::mem::take(&mut self.wire.borrow_mut().output)
    }

    pub(super) fn hang_up(&mut self, client: Client) {
        self.feed(client, b"");
    }

    /// Lets 100 ms pass, and fires the core's timer.
    pub(super) fn tick(&mut self) {
        self.server.advance_ms(100);
        (self.wire.borrow_mut()).complete(Operation::Tick, ConnectionId::NOBODY, 0);
        self.settle();
    }

    fn settle(&mut self) {
        let is_idle = |_| {
            self.core.turn();
            self.core.pause() == Pause::Sleep && self.wire.borrow().completions.is_empty()
        };
        assert!((0..TURNS_MAX).any(is_idle), "the core never sleeps");
    }
}

fn config(shards: u16, is_member: bool) -> Config {
    Config {
        bind: IpAddr::V4(Ipv4Addr::LOCALHOST).into(),
        port: 0,
        sentinel_port: None,
        is_sentinel_open: false,
        has_redis_roles: false,
        sentinel_names: Vec::new(),
        unix_socket: None,
        http_port: None,
        memcached: Default::default(),
        http_hosts: Vec::new(),
        password: None,
        users_file: None,
        tls: None,
        are_metrics_open: false,
        is_protected: false,
        shards,
        cpus: vec![0],
        are_pinned: false,
        databases: if is_member { 1 } else { DATABASES_COUNT },
        memory_bytes_max: 256 << 20,
        return_after_ms: None,
        value_bytes_max: 1 << 20,
        eviction: Eviction::Lru,
        compression_exempt: Vec::new(),
        flash: None,
        shares: Vec::new(),
        prefix_separators: None,
        hot_key_rps: 0,
        hot_copy_ms: 0,
        client_buffer_bytes_max: 16 << 20,
        clients_max: 1_000,
        dispatch: Dispatch::Borrow,
        io: None,
        cluster: is_member.then(ClusterConfig::for_tests),
        snapshots: None,
        parameters: Vec::new(),
        file: None,
        log: None,
        has_tcp: true,
    }
}

/// Renders a command as clients send it.
pub(super) fn encode(args: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
    out
}

/// Splits a command line at spaces.
pub(super) fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}
