//! The kernel's clocks.

use std::cell::Cell;
use std::time::{Duration, SystemTime};

use fulmar_node::host::Clocks;
use rustix::time::{ClockId, clock_gettime};

use crate::system::System;

/// About a microsecond.
const CYCLES_PER_READING: u64 = 3_000;

impl Clocks for System {
    fn boot_ms(&self) -> u64 {
        boot_ms()
    }

    fn clock_us(&self) -> u64 {
        thread_local! {
        /// The last reading, and the cycles then.
        static LAST: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
        }
        // Short commands are timed several times in a microsecond, and counting cycles takes a third as long as reading the clock.
        let (cycles, (us, read_at)) = (cycles(), LAST.get());
        if cycles.is_some_and(|now| now.wrapping_sub(read_at) < CYCLES_PER_READING) {
            return us;
        }
        let time = clock_gettime(ClockId::Monotonic);
        let us = time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_nsec.unsigned_abs() / 1_000;
        LAST.set((us, cycles.unwrap_or(0)));
        us
    }

    fn unix_time(&self) -> Duration {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
    }

    fn unix_offset_ms(&self) -> i64 {
        let read = || {
            let boot = nanoseconds(ClockId::Boottime);
            nanoseconds(ClockId::Realtime) - boot
        };
        // A pause between the two clocks makes a reading too high, so that keys would expire early.
        let offset_ms = read().min(read()).div_euclid(1_000_000) + 1;
        i64::try_from(offset_ms).unwrap_or(i64::MAX)
    }

    fn cpu_time(&self) -> Duration {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        let nanoseconds = u32::try_from(time.tv_nsec).expect("below a second");
        Duration::new(time.tv_sec.unsigned_abs(), nanoseconds)
    }

    fn busy_time(&self) -> Duration {
        let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let times = text.split_whitespace().take(2);
        let nanoseconds = times.filter_map(|time| time.parse::<u64>().ok()).sum();
        // Kernels without these statistics return 0 or nothing.
        Duration::from_nanos(nanoseconds).max(self.cpu_time())
    }
}

/// Milliseconds since boot, suspended time included.
#[inline]
pub(crate) fn boot_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.unsigned_abs() * 1_000 + time.tv_nsec.unsigned_abs() / 1_000_000
}

/// The processor's count of cycles, where that is cheap to read.
fn cycles() -> Option<u64> {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 processor has the instruction, and it touches no memory.
    return Some(unsafe { std::arch::x86_64::_rdtsc() });
    #[cfg(not(target_arch = "x86_64"))]
    None
}

fn nanoseconds(clock: ClockId) -> i128 {
    let time = clock_gettime(clock);
    i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec)
}

#[cfg(test)]
mod tests {
    use super::{ClockId, Clocks, System, nanoseconds};

    #[test]
    fn unix_time_is_never_behind_and_at_most_a_millisecond_ahead() {
        let system = System::default();
        let offset_ms = system.unix_offset_ms();
        for _ in 0..10_000 {
            let before = nanoseconds(ClockId::Realtime) / 1_000_000;
            let now = i128::from(offset_ms) + i128::from(system.boot_ms());
            let after = nanoseconds(ClockId::Realtime) / 1_000_000;
            assert!(now >= before, "{now} is behind {before}");
            assert!(now <= after + 1, "{now} is ahead of {after}");
        }
    }
}
