//! An item's place in the order of eviction, in a form that another cache understands.

/// How recently an item was used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recency {
    /// For how long it has been in its place, at least. Under LRU that is the time since its last use.
    pub idle_ms: u64,
    /// `None` unless its policy is S3-FIFO.
    pub queue: Option<QueueState>,
}

/// What S3-FIFO knows of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueState {
    /// It is in the main queue.
    pub is_main: bool,
    /// It was used since it came to its place.
    pub is_used: bool,
}

const IN_QUEUE: u64 = 1;
const MAIN: u64 = 2;
const USED: u64 = 4;
const FLAGS_BITS: u32 = 3;

impl Recency {
    /// That of an item that was last used so long ago.
    pub const fn idle(idle_ms: u64) -> Self {
        Self {
            idle_ms,
            queue: None,
        }
    }

    /// The same so much later.
    #[must_use]
    pub const fn after(self, ms: u64) -> Self {
        Self {
            idle_ms: self.idle_ms.saturating_add(ms),
            ..self
        }
    }

    /// For how long the item has not been used, at least.
    pub fn unused_ms(self) -> u64 {
        if self.queue.is_some_and(|queue| queue.is_used) {
            0
        } else {
            self.idle_ms
        }
    }

    /// As one number, for snapshots and other nodes.
    pub fn to_bits(self) -> u64 {
        let flags = self.queue.map_or(0, |queue| {
            IN_QUEUE + MAIN * u64::from(queue.is_main) + USED * u64::from(queue.is_used)
        });
        self.idle_ms.min(u64::MAX >> FLAGS_BITS) << FLAGS_BITS | flags
    }

    /// The reverse of [`to_bits`](Self::to_bits).
    pub fn from_bits(bits: u64) -> Self {
        let queue = QueueState {
            is_main: bits & MAIN != 0,
            is_used: bits & USED != 0,
        };
        Self {
            idle_ms: bits >> FLAGS_BITS,
            queue: (bits & IN_QUEUE != 0).then_some(queue),
        }
    }
}
