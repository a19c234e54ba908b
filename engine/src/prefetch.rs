//! Loads memory into the processor's cache ahead of its use.

const LINE_BYTES: usize = 64;
/// How far a reader or a writer looks ahead. A processor drops prefetches if too many are under way.
const AHEAD_BYTES: usize = 8 * LINE_BYTES;

/// What is about to happen to memory that is not in this core's cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// It is read.
    Read,
    /// It is written.
    Write,
}

impl Intent {
    /// Starts to get the first lines from an address on.
    #[inline]
    pub fn begin<T>(self, start: *const T) {
        self.get(start, AHEAD_BYTES);
    }

    /// Starts to get so many bytes.
    #[inline]
    pub fn get<T>(self, start: *const T, bytes: usize) {
        (0..bytes)
            .step_by(LINE_BYTES)
            .for_each(|at| self.line(start.cast::<u8>().wrapping_add(at)));
    }

    /// Stays ahead of a position that moves by one item, or by up to a line.
    #[inline]
    pub fn follow<T>(self, position: *const T) {
        (0..size_of::<T>())
            .step_by(LINE_BYTES)
            .for_each(|at| self.line(position.cast::<u8>().wrapping_add(AHEAD_BYTES + at)));
    }

    #[inline]
    fn line(self, address: *const u8) {
        #[cfg(all(target_arch = "x86_64", not(miri)))]
        if self == Self::Write {
            // SAFETY: as in `prefetch_line`. Processors without the instruction ignore it.
            return unsafe {
                std::arch::asm!("prefetchw [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
            };
        }
        #[cfg(all(target_arch = "aarch64", not(miri)))]
        if self == Self::Write {
            // SAFETY: as in `prefetch_line`.
            return unsafe {
                std::arch::asm!("prfm pstl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
            };
        }
        prefetch_line(address);
    }
}

/// Starts to load the cache line at an address, on processors that support it. Any address is allowed.
#[inline]
pub(crate) fn prefetch_line(address: *const u8) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch reads nothing that the program can observe, and cannot fault.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: the same.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    let _ = address;
}
