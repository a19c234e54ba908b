//! The protocol in which a reply is encoded, and the encoder for each.

use std::sync::Arc;

use fulmar_protocol::node::{self, HEADER_BYTES, PART_BYTES_MAX};
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_protocol::{ReplySink, http, memcached};
use fulmar_shard::Budget;
use fulmar_shard::ValueSink;

use super::replies::Replies;
use super::reply_room::ReplyRoom;
use super::segment::{Body, Coding, Segment, Shared};
use super::translate::LONG_REPLY_BYTES;

/// The encoding of a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplyForm {
    /// RESP2 or RESP3.
    Resp(RespVersion),
    /// The same with all its bytes, for a reply that becomes a part of another.
    Part(RespVersion),
    /// The same with a limit, as for a reply that gets its frames for another node later.
    Unframed(RespVersion, ReplyRoom),
    /// None: the client has turned replies off.
    Silent,
    /// One HTTP response.
    Http(http::ReplyForm),
    /// The reply to a request of memcached, which may be empty.
    Memcached(memcached::ReplyForm),
    /// A reply for another node.
    Node {
        /// The request's id.
        request: u32,
        /// The client's version of RESP.
        version: RespVersion,
        room: ReplyRoom,
    },
}

// Each command in a batch has one.
const _: () = assert!(size_of::<ReplyForm>() == 16);

impl ReplyForm {
    /// Whether it is for another node, which may yet find that it has no room for a long reply.
    #[inline]
    pub(crate) fn has_revocable_room(self) -> bool {
        matches!(self, Self::Node { room, .. } if room.is_revocable())
    }

    /// The version of RESP in which a reply is kept before it gets this form.
    pub(crate) fn version(self) -> RespVersion {
        match self {
            Self::Resp(version)
            | Self::Part(version)
            | Self::Unframed(version, _)
            | Self::Node { version, .. } => version,
            Self::Http(_) | Self::Memcached(_) | Self::Silent => RespVersion::Resp2,
        }
    }

    /// The form of a reply that is written in several steps. Another node's frame needs all its bytes.
    pub(crate) fn unframed(self) -> Self {
        match self {
            Self::Node { version, room, .. } => Self::Unframed(version, room),
            form => form,
        }
    }

    /// Gives such a reply this form. A long one gets its frames while it is sent.
    pub(crate) fn frame(self, mut reply: Replies, budget: &Arc<Budget>) -> Replies {
        let Self::Node { request, .. } = self else {
            return reply;
        };
        let payload = std::mem::take(&mut reply.bytes);
        if payload.len() <= LONG_REPLY_BYTES {
            node::Encoder::new(&mut reply.bytes).whole_reply(request, &payload);
            return reply;
        }
        let len = payload.len();
        node::Encoder::new(&mut reply.bytes).reply(request, None, &[], false);
        let (body, coding) = (
            Body::Shared(Shared::new(payload, budget), 0..len),
            Coding::Framed { request, offset: 0 },
        );
        reply.segments.push(Segment {
            at: reply.bytes.len(),
            body,
            coding,
        });
        reply.values_bytes += len;
        node::Encoder::new(&mut reply.bytes).part(request, len as u64, &[], true);
        reply
    }
}

/// Calls `reply` with an encoder for this form.
#[inline]
pub(crate) fn with_sink<R>(
    form: ReplyForm,
    out: &mut Replies,
    reply: impl FnOnce(&mut dyn ValueSink) -> R,
) -> R {
    match form {
        ReplyForm::Resp(version) => reply(&mut out.sink(version)),
        ReplyForm::Part(version) => reply(&mut Encoder::new(&mut out.bytes, version)),
        ReplyForm::Silent => reply(&mut Encoder::new(&mut Vec::new(), form.version())),
        ReplyForm::Http(form) => reply(&mut out.http_sink(form)),
        ReplyForm::Memcached(form) => out.with_memcached_sink(form, |sink| reply(sink)),
        ReplyForm::Node {
            request,
            version,
            room,
        } => out.with_frames((request, version), room, reply),
        ReplyForm::Unframed(version, room) => reply(&mut out.unframed_sink(version, room)),
    }
}

pub(crate) fn reply_text_pair(name: &str, value: &str, reply: &mut dyn ReplySink) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

impl Replies {
    /// The last reply in RESP, which begins at `start`; empty if it is not there in one piece.
    pub(crate) fn short_reply_at(&self, start: usize, form: ReplyForm) -> &[u8] {
        let reply = self.bytes.get(start..).unwrap_or_default();
        match form {
            _ if self
                .segments
                .last()
                .is_some_and(|segment| segment.at >= start) =>
            {
                &[]
            }
            ReplyForm::Node { .. } => reply
                .get(HEADER_BYTES..)
                .filter(|body| body.len() <= PART_BYTES_MAX)
                .unwrap_or_default(),
            _ => reply,
        }
    }
}
