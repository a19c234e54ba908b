//! Commands on the deadlines of a hash's fields, and those that read or write fields together with them.

use fulmar_protocol::command::Deadline;
use fulmar_shard::{CollectionEdit, CollectionType::Hash, Element, FieldDeadline, ValueSink};

use super::hashes::live_field;
use super::*;
use crate::arguments::{Clock, Unit, deadline, expiry_option, is};
use crate::data::expiry::{ExpireCondition, NO_DEADLINE, NO_KEY as NO_FIELD};

/// Redis's limit.
const UNIX_MS_MAX: i64 = (1 << 46) - 1;

/// What HEXPIRE has done with a field.
const KEPT: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

const EACH: &str = "O(log N) for each field";

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("hexpire", -6), Group::Hash, GROWS_FAST, Repeat::Never, UPDATED, |call| expire(call, Unit::Seconds, Clock::FromNow))
        .syntax("key seconds [NX|XX|GT|LT] FIELDS numfields field...")
        .ruled_like("hset")
        .docs("7.4.0", EACH, "Give fields a TTL in seconds"),
    write(("hpexpire", -6), Group::Hash, GROWS_FAST, Repeat::Never, UPDATED, |call| expire(call, Unit::Milliseconds, Clock::FromNow))
        .syntax("key milliseconds [NX|XX|GT|LT] FIELDS numfields field...")
        .ruled_like("hset")
        .docs("7.4.0", EACH, "Give fields a TTL in milliseconds"),
    write(("hexpireat", -6), Group::Hash, GROWS_FAST, Repeat::Never, UPDATED, |call| expire(call, Unit::Seconds, Clock::Unix))
        .syntax("key unix-seconds [NX|XX|GT|LT] FIELDS numfields field...")
        .ruled_like("hset")
        .docs("7.4.0", EACH, "Make fields expire at a Unix time in seconds"),
    write(("hpexpireat", -6), Group::Hash, GROWS_FAST, Repeat::Never, UPDATED, |call| expire(call, Unit::Milliseconds, Clock::Unix))
        .syntax("key unix-milliseconds [NX|XX|GT|LT] FIELDS numfields field...")
        .ruled_like("hset")
        .docs("7.4.0", EACH, "Make fields expire at a Unix time in milliseconds"),
    write(("hpersist", -5), Group::Hash, FAST, Repeat::Never, UPDATED, persist)
        .syntax("key FIELDS numfields field...")
        .ruled_like("hset")
        .docs("7.4.0", EACH, "Keep fields from expiring"),
    read(("httl", -5), Group::Hash, FAST, READ, |call| ttl(call, Unit::Seconds, Clock::FromNow))
        .syntax("key FIELDS numfields field...")
        .ruled_like("hexists")
        .tips(ANY_OUTPUT)
        .docs("7.4.0", EACH, "Tell the seconds that fields have left"),
    read(("hpttl", -5), Group::Hash, FAST, READ, |call| ttl(call, Unit::Milliseconds, Clock::FromNow))
        .syntax("key FIELDS numfields field...")
        .ruled_like("hexists")
        .tips(ANY_OUTPUT)
        .docs("7.4.0", EACH, "Tell the milliseconds that fields have left"),
    read(("hexpiretime", -5), Group::Hash, FAST, READ, |call| ttl(call, Unit::Seconds, Clock::Unix))
        .syntax("key FIELDS numfields field...")
        .ruled_like("hexists")
        .docs("7.4.0", EACH, "Tell the Unix times at which fields expire"),
    read(("hpexpiretime", -5), Group::Hash, FAST, READ, |call| ttl(call, Unit::Milliseconds, Clock::Unix))
        .syntax("key FIELDS numfields field...")
        .ruled_like("hexists")
        .docs("7.4.0", EACH, "Tell when fields expire, as Unix times in milliseconds"),
    write(("hgetex", -5), Group::Hash, GROWS_FAST, Repeat::Never, INCREMENTED, get_and_expire)
        .syntax("key [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|PERSIST] FIELDS numfields field...")
        .ruled_like("hincrby")
        .replies_with_data()
        .docs("8.0.0", EACH, "Read fields, and change when they expire"),
    write(("hsetex", -6), Group::Hash, FAST_STORES, Repeat::Never, UPDATED, set_and_expire)
        .syntax("key [FNX|FXX] [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|\
            KEEPTTL] FIELDS numfields (field value)...")
        .ruled_like("hset")
        .docs("8.0.0", EACH, "Write values to fields, optionally with a TTL"),
    write(("hgetdel", -5), Group::Hash, FAST, Repeat::Never, POPPED, get_and_delete)
        .syntax("key FIELDS numfields field...")
        .ruled_like("hdel")
        .replies_with_data()
        .docs("8.0.0", EACH, "Read fields, and remove them"),
];

type Words<'a> = &'a [&'a [u8]];

/// What a command does to a field.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    Unchanged,
    Until(FieldDeadline),
    Removed,
}

impl Fate {
    const PERSISTENT: Self = Self::Until(FieldDeadline::NEVER);

    /// That of a field which is to expire at `unix_ms`.
    fn at(unix_ms: i64, call: &Call<'_>) -> Self {
        match unix_ms > call.keys.now().unix_ms {
            true => Self::Until(FieldDeadline::at(unix_ms)),
            false => Self::Removed,
        }
    }

    fn event(self) -> Option<KeyEvent> {
        match self {
            Self::Unchanged => None,
            Self::PERSISTENT => Some(KeyEvent::HPersist),
            Self::Until(_) => Some(KeyEvent::HExpire),
            Self::Removed => Some(KeyEvent::HDel),
        }
    }

    /// Applies it to a field that has this deadline.
    fn apply(self, edit: &mut CollectionEdit<'_, '_>, name: &[u8], old: FieldDeadline) -> Replied {
        match self {
            Self::Until(new) if new.is_set() || old.is_set() => edit.set_deadline(name, new)?,
            Self::Removed => _ = edit.remove(name),
            _ => {}
        }
        Ok(())
    }
}

fn expire(call: &mut Call<'_>, unit: Unit, clock: Clock) -> Replied {
    require_hash(call)?;
    let (at, mut condition) = (unix_ms(call, call.args[2], (unit, clock))?, None);
    let invalid_count = "Parameter `numFields` should be greater than 0";
    let names = fields_among((&call.args[3..], 1), invalid_count, |option, _| {
        let Some(new) = ExpireCondition::named(option) else {
            return Ok(false);
        };
        match condition.replace(new).is_some_and(|old| old != new) {
            true => Err(CommandError::Other("Multiple condition flags specified")),
            false => Ok(true),
        }
    })?;
    let (condition, fate) = (condition.unwrap_or_default(), Fate::at(at, call));
    change_each(call, names, fate, |old| match fate {
        _ if !condition.holds(old.unix_ms(), at) => Err(KEPT),
        Fate::Removed => Ok(DELETED),
        _ => Ok(CHANGED),
    })
}

fn persist(call: &mut Call<'_>) -> Replied {
    let names = only_fields(call)?;
    change_each(call, names, Fate::PERSISTENT, |old| {
        old.is_set().then_some(CHANGED).ok_or(NO_DEADLINE)
    })
}

/// Replies with a number for each field. `decide` gives it by the field's deadline: `Ok` if the field meets its fate.
fn change_each(
    call: &mut Call<'_>,
    names: Words<'_>,
    fate: Fate,
    decide: impl Fn(FieldDeadline) -> Result<i64, i64>,
) -> Replied {
    let mut numbers = Vec::with_capacity(names.len());
    edit_fields(call, names, fate, |field| {
        let decided = field.map_or(Err(NO_FIELD), |field| decide(field.deadline));
        numbers.push(decided.unwrap_or_else(|number| number));
        decided.is_ok()
    })?;
    reply_numbers(&numbers, call.reply);
    Ok(())
}

/// Lets the named fields that `choose` picks meet their fate, as one write: all or none. It finds no field that has expired.
fn edit_fields(
    call: &mut Call<'_>,
    names: Words<'_>,
    fate: Fate,
    mut choose: impl FnMut(Option<Element<'_>>) -> bool,
) -> Replied {
    let may_end_halfway = matches!(fate, Fate::Until(at) if at.is_set()) && names.len() > 1;
    let (mut entry, mut changed) = (call.keys.entry(call.args[1]), Vec::new());
    entry.expire_fields(names.iter().copied())?;
    entry.edit_collection(Hash, fate.event(), |edit| {
        let applied = names.iter().try_for_each(|&name| {
            let field = edit.view().get(name);
            let (old, is_chosen) = (field.map(|field| field.deadline), choose(field));
            if let Some(old) = old.filter(|_| is_chosen) {
                fate.apply(edit, name, old)?;
                changed.extend(may_end_halfway.then_some((name, old)));
            }
            Ok(())
        });
        if applied.is_err() {
            // That needs no memory: only a field's first deadline makes it longer.
            (changed.iter().rev()).try_for_each(|&(name, old)| edit.set_deadline(name, old))?;
            edit.count_as_annotation();
        }
        applied
    })
}

fn ttl(call: &mut Call<'_>, unit: Unit, clock: Clock) -> Replied {
    let (names, now) = (only_fields(call)?, call.keys.now());
    let since_ms = if clock == Clock::Unix { 0 } else { now.unix_ms };
    let number = |deadline: FieldDeadline| match (deadline.unix_ms(), unit) {
        (None, _) => NO_DEADLINE,
        (Some(ms), Unit::Milliseconds) => ms - since_ms,
        (Some(ms), Unit::Seconds) => (ms - since_ms + 999) / 1_000,
    };
    let numbers = (call.keys.entry(call.args[1])).read_collection(Hash, |hash| {
        let fields = names.iter().map(|name| live_field(hash, name, now));
        (fields.map(|field| field.map_or(NO_FIELD, |one| number(one.deadline)))).collect()
    })?;
    reply_numbers(
        &numbers.unwrap_or_else(|| vec![NO_FIELD; names.len()]),
        call.reply,
    );
    Ok(())
}

fn get_and_expire(call: &mut Call<'_>) -> Replied {
    require_hash(call)?;
    let mut fate = None;
    let names = fields_among((&call.args[2..], 1), INVALID_COUNT, |option, rest| {
        let new = match is(option, b"PERSIST") {
            true => Some(Fate::PERSISTENT),
            false => timed_fate(call, option, rest)?,
        };
        let twice = "Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified";
        set_once(&mut fate, new, twice)
    })?;
    get_and_change(call, names, fate.unwrap_or(Fate::Unchanged))
}

fn get_and_delete(call: &mut Call<'_>) -> Replied {
    let names = only_fields(call)?;
    get_and_change(call, names, Fate::Removed)
}

/// The values are copied, since the reply must wait until the change has succeeded.
fn get_and_change(call: &mut Call<'_>, names: Words<'_>, fate: Fate) -> Replied {
    let bytes = (call.keys.entry(call.args[1])).read_collection(Hash, |hash| {
        let fields = names.iter().filter_map(|name| hash.get(name));
        fields.map(|field| field.value.len()).sum::<usize>()
    })?;
    call.reserve_reply(call.args[1], 2 * bytes.unwrap_or(0))?;
    let mut values = Vec::with_capacity(names.len());
    edit_fields(call, names, fate, |field| {
        values.push(field.map(|field| field.value.bytes().into_owned()));
        true
    })?;
    call.reply.array(values.len());
    for value in values {
        match value {
            Some(value) => call.reply.bulk(&value),
            None => call.reply.null(),
        }
    }
    Ok(())
}

fn set_and_expire(call: &mut Call<'_>) -> Replied {
    let (mut fate, mut must_exist) = (None, None);
    let words = fields_among((&call.args[2..], 2), INVALID_COUNT, |option, rest| {
        if is(option, b"FXX") || is(option, b"FNX") {
            let twice = "Only one of FXX or FNX arguments can be specified";
            return set_once(&mut must_exist, Some(is(option, b"FXX")), twice);
        }
        let new = match is(option, b"KEEPTTL") {
            true => Some(Fate::Unchanged),
            false => timed_fate(call, option, rest)?,
        };
        let twice = "Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
        set_once(&mut fate, new, twice)
    })?;
    let (fields, _) = words.as_chunks::<2>();
    let _claim = claim_beyond(call, if fields.len() > 1 { 0 } else { usize::MAX })?;
    let mut entry = call.keys.entry(call.args[1]);
    entry.expire_fields(fields.iter().map(|[name, _]| *name))?;
    let hash = entry.peek_collection(Hash)?;
    let exists = |name| hash.is_some_and(|hash| hash.get(name).is_some());
    if must_exist.is_some_and(|must| fields.iter().any(|&[name, _]| exists(name) != must)) {
        entry.mark_used();
        return call.reply_integer(false);
    }
    entry.edit_collection(Hash, KeyEvent::HSet, |edit| {
        edit.count_as_write();
        fields.iter().try_for_each(|&[name, value]| {
            let deadline = match fate {
                Some(Fate::Until(deadline)) => Some(deadline),
                Some(Fate::Unchanged) => edit.view().get(name).map(|old| old.deadline),
                Some(Fate::Removed) | None => None,
            };
            (edit.put_until(name, value, deadline.unwrap_or(FieldDeadline::NEVER))).map(drop)
        })
    })?;
    match fate {
        Some(Fate::Until(_)) => entry.report(KeyEvent::HExpire),
        Some(Fate::Removed) => entry.edit_collection(Hash, KeyEvent::HDel, |edit| {
            fields.iter().for_each(|[name, _]| _ = edit.remove(name));
            Ok(())
        })?,
        _ => {}
    }
    call.reply_integer(true)
}

fn reply_numbers(numbers: &[i64], reply: &mut dyn ValueSink) {
    reply.array(numbers.len());
    numbers.iter().for_each(|&number| reply.integer(number));
}

// --- arguments ---

const INVALID_COUNT: &str = "invalid number of fields";

/// As in Redis, the type is checked before the arguments.
fn require_hash(call: &mut Call<'_>) -> Replied {
    (call.keys.entry(call.args[1]).peek_collection(Hash)).map(drop)
}

/// Reads `FIELDS count name...` behind the key of a command without options.
fn only_fields<'c>(call: &mut Call<'c>) -> Parsed<Words<'c>> {
    require_hash(call)?;
    let (args, error) = (call.args, |text| Err(CommandError::Other(text)));
    if !is(args[2], b"FIELDS") {
        return error("Mandatory argument FIELDS is missing or not at the right position");
    }
    match at_least(1, args[3], "Number of fields must be a positive integer")? == args.len() - 4 {
        true => Ok(&args[4..]),
        false => error("The `numfields` parameter must match the number of arguments"),
    }
}

/// Finds `FIELDS count` and `step` words for each among options. `option` takes one with its argument; false if it is
/// unknown.
fn fields_among<'a>(
    (mut words, step): (Words<'a>, usize),
    invalid_count: &'static str,
    mut option: impl FnMut(&[u8], &mut Words<'a>) -> Parsed<bool>,
) -> Parsed<Words<'a>> {
    let (mut fields, too_few) = (None, || CommandError::Other("wrong number of arguments"));
    while let Some(word) = words.split_off_first() {
        if is(word, b"FIELDS") && fields.is_none() {
            let count = at_least(
                1,
                words.split_off_first().ok_or_else(too_few)?,
                invalid_count,
            )?;
            fields = Some((words.split_off(..count.saturating_mul(step))).ok_or_else(too_few)?);
        } else if !option(word, &mut words)? {
            let word = &word[..word.len().min(128)];
            return Err(CommandError::script(
                [b"ERR unknown argument: ", word].concat(),
            ));
        }
    }
    fields.ok_or(CommandError::Other("missing FIELDS argument"))
}

/// Notes an option that excludes its kin; false if there is none.
fn set_once<T>(kept: &mut Option<T>, new: Option<T>, twice: &'static str) -> Parsed<bool> {
    match new.map(|new| kept.replace(new)) {
        Some(Some(_)) => Err(CommandError::Other(twice)),
        replaced => Ok(replaced.is_some()),
    }
}

/// Reads EX, PX, EXAT or PXAT and its time; `None` for another option.
fn timed_fate(call: &Call<'_>, option: &[u8], rest: &mut Words<'_>) -> Parsed<Option<Fate>> {
    let Some(kind) = expiry_option(option) else {
        return Ok(None);
    };
    let text = (rest.split_off_first()).ok_or(CommandError::Other("missing expire time"))?;
    Ok(Some(Fate::at(unix_ms(call, text, kind)?, call)))
}

fn unix_ms(call: &Call<'_>, text: &[u8], (unit, clock): (Unit, Clock)) -> Parsed<i64> {
    if integer(text)? < 0 {
        return Err(CommandError::Other("invalid expire time, must be >= 0"));
    }
    let at = match deadline(call.name, text, unit, clock)? {
        Deadline::In { ms } => call.keys.now().unix_ms.saturating_add(ms),
        Deadline::AtUnix { ms } => ms,
    };
    (at <= UNIX_MS_MAX)
        .then_some(at)
        .ok_or(CommandError::InvalidExpireTime(call.name))
}
