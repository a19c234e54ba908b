//! Whether a burst of writes may be a refresh of strings that all fit. Each plain one would then evict several compressed ones for nothing.

/// Times are counts of written bytes.
#[derive(Default)]
pub(super) struct Rewrite {
    evictions_count: u64,
    evicted_at: Option<u64>,
    ends_at: u64,
}

impl Rewrite {
    pub(super) fn note_evictions(&mut self, count: u64, now: u64) {
        if count > std::mem::replace(&mut self.evictions_count, count) {
            self.evicted_at = Some(now);
        }
    }

    /// All is compressed. Room that is left from evictions shows nothing.
    pub(super) fn note_rest(&mut self, has_room: bool, now: u64, plain_bytes: u64) {
        let fits = has_room && self.evicted_at.is_none_or(|at| now - at > plain_bytes / 2);
        self.ends_at = if fits { now + plain_bytes } else { 0 };
    }

    pub(super) fn covers(&self, now: u64) -> bool {
        now < self.ends_at
    }
}
