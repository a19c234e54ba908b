//! Takes elements from either end of a list or a sorted set.

use std::ops::Range;

use fulmar_protocol::CommandError;
use fulmar_shard::{Collection, CollectionType, Direction, KeyEvent, ValueSink};
use fulmar_shard::{CollectionEdit, Target};

use super::reply::{Shown, with_room};
use super::reply::{reply_size, reserve_reply};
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

    /// Pops up to `count` elements at once, whose ranks `write` gets first. False, and there is no reply, if the key is missing.
    pub(super) fn pop_with(
        self,
        call: &mut Call<'_>,
        key: &[u8],
        count: usize,
        write: impl Fn(&Collection<'_>, Range<usize>, &mut dyn ValueSink),
    ) -> Parsed<bool> {
        let mut exists = false;
        with_room(call, key, |call, room| {
            (call.keys.entry(key)).edit_collection(self.kind, self.event, |edit| {
                let (all, ranks) = (edit.view(), self.ranks(count, edit.view().len()));
                exists = !all.is_empty();
                if exists && room.has_ranks(&all, ranks.clone()) {
                    write(&all, ranks.clone(), call.reply);
                    edit.remove_range(ranks);
                }
                Ok(())
            })
        })?;
        Ok(exists)
    }

    /// The same into an aggregate.
    pub(super) fn pop(
        self,
        call: &mut Call<'_>,
        key: &[u8],
        (count, shown): (usize, Shown),
    ) -> Parsed<bool> {
        self.pop_behind(call, key, (count, shown), |_| ())
    }

    /// The same behind what `begin` writes.
    fn pop_behind(
        self,
        call: &mut Call<'_>,
        key: &[u8],
        (count, shown): (usize, Shown),
        begin: impl Fn(&mut dyn ValueSink),
    ) -> Parsed<bool> {
        if count <= 1 || !call.keys.is_in_steps() && call.keys.expect_work(count).is_ok() {
            return self.pop_with(call, key, count, |all, ranks, reply| {
                begin(reply);
                shown.write(all, (ranks, self.direction), reply);
            });
        }
        let chosen = |all: Collection<'_>| {
            let ranks = self.ranks(count, all.len());
            (reply_size(&all, ranks.clone()), ranks)
        };
        let Some((size, mut ranks)) = call.keys.entry(key).peek_collection(self.kind)?.map(chosen)
        else {
            return Ok(false);
        };
        // As a long command, a blocked client would have lost its turn.
        call.require_offered_room(size.0)?;
        call.keys.expect_work(ranks.len())?;
        reserve_reply(call, key, size)?;
        begin(call.reply);
        let writer = shown.begin(ranks.len(), call.reply);
        call.keys
            .visit(key, (ranks.clone(), self.direction), |element| {
                writer.write(element, call.reply);
                true
            })?;
        call.keys
            .in_place(key, self.kind, self.event)
            .repeat(|edit| Ok(remove_some(edit, &mut ranks)))?;
        Ok(true)
    }
}

/// Removes the first few elements with these ranks, or all of a list. True if some are left.
pub(super) fn remove_some(edit: &mut CollectionEdit<'_, '_>, ranks: &mut Range<usize>) -> bool {
    const FEW: usize = 32;
    let count = if ranks.len() <= FEW || edit.view().kind().is_list() {
        ranks.len()
    } else {
        FEW
    };
    edit.remove_range(ranks.start..ranks.start + count);
    ranks.end -= count;
    ranks.start < ranks.end
}

/// The arguments of LMPOP and its kin.
pub(super) struct ManyPop<'a> {
    pub(super) keys: &'a [&'a [u8]],
    end: End,
    count: usize,
}

impl<'a> ManyPop<'a> {
    /// Reads them from the number of keys on.
    pub(super) fn parse(args: &'a [&'a [u8]], kind: CollectionType) -> Parsed<Self> {
        let Some((keys, [end, options @ ..])) = args[1..].split_at_checked(keys_count(args[0])?)
        else {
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
        let count = count.unwrap_or(1);
        Ok(Self { keys, end, count })
    }

    /// Replies with a key and its popped elements; false if it is missing.
    pub(super) fn pop(&self, call: &mut Call<'_>, key: &[u8]) -> Parsed<bool> {
        let shown = match self.end.kind {
            CollectionType::List => Shown::Names,
            _ => Shown::ScoresPaired,
        };
        self.end
            .pop_behind(call, key, (self.count, shown), |reply| {
                reply.array(2);
                reply.bulk(key);
            })
    }
}

/// LMPOP and ZMPOP.
pub(super) fn pop_from_first(call: &mut Call<'_>, kind: CollectionType) -> Replied {
    let many = ManyPop::parse(&call.args[1..], kind)?;
    for key in many.keys {
        if many.pop(call, key)? {
            return Ok(());
        }
    }
    call.reply.null_array();
    Ok(())
}
