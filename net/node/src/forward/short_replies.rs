//! The usual replies of other nodes: short, no errors, and passed on as they are. All of a turn share one buffer.

use std::ops::Range;

use super::forwards::{Destination, Target};
use crate::host::ConnectionId;
use crate::wire::form::ReplyForm;
use crate::wire::output::ReplyId;

/// The most bytes of all of them.
const BYTES_MAX: usize = 64 * 1_024;
/// A longer reply is worth its own buffer.
const REPLY_BYTES_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct ShortReplies {
    bytes: Vec<u8>,
    places: Vec<(ConnectionId, ReplyId, Range<usize>)>,
}

impl ShortReplies {
    /// Adds a whole reply; false if it is no usual one, or if there is no room.
    pub(super) fn try_push(&mut self, destination: &Destination, reply: &[u8]) -> bool {
        let (Target::Reply(id), ReplyForm::Resp(_)) = (destination.target, destination.form) else {
            return false;
        };
        let place = self.bytes.len()..self.bytes.len() + reply.len();
        if reply.len() > REPLY_BYTES_MAX || place.end > BYTES_MAX || reply.starts_with(b"-") {
            return false;
        }
        self.bytes.extend_from_slice(reply);
        self.places.push((destination.connection, id, place));
        true
    }

    /// Calls `fill` for each run of replies of one connection, and forgets them.
    pub(crate) fn drain(
        &mut self,
        mut fill: impl FnMut(ConnectionId, &mut dyn Iterator<Item = (ReplyId, &[u8])>),
    ) {
        for run in self.places.chunk_by(|one, other| one.0 == other.0) {
            let reply =
                |(_, id, place): &(_, ReplyId, Range<usize>)| (*id, &self.bytes[place.clone()]);
            fill(run[0].0, &mut run.iter().map(reply));
        }
        self.bytes.clear();
        self.places.clear();
    }
}
