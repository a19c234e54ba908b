//! Takes elements from either end of a list or a sorted set.

use std::ops::Range;

use fulmar_protocol::CommandError;
use fulmar_shard::{CollectionType, Direction, KeyEvent, ValueSink};

use super::reply::{Shown, with_room};
use super::{at_least, keys_count};
use crate::arguments::is;
use crate::table::declare::*;

/// An end of a list or a sorted set.
#[derive(Clone, Copy)]
pub(super) struct End {
    pub(super) kind: CollectionType,
    /// The direction away from it.
    pub(super) direction: Direction,
    /// The event of a pop.
    pub(super) event: KeyEvent,
}

impl End {
    pub(super) const LEFT: Self =
        Self::new(CollectionType::List, Direction::Forward, KeyEvent::LPop);
    pub(super) const RIGHT: Self =
        Self::new(CollectionType::List, Direction::Backward, KeyEvent::RPop);
    pub(super) const MIN: Self = Self::new(
        CollectionType::SortedSet,
        Direction::Forward,
        KeyEvent::ZPopMin,
    );
    pub(super) const MAX: Self = Self::new(
        CollectionType::SortedSet,
        Direction::Backward,
        KeyEvent::ZPopMax,
    );

    const fn new(kind: CollectionType, direction: Direction, event: KeyEvent) -> Self {
        Self {
            kind,
            direction,
            event,
        }
    }

    pub(super) fn parse(word: &[u8], kind: CollectionType) -> Parsed<Self> {
        match kind {
            CollectionType::List if is(word, b"LEFT") => Ok(Self::LEFT),
            CollectionType::List if is(word, b"RIGHT") => Ok(Self::RIGHT),
            CollectionType::SortedSet if is(word, b"MIN") => Ok(Self::MIN),
            CollectionType::SortedSet if is(word, b"MAX") => Ok(Self::MAX),
            _ => Err(CommandError::Syntax),
        }
    }

    /// The ranks of the `count` nearest of `len` elements, or of all.
    #[inline]
    pub(super) fn ranks(self, count: usize, len: usize) -> Range<usize> {
        match self.direction {
            Direction::Forward => 0..count.min(len),
            Direction::Backward => len.saturating_sub(count)..len,
        }
    }

    /// Pops up to `count` elements into a reply that `begin` begins. False, and there is no reply, if the key is missing.
    pub(super) fn pop(
        self,
        call: &mut Call<'_>,
        key: &[u8],
        (count, shown): (usize, Shown),
        begin: impl Fn(&mut dyn ValueSink),
    ) -> Parsed<bool> {
        let mut exists = false;
        with_room(call, key, |call, room| {
            (call.keys.entry(key)).edit_collection(self.kind, self.event, |edit| {
                let (all, ranks) = (edit.view(), self.ranks(count, edit.view().len()));
                exists = !all.is_empty();
                if exists && room.has_ranks(&all, ranks.clone()) {
                    begin(call.reply);
                    shown.reply(&all, (ranks.clone(), self.direction), room, call.reply);
                    edit.remove_range(ranks);
                }
                Ok(())
            })
        })?;
        Ok(exists)
    }
}

/// LMPOP and ZMPOP.
pub(super) fn pop_from_first(call: &mut Call<'_>, kind: CollectionType, shown: Shown) -> Replied {
    let split = call.args[2..].split_at_checked(keys_count(call.args[1])?);
    let Some((keys, [end, options @ ..])) = split else {
        return Err(CommandError::Syntax);
    };
    let (end, mut count) = (End::parse(end, kind)?, None);
    for option in options.chunks(2) {
        match *option {
            [name, value] if is(name, b"COUNT") && count.is_none() => {
                count = Some(at_least(1, value, "count should be greater than 0")?);
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    for key in keys {
        let begin = |reply: &mut dyn ValueSink| {
            reply.array(2);
            reply.bulk(key);
        };
        if end.pop(call, key, (count.unwrap_or(1), shown), begin)? {
            return Ok(());
        }
    }
    call.reply.null_array();
    Ok(())
}
