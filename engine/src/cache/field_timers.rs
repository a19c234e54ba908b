//! Which hashes have fields to expire, and when.
//!
//! They are not in the wheel, where an item has one place, for its key's own deadline. Having one also makes it
//! evictable by the `volatile` policies.
//!
//! # Invariants
//! 1. A timer belongs to a collection's item in the index.
//! 2. A hash with deadlines has a timer, except between `take_due_hash` and `restart_field_timer`. It may be too early.

use std::collections::{BTreeMap, BTreeSet};

use crate::cache::Cache;
use crate::collection::FieldDeadline;
use crate::item::{Kind, Meta};
use crate::key::{Database, Key};
use crate::slab::Handle;

/// What a timer takes in both trees, whose nodes are half full at worst.
const TIMER_BYTES: usize = 64;
/// The limit is applied again after so many new timers.
const TIMERS_PER_FIT: usize = 256;

/// By the handles of their items.
#[derive(Default)]
pub(super) struct FieldTimers {
    times: BTreeMap<u32, FieldDeadline>,
    order: BTreeSet<(FieldDeadline, u32)>,
}

impl FieldTimers {
    pub(super) fn bytes(&self) -> usize {
        self.times.len() * TIMER_BYTES
    }

    /// An earlier timer of the item stays.
    fn start(&mut self, item: Handle, time: FieldDeadline) {
        if self.times.get(&item.0).is_none_or(|&other| time < other) {
            self.stop(item);
            self.times.insert(item.0, time);
            self.order.insert((time, item.0));
        }
    }

    #[inline(never)]
    pub(super) fn stop(&mut self, item: Handle) -> Option<FieldDeadline> {
        let time = self.times.remove(&item.0)?;
        self.order.remove(&(time, item.0));
        Some(time)
    }

    /// Gives the timer of an item, if it has one, to the item that takes its place.
    #[inline(never)]
    pub(super) fn hand_over(&mut self, from: Handle, to: Handle) {
        if let Some(time) = self.stop(from) {
            self.start(to, time);
        }
    }
}

impl Cache {
    /// When the next hash may have an expired field. O(log n).
    pub fn next_field_deadline(&self) -> FieldDeadline {
        (self.field_timers.order.first()).map_or(FieldDeadline::NEVER, |first| first.0)
    }

    /// Whether any hash may have a field with a deadline.
    #[inline]
    pub fn has_field_deadlines(&self) -> bool {
        !self.field_timers.times.is_empty()
    }

    /// Stops the first timer, and returns its key, unless that was flushed. The caller must
    /// [restart](Self::restart_field_timer) it.
    pub fn take_due_hash<'k>(&mut self, bytes: &'k mut Vec<u8>) -> Option<Key<'k>> {
        let item = Handle(self.field_timers.order.first()?.1);
        self.field_timers.stop(item);
        let (range, hash) = self.range_and_hash(item);
        self.item(item).key().clone_into(bytes);
        let is_flushed = Database::of_range(range).0.0 >= self.config.databases_count;
        (!is_flushed).then(|| Key::new(bytes, range, hash))
    }

    /// Sets a key's timer to the earliest deadline of its fields, or to `soonest` if that is later.
    pub fn restart_field_timer(&mut self, key: &Key<'_>, soonest: FieldDeadline) {
        let hash = self.find(key).and_then(|item| self.item(item).collection());
        if let Some(earliest) = hash.map(|hash| hash.earliest()) {
            self.start_field_timer(key, earliest.max(soonest));
        }
    }

    #[inline]
    pub(super) fn start_field_timer(&mut self, key: &Key<'_>, time: FieldDeadline) {
        if time.is_set()
            && let Some(item) = self.find(key)
        {
            let count = self.field_timers.times.len();
            self.field_timers.start(item, time);
            if self.field_timers.times.len() > count && count % TIMERS_PER_FIT == TIMERS_PER_FIT - 1
            {
                self.fit_budget_around(item);
            }
        }
    }

    pub(super) fn check_field_timers(&self) {
        let FieldTimers { times, order } = &self.field_timers;
        assert_eq!(times.len(), order.len(), "field timers");
        for &(time, item) in order {
            let meta = self.slab.meta(Handle(item));
            assert!(meta.kind() == Kind::Item && meta.has(Meta::ENCODED));
            assert_eq!(times.get(&item), Some(&time), "field timer");
        }
        for (_, item) in self.index.iter(&self.slab) {
            let mut has_deadline = false;
            if let Some(all) = self.item(item).collection() {
                all.for_each(|one| has_deadline |= one.deadline.is_set());
            }
            let (range, _) = self.range_and_hash(item);
            let is_flushed = Database::of_range(range).0.0 >= self.config.databases_count;
            assert!(!has_deadline || is_flushed || times.contains_key(&item.0));
        }
    }
}
