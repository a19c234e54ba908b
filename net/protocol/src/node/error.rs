//! Errors that close a connection between nodes.

use thiserror::Error;

/// Input that is not a frame, or one that is not allowed here: the connection closes.
///
/// None of these occur in normal operation: the other side is broken, uses a version that was not agreed on,
/// or is no node. None of them changed state.
#[expect(missing_docs, reason = "the texts say what they mean")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WireError {
    #[error("a frame's checksum does not match")]
    Checksum,
    #[error("a frame is longer than its kind may be")]
    TooLong,
    #[error("a frame is of unknown kind {0}")]
    UnknownKind(u8),
    #[error("a frame has unknown flags")]
    UnknownFlags,
    #[error("a frame arrived before the handshake was complete")]
    TooEarly,
    #[error("the handshake uses another protocol")]
    Magic,
    #[error("a frame's body is malformed for its kind")]
    Malformed,
}
