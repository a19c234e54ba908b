//! Messages to a client that do not answer its commands. They come from another connection, core or node.
//!
//! Any thread with the client's [`Registration`](crate::client::registry::Registration) can send one:
//! `process.pushes.send(&registration.mailbox, push)`. The message comes between whole replies, after those
//! to all commands that were executed before. Messages from one thread keep their order.
//!
//! ```text
//! any core                                      the core that serves the client
//!   adds it to the client's mailbox
//!   adds the connection to that core's list
//!   at the end of its turn, wakes that core       at the end of its turn, and before the client's next command:
//!                                                   appends the mailbox's messages to the replies
//! ```
//! When a client moves to another core, its mailbox moves with it. A mailbox is in the list at most twice, so the
//! length of the list is limited by the number of connections. The messages that a client has not read yet
//! are limited by the [`BufferLimit`]. Beyond it the client is disconnected, and no sender waits for it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_protocol::resp::RespVersion;

use super::core_lists::CoreLists;
use crate::config::buffer_limit::BufferLimit;
use crate::host::ConnectionId;
use crate::locks::lock;
use crate::wire::replies::Replies;
use crate::wire::segment::Shared;

/// A message: an array in RESP2, a push in RESP3.
#[derive(Clone, Debug)]
pub(crate) struct Push {
    /// The beginning in RESP2 and in RESP3, which differ.
    pub(crate) heads: [&'static str; 2],
    /// The rest, which all receivers share.
    pub(crate) rest: Arc<Shared>,
}

impl Push {
    fn write_to(&self, out: &mut Replies, version: RespVersion) {
        let [resp2, resp3] = self.heads;
        let head = match version {
            RespVersion::Resp2 => resp2,
            RespVersion::Resp3 => resp3,
        };
        out.bytes.extend_from_slice(head.as_bytes());
        out.append_shared(&self.rest);
    }

    fn bytes_count(&self) -> usize {
        self.heads[0].len() + self.rest.bytes.len()
    }
}

/// The messages for one client that are not in its output yet. Each request reads the first field.
#[derive(Debug, Default)]
#[repr(C)]
pub(crate) struct Mailbox {
    /// The connection is in the list of its core.
    has_some: AtomicBool,
    /// There were too many messages. They were dropped, and the client must be disconnected.
    is_overfull: AtomicBool,
    contents: Mutex<Contents>,
}

#[derive(Debug, Default)]
struct Contents {
    /// The core that serves the client, and the connection there; `None` before it is served, and after its
    /// end.
    place: Option<(usize, ConnectionId)>,
    pushes: Vec<Push>,
    bytes: usize,
}

impl Mailbox {
    #[inline]
    pub(crate) fn has_some(&self) -> bool {
        self.has_some.load(Ordering::Relaxed)
    }

    /// Whether there were too many messages.
    pub(crate) fn is_overfull(&self) -> bool {
        self.is_overfull.load(Ordering::Relaxed)
    }

    /// The length of its messages.
    pub(crate) fn bytes(&self) -> usize {
        lock(&self.contents).bytes
    }

    /// Whether the client is connected.
    pub(crate) fn is_open(&self) -> bool {
        lock(&self.contents).place.is_some()
    }

    /// Appends all messages to the replies in `out`.
    pub(crate) fn empty(&self, out: &mut Replies, version: RespVersion) {
        let mut contents = lock(&self.contents);
        self.has_some.store(false, Ordering::Relaxed);
        contents.bytes = 0;
        let pushes = std::mem::take(&mut contents.pushes);
        // Other senders need not wait for the copying.
        drop(contents);
        pushes.iter().for_each(|push| push.write_to(out, version));
    }

    /// The client has disconnected.
    pub(crate) fn close(&self) {
        *lock(&self.contents) = Contents::default();
    }
}

/// The connections with messages in their mailboxes, by core.
pub(crate) struct Pushes {
    pub(crate) lists: CoreLists<Notice>,
    limit: Mutex<BufferLimit>,
    /// The hard limit in bytes; `usize::MAX`: none.
    bytes_max: AtomicUsize,
    /// The soft limit in bytes.
    soft_bytes_max: AtomicUsize,
}

/// What a core must do for one of its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// Its mailbox has messages.
    Mail(ConnectionId),
    /// Its waiter with this ticket was woken.
    Woken(ConnectionId, u64),
}

impl Pushes {
    pub(crate) fn new(cores_count: usize) -> Self {
        let pushes = Self {
            lists: CoreLists::new(cores_count),
            limit: Mutex::default(),
            bytes_max: AtomicUsize::new(0),
            soft_bytes_max: AtomicUsize::new(0),
        };
        pushes.set_limit(BufferLimit::SUBSCRIBERS);
        pushes
    }

    pub(crate) fn limit(&self) -> BufferLimit {
        *lock(&self.limit)
    }

    pub(crate) fn set_limit(&self, limit: BufferLimit) {
        let or_none = |bytes| usize::try_from(bytes).ok().filter(|&bytes| bytes > 0);
        let or_none = |bytes| or_none(bytes).unwrap_or(usize::MAX);
        *lock(&self.limit) = limit;
        (self.bytes_max).store(or_none(limit.hard_bytes), Ordering::Relaxed);
        (self.soft_bytes_max).store(or_none(limit.soft_bytes), Ordering::Relaxed);
    }

    /// The hard and the soft limit of a client's unread messages, in bytes.
    pub(crate) fn bytes_max(&self) -> (usize, usize) {
        let load = |bytes: &AtomicUsize| bytes.load(Ordering::Relaxed);
        (load(&self.bytes_max), load(&self.soft_bytes_max))
    }

    /// Sends a message to a client, unless it has disconnected.
    pub(crate) fn send(&self, mailbox: &Mailbox, push: Push) {
        let mut contents = lock(&mailbox.contents);
        if contents.place.is_none() || mailbox.is_overfull() {
            return;
        }
        contents.bytes += push.bytes_count();
        if contents.bytes > self.bytes_max().0 {
            mailbox.is_overfull.store(true, Ordering::Relaxed);
            contents.pushes = Vec::new();
        } else {
            contents.pushes.push(push);
        }
        // Its core may have seen it already, and left the messages for after a long reply.
        if !mailbox.has_some.swap(true, Ordering::Relaxed) || mailbox.is_overfull() {
            self.list(contents.place);
        }
    }

    /// The client is served by this core from now on, as this connection.
    pub(crate) fn place(&self, mailbox: &Mailbox, core: usize, id: ConnectionId) {
        let mut contents = lock(&mailbox.contents);
        contents.place = Some((core, id));
        if mailbox.has_some() {
            self.list(contents.place);
        }
    }

    /// Has a blocked client served again.
    pub(crate) fn wake(&self, mailbox: &Mailbox) {
        if let Some((core, id)) = lock(&mailbox.contents).place {
            self.lists.push(core, Notice::Woken(id, 0));
        }
    }

    fn list(&self, place: Option<(usize, ConnectionId)>) {
        if let Some((core, id)) = place {
            self.lists.push(core, Notice::Mail(id));
        }
    }
}

#[cfg(test)]
mod tests {
    use fulmar_protocol::resp::RespVersion;

    use super::{Mailbox, Notice, Push, Pushes};
    use crate::host::ConnectionId;

    const HEADS: [&str; 2] = ["*1\r\n", ">1\r\n"];

    fn push(text: &str) -> Push {
        Push {
            heads: HEADS,
            rest: super::Shared::short(text.into()),
        }
    }

    fn contents(mailbox: &Mailbox, version: RespVersion) -> String {
        let mut out = super::Replies::default();
        mailbox.empty(&mut out, version);
        String::from_utf8(out.bytes).expect("text")
    }

    #[test]
    fn a_mailbox_is_listed_once_and_keeps_the_order() {
        let (pushes, mailbox) = (Pushes::new(2), Mailbox::default());
        pushes.send(&mailbox, push("lost"));
        assert!(!mailbox.has_some(), "nobody is there yet");
        let id = ConnectionId::new(7, 0);
        pushes.place(&mailbox, 1, id);
        for text in [":1\r\n", ":2\r\n"] {
            pushes.send(&mailbox, push(text));
        }
        assert_eq!(pushes.lists.take_updated().collect::<Vec<_>>(), [1]);
        assert_eq!(pushes.lists.take_updated().count(), 0, "told once");
        assert_eq!(pushes.lists.take(0), []);
        assert_eq!(pushes.lists.take(1), [Notice::Mail(id)]);
        assert_eq!(
            contents(&mailbox, RespVersion::Resp3),
            ">1\r\n:1\r\n>1\r\n:2\r\n"
        );
        pushes.send(&mailbox, push(":3\r\n"));
        assert_eq!(
            pushes.lists.take(1),
            [Notice::Mail(id)],
            "it is empty again"
        );
        assert_eq!(contents(&mailbox, RespVersion::Resp2), "*1\r\n:3\r\n");
    }

    #[test]
    fn a_mailbox_moves_with_its_client() {
        let (pushes, mailbox) = (Pushes::new(2), Mailbox::default());
        pushes.place(&mailbox, 0, ConnectionId::new(1, 0));
        pushes.send(&mailbox, push(":1\r\n"));
        let id = ConnectionId::new(5, 0);
        pushes.place(&mailbox, 1, id);
        assert_eq!(pushes.lists.take(1), [Notice::Mail(id)]);
        assert_eq!(contents(&mailbox, RespVersion::Resp2), "*1\r\n:1\r\n");
        mailbox.close();
        pushes.send(&mailbox, push(":2\r\n"));
        assert_eq!(pushes.lists.take(1), []);
    }

    #[test]
    fn what_is_too_much_is_dropped_at_once() {
        let (pushes, mailbox) = (Pushes::new(1), Mailbox::default());
        pushes.place(&mailbox, 0, ConnectionId::new(1, 0));
        let large = push(&"x".repeat(pushes.bytes_max().0 / 4));
        for _ in 0..3 {
            pushes.send(&mailbox, large.clone());
        }
        assert!(!mailbox.is_overfull());
        assert_eq!(pushes.lists.take(0).len(), 1);
        pushes.send(&mailbox, large);
        assert!(mailbox.is_overfull());
        assert_eq!(pushes.lists.take(0).len(), 1, "its core must disconnect it");
        assert_eq!(contents(&mailbox, RespVersion::Resp2), "");
    }
}
