//! Deadlines: changing them, and reclaiming what has expired.

use crate::attributes::Attributes;
use crate::cache::write::Resolved;
use crate::cache::{Cache, End};
use crate::error::StoreError;
use crate::item::{Layout, Meta, Stored};
use crate::key::Key;
use crate::limits::{ADVANCE_WORK_MAX, EVACUATED_CHUNKS_MAX};
use crate::slab::Handle;
use crate::time::{Expiry, Time};
use crate::wheel::Step;

impl Cache {
    /// Changes a key's deadline and makes its item the most recently used; false if there is no
    /// live item. A deadline that has passed already deletes it.
    ///
    /// O(1), but an item whose chunk becomes too small or too large moves to another, and a
    /// leased one is copied.
    ///
    /// # Errors
    /// `OutOfMemory` if there is none even for that; the item keeps the deadline it had, unless it was evicted.
    pub fn set_expiry(
        &mut self,
        key: &Key<'_>,
        expiry: Expiry,
        now: Time,
    ) -> Result<bool, StoreError> {
        let Some(handle) = self.find_live(key, now) else {
            return Ok(false);
        };
        match self.resolve(expiry, Some(handle)) {
            Resolved::Past => self.delete_found(key, Some(handle)),
            Resolved::Deadline(deadline) => {
                let attributes = self.item(handle).attributes();
                self.change_extensions(key, handle, deadline, &attributes)?;
            }
        }
        Ok(true)
    }

    /// Reclaims expired and flushed items, dead trees, pages above the limit and those that nobody needs, and does what a change
    /// of the policy or the shares left to do; at most `work_max` (and `ADVANCE_WORK_MAX`) of each; true if there is more. Call it at
    /// `next_deadline` and after `set_reserved_bytes`, and soon again while it returns true.
    pub fn advance(&mut self, now: Time, work_max: usize) -> bool {
        let now = self.observe(now);
        let work_max = work_max.min(ADVANCE_WORK_MAX);
        // Pages that were being made resident when the limit fell can be given back only now.
        self.slab.trim();
        let may_shrink = !self.awaits_flash();
        if self.slab.is_over() && may_shrink {
            self.continue_shrinking();
            if self.evacuation.is_some() && self.evacuate(work_max.min(EVACUATED_CHUNKS_MAX)) {
                return true;
            }
        }
        self.trees.free_dead(&mut self.slab, work_max);
        self.end_idle_reads(now);
        let has_more = self.return_unneeded()
            | self.remove_flushed(work_max)
            | (self.sort(work_max)
                || self.is_divided() && may_shrink && self.advance_shares(work_max));
        if self.is_expiry_paused() {
            return has_more || self.has_dead_trees();
        }
        for _ in 0..work_max {
            match self.wheel.step(&mut self.slab, self.held_at.unwrap_or(now)) {
                Step::Moved => {}
                Step::Idle => return has_more || self.has_dead_trees(),
                Step::Expired(handle) => self.reclaim(handle),
            }
        }
        has_more || self.next_deadline().is_some_and(|due| due <= now)
    }

    /// When `advance` next has something to do: at most 32 ms after the earliest deadline, and sometimes too
    /// early. O(1).
    pub fn next_deadline(&self) -> Option<Time> {
        match self.has_dead_trees() {
            true => Some(self.latest),
            false if self.awaits_flash() => Some(Time(self.latest.0 + 1)),
            false => self
                .wheel
                .next_due()
                .filter(|&due| self.held_at.is_none_or(|held| due <= held))
                .map(|due| due.max(self.expiry_paused_until)),
        }
    }

    /// The latest time that any call has given.
    pub fn time(&self) -> Time {
        self.latest
    }

    /// Keeps leased items that expire after `time`, for a command that goes on as of then. To other calls they are missing.
    /// Meanwhile `advance` reclaims nothing that expires later.
    pub fn hold_expiry(&mut self, time: Option<Time>) {
        debug_assert!(
            time.is_none_or(|time| (self.wheel.time_ms()..=self.latest.0).contains(&time.0))
        );
        self.held_at = time;
    }

    /// Until then, only a write to its key removes an expired item. To other calls it is missing all the same.
    pub fn pause_expiry(&mut self, until: Time) {
        self.expiry_paused_until = until;
    }

    /// Whether that holds at the latest time.
    pub fn is_expiry_paused(&self) -> bool {
        self.latest < self.expiry_paused_until
    }

    /// Sets the clock back for such a command, or forward again. Returns what it showed.
    pub fn replace_time(&mut self, time: Time) -> Time {
        debug_assert!(self.held_at.is_some_and(|held| held <= time));
        std::mem::replace(&mut self.latest, time)
    }

    /// Removes an item that the wheel found expired.
    fn reclaim(&mut self, handle: Handle) {
        debug_assert!(
            self.deadline(handle)
                .is_some_and(|deadline| deadline <= self.latest)
        );
        let (range, hash) = self.range_and_hash(handle);
        self.expire(range, hash, handle);
    }

    /// Removes an item whose deadline has passed, or hides it for its grace time.
    pub(super) fn expire(&mut self, range: u16, hash: u64, handle: Handle) {
        self.report_end(range, handle, End::Expired);
        let meta = self.slab.meta(handle);
        self.stats.expired += u64::from(!meta.is_hidden());
        if !(meta.has(Meta::VERSION) && self.begin_grace(range, handle)) {
            self.remove_entry(range, hash, handle);
        }
    }

    /// Gives an item this deadline and these attributes, and makes it the most recently used.
    pub(super) fn change_extensions(
        &mut self,
        key: &Key<'_>,
        handle: Handle,
        deadline: Option<Time>,
        attributes: &Attributes,
    ) -> Result<(), StoreError> {
        let meta = self.slab.meta(handle);
        if meta.0 & (Meta::TTL | Meta::ATTRIBUTES) != self.extensions(deadline, attributes) {
            return self.relayout(key, handle, deadline, attributes);
        }
        if meta.has(Meta::TTL) {
            self.end_deadline(key.range(), handle);
            self.start_deadline(key.range(), handle, meta, deadline);
        }
        self.write_attributes(handle, attributes);
        self.touch_handle(handle);
        Ok(())
    }

    /// The same for an item that needs other extensions, and perhaps another chunk.
    fn relayout(
        &mut self,
        key: &Key<'_>,
        handle: Handle,
        deadline: Option<Time>,
        attributes: &Attributes,
    ) -> Result<(), StoreError> {
        let meta = self.slab.meta(handle);
        let value_len = Stored::new(&self.slab, handle, meta).len();
        let old = Layout::of(&self.slab, handle, meta);
        let extensions = self.extensions(deadline, attributes) | meta.0 & Meta::ENCODED;
        let inline = match self.item(handle).stub() {
            Some(_) if !self.may_lose(key, deadline.is_some()) && self.item(handle).is_ready() => {
                return self.promote_with((key, handle), deadline, attributes);
            }
            Some(_) => Self::stub_layout(key, extensions),
            None => {
                Self::inline_layout(key, value_len, extensions).filter(|_| !meta.has(Meta::CHAIN))
            }
        };
        if let Some((layout, class)) = inline {
            if !meta.has(Meta::LEASED) && self.slab.class_of(handle) == class {
                let (from, to) = (old.value_at(), layout.value_at());
                if meta.has(Meta::TTL) {
                    self.end_deadline(key.range(), handle);
                }
                self.slab.copy((handle, from), (handle, to), value_len);
                self.rewrite_header(key, handle, &layout, deadline);
                self.write_attributes(handle, attributes);
                self.touch_handle(handle);
                return Ok(());
            }
            self.pin_item(handle);
            let mut result = self.allocate_in_place(self.bin_for(key, class));
            if let Ok(new) = result {
                self.slab
                    .set_meta(new, Meta::item(layout.key_len, value_len, layout.flags));
                layout.write_key(&mut self.slab, new, key.bytes());
                self.slab.copy(
                    (handle, old.value_at()),
                    (new, layout.value_at()),
                    value_len,
                );
                self.write_attributes(new, attributes);
                self.count_encoded(new, 1);
                result = self.publish(key, new, Some(handle), deadline).map(|()| new);
            }
            self.unpin_item(handle);
            return result.map(drop);
        }
        if let Some(result) = self.change_in_place((key, handle), 0..0, |cache| {
            cache.change_header(key, handle, deadline, attributes)
        }) {
            return result;
        }
        let chain = self.chain_of_item(key, handle)?;
        self.commit(key, chain, deadline, attributes)
    }
}
