//! What a command on one key asks for, in any of the three protocols.

use super::command::Access;
use super::{binary, meta, text};
use crate::command::Deadline;

/// The longest time that is relative. A greater number is a Unix time.
const RELATIVE_SECONDS_MAX: i64 = 30 * 24 * 60 * 60;

/// Why a request is refused: the whole line of the reply.
pub(super) type Complaint = &'static str;

pub(super) const BAD_FORMAT: Complaint = "CLIENT_ERROR bad command line format";

/// An expiration time as it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ttl(pub i64);

/// What is done to the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is named like its command")]
pub enum Action {
    Get,
    Touch,
    /// `me`.
    Describe,
    Store(Mode),
    Delete,
    Increment,
    Decrement,
}

/// When and how a value is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is named like its command")]
pub enum Mode {
    Set,
    Add,
    Replace,
    Append,
    Prepend,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect<'a> {
    /// With the length of its value.
    Text(usize),
    /// With its flags.
    Meta(&'a [u8]),
    /// With its opcode.
    Binary(u8),
}

/// A request without its key and its value. The letters are those of the meta flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// What is done.
    pub action: Action,
    /// T: the item's new time to live.
    pub ttl: Option<Ttl>,
    /// N: a missing item is created with this time to live.
    pub create_ttl: Option<Ttl>,
    /// R: an item that expires sooner is to be computed again.
    pub refresh_ttl: Option<Ttl>,
    /// T came before R, which therefore looks at the new time.
    pub refreshes_by_new_ttl: bool,
    /// C: the item must have this version.
    pub version: Option<u64>,
    /// E: a write gives it this version.
    pub new_version: Option<u64>,
    /// F.
    pub client_flags: u32,
    /// D.
    pub delta: u64,
    /// J.
    pub initial: u64,
    /// I: the item becomes stale.
    pub invalidates: bool,
    /// x: it loses only its value.
    pub empties: bool,
    /// u: the read does not count as a use.
    pub leaves_unused: bool,
    /// c.
    pub wants_version: bool,
    /// h or l.
    pub wants_last_read: bool,
    pub(super) wants_value: bool,
    pub(super) is_quiet: bool,
    pub(super) is_base64: bool,
    pub(super) dialect: Dialect<'a>,
}

impl Ttl {
    /// `None` is for ever.
    #[inline]
    pub fn deadline(self) -> Option<Deadline> {
        let ms = self.0.saturating_mul(1_000);
        match self.0 {
            0 => None,
            ..=RELATIVE_SECONDS_MAX => Some(Deadline::In { ms }),
            _ => Some(Deadline::AtUnix { ms }),
        }
    }

    #[inline]
    pub(super) fn parse(word: &[u8]) -> Option<Self> {
        let (sign, digits) = word
            .strip_prefix(b"-")
            .map_or((1, word), |digits| (-1, digits));
        Some(Self(sign * i64::try_from(number(digits)?).ok()?))
    }
}

impl<'a> Request<'a> {
    /// Reads the words that an [`ItemCommand`](super::ItemCommand) carries; `None` if no decoder has made them.
    #[inline(always)]
    pub fn parse(verb: &[u8], rest: &'a [u8]) -> Option<Self> {
        match *verb {
            [binary::REQUEST, opcode] => binary::parse(opcode, rest),
            [b'm', letter] => meta::parse(letter, rest).ok(),
            _ => text::parse(verb, rest).ok(),
        }
    }

    #[inline]
    pub(super) const fn new(action: Action, dialect: Dialect<'a>) -> Self {
        Self {
            action,
            ttl: None,
            create_ttl: None,
            refresh_ttl: None,
            refreshes_by_new_ttl: false,
            version: None,
            new_version: None,
            client_flags: 0,
            delta: 1,
            initial: 0,
            invalidates: false,
            empties: false,
            leaves_unused: false,
            wants_version: false,
            wants_last_read: false,
            wants_value: false,
            is_quiet: false,
            is_base64: false,
            dialect,
        }
    }

    /// The command that executes it.
    #[inline]
    pub fn access(&self) -> Access {
        match self.action {
            Action::Get if self.ttl.is_some() || self.takes_part_in_refresh() => Access::Touch,
            Action::Get | Action::Describe => Access::Get,
            Action::Touch => Access::Touch,
            Action::Store(_) => Access::Set,
            Action::Delete => Access::Delete,
            Action::Increment | Action::Decrement => Access::Increment,
        }
    }

    /// Whether its client is ready to compute a value.
    #[inline]
    pub fn takes_part_in_refresh(&self) -> bool {
        self.create_ttl.is_some() || self.refresh_ttl.is_some()
    }

    /// Whether it is a meta command.
    pub fn is_meta(&self) -> bool {
        matches!(self.dialect, Dialect::Meta(_))
    }

    /// Whether it replaces whatever the key has.
    #[inline]
    pub fn is_plain_set(&self) -> bool {
        self.action == Action::Store(Mode::Set) && self.version.is_none()
    }
}

/// The number in a value, which blanks may surround, and a NUL may end.
pub fn counter_in(value: &[u8]) -> Option<u64> {
    number(
        value
            .trim_ascii_start()
            .split(|&byte| byte.is_ascii_whitespace() || byte == 0)
            .next()?,
    )
}

#[inline]
pub(super) fn number(word: &[u8]) -> Option<u64> {
    let digits = word.strip_prefix(b"+").unwrap_or(word);
    let add = |sum: u64, byte: &u8| {
        let digit = byte.checked_sub(b'0').filter(|&digit| digit < 10)?;
        sum.checked_mul(10)?.checked_add(digit.into())
    };
    digits
        .iter()
        .try_fold(0, add)
        .filter(|_| !digits.is_empty())
}

/// The words of a line, between any number of spaces.
#[derive(Clone, Copy)]
pub(super) struct Words<'a>(pub(super) &'a [u8]);

impl<'a> Words<'a> {
    /// The next word, which may be long, and what is left behind its spaces.
    #[inline]
    pub(super) fn key(&mut self) -> Option<&'a [u8]> {
        self.skip_spaces();
        let end = memchr::memchr(b' ', self.0).unwrap_or(self.0.len());
        let key = self.0.split_off(..end).filter(|key| !key.is_empty());
        self.skip_spaces();
        key
    }

    #[inline]
    fn skip_spaces(&mut self) {
        while let [b' ', rest @ ..] = self.0 {
            self.0 = rest;
        }
    }
}

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        self.skip_spaces();
        let end = self.0.iter().position(|&byte| byte == b' ');
        (self.0.split_off(..end.unwrap_or(self.0.len()))).filter(|word| !word.is_empty())
    }
}
