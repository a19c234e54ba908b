//! A body that arrives in pieces. Its value is decoded piece by piece.
//!
//! So the value is in memory once, however many escapes it has, and is refused as soon as it is too long. The
//! rest of the body is kept with an empty string in the value's place, and is parsed like any other body once
//! it is complete.

use std::mem;

use memchr::memchr2;
use serde::de::Error;

use super::body::Text;
use super::config::{BESIDE_VALUE_BYTES_MAX, Config};
use super::error::RequestError;

#[derive(Debug, Default)]
pub(super) struct PartedBody {
    /// The body without the text of the first string that follows a colon. In a valid body that is the value.
    pub(super) rest: Vec<u8>,
    pub(super) value: String,
    /// The bytes of the value that the decoder's caller has taken.
    pub(super) taken_bytes: usize,
    has_value: bool,
    place: Place,
    /// A quote, followed by an incomplete character or escape of the value.
    tail: Vec<u8>,
}

/// Where in the body the next byte is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Place {
    #[default]
    Outside,
    BehindColon,
    /// In another string.
    Name,
    /// Behind a backslash in such a string.
    NameEscape,
    Value,
}

impl PartedBody {
    /// Adds the next piece.
    pub(super) fn push(&mut self, mut data: &[u8], config: &Config) -> Result<(), RequestError> {
        while !data.is_empty() {
            data = match self.place {
                Place::Value => self.push_value(data, config)?,
                _ => self.push_rest(data),
            };
            if self.rest.len() > BESIDE_VALUE_BYTES_MAX {
                let what = "more than 64 KiB of JSON outside the value";
                return Err(RequestError::Body(Error::custom(what)));
            }
        }
        Ok(())
    }

    /// Adds the next piece of a body that is the value itself, and is all kept in `rest`.
    pub(super) fn push_raw(&mut self, data: &[u8], config: &Config) -> Result<(), RequestError> {
        let needed = self.rest.len() + data.len();
        self.rest.reserve_exact(
            self.capacity_for(needed, self.rest.capacity(), config)? - self.rest.len(),
        );
        self.rest.extend_from_slice(data);
        Ok(())
    }

    /// Bytes of memory held.
    pub(super) fn capacity(&self) -> usize {
        self.rest.capacity() + self.value.capacity() + self.tail.capacity()
    }

    /// Adds what comes before a value; returns the rest, which begins with the value.
    fn push_rest<'a>(&mut self, data: &'a [u8]) -> &'a [u8] {
        for (at, &byte) in data.iter().enumerate() {
            self.rest.push(byte);
            self.place = match (self.place, byte) {
                (Place::BehindColon, b'"') if !self.has_value => {
                    self.rest.push(b'"');
                    self.has_value = true;
                    self.place = Place::Value;
                    return &data[at + 1..];
                }
                (Place::Name, b'\\') => Place::NameEscape,
                (Place::Name, b'"') => Place::Outside,
                (Place::Name | Place::NameEscape, _) | (_, b'"') => Place::Name,
                (Place::BehindColon, b' ' | b'\t' | b'\r' | b'\n') | (_, b':') => {
                    Place::BehindColon
                }
                _ => Place::Outside,
            };
        }
        &[]
    }

    /// Adds a part of the value; returns what follows it.
    fn push_value<'a>(
        &mut self,
        data: &'a [u8],
        config: &Config,
    ) -> Result<&'a [u8], RequestError> {
        let mut piece = mem::take(&mut self.tail);
        if piece.is_empty() {
            piece.push(b'"');
        }
        let before = piece.len();
        piece.extend_from_slice(data);
        let (end, is_whole) = end_of_text(&piece);
        let mut following: &[u8] = &[];
        if is_whole {
            following = &data[end + 1 - before..];
            self.place = Place::Outside;
        } else if end < piece.len() {
            self.tail.push(b'"');
            self.tail.extend_from_slice(&piece[end..]);
        }
        piece.truncate(end);
        piece.push(b'"');
        let Text(text) = serde_json::from_slice(&piece).map_err(|error| {
            // serde's position refers to this piece only, so it is left out.
            let what = error.to_string();
            let what = what.split(" at line ").next().unwrap_or_default();
            RequestError::Body(Error::custom(what))
        })?;
        let needed = self.value.len() + text.len();
        self.value.reserve_exact(
            self.capacity_for(needed, self.value.capacity(), config)? - self.value.len(),
        );
        self.value.push_str(&text);
        Ok(following)
    }

    /// The capacity for a value that has grown to `needed` bytes.
    fn capacity_for(
        &self,
        needed: usize,
        capacity: usize,
        config: &Config,
    ) -> Result<usize, RequestError> {
        match needed {
            _ if self.taken_bytes + needed > config.value_bytes_max => Err(config.value_too_long()),
            _ if needed <= capacity => Ok(capacity),
            _ => Ok(crate::grown_capacity(capacity).clamp(needed, config.value_bytes_max)),
        }
    }
}

/// Finds the end of a string that begins with a quote, and whether it is complete. An incomplete one ends
/// before a character or escape that needs the following bytes.
fn end_of_text(piece: &[u8]) -> (usize, bool) {
    let mut at = 1;
    while let Some(next) = memchr2(b'"', b'\\', &piece[at..]) {
        at += next;
        if piece[at] == b'"' {
            return (at, true);
        }
        let escape_bytes = match piece[at + 1..] {
            // An incomplete character.
            [
                b'u',
                b'd' | b'D',
                b'8' | b'9' | b'a' | b'b' | b'A' | b'B',
                ..,
            ] => 12,
            [b'u', ..] => 6,
            _ => 2,
        };
        if at + escape_bytes > piece.len() {
            return (at, false);
        }
        at += escape_bytes;
    }
    match str::from_utf8(&piece[at..]) {
        Err(error) if error.error_len().is_none() => (at + error.valid_up_to(), false),
        _ => (piece.len(), false),
    }
}

#[cfg(test)]
mod tests {
    use super::super::body::SetBody;
    use super::{Config, PartedBody};

    /// The value and the TTL of a body that comes in two pieces.
    fn parted(pieces: [&[u8]; 2]) -> Option<(String, Option<i64>)> {
        let mut body = PartedBody::default();
        for piece in pieces {
            body.push(piece, &Config::default()).ok()?;
        }
        let ttl_ms = SetBody::parse(&body.rest).ok()?.ttl_ms;
        Some((body.value, ttl_ms))
    }

    #[test]
    fn a_body_means_the_same_wherever_it_is_parted() {
        for body in [
            r#"{"value":""}"#.as_bytes(),
            "\u{feff} {\"ttl\" : 5, \"value\"\n:\t\"a\u{f6}\u{1f600}z\" }\r\n".as_bytes(),
            br#"{"value":"\"\\\/\n\u00f6\ud83d\uDE00\\","ttl":1.5}"#,
            br#"{"v\u0061lue":"named by an escape","ttl":null}"#,
            br#"{"value":"a","value":"b"}"#,
            br#"{"value":"a","ttl":"b"}"#,
            br#"{"value":{"value":"a"}}"#,
            br#"{"value:\":":"a"}"#,
            br#"["value:","a"]"#,
            br#"{"value":"\ud83d"}"#,
            br#"{"value":"\ud83d\n\n\n\n\n\n"}"#,
            br#"{"value":"\x"}"#,
            br#"{"value":"a"#,
            br#"{"value":"a"}}"#,
            b"{\"value\":\"a\nb\"}",
            b"{\"value\":\"\xC3\"}",
            b"{\"value\":\"\xFF\"}",
        ] {
            let whole = SetBody::parse(body).ok();
            let whole = whole.map(|body| (body.value.into_owned(), body.ttl_ms));
            for at in 0..=body.len() {
                let (first, second) = body.split_at(at);
                let text = String::from_utf8_lossy(body);
                assert_eq!(parted([first, second]), whole, "{text} at {at}");
            }
        }
    }
}
