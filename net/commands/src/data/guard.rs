//! GUARD: a read that chooses one caller to compute a missing or stale value.
//!
//! The choice is a lock in the key's own item, so it is replicated, moved and saved with it. Any write of the key ends it.
//!
//! | the key is | the first caller gets | the others get |
//! |---|---|---|
//! | fresh | `fresh` and the value | the same |
//! | in its grace time | `compute` and the old value | `stale` and the old value |
//! | missing | `compute` | what follows the next write, or the end of the lock |

use fulmar_protocol::CommandError;
use fulmar_protocol::command::ItemState;
use fulmar_shard::{Attributes, Content, Entry, Freshness, Head, Time};

use super::items::{Conditions, for_each_option, reply_item, unsigned};
use crate::arguments::is;
use crate::table::declare::*;
use crate::table::{Blocking, Division};

/// How long a caller has to compute, unless it says otherwise.
pub(super) const LOCK_MS: u64 = 5_000;
/// Long enough to be chosen if another caller dies.
const WAIT_MS: u64 = 2 * LOCK_MS;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    // If it is repeated after it has won, the lock runs out and another caller is chosen.
    write(("guard", -2), Group::String, Flags::BLOCKING.and(FAST), Repeat::Always, Keys::first(&["RW", "access", "update"]), guard)
        .syntax("key ([GRACE milliseconds] [LOCK milliseconds] [WAIT timeout-ms]|RENEW milliseconds)")
        .blocks(blocking)
        .replies_with_data()
        .ruled_like("getex")
        .docs("7.4.0", "O(1)", "Read a value; if it is missing or stale, tell only one caller to compute it"),
];

#[derive(Default)]
struct Options<'a> {
    grace_ms: Option<u32>,
    lock_ms: Option<u32>,
    wait_ms: Option<u32>,
    /// The caller was chosen, and needs this much more time; 0: it gives up.
    renew_ms: Option<u32>,
    conditions: Conditions<'a>,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a [u8]]) -> Parsed<Self> {
        let mut options = Self::default();
        for_each_option(&args[2..], |option, argument| {
            let place = match option {
                _ if is(option, b"GRACE") => &mut options.grace_ms,
                _ if is(option, b"LOCK") => &mut options.lock_ms,
                _ if is(option, b"WAIT") => &mut options.wait_ms,
                _ if is(option, b"RENEW") && args.len() == 4 => &mut options.renew_ms,
                _ => return options.conditions.read(option, argument),
            };
            place
                .replace(unsigned(argument)?)
                .map_or(Ok(()), |_| Err(CommandError::Syntax))
        })?;
        match options.lock_ms {
            Some(0) => Err(CommandError::Other("LOCK must be at least 1 ms")),
            _ => Ok(options),
        }
    }
}

fn blocking(args: &[&[u8]]) -> Parsed<Option<Blocking>> {
    let options = Options::parse(args)?;
    let wait_ms = options.wait_ms.map_or(WAIT_MS, u64::from);
    Ok(
        (wait_ms > 0 && options.renew_ms.is_none()).then_some(Blocking {
            keys: 1..2,
            division: Division::None,
            timeout_ms: Some(wait_ms),
        }),
    )
}

/// A hidden item with a lock of `ms` from now on. It outlives that, or a second caller would be chosen too early.
pub(super) fn locked(mut head: Head, ms: u64, now: Time) -> Head {
    let end = Time(now.0.saturating_add(ms));
    head.attributes.locked_until = (ms > 0).then_some(end);
    match (&mut head.attributes.freshness, head.deadline) {
        (Freshness::Expired { overhang_ms }, Some(deadline)) if deadline < end => {
            *overhang_ms =
                overhang_ms.saturating_add((end.0 - deadline.0).try_into().unwrap_or(u32::MAX));
            head.deadline = Some(end);
        }
        (Freshness::Reserved, _) => head.deadline = head.deadline.max(Some(end)),
        _ => {}
    }
    head
}

/// Whether a hidden item has a value that may still be served.
pub(super) fn has_stale_value(head: &Head, now: Time) -> bool {
    match head.attributes.freshness {
        Freshness::Expired { overhang_ms } => head
            .deadline
            .is_none_or(|deadline| now.0 + u64::from(overhang_ms) < deadline.0),
        other => other == Freshness::Invalidated,
    }
}

fn guard(call: &mut Call<'_>) -> Replied {
    let (options, key, now) = (
        Options::parse(call.args)?,
        call.args[1],
        call.keys.now().time,
    );
    let mut entry = call.keys.entry(key);
    if let Some(ms) = options.renew_ms {
        let held = entry
            .head()?
            .filter(|head| head.attributes.is_hidden() && head.is_locked(now));
        if let Some(head) = held.map(|head| locked(head, ms.into(), now)) {
            entry.set_head(head.expiry(), head.attributes, None)?;
        }
        return call.reply_integer(held.is_some());
    }
    let lock_ms = options.lock_ms.map_or(LOCK_MS, u64::from);
    let (state, head) = match entry.read_item(Head::of).transpose()? {
        Some(head) if !head.attributes.is_hidden() => (
            ItemState::Fresh,
            give_grace(&mut entry, head, options.grace_ms),
        ),
        Some(head) if head.is_locked(now) && has_stale_value(&head, now) => {
            // The lock of memcached's client has no end.
            if head.attributes.locked_until == Some(Time::NEVER) {
                entry.annotate(head.expiry(), locked(head, lock_ms, now).attributes);
            }
            (ItemState::Stale, entry.head()?)
        }
        Some(head) if head.is_locked(now) => {
            let end = head
                .attributes
                .locked_until
                .into_iter()
                .chain(head.deadline)
                .min();
            if !call.keys.wait_for_write(&[key], end.unwrap_or(Time::NEVER)) {
                call.reply.null_array();
            }
            return Ok(());
        }
        other => (
            ItemState::Compute,
            Some(lock(&mut entry, other, lock_ms, now)?),
        ),
    };
    let Some(head) = head else {
        // It was evicted for its own attributes.
        return guard(call);
    };
    let (state, has_value) = match state {
        ItemState::Fresh => {
            let state = options.conditions.judge(Some(head.attributes));
            (state, state == ItemState::Fresh)
        }
        _ => (state, has_stale_value(&head, now)),
    };
    reply_item(&mut entry, (state, &head, has_value), now, call.reply)?;
    call.keys.stop_waiting(&[key]);
    Ok(())
}

/// Returns the head of a fresh item, after it has got a version and this grace time.
fn give_grace(entry: &mut Entry<'_, '_>, head: Head, grace_ms: Option<u32>) -> Option<Head> {
    let mut attributes = head.attributes;
    attributes.version = attributes.version.or_else(|| Some(entry.new_version()));
    if let Some(grace_ms) = grace_ms.filter(|_| head.deadline.is_some()) {
        attributes.freshness = Freshness::Fresh { grace_ms };
    }
    if attributes == head.attributes {
        return Some(head);
    }
    entry.annotate(head.expiry(), attributes);
    entry.head().ok().flatten()
}

/// Locks a hidden item, or a new one.
fn lock(entry: &mut Entry<'_, '_>, hidden: Option<Head>, ms: u64, now: Time) -> Parsed<Head> {
    let version = hidden
        .and_then(|head| head.attributes.version)
        .or_else(|| Some(entry.new_version()));
    if let Some(mut head) = hidden.map(|head| locked(head, ms, now)) {
        head.attributes.version = version;
        entry.set_head(head.expiry(), head.attributes, None)?;
        return Ok(head);
    }
    let attributes = Attributes {
        version,
        freshness: Freshness::Reserved,
        ..Attributes::NONE
    };
    let head = locked(
        Head {
            attributes,
            deadline: None,
            bytes_count: 0,
        },
        ms,
        now,
    );
    entry.store_item(Content::Bytes(&[]), (head.expiry(), head.attributes), None)?;
    Ok(head)
}
