//! Settings of the C library's allocator.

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
