//! Making stubs. A victim is demoted within the allocation that evicts it, so all policies and shares apply unchanged.

use crate::cache::write::Resolved;
use crate::cache::{Cache, counter};
use crate::flash::{Location, Pin, Stub, Tier};
use crate::item::{Layout, Meta, key_of};
use crate::limits::{FLASH_KEY_BYTES_MAX, FLASH_VALUE_BYTES};
use crate::probe::{self, Evicted};
use crate::slab::{Bin, ClassId, Handle};
use crate::{Attributes, Expiry, ItemValue, Key, Time};

/// A string that expires sooner is not worth a write, where these have a limit.
const LIFE_MS_MIN: u64 = 60_000;

impl Cache {
    /// Demotes a key's string although it is no victim, and even a short one unless it is a number; false if that is impossible. For tests.
    pub fn demote_now(&mut self, key: &Key<'_>) -> bool {
        self.find(key).is_some_and(|handle| {
            self.may_evict(handle)
                && self
                    .item(handle)
                    .plain_slice()
                    .is_none_or(|text| !text.is_empty() && counter::parse(text).is_none())
                && self.demote(handle).is_some()
        })
    }

    /// Gives a key a string that is in the log already; false if it is not, or there is no room.
    pub fn set_on_flash(
        &mut self,
        key: &Key<'_>,
        location: &Location,
        (expiry, mut attributes): (Expiry, Attributes),
        now: Time,
    ) -> bool {
        self.delete(key, now);
        let Resolved::Deadline(deadline) = self.resolve_with(expiry, None, &mut attributes) else {
            return true;
        };
        let mut store = || {
            self.check_lengths(key, location.len).ok()?;
            let (stub, _pins) = self.flash.as_mut()?.stub_of(location)?;
            let (layout, class) = Self::stub_layout(key, self.extensions(deadline, &attributes))?;
            let handle = self.allocate(self.bin_for(key, class)).ok()?;
            self.write_stub((key, handle), &layout, stub, &attributes);
            self.publish(key, handle, None, deadline).ok()
        };
        let is_stored = store().is_some();
        if !is_stored {
            report_lost_record(key, deadline.is_some());
        }
        is_stored
    }

    /// The same for a location from a snapshot, whose record may have been overwritten before the start. Such a value is
    /// as good as evicted, which is no failure.
    pub fn load_on_flash(
        &mut self,
        key: &Key<'_>,
        location: &Location,
        (expiry, attributes): (Expiry, Attributes),
        now: Time,
    ) -> bool {
        let was_there = |tier: &Tier| location.is_valid() && tier.log.had_at_start(location);
        if self.flash.as_deref().is_some_and(was_there) {
            return self.set_on_flash(key, location, (expiry, attributes), now);
        }
        self.delete(key, now);
        report_lost_record(key, matches!(expiry, Expiry::At(_)));
        true
    }

    /// False if a victim has to be evicted.
    #[inline(never)]
    pub(in crate::cache) fn demote_victim(&mut self, handle: Handle) -> bool {
        let life_ms_min = if self.tier().log.config.is_rationed {
            LIFE_MS_MIN
        } else {
            1
        };
        let item = self.item(handle);
        item.value().len() >= *FLASH_VALUE_BYTES.start()
            && item
                .deadline()
                .is_none_or(|at| at.0.saturating_sub(self.latest.0) >= life_ms_min)
            && self.demote(handle).is_some()
    }

    fn demote(&mut self, old: Handle) -> Option<()> {
        let (item, meta) = (self.item(old), self.slab.meta(old));
        (item.string()?.len() <= *FLASH_VALUE_BYTES.end()
            && item.stub().is_none()
            && !meta.has(Meta::LEASED))
        .then_some(())?;
        let (deadline, attributes) = (self.deadline(old), item.attributes());
        let (mut name, (range, hash)) = ([0; FLASH_KEY_BYTES_MAX], self.range_and_hash(old));
        let name = name.get_mut(..item.key().len())?;
        name.copy_from_slice(key_of(&self.slab, old));
        let key = &Key::new(name, range, hash);
        (key.database().0 < self.config.databases_count && self.may_lose(key, deadline.is_some()))
            .then_some(())?;

        let (layout, class) = Self::stub_layout(key, meta.0 & (Meta::TTL | Meta::ATTRIBUTES))?;
        let (bin, bytes) = (self.bin_for(key, class), self.bytes_of(&item));
        let Some((new, stub, _pins)) = self.write_record((key, old), bin) else {
            self.flash.as_mut()?.stats.skipped += 1;
            return None;
        };
        self.flash.as_mut()?.stats.demoted += 1;
        self.count_demotion(bin.share, bytes);
        self.write_stub((key, new), &layout, stub, &attributes);
        let idle_ms = self.idle_ms_of_victim(old);
        self.publish(key, new, Some(old), deadline).ok()?;
        if let Some(ms) = idle_ms {
            self.backdate_stub((key, new), ms);
        }
        self.slab
            .set_meta(new, self.slab.meta(new).without(Meta::USED));
        Some(())
    }

    /// Returns a chunk of `bin`, what belongs into it, and the pins of a twin.
    fn write_record(
        &mut self,
        (key, old): (&Key<'_>, Handle),
        bin: Bin,
    ) -> Option<(Handle, Stub, Vec<Pin>)> {
        if let Some((stub, pins)) =
            self.with_value(old, |tier, value| tier.take_twin(key.hash(), value))
        {
            let new = self.allocate_stub(bin)?;
            self.tier().stats.reused += 1;
            return Some((new, stub, pins));
        }
        self.flash
            .as_ref()
            .filter(|tier| tier.writer.has_room(self.item(old).stored().len()))?;
        let new = self.allocate_stub(bin)?;
        let stub = self.with_value(old, |tier, value| tier.write(key.bytes(), value));
        if stub.is_none() {
            self.slab.set_meta(new, self.slab.meta(old));
            self.slab.free(new);
        }
        Some((new, stub?, Vec::new()))
    }

    /// Lends the tier together with a string in memory.
    fn with_value<R>(
        &mut self,
        handle: Handle,
        work: impl FnOnce(&mut Tier, &ItemValue<'_>) -> Option<R>,
    ) -> Option<R> {
        let mut tier = self.flash.take()?;
        let result = work(&mut tier, &self.item(handle).value());
        self.flash = Some(tier);
        result
    }

    /// This moves nothing, and evicts only a stub.
    fn allocate_stub(&mut self, bin: Bin) -> Option<Handle> {
        if self.slab.free_chunks_count(bin) == 0
            && self.slab.has_many_stubs(bin.share)
            && self.evict_next(bin)
        {
            return self.slab.allocate(bin);
        }
        self.slab.allocate(bin).or_else(|| {
            let gets_page_back = self.evacuation.is_some() || self.can_restore_reserve();
            (gets_page_back || self.grow_limit(self.last_need_of(bin.share)))
                .then(|| self.slab.allocate_beyond(bin))?
        })
    }

    /// `None` if the key is too long.
    pub(in crate::cache) fn stub_layout(
        key: &Key<'_>,
        extensions: u32,
    ) -> Option<(Layout, ClassId)> {
        let layout = Layout::new(key.bytes().len(), Stub::BYTES, extensions | Meta::ENCODED);
        Some((
            layout,
            ClassId::fitting_stub(layout.bytes())
                .filter(|_| layout.key_len <= FLASH_KEY_BYTES_MAX)?,
        ))
    }

    fn write_stub(
        &mut self,
        (key, handle): (&Key<'_>, Handle),
        layout: &Layout,
        stub: Stub,
        attributes: &Attributes,
    ) {
        self.slab.set_meta(
            handle,
            Meta::item(layout.key_len, Stub::BYTES, layout.flags),
        );
        layout.write_key(&mut self.slab, handle, key.bytes());
        self.write_attributes(handle, attributes);
        self.rewrite_stub(handle, stub);
        self.count_encoded(handle, 1);
    }

    pub(super) fn rewrite_stub(&mut self, handle: Handle, stub: Stub) {
        let at = Layout::of(&self.slab, handle, self.slab.meta(handle)).value_at();
        self.slab
            .bytes_mut(handle, at, Stub::BYTES)
            .copy_from_slice(&stub.encode());
    }
}

fn report_lost_record(key: &Key<'_>, has_deadline: bool) {
    probe::report_eviction(|| Evicted {
        key: key.bytes().to_vec(),
        has_deadline,
        loss: probe::Loss::Record,
    });
}
