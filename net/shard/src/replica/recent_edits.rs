//! The long strings that were edited so lately that followers still have them in memory.
//!
//! A string loses its stamp on flash. An effect then does not fit, and the value comes only after the rest of its transaction.

use fulmar_engine::limits::FLASH_VALUE_BYTES;
use fulmar_engine::{Cache, Key, Time};

const PLACES_COUNT: usize = 512;
/// An edit is recent until this fraction of the shard's memory has been used.
const MEMORY_DIVISOR: usize = 8;

/// By a key's hash: that hash, and the engine's clock at its last edit.
#[derive(Default)]
pub(super) struct RecentEdits(Vec<(u64, u64)>);

impl RecentEdits {
    /// Notes an edit. True if a follower may have had the value on flash before it.
    pub(super) fn note(
        &mut self,
        key: &Key<'_>,
        changed_bytes: usize,
        cache: &Cache,
        now: Time,
    ) -> bool {
        let length = cache
            .peek_any(key, now)
            .and_then(|item| Some(item.string()?.len()));
        if length.is_none_or(|length| length > FLASH_VALUE_BYTES.end() + changed_bytes) {
            return false;
        }
        self.0.resize(PLACES_COUNT, (0, 0));
        let place = usize::try_from(key.hash() % PLACES_COUNT as u64).expect("below the count");
        let (hash, at) =
            std::mem::replace(&mut self.0[place], (key.hash(), cache.used_bytes_ever()));
        let recent_bytes = crate::memory::limit_of(cache) / MEMORY_DIVISOR;
        hash != key.hash() || cache.used_bytes_ever() - at > recent_bytes as u64
    }
}
