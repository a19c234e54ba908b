//! Byte buffers for connections, which have them only while they need them.

/// The most spare buffers.
const KEPT_COUNT: usize = 64;
/// A larger buffer is freed when it is returned.
const KEPT_BYTES_MAX: usize = 64 * 1_024;
/// The initial size of a new buffer.
const FRESH_BYTES: usize = 4 * 1_024;
/// Freeing a buffer of this size would pause the core, so it shrinks by a step in each turn.
const LARGE_BYTES: usize = 4 << 20;
const SHRINK_BYTES: usize = 64 * 1_024;

/// The spare buffers of one core: 4 MiB at most, and one that is being freed.
#[derive(Default)]
pub(crate) struct Pool {
    spare: Vec<Vec<u8>>,
    shrinking: Vec<u8>,
}

impl Pool {
    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.spare
            .pop()
            .unwrap_or_else(|| Vec::with_capacity(FRESH_BYTES))
    }

    pub(crate) fn give(&mut self, mut buffer: Vec<u8>) {
        let worth_keeping = buffer.capacity() > 0 && buffer.capacity() <= KEPT_BYTES_MAX;
        if worth_keeping && self.spare.len() < KEPT_COUNT {
            buffer.clear();
            self.spare.push(buffer);
        }
    }

    /// Frees the unsent replies of a closed connection.
    pub(crate) fn discard(&mut self, mut buffer: Vec<u8>) {
        if buffer.len() >= LARGE_BYTES && !self.is_shrinking() {
            buffer.shrink_to_fit();
            buffer.clear();
            self.shrinking = buffer;
        }
    }

    pub(crate) fn is_shrinking(&self) -> bool {
        self.shrinking.capacity() > 0
    }

    /// To be called in each turn.
    pub(crate) fn shrink(&mut self) {
        let bytes = self.shrinking.capacity().saturating_sub(SHRINK_BYTES);
        self.shrinking.shrink_to(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::{LARGE_BYTES, Pool, SHRINK_BYTES};

    #[test]
    fn one_large_buffer_at_a_time_is_freed_in_steps() {
        let mut pool = Pool::default();
        pool.discard(vec![0; LARGE_BYTES]);
        pool.discard(vec![0; 2 * LARGE_BYTES]);
        for _ in 0..LARGE_BYTES / SHRINK_BYTES {
            assert!(pool.is_shrinking());
            pool.shrink();
        }
        assert!(!pool.is_shrinking());
    }
}
