//! Random elements. Each is exactly as likely as any other.

use std::collections::BTreeSet;

use fulmar_protocol::CommandError;
use fulmar_shard::{
    Collection, CollectionType, Direction, Element, FieldDeadline, Random, ValueSink,
};

use super::reply::{Shown, reply_from, reply_one, texts_count};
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

/// The elements of a collection that have not expired.
struct Live<'a> {
    all: Collection<'a>,
    /// For each expired one, the number of live ones before it.
    gaps: Vec<usize>,
}

impl<'a> Live<'a> {
    fn of(all: &Collection<'a>, now: FieldDeadline) -> Self {
        let mut gaps = all.expired_ranks(now);
        (gaps.iter_mut().enumerate()).for_each(|(index, rank)| *rank -= index);
        Self { all: *all, gaps }
    }

    fn len(&self) -> usize {
        self.all.len() - self.gaps.len()
    }

    fn at(&self, index: usize) -> Element<'a> {
        (self.all).at(index + self.gaps.partition_point(|&before| before <= index))
    }
}

/// SRANDMEMBER, and with their option for values HRANDFIELD and ZRANDMEMBER. A negative count allows repetitions.
pub(super) fn reply_random(
    call: &mut Call<'_>,
    kind: CollectionType,
    with_values: Option<(&str, Shown)>,
) -> Replied {
    let random = call.keys.entry(call.args[1]).random();
    let now = call.keys.now().for_fields();
    let (count, shown) = match (&call.args[2..], with_values) {
        ([], _) => {
            return reply_from(
                call,
                kind,
                |reply| reply.null(),
                |all, room, reply| {
                    let live = Live::of(all, now);
                    let one = (live.len() > 0).then(|| live.at({ random }.below(live.len())));
                    reply_one(one.map(|one| one.name), room, reply);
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
        let live = Live::of(all, now);
        let len = live.len();
        let count = if repeats && len > 0 {
            count
        } else {
            count.min(len)
        };
        if !repeats && count == all.len() {
            shown.reply(all, (0..len, Direction::Forward), room, reply);
        } else if room.has(
            all.bytes_of(0..all.len())
                .div_ceil(all.len())
                .saturating_mul(count),
            texts_count(all, count),
        ) {
            let (writer, mut random) = (shown.begin(count, reply), random);
            let write = |index| writer.write(live.at(index), reply);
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
