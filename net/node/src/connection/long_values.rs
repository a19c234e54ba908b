//! Receives long values directly into the engine's memory. Through a buffer they would be copied once more.
//!
//! On a connection with long values, only little is received into a buffer at a time. If it ends within a
//! long value, the rest of the value is read from the socket. No other receive is in flight then, so the
//! bytes stay in order.

use std::io::IoSliceMut;

use fulmar_engine::Rooms;

use super::{Connection, Phase, Progress, Receive};
use crate::dispatch::Dispatcher;
use crate::wire::pool::Pool;

/// The most bytes that are then received into a buffer: a command up to its value.
const HEAD_BYTES_MAX: usize = 4 * 1_024;
/// The same while memory is tight. Otherwise a receive goes on until it is cancelled, and can bring megabytes.
const TIGHT_BYTES_MAX: usize = 32 * 1_024;
/// A client that has sent half of that at once counts as a bulk load for so long.
const BULK_MS: u64 = 10_000;
/// The most bytes behind a value that are received with it: the end of its command.
const TAIL_BYTES_MAX: usize = 512;
/// After this many receives without a long value, the connection counts as an ordinary one again.
const RECEIVES_UNTIL_FORGOTTEN: u8 = 64;
/// The most bytes, except for the rest of a piece, that are received from one connection before others are
/// served.
pub(super) const BYTES_AT_A_TIME: usize = 256 * 1_024;

/// Whether long values are expected on a connection.
#[derive(Default)]
pub(super) struct LongValues {
    /// How many more receives without a long value it takes until none are expected.
    remembered: u8,
    /// The last receive filled the buffer, and all of it has been used.
    has_more: bool,
    /// Until then it counts as a bulk load.
    bulk_until_ms: u64,
}

impl Connection {
    /// The most bytes to receive into a buffer at a time, if there is a limit. While memory is tight, it has a part of it.
    #[inline]
    pub(crate) fn receive_bytes_max(&self, part_bytes: Option<usize>) -> Option<usize> {
        match self.long_values.remembered {
            0 => part_bytes
                .filter(|_| self.service.is_for_clients())
                .map(|bytes| bytes.min(TIGHT_BYTES_MAX)),
            _ => Some(HEAD_BYTES_MAX),
        }
    }

    /// Notes the length of a receive, whether it is parsed or not.
    #[inline]
    pub(super) fn note_bulk(&mut self, bytes_count: usize) {
        if bytes_count >= TIGHT_BYTES_MAX / 2 {
            self.long_values.bulk_until_ms = self.progress_at.0 + BULK_MS;
        }
    }

    /// Whether it would pile up input if its writes had to wait.
    pub(crate) fn is_bulk(&self) -> bool {
        self.progress_at.0 < self.long_values.bulk_until_ms
    }

    /// Notes that `bytes_count` bytes were received into a buffer.
    #[inline]
    pub(super) fn note_received(&mut self, bytes_count: usize) {
        let is_within_value = self.session.value_bytes_left() > 0;
        let long_values = &mut self.long_values;
        long_values.remembered = match is_within_value {
            true => RECEIVES_UNTIL_FORGOTTEN,
            false => long_values.remembered.saturating_sub(1),
        };
        long_values.has_more = is_within_value && bytes_count == HEAD_BYTES_MAX;
    }

    /// Whether the rest of a long value may be in the socket and can be read from there.
    #[inline]
    pub(crate) fn may_receive_value(&self) -> bool {
        let is_open = self.phase == Phase::Open && self.moves_to.is_none();
        self.long_values.has_more
            && self.receive == Receive::Idle
            && self.input.is_empty()
            && is_open
            && self.session.value_bytes_left() > 0
    }

    /// Reads available bytes of a long value, and handles what follows it. Returns the number of bytes.
    pub(crate) fn receive_value(
        &mut self,
        dispatcher: &mut Dispatcher<'_>,
        pool: &mut Pool,
    ) -> (usize, Progress) {
        self.long_values.has_more = false;
        self.progress_at = dispatcher.now().time;
        let mut tail = [0; TAIL_BYTES_MAX];
        let (mut total, mut tail_len, mut has_more) = (0, 0, true);
        while has_more && total < BYTES_AT_A_TIME {
            has_more = false;
            let bytes_left = self.session.value_bytes_left();
            let (socket, output) = (&self.socket, &mut self.output);
            let fill = |rooms: Rooms<'_>| {
                let room: usize = rooms.iter().map(|room| room.len()).sum();
                let mut pieces: Vec<_> = rooms.into_iter().map(IoSliceMut::new).collect();
                // There is nothing to handle behind an incomplete value.
                if room == bytes_left {
                    pieces.push(IoSliceMut::new(&mut tail));
                }
                let count = socket.receive_now(&mut pieces);
                has_more = room < bytes_left && count == room;
                tail_len = count.saturating_sub(room);
                total += count;
                count - tail_len
            };
            self.session.fill_value(self.id, output, dispatcher, fill);
        }
        self.account(dispatcher);
        let progress = match tail_len {
            0 => Progress::Idle,
            _ => {
                dispatcher.note_late_input();
                self.receive(&tail[..tail_len], dispatcher, pool)
            }
        };
        (total, progress)
    }
}
