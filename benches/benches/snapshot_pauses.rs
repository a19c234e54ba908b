//! Measures how long a snapshot keeps a core from its clients: each step, with five million strings and a hash of ten
//! million fields, while both are written between the steps.
//!
//! `cargo bench -p fulmar-benches --bench snapshot_pauses`; `pauses` explains the columns. Run as a test, it uses a
//! thousand strings.

use fulmar_benches::{HASHER, VALUE, items_count, key_bytes};
use fulmar_cluster::{HomeTable, RANGES_COUNT, ShardIndex};
use fulmar_commands::execute;
use fulmar_commands::table::lookup;
use fulmar_engine::{Config, Time};
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_shard::{Now, Placement, RangeOf, Shard, Single};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::pauses::Rounds;

mod pauses;

const NOW: Now = Now {
    time: Time(1),
    unix_ms: 1_700_000_000_000,
};

/// Of three numbers, one stands for a string and two for fields.
fn write(number: u64, shard: &mut Shard, placement: &Placement<'_>) {
    let (name, mut reply) = (key_bytes(number), Vec::new());
    let args: &[&[u8]] = match number % 3 {
        0 => &[b"SET", &name, &VALUE],
        _ => &[b"HSET", b"hash", &name, &VALUE[..8]],
    };
    execute(
        lookup(args).expect("a command"),
        &Argv { args, staged: &[] },
        &mut [],
        &mut Single::new(shard, None, placement),
        NOW,
        &mut Encoder::new(&mut reply, RespVersion::Resp2),
    );
    assert_ne!(reply[0], b'-');
}

fn on_snapshots(rounds: &mut Rounds, numbers_count: u64) {
    let mut config = Config::new(2 << 30, HASHER);
    (config.ranges_count, config.range_of) = (RANGES_COUNT, RangeOf::Tag.for_engine());
    let shard = &mut Shard::new(ShardIndex(0), config, 1).expect("address space");
    let placement = Placement {
        homes: &HomeTable::even(1),
        hasher: HASHER,
        range_of: RangeOf::Tag,
    };
    (0..numbers_count).for_each(|number| write(number, shard, &placement));
    let (mut rng, mut ends) = (SmallRng::seed_from_u64(1), rounds.begin("begin or end"));
    for (name, writes_count) in [
        ("a step after 1 write", 1),
        ("a step after 128 writes", 128),
        ("a step after 1,024 writes", 1_024),
    ] {
        let mut steps = rounds.begin(name);
        ends.time(|| shard.begin_saving(1, fulmar_shard::snapshot::Format::Plain));
        while !(steps.time(|| shard.save_some(true, NOW, |_| 0))).expect("it catches up") {
            (0..writes_count)
                .for_each(|_| write(rng.random_range(0..numbers_count), shard, &placement));
        }
        ends.time(|| (shard.finish_saving(NOW, |_| 0), shard.end_saving()));
        rounds.end(steps);
    }
    rounds.end(ends);
}

fn main() {
    let items = items_count(5_000_000);
    println!("{items} strings and twice as many fields; times in us");
    Rounds::run(|rounds| on_snapshots(rounds, 3 * items));
}
