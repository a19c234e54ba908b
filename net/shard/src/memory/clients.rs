//! The memory that clients take even while they are idle.
//!
//! The items make room for it. Where they can't, it comes from the process's fixed base, so that a full node still lets its
//! consumers in. It never comes from the reserve, which they need for their work.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, MutexGuard, PoisonError};

use super::Budget;
use super::policy::{CLIENTS_BASE_BYTES_PER_SHARD, CLIENTS_FREE_BYTES};

/// Where the memory of all clients comes from.
#[derive(Debug, Default)]
pub(super) struct ClientBytes {
    from_limit: usize,
    pub(super) from_base: usize,
}

/// One client's memory, which returns when this is dropped.
#[derive(Debug)]
#[must_use]
pub struct ClientCharge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    /// Counts a new client; `None` if there is no memory for it. Room may have to be made afterwards.
    pub fn admit_client(self: &Arc<Self>, bytes: usize) -> Option<ClientCharge> {
        let mut all = self.client_bytes();
        if all.from_base >= CLIENTS_FREE_BYTES && self.fits_client(bytes, all.from_limit) {
            all.from_limit += bytes;
            self.free.fetch_sub(bytes.cast_signed(), Relaxed);
        } else if all.from_base
            < CLIENTS_FREE_BYTES + CLIENTS_BASE_BYTES_PER_SHARD * self.shards_count()
        {
            all.from_base += bytes;
        } else {
            return None;
        }
        let budget = Arc::clone(self);
        Some(ClientCharge { budget, bytes })
    }

    /// Whether there are hundreds for whom the items could make no room.
    pub fn has_clients_in_base(&self) -> bool {
        self.client_bytes().from_base > 2 * CLIENTS_FREE_BYTES
    }

    /// What buffers and clients take of the limit.
    pub fn charged_bytes(&self) -> usize {
        self.buffers_bytes() + self.client_bytes().from_limit
    }

    pub(super) fn client_bytes(&self) -> MutexGuard<'_, ClientBytes> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ClientCharge {
    /// The base gets its memory back first. Otherwise items would take the place of each client that reconnects.
    fn drop(&mut self) {
        let mut all = self.budget.client_bytes();
        let borrowed = all.from_base.saturating_sub(CLIENTS_FREE_BYTES);
        let to_limit = self.bytes.saturating_sub(borrowed).min(all.from_limit);
        all.from_limit -= to_limit;
        all.from_base -= self.bytes - to_limit;
        self.budget.free.fetch_add(to_limit.cast_signed(), Relaxed);
    }
}
