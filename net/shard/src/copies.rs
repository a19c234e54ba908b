//! Large collections that are copied to another key in steps, while they are being written.
//!
//! It works as replication does: a draft gets the collection piece by piece, and between the pieces its effects. So the
//! draft is always an exact subset of the collection, and is stored in the step in which it becomes whole.
//!
//! ```text
//! shard of the source   Original:   the effects since the last step
//! shard of the target   Duplicate:  the draft, and how far it is
//! ```
//! Nobody owns a copy: its command is attempted until it ends, and one that is no longer attempted is dropped.

use fulmar_engine::{CollectionType, Database, Direction, Draft, Key, SnapshotId, Time};

use crate::replica::{ElementChanges, cursor_after, encode_elements};
use crate::{Shard, ShardIndex, ShardSet};

/// A step copies about this much.
pub(crate) const PIECE_BYTES: usize = 64 << 10;
/// With more effects between two steps, a copy begins again.
pub(crate) const EFFECTS_BYTES_MAX: usize = 1 << 20;
/// After so many beginnings it is made at once.
const BEGINNINGS_MAX: u8 = 3;
/// It is dropped after this long without a step.
const IDLE_MS_MAX: u64 = 2_000;

/// A key with its shard.
pub(crate) type Placed<'k> = (ShardIndex, Key<'k>);

/// A shard's part in the copies that are being made.
#[derive(Default)]
pub(crate) struct Copies {
    originals: Vec<Original>,
    duplicates: Vec<Duplicate>,
}

#[derive(PartialEq)]
struct Name(ShardIndex, Database, Box<[u8]>);

impl Name {
    fn of((shard, key): &Placed<'_>) -> Self {
        Self(*shard, key.database(), key.bytes().into())
    }

    fn is(&self, key: &Key<'_>) -> bool {
        self.1 == key.database() && *self.2 == *key.bytes()
    }
}

struct Original {
    name: Name,
    /// It has no ranks. The engine counts edits in it, and gives it up if the key gets another collection.
    snapshot: SnapshotId,
    effects: Vec<Vec<u8>>,
    effects_bytes: usize,
    since: Time,
}

struct Duplicate {
    names: [Name; 2],
    snapshot: SnapshotId,
    progress: Progress,
    since: Time,
}

struct Progress {
    draft: Draft,
    cursor: u64,
    beginnings_count: u8,
}

/// The result of a step.
pub(crate) enum Copied {
    Whole(Draft),
    Partly,
    NoRoom,
}

impl Copies {
    /// Whether the effects on this key are wanted.
    #[inline]
    pub(crate) fn follow(&self, key: &Key<'_>) -> bool {
        self.originals.iter().any(|one| one.name.is(key))
    }

    /// Keeps what one edit has changed, which may be nothing.
    #[cold]
    pub(crate) fn note(&mut self, key: &Key<'_>, effect: &[u8]) {
        for original in self.originals.iter_mut().filter(|one| one.name.is(key)) {
            original.effects.push(effect.to_vec());
            original.effects_bytes += effect.len() + size_of::<Vec<u8>>();
        }
        (self.originals).retain(|one| one.effects_bytes <= EFFECTS_BYTES_MAX);
    }
}

impl Shard {
    /// Drops the copies whose commands are gone.
    pub(crate) fn drop_idle_copies(&mut self, now: Time) {
        let is_idle = |since: Time| now.0 > since.0 + IDLE_MS_MAX;
        self.copies.originals.retain(|one| !is_idle(one.since));
        for one in (self.copies.duplicates).extract_if(.., |one| is_idle(one.since)) {
            self.cache.draft_free(one.progress.draft);
        }
    }

    /// All effects since a snapshot began, which ends; `None` if some are missing.
    fn take_effects(&mut self, snapshot: SnapshotId, now: Time) -> Option<Vec<Vec<u8>>> {
        let edits_count = self.cache.snapshot_edits_count(snapshot, now);
        self.cache.snapshot_end(snapshot);
        let originals = &mut self.copies.originals;
        let original = originals
            .extract_if(.., |one| one.snapshot == snapshot)
            .next()?;
        (edits_count? == original.effects.len() as u64).then_some(original.effects)
    }
}

/// Copies the collection of `from` into a draft for `to`: all of it, or the next piece if `may_pause`. Both shards must
/// be held.
pub(crate) fn copy(
    shards: &mut dyn ShardSet,
    (from, to): (&Placed<'_>, &Placed<'_>),
    (kind, may_pause): (CollectionType, bool),
    now: Time,
) -> Copied {
    // The collection is not evicted for its own copy.
    let lease = shards.at(from.0.index()).cache.hold(&from.1, now);
    let mut progress = resume(shards, (from, to), kind, now);
    let may_pause = may_pause && progress.beginnings_count < BEGINNINGS_MAX;
    let is_whole = loop {
        match copy_piece(shards, (from, to.0), &mut progress, now) {
            Some(false) if !may_pause => {}
            other => break other,
        }
    };
    let source = &mut shards.at(from.0.index()).cache;
    lease.into_iter().for_each(|lease| source.release(lease));
    match is_whole {
        Some(true) => Copied::Whole(progress.draft),
        Some(false) => {
            pause(shards, (from, to), progress, now);
            Copied::Partly
        }
        None => {
            shards.at(to.0.index()).cache.draft_free(progress.draft);
            Copied::NoRoom
        }
    }
}

/// Brings the draft of an earlier step up to date, or begins one.
fn resume(
    shards: &mut dyn ShardSet,
    (from, to): (&Placed<'_>, &Placed<'_>),
    kind: CollectionType,
    now: Time,
) -> Progress {
    let is_meant = |one: &mut Duplicate| one.names == [from, to].map(Name::of);
    let duplicates = &mut shards.at(to.0.index()).copies.duplicates;
    let mut beginnings_count = 0;
    let earlier = duplicates.extract_if(.., is_meant).next();
    if let Some(Duplicate {
        snapshot,
        mut progress,
        ..
    }) = earlier
    {
        let source = shards.at(from.0.index());
        let collection = source
            .cache
            .peek(&from.1, now)
            .and_then(|item| item.collection());
        let is_tree = collection.is_some_and(|one| !one.is_packed());
        let effects = source.take_effects(snapshot, now).filter(|_| is_tree);
        let target = shards.at(to.0.index());
        if effects.is_some_and(|effects| progress.apply(&effects, target)) {
            return progress;
        }
        beginnings_count = progress.beginnings_count + 1;
        target.cache.draft_free(progress.draft);
    }
    Progress {
        draft: shards.at(to.0.index()).cache.draft_begin(kind),
        cursor: 0,
        beginnings_count,
    }
}

/// Whether the draft is whole after the next piece; `None` if there is no room for that.
fn copy_piece(
    shards: &mut dyn ShardSet,
    (from, target): (&Placed<'_>, ShardIndex),
    progress: &mut Progress,
    now: Time,
) -> Option<bool> {
    let collection = shards
        .at(from.0.index())
        .cache
        .peek(&from.1, now)?
        .collection()?;
    let (len, mut piece) = (collection.len(), Vec::new());
    let Some((_, next)) = encode_elements(&collection, (progress.cursor, PIECE_BYTES), &mut piece)
    else {
        return Some(true);
    };
    progress.cursor = next;
    let mut editor = (shards.at(target.index()).cache).draft_editor(&mut progress.draft)?;
    let is_applied = ElementChanges::new(&piece)?.apply(&mut editor);
    is_applied.then(|| editor.view().len() == len)
}

fn pause(
    shards: &mut dyn ShardSet,
    (from, to): (&Placed<'_>, &Placed<'_>),
    progress: Progress,
    now: Time,
) {
    let source = shards.at(from.0.index());
    let snapshot = (source.cache).snapshot_begin(&from.1, (0..0, Direction::Forward), now);
    source.copies.originals.push(Original {
        name: Name::of(from),
        snapshot,
        effects: Vec::new(),
        effects_bytes: 0,
        since: now,
    });
    shards.at(to.0.index()).copies.duplicates.push(Duplicate {
        names: [from, to].map(Name::of),
        snapshot,
        progress,
        since: now,
    });
}

impl Progress {
    /// False if a flush has spoilt the draft, or there is no room.
    fn apply(&mut self, effects: &[Vec<u8>], target: &mut Shard) -> bool {
        let Some(mut editor) = target.cache.draft_editor(&mut self.draft) else {
            return false;
        };
        effects.iter().all(|effect| {
            self.cursor = cursor_after(effect, self.cursor);
            ElementChanges::new(effect).is_some_and(|changes| changes.apply_to_part(&mut editor))
        })
    }
}
