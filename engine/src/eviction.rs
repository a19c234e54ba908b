//! Which items go when memory is needed.

use crate::order::Queues;

/// The policy by which a cache evicts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Eviction {
    /// Exactly the least recently used item of a slab class is evicted.
    #[default]
    Lru,
    /// S3-FIFO: new items pass through a small queue, and only those that are used again while
    /// they are in it, or soon after, come to the main queue. Items that are used once, as in a scan,
    /// take a tenth of the memory. A hit sets a bit and moves nothing.
    S3Fifo,
    /// As `Lru`, but only items with a deadline go.
    VolatileLru,
    /// Evicts only items with a deadline, the soonest to expire first.
    VolatileTtl,
    /// None goes.
    Never,
    /// `Lru` or `S3Fifo`, as [`Cache::choose_eviction`](crate::Cache::choose_eviction) says.
    Auto,
}

impl Eviction {
    /// All but `Auto`.
    pub const ALL: [Self; 5] = [
        Self::Lru,
        Self::S3Fifo,
        Self::VolatileLru,
        Self::VolatileTtl,
        Self::Never,
    ];

    /// As settings spell it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lru => "lru",
            Self::S3Fifo => "s3-fifo",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileTtl => "volatile-ttl",
            Self::Never => "noeviction",
            Self::Auto => "auto",
        }
    }

    /// Whether an item may go that has a deadline, or has none.
    #[inline]
    pub const fn may_lose(self, has_deadline: bool) -> bool {
        match self {
            Self::Lru | Self::S3Fifo | Self::Auto => true,
            Self::VolatileLru | Self::VolatileTtl => has_deadline,
            Self::Never => false,
        }
    }

    /// The lists that it needs.
    pub(crate) const fn queues(self) -> Queues {
        match self {
            Self::Lru => Queues::One,
            Self::S3Fifo | Self::Auto => Queues::Fifo,
            Self::VolatileLru | Self::VolatileTtl | Self::Never => Queues::Parted,
        }
    }
}
