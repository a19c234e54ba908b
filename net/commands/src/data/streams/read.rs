//! XREAD and XREADGROUP.

use std::cell::Cell;

use fulmar_protocol::command::number::parse_i64;
use fulmar_shard::Direction;
use fulmar_shard::LEASED_BYTES_MIN;
use fulmar_shard::Target;
use fulmar_shard::Time;

use super::books::Pending;
use super::entry::Entry;
use super::steps::{self, LOOKUP_WORK};
use super::stream::Located;
use super::*;
use crate::data::reserve_per_key;
use crate::data::steps::Pause;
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
        .docs("5.0.0", "O(log² N + count) for each stream", "Read the entries after an id, or wait for new entries"),
    write(("xreadgroup", -7), Group::Stream, Flags::BLOCKING, Repeat::Never, behind_streams(SEARCHED_FROM[1]),
        |call| execute(call, true))
        .syntax("GROUP group consumer [COUNT count] [BLOCK timeout-ms] [CLAIM idle-ms] [NOACK] STREAMS key... (id|>)...")
        .blocks(|args| Ok(Read::parse(args, true)?.blocking))
        .replies_with_data()
        .docs("5.0.0", "O(log² N) for each entry", "Deliver new entries to a group's consumer, or redeliver its pending entries"),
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
    /// Of the pending entries that it has found too young for that.
    longest_idle_ms: Cell<u64>,
    blocking: Option<Blocking>,
}

/// What is read of one stream.
enum Part {
    /// Up to this many entries behind an id, after those that were claimed.
    New(Id, usize, Vec<Pending>),
    /// A consumer's pending entries.
    Again(Vec<Located>),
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
            longest_idle_ms: Cell::new(0),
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
            return match text {
                b"+" => Ok(Some(Id::MAX)),
                _ => Id::parse(text).map(Some),
            };
        }
        let ends = match self.reader {
            Some((group, _)) => require_group(call, key, group, IN_XREADGROUP).map(|_| None)?,
            None => peek(call, key, |stream| {
                matches!(text, b"$" | b"+").then(|| (stream.header().last_id, stream.top_id()))
            })?
            .flatten(),
        }
        .unwrap_or_default();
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
    fn choose(
        &self,
        call: &mut Call<'_>,
        key: &[u8],
        start: Option<Id>,
    ) -> Parsed<Option<(Part, usize)>> {
        if let (Some(reader), Some(start)) = (self.reader, start) {
            return self.choose_again(call, key, reader, start);
        }
        let claimed = self
            .claim_ms
            .map_or(Ok(Vec::new()), |ms| self.oldest_pending(call, key, ms))?;
        let (_, claimed_bytes) = steps::locate(call, key, claimed.iter(), |_, one| one.id)?;
        let chosen = peek(call, key, |stream| {
            let behind = match self.reader {
                Some((group, _)) => books::group(stream, group)?.last_id,
                None => start?,
            };
            let ranks = stream.ranks_behind(behind, self.count - claimed.len());
            if ranks.is_empty() && claimed.is_empty() {
                return None;
            }
            Some((
                Part::New(behind, ranks.len(), claimed),
                claimed_bytes + stream.reply_bytes(ranks),
            ))
        });
        Ok(chosen.ok().flatten().flatten())
    }

    fn choose_again(
        &self,
        call: &mut Call<'_>,
        key: &[u8],
        (group, consumer): (&[u8], &[u8]),
        start: Id,
    ) -> Parsed<Option<(Part, usize)>> {
        let ranks = peek(call, key, |stream| {
            let group = books::group(stream, group)?.number;
            let owner = (
                group,
                Some(books::consumer_number(stream, group, consumer)?),
            );
            Some(books::pending_ranks(stream, owner, start.next()?..=Id::MAX))
        })?;
        let Some(ranks) = ranks else { return Ok(None) };
        let (entries, bytes) = steps::locate(
            call,
            key,
            ranks.unwrap_or_default().take(self.count),
            books::pending_id,
        )?;
        Ok(Some((Part::Again(entries), bytes)))
    }

    /// To be called before the first write.
    fn expect_work(&self, call: &mut Call<'_>, starts: &[Option<Id>]) -> Replied {
        // A long command can't wait, and whether this one has to is not known yet.
        for key in self
            .keys
            .iter()
            .filter(|_| self.claim_ms.is_some() && self.blocking.is_none())
        {
            let count = peek(call, key, |stream| self.pending_in(stream))?
                .flatten()
                .map_or(0, |(_, ranks)| ranks.len());
            call.keys
                .expect_work(count / 8 + count.min(self.count) * 2 * LOOKUP_WORK)?;
        }
        let work_of = |count: usize| {
            if self.reader.is_some() {
                count.saturating_mul(2 * LOOKUP_WORK)
            } else {
                count / 4
            }
        };
        // The number of all records is a bound that needs no search.
        let bounds = self.keys.iter().map(|key| {
            call.keys
                .peek_again(key, |all| all.len().min(self.count))
                .unwrap_or(0)
        });
        let work_max = work_of(bounds.sum());
        if call.keys.expect_work(work_max).is_ok() {
            return Ok(());
        }
        let count_in = |stream: &Stream<'_>, start: Option<Id>| {
            let Some((name, _)) = self.reader else {
                return Some(stream.ranks_behind(start?, self.count).len());
            };
            let group = books::group(stream, name)?;
            Some(match start {
                Some(_) => books::all_pending(stream, (group.number, None))
                    .len()
                    .min(self.count),
                None => stream.ranks_behind(group.last_id, self.count).len(),
            })
        };
        let counts = self.keys.iter().zip(starts).filter_map(|(key, &start)| {
            peek(call, key, |stream| count_in(stream, start)).ok()??
        });
        let work = work_of(counts.sum());
        call.keys.expect_work(work)
    }

    /// The group's entries that have been idle for the longest, and for at least `idle_ms`. Deleted ones are left out.
    fn oldest_pending(
        &self,
        call: &mut Call<'_>,
        key: &[u8],
        idle_ms: u64,
    ) -> Parsed<Vec<Pending>> {
        let (now_ms, mut idle, mut oldest) = (now_ms(call), Vec::new(), Vec::new());
        let Some((group, ranks)) = peek(call, key, |stream| self.pending_in(stream))?.flatten()
        else {
            return Ok(oldest);
        };
        let decode = books::decode_pending(group);
        call.keys
            .visit(key, (ranks, Direction::Forward), |record| {
                match decode(&record.name.bytes()) {
                    one if one.is_idle(idle_ms.cast_signed(), now_ms) => idle.push(one),
                    one => (self.longest_idle_ms)
                        .update(|ms| ms.max(now_ms.saturating_sub(one.delivered_ms))),
                }
                true
            })?;
        call.keys.sort(&mut idle, |one, other| {
            one.delivered_ms.cmp(&other.delivered_ms)
        })?;
        steps::for_each(call, key, &idle, |stream, &one, _| {
            oldest.extend(stream.rank_of(one.id).map(|_| one));
            oldest.len() < self.count
        })?;
        call.keys.free(idle).map(|()| oldest)
    }

    /// The number of its group, and the ranks of that group's pending entries.
    fn pending_in(&self, stream: &Stream<'_>) -> Option<(u32, std::ops::Range<usize>)> {
        let group = books::group(stream, self.reader?.0)?.number;
        Some((group, books::all_pending(stream, (group, None))))
    }

    /// Waits for entries; false if that is not possible.
    fn wait(self, call: &mut Call<'_>, resolved: String) -> bool {
        let claims = self.claim_ms.map(|claim_ms| {
            let left_ms = claim_ms.saturating_sub(self.longest_idle_ms.get());
            (
                claim_ms,
                Time(call.keys.now().time.0.saturating_add(left_ms)),
            )
        });
        let group = self.reader.map(|(group, _)| group);
        call.keys
            .wait_for_entries(self.keys, group, claims, resolved)
    }

    /// Notes in a group's records that its consumer gets a part, which is cut short if memory runs out.
    fn deliver(&self, call: &mut Call<'_>, key: &[u8], part: &mut Part) -> Replied {
        let (Some((name, consumer)), now_ms) = (self.reader, now_ms(call)) else {
            return Ok(());
        };
        // Reserving memory may have evicted it.
        let mut group = require_group(call, key, name, IN_XREADGROUP)?;
        let is_active = matches!(part, Part::New(.., claimed) if self.needs_acknowledgements || !claimed.is_empty());
        let (mut known, mut done_count, mut is_new) = (None, 0, false);
        if let Part::New(behind, ..) = part {
            *behind = group.last_id;
        }
        call.keys.in_place(key, KIND, None).repeat(|edit| {
            if known.is_none() {
                let put = books::put_consumer(
                    edit,
                    (group.number, consumer),
                    now_ms,
                    is_active.then_some(now_ms),
                )?;
                (known, is_new) = (Some(put.0), put.1);
            }
            let delivery = Pending {
                id: Id::ZERO,
                delivered_ms: now_ms,
                deliveries_count: 1,
                consumer: known.unwrap_or_default(),
            };
            let goes_on = self.deliver_some(edit, (part, &mut done_count), &mut group, delivery);
            // It fails only before the first entry.
            if goes_on.is_err() && is_new {
                books::remove_consumer(edit, (group.number, consumer), delivery.consumer);
            }
            let goes_on = goes_on?;
            if !goes_on && matches!(part, Part::New(..)) {
                books::put_group(edit, name, (group.last_id, group.read_count))?;
            }
            Ok(goes_on)
        })?;
        if is_new {
            call.keys.entry(key).report(KeyEvent::XGroupCreateConsumer);
        }
        Ok(())
    }

    /// Records the next few entries of a part, behind the first `done_count`; true if more are left. Without memory the part ends there.
    fn deliver_some(
        &self,
        edit: Edit<'_, '_, '_>,
        (part, done_count): (&mut Part, &mut usize),
        group: &mut books::Group,
        delivery: Pending,
    ) -> Parsed<bool> {
        const FEW: usize = 16;
        let (count, claimed) = match part {
            Part::New(_, count, claimed) => (count, claimed),
            Part::Again(ids) => {
                let end = ids.len().min(*done_count + 1);
                deliver_again(
                    edit,
                    group.number,
                    &ids[std::mem::replace(done_count, end)..end],
                    delivery.delivered_ms,
                )?;
                return Ok(end < ids.len());
            }
        };
        if let Some(one) = claimed.get(*done_count) {
            match (Pending {
                id: one.id,
                deliveries_count: one.deliveries_count.saturating_add(1),
                ..delivery
            })
            .store(edit, group.number)
            {
                Ok(()) => *done_count += 1,
                Err(_) => claimed.truncate(*done_count),
            }
            return Ok(true);
        }
        let (stream, left_count) = (
            Stream::new(edit.view()),
            claimed.len() + *count - *done_count,
        );
        let ids: Vec<_> = stream
            .ranks_behind(group.last_id, left_count.min(FEW))
            .map(|rank| stream.id_at(rank))
            .collect();
        let mut goes_on = ids.len() == FEW;
        for id in ids {
            match self
                .needs_acknowledgements
                .then(|| Pending { id, ..delivery }.store(edit, group.number))
            {
                Some(Err(error)) if *done_count == 0 => return Err(error),
                Some(Err(_)) => {
                    goes_on = false;
                    break;
                }
                _ => *done_count += 1,
            }
            group.deliver(id, &Stream::new(edit.view()));
        }
        edit.count_work(FEW * LOOKUP_WORK);
        if !goes_on {
            *count = *done_count - claimed.len();
        }
        Ok(goes_on)
    }

    /// Replies if a stream has something. Otherwise returns the ids that its next attempt must use.
    fn attempt(&self, call: &mut Call<'_>) -> Parsed<Option<String>> {
        reserve_per_key(
            call,
            self.keys.len(),
            size_of::<(Option<Id>, &[u8], Part)>(),
        )?;
        let now_ms = now_ms(call);
        let starts =
            (self.keys.iter().zip(self.ids)).map(|(key, text)| self.start(call, key, text));
        let (starts, mut parts, mut failure) =
            (starts.collect::<Parsed<Vec<_>>>()?, Vec::new(), None);
        self.expect_work(call, &starts)?;
        // Short parts reserve nothing, so they are added up.
        let mut unreserved_bytes = 0;
        for (&key, &start) in self.keys.iter().zip(&starts) {
            let Some((mut part, bytes)) = self.choose(call, key, start)? else {
                // A blocked client that looks again reports no further miss.
                if !call.keys.entry(key).mark_used() && call.keys.is_turn(key, KIND) {
                    call.keys.entry(key).report(KeyEvent::KeyMiss);
                }
                failure = self
                    .reader
                    .and_then(|(group, name)| mark_seen(call, key, group, name).err())
                    .or(failure);
                continue;
            };
            let bytes = unreserved_bytes + bytes;
            let delivered = call.reserve_reply(key, bytes).and_then(|()| {
                unreserved_bytes = if bytes < LEASED_BYTES_MIN { bytes } else { 0 };
                self.deliver(call, key, &mut part)
            });
            match delivered {
                Ok(()) if matches!(&part, Part::New(_, 0, claimed) if claimed.is_empty()) => {}
                Ok(()) => parts.push((key, part)),
                Err(error @ CommandError::Interrupted) => return Err(error),
                Err(error) if self.reader.is_none() => return Err(error),
                // What other streams have delivered to a group must reach the client, so this one is only left out.
                Err(error) => failure = Some(error),
            }
        }
        if parts.is_empty() {
            // Unlike `$`, `+` means the entry that is the last when the command is woken.
            let resolved = (starts.iter().zip(self.ids)).filter_map(|(start, &text)| match text {
                b"+" => Some("+ ".to_owned()),
                _ => start.map(|id| format!("{id} ")),
            });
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
            part.reply(call, key, self.claim_ms.map(|_| now_ms))?;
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

fn deliver_again(
    edit: Edit<'_, '_, '_>,
    group: u32,
    entries: &[Located],
    delivered_ms: u64,
) -> Replied {
    for entry in entries.iter().filter(|entry| entry.exists()) {
        Pending::update(edit, (group, entry.id), |old| {
            old.map(|old| Pending {
                delivered_ms,
                deliveries_count: old.deliveries_count.saturating_add(1),
                ..old
            })
        })?;
    }
    Ok(())
}

impl Part {
    /// With the time of a claim, each entry comes with its idle time and its earlier deliveries.
    fn reply(&self, call: &mut Call<'_>, key: &[u8], claimed_ms: Option<u64>) -> Replied {
        let (behind, count, claimed, now_ms) = match (self, claimed_ms) {
            (Self::New(behind, count, claimed), Some(now_ms)) => (*behind, *count, claimed, now_ms),
            (&Self::New(behind, count, _), None) => {
                return steps::reply_entries(call, key, Direction::Forward, |stream| {
                    stream.ranks_behind(behind, count)
                });
            }
            (Self::Again(ids), _) => {
                if !steps::reply_named(call, key, ids)? {
                    call.reply.array(0);
                }
                return Ok(());
            }
        };
        let Some((ranks, templates)) = peek(call, key, |stream| {
            (stream.ranks_behind(behind, count), stream.templates())
        })?
        else {
            call.reply.array(0);
            return Ok(());
        };
        let write = |stream: &Stream<'_>, rank, numbers: [u64; 2], reply: &mut dyn ValueSink| {
            reply.array(4);
            Entry::decode(&stream.record_at(rank)).reply_content(&templates, reply);
            numbers
                .into_iter()
                .for_each(|number| reply_number(number, reply));
            true
        };
        call.reply.array(claimed.len() + ranks.len());
        steps::for_each(call, key, claimed, |stream, one, reply| {
            write(
                stream,
                stream.rank_from(one.id),
                [
                    now_ms.saturating_sub(one.delivered_ms),
                    one.deliveries_count,
                ],
                reply,
            )
        })?;
        steps::for_each(call, key, ranks, |stream, rank, reply| {
            write(stream, rank, [0, 0], reply)
        })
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
        ended => call.keys.end_attempt(read.keys, ended.map(drop)),
    }
}
