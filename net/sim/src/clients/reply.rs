//! Replies in RESP2 and RESP3, decoded without the server's code.

use std::fmt;

/// A reply or a push. `Debug` shortens long values.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Null,
    Integer(i64),
    Error(String),
    /// A string of any kind, with the byte that introduced it.
    Text(u8, Vec<u8>),
    /// The same for an array, map, set or push.
    List(u8, Vec<Self>),
}

/// What an error says about its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// It was not executed, because of the cluster's state.
    Unavailable,
    /// It was not executed, because of a long script, a redirection, or an earlier error in its transaction.
    Refused,
    /// It may have been executed.
    Unknown,
    /// It was not executed, unless it has several steps.
    OutOfMemory,
    /// The command's own error.
    Own,
}

impl Reply {
    /// Takes a reply from the front of `bytes`; `None` if it is incomplete.
    ///
    /// # Panics
    /// If the bytes are not RESP.
    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
        let (kind, line) = (bytes[0], &bytes[1.min(end)..end]);
        *bytes = &bytes[end + 2..];
        let number = || {
            str::from_utf8(line)
                .ok()
                .and_then(|text| text.parse::<i64>().ok())
                .expect("RESP has a number here")
        };
        let length = || usize::try_from(number()).expect("RESP has a length here");
        Some(match kind {
            b'_' => Self::Null,
            b'$' | b'*' if line == b"-1" => Self::Null,
            b':' => Self::Integer(number()),
            b'-' => Self::Error(String::from_utf8_lossy(line).into_owned()),
            b'+' | b',' | b'#' | b'(' => Self::Text(kind, line.to_vec()),
            b'$' | b'=' => {
                let (text, rest) = bytes.split_at_checked(length() + 2)?;
                *bytes = rest;
                Self::Text(
                    kind,
                    text.strip_suffix(b"\r\n")
                        .expect("RESP ends a string here")
                        .to_vec(),
                )
            }
            b'*' | b'~' | b'>' | b'%' => {
                let count = if kind == b'%' { 2 * length() } else { length() };
                Self::List(
                    kind,
                    (0..count)
                        .map(|_| Self::decode(bytes))
                        .collect::<Option<_>>()?,
                )
            }
            _ => panic!("a reply begins with {:?}", char::from(kind)),
        })
    }

    /// Its bytes if it is a string; else none.
    pub(crate) fn text(&self) -> &[u8] {
        match self {
            Self::Text(_, bytes) => bytes,
            _ => &[],
        }
    }

    /// Its elements if it has any.
    pub(crate) fn items(&self) -> &[Self] {
        match self {
            Self::List(_, items) => items,
            _ => &[],
        }
    }

    pub(crate) fn is_ok(&self) -> bool {
        self.text() == b"OK"
    }

    /// An integer that is not negative.
    pub(crate) fn count(&self) -> Option<usize> {
        match *self {
            Self::Integer(count) => count.try_into().ok(),
            _ => None,
        }
    }

    /// Whether it or an element is an error.
    pub(crate) fn has_error(&self) -> bool {
        self.failure().is_some() || self.items().iter().any(Self::has_error)
    }

    /// The same for one kind of error.
    pub(crate) fn has(&self, failure: Failure) -> bool {
        self.failure() == Some(failure) || self.items().iter().any(|item| item.has(failure))
    }

    /// A string's number.
    pub(crate) fn number(&self) -> Option<u64> {
        let digits = self.text().split(|byte| !byte.is_ascii_digit()).next()?;
        str::from_utf8(digits).ok()?.parse().ok()
    }

    /// `None` if it is no error.
    pub(crate) fn failure(&self) -> Option<Failure> {
        let Self::Error(text) = self else {
            return None;
        };
        Some(match text.split(' ').next() {
            Some("TRYAGAIN" | "CLUSTERDOWN" | "LOADING" | "NOREPLICAS") => Failure::Unavailable,
            Some("BUSY" | "MOVED" | "CROSSSLOT" | "EXECABORT") => Failure::Refused,
            Some("OOM") => Failure::OutOfMemory,
            // HTTP's words where RESP answers a long command with OOM.
            _ if text.starts_with("too many long values") => Failure::OutOfMemory,
            _ if text.contains("outcome is unknown") || text.contains("Script ended") => {
                Failure::Unknown
            }
            _ => Failure::Own,
        })
    }

    /// Whether it or an element is an error that a single server with room would not have given.
    pub(crate) fn is_disturbed(&self) -> bool {
        self.failure()
            .is_some_and(|failure| failure != Failure::Own)
            || self.items().iter().any(Self::is_disturbed)
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("nil"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Text(_, bytes) => write!(f, "\"{}\"", shorten(bytes)),
            Self::List(kind, items) => write!(
                f,
                "{}{:?}",
                char::from(*kind),
                &items[..items.len().min(12)]
            ),
        }
    }
}

/// Bytes for a log.
pub(super) fn shorten(bytes: &[u8]) -> String {
    match bytes.split_at_checked(60) {
        Some((start, _)) => format!("{}...({} B)", start[..30].escape_ascii(), bytes.len()),
        None => bytes.escape_ascii().to_string(),
    }
}

/// How much of a reply has arrived. Decoding a long one again for each piece would take most of a run's time.
#[derive(Default)]
pub(super) struct Framing {
    offset: usize,
    /// The elements that are still to come behind the one at `offset`.
    left_count: usize,
}

impl Framing {
    /// `None` until `bytes` has a whole reply. Then it is ready for the next.
    pub(super) fn find_end(&mut self, bytes: &[u8]) -> Option<()> {
        loop {
            let rest = &bytes[self.offset..];
            let end = rest.windows(2).position(|pair| pair == b"\r\n")?;
            let length = str::from_utf8(&rest[1.min(end)..end])
                .ok()
                .and_then(|text| text.parse::<usize>().ok());
            match (rest[0], length) {
                (b'$' | b'=', Some(length)) => {
                    self.offset += rest[end + 2..].get(..length + 2)?.len();
                }
                (b'*' | b'~' | b'>', Some(length)) => self.left_count += length,
                (b'%', Some(length)) => self.left_count += 2 * length,
                _ => {}
            }
            if self.left_count == 0 {
                self.offset = 0;
                return Some(());
            }
            (self.offset, self.left_count) = (self.offset + end + 2, self.left_count - 1);
        }
    }
}
