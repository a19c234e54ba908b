//! The cores and connections that a core must wake at the end of its turn.

use fulmar_cluster::ShardIndex;

use super::Dispatcher;
use crate::host::ConnectionId;

/// Further ones are seen again later.
const MISPLACED_MAX: usize = 1_024;

/// It is filled while commands are executed. The code that acts on a field also resets it.
#[derive(Default)]
pub(crate) struct Wakeups {
    /// A follower has acknowledged writes, for which connections of any core may be waiting.
    pub(crate) has_acks: bool,
    /// Shards of other cores that have new writes to replicate.
    pub(crate) written: Vec<ShardIndex>,
    /// Connections whose commands belong to another core's shard, once for each time that this was seen.
    pub(crate) misplaced: Vec<(ConnectionId, ShardIndex)>,
}

impl Dispatcher<'_> {
    /// The last commands of a connection have belonged to this shard.
    #[cold]
    pub(crate) fn note_affinity(&mut self, id: ConnectionId, shard: ShardIndex) {
        if shard != self.own && self.wakeups.misplaced.len() < MISPLACED_MAX {
            self.wakeups.misplaced.push((id, shard));
        }
    }
}
