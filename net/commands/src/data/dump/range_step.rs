//! The commands by which a node has another take one step of a backup.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_cursor;

use fulmar_shard::{CollectionType, FieldDeadline, Progress, Value};

use super::collections::{earliest_in, head_of, write_element};
use super::payload_of;
use crate::arguments::integer;
use crate::table::declare::*;

const KEYS_PER_STEP: usize = 64;
/// A step dumps only values up to the first size, until they have the second in all.
const VALUE_BYTES_MAX: usize = 64 << 10;
const STEP_BYTES_MAX: usize = 256 << 10;

/// `CLUSTER DUMPSTEP key cursor`. The key only names a range. Replies with the next cursor; the next database that has keys in
/// the range, or 0; how many keys have memcached's flags; the count of SWAPDBs;
/// and each key's name, deadline and payload. A null needs a `DUMP`.
pub(crate) fn step(call: &mut Call<'_>) -> Replied {
    let cursor = parse_cursor(call.args[3]).ok_or(CommandError::InvalidCursor)?;
    let (now, entry) = (call.keys.now(), call.keys.entry(call.args[2]));
    let (mut found, mut bytes, mut flagged_count) = (Vec::new(), 0, 0);
    let next = entry.scan_range((cursor, KEYS_PER_STEP), &mut |item, footprint| {
        let is_cheap =
            !item.value().is_on_flash() && footprint <= VALUE_BYTES_MAX && bytes < STEP_BYTES_MAX;
        let payload = is_cheap.then(|| payload_of(item));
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
            Some(payload) => call.reply.bulk(&payload),
            None => call.reply.null(),
        }
    }
    Ok(())
}

/// `CLUSTER DUMPPART key cursor earliest`, for a collection whose `DUMP` finds no memory; both numbers begin at 0. Replies with
/// their next values and a part of the payload, which gets no checksum. The cursor is 0 again after the last part.
pub(crate) fn part(call: &mut Call<'_>) -> Replied {
    let (key, mut id, mut earliest_ms) = (
        call.args[2],
        integer(call.args[3])?.cast_unsigned(),
        integer(call.args[4])?,
    );
    let (entry, mut bytes) = (call.keys.entry(key), Vec::new());
    let all = match entry.peek() {
        None if id == 0 => {
            call.reply.null();
            return Ok(());
        }
        Some(Value::Collection(all))
            if !all.is_packed() && all.kind() != CollectionType::Stream =>
        {
            all
        }
        _ => {
            return Err(CommandError::Other(
                "a large key has no memory for its DUMP, and can't be read in parts",
            ));
        }
    };
    let (kind, len) = (all.kind(), all.len());
    if id == 0 {
        let earliest = earliest_in(&all);
        (bytes, earliest_ms) = (head_of(&all, earliest), earliest.unix_ms().unwrap_or(0));
        id = call.keys.begin_read(key, len);
    }
    let earliest = if earliest_ms > 0 {
        FieldDeadline::at(earliest_ms)
    } else {
        FieldDeadline::NEVER
    };
    match call.keys.continue_read(key, id, &mut |element| {
        write_element(element, kind, earliest, &mut bytes);
    }) {
        Progress::More => {}
        Progress::Done => id = 0,
        Progress::GivenUp => {
            return Err(CommandError::Other(
                "a large key was replaced, or read too slowly",
            ));
        }
    }
    call.reply.array(3);
    call.reply.integer(id.cast_signed());
    call.reply.integer(earliest_ms);
    call.reply.bulk(&bytes);
    Ok(())
}
