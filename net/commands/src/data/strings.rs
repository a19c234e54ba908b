//! Reads of strings, and writes to parts of them.

use std::ops::Range;

use fulmar_protocol::CommandError;
use fulmar_protocol::resp::BULK_BYTES_MAX;
use fulmar_shard::{Expiry, KeyEvent, StringValue};
use xxhash_rust::xxh3::Xxh3Default;

use crate::arguments::{integer, is, time_option};
use crate::call::length;
use crate::table::declare::*;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    read(("get", 2), Group::String, FAST, Keys::first(&["RO", "access"]), get)
        .syntax("key")
        .docs("1.0.0", "O(1)", "Read a string"),
    read(("mget", -2), Group::String, FAST,
        Keys::Apart(KeySpec::range(1, -1, 1, &["RO", "access"]), Merge::ByKey), mget)
        .syntax("key...")
        .tips(&["request_policy:multi_shard"])
        .docs("1.0.0", "O(keys)", "Read several strings"),
    write(("getdel", 2), Group::String, FAST, Repeat::Never, Keys::first(&["RW", "access", "delete"]), get_del)
        .syntax("key")
        .replies_with_data()
        .docs("6.2.0", "O(1)", "Read a string and delete it"),
    write(("delifeq", 3), Group::String, FAST, Repeat::Never, Keys::first(&["RW", "access", "delete"]), del_if_equal)
        .syntax("key expected")
        .values(Span::one(2))
        .ruled_like("getdel")
        .docs("9.0.0", "O(bytes)", "Delete a key, if it has the given value"),
    write(("delex", -2), Group::String, FAST, Repeat::Never, Keys::first(&["RW", "access", "delete"]), del_if)
        .syntax("key [IFEQ expected|IFNE expected|IFDEQ digest|IFDNE digest]")
        .values(Span::one(3))
        .ruled_like("getdel")
        .docs("8.4.0", "O(bytes)", "Delete a key, optionally depending on a comparison of its value or digest"),
    read(("digest", 2), Group::String, FAST, Keys::first(&["RO", "access"]), digest)
        .syntax("key")
        .ruled_like("get")
        .docs("8.4.0", "O(bytes)", "Get the XXH3 digest of a key's value"),
    write(("getex", -2), Group::String, GROWS_FAST, Repeat::Never, Keys::first(&["RW", "access", "update"]), get_ex)
        .syntax("key [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|PERSIST]")
        .replies_with_data()
        .docs("6.2.0", "O(1)", "Read a string and change its TTL"),
    read(("strlen", 2), Group::String, FAST, Keys::first(&["RO"]), str_len)
        .syntax("key")
        .reads_strings(|_| false)
        .docs("2.2.0", "O(1)", "Count a string's bytes"),
    read(("getrange", 4), Group::String, SLOW, Keys::first(&["RO", "access"]), get_range)
        .syntax("key start stop")
        .docs("2.4.0", "O(bytes read)", "Read a part of a string"),
    read(("substr", 4), Group::String, SLOW, Keys::first(&["RO", "access"]), get_range)
        .syntax("key start stop")
        .deprecated("2.0.0", "`GETRANGE`")
        .docs("1.0.0", "O(bytes read)", "An older name of GETRANGE"),
    write(("append", 3), Group::String, STORES.and(FAST), Repeat::Never, Keys::first(&["RW", "insert"]), append)
        .syntax("key value")
        .values(Span::one(2))
        .docs("2.0.0", "O(bytes written)", "Add bytes at a string's end"),
    write(("setrange", 4), Group::String, STORES, Repeat::Always, Keys::first(&["RW", "update"]), set_range)
        .syntax("key offset value")
        .values(Span::one(3))
        .docs("2.2.0", "O(bytes written)", "Write bytes at an offset, filling a gap with zeros"),
];

fn get(call: &mut Call<'_>) -> Replied {
    call.keys.entry(call.args[1]).reply_string(call.reply)
}

fn mget(call: &mut Call<'_>) -> Replied {
    let (keys, bytes_max) = (&call.args[1..], call.keys.reply_bytes_max());
    call.reply.array(keys.len());
    let mut is_whole = true;
    call.keys.try_for_each(keys.iter().copied(), |mut entry| {
        let replied = match call.reply.written().len() > bytes_max {
            true => Err(CommandError::ReplyTooLong),
            false => entry.reply_string(call.reply),
        };
        replied.unwrap_or_else(|error| match error {
            CommandError::WrongType => call.reply.null(),
            error => {
                is_whole = false;
                call.reply.error(&error);
            }
        });
        Ok(())
    })?;
    if !is_whole {
        call.keys.note_shortage();
    }
    Ok(())
}

fn get_del(call: &mut Call<'_>) -> Replied {
    let mut entry = call.keys.entry(call.args[1]);
    entry.reply_string(call.reply)?;
    entry.delete();
    Ok(())
}

fn del_if_equal(call: &mut Call<'_>) -> Replied {
    let value = call.value(2)?;
    let mut entry = call.keys.entry(call.args[1]);
    let is_deleted = entry.has_string(&value)? && entry.delete();
    call.reply_integer(is_deleted)
}

fn digest_of(value: &StringValue<'_>) -> String {
    let mut hasher = Xxh3Default::new();
    value.parts().for_each(|part| hasher.update(part));
    format!("{:016x}", hasher.digest())
}

fn digest(call: &mut Call<'_>) -> Replied {
    match call.keys.entry(call.args[1]).read_string(digest_of)? {
        Some(digest) => call.reply.bulk(digest.as_bytes()),
        None => call.reply.null(),
    }
    Ok(())
}

fn del_if(call: &mut Call<'_>) -> Replied {
    let is_due = match call.args[2..] {
        [] => true,
        [_, _] if !call.keys.entry(call.args[1]).exists() => false,
        [condition, _] => holds(call, condition)?,
        _ => return Err(CommandError::WrongArity(call.name)),
    };
    let is_deleted = is_due && call.keys.entry(call.args[1]).delete();
    call.reply_integer(is_deleted)
}

/// Whether a condition of DELEX holds for a key that exists.
fn holds(call: &mut Call<'_>, condition: &[u8]) -> Parsed<bool> {
    let not_string = "Key should be of string type if conditions are specified";
    call.keys
        .entry(call.args[1])
        .peek_string()
        .map_err(|_| CommandError::Other(not_string))?;
    let unknown = "Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE";
    Comparison::named(condition)
        .ok_or(CommandError::Other(unknown))?
        .holds(call, 3)
}

/// A condition of SET or DELEX on the value of its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Comparison {
    wants_equal: bool,
    is_of_digest: bool,
}

impl Comparison {
    #[inline]
    pub(super) fn named(word: &[u8]) -> Option<Self> {
        let wants_equal = is(word, b"IFEQ") || is(word, b"IFDEQ");
        let is_of_digest = is(word, b"IFDEQ") || is(word, b"IFDNE");
        (wants_equal || is_of_digest || is(word, b"IFNE")).then_some(Self {
            wants_equal,
            is_of_digest,
        })
    }

    /// Compares with the argument at `position`. A missing key equals nothing.
    pub(super) fn holds(self, call: &mut Call<'_>, position: usize) -> Parsed<bool> {
        let given = call.value(position)?;
        let mut entry = call.keys.entry(call.args[1]);
        entry.mark_used();
        let is_equal = match entry.peek_string()? {
            None => false,
            Some(_) if !self.is_of_digest => entry.has_string(&given)?,
            Some(value) if given.len() == 16 => {
                given.eq_ignore_ascii_case(digest_of(&value).as_bytes())
            }
            Some(_) => {
                return Err(CommandError::Other(
                    "must be exactly 16 hexadecimal characters",
                ));
            }
        };
        Ok(is_equal == self.wants_equal)
    }
}

fn get_ex(call: &mut Call<'_>) -> Replied {
    let (mut persists, mut time) = (false, None);
    let mut options = call.args[2..].iter();
    while let Some(option) = options.next() {
        if is(option, b"PERSIST") && time.is_none() {
            persists = true;
        } else if !persists {
            time = Some(time_option(option, time, &mut options)?);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let now = call.keys.now();
    let mut entry = call.keys.entry(call.args[1]);
    entry.peek_string()?;
    let mut is_past = false;
    // This comes before the reply, since it may fail for lack of memory, and must not find the value leased.
    match (entry.ms_left(), time) {
        (Some(_), Some(time)) => {
            let deadline = time.deadline(call.name)?;
            is_past = now.ms_until(deadline) <= 0;
            if !is_past {
                entry.set_expiry(Expiry::At(now.time_of(deadline)))?;
            }
        }
        // A node that is away may have the key. An invalid time is no error for a missing one.
        (None, Some(time)) => {
            is_past = time
                .deadline(call.name)
                .is_ok_and(|at| now.ms_until(at) <= 0);
        }
        (Some(Some(_)), None) if persists => entry.set_expiry(Expiry::Never)?,
        _ => {}
    }
    entry.reply_string(call.reply)?;
    if is_past {
        entry.delete();
    }
    Ok(())
}

fn str_len(call: &mut Call<'_>) -> Replied {
    let bytes_count = call
        .keys
        .entry(call.args[1])
        .read_string(|value| value.len())?;
    call.reply_count(bytes_count.unwrap_or(0))
}

fn get_range(call: &mut Call<'_>) -> Replied {
    let (start, end) = (integer(call.args[2])?, integer(call.args[3])?);
    let range = |bytes_count| resolve_range(start, end, bytes_count);
    if !call
        .keys
        .entry(call.args[1])
        .reply_part(range, call.reply)?
    {
        call.reply.bulk(b"");
    }
    Ok(())
}

fn append(call: &mut Call<'_>) -> Replied {
    let suffix = call.values.take(2)?;
    let bytes_count = call.keys.entry(call.args[1]).append(suffix)?;
    call.reply_count(bytes_count)
}

/// An empty value writes nothing, so no offset is too large for it.
fn set_range(call: &mut Call<'_>) -> Replied {
    let offset =
        usize::try_from(integer(call.args[2])?).map_err(|_| CommandError::OffsetOutOfRange)?;
    let bytes = call.value(3)?;
    let mut entry = call.keys.entry(call.args[1]);
    let bytes_count = match offset.saturating_add(bytes.len()) {
        _ if bytes.is_empty() => entry.peek_string()?.map_or(0, |value| value.len()),
        end if end > BULK_BYTES_MAX.min(entry.value_bytes_max()) => {
            entry.peek_string()?;
            return Err(CommandError::StringTooLong);
        }
        _ => entry.write_at(offset, &bytes, KeyEvent::SetRange)?,
    };
    call.reply_count(bytes_count)
}

/// The range of a value from `start` to `end`, both inclusive; negative ones count from its end.
pub(super) fn resolve_range(start: i64, end: i64, bytes_count: usize) -> Range<usize> {
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    cut_range(start, end, bytes_count)
}

/// The same, except that two ends before the value mean its first byte, whatever their order.
pub(super) fn cut_range(start: i64, end: i64, bytes_count: usize) -> Range<usize> {
    let count = length(bytes_count);
    let from_end = |at: i64| {
        if at < 0 {
            at.saturating_add(count).max(0)
        } else {
            at
        }
    };
    let (start, end) = (from_end(start), from_end(end).min(count - 1));
    match (usize::try_from(start), usize::try_from(end)) {
        (Ok(start), Ok(end)) if start <= end => start..end + 1,
        _ => 0..0,
    }
}

#[cfg(test)]
mod tests {
    use super::resolve_range;

    #[test]
    fn ranges_are_resolved_as_in_redis() {
        for (start, end, bytes_count, expected) in [
            (0, -1, 5, 0..5),
            (0, 0, 5, 0..1),
            (-3, -1, 5, 2..5),
            (-1, -3, 5, 0..0),
            (3, 1, 5, 0..0),
            (-100, 100, 5, 0..5),
            (-100, -50, 5, 0..1),
            (5, 9, 5, 0..0),
            (0, -1, 0, 0..0),
            (i64::MIN, i64::MAX, 5, 0..5),
        ] {
            assert_eq!(
                resolve_range(start, end, bytes_count),
                expected,
                "{start} {end}"
            );
        }
    }
}
