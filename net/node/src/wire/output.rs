//! A connection's replies, in the order of its commands.
//!
//! Pure. A command whose reply comes later, because another core executes it, reserves a place for the reply.
//! Later replies wait in `blocked` until all before them have come, and then move to `ready`.
//!
//! ```text
//! ready: bytes that may be sent      pieces: Pending 7 | Bytes | Pending 8 | Bytes
//!                                                        |                   |
//!                                              blocked: [.....]...........[.....]
//! ```

use std::collections::VecDeque;
use std::ops::Range;

use fulmar_cluster::Epoch;
use fulmar_shard::Leased;

use super::pool::Pool;
use super::replies::Replies;
use super::segment::Segment;
use super::windows::{WINDOW_BYTES, Windows};

/// Parsing stops at this many unsent bytes of replies, and continues below half of it.
pub(crate) const OUTPUT_BYTES_MAX: usize = 256 * 1_024;

/// Unsent messages are kept in chunks. One growing buffer would be copied, which pauses the core, and leaves holes
/// in the heap that the memory limit does not count.
const CHUNK_BYTES_MIN: usize = 4 * 1_024;
const CHUNK_BYTES_MAX: usize = 128 * 1_024;

/// The id of a pending reply; each is greater than the last by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplyId(u64);

enum Piece {
    Pending(ReplyId),
    Bytes(Range<usize>),
}

/// How many of the unsent bytes are messages and not replies, by where they are.
#[derive(Default)]
struct Pushed {
    /// In what was last taken to be sent.
    taken: usize,
    chunks: usize,
    ready: usize,
    blocked: usize,
}

/// The replies of one connection.
#[derive(Default)]
pub(crate) struct Output {
    /// What is sent first, window by window.
    windows: Option<Box<Windows>>,
    /// What is sent before `ready`, each with its bytes of messages. Then their length and their memory.
    chunks: VecDeque<(Replies, usize)>,
    chunks_bytes: usize,
    chunks_heap_bytes: usize,
    ready: Replies,
    blocked: Replies,
    /// The number of bytes in `blocked` that belong to pieces.
    blocked_covered: usize,
    pieces: VecDeque<Piece>,
    pending_count: usize,
    /// Pending replies that are not in that count.
    passed_count: usize,
    next_id: u64,
    /// Pending replies whose commands are waiting to be tried again.
    delayed: Vec<ReplyId>,
    /// The epoch in which the commands of the pending replies were sent.
    epoch: Epoch,
    /// Allowed bytes beyond [`OUTPUT_BYTES_MAX`]: for messages, and for a client that sends all its commands before it reads.
    more_bytes: usize,
    pushed: Pushed,
    is_unordered: bool,
    /// The connection is a link with blocked clients. A batch may wait for one of them, so the link must not wait for a batch.
    pub(crate) avoids_batches: bool,
    /// A reply that is not sent yet may have the only copy of what its command has removed.
    pub(crate) has_removed_data: bool,
    /// Messages have stayed in the client's mailbox. They come before the replies to its next commands.
    pub(crate) has_mail_left: bool,
    /// Nothing is sent for now.
    pub(crate) is_held: bool,
    /// What is sent may count towards a user's rate.
    pub(crate) is_metered: bool,
}

impl Output {
    /// Lets replies overtake each other. Those to another node name their requests, and belong to many clients.
    pub(crate) fn set_unordered(&mut self) {
        self.is_unordered = true;
    }

    /// Where to write the next reply.
    #[inline]
    pub(crate) fn replies(&mut self) -> &mut Replies {
        if self.pieces.is_empty() || self.is_unordered {
            &mut self.ready
        } else {
            &mut self.blocked
        }
    }

    /// Where to write the bytes of the next reply.
    #[inline]
    pub(crate) fn writer(&mut self) -> &mut Vec<u8> {
        &mut self.replies().bytes
    }

    /// Appends messages that are not replies, and of which `bytes` are copied.
    pub(crate) fn push(&mut self, bytes: usize, write: impl FnOnce(&mut Replies)) {
        let (length, capacity) = (self.ready.bytes.len(), self.ready.bytes.capacity());
        if length >= CHUNK_BYTES_MIN && length + bytes > capacity.min(CHUNK_BYTES_MAX) {
            let next = Vec::with_capacity(self.bytes().min(CHUNK_BYTES_MAX).max(bytes)).into();
            let chunk = std::mem::replace(&mut self.ready, next);
            self.chunks_bytes += chunk.len();
            self.chunks_heap_bytes += chunk.heap_bytes();
            let pushed = std::mem::take(&mut self.pushed.ready);
            self.pushed.chunks += pushed;
            self.chunks.push_back((chunk, pushed));
        }
        self.writer().reserve(bytes);
        let before = (self.ready.len(), self.blocked.len());
        write(self.replies());
        self.pushed.ready += self.ready.len() - before.0;
        self.pushed.blocked += self.blocked.len() - before.1;
    }

    /// The bytes of messages that are unsent, or were taken last.
    pub(crate) fn pushed_bytes(&self) -> usize {
        self.pushed.taken + self.pushed.chunks + self.pushed.ready + self.pushed.blocked
    }

    /// Called when everything has been sent.
    pub(crate) fn forget_pushed(&mut self) {
        self.pushed = Pushed::default();
    }

    /// Whether commands have to wait until some of the replies are sent, or for a delayed command.
    #[inline(always)]
    pub(crate) fn is_full(&self) -> bool {
        self.bytes() >= OUTPUT_BYTES_MAX + self.more_bytes || self.is_delayed()
    }

    /// Whether commands go on only because the client sends all of them before it reads.
    #[inline]
    pub(crate) fn has_backlog(&self) -> bool {
        self.bytes() >= OUTPUT_BYTES_MAX
    }

    /// Sets how many bytes are allowed beyond [`OUTPUT_BYTES_MAX`].
    pub(crate) fn set_more_bytes(&mut self, more_bytes: usize) {
        self.more_bytes = more_bytes;
    }

    /// Reserves the place of a reply, for [`fill`](Self::fill).
    #[inline]
    pub(crate) fn reserve(&mut self) -> ReplyId {
        self.cover_blocked();
        let id = ReplyId(self.next_id);
        self.next_id += 1;
        self.pieces.push_back(Piece::Pending(id));
        self.pending_count += 1;
        debug_assert!(self.pending_count <= self.pieces.len());
        id
    }

    /// The same for the reply of a command that is done, so that later commands may pass it.
    pub(crate) fn reserve_passed(&mut self) -> ReplyId {
        let id = self.reserve();
        (self.pending_count, self.passed_count) = (self.pending_count - 1, self.passed_count + 1);
        id
    }

    /// To be called just before such a reply is filled in.
    pub(crate) fn end_passed(&mut self) {
        (self.pending_count, self.passed_count) = (self.pending_count + 1, self.passed_count - 1);
    }

    /// Whether a reply has yet to be filled in, passed or not.
    pub(crate) fn awaits_replies(&self) -> bool {
        self.pending_count + self.passed_count > 0
    }

    pub(crate) fn passed_count(&self) -> usize {
        self.passed_count
    }

    /// The number of places that were ever reserved.
    pub(crate) fn reserved_count(&self) -> u64 {
        self.next_id
    }

    /// Whether one of the first `count` places is still pending.
    pub(crate) fn awaits_any_of_first(&self, count: u64) -> bool {
        matches!(self.pieces.front(), Some(Piece::Pending(id)) if id.0 < count)
    }

    /// Fills in a pending reply and its values.
    ///
    /// # Errors
    /// The values, if no such reply is pending.
    pub(crate) fn fill(
        &mut self,
        id: ReplyId,
        reply: &[u8],
        values: Vec<Segment>,
    ) -> Result<(), Vec<Segment>> {
        let is_it = |piece: &Piece| matches!(piece, Piece::Pending(other) if *other == id);
        let Some(place) = self.pieces.iter().position(is_it) else {
            return Err(values);
        };
        self.pending_count -= 1;
        self.delayed.retain(|&other| other != id);
        self.cover_blocked();
        if place > 0 && !self.is_unordered {
            let start = self.blocked.bytes.len();
            self.blocked.append(reply, values);
            self.blocked_covered = self.blocked.bytes.len();
            self.pieces[place] = Piece::Bytes(start..self.blocked_covered);
            return Ok(());
        }
        if place == 0 {
            self.pieces.pop_front();
        } else {
            self.pieces.remove(place);
        }
        self.ready.append(reply, values);
        while let Some(Piece::Bytes(range)) = self.pieces.front() {
            self.ready.append_part(&mut self.blocked, range.clone());
            self.pieces.pop_front();
        }
        if self.pieces.is_empty() {
            debug_assert_eq!(self.pending_count, 0, "each pending reply has a piece");
            debug_assert!(self.delayed.is_empty(), "only a pending reply is delayed");
            debug_assert!(!self.blocked.has_leases(), "no value is left behind");
            self.blocked.bytes.clear();
            self.blocked_covered = 0;
            self.pushed.ready += std::mem::take(&mut self.pushed.blocked);
        }
        Ok(())
    }

    /// The command of a pending reply is waiting to be tried again, is a long script, or waits for its replicas.
    pub(crate) fn mark_delayed(&mut self, id: ReplyId) {
        debug_assert!(id.0 < self.next_id, "its place was reserved");
        if !self.delayed.contains(&id) {
            self.delayed.push(id);
        }
    }

    /// Whether one is, even if others may overtake it.
    #[inline]
    pub(crate) fn has_delayed(&self) -> bool {
        !self.delayed.is_empty()
    }

    /// Whether commands are waiting to be tried again. Later commands must not overtake them.
    #[inline]
    pub(crate) fn is_delayed(&self) -> bool {
        !self.delayed.is_empty() && !self.is_unordered
    }

    /// Whether commands are in progress that were sent by an older topology. Later commands may go to another
    /// node, and must not overtake them. `epoch` is that of the current topology.
    #[inline]
    pub(crate) fn is_between_epochs(&mut self, epoch: Epoch) -> bool {
        if self.pending_count() == 0 {
            self.epoch = epoch;
        }
        self.epoch != epoch
    }

    /// The number of pending replies that later commands may have to wait for.
    #[inline]
    pub(crate) fn pending_count(&self) -> usize {
        match self.is_unordered {
            true => self.pending_count - self.delayed.len(),
            false => self.pending_count,
        }
    }

    /// Bytes that wait for an earlier reply, including long values.
    pub(crate) fn blocked_bytes(&self) -> usize {
        self.blocked.len()
    }

    /// All unsent bytes, including long values.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        let windowed = self
            .windows
            .as_ref()
            .map_or(0, |windows| windows.bytes_left);
        windowed + self.chunks_bytes + self.ready.len() + self.blocked.len()
    }

    /// The memory that it takes, in bytes.
    #[inline]
    pub(crate) fn capacity_bytes(&self) -> usize {
        let windowed = self
            .windows
            .as_ref()
            .map_or(0, |windows| windows.replies.heap_bytes());
        windowed + self.chunks_heap_bytes + self.ready.heap_bytes() + self.blocked.heap_bytes()
    }

    /// Whether there is something to send.
    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        self.has_bytes() && !self.is_held
    }

    #[inline]
    fn has_bytes(&self) -> bool {
        !self.ready.is_empty() || self.chunks_bytes > 0 || self.windows.is_some()
    }

    /// Whether nothing is unsent or pending.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_bytes() && self.pieces.is_empty()
    }

    /// Provides a buffer to write to, and one for blocked replies if a reply was ever pending.
    #[inline]
    pub(crate) fn lend(&mut self, pool: &mut Pool) {
        if self.ready.bytes.capacity() == 0 {
            self.ready.bytes = pool.take();
        }
        if self.next_id > 0 && self.blocked.bytes.capacity() == 0 {
            self.blocked.bytes = pool.take();
        }
    }

    /// Returns the buffer to the pool if nothing was written.
    #[inline(always)]
    pub(crate) fn give_back_unused(&mut self, pool: &mut Pool) {
        if self.ready.is_empty() {
            pool.give(std::mem::take(&mut self.ready.bytes));
        }
        if self.pieces.is_empty() && self.blocked.bytes.capacity() > 0 {
            pool.give(std::mem::take(&mut self.blocked.bytes));
        }
    }

    /// The next replies to send, if they are nothing but bytes.
    #[inline]
    pub(crate) fn take_bytes(&mut self) -> Option<Replies> {
        let is_simple = self.windows.is_none()
            && self.chunks.is_empty()
            && !self.is_held
            && !self.ready.has_leases();
        is_simple.then(|| self.take_last())
    }

    /// The next replies to send, or a window of them if they must be changed on their way. Also returns the leases that
    /// are not needed any more.
    #[inline]
    pub(crate) fn take_sendable(
        &mut self,
        is_encrypted: bool,
        pool: &mut Pool,
    ) -> (Replies, Option<Vec<Leased>>) {
        if self.windows.is_none() || self.is_held {
            let replies = self.take_ready();
            if !(is_encrypted && (replies.len() > 2 * WINDOW_BYTES || replies.has_leases()))
                && replies.are_final()
            {
                return (replies, None);
            }
            self.windows = Some(Box::new(Windows::new(replies)));
        }
        let mut window = pool.take();
        self.windows
            .iter_mut()
            .for_each(|windows| windows.next(&mut window));
        let ended = self.windows.take_if(|windows| windows.bytes_left == 0);
        (
            window.into(),
            ended.map(|mut windows| windows.replies.take_leases().collect()),
        )
    }

    /// The next replies as they are.
    pub(crate) fn take_ready(&mut self) -> Replies {
        if self.is_held {
            return Replies::default();
        }
        let Some((chunk, pushed)) = self.chunks.pop_front() else {
            return self.take_last();
        };
        (self.pushed.taken, self.pushed.chunks) = (pushed, self.pushed.chunks - pushed);
        self.chunks_bytes -= chunk.len();
        self.chunks_heap_bytes -= chunk.heap_bytes();
        chunk
    }

    #[inline]
    fn take_last(&mut self) -> Replies {
        self.pushed.taken = std::mem::take(&mut self.pushed.ready);
        std::mem::take(&mut self.ready)
    }

    /// Gives up all unsent replies. Returns the leases of their values.
    pub(crate) fn discard(mut self, pool: &mut Pool) -> Vec<Leased> {
        let chunks = self.chunks.iter_mut().map(|(chunk, _)| chunk);
        let all = chunks.chain([&mut self.ready, &mut self.blocked]);
        let all = all.chain(self.windows.as_mut().map(|windows| &mut windows.replies));
        let leases = all.flat_map(Replies::take_leases).collect();
        pool.discard(self.chunks.into_iter().map(|(chunk, _)| chunk.bytes));
        leases
    }

    #[inline]
    fn cover_blocked(&mut self) {
        let length = self.blocked.bytes.len();
        if self.blocked_covered < length {
            self.pieces
                .push_back(Piece::Bytes(self.blocked_covered..length));
            self.blocked_covered = length;
        }
    }
}

#[cfg(test)]
mod tests {
    use fulmar_protocol::resp::RespVersion;
    use fulmar_shard::ValueSink;

    use super::{CHUNK_BYTES_MAX, Output, Pool, ReplyId};
    use crate::wire::replies::Replies;
    use crate::wire::replies::tests::{Values, all_bytes};

    fn write(output: &mut Output, text: &str) {
        output.writer().extend_from_slice(text.as_bytes());
    }

    fn sendable(output: &mut Output) -> String {
        String::from_utf8(output.take_ready().bytes).expect("text")
    }

    #[test]
    fn unsent_messages_keep_their_order_in_small_buffers() {
        let (mut output, mut expected) = (Output::default(), Vec::new());
        for number in 0..100_000 {
            let message = format!("message {number}");
            output.push(message.len(), |out| {
                out.bytes.extend_from_slice(message.as_bytes());
            });
            write(&mut output, "reply");
            expected.extend(message.bytes().chain(*b"reply"));
        }
        let mut sent = Vec::new();
        while !output.is_empty() {
            assert_eq!(output.bytes(), expected.len() - sent.len());
            let chunk = output.take_ready().bytes;
            let replies_count =
                (expected.len() - sent.len() - output.pushed_bytes()) / "reply".len();
            assert_eq!(
                replies_count,
                expected[sent.len()..].split(|&byte| byte == b'y').count() - 1
            );
            // A reply behind the last message may double a chunk, but only once.
            assert!(chunk.len() <= CHUNK_BYTES_MAX + "reply".len());
            assert!(chunk.capacity() <= 2 * CHUNK_BYTES_MAX);
            sent.extend(chunk);
        }
        assert!(sent == expected);
    }

    #[test]
    fn replies_keep_the_order_of_commands_in_every_order_of_filling() {
        let orders = [
            [0, 1, 2],
            [0, 2, 1],
            [1, 0, 2],
            [1, 2, 0],
            [2, 0, 1],
            [2, 1, 0],
        ];
        for order in orders {
            let mut output = Output::default();
            let mut ids = Vec::new();
            write(&mut output, "a");
            ids.push(output.reserve());
            write(&mut output, "b");
            write(&mut output, "c");
            ids.push(output.reserve());
            ids.push(output.reserve());
            write(&mut output, "d");
            let mut sent = sendable(&mut output);
            assert_eq!(sent, "a");
            for index in order {
                let reply = index.to_string();
                output
                    .fill(ids[index], reply.as_bytes(), Vec::new())
                    .expect("it is pending");
                write(&mut output, ".");
                sent.push_str(&sendable(&mut output));
            }
            assert_eq!(sent.replace('.', ""), "a0bc12d", "{order:?}");
            assert_eq!(output.pending_count(), 0);
            assert!(output.is_empty());
            assert_eq!(output.blocked_bytes(), 0);
        }
    }

    #[test]
    fn an_unknown_reply_is_refused() {
        let mut output = Output::default();
        let reply_id = output.reserve();
        assert!(output.fill(ReplyId(99), b"x", Vec::new()).is_err());
        assert_eq!(output.pending_count(), 1);
        assert!(output.fill(reply_id, b"y", Vec::new()).is_ok());
        assert!(output.fill(reply_id, b"y", Vec::new()).is_err());
        assert_eq!(sendable(&mut output), "y");
    }

    #[test]
    fn values_keep_their_places_among_blocked_replies() {
        for order in [[0, 1], [1, 0]] {
            let mut values = Values::new();
            let mut output = Output::default();
            let ids = [output.reserve(), output.reserve()];
            let (leased, own) = values.lease(30_000);
            output
                .replies()
                .sink(RespVersion::Resp2)
                .bulk_leased(leased, [&[], &[]]);
            let mut expected = Vec::new();
            let mut replies = Vec::new();
            for _ in ids {
                let (leased, bytes) = values.lease(20_000);
                let mut reply = Replies::default();
                reply
                    .sink(RespVersion::Resp2)
                    .bulk_leased(leased, [&[], &[]]);
                replies.push(Some(reply));
                expected.extend([b"$20000\r\n", &bytes[..], b"\r\n"].concat());
            }
            expected.extend([b"$30000\r\n", &own[..], b"\r\n"].concat());
            for index in order {
                let mut reply = replies[index].take().expect("once");
                let held = reply.take_values(&(0..usize::MAX));
                output
                    .fill(ids[index], &reply.bytes, held)
                    .expect("it is pending");
            }
            assert_eq!(output.bytes(), expected.len());
            let mut ready = output.take_ready();
            assert!(all_bytes(&ready, 0) == expected);
            values.release(
                ready
                    .take_leases()
                    .chain(output.discard(&mut Pool::default())),
            );
        }
    }
}
