//! Reads of many records of a stream that the command has found before, between which a long command pauses.

use std::ops::Range;

use fulmar_engine::Direction;
use fulmar_shard::ValueSink;

use super::entry::Entry;
use super::id::Id;
use super::stream::Located;
use super::stream::Stream;
use super::{KIND, reply_from};
use crate::arguments::Parsed;
use crate::call::{Call, Replied};

/// Finding a record by its id takes this much work.
pub(super) const LOOKUP_WORK: usize = 4;

/// Calls `look` for each item, as long as it says true.
pub(super) fn for_each<T>(
    call: &mut Call<'_>,
    key: &[u8],
    items: impl IntoIterator<Item = T>,
    mut look: impl FnMut(&Stream<'_>, T, &mut dyn ValueSink) -> bool,
) -> Replied {
    let (count, mut items, mut goes_on) = (
        call.keys.step_work().div_ceil(LOOKUP_WORK),
        items.into_iter().peekable(),
        true,
    );
    while goes_on && items.peek().is_some() {
        goes_on = call.keys.peek_again(key, |all| {
            let stream = Stream::new(*all);
            items
                .by_ref()
                .take(count)
                .all(|item| look(&stream, item, call.reply))
        })?;
        call.keys.pause()?;
    }
    Ok(())
}

/// Replies with the entries that `choose` names, or with none if the stream was evicted.
pub(super) fn reply_entries(
    call: &mut Call<'_>,
    key: &[u8],
    direction: Direction,
    choose: impl FnOnce(&Stream<'_>) -> Range<usize>,
) -> Replied {
    let is_in_steps = call.keys.is_in_steps();
    let mut rest = None;
    let begin = |stream: &Stream<'_>, reply: &mut dyn ValueSink| match is_in_steps {
        true => rest = Some((choose(stream), stream.templates())),
        false => stream.reply_entries(choose(stream), direction, reply),
    };
    if !reply_from(call, key, begin)? {
        call.reply.array(0);
    }
    let Some((ranks, templates)) = rest else {
        return Ok(());
    };
    call.reply.array(ranks.len());
    call.keys.visit(key, (ranks, direction), |record| {
        Entry::decode(&record.name.bytes()).reply(&templates, call.reply);
        true
    })
}

/// Finds the entry whose id `id_of` gives for each item. Also returns about their size in a reply.
pub(super) fn locate<T>(
    call: &mut Call<'_>,
    key: &[u8],
    items: impl ExactSizeIterator<Item = T>,
    id_of: impl Fn(&Stream<'_>, T) -> Id,
) -> Parsed<(Vec<Located>, usize)> {
    let (mut all, mut bytes, mut templates) = (Vec::with_capacity(items.len()), 0, None);
    for_each(call, key, items, |stream, item, _| {
        let found = stream.locate(
            id_of(stream, item),
            all.last(),
            templates.get_or_insert_with(|| stream.templates()),
        );
        all.push(found.0);
        bytes += found.1;
        true
    })?;
    Ok((all, bytes))
}

/// Replies with such entries; one that is gone has no fields. False if the stream was evicted.
pub(super) fn reply_named(call: &mut Call<'_>, key: &[u8], entries: &[Located]) -> Parsed<bool> {
    let Some(templates) = call
        .keys
        .entry(key)
        .read_collection(KIND, |all| Stream::new(*all).templates())?
    else {
        return Ok(false);
    };
    call.reply.array(entries.len());
    for_each(call, key, entries, |stream, entry, reply| {
        match stream.rank_of_located(entry) {
            Some(rank) => Entry::decode(&stream.record_at(rank)).reply(&templates, reply),
            None => {
                reply.array(2);
                entry.id.reply(reply);
                reply.null_array();
            }
        }
        true
    })?;
    Ok(true)
}
