//! Moves a collection to another shard or share when there is no room for a copy: each piece leaves the source as soon as the
//! target has it, and its memory follows.

use fulmar_engine::{Collection, CollectionType, Direction, Expiry};
use fulmar_protocol::CommandError;

use super::copy::{PIECE_BYTES, Placed};
use crate::change::effect::{ChangesEncoder, ElementChange, ElementChanges};
use crate::{Cause, Effect, Now, ShardSet, Writes};

/// What a new tree may need beyond twice the memory of the old one.
const SLACK_BYTES: usize = 1 << 20;
/// So much is kept free for the next piece, or the target would evict its own items.
const AHEAD_BYTES: isize = 4 * PIECE_BYTES.cast_signed();
/// The most steps in which the source turns the chunks of one piece into free pages.
const GATHERING_STEPS_MAX: usize = 16;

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
        budget.claim(Writes::Moving(bytes_max), shards),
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
        for _ in 0..GATHERING_STEPS_MAX {
            if cache.free_bytes() >= AHEAD_BYTES.unsigned_abs() || !cache.gather_spare() {
                break;
            }
        }
        // Otherwise a script on another core could take the pages that the source gives back now.
        if let Some(claim) = &claim {
            claim.settle_credit();
        }
        let _ = budget.make_room(available + AHEAD_BYTES, usize::MAX, shards);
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
