//! Commands that store whole strings: SET and its variants, and MSET and its own.

use std::ops::Range;

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_protocol::resp::ARGUMENT_BYTES_MAX;
use fulmar_shard::{Expiry, KeyEvent};

use super::has_word;
use super::strings::Comparison;
use crate::arguments::{Clock, Time, Unit, is, positive_deadline, time_option};
use crate::table::declare::*;

const SET_KEY: KeySpec =
    KeySpec::at(1, &["RW", "access", "update", "variable_flags"]).access_by(set_access);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("set", -3), Group::String, STORES, Repeat::If(is_unconditional), Keys::One(SET_KEY), set)
        // IFEQ's argument is a value, too, and may stand anywhere behind it.
        .syntax("key value [NX|XX|(IFEQ|IFNE) expected|(IFDEQ|IFDNE) digest] [GET] [EX seconds|PX milliseconds|EXAT unix-seconds|\
            PXAT unix-milliseconds|KEEPTTL]")
        .values(Span::from(2, 1))
        .replies_with_data_if(|args| has_word(&args[3..], "GET"))
        .reads_strings(reads_old)
        .docs("1.0.0", "O(1)", "Store a string, optionally with a condition or a TTL"),
    write(("getset", 3), Group::String, STORES.and(FAST), Repeat::Never,
        Keys::first(&["RW", "access", "update"]), get_set)
        .syntax("key value")
        .values(Span::one(2))
        .deprecated("6.2.0", "`SET` with the `!GET` argument")
        .replies_with_data()
        .docs("1.0.0", "O(1)", "Store a string, and reply with the old value"),
    write(("setnx", 3), Group::String, STORES.and(FAST), Repeat::Never, Keys::first(&["OW", "insert"]), set_nx)
        .syntax("key value")
        .values(Span::one(2))
        .reads_strings(|_| false)
        .docs("1.0.0", "O(1)", "Store a string if the key is missing"),
    write(("setex", 4), Group::String, STORES, Repeat::Always,
        Keys::first(&["OW", "update"]), |call| set_for(call, Unit::Seconds))
        .syntax("key seconds value")
        .values(Span::one(3))
        .reads_strings(|_| false)
        .docs("2.0.0", "O(1)", "Store a string with a TTL in seconds"),
    write(("psetex", 4), Group::String, STORES, Repeat::Always,
        Keys::first(&["OW", "update"]), |call| set_for(call, Unit::Milliseconds))
        .syntax("key milliseconds value")
        .values(Span::one(3))
        .reads_strings(|_| false)
        .docs("2.6.0", "O(1)", "Store a string with a TTL in milliseconds"),
    write(("mset", -3), Group::String, STORES, Repeat::Always,
        Keys::Apart(KeySpec::range(1, -1, 2, &["OW", "update"]), Merge::Ok), mset)
        .syntax("(key value)...")
        .values(Span::from(2, 2))
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .reads_strings(|_| false)
        .docs("1.0.1", "O(keys)", "Store several strings"),
    write(("msetnx", -3), Group::String, STORES, Repeat::Never,
        Keys::One(KeySpec::range(1, -1, 2, &["OW", "insert"])), mset_nx)
        .syntax("(key value)...")
        .values(Span::from(2, 2))
        .tips(&["request_policy:multi_shard", "response_policy:agg_min"])
        .reads_strings(|_| false)
        .docs("1.0.1", "O(keys)", "Store several strings if all their keys are missing"),
    write(("msetex", -4), Group::String, STORES, Repeat::Never, Keys::One(KeySpec::counted_pairs(1, &["OW", "update"])), mset_ex)
        .syntax("numkeys (key value)... [NX|XX] [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|KEEPTTL]")
        .values(Span::from(3, 2))
        .ruled_like("mset")
        .reads_strings(|_| false)
        .docs("8.4.0", "O(keys)", "Set several keys with one TTL; with NX or XX, set either all keys or none"),
];

/// When SET stores at all.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    IfAbsent,
    IfPresent,
}

fn set_access(args: &[&[u8]]) -> &'static [&'static str] {
    match (args.iter().skip(3)).any(|one| is(one, b"GET") || Comparison::named(one).is_some()) {
        true => &["RW", "access", "update"],
        false => &["OW", "update"],
    }
}

fn is_unconditional(args: &[&[u8]]) -> bool {
    !reads_old(args)
        && !args
            .iter()
            .skip(3)
            .any(|one| is(one, b"NX") || is(one, b"XX"))
}

fn reads_old(args: &[&[u8]]) -> bool {
    args.iter()
        .skip(3)
        .any(|one| is(one, b"GET") || Comparison::named(one).is_some())
}

fn set(call: &mut Call<'_>) -> Replied {
    if call.args.len() > 3 {
        return set_with_options(call);
    }
    store(call, 2, Expiry::Never)?;
    call.reply_ok()
}

/// Each option may be repeated, but options of the same kind exclude each other. As in Redis, NX or XX may follow a
/// comparison, but not precede it.
#[inline(never)]
fn set_with_options(call: &mut Call<'_>) -> Replied {
    let (mut condition, mut wants_old, mut keeps, mut time) =
        (Condition::Always, false, false, None);
    // With the position of the argument that it compares with.
    let mut compared: Option<(Comparison, usize)> = None;
    let mut options = call.args[3..].iter();
    while let Some(option) = options.next() {
        let only = |other| condition == Condition::Always || condition == other;
        if is(option, b"NX") && only(Condition::IfAbsent) {
            condition = Condition::IfAbsent;
        } else if is(option, b"XX") && only(Condition::IfPresent) {
            condition = Condition::IfPresent;
        } else if let (Some(comparison), Condition::Always) = (Comparison::named(option), condition)
            && compared.is_none_or(|(earlier, _)| earlier == comparison)
        {
            compared = Some((comparison, call.args.len() - options.len()));
            options.next().ok_or(CommandError::Syntax)?;
        } else if is(option, b"GET") {
            wants_old = true;
        } else if is(option, b"KEEPTTL") && time.is_none() {
            keeps = true;
        } else if !keeps {
            time = Some(time_option(option, time, &mut options)?);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let expiry = expiry_of(call, time, keeps)?;
    let mut is_due = match condition {
        Condition::Always => true,
        Condition::IfAbsent => may_add(call),
        Condition::IfPresent => call.keys.entry(call.args[1]).exists(),
    };
    if is_due && let Some((comparison, position)) = compared {
        is_due = comparison.holds(call, position)?;
    }
    match (wants_old, is_due) {
        (true, _) => return swap(call, is_due.then_some(expiry)),
        (false, true) => store(call, 2, expiry).map(|()| call.reply.ok())?,
        (false, false) => call.reply.null(),
    }
    Ok(())
}

fn may_add(call: &mut Call<'_>) -> bool {
    let mut entry = call.keys.entry(call.args[1]);
    entry.expect_addition();
    !entry.mark_used()
}

fn get_set(call: &mut Call<'_>) -> Replied {
    swap(call, Some(Expiry::Never))
}

/// Replies with the old value, and stores the new one if there is an `expiry` for it.
fn swap(call: &mut Call<'_>, expiry: Option<Expiry>) -> Replied {
    let replace = |call: &mut Call<'_>| expiry.map_or(Ok(()), |expiry| store(call, 2, expiry));
    let mut entry = call.keys.entry(call.args[1]);
    if let Some(old) = entry.lease_for(call.reply)? {
        let replaced = replace(call);
        match replaced {
            Ok(()) => call.reply.bulk_leased(old, [&[], &[]]),
            Err(_) => call.keys.entry(call.args[1]).release(old),
        }
        return replaced;
    }
    // The second copy is the reply.
    let _charge = entry.reserve_copies(2)?;
    let old = entry.read_string(|value| value.to_vec())?;
    call.require_reader_room(old.as_ref().map_or(0, Vec::len))?;
    replace(call)?;
    match old {
        Some(old) => call.reply.bulk(&old),
        None => call.reply.null(),
    }
    Ok(())
}

fn set_nx(call: &mut Call<'_>) -> Replied {
    let is_due = may_add(call);
    if is_due {
        store(call, 2, Expiry::Never)?;
    }
    call.reply_integer(is_due)
}

fn set_for(call: &mut Call<'_>, unit: Unit) -> Replied {
    let deadline = positive_deadline(call.name, call.args[2], unit, Clock::FromNow)?;
    store(call, 3, call.keys.expiry_at(deadline))?;
    call.reply_ok()
}

/// Gives the first key the value at `position`.
#[inline(always)]
fn store(call: &mut Call<'_>, position: usize, expiry: Expiry) -> Replied {
    let content = call.values.take(position)?;
    (call.keys.entry(call.args[1])).store_string(content, expiry, Some(KeyEvent::Set))
}

fn mset(call: &mut Call<'_>) -> Replied {
    let pairs = Pairs::check(call, 1..call.args.len())?;
    pairs.store(call, Condition::Always, Expiry::Never)?;
    call.reply_ok()
}

fn mset_nx(call: &mut Call<'_>) -> Replied {
    Pairs::check(call, 1..call.args.len())?.store_if(call, Condition::IfAbsent, Expiry::Never)
}

fn mset_ex(call: &mut Call<'_>) -> Replied {
    let count = parse_i64(call.args[1]).and_then(|count| usize::try_from(count).ok());
    let count = count
        .filter(|&count| count > 0)
        .ok_or(CommandError::Other("invalid numkeys value"))?;
    let end = count.saturating_add(1).saturating_mul(2);
    let options = call
        .args
        .get(end..)
        .ok_or(CommandError::Other("wrong number of key-value pairs"))?;
    let (mut options, mut condition, mut keeps, mut time) =
        (options.iter(), Condition::Always, false, None);
    while let Some(option) = options.next() {
        if is(option, b"NX") && condition != Condition::IfPresent {
            condition = Condition::IfAbsent;
        } else if is(option, b"XX") && condition != Condition::IfAbsent {
            condition = Condition::IfPresent;
        } else if is(option, b"KEEPTTL") && time.is_none() {
            keeps = true;
        } else {
            time = (!keeps).then_some(time_option(option, time, &mut options)?);
            time.ok_or(CommandError::Syntax)?;
        }
    }
    let expiry = expiry_of(call, time, keeps)?;
    Pairs::check(call, 2..end)?.store_if(call, condition, expiry)
}

#[inline]
fn expiry_of(call: &Call<'_>, time: Option<Time<'_>>, keeps: bool) -> Parsed<Expiry> {
    Ok(match time {
        Some(time) => call.keys.expiry_at(time.deadline(call.name)?),
        None if keeps => Expiry::Keep,
        None => Expiry::Never,
    })
}

/// The positions of keys that are each followed by a value.
struct Pairs(Range<usize>);

impl Pairs {
    /// Before the first pair is stored, checks for what no shard would accept.
    fn check(call: &mut Call<'_>, positions: Range<usize>) -> Parsed<Self> {
        let (args, pairs) = (&call.args[positions.clone()], Self(positions));
        let value_bytes_max = call.keys.entry(args[0]).value_bytes_max();
        if !args.len().is_multiple_of(2) {
            Err(CommandError::WrongArity(call.name))
        } else if pairs
            .keys(call.args)
            .any(|key| key.len() > ARGUMENT_BYTES_MAX)
        {
            Err(CommandError::KeyTooLong)
        } else if (args.iter().skip(1).step_by(2)).any(|value| value.len() > value_bytes_max) {
            Err(CommandError::ValueTooLong)
        } else if call.values.is_one_missing() {
            Err(CommandError::OutOfMemory)
        } else {
            Ok(pairs)
        }
    }

    fn keys<'a>(&self, args: &'a [&'a [u8]]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        args[self.0.clone()].iter().copied().step_by(2)
    }

    fn store(&self, call: &mut Call<'_>, condition: Condition, expiry: Expiry) -> Replied {
        let _claim = call.keys.claim_for(self.keys(call.args), call.args)?;
        let mut position = self.0.start - 1;
        call.keys.try_for_each(self.keys(call.args), |mut entry| {
            position += 2;
            if condition == Condition::IfAbsent {
                entry.expect_addition();
            }
            entry.store_string(call.values.take(position)?, expiry, Some(KeyEvent::Set))
        })
    }

    /// Stores them if the condition holds for all keys, and replies whether it does.
    fn store_if(&self, call: &mut Call<'_>, condition: Condition, expiry: Expiry) -> Replied {
        let is_due = condition == Condition::Always
            || (self.keys(call.args))
                .all(|key| call.keys.entry(key).mark_used() == (condition == Condition::IfPresent));
        if is_due {
            self.store(call, condition, expiry)?;
        }
        call.reply_integer(is_due)
    }
}
