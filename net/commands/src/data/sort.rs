//! SORT: the elements of a list, a set or a sorted set, ordered by themselves or by other keys.

use std::cmp::Ordering;

use fulmar_engine::{Direction, key_of_score};
use fulmar_protocol::CommandError;
use fulmar_protocol::resp::ARGUMENT_BYTES_MAX;
use fulmar_shard::Target;
use fulmar_shard::{CollectionType, Expiry, KeyEvent, Keyspace, Purpose, Value};

use super::UNRESERVED_BYTES;
use super::collections::hashes::live_field;
use super::collections::score::score;
use super::has_word;
use super::steps::{AHEAD_COUNT, Pause, TextId, Texts, key_of_text};
use crate::arguments::{integer, is};
use crate::table::declare::*;

/// About what an element takes while it is sorted, beside its bytes.
const ELEMENT_BYTES: usize = 64;
/// The same for each value that a `GET` pattern adds to the result.
const VALUE_BYTES: usize = 32;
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
        .docs("1.0.0", "O(N log N)", "Order a key's elements by their own values or by the values of other keys, and return or store the result"),
    read(("sort_ro", -2), Group::Generic, SLOW, Keys::Together(&[SOURCE]), |call| execute(call, false))
        .syntax("key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC|DESC] [ALPHA]")
        .reads_other_keys(has_patterns)
        .only_categories(CATEGORIES)
        .docs("7.0.0", "O(N log N)", "SORT without STORE"),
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
#[derive(Clone, Copy)]
struct Item {
    name: TextId,
    /// It has the order of the number, or roughly that of the text. A missing text has 0.
    key: u64,
    /// What `BY` has found for `ALPHA`.
    text: TextId,
}

/// The hash tag of a key, or of all keys that a pattern makes.
fn tag_of(text: &[u8]) -> Option<&[u8]> {
    let rest = &text[text.iter().position(|&byte| byte == b'{')? + 1..];
    Some(&rest[..rest.iter().position(|&byte| byte == b'}')?]).filter(|tag| !tag.is_empty())
}

impl<'a> Sort<'a> {
    fn parse(args: &[&'a [u8]], may_store: bool, is_spread: bool) -> Parsed<Self> {
        let (mut sort, mut rest) = (Self::default(), &args[2..]);
        let check = |word: &str, pattern: &'a [u8]| match pattern
            .iter()
            .position(|&byte| byte == b'*')
        {
            Some(star)
                if is_spread && tag_of(&pattern[..star]) != tag_of(args[1]).or(Some(args[1])) =>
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

    /// Whether elements stay in their order. A set has none of its own.
    fn keeps_order_of(&self, kind: CollectionType) -> bool {
        self.is_unsorted && kind != CollectionType::Set
    }

    /// The ranks that `LIMIT` leaves of so many elements in ascending order.
    fn chosen_ranks(&self, len: usize) -> std::ops::Range<usize> {
        let (offset, count) = self.limit.unwrap_or((0, -1));
        let start = usize::try_from(offset).unwrap_or(0).min(len);
        let end = start + usize::try_from(count).unwrap_or(len).min(len - start);
        match self.is_descending {
            true => len - end..len - start,
            false => start..end,
        }
    }
}

impl Item {
    #[inline(always)]
    fn order(&self, other: &Self, texts: &Texts) -> Ordering {
        self.key
            .cmp(&other.key)
            .then_with(|| self.order_by_texts(other, texts))
    }

    #[inline(never)]
    fn order_by_texts(&self, other: &Self, texts: &Texts) -> Ordering {
        texts
            .compare(self.text, other.text)
            .then_with(|| texts.compare(self.name, other.name))
    }
}

/// Looks patterns up, and reserves memory for what it finds.
struct Finder<'c, 'a> {
    call: &'c mut Call<'a>,
    unreserved_bytes: usize,
    /// Of the last value that was found, if it was too long to copy it first.
    prepaid_bytes: usize,
    purpose: Purpose,
}

impl Finder<'_, '_> {
    /// Finds what an item is sorted by.
    fn weigh(&mut self, item: &mut Item, sort: &Sort<'_>, texts: &mut Texts) -> Replied {
        let name = texts.get(item.name);
        let found = sort
            .by
            .map(|pattern| self.find(pattern, name))
            .transpose()?;
        let weight = found.as_ref().map_or(Some(name), Option::as_deref);
        item.key = match weight {
            _ if sort.is_by_text => weight.map_or(0, |text| key_of_text(text).max(1)),
            None | Some([]) => key_of_score(0.0),
            Some(text) => key_of_score(score(text).map_err(|_| {
                CommandError::Other("One or more scores can't be converted into double")
            })?),
        };
        if let Some(Some(text)) = found.filter(|_| sort.is_by_text) {
            self.reserve(text.len())?;
            item.text = texts.push(&text);
        }
        Ok(())
    }

    /// `key*->field` is a hash's field, `key*` a string, and `#` the element itself.
    fn find(&mut self, pattern: &[u8], element: &[u8]) -> Parsed<Option<Vec<u8>>> {
        match pattern.iter().position(|&byte| byte == b'*') {
            None => Ok((pattern == b"#").then(|| element.to_vec())),
            Some(star) => self.read(pattern.split_at(star), element),
        }
    }

    fn reserve(&mut self, bytes: usize) -> Replied {
        self.unreserved_bytes += bytes.saturating_sub(std::mem::take(&mut self.prepaid_bytes));
        if self.unreserved_bytes >= RESERVED_BYTES {
            self.call.keys.reserve_for(
                self.call.args[1],
                std::mem::take(&mut self.unreserved_bytes),
                self.purpose,
            )?;
        }
        Ok(())
    }

    fn read(
        &mut self,
        (before, from_star): (&[u8], &[u8]),
        element: &[u8],
    ) -> Parsed<Option<Vec<u8>>> {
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
        if key.len() > ARGUMENT_BYTES_MAX {
            return Ok(None);
        }
        self.call.keys.fetch(&key)?;
        let field = arrow.map(|arrow| &from_star[arrow + 2..]);
        let read = |keys: &mut Keyspace<'_>, len_max: usize| {
            let (mut entry, fitting) = (keys.entry(&key), |len| (len <= len_max).ok_or(len));
            let read = match field {
                Some(field) => entry.read_collection(CollectionType::Hash, |hash| {
                    let value = live_field(hash, field, now)?.value;
                    Some(fitting(value.len()).map(|()| value.bytes().into()))
                }),
                None => {
                    entry.read_string(|value| Some(fitting(value.len()).map(|()| value.to_vec())))
                }
            };
            read.ok().flatten().flatten().transpose()
        };
        read(&mut self.call.keys, UNRESERVED_BYTES).or_else(|len| {
            self.call.keys.reserve_for(&key, len, self.purpose)?;
            self.prepaid_bytes = len;
            read(&mut self.call.keys, len).or(Err(CommandError::OutOfMemory))
        })
    }
}

/// The elements of the first key, and its type.
fn elements(
    call: &mut Call<'_>,
    sort: &Sort<'_>,
    purpose: Purpose,
    texts: &mut Texts,
) -> Parsed<(Vec<Item>, CollectionType)> {
    let key = call.args[1];
    let (kind, ranks, bytes, chosen_count) = match call.keys.entry(key).peek() {
        None => (CollectionType::List, 0..0, 0, 0),
        Some(Value::Collection(all))
            if !matches!(all.kind(), CollectionType::Hash | CollectionType::Stream) =>
        {
            let chosen = sort.chosen_ranks(all.len());
            let ranks = match sort.keeps_order_of(all.kind()) {
                true => chosen.clone(),
                false => 0..all.len(),
            };
            (all.kind(), ranks.clone(), all.bytes_of(ranks), chosen.len())
        }
        Some(_) => return Err(CommandError::WrongType),
    };
    let len = ranks.len();
    call.keys.expect_work(len * (1 + sort.gets.len()))?;
    call.keys.expect_bytes(bytes)?;
    let values_bytes = chosen_count * sort.gets.len() * VALUE_BYTES;
    call.keys
        .reserve_for(key, 3 * bytes + len * ELEMENT_BYTES + values_bytes, purpose)?;
    call.keys.entry(key).read_collection(kind, |_| ())?;
    let mut items = Vec::with_capacity(len);
    texts.0.reserve(bytes);
    call.keys.visit(key, (ranks, Direction::Forward), |one| {
        items.push(Item {
            name: texts.push(&one.name.bytes()),
            key: 0,
            text: TextId::default(),
        });
        true
    })?;
    Ok((items, kind))
}

/// A reply with a `LIMIT` up to this counts as short.
const PAGE_ELEMENTS_MAX: i64 = 1_000;

fn execute(call: &mut Call<'_>, may_store: bool) -> Replied {
    let is_spread = call.keys.entry(call.args[1]).databases().is_spread;
    let sort = Sort::parse(call.args, may_store, is_spread)?;
    if has_patterns(call.args) {
        call.keys.expect_fetches()?;
    }
    let is_page = matches!(sort.limit, Some((_, 0..=PAGE_ELEMENTS_MAX)));
    let purpose = Purpose::work_if(sort.target.is_some() || is_page);
    sort.target
        .map(|target| call.require_key(target))
        .transpose()?;
    let (mut texts, step_work) = (Texts::default(), call.keys.step_work());
    let (mut items, kind) = elements(call, &sort, purpose, &mut texts)?;
    let mut finder = Finder {
        call,
        unreserved_bytes: 0,
        prepaid_bytes: 0,
        // Even a page can have long weights and values.
        purpose: Purpose::work_if(sort.target.is_some()),
    };
    for step in items.chunks_mut(step_work).filter(|_| !sort.is_unsorted) {
        step.iter_mut()
            .try_for_each(|item| finder.weigh(item, &sort, &mut texts))?;
        finder.call.keys.pause()?;
    }
    let mut chosen = 0..items.len();
    if !sort.keeps_order_of(kind) {
        chosen = sort.chosen_ranks(items.len());
        finder.call.keys.sort(
            &mut items,
            #[inline(always)]
            |one, other| one.order(other, &texts),
        )?;
    }
    let mut values = Vec::with_capacity(chosen.len());
    for index in 0..chosen.len() {
        let item = items[if sort.is_descending {
            chosen.end - 1 - index
        } else {
            chosen.start + index
        }];
        for pattern in &sort.gets {
            let found = finder.find(pattern, texts.get(item.name))?;
            // The second copy is the reply.
            finder.reserve(2 * found.as_ref().map_or(0, Vec::len))?;
            values.push(found.map(|found| texts.push(&found)));
        }
        values.extend(sort.gets.is_empty().then_some(Some(item.name)));
        if index % step_work == 0 {
            finder.call.keys.pause()?;
        }
    }
    call.keys.free(items)?;
    deliver(call, sort.target, values, texts)
}

fn deliver(
    call: &mut Call<'_>,
    target: Option<&[u8]>,
    values: Vec<Option<TextId>>,
    texts: Texts,
) -> Replied {
    if let Some(target) = target {
        let list = (CollectionType::List, Expiry::Never);
        let count = call
            .keys
            .store_collection(target, list, Some(KeyEvent::SortStore), |new| {
                new.for_each(
                    texts_of(&values, &texts).enumerate(),
                    |edit, (rank, value)| edit.insert(rank, value.unwrap_or_default()),
                )?;
                new.keys.free(values).and_then(|()| new.keys.free(texts.0))
            })?;
        return call.reply_count(count);
    }
    let mut bytes = 0;
    call.keys.for_each(&values, |value| {
        bytes += texts.get(value.unwrap_or_default()).len();
    })?;
    call.require_reader_room(bytes)?;
    call.reply.array(values.len());
    call.keys
        .for_each(texts_of(&values, &texts), |value| match value {
            Some(value) => call.reply.bulk(value),
            None => call.reply.null(),
        })?;
    call.keys
        .free(values)
        .and_then(|()| call.keys.free(texts.0))
}

fn texts_of<'a>(
    values: &'a [Option<TextId>],
    texts: &'a Texts,
) -> impl Iterator<Item = Option<&'a [u8]>> {
    values.iter().enumerate().map(|(index, value)| {
        if let Some(&Some(later)) = values.get(index + AHEAD_COUNT) {
            texts.prefetch(later);
        }
        value.map(|value| texts.get(value))
    })
}
