//! Moves a client's messages from its mailbox to its output, and disconnects it if it reads too few of them.
//!
//! ```text
//! there is memory for the copies   all are appended
//! the client has read the rest     a part is appended, and the next one when that is sent
//! it is behind                     keys are evicted for the copies, unless a summary can replace them. If that makes no room,
//!                                  the messages stay in the mailbox
//! it stalls, and mailboxes are     it gets the summary, or is disconnected
//! short of memory
//! ```

use fulmar_engine::Time;

use super::limits::STALLED_MS;
use super::{Connection, Phase};
use crate::client::pushes::Mailbox;
use crate::dispatch::Dispatcher;
use crate::wire::output::OUTPUT_BYTES_MAX;
use crate::wire::pool::Pool;

const MEMORY_IS_SHORT: &str = "and memory is short";

impl Connection {
    /// Appends messages from other connections to the output. False if the connection is not open.
    pub(crate) fn take_pushes(&mut self, dispatcher: &mut Dispatcher<'_>, pool: &mut Pool) -> bool {
        self.take_pushes_before(self.unparsed_bytes(), dispatcher, pool)
    }

    /// The same while the session has its input, of so many bytes.
    #[inline(never)]
    pub(super) fn take_pushes_before(
        &mut self,
        input_bytes: usize,
        dispatcher: &mut Dispatcher<'_>,
        pool: &mut Pool,
    ) -> bool {
        if self.phase == Phase::Open {
            self.renew_user(dispatcher);
            let is_behind = self.copied_pushes_bytes() > dispatcher.memory.few_messages_bytes();
            self.append_pushes(is_behind, input_bytes, dispatcher, pool);
        }
        self.phase == Phase::Open
    }

    /// To be called at each tick while the client is behind.
    pub(super) fn check_backlog(&mut self, dispatcher: &mut Dispatcher<'_>, pool: &mut Pool) {
        if !self.append_pushes(true, self.unparsed_bytes(), dispatcher, pool)
            && dispatcher.process().pushes.memory.is_short()
            && self.has_not_read_for(STALLED_MS, dispatcher.now().time)
            && !self.session.mailbox().is_some_and(Mailbox::summarize)
        {
            self.drop_pushes(MEMORY_IS_SHORT, dispatcher);
        }
    }

    /// False if messages are left for lack of memory.
    fn append_pushes(
        &mut self,
        is_behind: bool,
        input_bytes: usize,
        dispatcher: &mut Dispatcher<'_>,
        pool: &mut Pool,
    ) -> bool {
        if self.unsent_bytes() == 0 {
            self.output.forget_pushed();
            self.reader.may_pass_bytes = 0;
        }
        self.limit_pushes(dispatcher);
        let Some(client) =
            (self.session.client()).filter(|one| self.phase == Phase::Open && one.has_pushes())
        else {
            return true;
        };
        let mailbox = &client.registration.mailbox;
        let (copied, (_, to_copy)) = (self.copied_pushes_bytes(), mailbox.bytes());
        let few_bytes = dispatcher.memory.few_messages_bytes();
        let is_admitted = if copied + to_copy <= few_bytes {
            true
        } else if is_behind && input_bytes == 0 && mailbox.has_summary() {
            // No command waits for these messages, so they are worth no key.
            dispatcher.process().budget.available() > to_copy.cast_signed()
        } else {
            dispatcher.memory.admit_messages(to_copy, is_behind)
        };
        let bytes_max = match is_admitted {
            true => usize::MAX,
            false if copied == 0 => few_bytes,
            false => 0,
        };
        if self.unsent_bytes() == 0 {
            self.mark_active(dispatcher.now());
        }
        self.output.lend(pool);
        client.take_pushes(&mut self.output, bytes_max);
        self.output.give_back_unused(pool);
        self.account(dispatcher);
        bytes_max > 0 || !self.output.has_mail_left
    }

    /// The unsent bytes of messages in the output. Long replies have other limits.
    fn unsent_pushes_bytes(&self) -> usize {
        self.unsent_bytes().min(self.output.pushed_bytes())
    }

    /// The same without long messages, which their receivers share.
    fn copied_pushes_bytes(&self) -> usize {
        self.unsent_pushes_bytes().min(self.accounted_bytes)
    }

    fn unread_pushes_bytes(&self) -> usize {
        self.unsent_pushes_bytes() + self.session.mailbox().map_or(0, |one| one.bytes().0)
    }

    /// Disconnects a client that has too many unread messages.
    fn limit_pushes(&mut self, dispatcher: &mut Dispatcher<'_>) {
        let Some(mailbox) = self.session.mailbox() else {
            return;
        };
        let (pushes, now) = (&dispatcher.process().pushes, dispatcher.now().time);
        let (unread, (hard, soft)) = (self.unread_pushes_bytes(), pushes.bytes_max());
        self.reader.too_much_since =
            (unread > soft).then(|| self.reader.too_much_since.unwrap_or(now));
        let is_late = |since: Time| now.0.saturating_sub(since.0) > pushes.limit().soft_ms();
        let reason = if unread > hard {
            format!("more than {hard} (client-output-buffer-limit pubsub)")
        } else if self.reader.too_much_since.is_some_and(is_late) {
            format!("more than {soft} for too long (client-output-buffer-limit pubsub)")
        } else if mailbox.is_overfull() {
            MEMORY_IS_SHORT.to_owned()
        } else {
            // Even if memory is not short yet: a backlog can fill it before the next tick, and other cores must know whose it is.
            dispatcher.memory.must_shed |= unread > OUTPUT_BYTES_MAX;
            return;
        };
        self.drop_pushes(&reason, dispatcher);
    }

    fn drop_pushes(&mut self, reason: &str, dispatcher: &Dispatcher<'_>) {
        let Some(mailbox) = (self.session.mailbox()).filter(|_| self.phase != Phase::Aborted)
        else {
            return;
        };
        tracing::warn!(
            client = %self.socket.address(),
            "disconnected: the client has not read {} bytes of messages, {reason}",
            self.unread_pushes_bytes()
        );
        // It is closed only when its last send has ended.
        dispatcher.process().pushes.drop_messages(mailbox);
        self.abort();
    }
}
