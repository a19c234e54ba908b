//! The parts of a connection's state.

use fulmar_engine::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Open,
    /// No more commands are accepted, and the connection closes when all replies are sent.
    Finishing,
    /// The connection closes at once.
    Aborted,
}

/// The receive that is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Receive {
    Idle,
    /// One that ends after its first bytes.
    Once,
    /// One that goes on until it is cancelled.
    Repeating,
}

/// Replies that are being sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sending {
    pub(super) length: usize,
    pub(super) sent: usize,
    /// The memory of the replies outside of the shards.
    pub(super) buffer_bytes: usize,
}

/// How well a client keeps up with its replies and messages.
#[derive(Default)]
pub(super) struct Reader {
    /// The client has read some replies since the last tick.
    pub(super) has_taken: bool,
    /// The last tick at which it was behind and had done so.
    pub(super) taken_at: Time,
    /// Some of its commands were executed since the last tick at which it was behind.
    pub(super) has_executed: bool,
    /// Its commands may pass so many bytes of unread messages.
    pub(super) may_pass_bytes: usize,
    /// The client sends commands and reads no replies. It may do so once it has sent all, so its input is still accepted.
    pub(super) writes_first: bool,
    /// Since when the client has left more messages unread than the soft limit allows.
    pub(super) too_much_since: Option<Time>,
}

/// The core's lists that have a connection.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) as_ready: bool,
    pub(crate) as_sendable: bool,
    pub(crate) as_slow_reader: bool,
    /// The rest of its command stays in its socket.
    pub(crate) as_held: bool,
}
