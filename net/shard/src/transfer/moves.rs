//! Moves a large value without room for a copy. Between shards or shares it goes piece by piece, and the memory of each
//! piece follows it.

use fulmar_engine::{Attributes, Collection, CollectionType, Direction, Expiry, ShareId};
use fulmar_protocol::CommandError;

use super::copy::{PIECE_BYTES, Placed};
use crate::change::effect::{ChangesEncoder, ElementChange, ElementChanges};
use crate::keyspace::failure;
use crate::{Budget, Cause, Claim, Content, Effect, Entry, Now, ShardSet, StagedChain, Writes};

/// A shorter string is cheaper to copy than the pieces are to make room for.
const STRING_BYTES_MIN: usize = 4 * PIECE_BYTES;
/// What a new value may need beyond twice the memory of the pieces that move.
const SLACK_BYTES: usize = 1 << 20;
/// So much is kept free for the next piece, or the target would evict its own items.
const AHEAD_BYTES: isize = 4 * PIECE_BYTES.cast_signed();
/// The most steps in which the source turns the chunks of one piece into free pages.
const GATHERING_STEPS_MAX: usize = 16;

/// A string that is about to get another name.
pub(crate) struct StringTransfer {
    pub(crate) len: usize,
    pub(crate) kept: (Expiry, Attributes),
    /// That of its new name.
    pub(crate) share: ShareId,
    pub(crate) stays_in_share: bool,
}

/// Gives `to` the collection of `from`, in one call. Both shards must be held.
pub(crate) fn move_in_pieces(
    shards: &mut dyn ShardSet,
    (from, to): (&Placed<'_>, &Placed<'_>),
    (kind, expiry): (CollectionType, Expiry),
    now: Now,
) -> Result<(), CommandError> {
    let (source, target) = (from.0.index(), to.0.index());
    let footprint = shards.at(source).cache.footprint(&from.1, now.time);
    let footprint = footprint.ok_or(CommandError::OutOfMemory)?;
    let bytes_max = 2 * footprint + SLACK_BYTES;
    let (old_share, cache) = (
        shards.at(source).cache.share_of(&from.1),
        &shards.at(target).cache,
    );
    let (share, shares) = (cache.share_of(&to.1), cache.shares());
    let kept_bytes = if cache.may_lose(&to.1, false) {
        0
    } else {
        shares.usage().bytes_of(share)
    };
    let can_grow = cache.growth_bytes() >= bytes_max
        && (share == old_share || kept_bytes + footprint <= shares[share].bytes_max);
    let budget = shards
        .budget()
        .filter(|_| can_grow)
        .cloned()
        .ok_or(CommandError::OutOfMemory)?;
    let shard = shards.at(source);
    shard.undo_log.save_value(&shard.cache, &from.1, now.time);
    // With that no piece can fail. Little of it is used, since the source gives back as much as the target takes.
    let (claim, available) = (
        budget.claim(Writes::Exceeding(bytes_max), shards),
        budget.available(),
    );
    let exceeded = shards.at(target).cache.exceed_maximums(true);
    let (mut draft, mut moved_count) = (shards.at(target).cache.draft_begin(share, kind), 0);
    let is_whole = loop {
        let cache = &mut shards.at(source).cache;
        let Some(rest) = cache
            .peek(&from.1, now.time)
            .and_then(|item| item.collection())
        else {
            break true;
        };
        let (piece, names) = first_piece(&rest, moved_count);
        let lease = cache.hold(&from.1, now.time);
        make_room_for_piece(shards, source, (&budget, claim.as_ref()), available);
        let editor = shards.at(target).cache.draft_editor(&mut draft);
        let is_added = (editor.zip(ElementChanges::new(&piece)))
            .is_some_and(|(mut editor, changes)| changes.apply(&mut editor));
        let cache = &mut shards.at(source).cache;
        lease.into_iter().for_each(|lease| cache.release(lease));
        let is_moved = is_added
            && (cache.edit_collection(&from.1, kind, now.time, |editor| match kind.is_list() {
                true => editor.remove_range(0..names.len()),
                false => names.iter().for_each(|name| _ = editor.remove(name)),
            }))
            .is_ok();
        if !is_moved {
            break false;
        }
        moved_count += names.len();
    };
    let shard = shards.at(target);
    let stored = match moved_count {
        0 => {
            shard.cache.draft_free(draft);
            None
        }
        _ => Some(shard.store_draft(&to.1, (draft, expiry), None, now)),
    };
    shard.cache.exceed_maximums(exceeded);
    let stored = stored.ok_or(CommandError::OutOfMemory)?;
    let source = shards.at(source);
    let effect = if is_whole {
        Effect::Deleted
    } else {
        Effect::Whole
    };
    source.emit_write(&from.1, Cause::Command(None), effect, false, now);
    stored.and_then(|()| is_whole.then_some(()).ok_or(CommandError::OutOfMemory))
}

/// Gives `to` the string of `from`. Within a shard and a share the segments stay where they are. False if the string has
/// to be copied: it is short, on flash or leased. Both shards must be held. The share's maximum is the caller's concern.
pub(crate) fn move_string(
    shards: &mut dyn ShardSet,
    (from, to): (&Placed<'_>, &Placed<'_>),
    string: &StringTransfer,
    now: Now,
) -> Result<bool, CommandError> {
    let (source, target) = (from.0.index(), to.0.index());
    let (len, share) = (string.len, string.share);
    let Some(budget) = shards.budget().filter(|_| len >= STRING_BYTES_MIN).cloned() else {
        return Ok(false);
    };
    // The source is gone before the target is stored, so whatever can refuse that is asked first.
    let shard = shards.at(target);
    (shard.cache.check_storable(&to.1, len)).map_err(failure::store)?;
    if string.kept.1 != Attributes::NONE {
        shard.require_attributes()?;
    }
    let stays = source == target && string.stays_in_share;
    let bytes_max = if stays { 0 } else { 2 * len } + SLACK_BYTES;
    if shard.cache.growth_bytes() < bytes_max {
        return Ok(false);
    }
    let shard = shards.at(source);
    shard.prepare_to_replace(&from.1, now);
    let Some(mut chain) = shard.cache.take_chain(&from.1, now.time) else {
        return Ok(false);
    };
    // With that no allocation can fail.
    let claim = budget.claim(Writes::Exceeding(bytes_max), shards);
    let exceeded = shards.at(target).cache.exceed_maximums(true);
    let mut filled = Ok(());
    if !stays {
        let available = budget.available().min(0);
        let mut rest =
            std::mem::replace(&mut chain, shards.at(target).cache.chain_begin(share, len));
        while filled.is_ok()
            && let Some(piece) = shards.at(source).cache.chain_pop_front(&mut rest)
        {
            make_room_for_piece(shards, source, (&budget, claim.as_ref()), available);
            filled = shards.at(target).cache.chain_push(&mut chain, &piece);
        }
        shards.at(source).cache.chain_free(rest);
    }
    let (shard, staged) = (shards.at(target), StagedChain { shard: to.0, chain });
    let stored = match filled {
        Ok(()) => {
            Entry::new(shard, to.1, now).store_item(Content::Chain(staged), string.kept, None)
        }
        Err(error) => {
            shard.free_staged(staged);
            Err(failure::store(error))
        }
    };
    shard.cache.exceed_maximums(exceeded);
    (shards.at(source)).emit_write(&from.1, Cause::Command(None), Effect::Deleted, false, now);
    stored.map(|()| true)
}

/// Frees the memory of the next pieces beyond `available`, if possible from what the source has given up.
fn make_room_for_piece(
    shards: &mut dyn ShardSet,
    source: usize,
    (budget, claim): (&Budget, Option<&Claim>),
    available: isize,
) {
    let cache = &mut shards.at(source).cache;
    for _ in 0..GATHERING_STEPS_MAX {
        if cache.free_bytes() >= AHEAD_BYTES.unsigned_abs() || !cache.gather_spare() {
            break;
        }
    }
    // Otherwise a script on another core could take the pages that the source gives back now.
    if let Some(claim) = claim {
        claim.settle_credit();
    }
    let _ = budget.make_room(available + AHEAD_BYTES, usize::MAX, shards);
}

/// The changes that add its first elements behind `moved_count` others, and the names of these elements.
fn first_piece(collection: &Collection<'_>, moved_count: usize) -> (Vec<u8>, Vec<Vec<u8>>) {
    let (mut piece, mut names) = (Vec::new(), Vec::new());
    let mut changes = ChangesEncoder(&mut piece);
    changes.collection(collection.kind());
    collection.visit(0..collection.len(), Direction::Forward, |one| {
        changes.element(ElementChange::adding(
            collection.kind(),
            moved_count + names.len(),
            one,
        ));
        names.push(one.name.bytes().into_owned());
        changes.0.len() < PIECE_BYTES
    });
    (piece, names)
}
