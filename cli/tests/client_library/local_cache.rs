//! The client's local cache stays consistent with the servers, whatever happens to them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use fulmar_client::{Client, Options};
use rustix::process::Signal;

use super::cluster::{Cluster, patient, runtime};

const KEYS: usize = 200;

fn key(number: usize) -> String {
    format!("kept:{number}")
}

async fn connect(cluster: &Cluster, options: Options) -> Client {
    let client = Client::connect_with(cluster.seeds(), options).await;
    client.expect("it answers")
}

async fn read_all(client: &Client) -> Vec<Option<Bytes>> {
    let values = client.get_many((0..KEYS).map(key)).await;
    values.expect("answered")
}

async fn write_all(client: &Client, value: &str) {
    for number in 0..KEYS {
        client.set(key(number), value).await.expect("stored");
    }
}

#[test]
fn a_task_that_only_reads_a_kept_value_sees_it_change() {
    let cluster = Cluster::start(1);
    let mut one_thread = tokio::runtime::Builder::new_current_thread();
    let one_thread = one_thread.enable_all().build().expect("a runtime");
    one_thread.block_on(async {
        let writer = connect(&cluster, patient()).await;
        let reader = connect(&cluster, patient().local_cache(1_000, 1 << 20)).await;
        assert_eq!(reader.get("flag").await.expect("answered"), None);
        tokio::spawn(async move { writer.set("flag", "up").await });
        let started = Instant::now();
        while reader.get("flag").await.expect("answered").is_none() {
            assert!(
                started.elapsed() < Duration::from_secs(20),
                "the old value stays"
            );
        }
    });
}

#[test]
fn a_client_sees_its_own_deletion_by_pattern_at_once() {
    let cluster = Cluster::start(1);
    runtime().block_on(async {
        let client = connect(&cluster, patient().local_cache(1_000, 1 << 20)).await;
        for _ in 0..300 {
            client.set("flag", "up").await.expect("stored");
            assert!(client.get("flag").await.expect("answered").is_some());
            client.delete_matching("fl*").await.expect("deleted");
            assert_eq!(client.get("flag").await.expect("answered"), None);
        }
    });
}

#[test]
fn what_others_write_replaces_what_is_kept() {
    let mut cluster = Cluster::start(3);
    let mut victim = cluster.nodes.pop().expect("three");
    runtime().block_on(async {
        let writer = connect(&cluster, patient()).await;
        let reader = connect(&cluster, patient().local_cache(1_000, 1 << 20)).await;
        let gets = || cluster.sum("commandstats", "cmdstat_get");
        let started = Instant::now();
        let mut round = 0;
        while started.elapsed() < Duration::from_secs(1) {
            round += 1;
            let write = write_all(&writer, "early");
            let (_, read) = tokio::join!(write, read_all(&reader));
            assert_eq!(read.len(), KEYS);
            write_all(&writer, &round.to_string()).await;
        }
        let is_current = |all: Vec<Option<Bytes>>, value: &str| {
            all.iter()
                .all(|one| one.as_deref() == Some(value.as_bytes()))
        };
        for tries in 0.. {
            tokio::time::sleep(Duration::from_millis(200)).await;
            if is_current(read_all(&reader).await, &round.to_string()) {
                break;
            }
            assert!(tries < 25, "an old value stays");
        }
        let before = gets();
        for _ in 0..100 {
            read_all(&reader).await;
        }
        assert_eq!(gets(), before, "all is kept");
        reader.set(key(0), "own").await.expect("stored");
        let own = reader.get(key(0)).await.expect("answered");
        assert_eq!(own.as_deref(), Some(&b"own"[..]));

        victim.signal(Signal::KILL);
        victim.join();
        write_all(&writer, "after").await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(is_current(read_all(&reader).await, "after"));
    });
}
