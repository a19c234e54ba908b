//! Fills in the replies that come later than their commands: from other nodes, and from long scripts.

use std::sync::Arc;

use fulmar_protocol::node::Encoder as NodeEncoder;
use fulmar_protocol::resp::{Token, next_token};
use fulmar_protocol::{CommandError, ReplySink, http};
use fulmar_shard::{Budget, LEASED_BYTES_MIN};

use super::output::ReplyId;
use super::replies::Replies;
use super::segment::{Segment, Shared};
use super::{Connection, Progress};
use crate::forward::forwards::{Failure, Reply};
use crate::shards::dispatch::{Dispatcher, with_sink};
use crate::shards::message::ReplyForm;

/// A longer reply is sent from its own buffer.
const LONG_REPLY_BYTES: usize = 2 * LEASED_BYTES_MIN;

impl Connection {
    /// Fills in a reply from another node, or its error.
    pub(crate) fn fill_from_node(
        &mut self,
        reply_id: ReplyId,
        form: ReplyForm,
        reply: Result<Vec<u8>, Failure>,
        dispatcher: &mut Dispatcher<'_>,
    ) -> Progress {
        let mut replies = Replies::default();
        translate(reply, form, &mut replies, &dispatcher.process().budget);
        if replies.bytes.starts_with(b"-") && matches!(form, ReplyForm::Resp(_)) {
            dispatcher.count_error(&replies.bytes);
        }
        self.fill(reply_id, replies, dispatcher)
    }

    /// Fills in a pending reply. A long one is not copied.
    pub(crate) fn fill(
        &mut self,
        reply_id: ReplyId,
        mut replies: Replies,
        dispatcher: &mut Dispatcher<'_>,
    ) -> Progress {
        if replies.bytes.len() > LONG_REPLY_BYTES && !replies.has_leases() {
            let shared = Shared::new(
                std::mem::take(&mut replies.bytes),
                &dispatcher.process().budget,
            );
            replies.append_shared(&shared);
        }
        let values = replies.take_values(&(0..usize::MAX));
        if let Err(unwanted) = self.output.fill(reply_id, &replies.bytes, values) {
            dispatcher
                .cleanups
                .release(unwanted.into_iter().filter_map(Segment::into_lease));
        }
        self.resume_after_filling(dispatcher)
    }

    /// Continues because pending replies were filled in.
    pub(crate) fn resume_after_filling(&mut self, dispatcher: &mut Dispatcher<'_>) -> Progress {
        // Its client had nothing to read until now.
        self.progress_at = dispatcher.now().time;
        self.account(dispatcher);
        self.resume_after_reply()
    }

    /// Handles the reply to one part of a command that several nodes execute.
    pub(crate) fn fill_part(&mut self, part: usize, reply: Reply) -> Progress {
        if let Some(client) = self.session.client_mut() {
            client.fill_part(part, reply);
        }
        self.resume_after_reply()
    }
}

/// Converts another node's reply to the form that the client expects.
fn translate(
    reply: Result<Vec<u8>, Failure>,
    form: ReplyForm,
    replies: &mut Replies,
    budget: &Arc<Budget>,
) {
    match (reply, form) {
        (Ok(bytes), ReplyForm::Http(form))
            if bytes.len() > LONG_REPLY_BYTES && bytes.starts_with(b"$") =>
        {
            let value = bytes
                .iter()
                .position(|&byte| byte == b'\n')
                .map_or(0, |at| at + 1)..bytes.len() - 2;
            replies
                .http_sink(form)
                .bulk_shared(Shared::new(bytes, budget), value);
        }
        (Ok(bytes), ReplyForm::Resp(_) | ReplyForm::Part(_)) => replies.bytes = bytes,
        (Ok(_), ReplyForm::Silent) => {}
        (Ok(bytes), ReplyForm::Node { request, .. }) => {
            NodeEncoder::new(&mut replies.bytes).whole_reply(request, &bytes);
        }
        (Ok(bytes), ReplyForm::Http(form)) => {
            let mut encoder = http::Encoder::new(form, &mut replies.bytes);
            match next_token(&mut bytes.as_slice()) {
                Some(Token::Status(_)) => encoder.ok(),
                Some(Token::Integer(number)) => encoder.integer(number),
                Some(Token::Bulk(value)) => encoder.bulk(value),
                Some(Token::Null) => encoder.null(),
                Some(Token::Error(text)) if text.starts_with(b"WRONGTYPE ") => {
                    encoder.error(&CommandError::WrongType);
                }
                Some(Token::Error(text)) => {
                    let text = String::from_utf8_lossy(text);
                    encoder.refuse(http::Status::ServiceUnavailable, &text);
                }
                _ => encoder.error(&Failure::Unknown.into()),
            }
        }
        (Err(failure), form) => {
            with_sink(form, replies, |sink| sink.error(&failure.into()));
        }
    }
}
