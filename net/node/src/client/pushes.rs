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
//! If memory is short, a long backlog is appended in parts, each when the last one is sent. The client's commands wait for that.
//!
//! When a client moves to another core, its mailbox moves with it. A mailbox is in the list at most twice, so the
//! length of the list is limited by the number of connections. The messages that a client has not read yet
//! are limited by the [`BufferLimit`]. Beyond it the client is disconnected, and no sender waits for it. The same happens
//! when all mailboxes together have no [memory](super::mail_memory) left.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_protocol::resp::RespVersion;
use fulmar_shard::{Budget, LEASED_BYTES_MIN};

use super::core_lists::CoreLists;
use super::mail_memory::{FEW_BYTES, MailCharge, MailMemory};
use crate::config::buffer_limit::BufferLimit;
use crate::host::ConnectionId;
use crate::locks::lock;
use crate::wire::output::Output;
use crate::wire::replies::Replies;
use crate::wire::segment::Shared;

/// What a message takes beside its text, with the overhead of its two allocations.
const MESSAGE_OVERHEAD_BYTES: usize = size_of::<Message>() + 40;
/// A mailbox grows in blocks of so many messages. Lists that double would leave as much again in holes of the heap.
const BLOCK_PUSHES: usize = 64;

/// A text in RESP2 and in RESP3.
type Versions = [&'static str; 2];

/// A kind of message: an array in RESP2, a push in RESP3.
#[derive(Debug)]
pub(crate) struct PushKind {
    heads: Versions,
    /// The rest of one message that can stand for any number of others.
    summary: Option<Versions>,
}

impl PushKind {
    pub(crate) const fn new(heads: Versions) -> Self {
        Self {
            heads,
            summary: None,
        }
    }

    pub(crate) const fn with_summary(mut self, rest: Versions) -> Self {
        self.summary = Some(rest);
        self
    }
}

/// A message that all its receivers share. It is one pointer, since a burst can leave millions of them in the mailboxes.
#[derive(Clone, Debug)]
pub(crate) struct Push(Arc<Message>);

#[derive(Debug)]
struct Message {
    kind: &'static PushKind,
    rest: Rest,
    _charge: MailCharge,
}

/// What follows the head of a message.
#[derive(Debug)]
enum Rest {
    /// It is copied into each receiver's output.
    Short(Box<[u8]>),
    /// Bytes that are copied, and then some that are sent from where they are. These count towards the memory limit by themselves.
    Long(Box<(Vec<u8>, Arc<Shared>)>),
}

impl Message {
    fn write_to(&self, out: &mut Replies, version: RespVersion) {
        out.bytes
            .extend_from_slice(text_in(self.kind.heads, version));
        match &self.rest {
            Rest::Short(bytes) => out.bytes.extend_from_slice(bytes),
            Rest::Long(long) => {
                out.bytes.extend_from_slice(&long.0);
                out.append_shared(&long.1);
            }
        }
    }

    /// Its length, and how much of that is copied.
    fn bytes(&self) -> (usize, usize) {
        let head = self.kind.heads[0].len();
        match &self.rest {
            Rest::Short(bytes) => (head + bytes.len(), head + bytes.len()),
            Rest::Long(long) => (
                head + long.0.len() + long.1.bytes.len(),
                head + long.0.len(),
            ),
        }
    }
}

pub(crate) fn text_in([resp2, resp3]: Versions, version: RespVersion) -> &'static [u8] {
    match version {
        RespVersion::Resp2 => resp2.as_bytes(),
        RespVersion::Resp3 => resp3.as_bytes(),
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
    mail: Mail,
}

#[derive(Debug, Default)]
struct Mail {
    full_blocks: VecDeque<(Vec<Push>, MailCharge)>,
    block: Vec<Push>,
    /// Further messages of this kind were dropped, so its summary comes last.
    summarized: Option<&'static PushKind>,
    /// It has messages that no summary can replace.
    has_others: bool,
    bytes: usize,
    copied_bytes: usize,
}

impl Mail {
    fn add(&mut self, push: Push, memory: &Arc<MailMemory>) {
        if self.block.len() == BLOCK_PUSHES {
            let full = std::mem::replace(&mut self.block, Vec::with_capacity(BLOCK_PUSHES));
            // Twice, since the blocks of many receivers also keep the heap's holes between them resident.
            let charge = memory.charge(2 * size_of_val(&*full));
            self.full_blocks.push_back((full, charge));
        }
        let (bytes, copied_bytes) = push.0.bytes();
        self.bytes += bytes;
        self.copied_bytes += copied_bytes;
        self.has_others |= push.0.kind.summary.is_none();
        self.block.push(push);
    }

    /// Removes the first messages, until so many of their bytes will be copied.
    fn split_off_first(&mut self, copied_bytes: usize) -> Self {
        let mut first = Self::default();
        while first.copied_bytes < copied_bytes {
            let block = (self.full_blocks.front_mut()).map_or(&mut self.block, |(full, _)| full);
            if block.is_empty() {
                match self.full_blocks.pop_front() {
                    Some(_) => continue,
                    None => break,
                }
            }
            let push = block.remove(0);
            let (bytes, copied_bytes) = push.0.bytes();
            first.bytes += bytes;
            first.copied_bytes += copied_bytes;
            first.block.push(push);
        }
        self.bytes -= first.bytes;
        self.copied_bytes -= first.copied_bytes;
        first
    }

    fn write_to(self, out: &mut Replies, version: RespVersion) {
        let blocks = self.full_blocks.into_iter().map(|(block, _)| block);
        for push in blocks.flatten().chain(self.block) {
            push.0.write_to(out, version);
        }
        if let Some(PushKind {
            heads,
            summary: Some(rest),
        }) = self.summarized
        {
            out.bytes.extend_from_slice(text_in(*heads, version));
            out.bytes.extend_from_slice(text_in(*rest, version));
        }
    }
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

    /// The length of its messages, and how much of that will be copied into the output.
    pub(crate) fn bytes(&self) -> (usize, usize) {
        let mail = &lock(&self.contents).mail;
        (mail.bytes, mail.copied_bytes)
    }

    /// Whether one summary can replace all its messages.
    pub(crate) fn has_summary(&self) -> bool {
        !lock(&self.contents).mail.has_others
    }

    /// Replaces its messages by that summary; false if there is none.
    pub(crate) fn summarize(&self) -> bool {
        let mail = &mut lock(&self.contents).mail;
        if !mail.has_others {
            *mail = Mail {
                summarized: (mail.block.last().map(|push| push.0.kind)).or(mail.summarized),
                ..Mail::default()
            };
        }
        !mail.has_others
    }

    /// Whether the client is connected.
    pub(crate) fn is_open(&self) -> bool {
        lock(&self.contents).place.is_some()
    }

    /// Appends its messages to the replies in `output`: all, or the first ones of about `bytes_max`.
    pub(crate) fn deliver(&self, output: &mut Output, version: RespVersion, bytes_max: usize) {
        let mut contents = lock(&self.contents);
        output.has_mail_left = contents.mail.copied_bytes > bytes_max;
        let mail = if output.has_mail_left {
            contents.mail.split_off_first(bytes_max)
        } else {
            self.has_some.store(false, Ordering::Relaxed);
            std::mem::take(&mut contents.mail)
        };
        // Other senders need not wait for the copying.
        drop(contents);
        output.push(mail.copied_bytes, |out| mail.write_to(out, version));
    }

    /// The client has disconnected.
    pub(crate) fn close(&self) {
        *lock(&self.contents) = Contents::default();
    }
}

/// The connections with messages in their mailboxes, by core.
pub(crate) struct Pushes {
    pub(crate) lists: CoreLists<Notice>,
    pub(crate) memory: Arc<MailMemory>,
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
    pub(crate) fn new(cores_count: usize, budget: &Arc<Budget>) -> Self {
        let pushes = Self {
            lists: CoreLists::new(cores_count),
            memory: MailMemory::new(budget),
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

    /// A message of this kind, in which `rest` follows the head.
    pub(crate) fn message(&self, kind: &'static PushKind, rest: Vec<u8>) -> Push {
        match rest.len() < LEASED_BYTES_MIN {
            true => self.push(kind, rest.len(), Rest::Short(rest[..].into())),
            false => self.long_message(kind, Vec::new(), &self.share(rest)),
        }
    }

    /// The long end of several messages.
    pub(crate) fn share(&self, end: Vec<u8>) -> Arc<Shared> {
        Shared::new(end, &self.memory.budget)
    }

    /// A message in which `start` and such an end follow the head.
    pub(crate) fn long_message(
        &self,
        kind: &'static PushKind,
        start: Vec<u8>,
        end: &Arc<Shared>,
    ) -> Push {
        self.push(
            kind,
            start.capacity(),
            Rest::Long(Box::new((start, Arc::clone(end)))),
        )
    }

    fn push(&self, kind: &'static PushKind, short_bytes: usize, rest: Rest) -> Push {
        Push(Arc::new(Message {
            kind,
            rest,
            _charge: self.memory.charge(short_bytes + MESSAGE_OVERHEAD_BYTES),
        }))
    }

    /// Sends a message to a client, unless it has disconnected.
    pub(crate) fn send(&self, mailbox: &Mailbox, push: Push) {
        let mut contents = lock(&mailbox.contents);
        if contents.place.is_none() || mailbox.is_overfull() {
            return;
        }
        let (mail, has_summary) = (&mut contents.mail, push.0.kind.summary.is_some());
        if has_summary && mail.summarized.is_some() {
            return;
        }
        let has_room = mail.bytes <= FEW_BYTES
            || mail.bytes <= self.memory.mailbox_bytes_max(has_summary)
                && (matches!(push.0.rest, Rest::Short(_)) || self.memory.fits_long());
        if has_summary && !has_room {
            mail.summarized = Some(push.0.kind);
        } else {
            mail.add(push, &self.memory);
            if !has_room || mail.bytes > self.bytes_max().0 {
                return self.overflow(mailbox, &mut contents);
            }
        }
        if !mailbox.has_some.swap(true, Ordering::Relaxed) {
            self.list(contents.place);
        }
    }

    /// Drops a client's messages, and has it disconnected.
    pub(crate) fn drop_messages(&self, mailbox: &Mailbox) {
        self.overflow(mailbox, &mut lock(&mailbox.contents));
    }

    fn overflow(&self, mailbox: &Mailbox, contents: &mut Contents) {
        mailbox.is_overfull.store(true, Ordering::Relaxed);
        mailbox.has_some.store(true, Ordering::Relaxed);
        // The length stays for the log.
        contents.mail = Mail {
            bytes: contents.mail.bytes,
            ..Mail::default()
        };
        // Its core may have seen it already, and left the messages for after a long reply.
        self.list(contents.place);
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

    use super::{Budget, Mailbox, Notice, Output, Push, PushKind, Pushes};
    use crate::host::ConnectionId;

    const HEADS: [&str; 2] = ["*1\r\n", ">1\r\n"];
    const PLAIN: PushKind = PushKind::new(HEADS);
    const SUMMED: PushKind = PushKind::new(HEADS).with_summary(["$-1\r\n", "_\r\n"]);

    fn with_free_memory(cores_count: usize, bytes: usize) -> Pushes {
        let budget = Budget::new(bytes, 1, fulmar_engine::Eviction::Lru);
        Pushes::new(cores_count, &budget)
    }

    fn push(pushes: &Pushes, text: &str) -> Push {
        pushes.message(&PLAIN, text.into())
    }

    fn contents(mailbox: &Mailbox, version: RespVersion) -> String {
        let mut out = Output::default();
        mailbox.deliver(&mut out, version, usize::MAX);
        String::from_utf8(out.take_ready().bytes).expect("text")
    }

    #[test]
    fn a_mailbox_is_listed_once_and_keeps_the_order() {
        let (pushes, mailbox) = (with_free_memory(2, 1 << 30), Mailbox::default());
        pushes.send(&mailbox, push(&pushes, "lost"));
        assert!(!mailbox.has_some(), "nobody is there yet");
        let id = ConnectionId::new(7, 0);
        pushes.place(&mailbox, 1, id);
        for text in [":1\r\n", ":2\r\n"] {
            pushes.send(&mailbox, push(&pushes, text));
        }
        assert_eq!(pushes.lists.take_updated().collect::<Vec<_>>(), [1]);
        assert_eq!(pushes.lists.take_updated().count(), 0, "told once");
        assert_eq!(pushes.lists.take(0), []);
        assert_eq!(pushes.lists.take(1), [Notice::Mail(id)]);
        assert_eq!(
            contents(&mailbox, RespVersion::Resp3),
            ">1\r\n:1\r\n>1\r\n:2\r\n"
        );
        pushes.send(&mailbox, push(&pushes, ":3\r\n"));
        assert_eq!(
            pushes.lists.take(1),
            [Notice::Mail(id)],
            "it is empty again"
        );
        assert_eq!(contents(&mailbox, RespVersion::Resp2), "*1\r\n:3\r\n");
    }

    #[test]
    fn parts_of_any_size_add_up_to_all_messages() {
        for bytes_max in [1, 100, 5_000] {
            let (pushes, mailbox) = (with_free_memory(1, 1 << 30), Mailbox::default());
            pushes.place(&mailbox, 0, ConnectionId::new(1, 0));
            let (mut output, mut expected, mut sent) =
                (Output::default(), String::new(), Vec::new());
            for number in 0..3_000 {
                if number < 2_000 {
                    pushes.send(&mailbox, push(&pushes, &format!(":{number}\r\n")));
                    expected += &format!("*1\r\n:{number}\r\n");
                }
                if number >= 1_000 || number % 500 == 499 {
                    mailbox.deliver(&mut output, RespVersion::Resp2, bytes_max);
                    assert!(output.bytes() < bytes_max + 11);
                    assert_eq!(output.has_mail_left, mailbox.has_some());
                    sent.extend(output.take_ready().bytes);
                    assert_eq!(sent.len() + mailbox.bytes().0, expected.len());
                }
            }
            assert!(String::from_utf8(sent) == Ok(expected));
            assert_eq!(pushes.memory.bytes(), 0);
        }
    }

    #[test]
    fn a_mailbox_moves_with_its_client() {
        let (pushes, mailbox) = (with_free_memory(2, 1 << 30), Mailbox::default());
        pushes.place(&mailbox, 0, ConnectionId::new(1, 0));
        pushes.send(&mailbox, push(&pushes, ":1\r\n"));
        let id = ConnectionId::new(5, 0);
        pushes.place(&mailbox, 1, id);
        assert_eq!(pushes.lists.take(1), [Notice::Mail(id)]);
        assert_eq!(contents(&mailbox, RespVersion::Resp2), "*1\r\n:1\r\n");
        mailbox.close();
        pushes.send(&mailbox, push(&pushes, ":2\r\n"));
        assert_eq!(pushes.lists.take(1), []);
    }

    #[test]
    fn what_is_too_much_is_dropped_at_once() {
        let (pushes, mailbox) = (with_free_memory(1, 1 << 30), Mailbox::default());
        pushes.place(&mailbox, 0, ConnectionId::new(1, 0));
        let large = push(&pushes, &"x".repeat(pushes.bytes_max().0 / 4));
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

    #[test]
    fn a_backlog_leaves_room_for_small_mailboxes() {
        let pushes = with_free_memory(1, 0);
        let [behind, subscriber, tracker] = [(); 3].map(|()| Mailbox::default());
        for mailbox in [&behind, &subscriber, &tracker] {
            pushes.place(mailbox, 0, ConnectionId::new(1, 0));
        }
        let text = "x".repeat(1_000);
        // Up to just below the part that is kept for small mailboxes.
        while pushes.memory.bytes() < (5 << 20) - 10_000 {
            pushes.send(&behind, push(&pushes, &text));
            assert!(!behind.is_overfull());
        }
        for _ in 0..100 {
            pushes.send(&subscriber, push(&pushes, &text));
            pushes.send(&tracker, pushes.message(&SUMMED, ":1\r\n".into()));
        }
        assert!(!subscriber.is_overfull() && !subscriber.summarize());
        assert_eq!(
            contents(&tracker, RespVersion::Resp3),
            ">1\r\n:1\r\n".repeat(100)
        );
        pushes.send(&behind, push(&pushes, &text));
        assert!(behind.is_overfull());
    }

    #[test]
    fn all_mailboxes_together_are_bounded() {
        for (kind, has_summary) in [(&SUMMED, true), (&PLAIN, false)] {
            let pushes = with_free_memory(1, 0);
            let mailboxes: Vec<_> = (0..100).map(|_| Mailbox::default()).collect();
            for mailbox in &mailboxes {
                pushes.place(mailbox, 0, ConnectionId::new(1, 0));
            }
            for _ in 0..10_000 {
                let push = pushes.message(kind, ":1\r\n".into());
                for mailbox in &mailboxes {
                    pushes.send(mailbox, push.clone());
                }
            }
            let (lost, kept): (Vec<_>, Vec<_>) =
                mailboxes.iter().partition(|one| one.is_overfull());
            assert_eq!(lost.is_empty(), has_summary);
            assert!(kept.len() > 20, "the room of the lost ones is used again");
            for text in kept.iter().map(|one| contents(one, RespVersion::Resp3)) {
                assert_eq!(text.ends_with(":1\r\n>1\r\n_\r\n"), has_summary);
                assert_eq!(text.matches(":1").count() < 10_000, has_summary);
            }
            assert_eq!(pushes.memory.bytes(), 0);
        }
    }
}
