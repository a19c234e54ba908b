//! The typed calls on hashes, sets, sorted sets and lists.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use fulmar_client::blocking::Client;
use fulmar_client::{Call, ErrorKind, Hash, List, Set, SortedSet};

use super::cluster::{Cluster, patient};

#[test]
fn a_cluster_serves_the_typed_calls() {
    let cluster = Cluster::start(2);
    let client = Client::connect_with(cluster.seeds(), patient()).expect("it answers");
    hashes(&client);
    sets(&client);
    sorted_sets(&client);
    lists(&client);
    let error = client.call(List::new("h").len()).expect_err("a hash");
    assert!(matches!(error.kind(), ErrorKind::Server(error) if error.code() == "WRONGTYPE"));
}

#[track_caller]
fn run<T>(client: &Client, call: Call<T>) -> T {
    client.call(call).expect("answered")
}

fn text(text: &'static str) -> Bytes {
    Bytes::from(text)
}

fn hashes(client: &Client) {
    let hash = Hash::new("h");
    assert_eq!(run(client, hash.set([("a", "1"), ("b", "2")])), 2);
    assert_eq!(run(client, hash.increment("a", 4)), 5);
    assert_eq!(run(client, hash.get("a")), Some(text("5")));
    assert_eq!(
        run(client, hash.get_many(["x", "b"])),
        [None, Some(text("2"))]
    );
    assert_eq!(run(client, hash.remove(["b", "x"])), 1);
    assert!(!run(client, hash.contains("b")));
    assert_eq!(run(client, hash.all()), [(text("a"), text("5"))]);
    assert_eq!(
        run(client, hash.scan(0, 10)).elements,
        run(client, hash.all())
    );
    assert_eq!(run(client, hash.len()), 1);
}

fn sets(client: &Client) {
    let set = Set::new("s");
    let members: BTreeSet<Bytes> = (0..500).map(|number| format!("m{number}").into()).collect();
    assert_eq!(run(client, set.add(&members)), 500);
    assert_eq!(BTreeSet::from_iter(run(client, set.all())), members);
    let (mut scanned, mut cursor) = (BTreeSet::new(), Some(0));
    while let Some(at) = cursor {
        let page = run(client, set.scan(at, 50));
        scanned.extend(page.elements);
        cursor = page.next;
    }
    assert_eq!(scanned, members);
    assert!(run(client, set.contains("m7")));
    assert_eq!(run(client, set.remove(["m7", "x"])), 1);
    assert_eq!(run(client, set.pop(9)).len(), 9);
    assert_eq!(run(client, set.len()), 490);
}

fn sorted_sets(client: &Client) {
    let set = SortedSet::new("z");
    let members = [("a", f64::NEG_INFINITY), ("b", 0.1), ("c", 1e300)];
    assert_eq!(run(client, set.add(members)), 3);
    let [a, b, c] = members.map(|(member, score)| (text(member), score));
    assert_eq!(run(client, set.range(.., 2)), [a.clone(), b.clone()]);
    assert_eq!(run(client, set.range(0.1..1e300, 9)), [b]);
    assert_eq!(
        run(client, set.count((Bound::Excluded(0.1), Bound::Unbounded))),
        1
    );
    assert_eq!(run(client, set.highest(1)), [c]);
    assert_eq!(run(client, set.scan(0, 10)).elements.len(), 3);
    assert_eq!(
        run(client, set.increment("b", 0.2)).to_bits(),
        (0.1_f64 + 0.2).to_bits()
    );
    assert_eq!(run(client, set.score("x")), None);
    assert_eq!(run(client, set.rank("c")), Some(2));
    assert_eq!(run(client, set.pop_lowest(1)), [a]);
    assert_eq!(run(client, set.remove_range(..=1.0)), 1);
    assert_eq!(run(client, set.remove(["c"])), 1);
    assert_eq!(run(client, set.len()), 0);
}

fn lists(client: &Client) {
    let list = List::new("l");
    assert!(run(client, list.pop_front(1)).is_empty());
    assert_eq!(run(client, list.push_back(["c", "d", "e"])), 3);
    assert_eq!(run(client, list.push_front(["b", "a"])), 5);
    assert_eq!(run(client, list.get(-1)), Some(text("e")));
    run(client, list.trim(0, 3));
    assert_eq!(run(client, list.range(1, -1)), ["b", "c", "d"]);
    assert_eq!(run(client, list.pop_back(2)), ["d", "c"]);
    assert_eq!(run(client, list.pop_front(1)), ["a"]);
    assert_eq!(run(client, list.len()), 1);
}
