use fulmar_cluster::{Incarnation, NodeId, Time};
use fulmar_protocol::node::Purpose;

use super::{Delivery, Ended, LINK_BYTES_MAX, LinkAction, LinkName, Links, PROBED_MS_MAX, Remote};
use crate::host::ConnectionId;

const NODE: LinkName = LinkName {
    remote: Remote::Node(NodeId(5)),
    purpose: Purpose::Forward,
    relay: None,
};
const ID: ConnectionId = ConnectionId::new(3, 1);

fn say(links: &mut Links, now: Time, text: &[u8]) -> bool {
    let writer = links.writer(NODE, now);
    writer.map(|out| out.extend_from_slice(text)).is_some()
}

/// An open link whose timeouts were checked at `now`.
fn open(now: Time) -> Links {
    let mut links = Links::default();
    links.want(NODE, now);
    links.take_wanted(now);
    links.connected(NODE, ID, now);
    links.opened(ID, Time(0));
    links.check_timeouts(now);
    links
}

/// The actions for the link at these ticks.
fn actions_at(links: &mut Links, ticks: std::ops::RangeInclusive<u64>) -> Vec<(u64, LinkAction)> {
    let mut actions = Vec::new();
    for tick in ticks {
        let found = links.check_timeouts(Time(tick * 100)).into_iter();
        actions.extend(found.map(|(id, action, ended)| {
            assert_eq!((id, ended.name), (ID, NODE));
            (tick * 100, action)
        }));
    }
    actions
}

#[test]
fn frames_wait_for_the_greeting_and_go_in_order() {
    let mut links = Links::default();
    assert!(links.take_wanted(Time(0)).is_empty(), "nothing to say");
    assert!(say(&mut links, Time(0), b"one"));
    assert_eq!(links.take_wanted(Time(0)), [NODE]);
    assert!(links.take_wanted(Time(0)).is_empty(), "once");
    links.connected(NODE, ID, Time(0));
    assert!(say(&mut links, Time(1), b" two"));
    links.flush(Time(0), |_, _| panic!("not open yet"));
    links.opened(ID, Time(0));
    let mut sent = Vec::new();
    links.flush(Time(0), |id, out| {
        assert_eq!(id, ID);
        sent.append(out);
        0
    });
    assert_eq!(sent, b"one two");
    links.flush(Time(0), |_, _| panic!("all was sent"));
}

#[test]
fn purposes_have_links_of_their_own() {
    let mut links = open(Time(0));
    let control = Remote::Node(NodeId(5)).link_for(Purpose::Control);
    links.writer(control, Time(0)).expect("room").push(b'x');
    links.flush(Time(0), |_, _| panic!("the other one is open"));
    assert_eq!(links.take_wanted(Time(0)), [control]);
}

#[test]
fn pauses_double_up_to_a_second_and_end_with_a_success() {
    let mut links = Links::default();
    let mut now = Time(1_000);
    for pause_ms in [50, 100, 200, 400, 800, 1_000, 1_000] {
        assert!(say(&mut links, now, b"x"));
        assert_eq!(links.take_wanted(now).len(), 1);
        links.failed(NODE, now);
        assert!(!say(&mut links, now.plus_ms(pause_ms - 1), b"x"));
        now = now.plus_ms(pause_ms);
    }
    assert!(say(&mut links, now, b"x"));
    links.take_wanted(now);
    links.connected(NODE, ID, now);
    links.opened(ID, Time(0));
    let ended = Ended {
        name: NODE,
        was_open: true,
    };
    assert_eq!(links.ended(ID, false, now), Some(ended));
    assert_eq!(links.ended(ID, false, now), None, "it is no link any more");
    assert!(say(&mut links, now.plus_ms(50), b"x"));
}

#[test]
fn a_slow_connect_is_repeated_on_further_sockets() {
    let mut links = Links::default();
    links.want(NODE, Time(0));
    let times = (0..1_000).step_by(50);
    let begun = times.filter(|&at| links.take_wanted(Time(at)) == [NODE]);
    assert_eq!(begun.collect::<Vec<u64>>(), [0, 100, 200, 300, 400]);
    assert!(links.is_connecting(NODE));
    links.connected(NODE, ID, Time(1_000));
    assert!(!links.is_connecting(NODE), "the others are of no use");
}

#[test]
fn a_link_that_still_delivers_is_not_silent() {
    let mut links = open(Time(0));
    assert!(say(&mut links, Time(0), b"x"));
    links.flush(Time(0), |_, out| std::mem::take(out).len() - 1);
    let mut broken_at = None;
    for now in (100..=10_000).step_by(100).map(Time) {
        links.note_delivery(now, |_| {
            Some(Delivery {
                is_receiver_full: false,
                acknowledged_bytes: now.0.min(4_000),
                is_in_flight: true,
            })
        });
        let actions = links.check_timeouts(now);
        links.start_detours(now, || vec![NodeId(6)]);
        let has_detour = links
            .take_wanted(now)
            .iter()
            .any(|name| name.relay.is_some());
        assert!(!has_detour || now.0 >= 4_300, "{now:?}");
        if actions
            .iter()
            .any(|(_, action, _)| *action == LinkAction::Break)
        {
            broken_at.get_or_insert(now);
        }
    }
    assert_eq!(broken_at, Some(Time(7_000)));
}

#[test]
fn a_slow_node_keeps_its_link_while_pings_arrive() {
    // This core's first tick, until when packets arrive, and when the detour starts.
    for (first, cut, expected) in [
        (100, 0, 300),
        (400, 0, 600),
        (100, 600, 900),
        (400, u64::MAX, PROBED_MS_MAX + 200),
    ] {
        let mut links = open(Time(0));
        assert!(say(&mut links, Time(0), b"x"));
        links.flush(Time(0), |_, out| std::mem::take(out).len() - 1);
        let mut acknowledged_bytes = 0;
        let started = (first..3_000).step_by(100).map(Time).find(|&now| {
            links.note_delivery(now, |_| {
                Some(Delivery {
                    is_receiver_full: false,
                    acknowledged_bytes,
                    is_in_flight: now.0 > cut,
                })
            });
            let is_pinged = !links.check_timeouts(now).is_empty();
            acknowledged_bytes += u64::from(is_pinged && now.0 < cut);
            links.start_detours(now, || vec![NodeId(6)]);
            !links.take_wanted(now).is_empty()
        });
        assert_eq!(started, Some(Time(expected)), "cut at {cut}");
    }
}

#[test]
fn a_link_to_a_busy_node_is_not_idle() {
    for is_busy in [false, true] {
        let mut links = open(Time(0));
        links.busy.extend(is_busy.then_some(NodeId(5)));
        let leaves = (0..70_000).step_by(100).map(Time).any(|now| {
            links.heard(ID, now);
            links
                .check_timeouts(now)
                .iter()
                .any(|(_, action, _)| *action == LinkAction::Leave)
        });
        assert_eq!(leaves, !is_busy);
    }
}

#[test]
fn a_refusal_is_not_asked_for_again_at_once() {
    let mut links = open(Time(0));
    let ended = links.ended(ID, true, Time(0)).expect("it was one");
    assert!(!ended.was_open, "nothing that was sent was taken");
    assert!(!say(&mut links, Time(1_999), b"x"));
    assert!(say(&mut links, Time(2_000), b"x"));
}

#[test]
fn links_to_former_members_are_forgotten_when_their_pause_is_over() {
    let mut links = open(Time(0));
    links.ended(ID, true, Time(0));
    links.retain(Time(1_999), |_| false);
    assert!(!say(&mut links, Time(1_999), b"x"), "the pause lasts");
    links.retain(Time(2_000), |_| true);
    assert_eq!(links.links.len(), 1);
    links.retain(Time(2_000), |_| false);
    assert!(links.links.is_empty());
}

#[test]
fn what_waits_is_bounded_and_what_is_sent_counts() {
    let mut links = open(Time(0));
    assert!(say(&mut links, Time(0), &vec![0; LINK_BYTES_MAX]));
    assert!(!say(&mut links, Time(0), b"x"));
    links.flush(Time(0), |_, out| std::mem::take(out).len());
    assert!(!say(&mut links, Time(0), b"x"), "it is being sent");
    links.flush(Time(0), |_, _| LINK_BYTES_MAX - 1);
    assert!(say(&mut links, Time(0), b"x"));
}

#[test]
fn a_quiet_link_is_pinged_once_and_broken_if_nobody_answers() {
    let mut links = open(Time(0));
    assert!(actions_at(&mut links, 0..=24).is_empty());
    assert_eq!(actions_at(&mut links, 25..=40), [(2_500, LinkAction::Ping)]);
    links.heard(ID, Time(4_000));
    assert_eq!(actions_at(&mut links, 41..=84), [(6_500, LinkAction::Ping)]);
    assert_eq!(
        actions_at(&mut links, 85..=100),
        [(8_500, LinkAction::Break)]
    );
    assert!(!links.want(NODE, Time(10_000)));
    assert_eq!(links.take_wanted(Time(10_000)).len(), 1);
}

#[test]
fn what_waits_for_a_node_that_is_cut_never_goes() {
    let mut links = open(Time(0));
    assert!(say(&mut links, Time(0), b"x"));
    let ended = Ended {
        name: NODE,
        was_open: true,
    };
    let other = links.cut(NodeId(6), Time(1));
    assert!(other.is_empty(), "{other:?}");
    assert_eq!(links.cut(NodeId(5), Time(1)), [(Some(ID), ended)]);
    assert!(say(&mut links, Time(60), b"y"));
    let ended = Ended {
        name: NODE,
        was_open: false,
    };
    assert_eq!(links.cut(NodeId(5), Time(61)), [(None, ended)]);
    assert!(links.take_wanted(Time(2_000)).is_empty(), "nothing waits");
}

#[test]
fn a_core_that_slept_hears_first() {
    let mut links = open(Time(0));
    assert!(actions_at(&mut links, 100..=124).is_empty());
    assert_eq!(
        actions_at(&mut links, 125..=125),
        [(12_500, LinkAction::Ping)]
    );
}

#[test]
fn a_greeting_that_is_never_over_is_broken() {
    let mut links = Links::default();
    links.want(NODE, Time(0));
    links.take_wanted(Time(0));
    links.connected(NODE, ID, Time(0));
    links.check_timeouts(Time(0));
    assert_eq!(actions_at(&mut links, 0..=30), [(3_000, LinkAction::Break)]);
}

#[test]
fn a_link_without_a_use_is_left_and_one_that_is_wanted_stays() {
    let mut links = open(Time(0));
    let is_left = |links: &mut Links, is_wanted: bool| {
        let mut last = Vec::new();
        for tick in 1..=600 {
            let now = Time(tick * 100);
            links.heard(ID, now);
            if is_wanted {
                assert!(links.want(NODE, now));
            }
            last = links.check_timeouts(now);
            assert!(last.is_empty() || tick == 600);
        }
        last.iter()
            .any(|(_, action, _)| *action == LinkAction::Leave)
    };
    assert!(!is_left(&mut links, true));
    let mut links = open(Time(0));
    assert!(is_left(&mut links, false));
    assert!(
        say(&mut links, Time(60_000), b"x"),
        "it may come back at once"
    );
    assert_eq!(links.take_wanted(Time(60_000)).len(), 1);
}

#[test]
fn a_link_to_an_earlier_start_of_its_node_is_broken() {
    let mut links = open(Time(0));
    links.note_incarnation(ID, Incarnation(2));
    for (tick, latest) in [(1, None), (2, Some(1)), (3, Some(2))] {
        links.renew_outdated(|_| latest.map(Incarnation));
        assert_eq!(actions_at(&mut links, tick..=tick), []);
    }
    links.renew_outdated(|_| Some(Incarnation(3)));
    assert_eq!(actions_at(&mut links, 4..=4), [(400, LinkAction::Break)]);
    links.renew_outdated(|_| Some(Incarnation(3)));
    links.want(NODE, Time(2_000));
    links.take_wanted(Time(2_000));
    links.connected(NODE, ID, Time(2_000));
    links.opened(ID, Time(2_000));
    assert_eq!(actions_at(&mut links, 20..=20), [], "the next one stays");
}
