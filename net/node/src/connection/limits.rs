//! Counts a connection's memory, and disconnects a client that holds too much.

use fulmar_engine::Time;
use fulmar_shard::UNASKED_BYTES_MAX;

use super::{Connection, Phase};
use crate::dispatch::Dispatcher;
use crate::request::Stage;
use crate::wire::output::OUTPUT_BYTES_MAX;

/// Buffers for replies take this much in ordinary use.
const USUAL_OUTPUT_BYTES: usize = 4 * OUTPUT_BYTES_MAX;
/// A client that sends nothing more has at least this long to begin reading.
const UNREAD_MS: u64 = 200;
/// A client that has neither sent nor read anything for this long makes no progress.
pub(super) const STALLED_MS: u64 = 1_000;
/// The same with NO-EVICT, so that those who have stopped a little later go first.
const SPARED_STALLED_MS: u64 = 3_000;
/// The same for a client whose unread reply may have the only copy of what it has removed.
const TAKER_STALLED_MS: u64 = 60_000;

/// What an idle client takes, and what TLS adds to that. Both are measured as resident memory.
const IDLE_BYTES: usize = 2_200;
const TLS_IDLE_BYTES: usize = 6_000;

impl Connection {
    /// The memory of a client without buffers.
    pub(crate) fn idle_bytes(is_encrypted: bool) -> usize {
        IDLE_BYTES + usize::from(is_encrypted) * TLS_IDLE_BYTES
    }

    /// Reports its memory to the dispatcher, including bytes that are being sent.
    #[inline(always)]
    pub(crate) fn account(&mut self, dispatcher: &mut Dispatcher<'_>) {
        let output_bytes =
            self.output.capacity_bytes() + self.sending.map_or(0, |sending| sending.buffer_bytes);
        let mut heap_bytes = self.input.capacity() + output_bytes;
        if output_bytes > USUAL_OUTPUT_BYTES
            || !self.session.is_empty()
            || !self.encryption.is_none()
        {
            heap_bytes += self.account_session(output_bytes, dispatcher);
        }
        if heap_bytes != self.accounted_bytes {
            self.session
                .set_buffered_bytes(self.input.len(), output_bytes);
            dispatcher.memory.account(
                std::mem::replace(&mut self.accounted_bytes, heap_bytes),
                heap_bytes,
            );
        }
    }

    /// Reports what it has in transit, and returns the memory of its session and its encryption.
    #[inline(never)]
    fn account_session(&mut self, output_bytes: usize, dispatcher: &Dispatcher<'_>) -> usize {
        let bytes = self
            .session
            .arriving_bytes()
            .saturating_sub(UNASKED_BYTES_MAX)
            + output_bytes.saturating_sub(USUAL_OUTPUT_BYTES);
        if let Some(client) = self
            .session
            .client_mut()
            .filter(|client| bytes > 0 || !client.transit.is_empty())
        {
            client.transit.set(bytes, &dispatcher.process().budget);
        }
        self.encryption.buffered_bytes() + self.session.buffered_bytes()
    }

    /// Disconnects a client that sends first if too much memory is used for it.
    pub(super) fn limit_buffers(&mut self, dispatcher: &mut Dispatcher<'_>) {
        let (commands, replies) = (self.unparsed_bytes(), self.unsent_bytes());
        let most = dispatcher.process().config.client_buffer_bytes_max;
        if commands + replies > most {
            tracing::warn!(
                client = %self.socket.address(),
                "disconnected: the client has sent {commands} bytes of commands and has not read {replies} bytes of \
                 replies, more than the client-output-buffer-limit of {most}"
            );
            self.abort();
        }
        self.account(dispatcher);
        dispatcher.memory.must_shed |= dispatcher.memory.are_buffers_large();
    }

    /// What a client holds, if it may be disconnected for that: it makes no progress, or with `even_growing`, it gets
    /// more than it reads.
    pub(crate) fn sheddable_bytes(&self, even_growing: bool, now: Time) -> Option<usize> {
        let client = self.session.client()?;
        let may_have_taken = self.is_slow_reader()
            && self.output.pushed_bytes() == 0
            && self.output.has_removed_data;
        let stalled_ms = if may_have_taken {
            TAKER_STALLED_MS
        } else if client.state.is_no_evict {
            SPARED_STALLED_MS
        } else {
            STALLED_MS
        };
        let is_stalled = now.0 >= self.progress_at.0 + stalled_ms
            && self.output.pending_count() == 0
            && client.stage()
                != Some(Stage::Gathering {
                    has_parts_in_flight: true,
                });
        // A tick may have come before a new reply was even sent.
        let is_growing = self.reader.writes_first
            && (self.unparsed_bytes() > 0 || now.0 >= self.progress_at.0 + UNREAD_MS)
            && (!may_have_taken || self.unparsed_bytes() > OUTPUT_BYTES_MAX)
            || self.output.pushed_bytes() > 0;
        let bytes = self.unsent_bytes() + self.unparsed_bytes() + self.session.arriving_bytes();
        (bytes > OUTPUT_BYTES_MAX && (is_stalled || is_growing && even_growing)).then_some(bytes)
    }

    /// The memory of a client that may be disconnected because too many hold some: it has not finished a short command, or has
    /// stopped reading. A long command gets OOM instead.
    pub(crate) fn bytes_in_crowd(&self) -> Option<usize> {
        self.session.client()?;
        let is_answered = self.output.is_empty() && !self.is_sending();
        let is_awaited = self.needs_input
            && !self.listed.as_held
            && self.session.arriving_bytes() < UNASKED_BYTES_MAX;
        let may_go =
            is_answered && is_awaited || self.reader.writes_first && !self.output.has_removed_data;
        (may_go && self.accounted_bytes > 0).then_some(self.accounted_bytes)
    }

    /// Disconnects it for its memory, unless it is closing already.
    pub(crate) fn shed(&mut self, bytes: usize) {
        if self.phase != Phase::Aborted {
            tracing::warn!(
                client = %self.socket.address(),
                "disconnected: memory is short, and the client holds the most: {bytes} bytes of commands that are not \
                 executed and of replies or messages that it has not read"
            );
            self.abort();
        }
    }
}
