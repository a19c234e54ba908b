//! Node 1 has the key `foo`, and node 2 all others.

use fulmar_cluster::{NodeId, Time};
use fulmar_commands::table::lookup;
use fulmar_protocol::resp::RespVersion;

use super::{Gather, Next, Part};
use crate::cluster::route::tests::view;
use crate::forward::forwards::{Destination, FORWARD_MS_MAX, Failure, Forward, Reply, Target};
use crate::host::ConnectionId;
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;

fn gather(is_queue: bool, commands: &[&str]) -> Gather {
    let mut gather = Gather::new(is_queue, Time(0));
    for command in commands {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        gather.add(lookup(&args).expect("a command"), Pending::of(&args));
    }
    gather
}

/// Its words, without the counts of a queue.
fn text(args: &Pending) -> String {
    let words: Vec<_> = args
        .args()
        .into_iter()
        .filter(|word| !word.ends_with(b"\0"))
        .collect();
    String::from_utf8(words.join(&b' ')).expect("text")
}

fn bytes(reply: &str) -> Reply {
    Reply::Bytes(format!("{}\r\n", reply.replace(' ', "\r\n").replace('~', " ")).into())
}

/// The other node's part, which gets the number 1.
fn send(gather: &mut Gather, now: u64) -> Part {
    assert_eq!(gather.next(&view(), Time(now)), Next::Others);
    let part = gather.take_part(1).expect("a part");
    assert!(part.node == NodeId(2) && gather.take_part(2).is_none());
    part
}

/// Answers this node's part, and returns its commands.
fn run_own(gather: &mut Gather, reply: &str) -> Vec<String> {
    assert_eq!(gather.next(&view(), Time(0)), Next::Own);
    let commands = gather
        .unsent()
        .iter()
        .map(|piece| text(&piece.args))
        .collect();
    gather.note_executed_here(2);
    gather.fill(2, bytes(reply));
    commands
}

fn reply(gather: &mut Gather, now: u64) -> String {
    while !gather.is_complete() {
        assert_eq!(gather.next(&view(), Time(now)), Next::Nothing);
    }
    let reply =
        String::from_utf8(gather.reply((RespVersion::Resp2, 0), &mut |_| {})).expect("text");
    reply.trim_end().replace("\r\n", " ")
}

fn returned(part: Part) -> Reply {
    let destination = Destination {
        connection: ConnectionId::NOBODY,
        target: Target::Part(1),
        form: ReplyForm::Part(RespVersion::Resp2),
    };
    Reply::Returned(Box::new(Forward::new(
        destination,
        part.id,
        part.args,
        false,
        part.node,
        None,
        Time(0),
    )))
}

#[test]
fn replies_are_merged_as_the_table_says() {
    for (command, [other, other_reply, own, own_reply], expected) in [
        (
            "MGET a foo b",
            ["MGET a b", "*2 $1 A _", "MGET foo", "*1 $1 F"],
            "*3 $1 A $1 F _",
        ),
        (
            "MSET foo 1 a 2",
            ["MSET a 2", "+OK", "MSET foo 1", "+OK"],
            "+OK",
        ),
        ("DEL a foo a", ["DEL a a", ":1", "DEL foo", ":1"], ":2"),
        (
            "KEYS *",
            ["KEYS *", "*1 $1 a", "KEYS *", "*1 $3 foo"],
            "*2 $1 a $3 foo",
        ),
        ("RANDOMKEY", ["RANDOMKEY", "$-1", "RANDOMKEY", "*0"], "$-1"),
        (
            "RANDOMKEY",
            ["RANDOMKEY", "$-1", "RANDOMKEY", "$3 foo"],
            "$3 foo",
        ),
    ] {
        let mut gather = gather(false, &[command]);
        assert_eq!(text(&send(&mut gather, 0).args), other);
        gather.fill(1, bytes(other_reply));
        assert_eq!(run_own(&mut gather, own_reply), [own]);
        assert_eq!(reply(&mut gather, 0), expected);
    }
}

#[test]
fn a_queue_keeps_its_order_and_the_connections_commands_stay_here() {
    let mut gather = gather(
        true,
        &[
            "SET foo 1",
            "GET a",
            "CLIENT ID",
            "MGET a foo",
            "MSET a 1 foo",
            "DBSIZE",
        ],
    );
    assert_eq!(text(&send(&mut gather, 0).args), "EXEC GET a MGET a DBSIZE");
    gather.fill(1, bytes("*3 $1 A *1 $1 A :5"));
    let own = run_own(&mut gather, "*4 +OK :7 *1 $1 1 :1");
    assert_eq!(own, ["SET foo 1", "CLIENT ID", "MGET foo", "DBSIZE"]);
    let arity = "-ERR wrong number of arguments for 'mset' command";
    assert_eq!(
        reply(&mut gather, 0),
        format!("*6 +OK $1 A :7 *2 $1 A $1 1 {arity} :6")
    );
}

#[test]
fn nothing_happens_here_if_the_other_nodes_fail() {
    for (is_queue, failure, expected) in [
        (false, Reply::Failed(Failure::NotExecuted), "-TRYAGAIN"),
        (true, Reply::Failed(Failure::Down), "-CLUSTERDOWN"),
        (true, bytes("-BUSY~script"), "-BUSY"),
        (false, bytes("-OOM~full"), "-OOM"),
        (
            false,
            Reply::Failed(Failure::Unknown),
            "-ERR outcome is unknown",
        ),
        (
            true,
            Reply::Failed(Failure::Unknown),
            "-ERR outcome is unknown",
        ),
    ] {
        let mut gather = gather(is_queue, &["MSET foo 1 a 2"]);
        send(&mut gather, 0);
        gather.fill(1, failure);
        assert!(reply(&mut gather, 0).starts_with(expected) && !gather.has_run_here());
    }
}

#[test]
fn a_write_that_was_executed_in_part_is_not_reported_as_not_executed() {
    let mut gather = gather(true, &["DEL a foo", "INCR a", "INCR foo"]);
    send(&mut gather, 0);
    gather.fill(1, bytes("*2 :1 :1"));
    gather.give_up(&fulmar_protocol::CommandError::Busy);
    let reply = reply(&mut gather, 0);
    assert!(
        reply.starts_with("*3 -ERR outcome is unknown") && reply.contains(" :1 -BUSY"),
        "{reply}"
    );
}

#[test]
fn nor_is_one_that_only_this_node_has_no_memory_for() {
    let mut gather = gather(false, &["MSET foo 1 a 2"]);
    send(&mut gather, 0);
    gather.fill(1, bytes("+OK"));
    run_own(&mut gather, "-OOM~full");
    let reply = reply(&mut gather, 0);
    assert!(
        reply.starts_with("-ERR outcome is unknown") && reply.contains("OOM"),
        "{reply}"
    );
}

#[test]
fn a_part_that_comes_back_is_sent_again_until_the_deadline() {
    let mut gather = gather(true, &["SET a 1", "PING", "GET b"]);
    let part = send(&mut gather, 0);
    gather.fill(1, returned(part));
    assert_eq!(gather.next(&view(), Time(1)), Next::Later);
    let part = send(&mut gather, 20);
    assert_eq!(text(&part.args), "EXEC SET a 1 GET b");
    gather.fill(1, returned(part));
    assert!(reply(&mut gather, FORWARD_MS_MAX).starts_with("-TRYAGAIN"));
}

#[test]
fn no_touch_is_passed_on_in_its_place_without_a_reply() {
    let mut gather = gather(true, &["GET a"]);
    gather.set_no_touch(true);
    for command in ["CLIENT NO-TOUCH ON", "GET b", "GET c"] {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        gather.add(lookup(&args).expect("a command"), Pending::of(&args));
    }
    let part = send(&mut gather, 0);
    gather.fill(1, returned(part));
    let part = send(&mut gather, 20);
    assert_eq!(
        text(&part.args),
        "EXEC GET a CLIENT NO-TOUCH ON GET b GET c"
    );
    gather.fill(1, bytes("*4 $1 A +OK $1 B $1 C"));
    run_own(&mut gather, "*1 +OK");
    assert_eq!(reply(&mut gather, 20), "*4 $1 A +OK $1 B $1 C");
}

#[test]
fn keys_in_a_queue_is_refused_if_the_topology_has_changed() {
    let epoch = view().topology().epoch();
    for (present, expected) in [
        (epoch, "*2 :1 *2 $1 a $3 foo"),
        (epoch.next(), "*2 :1 -TRYAGAIN "),
    ] {
        let mut gather = gather(true, &["INCR a", "KEYS *"]);
        send(&mut gather, 0);
        gather.fill(1, bytes("*2 :1 *1 $1 a"));
        run_own(&mut gather, "*1 *1 $3 foo");
        gather.refuse_outdated(present);
        assert!(reply(&mut gather, 0).starts_with(expected));
    }
}

#[test]
fn a_queued_flush_that_began_here_is_unknown_if_the_topology_has_changed() {
    let epoch = view().topology().epoch();
    for (present, expected) in [
        (epoch, "*2 +OK :1"),
        (epoch.next(), "*2 -ERR outcome is unknown"),
    ] {
        let mut gather = gather(true, &["FLUSHALL", "LPUSH a job"]);
        run_own(&mut gather, "*1 +OK");
        send(&mut gather, 0);
        gather.fill(1, bytes("*2 +OK :1"));
        gather.refuse_outdated(present);
        assert!(reply(&mut gather, 0).starts_with(expected));
    }
}

#[test]
fn own_reservations_are_released_although_the_other_node_refuses() {
    let mut gather = gather(true, &["CLUSTER RELEASE a 7 1", "CLUSTER RELEASE foo 7 1"]);
    gather.ignores_failures = true;
    send(&mut gather, 0);
    gather.fill(1, bytes("-BUSY~script"));
    assert_eq!(run_own(&mut gather, "*1 +OK"), ["CLUSTER RELEASE foo 7 1"]);
}

#[test]
fn a_push_follows_its_data_and_precedes_its_message_also_with_watched_keys() {
    let mut gather = gather(
        true,
        &[
            "CLUSTER RELEASE a 7 1",
            "HSET foo f v",
            "LPUSH a foo",
            "PUBLISH c m",
        ],
    );
    gather.hidden_count = 1;
    assert_eq!(run_own(&mut gather, "*1 :1"), ["HSET foo f v"]);
    send(&mut gather, 0);
    gather.fill(1, bytes("*2 +OK :2"));
    assert_eq!(run_own(&mut gather, "*1 :3"), ["PUBLISH c m"]);
    assert_eq!(reply(&mut gather, 0), "*3 :1 :2 :3");
}
