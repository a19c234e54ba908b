//! Fetching the strings of stubs, and taking them back into memory.
//!
//! A string that comes back displaces another. So it does only if it is read twice within about the time for which it would stay.

use std::fmt::Debug;
use std::sync::Arc;

use crate::cache::Cache;
use crate::flash::{Availability, Fetch, Stub};
use crate::item::Meta;
use crate::limits::PAGE_BYTES;
use crate::order::{ListId, ListKind};
use crate::slab::{Bin, ClassId, Handle};
use crate::{Attributes, Database, Key, StoreError, Time};

/// Protected strings that come back leave this fraction of the memory evictable. Otherwise the next writes would evict stubs.
const KEPT_EVICTABLE_DIVISOR: usize = 4;

/// An era ends when this fraction of the cache's memory has been read from flash.
const ERA_DIVISOR: u64 = 4;

impl Cache {
    /// Whether a key's item is a stub.
    #[inline]
    pub fn has_stub(&self, key: &Key<'_>) -> bool {
        self.flash_stats().items > 0 && self.find_stub(key).is_some()
    }

    /// Where the string of a key's stub is, and its length. `None` if there is no stub, or the string is lost and the key evicted.
    pub fn locate_value(&mut self, key: &Key<'_>, now: Time) -> Option<(Availability, usize)> {
        self.find_any(key, now)?;
        let ((handle, stub), tier) = (self.find_stub(key)?, self.flash.as_mut()?);
        let Some(availability) = tier.availability(stub) else {
            tier.fetches.note_used(stub.position);
            self.discard(handle);
            return None;
        };
        Some((availability, stub.len))
    }

    /// A key's fetched string stays for another second.
    pub fn keep_value(&mut self, key: &Key<'_>) {
        if let Some(((_, stub), tier)) = self.find_stub(key).zip(self.flash.as_mut()) {
            tier.fetches.note_wanted(stub.position);
        }
    }

    /// The read that the caller must do and end, if a key's string is only on the disk. What `charge` makes of its length lasts as long as its memory.
    pub fn begin_fetch<C: Debug + Send + Sync + 'static>(
        &mut self,
        key: &Key<'_>,
        charge: impl FnOnce(usize) -> C,
    ) -> Option<Arc<Fetch>> {
        let ((_, stub), tier) = (self.find_stub(key)?, self.flash.as_mut()?);
        (tier.availability(stub)? == Availability::OnDisk).then(|| {
            tier.fetches
                .add(tier.location_of(stub), Box::new(charge(stub.len)))
        })
    }

    /// A key's fetched string is not needed after the present command.
    pub fn release_value(&mut self, key: &Key<'_>) {
        if let Some(((_, stub), tier)) = self.find_stub(key).zip(self.flash.as_mut()) {
            tier.fetches.note_used(stub.position);
        }
    }

    /// The same for a client's command, which counts as a hit and may bring the string back.
    pub fn use_value(&mut self, key: &Key<'_>) {
        let Some(((handle, stub), tier)) = self.find_stub(key).zip(self.flash.as_mut()) else {
            return;
        };
        tier.fetches.note_used(stub.position);
        tier.stats.hits += 1;
        if self.is_untouched {
            return;
        }
        tier.read_bytes += stub.len as u64;
        let eras_count =
            tier.read_bytes / (self.config.memory_bytes_max as u64 / ERA_DIVISOR).max(1);
        let [era, last_era] = [1, 0].map(|more| 1 + ((eras_count + more) % 255) as u8);
        let is_wanted = [era, last_era].contains(&stub.read_era);
        // Otherwise another string would be lost for it.
        if is_wanted && tier.writer.is_relaxed() {
            return self.promote(key);
        } else if is_wanted {
            tier.fetches.note_popular(stub.position);
        }
        self.rewrite_stub(
            handle,
            Stub {
                read_era: era,
                ..stub
            },
        );
    }

    /// Evicts a key whose string is not ready, for a command that can't wait.
    pub fn give_up_value(&mut self, key: &Key<'_>) {
        if let Some(handle) = self
            .find(key)
            .filter(|&handle| !self.item(handle).is_ready())
        {
            self.discard(handle);
        }
    }

    /// Takes a key's string back into memory, if it is ready and there is room.
    pub fn promote(&mut self, key: &Key<'_>) {
        if let Some((handle, _)) = self.find_stub(key).filter(|&(handle, _)| {
            self.item(handle).is_ready() && !self.slab.meta(handle).has(Meta::LEASED)
        }) {
            let out_of_memory = self.stats.out_of_memory;
            let _ = self.promote_with(
                (key, handle),
                self.deadline(handle),
                &self.item(handle).attributes(),
            );
            // No client was refused.
            self.stats.out_of_memory = out_of_memory;
        }
    }

    pub(in crate::cache) fn promote_with(
        &mut self,
        (key, handle): (&Key<'_>, Handle),
        deadline: Option<Time>,
        attributes: &Attributes,
    ) -> Result<(), StoreError> {
        let (value, counts) = (
            self.item(handle).value().to_vec(),
            (self.stats.sets, self.stats.replaced),
        );
        let stub = self.item(handle).stub().expect("it is on flash");
        self.pin_item(handle);
        let stored = self.store_with(key, Some(handle), &value, deadline, attributes);
        self.unpin_item(handle);
        (self.stats.sets, self.stats.replaced) = counts;
        stored.inspect(|()| {
            self.count_written(value.len());
            let tier = self.tier();
            let bytes = tier.bytes();
            tier.stats.promoted += 1;
            tier.add_twin(key.hash(), stub, &value);
            self.fit_tier(bytes);
        })
    }

    /// The keys of some stubs that a new policy protects, as far as memory has room for their strings.
    pub fn protected_stubs(&self, count_max: usize) -> Vec<(Database, Vec<u8>)> {
        let lists = self
            .protected_lists()
            .filter(|list| !self.is_at_maximum(list.bin().share));
        let mut room = None;
        let fits = |&handle: &Handle| {
            let room = room.get_or_insert_with(|| {
                let kept_bytes = self.slab.in_use_count() * PAGE_BYTES / KEPT_EVICTABLE_DIVISOR;
                let spare_bytes = self.evictable_bytes().saturating_sub(kept_bytes);
                (self.free_bytes() + self.supply_bytes() + spare_bytes) / 2
            });
            room.checked_sub(self.item(handle).value().len())
                .map(|left| *room = left)
                .is_some()
        };
        let handles = lists
            .flat_map(|list| self.lists.iter(&self.slab, list))
            .take(count_max)
            .filter(|&handle| !self.may_evict(handle))
            .filter(fits);
        handles
            .map(|handle| {
                (
                    Database::of_range(self.range_and_hash(handle).0).0,
                    self.item(handle).key().to_vec(),
                )
            })
            .filter(|(database, _)| database.0 < self.config.databases_count)
            .collect()
    }

    fn protected_lists(&self) -> impl Iterator<Item = ListId> {
        let shares = self
            .lists
            .shares()
            .filter(|share| !self.policies[share.index()].may_lose(false));
        shares.flat_map(|share| {
            ClassId::of_stubs()
                .map(move |class| ListId::new(Bin::new(share, class), ListKind::Main))
        })
    }

    #[inline(never)]
    fn find_stub(&self, key: &Key<'_>) -> Option<(Handle, Stub)> {
        let handle = self.find(key)?;
        Some((handle, self.item(handle).stub()?))
    }
}
