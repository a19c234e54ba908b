//! Makes random commands from the syntax in their rows.

use fastrand::Rng;
use fulmar_commands::table::{Argument, CommandSpec};

use super::Command;
use crate::plan::pick;

const LIBRARY: &str = "#!lua name=counting\nredis.register_function('count', function(keys) return redis.call('INCR', keys[1]) end)";
const SCRIPT: &str = "return {KEYS[1], ARGV[1]}";
const DIGEST: &str = "d006f1a90249474274c76f5be725b8f5804a346b";
/// Now and then one of these takes the place of a number.
const EXTREMES: [&str; 5] = [
    "0",
    "-1",
    "-9223372036854775808",
    "9223372036854775807",
    "x",
];

/// A command on some of these keys. Most are valid. None blocks for long, and no TTL ends within a run.
pub(super) fn generate(spec: &CommandSpec, keys: &[String], rng: &mut Rng) -> Command {
    let words = spec.name.split('|').map(String::from).collect();
    let mut generator = Generator {
        repetitions: pick(rng, &[1, 1, 2, 3]),
        words,
        keys,
        rng,
    };
    spec.arguments()
        .iter()
        .for_each(|argument| generator.add(argument));
    if spec.name == "guard"
        && !generator
            .words
            .iter()
            .any(|word| word == "WAIT" || word == "RENEW")
    {
        generator.words.extend(["WAIT", "1"].map(String::from));
    }
    generator
        .words
        .into_iter()
        .map(String::into_bytes)
        .collect()
}

struct Generator<'a> {
    /// The same for all arguments of a command, so that its lists and their counts agree.
    repetitions: usize,
    words: Vec<String>,
    keys: &'a [String],
    rng: &'a mut Rng,
}

impl Generator<'_> {
    fn add(&mut self, argument: &Argument) {
        match argument {
            Argument::Word(word) => self.words.push((*word).to_owned()),
            Argument::Named(name) => {
                let value = self.value(name);
                self.words.push(value);
            }
            Argument::Choice(all) => all[self.rng.usize(..all.len())]
                .iter()
                .for_each(|one| self.add(one)),
            Argument::Repeated(one) => (0..self.repetitions).for_each(|_| self.add(one)),
        }
    }

    fn value(&mut self, name: &str) -> String {
        let rng = &mut *self.rng;
        let is_rare = rng.u8(..25) == 0;
        let choices: &[&str] = match name {
            "key" | "destination" => return pick(rng, self.keys),
            "numkeys" | "numfields" | "numids" => return self.repetitions.to_string(),
            "count" | "length" | "offset" | "index" | "start" | "stop" | "integer" | "number"
            | "score" | "cursor" | "seconds" | "milliseconds" | "unix-seconds"
            | "unix-milliseconds" | "slot" | "sequence" | "age" | "database" | "weight"
            | "distance"
                if is_rare =>
            {
                &EXTREMES
            }
            // With the same time twice, GT and LT depend on whether a millisecond has passed.
            "seconds" | "milliseconds" => return rng.u32(1_000_000..100_000_000).to_string(),
            "unix-seconds" => return rng.u64(3_000_000_000..4_000_000_000).to_string(),
            "unix-milliseconds" => {
                return rng.u64(3_000_000_000_000..4_000_000_000_000).to_string();
            }
            // A hash with a long value has the order of its node's hash function.
            "value" if is_rare && !self.words[0].starts_with('h') => {
                return "v".repeat(rng.usize(3_000..40_000));
            }
            "value" | "expected" | "message" | "argument" => &["", "7", "-3", "1.25", "a value"],
            "member" | "field" | "element" | "pivot" | "name" | "prefix" | "password" => {
                &["a", "b", "c", "1", "22"]
            }
            "group" | "consumer" | "channel" => &["one", "two"],
            "count" | "length" | "bits" | "flags" | "owner" | "version" | "slot" | "sequence"
            | "age" | "range" | "epoch" => &["1", "2", "3", "20"],
            "offset" => &["0", "1", "2", "7", "30000"],
            "index" | "start" | "stop" | "integer" => &["0", "1", "2", "7", "-1", "-2"],
            "number" | "score" | "weight" => &["0", "1", "2", "-7", "1.5"],
            "min-score" | "max-score" => &["-inf", "0", "(1", "2", "+inf"],
            "min-name" | "max-name" => &["-", "[a", "(b", "+"],
            "longitude" | "latitude" => &["0", "13.4", "13.5", "-52"],
            "distance" => &["1", "200", "9000000"],
            "id" => &["0", "1-1", "2", "7-3"],

            "1" => &["1"],
            "replication-id" => &["?"],
            "cursor" | "delay" | "idle-ms" => &["0"],
            "timeout" => &["0.01"],
            "timeout-ms" => &["1", "20"],
            "database" => &["0", "1", "2"],
            "encoding" => &["u8", "i5", "i64"],
            "pattern" => &["*", "o*", "[a-b]", "#"],
            "type" => &["string", "hash", "stream"],
            "versions" => &["*", "1,2"],
            "digest" | "payload" | "node-id" => &["0123456789abcdef"],
            "script" => &[SCRIPT],
            "sha1" => &[DIGEST],
            "code" => &[LIBRARY],
            "library" => &["counting"],
            "function" => &["count"],
            "verb" => &[
                "get", "gat", "set", "delete", "incr", "mg", "ms", "md", "ma",
            ],
            "options" => &["", "0", "v", "0 0 1"],
            "protocol" => &["2", "3"],
            "client-id" => return rng.u8(1..30).to_string(),
            "address" => &["10.0.0.0:6379"],
            "user" => &["guest"],
            "rule" => &["on", "off", "nopass", "+@all", "-get", "~*", "reset"],
            "category" => &["read", "hash"],
            "command" => &["get", "mset", "client"],
            "event" => &["command"],
            "section" => &["memory", "cluster", "everything"],
            "parameter" => &[
                "slowlog-log-slower-than",
                "slowlog-max-len",
                "latency-monitor-threshold",
                "tracking-table-max-keys",
                "notify-keyspace-events",
            ],
            "size" => &["10%", "2mb"],
            "deltas" => &["\x01\0\0\0", "\x02\0\0\0\x05\0\0\0", "x"],
            "policy" => &["lru", "noeviction"],
            "setting" => &["0", "2", "KEA"],
            _ => panic!("no values are known for an argument named {name}"),
        };
        pick(rng, choices).to_owned()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use fastrand::Rng;
    use fulmar_commands::table::COMMANDS;

    use super::generate;
    use crate::clients::trial;

    #[test]
    fn each_command_accepts_each_word_of_its_syntax() {
        let (rng, keys, mut refused) = (
            &mut Rng::with_seed(1),
            ["{k}a".to_owned(), "{k}b".to_owned()],
            Vec::new(),
        );
        for spec in COMMANDS.iter().filter(|spec| {
            !spec.is_container() && !spec.syntax.contains("payload") && spec.name != "psync"
        }) {
            let mut accepted = BTreeSet::new();
            for command in (0..300).map(|_| generate(spec, &keys, rng)) {
                if trial::accepts(spec, &command.iter().map(Vec::as_slice).collect::<Vec<_>>()) {
                    accepted.extend(command);
                }
            }
            let words = spec
                .syntax
                .split([' ', '[', ']', '(', ')', '|', '.'])
                .filter(|word| word.starts_with(char::is_uppercase));
            let words = words
                .chain(spec.name.split('|'))
                .filter(|word| !accepted.contains(word.as_bytes()));
            refused.extend(words.map(|word| format!("{} {word}", spec.name)));
        }
        assert!(refused.is_empty(), "{refused:?}");
    }
}
