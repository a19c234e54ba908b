//! Notices a connection whose commands nearly all belong to one shard. Pure.

use fulmar_cluster::ShardIndex;

/// The score at which that is certain enough. It takes at least this many reads from the socket.
pub(crate) const READS_MIN: u8 = 64;
/// What a read for another shard costs. So the score rises only if nine of ten are for the same.
const PENALTY: u8 = 8;

/// The shard that a connection has used most lately.
pub(super) struct Affinity {
    shard: ShardIndex,
    score: u8,
}

impl Affinity {
    pub(super) const NONE: Self = Self {
        shard: ShardIndex(0),
        score: 0,
    };

    /// Counts one key of a read. Returns true, and starts over, if the connection belongs to its shard.
    #[inline]
    pub(super) fn observe(&mut self, shard: ShardIndex) -> bool {
        if shard != self.shard {
            match self.score.checked_sub(PENALTY) {
                Some(score) => self.score = score,
                None => *self = Self { shard, score: 0 },
            }
            return false;
        }
        self.score = (self.score + 1) % READS_MIN;
        self.score == 0
    }
}

#[cfg(test)]
mod tests {
    use super::{Affinity, ShardIndex};

    /// The shards that are found in 10,000 reads, of which each `period`-th is for shard 1 and the others for shard 2.
    fn found(period: u16) -> Vec<u16> {
        let mut affinity = Affinity::NONE;
        let shards = (1..=10_000).map(|read| if read % period == 0 { 1 } else { 2 });
        let mut found: Vec<u16> = shards
            .filter(|&shard| affinity.observe(ShardIndex(shard)))
            .collect();
        found.dedup();
        found
    }

    #[test]
    fn nearly_all_reads_must_be_for_one_shard() {
        assert_eq!(found(1), [1]);
        assert!(found(2).is_empty() && found(8).is_empty());
        assert_eq!(found(20), [2]);
    }
}
