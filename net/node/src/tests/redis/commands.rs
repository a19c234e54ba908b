//! Random commands to compare with Redis: mostly valid, on few keys, with interesting values.

use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::sample::select;
use proptest::strategy::BoxedStrategy;

use super::{Args, Line, args_of};

fn text(options: &'static [&'static str]) -> impl Strategy<Value = Vec<u8>> + Clone {
    select(options).prop_map(|word| word.as_bytes().to_vec())
}

fn key() -> impl Strategy<Value = Vec<u8>> + Clone {
    text(&[
        "a",
        "b",
        "{t}1",
        "{t}2",
        "",
        "foo",
        "counter",
        "number",
        "k\r\n\x01",
    ])
}

fn value() -> impl Strategy<Value = Vec<u8>> + Clone {
    prop_oneof![
        8 => text(&[
            "", "0", "1", "-1", "10", "9223372036854775807", "-9223372036854775808", "007", "+5",
            " 5", "5 ", "1.5", "-0", "3.0e3", "1e2", "abc", "0.1", "10.50", "1e-5", "99999999999",
            "inf", "nan", "12345678901234567890", "-.5", "5.", "3.14159265358979",
        ]),
        2 => any::<i64>().prop_map(|number| number.to_string().into_bytes()),
        2 => any::<i32>().prop_map(|number| (f64::from(number) / 1000.0).to_string().into_bytes()),
        2 => proptest::collection::vec(any::<u8>(), 0..20),
        1 => (1usize..3).prop_map(|count| vec![b'x'; count * 3_000]),
    ]
}

/// A value to store, sometimes long enough to be streamed.
fn stored() -> impl Strategy<Value = Vec<u8>> + Clone {
    prop_oneof![
        9 => value(),
        1 => (1usize..3).prop_map(|count| vec![b'y'; count * 17_000]),
    ]
}

fn number() -> impl Strategy<Value = Vec<u8>> + Clone {
    prop_oneof![
        6 => (-12i64..12).prop_map(|number| number.to_string().into_bytes()),
        1 => text(&[
            "9223372036854775807", "-9223372036854775808", "9223372036854775808", "x", "", "1.0",
            " 1", "100", "-100", "2147483648", "600000000",
        ]),
    ]
}

/// A database index, usually valid.
fn index() -> BoxedStrategy<Vec<u8>> {
    prop_oneof![
        9 => text(&["0", "1", "2"]),
        1 => text(&["3", "-1", "x", "99999999999"]),
    ]
    .boxed()
}

fn copy_options() -> impl Strategy<Value = Args> {
    let replace = text(&["REPLACE", "replace"]);
    let replace = proptest::option::weighted(0.3, replace);
    let database = proptest::option::of(index());
    (replace, database).prop_map(|(replace, index)| {
        let database = index.map(|index| vec![b"DB".to_vec(), index]);
        let options = replace.into_iter().collect();
        [database.unwrap_or_default(), options].concat()
    })
}

/// A finite increment of at most 15 digits. The parser reads an `f64`, so it rounds or rejects others before the stored
/// value is read.
fn increment() -> impl Strategy<Value = Vec<u8>> + Clone {
    value().prop_filter("short and finite", |text| {
        let is_number = text.iter().all(|byte| b"-.0123456789".contains(byte));
        *text != b"inf" && !(is_number && text.len() > 15)
    })
}

fn seconds() -> impl Strategy<Value = Vec<u8>> + Clone {
    text(&[
        "100",
        "1000",
        "100000",
        "0",
        "-1",
        "x",
        "9223372036854775807",
        "9223372036854775",
        "-9223372036854775808",
        "2000",
    ])
}

fn milliseconds() -> impl Strategy<Value = Vec<u8>> + Clone {
    text(&[
        "100000",
        "1000000",
        "0",
        "-5",
        "9223372036854775807",
        "-9223372036854775808",
        "x",
    ])
}

fn unix_seconds() -> impl Strategy<Value = Vec<u8>> + Clone {
    text(&[
        "4000000000",
        "4000000001",
        "1",
        "0",
        "-1",
        "9223372036854775807",
        "1500000000",
    ])
}

fn unix_milliseconds() -> impl Strategy<Value = Vec<u8>> + Clone {
    text(&[
        "4000000000000",
        "4000000000499",
        "4000000000500",
        "1",
        "0",
        "1500000000000",
    ])
}

fn cased(word: &'static str) -> impl Strategy<Value = Vec<u8>> + Clone {
    any::<bool>().prop_map(move |is_lower| {
        if is_lower {
            word.to_ascii_lowercase().into_bytes()
        } else {
            word.as_bytes().to_vec()
        }
    })
}

/// A command from its parts, in order.
fn command<const N: usize>(
    name: &'static str,
    parts: [BoxedStrategy<Vec<u8>>; N],
) -> BoxedStrategy<Args> {
    let parts = parts.to_vec();
    (cased(name), parts)
        .prop_map(|(name, rest)| std::iter::once(name).chain(rest).collect())
        .boxed()
}

/// Never in the past: Redis's DBSIZE counts a key that is created expired until Redis notices the expiry.
fn expiry_option() -> impl Strategy<Value = Args> + Clone {
    let unix_seconds = text(&["4000000000", "4000000001", "0", "-1", "9223372036854775807"]);
    let unix_milliseconds = text(&["4000000000000", "4000000000499", "4000000000500", "0"]);
    prop_oneof![
        (cased("EX"), seconds()).prop_map(|(option, time)| vec![option, time]),
        (cased("PX"), milliseconds()).prop_map(|(option, time)| vec![option, time]),
        (cased("EXAT"), unix_seconds).prop_map(|(option, time)| vec![option, time]),
        (cased("PXAT"), unix_milliseconds).prop_map(|(option, time)| vec![option, time]),
    ]
}

fn set() -> impl Strategy<Value = Args> {
    let option = prop_oneof![
        2 => text(&["NX", "XX", "GET", "KEEPTTL"]).prop_map(|word| vec![word]),
        2 => expiry_option(),
        1 => text(&["EX", "BAD", "PERSIST"]).prop_map(|word| vec![word]),
    ];
    let options = proptest::collection::vec(option, 0..3);
    (key(), stored(), options).prop_map(|(key, value, options)| {
        let mut args = vec![b"SET".to_vec(), key, value];
        args.extend(options.into_iter().flatten());
        args
    })
}

fn get_ex() -> impl Strategy<Value = Args> {
    let option = prop_oneof![
        Just(Vec::new()),
        Just(vec![b"PERSIST".to_vec()]),
        // Fulmar rejects an invalid time even for a missing key; Redis does so only if the key exists.
        (cased("EX"), text(&["100", "1000"])).prop_map(|(option, time)| vec![option, time]),
        (cased("PXAT"), text(&["4000000000000", "1"])).prop_map(|(o, time)| vec![o, time]),
    ];
    (key(), option).prop_map(|(key, option)| {
        let mut args = vec![b"GETEX".to_vec(), key];
        args.extend(option);
        args
    })
}

fn lcs() -> impl Strategy<Value = Args> {
    let option = prop_oneof![
        3 => text(&["IDX", "idx", "LEN", "WITHMATCHLEN", "BAD"]).prop_map(|word| vec![word]),
        1 => (cased("MINMATCHLEN"), number()).prop_map(|(name, count)| vec![name, count]),
    ];
    (key(), key(), proptest::collection::vec(option, 0..3)).prop_map(|(one, other, options)| {
        [vec![b"LCS".to_vec(), one, other], options.concat()].concat()
    })
}

/// A valid one: Redis 7.0 replies for a missing key before it parses the range, and does not parse the unit of a reversed range.
fn bit_range() -> impl Strategy<Value = Args> + Clone {
    let integer = number().prop_filter("an integer", |text| {
        str::from_utf8(text).is_ok_and(|text| text.parse::<i64>().is_ok())
    });
    let unit = proptest::option::of(text(&["BIT", "bit", "BYTE"]));
    let range = (integer.clone(), integer, unit);
    proptest::option::of(range).prop_map(|range| match range {
        Some((start, end, unit)) => [start, end].into_iter().chain(unit).collect(),
        None => Vec::new(),
    })
}

fn bit_offset() -> impl Strategy<Value = Vec<u8>> + Clone {
    text(&[
        "0",
        "1",
        "5",
        "7",
        "8",
        "13",
        "64",
        "100",
        "3000",
        "40001",
        "-1",
        "x",
        "4294967296",
    ])
}

fn bit_field(overflow: &'static [&'static str]) -> impl Strategy<Value = Args> + Clone {
    let kind = text(&[
        "u1", "i1", "u2", "i5", "u8", "i8", "u13", "i32", "u63", "i64", "u64", "i0", "x",
    ]);
    let offset = prop_oneof![bit_offset(), text(&["#0", "#1", "#7", "#x", "#-1"])];
    let value = prop_oneof![
        number(),
        any::<i64>().prop_map(|n| n.to_string().into_bytes())
    ]
    .prop_filter("Redis saturates the least to the greatest", |text| {
        text != b"-9223372036854775808"
    });
    prop_oneof![
        (cased("GET"), kind.clone(), offset.clone())
            .prop_map(|(name, kind, at)| vec![name, kind, at]),
        (text(&["SET", "incrby", "INCRBY"]), kind, offset, value)
            .prop_map(|(name, kind, at, value)| vec![name, kind, at, value]),
        (cased("OVERFLOW"), text(overflow)).prop_map(|(name, kind)| vec![name, kind]),
    ]
}

/// Bit commands. `overflow` lists the overflow modes that BITFIELD may use.
pub(super) fn bits(overflow: &'static [&'static str]) -> BoxedStrategy<Args> {
    let fields = proptest::collection::vec(bit_field(overflow), 0..4);
    let with = |names: &'static [&'static str], rest: BoxedStrategy<Args>| {
        (text(names), key(), rest)
            .prop_map(|(name, key, rest)| [vec![name, key], rest].concat())
            .boxed()
    };
    let searched = (text(&["0", "1", "2"]), bit_range());
    let searched = searched.prop_map(|(bit, range)| [vec![bit], range].concat());
    let sources = proptest::collection::vec(key(), 1..4);
    let combined = (text(&["AND", "or", "XOR", "NOT", "x"]), key(), sources);
    prop_oneof![
        3 => command("SETBIT", [key().boxed(), bit_offset().boxed(), text(&["0", "1", "2"]).boxed()]),
        1 => command("GETBIT", [key().boxed(), bit_offset().boxed()]),
        2 => with(&["BITCOUNT"], bit_range().boxed()),
        3 => with(&["BITPOS"], searched.boxed()),
        3 => combined.prop_map(|(operation, target, keys)| {
            [vec![b"BITOP".to_vec(), operation, target], keys].concat()
        }),
        4 => with(&["BITFIELD", "bitfield_ro"], fields.prop_map(|all| all.concat()).boxed()),
    ]
    .boxed()
}

fn expire() -> impl Strategy<Value = Args> {
    let time = prop_oneof![
        (Just("EXPIRE"), seconds().boxed()),
        (Just("PEXPIRE"), milliseconds().boxed()),
        (Just("EXPIREAT"), unix_seconds().boxed()),
        (Just("PEXPIREAT"), unix_milliseconds().boxed()),
    ];
    let options = proptest::collection::vec(text(&["NX", "XX", "GT", "LT", "gt", "ZZ"]), 0..3);
    (time, key(), options).prop_map(|((name, time), key, options)| {
        let mut args = vec![name.as_bytes().to_vec(), key, time];
        args.extend(options);
        args
    })
}

/// Commands whose replies match Redis's for any arguments.
const COMPARABLE: &[&str] = &[
    "GET",
    "SET",
    "SETNX",
    "SETEX",
    "PSETEX",
    "GETSET",
    "GETDEL",
    "MGET",
    "MSET",
    "MSETNX",
    "STRLEN",
    "APPEND",
    "GETRANGE",
    "SUBSTR",
    "SETRANGE",
    "INCR",
    "DECR",
    "INCRBY",
    "DECRBY",
    "INCRBYFLOAT",
    "DEL",
    "UNLINK",
    "EXISTS",
    "TOUCH",
    "TYPE",
    "EXPIRE",
    "PEXPIRE",
    "EXPIREAT",
    "PEXPIREAT",
    "TTL",
    "EXPIRETIME",
    "PEXPIRETIME",
    "PERSIST",
    "DBSIZE",
    "FLUSHALL",
    "FLUSHDB",
    "MULTI",
    "EXEC",
    "DISCARD",
    "WATCH",
    "UNWATCH",
    "PING",
    "ECHO",
    "SELECT",
    "MOVE",
    "COPY",
    "SWAPDB",
    "NOSUCH",
    "KEYS",
];

/// A random command with random arguments, which are rarely valid.
fn unfit() -> impl Strategy<Value = Args> {
    let argument = prop_oneof![
        key(),
        value(),
        number(),
        text(&["NX", "EX", "XX", "GET", "*"])
    ];
    (text(COMPARABLE), proptest::collection::vec(argument, 0..5))
        .prop_map(|(name, rest)| {
            let mut args = vec![name];
            // KEYS replies in arbitrary order, so replies with several keys cannot be compared.
            if args[0] == b"KEYS" && rest.len() == 1 {
                args[0] = b"EXISTS".to_vec();
            }
            args.extend(rest);
            args
        })
        // See `increment`.
        .prop_filter("comparable", |args| {
            args[0] != b"INCRBYFLOAT" || args.len() != 3
        })
}

fn keys_command(name: &'static str) -> impl Strategy<Value = Args> {
    (cased(name), proptest::collection::vec(key(), 1..4))
        .prop_map(|(name, keys)| std::iter::once(name).chain(keys).collect())
}

fn pairs_command(name: &'static str) -> impl Strategy<Value = Args> {
    (
        cased(name),
        proptest::collection::vec((key(), stored()), 1..4),
    )
        .prop_map(|(name, pairs)| {
            let flat = pairs.into_iter().flat_map(|(key, value)| [key, value]);
            std::iter::once(name).chain(flat).collect()
        })
}

pub(super) fn any_command() -> BoxedStrategy<Args> {
    let key = || key().boxed();
    let value = || value().boxed();
    let number = || number().boxed();
    let stored = || stored().boxed();
    let strings = prop_oneof![
        6 => set(),
        3 => command("GET", [key()]),
        1 => command("SETNX", [key(), stored()]),
        1 => command("SETEX", [key(), seconds().boxed(), stored()]),
        1 => command("PSETEX", [key(), milliseconds().boxed(), stored()]),
        1 => command("GETSET", [key(), stored()]),
        1 => command("GETDEL", [key()]),
        2 => get_ex(),
        2 => keys_command("MGET"),
        2 => pairs_command("MSET"),
        2 => pairs_command("MSETNX"),
        1 => command("STRLEN", [key()]),
        2 => command("APPEND", [key(), stored()]),
        2 => command("GETRANGE", [key(), number(), number()]),
        1 => command("SUBSTR", [key(), number(), number()]),
        2 => command("SETRANGE", [key(), number(), stored()]),
        3 => lcs(),
    ];
    let numbers = prop_oneof![
        1 => command("INCR", [key()]),
        1 => command("DECR", [key()]),
        1 => command("INCRBY", [key(), number()]),
        1 => command("DECRBY", [key(), number()]),
        2 => command("INCRBY", [key(), value()]),
        5 => command("INCRBYFLOAT", [key(), increment().boxed()]),
    ];
    let keyspace = prop_oneof![
        1 => keys_command("DEL"),
        1 => keys_command("UNLINK"),
        1 => keys_command("EXISTS"),
        1 => keys_command("TOUCH"),
        1 => command("TYPE", [key()]),
        4 => expire(),
        2 => command("TTL", [key()]),
        1 => command("PTTL", [key()]),
        1 => command("EXPIRETIME", [key()]),
        1 => command("PEXPIRETIME", [key()]),
        1 => command("PERSIST", [key()]),
        1 => command("DBSIZE", []),
        2 => command("MOVE", [key(), index()]),
        2 => (key(), key(), copy_options()).prop_map(|(from, to, options)| {
            [vec![b"COPY".to_vec(), from, to], options].concat()
        }),
        1 => command("SWAPDB", [index(), index()]),
        1 => command("FLUSHDB", []),
        1 => command("KEYS", [text(&["nosuch*", "[z-y]", "\\"]).boxed()]),
        1 => command("SCAN", [text(&["x", "-"]).boxed()]),
    ];
    let connection = prop_oneof![
        4 => command("MULTI", []),
        4 => command("EXEC", []),
        1 => command("DISCARD", []),
        2 => keys_command("WATCH"),
        1 => command("UNWATCH", []),
        1 => command("PING", []),
        1 => command("PING", [value()]),
        1 => command("ECHO", [value()]),
        4 => command("SELECT", [index()]),
        1 => command("CLIENT", [text(&["GETNAME", "NOSUCH"]).boxed()]),
        1 => command("CONFIG", [text(&["GET"]).boxed(), text(&["save", "append*y", "q"]).boxed()]),
        1 => command("HELLO", [text(&["4", "x"]).boxed()]),
    ];
    prop_oneof![
        10 => strings,
        6 => numbers,
        // No OVERFLOW FAIL: Redis extends the value even when it stores nothing, and does not notify watchers.
        5 => bits(&["WRAP", "sat"]),
        6 => keyspace,
        4 => connection,
        3 => unfit(),
        1 => command("FLUSHALL", []),
    ]
    .boxed()
}

/// One of many writes to a few keys; most of them change something.
fn contended_command() -> impl Strategy<Value = Args> + Clone {
    let lines: &[&str] = &[
        "SET a 1",
        "SET b 1 NX",
        "SET a 2 XX",
        "SET a 1 XX GET",
        "DEL a",
        "DEL a b",
        "UNLINK b",
        "INCR a",
        "DECRBY b 2",
        "APPEND b x",
        "APPEND b ",
        "SETRANGE a 0 7",
        "SETRANGE a 1 ",
        "SETBIT a 3 1",
        "SETBIT a 3 0",
        "BITOP AND a a b",
        "BITOP NOT b a",
        "BITFIELD a SET u8 0 49",
        "BITFIELD a GET u8 0 INCRBY u8 8 0",
        "EXPIRE a 100",
        "EXPIRE a 0",
        "EXPIRE a 100 NX",
        "PERSIST a",
        "GETEX a EX 100",
        "GETEX a PERSIST",
        "GETEX a",
        "GETDEL a",
        "GETSET a 3",
        "SETNX a 4",
        "SETEX b 100 9",
        "MSETNX a 1 b 2",
        "MSET a 5 b 6",
        "FLUSHALL",
        "GET a",
        "MGET a b",
        "TTL a",
        "INCRBYFLOAT a 0.5",
        "TOUCH a",
        "STRLEN b",
        "SET a 1 KEEPTTL",
        "SELECT 0",
        "SELECT 1",
        "SWAPDB 0 1",
        "MOVE a 1",
        "FLUSHDB",
        "COPY a b DB 1",
        "PING",
    ];
    select(lines).prop_map(args_of)
}

/// An occasional command that fails or ends a transaction early.
fn disturbance() -> impl Strategy<Value = Args> + Clone {
    let lines: &[&str] = &[
        "UNWATCH", "MULTI", "EXEC", "DISCARD", "WATCH a", "NOSUCH", "EXEC x", "INCR a b", "WATCH",
    ];
    select(lines).prop_map(args_of)
}

/// Keys are written, watched, perhaps written again by either client, and a transaction follows.
pub(super) fn episode() -> impl Strategy<Value = Vec<Line>> {
    let commands = |count: usize| proptest::collection::vec(contended_command(), 0..count);
    let line = (0usize..2, contended_command()).prop_map(|(client, args)| Line { client, args });
    let disturbances = proptest::collection::vec((0usize..2, 0usize..8, disturbance()), 0..2);
    let watch = text(&["a", "b", "a b", "a a"]);
    (
        commands(3),
        watch,
        proptest::option::of(line),
        commands(3),
        disturbances,
    )
        .prop_map(|(before, watched, between, queued, disturbances)| {
            let first = |args| Line { client: 0, args };
            let watched = std::str::from_utf8(&watched).expect("ASCII");
            let mut lines: Vec<Line> = before.into_iter().map(first).collect();
            lines.push(first(args_of(&format!("WATCH {watched}"))));
            lines.extend(between);
            lines.push(first(args_of("MULTI")));
            lines.extend(queued.into_iter().map(first));
            lines.push(first(args_of("EXEC")));
            lines.push(first(args_of("MGET a b")));
            for (client, position, args) in disturbances {
                lines.insert(position.min(lines.len()), Line { client, args });
            }
            lines
        })
}
