//! Replies to commands, independent of their encoding.

use crate::command::CommandError;

/// Receives the reply to one command, piece by piece, and encodes it.
///
/// Call order: exactly one reply per command. An aggregate is announced with its exact count
/// ([`array`](Self::array), [`map`](Self::map)) and followed by that many replies (for a map: keys and values
/// in turn). Methods never fail: a format that cannot express a reply encodes an error of its own.
pub trait ReplySink {
    /// `+OK`.
    fn ok(&mut self) {
        self.status("OK");
    }
    /// A simple string; no CR or LF.
    fn status(&mut self, text: &str);
    /// An error.
    fn error(&mut self, error: &CommandError);
    /// No value: RESP2 `$-1`, RESP3 `_`.
    fn null(&mut self);
    /// No array: RESP2 `*-1`, RESP3 `_`. An aborted EXEC has this reply.
    fn null_array(&mut self);
    /// A 64-bit integer.
    fn integer(&mut self, value: i64);
    /// A binary-safe string.
    fn bulk(&mut self, bytes: &[u8]);
    /// The same, of `bytes_count` bytes in several parts.
    fn bulk_parts(&mut self, bytes_count: usize, parts: &mut dyn Iterator<Item = &[u8]>);
    /// An array of `count` replies follows.
    fn array(&mut self, count: usize);
    /// A set of `count` replies follows: RESP2 has an array instead.
    fn set(&mut self, count: usize) {
        self.array(count);
    }
    /// An RESP3 push of `count` replies follows, which answers no command: RESP2 has an array instead.
    fn push(&mut self, count: usize) {
        self.array(count);
    }
    /// A map of `count` pairs follows: RESP2 flattens it to an array.
    fn map(&mut self, count: usize);
    /// Whether pairs, such as members with their scores, are arrays of their own. RESP2 has them flat.
    fn nests_pairs(&self) -> bool {
        false
    }
    /// A number with a fraction, as text: RESP3 double, RESP2 bulk.
    fn double(&mut self, text: &str) {
        self.bulk(text.as_bytes());
    }
    /// Yes or no: RESP3 boolean, RESP2 1 or 0.
    fn boolean(&mut self, value: bool) {
        self.integer(value.into());
    }
    /// A whole number of any length, as text: RESP3 big number, RESP2 bulk.
    fn big_number(&mut self, text: &str) {
        self.bulk(text.as_bytes());
    }
    /// Text for people: RESP3 verbatim string, RESP2 bulk.
    fn verbatim(&mut self, text: &str);
}
