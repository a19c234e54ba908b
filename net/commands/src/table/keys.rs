//! Where a command's keys stand, and what happens if they are on several nodes.

use fulmar_protocol::command::number::parse_i64;

/// How a command uses keys, in Redis's words for key specifications.
pub(crate) type Access = &'static [&'static str];

/// The keys of a command.
#[derive(Clone, Copy, Debug)]
pub enum Keys {
    /// It has none.
    None,
    /// Those of one specification, which must be on one node.
    One(KeySpec),
    /// The same for several.
    Together(&'static [KeySpec]),
    /// Each key, with the arguments up to the next, can be a command of its own. Many keys are executed in slices.
    Apart(KeySpec, Merge),
    /// They are only read. Those of several nodes are read one by one, and [combined](crate::Combination).
    Combined(KeySpec),
    /// It is about all keys, so each node has a part.
    All(Merge),
}

/// How the replies of a command's parts become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// All say OK.
    Ok,
    /// Integers are added.
    Sum,
    /// Arrays have an element for each key.
    ByKey,
    /// Arrays are joined.
    Join,
    /// Any reply that is not null will do.
    Any,
    /// They are the operands of a [`Combination`](crate::Combination).
    Combine,
    /// They don't: a cursor leads from one node to the next.
    Cursor,
}

/// Some keys of a command.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    pub(super) begin: Begin,
    pub(super) find: Find,
    pub(super) access: Access,
    /// Narrows `access` by the command's options.
    pub(super) access_by: Option<AccessBy>,
}

type AccessBy = fn(&[&[u8]]) -> Access;

/// Where the search for keys begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Begin {
    Index(u8),
    /// Behind this word, which is searched from this position on. Without it there are no keys.
    Keyword(&'static str, u8),
}

/// Which arguments from there on are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Find {
    /// Up to `last`, which counts from the first key, or from the end if it is negative.
    Range { last: i8, step: u8 },
    /// The first half of the rest.
    Half,
    /// The first is the number of keys that follow, at this distance.
    Counted { step: u8 },
}

impl Keys {
    /// The first argument is the only key.
    pub(crate) const fn first(access: Access) -> Self {
        Self::One(KeySpec::at(1, access))
    }

    pub(super) const fn specs(&self) -> &[KeySpec] {
        match self {
            Self::None | Self::All(_) => &[],
            Self::One(spec) | Self::Combined(spec) | Self::Apart(spec, _) => {
                std::slice::from_ref(spec)
            }
            Self::Together(specs) => specs,
        }
    }
}

impl KeySpec {
    const fn new(index: u8, find: Find, access: Access) -> Self {
        Self {
            begin: Begin::Index(index),
            find,
            access,
            access_by: None,
        }
    }

    /// The argument at `index`.
    pub const fn at(index: u8, access: Access) -> Self {
        Self::range(index, 0, 1, access)
    }

    /// Every `step`-th argument from `index` on, up to `index + last`; or for a negative `last`, counted from the end.
    pub const fn range(index: u8, last: i8, step: u8, access: Access) -> Self {
        Self::new(index, Find::Range { last, step }, access)
    }

    /// As many keys as the argument at `index` says, behind it.
    pub const fn counted(index: u8, access: Access) -> Self {
        Self::new(index, Find::Counted { step: 1 }, access)
    }

    /// The same with a value behind each key.
    pub const fn counted_pairs(index: u8, access: Access) -> Self {
        Self::new(index, Find::Counted { step: 2 }, access)
    }

    /// The first half of the arguments from `index` on.
    pub const fn half(index: u8, access: Access) -> Self {
        Self::new(index, Find::Half, access)
    }

    /// The same, but counted from behind `keyword`, which is searched from the index on.
    #[must_use]
    pub const fn behind(mut self, keyword: &'static str) -> Self {
        let (Begin::Index(index) | Begin::Keyword(_, index)) = self.begin;
        self.begin = Begin::Keyword(keyword, index);
        self
    }

    pub(crate) const fn access_by(mut self, access: fn(&[&[u8]]) -> Access) -> Self {
        self.access_by = Some(access);
        self
    }

    /// The distance between two keys.
    pub const fn step(&self) -> usize {
        match self.find {
            Find::Range { step, .. } | Find::Counted { step } => step as usize,
            Find::Half => 1,
        }
    }

    /// Whether `args` should give the number of its keys, and give 0 or no number.
    pub(super) fn counts_none(&self, args: &[&[u8]]) -> bool {
        matches!(self.find, Find::Counted { .. })
            && self.positions(args, args.len()).next().is_none()
    }

    /// Its keys, if they don't depend on the arguments.
    pub(super) const fn span(&self) -> Option<Span> {
        let (Begin::Index(first), Find::Range { last, step }) = (self.begin, self.find) else {
            return None;
        };
        let last = if last < 0 {
            last
        } else {
            first.cast_signed() + last
        };
        Some(Span { first, last, step })
    }

    /// Its positions among `args_count` arguments, of which `args` are known.
    #[inline]
    pub(super) fn positions(&self, args: &[&[u8]], args_count: usize) -> Positions {
        match self.span() {
            Some(span) => span.positions(args_count),
            None => self.search(args, args_count).unwrap_or(Positions::NONE),
        }
    }

    #[cold]
    fn search(&self, args: &[&[u8]], args_count: usize) -> Option<Positions> {
        let first = match self.begin {
            Begin::Index(index) => usize::from(index),
            Begin::Keyword(word, from) => {
                let is_word = |at: &usize| args[*at].eq_ignore_ascii_case(word.as_bytes());
                (usize::from(from)..args.len()).find(is_word)? + 1
            }
        };
        let (next, end) = match self.find {
            Find::Range {
                last: last @ ..0, ..
            } => (
                first,
                args_count.saturating_add_signed(isize::from(last) + 1),
            ),
            Find::Range { last, .. } => (first, first + usize::from(last.unsigned_abs()) + 1),
            Find::Half => (first, first.midpoint(args_count)),
            Find::Counted { step } => {
                let count = usize::try_from(parse_i64(args.get(first)?)?).ok()?;
                (
                    first + 1,
                    count.saturating_mul(step.into()).saturating_add(first + 1),
                )
            }
        };
        Some(Positions {
            next,
            end: end.min(args_count),
            step: self.step(),
        })
    }
}

/// Positions of arguments: from `first` to `last` in steps of `step`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// First position; the name is at 0, and 0 means that there is none.
    pub first: u8,
    /// Last position; negative: counted from the end, where -1 is the last argument.
    pub last: i8,
    /// Distance between two positions.
    pub step: u8,
}

impl Span {
    /// No position.
    pub const NONE: Self = Self {
        first: 0,
        last: 0,
        step: 0,
    };

    /// Only the position `first`.
    pub(crate) const fn one(first: u8) -> Self {
        Self {
            first,
            last: first.cast_signed(),
            step: 1,
        }
    }

    /// Every `step`-th position from `first` to the end.
    pub(crate) const fn from(first: u8, step: u8) -> Self {
        Self {
            first,
            last: -1,
            step,
        }
    }

    /// The positions among `args_count` arguments.
    #[inline]
    #[must_use]
    pub fn positions(self, args_count: usize) -> Positions {
        let end = match self.last {
            _ if self.first == 0 => 0,
            ..0 => args_count.saturating_add_signed(isize::from(self.last) + 1),
            last => args_count.min(usize::from(last.unsigned_abs()) + 1),
        };
        Positions {
            next: usize::from(self.first),
            end,
            step: usize::from(self.step),
        }
    }
}

/// Positions of arguments, in rising order.
#[derive(Clone, Debug)]
pub struct Positions {
    next: usize,
    end: usize,
    step: usize,
}

impl Positions {
    const NONE: Self = Self {
        next: 0,
        end: 0,
        step: 1,
    };
}

impl Iterator for Positions {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        let position = self.next;
        if position >= self.end {
            return None;
        }
        self.next += self.step;
        Some(position)
    }
}

#[cfg(test)]
mod tests {
    use super::KeySpec;

    #[test]
    fn keys_are_found_by_place_count_and_keyword() {
        let (one, rest) = (KeySpec::at(1, &[]), KeySpec::range(1, -1, 1, &[]));
        let (counted, streams) = (
            KeySpec::counted(2, &[]),
            KeySpec::half(1, &[]).behind("STREAMS"),
        );
        for (spec, command, expected) in [
            (one, "get", ""),
            (one, "set a 1", "a"),
            (rest, "del a b c", "a b c"),
            (KeySpec::range(1, -1, 2, &[]), "mset a 1 b 2", "a b"),
            (KeySpec::range(1, -2, 1, &[]), "blpop a b 0", "a b"),
            (counted, "zunionstore to 2 a b weights 1 2", "a b"),
            (counted, "eval script 9 a", "a"),
            (counted, "eval script -1 a", ""),
            (counted, "eval script", ""),
            (streams, "xread count 2 streams a b 0 0", "a b"),
            (streams, "xread count 2", ""),
            (streams, "xread streams", ""),
            (
                KeySpec::at(2, &[]).behind("STORE"),
                "sort store store to alpha",
                "to",
            ),
        ] {
            let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let keys: Vec<_> = spec
                .positions(&args, args.len())
                .map(|at| args[at])
                .collect();
            assert_eq!(keys.join(&b' '), expected.as_bytes(), "{command}");
        }
    }
}
