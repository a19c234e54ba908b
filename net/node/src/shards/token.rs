//! The token of a shard, which gives exclusive access, and the set of tokens that a core holds.
//!
//! At any moment a shard is used only by the holder of its token. Cores try to take tokens but never wait for
//! them, so no order of taking them can cause a deadlock.
//!
//! 1. `taken` is true from a successful `try_take` to the following `release`. Only the [`Tokens`] that took
//!    it uses the shard meanwhile.
//! 2. No token of a set is taken or released while one of its shards is in use: `Tokens` returns a `&mut Shard` that
//!    borrows from itself.
//! 3. `Tokens` releases all its tokens when it is dropped.

use std::cell::UnsafeCell;
use std::hint;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use fulmar_cluster::ShardIndex;
use fulmar_shard::Shard;

/// The most shards of a process.
pub(crate) const SHARDS_MAX: usize = 1_024;
/// How often a taken token is checked before this gives up, after about a microsecond.
const SPINS_MAX: u32 = 32;
/// How often a token is tried that another core has for a batch of commands: for about a millisecond.
const TRIES_MAX: u32 = 1_000;
const WORDS_COUNT: usize = SHARDS_MAX / 64;

/// For how long a token is taken.
#[derive(Clone, Copy)]
pub(crate) enum Hold {
    /// For some commands at most.
    Brief,
    /// By a script that runs over several turns.
    Long,
    /// Held by a script that has run for so long that commands must not wait for it.
    Blocked,
}

/// A shard with its token. The token has its own pair of cache lines, because other cores write it.
#[repr(align(128))]
pub(crate) struct TokenCell<T = Shard> {
    taken: AtomicBool,
    /// Somebody has tried in vain to take it.
    is_wanted: AtomicBool,
    /// A [`Hold`]. It is read often and rarely written.
    hold: Line<AtomicU8>,
    owned: Line<UnsafeCell<T>>,
}

#[repr(align(128))]
struct Line<T>(T);

// SAFETY: only the holder of the token uses the shard (invariant 1), one thread at a time. Taking the token
// acquires all changes of its last holder. The shard may move between threads: `T: Send`.
unsafe impl<T: Send> Sync for TokenCell<T> {}

impl<T> TokenCell<T> {
    pub(crate) fn new(owned: T) -> Self {
        Self {
            taken: AtomicBool::new(false),
            is_wanted: AtomicBool::new(false),
            hold: Line(AtomicU8::new(Hold::Brief as u8)),
            owned: Line(UnsafeCell::new(owned)),
        }
    }

    fn try_take(&self) -> bool {
        for _ in 0..SPINS_MAX {
            let free = !self.taken.load(Ordering::Relaxed);
            if free && !self.taken.swap(true, Ordering::Acquire) {
                return true;
            }
            hint::spin_loop();
        }
        self.is_wanted.store(true, Ordering::Relaxed);
        false
    }

    fn has(&self, hold: Hold) -> bool {
        self.hold.0.load(Ordering::Relaxed) == hold as u8
    }

    fn release(&self) {
        debug_assert!(
            self.taken.load(Ordering::Relaxed),
            "only its holder releases a token"
        );
        self.taken.store(false, Ordering::Release);
    }
}

/// The tokens that a core holds for a batch of commands.
pub(crate) struct Tokens<'n, T = Shard> {
    cells: &'n [TokenCell<T>],
    held: [u64; WORDS_COUNT],
    /// The words from this index on are 0.
    words_used: usize,
}

impl<'n, T> Tokens<'n, T> {
    /// An empty set.
    pub(crate) fn new(cells: &'n [TokenCell<T>]) -> Self {
        assert!(cells.len() <= SHARDS_MAX);
        Self {
            cells,
            held: [0; WORDS_COUNT],
            words_used: 0,
        }
    }

    /// Takes a token unless another core has it; true if it is held now.
    #[inline(always)]
    pub(crate) fn try_take(&mut self, shard: ShardIndex) -> bool {
        self.holds(shard) || self.try_take_other(shard)
    }

    #[inline(never)]
    fn try_take_other(&mut self, shard: ShardIndex) -> bool {
        let taken = self.cells[shard.index()].try_take();
        if taken {
            self.held[shard.index() / 64] |= 1 << (shard.index() % 64);
            self.words_used = self.words_used.max(shard.index() / 64 + 1);
        }
        taken
    }

    /// The same for a caller that can wait until another core has finished a batch of commands.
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
        let cell = self.cells[shard.index()].owned.0.get();
        // SAFETY: this set holds the token (invariant 1), and the reference mutably borrows the set, so there
        // is no other one (invariant 2).
        unsafe { &mut *cell }
    }

    /// The shards whose tokens are held.
    pub(crate) fn held(&self) -> impl Iterator<Item = ShardIndex> {
        let all = (0..).map(ShardIndex).take(self.cells.len());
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

    /// Tells others for how long the held tokens are taken.
    pub(crate) fn set_hold(&self, hold: Hold) {
        for shard in self.held() {
            (self.cells[shard.index()].hold.0).store(hold as u8, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_blocked(&self, shard: ShardIndex) -> bool {
        self.cells[shard.index()].has(Hold::Blocked)
    }

    pub(crate) fn is_held_long(&self, shard: ShardIndex) -> bool {
        self.cells[shard.index()].has(Hold::Long)
    }

    /// The number of shards that long scripts hold, blocked or not.
    pub(crate) fn scripted_count(&self) -> usize {
        self.cells
            .iter()
            .filter(|cell| !cell.has(Hold::Brief))
            .count()
    }

    /// Moves those of the held tokens that are wanted to a new set.
    pub(crate) fn split_off(&mut self, wanted: impl Iterator<Item = ShardIndex>) -> Self {
        let mut moved = Self::new(self.cells);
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
        std::mem::replace(self, Self::new(self.cells))
    }

    /// Whether another core has tried to take one of the held tokens since the last call.
    pub(crate) fn are_wanted(&self) -> bool {
        self.held()
            .filter(|shard| {
                self.cells[shard.index()]
                    .is_wanted
                    .swap(false, Ordering::Relaxed)
            })
            .count()
            > 0
    }

    /// The number of all shards of the process.
    pub(crate) fn shards_count(&self) -> usize {
        self.cells.len()
    }

    /// Releases all held tokens.
    #[inline]
    pub(crate) fn release_all(&mut self) {
        while self.words_used > 0 {
            self.words_used -= 1;
            let mut word = std::mem::take(&mut self.held[self.words_used]);
            while word != 0 {
                self.cells[self.words_used * 64 + word.trailing_zeros() as usize].release();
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

    use super::{TokenCell, Tokens};

    const THREADS_COUNT: u64 = 4;
    const ROUNDS_COUNT: u64 = 20_000;

    #[test]
    fn a_token_has_one_holder() {
        let cells = [TokenCell::new(0), TokenCell::new(0)];
        let mut first = Tokens::new(&cells);
        let mut second = Tokens::new(&cells);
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
        let cells = [TokenCell::new(0)];
        Tokens::new(&cells).shard(ShardIndex(0));
    }

    #[test]
    fn holders_exclude_each_other() {
        // Non-atomic additions lose counts as soon as two threads hold a token at once.
        let cells: Vec<TokenCell<u64>> = (0..3).map(|_| TokenCell::new(0)).collect();
        thread::scope(|scope| {
            for thread in 0..THREADS_COUNT {
                let cells = &cells;
                scope.spawn(move || {
                    let mut rounds = 0;
                    while rounds < ROUNDS_COUNT {
                        let mut tokens = Tokens::new(cells);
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
        let mut tokens = Tokens::new(&cells);
        assert!(tokens.try_take_all((0..3).map(ShardIndex)));
        assert_eq!(*tokens.shard(ShardIndex(2)), THREADS_COUNT * ROUNDS_COUNT);
        let others = *tokens.shard(ShardIndex(0)) + *tokens.shard(ShardIndex(1));
        assert_eq!(others, THREADS_COUNT * ROUNDS_COUNT);
    }
}
