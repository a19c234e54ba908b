//! Commands on the deadlines of keys.

use fulmar_protocol::CommandError;
use fulmar_shard::Expiry;

use crate::arguments::{Clock, Unit, deadline, is};
use crate::table::declare::*;

/// TTL's reply for a key that does not exist.
pub(super) const NO_KEY: i64 = -2;
/// TTL's reply for a key that does not expire.
pub(super) const NO_DEADLINE: i64 = -1;

const READ: Keys = Keys::first(&["RO", "access"]);
const CHANGED: Keys = Keys::first(&["RW", "update"]);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("expire", -3), Group::Generic, SETS_TTL, Repeat::Never, CHANGED,
        |call| expire(call, Unit::Seconds, Clock::FromNow))
        .syntax("key seconds [NX|XX|GT|LT]")
        .docs("1.0.0", "O(1)", "Give a key a TTL in seconds"),
    write(("pexpire", -3), Group::Generic, SETS_TTL, Repeat::Never, CHANGED,
        |call| expire(call, Unit::Milliseconds, Clock::FromNow))
        .syntax("key milliseconds [NX|XX|GT|LT]")
        .docs("2.6.0", "O(1)", "Give a key a TTL in milliseconds"),
    write(("expireat", -3), Group::Generic, SETS_TTL, Repeat::Never, CHANGED,
        |call| expire(call, Unit::Seconds, Clock::Unix))
        .syntax("key unix-seconds [NX|XX|GT|LT]")
        .docs("1.2.0", "O(1)", "Make a key expire at a Unix time in seconds"),
    write(("pexpireat", -3), Group::Generic, SETS_TTL, Repeat::Never, CHANGED,
        |call| expire(call, Unit::Milliseconds, Clock::Unix))
        .syntax("key unix-milliseconds [NX|XX|GT|LT]")
        .docs("2.6.0", "O(1)", "Make a key expire at a Unix time in milliseconds"),
    read(("ttl", 2), Group::Generic, FAST, READ, |call| ttl(call, Unit::Seconds, Clock::FromNow))
        .syntax("key")
        .tips(&["nondeterministic_output"])
        .docs("1.0.0", "O(1)", "Tell how many seconds a key has left"),
    read(("pttl", 2), Group::Generic, FAST, READ, |call| ttl(call, Unit::Milliseconds, Clock::FromNow))
        .syntax("key")
        .tips(&["nondeterministic_output"])
        .docs("2.6.0", "O(1)", "Tell how many milliseconds a key has left"),
    read(("expiretime", 2), Group::Generic, FAST, READ, |call| ttl(call, Unit::Seconds, Clock::Unix))
        .syntax("key")
        .docs("7.0.0", "O(1)", "Tell when a key expires, as a Unix time in seconds"),
    read(("pexpiretime", 2), Group::Generic, FAST, READ, |call| ttl(call, Unit::Milliseconds, Clock::Unix))
        .syntax("key")
        .docs("7.0.0", "O(1)", "Tell when a key expires, as a Unix time in milliseconds"),
    write(("persist", 2), Group::Generic, GROWS_FAST, Repeat::Never, CHANGED, persist)
        .syntax("key")
        .reads_strings(|_| true)
        .docs("2.2.0", "O(1)", "Clear a key's TTL, so that the key never expires"),
];

/// NX, XX, GT and LT of EXPIRE: flags, since XX goes together with GT or LT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ExpireCondition {
    /// NX: only if the key has no TTL.
    if_none: bool,
    /// XX: only if the key has a TTL.
    if_some: bool,
    /// GT: only if the new deadline is later; no TTL counts as infinitely late.
    if_later: bool,
    /// LT: only if the new deadline is earlier.
    if_earlier: bool,
}

/// Options are checked before the time.
fn expire(call: &mut Call<'_>, unit: Unit, clock: Clock) -> Replied {
    let condition = expire_condition(&call.args[3..])?;
    let (at, now) = (
        deadline(call.name, call.args[2], unit, clock)?,
        call.keys.now(),
    );
    let mut entry = call.keys.entry(call.args[1]);
    let is_due =
        (entry.ms_left()).is_some_and(|ms_left| condition.holds(ms_left, now.ms_until(at)));
    // As with DEL, a key that is missing here must not come back with a node that is away.
    if (is_due || condition == ExpireCondition::default()) && now.ms_until(at) <= 0 {
        entry.delete();
    } else if is_due {
        entry.set_expiry(Expiry::At(now.time_of(at)))?;
    } else {
        entry.mark_used();
    }
    call.reply_integer(is_due)
}

fn ttl(call: &mut Call<'_>, unit: Unit, clock: Clock) -> Replied {
    let since_ms = match clock {
        Clock::FromNow => 0,
        Clock::Unix => call.keys.now().unix_ms,
    };
    let mut entry = call.keys.entry(call.args[1]);
    let reply = match (entry.look_up().then(|| entry.ms_left()).flatten(), unit) {
        (None, _) => NO_KEY,
        (Some(None), _) => NO_DEADLINE,
        (Some(Some(ms)), Unit::Milliseconds) => since_ms.saturating_add(ms),
        (Some(Some(ms)), Unit::Seconds) => since_ms.saturating_add(ms).saturating_add(500) / 1_000,
    };
    call.reply_integer(reply)
}

fn persist(call: &mut Call<'_>) -> Replied {
    let mut entry = call.keys.entry(call.args[1]);
    let expires = entry.ms_left().flatten().is_some();
    if expires {
        entry.set_expiry(Expiry::Never)?;
    } else {
        entry.mark_used();
    }
    call.reply_integer(expires)
}

fn expire_condition(options: &[&[u8]]) -> Parsed<ExpireCondition> {
    let mut condition = ExpireCondition::default();
    for option in options {
        *condition
            .flag(option)
            .ok_or_else(|| CommandError::unsupported_option(option))? = true;
    }
    let ExpireCondition {
        if_none,
        if_some,
        if_later,
        if_earlier,
    } = condition;
    if if_none && (if_some || if_later || if_earlier) {
        return Err(CommandError::ExpireNxConflict);
    }
    if if_later && if_earlier {
        return Err(CommandError::ExpireGtLtConflict);
    }
    Ok(condition)
}

impl ExpireCondition {
    /// The condition of this one option.
    pub(super) fn named(option: &[u8]) -> Option<Self> {
        let mut condition = Self::default();
        *condition.flag(option)? = true;
        Some(condition)
    }

    fn flag(&mut self, option: &[u8]) -> Option<&mut bool> {
        match option {
            _ if is(option, b"NX") => Some(&mut self.if_none),
            _ if is(option, b"XX") => Some(&mut self.if_some),
            _ if is(option, b"GT") => Some(&mut self.if_later),
            _ if is(option, b"LT") => Some(&mut self.if_earlier),
            _ => None,
        }
    }

    /// Whether a deadline may replace another, or none. Both count from the same time.
    pub(super) fn holds(self, old_ms: Option<i64>, new_ms: i64) -> bool {
        match old_ms {
            None => !self.if_some && !self.if_later,
            Some(old_ms) if self.if_later => new_ms > old_ms,
            Some(old_ms) if self.if_earlier => new_ms < old_ms,
            Some(_) => !self.if_none,
        }
    }
}
