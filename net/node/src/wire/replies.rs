//! Replies that are being sent: bytes, and long values that stay where they are.
//!
//! Pure. If replies are not sent, the leases of their values must be given back to the shards.
//!
//! ```text
//! bytes:   $70000\r\n|\r\n:1\r\n$90000\r\n|\r\n
//! values:            0                    1
//! ```

use std::ops::Range;
use std::sync::Arc;

use fulmar_protocol::node::{self, PART_BYTES_MAX};
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::{LEASED_BYTES_MIN, Leased, ValueSink};

use super::output::OUTPUT_BYTES_MAX;
use super::reply_room::ReplyRoom;
use super::segment::{Body, Coding, Segment, Shared};

/// Bytes with long values between them.
#[derive(Debug, Default)]
pub struct Replies {
    /// All but the values.
    pub bytes: Vec<u8>,
    /// Sorted by position.
    pub(super) segments: Vec<Segment>,
    pub(super) values_bytes: usize,
}

impl Replies {
    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The number of bytes to send, including the values.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len() + self.values_bytes
    }

    /// Whether there are values between the bytes.
    #[inline]
    pub fn has_leases(&self) -> bool {
        !self.segments.is_empty()
    }

    /// An encoder for RESP replies.
    #[inline]
    pub fn sink(&mut self, version: RespVersion) -> RespSink<'_> {
        RespSink {
            encoder: Encoder::new(&mut self.bytes, version),
            segments: Some(&mut self.segments),
            values_bytes: &mut self.values_bytes,
            bytes_max: usize::MAX,
            is_offer: false,
        }
    }

    /// The same without leases, for a reader with memory for `bytes_max`.
    pub(crate) fn copying_sink(&mut self, version: RespVersion, bytes_max: usize) -> RespSink<'_> {
        RespSink {
            segments: None,
            bytes_max,
            ..self.sink(version)
        }
    }

    /// The same for another node, whose frames come later.
    pub(super) fn unframed_sink(&mut self, version: RespVersion, room: ReplyRoom) -> RespSink<'_> {
        RespSink {
            is_offer: room.is_offer(),
            ..self.copying_sink(version, room.bytes())
        }
    }

    /// Calls `reply` with an encoder for RESP, and puts what it writes into frames for another node.
    #[inline]
    pub(crate) fn with_frames<R>(
        &mut self,
        (request, version): (u32, RespVersion),
        room: ReplyRoom,
        reply: impl FnOnce(&mut dyn ValueSink) -> R,
    ) -> R {
        let (mut encoder, mut segments) = (node::Encoder::new(&mut self.bytes), Vec::new());
        let mut frame = encoder.reply_in_place(request, None);
        let start = frame.payload().len();
        let result = reply(&mut RespSink {
            encoder: Encoder::new(frame.payload(), version),
            segments: Some(&mut segments),
            bytes_max: start + room.bytes(),
            is_offer: room.is_offer(),
            values_bytes: &mut 0,
        });
        if segments.is_empty() {
            frame.finish();
            return result;
        }
        let bytes = frame.payload().split_off(start);
        drop(frame);
        encoder.reply(request, None, &[], false);
        let (mut at, mut offset) = (0, 0);
        for segment in segments.into_iter().map(Some).chain([None]) {
            let end = segment
                .as_ref()
                .map_or(bytes.len(), |segment| segment.at - start);
            for part in bytes[at..end].chunks(PART_BYTES_MAX) {
                at += part.len();
                node::Encoder::new(&mut self.bytes).part(request, offset, part, at == bytes.len());
                offset += part.len() as u64;
            }
            if let Some(Segment { body, .. }) = segment {
                let coding = Coding::Framed { request, offset };
                offset += body.len() as u64;
                self.values_bytes += body.len();
                self.segments.push(Segment {
                    at: self.bytes.len(),
                    body,
                    coding,
                });
            }
        }
        result
    }

    /// Appends a message or a whole reply in RESP.
    pub(crate) fn append_shared(&mut self, shared: &Arc<Shared>) {
        self.append_shared_part(shared, 0..shared.bytes.len());
    }

    /// The same for some of its values.
    pub(crate) fn append_shared_part(&mut self, shared: &Arc<Shared>, mut part: Range<usize>) {
        if shared.is_long() && part.len() >= LEASED_BYTES_MIN {
            // The end of the last line is copied, since a segment needs a byte behind it.
            let body = Body::Shared(Arc::clone(shared), part.start..part.end - 2);
            self.values_bytes += body.len();
            self.segments.push(Segment {
                at: self.bytes.len(),
                body,
                coding: Coding::None,
            });
            part.start = part.end - 2;
        }
        self.bytes.extend_from_slice(&shared.bytes[part]);
    }

    /// Whether they can be sent as they are.
    #[inline]
    pub(super) fn are_final(&self) -> bool {
        self.segments
            .iter()
            .all(|segment| segment.coding == Coding::None && !segment.body.is_compressed())
    }

    /// The memory that they take outside of the shards, without what they share.
    pub(crate) fn heap_bytes(&self) -> usize {
        // The unused part of a long buffer was never touched.
        self.bytes
            .capacity()
            .min(self.bytes.len() + OUTPUT_BYTES_MAX)
            + self.segments.capacity() * 2 * size_of::<Segment>()
    }

    /// Removes the values in a range of the bytes. Their positions become relative to its start.
    #[inline(always)]
    pub(crate) fn take_values(&mut self, range: &Range<usize>) -> Vec<Segment> {
        if self.segments.is_empty() {
            Vec::new()
        } else {
            self.split_off_values(range)
        }
    }

    #[inline(never)]
    fn split_off_values(&mut self, range: &Range<usize>) -> Vec<Segment> {
        let all = std::mem::take(&mut self.segments);
        let (mut taken, kept): (Vec<_>, _) = all
            .into_iter()
            .partition(|segment| range.contains(&segment.at));
        self.segments = kept;
        for segment in &mut taken {
            segment.at -= range.start;
            self.values_bytes -= segment.body.len();
        }
        taken
    }

    pub(crate) fn append_all(&mut self, other: Self) {
        self.append(&other.bytes, other.segments);
    }

    #[inline(always)]
    pub(crate) fn append(&mut self, reply: &[u8], values: Vec<Segment>) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(reply);
        if !values.is_empty() {
            self.add_values(start, values);
        }
    }

    #[inline(never)]
    fn add_values(&mut self, start: usize, values: Vec<Segment>) {
        for segment in values {
            self.values_bytes += segment.body.len();
            self.segments.push(Segment {
                at: start + segment.at,
                ..segment
            });
        }
    }

    /// Appends a range of other replies. Their bytes are copied and their values moved.
    #[inline(always)]
    pub(crate) fn append_part(&mut self, from: &mut Self, range: Range<usize>) {
        if !from.segments.is_empty() {
            self.add_values(self.bytes.len(), from.split_off_values(&range));
        }
        self.bytes.extend_from_slice(&from.bytes[range]);
    }

    /// Removes the replies from this position in the bytes on.
    pub(crate) fn split_off(&mut self, start: usize) -> Self {
        if start == 0 {
            return std::mem::take(self);
        }
        let mut rest = Self::default();
        rest.append_part(self, start..self.bytes.len());
        self.bytes.truncate(start);
        rest
    }

    /// The same, but a short reply leaves the buffer here.
    pub(crate) fn take_from(&mut self, start: usize) -> Self {
        match self.segments.is_empty() && self.bytes.len() - start < LEASED_BYTES_MIN {
            true => self.bytes.drain(start..).as_slice().to_vec().into(),
            false => self.split_off(start),
        }
    }

    /// The leases of all values, to be given back.
    pub fn take_leases(&mut self) -> impl Iterator<Item = Leased> + use<> {
        self.values_bytes = 0;
        let values = std::mem::take(&mut self.segments);
        values.into_iter().filter_map(Segment::into_lease)
    }

    /// All replies in one piece.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.len());
        for (pointer, length) in self.pieces(0, usize::MAX) {
            // SAFETY: the leases are held, and nothing changes the replies meanwhile.
            bytes.extend_from_slice(unsafe { std::slice::from_raw_parts(pointer, length) });
        }
        bytes
    }

    /// The pieces from the `offset`-th byte on, as addresses and lengths; at most `count_max`. They are valid
    /// until the replies are changed or a lease is given back.
    pub fn pieces(&self, offset: usize, count_max: usize) -> Vec<(*const u8, usize)> {
        let mut pieces = Vec::new();
        let mut skip = offset;
        let mut add = |pointer: *const u8, length: usize| {
            let skipped = skip.min(length);
            skip -= skipped;
            if skipped < length && pieces.len() < count_max {
                pieces.push((pointer.wrapping_add(skipped), length - skipped));
            }
            pieces.len() < count_max
        };
        let mut start = 0;
        for segment in &self.segments {
            let bytes = &self.bytes[start..segment.at];
            start = segment.at;
            let mut goes_on = add(bytes.as_ptr(), bytes.len());
            for part in segment.body.parts_from(0) {
                goes_on = goes_on && add(part.as_ptr(), part.len());
            }
            if !goes_on {
                return pieces;
            }
        }
        let rest = &self.bytes[start..];
        add(rest.as_ptr(), rest.len());
        pieces
    }
}

impl From<Vec<u8>> for Replies {
    fn from(bytes: Vec<u8>) -> Self {
        Self {
            bytes,
            ..Self::default()
        }
    }
}

/// Encodes RESP replies, with leases of long values.
pub struct RespSink<'a> {
    encoder: Encoder<'a>,
    /// `None` if all values are to be copied.
    segments: Option<&'a mut Vec<Segment>>,
    values_bytes: &'a mut usize,
    /// The length of the buffer and its values that the reader has memory for.
    bytes_max: usize,
    /// The reader would send the command again with more.
    is_offer: bool,
}

impl ReplySink for RespSink<'_> {
    #[inline]
    fn ok(&mut self) {
        self.encoder.ok();
    }

    fn status(&mut self, text: &str) {
        self.encoder.status(text);
    }

    fn error(&mut self, error: &CommandError) {
        self.encoder.error(error);
    }

    #[inline]
    fn null(&mut self) {
        self.encoder.null();
    }

    fn null_array(&mut self) {
        self.encoder.null_array();
    }

    #[inline]
    fn integer(&mut self, value: i64) {
        self.encoder.integer(value);
    }

    #[inline]
    fn bulk(&mut self, bytes: &[u8]) {
        self.encoder.bulk(bytes);
    }

    fn bulk_parts(&mut self, bytes_count: usize, parts: &mut dyn Iterator<Item = &[u8]>) {
        self.encoder.bulk_parts(bytes_count, parts);
    }

    fn array(&mut self, count: usize) {
        self.encoder.array(count);
    }

    fn set(&mut self, count: usize) {
        self.encoder.set(count);
    }

    fn push(&mut self, count: usize) {
        self.encoder.push(count);
    }

    fn map(&mut self, count: usize) {
        self.encoder.map(count);
    }

    fn nests_pairs(&self) -> bool {
        self.encoder.nests_pairs()
    }

    fn boolean(&mut self, value: bool) {
        self.encoder.boolean(value);
    }

    fn double(&mut self, text: &str) {
        self.encoder.double(text);
    }

    fn big_number(&mut self, text: &str) {
        self.encoder.big_number(text);
    }

    fn verbatim(&mut self, text: &str) {
        self.encoder.verbatim(text);
    }
}

impl ValueSink for RespSink<'_> {
    fn append_resp(&mut self, bytes: &[u8]) {
        self.encoder.append_resp(bytes);
    }

    fn written(&self) -> &[u8] {
        self.encoder.buffer()
    }

    fn memory_for(&self, bytes: usize, _: usize) -> usize {
        match bytes.saturating_add(self.encoder.position() + *self.values_bytes) <= self.bytes_max {
            true => bytes,
            false => usize::MAX,
        }
    }

    fn exceeds_offer(&self, bytes: usize) -> bool {
        self.is_offer && !self.can_deliver(bytes, 0)
    }

    fn takes_leases(&self) -> bool {
        self.segments.is_some()
    }

    fn bulk_leased(&mut self, leased: Leased, [before, behind]: [&[u8]; 2]) {
        let body = Body::from(leased);
        self.encoder
            .bulk_begin(before.len() + body.len() + behind.len());
        self.encoder.bulk_part(before);
        *self.values_bytes += body.len();
        let segments = self.segments.as_mut().expect("it takes leases");
        segments.push(Segment {
            at: self.encoder.position(),
            body,
            coding: Coding::None,
        });
        self.encoder.bulk_part(behind);
        self.encoder.bulk_end();
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use fulmar_cluster::ShardIndex;
    use fulmar_engine::{Cache, Config, Expiry, Key, KeyHasher, Time};
    use fulmar_protocol::ReplySink;
    use fulmar_protocol::resp::RespVersion;
    use fulmar_shard::{Leased, ValueSink};

    use super::Replies;

    /// A cache of long values to lease.
    pub(crate) struct Values {
        cache: Cache,
        count: u8,
    }

    impl Values {
        pub(crate) fn new() -> Self {
            let config = Config::new(8 << 20, KeyHasher::new([1, 2, 3, 4]));
            Self {
                cache: Cache::new(config).expect("address space"),
                count: 0,
            }
        }

        /// A fresh value of this length, and its bytes.
        pub(crate) fn lease(&mut self, length: usize) -> (Leased, Vec<u8>) {
            self.count += 1;
            let name = [self.count];
            let key = Key::new(&name, 0, KeyHasher::new([1, 2, 3, 4]).hash(&name));
            let seed = usize::from(self.count);
            let bytes: Vec<u8> = (0..length)
                .map(|at| u8::try_from((at * 7 + at / 300 + seed) % 251).expect("below 251"))
                .collect();
            self.cache
                .set(&key, &bytes, Expiry::Never, Time(0))
                .expect("fits");
            let lease = self.cache.lease(&key, Time(0)).expect("it is there");
            let shard = ShardIndex(0);
            (Leased { shard, lease }, bytes)
        }

        pub(crate) fn release(&mut self, leases: impl Iterator<Item = Leased>) {
            leases.for_each(|leased| self.cache.release(leased.lease));
            assert_eq!(self.cache.stats().leased_bytes, 0);
        }
    }

    /// All bytes as a client would get them.
    pub(crate) fn all_bytes(replies: &Replies, offset: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        for segment in &replies.segments {
            assert!(segment.body.len() > 0);
        }
        loop {
            let pieces = replies.pieces(offset + bytes.len(), 3);
            if pieces.is_empty() {
                return bytes;
            }
            for (pointer, length) in pieces {
                // SAFETY: the leases are held, and nothing changes the replies meanwhile.
                bytes.extend_from_slice(unsafe { std::slice::from_raw_parts(pointer, length) });
            }
        }
    }

    #[test]
    fn values_lie_between_their_headers_wherever_sending_begins() {
        let mut values = Values::new();
        let mut replies = Replies::default();
        let mut expected = Vec::new();
        for length in [5_000, 70_000, 200_000] {
            let (leased, bytes) = values.lease(length);
            let mut sink = replies.sink(RespVersion::Resp2);
            sink.integer(1);
            sink.bulk_leased(leased, [&[], &[]]);
            sink.ok();
            expected.extend_from_slice(format!(":1\r\n${length}\r\n").as_bytes());
            expected.extend_from_slice(&bytes);
            expected.extend_from_slice(b"\r\n+OK\r\n");
        }
        assert_eq!(replies.len(), expected.len());
        for offset in (0..expected.len()).step_by(997).chain([0, expected.len()]) {
            assert!(
                all_bytes(&replies, offset) == expected[offset..],
                "from {offset}"
            );
        }
        values.release(replies.take_leases());
    }

    #[test]
    fn parts_move_with_their_values() {
        let mut values = Values::new();
        let mut from = Replies::default();
        let mut ends = vec![0];
        let mut expected = Vec::new();
        for length in [20_000, 30_000, 40_000] {
            let (leased, bytes) = values.lease(length);
            from.sink(RespVersion::Resp3)
                .bulk_leased(leased, [&[], &[]]);
            ends.push(from.bytes.len());
            expected.push(
                [
                    format!("${length}\r\n").into_bytes(),
                    bytes,
                    b"\r\n".to_vec(),
                ]
                .concat(),
            );
        }
        let mut to = Replies::default();
        for part in [1, 2, 0] {
            to.append_part(&mut from, ends[part]..ends[part + 1]);
        }
        let order = [&expected[1][..], &expected[2], &expected[0]].concat();
        assert!(all_bytes(&to, 0) == order);
        assert!(!from.has_leases());
        assert_eq!(from.len(), from.bytes.len());
        values.release(to.take_leases());
    }
}
