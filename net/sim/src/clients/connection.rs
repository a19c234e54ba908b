//! A client's connection. It sends commands, matches the replies to them, and has each reply's time checked.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::Poll;

use fulmar_commands::table::CommandId;
use fulmar_node::Port;

use super::reply::Framing;
use super::reply::shorten;
use super::sent::{Mode, Sent};
use super::{Command, Reply, Scene, command, http, memcached};
use crate::checkers::Case;
use crate::checkers::replies::{self, REPLY_US_MAX, Traits};
use crate::kernel::{Due, MS, Received, StreamId};

/// How often a client that waits looks at its clock.
const LOOK_US: u64 = 100 * MS;

/// A connection to one node. Its methods return `None` once it has ended.
pub(crate) struct Connection {
    scene: Rc<Scene>,
    client: usize,
    pub(crate) stream: StreamId,
    pub(crate) machine: usize,
    pub(crate) port: Port,
    opened_at: u64,
    hang_up_at: u64,
    input: Vec<u8>,
    framing: Framing,
    unanswered: VecDeque<Sent>,
    mode: Mode,
    /// A command has failed since the last EXEC.
    has_failed: bool,
    /// Its next replies may be longer than all memory.
    pub(super) asks_too_much: bool,
    waited_us: u64,
    look_at: u64,
    /// How long its commands are meant to block.
    pub(super) blocks_us: u64,
    /// Its client caches with BCAST.
    is_broadcast: bool,
    /// Pushes of RESP3 that came between the replies.
    pub(super) pushes: Vec<Reply>,
}

impl Connection {
    pub(super) fn open(
        scene: &Rc<Scene>,
        client: usize,
        machine: usize,
        (port, number): (Port, u16),
    ) -> Option<Self> {
        let mut state = scene.kernel.lock();
        let address = SocketAddr::new(state.machines[machine].ip, number);
        let stream = state.connect_client(client, address)?;
        tracing::debug!("connects to {machine} at {port:?}");
        Some(Self {
            scene: Rc::clone(scene),
            client,
            stream,
            machine,
            port,
            opened_at: state.now(),
            hang_up_at: u64::MAX,
            input: Vec::new(),
            framing: Framing::default(),
            unanswered: VecDeque::new(),
            waited_us: 0,
            mode: Mode::default(),
            has_failed: false,
            asks_too_much: false,
            look_at: 0,
            blocks_us: 0,
            is_broadcast: false,
            pushes: Vec::new(),
        })
    }

    /// The client drops this connection then, in the middle of whatever it does.
    pub(super) fn hang_up_after(&mut self, us: u64) {
        let mut state = self.scene.kernel.lock();
        self.hang_up_at = state.now() + us;
        state.after(us, Due::Client(self.client));
    }

    /// Otherwise it has only GET, SET and DEL.
    pub(super) fn speaks_resp(&self) -> bool {
        !matches!(self.port, Port::Http | Port::Memcached)
    }

    pub(super) fn send(&mut self, commands: &[Command]) {
        let (mut bytes, now) = (Vec::new(), self.scene.kernel.now());
        for command in commands {
            tracing::debug!("{} <- {}", self.machine, describe(command));
            let has = |word: &[u8]| command.iter().any(|one| one == word);
            self.is_broadcast |= has(b"BCAST");
            if self.is_broadcast && has(b"REDIRECT") {
                self.scene.checkers().timeline.redirects_broadcasts[self.machine] = true;
            }
            let start = bytes.len();
            match self.port {
                Port::Http => http::encode(command, &mut bytes),
                Port::Memcached => memcached::encode(command, &mut bytes),
                _ => encode(command, &mut bytes),
            }
            self.unanswered.push_back(Sent {
                at: now,
                bytes_count: bytes.len() - start,
                waited_before_us: self.waited_us,
                ..self.mode.describe(command)
            });
        }
        let mut state = self.scene.kernel.lock();
        if now < self.hang_up_at {
            state.write(self.stream, &bytes);
        } else {
            let count = state.rng.usize(..=bytes.len());
            state.write(self.stream, &bytes[..count]);
            state.close(self.stream);
        }
    }

    /// The reply to the oldest command that has none.
    pub(super) async fn reply(&mut self) -> Option<Reply> {
        let sent = self.unanswered.pop_front().expect("a command was sent");
        let (since, mut judged_at) = (self.scene.kernel.now(), 0);
        let mut case = Case {
            keys: sent.keys.clone(),
            machines: 1 << self.machine,
            span: sent.at..since,
        };
        let reply = poll_fn(|_| {
            let (reply, now) = (self.poll_reply(), self.scene.kernel.now());
            let alone_us = (now - since).saturating_sub(self.blocks_us);
            let total_us = self.waited_us - sent.waited_before_us + alone_us;
            case.span.end = now;
            if total_us > REPLY_US_MAX && (reply.is_ready() || now > judged_at + REPLY_US_MAX) {
                judged_at = now;
                // Replies that are not sent yet are held with one whose news all nodes must confirm.
                let mut case = case.clone();
                case.keys
                    .take_if(|_| self.unanswered.iter().any(Sent::may_be_news));
                self.scene.judge("replies", |checkers, _| {
                    replies::check_wait(&checkers.timeline, &case, alone_us, total_us)
                });
            }
            reply
        });
        let reply = reply.await?;
        if reply.is_disturbed() {
            // The commands behind it share its fate, since their time is spent.
            self.waited_us += case.span.end - since;
            self.restart_undelivered();
            if case.span.end - since > LOOK_US {
                self.unanswered
                    .iter_mut()
                    .for_each(|later| later.add_keys(&sent));
            }
        }
        if !reply.is_disturbed() && sent.id.is_some_and(|id| id.spec().blocks.is_some()) {
            // After a blocking command, a node counts its client's waits anew.
            self.unanswered
                .iter_mut()
                .for_each(|later| later.waited_before_us = self.waited_us);
        }
        self.scene.replies_count.update(|count| count + 1);
        let traits = Traits {
            asks_too_much: self.asks_too_much,
            follows_map: sent.traits.follows_map || self.port == Port::ClusterClient,
            is_at_replica: self.port == Port::Replica,
            is_aborted: self.has_failed,
            is_followed: reply.is_disturbed()
                && self
                    .unanswered
                    .iter()
                    .any(|later| later.may_share_key(&sent)),
            ..sent.traits
        };
        self.has_failed =
            sent.id != Some(CommandId::EXEC) && (self.has_failed || reply.has_error());
        self.scene.judge("replies", |checkers, _| {
            replies::check_errors(&checkers.timeline, &reply, traits, &case)
        });
        Some(reply)
    }

    /// A node can't know how long a command has waited on its client's machine, behind a long pipeline.
    fn restart_undelivered(&mut self) {
        let mut bytes_count = self.scene.kernel.lock().undelivered_bytes(self.stream);
        for sent in self.unanswered.iter_mut().rev() {
            let Some(rest) = bytes_count.checked_sub(sent.bytes_count) else {
                break;
            };
            (bytes_count, sent.waited_before_us) = (rest, self.waited_us);
        }
    }

    /// Skips all replies up to the one with this text, which must be the last.
    pub(super) async fn skip_to(&mut self, mark: &str) -> Option<()> {
        while poll_fn(|_| self.poll_reply()).await?.text() != mark.as_bytes() {
            self.scene.replies_count.update(|count| count + 1);
        }
        self.unanswered.clear();
        Some(())
    }

    /// The replies to the next `count` commands.
    pub(super) async fn replies(&mut self, count: usize) -> Option<Vec<Reply>> {
        let mut replies = Vec::new();
        for _ in 0..count {
            replies.push(self.reply().await?);
        }
        Some(replies)
    }

    pub(super) async fn call(&mut self, command: Command) -> Option<Reply> {
        self.send(&[command]);
        self.reply().await
    }

    /// Sends commands at once, and checks that each gets exactly one reply.
    pub(super) async fn pipeline(&mut self, commands: &[Command]) -> Option<Vec<Reply>> {
        let mark = format!("mark {}", self.scene.kernel.now());
        self.send(&[commands, &[command!["ECHO", mark]]].concat());
        let replies = self.replies(commands.len()).await?;
        let echo = self.reply().await?;
        self.scene
            .judge("replies", |_, _| replies::check_mark(&mark, &echo));
        Some(replies)
    }

    /// What has arrived unasked: pushes, and the messages of RESP2.
    pub(super) fn take_messages(&mut self) -> Option<Vec<Reply>> {
        while let Poll::Ready(message) = self.poll_message() {
            self.pushes.push(message?);
        }
        Some(std::mem::take(&mut self.pushes))
    }

    /// The next reply is a message and not an answer, as after SUBSCRIBE.
    pub(super) fn expect_no_reply(&mut self) {
        self.unanswered.pop_back();
    }

    fn poll_reply(&mut self) -> Poll<Option<Reply>> {
        loop {
            match self.poll_message() {
                Poll::Ready(Some(push @ Reply::List(b'>', _))) => self.pushes.push(push),
                Poll::Pending => break,
                ready => return ready,
            }
        }
        let mut state = self.scene.kernel.lock();
        if state.now() >= self.look_at {
            self.look_at = state.now() + LOOK_US;
            state.after(LOOK_US, Due::Client(self.client));
        }
        Poll::Pending
    }

    fn poll_message(&mut self) -> Poll<Option<Reply>> {
        if self.scene.kernel.now() >= self.hang_up_at {
            tracing::debug!("hangs up on {}", self.machine);
            return Poll::Ready(None);
        }
        let received = self
            .scene
            .kernel
            .lock()
            .read(self.stream, usize::MAX, &mut self.input);
        let mut rest = &self.input[..];
        let reply = match self.port {
            Port::Http => http::decode(&mut rest),
            Port::Memcached => memcached::decode(&mut rest),
            // SYNC's file is not RESP. The client leaves in the middle of it.
            _ if rest.starts_with(b"$EOF:") => return Poll::Ready(None),
            _ => self
                .framing
                .find_end(rest)
                .and_then(|()| Reply::decode(&mut rest)),
        };
        if let Some(reply) = reply {
            tracing::debug!("{} -> {reply:?}", self.machine);
            self.input.drain(..self.input.len() - rest.len());
            // Another client may have redirected its invalidations here.
            return match reply.items().get(1).map(Reply::text) {
                Some(b"__redis__:invalidate") => self.poll_message(),
                _ => Poll::Ready(Some(reply)),
            };
        }
        match received {
            Received::Bytes(_) => self.poll_message(),
            // A machine without power closes nothing.
            Received::Nothing if !self.scene.kernel.lock().is_other_end_gone(self.stream) => {
                Poll::Pending
            }
            _ if self.scene.setup.is_unruly => Poll::Ready(None),
            _ => {
                tracing::debug!("is disconnected by {}", self.machine);
                self.scene.judge("replies", |checkers, _| {
                    replies::check_disconnection(
                        &checkers.timeline,
                        self.machine,
                        self.opened_at,
                        self.port == Port::Replica,
                        self.is_broadcast,
                    )
                });
                Poll::Ready(None)
            }
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.scene.kernel.lock().close(self.stream);
    }
}

fn encode(command: &Command, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
    for word in command {
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// A command for a log.
pub(crate) fn describe(command: &Command) -> String {
    let words: Vec<String> = command.iter().map(|word| shorten(word)).collect();
    words.join(" ")
}
