//! RESP2 and RESP3: [`Decoder`] turns bytes into argv, [`Encoder`] turns replies into bytes.
//!
//! Requests are the same in both versions: an array of bulk strings, or an inline line. Requests that would
//! take too much memory are refused; the limits are the constants here.

mod decoder;
mod encoder;
mod error;
mod frame;
mod header;
mod inline;
mod partial;
mod short;
mod token;

pub use decoder::GUARDED_ARGUMENTS_MAX;
pub use decoder::{Decoded, Decoder};
pub use encoder::{Encoder, RespVersion};
pub use error::WireError;
pub use frame::{Frame, Slices};
pub use inline::words;
pub use short::split_short;
pub use token::{Token, next_token, next_value};

/// What an argument above [`ARGUMENT_BYTES_MAX`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LongArgument {
    /// A value to store, which is streamed.
    Value {
        /// The position of its key.
        key: usize,
    },
    /// A text, which is kept with the other arguments.
    Text,
}

/// Tells what a long argument is, by the arguments before it and the number of all; or the reply to its command.
pub type LongArguments = fn(&[&[u8]], usize) -> Result<LongArgument, crate::CommandError>;

/// Longest argument that is returned as a slice, and longest key. A longer argument is staged or refused.
pub const ARGUMENT_BYTES_MAX: usize = 16 * 1024 - 1;

/// Longest bulk string that a frame may announce, as Redis's `proto-max-bulk-len`.
pub const BULK_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Most arguments in a frame.
pub const ARGUMENTS_MAX: usize = 1024 * 1024;

/// The most that the caller has to keep of an incomplete command: the result is [`Decoded::Need`] only for a
/// shorter input. This is also the longest line, be it an inline command or a length.
pub const INPUT_KEPT_MAX: usize = 64 * 1024;

/// Most bytes that the decoder keeps for one command with many arguments.
pub const FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;
