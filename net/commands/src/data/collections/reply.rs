//! Elements in replies, and the memory for long ones.

use std::ops::Range;

use fulmar_shard::{
    Collection, CollectionType, Direction, Element, LEASED_BYTES_MIN, Purpose, Text, ValueSink,
};

use super::score::reply_score;
use crate::table::declare::*;

/// About what RESP adds to a text.
const FRAMING_BYTES: usize = 8;
/// Encoding a text takes as long as copying this many bytes.
const TEXT_WORK_BYTES: usize = 16;

/// A longer reply is written in steps, where that is possible.
pub(crate) const AT_ONCE_BYTES_MAX: usize = 1 << 20;

/// The memory for a reply. A short one needs no reservation.
pub(super) struct Room {
    bytes_max: usize,
    /// The length of the reply that has no room yet, and the number of its texts.
    lacking: Option<(usize, usize)>,
}

impl Room {
    /// Whether a reply with texts of this size and number may be written. If not, the caller must write and change
    /// nothing: it is called again with room.
    #[inline]
    pub(super) fn has(&mut self, bytes: usize, count: usize) -> bool {
        self.lacking = Some(framed(bytes, count)).filter(|size| size.0 > self.bytes_max);
        self.lacking.is_none()
    }

    /// The same for the elements with these ranks.
    #[inline]
    pub(super) fn has_ranks(&mut self, collection: &Collection<'_>, ranks: Range<usize>) -> bool {
        collection.is_packed()
            || self.bytes_max == usize::MAX
            || self.has(
                collection.bytes_of(ranks.clone()),
                texts_count(collection, ranks.len()),
            )
    }
}

/// The length of a reply with texts of this size and number, and that number.
pub(super) fn framed(bytes: usize, count: usize) -> (usize, usize) {
    (
        bytes.saturating_add(count.saturating_mul(FRAMING_BYTES)),
        count,
    )
}

/// The same for the elements with these ranks.
pub(super) fn reply_size(collection: &Collection<'_>, ranks: Range<usize>) -> (usize, usize) {
    framed(
        collection.bytes_of(ranks.clone()),
        texts_count(collection, ranks.len()),
    )
}

/// Reserves the memory for a reply of that size from `key`, which is then written in steps.
pub(super) fn reserve_reply(
    call: &mut Call<'_>,
    key: &[u8],
    (bytes, count): (usize, usize),
) -> Replied {
    if bytes <= LEASED_BYTES_MIN {
        return Ok(());
    }
    call.require_offered_room(bytes)?;
    call.keys
        .expect_bytes(bytes.saturating_add(count.saturating_mul(TEXT_WORK_BYTES)))?;
    call.keys
        .reserve_for(key, call.reply.memory_for(bytes, count), Purpose::Reply)
}

/// The most texts that a reply has for `count` elements. A score counts twice, since it is longer as a text.
pub(super) fn texts_count(collection: &Collection<'_>, count: usize) -> usize {
    count.saturating_mul(match collection.kind() {
        CollectionType::Hash => 2,
        CollectionType::SortedSet => 3,
        _ => 1,
    })
}

/// Lets `act` reply with elements of `key`, once there is room for that.
#[inline]
pub(super) fn with_room(
    call: &mut Call<'_>,
    key: &[u8],
    mut act: impl FnMut(&mut Call<'_>, &mut Room) -> Replied,
) -> Replied {
    let mut room = Room {
        bytes_max: LEASED_BYTES_MIN,
        lacking: None,
    };
    loop {
        act(call, &mut room)?;
        let Some((bytes, count)) = room.lacking.take() else {
            return Ok(());
        };
        call.require_offered_room(bytes)?;
        call.keys
            .reserve_for(key, call.reply.memory_for(bytes, count), Purpose::Reply)?;
        room.bytes_max = usize::MAX;
    }
}

/// Replies by `write` from the collection of the first key, or by `missing`.
#[inline]
pub(super) fn reply_from(
    call: &mut Call<'_>,
    kind: CollectionType,
    missing: impl Fn(&mut dyn ValueSink),
    mut write: impl FnMut(&Collection<'_>, &mut Room, &mut dyn ValueSink) -> Replied,
) -> Replied {
    with_room(call, call.args[1], |call, room| {
        let mut entry = call.keys.entry(call.args[1]);
        let written = entry.read_collection(kind, |one| write(one, room, call.reply))?;
        written.unwrap_or_else(|| {
            missing(call.reply);
            Ok(())
        })
    })
}

#[inline(always)]
pub(super) fn reply_text(text: Text<'_>, reply: &mut dyn ValueSink) {
    match text.as_slice() {
        Some(bytes) => reply.bulk(bytes),
        None => reply.bulk_parts(text.len(), &mut text.parts()),
    }
}

/// What a reply shows of each element, and in which aggregate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shown {
    Names,
    NamesAsSet,
    Values,
    FieldsAsMap,
    /// Each with its value or score: in RESP3 as a pair, else one behind the other.
    Fields,
    Scores,
    /// The same in both versions.
    ScoresFlat,
    ScoresPaired,
}

impl Shown {
    /// Writes the head of an aggregate of `count` elements, and returns how these are written.
    #[inline]
    pub(super) fn begin(self, count: usize, reply: &mut dyn ValueSink) -> Writer {
        let is_paired = match self {
            Self::Fields | Self::Scores => reply.nests_pairs(),
            other => other == Self::ScoresPaired,
        };
        match self {
            Self::NamesAsSet => reply.set(count),
            Self::FieldsAsMap => reply.map(count),
            Self::Fields | Self::Scores | Self::ScoresFlat if !is_paired => reply.array(2 * count),
            _ => reply.array(count),
        }
        Writer {
            shown: self,
            is_paired,
        }
    }

    /// Replies with the elements that have these ranks, for which there must be room.
    #[inline]
    pub(super) fn write(
        self,
        collection: &Collection<'_>,
        (ranks, direction): (Range<usize>, Direction),
        reply: &mut dyn ValueSink,
    ) {
        let writer = self.begin(ranks.len(), reply);
        collection.visit(
            ranks,
            direction,
            #[inline(always)]
            |element| {
                writer.write(element, reply);
                true
            },
        );
    }

    /// Replies with the elements of the first key that `choose` names. Of a hash these are all, but not the expired ones.
    #[inline]
    pub(super) fn reply_chosen(
        self,
        call: &mut Call<'_>,
        kind: CollectionType,
        choose: impl Fn(&Collection<'_>) -> (Range<usize>, Direction),
    ) -> Replied {
        let missing = |reply: &mut dyn ValueSink| _ = self.begin(0, reply);
        let (now, mut later) = (call.keys.now().for_fields(), None);
        reply_from(call, kind, missing, |collection, room, reply| {
            let (ranks, direction) = choose(collection);
            let count = ranks.len() - collection.expired_ranks(now).len();
            if !room.has_ranks(collection, ranks.clone()) {
                later = room
                    .lacking
                    .take()
                    .map(|size| (count, (ranks, direction), size));
                return Ok(());
            }
            let writer = self.begin(count, reply);
            collection.visit(
                ranks,
                direction,
                #[inline(always)]
                |element| {
                    if element.deadline > now {
                        writer.write(element, reply);
                    }
                    true
                },
            );
            Ok(())
        })?;
        let Some((count, chosen, size)) = later else {
            return Ok(());
        };
        if size.0 > AT_ONCE_BYTES_MAX && count > 0 && call.keys.may_take_steps() {
            let mut writer = None;
            let write = move |element: Element<'_>, reply: &mut dyn ValueSink| {
                if element.deadline > now {
                    (writer.get_or_insert_with(|| self.begin(count, reply))).write(element, reply);
                }
            };
            call.keys
                .read_later(call.args[1], chosen, size.0, Box::new(write));
            return Ok(());
        }
        reserve_reply(call, call.args[1], size)?;
        let writer = self.begin(count, call.reply);
        call.keys.visit(
            call.args[1],
            chosen,
            #[inline(always)]
            |element| {
                if element.deadline > now {
                    writer.write(element, call.reply);
                }
                true
            },
        )
    }

    /// Replies with all elements of the first key.
    pub(super) fn reply_all(self, call: &mut Call<'_>, kind: CollectionType) -> Replied {
        self.reply_chosen(call, kind, |all| (0..all.len(), Direction::Forward))
    }
}

/// Writes the elements of an aggregate.
#[derive(Clone, Copy)]
pub(super) struct Writer {
    shown: Shown,
    is_paired: bool,
}

impl Writer {
    #[inline(always)]
    pub(super) fn write(self, element: Element<'_>, reply: &mut dyn ValueSink) {
        if self.is_paired {
            reply.array(2);
        }
        if self.shown != Shown::Values {
            reply_text(element.name, reply);
        }
        match self.shown {
            Shown::Names | Shown::NamesAsSet => {}
            Shown::Values | Shown::FieldsAsMap | Shown::Fields => reply_text(element.value, reply),
            Shown::Scores | Shown::ScoresFlat | Shown::ScoresPaired => {
                reply_score(element.score(), reply);
            }
        }
    }
}

/// Replies with one text, once there is room for it, or with null. False if there is no room yet.
#[inline(always)]
pub(super) fn reply_one(
    text: Option<Text<'_>>,
    room: &mut Room,
    reply: &mut dyn ValueSink,
) -> bool {
    let has_room = room.has(text.map_or(0, |text| text.len()), 1);
    match text {
        _ if !has_room => {}
        Some(text) => reply_text(text, reply),
        None => reply.null(),
    }
    has_room
}
