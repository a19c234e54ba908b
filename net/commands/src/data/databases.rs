//! Commands on whole databases.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::{glob, number};
use fulmar_shard::{KeyList, Value, ValueSink};

use crate::arguments::{database, integer, is};
use crate::table::CommandId;
use crate::table::declare::*;

/// SCAN's COUNT by default.
const SCAN_COUNT: usize = 10;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    read(("dbsize", 1), Group::Server, FAST, Keys::All(Merge::Sum), db_size)
        .only_categories(&[Category::Keyspace])
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
        .docs("1.0.0", "O(1)", "Count the database's keys"),
    read(("randomkey", 1), Group::Generic, SLOW, Keys::All(Merge::Any), random_key)
        .tips(&["request_policy:all_shards", "nondeterministic_output"])
        .docs("1.0.0", "O(1)", "Name one key at random"),
    read(("keys", 2), Group::Generic, SLOW, Keys::All(Merge::Join), keys)
        .syntax("pattern")
        .only_categories(&[Category::Keyspace, Category::Dangerous])
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .docs("1.0.0", "O(all keys)", "List the keys that match"),
    read(("scan", -2), Group::Generic, SLOW, Keys::All(Merge::Cursor), scan)
        .syntax("cursor [MATCH pattern] [COUNT count] [TYPE type]")
        .tips(&["nondeterministic_output", "request_policy:special"])
        .docs("2.8.0", "O(count)", "List some keys, and return a cursor for the next call"),
    write(("flushall", -1), Group::Server, SLOW, Repeat::Never, Keys::All(Merge::Ok), flush_all)
        .syntax("[ASYNC|SYNC]")
        .only_categories(&[Category::Keyspace, Category::Dangerous])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs("1.0.0", "O(pages of memory)", "Empty every database"),
    write(("flushdb", -1), Group::Server, SLOW, Repeat::Never, Keys::All(Merge::Ok), flush_db)
        .syntax("[ASYNC|SYNC]")
        .only_categories(&[Category::Keyspace, Category::Dangerous])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs("1.0.0", "O(pages of memory), or O(keys) in the background", "Empty the selected database"),
    write(("swapdb", 3), Group::Server, FAST, Repeat::Never, Keys::All(Merge::Ok), swap_db)
        .syntax("database database")
        .only_categories(&[Category::Keyspace, Category::Dangerous])
        .docs("4.0.0", "O(keys that clients watch or are blocked on)", "Exchange the contents of two databases"),
];

fn db_size(call: &mut Call<'_>) -> Replied {
    let count = call.keys.count();
    call.reply_count(count)
}

fn random_key(call: &mut Call<'_>) -> Replied {
    match call.keys.random_key() {
        Some(key) => call.reply.bulk(&key),
        None => call.reply.null(),
    }
    Ok(())
}

/// Walks all keys twice, the first time to count: nothing can change in between, and no key is copied.
fn keys(call: &mut Call<'_>) -> Replied {
    let (is_wanted, mut count) = (|key: &[u8]| glob::is_match(call.args[1], key), 0);
    call.keys
        .for_each_key(&mut |key| count += usize::from(is_wanted(key)));
    call.reply.array(count);
    call.keys.for_each_key(&mut |key| {
        if is_wanted(key) {
            call.reply.bulk(key);
        }
    });
    Ok(())
}

/// The cursor of a SCAN with these arguments; `None` if it is invalid.
pub fn scan_cursor(args: &[&[u8]]) -> Option<u64> {
    number::parse_cursor(args.get(1)?)
}

/// The pattern of KEYS or SCAN; `None` for another command, or an invalid one.
pub fn listed_pattern<'a>(spec: &CommandSpec, args: &[&'a [u8]]) -> Option<&'a [u8]> {
    match spec.id {
        CommandId::KEYS => Some(args[1]),
        CommandId::SCAN => Some(
            ScanOptions::parse(&args[2..], false)
                .ok()?
                .pattern
                .unwrap_or(b"*"),
        ),
        _ => None,
    }
}

/// The options of SCAN and its kin.
pub struct ScanOptions<'a> {
    pattern: Option<&'a [u8]>,
    /// About how many keys or elements a call looks at.
    pub count: usize,
    pub(super) type_name: Option<&'a [u8]>,
    pub(super) omits_values: bool,
}

impl<'a> ScanOptions<'a> {
    /// Reads the words behind the cursor.
    ///
    /// # Errors
    /// They are not valid.
    pub fn parse(mut options: &[&'a [u8]], is_hash: bool) -> Parsed<Self> {
        let (mut pattern, mut count, mut type_name, mut omits_values) =
            (None, SCAN_COUNT, None, false);
        while let Some(name) = options.split_off_first() {
            let mut value = || {
                options
                    .split_off_first()
                    .copied()
                    .ok_or(CommandError::Syntax)
            };
            match name {
                _ if is(name, b"COUNT") => {
                    let given = usize::try_from(integer(value()?)?).ok();
                    count = (given.filter(|&count| count > 0)).ok_or(CommandError::Syntax)?;
                }
                _ if is(name, b"MATCH") => pattern = Some(value()?),
                _ if is(name, b"TYPE") => type_name = Some(value()?),
                _ if !is(name, b"NOVALUES") => return Err(CommandError::Syntax),
                _ if is_hash => omits_values = true,
                _ => {
                    return Err(CommandError::Other(
                        "NOVALUES option can only be used in HSCAN",
                    ));
                }
            }
        }
        Ok(Self {
            pattern,
            count,
            type_name,
            omits_values,
        })
    }

    /// Whether SCAN lists a key.
    pub fn wants(&self, key: &[u8], value: Value<'_>) -> bool {
        let has_type = |name: &[u8]| name.eq_ignore_ascii_case(value.type_name().as_bytes());
        self.type_name.is_none_or(has_type) && self.matches(key)
    }

    /// Writes the reply of SCAN.
    pub fn reply(next: u64, keys: &KeyList, reply: &mut dyn ValueSink) {
        reply.array(2);
        reply.bulk(itoa::Buffer::new().format(next).as_bytes());
        reply.array(keys.count());
        keys.iter().for_each(|key| reply.bulk(key));
    }

    pub(super) fn matches(&self, name: &[u8]) -> bool {
        (self.pattern).is_none_or(|pattern| glob::is_match(pattern, name))
    }
}

fn scan(call: &mut Call<'_>) -> Replied {
    let cursor = scan_cursor(call.args).ok_or(CommandError::InvalidCursor)?;
    let options = ScanOptions::parse(&call.args[2..], false)?;
    let (next, found) = call.keys.scan(cursor, options.count, &|key, value| {
        options.wants(key, value)
    });
    ScanOptions::reply(next, &found, call.reply);
    Ok(())
}

fn flush_all(call: &mut Call<'_>) -> Replied {
    check_mode(&call.args[1..])?;
    call.keys.flush_all();
    call.reply_ok()
}

fn flush_db(call: &mut Call<'_>) -> Replied {
    check_mode(&call.args[1..])?;
    call.keys.flush_database();
    call.reply_ok()
}

/// SYNC and ASYNC are the same here.
fn check_mode(options: &[&[u8]]) -> Parsed<()> {
    match options {
        [] => Ok(()),
        [mode] if is(mode, b"SYNC") || is(mode, b"ASYNC") => Ok(()),
        _ => Err(CommandError::Syntax),
    }
}

fn swap_db(call: &mut Call<'_>) -> Replied {
    let one = database(call.args[1]).map_err(|_| CommandError::FirstDbIndex)?;
    let other = database(call.args[2]).map_err(|_| CommandError::SecondDbIndex)?;
    call.keys.swap_databases([one, other])?;
    call.reply_ok()
}
