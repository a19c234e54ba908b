//! What commands on the connection parse to, and that arbitrary arguments are handled safely.

use fulmar_commands::server::{
    ClientAttribute, ClientCommand, ClientKind, ClusterCommand, ClusterMap, ConnectionCommand,
};
use fulmar_commands::table::{COMMANDS, CommandId, Handler, Scope, lookup};
use fulmar_protocol::CommandError;
use fulmar_protocol::resp::next_value;
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, Strategy, any, prop_assert, prop_oneof, proptest};
use proptest::sample::select;

fn parse<'a>(args: &'a [&'a [u8]]) -> Result<ConnectionCommand<'a>, CommandError> {
    match lookup(args)?.handler {
        Handler::Server(parse) => parse(args),
        other => panic!("{other:?}"),
    }
}

fn check_connection(line: &str, expected: ConnectionCommand<'_>) {
    let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
    assert_eq!(parse(&args), Ok(expected), "{line}");
}

#[test]
fn commands_on_the_connection() {
    check_connection("PING", ConnectionCommand::Ping { message: None });
    check_connection(
        "PING x",
        ConnectionCommand::Ping {
            message: Some(b"x"),
        },
    );
    check_connection("SELECT 0", ConnectionCommand::Select { index: 0 });
    let hello = ConnectionCommand::Hello {
        version: None,
        auth: None,
        name: None,
    };
    check_connection("HELLO", hello);
    let auth = Some((&b"u"[..], &b"p"[..]));
    let hello = ConnectionCommand::Hello {
        version: Some(3),
        auth,
        name: Some(b"n"),
    };
    check_connection("HELLO 3 setname n auth u p", hello);
    let client = |line: &str, command| check_connection(line, ConnectionCommand::Client(command));
    client("CLIENT SETNAME x", ClientCommand::SetName { name: b"x" });
    let attribute = ClientAttribute::LibVer;
    client(
        "CLIENT SETINFO lib-ver 1.0",
        ClientCommand::SetInfo {
            attribute,
            value: b"1.0",
        },
    );
    client(
        "CLIENT LIST",
        ClientCommand::List {
            ids: &[],
            kind: None,
        },
    );
    client(
        "CLIENT LIST TYPE pubsub",
        ClientCommand::List {
            ids: &[],
            kind: Some(ClientKind::PubSub),
        },
    );
    client(
        "CLIENT LIST ID 1 2",
        ClientCommand::List {
            ids: &[b"1", b"2"],
            kind: None,
        },
    );
    client("CLIENT NO-EVICT off", ClientCommand::NoEvict { on: false });
    check_connection(
        "CONFIG GET a b",
        ConnectionCommand::ConfigGet {
            patterns: &[b"a", b"b"],
        },
    );
    check_connection(
        "CONFIG SET a b",
        ConnectionCommand::ConfigSet {
            pairs: &[b"a", b"b"],
        },
    );
    check_connection(
        "INFO a b",
        ConnectionCommand::Info {
            sections: &[b"a", b"b"],
        },
    );
    check_connection(
        "WATCH a b",
        ConnectionCommand::Watch {
            keys: &[b"a", b"b"],
        },
    );
}

#[test]
fn commands_of_a_clusters_clients() {
    let cluster = |line: &str, command| {
        check_connection(line, ConnectionCommand::Cluster(command));
    };
    cluster("CLUSTER slots", ClusterCommand::Map(ClusterMap::Slots));
    cluster("CLUSTER SHARDS", ClusterCommand::Map(ClusterMap::Shards));
    cluster("cluster nodes", ClusterCommand::Map(ClusterMap::Nodes));
    cluster("CLUSTER INFO", ClusterCommand::Info);
    cluster("CLUSTER MYID", ClusterCommand::MyId);
    check_connection("CLUSTER HELP", ConnectionCommand::Help(b"CLUSTER"));
    cluster("CLUSTER STATUS", ClusterCommand::Status);
    cluster("CLUSTER DRAIN", ClusterCommand::Drain);
    cluster("CLUSTER PLAIN", ClusterCommand::Plain);
    cluster("cluster adopt", ClusterCommand::Adopt);
    let ranges: &[&[u8]] = &[b"0", b"7-9"];
    cluster("CLUSTER DIGEST 0 7-9", ClusterCommand::Digest { ranges });
    let options: &[&[u8]] = &[b"LIMIT", b"4"];
    cluster(
        "CLUSTER REBALANCE LIMIT 4",
        ClusterCommand::Rebalance { options },
    );
    cluster(
        "CLUSTER REBALANCE",
        ClusterCommand::Rebalance { options: &[] },
    );
    cluster("CLUSTER KEYSLOT k", ClusterCommand::KeySlot { key: b"k" });
    let slot = &b"x"[..];
    cluster(
        "CLUSTER COUNTKEYSINSLOT x",
        ClusterCommand::CountKeysInSlot { slot },
    );
    let count = &b"-1"[..];
    cluster(
        "CLUSTER GETKEYSINSLOT x -1",
        ClusterCommand::GetKeysInSlot { slot, count },
    );
    cluster("CLUSTER REPLICAS i", ClusterCommand::Replicas { id: b"i" });
    cluster("CLUSTER SLAVES i", ClusterCommand::Replicas { id: b"i" });
    cluster(
        "CLUSTER COUNT-FAILURE-REPORTS i",
        ClusterCommand::CountFailureReports { id: b"i" },
    );
    let argv: &[&[u8]] = &[b"CLUSTER", b"FAILOVER", b"FORCE"];
    cluster("CLUSTER FAILOVER FORCE", ClusterCommand::Failover { argv });
    check_connection("READONLY", ConnectionCommand::ReadOnly);
    check_connection("READWRITE", ConnectionCommand::ReadWrite);
    check_connection("ASKING", ConnectionCommand::Asking);
    let (replicas, timeout_ms) = (2, 100);
    check_connection(
        "WAIT 2 100",
        ConnectionCommand::Wait {
            replicas,
            timeout_ms,
        },
    );
}

#[test]
fn client_setinfo_has_the_texts_of_redis_7_2() {
    for (args, expected) in [
        (
            ["LIB-NAME", "a b"],
            "ERR LIB-NAME cannot contain spaces, newlines or special characters.",
        ),
        (["foo", "x"], "ERR Unrecognized option 'foo'"),
        (["LIB\rNAME", "x"], "ERR Unrecognized option 'LIB NAME'"),
    ] {
        let args: [&[u8]; 4] = [
            b"CLIENT",
            b"SETINFO",
            args[0].as_bytes(),
            args[1].as_bytes(),
        ];
        assert_eq!(
            parse(&args).map_err(|error| error.to_string()),
            Err(expected.to_owned())
        );
    }
}

#[test]
fn config_errors_have_redis_texts() {
    assert_eq!(
        CommandError::config_unknown(b"a\nb").to_string(),
        "ERR Unknown option or number of arguments for CONFIG SET - 'a b'"
    );
    assert_eq!(
        CommandError::config_set(b"maxmemory", "argument must be a memory value").to_string(),
        "ERR CONFIG SET failed (possibly related to argument 'maxmemory') - argument must be a \
         memory value"
    );
}

#[test]
fn only_writes_that_give_the_same_result_again_may_be_repeated() {
    let may_repeat = |line: &str| {
        let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        lookup(&args).expect("a command").may_repeat(&args)
    };
    assert!(
        [
            "get k",
            "set k v ex 1",
            "set nx get",
            "mset a 1",
            "eval_ro s 0"
        ]
        .into_iter()
        .all(may_repeat)
    );
    assert!(
        !["set k v nx", "set k v GET", "incr k", "del k", "eval s 0"]
            .into_iter()
            .any(may_repeat)
    );
}

#[test]
fn scopes_follow_from_keys() {
    for spec in &COMMANDS {
        assert_eq!(
            matches!(spec.scope, Scope::Keys | Scope::Script),
            spec.has_keys(),
            "{}",
            spec.name
        );
        assert!(
            spec.scope == Scope::Keys || spec.values.first == 0,
            "{}",
            spec.name
        );
    }
    assert!(CommandId::named("set").spec().is_write());
    assert!(!CommandId::named("get").spec().is_write());
    let keys: Vec<_> = CommandId::named("mset")
        .spec()
        .keys_in(&[b"MSET", b"a", b"1", b"b", b"2"])
        .collect();
    assert_eq!(keys, [b"a", b"b"]);
}

/// An option keyword or some other argument.
fn argument() -> impl Strategy<Value = Vec<u8>> {
    let words = "EX PX EXAT PXAT NX XX GET KEEPTTL PERSIST GT LT MATCH COUNT TYPE AUTH SETNAME ID \
                 0 1 -1 10 9223372036854775807 -9223372036854775808 1.5 inf default ON k";
    let words: Vec<_> = words
        .split_whitespace()
        .map(|word| word.as_bytes().to_vec())
        .collect();
    prop_oneof![4 => select(words), 1 => vec(any::<u8>(), 0..200)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8_000))]
    #[test]
    fn any_arguments_get_exactly_one_reply(
        id in 0..CommandId::COUNT,
        rest in vec(argument(), 0..8),
    ) {
        let mut args: Vec<&[u8]> = COMMANDS[id].name.split('|').map(str::as_bytes).collect();
        args.extend(rest.iter().map(Vec::as_slice));
        let id = COMMANDS[id].id;
        match lookup(&args) {
            Ok(spec) => {
                prop_assert!(spec.takes(args.len()));
                prop_assert!(spec.id == id || spec.name.starts_with(id.spec().name));
                prop_assert!(spec.key_positions(&args).all(|key| key < args.len()));
            }
            Err(error) => prop_assert!(matches!(
                error,
                CommandError::WrongArity(_) | CommandError::Text(_)
            )),
        }
        let reply = crate::support::answer(&args);
        prop_assert!(next_value(&mut &reply[..]) == Some(&reply[..]));
        prop_assert!(reply[0] != b'-' || !reply.contains(&0));
    }
}
