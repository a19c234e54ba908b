//! The writes of a long command, which enter the log together at its end. So a replica has all of them or none.
//!
//! Their values are not sent meanwhile, and have a stamp that no effect fits.

use std::collections::BTreeSet;

use fulmar_cluster::replication::Stamp;
use fulmar_cluster::{Epoch, Seq};
use fulmar_engine::Database;
use fulmar_engine::{Cache, Key};

use super::set_stamp;
use crate::change::Effect;
use crate::change::effect::ElementChanges;
use crate::{Now, Shard};

pub(crate) const UNLOGGED: Stamp = Stamp {
    term: Epoch(u64::MAX),
    seq: Seq(0),
};

/// A follower applies an effect in one step. A longer one than this is sent only if its value is this many times as large.
const BRIEF_EFFECT_BYTES: usize = 128 << 10;
const VALUE_FACTOR: usize = 32;

#[derive(Default)]
pub(crate) struct HeldWrites {
    writes: Vec<(Database, Box<[u8]>, Held)>,
    /// The hashes of their keys, and of those that they invalidate.
    pub(crate) keys: BTreeSet<u64>,
    pub(super) invalidated: BTreeSet<u64>,
}

enum Held {
    Edited(Stamp, Vec<u8>),
    Other(Effect<'static>),
}

impl HeldWrites {
    /// Edits of one collection that follow each other become one effect of at most `bytes_max`.
    pub(super) fn push(
        &mut self,
        key: &Key<'_>,
        effect: Effect<'_>,
        bytes_max: usize,
        cache: &mut Cache,
    ) {
        let is_same =
            |database: Database, name: &[u8]| (database, name) == (key.database(), key.bytes());
        let last = self
            .writes
            .last_mut()
            .filter(|(database, name, _)| is_same(*database, name))
            .map(|(.., held)| held);
        let held = match (last, effect) {
            (Some(Held::Other(Effect::Whole)), Effect::Edited(..) | Effect::Whole) => None,
            (Some(Held::Edited(_, all)), Effect::Edited(Some(UNLOGGED), edits))
                if ElementChanges::new(all)
                    .and_then(|_| ElementChanges::new(edits))
                    .is_some() =>
            {
                all.extend_from_slice(ElementChanges::new(edits).map_or(&[], |more| more.encoded));
                (all.len() > bytes_max).then_some(Held::Other(Effect::Whole))
            }
            (_, Effect::Edited(Some(before), edits)) => Some(Held::Edited(before, edits.to_vec())),
            (_, Effect::Edited(None, _) | Effect::Whole) => Some(Held::Other(Effect::Whole)),
            (_, Effect::Short) => Some(Held::Other(Effect::Short)),
            (_, Effect::Deleted) => Some(Held::Other(Effect::Deleted)),
            (_, Effect::Missing) => Some(Held::Other(Effect::Missing)),
        };
        if let Some(held) = held {
            let replaces = matches!(held, Held::Other(_) | Held::Edited(Stamp::NONE, _));
            self.writes
                .pop_if(|(database, name, _)| replaces && is_same(*database, name));
            self.writes.push((key.database(), key.bytes().into(), held));
        }
        self.keys.insert(key.hash());
        set_stamp(cache, key, Some(UNLOGGED));
    }
}

impl Shard {
    /// Keeps the writes that follow out of the replication log, until [`log_held_writes`](Self::log_held_writes).
    pub fn hold_writes(&mut self) {
        self.replica
            .iter_mut()
            .for_each(|replica| _ = replica.held.get_or_insert_default());
    }

    /// The number of those writes so far.
    pub fn held_writes_count(&self) -> usize {
        self.replica
            .as_ref()
            .and_then(|one| one.held.as_ref())
            .map_or(0, |held| held.writes.len())
    }

    /// Logs those writes, if there are any.
    pub fn log_held_writes(&mut self, now: Now) {
        let Some(replica) = &mut self.replica else {
            return;
        };
        let all = replica
            .held
            .take()
            .map_or_else(HeldWrites::default, |all| *all);
        for (database, name, held) in all.writes {
            let key = self.cache.key(&name).in_database(database);
            let effect = match &held {
                Held::Other(effect) => *effect,
                Held::Edited(before, edits) => {
                    let present = || {
                        self.cache
                            .peek_any(&key, now.time)?
                            .stamp()
                            .map(Stamp::from_bits)
                    };
                    let before = if *before == UNLOGGED {
                        present()
                    } else {
                        Some(*before)
                    };
                    // A key that has expired meanwhile has no deadline to go with the edits.
                    let pays = self.cache.footprint(&key, now.time).is_some_and(|bytes| {
                        edits.len() <= BRIEF_EFFECT_BYTES.max(bytes / VALUE_FACTOR)
                    });
                    let fits = before != Some(UNLOGGED);
                    Effect::Edited(before.filter(|_| pays && fits), edits)
                }
            };
            replica.append(
                &mut self.cache,
                &key,
                (effect, all.invalidated.contains(&key.hash())),
                now,
            );
        }
        replica.last_logged = None;
    }
}
