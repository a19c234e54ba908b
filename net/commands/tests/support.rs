//! Executes one command on an empty shard.

use fulmar_cluster::{HomeTable, RANGES_COUNT, ShardIndex};
use fulmar_commands::execute;
use fulmar_commands::server::{ConnectionCommand, parse_eval};
use fulmar_commands::table::{Handler, lookup, reply_command};
use fulmar_engine::{Config, KeyHasher, Time};
use fulmar_protocol::ReplySink;
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_shard::{Now, Placement, RangeOf, Shard, Single};

/// The reply in RESP2. That of a script, or of a command that only a node can answer, is `+parsed`.
pub(crate) fn answer(args: &[&[u8]]) -> Vec<u8> {
    let mut reply = Vec::new();
    let sink = &mut Encoder::new(&mut reply, RespVersion::Resp2);
    let answered = lookup(args).and_then(|spec| {
        match spec.handler {
            Handler::Server(parse) => match parse(args)? {
                ConnectionCommand::Command(command) => reply_command(&command, sink),
                _ => sink.status("parsed"),
            },
            Handler::Script => parse_eval(spec, args).map(|_| sink.status("parsed"))?,
            Handler::Data(_) => {
                let (hasher, range_of) = (KeyHasher::new([1, 2, 3, 4]), RangeOf::Tag);
                let mut config = Config::new(8 << 20, hasher);
                (config.ranges_count, config.range_of) = (RANGES_COUNT, range_of.for_engine());
                let mut shard = Shard::new(ShardIndex(0), config, 1).expect("sane limits");
                let homes = &HomeTable::even(1);
                let placement = Placement {
                    homes,
                    hasher,
                    range_of,
                };
                let shards = &mut Single::new(&mut shard, None, &placement);
                let now = Now {
                    time: Time(1),
                    unix_ms: 1_700_000_000_000,
                };
                execute(spec, Argv { args, staged: &[] }, &mut [], shards, now, sink);
            }
        }
        Ok(())
    });
    answered.unwrap_or_else(|error| sink.error(&error));
    reply
}
