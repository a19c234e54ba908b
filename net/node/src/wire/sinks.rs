//! Encoders for the replies to clients of HTTP and of memcached, which send long values from where they lie.

use std::ops::Range;
use std::sync::Arc;

use fulmar_protocol::{CommandError, ReplySink, http, memcached};
use fulmar_shard::{Leased, ValueSink};

use super::replies::Replies;
use super::segment::{Body, Coding, Segment, Shared};

/// A sink that sends a long string of another node's reply from there.
pub(super) trait SharedSink: ValueSink {
    fn bulk_shared(&mut self, shared: Arc<Shared>, range: Range<usize>);
}

/// An encoder, and the long values between its bytes.
pub(crate) struct Sink<'a, E> {
    encoder: E,
    segments: &'a mut Vec<Segment>,
    values_bytes: &'a mut usize,
}

impl Replies {
    /// An encoder for one HTTP response.
    #[inline]
    pub(crate) fn http_sink(&mut self, form: http::ReplyForm) -> Sink<'_, http::Encoder<'_>> {
        Sink {
            encoder: http::Encoder::new(form, &mut self.bytes),
            segments: &mut self.segments,
            values_bytes: &mut self.values_bytes,
        }
    }

    /// Calls `reply` with an encoder for one reply to a client of memcached.
    #[inline(always)]
    pub(crate) fn with_memcached_sink<R>(
        &mut self,
        form: memcached::ReplyForm,
        reply: impl FnOnce(&mut Sink<'_, memcached::Encoder<'_>>) -> R,
    ) -> R {
        let mut sink = Sink {
            encoder: memcached::Encoder::new(form, &mut self.bytes),
            segments: &mut self.segments,
            values_bytes: &mut self.values_bytes,
        };
        let result = reply(&mut sink);
        sink.encoder.finish();
        result
    }
}

impl<E> Sink<'_, E> {
    fn add(&mut self, mut segment: Segment) {
        segment.body.end_reading();
        *self.values_bytes += segment.body.len();
        self.segments.push(segment);
    }
}

impl SharedSink for Sink<'_, http::Encoder<'_>> {
    fn bulk_shared(&mut self, shared: Arc<Shared>, range: Range<usize>) {
        self.bulk_from(Body::Shared(shared, range));
    }
}

impl Sink<'_, http::Encoder<'_>> {
    fn bulk_from(&mut self, mut body: Body) {
        let start = self.encoder.position();
        let (at, coding) = match self.encoder.around_value(body.parts_from(0)) {
            Some((at, http::Escaping::None)) => (at, Coding::None),
            Some((at, escaping)) => (at, Coding::Escaped(escaping)),
            None => (start, Coding::Omitted),
        };
        if at == self.encoder.position() {
            self.encoder.end_value(&[body.split_off_last()]);
        }
        self.add(Segment { at, body, coding });
    }
}

impl ValueSink for Sink<'_, http::Encoder<'_>> {
    fn takes_leases(&self) -> bool {
        true
    }

    fn bulk_leased(&mut self, leased: Leased, _: [&[u8]; 2]) {
        self.bulk_from(leased.into());
    }
}

impl Sink<'_, memcached::Encoder<'_>> {
    fn bulk_around(&mut self, mut body: Body, [before, behind]: [&[u8]; 2]) {
        self.encoder.bulk(before);
        let (at, coding) = (self.encoder.written().len(), Coding::None);
        match behind {
            [] => self.encoder.bulk(&[body.split_off_last()]),
            _ => self.encoder.bulk(behind),
        }
        self.add(Segment { at, body, coding });
    }
}

impl SharedSink for Sink<'_, memcached::Encoder<'_>> {
    fn bulk_shared(&mut self, shared: Arc<Shared>, mut range: Range<usize>) {
        /// The encoder must get a binary reply's header.
        const COPIED_BYTES: usize = 32;
        self.encoder
            .bulk(&shared.bytes[range.start..][..COPIED_BYTES]);
        range.start += COPIED_BYTES;
        self.bulk_around(Body::Shared(shared, range), [&[], &[]]);
    }
}

impl ValueSink for Sink<'_, memcached::Encoder<'_>> {
    fn written(&self) -> &[u8] {
        self.encoder.written()
    }

    #[inline]
    fn unframed(&mut self) -> Option<&mut Vec<u8>> {
        Some(self.encoder.buffer())
    }

    fn takes_leases(&self) -> bool {
        true
    }

    fn bulk_leased(&mut self, leased: Leased, around: [&[u8]; 2]) {
        self.bulk_around(leased.into(), around);
    }
}

impl<E: ReplySink> ReplySink for Sink<'_, E> {
    fn status(&mut self, text: &str) {
        self.encoder.status(text);
    }

    fn error(&mut self, error: &CommandError) {
        self.encoder.error(error);
    }

    fn null(&mut self) {
        self.encoder.null();
    }

    fn null_array(&mut self) {
        self.encoder.null_array();
    }

    fn integer(&mut self, value: i64) {
        self.encoder.integer(value);
    }

    fn bulk(&mut self, bytes: &[u8]) {
        self.encoder.bulk(bytes);
    }

    fn bulk_parts(&mut self, bytes_count: usize, parts: &mut dyn Iterator<Item = &[u8]>) {
        self.encoder.bulk_parts(bytes_count, parts);
    }

    fn array(&mut self, count: usize) {
        self.encoder.array(count);
    }

    fn map(&mut self, count: usize) {
        self.encoder.map(count);
    }

    fn verbatim(&mut self, text: &str) {
        self.encoder.verbatim(text);
    }
}
