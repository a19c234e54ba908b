//! HSCAN, SSCAN and ZSCAN.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_cursor;
use fulmar_shard::{CollectionType, ValueSink};

use super::reply::{reply_from, reply_text};
use super::score::with_text;
use crate::data::databases::ScanOptions;
use crate::table::declare::*;

/// A call ends once it has found this many bytes, whatever its COUNT is.
const FOUND_BYTES_MAX: usize = 1 << 20;

/// Each node has its own order of a large collection. So a cursor names that order, and a scan that meets another begins again.
///
/// ```text
///  52      49 48   32 31     0
/// | restarts | order | place |
/// ```
struct Cursor {
    restarts_count: u64,
    order: u64,
    place: u64,
}

impl Cursor {
    const ORDERS_COUNT: u64 = 1 << 17;
    /// A client that alternates between replicas would never get to the end.
    const RESTARTS_MAX: u64 = 15;

    fn decode(number: u64, order_id: u64) -> Parsed<Self> {
        let (restarts_count, order) = (number >> 49, order_id % Self::ORDERS_COUNT);
        if number == 0 || (number >> 32) % Self::ORDERS_COUNT == order {
            return Ok(Self {
                restarts_count,
                order,
                place: number % (1 << 32),
            });
        }
        match restarts_count {
            ..Self::RESTARTS_MAX => Ok(Self {
                restarts_count: restarts_count + 1,
                order,
                place: 0,
            }),
            _ => Err(CommandError::Other(
                "the cursor has gone to too many different nodes; scan again from cursor 0 at the key's primary",
            )),
        }
    }

    fn encode(&self, place: u64) -> u64 {
        self.restarts_count << 49 | self.order << 32 | place
    }
}

/// The most elements that one call examines, whatever its COUNT is.
const COUNT_MAX: usize = 4_000;

pub(super) fn scan(call: &mut Call<'_>, kind: CollectionType) -> Replied {
    let cursor = parse_cursor(call.args[2]).ok_or(CommandError::InvalidCursor)?;
    let begin = |next: u64, count, reply: &mut dyn ValueSink| {
        reply.array(2);
        reply.bulk(itoa::Buffer::new().format(next).as_bytes());
        reply.array(count);
    };
    let (now, order_id) = (
        call.keys.now().for_fields(),
        call.keys.entry(call.args[1]).order_id(),
    );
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
            let (mut found, mut bytes, mut left) = (Vec::new(), 0, options.count.min(COUNT_MAX));
            let cursor = Cursor::decode(if all.is_packed() { 0 } else { cursor }, order_id)?;
            let next = all.scan(cursor.place, &mut |element| {
                if element.deadline > now && options.matches(&element.name.bytes()) {
                    bytes += element.bytes_count();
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
                next.map_or(0, |place| cursor.encode(place)),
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
