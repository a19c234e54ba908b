//! Matches Lua 5.1's patterns (section 5.4.1 of its manual) by backtracking.
//!
//! That can take exponential time. Unlike Lua's own matcher this one counts its work, so that its script can be
//! suspended or ended. As in Lua, a mistake in a pattern is an error only if the match gets that far.

use crate::lua::{Raised, Stack};

const CAPTURES_MAX: usize = 32;
/// The most choices that can be taken back. Each has a frame on the machine's stack.
const DEPTH_MAX: usize = 5_000;
/// The work of trying one item, and the most bytes that one item scans between two checks.
const ITEM_WORK: usize = 5;
const SCANNED_BYTES_MAX: usize = 1_024;

/// One step of a pattern.
enum Item<'p> {
    /// Bytes of a class.
    Bytes(Class<'p>, Repeat),
    /// `(`
    Open,
    /// `)`
    Close,
    /// `()`
    Position,
    /// `%1`: the text of a capture again.
    Again(u8),
    /// `%bxy`
    Balanced(u8, u8),
    /// `%f[...]`
    Frontier(Class<'p>),
    /// `$`
    AtEnd,
}

#[derive(Clone, Copy)]
enum Class<'p> {
    Any,
    Byte(u8),
    /// The byte after `%`.
    Escaped(u8),
    /// What is between `[` or `[^` and `]`.
    Set {
        members: &'p [u8],
        is_negated: bool,
    },
}

enum Repeat {
    Once,
    /// `?`, `*` and `+`: as many as possible within these bounds.
    Longest(usize, usize),
    /// `-`
    Shortest,
}

/// A part of the text that a pattern has marked.
#[derive(Clone, Copy)]
pub(super) enum Capture {
    Text {
        start: usize,
        end: usize,
    },
    /// Its `)` has not been reached.
    Open {
        start: usize,
    },
    Position(usize),
}

/// The end of a match, if there is one.
type Matched = Result<Option<usize>, Raised>;

/// A text, and the captures of the last match in it.
pub(super) struct Matcher<'t> {
    pub(super) text: &'t [u8],
    captures: [Capture; CAPTURES_MAX],
    count: usize,
    depth: usize,
}

impl<'t> Matcher<'t> {
    pub(super) fn new(text: &'t [u8]) -> Self {
        Self {
            text,
            captures: [Capture::Position(0); CAPTURES_MAX],
            count: 0,
            depth: 0,
        }
    }

    pub(super) fn captures(&self) -> &[Capture] {
        &self.captures[..self.count]
    }

    /// Matches a pattern at exactly this offset.
    pub(super) fn match_at(&mut self, stack: &Stack<'_>, at: usize, pattern: &[u8]) -> Matched {
        self.count = 0;
        self.attempt(stack, at, pattern)
    }

    /// Matches the rest of a pattern after a choice. If that fails, the number of captures is as before.
    fn attempt(&mut self, stack: &Stack<'_>, at: usize, pattern: &[u8]) -> Matched {
        if self.depth == DEPTH_MAX {
            return Err("pattern too complex".into());
        }
        let count = self.count;
        self.depth += 1;
        let end = self.advance(stack, at, pattern)?;
        self.depth -= 1;
        if end.is_none() {
            self.count = count;
        }
        Ok(end)
    }

    /// Matches one item after the other, until one has a choice.
    fn advance(&mut self, stack: &Stack<'_>, mut at: usize, mut pattern: &[u8]) -> Matched {
        while let Some((item, rest)) = split_item(pattern)? {
            stack.spend(ITEM_WORK + pattern.len() - rest.len())?;
            pattern = rest;
            let next = match item {
                Item::Bytes(class, Repeat::Once) => self.is_at(class, at).then_some(at + 1),
                Item::Bytes(class, Repeat::Longest(min, max)) => {
                    return self.longest(stack, (class, min, max), at, rest);
                }
                Item::Bytes(class, Repeat::Shortest) => {
                    return self.shortest(stack, class, at, rest);
                }
                Item::Close => return self.close(stack, at, rest),
                Item::Open => self
                    .capture(Capture::Open { start: at })
                    .map(|()| Some(at))?,
                Item::Position => self.capture(Capture::Position(at)).map(|()| Some(at))?,
                Item::Again(digit) => self.again(stack, digit, at)?,
                Item::Balanced(open, close) => self.balanced(stack, (open, close), at)?,
                Item::Frontier(class) => {
                    let has = |at: Option<usize>| {
                        class.has(at.and_then(|at| self.text.get(at)).copied().unwrap_or(0))
                    };
                    (!has(at.checked_sub(1)) && has(Some(at))).then_some(at)
                }
                Item::AtEnd => (at == self.text.len()).then_some(at),
            };
            let Some(next) = next else {
                return Ok(None);
            };
            at = next;
        }
        Ok(Some(at))
    }

    fn is_at(&self, class: Class<'_>, at: usize) -> bool {
        self.text.get(at).is_some_and(|&byte| class.has(byte))
    }

    fn longest(
        &mut self,
        stack: &Stack<'_>,
        (class, min, max): (Class<'_>, usize, usize),
        at: usize,
        rest: &[u8],
    ) -> Matched {
        let mut length = 0;
        while length < max && self.is_at(class, at + length) {
            stack.spend(class.work())?;
            length += 1;
        }
        for length in (min..length + 1).rev() {
            if let Some(end) = self.attempt(stack, at + length, rest)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(
        &mut self,
        stack: &Stack<'_>,
        class: Class<'_>,
        mut at: usize,
        rest: &[u8],
    ) -> Matched {
        loop {
            let end = self.attempt(stack, at, rest)?;
            if end.is_some() || !self.is_at(class, at) {
                return Ok(end);
            }
            stack.spend(class.work())?;
            at += 1;
        }
    }

    fn capture(&mut self, capture: Capture) -> Result<(), Raised> {
        *self
            .captures
            .get_mut(self.count)
            .ok_or("too many captures")? = capture;
        self.count += 1;
        Ok(())
    }

    /// Ends the innermost open capture, and opens it again if the rest does not match.
    fn close(&mut self, stack: &Stack<'_>, at: usize, rest: &[u8]) -> Matched {
        let open = (0..self.count)
            .rev()
            .find_map(|index| match self.captures[index] {
                Capture::Open { start } => Some((index, start)),
                _ => None,
            });
        let (index, start) = open.ok_or("invalid pattern capture")?;
        self.captures[index] = Capture::Text { start, end: at };
        let end = self.attempt(stack, at, rest)?;
        if end.is_none() {
            self.captures[index] = Capture::Open { start };
        }
        Ok(end)
    }

    fn again(&self, stack: &Stack<'_>, digit: u8, at: usize) -> Matched {
        match self.captures().get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(&Capture::Text { start, end }) => {
                stack.spend((end - start) / 8)?;
                let is_there = self.text[at..].starts_with(&self.text[start..end]);
                Ok(is_there.then_some(at + end - start))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open { .. }) | None => Err("invalid capture index".into()),
        }
    }

    fn balanced(&self, stack: &Stack<'_>, (open, close): (u8, u8), at: usize) -> Matched {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for (offset, &byte) in self.text.iter().enumerate().skip(at + 1) {
            if offset % SCANNED_BYTES_MAX == 0 {
                stack.spend(SCANNED_BYTES_MAX)?;
            }
            depth = match byte {
                _ if byte == close => depth - 1,
                _ if byte == open => depth + 1,
                _ => depth,
            };
            if depth == 0 {
                return Ok(Some(offset + 1));
            }
        }
        Ok(None)
    }
}

/// The first item of a pattern, and the rest; `None` at its end.
#[inline]
fn split_item(pattern: &[u8]) -> Result<Option<(Item<'_>, &[u8])>, &'static str> {
    let (class, rest) = match pattern {
        [] => return Ok(None),
        [b'(', b')', rest @ ..] => return Ok(Some((Item::Position, rest))),
        [b'(', rest @ ..] => return Ok(Some((Item::Open, rest))),
        [b')', rest @ ..] => return Ok(Some((Item::Close, rest))),
        [b'$'] => return Ok(Some((Item::AtEnd, &[]))),
        [b'%'] => return Err("malformed pattern (ends with '%')"),
        [b'%', digit @ b'0'..=b'9', rest @ ..] => return Ok(Some((Item::Again(*digit), rest))),
        [b'%', b'b', open, close, rest @ ..] => {
            return Ok(Some((Item::Balanced(*open, *close), rest)));
        }
        [b'%', b'b', ..] => return Err("unbalanced pattern"),
        [b'%', b'f', b'[', rest @ ..] => {
            return split_set(rest).map(|(set, rest)| Some((Item::Frontier(set), rest)));
        }
        [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern"),
        [b'%', byte, rest @ ..] => (Class::Escaped(*byte), rest),
        [b'[', rest @ ..] => split_set(rest)?,
        [b'.', rest @ ..] => (Class::Any, rest),
        [byte, rest @ ..] => (Class::Byte(*byte), rest),
    };
    let (repeat, rest) = match rest {
        [b'?', rest @ ..] => (Repeat::Longest(0, 1), rest),
        [b'*', rest @ ..] => (Repeat::Longest(0, usize::MAX), rest),
        [b'+', rest @ ..] => (Repeat::Longest(1, usize::MAX), rest),
        [b'-', rest @ ..] => (Repeat::Shortest, rest),
        _ => (Repeat::Once, rest),
    };
    Ok(Some((Item::Bytes(class, repeat), rest)))
}

/// The set that starts after a `[`, and the rest after its `]`.
fn split_set(pattern: &[u8]) -> Result<(Class<'_>, &[u8]), &'static str> {
    let is_negated = pattern.first() == Some(&b'^');
    let pattern = &pattern[usize::from(is_negated)..];
    let mut end = 0;
    loop {
        end += match pattern.get(end) {
            None => return Err("malformed pattern (missing ']')"),
            // As the first byte it is a member.
            Some(b']') if end > 0 => break,
            Some(b'%') => 2,
            Some(_) => 1,
        };
    }
    let members = &pattern[..end];
    Ok((
        Class::Set {
            members,
            is_negated,
        },
        &pattern[end + 1..],
    ))
}

impl Class<'_> {
    #[inline]
    fn has(self, byte: u8) -> bool {
        match self {
            Self::Any => true,
            Self::Byte(own) => own == byte,
            Self::Escaped(name) => is_of_class(name, byte),
            Self::Set {
                members,
                is_negated,
            } => is_in_set(members, byte) != is_negated,
        }
    }

    /// The work of testing one byte.
    fn work(self) -> usize {
        match self {
            Self::Set { members, .. } => members.len(),
            _ => 1,
        }
    }
}

fn is_in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let is_member;
        (is_member, members) = match members {
            [] => return false,
            [b'%', name, rest @ ..] => (is_of_class(*name, byte), rest),
            // A range has ended with the first of two `%`, so the second escapes the set's own `]`.
            [b'%'] => return byte == b']',
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [own, rest @ ..] => (*own == byte, rest),
        };
        if is_member {
            return true;
        }
    }
}

/// Whether a byte matches `%name`. A capital is the opposite of its small letter, and other bytes match themselves.
fn is_of_class(name: u8, byte: u8) -> bool {
    let is_of = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_of != name.is_ascii_uppercase()
}
