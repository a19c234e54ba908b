//! The time that commands see.

use std::cell::Cell;

use fulmar_engine::Time;
use fulmar_shard::Now;

use super::Clocks;

/// How far the wall clock may fall behind the assumed time before that is corrected. The two clocks are read
/// one after the other, so small differences are normal.
const BEHIND_MS_MAX: i64 = 1;

/// Reads the boot-time clock each time, and the wall clock only now and then.
///
/// Deadlines use the boot-time clock, which continues while a machine sleeps, and which nobody can set. Unix
/// time is computed as that plus an offset, so that the two don't drift apart between two commands. It is at
/// most a millisecond ahead, so that no item outlives its deadline.
pub(crate) struct Clock<'n> {
    clocks: &'n dyn Clocks,
    offset_ms: i64,
}

impl<'n> Clock<'n> {
    pub(crate) fn new(clocks: &'n dyn Clocks) -> Self {
        Self {
            clocks,
            offset_ms: clocks.unix_offset_ms(),
        }
    }

    /// The present time.
    #[inline]
    pub(crate) fn now(&self) -> Now {
        let time = self.clocks.boot_ms();
        Now {
            time: Time(time),
            unix_ms: self.offset_ms.saturating_add_unsigned(time),
        }
    }

    /// Reads the wall clock again.
    pub(crate) fn synchronize(&mut self) {
        self.offset_ms = corrected(self.offset_ms, self.clocks.unix_offset_ms());
    }
}

/// The offset to use after `read_ms` was read.
fn corrected(assumed_ms: i64, read_ms: i64) -> i64 {
    match (0..=BEHIND_MS_MAX).contains(&(assumed_ms - read_ms)) {
        true => assumed_ms,
        false => read_ms,
    }
}

/// The number of commands after which the clock is read again.
const COMMANDS_PER_READ: u32 = 64;

/// The time that a core uses: read at the start of a turn, and from time to time within it.
pub(crate) struct TurnClock<'n> {
    clock: Clock<'n>,
    now: Cell<Now>,
    commands_left: Cell<u32>,
}

impl<'n> TurnClock<'n> {
    pub(crate) fn new(clocks: &'n dyn Clocks) -> Self {
        let clock = Clock::new(clocks);
        Self {
            now: Cell::new(clock.now()),
            clock,
            commands_left: Cell::new(COMMANDS_PER_READ),
        }
    }

    #[inline]
    pub(crate) fn now(&self) -> Now {
        self.now.get()
    }

    #[inline]
    pub(crate) fn read(&self) {
        self.now.set(self.clock.now());
        self.commands_left.set(COMMANDS_PER_READ);
    }

    /// Counts a command.
    #[inline]
    pub(crate) fn count(&self) {
        self.commands_left.set(self.commands_left.get() - 1);
        if self.commands_left.get() == 0 {
            self.read();
        }
    }

    /// Reads the wall clock again.
    pub(crate) fn synchronize(&mut self) {
        self.clock.synchronize();
    }
}

#[cfg(test)]
mod tests {
    use super::corrected;

    #[test]
    fn a_set_wall_clock_is_believed_and_jitter_is_not() {
        for (read_ms, expected_ms) in [
            (-3_600_000, -3_600_000),
            (3_600_000, 3_600_000),
            (99, 100),
            (101, 101),
        ] {
            assert_eq!(corrected(100, read_ms), expected_ms);
        }
    }
}
