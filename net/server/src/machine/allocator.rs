//! Settings of the C library's allocator.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

/// A second trim follows after this time, since a closed connection's buffers are freed one by one.
const TRIM_GAP: Duration = Duration::from_millis(20);

static TRIMMER: OnceLock<thread::Thread> = OnceLock::new();

/// Gives each large buffer a mapping of its own, which grows without a copy. By itself glibc stops doing that
/// up to 32 MiB once such a buffer was freed. Copying the output of one slow client then stops its core for 10
/// ms and more.
///
/// Also has small blocks merged as they are freed. Otherwise glibc merges them all at once, such as the
/// subscriptions of a client that has gone, which takes as long.
///
/// What is freed and not returned to the system counts towards the process's base, once for each thread.
pub(crate) fn avoid_allocator_pauses() {
    #[cfg(target_env = "gnu")]
    for (parameter, bytes) in [
        (libc::M_MMAP_THRESHOLD, 1 << 20),
        (libc::M_MXFAST, 0),
        (libc::M_TRIM_THRESHOLD, 2 << 20),
    ] {
        // SAFETY: it takes no pointers, and changes only where later allocations are placed.
        unsafe { libc::mallopt(parameter, bytes) };
    }
}

/// Starts the process's one thread that returns the heap's free pages to the system. By itself glibc returns only the end
/// of a heap, so the buffers of past full syncs and snapshots would stay resident.
pub(crate) fn trim_every(period: Duration) -> io::Result<()> {
    static IS_STARTED: AtomicBool = AtomicBool::new(false);
    if cfg!(not(target_env = "gnu")) || IS_STARTED.swap(true, Ordering::Relaxed) {
        return Ok(());
    }
    let run = move || loop {
        thread::park_timeout(period);
        trim();
        thread::sleep(TRIM_GAP);
        trim();
    };
    let started = thread::Builder::new().name("trim".into()).spawn(run)?;
    TRIMMER.get_or_init(|| started.thread().clone());
    Ok(())
}

/// Wakes that thread, if there is one.
pub(crate) fn trim_soon() {
    TRIMMER.get().inspect(|thread| thread.unpark());
}

fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes no pointers, and touches only free memory.
    unsafe {
        libc::malloc_trim(0);
    }
}
