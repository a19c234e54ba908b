use fulmar_cluster::topology::Branch;
use fulmar_cluster::{Epoch, NodeId, Range, Time};
use fulmar_commands::table::CommandId;
use fulmar_engine::Eviction;
use fulmar_protocol::command::Argv;
use fulmar_protocol::node::{ForwardStatus, Part, Purpose, Status};
use fulmar_protocol::resp::RespVersion;
use fulmar_shard::{Budget, Denial};

use super::{
    Destination, FORWARD_MS_MAX, Failure, Forward, Forwards, LINGER_MS, PAUSED_MS_MAX, Reply,
    RequestId, Target,
};
use crate::host::ConnectionId;
use crate::link::links::{Ended, LinkName, Remote};
use crate::wire::form::ReplyForm;
use crate::wire::output::Output;
use crate::wire::pending::Pending;

const NODE: NodeId = NodeId(1);

fn forward(part: usize, is_idempotent: bool) -> Box<Forward> {
    let destination = Destination {
        connection: ConnectionId::new(0, 0),
        target: Target::Part(part),
        form: ReplyForm::Resp(RespVersion::Resp2),
    };
    let args: &[&[u8]] = &[b"GET", b"key"];
    let args = Pending::new(&Argv { args, staged: &[] }, Vec::new());
    Box::new(Forward::new(
        destination,
        CommandId::named("get"),
        args,
        is_idempotent,
        NODE,
        Some(Range::of(b"key")),
        Time(0),
    ))
}

fn insert(forwards: &mut Forwards, mut forward: Box<Forward>) -> RequestId {
    forwards.enter(&mut forward);
    put(forwards, forward, 5)
}

fn put(forwards: &mut Forwards, forward: Box<Forward>, epoch: u64) -> RequestId {
    let id = forwards.reserve();
    forwards.put(id, forward, Epoch(epoch));
    id
}

fn filled(forwards: &mut Forwards) -> Vec<(usize, Result<Vec<u8>, Failure>)> {
    let part = |target| match target {
        Target::Part(part) => part,
        Target::Reply(_) => unreachable!("the tests use parts"),
    };
    let taken = forwards.take_filled().into_iter();
    let reply = |reply| match reply {
        Reply::Bytes(bytes) => Ok(bytes),
        Reply::Failed(failure) => Err(failure),
        Reply::Returned(_) => unreachable!("nothing was given back"),
    };
    taken
        .map(|filled| (part(filled.destination.target), reply(filled.reply)))
        .collect()
}

fn part(id: RequestId, offset: u64, bytes: &[u8], is_last: bool) -> Part<'_> {
    Part {
        stream: id.0,
        offset,
        bytes,
        is_last,
        is_aborted: false,
    }
}

fn status(id: RequestId, status: ForwardStatus, epoch: u64) -> Status {
    Status {
        request: id.0,
        status,
        epoch,
    }
}

/// Resends the commands that are due.
fn send_again(forwards: &mut Forwards, now: Time, epoch: u64, has_changed: bool) -> Vec<RequestId> {
    let mut ids = Vec::new();
    for forward in forwards.take_waiting() {
        if forward.is_due(now, Epoch(epoch), has_changed) {
            ids.push(put(forwards, forward, epoch));
        } else {
            forwards.keep_waiting(forward);
        }
    }
    ids
}

fn break_link(forwards: &mut Forwards, node: NodeId, was_open: bool) {
    let name = Remote::Node(node).link_for(Purpose::Forward);
    forwards.handle_broken(&Ended { name, was_open }, node, Time(0));
}

#[test]
fn what_went_by_way_of_another_outlives_the_direct_link() {
    let mut forwards = Forwards::new(1_000_000, 0);
    let mut sent = forward(1, true);
    sent.relay = Some(NodeId(7));
    insert(&mut forwards, sent);
    break_link(&mut forwards, NODE, true);
    assert!(!forwards.has_waiting());
    let ended = Ended {
        name: LinkName {
            relay: Some(NodeId(7)),
            ..Remote::Node(NODE).link_for(Purpose::Forward)
        },
        was_open: true,
    };
    forwards.handle_broken(&ended, NODE, Time(0));
    assert_eq!(forwards.take_waiting().len(), 1);
}

#[test]
fn replies_find_their_places_and_late_ones_none() {
    let mut forwards = Forwards::new(1_000_000, 0);
    let first = insert(&mut forwards, forward(1, true));
    let second = insert(&mut forwards, forward(2, true));
    assert_eq!(forwards.handle_reply(second, b"$5\r\nhe", false), Ok(()));
    assert_eq!(forwards.handle_reply(first, b"+OK\r\n", true), Ok(()));
    // Frames out of sequence change nothing.
    assert!(forwards.handle_reply(second, b"again", false).is_err());
    assert!(forwards.handle_part(&part(second, 1, b"l", false)).is_err());
    assert_eq!(forwards.handle_part(&part(second, 0, b"ll", false)), Ok(()));
    assert_eq!(
        forwards.handle_part(&part(second, 2, b"o\r\n", true)),
        Ok(())
    );
    let expected = [
        (1, Ok(b"+OK\r\n".to_vec())),
        (2, Ok(b"$5\r\nhello\r\n".to_vec())),
    ];
    assert_eq!(filled(&mut forwards), expected);
    let third = insert(&mut forwards, forward(3, true));
    assert_ne!(third, second, "the place is the same, the id is not");
    assert_eq!(forwards.handle_reply(second, b"late", true), Ok(()));
    assert_eq!(
        forwards.handle_reply(RequestId(u32::MAX), b"never", true),
        Ok(())
    );
    assert!(
        forwards
            .handle_part(&part(third, 0, b"no beginning", true))
            .is_err()
    );
    assert!(filled(&mut forwards).is_empty());
}

#[test]
fn a_write_that_was_sent_once_is_never_said_not_to_be_executed() {
    for (id, was_open, expected) in [
        (CommandId::named("set"), true, Failure::Unknown),
        (CommandId::named("set"), false, Failure::NotExecuted),
        (CommandId::named("get"), true, Failure::NotExecuted),
    ] {
        let mut forwards = Forwards::new(1_000_000, 0);
        let mut sent = forward(1, true);
        sent.id = Some(id);
        insert(&mut forwards, sent);
        break_link(&mut forwards, NODE, was_open);
        assert!(filled(&mut forwards).is_empty(), "it is tried again");
        forwards.expire(Time(FORWARD_MS_MAX));
        assert_eq!(filled(&mut forwards), [(1, Err(expected))], "{id:?}");
    }
}

#[test]
fn arguments_take_so_much_memory_until_their_commands_are_over() {
    let bytes = forward(1, true).args.heap_bytes();
    let mut forwards = Forwards::new(3 * bytes, 0);
    let first = insert(&mut forwards, forward(1, true));
    insert(&mut forwards, forward(2, true));
    assert!(forwards.has_room(1));
    let third = insert(&mut forwards, forward(3, true));
    assert!(!forwards.has_room(1));
    // A command that is to be retried is still pending.
    forwards.handle_status(
        &status(third, ForwardStatus::TryAgain, 5),
        Epoch(5),
        Time(0),
    );
    assert!(!forwards.has_room(1));
    assert_eq!(forwards.handle_reply(first, b"+OK\r\n", true), Ok(()));
    assert!(forwards.has_room(1));
    for again in forwards.take_waiting() {
        forwards.hand_back(again);
    }
    forwards.expire(Time(FORWARD_MS_MAX));
    assert_eq!((forwards.args_bytes, forwards.count()), ([0; 2], 0));
}

#[test]
fn a_write_is_not_repeated_behind_a_later_one_that_is_not() {
    let mut forwards = Forwards::new(1_000_000, 0);
    for (part, is_idempotent) in [true, false, true].into_iter().enumerate() {
        let mut write = forward(part, is_idempotent);
        write.id = Some(CommandId::named("set"));
        insert(&mut forwards, write);
    }
    forwards.give_up(true, Time(0), |_| true);
    assert_eq!(
        filled(&mut forwards),
        [(0, Err(Failure::Unknown)), (1, Err(Failure::Unknown))]
    );
    assert_eq!(forwards.take_waiting().len(), 1);
}

#[test]
fn a_reply_that_is_dropped_gives_its_memory_back() {
    let mut forwards = Forwards::new(1_000_000, 0);
    let first = insert(&mut forwards, forward(1, true));
    let second = insert(&mut forwards, forward(2, true));
    assert_eq!(forwards.handle_reply(first, &[b'1'; 60], false), Ok(()));
    assert_eq!(forwards.handle_reply(second, &[b'2'; 41], false), Ok(()));
    forwards.drop_reply(second);
    assert!(matches!(&filled(&mut forwards)[..], [(2, Ok(reply))] if reply.starts_with(b"-OOM")));
    // The rest of the failed reply is dropped, and the other reply continues.
    assert_eq!(forwards.handle_part(&part(second, 0, b"x", true)), Ok(()));
    assert_eq!(
        forwards.handle_part(&part(first, 0, &[b'1'; 40], false)),
        Ok(())
    );
    assert_eq!(
        forwards.handle_part(&part(first, 40, &[b'1'; 5], true)),
        Ok(())
    );
    assert_eq!(filled(&mut forwards), [(1, Ok(vec![b'1'; 105]))]);
    assert_eq!(forwards.heap_bytes(), 0);
}

#[test]
fn a_broken_link_leaves_idempotent_commands_to_be_sent_again() {
    let mut forwards = Forwards::new(1_000_000, 0);
    insert(&mut forwards, forward(1, true));
    insert(&mut forwards, forward(2, false));
    break_link(&mut forwards, NodeId(9), true);
    break_link(&mut forwards, NODE, true);
    assert_eq!(filled(&mut forwards), [(2, Err(Failure::Unknown))]);
    assert_eq!(forwards.take_waiting().len(), 1);
    assert!(!forwards.has_waiting());
}

#[test]
fn a_command_on_a_lost_detour_does_not_wait_for_its_busy_node() {
    let mut forwards = Forwards::new(1_000_000, 0);
    for (part, relay) in [(1, None), (2, Some(NodeId(9)))] {
        let mut command = forward(part, false);
        command.relay = relay;
        insert(&mut forwards, command);
    }
    forwards.wait_for(&[(NODE, None)], Time(FORWARD_MS_MAX));
    forwards.expire(Time(FORWARD_MS_MAX));
    assert_eq!(filled(&mut forwards), [(2, Err(Failure::Unknown))]);
}

#[test]
fn what_a_link_that_never_opened_took_was_not_executed() {
    let mut forwards = Forwards::new(1_000_000, 0);
    insert(&mut forwards, forward(1, false));
    break_link(&mut forwards, NODE, false);
    assert!(filled(&mut forwards).is_empty());
    assert_eq!(forwards.take_waiting().len(), 1);
}

#[test]
fn refusals_of_a_node_that_is_behind_or_not_serving_do_not_count() {
    let mut forwards = Forwards::new(1_000_000, 0);
    let mut id = insert(&mut forwards, forward(1, false));
    let mut now = Time(0);
    for round in 0..40 {
        let why = [
            ForwardStatus::Moved,
            ForwardStatus::TryAgain,
            ForwardStatus::OtherIncarnation,
            ForwardStatus::Down,
        ];
        forwards.handle_status(&status(id, why[round % 4], 4), Epoch(5), now);
        assert!(send_again(&mut forwards, now.plus_ms(19), 5, false).is_empty());
        now = now.plus_ms(50);
        let ids = send_again(&mut forwards, now, 5, false);
        assert_eq!(ids.len(), 1, "round {round}");
        id = ids[0];
    }
    assert!(filled(&mut forwards).is_empty());
    // After a change, the command is resent without delay.
    forwards.handle_status(&status(id, ForwardStatus::Moved, 4), Epoch(5), now);
    assert_eq!(send_again(&mut forwards, now, 6, true).len(), 1);
    forwards.expire(Time(FORWARD_MS_MAX));
    assert_eq!(filled(&mut forwards), [(1, Err(Failure::Unknown))]);
}

#[test]
fn the_topology_of_who_knows_more_is_waited_for() {
    let mut forwards = Forwards::new(1_000_000, 0);
    let id = insert(&mut forwards, forward(1, false));
    forwards.handle_status(&status(id, ForwardStatus::Moved, 9), Epoch(5), Time(0));
    assert!(send_again(&mut forwards, Time(1_000), 8, true).is_empty());
    assert_eq!(send_again(&mut forwards, Time(1_000), 9, true).len(), 1);
    assert!(filled(&mut forwards).is_empty());
}

#[test]
fn an_owner_of_the_same_topology_that_is_none_is_asked_twice() {
    let mut forwards = Forwards::new(1_000_000, 0);
    let id = insert(&mut forwards, forward(1, false));
    forwards.handle_status(&status(id, ForwardStatus::Moved, 5), Epoch(5), Time(0));
    let ids = send_again(&mut forwards, Time(50), 5, false);
    assert!(filled(&mut forwards).is_empty());
    forwards.handle_status(&status(ids[0], ForwardStatus::Moved, 5), Epoch(5), Time(50));
    assert_eq!(filled(&mut forwards), [(1, Err(Failure::NotExecuted))]);
}

#[test]
fn those_of_a_connection_are_tried_again_in_their_order() {
    let mut forwards = Forwards::new(1_000_000, 0);
    // Places are freed in the order of the replies, and reused in reverse order.
    let ids: Vec<RequestId> = (0..3)
        .map(|part| insert(&mut forwards, forward(part, true)))
        .collect();
    for id in ids {
        assert_eq!(forwards.handle_reply(id, b"+OK\r\n", true), Ok(()));
    }
    for part in 3..6 {
        insert(&mut forwards, forward(part, true));
    }
    break_link(&mut forwards, NODE, true);
    let again = forwards.take_waiting();
    let order = again.iter().map(|one| one.destination.target);
    assert!(order.eq([3, 4, 5].map(Target::Part)));
}

#[test]
fn a_command_of_an_older_topology_counts_until_it_is_answered() {
    let mut forwards = Forwards::new(1_000_000, 0);
    let [_, id] = [3, 2].map(|part| insert(&mut forwards, forward(part, true)));
    let first = |forwards: &Forwards, epoch| {
        forwards
            .first_sent_before(Epoch(epoch))
            .into_values()
            .next()
    };
    assert_eq!(
        (first(&forwards, 5), first(&forwards, 6)),
        (None, Some(Target::Part(2)))
    );
    forwards.handle_status(
        &status(id, ForwardStatus::OtherIncarnation, 5),
        Epoch(6),
        Time(0),
    );
    assert_eq!(first(&forwards, 6), Some(Target::Part(3)));
}

#[test]
fn a_refusal_that_came_with_a_new_topology_does_not_count() {
    let mut forwards = Forwards::new(1_000_000, 0);
    let mut id = insert(&mut forwards, forward(1, false));
    // Sent under one topology and refused under the next, which this node has by then, too.
    for epoch in 6..16 {
        forwards.handle_status(
            &status(id, ForwardStatus::Moved, epoch),
            Epoch(epoch),
            Time(0),
        );
        let ids = send_again(&mut forwards, Time(50), epoch, false);
        assert_eq!(ids.len(), 1, "epoch {epoch}");
        id = ids[0];
    }
    assert!(filled(&mut forwards).is_empty());
}

#[test]
fn a_node_that_handed_its_keys_over_says_what_became_of_a_command() {
    let mut forwards = Forwards::new(1_000_000, 0);
    insert(&mut forwards, forward(1, true));
    forwards.handle_members(Time(0), &[], |node| node == NODE);
    assert!(!forwards.has_waiting(), "a member answers");
    forwards.handle_members(Time(0), &[], |_| false);
    assert_eq!(forwards.take_waiting().len(), 1, "the first is sent again");
    // A node that has left lingers, and either reports that a command was not executed or stays silent.
    let id = insert(&mut forwards, forward(2, false));
    insert(&mut forwards, forward(3, false));
    insert(&mut forwards, forward(4, true));
    forwards.handle_members(Time(0), &[], |_| false);
    assert!(!forwards.has_waiting(), "the fourth must not overtake");
    forwards.handle_status(&status(id, ForwardStatus::Moved, 6), Epoch(6), Time(0));
    assert_eq!(forwards.take_waiting().len(), 1, "the second is sent again");
    forwards.expire(Time(LINGER_MS - 1));
    assert_eq!(filled(&mut forwards), []);
    forwards.expire(Time(LINGER_MS));
    assert_eq!(filled(&mut forwards), [(3, Err(Failure::Unknown))]);
    assert_eq!(forwards.take_waiting().len(), 1, "the fourth is sent again");
}

#[test]
fn a_write_to_a_drained_node_keeps_its_known_outcome() {
    let (mut forwards, mut write) = (Forwards::new(1_000_000, 0), forward(1, true));
    write.id = Some(CommandId::named("set"));
    let id = insert(&mut forwards, write);
    forwards.handle_members(Time(0), &[(NODE, None)], |_| false);
    forwards.handle_status(&status(id, ForwardStatus::Moved, 6), Epoch(6), Time(0));
    assert!(!forwards.take_waiting()[0].may_be_executed());
}

#[test]
fn a_refused_write_is_unknown_if_an_earlier_attempt_was_lost() {
    let mut forwards = Forwards::new(1_000_000, 0);
    let [first, second, third] = [1, 2, 3].map(|number| {
        let mut write = forward(number, true);
        (write.id, write.was_sent) = (Some(CommandId::named("set")), number > 1);
        insert(&mut forwards, write)
    });
    for id in [first, second] {
        forwards.handle_status(&status(id, ForwardStatus::Down, 5), Epoch(5), Time(0));
    }
    forwards
        .handle_reply(third, b"-BUSY\r\n", true)
        .expect("in step");
    let expected = [
        (1, Failure::Down),
        (2, Failure::Unknown),
        (3, Failure::Unknown),
    ];
    assert_eq!(
        filled(&mut forwards),
        expected.map(|(number, why)| (number, Err(why)))
    );
}

#[test]
fn at_the_deadline_clients_are_told_what_is_known() {
    let mut forwards = Forwards::new(1_000_000, 0);
    for (number, why) in [(1, ForwardStatus::Down), (2, ForwardStatus::TryAgain)] {
        let id = insert(&mut forwards, forward(number, true));
        forwards.handle_status(&status(id, why, 4), Epoch(5), Time(0));
    }
    let id = insert(&mut forwards, forward(3, true));
    insert(&mut forwards, forward(4, true));
    forwards.handle_status(&status(id, ForwardStatus::Refused, 5), Epoch(5), Time(0));
    assert_eq!(filled(&mut forwards), [(3, Err(Failure::TooLong))]);
    forwards.expire(Time(FORWARD_MS_MAX - 1));
    assert!(filled(&mut forwards).is_empty());
    forwards.expire(Time(FORWARD_MS_MAX));
    let mut failed = filled(&mut forwards);
    failed.sort_by_key(|(number, _)| *number);
    let expected = [
        (1, Err(Failure::Down)),
        (2, Err(Failure::NotExecuted)),
        (4, Err(Failure::Unknown)),
    ];
    assert_eq!(failed, expected);
}

fn with_a_write_in_doubt() -> Forwards {
    let (mut forwards, mut write) = (Forwards::new(1 << 20, 7), forward(0, false));
    (write.id, write.args) = (
        Some(CommandId::named("incr")),
        Pending::of(&[b"INCR", b"key"]),
    );
    forwards.enter(&mut write);
    let id = forwards.reserve();
    forwards.name_write(id, &mut write, Time(0));
    forwards.put(id, write, Epoch(5));
    forwards.give_up(true, Time(50), |_| true);
    forwards
}

#[test]
fn only_the_primary_that_got_a_write_can_say_that_nobody_has_read_it() {
    for has_failed_over in [false, true] {
        let mut forwards = with_a_write_in_doubt();
        let inquiry = forwards.take_waiting().pop_front().expect("an inquiry");
        let id = put(&mut forwards, inquiry, 5);
        let inquiry = if has_failed_over {
            forwards.give_up(true, Time(60), |_| true);
            forwards.take_waiting().pop_front()
        } else {
            forwards.take(id)
        };
        let no_receipt = Reply::Bytes(b":1000\r\n".into());
        forwards.leave(&inquiry.expect("it is kept"), no_receipt);
        forwards.resolve_doubts(Time(100));
        let write = &forwards.take_waiting()[0];
        assert_eq!(
            write.stays_unknown_after(b"-OOM no room\r\n"),
            has_failed_over
        );
        assert!(!write.stays_unknown_after(b"-ERR no such key\r\n"));
    }
}

#[test]
fn what_a_minority_has_cancelled_is_repeated_only_in_that_branch() {
    let branch = |count| {
        Some((
            Epoch(5),
            Branch {
                count,
                founder: NODE,
            },
        ))
    };
    for (answering, is_idempotent, is_free) in
        [(2, false, false), (2, true, false), (1, false, true)]
    {
        let mut forwards = with_a_write_in_doubt();
        let mut inquiry = forwards.take_waiting().pop_front().expect("an inquiry");
        assert!(inquiry.enter_branch(branch(1)));
        // The very node that got the write knows that nobody has executed it.
        (inquiry.node, inquiry.epoch_sent) = (NodeId(answering), Epoch(5));
        forwards.leave(&inquiry, Reply::Bytes(b":1000\r\n".into()));
        forwards.resolve_doubts(Time(100));
        let write = &mut forwards.take_waiting()[0];
        write.is_idempotent = is_idempotent;
        let allowed = [branch(1), branch(2), None].map(|branch| write.enter_branch(branch));
        assert_eq!(allowed, [true, is_free, is_free]);
    }
}

#[test]
fn an_inquiry_outlasts_a_busy_script_and_proves_only_what_its_node_remembers() {
    for (known_ms, is_sent_again) in [(101, true), (100, false)] {
        let mut forwards = with_a_write_in_doubt();
        for answer in ["-BUSY script\r\n".to_owned(), format!(":{known_ms}\r\n")] {
            let inquiry = forwards.take_waiting().pop_front().expect("an inquiry");
            forwards.leave(&inquiry, Reply::Bytes(answer.into()));
            forwards.resolve_doubts(Time(100));
        }
        assert_eq!(
            forwards.take_waiting().iter().any(|one| one.may_write()),
            is_sent_again
        );
        assert_eq!(
            filled(&mut forwards) == [(0, Err(Failure::Unknown))],
            !is_sent_again
        );
    }
}

#[test]
fn commands_for_a_stalled_node_leave_room_to_keep_accepted_ones() {
    for args_bytes_max in [1_000, usize::MAX] {
        let mut forwards = Forwards::new(args_bytes_max, 0);
        while forwards.has_room(1) {
            insert(&mut forwards, forward(0, true));
        }
        assert!(forwards.has_room_to_keep());
    }
}

#[test]
fn commands_in_the_second_room_take_nothing_from_pipelines() {
    let (mut forwards, long) = (Forwards::new(1_000, 0), super::UNASKED_BYTES_MAX + 1);
    let [first, _] = [true, false].map(|has_room| {
        assert_eq!(forwards.has_room(1), has_room);
        assert!(
            !forwards.has_room_for_first(1, long, 0) && forwards.has_room_for_first(1, long, 100)
        );
        let mut forward = forward(0, true);
        forward.args = Pending::of(&[b"GET", &vec![0; long]]);
        insert(&mut forwards, forward)
    });
    assert!(!forwards.has_room_for_first(1, long, 100) && forwards.has_room_for_first(1, 1, 0));
    forwards.fail_at(first);
    assert!(forwards.has_room(1));
}

#[test]
fn a_late_reply_answers_no_later_command() {
    let mut forwards = Forwards::new(1_000_000, 0);
    let late = insert(&mut forwards, forward(0, true));
    forwards.fail_at(late);
    for _ in 0..=u16::MAX {
        let id = insert(&mut forwards, forward(1, true));
        assert_ne!(id, late);
        forwards
            .handle_reply(id, b"+OK\r\n", true)
            .expect("it is the first");
        forwards.take_filled();
    }
}

#[test]
fn pauses_of_a_link_are_bounded_and_count_for_no_deadline() {
    let mut forwards = Forwards::new(1 << 20, 0);
    let mut write = forward(0, false);
    write.id = Some(CommandId::named("getdel"));
    let may_pause =
        [PAUSED_MS_MAX - 1, PAUSED_MS_MAX].map(|ms| write.may_pause_link(Time(ms), false));
    assert_eq!(may_pause, [true, false]);
    insert(&mut forwards, write);
    forwards.allow_pauses(NODE);
    forwards.allow_pauses(NODE);
    forwards.expire(Time(FORWARD_MS_MAX + PAUSED_MS_MAX - 1));
    assert_eq!(filled(&mut forwards), []);
    forwards.expire(Time(FORWARD_MS_MAX + PAUSED_MS_MAX));
    assert_eq!(filled(&mut forwards), [(0, Err(Failure::Unknown))]);
}

#[test]
fn a_pop_that_needs_more_room_reserves_it_before_it_is_sent_again() {
    const BYTES: usize = 20 << 20;
    let budget = Budget::new(16 << 20, 1, Eviction::Never);
    let mut forwards = Forwards::new(1 << 20, 0);
    for _ in 0..2 {
        let mut pop = forward(0, false);
        pop.destination.target = Target::Reply(Output::default().reserve());
        pop.may_get_offer = true;
        let id = insert(&mut forwards, pop);
        let answer = format!("-NOROOM {BYTES}\r\n");
        forwards
            .handle_reply(id, answer.as_bytes(), true)
            .expect("in step");
    }
    assert!(forwards.take_filled().is_empty());
    forwards.check_integrity();
    let mut pops = forwards.take_waiting();
    let mut reserve = |index: usize, ms| pops[index].reserve_reply(&budget, Time(ms));
    assert_eq!(reserve(0, 0), Ok(()));
    assert_eq!(reserve(1, 0), Err(Denial::Wait));
    assert_eq!(reserve(1, FORWARD_MS_MAX), Err(Denial::Refuse));
    assert_eq!(budget.buffers_bytes(), BYTES);
    drop(pops);
    assert_eq!(budget.buffers_bytes(), 0);
}
