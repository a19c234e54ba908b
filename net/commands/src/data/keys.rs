//! Commands on keys of any type: deletion, existence, new names.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::{CollectionType, Database, Entry, KeyEvent, Value};

use crate::arguments::{database, integer, is};
use crate::server::help;
use crate::table::declare::*;

const DELETED: Keys = Keys::Apart(KeySpec::range(1, -1, 1, &["RM", "delete"]), Merge::Sum);
const COUNTED: Keys = Keys::Apart(KeySpec::range(1, -1, 1, &["RO"]), Merge::Sum);
const RENAMED: KeySpec = KeySpec::at(1, &["RW", "access", "delete"]);
const REPLACED: KeySpec = KeySpec::at(2, &["OW", "update"]);
const INSPECTED: Keys = Keys::One(KeySpec::at(2, &["RO"]));

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("del", -2), Group::Generic, SLOW, Repeat::Never, DELETED, |call| count(call, |entry| entry.delete()))
        .syntax("key...")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs("1.0.0", "O(keys)", "Remove keys, and tell how many existed"),
    write(("unlink", -2), Group::Generic, FAST, Repeat::Never, DELETED, |call| count(call, |entry| entry.delete()))
        .syntax("key...")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs("4.0.0", "O(keys)", "Delete a key; the same as DEL"),
    read(("exists", -2), Group::Generic, FAST, COUNTED, |call| count(call, |entry| entry.look_up()))
        .syntax("key...")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs("1.0.0", "O(keys)", "Tell how many of the keys exist"),
    read(("touch", -2), Group::Generic, FAST, COUNTED, |call| count(call, |entry| entry.touch()))
        .syntax("key...")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .docs("3.2.1", "O(keys)", "Mark keys as recently used, and tell how many exist"),
    read(("type", 2), Group::Generic, FAST, Keys::first(&["RO"]), type_of)
        .syntax("key")
        .docs("1.0.0", "O(1)", "Name a key's type"),
    write(("rename", 3), Group::Generic, GROWS, Repeat::Never, Keys::Together(&[RENAMED, REPLACED]), rename)
        .syntax("key destination")
        .may_take_steps()
        .reads_strings(|_| true)
        .docs("1.0.0", "O(size) at most", "Rename a key, overwriting the destination"),
    write(("renamenx", 3), Group::Generic, GROWS_FAST, Repeat::Never,
        Keys::Together(&[RENAMED, KeySpec::at(2, &["OW", "insert"])]), rename_nx)
        .syntax("key destination")
        .may_take_steps()
        .reads_strings(|_| true)
        .docs("1.0.0", "O(size) at most", "Rename a key, unless the destination exists"),
    write(("copy", -3), Group::Generic, STORES, Repeat::Never,
        Keys::Together(&[KeySpec::at(1, &["RO", "access"]), REPLACED]), copy)
        .syntax("key destination [DB database] [REPLACE]")
        .may_take_steps()
        .reads_strings(|_| true)
        .docs("6.2.0", "O(size)", "Store a key's value and TTL under a second name"),
    write(("move", 3), Group::Generic, GROWS_FAST, Repeat::Never, Keys::first(&["RW", "access", "update"]), move_key)
        .syntax("key database")
        .reads_strings(|_| true)
        .docs("1.0.0", "O(bytes) for a string, otherwise O(1)", "Move a key to another database, unless the key exists there"),
    container("object", Group::Generic)
        .only_categories(&[])
        .docs("2.2.3", "That of the subcommand", "Inspect how a key is stored"),
    read(("object|encoding", 3), Group::Generic, SLOW, INSPECTED, object_encoding)
        .syntax("key")
        .tips(&["nondeterministic_output"])
        .docs("2.2.3", "O(1)", "Name the form in which a value is stored"),
    read(("object|freq", 3), Group::Generic, SLOW, INSPECTED,
        |call| inspect(call, |_| Err(CommandError::FrequencyNotTracked)))
        .syntax("key")
        .tips(&["nondeterministic_output"])
        .docs("4.0.0", "O(1)", "Ask how often a key is used"),
    read(("object|idletime", 3), Group::Generic, SLOW, INSPECTED, idle_time)
        .syntax("key")
        .tips(&["nondeterministic_output"])
        .docs("2.2.3", "O(keys of about the same age and size)", "Tell how many seconds ago a key was last used"),
    read(("object|refcount", 3), Group::Generic, SLOW, INSPECTED, |call| inspect(call, |_| Ok(1)))
        .syntax("key")
        .tips(&["nondeterministic_output"])
        .docs("2.2.3", "O(1)", "Reply with 1 if the key exists"),
    server(("object|help", 2), Group::Generic, ALWAYS, help)
        .docs("6.2.0", "O(1)", "List the subcommands"),
];

/// Replies with the number of keys for which `act` is true.
fn count(call: &mut Call<'_>, act: impl Fn(&mut Entry<'_, '_>) -> bool) -> Replied {
    let mut count = 0;
    call.keys
        .try_for_each(call.args[1..].iter().copied(), |mut entry| {
            count += usize::from(act(&mut entry));
            Ok(())
        })?;
    call.reply_count(count)
}

fn type_of(call: &mut Call<'_>) -> Replied {
    let mut entry = call.keys.entry(call.args[1]);
    entry.look_up();
    (call.reply).status(entry.peek().map_or("none", |value| value.type_name()));
    Ok(())
}

fn rename(call: &mut Call<'_>) -> Replied {
    rename_if(call, true)?.map_or(Ok(()), |_| call.reply_ok())
}

fn rename_nx(call: &mut Call<'_>) -> Replied {
    rename_if(call, false)?.map_or(Ok(()), |is_renamed| call.reply_integer(is_renamed))
}

fn rename_if(call: &mut Call<'_>, replaces: bool) -> Parsed<Option<bool>> {
    if !call.keys.entry(call.args[1]).exists() {
        return Err(CommandError::NoSuchKey);
    }
    let (to, events) = (
        (call.keys.database(), call.args[2]),
        (Some(KeyEvent::RenameFrom), KeyEvent::RenameTo),
    );
    match call.args[1] == call.args[2] {
        true => Ok(Some(false)),
        false => call.keys.transfer(call.args[1], to, replaces, events),
    }
}

fn copy(call: &mut Call<'_>) -> Replied {
    let (mut replaces, mut index) = (false, None);
    let mut options = call.args[3..].iter();
    while let Some(option) = options.next() {
        if is(option, b"REPLACE") {
            replaces = true;
        } else if is(option, b"DB") {
            index = Some(database(options.next().ok_or(CommandError::Syntax)?)?);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let databases = call.keys.entry(call.args[1]).databases();
    let target = match index {
        Some(index) => databases.find(index, "Copying to another database")?,
        None => call.keys.database(),
    };
    transfer(
        call,
        (target, call.args[2]),
        replaces,
        (None, KeyEvent::CopyTo),
    )
}

fn move_key(call: &mut Call<'_>) -> Replied {
    let index = database(call.args[2])?;
    let target = call
        .keys
        .entry(call.args[1])
        .databases()
        .find_other(index, "MOVE")?;
    transfer(
        call,
        (target, call.args[1]),
        false,
        (Some(KeyEvent::MoveFrom), KeyEvent::MoveTo),
    )
}

fn transfer(
    call: &mut Call<'_>,
    to: (Database, &[u8]),
    replaces: bool,
    events: (Option<KeyEvent>, KeyEvent),
) -> Replied {
    if to == (call.keys.database(), call.args[1]) {
        return Err(CommandError::SameKey);
    }
    let is_done = call.keys.transfer(call.args[1], to, replaces, events)?;
    is_done.map_or(Ok(()), |is_done| call.reply_integer(is_done))
}

fn object_encoding(call: &mut Call<'_>) -> Replied {
    match call.keys.entry(call.args[2]).peek() {
        Some(value) => call.reply.bulk(encoding(value).as_bytes()),
        None => call.reply.null(),
    }
    Ok(())
}

/// MEMORY USAGE. Its option `SAMPLES` is checked and ignored.
pub(crate) fn memory_usage(call: &mut Call<'_>) -> Replied {
    match call.args[3..] {
        [] => {}
        [option, count] if is(option, b"SAMPLES") && integer(count)? >= 0 => {}
        _ => return Err(CommandError::Syntax),
    }
    inspect(call, |entry| Ok(entry.footprint()))
}

/// Replies with a number about the key behind the subcommand, or null if it does not exist.
fn inspect(call: &mut Call<'_>, number: fn(&Entry<'_, '_>) -> Parsed<usize>) -> Replied {
    let entry = call.keys.entry(call.args[2]);
    if !entry.exists() {
        call.reply.null();
        return Ok(());
    }
    let number = number(&entry)?;
    call.reply_count(number)
}

/// The encoding that Redis would report for a value.
fn encoding(value: Value<'_>) -> &'static str {
    /// The longest string that Redis embeds in the object.
    const EMBEDDED_BYTES_MAX: usize = 44;
    match value {
        Value::String(value) if value.len() > EMBEDDED_BYTES_MAX => "raw",
        Value::String(value)
            if !value.is_on_flash() && value.as_slice().and_then(parse_i64).is_some() =>
        {
            "int"
        }
        Value::String(_) => "embstr",
        Value::Collection(collection) => match collection.kind() {
            CollectionType::Stream => "stream",
            _ if collection.is_packed() => "listpack",
            CollectionType::Hash | CollectionType::Set => "hashtable",
            CollectionType::SortedSet => "skiplist",
            CollectionType::List => "quicklist",
        },
    }
}

fn idle_time(call: &mut Call<'_>) -> Replied {
    match call.keys.entry(call.args[2]).exists() {
        true => call
            .reply
            .integer((call.keys.idle_ms(call.args[2])? / 1_000).cast_signed()),
        false => call.reply.null(),
    }
    Ok(())
}
