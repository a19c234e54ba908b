//! A machine stack of its own for Lua, so that a script can be suspended anywhere.
//!
//! Lua's coroutines can't do that: in version 5.1 they don't yield inside `pcall`, a metamethod or a callback.

use std::cell::Cell;
use std::io;
use std::ptr::NonNull;
use std::rc::Rc;

use corosensei::Coroutine;
use corosensei::stack::DefaultStack;
use fulmar_protocol::CommandError;

/// Scripts and their pattern matching can be deeply recursive. Only pages that are used take memory.
const STACK_BYTES: usize = 16 << 20;

/// It is told whether to begin another call, and yields the result of a call if there is one.
type Yielder = corosensei::Yielder<bool, Option<Ending>>;
/// The result of a call.
type Ending = Result<(), CommandError>;

/// Calls one function again and again. A call can suspend itself, by [`Suspender`].
pub(crate) struct Fiber(Coroutine<bool, Option<Ending>, ()>);

/// Suspends the fiber that was created with it.
#[derive(Default)]
pub(crate) struct Suspender(Cell<Option<NonNull<Yielder>>>);

/// Empties a suspender when a call ends, also by a panic.
struct Call<'a>(&'a Suspender);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.0.set(None);
    }
}

impl Fiber {
    pub(crate) fn new(
        suspender: Rc<Suspender>,
        mut function: impl FnMut() -> Ending + 'static,
    ) -> io::Result<Self> {
        let body = move |yielder: &Yielder, mut continues| {
            while continues {
                suspender.0.set(Some(NonNull::from(yielder)));
                let call = Call(&suspender);
                let result = function();
                drop(call);
                continues = yielder.suspend(Some(result));
            }
        };
        let stack = DefaultStack::new(STACK_BYTES)?;
        Ok(Self(Coroutine::with_stack(stack, body)))
    }

    /// Continues the suspended call, or begins a new one. Returns its result; `None` if it is suspended.
    pub(crate) fn resume(&mut self) -> Option<Ending> {
        self.0.resume(true).as_yield().flatten()
    }
}

impl Drop for Fiber {
    /// Lets a suspended call run to its end, since Lua's C functions must not be unwound.
    fn drop(&mut self) {
        while !self.0.done() {
            self.0.resume(false);
        }
    }
}

impl Suspender {
    /// Returns to the caller of [`Fiber::resume`], until it calls that again. Does nothing outside of a call.
    pub(crate) fn suspend(&self) {
        if let Some(yielder) = self.0.take() {
            // SAFETY: the pointer is only there while the fiber runs, on whose stack the yielder lives.
            unsafe { yielder.as_ref() }.suspend(None);
            self.0.set(Some(yielder));
        }
    }
}
