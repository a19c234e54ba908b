//! The reply to a command on one key.

use super::request::{Action, Dialect, Request};
use super::{binary, meta};

pub(super) const LINE_END: &[u8] = b"\r\n";

/// What has become of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was found, or executed.
    Done,
    /// There was no item, so one was made.
    Created,
    /// There is no item.
    Missing,
    /// The item has another version.
    Differs,
    /// `add` has found an item, or its kin none.
    NotStored,
    /// The value can't be incremented.
    NotANumber,
}

/// What a reply may tell of the item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// Its client flags.
    pub client_flags: u32,
    /// 0 if it has none.
    pub version: u64,
    /// The length of its value.
    pub bytes_count: usize,
    /// Its value, after an increment or a decrement.
    pub number: u64,
    /// The time that it has left, if it expires.
    pub ttl_ms: Option<u64>,
    /// The same before the request.
    pub earlier_ttl_ms: Option<u64>,
    /// The time since the read before this one, if one is known.
    pub idle_ms: Option<u64>,
    /// X.
    pub is_stale: bool,
    /// Z: another client computes its value.
    pub was_locked: bool,
    /// W: this one is to do that.
    pub has_won: bool,
}

impl Request<'_> {
    /// Writes the reply, which may be empty. If the item's value has to follow, returns what comes behind that.
    #[inline(always)]
    pub fn encode(
        &self,
        key: &[u8],
        outcome: Outcome,
        facts: &Facts,
        out: &mut Vec<u8>,
    ) -> Option<&'static [u8]> {
        match self.dialect {
            Dialect::Text(_) if self.action == Action::Get => {
                (outcome == Outcome::Done).then(|| {
                    out.extend_from_slice(b"VALUE ");
                    out.extend_from_slice(key);
                    put_number(b" ", facts.client_flags.into(), out);
                    put_number(b" ", facts.bytes_count as u64, out);
                    if self.wants_version {
                        put_number(b" ", facts.version, out);
                    }
                    out.extend_from_slice(LINE_END);
                    LINE_END
                })
            }
            Dialect::Meta(flags) if outcome != Outcome::NotANumber => {
                meta::encode(self, flags, (key, outcome, facts), out).then_some(LINE_END)
            }
            Dialect::Binary(opcode) => {
                binary::encode(self, opcode, (key, outcome, facts), out).then_some(&[])
            }
            _ => {
                self.encode_line(outcome, facts, out);
                None
            }
        }
    }

    fn encode_line(&self, outcome: Outcome, facts: &Facts, out: &mut Vec<u8>) {
        let line: &[u8] = match (outcome, self.action) {
            (Outcome::Missing, _) => b"NOT_FOUND",
            (Outcome::Differs, _) => b"EXISTS",
            (Outcome::NotStored, _) => b"NOT_STORED",
            (Outcome::NotANumber, _) => {
                b"CLIENT_ERROR cannot increment or decrement non-numeric value"
            }
            (_, Action::Store(_)) => b"STORED",
            (_, Action::Delete) => b"DELETED",
            (_, Action::Get | Action::Touch | Action::Describe) => b"TOUCHED",
            (_, Action::Increment | Action::Decrement) => {
                put_number(b"", facts.number, out);
                b""
            }
        };
        out.extend_from_slice(line);
        out.extend_from_slice(LINE_END);
    }
}

#[inline(always)]
pub(super) fn put_number(before: &[u8], number: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(before);
    let digit = |number: u64| b'0' + (number % 10).to_le_bytes()[0];
    match number {
        0..10 => out.push(digit(number)),
        10..100 => out.extend_from_slice(&[digit(number / 10), digit(number)]),
        _ => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
    }
}
