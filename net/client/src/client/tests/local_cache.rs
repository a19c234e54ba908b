//! The local cache and its invalidation.

use super::{commands, connect, options};
use crate::client::Client;
use crate::command::Command;
use crate::fake::{Action, FakeServer, Map, until};

const INVALIDATE: &str = ">2\r\n$10\r\ninvalidate\r\n";

/// A server with tracking. It invalidates `k` after `GET other`, and all keys after `GET flush`.
fn tracking(command: &str) -> Action {
    match command {
        "HELLO 3" => Action::reply("%2\r\n$5\r\nproto\r\n:3\r\n$7\r\nmodules\r\n*0\r\n"),
        "GET other" => Action::reply(format!(
            "$1\r\n1\r\n{INVALIDATE}*2\r\n$1\r\nx\r\n$1\r\nk\r\n"
        )),
        "GET flush" => Action::reply(format!("$1\r\n1\r\n{INVALIDATE}_\r\n")),
        "GET none" => Action::reply("_\r\n"),
        "GET close" => Action::Close,
        _ if command.starts_with("GET") => Action::bulk("v"),
        _ => Action::reply("+OK\r\n"),
    }
}

/// Reads these keys, and returns how many of the reads reached the server.
async fn asked(client: &Client, server: &FakeServer, keys: &[&str]) -> usize {
    let count = || {
        commands(server)
            .iter()
            .filter(|one| one.starts_with("GET"))
            .count()
    };
    let before = count();
    for key in keys {
        // The call fails if the connection is closed.
        let _ = client.get(key).await;
    }
    count() - before
}

#[tokio::test]
async fn a_value_is_kept_until_something_speaks_against_it() {
    let map = Map::default();
    let server = map.node(tracking).await;
    map.set_all(1, &server.address);
    let options = options().connections_per_node(1).retries_max(0);
    let client = connect(&server, options.local_cache(100, 100_000)).await;
    assert_eq!(
        asked(&client, &server, &["k", "k", "none", "none"]).await,
        2
    );
    assert_eq!(client.get("k").await.expect("kept").expect("there"), "v");
    assert_eq!(client.get("none").await.expect("kept"), None);
    assert_eq!(
        client.get_many(["k", "new", "k"]).await.expect("all").len(),
        3
    );
    assert_eq!(asked(&client, &server, &["new", "k"]).await, 0);
    for against in ["other", "flush", "close"] {
        assert_eq!(asked(&client, &server, &["k"]).await, 0);
        assert_eq!(asked(&client, &server, &[against]).await, 1);
        until(|| {
            client
                .shared
                .router
                .options
                .local_cache
                .as_ref()
                .expect("one")
                .get(b"k")
                .is_none()
        })
        .await;
        assert_eq!(asked(&client, &server, &["k"]).await, 1, "{against}");
    }
    client.set("k", "w").await.expect("stored");
    assert_eq!(
        asked(&client, &server, &["k", "k"]).await,
        1,
        "it wrote that itself"
    );
    let at_primary = Command::read("GET").key("k").at_primary();
    client.command(at_primary).await.expect("answered");
    let replies = client.pipeline().set("k", "x").get("k").execute().await;
    assert!(replies.iter().all(Result::is_ok));
    assert_eq!(
        commands(&server)
            .iter()
            .filter(|one| *one == "GET k")
            .count(),
        7
    );
    // A new owner may have changed the key before this client learned of that owner.
    assert_eq!(asked(&client, &server, &["k", "k"]).await, 1);
    map.set_all(2, &server.address);
    client.shared.router.discovery.request();
    until(|| client.shared.router.discovery.map().epoch() == 2).await;
    assert_eq!(asked(&client, &server, &["k"]).await, 1);
}

#[tokio::test]
async fn servers_that_track_nothing_answer_everything() {
    for refused in ["HELLO 3", "CLIENT TRACKING ON"] {
        let server = FakeServer::start(move |command| match command {
            _ if command == refused => Action::reply("-NOPERM this user has no permissions\r\n"),
            _ if command.starts_with("CLUSTER") => Action::reply("-ERR unknown command\r\n"),
            _ => tracking(command),
        })
        .await;
        let client = connect(&server, options().local_cache(100, 100_000)).await;
        assert_eq!(asked(&client, &server, &["k", "k", "k"]).await, 3);
    }
}
