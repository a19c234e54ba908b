//! The places where a running script is checked: there it is suspended, ended, or its garbage is collected.
//!
//! | what runs | is checked by |
//! |---|---|
//! | Lua's instructions | `hook`, the more often the more memory there is for one instruction to scan |
//! | Lua's own functions and its collector | `allocate`; their time is linear in the script's memory |
//! | Lua's parser | [`Stack::load`], for each piece of the text |
//! | our functions, which also replace those of Lua that can take longer; conversions of replies | [`Stack::spend`] |

use std::ffi::{c_int, c_void};
use std::ptr;

use mlua_sys::{self as ffi, lua_Debug, lua_State};

use super::{Raised, Stack};
use crate::state::{OUT_OF_MEMORY, State};

/// The fewest and the most instructions between two checks.
const INSTRUCTIONS_MIN: usize = 4;
const INSTRUCTIONS_MAX: usize = 250;
/// Within these bounds, the most bytes that the instructions between two checks could scan.
const SCANNED_BYTES_MAX: usize = 32 << 20;
/// The work of allocating or freeing a small block, and of a step of the collector.
const BLOCK_WORK: usize = 20;
const STEP_WORK: usize = 1_000;
/// The most registers of a function in Lua.
const REGISTERS_MAX: c_int = 250;

impl Stack<'_> {
    /// Counts work, in about nanoseconds or bytes, and checks the script after enough of it.
    #[inline]
    pub(crate) fn spend(&self, work: usize) -> Result<(), Raised> {
        self.state.spend(work);
        match self.state.heap.needs_collection() {
            true => self.make_room(0),
            false => Ok(()),
        }
    }

    /// The work of a step that is mostly short, but can scan all of the script's memory: empty slots of a table, or
    /// strings with the same hash.
    pub(crate) fn scan_work(&self) -> usize {
        10 + self.state.heap.grown_bytes() / 16_384
    }

    /// Fails if the script must end, or can't have this many more bytes even without its garbage.
    #[inline(never)]
    pub(crate) fn make_room(&self, bytes: usize) -> Result<(), Raised> {
        let (state, heap) = (self.state, &self.state.heap);
        if !state.must_end() && (heap.needs_collection() || bytes > heap.room()) {
            self.collect_garbage(|| heap.fits(bytes));
        }
        match !state.must_end() && heap.fits(bytes) {
            true => Ok(()),
            false => Err(Raised::Limit),
        }
    }

    /// Collects garbage in steps, between which the script can be suspended.
    ///
    /// Lua's own collector runs beside the script, and ends with one long step for all that was created meanwhile. At
    /// the memory limit it does not run at all.
    pub(crate) fn collect_garbage(&self, is_enough: impl Fn() -> bool) {
        let heap = &self.state.heap;
        let was_limited = heap.is_limited.replace(false);
        // The first cycle may have begun before the garbage was made.
        for _ in 0..2 {
            // SAFETY: this raises no error (1), since scripts can't have finalizers.
            while unsafe { ffi::lua_gc(self.lua(), ffi::LUA_GCSTEP, 0) } == 0 {
                self.state.spend(STEP_WORK);
            }
            if is_enough() {
                break;
            }
        }
        heap.is_limited.set(was_limited);
        if !self.state.must_end() {
            heap.plan_collection();
        }
    }

    /// Keeps the collector from cutting registers of the running function off the stack. Inside a hook, Lua 5.1 ends the
    /// frame just above the top, which is low between `g()` and `f` in `f(g())`.
    fn protect_registers(&mut self) {
        let heap = &self.state.heap;
        let was_limited = heap.is_limited.replace(false);
        // It fails only if the top is far above the registers.
        self.has_room_for(REGISTERS_MAX);
        heap.is_limited.set(was_limited);
    }

    /// Sets the number of instructions until the next check.
    pub(crate) fn plan_check(&self) {
        let is_main = self
            .state
            .main
            .get()
            .is_some_and(|main| main.as_ptr() == self.lua());
        let count = match self.state.must_end() {
            // Wherever the error is caught, the next instruction raises it again.
            true => 1,
            // The allocator can't ask a coroutine for a check, since it does not know which one is running.
            false if !is_main => INSTRUCTIONS_MIN,
            false => (SCANNED_BYTES_MAX / self.state.heap.grown_bytes().max(1))
                .clamp(INSTRUCTIONS_MIN, INSTRUCTIONS_MAX),
        };
        set_hook(self.lua(), count);
    }

    /// Has the next instruction checked, also that of a coroutine that is created before it.
    pub(crate) fn hasten_check(&self) {
        set_hook(self.lua(), 1);
    }

    /// Raises a memory error. Unlike others it passes no handler of `xpcall`, which could run for ever: inside a hook
    /// Lua calls no hooks.
    ///
    /// # Safety
    /// Lua must have called the caller, which must have nothing to drop (1).
    pub(super) unsafe fn raise_limit(&self) -> ! {
        if self.state.must_end() {
            self.state.note_place(|| self.place());
            self.plan_check();
        }
        // SAFETY: there is room (3). The allocator refuses this much, and Lua raises the error.
        unsafe { ffi::lua_newuserdata(self.lua(), usize::MAX / 4) };
        unreachable!("the allocation fails")
    }
}

fn set_hook(lua: *mut lua_State, instructions_count: usize) {
    let count = c_int::try_from(instructions_count).unwrap_or(c_int::MAX);
    // SAFETY: it only sets fields, which Lua allows at any moment.
    unsafe { ffi::lua_sethook(lua, Some(hook), ffi::LUA_MASKCOUNT, count) };
}

/// Lua calls this between instructions.
unsafe extern "C-unwind" fn hook(lua: *mut lua_State, _: *mut lua_Debug) {
    // SAFETY: Lua has called this function.
    let mut stack = unsafe { Stack::of(lua) };
    stack.state.spend(usize::MAX);
    if stack.state.heap.needs_collection() {
        stack.protect_registers();
        // A script may be above its limit by the reply of a command, and still return that.
        let _ = stack.make_room(0);
    }
    if stack.state.must_end() {
        // SAFETY: nothing needs to be dropped.
        unsafe { stack.raise_limit() };
    }
    stack.plan_check();
}

/// Lua's allocator: creates, resizes or frees a block.
///
/// A script can be suspended here although Lua is in the middle of something, since nobody uses Lua meanwhile.
pub(super) unsafe extern "C" fn allocate(
    state: *mut c_void,
    block: *mut c_void,
    old_bytes: usize,
    new_bytes: usize,
) -> *mut c_void {
    // SAFETY: `Lua::new` has passed it, and there are only shared references to it.
    let state = unsafe { &*state.cast::<State>() };
    let heap = &state.heap;
    let is_refused = new_bytes > old_bytes && {
        let (more_bytes, is_limited) = (new_bytes - old_bytes, heap.is_limited.get());
        let is_beyond = is_limited && (state.must_end() || !heap.fits(more_bytes));
        // Where an allocation can't fail, the script ends at its next check.
        let is_affordable = is_beyond
            || state.can_afford(heap.grown_bytes() + state.recorded_bytes.get() + more_bytes);
        is_beyond || is_limited && !is_affordable
    };
    let block = match is_refused {
        true => {
            // Lua may be left with a broken table, so the script must not catch the error and go on.
            state.abort(state.ending.get().unwrap_or(OUT_OF_MEMORY));
            ptr::null_mut()
        }
        false => {
            state.spend(BLOCK_WORK + new_bytes / 4);
            // SAFETY: Lua passes null, or a block from here with its size.
            unsafe { heap.resize(block.cast(), old_bytes, new_bytes) }.cast()
        }
    };
    if heap.needs_collection()
        && let Some(main) = state.main.get()
    {
        set_hook(main.as_ptr(), 1);
    }
    block
}
