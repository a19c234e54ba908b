//! Tells a simulator what the caches of its thread do. Without debug assertions this compiles to nothing.

use std::cell::{Cell, RefCell};

thread_local! {
    static WORK: Cell<Work> = const { Cell::new(Work { keys: 0, elements: 0 }) };
    /// `None` until somebody asks for them.
    static EVICTED: RefCell<Option<Vec<Evicted>>> = const { RefCell::new(None) };
}

/// How much was done.
#[derive(Clone, Copy, Debug, Default)]
pub struct Work {
    /// Keys that were looked up.
    pub keys: u64,
    /// Elements of collections that were read, written or removed.
    pub elements: u64,
}

/// An item that was evicted.
#[derive(Clone, Debug)]
pub struct Evicted {
    /// Its key.
    pub key: Vec<u8>,
    /// Whether it had a TTL.
    pub has_deadline: bool,
    /// What was lost.
    pub loss: Loss,
}

/// The kinds of eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// A value in memory.
    Value,
    /// A string on flash.
    Stub,
    /// A stub that could not be restored, since its record had been overwritten.
    Record,
    /// Only a follower's copy of such a string, until that is read.
    Copy,
    /// A value that another node has deleted or replaced, in a write that was discarded.
    Invalidated,
}

/// The work since the last call.
pub fn take_work() -> Work {
    WORK.take()
}

/// The evictions since the last call.
pub fn take_evicted() -> Vec<Evicted> {
    EVICTED.replace(Some(Vec::new())).unwrap_or_default()
}

#[inline]
pub(crate) fn count(add: impl FnOnce(&mut Work)) {
    if cfg!(debug_assertions) {
        let mut work = WORK.get();
        add(&mut work);
        WORK.set(work);
    }
}

#[inline]
pub(crate) fn report_eviction(item: impl FnOnce() -> Evicted) {
    if cfg!(debug_assertions) {
        EVICTED.with_borrow_mut(|all| all.as_mut().map(|all| all.push(item())));
    }
}

/// Reports a loss that the engine does not decide.
#[inline]
pub fn report_loss(key: &[u8], loss: Loss) {
    report_eviction(|| Evicted {
        key: key.to_vec(),
        has_deadline: true,
        loss,
    });
}
