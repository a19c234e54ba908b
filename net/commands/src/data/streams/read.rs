//! XREAD and XREADGROUP.

use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::Direction;
use fulmar_shard::Time;

use super::books::Pending;
use super::entry::Entry;
use super::*;
use crate::table::{Blocking, Division};

/// Where the search for the word STREAMS begins, without a group and with one.
const SEARCHED_FROM: [u8; 2] = [1, 4];

/// A consumer that gets nothing is marked as seen at most this often, since that is a write.
const SEEN_MS: u64 = 50;
const IN_XREADGROUP: &str = " in XREADGROUP with GROUP option";

const fn behind_streams(from: u8) -> Keys {
    Keys::One(KeySpec::half(from, &["RO", "access"]).behind("STREAMS"))
}

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    read(("xread", -4), Group::Stream, Flags::BLOCKING, behind_streams(SEARCHED_FROM[0]), |call| execute(call, false))
        .syntax("[COUNT count] [BLOCK timeout-ms] STREAMS key... (id|$)...")
        .blocks(|args| Ok(Read::parse(args, false)?.blocking))
        .docs("5.0.0", "O(log² N + count) for each stream", "Read the entries behind an id, or wait for some"),
    write(("xreadgroup", -7), Group::Stream, Flags::BLOCKING, Repeat::Never, behind_streams(SEARCHED_FROM[1]),
        |call| execute(call, true))
        .syntax("GROUP group consumer [COUNT count] [BLOCK timeout-ms] [CLAIM idle-ms] [NOACK] STREAMS key... (id|>)...")
        .blocks(|args| Ok(Read::parse(args, true)?.blocking))
        .replies_with_data()
        .docs("5.0.0", "O(log² N) for each entry", "Give a consumer new entries of its group, or its pending ones again"),
];

/// The arguments.
struct Read<'a> {
    keys: &'a [&'a [u8]],
    ids: &'a [&'a [u8]],
    count: usize,
    /// The names of a group and a consumer.
    reader: Option<(&'a [u8], &'a [u8])>,
    needs_acknowledgements: bool,
    /// Pending entries that have been idle for this long come before new ones.
    claim_ms: Option<u64>,
    blocking: Option<Blocking>,
}

/// What is read of one stream.
enum Part {
    /// Up to this many entries behind an id, after those that were claimed.
    New(Id, usize, Vec<Pending>),
    /// A consumer's pending entries.
    Again(Vec<Id>),
}

impl<'a> Read<'a> {
    fn parse(args: &'a [&'a [u8]], is_group: bool) -> Parsed<Self> {
        let (mut count, mut reader, mut needs_acknowledgements, mut timeout_ms) =
            (0, None, true, None);
        let only_in_group = |word: &str| match is_group {
            true => Ok(()),
            false => Err(CommandError::script(format!(
                "ERR The {word} option is only supported by XREADGROUP. You called XREAD instead."
            ))),
        };
        let (mut rest, mut claim_ms) = (&args[1..], None);
        let streams = loop {
            rest = match *rest {
                [name, ref streams @ ..] if is(name, b"STREAMS") && !streams.is_empty() => {
                    break streams;
                }
                [name, value, ref rest @ ..] if is(name, b"BLOCK") => {
                    let ms = parse_i64(value).ok_or(CommandError::Other(
                        "timeout is not an integer or out of range",
                    ))?;
                    timeout_ms = Some(
                        u64::try_from(ms)
                            .map_err(|_| CommandError::Other("timeout is negative"))?,
                    );
                    rest
                }
                [name, value, ref rest @ ..] if is(name, b"COUNT") => {
                    count = count_or_zero(value)?;
                    rest
                }
                [name, group, consumer, ref rest @ ..] if is(name, b"GROUP") => {
                    reader = only_in_group("GROUP").map(|()| Some((group, consumer)))?;
                    rest
                }
                [name, value, ref rest @ ..] if is(name, b"CLAIM") => {
                    only_in_group("CLAIM")?;
                    let ms = parse_i64(value).ok_or(CommandError::Other(
                        "min-idle-time is not an integer or out of range",
                    ))?;
                    claim_ms = Some(u64::try_from(ms).map_err(|_| {
                        CommandError::Other("min-idle-time must be a positive integer")
                    })?);
                    rest
                }
                [name, ref rest @ ..] if is(name, b"NOACK") => {
                    needs_acknowledgements = only_in_group("NOACK").map(|()| false)?;
                    rest
                }
                _ => return Err(CommandError::Syntax),
            };
        };
        let ((keys, ids), first) = (
            streams.split_at(streams.len() / 2),
            args.len() - streams.len(),
        );
        // The shards that are held are those behind the first such word, even if that is a name.
        let searched = args.get(SEARCHED_FROM[usize::from(is_group)].into()..first - 1);
        if keys.len() != ids.len() {
            let text = "Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.";
            return Err(CommandError::Other(text));
        } else if is_group && reader.is_none() {
            return Err(CommandError::Other("Missing GROUP option for XREADGROUP"));
        } else if searched.is_none_or(|words| words.iter().any(|word| is(word, b"STREAMS"))) {
            return Err(CommandError::Syntax);
        }
        Ok(Self {
            keys,
            ids,
            count: if count == 0 { usize::MAX } else { count },
            reader,
            needs_acknowledgements,
            claim_ms,
            blocking: timeout_ms.map(|ms| Blocking {
                keys: first..first + keys.len(),
                division: Division::None,
                timeout_ms: Some(ms).filter(|&ms| ms > 0),
            }),
        })
    }

    /// The id behind which a stream is read; `None` for a group's new entries.
    fn start(&self, call: &mut Call<'_>, key: &[u8], text: &[u8]) -> Parsed<Option<Id>> {
        // One that has waited goes on with that, whatever its key has by now.
        if self.reader.is_none() && !call.keys.is_turn(key, KIND) {
            return Id::parse(text).map(Some);
        }
        let ends = peek(call, key, |stream| {
            (stream.header().last_id, stream.top_id())
        })?
        .unwrap_or_default();
        if let Some((group, _)) = self.reader {
            require_group(call, key, group, IN_XREADGROUP)?;
        }
        match (text, self.reader) {
            (b">", Some(_)) => Ok(None),
            (b"$", None) => Ok(Some(ends.0)),
            (b"+", None) => Ok(Some(
                ends.1.map_or(ends.0, |top| Id(top.0.saturating_sub(1))),
            )),
            (b"$", _) => Err(CommandError::Other(
                "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
                 specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
            )),
            (b">", _) => Err(CommandError::Other(
                "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            _ => Id::parse(text)
                .map(|id| Some(id).filter(|&id| id != Id::MAX || self.reader.is_none())),
        }
    }

    /// What a stream has for it, and about the size of that in a reply.
    fn choose(&self, stream: &Stream<'_>, start: Option<Id>, now_ms: u64) -> Option<(Part, usize)> {
        let behind = match (self.reader, start) {
            (Some((group, consumer)), Some(start)) => {
                let group = books::group(stream, group)?.number;
                let owner = books::consumer_number(stream, group, consumer)
                    .map(|consumer| (group, Some(consumer)));
                let ranks = owner
                    .zip(start.next())
                    .map(|(owner, first)| books::pending_ranks(stream, owner, first..=Id::MAX));
                let ids: Vec<_> = ranks
                    .unwrap_or_default()
                    .take(self.count)
                    .map(|rank| books::pending_id(stream, rank))
                    .collect();
                let bytes = stream.reply_bytes_of_named(&ids);
                return Some((Part::Again(ids), bytes));
            }
            (Some((group, _)), None) => books::group(stream, group)?.last_id,
            (None, start) => start?,
        };
        let claimed = self
            .claim_ms
            .map_or_else(Vec::new, |ms| self.oldest_pending(stream, ms, now_ms));
        let ranks = stream.ranks_behind(behind, self.count - claimed.len());
        if ranks.is_empty() && claimed.is_empty() {
            return None;
        }
        let claimed_bytes = self.claim_ms.map_or(0, |_| {
            stream.reply_bytes_of_named(&Vec::from_iter(claimed.iter().map(|one| one.id)))
        });
        Some((
            Part::New(behind, ranks.len(), claimed),
            claimed_bytes + stream.reply_bytes(ranks),
        ))
    }

    /// The group's entries that have been idle for the longest, and for at least `idle_ms`. Deleted ones are left out.
    fn oldest_pending(&self, stream: &Stream<'_>, idle_ms: u64, now_ms: u64) -> Vec<Pending> {
        let mut all = Vec::new();
        if let Some(group) = self.reader.and_then(|(name, _)| books::group(stream, name)) {
            books::visit_pending(stream, group.number, |one| {
                all.extend(one.is_idle(idle_ms.cast_signed(), now_ms).then_some(one));
            });
        }
        all.sort_by_key(|one| one.delivered_ms);
        all.into_iter()
            .filter(|one| stream.rank_of(one.id).is_some())
            .take(self.count)
            .collect()
    }

    /// Waits for entries; false if that is not possible.
    fn wait(self, call: &mut Call<'_>, resolved: String) -> bool {
        let (Some(claim_ms), Some(_), now_ms) = (self.claim_ms, &self.blocking, now_ms(call))
        else {
            return call.keys.wait_for_entries(
                self.keys,
                self.reader.map(|(group, _)| group),
                resolved,
            );
        };
        let first = Self { count: 1, ..self };
        let oldest = first.keys.iter().filter_map(|key| {
            peek(call, key, |stream| first.oldest_pending(stream, 0, now_ms))
                .ok()??
                .pop()
        });
        let idle_ms = oldest
            .map(|one| now_ms.saturating_sub(one.delivered_ms))
            .max()
            .unwrap_or(0);
        let due = Time(call.keys.now().time.0 + claim_ms.saturating_sub(idle_ms));
        call.keys.wait_for_write(first.keys, due)
    }

    /// Notes in a group's records that its consumer gets a part, which is cut short if memory runs out.
    fn deliver(&self, call: &mut Call<'_>, key: &[u8], part: &mut Part) -> Replied {
        let (Some((name, consumer)), now_ms) = (self.reader, now_ms(call)) else {
            return Ok(());
        };
        // Reserving memory may have evicted it.
        let mut group = require_group(call, key, name, IN_XREADGROUP)?;
        let is_new = edit(call, key, None, |edit| {
            let is_active = matches!(part, Part::New(.., claimed) if self.needs_acknowledgements || !claimed.is_empty());
            let (consumer, is_new) = books::put_consumer(
                edit,
                (group.number, consumer),
                now_ms,
                is_active.then_some(now_ms),
            )?;
            let (count, claimed) = match part {
                Part::Again(ids) => {
                    return deliver_again(edit, group.number, ids, now_ms).map(|()| is_new);
                }
                Part::New(behind, count, claimed) => {
                    *behind = group.last_id;
                    (count, claimed)
                }
            };
            claimed.retain(|one| {
                let deliveries_count = one.deliveries_count.saturating_add(1);
                Pending {
                    id: one.id,
                    delivered_ms: now_ms,
                    deliveries_count,
                    consumer,
                }
                .store(edit, group.number)
                .is_ok()
            });
            let stream = Stream::new(edit.view());
            let ids: Vec<_> = stream
                .ranks_behind(group.last_id, *count)
                .map(|rank| stream.id_at(rank))
                .collect();
            *count = 0;
            for id in ids {
                let pending = Pending {
                    id,
                    delivered_ms: now_ms,
                    deliveries_count: 1,
                    consumer,
                };
                match self
                    .needs_acknowledgements
                    .then(|| pending.store(edit, group.number))
                {
                    Some(Err(error)) if *count == 0 && claimed.is_empty() => return Err(error),
                    Some(Err(_)) => break,
                    _ => *count += 1,
                }
                group.deliver(id, &Stream::new(edit.view()));
            }
            books::put_group(edit, name, (group.last_id, group.read_count)).map(|_| is_new)
        })?;
        if is_new {
            call.keys.entry(key).report(KeyEvent::XGroupCreateConsumer);
        }
        Ok(())
    }

    /// Replies if a stream has something. Otherwise returns the ids that its next attempt must use.
    fn attempt(&self, call: &mut Call<'_>) -> Parsed<Option<String>> {
        let now_ms = now_ms(call);
        let starts =
            (self.keys.iter().zip(self.ids)).map(|(key, text)| self.start(call, key, text));
        let (starts, mut parts, mut failure) =
            (starts.collect::<Parsed<Vec<_>>>()?, Vec::new(), None);
        for (&key, &start) in self.keys.iter().zip(&starts) {
            let Some((mut part, bytes)) =
                peek(call, key, |stream| self.choose(stream, start, now_ms))
                    .ok()
                    .flatten()
                    .flatten()
            else {
                failure = self
                    .reader
                    .and_then(|(group, name)| mark_seen(call, key, group, name).err())
                    .or(failure);
                continue;
            };
            // What other streams have delivered must reach the client, so one that fails is only left out.
            match (call.reserve_reply(key, bytes)).and_then(|()| self.deliver(call, key, &mut part))
            {
                Ok(()) if matches!(&part, Part::New(_, 0, claimed) if claimed.is_empty()) => {}
                Ok(()) => parts.push((key, part)),
                Err(error) => failure = Some(error),
            }
        }
        if parts.is_empty() {
            let resolved = starts.iter().flatten().map(|id| format!("{id} "));
            return failure.map_or_else(|| Ok(Some(resolved.collect())), Err);
        }
        let is_map = call.reply.nests_pairs();
        match is_map {
            true => call.reply.map(parts.len()),
            false => call.reply.array(parts.len()),
        }
        for (key, part) in parts {
            if !is_map {
                call.reply.array(2);
            }
            call.reply.bulk(key);
            if !reply_from(call, key, |stream, reply| {
                part.reply(stream, self.claim_ms.map(|_| now_ms), reply);
            })? {
                call.reply.array(0);
            }
        }
        Ok(None)
    }
}

/// Records that a consumer has asked for entries in vain. It exists from then on.
pub(super) fn mark_seen(call: &mut Call<'_>, key: &[u8], group: &[u8], name: &[u8]) -> Replied {
    let (group, now_ms) = (
        require_group(call, key, group, IN_XREADGROUP)?.number,
        now_ms(call),
    );
    let put =
        |edit: Edit<'_, '_, '_>| books::put_consumer(edit, (group, name), now_ms, None).map(drop);
    match peek(call, key, |stream| books::consumer(stream, group, name))?.flatten() {
        None => edit(call, key, KeyEvent::XGroupCreateConsumer, put)?,
        Some(consumer) if consumer.seen_ms.abs_diff(now_ms) < SEEN_MS => {}
        // A full server lets its consumers wait all the same.
        Some(_) => {
            _ = edit(call, key, None, |edit| {
                edit.count_as_annotation();
                put(edit)
            });
        }
    }
    Ok(())
}

fn deliver_again(edit: Edit<'_, '_, '_>, group: u32, ids: &[Id], now_ms: u64) -> Replied {
    for &id in ids {
        let stream = Stream::new(edit.view());
        if let Some(mut pending) = stream
            .rank_of(id)
            .and_then(|_| books::pending(&stream, group, id))
        {
            (pending.delivered_ms, pending.deliveries_count) =
                (now_ms, pending.deliveries_count.saturating_add(1));
            pending.store(edit, group)?;
        }
    }
    Ok(())
}

impl Part {
    /// With the time of a claim, each entry comes with its idle time and its earlier deliveries.
    fn reply(&self, stream: &Stream<'_>, claimed_ms: Option<u64>, reply: &mut dyn ValueSink) {
        match (self, claimed_ms) {
            (Self::New(behind, count, claimed), Some(now_ms)) => {
                let old = claimed.iter().filter_map(|one| {
                    Some((
                        stream.rank_of(one.id)?,
                        now_ms.saturating_sub(one.delivered_ms),
                        one.deliveries_count,
                    ))
                });
                let all: Vec<_> = old
                    .chain(
                        stream
                            .ranks_behind(*behind, *count)
                            .map(|rank| (rank, 0, 0)),
                    )
                    .collect();
                let templates = stream.templates();
                reply.array(all.len());
                for (rank, idle_ms, deliveries_count) in all {
                    reply.array(4);
                    Entry::decode(&stream.record_at(rank)).reply_content(&templates, reply);
                    reply_number(idle_ms, reply);
                    reply_number(deliveries_count, reply);
                }
            }
            (&Self::New(behind, count, _), None) => stream.reply_entries(
                stream.ranks_behind(behind, count),
                Direction::Forward,
                reply,
            ),
            (Self::Again(ids), _) => stream.reply_named(ids, reply),
        }
    }
}

fn execute(call: &mut Call<'_>, is_group: bool) -> Replied {
    let read = Read::parse(call.args, is_group)?;
    match read.attempt(call) {
        Ok(Some(resolved)) => {
            if !read.wait(call, resolved) {
                call.reply.null_array();
            }
            Ok(())
        }
        ended => {
            call.keys.stop_waiting(read.keys);
            ended.map(drop)
        }
    }
}
