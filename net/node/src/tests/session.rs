//! Connection and server commands.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use fulmar_cluster::ShardIndex;
use fulmar_shard::Change;

use super::rig::Server;

#[test]
fn one_shard_reports_a_flush_for_all() {
    for listening in [&[0][..], &[1], &[0, 1]] {
        let server = Server::new(2);
        let (mut rig, client) = server.open();
        let reports = Arc::new(AtomicU32::new(0));
        for &index in listening {
            let reports = Arc::clone(&reports);
            let note = move |change: &Change<'_>| {
                reports.fetch_add(
                    u32::from(matches!(change, Change::AllShards)),
                    Ordering::Relaxed,
                );
            };
            server
                .node
                .take_shard(ShardIndex(index))
                .expect("free")
                .get()
                .set_listener("test", Some(Arc::new(note)));
        }
        rig.ask(client, "FLUSHALL");
        assert_eq!(reports.load(Ordering::Relaxed), 1, "{listening:?}");
    }
}

#[test]
fn hello_introduces_and_switches_the_version() {
    let server = Server::new(2);
    let (mut rig, client) = server.open();
    let fields = |proto: u8| {
        format!(
            "$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n$5\r\n7.4.0\r\n$5\r\nproto\r\n:{proto}\r\n\
             $2\r\nid\r\n:1\r\n$4\r\nmode\r\n$10\r\nstandalone\r\n$4\r\nrole\r\n$6\r\nmaster\r\n\
             $7\r\nmodules\r\n*0\r\n"
        )
    };
    assert_eq!(rig.ask(client, "HELLO"), format!("*14\r\n{}", fields(2)));
    let reply = rig.ask(client, "HELLO 3 SETNAME me");
    assert_eq!(reply, format!("%7\r\n{}", fields(3)));
    assert_eq!(rig.ask(client, "GET missing"), "_\r\n");
    assert_eq!(rig.ask(client, "CLIENT GETNAME"), "$2\r\nme\r\n");
    assert_eq!(rig.ask(client, "HELLO"), format!("%7\r\n{}", fields(3)));
    // The only user has no password, in which case Redis accepts any.
    assert!(
        rig.ask(client, "HELLO 2 AUTH default any")
            .starts_with("*14")
    );
    let reply = rig.ask(client, "HELLO 3 AUTH other any");
    assert!(reply.starts_with("-WRONGPASS"));
    assert_eq!(rig.ask(client, "GET missing"), "$-1\r\n");
}

#[test]
fn a_password_that_nobody_asked_for_is_answered_in_words_that_clients_know() {
    let server = Server::new(2);
    let (mut rig, client) = server.open();
    for (line, expected) in [
        (
            "AUTH secret",
            "-ERR AUTH <password> called without any password configured",
        ),
        ("AUTH default secret", "+OK"),
        ("AUTH alice secret", "-WRONGPASS"),
        ("AUTH a b c", "-ERR syntax error"),
    ] {
        let reply = rig.ask(client, line);
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

#[test]
fn a_reset_connection_is_as_it_was_at_its_start() {
    let server = Server::new(2);
    let (mut rig, client) = server.open();
    for line in ["HELLO 3", "CLIENT SETNAME worker", "CLIENT NO-EVICT ON"] {
        rig.ask(client, line);
    }
    assert_eq!(rig.ask(client, "RESET"), "+RESET\r\n");
    assert_eq!(rig.ask(client, "CLIENT GETNAME"), "$-1\r\n");
    let line = rig.ask(client, "CLIENT INFO");
    assert!(
        line.contains(" flags=N ") && line.contains(" resp=2 "),
        "{line}"
    );
}

#[test]
fn clients_describe_themselves() {
    let server = Server::new(2);
    let (mut rig, client) = server.open();
    assert_eq!(rig.ask(client, "CLIENT GETNAME"), "$-1\r\n");
    assert_eq!(rig.ask(client, "CLIENT SETNAME worker"), "+OK\r\n");
    assert_eq!(
        rig.ask(client, "CLIENT SETINFO LIB-NAME redis-py"),
        "+OK\r\n"
    );
    assert_eq!(rig.ask(client, "CLIENT SETINFO lib-ver 5.0"), "+OK\r\n");
    assert_eq!(rig.ask(client, "CLIENT NO-EVICT ON"), "+OK\r\n");
    assert_eq!(rig.ask(client, "CLIENT ID"), ":1\r\n");
    rig.server.advance_ms(2_500);
    let line = rig.ask(client, "CLIENT INFO");
    for field in [
        "id=1 addr=127.0.0.1:1",
        " name=worker",
        " age=2",
        " idle=2",
        " flags=e",
        " db=0",
        " multi=-1",
        " qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=",
        " user=default",
        " resp=2",
        " lib-name=redis-py",
        " lib-ver=5.0\n",
    ] {
        assert!(line.contains(field), "{field} in {line}");
    }
    assert_eq!(rig.ask(client, "CLIENT LIST TYPE replica"), "$0\r\n\r\n");
    assert_eq!(rig.ask(client, "CLIENT SETNAME "), "+OK\r\n");
    assert_eq!(rig.ask(client, "CLIENT GETNAME"), "$-1\r\n");
}

#[test]
fn config_shows_what_exists_and_refuses_what_cannot_change() {
    let server = Server::new(2);
    let (mut rig, client) = server.open();
    let mut run = |line: &str| rig.ask(client, line);
    assert_eq!(run("CONFIG GET save"), "*2\r\n$4\r\nsave\r\n$0\r\n\r\n");
    assert_eq!(
        run("CONFIG GET APPEND*"),
        "*2\r\n$10\r\nappendonly\r\n$2\r\nno\r\n"
    );
    assert_eq!(
        run("CONFIG GET maxmemory-policy port nosuch p?rt")
            .matches('$')
            .count(),
        4
    );
    assert_eq!(run("CONFIG GET nosuch"), "*0\r\n");
    assert_eq!(run("CONFIG SET maxclients 5"), "+OK\r\n");
    assert_eq!(run("CONFIG SET appendonly no"), "+OK\r\n");
    assert_eq!(run("CONFIG SET timeout 5"), "+OK\r\n");
    // The error messages of redis-server 7.0.15.
    let failed = "-ERR CONFIG SET failed (possibly related to argument";
    for (line, reply) in [
        (
            "databases 5",
            format!("{failed} 'databases') - can't set immutable config\r\n"),
        ),
        (
            "port 5",
            format!("{failed} 'port') - can't set immutable config\r\n"),
        ),
        (
            "loglevel verbose",
            format!("{failed} 'loglevel') - can't set immutable config\r\n"),
        ),
        (
            "maxclients 5 maxclients 6",
            format!("{failed} 'maxclients') - duplicate parameter\r\n"),
        ),
        (
            "maxmemory 1.5gb",
            format!("{failed} 'maxmemory') - argument must be a memory value\r\n"),
        ),
        (
            "maxclients x",
            format!("{failed} 'maxclients') - argument couldn't be parsed into an integer\r\n"),
        ),
        (
            "maxclients 0",
            format!(
                "{failed} 'maxclients') - argument must be between 1 and 4294967295 inclusive\r\n"
            ),
        ),
        (
            "loglevel loud",
            format!(
                "{failed} 'loglevel') - argument(s) must be one of the following: debug, verbose, notice, warning\r\n"
            ),
        ),
        (
            "nosuch 1",
            "-ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'\r\n".into(),
        ),
    ] {
        assert_eq!(run(&format!("CONFIG SET {line}")), reply, "{line}");
    }
    assert_eq!(run("CONFIG RESETSTAT"), "+OK\r\n");
}

#[test]
fn info_has_the_sections_asked_for() {
    let server = Server::new(2);
    let (mut rig, client) = server.open();
    let mut run = |line: &str| rig.ask(client, line);
    let default = run("INFO");
    for field in [
        "# Server\r\nredis_version:7.4.0\r\nfulmar_version:",
        "\r\n\r\n# Clients\r\n",
        "\r\nrole:master\r\n",
        "\r\nloading:0\r\n",
        "\r\nmaxmemory_policy:allkeys-lru\r\n",
        "\r\nmaxmemory_human:256.00M\r\n",
        "\r\nused_cpu_sys:0.000000\r\n",
        "\r\n# Keyspace\r\n",
    ] {
        assert!(default.contains(field), "{field} in {default}");
    }
    assert!(!default.contains("# Commandstats"));
    assert!(run("INFO everything").contains("# Commandstats"));
    let some = run("INFO cpu KEYSPACE");
    let titles: Vec<&str> = some.lines().filter(|line| line.starts_with('#')).collect();
    assert_eq!(titles, ["# CPU", "# Keyspace"]);
    assert_eq!(run("INFO nosuch"), "$0\r\n\r\n");
}

#[test]
fn node_commands_run_inside_transactions() {
    let server = Server::new(2);
    let (mut rig, client) = server.open();
    for line in [
        "MULTI",
        "PING",
        "TIME",
        "CLIENT SETNAME me",
        "UNWATCH",
        "SELECT 0",
        "GET a",
    ] {
        rig.ask(client, line);
    }
    let reply = rig.ask(client, "EXEC");
    let time = "*2\r\n$10\r\n1700000000\r\n$1\r\n0\r\n";
    assert_eq!(
        reply,
        format!("*6\r\n+PONG\r\n{time}+OK\r\n+OK\r\n+OK\r\n$-1\r\n")
    );
    assert_eq!(rig.ask(client, "CLIENT GETNAME"), "$2\r\nme\r\n");
}
