//! SORT: the elements of a list, a set or a sorted set, ordered by themselves or by other keys.

use std::cmp::Ordering;

use fulmar_protocol::CommandError;
use fulmar_protocol::resp::ARGUMENT_BYTES_MAX;
use fulmar_shard::{CollectionType, Expiry, KeyEvent, Purpose, Value};

use super::collections::hashes::live_field;
use super::collections::score::score;
use super::has_word;
use crate::arguments::{integer, is};
use crate::table::declare::*;

/// About what an element takes while it is sorted, beside its bytes.
const ELEMENT_BYTES: usize = 96;
/// Memory for what patterns find is reserved in steps of this size.
const RESERVED_BYTES: usize = 64 << 10;

const SOURCE: KeySpec = KeySpec::at(1, &["RO", "access"]);
const CATEGORIES: &[Category] = &[
    Category::Set,
    Category::SortedSet,
    Category::List,
    Category::Dangerous,
];

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("sort", -2), Group::Generic, STORES, Repeat::Never,
        Keys::Together(&[SOURCE, KeySpec::at(2, &["OW", "update"]).behind("STORE")]), |call| execute(call, true))
        .syntax("key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC|DESC] [ALPHA] [STORE destination]")
        .reads_other_keys(has_patterns)
        .only_categories(CATEGORIES)
        .replies_with_data_if(|args| !has_word(&args[2..], "STORE"))
        .docs("1.0.0", "O(N log N)", "Sort the elements of a list, a set or a sorted set, and return or store them"),
    read(("sort_ro", -2), Group::Generic, SLOW, Keys::Together(&[SOURCE]), |call| execute(call, false))
        .syntax("key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC|DESC] [ALPHA]")
        .reads_other_keys(has_patterns)
        .only_categories(CATEGORIES)
        .docs("7.0.0", "O(N log N)", "Sort the elements of a list, a set or a sorted set"),
];

fn has_patterns(args: &[&[u8]]) -> bool {
    args[2..].iter().any(|arg| arg.contains(&b'*'))
}

#[derive(Default)]
struct Sort<'a> {
    by: Option<&'a [u8]>,
    gets: Vec<&'a [u8]>,
    limit: Option<(i64, i64)>,
    is_descending: bool,
    is_by_text: bool,
    is_unsorted: bool,
    target: Option<&'a [u8]>,
}

/// An element, and what it is sorted by.
struct Item {
    name: Vec<u8>,
    number: f64,
    text: Option<Vec<u8>>,
}

/// The hash tag of a key, or of all keys that a pattern makes.
fn tag_of(text: &[u8]) -> Option<&[u8]> {
    let rest = &text[text.iter().position(|&byte| byte == b'{')? + 1..];
    Some(&rest[..rest.iter().position(|&byte| byte == b'}')?]).filter(|tag| !tag.is_empty())
}

impl<'a> Sort<'a> {
    fn parse(args: &[&'a [u8]], may_store: bool, is_clustered: bool) -> Parsed<Self> {
        let (mut sort, mut rest) = (Self::default(), &args[2..]);
        let check = |word: &str, pattern: &'a [u8]| match pattern
            .iter()
            .position(|&byte| byte == b'*')
        {
            Some(star)
                if is_clustered
                    && tag_of(&pattern[..star]) != tag_of(args[1]).or(Some(args[1])) =>
            {
                Err(CommandError::script(format!(
                    "ERR {word} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots."
                )))
            }
            _ => Ok(pattern),
        };
        while let Some(word) = rest.split_off_first() {
            let mut next = || rest.split_off_first().copied().ok_or(CommandError::Syntax);
            if is(word, b"ASC") || is(word, b"DESC") {
                sort.is_descending = is(word, b"DESC");
            } else if is(word, b"ALPHA") {
                sort.is_by_text = true;
            } else if is(word, b"LIMIT") {
                let (offset, count) = (next()?, next()?);
                sort.limit = Some((integer(offset)?, integer(count)?));
            } else if is(word, b"STORE") && may_store {
                sort.target = Some(next()?);
            } else if is(word, b"BY") {
                let pattern = check("BY", next()?)?;
                (sort.by, sort.is_unsorted) =
                    (Some(pattern), sort.is_unsorted || !pattern.contains(&b'*'));
            } else if is(word, b"GET") {
                sort.gets.push(check("GET", next()?)?);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(sort)
    }

    fn order(&self, one: &Item, other: &Item) -> Ordering {
        let by_value = (one.number + 0.0)
            .total_cmp(&(other.number + 0.0))
            .then_with(|| one.text.cmp(&other.text));
        by_value.then_with(|| one.name.cmp(&other.name))
    }
}

/// Looks patterns up, and reserves memory for what it finds.
struct Finder<'c, 'a> {
    call: &'c mut Call<'a>,
    unreserved_bytes: usize,
    purpose: Purpose,
}

impl Finder<'_, '_> {
    /// `key*->field` is a hash's field, `key*` a string, and `#` the element itself.
    fn find(&mut self, pattern: &[u8], element: &[u8]) -> Parsed<Option<Vec<u8>>> {
        let found = match pattern.iter().position(|&byte| byte == b'*') {
            None => (pattern == b"#").then(|| element.to_vec()),
            Some(star) => self.read(pattern.split_at(star), element),
        };
        // The second copy is the reply.
        self.unreserved_bytes += ELEMENT_BYTES + 2 * found.as_ref().map_or(0, Vec::len);
        if self.unreserved_bytes >= RESERVED_BYTES {
            self.call.keys.reserve_for(
                self.call.args[1],
                std::mem::take(&mut self.unreserved_bytes),
                self.purpose,
            )?;
        }
        Ok(found)
    }

    fn read(&mut self, (before, from_star): (&[u8], &[u8]), element: &[u8]) -> Option<Vec<u8>> {
        let arrow = from_star
            .windows(3)
            .position(|three| three.starts_with(b"->"));
        let key = [
            before,
            element,
            &from_star[1..arrow.unwrap_or(from_star.len())],
        ]
        .concat();
        let now = self.call.keys.now();
        let mut entry = (key.len() <= ARGUMENT_BYTES_MAX).then(|| self.call.keys.entry(&key))?;
        match arrow {
            Some(arrow) => entry
                .read_collection(CollectionType::Hash, |hash| {
                    Some(
                        live_field(hash, &from_star[arrow + 2..], now)?
                            .value
                            .bytes()
                            .into(),
                    )
                })
                .ok()??,
            None => entry.read_string(|value| value.to_vec()).ok()?,
        }
    }
}

/// The elements of the first key, and its type.
fn elements(call: &mut Call<'_>, purpose: Purpose) -> Parsed<(Vec<Item>, CollectionType)> {
    let (kind, bytes) = match call.keys.entry(call.args[1]).peek() {
        None => (CollectionType::List, 0),
        Some(Value::Collection(all))
            if !matches!(all.kind(), CollectionType::Hash | CollectionType::Stream) =>
        {
            (
                all.kind(),
                3 * all.bytes_of(0..all.len()) + all.len() * ELEMENT_BYTES,
            )
        }
        Some(_) => return Err(CommandError::WrongType),
    };
    let mut items = Vec::new();
    call.keys.reserve_for(call.args[1], bytes, purpose)?;
    call.keys.entry(call.args[1]).read_collection(kind, |all| {
        all.for_each(|one| {
            items.push(Item {
                name: one.name.bytes().into(),
                number: 0.0,
                text: None,
            });
        });
    })?;
    Ok((items, kind))
}

/// A reply with a `LIMIT` up to this counts as short.
const PAGE_ELEMENTS_MAX: i64 = 1_000;

fn execute(call: &mut Call<'_>, may_store: bool) -> Replied {
    let is_clustered = call.keys.entry(call.args[1]).databases().is_clustered;
    let sort = Sort::parse(call.args, may_store, is_clustered)?;
    let is_page = matches!(sort.limit, Some((_, 0..=PAGE_ELEMENTS_MAX)));
    let purpose = Purpose::work_if(sort.target.is_some() || is_page);
    sort.target
        .map(|target| call.require_key(target))
        .transpose()?;
    let (mut items, kind) = elements(call, purpose)?;
    let mut finder = Finder {
        call,
        unreserved_bytes: 0,
        purpose,
    };
    for item in items.iter_mut().filter(|_| !sort.is_unsorted) {
        let found = sort
            .by
            .map(|pattern| finder.find(pattern, &item.name))
            .transpose()?;
        if sort.is_by_text {
            item.text = found.flatten();
        } else if let Some(text) = found.as_ref().map_or(Some(&item.name), Option::as_ref) {
            let number = score(text).ok().or_else(|| text.is_empty().then_some(0.0));
            item.number = number.ok_or(CommandError::Other(
                "One or more scores can't be converted into double",
            ))?;
        }
    }
    // A set has no order of its own.
    if !sort.is_unsorted || kind == CollectionType::Set {
        items.sort_unstable_by(|one, other| sort.order(one, other));
    }
    if sort.is_descending {
        items.reverse();
    }
    let (offset, count) = sort.limit.unwrap_or((0, -1));
    let chosen = items
        .into_iter()
        .skip(offset.try_into().unwrap_or(0))
        .take(count.try_into().unwrap_or(usize::MAX));
    let mut values = Vec::new();
    for item in chosen {
        for pattern in &sort.gets {
            values.push(finder.find(pattern, &item.name)?);
        }
        values.extend(sort.gets.is_empty().then_some(Some(item.name)));
    }
    deliver(call, sort.target, &values)
}

fn deliver(call: &mut Call<'_>, target: Option<&[u8]>, values: &[Option<Vec<u8>>]) -> Replied {
    if let Some(target) = target {
        let list = (CollectionType::List, Expiry::Never);
        let count =
            call.keys
                .entry(target)
                .store_collection(list, Some(KeyEvent::SortStore), |edit| {
                    (values.iter().enumerate()).try_for_each(|(rank, value)| {
                        edit.insert(rank, value.as_deref().unwrap_or_default())
                    })
                })?;
        return call.reply_count(count);
    }
    call.require_reader_room(values.iter().flatten().map(Vec::len).sum())?;
    call.reply.array(values.len());
    for value in values {
        match value {
            Some(value) => call.reply.bulk(value),
            None => call.reply.null(),
        }
    }
    Ok(())
}
