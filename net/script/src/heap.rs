//! The memory of an interpreter: how much is used, how much a script may use, and when its garbage is collected.

use std::cell::{Cell, RefCell};

use crate::blocks::Blocks;

/// The least growth between two collections within a script. Below it, Lua's own collector is enough.
const GROWTH_BYTES_MIN: usize = 256 << 10;
/// The most garbage that is left between scripts.
const GARBAGE_BYTES_MAX: usize = 1 << 20;

pub(crate) struct Heap {
    /// The most memory of a script.
    pub(crate) script_bytes_max: usize,
    /// Allocations can fail. They must not while Rust code uses Lua.
    pub(crate) is_limited: Cell<bool>,
    blocks: RefCell<Blocks>,
    used: Cell<usize>,
    /// The limit for `used`: that of the running script, and what was in use before it.
    limit: Cell<usize>,
    collect_at: Cell<usize>,
    /// What was used after the last collection between scripts.
    kept: Cell<usize>,
}

impl Heap {
    pub(crate) fn new(script_bytes_max: usize) -> Self {
        Self {
            script_bytes_max,
            is_limited: Cell::new(false),
            blocks: RefCell::new(Blocks::new()),
            used: Cell::new(0),
            limit: Cell::new(usize::MAX),
            collect_at: Cell::new(usize::MAX),
            kept: Cell::new(0),
        }
    }

    /// Sets the limit for the next script.
    pub(crate) fn begin(&self) {
        self.limit.set(self.used.get() + self.script_bytes_max);
        self.plan_collection();
    }

    /// Until [`begin`](Self::begin) there is no limit, and no garbage is collected.
    pub(crate) fn lift_limit(&self) {
        self.limit.set(usize::MAX);
        self.collect_at.set(usize::MAX);
    }

    /// The bytes that are left below the limit.
    pub(crate) fn room(&self) -> usize {
        self.limit.get().saturating_sub(self.used.get())
    }

    pub(crate) fn fits(&self, bytes: usize) -> bool {
        self.used.get().saturating_add(bytes) <= self.limit.get()
    }

    /// The memory of the running script and its arguments, and garbage of earlier ones.
    pub(crate) fn grown_bytes(&self) -> usize {
        self.used.get().saturating_sub(self.kept.get())
    }

    /// What stays between scripts.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.kept.get()
    }

    /// Notes that something has changed its size.
    pub(crate) fn count(&self, old_bytes: usize, new_bytes: usize) {
        self.used.set(self.used.get() - old_bytes + new_bytes);
    }

    // --- garbage ---

    pub(crate) fn needs_collection(&self) -> bool {
        self.used.get() > self.collect_at.get()
    }

    pub(crate) fn hasten_collection(&self) {
        self.collect_at.set(0);
    }

    /// The next collection comes before Lua would begin its own, at twice the memory, and well before the limit.
    pub(crate) fn plan_collection(&self) {
        let used = self.used.get();
        let before_limit = (self.room() / 2).max(self.script_bytes_max / 16);
        let growth = (used / 4 * 3).max(GROWTH_BYTES_MIN).min(before_limit);
        self.collect_at.set(self.limit.get().min(used + growth));
    }

    /// Whether scripts have left much garbage.
    pub(crate) fn is_untidy(&self) -> bool {
        self.grown_bytes() > GARBAGE_BYTES_MAX
    }

    /// Notes that all that is in use now stays.
    pub(crate) fn keep(&self) {
        self.kept.set(self.used.get());
    }

    // --- blocks ---

    /// [`Blocks::resize`], which counts towards the limit.
    ///
    /// # Safety
    /// As there.
    #[inline]
    pub(crate) unsafe fn resize(
        &self,
        block: *mut u8,
        old_bytes: usize,
        new_bytes: usize,
    ) -> *mut u8 {
        let mut blocks = self.blocks.borrow_mut();
        let before = blocks.bytes;
        // SAFETY: the caller has promised that.
        let block = unsafe { blocks.resize(block, old_bytes, new_bytes) };
        self.count(before, blocks.bytes);
        block
    }
}
