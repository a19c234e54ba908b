//! Transactions sent to an arbitrary node.

use super::support::three;

#[test]
fn a_queue_is_executed_by_the_node_that_has_its_keys() {
    let cluster = three();
    for (place, node) in cluster.nodes.iter().enumerate() {
        let mut client = node.client();
        for number in 0..24 {
            let tag = format!("{{{number}}}");
            let counter = format!("{tag}n");
            assert_eq!(client.run("MULTI"), "+OK");
            assert_eq!(client.run(&format!("SET {tag}a {place}")), "+QUEUED");
            assert_eq!(client.run("PING"), "+QUEUED");
            assert_eq!(client.run(&format!("INCR {counter}")), "+QUEUED");
            assert_eq!(client.run(&format!("INCR {tag}a{place}x")), "+QUEUED");
            assert_eq!(client.run(&format!("MGET {tag}a {tag}none")), "+QUEUED");
            assert_eq!(client.run(&format!("INCRBY {tag}a x")), "+QUEUED");
            let expected = format!(
                "[+OK +PONG {} 1 [{place} nil] -ERR value is not an integer or out of range]",
                place + 1
            );
            assert_eq!(client.run("EXEC"), expected);
            assert_eq!(client.number("WAIT 1 0"), 1, "what it wrote counts");
            assert_eq!(client.run(&format!("GET {tag}a")), place.to_string());
        }
    }
}

#[test]
fn long_values_are_queued_for_other_nodes() {
    let cluster = three();
    for length in [16_000, 17_000, 100_000] {
        let value = "v".repeat(length);
        for (place, node) in cluster.nodes.iter().enumerate() {
            let key = format!("{{long}}{place}");
            let mut client = node.client();
            client.run("MULTI");
            client.send(&[b"SET", key.as_bytes(), value.as_bytes()]);
            assert_eq!(client.reply(), "+QUEUED");
            client.run(&format!("STRLEN {key}"));
            assert_eq!(client.run("EXEC"), format!("[+OK {length}]"));
            assert!(cluster.nodes[0].client().run(&format!("GET {key}")) == value);
        }
    }
}

#[test]
fn a_queue_and_what_it_watches_are_of_any_keys() {
    let cluster = three();
    let [primary, _, stranger] = cluster.roles("{a}1");
    let other = (0..)
        .map(|number| format!("other:{number}"))
        .find(|key| cluster.roles(key)[0] != primary)
        .expect("other nodes have keys, too");
    let mut client = cluster.nodes[stranger].client();
    client.run("MULTI");
    assert_eq!(client.run("SET {a}1 v"), "+QUEUED");
    assert_eq!(client.run(&format!("SET {other} v")), "+QUEUED");
    assert_eq!(client.run("GET {a}1"), "+QUEUED");
    assert_eq!(client.run("EXEC"), "[+OK +OK v]");
    client.run("MULTI");
    assert_eq!(client.run(&format!("MSET {{a}}1 w {other} w")), "+QUEUED");
    assert_eq!(client.run(&format!("EXPIRE {other} 60")), "+QUEUED");
    assert_eq!(
        client.run(&format!("EXISTS {other} {{a}}1 {{a}}none")),
        "+QUEUED"
    );
    assert_eq!(client.run("EXEC"), "[+OK 1 2]");
    assert_eq!(client.run(&format!("MGET {{a}}1 {other}")), "[w w]");
    client.run("MULTI");
    assert_eq!(client.run(&format!("MGET {{a}}1 {other}")), "+QUEUED");
    assert_eq!(client.run("EXEC"), "[[w w]]");
    // A discarded transaction leaves no state behind.
    client.run("MULTI");
    client.run("SET {a}1 v");
    assert_eq!(client.run("DISCARD"), "+OK");
    client.run("MULTI");
    assert_eq!(client.run(&format!("SET {other} v")), "+QUEUED");
    assert_eq!(client.run("EXEC"), "[+OK]");
    assert_eq!(client.run("WATCH {a}1"), "+OK");
    let mut there = cluster.nodes[primary].client();
    // DISCARD also clears a transaction that spans several nodes and watches no keys.
    there.run("MULTI");
    assert_eq!(there.run("SET {a}1 v"), "+QUEUED");
    assert_eq!(there.run(&format!("SET {other} v")), "+QUEUED");
    assert_eq!(there.run("DISCARD"), "+OK");
    assert_eq!(there.run("WATCH {a}1"), "+OK");
    assert_eq!(client.run("SET {a}1 changed"), "+OK");
    there.run("MULTI");
    there.run("SET {a}1 mine");
    assert_eq!(
        there.run("EXEC"),
        "nil",
        "it was changed through another node"
    );
    assert_eq!(there.run("WATCH {a}1"), "+OK");
    there.run("MULTI");
    there.run("SET {a}1 mine");
    assert_eq!(there.run("EXEC"), "[+OK]");
    assert_eq!(client.run("GET {a}1"), "mine");
    client.run("MULTI");
    assert_eq!(client.run("EXEC"), "nil", "it has watched all along");
    // A key of this node guards a transaction for another node.
    for (change, reply) in [("GET {a}1", "[+OK]"), ("SET {a}1 mine", "nil")] {
        assert_eq!(there.run("WATCH {a}1"), "+OK");
        client.run(change);
        there.run("MULTI");
        assert_eq!(there.run(&format!("SET {other} w")), "+QUEUED");
        assert_eq!(there.run("EXEC"), reply);
    }
}
