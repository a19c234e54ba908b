//! Names and numbers of a cluster, each a type of its own.

use std::fmt;

/// A node's name: drawn at random once, and kept in its directory, because its votes live there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// A cluster's name, chosen at random by its founder. Clusters of different names never merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

/// Orders the starts of a node. Raised and persisted before the first packet of a start, so a higher
/// one proves that all before it are dead, with what they held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// Number of a topology in the chain of decided ones; the first is 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

/// The epoch in which a range's primaryship last changed.
pub type Term = Epoch;

/// Number of a write in a range; the first of a term follows the last that its primary had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seq(pub u64);

impl ClusterId {
    /// The last bits of the names of clusters whose maps name the nodes' ports for cluster clients. A cluster
    /// that an older release founded has a random name, and keeps it: its clients may not be able to reach
    /// the new ports.
    const HAS_CLIENT_PORTS: u64 = 0xc1_1e27;

    /// The name of a new cluster, from a random number.
    pub const fn founded(random: u64) -> Self {
        Self(random << 24 | Self::HAS_CLIENT_PORTS)
    }

    /// A new name for a part of this cluster, from a random number.
    #[must_use]
    pub const fn renamed(self, random: u64) -> Self {
        if self.has_client_ports() {
            Self::founded(random)
        } else {
            Self(random)
        }
    }

    /// Whether cluster clients are sent to the ports that nodes have for them alone.
    #[must_use]
    pub const fn has_client_ports(self) -> bool {
        self.0 & 0xff_ffff == Self::HAS_CLIENT_PORTS
    }
}

impl Epoch {
    /// The one decided after this.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Incarnation {
    /// The incarnation of the next start, at this wall-clock time. It is the highest so far if either the clock or the
    /// disk was set back, but not if both were.
    #[must_use]
    pub fn next(self, unix_ms: u64) -> Self {
        Self(unix_ms.max(self.0 + 1))
    }
}

impl Seq {
    /// The number of the write after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::ClusterId;

    #[test]
    fn a_name_keeps_its_kind() {
        for random in [0, 1, u64::MAX] {
            let founded = ClusterId::founded(random);
            assert!(founded.has_client_ports() && founded.renamed(!random).has_client_ports());
            assert_ne!(founded, founded.renamed(!random));
            assert!(!ClusterId(random).has_client_ports());
            assert_eq!(ClusterId(5).renamed(random), ClusterId(random));
        }
    }
}
