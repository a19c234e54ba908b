//! What other crates may do with a shard's engine. None of it writes a key, since that must emit a change.

use fulmar_engine::flash::Unwritten;
use fulmar_engine::{Cache, Chain, Eviction, Lease, Populate, Rooms, ShareId, StoreError, Time};

use crate::Shard;

#[expect(clippy::missing_errors_doc, reason = "the errors are the engine's")]
impl Shard {
    /// The engine, to look at.
    #[inline]
    pub fn cache(&self) -> &Cache {
        &self.cache
    }

    /// See [`Cache::advance`].
    pub fn advance(&mut self, now: Time, work_max: usize) -> bool {
        self.cache.advance(now, work_max)
    }

    /// See [`Cache::set_eviction`].
    pub fn set_eviction(&mut self, eviction: Eviction) {
        self.cache.set_eviction(eviction);
    }

    /// See [`Cache::choose_eviction`].
    pub fn choose_eviction(&mut self, comparison: &fulmar_engine::Comparison) {
        self.cache.choose_eviction(comparison);
    }

    /// See [`Cache::leave_untouched`].
    pub fn leave_untouched(&mut self, is_on: bool) {
        self.cache.leave_untouched(is_on);
    }

    /// See [`Cache::observe_used_in_all`].
    pub fn observe_used_in_all(&mut self, bytes: u64) {
        self.cache.observe_used_in_all(bytes);
    }

    /// See [`Cache::populate_by`].
    pub fn populate_by(&mut self, populator: impl FnMut(Populate) + Send + 'static) {
        self.cache.populate_by(populator);
    }

    /// See [`Cache::trim_flash`].
    #[inline]
    pub fn trim_flash(&mut self) {
        self.cache.trim_flash();
    }

    /// See [`Cache::demote_now`].
    pub fn demote_now(&mut self, key: &crate::Key<'_>) -> bool {
        self.cache.demote_now(key)
    }

    /// See [`Cache::flush_flash`].
    pub fn flush_flash(&mut self) -> Unwritten {
        self.cache.flush_flash()
    }

    /// See [`Cache::release`].
    pub fn release(&mut self, lease: Lease) {
        self.cache.release(lease);
    }

    /// See [`Cache::chain_begin`].
    pub fn chain_begin(&mut self, share: ShareId, len: usize) -> Chain {
        self.cache.chain_begin(share, len)
    }

    /// See [`Cache::chain_push`].
    pub fn chain_push(&mut self, chain: &mut Chain, bytes: &[u8]) -> Result<(), StoreError> {
        self.cache.chain_push(chain, bytes)
    }

    /// See [`Cache::chain_fill`].
    pub fn chain_fill(
        &mut self,
        chain: &mut Chain,
        bytes_max: usize,
        fill: impl FnOnce(Rooms<'_>) -> usize,
    ) -> Result<usize, StoreError> {
        self.cache.chain_fill(chain, bytes_max, fill)
    }
}
