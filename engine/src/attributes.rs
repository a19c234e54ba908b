//! What a string may have beside its value and its deadline. An item takes room only for those that it has.

use crate::time::Time;

/// A number that names the state of a key's item at one moment (memcached's CAS value). It is never 0.
///
/// A cache gives each number once, and any write to the item makes it stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u64);

impl Version {
    /// No cache counts so far.
    const DIGEST_BIT: u64 = 1 << 63;

    /// One that is computed from a value, and never stored.
    pub fn of_digest(digest: u64) -> Self {
        Self(digest | Self::DIGEST_BIT)
    }

    /// Whether it could be such a one.
    pub fn may_be_digest(self) -> bool {
        self.0 & Self::DIGEST_BIT != 0
    }
}

/// All of them. A new value has none, and a change to a part of a value keeps only the client flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attributes {
    /// memcached's clients note here how the value is encoded.
    pub client_flags: u32,
    /// Its version, if somebody has asked for one.
    pub version: Option<Version>,
    /// Whether its value is up to date.
    pub freshness: Freshness,
    /// Until then one caller has the job of computing a new value.
    pub locked_until: Option<Time>,
    /// When it was last read, to the second; known only from the first time that somebody has asked.
    pub read_at: Option<Time>,
}

/// Whether a value is up to date. An item that is not fresh is *hidden*: only the calls that say so find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The usual state.
    Fresh {
        /// After its deadline it is kept for this long as `Expired`.
        grace_ms: u32,
    },
    /// It is in its grace time, and its deadline is the end of that.
    Expired {
        /// The grace time ends this much before the deadline, which was put off for the sake of a lock.
        overhang_ms: u32,
    },
    /// It has no value, and exists only for its lock.
    Reserved,
    /// A client of memcached has declared its value stale.
    Invalidated,
    /// A client of memcached has missed the key, and reserved it.
    Vivified,
}

impl Attributes {
    /// Those of most items.
    pub const NONE: Self = Self::with_flags(0);

    /// Only these client flags.
    pub const fn with_flags(client_flags: u32) -> Self {
        Self {
            client_flags,
            version: None,
            freshness: Freshness::FRESH,
            locked_until: None,
            read_at: None,
        }
    }

    /// Whether the item is not fresh.
    #[inline]
    pub const fn is_hidden(&self) -> bool {
        !matches!(self.freshness, Freshness::Fresh { .. })
    }

    /// Whether there is more than client flags and a version.
    #[inline]
    pub fn has_state(&self) -> bool {
        self.freshness != Freshness::FRESH || self.locked_until.is_some() || self.read_at.is_some()
    }

    /// For how long a fresh item is kept after its deadline.
    #[inline]
    pub const fn grace_ms(&self) -> u32 {
        match self.freshness {
            Freshness::Fresh { grace_ms } => grace_ms,
            _ => 0,
        }
    }

    /// Those of the same item once its grace time has begun.
    pub(crate) const fn expired(self) -> Self {
        Self {
            freshness: Freshness::Expired { overhang_ms: 0 },
            locked_until: None,
            ..self
        }
    }
}

impl Freshness {
    /// Fresh, without a grace time.
    pub const FRESH: Self = Self::Fresh { grace_ms: 0 };

    /// A code below 8, and its time. Snapshots and other nodes have these numbers, too.
    pub const fn to_numbers(self) -> (u8, u32) {
        match self {
            Self::Fresh { grace_ms } => (0, grace_ms),
            Self::Expired { overhang_ms } => (1, overhang_ms),
            Self::Reserved => (2, 0),
            Self::Invalidated => (3, 0),
            Self::Vivified => (4, 0),
        }
    }

    /// The reverse of [`to_numbers`](Self::to_numbers).
    pub const fn from_numbers(code: u8, ms: u32) -> Option<Self> {
        Some(match code {
            0 => Self::Fresh { grace_ms: ms },
            1 => Self::Expired { overhang_ms: ms },
            2 => Self::Reserved,
            3 => Self::Invalidated,
            4 => Self::Vivified,
            _ => return None,
        })
    }
}
