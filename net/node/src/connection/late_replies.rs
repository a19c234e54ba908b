//! Fills in the replies that come later than their commands: from other nodes, and from long scripts.

use super::{Connection, Progress};
use crate::dispatch::Dispatcher;
use crate::forward::forwards::{Failure, Reply};
use crate::process::Process;
use crate::session::Session;
use crate::wire::form::{ReplyForm, with_sink};
use crate::wire::output::ReplyId;
use crate::wire::replies::Replies;
use crate::wire::segment::{Segment, Shared};
use crate::wire::translate::{LONG_REPLY_BYTES, translate};

impl Connection {
    /// Whether a command that has left this connection may be executed now. As in the link itself, another node's write waits
    /// until earlier replies are sent, and follows a revocation.
    pub(crate) fn may_reply(&self, form: &mut ReplyForm, process: &Process) -> bool {
        let (Session::InboundNode(session), ReplyForm::Node { room, .. }) = (&self.session, form)
        else {
            return true;
        };
        room.follow(|| session.revoked_at(process));
        !room.is_revocable() || !self.output.is_full()
    }

    /// Fills in a reply from another node, or its error.
    pub(crate) fn fill_from_node(
        &mut self,
        reply_id: ReplyId,
        form: ReplyForm,
        reply: Result<Vec<u8>, Failure>,
        dispatcher: &mut Dispatcher<'_>,
    ) -> Progress {
        self.note_forwarded_reply(reply.as_ref().map_or(0, Vec::len));
        let mut replies = Replies::default();
        match reply {
            Ok(bytes) => translate(bytes, form, &mut replies, &dispatcher.process().budget),
            Err(failure) => with_sink(form, &mut replies, |sink| sink.error(&failure.into())),
        }
        if replies.bytes.starts_with(b"-") && matches!(form, ReplyForm::Resp(_)) {
            dispatcher.count_error(&replies.bytes);
        }
        self.fill(reply_id, replies, dispatcher)
    }

    #[inline]
    pub(crate) fn note_forwarded_reply(&mut self, bytes: usize) {
        if let Some(client) = self.session.client_mut() {
            client.reply_window.note_reply(bytes);
        }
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
        self.fill_by_copy(reply_id, replies, dispatcher)
    }

    /// The same without a buffer of its own for a long reply.
    pub(crate) fn fill_by_copy(
        &mut self,
        reply_id: ReplyId,
        mut replies: Replies,
        dispatcher: &mut Dispatcher<'_>,
    ) -> Progress {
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
    pub(crate) fn fill_part(
        &mut self,
        part: usize,
        reply: Reply,
        dispatcher: &mut Dispatcher<'_>,
    ) -> Progress {
        if let Some(client) = self.session.client_mut() {
            client.fill_part(part, reply);
        }
        self.account(dispatcher);
        self.resume_after_reply()
    }
}
