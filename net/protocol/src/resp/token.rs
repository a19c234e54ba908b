//! Decodes replies of another node, which are in RESP2. Sets and doubles of RESP3 are read as RESP2 has them.

use crate::{CommandError, ReplySink};

/// The next piece of a reply. An array is followed by its elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// `+text`
    Status(&'a [u8]),
    /// `-text`
    Error(&'a [u8]),
    /// `:number`
    Integer(i64),
    /// `$length`, then the bytes.
    Bulk(&'a [u8]),
    /// `$-1`, `*-1`, `_`
    Null,
    /// `*count`
    Array(usize),
}

impl Token<'_> {
    /// Encodes it again.
    pub fn write_to(self, sink: &mut dyn ReplySink) {
        match self {
            Self::Status(text) => sink.status(&String::from_utf8_lossy(text)),
            Self::Error(text) => sink.error(&CommandError::script(text)),
            Self::Integer(number) => sink.integer(number),
            Self::Bulk(bytes) => sink.bulk(bytes),
            Self::Null => sink.null(),
            Self::Array(count) => sink.array(count),
        }
    }
}

/// Takes a token from the front of `bytes`; `None` if there is no complete one.
pub fn next_token<'a>(bytes: &mut &'a [u8]) -> Option<Token<'a>> {
    let (&kind, rest) = bytes.split_first()?;
    let end = memchr::memmem::find(rest, b"\r\n")?;
    let (line, behind) = (&rest[..end], &rest[end + 2..]);
    let number = || str::from_utf8(line).ok()?.parse::<i64>().ok();
    let (token, behind) = match kind {
        b'+' => (Token::Status(line), behind),
        b'-' => (Token::Error(line), behind),
        b':' => (Token::Integer(number()?), behind),
        b'$' | b'*' if line == b"-1" => (Token::Null, behind),
        b'$' => {
            let length = usize::try_from(number()?).ok()?;
            let bulk = behind.get(..length)?;
            let behind = behind[length..].strip_prefix(b"\r\n")?;
            (Token::Bulk(bulk), behind)
        }
        b'_' => (Token::Null, behind),
        b',' => (Token::Bulk(line), behind),
        b'*' | b'~' => (Token::Array(usize::try_from(number()?).ok()?), behind),
        _ => return None,
    };
    *bytes = behind;
    Some(token)
}

/// Takes a whole value, including all nested ones, from the front of `bytes`, in either version of RESP;
/// `None` if there is none.
pub fn next_value<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let whole = *bytes;
    let mut missing = 1_usize;
    while missing > 0 {
        let (&kind, rest) = bytes.split_first()?;
        let end = memchr::memmem::find(rest, b"\r\n")?;
        let number = || str::from_utf8(&rest[..end]).ok()?.parse::<i64>().ok();
        // A null has the length -1.
        let count = |number: Option<i64>| Some(usize::try_from(number?).unwrap_or(0));
        *bytes = &rest[end + 2..];
        missing -= 1;
        match kind {
            b'$' | b'=' if number()? >= 0 => {
                *bytes = bytes.get(count(number())?..)?.strip_prefix(b"\r\n")?;
            }
            b'*' | b'~' | b'>' => missing = missing.checked_add(count(number())?)?,
            b'%' => missing = missing.checked_add(count(number())?.checked_mul(2)?)?,
            _ => {}
        }
    }
    Some(&whole[..whole.len() - bytes.len()])
}

#[cfg(test)]
mod tests {
    use super::{Token, next_token, next_value};
    use crate::ReplySink;
    use crate::resp::{Encoder, RespVersion};

    #[test]
    fn what_is_encoded_is_taken_apart() {
        let mut bytes = Vec::new();
        let mut sink = Encoder::new(&mut bytes, RespVersion::Resp2);
        sink.array(4);
        sink.status("OK");
        sink.integer(-7);
        sink.bulk(b"a\r\nb");
        sink.null();
        let mut rest = bytes.as_slice();
        let mut tokens = Vec::new();
        while let Some(token) = next_token(&mut rest) {
            tokens.push(token);
        }
        let expected = [
            Token::Array(4),
            Token::Status(b"OK"),
            Token::Integer(-7),
            Token::Bulk(b"a\r\nb"),
            Token::Null,
        ];
        assert_eq!(tokens, expected);
        assert!(rest.is_empty());
    }

    #[test]
    fn values_are_taken_whole() {
        for version in [RespVersion::Resp2, RespVersion::Resp3] {
            let mut values: Vec<Vec<u8>> = Vec::new();
            let encoded: [fn(&mut Encoder<'_>); 7] = [
                |sink| sink.ok(),
                |sink| sink.null(),
                |sink| sink.bulk(b"a\r\n$5\r\nb"),
                |sink| sink.verbatim("text"),
                |sink| sink.array(0),
                |sink| {
                    sink.array(2);
                    sink.array(1);
                    sink.null();
                    sink.integer(-1);
                },
                |sink| {
                    sink.map(1);
                    sink.bulk(b"");
                    sink.array(1);
                    sink.bulk(b"*9");
                },
            ];
            for encode in encoded {
                let mut bytes = Vec::new();
                encode(&mut Encoder::new(&mut bytes, version));
                values.push(bytes);
            }
            let all = values.concat();
            let mut rest = all.as_slice();
            for value in &values {
                for end in 0..value.len() {
                    assert_eq!(next_value(&mut &value[..end]), None, "{value:?} to {end}");
                }
                assert_eq!(next_value(&mut rest), Some(value.as_slice()));
            }
            assert!(rest.is_empty());
        }
    }

    #[test]
    fn what_is_incomplete_or_no_reply_is_left() {
        for bytes in [
            &b""[..],
            b"$",
            b"$3\r\nab",
            b"$3\r\nabc",
            b"$3\r\nabcde",
            b":x\r\n",
            b"*-2\r\n",
            b"?x\r\n",
        ] {
            let mut rest = bytes;
            assert_eq!(next_token(&mut rest), None, "{bytes:?}");
            assert_eq!(rest, bytes);
        }
    }
}
