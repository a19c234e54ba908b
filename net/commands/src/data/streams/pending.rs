//! Commands on the entries that a group's consumers have got and not acknowledged.

use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::Target;

use super::KIND;
use super::books::Pending;
use super::steps::{self, LOOKUP_WORK};
use super::stream::Located;
use super::*;
use crate::data::steps::Pause;

/// XAUTOCLAIM's count by default, and how many entries it looks at for each.
const CLAIMED_COUNT: usize = 100;
const ATTEMPTS_PER_CLAIM: usize = 10;

const UPDATED: Keys = Keys::first(&["RW", "update"]);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("xack", -4), Group::Stream, FAST, Repeat::Never, UPDATED, acknowledge)
        .syntax("key group id...")
        .docs("5.0.0", "O(log² N) for each entry", "Remove entries from a group's list of pending entries"),
    read(("xpending", -3), Group::Stream, SLOW, Keys::first(&["RO", "access"]), list)
        .syntax("key group [[IDLE idle-ms] (-|id) (+|id) count [consumer]]")
        .tips(ANY_OUTPUT)
        .docs("5.0.0", "O(log² N) for each entry", "Describe a group's pending entries"),
    write(("xclaim", -6), Group::Stream, FAST, Repeat::Never, UPDATED, claim_named)
        .syntax("key group consumer idle-ms id... [IDLE idle-ms|TIME unix-milliseconds] [RETRYCOUNT count] [FORCE] \
            [JUSTID] [LASTID id]")
        .tips(ANY_OUTPUT)
        .replies_with_data()
        .docs("5.0.0", "O(log² N) for each entry", "Give pending entries to another consumer"),
    write(("xautoclaim", -6), Group::Stream, FAST, Repeat::Never, Keys::first(&["RW", "delete"]), claim_idle)
        .syntax("key group consumer idle-ms id [COUNT count] [JUSTID]")
        .tips(ANY_OUTPUT)
        .replies_with_data()
        .docs("6.2.0", "O(log² N) for each entry", "Find pending entries that have been idle long enough, and give them to another consumer"),
];

fn acknowledge(call: &mut Call<'_>) -> Replied {
    let (key, name) = (call.args[1], call.args[2]);
    let Some(ConsumerGroup { number: group, .. }) =
        peek(call, key, |stream| books::group(stream, name))?.flatten()
    else {
        return call.reply_count(0);
    };
    let ids: Vec<_> = call.args[3..]
        .iter()
        .map(|text| Id::parse(text))
        .collect::<Parsed<_>>()?;
    let count = edit(call, key, None, |edit| {
        Ok(ids
            .iter()
            .filter(|&&id| books::acknowledge(edit, group, id))
            .count())
    })?;
    call.reply_count(count)
}

fn list(call: &mut Call<'_>) -> Replied {
    let (key, group, now_ms) = (call.args[1], call.args[2], now_ms(call));
    let (idle_ms, rest) = match call.args[3..] {
        [] => return summarize(call),
        [_] | [_, _] | [_, _, _, _, _, _, _, ..] => return Err(CommandError::Syntax),
        [name, ms, ref rest @ ..] if is(name, b"IDLE") => (integer(ms)?, rest),
        ref rest => (0, rest),
    };
    let [start, end, count, consumer @ ..] = rest else {
        return Err(CommandError::Syntax);
    };
    let (count, ids) = (
        count_or_zero(count)?,
        Id::parse_start(start)?..=Id::parse_end(end)?,
    );
    let group = require_group(call, key, group, "")?.number;
    let bytes = peek(call, key, |stream| books::reply_bytes(stream, group, count))?;
    call.reserve_reply(key, bytes.unwrap_or(0))?;
    let ranks = call.keys.entry(key).read_collection(KIND, |all| {
        let stream = &Stream::new(*all);
        // No consumer has the number 0.
        let consumer = consumer
            .first()
            .map(|name| books::consumer_number(stream, group, name).unwrap_or(0));
        books::pending_ranks(stream, (group, consumer), ids)
    })?;
    let ranks = ranks.filter(|_| count > 0).unwrap_or_default();
    call.keys.expect_work(
        LOOKUP_WORK
            * if idle_ms > 0 {
                ranks.len()
            } else {
                ranks.len().min(count)
            },
    )?;
    let (mut chosen, mut owner) = (Vec::with_capacity(count.min(16)), (0, Vec::new()));
    steps::for_each(call, key, ranks, |stream, rank, _| {
        chosen.extend(
            books::pending_at(stream, group, rank).filter(|one| one.is_idle(idle_ms, now_ms)),
        );
        chosen.len() < count
    })?;
    call.reply.array(chosen.len());
    steps::for_each(call, key, &chosen, |stream, one, reply| {
        reply.array(4);
        one.id.reply(reply);
        if owner.0 != one.consumer {
            owner = (
                one.consumer,
                books::consumer_name(stream, group, one.consumer),
            );
        }
        reply.bulk(&owner.1);
        reply_number(now_ms.saturating_sub(one.delivered_ms), reply);
        reply_number(one.deliveries_count, reply);
        true
    })?;
    call.keys.free(chosen)
}

fn summarize(call: &mut Call<'_>) -> Replied {
    let (key, group) = (
        call.args[1],
        require_group(call, call.args[1], call.args[2], "")?.number,
    );
    let bytes = peek(call, key, |stream| books::reply_bytes(stream, group, 0))?;
    call.reserve_reply(key, bytes.unwrap_or(0))?;
    reply_from(call, key, |stream, reply| {
        let ranks = books::all_pending(stream, (group, None));
        reply.array(4);
        reply.integer(length(ranks.len()));
        if ranks.is_empty() {
            reply.null();
            reply.null();
            return reply.null_array();
        }
        for rank in [ranks.start, ranks.end - 1] {
            books::pending_id(stream, rank).reply(reply);
        }
        let counts = books::consumers(stream, group).into_iter().map(|one| {
            (
                books::all_pending(stream, (group, Some(one.number))).len(),
                one.name,
            )
        });
        let counts: Vec<_> = counts.filter(|(count, _)| *count > 0).collect();
        reply.array(counts.len());
        for (count, name) in counts {
            reply.array(2);
            reply.bulk(&name);
            reply.bulk(itoa::Buffer::new().format(count).as_bytes());
        }
    })
    .map(drop)
}

impl Pending {
    pub(super) fn is_idle(&self, idle_ms: i64, now_ms: u64) -> bool {
        idle_ms <= 0 || now_ms.saturating_sub(self.delivered_ms) >= idle_ms.cast_unsigned()
    }
}

/// What XCLAIM and XAUTOCLAIM do with an entry.
struct Claim<'a> {
    key: &'a [u8],
    /// The number of the group, and the name of the consumer.
    reader: (u32, &'a [u8]),
    idle_ms: i64,
    now_ms: u64,
    delivered_ms: u64,
    deliveries_count: Option<u64>,
    /// An entry that is not pending becomes so.
    is_forced: bool,
    has_only_ids: bool,
}

fn integer_or(text: &[u8], error: &'static str) -> Parsed<i64> {
    parse_i64(text).ok_or(CommandError::Other(error))
}

impl<'a> Claim<'a> {
    fn new(call: &Call<'a>, idle_error: &'static str) -> Parsed<Self> {
        Ok(Self {
            key: call.args[1],
            reader: (0, call.args[3]),
            idle_ms: integer_or(call.args[4], idle_error)?,
            now_ms: now_ms(call),
            delivered_ms: now_ms(call),
            deliveries_count: None,
            is_forced: false,
            has_only_ids: false,
        })
    }

    /// Makes room for a reply with these entries, and claims them. A deleted one is no longer pending. Returns those that were due,
    /// and how many were dealt with: fewer than all if memory has run out, since the consumer must learn what it has got.
    fn apply(
        &self,
        call: &mut Call<'_>,
        (entries, bytes): (&[Located], usize),
    ) -> Parsed<(Vec<Located>, usize)> {
        let (key, group) = (self.key, self.reader.0);
        call.reserve_reply(key, bytes)?;
        let (mut claimed, mut consumer, mut is_new) = (Vec::with_capacity(entries.len()), 0, false);
        let is_due = |old: Option<Pending>| {
            old.map_or(self.is_forced, |old| old.is_idle(self.idle_ms, self.now_ms))
        };
        // Returns whether the entry has changed.
        let mut claim = |edit: Edit<'_, '_, '_>, entry: Located| -> Parsed<bool> {
            let id = entry.id;
            if !entry.exists() {
                return Ok(books::acknowledge(edit, group, id));
            }
            if claimed.is_empty() && is_due(books::pending(&Stream::new(edit.view()), group, id)) {
                (consumer, is_new) =
                    books::put_consumer(edit, self.reader, self.now_ms, Some(self.now_ms))?;
            }
            let is_claimed = Pending::update(edit, (group, id), |old| {
                let counted = old
                    .map_or(1, |old| old.deliveries_count)
                    .saturating_add((!self.has_only_ids).into());
                is_due(old).then_some(Pending {
                    id,
                    delivered_ms: self.delivered_ms,
                    deliveries_count: self.deliveries_count.unwrap_or(counted),
                    consumer,
                })
            });
            if is_claimed.is_err() && claimed.is_empty() && std::mem::take(&mut is_new) {
                books::remove_consumer(edit, self.reader, consumer);
            }
            let is_claimed = is_claimed?;
            claimed.extend(is_claimed.then_some(entry));
            Ok(is_claimed)
        };
        let (mut done_count, mut has_changed) = (0, false);
        (call.keys.in_place(key, KIND, None)).for_each(
            entries.iter().enumerate(),
            |edit, (index, &entry)| {
                match (index == done_count).then(|| claim(edit, entry)) {
                    Some(Ok(is_changed)) => {
                        (done_count, has_changed) = (index + 1, has_changed | is_changed);
                    }
                    Some(Err(error)) if !has_changed => return Err(error),
                    _ => {}
                }
                Ok(())
            },
        )?;
        if is_new {
            call.keys.entry(key).report(KeyEvent::XGroupCreateConsumer);
        } else if claimed.is_empty() {
            match read::mark_seen(call, key, call.args[2], self.reader.1) {
                Err(CommandError::OutOfMemory) if has_changed => {}
                other => other?,
            }
        }
        if self.delivered_ms < self.now_ms {
            call.keys.wake_readers(key);
        }
        Ok((claimed, done_count))
    }

    fn reply(&self, call: &mut Call<'_>, entries: &[Located]) -> Replied {
        if self.has_only_ids || !steps::reply_named(call, self.key, entries)? {
            reply_ids(call, entries)?;
        }
        Ok(())
    }
}

fn reply_ids(call: &mut Call<'_>, entries: &[Located]) -> Replied {
    call.reply.array(entries.len());
    call.keys
        .for_each(entries, |entry| entry.id.reply(call.reply))
}

fn claim_named(call: &mut Call<'_>) -> Replied {
    let group = require_group(call, call.args[1], call.args[2], "")?;
    let mut claim = Claim::new(call, "Invalid min-idle-time argument for XCLAIM")?;
    claim.reader.0 = group.number;
    let ids: Vec<_> = call.args[5..]
        .iter()
        .map_while(|text| Id::parse(text).ok())
        .collect();
    let (mut options, mut last_id, now_ms) = (&call.args[5 + ids.len()..], Id::ZERO, claim.now_ms);
    let past = |ms: i64| u64::try_from(ms).map_or(now_ms, |ms| ms.min(now_ms));
    while let Some(name) = options.split_off_first() {
        match options.first() {
            _ if is(name, b"FORCE") => claim.is_forced = true,
            _ if is(name, b"JUSTID") => claim.has_only_ids = true,
            Some(value) if is(name, b"IDLE") => {
                let idle_ms = integer_or(value, "Invalid IDLE option argument for XCLAIM")?;
                claim.delivered_ms = past(now_ms.cast_signed().saturating_sub(idle_ms));
            }
            Some(value) if is(name, b"TIME") => {
                claim.delivered_ms = past(integer_or(
                    value,
                    "Invalid TIME option argument for XCLAIM",
                )?);
            }
            Some(value) if is(name, b"RETRYCOUNT") => {
                claim.deliveries_count =
                    integer_or(value, "Invalid RETRYCOUNT option argument for XCLAIM")?
                        .try_into()
                        .ok();
            }
            Some(value) if is(name, b"LASTID") => last_id = Id::parse(value)?,
            _ => {
                return Err(CommandError::acl(
                    "Unrecognized XCLAIM option '",
                    name,
                    b"'",
                ));
            }
        }
        if !is(name, b"FORCE") && !is(name, b"JUSTID") {
            options.split_off_first();
        }
    }
    let (entries, bytes) = steps::locate(call, claim.key, ids.into_iter(), |_, id| id)?;
    let (claimed, _) = claim.apply(call, (&entries, bytes))?;
    // This comes last, since it takes no memory.
    if last_id > group.last_id {
        let name = call.args[2];
        edit(call, claim.key, None, |edit| {
            books::put_group(edit, name, (last_id, group.read_count))
        })?;
    }
    claim.reply(call, &claimed)
}

fn claim_idle(call: &mut Call<'_>) -> Replied {
    let mut claim = Claim::new(call, "Invalid min-idle-time argument for XAUTOCLAIM")?;
    let (start, mut count, mut options) = (
        Id::parse_start(call.args[5])?,
        CLAIMED_COUNT,
        &call.args[6..],
    );
    while let Some(name) = options.split_off_first() {
        if is(name, b"JUSTID") {
            claim.has_only_ids = true;
        } else {
            let value = options
                .split_off_first()
                .filter(|_| is(name, b"COUNT"))
                .ok_or(CommandError::Syntax)?;
            let given = parse_i64(value).filter(|count| (1..=i64::MAX / 16).contains(count));
            count = given
                .and_then(|count| count.try_into().ok())
                .ok_or(CommandError::Other("COUNT must be > 0"))?;
        }
    }
    claim.reader.0 = require_group(call, claim.key, call.args[2], "")?.number;
    let (mut chosen, mut deleted) = (Vec::with_capacity(count.min(CLAIMED_COUNT)), Vec::new());
    let (mut bytes, mut last, mut templates) = (0, None, None);
    let ranks = peek(call, claim.key, |stream| {
        books::pending_ranks(stream, (claim.reader.0, None), start..=Id::MAX)
    })?
    .unwrap_or_default();
    let (attempts_max, mut next) = (count * ATTEMPTS_PER_CLAIM, Id::ZERO);
    call.keys.expect_work(2 * ranks.len().min(attempts_max))?;
    steps::for_each(
        call,
        claim.key,
        ranks.enumerate(),
        |stream, (attempt, rank), _| {
            let Some(one) = books::pending_at(stream, claim.reader.0, rank) else {
                return true;
            };
            if chosen.len() == count || attempt == attempts_max {
                next = one.id;
                return false;
            }
            let (entry, entry_bytes) = stream.locate(
                one.id,
                last.as_ref(),
                templates.get_or_insert_with(|| stream.templates()),
            );
            if !entry.exists() || one.is_idle(claim.idle_ms, claim.now_ms) {
                chosen.push(entry);
                bytes += entry_bytes;
            }
            deleted.extend((!entry.exists()).then_some(entry));
            last = Some(entry);
            true
        },
    )?;
    let (claimed, done_count) = claim.apply(call, (&chosen, bytes))?;
    if let Some(first_left) = chosen.get(done_count) {
        next = first_left.id;
        deleted.retain(|entry| entry.id < next);
    }
    call.reply.array(3);
    next.reply(call.reply);
    claim.reply(call, &claimed)?;
    reply_ids(call, &deleted)
}
