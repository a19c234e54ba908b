//! The messages that nodes exchange about the topology.
//!
//! Every message travels in an [`Envelope`] with the incarnations of sender and target and the sender's
//! newest decided epoch. So a receiver can tell whether a message was meant for an earlier start, and who is
//! behind or ahead. Heartbeats are datagrams. All other messages go over a stream; they can be lost with it,
//! and are repeated until they have worked.
//!
//! | message | from, to | answer |
//! |---|---|---|
//! | `Heartbeat` | every member to every member, or to a few | `Heartbeat`, at once if asked for |
//! | `Hello`, `HelloAfterStop` | a node that wants to be a member | `HelloReply` |
//! | `FetchTopology` | who is behind, to who is ahead | `TopologyIs` |
//! | `Prepare` | proposer to members | `Promise`, `Nack`, `Alive`, `TopologyIs` |
//! | `Accept` | proposer to members | `Accepted`, `Nack`, `TopologyIs` |
//! | `Commit` | proposer to old and new members | - |
//! | `AcceptDelta`, `CommitDelta` | the same in a large cluster, as what changed | the same |
//! | `Complete`, `Leave`, `Memory` | a member to the most senior ones | - |
//! | `Rebalance`, `FailOver`, `AllLeave` | a member to all | - |
//! | `PauseWrites` | proposer to a primary | `HandOverReady` |
//! | `ResumeWrites` | proposer to a primary | - |
//! | `Gather` | founder of a branch to its side | `Gathered` |
//! | `BranchIs`, `AdoptedIs` | founder of a branch to its side | - |

#![expect(missing_docs, reason = "names that say enough have no comment")]

mod codec;
mod envelope;
mod heartbeat;
#[cfg(test)]
mod tests;

use std::num::NonZeroU16;
use std::sync::Arc;

use crate::decision::Ballot;
use crate::topology::{Delta, MEMBERS_MAX, TOPOLOGY_BYTES_MAX};
use crate::{
    Epoch, Incarnation, Member, NodeId, RANGES_COUNT, Range, RangeSet, Seq, Term, Topology,
};

pub use codec::MessageError;
pub(crate) use codec::{Field, structs, write_list};
pub use envelope::{Envelope, HEARTBEAT_BYTES_MAX};
pub use heartbeat::{Heartbeat, Nonce, Relayed, SIGN_MS_MAX, SIGN_STEP_MS, Sign};

/// Most bytes of an encoded envelope: a promise with an accepted topology and a position in every
/// range.
pub const ENVELOPE_BYTES_MAX: usize =
    256 + TOPOLOGY_BYTES_MAX + RANGES_COUNT as usize * POSITION_BYTES + MEMBERS_MAX * 24;

/// Bytes of an encoded [`Position`].
const POSITION_BYTES: usize = 2 + 8 + 8 + 1;

/// A member that a proposal is to remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accused {
    pub id: NodeId,
    /// The start of it that seems dead.
    pub incarnation: Incarnation,
    /// A later start that was heard, which proves that the earlier one is dead.
    pub restarted: Option<Incarnation>,
}

/// The replication position of a holder's copy of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub range: Range,
    /// The term of the last decided primary that it is a copy of; 0 if it started empty in a branch.
    pub term: Term,
    /// The last write that it has. Writes of a void branch don't count.
    pub seq: Seq,
    /// Whether it is a whole copy, not one that is being filled.
    pub is_complete: bool,
    /// Whether the holder is the range's primary in a branch, or has saved a branch's writes.
    pub is_branch_primary: bool,
    /// Whether the holder has been away, so that it may lack any number of writes.
    pub is_stale: bool,
}

/// A primaryship that is to be handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandOver {
    pub range: Range,
    /// Its next primary.
    pub to: NodeId,
}

/// A copy that its holder reports as complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Completion {
    pub range: Range,
    /// The term of the primary that it was filled from.
    pub term: Term,
}

/// How ranges are to move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moves {
    /// No new moves begin; copies that are being filled continue.
    pub is_paused: bool,
    /// Copies that a node fills at a time, other than by default.
    pub learners_per_node_max: Option<NonZeroU16>,
}

/// An operator's request about moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RebalanceRequest {
    /// Counts what was asked, in the cluster: the highest is the newest.
    pub count: u64,
    /// The node that was asked. Of two requests with the same count, that of the higher node counts.
    pub by: NodeId,
    pub moves: Moves,
}

/// A message; topologies are shared, not copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Sign of life, the only datagram.
    Heartbeat(Heartbeat),
    /// "I am this, and want to be a member."
    Hello {
        member: Member,
        /// Ranges of which it still has copies from an earlier membership: they are cheap to fill.
        stale_copies: Box<RangeSet>,
    },
    /// The same, with copies from a snapshot that was written when the whole cluster stopped.
    HelloAfterStop {
        member: Member,
        stale_copies: Box<RangeSet>,
    },
    /// "I heard you, and know this decided topology", or none.
    HelloReply(Option<Arc<Topology>>),
    /// "Send me the decided topology that your envelope names."
    FetchTopology,
    /// A decided topology, for a node that is behind.
    TopologyIs(Arc<Topology>),
    /// First phase of a decision about the epoch that follows the envelope's.
    Prepare {
        ballot: Ballot,
        /// Members that are thought dead.
        accused: Vec<Accused>,
    },
    /// "I ignore all lower ballots, and follow the accused no more."
    Promise {
        /// The attempt that is promised.
        ballot: Ballot,
        /// What this acceptor accepted last.
        accepted: Option<(Ballot, Arc<Topology>)>,
        /// Its copies of the ranges whose primary is accused.
        positions: Vec<Position>,
    },
    /// "I promised a higher one."
    Nack {
        /// The attempt that is refused.
        ballot: Ballot,
        /// The one that was promised.
        promised: Ballot,
    },
    /// "I can hear a node that you accuse."
    Alive {
        /// The attempt that is refused.
        ballot: Ballot,
        /// The node that was heard.
        node: NodeId,
        /// How long ago, in ms.
        heard_ms_ago: u16,
    },
    /// Second phase.
    Accept {
        ballot: Ballot,
        topology: Arc<Topology>,
    },
    /// "Accepted, and on my disk."
    Accepted { ballot: Ballot },
    /// The decided topology.
    Commit(Arc<Topology>),
    /// `Accept`, as a change of the envelope's epoch.
    AcceptDelta { ballot: Ballot, delta: Arc<Delta> },
    /// `Commit`, as a change of the epoch before the envelope's.
    CommitDelta(Arc<Delta>),
    /// "These copies of mine are whole."
    Complete(Vec<Completion>),
    /// "I want to stop. Hand over what I have."
    Leave,
    /// "My memory limit is so many MiB."
    Memory(u32),
    /// "All members want to stop. Keep what you have, in a snapshot."
    AllLeave,
    /// "An operator wants ranges to move like this."
    Rebalance(RebalanceRequest),
    /// "Make me the primary of the ranges that I have replicas of."
    FailOver,
    /// "Pause the writes of these ranges, until their next primaries have everything."
    PauseWrites {
        /// The attempt that is to hand them over.
        ballot: Ballot,
        hand_overs: Vec<HandOver>,
    },
    /// "Their next primaries have everything, and writes are paused."
    HandOverReady { ballot: Ballot, ranges: Vec<Range> },
    /// "Nothing will be proposed."
    ResumeWrites {
        /// The attempt that is given up.
        ballot: Ballot,
    },
    /// "No quorum answers me. What do you have of the ranges of the nodes that I can't hear?"
    Gather {
        /// Counts the sender's branches from this epoch.
        count: u64,
        /// The nodes that the sender can't hear.
        silent: Vec<NodeId>,
    },
    /// The answer of a node that has no quorum either.
    Gathered {
        /// The count of the question.
        count: u64,
        /// Its copies of their ranges.
        positions: Vec<Position>,
    },
    /// A branch, made by its founder.
    BranchIs(Arc<Topology>),
    /// A branch that an operator made a cluster of its own.
    AdoptedIs {
        /// The epoch that the branch grew from.
        base: Epoch,
        /// The decided topology of the new cluster.
        topology: Arc<Topology>,
    },
}
