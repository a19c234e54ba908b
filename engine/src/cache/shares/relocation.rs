//! Moves *strays*: chunks in the pages of another share than their key's, after a change of the shares or a swap of databases.
//!
//! A pass over the lists moves the items, which keep their ages. A walk over the pages then finds those that were used meanwhile,
//! and all segments and nodes.

use crate::item::{Kind, Meta, key_of};
use crate::limits::PAGE_BYTES;
use crate::order::Moment;
use crate::slab::{Bin, Handle};
use crate::{Cache, Database, ShareId};

/// Copying so many bytes counts as much as looking at a chunk.
const BYTES_PER_STEP: usize = 256;
/// Moves may take the cache this many pages above its limit.
const EXCESS_PAGES_MAX: usize = 16;

/// How far it has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cache) enum Relocation {
    Due,
    InLists,
    InPages {
        offset: usize,
        has_missed: bool,
    },
    /// Some strays were in use or found no room. The next tick begins another walk.
    Resting,
}

const NEW_WALK: Relocation = Relocation::InPages {
    offset: 0,
    has_missed: false,
};

pub(in crate::cache) struct Stray {
    chunk: Handle,
    item: Handle,
    pub(super) from: Bin,
    pub(super) to: Bin,
}

impl Cache {
    /// Whether some items may still count towards another share than their keys'.
    #[inline]
    pub fn has_strays(&self) -> bool {
        self.relocation.is_some()
    }

    pub(in crate::cache) fn begin_relocation(&mut self) {
        self.relocation = Some(Relocation::Due);
        self.abandon_pass();
        self.estimate_strays();
    }

    pub(super) fn resume_relocation(&mut self) {
        if self.relocation == Some(Relocation::Resting) {
            self.relocation = Some(NEW_WALK);
        }
    }

    /// Takes about so many steps; true if there is more to do now.
    pub(super) fn relocate(&mut self, steps_max: usize) -> bool {
        let mut steps_count = 0;
        while self.can_relocate() {
            if steps_count >= steps_max {
                return true;
            }
            steps_count += 1;
            if let Some((chunk, since)) = self.next_to_check()
                && let Some(stray) = self.stray_at(chunk, &mut steps_count)
            {
                steps_count += stray.to.chunk_bytes().div_ceil(BYTES_PER_STEP);
                self.move_stray(&stray, since);
            }
        }
        false
    }

    fn can_relocate(&self) -> bool {
        match self.relocation {
            // A sweep needs the lists to grow only at their heads, and a walk over the pages loses the items' order.
            Some(Relocation::Due | Relocation::InLists) => {
                // But the size of a share that can refuse writes must be right soon.
                let general = self.config.eviction;
                self.sweep.is_none() || self.shares.iter().any(|(_, one)| one.may_refuse(general))
            }
            Some(Relocation::InPages { .. }) => true,
            Some(Relocation::Resting) | None => false,
        }
    }

    /// A chunk, with its age if that is known. `None` need not be the end.
    fn next_to_check(&mut self) -> Option<(Handle, Option<Moment>)> {
        self.relocation = match self.relocation.as_mut()? {
            Relocation::Due | Relocation::InLists if self.sweep.is_some() => Some(NEW_WALK),
            Relocation::Due => {
                self.lists.begin_pass(&mut self.slab);
                Some(Relocation::InLists)
            }
            Relocation::InLists => match self.lists.next_of_pass(&mut self.slab) {
                Some((item, since)) => return Some((item, Some(since))),
                None => Some(NEW_WALK),
            },
            Relocation::InPages { offset, .. }
                if *offset < self.slab.touched_count() * PAGE_BYTES =>
            {
                let chunk = self.slab.chunk_from(*offset);
                *offset = 1 + chunk.map_or(*offset | (PAGE_BYTES - 1), Handle::offset);
                return Some((chunk?, None));
            }
            Relocation::InPages { has_missed, .. } => has_missed.then_some(Relocation::Resting),
            Relocation::Resting => return None,
        };
        None
    }

    /// The share of an item's key. A flushed item stays where it is.
    pub(super) fn due_share(&self, item: Handle) -> ShareId {
        self.share_by_key(item)
            .unwrap_or_else(|| self.slab.bin_of(item).share)
    }

    fn share_by_key(&self, item: Handle) -> Option<ShareId> {
        let (database, _) = Database::of_range(self.range_and_hash(item).0);
        (database.0 < self.config.databases_count)
            .then(|| self.shares.of_key(database, key_of(&self.slab, item)))
    }

    pub(in crate::cache) fn stray_at(
        &self,
        chunk: Handle,
        steps_count: &mut usize,
    ) -> Option<Stray> {
        let item = self
            .path_to_item(chunk)
            .inspect(|_| *steps_count += 1)
            .last()
            .filter(|&item| self.slab.meta(item).kind() == Kind::Item)?;
        let from = self.slab.bin_of(chunk);
        let to = Bin::new(self.share_by_key(item)?, from.class);
        (to != from).then_some(Stray {
            chunk,
            item,
            from,
            to,
        })
    }

    fn move_stray(&mut self, stray: &Stray, since: Option<Moment>) {
        if self.slab.meta(stray.item).has(Meta::LEASED) {
            return self.note_missed();
        }
        let Some(new) = self.allocate_for_stray(stray) else {
            self.relocation = Some(Relocation::Resting);
            return;
        };
        let (old, from) = (stray.chunk, stray.from);
        self.forget_stray(from.share, stray.to.share, from.chunk_bytes());
        if old == stray.item {
            let list = self.list_of(old, self.slab.meta(old));
            self.lists.remove(&mut self.slab, list, old);
        }
        self.copy_chunk(old, new);
        if from.has_stubs() {
            self.count_encoded(new, 1);
            self.count_encoded(old, -1);
        }
        self.slab.free(old);
        if old == stray.item {
            let list = self.choose_list(new);
            match since {
                Some(since) => self.lists.insert(&mut self.slab, list, new, since),
                None => self.lists.push_front(&mut self.slab, list, new),
            }
        }
        self.compact(from);
    }

    fn allocate_for_stray(
        &mut self,
        &Stray {
            chunk,
            item,
            from,
            to,
        }: &Stray,
    ) -> Option<Handle> {
        self.pin_chunk(item);
        self.slab.pin(chunk);
        let before = (self.exceed_maximums(true), self.stats.out_of_memory);
        // The share shrinks afterwards, when it is known which of its items are the oldest.
        let new = match self.is_at_maximum(to.share) {
            true => self
                .slab
                .allocate(to)
                .or_else(|| self.allocate_by_evicting(to).ok())
                .inspect(|_| self.raise_reserve(to.share)),
            false => None,
        };
        let new = new.or_else(|| self.allocate_in_place(to).ok());
        // If nothing may be evicted, only the moves themselves free pages. They do so only if most items move.
        let may_exceed = self.is_mostly_leaving(from.share)
            && self.slab.in_use_count() < self.slab.resident_max() + EXCESS_PAGES_MAX;
        let new = new.or_else(|| may_exceed.then(|| self.slab.allocate_beyond(to))?);
        (self.exceeds_maximums, self.stats.out_of_memory) = before;
        self.slab.unpin(chunk);
        self.unpin(item);
        new
    }

    /// An evacuation has moved something to this chunk, perhaps behind the walk.
    #[inline]
    pub(in crate::cache) fn note_moved(&mut self, chunk: Handle) {
        if let Some(Relocation::InPages {
            offset,
            has_missed: false,
        }) = self.relocation
            && chunk.offset() < offset
            // A pinned item may not be in the index yet, which alone knows its database.
&& (self.path_to_item(chunk).last().is_some_and(|item| self.slab.meta(item).has(Meta::LEASED)) || self.stray_at(chunk, &mut 0).is_some())
        {
            self.note_missed();
        }
    }

    fn note_missed(&mut self) {
        if let Some(Relocation::InPages { has_missed, .. }) = &mut self.relocation {
            *has_missed = true;
        }
    }
}
