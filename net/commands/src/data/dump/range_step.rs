//! The commands by which a node has another take one step of a backup.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_cursor;

use fulmar_shard::{Progress, Value};

use super::collections::in_parts;
use super::forms::STRING;
use super::payload::write_length;
use super::payload_of;
use crate::arguments::{Parsed, integer};
use crate::table::declare::*;

/// The error of `CLUSTER DUMPPART` for a read that can't go on.
pub const READ_GIVEN_UP: &str = "a large key was replaced, heavily edited, or read too slowly";

/// The error of `CLUSTER DUMPSTEP` for a range that can't be backed up in whole.
pub const RANGE_IS_LATE: &str = "some keys are only at a node that is away";

/// The cursor of a `CLUSTER DUMPPART` that only asks about the key.
pub const NO_PART: i64 = -1;

const KEYS_PER_STEP: usize = 64;
/// A step dumps only values up to the first size, until they have the second in all.
const VALUE_BYTES_MAX: usize = 64 << 10;
const STEP_BYTES_MAX: usize = 256 << 10;

/// `CLUSTER DUMPSTEP key cursor`. The key only names a range. Replies with the next cursor; the next database that has keys in
/// the range, or 0; how many keys have memcached's flags; the count of SWAPDBs;
/// and each key's name, deadline and payload. A large key has its size in place of a payload, or a null if there is no room to copy it.
pub(crate) fn step(call: &mut Call<'_>) -> Replied {
    let cursor = parse_cursor(call.args[3]).ok_or(CommandError::InvalidCursor)?;
    let room = call.keys.lend_for_parts();
    let (now, entry) = (call.keys.now(), call.keys.entry(call.args[2]));
    if entry.is_range_late() {
        return Err(CommandError::Other(RANGE_IS_LATE));
    }
    let (mut found, mut bytes, mut flagged_count) = (Vec::new(), 0, 0);
    let next = entry.scan_range((cursor, KEYS_PER_STEP), &mut |item, footprint| {
        let is_cheap =
            !item.value().is_on_flash() && footprint <= VALUE_BYTES_MAX && bytes < STEP_BYTES_MAX;
        let payload = is_cheap.then(|| payload_of(item)).ok_or(footprint);
        bytes += payload.as_ref().map_or(0, Vec::len);
        flagged_count += i64::from(item.attributes().client_flags != 0);
        found.push((
            item.key().to_vec(),
            item.deadline().map_or(0, |at| now.unix_ms_at(at)),
            payload,
        ));
    });
    call.reply.array(4 + 3 * found.len());
    for number in [
        next.cast_signed(),
        entry.next_database_of_range().unwrap_or(0).into(),
        flagged_count,
        entry.swaps_count().into(),
    ] {
        call.reply.integer(number);
    }
    for (key, deadline, payload) in found {
        call.reply.bulk(&key);
        call.reply.integer(deadline);
        match payload {
            Ok(payload) => call.reply.bulk(&payload),
            Err(bytes) if bytes <= room => call.reply.integer(crate::call::length(bytes)),
            Err(_) => call.reply.null(),
        }
    }
    Ok(())
}

/// `CLUSTER DUMPPART key cursor`, for a key that has no room for a `DUMP`. Replies with the next cursor; a part of the payload,
/// which gets no checksum; the key's present deadline, or 0; and the count of SWAPDBs. The cursor is 0 at the start, and again
/// after the last part. With [`NO_PART`], the part is empty, or null if the key is missing.
pub(crate) fn part(call: &mut Call<'_>) -> Replied {
    let (key, mut bytes) = (call.args[2], Vec::new());
    call.keys.lend_for_parts();
    let id = match integer(call.args[3])? {
        NO_PART => None,
        0 => Some(begin(call, &mut bytes)?),
        id => Some(id.cast_unsigned()),
    };
    let next = match id.map(|id| (id, call.keys.continue_read(key, id, &mut bytes))) {
        Some((id, Progress::More)) => id.cast_signed(),
        Some((_, Progress::GivenUp)) => return Err(CommandError::Other(READ_GIVEN_UP)),
        _ => 0,
    };
    let (now, entry) = (call.keys.now(), call.keys.entry(key));
    let ms_left = entry.ms_left();
    call.reply.array(4);
    call.reply.integer(next);
    match (id, ms_left) {
        (None, None) => call.reply.null(),
        _ => call.reply.bulk(&bytes),
    }
    (call.reply).integer(
        ms_left
            .flatten()
            .map_or(0, |ms| now.unix_ms.saturating_add(ms)),
    );
    call.reply.integer(entry.swaps_count().into());
    Ok(())
}

fn begin(call: &mut Call<'_>, out: &mut Vec<u8>) -> Parsed<u64> {
    let (key, budget) = (call.args[2], call.keys.budget().cloned());
    let elements = match call.keys.entry(key).peek() {
        None => return Err(CommandError::NoSuchKey),
        Some(Value::String(value)) => {
            out.push(STRING);
            write_length(value.len(), out);
            None
        }
        Some(Value::Collection(all)) if !all.is_packed() => in_parts(&all, budget.as_ref()),
        Some(Value::Collection(_)) => None,
    };
    match elements {
        Some((ranks, write)) => Ok(call.keys.begin_elements_read(key, ranks, write)),
        None => call
            .keys
            .begin_string_read(key)
            .ok_or(CommandError::Other("a key can't be read in parts")),
    }
}
