//! The cores and connections that a core must wake at the end of its turn.

use fulmar_cluster::ShardIndex;

use crate::host::ConnectionId;

/// It is filled while commands are executed. The code that acts on a field also resets it.
#[derive(Default)]
pub(crate) struct Wakeups {
    /// There is a message for the coordinator.
    pub(crate) has_sent_to_control: bool,
    /// A follower has acknowledged writes, for which connections of any core may be waiting.
    pub(crate) has_acks: bool,
    /// Connections to serve again when there is an acknowledgement, or at the time that they request.
    pub(crate) waiting: Vec<ConnectionId>,
    /// Shards of other cores that have new writes to replicate.
    pub(crate) written: Vec<ShardIndex>,
}
