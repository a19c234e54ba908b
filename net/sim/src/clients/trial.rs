//! Finds out whether a command accepts some arguments, by executing it on a shard of its own.

use std::cell::RefCell;

use fulmar_cluster::{HomeTable, ShardIndex};
use fulmar_commands::execute;
use fulmar_commands::server::parse_eval;
use fulmar_commands::table::{CommandSpec, Handler};
use fulmar_engine::{Config, KeyHasher, Time};
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_shard::{Keyspace, Now, Placement, RangeOf, Shard, Single};

const HASHER: KeyHasher = KeyHasher::new([1, 2, 3, 4]);
const NOW: Now = Now {
    time: Time(1),
    unix_ms: 1,
};

thread_local! {
    /// It is empty between trials.
    static SHARD: RefCell<(Shard, HomeTable)> = {
        let mut config = Config::new(8 << 20, HASHER);
        (config.ranges_count, config.range_of) = (fulmar_cluster::RANGES_COUNT, RangeOf::Tag.for_engine());
        RefCell::new((Shard::new(ShardIndex(0), config, 1).expect("sane limits"), HomeTable::even(1)))
    };
}

pub(super) fn accepts(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    match spec.handler {
        _ if !spec.takes(args.len()) || spec.is_container() => false,
        Handler::Server(parse) => parse(args).is_ok(),
        Handler::Script => parse_eval(spec, args).is_ok(),
        Handler::Data(_) => SHARD.with_borrow_mut(|(shard, homes)| {
            let (hasher, range_of) = (HASHER, RangeOf::Tag);
            let placement = Placement {
                homes,
                hasher,
                range_of,
            };
            let shards = &mut Single::new(shard, None, &placement);
            let mut reply = Vec::new();
            let sink = &mut Encoder::new(&mut reply, RespVersion::Resp2);
            execute(
                spec,
                &Argv { args, staged: &[] },
                &mut [],
                shards,
                NOW,
                sink,
            );
            for key in spec.keys_in(args) {
                Keyspace::new(shards, NOW).entry(key).delete();
            }
            let text = String::from_utf8_lossy(&reply).to_lowercase();
            // These errors are about the shard, which is empty and alone.
            let causes = [
                "no such key",
                "key to exist",
                "are the same",
                "cluster support",
            ];
            !text.starts_with('-') || causes.iter().any(|cause| text.contains(cause))
        }),
    }
}
