//! Test clusters and access to their counters.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use fulmar_client::Options;
use redis::Value;
use tempfile::{TempDir, tempdir};
use tokio::runtime::{Builder, Runtime};

use super::between::Between;
use super::proxy::Proxy;
use crate::nodes::{Node, PATIENCE, free_port};

/// A fully replicated cluster. Fields are dropped in order: the nodes before their directory.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    directory: TempDir,
}

impl Cluster {
    pub(crate) fn start(count: usize) -> Self {
        Self::start_announced(&vec![None; count])
    }

    /// Starts one node per element, which is the address to announce to clients, if any.
    pub(crate) fn start_announced(announced: &[Option<String>]) -> Self {
        let mut cluster = Self::empty();
        for announced in announced {
            cluster.add(announced.as_deref());
        }
        cluster.wait_until_whole();
        cluster
    }

    /// Starts one node per proxy, announcing that proxy's address to clients. Traffic between nodes goes through
    /// `between`.
    pub(crate) fn start_between(between: &Between, proxies: &[Proxy]) -> Self {
        let mut cluster = Self::empty();
        for (index, proxy) in proxies.iter().enumerate() {
            let (announced, join) = (proxy.address(), between.join_address(0));
            let mut flags = vec!["--announce", &announced];
            if index > 0 {
                flags.extend(["--join", &join]);
            }
            let node = Node::start_with(cluster.directory(), between.port(index), None, &flags);
            proxy.lead_to(node.port);
            cluster.nodes.push(node);
        }
        cluster.wait_until_whole();
        for (index, node) in cluster.nodes.iter().enumerate() {
            between.name(index, node_id(node));
        }
        cluster
    }

    fn empty() -> Self {
        Self {
            nodes: Vec::new(),
            directory: tempdir().expect("a directory"),
        }
    }

    /// Starts one more node.
    pub(crate) fn add(&mut self, announced: Option<&str>) {
        let flags: Vec<&str> = announced.map_or(vec![], |address| vec!["--announce", address]);
        let join = self.nodes.first().map(|node| node.port);
        let node = Node::start_with(self.directory(), free_port(), join, &flags);
        self.nodes.push(node);
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Waits until all nodes know each other, no copy is missing and no move is pending.
    pub(crate) fn wait_until_whole(&mut self) {
        let count = self.nodes.len();
        for node in &mut self.nodes {
            node.wait_until_ready();
            node.wait_until(|node| {
                node.status().is_some_and(|status| {
                    let members = status["members"].as_array().map_or(0, Vec::len);
                    let moves = &status["moves"];
                    let is_settled = moves["to_fill"] == 0 && moves["to_hand_over"] == 0;
                    members == count
                        && is_settled
                        && (count == 1 || status["shortage"]["copies"] == 0)
                })
            });
        }
    }

    /// For each key, whether all its copies are at these nodes.
    pub(crate) fn are_only_at(&self, nodes: &[usize], keys: &[String]) -> Vec<bool> {
        let id = |&node: &usize| format!("{:016x}", node_id(&self.nodes[node]));
        let ids: Vec<String> = nodes.iter().map(id).collect();
        // A holder's host, port and id. That id contains the node's.
        let is_named = |holder: &Value| match holder.as_sequence() {
            Some([_, _, Value::BulkString(name), ..]) => {
                let name = String::from_utf8_lossy(name);
                ids.iter().any(|id| name.contains(id))
            }
            _ => panic!("no holder: {holder:?}"),
        };
        let mut connection = self.nodes[0].connect();
        let runs = redis::cmd("CLUSTER").arg("SLOTS").query(&mut connection);
        let runs: Vec<Value> = runs.expect("answered");
        let is_only_there = |key: &String| {
            let mut ask = redis::cmd("CLUSTER");
            let slot = ask.arg("KEYSLOT").arg(key).query(&mut connection);
            let slot: i64 = slot.expect("answered");
            runs.iter().any(|run| match run.as_sequence() {
                Some([Value::Int(first), Value::Int(last), holders @ ..]) => {
                    (*first..=*last).contains(&slot) && holders.iter().all(is_named)
                }
                _ => panic!("no run of slots: {run:?}"),
            })
        };
        keys.iter().map(is_only_there).collect()
    }

    pub(crate) fn seeds(&self) -> Vec<String> {
        self.nodes.iter().map(address).collect()
    }

    /// Sums an INFO field over all nodes: `name:number`, or `name:calls=number,...`.
    pub(crate) fn sum(&self, section: &str, name: &str) -> u64 {
        self.nodes
            .iter()
            .map(|node| number(node, section, name))
            .sum()
    }
}

pub(crate) fn address(node: &Node) -> String {
    format!("127.0.0.1:{}", node.port)
}

/// A field of one node's INFO, if present.
fn field(node: &Node, section: &str, name: &str) -> Option<String> {
    let mut info = redis::cmd("INFO");
    let text: String = info
        .arg(section)
        .query(&mut node.connect())
        .expect("answered");
    let mut lines = text.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.map(str::to_owned)
}

/// A numeric field of one node's INFO; 0 if absent.
pub(crate) fn number(node: &Node, section: &str, name: &str) -> u64 {
    let value = field(node, section, name).unwrap_or_default();
    let digits = value.trim_start_matches("calls=").split(',').next();
    let digits = digits.filter(|digits| !digits.is_empty());
    digits.map_or(0, |digits| digits.parse().expect("a number"))
}

fn node_id(node: &Node) -> u64 {
    let digits = field(node, "cluster", "cluster_node_id").expect("a node has one");
    u64::from_str_radix(&digits, 16).expect("16 digits")
}

/// A multi-threaded runtime, as a typical application uses.
pub(crate) fn runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("threads")
}

/// Options for tests that are not about time-outs. On a busy machine, a healthy node can exceed the default ones.
pub(crate) fn patient() -> Options {
    Options::default().timeout(PATIENCE).reply_timeout(PATIENCE)
}

/// Whether long runs are enabled.
pub(crate) fn is_long() -> bool {
    std::env::var_os("FULMAR_LONG").is_some()
}

/// A standalone server.
pub(crate) struct Lone {
    process: Child,
    port: u16,
}

impl Lone {
    pub(crate) fn start() -> Self {
        let port = free_port();
        let mut command = Command::new(env!("CARGO_BIN_EXE_fulmar"));
        command.args([
            "serve",
            "--shards",
            "1",
            "--max-memory",
            "64MiB",
            "--http-port",
            "0",
        ]);
        command
            .args(["--port", &port.to_string()])
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let process = command.spawn().expect("the binary starts");
        // The client waits until the server listens.
        Self { process, port }
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }
}

impl Drop for Lone {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
