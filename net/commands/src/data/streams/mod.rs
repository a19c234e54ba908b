//! Commands on streams.
//!
//! To the engine a stream is a list of records, so it is replicated, copied and moved as lists are. The records are
//! sorted, and found by binary search:
//!
//! ```text
//! header | templates | groups | for each group: consumers, pending entries by id, and by consumer | entries
//! ```
//! `stream` and `entry` know the header, the templates and the entries; `books` knows the groups' records.

pub(super) mod books;
pub(crate) mod entries;
pub(super) mod entry;
pub(crate) mod groups;
pub(super) mod id;
pub(crate) mod info;
pub(crate) mod pending;
pub(crate) mod read;
mod record;
pub(crate) mod references;
mod steps;
pub(super) mod stream;

use fulmar_protocol::CommandError;
use fulmar_shard::{CollectionEdit, CollectionType, KeyEvent, ValueSink};

use self::books::Group as ConsumerGroup;
use self::id::Id;
use self::stream::Stream;
use crate::arguments::{integer, is};
use crate::call::length;
use crate::table::declare::*;

const KIND: CollectionType = CollectionType::Stream;
const ANY_OUTPUT: &[&str] = &["nondeterministic_output"];
/// About what a pending entry takes in a reply, beside the name of its consumer.
const PENDING_BYTES: usize = 100;

type Edit<'e, 'a, 'c> = &'e mut CollectionEdit<'a, 'c>;

/// Peeks at a key's stream.
fn peek<R>(
    call: &mut Call<'_>,
    key: &[u8],
    look: impl FnOnce(&Stream<'_>) -> R,
) -> Parsed<Option<R>> {
    Ok((call.keys.entry(key).peek_collection(KIND)?).map(|all| look(&Stream::new(all))))
}

/// Reads a key's stream into the reply; false if it is missing. A long reply needs a reservation first.
fn reply_from(
    call: &mut Call<'_>,
    key: &[u8],
    write: impl FnOnce(&Stream<'_>, &mut dyn ValueSink),
) -> Parsed<bool> {
    let read = (call.keys.entry(key))
        .read_collection(KIND, |all| write(&Stream::new(*all), call.reply))?;
    Ok(read.is_some())
}

/// Changes a key's stream, which must exist unless `act` [begins](stream::begin) it.
fn edit<R>(
    call: &mut Call<'_>,
    key: &[u8],
    event: impl Into<Option<KeyEvent>>,
    act: impl FnOnce(Edit<'_, '_, '_>) -> Parsed<R>,
) -> Parsed<R> {
    call.keys.entry(key).edit_collection(KIND, event, act)
}

/// Peeks at a group; `rest` ends the error if there is none.
fn require_group(
    call: &mut Call<'_>,
    key: &[u8],
    name: &[u8],
    rest: &str,
) -> Parsed<ConsumerGroup> {
    let group = peek(call, key, |stream| books::group(stream, name))?.flatten();
    let parts: [&[u8]; 6] = [
        b"NOGROUP No such key '",
        key,
        b"' or consumer group '",
        name,
        b"'",
        rest.as_bytes(),
    ];
    group.ok_or_else(|| CommandError::script(parts.concat()))
}

/// The same error in other words, for a key that exists.
fn no_group(key: &[u8], name: &[u8]) -> CommandError {
    let parts: [&[u8]; 5] = [
        b"NOGROUP No such consumer group '",
        name,
        b"' for key name '",
        key,
        b"'",
    ];
    CommandError::script(parts.concat())
}

/// Reads a count, of which a negative one is 0.
fn count_or_zero(text: &[u8]) -> Parsed<usize> {
    Ok(usize::try_from(integer(text)?).unwrap_or(0))
}

/// The time of the command, as streams keep it.
fn now_ms(call: &Call<'_>) -> u64 {
    u64::try_from(call.keys.now().unix_ms).unwrap_or(0)
}

fn reply_number(number: u64, reply: &mut dyn ValueSink) {
    reply.integer(number.cast_signed());
}
