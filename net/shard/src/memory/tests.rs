use fulmar_engine::flash::{Header, Log, LogConfig};
use fulmar_engine::{Cache, Config, Expiry, KeyHasher, Time};

use super::*;

impl Held for Cache {
    fn engine(&mut self, _: usize) -> Option<&mut Cache> {
        Some(self)
    }
}

#[test]
fn a_flood_begins_with_a_pause_and_ends_with_its_replies() {
    let budget = Budget::new(8 << 20, 1, Eviction::Never);
    let [mut commands, mut replies] =
        [Account::Commands, Account::Messages].map(|one| Charge::new(one, &budget));
    commands.set(40 << 20);
    assert_eq!(budget.pace_replies(Time(1_000)), Ok(()));
    for began_ms in [2_000, 3_000] {
        replies.set(30 << 20);
        let paces = [0, 199, 200].map(|ms| budget.pace_replies(Time(began_ms + ms)));
        assert_eq!(paces, [Denial::Wait, Denial::Wait, Denial::Refuse].map(Err));
        assert!(!budget.is_flooded() && budget.reply_offer() > 0);
        budget.note_flooded();
        assert!(budget.lacks_reply_room() && budget.reply_offer() == 0);
        replies.set(0);
        assert!(!budget.is_flooded());
        assert_eq!(budget.pace_replies(Time(began_ms + 300)), Ok(()));
    }
}

#[test]
fn the_room_for_a_reply_includes_what_a_volatile_policy_may_evict() {
    let room_with = |expiry| {
        let mut config = Config::new(8 << 20, KeyHasher::new([1, 2, 3, 4]));
        config.eviction = Eviction::VolatileLru;
        let budget = Budget::new(64 << 20, 1, config.eviction);
        let mut cache = Cache::new(config).expect("sane limits");
        for name in (0..10_000_u32).map(u32::to_le_bytes) {
            let _ = cache.set(&cache.key(&name), &[7; 1_000], expiry, Time(0));
        }
        budget.observe(0, &cache);
        budget.reply_room() - cache.unused_bytes()
    };
    assert_eq!(
        room_with(Expiry::At(Time(9_000))) - room_with(Expiry::Never),
        2 << 20
    );
}

/// A core does not sleep while room is being made.
#[test]
fn a_shard_with_nothing_to_evict_is_not_shrinking() {
    let mut config = Config::new(4 << 20, KeyHasher::new([1, 2, 3, 4]));
    config.eviction = Eviction::Never;
    let mut cache = Cache::new(config).expect("sane limits");
    for name in (0..10_000_u32).map(u32::to_le_bytes) {
        let _ = cache.set(&cache.key(&name), &[7; 1_000], Expiry::Never, Time(0));
    }
    let budget = Budget::new(0, 1, Eviction::Never);
    assert_eq!(
        budget.make_room(1 << 20, 2, &mut cache),
        Err(Shortage::Full)
    );
}

#[test]
fn room_for_some_pages_costs_only_one_long_value() {
    let config = Config::new(16 << 20, KeyHasher::new([1, 2, 3, 4]));
    let mut cache = Cache::new(config).expect("sane limits");
    for name in (0..20_u32).map(u32::to_le_bytes) {
        let stored = cache.set(&cache.key(&name), &vec![7; 1 << 20], Expiry::Never, Time(0));
        assert_eq!(stored, Ok(()));
    }
    cache.give_up(usize::MAX);
    let (budget, count) = (Budget::new(0, 1, Eviction::Lru), cache.len());
    assert_eq!(budget.make_room(512 << 10, usize::MAX, &mut cache), Ok(()));
    assert_eq!(cache.len(), count - 1);
}

#[test]
fn a_deferred_limit_takes_the_gaps_between_items() {
    let config = Config::new(64 << 20, KeyHasher::new([1, 2, 3, 4]));
    let mut shard = crate::Shard::new(crate::ShardIndex(0), config, 1).expect("sane limits");
    let cache = &mut shard.cache;
    for name in (0..12_000_u32).map(u32::to_le_bytes) {
        cache
            .set(&cache.key(&name), &[7; 4_000], Expiry::Never, Time(0))
            .expect("it fits");
    }
    for name in (0..12_000_u32)
        .filter(|number| number % 4 > 0)
        .map(u32::to_le_bytes)
    {
        cache.delete(&cache.key(&name), Time(0));
    }
    let budget = Budget::new(64 << 20, 1, Eviction::Lru);
    budget.free.store(0, Relaxed);
    budget.set_deferring(true);
    budget.set_limit(16 << 20);
    while budget.repay_deferred(&mut shard) {
        assert!(budget.available() >= 0);
    }
    budget.set_deferring(false);
    assert_eq!((shard.cache.len(), budget.available() >= 0), (3_000, true));
}

#[test]
fn a_buffer_is_in_its_account_until_it_is_dropped() {
    let budget = Budget::new(64 << 20, 1, Eviction::Lru);
    let mut buffer = Buffer::new(vec![0; 100], Account::Replication, Some(&budget));
    buffer.extend_from_slice(&[0; 20]);
    let (taken, message) = (
        buffer.take(),
        Buffer::new(vec![0; 7], Account::Messages, Some(&budget)),
    );
    assert_eq!(budget.bytes_of(Account::Replication), 120);
    assert_eq!(
        (budget.buffers_bytes(), budget.in_transit_bytes()),
        (127, 7)
    );
    drop((taken, message));
    assert_eq!(
        (budget.available(), budget.in_transit_bytes()),
        (64 << 20, 0)
    );
}

#[test]
fn a_refused_reservation_leaves_the_charge_as_it_was() {
    let budget = Budget::new(64 << 20, 1, Eviction::Lru);
    let mut charge = Charge::new(Account::Commands, &budget);
    charge.set(5);
    for purpose in [
        Purpose::Work,
        Purpose::Reply,
        Purpose::ReplyInSteps,
        Purpose::ReplyPart,
    ] {
        assert_eq!(
            charge.reserve(usize::MAX, purpose, &mut ()),
            Err(Shortage::Full)
        );
    }
    assert_eq!(budget.buffers_bytes(), 5);
    assert_eq!(
        charge.reserve(100 << 20, Purpose::OnlyCopy, &mut ()),
        Ok(())
    );
    assert_eq!(budget.buffers_bytes(), 5 + (100 << 20));
}

#[test]
fn clients_take_turns_while_much_is_in_transit_and_wait_for_five_seconds() {
    let budget = Budget::new(64 << 20, 1, Eviction::Lru);
    let mut charge = Charge::new(Account::Connections, &budget);
    let mut admit = |transit: &mut Transit, ms| {
        budget.admit(Input::Command, 1, &mut charge, transit, &mut (), Time(ms))
    };
    let (first, second) = &mut (Transit::default(), Transit::default());
    first.set(9 << 20, &budget);
    second.set(9 << 20, &budget);
    for (ms, denial) in [
        (1, Denial::Wait),
        (5_000, Denial::Wait),
        (5_001, Denial::Refuse),
    ] {
        assert_eq!((admit(first, ms), admit(second, ms)), (Ok(()), Err(denial)));
    }
    first.set(0, &budget);
    assert_eq!(admit(second, 5_002), Ok(()));
}

#[test]
fn a_full_node_pauses_a_link_once_for_the_same_unread_replies() {
    let budget = Budget::new(64 << 20, 1, Eviction::Lru);
    let delays = |ms| budget.pace_write_reply(Time(ms)) == Err(Denial::Wait);
    let mut unread = Charge::new(Account::Messages, &budget);
    unread.set(20 << 20);
    assert!(!delays(0), "much is free");
    // As if the items had made room for the replies.
    budget.free.store(0, Relaxed);
    let delayed = [0, 199, 200, 900].map(delays);
    assert_eq!(delayed, [true, true, false, false]);
    unread.set(0);
    budget.free.store(0, Relaxed);
    assert!(!delays(900), "one reply always goes on");
    unread.set(5 << 20);
    assert!(delays(900));
}

#[test]
fn a_link_waits_a_moment_for_the_disk() {
    let config = Config::new(8 << 20, KeyHasher::new([1, 2, 3, 4]));
    let mut cache = Cache::new(config).expect("sane limits");
    let log_config = LogConfig {
        file_bytes: 64 << 20,
        ..LogConfig::default()
    };
    // Nothing writes its segments.
    cache.use_flash(Log::new(Header::new(7, 64 << 20), log_config));
    let noise: Vec<u8> = (0..500_u32)
        .flat_map(|number| number.wrapping_mul(0x9e37_79b9).to_le_bytes())
        .collect();
    let is_behind = (0..9_000_u32).map(u32::to_le_bytes).any(|name| {
        let stored = cache.set(&cache.key(&name), &noise, Expiry::Never, Time(0));
        stored.is_ok() && cache.awaits_flash()
    });
    assert!(is_behind);

    for kind in [Input::NodeData, Input::ReadReply, Input::WriteReply] {
        let budget = Budget::new(64 << 20, 1, Eviction::Lru);
        let mut buffers = Charge::new(Account::Connections, &budget);
        buffers.set(5 << 20);
        budget.free.store(-5 << 20, Relaxed);
        let mut transit = Transit::default();
        let waits = [0, 199, 200].map(|ms| {
            let admitted = budget.admit(kind, 1, &mut buffers, &mut transit, &mut cache, Time(ms));
            admitted == Err(Denial::Wait)
        });
        assert_eq!(waits, [true, true, false], "{kind:?}");
    }
}

#[test]
fn the_replies_behind_a_refused_one_do_not_wait_in_turn() {
    let budget = Budget::new(64 << 20, 1, Eviction::Lru);
    let (mut unread, mut link) = (Transit::default(), Transit::default());
    unread.set(17 << 20, &budget);
    let mut charge = Charge::new(Account::Connections, &budget);
    let waits = [0, 200, 201, 399, 400].map(|ms| {
        budget.admit(
            Input::ReadReply,
            1,
            &mut charge,
            &mut link,
            &mut (),
            Time(ms),
        ) == Err(Denial::Wait)
    });
    assert_eq!(waits, [true, false, false, false, true]);
    let mut admit = |kind, ms| budget.admit(kind, 1, &mut charge, &mut link, &mut (), Time(ms));
    assert_eq!(admit(Input::StringReply, 600), Err(Denial::Refuse));
    assert_eq!(admit(Input::NodeData, 601), Err(Denial::Wait));
}

#[test]
fn a_full_node_admits_some_clients_and_keeps_the_place_of_one_that_leaves() {
    let budget = Budget::new(64 << 20, 1, Eviction::Never);
    let mut clients = Vec::from_iter((0..8).map(|_| budget.admit_client(1 << 20)));
    assert_eq!(budget.charged_bytes(), 7 << 20);
    let mut rest = Charge::new(Account::Commands, &budget);
    rest.set(budget.available().unsigned_abs());
    clients.extend((0..5).map(|_| budget.admit_client(1 << 20)));
    assert_eq!(clients.iter().flatten().count(), 8 + 3);
    clients[2] = None;
    assert_eq!(budget.available(), 0);
    assert!(budget.admit_client(1 << 20).is_some());
    clients.clear();
    assert_eq!(budget.charged_bytes(), rest.bytes());
}

#[test]
fn reads_that_have_waited_long_for_leases_go_on_one_by_one() {
    let (budget, mut transit) = (
        Budget::new(64 << 20, 1, Eviction::Never),
        Transit::default(),
    );
    transit.waits_since = Some(Time(0));
    let goes_on = [4_999, 5_000, 5_001, 5_200].map(|ms| budget.may_lease_late(&transit, Time(ms)));
    assert_eq!(goes_on, [false, true, false, true]);
}

#[test]
fn the_read_that_has_waited_longest_for_leases_goes_first() {
    let budget = Budget::new(64 << 20, 1, Eviction::Never);
    let goes_on = |since, now| {
        let mut transit = Transit::default();
        transit.waits_since = Some(Time(since));
        budget.may_lease_late(&transit, Time(now))
    };
    let (mut waiting, mut served) = (vec![40, 30, 20, 10, 0], Vec::new());
    for now in 5_000..6_000 {
        // One client leaves just before its turn.
        waiting.retain(|&since| (since, now) != (30, 5_500));
        let going = waiting.extract_if(.., |since| goes_on(*since, now));
        served.extend(going.map(|since| (since, now)));
    }
    assert_eq!(served, [(0, 5_000), (10, 5_200), (20, 5_400), (40, 5_800)]);
}
