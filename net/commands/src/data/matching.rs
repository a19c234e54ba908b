//! The command by which a node has another take one step of DELMATCH.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::number;
use fulmar_shard::Patterns;

use crate::arguments::{integer, is};
use crate::table::declare::*;

/// The keys that a step looks at: in about 20 us on the client's node, and more where it costs a round trip.
pub const STEP_KEYS: [usize; 2] = [96, 256];

/// `CLUSTER DELSTEP key cursor count DELETE|COUNT pattern allowed...`. The key only names a range. A key must also match one of
/// the allowed patterns. Replies with the next cursor and a count.
pub(crate) fn step(call: &mut Call<'_>) -> Replied {
    let [_, _, key, cursor, count, mode, pattern, ref allowed @ ..] = *call.args else {
        return Err(CommandError::Syntax);
    };
    let cursor = number::parse_cursor(cursor).ok_or(CommandError::InvalidCursor)?;
    let count = usize::try_from(integer(count)?).map_or(0, |count| count.min(STEP_KEYS[1]));
    let (next, count) = call.keys.entry(key).delete_in_range(
        (cursor, count),
        is(mode, b"DELETE"),
        &Patterns::new(pattern, allowed),
    );
    call.reply.array(2);
    call.reply.integer(next.cast_signed());
    call.reply_count(count)
}
