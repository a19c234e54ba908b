//! Strings that go to flash while they are replicated.

use std::sync::Arc;

use fulmar_cluster::replication::limits::MISSING_KEYS_MAX;
use fulmar_engine::flash::{Fetch, Header, Log, LogConfig};
use fulmar_engine::{Eviction, Time};
use fulmar_shard::{Budget, Fetched, Flash, Now};

use super::cases::{core, pair, pass_one, range_a};
use super::world::{ROOMY, World};

const COLD: &[u8] = b"{a}cold";

/// A primary and its follower, of which one has flash.
fn with_flash(node: usize) -> (World, Arc<Flash>) {
    let mut world = pair(ROOMY);
    let flash = add_flash(&mut world, node);
    (world, flash)
}

fn add_flash(world: &mut World, node: usize) -> Arc<Flash> {
    let config = LogConfig {
        file_bytes: 64 << 20,
        ..LogConfig::default()
    };
    let log = Log::new(Header::new(7, 64 << 20), config);
    let flash = Flash::new(log, &Budget::new(ROOMY.memory_bytes, 1, Eviction::Lru));
    world.nodes[node].shard_mut(range_a()).use_flash(&flash);
    flash
}

/// Afterwards only the disk has the string.
fn demote(world: &mut World, node: usize, flash: &Flash) {
    demote_all(world, node, &[COLD], flash);
}

fn demote_all(world: &mut World, node: usize, keys: &[impl AsRef<[u8]>], flash: &Flash) {
    let shard = world.nodes[node].shard_mut(range_a());
    for key in keys {
        assert!(shard.demote_now(&shard.cache().key(key.as_ref())));
    }
    shard.flush_flash();
    flash.log.unwritten.take();
    shard.trim_flash();
}

fn set_both(world: &mut World, value: &[u8]) {
    world.run(0, &[b"MSET", COLD, value, b"{a}warm", value]);
}

fn assert_not_mixed(world: &World) {
    let (cold, warm) = (world.value(1, COLD), world.value(1, b"{a}warm"));
    assert!(cold.is_none() || cold == warm, "{cold:?} beside {warm:?}");
}

#[test]
fn a_transaction_leaves_no_old_string_while_the_new_one_is_read() {
    let (mut world, flash) = with_flash(0);
    set_both(&mut world, b"old");
    world.settle();
    set_both(&mut world, b"new");
    demote(&mut world, 0, &flash);
    assert!(pass_one(&mut world));
    assert_not_mixed(&world);
    for (fetch, _) in flash.reads.take() {
        fetch.end(Some((*b"new").into()));
    }
    world.settle();
    assert_eq!(world.value(1, COLD), Some(b"new".to_vec()));
}

#[test]
fn an_older_write_to_a_string_on_flash_brings_no_transaction_early() {
    let (mut world, flash) = with_flash(0);
    set_both(&mut world, b"old");
    demote(&mut world, 0, &flash);
    for number in 0..5_000 {
        world.run(0, &[b"SET", format!("{{a}}{number}").as_bytes(), b"filler"]);
    }
    set_both(&mut world, b"new");
    while pass_one(&mut world) {
        assert_not_mixed(&world);
    }
    world.assert_copies_equal(0);
}

#[test]
fn a_follower_gets_each_change_of_a_long_string_on_its_flash_at_once() {
    let (mut world, flash) = with_flash(1);
    world.run(0, &[b"SET", COLD, &vec![b'c'; 20_000]]);
    world.settle();
    for _ in 0..3 {
        demote(&mut world, 1, &flash);
        world.run(0, &[b"APPEND", COLD, b"more"]);
        world.settle();
        world.assert_copies_equal(0);
    }
}

#[test]
fn a_follower_keeps_more_edited_strings_on_its_flash_than_it_can_ask_for_at_once() {
    let mut world = pair(ROOMY);
    let keys = Vec::from_iter((0..3 * MISSING_KEYS_MAX).map(|number| format!("{{a}}{number}")));
    for key in &keys {
        world.run(0, &[b"SET", key.as_bytes(), &[b'c'; 5_000]]);
    }
    world.settle();
    // The primary has not heard of this flash, as after the follower's restart.
    let flash = add_flash(&mut world, 1);
    for some in keys.chunks(100) {
        demote_all(&mut world, 1, some, &flash);
    }
    for key in &keys {
        world.run(0, &[b"EXPIRE", key.as_bytes(), b"999"]);
    }
    let (from, to) = (core(1), core(2));
    while world.send_batch(from, to) {
        let batch = world.pipe(from, to).batches.pop_front();
        world.deliver_batch(&batch.expect("it was sent"));
    }
    world.settle();
    world.assert_copies_equal(0);
}

#[test]
fn a_transaction_brings_its_strings_along_if_only_the_follower_has_flash() {
    let (mut world, flash) = with_flash(1);
    set_both(&mut world, &[b'c'; 5_000]);
    world.settle();
    demote(&mut world, 1, &flash);
    world.run_all(
        0,
        &["cold", "warm"].map(|key| format!("APPEND {{a}}{key} more")),
    );
    assert!(pass_one(&mut world));
    assert_eq!(world.value(1, COLD).map(|value| value.len()), Some(5_004));
}

#[test]
fn reads_that_share_strings_do_not_wait_for_each_other() {
    let (mut world, flash) = with_flash(0);
    // Each group takes a little over a 16th of the memory, and the shared one more.
    let len = ROOMY.memory_bytes / 16 / 10;
    let group = |name, count| Vec::from_iter((0..count).map(|one| format!("{{a}}{name}{one}")));
    let [shared, own @ ..] = [
        group("s", 13),
        group("x", 11),
        group("y", 11),
        group("z", 11),
    ];
    for key in shared.iter().chain(own.iter().flatten()) {
        world.run(0, &[b"SET", key.as_bytes(), &vec![b'v'; len]]);
        demote_all(&mut world, 0, &[key], &flash);
    }
    let shard = world.nodes[0].shard_mut(range_a());
    let mut waiting = Vec::from_iter(own.iter().map(|own| {
        let keys = shared.iter().chain(own);
        Vec::from_iter(keys.map(|key| (shard.index(), shard.cache().key(key.as_bytes()))))
    }));
    for ms in (0..5_000).step_by(100) {
        let (time, unix_ms) = (Time(ms), 1);
        waiting.retain(|stubs| {
            shard.trim_flash();
            let mut read = |fetch: Arc<Fetch>| fetch.end(Some(vec![b'v'; len].into()));
            let is_ready = (flash.admit(stubs, false, shard, time))
                .is_ok_and(|strings| flash.fetch(stubs, strings, shard, &mut read) == Fetched::All);
            if is_ready {
                Flash::release(stubs, shard);
            }
            !is_ready
        });
        shard.tick(Now { time, unix_ms });
    }
    assert_eq!(waiting.len(), 0);
}
