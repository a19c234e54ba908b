//! Commands that add, remove and list a stream's entries.

use std::ops::Range;

use fulmar_shard::{Bug, Direction, Element};
use fulmar_shard::{Purpose, Target};

use super::books;
use super::entry::Entry;
use super::references::{References, Removal};
use super::steps::{self, LOOKUP_WORK};
use super::*;
use crate::data::UNRESERVED_BYTES;
use crate::data::collections::reply::AT_ONCE_BYTES_MAX;

/// With `~`, entries are trimmed this many at a time, and by default at most a hundred times as many.
const TRIMMED_TOGETHER: usize = 100;
/// Fewer are trimmed if they have this many bytes, as in a node of Redis's streams.
const TRIMMED_BYTES: usize = 4_096;

const READ: Keys = Keys::first(&["RO", "access"]);
const UPDATED: Keys = Keys::first(&["RW", "update"]);
const REMOVED: Keys = Keys::first(&["RW", "delete"]);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("xadd", -5), Group::Stream, PUSHES, Repeat::Never, UPDATED, add)
        .syntax("key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [(MAXLEN [=|~] length|MINID [=|~] id) [LIMIT count]] (*|id) (field value)...")
        .tips(ANY_OUTPUT)
        .docs("5.0.0", "O(log N)", "Add an entry to a stream"),
    write(("xtrim", -4), Group::Stream, SLOW, Repeat::Never, REMOVED, trim)
        .syntax("key (MAXLEN [=|~] length|MINID [=|~] id) [LIMIT count] [KEEPREF|DELREF|ACKED]")
        .tips(ANY_OUTPUT)
        .docs("5.0.0", "O(log² N), or O(entries × groups × log² N) with DELREF or ACKED", "Remove a stream's oldest entries"),
    write(("xdel", -3), Group::Stream, FAST, Repeat::Never, REMOVED, delete)
        .syntax("key id...")
        .docs("5.0.0", "O(log² N) for each entry", "Remove entries"),
    write(("xsetid", -3), Group::Stream, STORES.and(FAST), Repeat::Never, UPDATED, set_id)
        .syntax("key id [ENTRIESADDED count] [MAXDELETEDID id]")
        .docs("5.0.0", "O(log N)", "Set a stream's last id, and optionally its count of added entries and its highest deleted id"),
    read(("xlen", 2), Group::Stream, FAST, Keys::first(&["RO"]), count)
        .syntax("key")
        .docs("5.0.0", "O(log N)", "Count a stream's entries"),
    read(("xrange", -4), Group::Stream, SLOW, READ, |call| range(call, [2, 3], Direction::Forward))
        .syntax("key (-|id) (+|id) [COUNT count]")
        .may_take_steps()
        .docs("5.0.0", "O(log² N + count)", "Read the entries between two ids"),
    read(("xrevrange", -4), Group::Stream, SLOW, READ, |call| range(call, [3, 2], Direction::Backward))
        .syntax("key (+|id) (-|id) [COUNT count]")
        .may_take_steps()
        .docs("5.0.0", "O(log² N + count)", "Read the entries between two ids, the newest first"),
];

#[derive(Clone, Copy)]
enum Kept {
    Count(usize),
    From(Id),
}

/// The options of XADD and XTRIM.
#[derive(Default)]
struct Options {
    kept: Option<Kept>,
    is_approximate: bool,
    limit: Option<usize>,
    must_exist: bool,
    references: Option<References>,
}

fn not_negative(text: &[u8], error: &'static str) -> Parsed<usize> {
    usize::try_from(integer(text)?).map_err(|_| CommandError::Other(error))
}

impl Options {
    /// Takes them from the front of `args`, up to the first other word.
    fn parse(args: &mut &[&[u8]], is_add: bool) -> Parsed<Self> {
        let mut options = Self::default();
        loop {
            *args = match **args {
                [name, _, ..] if is(name, b"MAXLEN") || is(name, b"MINID") => {
                    if options.kept.is_some() {
                        let text = "syntax error, MAXLEN and MINID options at the same time are not compatible";
                        return Err(CommandError::Other(text));
                    }
                    let at = if matches!(args[1..], [b"~" | b"=", _, ..]) {
                        2
                    } else {
                        1
                    };
                    options.is_approximate = at == 2 && args[1] == b"~";
                    options.kept = Some(match is(name, b"MAXLEN") {
                        true => Kept::Count(not_negative(
                            args[at],
                            "The MAXLEN argument must be >= 0.",
                        )?),
                        false => Kept::From(Id::parse(args[at])?),
                    });
                    &args[at + 1..]
                }
                [name, limit, ref rest @ ..] if is(name, b"LIMIT") => {
                    options.limit = Some(not_negative(limit, "The LIMIT argument must be >= 0.")?);
                    rest
                }
                [name, ref rest @ ..] if is(name, b"NOMKSTREAM") && is_add => {
                    options.must_exist = true;
                    rest
                }
                [name, ref rest @ ..]
                    if options.references.is_none() && References::named(name).is_some() =>
                {
                    options.references = References::named(name);
                    rest
                }
                _ => return Ok(options),
            };
        }
    }

    fn check(&self, is_add: bool) -> Replied {
        Err(CommandError::Other(match (self.kept, self.limit) {
            (None, Some(1..)) => {
                "syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if !is_add => "syntax error, XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }))
    }

    /// Trims a stream, and returns the number of entries that have gone.
    fn trim(&self, edit: Edit<'_, '_, '_>) -> Parsed<usize> {
        if self.kept.is_none() || self.minds_groups() {
            return Ok(0);
        }
        let ranks = self.trimmed(&Stream::new(edit.view()));
        let count = ranks.len();
        if count > 0 {
            stream::remove(edit, ranks, false)?;
        }
        Ok(count)
    }

    fn minds_groups(&self) -> bool {
        self.references.is_some_and(|one| one != References::Keep)
    }

    /// To be called before the first write.
    fn expect_work(&self, call: &mut Call<'_>) -> Replied {
        if !self.minds_groups() {
            return Ok(());
        }
        let work_of = |stream: &Stream<'_>| {
            let pending_count: usize = books::groups(stream)
                .iter()
                .map(|(_, group)| books::all_pending(stream, (group.number, None)).len())
                .sum();
            LOOKUP_WORK * (self.trimmed(stream).len() + pending_count)
        };
        let work = peek(call, call.args[1], work_of)?;
        call.keys.expect_work(work.unwrap_or(0))
    }

    /// The same as [`trim`](Self::trim) for the options that mind the groups, entry by entry.
    fn trim_with_groups(&self, call: &mut Call<'_>) -> Parsed<usize> {
        let (Some(kept), Some(references), true) =
            (self.kept, self.references, self.minds_groups())
        else {
            return Ok(0);
        };
        let found = peek(call, call.args[1], |stream| {
            (self.trimmed(stream).len(), references.groups(stream))
        })?;
        let ((wanted_count, groups), mut count, mut needed_count) =
            (found.unwrap_or_default(), 0, 0);
        // Later entries go in place of those that a group needs.
        let may_go = |&id: &Id| {
            !matches!(kept, Kept::From(first) if id >= first)
                && (references == References::Delete
                    || groups.iter().all(|group| id <= group.last_id))
        };
        call.keys
            .in_place(call.args[1], KIND, KeyEvent::XTrim)
            .repeat(|edit| {
                let stream = Stream::new(edit.view());
                let Some(id) = stream
                    .entries()
                    .nth(needed_count)
                    .map(|rank| stream.id_at(rank))
                    .filter(|id| count < wanted_count && may_go(id))
                else {
                    return Ok(false);
                };
                match references.remove(edit, &groups, id, false)? {
                    Removal::Removed => count += 1,
                    _ => needed_count += 1,
                }
                Ok(true)
            })?;
        Ok(count)
    }

    /// The ranks of the entries that have to go.
    fn trimmed(&self, stream: &Stream<'_>) -> Range<usize> {
        let first = stream.entries().start;
        let count = match self.kept {
            None => 0,
            Some(Kept::Count(count)) => stream.len().saturating_sub(count),
            Some(Kept::From(id)) if stream.first_id() >= id => 0,
            Some(Kept::From(id)) => stream.rank_from(id) - first,
        };
        let allowed = match self.limit.unwrap_or(100 * TRIMMED_TOGETHER) {
            limit @ 1.. if self.is_approximate => count.min(limit),
            _ => count,
        };
        let rest = first + allowed / TRIMMED_TOGETHER * TRIMMED_TOGETHER..first + allowed;
        match self.is_approximate
            && allowed < stream.len()
            && (stream.bytes_of(rest.clone()) < TRIMMED_BYTES || Bug::TrimsByCountOnly.is_on())
        {
            true => first..rest.start,
            false => first..first + allowed,
        }
    }
}

/// The id that XADD is given.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewId {
    Any,
    In(u64),
    Exactly(Id),
}

impl NewId {
    fn parse(text: &[u8]) -> Parsed<Self> {
        Ok(match text {
            b"*" => Self::Any,
            [ms @ .., b'-', b'*'] if !ms.contains(&b'-') => Self::In(Id::parse(ms)?.ms()),
            _ => Self::Exactly(Id::parse(text)?),
        })
    }

    fn behind(self, last: Id, now_ms: u64) -> Parsed<Id> {
        let exhausted = "The stream has exhausted the last possible ID, unable to add more items";
        let next = last.next().ok_or(CommandError::Other(exhausted))?;
        let id = match self {
            Self::Any => Some(Id::new(now_ms, 0).max(next)),
            Self::In(ms) => Some(Id::new(ms, 0).max(next)).filter(|id| id.ms() == ms),
            Self::Exactly(id) => Some(id).filter(|&id| id >= next),
        };
        id.ok_or(CommandError::Other(
            "The ID specified in XADD is equal or smaller than the target stream top item",
        ))
    }
}

fn add(call: &mut Call<'_>) -> Replied {
    let (key, mut args, now_ms) = (call.args[1], &call.args[2..], now_ms(call));
    let options = Options::parse(&mut args, true)?;
    let new_id = args
        .split_off_first()
        .map(|text| NewId::parse(text))
        .transpose()?;
    options.check(true)?;
    let new_id = new_id.filter(|_| !args.is_empty() && args.len() % 2 == 0);
    let new_id = new_id.ok_or(CommandError::WrongArity(call.name))?;
    if new_id == NewId::Exactly(Id::ZERO) {
        return Err(CommandError::Other(
            "The ID specified in XADD must be greater than 0-0",
        ));
    }
    if options.must_exist && peek(call, key, |_| ())?.is_none() {
        call.reply.null();
        return Ok(());
    }
    options.expect_work(call)?;
    // The entry is put together in a buffer. A script can pass the same long string many times.
    let bytes: usize = args.iter().map(|text| text.len()).sum();
    if bytes > UNRESERVED_BYTES {
        call.keys.entry(key).require_room_for(bytes)?;
        call.keys.reserve_for(key, bytes, Purpose::Work)?;
    }
    let (id, is_trimmed) = edit(call, key, KeyEvent::XAdd, |edit| {
        let is_new = edit.view().is_empty();
        let last = if is_new {
            Id::ZERO
        } else {
            Stream::new(edit.view()).header().last_id
        };
        let id = new_id.behind(last, now_ms)?;
        let added = stream::begin(edit).and_then(|()| stream::append(edit, id, args));
        added.inspect_err(|_| edit.remove_range(0..if is_new { edit.view().len() } else { 0 }))?;
        Ok((id, options.trim(edit)? > 0))
    })?;
    if is_trimmed {
        call.keys.entry(key).report(KeyEvent::XTrim);
    }
    options.trim_with_groups(call)?;
    id.reply(call.reply);
    Ok(())
}

fn trim(call: &mut Call<'_>) -> Replied {
    let (key, mut args) = (call.args[1], &call.args[2..]);
    let options = Options::parse(&mut args, false)?;
    if !args.is_empty() {
        return Err(CommandError::Syntax);
    }
    options.check(false)?;
    let count = match peek(call, key, |_| ())? {
        Some(()) if options.minds_groups() => options
            .expect_work(call)
            .and_then(|()| options.trim_with_groups(call))?,
        Some(()) => edit(call, key, KeyEvent::XTrim, |edit| options.trim(edit))?,
        None => 0,
    };
    call.reply_count(count)
}

fn delete(call: &mut Call<'_>) -> Replied {
    let (key, mut count) = (call.args[1], 0);
    if peek(call, key, |_| ())?.is_some() {
        let ids: Parsed<Vec<_>> = call.args[2..].iter().map(|text| Id::parse(text)).collect();
        edit(call, key, KeyEvent::XDel, |edit| {
            for id in ids? {
                if let Some(rank) = Stream::new(edit.view()).rank_of(id) {
                    stream::remove(edit, rank..rank + 1, true)?;
                    count += 1;
                }
            }
            Ok(())
        })?;
    }
    call.reply_count(count)
}

fn set_id(call: &mut Call<'_>) -> Replied {
    let (id, mut added_count, mut deleted_id) = (Id::parse(call.args[2])?, None, Id::ZERO);
    let require = |holds: bool, error| holds.then_some(()).ok_or(CommandError::Other(error));
    for option in call.args[3..].chunks(2) {
        match *option {
            [name, value] if is(name, b"ENTRIESADDED") => {
                added_count = Some(not_negative(value, "entries_added must be positive")?);
            }
            [name, value] if is(name, b"MAXDELETEDID") => {
                deleted_id = Id::parse(value)?;
                require(
                    id >= deleted_id,
                    "The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                )?;
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    let found = peek(call, call.args[1], |stream| {
        (stream.header(), stream.top_id(), stream.len())
    })?;
    let (mut header, top_id, len) = found.ok_or(CommandError::NoSuchKey)?;
    require(
        id >= header.max_deleted_id,
        "The ID specified in XSETID is smaller than current max_deleted_entry_id",
    )?;
    require(
        top_id <= Some(id),
        "The ID specified in XSETID is smaller than the target stream top item",
    )?;
    if let Some(count) = added_count {
        require(
            count >= len,
            "The entries_added specified in XSETID is smaller than the target stream length",
        )?;
        header.removed_count = (count - len) as u64;
    }
    header.last_id = id;
    if deleted_id != Id::ZERO {
        header.max_deleted_id = deleted_id;
    }
    edit(call, call.args[1], KeyEvent::XSetId, |edit| {
        header.store(edit)
    })?;
    call.reply_ok()
}

fn count(call: &mut Call<'_>) -> Replied {
    if !reply_from(call, call.args[1], |stream, reply| {
        reply.integer(length(stream.len()));
    })? {
        call.reply.integer(0);
    }
    Ok(())
}

fn range(call: &mut Call<'_>, [start, end]: [usize; 2], direction: Direction) -> Replied {
    let (key, mut count) = (call.args[1], usize::MAX);
    let ids = Id::parse_start(call.args[start])?..=Id::parse_end(call.args[end])?;
    for option in call.args[4..].chunks(2) {
        match *option {
            [name, value] if is(name, b"COUNT") => count = count_or_zero(value)?,
            _ => return Err(CommandError::Syntax),
        }
    }
    let found = peek(call, key, |stream| {
        let Range { start, end } = stream.ranks_in(ids);
        let ranks = match direction {
            Direction::Forward => start..end.min(start.saturating_add(count)),
            Direction::Backward => start.max(end.saturating_sub(count))..end,
        };
        (stream.reply_bytes(ranks.clone()), ranks)
    })?;
    let (bytes, ranks) = found.unwrap_or_default();
    if bytes > AT_ONCE_BYTES_MAX && call.keys.may_take_steps() {
        return range_in_steps(call, (ranks, direction), bytes);
    }
    if count == 0 && reply_from(call, key, |_, reply| reply.null_array())? {
        return Ok(());
    }
    call.keys.expect_bytes(bytes)?;
    call.reserve_reply(key, bytes)?;
    steps::reply_entries(call, key, direction, |_| ranks)
}

fn range_in_steps(call: &mut Call<'_>, chosen: (Range<usize>, Direction), bytes: usize) -> Replied {
    let found = (call.keys.entry(call.args[1]))
        .read_collection(KIND, |all| Stream::new(*all).templates())?;
    let (templates, mut head) = (found.expect("it was not evicted"), Some(chosen.0.len()));
    let write = move |record: Element<'_>, reply: &mut dyn ValueSink| {
        head.take().into_iter().for_each(|count| reply.array(count));
        Entry::decode(&record.name.bytes()).reply(&templates, reply);
    };
    call.keys
        .read_later(call.args[1], chosen, bytes, Box::new(write));
    Ok(())
}
