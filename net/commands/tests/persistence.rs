//! Snapshots and RDB files have the state of the shard that they were made of.

use std::collections::BTreeMap;

use fastrand::Rng;
use fulmar_commands::dump_libraries;
use fulmar_commands::rdb::{Damage, Dialect, Entry, Writer};

use crate::store::Store;

const ROOMY: usize = 256 << 20;
const KINDS: [&str; 6] = ["string", "hash", "set", "zset", "list", "stream"];
/// Two keys of each kind are large.
const KEYS_PER_KIND: usize = 300;

impl Store {
    fn ask(&mut self, line: &str) -> String {
        let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        String::from_utf8_lossy(&self.run(&args)).into_owned()
    }

    fn pass(&mut self, ms: u16) {
        self.now.time.0 += u64::from(ms);
        self.now.unix_ms += i64::from(ms);
    }

    /// Of the first database.
    fn contents(&mut self) -> BTreeMap<String, (String, String)> {
        let mut content = |key: String| {
            let value = match self.ask(&format!("TYPE {key}")).trim() {
                "+hash" => {
                    let deadlines = self.ask(&format!("HPEXPIRETIME {key} FIELDS 3 0 1 2"));
                    sorted(&self.ask(&format!("HGETALL {key}")), 4) + &deadlines
                }
                "+set" => sorted(&self.ask(&format!("SMEMBERS {key}")), 2),
                "+zset" => self.ask(&format!("ZRANGE {key} 0 -1 WITHSCORES")),
                "+list" => self.ask(&format!("LRANGE {key} 0 -1")),
                "+stream" => {
                    self.ask(&format!("XRANGE {key} - +")) + &self.ask(&format!("XPENDING {key} g"))
                }
                _ => self.ask(&format!("GET {key}")),
            };
            let deadline = self.ask(&format!("PEXPIRETIME {key}"));
            (key, (value, deadline))
        };
        keys().map(&mut content).collect()
    }
}

fn keys() -> impl Iterator<Item = String> {
    (KINDS.iter()).flat_map(|kind| (0..KEYS_PER_KIND).map(move |number| format!("{kind}{number}")))
}

/// An array whose elements, of so many lines each, have no order.
fn sorted(reply: &str, lines_count: usize) -> String {
    let lines: Vec<_> = reply.lines().skip(1).collect();
    let mut elements: Vec<_> = lines.chunks(lines_count).map(<[_]>::concat).collect();
    elements.sort();
    elements.concat()
}

fn add(kind: &str, key: &str, name: usize) -> String {
    let text = format!("{name:040}");
    match kind {
        "string" => format!("APPEND {key} {text}{text}"),
        "hash" => format!("HSET {key} {name} {text}"),
        "set" => format!("SADD {key} {text}"),
        "zset" => format!("ZADD {key} {} {text}", name % 97),
        "list" => format!("RPUSH {key} {text}"),
        _ => format!("XADD {key} * field {text}"),
    }
}

fn filled() -> Store {
    let mut store = Store::new(ROOMY);
    for (kind, number) in KINDS
        .iter()
        .flat_map(|kind| (0..KEYS_PER_KIND).map(move |n| (kind, n)))
    {
        for name in 0..if number < 2 { 4_000 } else { 3 } {
            store.ask(&add(kind, &format!("{kind}{number}"), name));
        }
    }
    store
}

fn random_write(rng: &mut Rng) -> String {
    let (kind, name) = (KINDS[rng.usize(..KINDS.len())], rng.usize(..4_500));
    let count = if rng.bool() { 2 } else { KEYS_PER_KIND };
    let [key, other] = [count, KEYS_PER_KIND].map(|count| format!("{kind}{}", rng.usize(..count)));
    match (rng.u16(..1_000), kind) {
        (0, _) => "SWAPDB 0 1".to_owned(),
        (1, _) if rng.u8(..8) == 0 => "FLUSHDB".to_owned(),
        (1..4, _) => format!("RENAME {key} {other}"),
        (4..7, _) => format!("COPY {key} {other} REPLACE"),
        (7..9, _) => format!("MOVE {key} 1"),
        (9..30, _) => format!("DEL {other}"),
        (30..50, _) => format!("PEXPIRE {other} {}", rng.u32(..300)),
        (50..80, _) => format!("PEXPIRE {key} {}", rng.u32(2_000..1_000_000)),
        (80..100, _) => format!("PERSIST {key}"),
        (100..200, _) => format!("TOUCH {other}"),
        (200..600, _) => add(kind, &key, name),
        (_, "string") => format!("SETRANGE {key} {} x", 50 * name),
        (..700, "hash") => format!("HPEXPIRE {key} {} FIELDS 1 {}", rng.u32(1..9_000), name % 3),
        (_, "hash") => format!("HDEL {key} {name}"),
        (_, "set") => format!("SREM {key} {name:040}"),
        (_, "zset") => format!("ZPOPMIN {key}"),
        (..700, "list") => format!("LSET {key} {name} changed"),
        (..800, "list") => format!("LMOVE {key} {other} RIGHT LEFT"),
        (_, "list") => format!("LPOP {key}"),
        (..700, _) => format!("XGROUP CREATE {key} g 0"),
        (..900, _) => format!("XREADGROUP GROUP g c COUNT 2 STREAMS {key} >"),
        _ => format!("XTRIM {key} MAXLEN {}", 3_000 + name),
    }
}

#[track_caller]
fn assert_same(one: &mut Store, two: &mut Store, what: &str) {
    for ((key, value), (_, other)) in one.contents().into_iter().zip(two.contents()) {
        assert!(
            value == other,
            "{what}: {key} has {:.200?} and {:.200?}",
            format!("{value:?}"),
            format!("{other:?}")
        );
    }
}

#[test]
fn a_snapshot_under_writes_has_the_state_at_its_end() {
    for seed in 0..4 {
        let (mut store, rng) = (filled(), &mut Rng::with_seed(seed));
        store.begin_saving();
        for _ in 0..40 * (seed + 1) {
            (0..rng.u8(..40)).for_each(|_| drop(store.ask(&random_write(rng))));
            store.pass(rng.u16(..30));
            store.save_some();
        }
        let (file, mut loaded) = (store.finish_saving(), Store::new(ROOMY));
        store.pass(500);
        loaded.now.unix_ms = store.now.unix_ms;
        loaded.load(file).expect("it is whole");
        for database in 0..2 {
            assert_same(
                &mut store,
                &mut loaded,
                &format!("seed {seed}, database {database}"),
            );
            store.ask("SWAPDB 0 1");
            loaded.ask("SWAPDB 0 1");
        }
    }
}

#[test]
fn keys_that_a_swap_evicts_leave_the_snapshot() {
    let (mut store, mut loaded) = (Store::new(4 << 20), Store::new(ROOMY));
    for number in 0..100_000 {
        store.ask(&format!("SET {number} 12345678901234567890"));
    }
    store.begin_saving();
    while !store.save_some() {}
    // Values of another size make the engine empty pages, which each swap continues.
    for number in 0..1_000 {
        store.ask(&format!("SETRANGE long{number} 500 x"));
        store.ask("SWAPDB 0 1");
    }
    while !store.save_some() {}
    loaded.load(store.finish_saving()).expect("it is whole");
    assert_eq!(loaded.ask("DBSIZE"), store.ask("DBSIZE"));
}

#[test]
fn with_less_memory_the_most_recently_used_are_loaded() {
    const COUNT: usize = 100_000;
    let (mut store, mut smaller) = (Store::new(ROOMY), Store::new(8 << 20));
    (0..COUNT).for_each(|number| drop(store.ask(&format!("SET {number:05} {number:0150}"))));
    for number in 0..COUNT / 10 {
        store.pass(u16::from(number == 0) * 60_000);
        store.ask(&format!("GET {number:05}"));
    }
    store.begin_saving();
    smaller.load(store.finish_saving()).expect("it is whole");
    let by_age = (COUNT / 10..COUNT).chain(0..COUNT / 10);
    let are_there: Vec<_> = by_age
        .map(|number| smaller.ask(&format!("EXISTS {number:05}")) == ":1\r\n")
        .collect();
    let count = are_there.iter().filter(|&&is_there| is_there).count();
    assert!((COUNT / 5..COUNT * 3 / 4).contains(&count), "{count}");
    assert!(
        are_there.is_sorted(),
        "an older item was kept in place of a newer one"
    );
}

#[test]
fn a_snapshot_with_any_byte_changed_or_missing_is_refused() {
    let mut store = Store::new(ROOMY);
    KINDS
        .iter()
        .for_each(|kind| drop(store.ask(&add(kind, kind, 1))));
    store.begin_saving();
    let (file, mut other) = (store.finish_saving(), Store::new(ROOMY));
    for at in 0..file.len() {
        let mut changed = file.clone();
        changed[at] ^= 0x11;
        for damaged in [changed, file[..at].to_vec()] {
            assert!(other.load(damaged).is_err(), "byte {at}");
            assert_eq!(other.ask("DBSIZE"), ":0\r\n");
        }
    }
}

fn export(store: &mut Store, dialect: Dialect) -> Vec<u8> {
    let mut writer =
        Writer::new(Vec::new(), dialect, &dump_libraries([].into_iter())).expect("no libraries");
    for key in keys() {
        let reply = store.run(&[b"DUMP", key.as_bytes()]);
        let start = reply
            .iter()
            .position(|&byte| byte == b'\n')
            .expect("a line")
            + 1;
        let deadline = store.ask(&format!("PEXPIRETIME {key}"))[1..]
            .trim()
            .parse()
            .ok()
            .filter(|&ms| ms > 0);
        let entry = Entry {
            database: 0,
            key: key.into(),
            deadline,
            idle_seconds: None,
        };
        if let Some(payload) = reply.get(start..reply.len() - 2) {
            writer.add(&entry, payload).expect("it is valid");
        }
    }
    writer.finish().expect("it is in memory");
    std::mem::take(writer.output())
}

#[test]
fn an_export_is_imported_with_its_large_values_in_parts() {
    let (mut store, rng) = (filled(), &mut Rng::with_seed(1));
    let writes = std::iter::repeat_with(|| random_write(rng)).filter(|line| !line.contains("DB"));
    writes.take(1_000).for_each(|line| drop(store.ask(&line)));
    let keys_count: usize = store.ask("DBSIZE")[1..].trim().parse().expect("a number");
    for dialect in [Dialect::Redis, Dialect::Valkey] {
        let mut other = Store::new(ROOMY);
        let (parts_count, refused_count) = other
            .import(&export(&mut store, dialect))
            .expect("it is whole");
        assert!(
            parts_count > keys_count + 10 && refused_count == 0,
            "{parts_count} and {refused_count}"
        );
        assert_same(&mut store, &mut other, &format!("{dialect:?}"));
    }
}

#[test]
fn an_rdb_file_that_claims_huge_lengths_is_refused_at_once() {
    let huge = b"\x81\x00\x00\x7f\xff\xff\xff\xff\xff";
    for start in [
        &b"\x00"[..],
        b"\x00\x01k",
        b"\x04\x01k",
        b"\x00\x01k\xc3",
        b"\x15\x01k",
        b"\xf5",
        b"\xf2\x01",
    ] {
        let file = [b"REDIS0012", start, huge, huge, &[0; 1_000]].concat();
        let refusal = Store::new(ROOMY)
            .import(&file)
            .expect_err("it is too short");
        assert!(
            matches!(refusal, Damage::Truncated(..40)),
            "{start:?}: {refusal}"
        );
    }
}

/// The layout is that of Redis 8.10.
#[test]
fn hashes_with_a_template_are_plain_hashes() {
    let template = b"\xf2\x05\x02\x01a\x02bb";
    let plain = b"\x20\x03one\x05\x01x\xc0\x07";
    let packed = b"\x1e\x03two\x0e\x0e\0\0\0\x03\0\x05\x01\x81y\x02\x09\x01\xff";
    let mut store = Store::new(ROOMY);
    let file = [&b"REDIS0015"[..], template, plain, packed, b"\xff", &[0; 8]].concat();
    assert_eq!(store.import(&file).expect("it is whole"), (2, 0));
    assert_eq!(store.ask("HMGET one a bb"), "*2\r\n$1\r\nx\r\n$1\r\n7\r\n");
    assert_eq!(store.ask("HMGET two a bb"), "*2\r\n$1\r\ny\r\n$1\r\n9\r\n");
}
