//! What the members of a cluster may send each other and keep.

use std::fmt;

/// The formats that all members understand. Any member can come to hold any range, so two nodes can't agree on this
/// between themselves: it is part of the topology. A decision raises it once all members offer more, and it never falls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FormatLevel(u8);

impl FormatLevel {
    /// Release 0.1: replication sends whole values.
    pub const FIRST: Self = Self(1);
    /// Release 0.2: collections; effects, stamps and lanes in replication; a leaving node alone limits its drain.
    pub const EFFECTS: Self = Self(2);
    /// Release 0.3: receipts of writes; SCAN by ranges; one request a node for a blocking pop.
    pub const RECEIPTS: Self = Self(3);
    /// The layout `whole`, which came with the same release.
    pub const LAYOUTS: Self = Self::RECEIPTS;
    /// Compressed strings, in memory and in snapshots.
    pub const COMPRESSION: Self = Self::RECEIPTS;
    /// Shares of the memory.
    pub const SHARES: Self = Self::RECEIPTS;
    /// Release 0.4: late copies and invalidations are merged.
    pub const MERGES: Self = Self(4);
    /// A part of a transaction can check watched keys by their values.
    pub const CHECKED_COMMITS: Self = Self::MERGES;
    /// Also shares with `CONFIRM replicas`.
    pub const CONFIRMATIONS: Self = Self::MERGES;
    /// The members' memory, and members that only vote.
    pub const MEMORY: Self = Self::MERGES;
    /// Values come with the times of their last use, and followers set the pace of full syncs.
    pub const RECENCY: Self = Self::MERGES;
    /// Nodes say that they are saving or loading.
    pub const ABSENCES: Self = Self::MERGES;
    /// Copies of hot keys have leases, and the increments of hot counters are combined.
    pub const LEASES: Self = Self::MERGES;
    /// Followers hold back parts of transactions.
    pub const HOLDS: Self = Self::MERGES;
    /// Nodes take the steps of a backup, and `SENTINEL FAILOVER` from each other.
    pub const BACKUPS: Self = Self::MERGES;
    /// A forwarded pop is sent again if its reply needs more room than was offered, and room can be revoked.
    pub const REPLY_OFFERS: Self = Self::MERGES;
    /// Heartbeats vouch for members in a small cluster. Earlier releases would take that for hearing them.
    pub const VOUCHING: Self = Self::MERGES;
    /// The setting of keyspace events comes with its time, and a sole primary says when it has done a delayed flush.
    pub const DATED_NEWS: Self = Self::MERGES;
    /// A user's revoked logins have records of their own.
    pub const REVOCATIONS: Self = Self::MERGES;
    /// A forwarded command need not repeat the incarnations of its connection's handshake.
    pub const SHORT_FENCES: Self = Self::MERGES;
    /// The highest that this release understands.
    pub const NEWEST: Self = Self::MERGES;

    /// The level of this number, if this release understands it.
    pub fn new(number: u8) -> Option<Self> {
        (Self::FIRST.0..=Self::NEWEST.0)
            .contains(&number)
            .then_some(Self(number))
    }

    /// Its number, from 1.
    pub const fn number(self) -> u8 {
        self.0
    }
}

impl fmt::Display for FormatLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
