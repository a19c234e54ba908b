//! Why a run ended early. Each message is one line for the user; the exit code is always 1.

use crate::wire::WireError;
use std::io;

/// A failure of the target, or of the machine that generates the load.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("cannot resolve '{target}': {reason}")]
    Resolve { target: String, reason: String },
    #[error("cannot connect to {target}: {source}")]
    Connect { target: String, source: io::Error },
    #[error("cannot connect to {target}: no answer within {seconds} s")]
    ConnectTimeout { target: String, seconds: u64 },
    #[error(
        "{connections} connections need {needed} file descriptors, but the hard limit is {limit}; \
         raise it (ulimit -Hn) or use fewer --connections"
    )]
    FileLimit {
        connections: usize,
        needed: u64,
        limit: u64,
    },
    #[error("{target} closed a connection ({in_flight} requests were in flight on it)")]
    Closed { target: String, in_flight: usize },
    #[error("connection to {target} failed: {source} ({in_flight} requests were in flight on it)")]
    Broken {
        target: String,
        source: io::Error,
        in_flight: usize,
    },
    #[error("{target} hangs: no reply for {seconds:.1} s with {in_flight} requests in flight")]
    Hang {
        target: String,
        seconds: f64,
        in_flight: u64,
    },
    #[error("no node of {target} answers: {error}")]
    Library {
        target: String,
        error: fulmar_client::Error,
    },
    #[error("{target} does not speak {protocol}: {source}")]
    Wire {
        target: String,
        protocol: &'static str,
        source: WireError,
    },
    #[error("{target} refused the connection: {text}")]
    Refused { target: String, text: String },
    #[error("{target} sent a reply without a request")]
    Unsolicited { target: String },
    #[error("cannot set up an event loop: {0}")]
    EventLoop(#[from] io::Error),
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// A bug in loadgen.
    #[error("a worker thread panicked")]
    Panicked,
}
