//! The ids of entries: a time in milliseconds, and a number within it.

use std::fmt;

use arrayvec::ArrayString;

use super::*;

const INVALID: CommandError =
    CommandError::Other("Invalid stream ID specified as stream command argument");

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub(crate) u128);

impl Id {
    pub(crate) const ZERO: Self = Self(0);
    pub(crate) const MAX: Self = Self(u128::MAX);

    pub(crate) fn new(ms: u64, sequence: u64) -> Self {
        Self(u128::from(ms) << 64 | u128::from(sequence))
    }

    pub(crate) fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    #[expect(clippy::cast_possible_truncation, reason = "it is the lower half")]
    pub(crate) fn sequence(self) -> u64 {
        self.0 as u64
    }

    pub(super) fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// Reads `ms-sequence`, or `ms` alone.
    pub(super) fn parse(text: &[u8]) -> Parsed<Self> {
        Self::parse_or(text, 0)
    }

    fn parse_or(text: &[u8], sequence: u64) -> Parsed<Self> {
        let text = std::str::from_utf8(text).map_err(|_| INVALID)?;
        let number = |text: &str| text.parse().map_err(|_| INVALID);
        Ok(match text.split_once('-') {
            Some((ms, sequence)) => Self::new(number(ms)?, number(sequence)?),
            None => Self::new(number(text)?, sequence),
        })
    }

    /// The same, or `-` or `+` for the lowest and the highest.
    pub(super) fn parse_bound(text: &[u8], sequence: u64) -> Parsed<Self> {
        match text {
            b"-" => Ok(Self::ZERO),
            b"+" => Ok(Self::MAX),
            _ => Self::parse_or(text, sequence),
        }
    }

    /// Reads the first id of an interval, or after `(` the one before it.
    pub(super) fn parse_start(text: &[u8]) -> Parsed<Self> {
        match text {
            [b'(', rest @ ..] => (Self::parse(rest)?.next())
                .ok_or(CommandError::Other("invalid start ID for the interval")),
            _ => Self::parse_bound(text, 0),
        }
    }

    /// The same for its last id.
    pub(super) fn parse_end(text: &[u8]) -> Parsed<Self> {
        match text {
            [b'(', rest @ ..] => (Self::parse_or(rest, u64::MAX)?.0.checked_sub(1).map(Self))
                .ok_or(CommandError::Other("invalid end ID for the interval")),
            _ => Self::parse_bound(text, u64::MAX),
        }
    }

    pub(super) fn reply(self, reply: &mut dyn ValueSink) {
        let (mut text, mut digits) = (ArrayString::<41>::new(), itoa::Buffer::new());
        text.push_str(digits.format(self.ms()));
        text.push('-');
        match u32::try_from(self.sequence())
            .ok()
            .and_then(|low| char::from_digit(low, 10))
        {
            Some(digit) => text.push(digit),
            None => text.push_str(digits.format(self.sequence())),
        }
        reply.bulk(text.as_bytes());
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms(), self.sequence())
    }
}
