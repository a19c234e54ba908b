//! Measures what a second core adds when clients need no CPU: the commands per second of one core and of two.
//!
//! `cargo bench -p fulmar-benches --bench cores`. The cores get their requests from memory
//! (`fulmar_benches::memory_backend`), and each has its own CPU. They execute GETs and SETs either for keys of all
//! shards alike, so that each of two cores uses the other's shard for half of them, or only for their own. Two separate
//! nodes of one core each show what the machine allows, since CPUs may share a core, and all share the memory. All four
//! are measured in turn, and the ratios are those of the medians.

use std::fmt::Write;
use std::net::Ipv4Addr;
use std::thread;
use std::time::Duration;

use fulmar_benches::VALUE;
use fulmar_benches::memory_backend::{Feed, run};
use fulmar_cluster::{Range, ShardIndex};
use fulmar_server::{Config, Dispatch, Eviction, Io, machine};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const KEYS: u32 = 1_000_000;
/// Requests of a core, which are sent again and again.
const REQUESTS: usize = 1 << 15;
const GETS_PER_SET: u32 = 9;
const ROUNDS: usize = 5;

fn config(shards: u16, cpus: Vec<usize>) -> Config {
    Config {
        bind: Ipv4Addr::LOCALHOST.into(),
        port: 0,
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
        cpus,
        are_pinned: true,
        databases: 1,
        memory_bytes_max: 512 << 20,
        return_after_ms: None,
        value_bytes_max: 64 << 20,
        eviction: Eviction::Lru,
        compression_exempt: Vec::new(),
        flash: None,
        shares: Vec::new(),
        prefix_separators: Some(":".to_owned()),
        hot_key_rps: 0,
        hot_copy_ms: 0,
        client_buffer_bytes_max: 64 << 20,
        clients_max: 1_000,
        dispatch: Dispatch::Borrow,
        io: Some(Io::Uring),
        cluster: None,
        file: None,
        log: None,
        sentinel_port: None,
        is_sentinel_open: false,
        has_redis_roles: false,
        sentinel_names: Vec::new(),
        snapshots: None,
        parameters: Vec::new(),
        has_tcp: true,
    }
}

/// Encodes commands in RESP.
fn request(commands: impl Iterator<Item = (u32, bool)>) -> Vec<u8> {
    let mut text = String::new();
    for (key, is_set) in commands {
        let written = match is_set {
            true => {
                let value = str::from_utf8(&VALUE).expect("ASCII");
                let length = value.len();
                write!(
                    text,
                    "*3\r\n$3\r\nSET\r\n$10\r\nkey:{key:06x}\r\n${length}\r\n{value}\r\n"
                )
            }
            false => write!(text, "*2\r\n$3\r\nGET\r\n$10\r\nkey:{key:06x}\r\n"),
        };
        written.expect("strings grow");
    }
    text.into_bytes()
}

/// Which keys a core's clients ask for.
#[derive(Clone, Copy)]
enum Keys {
    Any,
    Own,
}

/// First the keys of its shard once, and then random ones.
fn feed(index: u16, cores: u16, pipeline: usize, (keys, asked): (u32, Keys)) -> Feed {
    let mut random = SmallRng::seed_from_u64(index.into());
    let home =
        |key: &u32| ShardIndex::home_of(Range::of(format!("key:{key:06x}").as_bytes()), cores);
    let own: Vec<u32> = (0..keys).filter(|key| home(key).0 == index).collect();
    let mut any = || {
        let key = match asked {
            Keys::Any => random.random_range(0..keys),
            Keys::Own => own[random.random_range(0..own.len())],
        };
        (key, random.random_range(0..=GETS_PER_SET) == 0)
    };
    Feed {
        first: own
            .chunks(16)
            .map(|keys| request(keys.iter().map(|&key| (key, true))))
            .collect(),
        then: (0..REQUESTS)
            .map(|_| request((0..pipeline).map(|_| any())))
            .collect(),
    }
}

/// Commands per second of cores that share a node.
fn together(
    cores: u16,
    cpus: &[usize],
    pipeline: usize,
    keys: (u32, Keys),
    duration: Duration,
) -> f64 {
    let feeds = (0..cores).map(|index| feed(index, cores, pipeline, keys));
    let config = config(cores, cpus.to_vec());
    run(config, feeds.collect(), duration * 2, duration).expect("the cores start")
}

/// Commands per second of two nodes of one core each, which is what the machine allows.
fn apart(cpus: &[usize], pipeline: usize, keys: u32, duration: Duration) -> f64 {
    let one = |cpu: usize| {
        together(
            1,
            &cpus[cpu % cpus.len()..],
            pipeline,
            (keys / 2, Keys::Any),
            duration,
        )
    };
    thread::scope(|scope| {
        let other = scope.spawn(|| one(1));
        one(0) + other.join().expect("it serves")
    })
}

fn main() {
    let cpus = machine::cpus();
    // Run as a test, it only shows that it works.
    let is_bench = std::env::args().any(|arg| arg == "--bench");
    let (rounds, seconds, keys) = match is_bench {
        true => (ROUNDS, 0.3, KEYS),
        false => (1, 0.1, 1_000),
    };
    let duration = Duration::from_secs_f64(seconds);
    for pipeline in [1, 16] {
        let mut speeds: [Vec<f64>; 4] = Default::default();
        for _ in 0..rounds {
            speeds[0].push(together(1, &cpus, pipeline, (keys, Keys::Any), duration));
            speeds[1].push(together(2, &cpus, pipeline, (keys, Keys::Any), duration));
            speeds[2].push(together(2, &cpus, pipeline, (keys, Keys::Own), duration));
            speeds[3].push(apart(&cpus, pipeline, keys, duration));
        }
        let [one, mixed, own, apart] = speeds.map(|mut speeds| {
            speeds.sort_by(f64::total_cmp);
            speeds[speeds.len() / 2]
        });
        println!(
            "{pipeline} commands at a time: one core {one:.0}/s, two separate nodes {apart:.0}/s; two cores with mixed \
             keys {mixed:.0}/s ({:.2} of that), with their own {own:.0}/s ({:.2})",
            mixed / apart,
            own / apart
        );
    }
}
