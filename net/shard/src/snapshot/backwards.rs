//! Reads a stream from its end, so that the most recently used items come first. Clients see only its final state.
//!
//! The sections are read from the last to the first, each in its own order. One with changes is *surveyed* before, to learn which
//! records they outdate. A value with effects needs its records in their order, so a last pass over the whole stream loads those.

use std::collections::{BTreeMap, BTreeSet};

use super::record::Kind;
use super::uses::Use;
use super::{Blocks, Contents, Damage, Placed};
use fulmar_engine::Key;

/// About what a key takes in a map or a set.
pub const NOTED_KEY_BYTES: usize = 48;

/// Stands for a key in its database.
pub fn key_id(key: &Key<'_>) -> u64 {
    key.hash() ^ u64::from(key.database().0)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Survey,
    Load,
    LoadEdited,
}

/// The state of reading one stream.
pub struct Backwards {
    /// What is left to read. The last is next.
    parts: Vec<(Blocks, Purpose)>,
    /// By key, where its last deletion is: the block, and the record in it.
    deleted: BTreeMap<u64, (u64, usize)>,
    edited: BTreeSet<u64>,
    /// For the items of an earlier release, which have no times.
    default_use: Use,
}

impl Backwards {
    /// For the stream that `blocks` is about to read.
    pub fn new(mut blocks: Blocks, contents: &Contents) -> Self {
        let whole = blocks.clone();
        let sections = match &contents.summary.streams[blocks.stream()].outline {
            Some(outline) => outline
                .sections
                .iter()
                .rev()
                .map(|one| (blocks.split_off(one), one.has_changes))
                .collect(),
            None => vec![(blocks, true)],
        };
        let mut parts = vec![(whole, Purpose::LoadEdited)];
        for (blocks, has_changes) in sections.into_iter().rev() {
            parts.push((blocks.clone(), Purpose::Load));
            parts.extend(has_changes.then_some((blocks, Purpose::Survey)));
        }
        Self {
            parts,
            deleted: BTreeMap::new(),
            edited: BTreeSet::new(),
            default_use: Use::at(contents.summary.unix_ms),
        }
    }

    /// Has the next blocks read in the background. Until this is true, [`next`](Self::next) would make clients wait for the disk.
    pub fn read_ahead(&self, contents: &Contents) -> bool {
        self.parts
            .iter()
            .rfind(|(blocks, _)| !blocks.is_over())
            .is_none_or(|(blocks, _)| blocks.read_ahead(contents))
    }

    /// Like [`Blocks::next`].
    ///
    /// # Errors
    /// A block is damaged or missing.
    pub fn next(&mut self, contents: &Contents, records: &mut Vec<u8>) -> Result<bool, Damage> {
        while let Some((blocks, purpose)) = self.parts.last_mut() {
            if (*purpose != Purpose::LoadEdited || !self.edited.is_empty())
                && blocks.next(contents, records)?
            {
                return Ok(true);
            }
            self.parts.pop();
        }
        Ok(false)
    }

    /// Whether the last block counts towards the progress. Each does once.
    pub fn is_loading(&self) -> bool {
        matches!(self.parts.last(), Some((_, Purpose::Load)))
    }

    /// Keeps those records of the last block that are to be loaded now. `defer` gets the keys that clients must not see before the end.
    pub fn select(&mut self, records: &mut Vec<Placed<'_>>, mut defer: impl FnMut(&Placed<'_>)) {
        let Some((blocks, purpose)) = self.parts.last() else {
            return;
        };
        let mut place = (blocks.number(), 0);
        records.retain_mut(|one| {
            let id = key_id(&one.key);
            place.1 += 1;
            if self.deleted.get(&id) >= Some(&place) {
                return false;
            }
            match (purpose, one.record.kind) {
                (Purpose::Survey, Kind::Delete) => _ = self.deleted.insert(id, place),
                (Purpose::Survey, Kind::Edit) if self.edited.insert(id) => defer(one),
                (_, kind) if kind.is_whole() => _ = one.last_use.get_or_insert(self.default_use),
                _ => {}
            }
            one.is_edited = self.edited.contains(&id);
            *purpose
                == if one.is_edited {
                    Purpose::LoadEdited
                } else {
                    Purpose::Load
                }
        });
    }

    /// Its memory. That grows with the writes during the snapshot.
    pub fn heap_bytes(&self) -> usize {
        (self.deleted.len() + self.edited.len()) * NOTED_KEY_BYTES
    }
}
