//! The protocols as bytes: requests out, replies in. Pure: no sockets, no clocks.
//!
//! [`Requests`] appends encoded requests to a buffer; a [`Decoder`] per connection decodes replies from pieces of any
//! size. Neither allocates per request.

mod decoder;
mod http;
mod memcached;
mod requests;
mod resp;

pub(crate) use decoder::Decoder;
pub(crate) use requests::{COUNTER_PREFIX, Requests, Ttl, put_words};

/// Longest part of an error's text that is kept, in bytes.
pub(crate) const ERROR_TEXT_BYTES_MAX: usize = 128;
/// Longest value that a reply may carry, in bytes (Redis's own limit).
const REPLY_BYTES_MAX: usize = 512 << 20;

/// The protocol spoken with the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Protocol {
    /// RESP2, the Redis protocol: GET, SET and INCR commands.
    Resp,
    /// HTTP/1.1: `GET /KEY` and `POST /KEY` with a JSON body.
    Http,
    /// memcached's text protocol: get and set.
    Memcached,
    /// memcached's meta protocol: mg and ms.
    Meta,
}

impl Protocol {
    /// The name as given on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Resp => "resp",
            Self::Http => "http",
            Self::Memcached => "memcached",
            Self::Meta => "meta",
        }
    }
}

/// The type of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Read a key.
    Get,
    /// Write a key.
    Set,
    /// Add one to a counter.
    Incr,
}

impl Operation {
    /// The name used in tables and as histogram tag.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Set => "SET",
            Self::Incr => "INCR",
        }
    }
}

/// One complete reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The write was accepted.
    Done,
    /// A value of `len` bytes, which were handed to the sink as they came.
    Value { len: usize },
    /// A counter's new value, a count or a rank.
    Integer(i64),
    /// An array of `count` values.
    Array { count: usize },
    /// There is no such key.
    Missing,
    /// The target replied with an error; the message is the decoder's `text()`.
    Error,
    /// Well-formed, but not a reply to GET or SET. The text names its type.
    Other(&'static str),
}

/// The target's bytes are not a reply in the protocol; the connection cannot be used further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WireError {
    #[error("reply begins with byte 0x{0:02x}, which is not a simple reply type")]
    ReplyType(u8),
    #[error("malformed reply line")]
    Line,
    #[error("malformed number in a reply")]
    Number,
    #[error("reply is longer than 512 MiB")]
    TooLong,
    #[error("value in a reply is not followed by CRLF")]
    ValueEnd,
    #[error("malformed HTTP response head")]
    Head,
    #[error("HTTP response without a usable Content-Length")]
    ContentLength,
}
