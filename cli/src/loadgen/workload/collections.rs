//! Requests on hashes, sets, sorted sets and lists.
//!
//! The elements of all keys are numbered through, and a request draws one of these numbers.

use super::{KeyFormat, Value, mix};

/// The number of elements that a read of a range asks for.
const RANGE_COUNT: &[u8] = b"10";
/// Scores are whole numbers below this.
const SCORES_COUNT: u64 = 1_000_000_000;

/// The type of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Type {
    /// SET and GET.
    String,
    /// HSET and HGET; with --ranges, HGETALL.
    Hash,
    /// SADD and SISMEMBER; with --ranges, SMEMBERS.
    Set,
    /// ZADD and ZRANK; with --ranges, ten members by ZRANGE BYSCORE.
    SortedSet,
    /// LPUSH and RPOP; with --ranges, ten elements by LRANGE.
    List,
}

/// Makes the words of requests.
#[derive(Clone, Debug)]
pub(crate) struct Collections {
    pub(crate) kind: Type,
    /// The number of elements of each key.
    pub(crate) elements: u64,
    pub(crate) reads_ranges: bool,
    /// Decides the scores.
    pub(crate) seed: u64,
    /// The format of keys, fields and members.
    pub(crate) names: KeyFormat,
}

/// A word of a request, after the command's name.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Word<'a> {
    Text(&'static [u8]),
    Name(u64),
    Number(u64),
    Value(&'a Value<'a>),
}

/// A command's name, and its other words. The first is the key.
pub(crate) type Words<'a> = (&'static str, &'a [Word<'a>]);

impl Collections {
    /// Passes on the write of element number `number`.
    pub(crate) fn write<T>(
        &self,
        number: u64,
        value: &Value<'_>,
        to: impl FnOnce(Words<'_>) -> T,
    ) -> T {
        let ([key, name, score], value) = (self.words(number), Word::Value(value));
        match self.kind {
            Type::String => to(("SET", &[key, value])),
            Type::Hash => to(("HSET", &[key, name, value])),
            Type::Set => to(("SADD", &[key, name])),
            Type::SortedSet => to(("ZADD", &[key, score, name])),
            Type::List => to(("LPUSH", &[key, value])),
        }
    }

    /// Passes on the read of element number `number`, or of a range near it.
    pub(crate) fn read<T>(&self, number: u64, to: impl FnOnce(Words<'_>) -> T) -> T {
        use Word::Text;
        let [key, name, score] = self.words(number);
        match (self.kind, self.reads_ranges) {
            (Type::String, _) => to(("GET", &[key])),
            (Type::Hash, false) => to(("HGET", &[key, name])),
            (Type::Hash, true) => to(("HGETALL", &[key])),
            (Type::Set, false) => to(("SISMEMBER", &[key, name])),
            (Type::Set, true) => to(("SMEMBERS", &[key])),
            (Type::SortedSet, false) => to(("ZRANK", &[key, name])),
            (Type::SortedSet, true) => {
                let [end, by, limit, first, count] =
                    [b"+inf".as_slice(), b"BYSCORE", b"LIMIT", b"0", RANGE_COUNT].map(Text);
                to(("ZRANGE", &[key, score, end, by, limit, first, count]))
            }
            (Type::List, false) => to(("RPOP", &[key])),
            (Type::List, true) => to(("LRANGE", &[key, Text(b"0"), Text(b"9")])),
        }
    }

    /// Whether a read changes its key, so that it must not be repeated.
    pub(crate) fn pops(&self) -> bool {
        self.kind == Type::List && !self.reads_ranges
    }

    /// Whether an integer that answers a read means that the element exists. Any rank does.
    pub(crate) fn is_hit(&self, reply: i64) -> bool {
        self.kind != Type::Set || reply != 0
    }

    /// The length of a word in bytes.
    pub(crate) fn bytes_of(&self, word: Word<'_>) -> usize {
        match word {
            Word::Text(text) => text.len(),
            Word::Name(_) => self.names.key_bytes(),
            Word::Number(number) => itoa::Buffer::new().format(number).len(),
            Word::Value(value) => value.len(),
        }
    }

    /// Appends a word.
    pub(crate) fn put(&self, word: Word<'_>, out: &mut Vec<u8>) {
        match word {
            Word::Text(text) => out.extend_from_slice(text),
            Word::Name(number) => self.names.write(number, out),
            Word::Number(number) => out.extend(itoa::Buffer::new().format(number).as_bytes()),
            Word::Value(value) => value.write(out),
        }
    }

    /// An element's key, its field or member, and its score.
    fn words(&self, number: u64) -> [Word<'static>; 3] {
        [
            Word::Name(number / self.elements),
            Word::Name(number % self.elements),
            Word::Number(mix(mix(self.seed) ^ number) % SCORES_COUNT),
        ]
    }
}
