//! The token of a shard, which gives exclusive access, and the set of tokens that a core holds.
//!
//! At any moment a shard is used only by the holder of its token. No core blocks on a token: a command that
//! can't have all of its own gives them back, and [queues](super::contenders).
//!
//! 1. Only the [`Tokens`] that has taken a shard's [latch](super::latches) uses that shard, until it releases it.
//! 2. No token of a set is taken or released while one of its shards is in use: `Tokens` returns a `&mut Shard` that
//!    borrows from itself.
//! 3. `Tokens` releases all its tokens when it is dropped.

use std::cell::UnsafeCell;

use fulmar_cluster::ShardIndex;
use fulmar_shard::{Shard, ShardMask};

use super::latches::{Hold, Latches, Taker};

/// The most shards of a process.
pub(crate) const SHARDS_MAX: usize = 1_024;
/// How often a token is tried that another core has for a batch of commands: for about a millisecond.
const TRIES_MAX: u32 = 1_000;
const WORDS_COUNT: usize = SHARDS_MAX / 64;

/// The shards of a node with their tokens.
pub(crate) struct Cells<T = Shard> {
    pub(crate) latches: Latches,
    owned: Box<[Owned<T>]>,
    /// See [`Host::hold_observer`](crate::host::Host::hold_observer).
    observer: Option<fn(usize)>,
}

#[repr(align(128))]
struct Owned<T>(UnsafeCell<T>);

// SAFETY: only the holder of the token uses the shard (invariant 1), one thread at a time. Taking the token
// acquires all changes of its last holder. The shard may move between threads: `T: Send`.
unsafe impl<T: Send> Sync for Owned<T> {}

impl<T> Cells<T> {
    pub(crate) fn new(shards: Vec<T>, observer: Option<fn(usize)>) -> Self {
        assert!(shards.len() <= SHARDS_MAX);
        Self {
            latches: Latches::new(shards.len()),
            owned: shards
                .into_iter()
                .map(|shard| Owned(UnsafeCell::new(shard)))
                .collect(),
            observer,
        }
    }
}

/// The tokens that a core holds for a batch of commands.
pub(crate) struct Tokens<'n, T = Shard> {
    cells: &'n Cells<T>,
    /// Those of `cells`, which saves each command a load.
    owned: &'n [Owned<T>],
    taker: Taker,
    held: [u64; WORDS_COUNT],
    /// The words from this index on are 0.
    words_used: usize,
}

impl<'n, T> Tokens<'n, T> {
    /// An empty set for a [guest](Taker::GUEST).
    pub(crate) fn of_guest(cells: &'n Cells<T>) -> Self {
        Self::new(cells, Taker::GUEST)
    }

    #[inline]
    pub(crate) fn new(cells: &'n Cells<T>, taker: Taker) -> Self {
        Self {
            cells,
            owned: &cells.owned,
            taker,
            held: [0; WORDS_COUNT],
            words_used: 0,
        }
    }

    /// Takes a token unless another core holds or has reserved it; true if it is held now.
    #[inline(always)]
    pub(crate) fn try_take(&mut self, shard: ShardIndex) -> bool {
        self.holds(shard) || self.try_take_other(shard)
    }

    #[inline(never)]
    fn try_take_other(&mut self, shard: ShardIndex) -> bool {
        self.tell_observer();
        let taken = self.cells.latches.try_take(shard.index(), self.taker);
        if taken {
            self.held[shard.index() / 64] |= 1 << (shard.index() % 64);
            self.words_used = self.words_used.max(shard.index() / 64 + 1);
        }
        taken
    }

    #[inline]
    fn tell_observer(&self) {
        if cfg!(debug_assertions)
            && let Some(observer) = self.cells.observer.filter(|_| self.taker != Taker::GUEST)
        {
            observer(self.held().count());
        }
    }

    /// Like [`try_take`](Self::try_take), for an operator's change that can wait until another core has finished a batch of commands.
    pub(crate) fn take_soon(&mut self, shard: ShardIndex) -> bool {
        (0..TRIES_MAX).any(|_| self.try_take(shard))
    }

    /// Takes all these tokens, in order, or releases all that are held.
    pub(crate) fn try_take_all(&mut self, shards: impl Iterator<Item = ShardIndex>) -> bool {
        for shard in shards {
            if !self.try_take(shard) {
                self.release_all();
                return false;
            }
        }
        true
    }

    #[inline(always)]
    pub(crate) fn holds(&self, shard: ShardIndex) -> bool {
        self.held[shard.index() / 64] & 1 << (shard.index() % 64) != 0
    }

    /// The shard, whose token must be held.
    ///
    /// # Panics
    /// If it is not held.
    #[inline(always)]
    pub(crate) fn shard(&mut self, shard: ShardIndex) -> &mut T {
        assert!(self.holds(shard), "a shard is reached only with its token");
        let cell = self.owned[shard.index()].0.get();
        // SAFETY: this set holds the token (invariant 1), and the reference mutably borrows the set, so there
        // is no other one (invariant 2).
        unsafe { &mut *cell }
    }

    /// The shards whose tokens are held.
    pub(crate) fn held(&self) -> impl Iterator<Item = ShardIndex> {
        let all = (0..)
            .map(ShardIndex)
            .take(self.owned.len().min(64 * self.words_used));
        all.filter(|&shard| self.holds(shard))
    }

    /// Visits each shard whose token is held.
    #[inline]
    pub(crate) fn for_each(&mut self, mut visit: impl FnMut(&mut T)) {
        for index in 0..self.words_used {
            let mut word = self.held[index];
            while word != 0 {
                let shard = u16::try_from(index * 64 + word.trailing_zeros() as usize);
                visit(self.shard(ShardIndex(shard.expect("at most 1,024 shards"))));
                word &= word - 1;
            }
        }
    }

    /// A lock of the held shards has ended.
    pub(crate) fn unpark(&self) {
        self.held()
            .for_each(|shard| self.cells.latches.unpark(shard));
    }

    /// Tells others for how long the held tokens are taken.
    pub(crate) fn set_hold(&self, hold: Hold) {
        for shard in self.held() {
            self.cells.latches.set_hold(shard, hold);
        }
    }

    #[inline]
    pub(crate) fn hold(&self, shard: ShardIndex) -> Hold {
        self.cells.latches.hold(shard)
    }

    pub(crate) fn is_blocked(&self, shard: ShardIndex) -> bool {
        self.hold(shard) == Hold::Blocked
    }

    pub(crate) fn is_any_blocked(&self, shards: &ShardMask) -> bool {
        self.scripted_count() > 0 && shards.iter().any(|shard| self.is_blocked(shard))
    }

    pub(crate) fn is_held_long(&self, shard: ShardIndex) -> bool {
        self.hold(shard) == Hold::Long
    }

    /// The number of shards that long scripts hold, blocked or not.
    pub(crate) fn scripted_count(&self) -> usize {
        self.cells.latches.long_holds_count()
    }

    /// Moves those of the held tokens that are wanted to a new set.
    pub(crate) fn split_off(&mut self, wanted: impl Iterator<Item = ShardIndex>) -> Self {
        let mut moved = Self::new(self.cells, self.taker);
        moved.words_used = self.words_used;
        for shard in wanted {
            let (word, bit) = (shard.index() / 64, 1 << (shard.index() % 64));
            moved.held[word] |= self.held[word] & bit;
            self.held[word] &= !bit;
        }
        moved
    }

    /// Moves all held tokens to a new set.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.cells, self.taker))
    }

    /// The number of all shards of the process.
    pub(crate) fn shards_count(&self) -> usize {
        self.owned.len()
    }

    /// Releases all held tokens.
    #[inline]
    pub(crate) fn release_all(&mut self) {
        while self.words_used > 0 {
            self.tell_observer();
            self.words_used -= 1;
            let mut word = std::mem::take(&mut self.held[self.words_used]);
            while word != 0 {
                self.cells.latches.release(
                    self.words_used * 64 + word.trailing_zeros() as usize,
                    self.taker,
                );
                word &= word - 1;
            }
        }
    }
}

impl<T> Drop for Tokens<'_, T> {
    fn drop(&mut self) {
        self.release_all();
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "only real threads contend for a token"
)]
mod tests {
    use std::thread;

    use fulmar_cluster::ShardIndex;

    use super::{Cells, Tokens};

    const THREADS_COUNT: u64 = 4;
    const ROUNDS_COUNT: u64 = 20_000;

    #[test]
    fn a_token_has_one_holder() {
        let cells = Cells::new(vec![0; 2], None);
        let mut first = Tokens::of_guest(&cells);
        let mut second = Tokens::of_guest(&cells);
        assert!(first.try_take(ShardIndex(1)));
        assert!(first.try_take(ShardIndex(1)), "it is held already");
        assert!(!second.try_take(ShardIndex(1)));
        assert!(!second.try_take_all([ShardIndex(0), ShardIndex(1)].into_iter()));
        assert!(!second.holds(ShardIndex(0)), "all or none");
        *first.shard(ShardIndex(1)) = 7;
        drop(first);
        assert!(second.try_take_all([ShardIndex(0), ShardIndex(1)].into_iter()));
        assert_eq!(*second.shard(ShardIndex(1)), 7);
    }

    #[test]
    #[should_panic(expected = "only with its token")]
    fn without_its_token_a_shard_is_out_of_reach() {
        let cells = Cells::new(vec![0], None);
        Tokens::of_guest(&cells).shard(ShardIndex(0));
    }

    #[test]
    fn holders_exclude_each_other() {
        // Non-atomic additions lose counts as soon as two threads hold a token at once.
        let cells = Cells::new(vec![0_u64; 3], None);
        thread::scope(|scope| {
            for thread in 0..THREADS_COUNT {
                let cells = &cells;
                scope.spawn(move || {
                    let mut rounds = 0;
                    while rounds < ROUNDS_COUNT {
                        let mut tokens = Tokens::of_guest(cells);
                        let other = ShardIndex(u16::from((rounds + thread) % 2 == 0));
                        if tokens.try_take_all([other, ShardIndex(2)].into_iter()) {
                            for shard in [other, ShardIndex(2)] {
                                let count = *tokens.shard(shard);
                                std::hint::black_box(&count);
                                *tokens.shard(shard) = count + 1;
                            }
                            rounds += 1;
                        } else {
                            thread::yield_now();
                        }
                    }
                });
            }
        });
        let mut tokens = Tokens::of_guest(&cells);
        assert!(tokens.try_take_all((0..3).map(ShardIndex)));
        assert_eq!(*tokens.shard(ShardIndex(2)), THREADS_COUNT * ROUNDS_COUNT);
        let others = *tokens.shard(ShardIndex(0)) + *tokens.shard(ShardIndex(1));
        assert_eq!(others, THREADS_COUNT * ROUNDS_COUNT);
    }
}
