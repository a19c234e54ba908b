//! The state that the sandbox's functions share: about the running script, its limits and its host.

use std::cell::{Cell, RefCell};
use std::ptr::NonNull;
use std::rc::Rc;

use mlua_sys::lua_State;

use crate::digest::Digest;
use crate::fiber::Suspender;
use crate::heap::Heap;
use crate::lent::LentHost;
use crate::library::Loading;
use crate::lua::Place;
use crate::recording::Recording;

/// The work between two questions whether a script's time is up, in about nanoseconds.
const WORK_PER_CHECK: usize = 2_000;

/// A script asks its host for memory in steps of this size. The first is free.
const RESERVED_STEP_BYTES: usize = 2 << 20;

/// Why a script ends whose memory has run out.
pub(crate) const OUT_OF_MEMORY: &str = "not enough memory";

/// The shared state of an interpreter.
pub(crate) struct State {
    pub(crate) heap: Heap,
    /// Lua's main thread.
    pub(crate) main: Cell<Option<NonNull<lua_State>>>,
    pub(crate) host: LentHost,
    pub(crate) suspender: Rc<Suspender>,
    work_left: Cell<usize>,
    /// Many arguments of a script, the reply of a command, or that of the script.
    pub(crate) recording: RefCell<Recording>,
    /// The length of a command's reply, while that is converted.
    pub(crate) recorded_bytes: Cell<usize>,
    /// The length of all replies with stored data that the running script has had.
    received_bytes: Cell<usize>,
    /// What the host needs to undo its writes.
    undo_bytes: Cell<usize>,
    /// The script or one of its commands has been refused memory.
    pub(crate) has_lacked_memory: Cell<bool>,
    /// The memory that the running script may use without asking its host.
    reserved_bytes: Cell<usize>,
    /// The script that has begun and not ended.
    pub(crate) running: Cell<Option<Digest>>,
    /// Its name, if it is a function; empty for the text of a library.
    pub(crate) function: RefCell<Option<Rc<str>>>,
    pub(crate) loading: RefCell<Option<Loading>>,
    /// The number of the running script, among those that were run with Lua.
    pub(crate) run: Cell<u32>,
    pub(crate) is_resp3: Cell<bool>,
    pub(crate) may_write: Cell<bool>,
    /// The state of the generator for `math.random`.
    pub(crate) random: Cell<u64>,
    /// Why the running script must end, once that is known.
    pub(crate) ending: Cell<Option<&'static str>>,
    /// Where it has failed.
    pub(crate) place: Cell<Option<Place>>,
}

impl State {
    pub(crate) fn new(script_bytes_max: usize) -> Self {
        Self {
            heap: Heap::new(script_bytes_max),
            main: Cell::default(),
            host: LentHost::default(),
            suspender: Rc::default(),
            work_left: Cell::default(),
            recording: RefCell::default(),
            recorded_bytes: Cell::default(),
            received_bytes: Cell::default(),
            undo_bytes: Cell::default(),
            has_lacked_memory: Cell::default(),
            reserved_bytes: Cell::new(RESERVED_STEP_BYTES),
            running: Cell::default(),
            function: RefCell::default(),
            loading: RefCell::default(),
            run: Cell::default(),
            is_resp3: Cell::default(),
            may_write: Cell::default(),
            random: Cell::default(),
            ending: Cell::default(),
            place: Cell::default(),
        }
    }

    /// Prepares for the next script.
    pub(crate) fn begin(&self, digest: Digest, may_write: bool) {
        self.running.set(Some(digest));
        self.work_left.set(WORK_PER_CHECK);
        self.run.set(self.run.get().wrapping_add(1));
        self.is_resp3.set(false);
        self.recorded_bytes.set(0);
        self.received_bytes.set(0);
        self.undo_bytes.set(0);
        self.has_lacked_memory.set(false);
        self.reserved_bytes.set(RESERVED_STEP_BYTES);
        self.may_write.set(may_write);
        self.place.take();
    }

    /// Counts the stored data in a command's reply.
    #[inline]
    pub(crate) fn count_received(&self, bytes: usize) {
        let earlier = self
            .received_bytes
            .replace(self.received_bytes.get() + bytes);
        if earlier + bytes > 0 {
            let held = bytes + earlier.min(self.heap.grown_bytes());
            let undo_bytes = self.host.with(|host| host.hold(held, earlier + bytes));
            self.undo_bytes.set(undo_bytes.unwrap_or(0));
        }
    }

    /// What the script has reserved and does not use.
    #[inline]
    pub(crate) fn spare_bytes(&self) -> usize {
        self.reserved_bytes
            .get()
            .saturating_sub(self.heap.grown_bytes() + self.undo_bytes.get())
    }

    /// Whether the node has this much memory for the script. If not, the script must end.
    #[inline]
    pub(crate) fn can_afford(&self, bytes: usize) -> bool {
        let bytes = bytes + self.undo_bytes.get();
        bytes <= self.reserved_bytes.get() || self.reserve(bytes)
    }

    #[cold]
    fn reserve(&self, bytes: usize) -> bool {
        let bytes = bytes.next_multiple_of(RESERVED_STEP_BYTES);
        match self
            .host
            .with(|host| host.reserve(bytes - RESERVED_STEP_BYTES, self.received_bytes.get()))
        {
            Some(true) => self.reserved_bytes.set(bytes),
            Some(false) => self.abort(self.ending.get().unwrap_or(OUT_OF_MEMORY)),
            // Its text and its arguments have their memory.
            None => return true,
        }
        !self.must_end()
    }

    /// Counts work, and after enough of it suspends the script if its time is up.
    #[inline]
    pub(crate) fn spend(&self, work: usize) {
        match self.work_left.get().checked_sub(work) {
            Some(left) => self.work_left.set(left),
            None => self.suspend_if_due(),
        }
    }

    #[inline(never)]
    fn suspend_if_due(&self) {
        self.work_left.set(WORK_PER_CHECK);
        if self.host.with(|host| host.is_time_up()) == Some(true) {
            self.suspender.suspend();
        }
    }

    /// Makes the running script fail at its next check.
    pub(crate) fn abort(&self, error: &'static str) {
        self.ending.set(Some(error));
        // So the fast path of each check tests only one thing.
        self.heap.hasten_collection();
    }

    pub(crate) fn must_end(&self) -> bool {
        self.ending.get().is_some()
    }

    /// Notes where the script has failed, unless that is known.
    pub(crate) fn note_place(&self, place: impl FnOnce() -> Option<Place>) {
        self.place.set(self.place.take().or_else(place));
    }
}
