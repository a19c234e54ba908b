//! From messages between nodes to bytes.

use crc32fast::Hasher;

use super::blob::Blob;
use super::forward::{ForwardHead, Status};
use super::header::{self, CRC_BYTES, Flags, HEADER_BYTES, Kind};
use super::hello::{Goodbye, Hello, HelloReply, Proof};
use super::{ARGUMENTS_MAX, DATA_BYTES_MAX, KEEP_MS_MAX, PART_BYTES_MAX, varint};

/// Appends frames to a buffer; none is left incomplete.
///
/// Content that cannot be encoded is a programming error and panics: the bounds are this module's constants.
/// It allocates only when the buffer grows.
///
/// A command with a long value, which is sent in parts:
///
/// ```
/// use fulmar_protocol::node::{
///     Blob, Encoder, Fence, ForwardHead, ForwardOptions, PART_BYTES_MAX, ReplyForm,
/// };
///
/// let fence = Fence { epoch: 3, sender_incarnation: 1, target_incarnation: 2 };
/// let options = ForwardOptions {
///     form: ReplyForm::Resp2,
///     hops: 1,
///     may_read_replica: false,
///     is_untouched: false,
///     is_local: false,
/// };
/// let head = ForwardHead { fence, options, copy_reads: None, write_id: None, database: 0 };
/// let value = [7; 40_000];
/// let mut arguments =
///     [Blob::Whole(b"SET"), Blob::Whole(b"key"), Blob::InParts(value.len()), Blob::Whole(b"NX")]
///         .into_iter();
/// let mut out = Vec::new();
/// let mut encoder = Encoder::new(&mut out);
/// encoder.forward(9, &head, &mut arguments);
/// let mut offset = 0;
/// for part in value.chunks(PART_BYTES_MAX) {
///     encoder.part(9, offset, part, false);
///     offset += part.len() as u64;
/// }
/// encoder.arguments(9, &mut arguments);
/// ```
#[derive(Debug)]
pub struct Encoder<'o> {
    out: &'o mut Vec<u8>,
}

/// An unfinished frame, which begins at `start` in the buffer.
#[derive(Debug)]
struct Draft<'o> {
    out: &'o mut Vec<u8>,
    start: usize,
}

impl<'o> Draft<'o> {
    #[inline]
    fn new(out: &'o mut Vec<u8>) -> Self {
        let start = out.len();
        out.extend_from_slice(&[0; HEADER_BYTES]);
        Self { out, start }
    }

    #[inline]
    fn body_bytes(&self) -> usize {
        self.out.len() - self.start - HEADER_BYTES
    }

    #[inline]
    fn finish(&mut self, kind: Kind, flags: Flags, stream: u32) {
        let body_bytes = self.body_bytes();
        assert!(body_bytes <= kind.body_bytes_max());
        let frame = &mut self.out[self.start..];
        header::write(frame, body_bytes, stream, kind, flags);
        let crc = crc32fast::hash(&frame[CRC_BYTES..]);
        frame[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
    }

    /// Begins the next frame behind this one.
    fn next(self) -> Self {
        Self::new(self.out)
    }
}

impl<'o> Encoder<'o> {
    /// Appends to `out`.
    #[inline]
    pub fn new(out: &'o mut Vec<u8>) -> Self {
        Self { out }
    }

    /// Hello.
    pub fn hello(&mut self, hello: &Hello) {
        let mut draft = Draft::new(self.out);
        hello.encode(draft.out);
        draft.finish(Kind::Hello, Flags::NONE, 0);
    }

    /// Answers Hello.
    pub fn hello_reply(&mut self, reply: &HelloReply) {
        let mut draft = Draft::new(self.out);
        reply.encode(draft.out);
        draft.finish(Kind::HelloReply, Flags::NONE, 0);
    }

    /// Ends the greeting.
    pub fn proof(&mut self, proof: &Proof) {
        let mut draft = Draft::new(self.out);
        draft.out.extend_from_slice(&proof.0);
        draft.finish(Kind::Proof, Flags::NONE, 0);
    }

    /// Announces that the connection will be closed.
    pub fn goodbye(&mut self, reason: Goodbye) {
        let mut draft = Draft::new(self.out);
        draft.out.push(reason.to_byte());
        draft.finish(Kind::Goodbye, Flags::NONE, 0);
    }

    /// Asks whether the other side is alive.
    pub fn ping(&mut self, nonce: u64) {
        self.numbers(Kind::Ping, Flags::NONE, [nonce]);
    }

    /// Answers a Ping.
    pub fn pong(&mut self, nonce: u64) {
        self.numbers(Kind::Pong, Flags::NONE, [nonce]);
    }

    /// Asks for a connection to another node.
    pub fn relay(&mut self, node: u64) {
        self.numbers(Kind::Relay, Flags::NONE, [node]);
    }

    /// The time at which the following Batch is sent, by this node's clock.
    pub fn clock(&mut self, ms: u64) {
        self.numbers(Kind::Clock, Flags::SKIPPABLE, [ms]);
    }

    /// How long the reply to the next command may be, if that is a write.
    pub fn reply_room(&mut self, bytes: u64) {
        self.numbers(Kind::ReplyRoom, Flags::SKIPPABLE, [bytes]);
    }

    /// The same for a command that can be sent again with more room. It is sent at `ms`.
    pub fn reply_offer(&mut self, bytes: u64, ms: u64) {
        self.numbers(Kind::ReplyOffer, Flags::NONE, [bytes, ms]);
    }

    /// The same as [`reply_room`](Self::reply_room), but only `least_bytes` once this node revokes what it has announced until `ms`.
    pub fn revocable_room(&mut self, bytes: u64, least_bytes: u64, ms: u64) {
        self.numbers(Kind::RevocableRoom, Flags::NONE, [bytes, least_bytes, ms]);
    }

    /// The client of the command `request` has gone.
    pub fn withdraw(&mut self, request: u32) {
        let mut draft = Draft::new(self.out);
        draft.out.extend_from_slice(&request.to_le_bytes());
        draft.finish(Kind::Withdraw, Flags::SKIPPABLE, 0);
    }

    fn numbers<const N: usize>(&mut self, kind: Kind, flags: Flags, numbers: [u64; N]) {
        let mut draft = Draft::new(self.out);
        draft
            .out
            .extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        draft.finish(kind, flags, 0);
    }

    /// A message between members, at most [`CONTROL_BYTES_MAX`](super::CONTROL_BYTES_MAX) bytes.
    pub fn control(&mut self) -> PayloadEncoder<'_> {
        PayloadEncoder::new(self.out, Kind::Control)
    }

    /// Users and their rights, at most [`CONTROL_BYTES_MAX`](super::CONTROL_BYTES_MAX) bytes.
    pub fn users(&mut self, text: &[u8]) {
        let mut draft = Draft::new(self.out);
        draft.out.extend_from_slice(text);
        draft.finish(Kind::Users, Flags::SKIPPABLE, 0);
    }

    /// Writes of a core for copies, at most [`BATCH_BYTES_MAX`](super::BATCH_BYTES_MAX) bytes.
    pub fn batch(&mut self) -> PayloadEncoder<'_> {
        PayloadEncoder::new(self.out, Kind::Batch)
    }

    /// What precedes batches that are to be applied together.
    pub fn cut(&mut self) -> PayloadEncoder<'_> {
        PayloadEncoder::new(self.out, Kind::Cut)
    }

    /// Messages to a primary's core, at most [`BATCH_BYTES_MAX`](super::BATCH_BYTES_MAX) bytes.
    pub fn follower_messages(&mut self) -> PayloadEncoder<'_> {
        PayloadEncoder::new(self.out, Kind::FollowerMessages)
    }

    /// Begins a request or a reply of a merge.
    pub fn merge(&mut self) -> PayloadEncoder<'_> {
        PayloadEncoder::new(self.out, Kind::Merge)
    }

    /// A command, up to its first long argument. Then the parts of that must follow, and then
    /// [`arguments`](Self::arguments) with the rest of the iterator. If nothing is left in it, the last part
    /// ends the command.
    #[inline]
    pub fn forward<'a>(
        &mut self,
        request: u32,
        head: &ForwardHead,
        arguments: &mut impl ExactSizeIterator<Item = Blob<'a>>,
    ) {
        assert!((1..=ARGUMENTS_MAX).contains(&arguments.len()));
        let draft = Draft::new(self.out);
        head.encode(arguments.len(), draft.out);
        fill(draft, Kind::Forward, request, arguments);
    }

    /// More arguments of a command, up to its next long one.
    pub fn arguments<'a>(
        &mut self,
        request: u32,
        arguments: &mut impl ExactSizeIterator<Item = Blob<'a>>,
    ) {
        assert!(arguments.len() > 0);
        fill(Draft::new(self.out), Kind::Arguments, request, arguments);
    }

    /// A part of 1 to [`PART_BYTES_MAX`] bytes; the last one of a reply may be empty.
    pub fn part(&mut self, stream: u32, offset: u64, bytes: &[u8], is_last: bool) {
        self.part_header(stream, offset, is_last, std::iter::once(bytes));
        self.out.extend_from_slice(bytes);
    }

    /// The header of a part whose bytes the caller sends behind it, from where they are in memory. `pieces`
    /// are only read for the checksum.
    pub fn part_header<'a>(
        &mut self,
        stream: u32,
        offset: u64,
        is_last: bool,
        pieces: impl Iterator<Item = &'a [u8]> + Clone,
    ) {
        let bytes_count: usize = pieces.clone().map(<[u8]>::len).sum();
        assert!(bytes_count <= PART_BYTES_MAX);
        assert!(is_last || bytes_count > 0);
        let draft = Draft::new(self.out);
        varint::encode(offset, draft.out);
        let body_bytes = draft.body_bytes() + bytes_count;
        let frame = &mut draft.out[draft.start..];
        let flags = Flags::NONE.with(Flags::LAST, is_last);
        header::write(frame, body_bytes, stream, Kind::Part, flags);
        let mut hasher = Hasher::new();
        hasher.update(&frame[CRC_BYTES..]);
        pieces.for_each(|piece| hasher.update(piece));
        frame[..CRC_BYTES].copy_from_slice(&hasher.finalize().to_le_bytes());
    }

    /// Cancels the message of a stream; nothing more of it follows.
    pub fn abort(&mut self, stream: u32, offset: u64) {
        let mut draft = Draft::new(self.out);
        varint::encode(offset, draft.out);
        draft.finish(Kind::Part, Flags::ABORTED, stream);
    }

    /// The answer to a command, or its beginning, of at most [`PART_BYTES_MAX`] bytes. Parts follow unless it
    /// is the last one; their offsets begin at 0.
    #[inline]
    pub fn reply(&mut self, request: u32, keep_ms: Option<u16>, bytes: &[u8], is_last: bool) {
        assert!(bytes.len() <= PART_BYTES_MAX);
        let mut draft = Draft::new(self.out);
        if let Some(ms) = keep_ms {
            assert!((1..=KEEP_MS_MAX).contains(&ms));
            varint::encode(ms.into(), draft.out);
        }
        draft.out.extend_from_slice(bytes);
        let flags = Flags::NONE
            .with(Flags::LAST, is_last)
            .with(Flags::KEEP, keep_ms.is_some());
        draft.finish(Kind::Reply, flags, request);
    }

    /// A complete answer of any length, which may not be reused.
    pub fn whole_reply(&mut self, request: u32, bytes: &[u8]) {
        let mut frame = self.reply_in_place(request, None);
        frame.payload().extend_from_slice(bytes);
        frame.finish();
    }

    /// The answer to a command, written in place and of any length. With `keep_ms`, of 1 to [`KEEP_MS_MAX`],
    /// the receiver may reuse it for that long.
    ///
    /// # Panics
    /// If `keep_ms` is out of its bounds.
    #[inline]
    pub fn reply_in_place(&mut self, request: u32, keep_ms: Option<u16>) -> ReplyEncoder<'_> {
        let draft = Draft::new(self.out);
        let mut flags = Flags::NONE;
        if let Some(ms) = keep_ms {
            assert!((1..=KEEP_MS_MAX).contains(&ms));
            varint::encode(ms.into(), draft.out);
            flags = Flags::KEEP;
        }
        ReplyEncoder {
            before_bytes: draft.body_bytes(),
            draft: Some(draft),
            flags,
            request,
        }
    }

    /// A message for channels, or a part of it of at most [`PUBLISHED_BYTES_MAX`](super::PUBLISHED_BYTES_MAX) bytes.
    ///
    /// # Panics
    /// If it is empty or longer.
    pub fn published(&mut self, bytes: &[u8], is_last: bool) {
        assert!(!bytes.is_empty());
        let mut draft = Draft::new(self.out);
        draft.out.extend_from_slice(bytes);
        let flags = Flags::SKIPPABLE.with(Flags::LAST, is_last);
        draft.finish(Kind::Published, flags, 0);
    }

    /// A command was not executed.
    pub fn status(&mut self, status: &Status) {
        let mut draft = Draft::new(self.out);
        status.encode(draft.out);
        draft.finish(Kind::Status, Flags::NONE, status.request);
    }
}

/// Writes arguments into as many frames as they need, until one is long or there are no more.
#[inline]
fn fill<'a>(
    mut draft: Draft<'_>,
    mut kind: Kind,
    request: u32,
    arguments: &mut impl ExactSizeIterator<Item = Blob<'a>>,
) {
    for argument in arguments.by_ref() {
        if draft.body_bytes() + argument.wire_bytes() > DATA_BYTES_MAX {
            draft.finish(kind, Flags::NONE, request);
            draft = draft.next();
            kind = Kind::Arguments;
        }
        argument.encode(draft.out);
        if matches!(argument, Blob::InParts(_)) {
            return draft.finish(kind, Flags::NONE, request);
        }
    }
    draft.finish(kind, Flags::LAST, request);
}

/// An unfinished frame whose body the caller writes in place: append to [`payload`](Self::payload), then call
/// [`finish`](Self::finish). If it is dropped before, nothing is left of it.
#[derive(Debug)]
#[must_use]
pub struct PayloadEncoder<'o> {
    /// None once it is finished.
    draft: Option<Draft<'o>>,
    kind: Kind,
}

impl<'o> PayloadEncoder<'o> {
    fn new(out: &'o mut Vec<u8>, kind: Kind) -> Self {
        Self {
            draft: Some(Draft::new(out)),
            kind,
        }
    }

    /// The buffer to which the body is appended. Its present content must not be changed.
    pub fn payload(&mut self) -> &mut Vec<u8> {
        self.draft.as_mut().expect(UNFINISHED).out
    }

    /// The body so far.
    pub fn body_mut(&mut self) -> &mut [u8] {
        let draft = self.draft.as_mut().expect(UNFINISHED);
        &mut draft.out[draft.start + HEADER_BYTES..]
    }

    /// Completes the frame.
    ///
    /// # Panics
    /// If the body is longer than its kind may be.
    pub fn finish(mut self) {
        let mut draft = self.draft.take().expect(UNFINISHED);
        draft.finish(self.kind, Flags::NONE, 0);
    }
}

impl Drop for PayloadEncoder<'_> {
    fn drop(&mut self) {
        abandon(self.draft.take());
    }
}

/// An unfinished answer to a command: append RESP to [`payload`](Self::payload), then call
/// [`finish`](Self::finish). If it is dropped before, nothing is left of it.
#[derive(Debug)]
#[must_use]
pub struct ReplyEncoder<'o> {
    /// None once it is finished.
    draft: Option<Draft<'o>>,
    /// Length of what precedes the answer in the first frame's body.
    before_bytes: usize,
    flags: Flags,
    request: u32,
}

impl ReplyEncoder<'_> {
    /// The buffer to which the answer is appended. Its present content must not be changed.
    #[inline]
    pub fn payload(&mut self) -> &mut Vec<u8> {
        self.draft.as_mut().expect(UNFINISHED).out
    }

    /// Completes the frame, or as many as the answer needs.
    #[inline]
    pub fn finish(mut self) {
        let mut draft = self.draft.take().expect(UNFINISHED);
        let first_bytes_max = self.before_bytes + PART_BYTES_MAX;
        if draft.body_bytes() <= first_bytes_max {
            let flags = self.flags.with(Flags::LAST, true);
            return draft.finish(Kind::Reply, flags, self.request);
        }
        let first = draft.start..draft.start + HEADER_BYTES + first_bytes_max;
        let mut frame = draft.out[first.clone()].to_vec();
        Draft {
            out: &mut frame,
            start: 0,
        }
        .finish(Kind::Reply, self.flags, self.request);
        draft.out[first.clone()].copy_from_slice(&frame);
        divide(draft.out, first.end, self.request);
    }
}

/// Turns the bytes from `start` on into parts. They are moved apart in place, since a copy would double their memory.
#[cold]
fn divide(out: &mut Vec<u8>, start: usize, stream: u32) {
    let (mut end, mut headers, mut header_starts) = (out.len(), Vec::new(), Vec::new());
    for (part, offset) in out[start..]
        .chunks(PART_BYTES_MAX)
        .zip((0..).step_by(PART_BYTES_MAX))
    {
        let is_last = start + offset + part.len() == end;
        header_starts.push(headers.len());
        Encoder::new(&mut headers).part_header(
            stream,
            offset as u64,
            is_last,
            std::iter::once(part),
        );
    }
    out.resize(end + headers.len(), 0);
    for (index, header_start) in header_starts.into_iter().enumerate().rev() {
        let from = start + index * PART_BYTES_MAX;
        out.copy_within(from..end, from + headers.len());
        out[from + header_start..from + headers.len()].copy_from_slice(&headers[header_start..]);
        headers.truncate(header_start);
        end = from;
    }
}

impl Drop for ReplyEncoder<'_> {
    fn drop(&mut self) {
        abandon(self.draft.take());
    }
}

/// Why an unfinished frame always has its draft.
const UNFINISHED: &str = "only `finish` and `drop` take it";

fn abandon(draft: Option<Draft<'_>>) {
    if let Some(draft) = draft {
        draft.out.truncate(draft.start);
    }
}
