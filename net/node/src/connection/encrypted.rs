//! Connections over TLS: an encrypting stream sits between the socket and the session.
//!
//! A handshake takes a thousand times as long as a command, so each turn runs only a few. In a burst new connections
//! wait, while established ones are still served.

use fulmar_engine::Time;
use rustls::{Error, InvalidMessage};

use super::{Connection, Phase, Progress};
use crate::client::service::Service;
use crate::dispatch::Dispatcher;
use crate::tls::{Purpose, TlsStream};
use crate::wire::pool::Pool;
use crate::wire::replies::Replies;

/// The time limit of a handshake.
const HANDSHAKE_MS_MAX: u64 = 10_000;
/// The number of bytes needed to detect TLS.
const DECIDING_BYTES: usize = 6;

/// The layer between a connection's socket and its session.
pub(crate) enum Encryption {
    /// Plaintext.
    None,
    /// The port accepts both TLS and plaintext; the first bytes decide.
    Undecided,
    Tls {
        stream: Box<TlsStream>,
        since: Time,
        /// It waits for a turn with time for its handshake.
        is_postponed: bool,
    },
}

impl Encryption {
    pub(crate) fn tls(stream: TlsStream, since: Time) -> Self {
        let (stream, is_postponed) = (Box::new(stream), false);
        Self::Tls {
            stream,
            since,
            is_postponed,
        }
    }

    /// Whether the connection is unencrypted.
    #[inline]
    pub(super) fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }

    fn stream(&self) -> Option<&TlsStream> {
        match self {
            Self::Tls { stream, .. } => Some(stream),
            Self::None | Self::Undecided => None,
        }
    }

    /// Whether no handshake is in progress and no TLS output is pending.
    pub(super) fn is_quiet(&self) -> bool {
        match self {
            Self::None => true,
            Self::Undecided => false,
            Self::Tls { stream, .. } => stream.is_open() && !stream.has_output(),
        }
    }

    pub(super) fn undecrypted_bytes(&self) -> usize {
        self.stream().map_or(0, TlsStream::undecrypted_bytes)
    }

    pub(super) fn shrink(&mut self) {
        if let Self::Tls { stream, .. } = self {
            stream.shrink();
        }
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.stream().map_or(0, TlsStream::buffered_bytes)
    }
}

/// Whether these bytes start a TLS handshake. A node's greeting begins with a checksum, and has a zero where TLS has a
/// one.
fn is_tls(bytes: &[u8]) -> bool {
    matches!(bytes, [0x16, 3, _, _, _, 1, ..])
}

impl Connection {
    /// Handles bytes from the socket, or resumes with postponed ones.
    pub(super) fn receive_encrypted(
        &mut self,
        received: &[u8],
        dispatcher: &mut Dispatcher<'_>,
        pool: &mut Pool,
    ) -> Progress {
        if matches!(self.encryption, Encryption::Undecided) {
            return self.decide(received, dispatcher, pool);
        }
        let Encryption::Tls {
            stream,
            is_postponed,
            ..
        } = &mut self.encryption
        else {
            return Progress::Idle;
        };
        if !stream.is_open() && !dispatcher.takes_handshake() {
            *is_postponed = true;
            stream.keep(received);
            return Progress::Again;
        }
        *is_postponed = false;
        let mut plaintext = pool.take();
        let was_open = stream.is_open();
        let taken = stream.receive(received, &mut plaintext);
        if stream.has_remote_closed() {
            self.note_remote_closed();
        }
        if let Err(error) = taken {
            let reason = match error {
                Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
                    "the received data is not encrypted".to_owned()
                }
                error => error.to_string(),
            };
            self.note_refused(&reason, dispatcher);
            self.phase = Phase::Finishing;
        }
        if !was_open {
            self.identify(dispatcher);
        }
        let progress = match plaintext.is_empty() && !self.has_remote_closed {
            true => Progress::Idle,
            false => self.receive_plaintext(&plaintext, dispatcher, pool),
        };
        pool.give(plaintext);
        self.account(dispatcher);
        progress
    }

    /// Finds out whether the other end begins with TLS.
    fn decide(
        &mut self,
        received: &[u8],
        dispatcher: &mut Dispatcher<'_>,
        pool: &mut Pool,
    ) -> Progress {
        self.input.extend_from_slice(received);
        if self.input.len() < DECIDING_BYTES {
            return Progress::Idle;
        }
        let begun = std::mem::take(&mut self.input);
        let tls = dispatcher.process().tls.as_ref();
        let is_node = self.service == Service::InboundNode;
        if is_tls(&begun) {
            let purpose = match is_node {
                true => Purpose::InboundNode,
                false => Purpose::Resp,
            };
            let stream = tls.and_then(|tls| tls.stream(purpose));
            let Some(stream) = stream else {
                self.abort();
                return Progress::Idle;
            };
            self.encryption = Encryption::tls(stream, dispatcher.now().time);
            self.session.set_encrypted();
            return self.receive_encrypted(&begun, dispatcher, pool);
        }
        if tls.is_some_and(|tls| tls.is_required(is_node)) {
            self.note_refused("the received data is not encrypted", dispatcher);
            self.abort();
            return Progress::Idle;
        }
        self.encryption = Encryption::None;
        self.receive(&begun, dispatcher, pool)
    }

    /// Authenticates the client as the user in its certificate, once the handshake is complete.
    fn identify(&mut self, dispatcher: &Dispatcher<'_>) {
        let stream = self.encryption.stream().filter(|stream| stream.is_open());
        let Some((tls, stream)) = dispatcher.process().tls.as_ref().zip(stream) else {
            return;
        };
        let Some(name) = tls.user_name(stream) else {
            return;
        };
        let client = self.socket.address();
        if self.session.take_certified(name.clone(), dispatcher) {
            tracing::debug!(%client, "authenticated as user {name:?} by its certificate");
        } else if tls.may_log_refusal(dispatcher.now().time) {
            tracing::warn!(%client, "the certificate names the user {name:?}, which is unknown or disabled");
        }
    }

    /// Whether its handshake can go on without new bytes.
    pub(super) fn is_postponed(&self) -> bool {
        matches!(self.encryption, Encryption::Tls { is_postponed, .. } if is_postponed)
    }

    /// Whether its handshake takes too long.
    pub(crate) fn is_handshake_late(&self, dispatcher: &Dispatcher<'_>) -> bool {
        let is_late = match &self.encryption {
            Encryption::Tls { stream, since, .. } => {
                !stream.is_open() && dispatcher.now().time.0 >= since.0 + HANDSHAKE_MS_MAX
            }
            _ => false,
        };
        if is_late && self.phase == Phase::Open {
            self.note_refused("the handshake timed out", dispatcher);
        }
        is_late
    }

    fn note_refused(&self, reason: &str, dispatcher: &Dispatcher<'_>) {
        let process = dispatcher.process();
        if let Some(tls) = &process.tls
            && tls.may_log_refusal(dispatcher.now().time)
        {
            tracing::warn!(client = %self.socket.address(), "a TLS handshake failed: {reason}");
        }
    }

    // --- output ---

    /// Whether there is something to send now.
    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        match self.encryption.stream() {
            None => self.output.is_ready(),
            Some(stream) => {
                let is_ending = self.phase == Phase::Finishing && self.output.is_empty();
                let has_words = self.output.is_ready() || is_ending && stream.owes_close_notify();
                stream.has_output() || stream.is_open() && has_words
            }
        }
    }

    /// Takes the output that is ready, encrypted if TLS is used.
    #[inline]
    pub(crate) fn take_output(
        &mut self,
        dispatcher: &mut Dispatcher<'_>,
        pool: &mut Pool,
    ) -> Replies {
        if self.encryption.is_none()
            && let Some(replies) = self.output.take_bytes()
        {
            return replies;
        }
        self.take_any_output(dispatcher, pool)
    }

    #[inline(never)]
    fn take_any_output(&mut self, dispatcher: &mut Dispatcher<'_>, pool: &mut Pool) -> Replies {
        let mut take = |is_encrypted| {
            let (replies, unneeded) = self.output.take_sendable(is_encrypted, pool);
            if let Some(leases) = unneeded {
                dispatcher.cleanups.release(leases.into_iter());
            }
            replies
        };
        let Encryption::Tls { stream, .. } = &mut self.encryption else {
            return take(false);
        };
        if stream.is_open() {
            let replies = take(true);
            let sent = if replies.is_empty() {
                Ok(())
            } else {
                stream.send(&replies.bytes)
            };
            pool.give(replies.bytes);
            if self.phase == Phase::Finishing && self.output.is_empty() {
                stream.write_close_notify();
            }
            if sent.is_err() {
                self.phase = Phase::Aborted;
            }
        }
        stream.take_output().into()
    }
}
