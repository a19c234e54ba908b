//! Byte buffers for connections, which have them only while they need them.

/// The most spare buffers.
const KEPT_COUNT: usize = 64;
/// A larger buffer is freed when it is returned.
const KEPT_BYTES_MAX: usize = 64 * 1_024;
/// The initial size of a new buffer.
const FRESH_BYTES: usize = 4 * 1_024;

/// The spare buffers of one core: 4 MiB at most, and those of one connection that are being freed.
#[derive(Default)]
pub(crate) struct Pool {
    spare: Vec<Vec<u8>>,
    discarded: Vec<Vec<u8>>,
}

impl Pool {
    #[inline]
    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.spare
            .pop()
            .unwrap_or_else(|| Vec::with_capacity(FRESH_BYTES))
    }

    #[inline]
    pub(crate) fn give(&mut self, mut buffer: Vec<u8>) {
        let worth_keeping = buffer.capacity() > 0 && buffer.capacity() <= KEPT_BYTES_MAX;
        if worth_keeping && self.spare.len() < KEPT_COUNT {
            buffer.clear();
            self.spare.push(buffer);
        }
    }

    /// Replaces a mostly empty buffer by a copy. Shrinking it in place would leave a hole that is too small for the next one.
    pub(crate) fn fit(&mut self, buffer: &mut Vec<u8>) {
        if buffer.capacity() > 2 * buffer.len() {
            let exact = buffer.clone();
            self.give(std::mem::replace(buffer, exact));
        }
    }

    /// Frees the buffers of a closed connection, one in each turn. All at once would pause the core.
    pub(crate) fn discard(&mut self, buffers: impl Iterator<Item = Vec<u8>>) {
        if !self.is_shrinking() {
            self.discarded.extend(buffers);
        }
    }

    pub(crate) fn is_shrinking(&self) -> bool {
        !self.discarded.is_empty()
    }

    /// To be called in each turn.
    pub(crate) fn shrink(&mut self) {
        self.discarded.pop();
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::Pool;

    #[test]
    fn the_buffers_of_one_connection_at_a_time_are_freed_in_steps() {
        let mut pool = Pool::default();
        pool.discard(repeat_n(vec![0], 3));
        pool.discard(repeat_n(vec![0], 5));
        for _ in 0..3 {
            assert!(pool.is_shrinking());
            pool.shrink();
        }
        assert!(!pool.is_shrinking());
    }
}
