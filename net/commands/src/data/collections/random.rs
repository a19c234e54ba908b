//! Random elements. Each is exactly as likely as any other.

use std::collections::BTreeSet;

use fulmar_protocol::CommandError;
use fulmar_shard::{CollectionType, Direction, Random, ValueSink};

use super::reply::{Shown, reply_from, reply_one};
use super::signed_count;
use crate::table::declare::*;

/// `count` different ranks below `len`, by Floyd's algorithm.
pub(super) fn distinct_ranks(mut random: Random, count: usize, len: usize) -> BTreeSet<usize> {
    let mut ranks = BTreeSet::new();
    for last in len - count..len {
        if !ranks.insert(random.below(last + 1)) {
            ranks.insert(last);
        }
    }
    ranks
}

/// SRANDMEMBER, and with their option for values HRANDFIELD and ZRANDMEMBER. A negative count allows repetitions.
pub(super) fn reply_random(
    call: &mut Call<'_>,
    kind: CollectionType,
    with_values: Option<(&str, Shown)>,
) -> Replied {
    let random = call.keys.entry(call.args[1]).random();
    let (count, shown) = match (&call.args[2..], with_values) {
        ([], _) => {
            return reply_from(
                call,
                kind,
                |reply| reply.null(),
                |all, room, reply| {
                    reply_one(Some(all.at({ random }.below(all.len())).name), room, reply);
                    Ok(())
                },
            );
        }
        ([count], _) => (signed_count(count)?, Shown::Names),
        ([count, rest @ ..], Some((option, shown))) => match (signed_count(count)?, rest) {
            (count, [word]) if word.eq_ignore_ascii_case(option.as_bytes()) => (count, shown),
            _ => return Err(CommandError::Syntax),
        },
        (_, None) => return Err(CommandError::Syntax),
    };
    if shown != Shown::Names && count.abs() > i64::MAX / 2 {
        return Err(CommandError::Other("value is out of range"));
    }
    let (repeats, count) = (
        count < 0,
        usize::try_from(count.abs()).unwrap_or(usize::MAX),
    );
    let missing = |reply: &mut dyn ValueSink| reply.array(0);
    reply_from(call, kind, missing, |all, room, reply| {
        let len = all.len();
        if !repeats && count >= len {
            shown.reply(all, (0..len, Direction::Forward), room, reply);
        } else if room.has(
            all.bytes_of(0..len).div_ceil(len).saturating_mul(count),
            count,
        ) {
            let (writer, mut random) = (shown.begin(count, reply), random);
            let write = |rank| writer.write(all.at(rank), reply);
            match repeats {
                true => (0..count).map(|_| random.below(len)).for_each(write),
                false => distinct_ranks(random, count, len)
                    .into_iter()
                    .for_each(write),
            }
        }
        Ok(())
    })
}
