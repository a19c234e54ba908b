//! Random elements. Each is exactly as likely as any other.

use fulmar_protocol::CommandError;
use fulmar_shard::Keyspace;
use fulmar_shard::{
    Collection, CollectionType, Direction, Element, FieldDeadline, LEASED_BYTES_MIN, Random,
};

use super::reply::{Shown, reply_from, reply_one, texts_count};
use super::reply::{framed, reserve_reply};
use super::signed_count;
use crate::arguments::Parsed;
use crate::data::steps::Pause;
use crate::table::declare::*;

/// `count` different ranks below `len`, lowest first.
pub(super) fn distinct_ranks(
    mut random: Random,
    count: usize,
    len: usize,
    keys: &mut Keyspace<'_>,
) -> Parsed<Vec<usize>> {
    const FEW: usize = 64;
    let mut ranks = Vec::with_capacity(count);
    if count <= FEW {
        // Floyd's algorithm.
        for last in len - count..len {
            let rank = random.below(last + 1);
            match ranks.binary_search(&rank) {
                Ok(_) => ranks.push(last),
                Err(place) => ranks.insert(place, rank),
            }
        }
    } else if count > len / 8 {
        // Selection sampling: Knuth's algorithm S.
        keys.for_each(0..len, |rank| {
            if random.below(len - rank) < count - ranks.len() {
                ranks.push(rank);
            }
        })?;
    }
    // Few draws collide, and those are made again.
    while ranks.len() < count {
        keys.for_each(ranks.len()..count, |_| ranks.push(random.below(len)))?;
        keys.sort(&mut ranks, usize::cmp)?;
        ranks.dedup();
    }
    Ok(ranks)
}

/// The elements of a collection that have not expired.
struct Live {
    len: usize,
    /// For each expired one, the number of live ones before it.
    gaps: Vec<usize>,
}

impl Live {
    fn of(all: &Collection<'_>, now: FieldDeadline) -> Self {
        let mut gaps = all.expired_ranks(now);
        (gaps.iter_mut().enumerate()).for_each(|(index, rank)| *rank -= index);
        Self {
            len: all.len() - gaps.len(),
            gaps,
        }
    }

    fn at<'a>(&self, all: &Collection<'a>, index: usize) -> Element<'a> {
        all.at(index + self.gaps.partition_point(|&before| before <= index))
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
                    let one = (live.len > 0).then(|| live.at(all, { random }.below(live.len)));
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
    let key = call.args[1];
    let found = call.keys.entry(key).read_collection(kind, |all| {
        let live = Live::of(all, now);
        let count = if repeats && live.len > 0 {
            count
        } else {
            count.min(live.len)
        };
        let has_long = all.long_bytes_of(0..all.len()) > LEASED_BYTES_MIN;
        (live, count, sample_size(all, count), has_long)
    })?;
    let Some((live, count, size, has_long)) = found else {
        call.reply.array(0);
        return Ok(());
    };
    call.keys.expect_work(count / 2)?;
    reserve_reply(call, key, size)?;
    if !repeats && count == live.len && live.gaps.is_empty() {
        let writer = shown.begin(count, call.reply);
        return call.keys.visit(key, (0..count, Direction::Forward), |one| {
            writer.write(one, call.reply);
            true
        });
    }
    let distinct = match repeats {
        true => Vec::new(),
        false => distinct_ranks(random, count, live.len, &mut call.keys)?,
    };
    // Each call gives the same indexes.
    let indexes = || {
        let (mut random, distinct, len) = (random, &distinct, live.len);
        (0..count).map(move |at| {
            distinct
                .get(at)
                .copied()
                .unwrap_or_else(|| random.below(len))
        })
    };
    // The chosen elements can be much longer than the average.
    if has_long {
        let mut bytes = 0;
        call.keys.peek_each(key, indexes(), |all, index| {
            bytes += live.at(all, index).bytes_count();
            true
        })?;
        let exact = framed(bytes, size.1);
        if exact.0 > size.0 {
            call.keys.release_reserved();
            reserve_reply(call, key, exact)?;
        }
    }
    let writer = shown.begin(count, call.reply);
    call.keys.peek_each(key, indexes(), |all, index| {
        writer.write(live.at(all, index), call.reply);
        true
    })
}

/// About the size of a reply with `count` random elements.
fn sample_size(all: &Collection<'_>, count: usize) -> (usize, usize) {
    framed(
        all.sampled_bytes_of(0..all.len(), count)
            .div_ceil(all.len())
            .saturating_mul(count),
        texts_count(all, count),
    )
}
