//! A node as the cluster's topology knows it.

use thiserror::Error;

use crate::{FormatLevel, Incarnation, NodeId};

/// Longest name of a zone, in bytes.
pub const ZONE_BYTES_MAX: usize = 32;

/// One member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its name.
    pub id: NodeId,
    /// The start that joined. A process of a later one holds nothing until a topology says so.
    pub incarnation: Incarnation,
    /// Number of its shards, at least 1.
    pub cores: u16,
    /// Its share of the ranges, relative to the others', at least 1.
    pub weight: u16,
    /// Its failure domain.
    pub zone: Zone,
    /// Its memory limit, or 0 if it only votes. Topologies have that from [`FormatLevel::MEMORY`] on.
    pub memory_mib: Option<u32>,
}

impl Member {
    /// Whether it is to hold no keys.
    pub fn is_vote_only(&self) -> bool {
        self.memory_mib == Some(0)
    }

    /// Whether it has under three quarters of another's memory. A smaller difference is not worth moving keys for.
    pub fn is_smaller_than(&self, other: &Self) -> bool {
        self.memory_mib
            .zip(other.memory_mib)
            .is_some_and(|(own, other)| 4 * u64::from(own) < 3 * u64::from(other))
    }

    /// The same, without what members at this level don't understand.
    pub(crate) fn at_level(mut self, level: FormatLevel) -> Self {
        self.memory_mib.take_if(|_| level < FormatLevel::MEMORY);
        self
    }
}

/// A zone's name; the empty one stands for none.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Zone(Box<str>);

/// A zone's name is longer than [`ZONE_BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a zone's name has at most {ZONE_BYTES_MAX} bytes")]
pub struct ZoneTooLong;

impl Zone {
    /// The zone of this name.
    ///
    /// # Errors
    /// [`ZoneTooLong`].
    pub fn new(name: &str) -> Result<Self, ZoneTooLong> {
        if name.len() > ZONE_BYTES_MAX {
            return Err(ZoneTooLong);
        }
        Ok(Self(name.into()))
    }

    /// Its name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}
