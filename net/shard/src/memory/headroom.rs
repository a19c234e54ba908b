//! Keeps a transaction from evicting its own keys in a shard that has little memory.
//!
//! A shard evicts by its own limit, and the [balancer](super::Balancer) moves memory only between commands. So before each
//! write of a transaction, a shard that has few older items left takes memory from the others.

use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::Cache;
use fulmar_engine::limits::PAGE_BYTES;

use super::room::PAGES_PER_STEP;
use super::{Budget, Held, OVERDRAFT_BYTES_MAX, Shortage, limit_of};

/// The smallest write may need a new page for its item, and one for the index.
const MARGIN_BYTES: usize = 2 * PAGE_BYTES;
/// A write may store much more than its arguments. It is expected to store as much as those before it, up to this.
const GUESS_BYTES_MAX: usize = 2 << 20;

/// One held shard's part in the next write of a transaction.
#[derive(Clone, Copy)]
pub(crate) struct NextWrite {
    pub(crate) place: usize,
    /// What the transaction has stored there so far, and the arguments that come now.
    pub(crate) own_bytes: usize,
    pub(crate) next_bytes: usize,
}

/// The held engines that don't need more memory.
struct Donors<'h> {
    held: &'h mut dyn Held,
    /// The places of the others, and what each lacks.
    needy: &'h [(usize, usize)],
}

impl Held for Donors<'_> {
    fn engine(&mut self, place: usize) -> Option<&mut Cache> {
        let is_needy = self.needy.iter().any(|&(one, _)| one == place);
        self.held.engine(place).filter(|_| !is_needy)
    }
}

impl Budget {
    /// False if a write with so many bytes of arguments needs no [headroom](Self::keep_headroom).
    #[inline]
    pub(crate) fn may_lack_headroom(&self, next_bytes: usize) -> bool {
        self.shards_count() > 1 && self.lacks(headroom(usize::MAX, next_bytes))
    }

    pub(crate) fn keep_headroom(&self, writes: &[NextWrite], held: &mut dyn Held) {
        let lacking = |write: &NextWrite| Some((write.place, self.lacking_for(*write, held)?));
        let needy = Vec::from_iter(writes.iter().filter_map(lacking));
        let bytes: usize = needy.iter().map(|&(_, bytes)| bytes).sum();
        let needy = &needy[..];
        if bytes > 0 && self.obtain(bytes, &mut Donors { held, needy }) {
            for &(place, bytes) in needy {
                self.free.fetch_sub(bytes.cast_signed(), Relaxed);
                let cache = held.engine(place).expect("it is held");
                cache.set_memory_bytes_max(limit_of(cache) + bytes);
            }
        }
    }

    /// `None` if the shard has enough older items.
    fn lacking_for(&self, write: NextWrite, held: &mut dyn Held) -> Option<usize> {
        let wanted = headroom(write.own_bytes, write.next_bytes);
        // Counting its pages takes a pass over all classes.
        let had_plenty = self.evictable[write.place].load(Relaxed) / 4 > write.own_bytes + wanted;
        let cache = held.engine(write.place).filter(|_| !had_plenty)?;
        // Classes evict by themselves, so only some of the older items are sure to go first.
        let older_bytes = cache.evictable_bytes().saturating_sub(write.own_bytes) / 2;
        let lacking = (wanted.checked_sub(older_bytes)?).saturating_sub(cache.free_bytes());
        Some(
            lacking
                .next_multiple_of(PAGE_BYTES)
                .min(cache.growth_bytes()),
        )
    }

    /// Whether so much may be taken from the free memory now. Donors that are in use or wait for their disk pay later, as they
    /// do for buffers.
    fn obtain(&self, bytes: usize, donors: &mut Donors<'_>) -> bool {
        let evictable_of = |place: usize| self.evictable[place].load(Relaxed);
        let of_all: usize = (0..self.shards_count()).map(evictable_of).sum();
        let of_needy: usize = donors.needy.iter().map(|one| evictable_of(one.0)).sum();
        if !self.lacks(bytes) {
            return true;
        } else if of_all < of_needy + bytes {
            return false;
        }
        let may_owe = || !self.lacks_beyond(bytes, OVERDRAFT_BYTES_MAX / 2);
        let wanted = self.available().min(0) + bytes.cast_signed();
        while !(self.awaits_flash(donors) && may_owe()) {
            match self.make_room(wanted, PAGES_PER_STEP, donors) {
                Ok(()) => return true,
                Err(Shortage::Shrinking) => {}
                Err(Shortage::Busy | Shortage::Full) => return may_owe(),
            }
        }
        true
    }

    fn lacks(&self, bytes: usize) -> bool {
        self.lacks_beyond(bytes, 0)
    }

    fn lacks_beyond(&self, bytes: usize, owed_max: usize) -> bool {
        self.available() + owed_max.cast_signed() < bytes.cast_signed()
    }
}

/// Items take more than their arguments, in a collection up to twice as much.
fn headroom(own_bytes: usize, next_bytes: usize) -> usize {
    (2 * next_bytes).max(own_bytes.min(GUESS_BYTES_MAX)) + MARGIN_BYTES
}
