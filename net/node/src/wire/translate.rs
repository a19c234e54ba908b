//! Gives a reply that is in RESP, as other nodes' are, the form that its client expects.

use std::sync::Arc;

use fulmar_protocol::node::Encoder as NodeEncoder;
use fulmar_protocol::resp::{Token, next_token};
use fulmar_shard::{Budget, LEASED_BYTES_MIN};

use super::form::ReplyForm;
use super::replies::Replies;
use super::segment::Shared;
use super::sinks::SharedSink;

/// A longer reply is sent from its own buffer.
pub(crate) const LONG_REPLY_BYTES: usize = 2 * LEASED_BYTES_MIN;

/// Makes it the only one of `replies`. A long value is not copied.
pub(crate) fn translate(
    reply: Vec<u8>,
    form: ReplyForm,
    replies: &mut Replies,
    budget: &Arc<Budget>,
) {
    match form {
        ReplyForm::Resp(_) | ReplyForm::Part(_) | ReplyForm::Unframed(..) => replies.bytes = reply,
        ReplyForm::Http(_) | ReplyForm::Memcached(_) if reply.len() > LONG_REPLY_BYTES => {
            let shared = Shared::new(reply, budget);
            append(&shared.bytes, Some(&shared), form, replies);
        }
        _ => append_reply(&reply, form, replies),
    }
}

/// Appends one that others have too. A long value is not copied.
pub(crate) fn append_shared_reply(shared: &Arc<Shared>, form: ReplyForm, replies: &mut Replies) {
    match form {
        ReplyForm::Resp(_) => replies.append_shared(shared),
        _ => append(&shared.bytes, Some(shared), form, replies),
    }
}

/// Appends a copy of it.
pub(crate) fn append_reply(reply: &[u8], form: ReplyForm, replies: &mut Replies) {
    append(reply, None, form, replies);
}

/// `shared` has the bytes of `reply`, if they are to be sent from there.
fn append(reply: &[u8], shared: Option<&Arc<Shared>>, form: ReplyForm, replies: &mut Replies) {
    let replay = |sink: &mut dyn SharedSink| {
        let mut rest = reply;
        while let Some(token) = next_token(&mut rest) {
            match (token, shared) {
                (Token::Bulk(value), Some(shared)) if value.len() >= LEASED_BYTES_MIN => {
                    let end = reply.len() - rest.len() - "\r\n".len();
                    sink.bulk_shared(Arc::clone(shared), end - value.len()..end);
                }
                _ => token.write_to(sink),
            }
        }
    };
    match form {
        ReplyForm::Resp(_) | ReplyForm::Part(_) | ReplyForm::Unframed(..) => {
            replies.bytes.extend_from_slice(reply);
        }
        ReplyForm::Silent => {}
        ReplyForm::Node { request, .. } => {
            NodeEncoder::new(&mut replies.bytes).whole_reply(request, reply);
        }
        ReplyForm::Http(form) => replay(&mut replies.http_sink(form)),
        ReplyForm::Memcached(form) => replies.with_memcached_sink(form, |sink| replay(sink)),
    }
}
