//! Statistics of a shard's replication, or their sum over several shards.

use fulmar_cluster::NodeId;
use fulmar_cluster::replication::{Counts, Lag};

use crate::{Now, Shard};

/// Counts of events, and how far followers are behind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationStats {
    /// Events since the start.
    pub counts: Counts,
    /// All writes so far to the ranges whose primary this node is.
    pub led_writes: u64,
    /// Those that it has of the ranges that it follows.
    pub followed_writes: u64,
    /// The ranges that it leads, and that lack the keys of an absent node.
    pub late_ranges: u64,
    /// The nodes that follow ranges of this one.
    pub followers: Vec<FollowerLag>,
}

/// How far a follower is behind in its ranges: what would be lost now if it became their primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerLag {
    /// The follower.
    pub node: NodeId,
    /// Whether all its connections are open.
    pub is_connected: bool,
    /// Ranges that it follows.
    pub ranges: u64,
    /// The ranges among them of which it has no complete copy.
    pub incomplete: u64,
    /// Writes that it has not acknowledged.
    pub entries: u64,
    /// An estimate of the bytes needed to send them.
    pub bytes: u64,
    /// The greatest possible age of the oldest of them.
    pub ms: u64,
}

impl ReplicationStats {
    /// Adds the statistics of another shard of the node.
    pub fn add(&mut self, other: &Self) {
        self.counts += other.counts;
        self.led_writes += other.led_writes;
        self.followed_writes += other.followed_writes;
        self.late_ranges += other.late_ranges;
        other.followers.iter().for_each(|lag| self.add_lag(lag));
    }

    fn add_lag(&mut self, lag: &FollowerLag) {
        let mut known = self.followers.iter_mut();
        match known.find(|one| one.node == lag.node) {
            Some(one) => one.add(lag),
            None => self.followers.push(*lag),
        }
    }
}

impl FollowerLag {
    fn add(&mut self, other: &Self) {
        self.is_connected &= other.is_connected;
        self.ranges += other.ranges;
        self.incomplete += other.incomplete;
        self.entries += other.entries;
        self.bytes += other.bytes;
        self.ms = self.ms.max(other.ms);
    }
}

impl Shard {
    /// How far each follower's core is behind. One that is being filled lacks all writes that there ever were, but gets only
    /// the items that are left of them.
    pub fn lags(&self, now: Now) -> impl Iterator<Item = Lag> + '_ {
        self.replication()
            .into_iter()
            .flat_map(move |replication| replication.lags(now.cluster_time()))
            .map(move |mut lag| {
                if lag.incomplete > 0 {
                    let stats = self.cache.stats();
                    lag.bytes = lag.bytes.min(stats.key_bytes + stats.value_bytes);
                }
                lag
            })
    }

    /// The statistics; all are zero without replication. O(ranges).
    pub(crate) fn replication_stats(&self, now: Now) -> ReplicationStats {
        let Some(replication) = self.replication() else {
            return ReplicationStats::default();
        };
        let (led_writes, followed_writes) = replication.writes_counts();
        let mut stats = ReplicationStats {
            counts: replication.counts(),
            led_writes,
            followed_writes,
            late_ranges: replication.late_ranges_count() as u64,
            followers: Vec::new(),
        };
        for lag in self.lags(now) {
            stats.add_lag(&FollowerLag {
                node: lag.follower.core.node,
                is_connected: lag.is_connected,
                ranges: lag.ranges as u64,
                incomplete: lag.incomplete as u64,
                entries: lag.entries,
                bytes: lag.bytes,
                ms: lag.ms,
            });
        }
        stats
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::NodeId;

    use super::{Counts, FollowerLag, ReplicationStats};

    #[test]
    fn followers_are_summed_by_node() {
        let lag = |node, entries, ms, is_connected| FollowerLag {
            node: NodeId(node),
            is_connected,
            ranges: 10,
            incomplete: 1,
            entries,
            bytes: entries * 100,
            ms,
        };
        let stats = |followers| ReplicationStats {
            led_writes: 0,
            followed_writes: 0,
            late_ranges: 0,
            counts: Counts {
                full_syncs: 1,
                divergent_keys: 2,
                refused_batches: 3,
                ..Counts::default()
            },
            followers,
        };
        let mut sum = stats(vec![lag(1, 5, 40, true), lag(2, 0, 0, true)]);
        sum.add(&stats(vec![lag(2, 7, 9, false), lag(3, 1, 1, true)]));
        assert_eq!(
            (
                sum.counts.full_syncs,
                sum.counts.divergent_keys,
                sum.counts.refused_batches
            ),
            (2, 4, 6)
        );
        let second = FollowerLag {
            ranges: 20,
            incomplete: 2,
            ..lag(2, 7, 9, false)
        };
        assert_eq!(
            sum.followers,
            [lag(1, 5, 40, true), second, lag(3, 1, 1, true)]
        );
    }
}
