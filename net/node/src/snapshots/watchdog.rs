//! Notices a disk that is slow, or takes no more writes.

use fulmar_engine::Time;

pub(crate) const STALL_MS: u64 = 30_000;
pub(crate) const STALLED: &str = "the disk has not answered for 30 s";
const LOG_MS: u64 = 10_000;
/// A longer time between two looks is the process's own pause, which is not held against the disk.
const GAP_MS_MAX: u64 = 1_000;

/// Watches one attempt to save.
pub(crate) struct Watchdog {
    looked_at: Time,
    written_bytes: u64,
    /// How long the attempt has waited for the disk: in all, and since that last took something.
    waited_ms: u64,
    stalled_ms: u64,
}

impl Watchdog {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            looked_at: now,
            written_bytes: 0,
            waited_ms: 0,
            stalled_ms: 0,
        }
    }

    /// Notes how much the disk has taken, and whether the attempt waits for it. True if it has stalled.
    pub(super) fn look(&mut self, written_bytes: u64, is_waiting: bool, now: Time) -> bool {
        let gap_ms = now.0.saturating_sub(self.looked_at.0).min(GAP_MS_MAX);
        self.looked_at = now;
        if written_bytes > self.written_bytes {
            (self.written_bytes, self.stalled_ms) = (written_bytes, 0);
        }
        if is_waiting {
            self.stalled_ms += gap_ms;
            self.waited_ms += gap_ms;
            if self.waited_ms % LOG_MS < gap_ms {
                let (seconds, mib) = (self.waited_ms / 1_000, written_bytes >> 20);
                tracing::warn!(
                    "the snapshot has waited {seconds} s for the disk; {mib} MiB are written so far"
                );
            }
        }
        self.stalled_ms >= STALL_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first of 100 looks, so far apart, at which the disk counts as stalled.
    fn stalls_at(gap_ms: u64, disk: impl Fn(u64) -> (u64, bool)) -> Option<u64> {
        let mut watchdog = Watchdog::new(Time(0));
        (1..=100).find(|&look| watchdog.look(disk(look).0, disk(look).1, Time(look * gap_ms)))
    }

    #[test]
    fn only_waiting_without_progress_is_a_stall() {
        assert_eq!(stalls_at(1_000, |_| (0, true)), Some(30));
        assert_eq!(stalls_at(1_000, |look| (look / 20, true)), None);
        assert_eq!(stalls_at(1_000, |_| (0, false)), None);
    }

    #[test]
    fn a_pause_of_the_process_is_no_stall() {
        assert_eq!(stalls_at(60_000, |look| (0, look == 1)), None);
    }
}
