//! Lua's C API, made safe for the rest of the crate.
//!
//! mlua's own safe API would double the time of a short script, and does not allow our own allocator, on which the
//! limits of scripts rest (`limits.rs`).
//!
//! 1. Lua raises errors with `longjmp`, which drops no Rust values. The functions that [`Stack`] uses raise one only if
//!    an allocation fails, and that happens only while Lua's own code runs: inside `Stack::call` or `Stack::load`, which
//!    catch it, and not inside a [`Body`]. `enter` and `hook` raise errors on purpose, with nothing left to drop.
//! 2. Indices count from 1, which is the first argument of the running function or, outside of functions, the bottom of
//!    the stack. An index above the top reads as nil.
//! 3. Callers push a value only if the stack has a free slot: a function starts with 20 of them (`LUA_MINSTACK`), and
//!    `has_room` adds more. They use an index as a table only if it is one. `Stack` asserts both.
//! 4. A string whose bytes were lent stays in its slot until the function returns. `Stack` asserts that.
//! 5. A panic unwinds through Lua's own functions. It also ends the node, so no other script runs after it.

mod arguments;
mod buffer;
mod calls;
mod limits;
mod stack;

use std::ffi::c_void;
use std::ptr::NonNull;
use std::rc::Rc;

use mlua_sys::{self as ffi, lua_State};

pub(crate) use self::buffer::Buffer;
pub(crate) use self::calls::{Body, End, Place, Raised, Returned, upvalue};
pub(crate) use self::stack::{GLOBALS, Item, REGISTRY, Stack};
use crate::state::State;

/// Messages that Lua creates where it can't catch a memory error, but would end the process. While they exist, that
/// needs no memory.
const UNPROTECTED_TEXTS: [&str; 3] = [
    "error in error handling",
    "C stack overflow",
    "cannot resume non-suspended coroutine",
];

/// A Lua state with its own libraries for strings, tables, mathematics and coroutines.
pub(crate) struct Lua {
    main: NonNull<lua_State>,
    /// Lua's allocator has a pointer to it.
    state: Rc<State>,
}

impl Lua {
    pub(crate) fn new(state: State) -> Self {
        let state = Rc::new(state);
        let shared = Rc::as_ptr(&state).cast::<c_void>().cast_mut();
        // SAFETY: the state lives until Lua is closed.
        let main = unsafe { ffi::lua_newstate(limits::allocate, shared) };
        let main = NonNull::new(main).expect("allocations don't fail (1)");
        state.main.set(Some(main));
        let lua = Self { main, state };
        let mut stack = lua.stack();
        for open in [
            ffi::luaopen_base,
            ffi::luaopen_table,
            ffi::luaopen_string,
            ffi::luaopen_math,
        ] {
            // SAFETY: there is room (3), and this raises no error (1).
            unsafe { ffi::lua_pushcfunction(stack.lua(), open) };
            let opened = stack.call(0, Some(0), None);
            assert!(opened.is_ok(), "there is no memory limit yet");
        }
        for (number, text) in (1..).zip(UNPROTECTED_TEXTS) {
            stack.push_text(text);
            stack.set_element(REGISTRY, number);
        }
        lua
    }

    /// The stack outside of all functions.
    pub(crate) fn stack(&self) -> Stack<'_> {
        Stack::new(self.main, &self.state)
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }
}

impl Drop for Lua {
    fn drop(&mut self) {
        self.state.main.set(None);
        // SAFETY: each `Stack` borrows from `self`, so none is left.
        unsafe { ffi::lua_close(self.main.as_ptr()) };
    }
}

/// The part of a string that functions of C see.
pub(crate) fn before_zero(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}
