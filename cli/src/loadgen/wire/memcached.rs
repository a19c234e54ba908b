//! Replies to memcached's `get`, `mg`, `set` and `ms`, parsed from pieces of any size.

use super::{ERROR_TEXT_BYTES_MAX, REPLY_BYTES_MAX, Reply, WireError};

/// Enough for a key and its numbers.
const LINE_BYTES_MAX: usize = 1_024;

/// A value that is arriving.
#[derive(Clone, Copy, Debug)]
struct Value {
    len: usize,
    /// Of it, and then of its end.
    done: usize,
    end: &'static [u8],
}

/// The parser of one connection.
#[derive(Debug, Default)]
pub(super) struct MemcachedParser {
    value: Option<Value>,
    /// The beginning of a line that was split.
    line: Vec<u8>,
    text: Vec<u8>,
}

impl MemcachedParser {
    /// The last error's line.
    pub(super) fn text(&self) -> &[u8] {
        &self.text
    }

    /// Consumes bytes until a reply is complete or `input` is exhausted.
    pub(super) fn decode(
        &mut self,
        input: &[u8],
        sink: &mut impl FnMut(usize, &[u8]),
    ) -> Result<(usize, Option<Reply>), WireError> {
        let mut rest = input;
        if self.value.is_none() {
            let end = rest.iter().position(|&byte| byte == b'\n');
            let piece = rest
                .split_off(..end.map_or(rest.len(), |end| end + 1))
                .expect("a part of it");
            if self.line.len() + piece.len() > LINE_BYTES_MAX {
                return Err(WireError::Line);
            }
            self.line.extend_from_slice(piece);
            if end.is_none() {
                return Ok((input.len(), None));
            }
            let reply = self.read_line()?;
            self.line.clear();
            if reply.is_some() {
                return Ok((piece.len(), reply));
            }
        }
        let Value { len, mut done, end } = self.value.take().expect("its line was read");
        let piece = rest
            .split_off(..len.saturating_sub(done).min(rest.len()))
            .expect("a part of it");
        if !piece.is_empty() {
            sink(done, piece);
        }
        done += piece.len();
        let expected = &end[done.saturating_sub(len)..];
        let found = rest
            .split_off(..expected.len().min(rest.len()))
            .expect("a part of it");
        if !expected.starts_with(found) {
            return Err(WireError::ValueEnd);
        }
        done += found.len();
        self.value = (done < len + end.len()).then_some(Value { len, done, end });
        Ok((
            input.len() - rest.len(),
            self.value.is_none().then_some(Reply::Value { len }),
        ))
    }

    /// `None` if a value follows.
    fn read_line(&mut self) -> Result<Option<Reply>, WireError> {
        let line = self.line.strip_suffix(b"\r\n").ok_or(WireError::Line)?;
        let mut words = line.split(|&byte| byte == b' ');
        let (length, end): (_, &[u8]) = match words.next().unwrap_or_default() {
            b"VALUE" => (words.nth(2), b"\r\nEND\r\n"),
            b"VA" => (words.next(), b"\r\n"),
            b"END" | b"EN" => return Ok(Some(Reply::Missing)),
            b"STORED" | b"HD" => return Ok(Some(Reply::Done)),
            b"ERROR" | b"CLIENT_ERROR" | b"SERVER_ERROR" => {
                self.text = line[..line.len().min(ERROR_TEXT_BYTES_MAX)].to_vec();
                return Ok(Some(Reply::Error));
            }
            _ => return Err(WireError::Line),
        };
        let len = length.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        match len.ok_or(WireError::Number)? {
            len @ ..=REPLY_BYTES_MAX => self.value = Some(Value { len, done: 0, end }),
            _ => return Err(WireError::TooLong),
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::{MemcachedParser, Reply, WireError};

    #[test]
    fn replies_are_the_same_in_pieces_of_any_length() {
        let input = b"VALUE k 0 5\r\nEND\r\n\r\nEND\r\nEND\r\nVA 0\r\n\r\nVA 2 W\r\nab\r\nHD\r\nSERVER_ERROR full\r\n";
        for length in 1..=input.len() {
            let (mut parser, mut replies, mut values) =
                (MemcachedParser::default(), Vec::new(), Vec::new());
            for mut piece in input.chunks(length) {
                while !piece.is_empty() {
                    let (used, reply) = parser
                        .decode(piece, &mut |_, part| values.extend_from_slice(part))
                        .expect("valid");
                    replies.extend(reply);
                    piece = &piece[used..];
                }
            }
            let value = |len| Reply::Value { len };
            assert_eq!(
                replies,
                [
                    value(5),
                    Reply::Missing,
                    value(0),
                    value(2),
                    Reply::Done,
                    Reply::Error
                ]
            );
            assert_eq!(
                (&values[..], parser.text()),
                (&b"END\r\nab"[..], &b"SERVER_ERROR full"[..])
            );
        }
    }

    #[test]
    fn other_bytes_are_refused() {
        for (input, error) in [
            (&b"-ERR unknown\r\n"[..], WireError::Line),
            (b"VA x\r\n", WireError::Number),
            (b"VA 999999999999\r\n", WireError::TooLong),
            (b"VA 1\r\nab\r\n", WireError::ValueEnd),
        ] {
            assert_eq!(
                MemcachedParser::default().decode(input, &mut |_, _| {}),
                Err(error)
            );
        }
    }
}
