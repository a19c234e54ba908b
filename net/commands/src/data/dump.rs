//! DUMP and RESTORE.

mod collections;
mod forms;
mod libraries;
mod payload;
pub(crate) mod range_step;
pub mod rdb;
mod streams;

use self::payload::{STEP_BYTES, seal_in_steps};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::Deadline;
use fulmar_shard::Purpose;
use fulmar_shard::{CollectionType, Content, Direction, Expiry, Item, KeyEvent, Value};

use self::forms::STRING;
pub use self::libraries::{decode_library_record, dump_libraries, restore_libraries};
use self::payload::{encode, open, read_string};
use super::UNRESERVED_BYTES;
use super::collections::reply::AT_ONCE_BYTES_MAX;
use super::steps::{AtOnce, Pause};
use crate::arguments::{integer, is};
use crate::table::declare::*;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    read(("dump", 2), Group::Generic, SLOW, Keys::first(&["RO", "access"]), dump).may_take_steps()
        .syntax("key")
        .tips(&["nondeterministic_output"])
        .reads_strings(|_| true)
        .docs("2.6.0", "O(size)", "Encode a value for RESTORE"),
    write(("restore", -4), Group::Generic, STORES, Repeat::Never, Keys::first(&["OW", "update"]), restore)
        .syntax("key milliseconds payload [REPLACE] [ABSTTL] [IDLETIME seconds|FREQ count]")
        .values(Span::one(3))
        .only_categories(&[Category::Keyspace, Category::Dangerous])
        .docs("2.6.0", "O(size)", "Store a value that DUMP has encoded"),
    write(("restore-asking", -4), Group::Server, STORES.and(Flags::ASKING), Repeat::Never,
        Keys::first(&["OW", "update"]), restore)
        .syntax("key milliseconds payload [REPLACE] [ABSTTL] [IDLETIME seconds|FREQ count]")
        .values(Span::one(3))
        .only_categories(&[Category::Keyspace, Category::Dangerous])
        .docs("3.0.0", "O(bytes)", "The form of RESTORE that Redis's MIGRATE sends to a cluster"),
];

/// DUMP measures up to this many elements at once. Writers don't wait for such a DUMP.
const MEASURED_MAX: usize = 100_000;

/// About the shortest element in a payload.
const ELEMENT_BYTES_MIN: usize = 16;
/// APPEND decompresses into at most this fraction of the memory. It can't begin again with more, since it has added elements by then.
const APPENDED_DIVISOR: usize = 8;

/// What DUMP replies for an item.
pub(crate) fn payload_of(item: &Item<'_>) -> Vec<u8> {
    if let Some(collection) = item.collection() {
        return collections::encode(&collection);
    }
    let (mut payload, bytes_count, tail) = encode(&item.value());
    (item.value().parts_in(0..bytes_count)).for_each(|part| payload.extend_from_slice(part));
    payload.extend(tail);
    payload
}

fn dump(call: &mut Call<'_>) -> Replied {
    // An export must not evict the keys that it has yet to read.
    call.keys.lend_for_parts();
    let mut entry = call.keys.entry(call.args[1]);
    if let Some(Value::Collection(collection)) = entry.peek() {
        let (kind, len, bytes) = (collection.kind(), collection.len(), entry.footprint());
        return dump_collection(call, kind, len, bytes);
    }
    match entry.read_string(encode)? {
        Some((head, bytes_count, tail)) => {
            entry.reply_around(0..bytes_count, [&head, &tail], call.reply)?;
        }
        None => call.reply.null(),
    }
    Ok(())
}

fn dump_collection(call: &mut Call<'_>, kind: CollectionType, len: usize, bytes: usize) -> Replied {
    let key = call.args[1];
    // Without memory for the payload and its copy in the reply, the key is sent while it is read.
    if bytes > AT_ONCE_BYTES_MAX
        && call.keys.may_take_steps()
        && (len <= MEASURED_MAX && kind != CollectionType::Stream
            || call
                .keys
                .reserve_for(key, 2 * bytes, Purpose::ReplyInSteps)
                .is_err())
        && let budget = call.keys.budget().cloned()
        && let Some((ranks, bytes, write)) = call
            .keys
            .peek_again(key, |all| collections::reply_in_parts(all, budget.as_ref()))?
    {
        call.keys
            .read_later(key, (ranks, Direction::Forward), bytes, write);
        return Ok(());
    }
    call.keys.expect_bytes(
        bytes
            + if kind == CollectionType::Stream {
                256
            } else {
                8
            } * len,
    )?;
    call.keys.release_reserved();
    call.reserve_reply(key, 2 * bytes)?;
    if !call.keys.is_in_steps() {
        let payload = call
            .keys
            .entry(key)
            .read_collection(kind, collections::encode)?;
        call.reply.bulk(&payload.ok_or(CommandError::OutOfMemory)?);
        return Ok(());
    }
    call.keys.entry(key).read_collection(kind, |_| ())?;
    let (mut encoder, count) = (
        call.keys.peek_again(key, collections::Encoder::new)?,
        call.keys.step_work(),
    );
    while call.keys.peek_again(key, |all| encoder.step(all, count))? {
        call.keys.pause()?;
    }
    let payload = seal_in_steps(encoder.out, &mut call.keys)?;

    call.reply
        .append_resp(format!("${}\r\n", payload.len()).as_bytes());
    for part in payload.chunks(STEP_BYTES).chain([&b"\r\n"[..]]) {
        call.reply.append_resp(part);
        call.keys.pause()?;
    }
    call.keys.free(payload)
}

/// FREQ is checked and ignored.
fn restore(call: &mut Call<'_>) -> Replied {
    if matches!(call.args[4..], [option] if is(option, b"APPEND")) {
        return append(call);
    }
    let (mut replaces, mut is_absolute) = (false, false);
    let (mut idle_seconds, mut has_frequency) = (None, false);
    let mut options = call.args[4..].iter();
    while let Some(option) = options.next() {
        let mut number = || integer(options.next().ok_or(CommandError::Syntax)?);
        if is(option, b"REPLACE") {
            replaces = true;
        } else if is(option, b"ABSTTL") {
            is_absolute = true;
        } else if is(option, b"IDLETIME") && !has_frequency {
            idle_seconds = Some(u64::try_from(number()?).or(Err(CommandError::RestoreIdleTime))?);
        } else if is(option, b"FREQ") && idle_seconds.is_none() {
            has_frequency = true;
            if !(0..=255).contains(&number()?) {
                return Err(CommandError::RestoreFrequency);
            }
        } else {
            return Err(CommandError::Syntax);
        }
    }
    if !replaces && call.keys.entry(call.args[1]).exists() {
        return Err(CommandError::BusyKey);
    }
    let deadline = match integer(call.args[2])? {
        ..0 => return Err(CommandError::RestoreTtl),
        0 => None,
        ms if is_absolute => Some(Deadline::AtUnix { ms }),
        ms => Some(Deadline::In { ms }),
    };
    let expiry = deadline.map_or(Expiry::Never, |at| call.keys.expiry_at(at));
    let is_past = deadline.is_some_and(|at| call.keys.now().ms_until(at) <= 0);
    call.keys
        .expect_work(call.values.argv.bytes_count(3) / ELEMENT_BYTES_MIN)?;
    let payload = call.value(3)?;
    let bytes_max = call.keys.entry(call.args[1]).value_bytes_max();
    let (form, mut content) = open(&payload, &mut call.keys)?;
    if form == STRING {
        let value = read_string(&mut content, &mut |bytes_count, allocated_bytes| {
            check_length(bytes_count, bytes_max)?;
            if !is_past {
                (call.keys.entry(call.args[1])).require_room_for(bytes_count)?;
            }
            call.keys.reserve(allocated_bytes)
        })?;
        if !is_past {
            (call.keys.entry(call.args[1])).store_string(Content::Bytes(&value), expiry, None)?;
        }
    } else {
        let kind = collections::kind_of(form).ok_or(CommandError::DumpOfOtherType)?;
        let mut room = Room::new(UNRESERVED_BYTES, bytes_max);
        // No memory can be reserved during an edit, so it begins again with more.
        while let Err(error) =
            (call.keys).store_collection(call.args[1], (kind, expiry), None, |edit| match is_past {
                true => Ok(()),
                false => collections::decode(form, content, &mut room.allow(), edit),
            })
        {
            // The strings need as much again once they are stored.
            let may_fit = room.needed_bytes < memory_bytes(call) / 2;
            (call.keys.entry(call.args[1])).require_room_for(room.needed_bytes)?;
            call.keys
                .reserve(room.grow().filter(|_| may_fit).ok_or(error)?)?;
        }
    }
    match is_past {
        true => _ = call.keys.entry(call.args[1]).delete(),
        false => call.keys.entry(call.args[1]).report(KeyEvent::Restore),
    }
    if let Some(seconds @ 1..) = idle_seconds {
        call.keys
            .entry(call.args[1])
            .backdate(fulmar_engine::Recency::idle(seconds.saturating_mul(1_000)));
    }
    call.reply_ok()
}

/// `RESTORE key 0 payload APPEND` adds the elements of a payload to a collection, which lets a large one arrive in parts.
fn append(call: &mut Call<'_>) -> Replied {
    let payload = call.value(3)?;
    let (form, content) = open(&payload, &mut AtOnce)?;
    let kind = collections::kind_of(form).ok_or(CommandError::DumpOfOtherType)?;
    let room_bytes = memory_bytes(call) / APPENDED_DIVISOR;
    let mut entry = call.keys.entry(call.args[1]);
    entry
        .peek_collection(kind)?
        .ok_or(CommandError::NoSuchKey)?;
    let (bytes_max, recency) = (entry.value_bytes_max(), entry.recency());
    entry.edit_collection(kind, KeyEvent::Restore, |edit| {
        let mut room = Room::new(room_bytes, bytes_max);
        collections::decode(form, content, &mut room.allow(), edit)
    })?;
    if let Some(recency) = recency {
        entry.backdate(recency);
    }
    call.reply_ok()
}

/// The memory into which a collection's strings are decompressed. Two are there at a time: a name and its value.
struct Room {
    bytes: usize,
    needed_bytes: usize,
    string_bytes_max: usize,
}

impl Room {
    fn new(bytes: usize, string_bytes_max: usize) -> Self {
        Self {
            bytes,
            needed_bytes: 0,
            string_bytes_max,
        }
    }

    fn allow(&mut self) -> impl FnMut(usize, usize) -> Replied {
        let mut last_bytes = 0;
        move |bytes_count, bytes| {
            check_length(bytes_count, self.string_bytes_max)?;
            self.needed_bytes = bytes + std::mem::replace(&mut last_bytes, bytes);
            (self.needed_bytes <= self.bytes)
                .then_some(())
                .ok_or(CommandError::OutOfMemory)
        }
    }

    /// Returns by how much; `None` if it was not too small. It at least doubles, to bound the number of attempts.
    fn grow(&mut self) -> Option<usize> {
        let lacking @ 1.. = self.needed_bytes.saturating_sub(self.bytes) else {
            return None;
        };
        let more = lacking.max(self.bytes);
        self.bytes += more;
        Some(more)
    }
}

fn memory_bytes(call: &Call<'_>) -> usize {
    (call.keys.budget()).map_or(usize::MAX, |budget| budget.limit())
}

fn check_length(bytes_count: usize, bytes_max: usize) -> Replied {
    (bytes_count <= bytes_max)
        .then_some(())
        .ok_or(CommandError::ValueTooLong)
}
