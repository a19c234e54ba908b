//! Removes the fields of hashes that have expired. Only a primary does, and its copies get that as a write.

use fulmar_engine::{CollectionType, FieldDeadline, Item, Key, Time};

use crate::change::Consumer;
use crate::{Access, KeyEvent, Now, Shard};

/// A hash that can't be written here now is looked at again after this time.
const RETRY_MS: i64 = 500;
/// A look at a hash counts as the removal of this many fields.
const WORK_PER_HASH: usize = 16;

/// Whether an item has a hash field whose deadline is later than `after`, but not later than `until`.
pub(crate) fn has_field_expiring(
    item: &Item<'_>,
    after: FieldDeadline,
    until: FieldDeadline,
) -> bool {
    (item.collection())
        .filter(|hash| hash.earliest() <= until)
        .is_some_and(|hash| hash.expired_ranks(until).len() > hash.expired_ranks(after).len())
}

impl Shard {
    /// Removes about `work_max` expired fields. The node must take writes. Returns when there may be more.
    pub fn expire_fields(&mut self, now: Now, work_max: usize) -> Option<Time> {
        let (mut work, mut bytes) = (0, Vec::new());
        while work < work_max && self.cache.next_field_deadline() <= now.for_fields() {
            if let Some(key) = self.cache.take_due_hash(&mut bytes) {
                let is_writable = !self.cache.is_expiry_paused()
                    && self.can_serve(key.plain_range(), Access::Write);
                if self.consumers.locks.has_key(key.bytes()) {
                    self.cache
                        .restart_field_timer(&key, FieldDeadline::at(now.unix_ms + RETRY_MS));
                    continue;
                }
                work +=
                    self.remove_expired(&key, if is_writable { work_max - work } else { 0 }, now);
                if !is_writable
                    && self.consumers.listeners.is_active()
                    && self.has_overdue_field(&key, now)
                {
                    // The removal may never come: the primary may have evicted the hash.
                    self.report_outdated(&key);
                }
                let soonest = now.unix_ms + if is_writable { 0 } else { RETRY_MS };
                (self.cache).restart_field_timer(&key, FieldDeadline::at(soonest));
            }
            work += WORK_PER_HASH;
        }
        let ms = self.cache.next_field_deadline().unix_ms()? - now.unix_ms;
        Some(Time(now.time.0 + ms.max(0).cast_unsigned()))
    }

    /// Whether a key has a hash whose fields have all expired.
    pub(crate) fn has_expired_hash(&self, key: &Key<'_>, now: Now) -> bool {
        self.cache.next_field_deadline() <= now.for_fields()
            && (self.cache.peek(key, now.time))
                .and_then(|item| item.collection())
                .filter(|all| all.kind() == CollectionType::Hash)
                .is_some_and(|hash| hash.has_only_expired(now.for_fields()))
    }

    /// Whether a field is still there one or two retries after its deadline.
    fn has_overdue_field(&self, key: &Key<'_>, now: Now) -> bool {
        let before = |retries_count: i64| FieldDeadline::at(now.unix_ms - retries_count * RETRY_MS);
        (self.cache.peek(key, now.time))
            .is_some_and(|item| has_field_expiring(&item, before(3), before(1)))
    }

    /// Returns the number of fields. Even with a `count_max` of 0 the hash learns where it has none any more.
    fn remove_expired(&mut self, key: &Key<'_>, count_max: usize, now: Now) -> usize {
        self.begin_command(now);
        self.cache.leave_untouched(true);
        let kind = (CollectionType::Hash, Some(KeyEvent::HExpired));
        let removed = self.edit_collection(key, kind, now, |edit| {
            Ok(edit.remove_expired(now.for_fields(), count_max))
        });
        self.cache.leave_untouched(false);
        removed
            .inspect(|&count| self.expired_fields += count as u64)
            .unwrap_or(0)
    }
}
