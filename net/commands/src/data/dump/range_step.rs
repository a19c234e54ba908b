//! The command by which a node has another take one step of a backup.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_cursor;

use super::payload_of;
use crate::table::declare::*;

const KEYS_PER_STEP: usize = 64;
/// A step dumps only values up to the first size, until they have the second in all.
const VALUE_BYTES_MAX: usize = 64 << 10;
const STEP_BYTES_MAX: usize = 256 << 10;

/// `CLUSTER DUMPSTEP key cursor`. The key only names a range. Replies with the next cursor; the next database that has keys in
/// the range, or 0; how many keys have memcached's flags; and each key's name, deadline and payload. A null needs a `DUMP`.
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
    call.reply.array(3 + 3 * found.len());
    for number in [
        next.cast_signed(),
        entry.next_database_of_range().unwrap_or(0).into(),
        flagged_count,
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
