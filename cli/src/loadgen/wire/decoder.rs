//! One connection's reply decoder, for any protocol.

use super::http::ResponseParser;
use super::memcached::MemcachedParser;
use super::resp::ReplyParser;
use super::{Operation, Protocol, Reply, WireError};

/// Decodes replies incrementally from received bytes.
#[derive(Debug)]
pub(crate) struct Decoder(Parser);

#[derive(Debug)]
enum Parser {
    Resp(Box<ReplyParser>),
    Http(Box<ResponseParser>),
    Memcached(Box<MemcachedParser>),
}

impl Decoder {
    /// A decoder at the start of a stream. `check_values`: values are handed to the sink (only
    /// HTTP would skip them).
    pub(crate) fn new(protocol: Protocol, check_values: bool) -> Self {
        match protocol {
            Protocol::Resp => Self(Parser::Resp(Box::new(ReplyParser::new()))),
            Protocol::Http => Self(Parser::Http(Box::new(ResponseParser::new(check_values)))),
            Protocol::Memcached | Protocol::Meta => Self(Parser::Memcached(Box::default())),
        }
    }

    /// Consumes bytes until the reply to `operation` is complete or `input` is exhausted. Returns the number of bytes
    /// consumed and the reply. `sink` gets pieces of the value with their offsets.
    ///
    /// After an error the stream cannot be decoded further.
    pub(crate) fn decode(
        &mut self,
        input: &[u8],
        operation: Operation,
        sink: &mut impl FnMut(usize, &[u8]),
    ) -> Result<(usize, Option<Reply>), WireError> {
        match &mut self.0 {
            Parser::Resp(parser) => parser.decode(input, sink),
            Parser::Http(parser) => parser.decode(input, operation, sink),
            Parser::Memcached(parser) => parser.decode(input, sink),
        }
    }

    /// The text of the last error reply, cut to its first 128 bytes.
    pub(crate) fn text(&self) -> &[u8] {
        match &self.0 {
            Parser::Resp(parser) => parser.text(),
            Parser::Http(parser) => parser.text(),
            Parser::Memcached(parser) => parser.text(),
        }
    }
}
