//! HSCAN, SSCAN and ZSCAN.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_cursor;
use fulmar_shard::{CollectionType, SCAN_COUNT_MAX, ValueSink};

use super::reply::{reply_from, reply_text};
use super::score::with_text;
use crate::data::databases::ScanOptions;
use crate::table::declare::*;

/// A call ends once it has found this many bytes, whatever its COUNT is.
const FOUND_BYTES_MAX: usize = 1 << 20;

pub(super) fn scan(call: &mut Call<'_>, kind: CollectionType) -> Replied {
    let cursor = parse_cursor(call.args[2]).ok_or(CommandError::InvalidCursor)?;
    let begin = |next: u64, count, reply: &mut dyn ValueSink| {
        reply.array(2);
        reply.bulk(itoa::Buffer::new().format(next).as_bytes());
        reply.array(count);
    };
    let now = call.keys.now().for_fields();
    // As in Redis, the options are read only if the key exists.
    let options = &call.args[3..];
    reply_from(
        call,
        kind,
        |reply| begin(0, 0, reply),
        |all, room, reply| {
            let options = ScanOptions::parse(options, kind == CollectionType::Hash)?;
            if options.type_name.is_some() {
                return Err(CommandError::Syntax);
            }
            let (mut found, mut bytes, mut left) =
                (Vec::new(), 0, options.count.min(SCAN_COUNT_MAX));
            let next = all.scan(cursor, &mut |element| {
                if element.deadline > now && options.matches(&element.name.bytes()) {
                    bytes += element.name.len() + element.value.len();
                    found.push(element);
                }
                left = left.saturating_sub(1);
                left > 0 && bytes < FOUND_BYTES_MAX
            });
            if !room.has(bytes, found.len()) {
                return Ok(());
            }
            let has_values = kind != CollectionType::Set && !options.omits_values;
            begin(
                next.unwrap_or(0),
                found.len() * (1 + usize::from(has_values)),
                reply,
            );
            for element in found {
                reply_text(element.name, reply);
                match kind {
                    _ if !has_values => {}
                    CollectionType::SortedSet => {
                        with_text(element.score(), |text| reply.bulk(text.as_bytes()));
                    }
                    _ => reply_text(element.value, reply),
                }
            }
            Ok(())
        },
    )
}
