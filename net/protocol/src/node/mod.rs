//! The binary protocol between nodes: [`Encoder`] appends frames to a buffer, [`Decoder`] reads them from
//! one. The bytes are documented in `docs/internals/protocol.md`.
//!
//! ```text
//! Hello -> <- HelloReply  Proof ->      versions, features, identities; then, in any order:
//! Forward | Part* ->   <- Reply | Part*     a command for another node, and its answer
//! Batch ->   <- FollowerMessages            a core's writes for copies, and the copies' messages
//! Published                                 a message for channels, without an answer
//! Control, Ping, Pong, Goodbye              in both directions
//!
//!  0       4        8        12     13      14
//! +-------+--------+--------+------+-------+---------+
//! | crc32 | length | stream | kind | flags | body    |   little endian; the CRC is of all behind it
//! +-------+--------+--------+------+-------+---------+
//! ```
//!
//! Pure: no socket, no clock. It does not authenticate nodes: `fulmar-cluster` makes and checks challenges
//! and their answers, as well as the content of Control, Batch and FollowerMessages.
//!
//! Invariants:
//! 1. A decoded frame borrows from the input and is checked as a whole: its iterators do not fail.
//! 2. No memory is reserved for an announced length, and none beyond the bound of the frame's kind is
//!    accepted. Before [`Decoder::open`] the longest body is [`HELLO_BYTES_MAX`].
//! 3. Each value has one encoding: decoding and encoding a frame gives the same bytes, except for what a
//!    newer version appended to Hello.

mod blob;
mod decoder;
mod encoder;
mod error;
mod forward;
mod header;
mod hello;
mod items;
mod progress;
mod published;
mod varint;

pub use blob::Blob;
pub use decoder::{Decoded, Decoder, Frame};
pub use encoder::{Encoder, PayloadEncoder, ReplyEncoder};
pub use error::WireError;
pub use forward::{
    Arguments, Fence, Forward, ForwardHead, ForwardOptions, ForwardStatus, MoreArguments, Part,
    Reply, ReplyForm, Status, pass_command,
};
pub use header::HEADER_BYTES;
pub use hello::{
    Agreed, CHALLENGE_BYTES, Challenge, FORMAT_LEVEL_2, FORMAT_LEVEL_3, FORMAT_LEVEL_4, Goodbye,
    Hello, HelloReply, Identity, KEEPS_EARLIER, PROOF_BYTES, Proof, Purpose, VERSION_MAX,
    VERSION_MIN, Versions,
};
pub use items::Items;
pub use progress::{OutOfStep, Progress};

/// Longest body of Hello and HelloReply, of which this version uses less.
pub const HELLO_BYTES_MAX: usize = 512;

/// Longest frame of a command or an answer, header included.
pub const DATA_FRAME_BYTES_MAX: usize = 64 * 1024;

/// Longest body of such a frame.
pub const DATA_BYTES_MAX: usize = DATA_FRAME_BYTES_MAX - HEADER_BYTES;

/// Longest body of Control, and of a frame that is skipped because its kind is unknown.
pub const CONTROL_BYTES_MAX: usize = 1024 * 1024;

/// Longest frame of replication, header included.
pub const BATCH_FRAME_BYTES_MAX: usize = 1024 * 1024;

/// Longest body of Batch, FollowerMessages and Merge.
pub const BATCH_BYTES_MAX: usize = BATCH_FRAME_BYTES_MAX - HEADER_BYTES;

/// Longest frame of all, and so the most that a reader keeps of an incomplete one.
pub const FRAME_BYTES_MAX: usize = HEADER_BYTES + CONTROL_BYTES_MAX;

/// Longest key, argument or value inside a frame; a longer argument or value comes in parts.
pub const INLINE_BYTES_MAX: usize = crate::resp::ARGUMENT_BYTES_MAX;

/// Longest value, all its parts together.
pub const VALUE_BYTES_MAX: usize = crate::resp::BULK_BYTES_MAX;

/// Most bytes in one part.
pub const PART_BYTES_MAX: usize = 16 * 1024;

/// Most bytes of a message for channels in one frame.
pub const PUBLISHED_BYTES_MAX: usize = DATA_BYTES_MAX;

/// Most arguments of a command.
pub const ARGUMENTS_MAX: usize = crate::resp::ARGUMENTS_MAX;
/// Stands before a command, with the name of the user whose rights limit its scripts.
pub const AS_USER: &[u8] = b"AS";
/// Stands before a blocking command, with a ticket. If it finds nothing, the reply is [`BLOCKED`], and the ticket
/// keeps a place in the queues of its keys.
pub const AS_WAITER: &[u8] = b"AS-WAITER";
/// That reply, as a status. Further words in it replace the last arguments of the next attempts.
pub const BLOCKED: &str = "BLOCKED";
/// With a ticket and milliseconds: it is answered when that waiter is woken, with 1, or else after that time, with 0.
/// A time of 0 ends the ticket.
pub const AWAIT: &[u8] = b"AWAIT";

/// How often a command may be forwarded.
pub const HOPS_MAX: u8 = 2;

/// Longest time for which a reply may be kept and given again, in milliseconds.
pub const KEEP_MS_MAX: u16 = 1_000;

// A command's head and its longest argument fit into one frame.
const _: () = assert!(INLINE_BYTES_MAX + 128 < DATA_BYTES_MAX);
const _: () = assert!(PART_BYTES_MAX + varint::BYTES_MAX <= DATA_BYTES_MAX);
const _: () = assert!(CONTROL_BYTES_MAX > DATA_BYTES_MAX);
const _: () = assert!(FRAME_BYTES_MAX >= BATCH_FRAME_BYTES_MAX);
