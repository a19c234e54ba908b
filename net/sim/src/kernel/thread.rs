//! A node's thread, as a coroutine. Its work takes virtual time, during which it keeps its tokens and all others go on.
//!
//! Work is counted as it is done, and paid for when the thread next reads its clock, sends, or ends its turn; in some
//! runs also when it takes or releases a token.

use std::cell::Cell;
use std::ptr::NonNull;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, Yielder};
use fulmar_engine::probe;

use super::MS;

const STACK_BYTES: usize = 8 << 20;
/// The cost of looking up a key.
const KEY_US: u64 = 1;
/// With less work, a thread does not count as busy, and is not interrupted within its turn.
pub(crate) const BUSY_US_MIN: u64 = MS;

thread_local! {
    static RUNNING: Cell<Option<NonNull<Yielder<(), Break>>>> = const { Cell::new(None) };
    static OWED_US: Cell<u64> = const { Cell::new(0) };
    static HELD_US: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
    static ELEMENT_US: Cell<u64> = const { Cell::new(0) };
}

/// Why a thread gives way.
#[derive(Clone, Copy)]
pub(crate) enum Break {
    /// Its work takes so many microseconds.
    Work(u64),
    /// So many pass without work.
    Idle(u64),
    /// It waits for a completion.
    Sleep,
}

/// Dropping it ends it wherever it is, as a kill does.
pub(crate) struct Thread {
    coroutine: Coroutine<(), Break, ()>,
    element_us: u64,
}

/// Forgets the running thread when it ends, also by a panic.
struct Running;

impl Drop for Running {
    fn drop(&mut self) {
        RUNNING.set(None);
    }
}

impl Thread {
    /// `element_us` is the cost of reading or writing an element of a collection.
    pub(crate) fn new(element_us: u64, run: impl FnOnce() + 'static) -> Self {
        let body = |yielder: &Yielder<(), Break>, ()| {
            let _running = Running;
            RUNNING.set(Some(yielder.into()));
            run();
        };
        let stack = DefaultStack::new(STACK_BYTES).expect("address space");
        Self {
            coroutine: Coroutine::with_stack(stack, body),
            element_us,
        }
    }

    /// Runs it up to its next break; `None` if it has ended.
    pub(crate) fn resume(&mut self) -> Option<Break> {
        take_owed_us();
        ELEMENT_US.set(self.element_us);
        self.coroutine.resume(()).as_yield()
    }
}

/// Interrupts the running thread, if there is one.
pub(crate) fn give_way(why: Break) {
    if !std::thread::panicking()
        && let Some(yielder) = RUNNING.take()
    {
        // SAFETY: the pointer is set only while its coroutine runs, on whose stack the yielder lives.
        unsafe { yielder.as_ref() }.suspend(why);
        RUNNING.set(Some(yielder));
    }
}

/// Adds to the time that the running thread owes, and returns all of it.
pub(super) fn owe(us: u64) -> u64 {
    let work = probe::take_work();
    OWED_US.set(OWED_US.get() + us + work.keys * KEY_US + work.elements * ELEMENT_US.get());
    OWED_US.get()
}

pub(crate) fn take_owed_us() -> u64 {
    owe(0);
    OWED_US.take()
}

/// Lets that time pass, if it is long.
pub(super) fn catch_up() {
    if owe(0) >= BUSY_US_MIN {
        give_way(Break::Work(take_owed_us()));
    }
}

/// Lets it pass however short it is, while the thread has so many tokens.
pub(super) fn hold(tokens_count: usize) {
    if RUNNING.get().is_some()
        && let us @ 1.. = take_owed_us()
    {
        let (held_us, worked_us) = HELD_US.get();
        HELD_US.set((
            held_us + us * tokens_count as u64,
            worked_us + us * u64::from(tokens_count > 0),
        ));
        give_way(if us < BUSY_US_MIN / 4 {
            Break::Idle(us)
        } else {
            Break::Work(us)
        });
    }
}

/// See [`Report::held_us`](crate::Report::held_us).
pub(crate) fn take_held_us() -> (u64, u64) {
    HELD_US.take()
}
