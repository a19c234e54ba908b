//! Tells a sound disk from one that is too slow to be waited for. A replica's wait holds up all writers at its primaries.

/// A sound disk writes at least so much while it is waited for, which is 8 MB/s.
const BYTES_PER_MS_MIN: u64 = 8_000;
/// It may fall behind that pace by so long.
const SLACK_MS_MAX: u64 = 2_000;
/// A longer time between two ticks is not the disk's fault.
const TICK_MS_MAX: u64 = 200;

pub(super) struct Pace {
    slack_ms: u64,
    written_bytes: u64,
    /// A batch has waited since the last tick.
    pub(super) is_awaited: bool,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self {
            slack_ms: SLACK_MS_MAX,
            written_bytes: 0,
            is_awaited: false,
        }
    }

    pub(super) fn is_sound(&self) -> bool {
        self.slack_ms > 0
    }

    /// `written_bytes` are all so far, and `ms` have passed since the last call.
    pub(super) fn tick(&mut self, written_bytes: u64, ms: u64) {
        let bytes = written_bytes - std::mem::replace(&mut self.written_bytes, written_bytes);
        let awaited_ms = u64::from(std::mem::take(&mut self.is_awaited)) * ms.min(TICK_MS_MAX);
        self.slack_ms = (self.slack_ms + bytes / BYTES_PER_MS_MIN)
            .saturating_sub(awaited_ms)
            .min(SLACK_MS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::Pace;

    #[test]
    fn a_slow_disk_is_given_up_and_a_stall_is_forgiven() {
        let (mut pace, mut written_bytes) = (Pace::new(), 0);
        let mut is_sound_after = |ticks_count, bytes_each| {
            for _ in 0..ticks_count {
                (pace.is_awaited, written_bytes) = (true, written_bytes + bytes_each);
                pace.tick(written_bytes, 100);
            }
            pace.is_sound()
        };
        assert!(is_sound_after(1_000, 800_000));
        assert!(is_sound_after(19, 0));
        assert!(is_sound_after(20, 1_600_000));
        assert!(is_sound_after(39, 400_000));
        assert!(!is_sound_after(1, 400_000));
    }
}
