//! The clocks, which are read here and passed on as arguments.

use std::time::Duration;

use fulmar_engine::Time;
use fulmar_shard::Now;
use rustix::time::{ClockId, clock_gettime};

/// How far the wall clock may fall behind the assumed time before that is corrected. The two clocks are read
/// one after the other, so small differences are normal.
const BEHIND_MS_MAX: i64 = 1;

/// Reads the boot-time clock each time, and the wall clock only now and then.
///
/// Deadlines use the boot-time clock, which continues while a machine sleeps, and which nobody can set. Unix
/// time is computed as that plus an offset, so that the two don't drift apart between two commands. It is at
/// most a millisecond ahead, so that no item outlives its deadline.
pub(crate) struct Clock {
    offset_ms: i64,
}

impl Clock {
    pub(crate) fn new() -> Self {
        Self {
            offset_ms: read_offset_ms(),
        }
    }

    /// The present time.
    #[inline]
    pub(crate) fn now(&self) -> Now {
        let time = boot_ms();
        Now {
            time: Time(time),
            unix_ms: self.offset_ms.saturating_add_unsigned(time),
        }
    }

    /// Reads the wall clock again.
    pub(crate) fn synchronize(&mut self) {
        let offset_ms = read_offset_ms();
        if offset_ms > self.offset_ms || self.offset_ms - offset_ms > BEHIND_MS_MAX {
            self.offset_ms = offset_ms;
        }
    }
}

/// The number of commands after which the clock is read again.
const COMMANDS_PER_READ: u32 = 64;

/// The time that a core uses: read at the start of a turn, and from time to time within it.
pub(crate) struct TurnClock {
    clock: Clock,
    now: Now,
    commands_left: u32,
}

impl TurnClock {
    pub(crate) fn new() -> Self {
        let clock = Clock::new();
        Self {
            now: clock.now(),
            clock,
            commands_left: COMMANDS_PER_READ,
        }
    }

    #[inline]
    pub(crate) fn now(&self) -> Now {
        self.now
    }

    #[inline]
    pub(crate) fn read(&mut self) {
        self.now = self.clock.now();
        self.commands_left = COMMANDS_PER_READ;
    }

    /// Counts a command.
    #[inline]
    pub(crate) fn count(&mut self) {
        self.commands_left -= 1;
        if self.commands_left == 0 {
            self.read();
        }
    }

    /// Reads the wall clock again.
    pub(crate) fn synchronize(&mut self) {
        self.clock.synchronize();
    }
}

/// Milliseconds since boot, suspended time included.
#[inline]
pub(crate) fn boot_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.unsigned_abs() * 1_000 + time.tv_nsec.unsigned_abs() / 1_000_000
}

/// How long this thread has run or waited for a CPU.
pub(crate) fn thread_busy_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let times = text.split_whitespace().take(2);
    let nanoseconds = times.filter_map(|time| time.parse::<u64>().ok()).sum();
    // Kernels without these statistics return 0 or nothing.
    Duration::from_nanos(nanoseconds).max(thread_cpu_time())
}

/// CPU time that this thread has used.
pub(crate) fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let nanoseconds = u32::try_from(time.tv_nsec).expect("below a second");
    Duration::new(time.tv_sec.unsigned_abs(), nanoseconds)
}

/// The difference between Unix time and the boot-time clock, rounded up.
fn read_offset_ms() -> i64 {
    let boot = nanoseconds(ClockId::Boottime);
    let unix = nanoseconds(ClockId::Realtime);
    let offset_ms = (unix - boot).div_euclid(1_000_000) + 1;
    i64::try_from(offset_ms).unwrap_or(i64::MAX)
}

fn nanoseconds(clock: ClockId) -> i128 {
    let time = clock_gettime(clock);
    i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec)
}

#[cfg(test)]
mod tests {
    use super::{Clock, ClockId, nanoseconds};

    #[test]
    fn unix_time_is_never_behind_and_at_most_a_millisecond_ahead() {
        let clock = Clock::new();
        for _ in 0..10_000 {
            let before = nanoseconds(ClockId::Realtime) / 1_000_000;
            let now = i128::from(clock.now().unix_ms);
            let after = nanoseconds(ClockId::Realtime) / 1_000_000;
            assert!(now >= before, "{now} is behind {before}");
            assert!(now <= after + 1, "{now} is ahead of {after}");
        }
    }

    #[test]
    fn a_set_wall_clock_is_believed() {
        for jump_ms in [-3_600_000, 3_600_000] {
            let mut clock = Clock::new();
            let right = clock.offset_ms;
            clock.offset_ms += jump_ms;
            clock.synchronize();
            assert!((clock.offset_ms - right).abs() <= 2);
        }
    }
}
