//! Commands on hashes, sets, sorted sets and lists, and the arguments that they share.

pub(crate) mod algebra;
pub(crate) mod blocking;
pub(crate) mod field_expiry;
pub(crate) mod hashes;
pub(crate) mod lists;
mod members;
mod pop;
mod random;
pub(crate) mod ranges;
pub(super) mod reply;
mod scan;
pub(super) mod score;
pub(crate) mod sets;
pub(crate) mod sorted_sets;

use std::ops::Range;

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::{Claim, CollectionType, KeyEvent};

use crate::arguments::integer;
use crate::call::length;
use crate::table::declare::*;

const COUNTED: Keys = Keys::first(&["RO"]);
const READ: Keys = Keys::first(&["RO", "access"]);
const INSERTED: Keys = Keys::first(&["RW", "insert"]);
const UPDATED: Keys = Keys::first(&["RW", "update"]);
const INCREMENTED: Keys = Keys::first(&["RW", "access", "update"]);
const REMOVED: Keys = Keys::first(&["RW", "delete"]);
const POPPED: Keys = Keys::first(TAKEN);
const TAKEN: &[&str] = &["RW", "access", "delete"];
/// An element goes from the first key to the second.
const MOVED: Keys = Keys::Together(&[KeySpec::at(1, TAKEN), KeySpec::at(2, &["RW", "insert"])]);

const FAST_STORES: Flags = STORES.and(FAST);
const ANY_ORDER: &[&str] = &["nondeterministic_output_order"];
const ANY_OUTPUT: &[&str] = &["nondeterministic_output"];

/// Replies with the number of elements.
fn count_elements(call: &mut Call<'_>, kind: CollectionType) -> Replied {
    let count = (call.keys.entry(call.args[1])).read_collection(kind, |one| one.len())?;
    call.reply_count(count.unwrap_or(0))
}

/// Removes the names behind the key, and replies with the number of those that were there.
fn remove_names(call: &mut Call<'_>, kind: CollectionType, event: KeyEvent) -> Replied {
    let names = call.args[2..].iter();
    let count = (call.keys.entry(call.args[1])).edit_collection(kind, event, |edit| {
        Ok(names.filter(|name| edit.remove(name)).count())
    })?;
    call.reply_count(count)
}

/// Makes sure that a command with more than `args_max` arguments stores all of its elements or none.
#[inline]
pub(super) fn claim_beyond(call: &mut Call<'_>, args_max: usize) -> Parsed<Claim> {
    if call.args.len() <= args_max {
        return Ok(Claim::default());
    }
    let bytes_max = call.keys.entry(call.args[1]).value_bytes_max();
    match call.args[2..].iter().all(|arg| arg.len() <= bytes_max) {
        true => call.keys.claim_for([call.args[1]], call.args),
        false => Err(CommandError::ValueTooLong),
    }
}

/// Reads a number of at least `least`; anything else gets this error.
fn at_least(least: usize, text: &[u8], error: &'static str) -> Parsed<usize> {
    let number = parse_i64(text).and_then(|number| usize::try_from(number).ok());
    (number.filter(|&number| number >= least)).ok_or(CommandError::Other(error))
}

/// Reads the number of elements to pop.
fn pop_count(text: &[u8]) -> Parsed<usize> {
    at_least(0, text, "value is out of range, must be positive")
}

/// Reads the number of keys that follow.
fn keys_count(text: &[u8]) -> Parsed<usize> {
    at_least(1, text, "numkeys should be greater than 0")
}

/// Reads a number whose sign is a choice.
fn signed_count(text: &[u8]) -> Parsed<i64> {
    match integer(text)? {
        i64::MIN => Err(CommandError::Other(
            "value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        count => Ok(count),
    }
}

/// The ranks from `start` to `stop`, both included; negative ones count from the end.
fn ranks_between((start, stop): (i64, i64), len: usize) -> Range<usize> {
    let from_end = |rank: i64| if rank < 0 { rank + length(len) } else { rank };
    let cut = |rank: i64| usize::try_from(rank).unwrap_or(0).min(len);
    let (start, end) = (cut(from_end(start)), cut(from_end(stop).saturating_add(1)));
    start..end.max(start)
}
