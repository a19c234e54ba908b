//! Why a call failed, and whether its command may have been executed.

use std::fmt;
use std::io;
use std::sync::Arc;

use crate::decode::DecodeError;
use crate::value::ServerError;

/// A result with this crate's [`Error`].
pub type Result<T> = std::result::Result<T, Error>;

/// A call that failed.
///
/// ```
/// # fn handle(error: fulmar_client::Error) {
/// if error.may_have_been_applied() {
///     // The write was sent, and nobody knows whether it was executed: read before deciding.
/// } else {
///     // It was not executed: calling again does no harm.
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    may_have_been_applied: bool,
}

/// The reason of an error.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The server answered with an error, or kept refusing the command (`TRYAGAIN`, `CLUSTERDOWN`, `MOVED`)
    /// until the retries were used up.
    #[error("the server answered: {0}")]
    Server(ServerError),
    /// The call's time-out has passed. This happens when a node is paused or unreachable, or when all are
    /// busy.
    #[error("no answer in time")]
    TimedOut,
    /// No connection could be opened, and the retries are used up. Nothing was sent.
    #[error("cannot connect to {address}: {reason}")]
    Unreachable {
        /// `host:port`, or all seeds if none of them answered.
        address: Box<str>,
        /// The operating system's reason, or the server's.
        reason: ConnectError,
    },
    /// The connection ended before the reply came, and the retries are used up or not allowed.
    #[error("the connection was lost: {0}")]
    Disconnected(Disconnect),
    /// The reply has a type that the command never returns. This does not happen with Fulmar's servers,
    /// except when [`get_many`](crate::Client::get_many) and similar methods find a key with another type of
    /// value.
    #[error("the reply is {0}, which is unexpected for this command")]
    UnexpectedReply(&'static str),
    /// The arguments are invalid, and nothing was sent.
    #[error("{0}")]
    InvalidArgument(&'static str),
    /// A buffered increment was not sent, because the set or delete before it failed.
    #[error("not sent, since the write before it failed")]
    Skipped,
}

/// Why a connection could not be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The operating system's reason.
    #[error("{0}")]
    Io(io::ErrorKind),
    /// [`Options::connect_timeout`](crate::Options::connect_timeout) passed.
    #[error("no answer in time")]
    TimedOut,
    /// The last attempt failed a moment ago, and the next one has to wait.
    #[error("it failed a moment ago")]
    Backoff,
    /// The server answered with an error, such as that it has too many clients.
    #[error("the server refuses clients")]
    Refused,
    /// The server's certificate is invalid, or the server does not use TLS.
    #[error("the server's identity could not be verified by TLS")]
    Tls,
    /// The server's answer is not RESP.
    #[error("{0}")]
    NotResp(DecodeError),
    /// The server has no map of its cluster, or an invalid one.
    #[error("the server has no map of its cluster")]
    NoMap,
}

/// Why an open connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Disconnect {
    /// The server closed it.
    #[error("closed by the server")]
    Closed,
    /// Nothing came within [`Options::reply_timeout`](crate::Options::reply_timeout), or the server stopped
    /// reading.
    #[error("the server is silent")]
    Silent,
    /// The operating system's reason.
    #[error("{0}")]
    Io(io::ErrorKind),
    /// The received bytes are not RESP.
    #[error("{0}")]
    NotResp(DecodeError),
    /// The client is being dropped.
    #[error("the client was dropped")]
    Dropped,
}

impl Error {
    /// An error of a call that was not executed.
    pub(crate) fn new(kind: ErrorKind) -> Self {
        Self {
            kind,
            may_have_been_applied: false,
        }
    }

    pub(crate) fn invalid(reason: &'static str) -> Self {
        Self::new(ErrorKind::InvalidArgument(reason))
    }

    pub(crate) fn timed_out() -> Self {
        Self::new(ErrorKind::TimedOut)
    }

    /// The same error. If `is_doubtful`, a copy of the write was sent and not answered.
    pub(crate) fn doubtful_if(mut self, is_doubtful: bool) -> Self {
        self.may_have_been_applied |= is_doubtful;
        self
    }

    /// What went wrong.
    #[must_use]
    pub fn kind(&self) -> &ErrorKind {
        &self.kind
    }

    /// Whether the call was a write that may have reached a server and whose outcome is unknown.
    ///
    /// `false` guarantees that nothing was executed. With `true` the outcome can still change for a moment: a
    /// node that was paused may execute the write when it continues.
    #[must_use]
    pub fn may_have_been_applied(&self) -> bool {
        self.may_have_been_applied
    }

    /// Whether the call's time-out passed while it was waiting for a node. If it passed before another
    /// attempt could be made, this is the error of the last attempt.
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        matches!(self.kind, ErrorKind::TimedOut)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.kind, f)?;
        if self.may_have_been_applied {
            f.write_str("; the write may have been applied")?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.kind {
            ErrorKind::Unreachable { reason, .. } => Some(reason),
            ErrorKind::Disconnected(reason) => Some(reason),
            _ => None,
        }
    }
}

/// The error of computing a value. All callers that were waiting for it get the same error.
#[derive(Clone)]
pub struct ComputeError(pub(crate) Arc<dyn std::error::Error + Send + Sync>);

impl ComputeError {
    /// The error that the function returned.
    #[must_use]
    pub fn get_ref(&self) -> &(dyn std::error::Error + Send + Sync + 'static) {
        &*self.0
    }
}

impl fmt::Debug for ComputeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl fmt::Display for ComputeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the value could not be computed: {}", self.0)
    }
}

impl std::error::Error for ComputeError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&*self.0)
    }
}
