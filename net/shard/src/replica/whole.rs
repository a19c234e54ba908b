//! A shard in the layout `whole`, where it has the same role for all its ranges, and several databases.

use fulmar_cluster::replication::Replication;
use fulmar_cluster::{Time, Topology};
use fulmar_engine::{Cache, Database};

use super::{Labels, Replica};
use crate::{Access, Change, Now, Shard};

impl Replica {
    /// Followers get the labels with each cut.
    pub(super) fn log_swap(&mut self, both: [Database; 2], cache: &Cache, now: Now) {
        self.unversioned.note_swap(both);
        self.absent_keys.forget_swapped(both, cache, now.time);
        self.labels.swap(both);
        self.replication
            .log_swap(both.map(|one| one.0), now.cluster_time());
    }
}

impl Shard {
    /// Whether its cluster has a sole primary.
    #[inline]
    pub fn is_whole(&self) -> bool {
        self.replication().is_some_and(Replication::is_whole)
    }

    /// Whether that is another node.
    pub fn has_other_primary(&self) -> bool {
        self.replication()
            .is_some_and(|one| one.is_whole() && !one.is_sole_primary())
    }

    /// In such a cluster, whether a command that may use any key can be executed now.
    pub fn can_serve_all(&self, access: Access) -> bool {
        // The range with a shard's number is at home there. The primary changes only after all ranges are paused.
        self.can_serve(self.index().0, access)
    }

    /// The labels of its databases.
    pub fn labels(&self) -> Labels {
        self.replica
            .as_ref()
            .map_or_else(Labels::default, |one| one.labels)
    }

    /// Swaps databases until they have the labels of the primary's.
    pub fn follow_labels(&mut self, labels: Labels, now: Now) {
        if self.labels() == labels {
            return;
        }
        for database in Labels::databases() {
            if let Some(present) = self.labels().database(labels.of(database)) {
                self.swap_databases([database, present], now);
            }
        }
        self.emit(|| Change::AllShards, now);
    }

    /// Keeps keys out of the databases that a spread cluster lacks, while that layout is proposed; `None` ends that.
    pub fn expect_spread(&mut self, until: Option<Time>) {
        self.spreads_until = until;
        self.cache.close_other_databases(until.is_some());
    }

    /// Ends that if the last topology has brought another sole primary, or the layout `whole` again.
    pub(crate) fn reopen_databases(&mut self, was_sole_primary: bool) {
        if self.is_whole() && (!was_sole_primary || self.has_other_primary()) {
            self.expect_spread(None);
        }
    }

    /// A spread cluster has no labels, so what was replicated under swapped ones must be copied again.
    pub(crate) fn drop_labels(&mut self, next: &Topology) {
        if let Some(replica) = self.replica.as_mut().filter(|_| !next.is_whole())
            && std::mem::take(&mut replica.labels) != Labels::default()
        {
            replica.replication.forget_histories();
        }
    }
}
