//! Copies a large collection to another key in steps, for COPY and RENAME.
//!
//! Nobody owns such a transfer: its command is attempted until it ends, and one that is no longer attempted is dropped.

use fulmar_engine::{Cache, Database, Draft, Key, Time};
use fulmar_protocol::CommandError;

use super::{Assembler, ValueCursor};
use crate::change::Consumer;
use crate::keyspace::WORK_BYTES;
use crate::{Cause, Change, Effect, KeyEvent, Shard, ShardIndex, ShardSet};

/// A step copies about this much.
pub(super) const PIECE_BYTES: usize = 64 << 10;
/// With more edits between two steps, a transfer starts over.
pub(crate) const EFFECTS_BYTES_MAX: usize = 1 << 20;
/// After so many restarts, the command becomes a long one, for which writers wait.
const RESTARTS_MAX: u8 = 3;
/// The same after so many steps that have brought the end no nearer, since a queue can grow as fast as it is copied.
const VAIN_STEPS_MAX: usize = 16;
/// A transfer is dropped after this long without a step.
const IDLE_MS_MAX: u64 = 2_000;

/// A key with its shard.
pub(crate) type Placed<'k> = (ShardIndex, Key<'k>);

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

/// The collections of a shard that are being copied. A source that is replaced leaves the list.
#[derive(Default)]
pub(crate) struct CopySources(Vec<CopySource>);

struct CopySource {
    /// The source and the target.
    names: [Name; 2],
    /// The edits since the last step.
    edits: Vec<Vec<u8>>,
    edits_bytes: usize,
    stepped_at: Time,
}

/// An unfinished copy, in the shard of its target.
pub(crate) struct CopyTarget {
    names: [Name; 2],
    cursor: ValueCursor,
    assembler: Assembler,
    restarts_count: u8,
    /// The fewest elements that were left after a step,
    left_count_min: usize,
    /// and the steps since then.
    vain_steps_count: usize,
    stepped_at: Time,
}

/// The result of a step.
pub(crate) enum Copied {
    Whole(Draft),
    Partly,
    NoRoom,
}

impl CopySources {
    pub(crate) fn contains(&self, key: &Key<'_>) -> bool {
        self.0.iter().any(|one| one.names[0].is(key))
    }
}

impl Consumer for CopySources {
    fn is_active(&self) -> bool {
        !self.0.is_empty()
    }

    fn consume(&mut self, change: &Change<'_>, _: &mut Cache, _: Time) {
        self.0.retain_mut(|source| match *change {
            Change::Key(key, Cause::Command(_) | Cause::Bookkeeping, Effect::Edited(_, edits))
                if source.names[0].is(key) =>
            {
                source.edits.push(edits.to_vec());
                source.edits_bytes += edits.len() + size_of::<Vec<u8>>();
                source.edits_bytes <= EFFECTS_BYTES_MAX
            }
            Change::Key(key, ..) | Change::Event(key, KeyEvent::New) => !source.names[0].is(key),
            Change::Flush(_) | Change::Swap(_) => false,
            _ => true,
        });
    }

    fn wants_edits(&self, key: &Key<'_>, _: &Cache) -> bool {
        self.contains(key)
    }

    /// A source may expire or be evicted, and then be created again by an edit.
    fn wants_new_keys(&self) -> bool {
        self.is_active()
    }
}

impl Shard {
    /// Drops the transfers whose commands are gone.
    pub(crate) fn drop_idle_transfers(&mut self, now: Time) {
        let is_idle = |stepped_at: Time| now.0 > stepped_at.0 + IDLE_MS_MAX;
        self.consumers
            .copy_sources
            .0
            .retain(|one| !is_idle(one.stepped_at));
        for one in self
            .copy_targets
            .extract_if(.., |one| is_idle(one.stepped_at))
        {
            one.assembler.free(&mut self.cache);
        }
    }
}

/// Copies the collection of `from` into a draft for `to`: all of it, or the next piece if `may_pause`. Both shards must
/// be held.
pub(crate) fn copy(
    shards: &mut dyn ShardSet,
    (from, to): (&Placed<'_>, &Placed<'_>),
    may_pause: bool,
    now: Time,
) -> Result<Copied, CommandError> {
    let mut target = holding(shards, from, now, |shards| resume(shards, (from, to), now));
    let may_pause = may_pause
        && target.restarts_count < RESTARTS_MAX
        && target.vain_steps_count < VAIN_STEPS_MAX;
    let mut copy_pieces = || {
        if !may_pause {
            let cache = &shards.at(from.0.index()).cache;
            let count = cache
                .peek(&from.1, now)
                .and_then(|item| item.collection())
                .map_or(0, |all| all.len());
            let bytes = cache.footprint(&from.1, now).unwrap_or(0);
            shards.pace().expect_work(count + bytes / WORK_BYTES)?;
        }
        loop {
            match holding(shards, from, now, |shards| {
                copy_piece(shards, from, &mut target, now)
            }) {
                Some(false) if !may_pause => shards.pause()?,
                other => return Ok(other),
            }
        }
    };
    let is_whole = copy_pieces();
    if is_whole == Ok(Some(false)) {
        let source = shards.at(from.0.index());
        source.consumers.copy_sources.0.push(CopySource {
            names: [from, to].map(Name::of),
            edits: Vec::new(),
            edits_bytes: 0,
            stepped_at: now,
        });
        source.consumers.refresh();
        shards.at(to.0.index()).copy_targets.push(target);
        return Ok(Copied::Partly);
    }
    match target.assembler {
        Assembler::Collection(Some(draft), _) if is_whole == Ok(Some(true)) => {
            Ok(Copied::Whole(draft))
        }
        unfinished => {
            unfinished.free(&mut shards.at(to.0.index()).cache);
            is_whole.map(|_| Copied::NoRoom)
        }
    }
}

/// The collection is not evicted for its own copy.
fn holding<R>(
    shards: &mut dyn ShardSet,
    from: &Placed<'_>,
    now: Time,
    act: impl FnOnce(&mut dyn ShardSet) -> R,
) -> R {
    let lease = shards.at(from.0.index()).cache.hold(&from.1, now);
    let result = act(shards);
    lease
        .into_iter()
        .for_each(|lease| shards.at(from.0.index()).cache.release(lease));
    result
}

/// Brings the target of an earlier step up to date, or begins one.
fn resume(
    shards: &mut dyn ShardSet,
    (from, to): (&Placed<'_>, &Placed<'_>),
    now: Time,
) -> CopyTarget {
    let (names, shard) = ([from, to].map(Name::of), shards.at(from.0.index()));
    let source = shard
        .consumers
        .copy_sources
        .0
        .extract_if(.., |one| one.names == names)
        .next();
    let is_tree = || Some(!shard.cache.peek(&from.1, now)?.collection()?.is_packed());
    let source = source.filter(|_| is_tree() == Some(true));

    let Shard {
        copy_targets,
        cache,
        ..
    } = shards.at(to.0.index());
    let mut restarts_count = 0;
    if let Some(mut target) = copy_targets.extract_if(.., |one| one.names == names).next() {
        let apply = |edits: &Vec<u8>| {
            target.cursor.follow(edits);
            target.assembler.edit(edits, cache)
        };
        if source.is_some_and(|source| source.edits.iter().all(apply))
            && target.assembler.elements_count(cache).is_some()
        {
            return CopyTarget {
                stepped_at: now,
                ..target
            };
        }
        restarts_count = target.restarts_count + 1;
        target.assembler.free(cache);
    }
    CopyTarget {
        names,
        cursor: ValueCursor::default(),
        assembler: Assembler::new(false, &to.1, cache),
        restarts_count,
        left_count_min: usize::MAX,
        vain_steps_count: 0,
        stepped_at: now,
    }
}

/// Whether the copy is whole after the next piece; `None` if there is no room for that.
fn copy_piece(
    shards: &mut dyn ShardSet,
    from: &Placed<'_>,
    target: &mut CopyTarget,
    now: Time,
) -> Option<bool> {
    let collection = shards
        .at(from.0.index())
        .cache
        .peek(&from.1, now)?
        .collection()?;
    let (len, mut piece) = (collection.len(), Vec::with_capacity(PIECE_BYTES));
    let has_more = target
        .cursor
        .append_piece(&collection, PIECE_BYTES, &mut piece);
    let cache = &mut shards.at(target.names[1].0.index()).cache;
    target.assembler.push(&piece, cache).then_some(())?;
    let count = target.assembler.elements_count(cache);
    let left_count = len.saturating_sub(count.unwrap_or(0));
    target.vain_steps_count += 1;
    if left_count < target.left_count_min {
        (target.left_count_min, target.vain_steps_count) = (left_count, 0);
    }
    Some(!has_more || count == Some(len))
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::HomeTable;
    use fulmar_engine::{CollectionType, Config, Direction, Expiry, KeyHasher};

    use super::*;
    use crate::{CollectionEdit, Entry, Now, Placement, RangeOf, Single};

    const NOW: Now = Now {
        time: Time(1),
        unix_ms: 1,
    };
    const LATER: Now = Now {
        time: Time(9),
        unix_ms: 9,
    };

    fn entry<'s>(shard: &'s mut Shard, name: &'static [u8], now: Now) -> Entry<'s, 'static> {
        let key = shard.cache.key(name);
        Entry::new(shard, key, now)
    }

    fn push(shard: &mut Shard, numbers: std::ops::Range<u32>, now: Now) {
        let pushed = entry(shard, b"from", now).edit_collection(
            CollectionType::List,
            KeyEvent::RPush,
            |edit| {
                numbers.into_iter().try_for_each(|number| {
                    edit.insert(edit.view().len() / 100, &number.to_le_bytes())
                })
            },
        );
        pushed.expect("room");
    }

    fn elements(shard: &mut Shard, name: &'static [u8]) -> Vec<u8> {
        let (entry, mut all) = (entry(shard, name, LATER), Vec::new());
        let list = entry
            .peek_collection(CollectionType::List)
            .expect("a list")
            .expect("it exists");
        list.visit(0..list.len(), Direction::Forward, |one| {
            all.extend_from_slice(&one.name.bytes());
            true
        });
        all
    }

    fn step(shard: &mut Shard, may_pause: bool, now: Now) -> Result<Copied, CommandError> {
        let placement = &Placement {
            homes: &HomeTable::even(1),
            hasher: shard.cache.hasher(),
            range_of: RangeOf::AllBytes,
        };
        let [from, to] = [&b"from"[..], b"to"].map(|name| (ShardIndex(0), shard.cache.key(name)));
        let shards = &mut Single::new(shard, None, placement);
        copy(shards, (&from, &to), may_pause, now.time)
    }

    fn empty_shard() -> Shard {
        let config = Config::new(16 << 20, KeyHasher::new([1, 2, 3, 4]));
        Shard::new(ShardIndex(0), config, 7).expect("sane limits")
    }

    #[test]
    fn a_copy_ends_although_its_source_grows_as_fast() {
        let shard = &mut empty_shard();
        let is_whole = (0..50).any(|_| {
            let append = |edit: &mut CollectionEdit<'_, '_>| {
                (0..128).try_for_each(|_| edit.insert(edit.view().len(), &[7; 1_000]))
            };
            let mut source = entry(shard, b"from", NOW);
            (source.edit_collection(CollectionType::List, KeyEvent::RPush, append)).expect("room");
            matches!(step(shard, true, NOW), Ok(Copied::Whole(_)))
        });
        assert!(is_whole);
    }

    #[test]
    fn a_copy_equals_its_source_whatever_happens_between_two_steps() {
        let disturbances: [fn(&mut Shard); 5] = [
            |_| {},
            |shard| _ = entry(shard, b"from", NOW).delete(),
            |shard| _ = entry(shard, b"from", NOW).set_expiry(Expiry::At(Time(5))),
            |shard| _ = entry(shard, b"from", NOW).set_expiry(Expiry::At(Time(500))),
            |shard| shard.flush(None, NOW),
        ];
        for (number, disturb) in disturbances.into_iter().enumerate() {
            let shard = &mut empty_shard();
            push(shard, 0..10_000, NOW);
            assert!(matches!(step(shard, true, NOW), Ok(Copied::Partly)));
            disturb(shard);
            push(shard, 10_000..20_000, LATER);
            let Ok(Copied::Whole(draft)) = step(shard, false, LATER) else {
                panic!("no room")
            };
            shard
                .store_draft(&shard.cache.key(b"to"), (draft, Expiry::Never), None, LATER)
                .expect("room");
            assert!(
                elements(shard, b"from") == elements(shard, b"to"),
                "disturbance {number}"
            );
        }
    }
}
