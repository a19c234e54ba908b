//! All times and bounds of the protocol. `docs/internals/cluster.md` says why they are what they are.

/// From one heartbeat to the next.
pub const HEARTBEAT_MS: u64 = 200;
/// The same in a large cluster, and how many are sent then.
pub const RELAYED_HEARTBEAT_MS: u64 = 100;
/// See [`RELAYED_HEARTBEAT_MS`].
pub const RELAYED_COUNT: usize = 4;
/// In a large cluster, heartbeats that tell nothing new are followed up at most this much later, many at a
/// time.
pub const GATHERED_MS: u64 = 10;
/// Up to this many members, each sends heartbeats to all.
pub const DIRECT_MEMBERS_MAX: usize = 10;
/// A member that was not heard for this long is silent, and counts as dead.
pub const SILENT_MS: u64 = 800;
/// A member that was not heard for this long is asked for an answer each `PROBE_MS` until it is silent, so
/// that lost packets are not mistaken for a death.
pub const QUIET_MS: u64 = 400;
/// Full syncs slow down when a member is this close to being silent.
pub const QUIET_MARGIN_MS: u64 = 300;
/// In a large cluster silence must last this much longer for each member that was removed and came back
/// alive,
pub const EXTRA_TIMEOUT_STEP_MS: u64 = 400;
/// at most this much. The extra time halves after each `EXTRA_TIMEOUT_HALF_LIFE_MS`.
pub const EXTRA_TIMEOUT_MS_MAX: u64 = 4_000;
/// See [`EXTRA_TIMEOUT_MS_MAX`].
pub const EXTRA_TIMEOUT_HALF_LIFE_MS: u64 = 10_000;
/// In a large cluster, a node whose heartbeats leave later than this is overloaded.
pub const LATE_MS: u64 = 10;
/// It waits longer for others, by this many times the excess.
pub const LATENESS_FACTOR: u64 = 16;
/// Under overload each wait of a decision grows, by the extra time divided by this: the stagger of proposals,
pub const OVERLOAD_STAGGER_DIVISOR: u64 = 2;
/// the time before an attempt or a message is repeated,
pub const OVERLOAD_RETRY_DIVISOR: u64 = 4;
/// a pause of writes,
pub const OVERLOAD_PAUSE_DIVISOR: u64 = 8;
/// the wait for primaries to be ready for a hand-over,
pub const OVERLOAD_READY_DIVISOR: u64 = 16;
/// and the stagger while clients wait for a late hand-over.
pub const OVERLOAD_URGENT_DIVISOR: u64 = 256;
/// From one question to a quiet member to the next.
pub const PROBE_MS: u64 = 50;
/// A node that did not run for this long executes nothing until a quorum answers.
pub const PAUSE_MS: u64 = 500;
/// A node that no quorum answered for this long is in the minority.
pub const QUORUM_LOST_MS: u64 = 1_000;
/// The k-th most senior member that could propose waits k times this.
pub const PROPOSAL_STAGGER_MS: u64 = 150;
/// Least time between two decisions.
pub const EPOCH_GAP_MS: u64 = 100;
/// An attempt repeats its messages after this long.
pub const RESEND_MS: u64 = 100;
/// An attempt that is not decided after this long is given up.
pub const ATTEMPT_MS: u64 = 1_000;
/// Longest wait after an attempt that was given up: it grows with the rank, so that members try again at
/// different times.
pub const BACKOFF_MAX_MS: u64 = 1_100;
/// A seal that no decision has ended for this long is a reason to propose.
pub const SEAL_MS: u64 = 2_000;
/// When writes have been paused for a hand-over for this long, its decision is late.
pub const WRITE_PAUSE_MS: u64 = 100;
/// The format level does not rise for this long after a member that kept it down has gone.
pub const OLDER_MEMBER_MS: u64 = 600_000;
/// From one `Hello`, report or `FetchTopology` to the next.
pub const REPEAT_MS: u64 = 500;
/// A joiner that was not heard for this long is forgotten.
pub const JOINER_MS: u64 = 1_500;
/// Nothing moves for this long after a node has joined: others may return with it and still have their
/// copies.
pub const JOIN_GAP_MS: u64 = 600;
/// The same, counted from the first join of a series.
pub const JOIN_GAP_MAX_MS: u64 = 3_000;
/// After a restart of all nodes, members wait at most this long for missing ones.
pub const RESTART_WAIT_MS: u64 = 10_000;
/// The same if they may be loading snapshots: after a crash, and after the cluster was stopped.
pub const LOADING_WAIT_MS: u64 = 120_000;
/// See [`LOADING_WAIT_MS`].
pub const STOPPED_WAIT_MS: u64 = 600_000;
/// How long the founder of a branch waits for the positions of its side.
pub const GATHER_MS: u64 = 200;
/// Time between a promotion and rebuilding lost copies elsewhere, by default.
pub const REBUILD_DELAY_MS: u64 = 60_000;
/// At format level 1, a leaving node is removed after this time, whatever it still has.
pub const LEAVE_MS: u64 = 30_000;

/// For how long an operator's request is repeated to the other members.
pub const OPERATOR_REQUEST_MS: u64 = 10_000;

/// Reports go to this many of the most senior members that are heard.
pub const REPORT_FANOUT: usize = 3;
/// Most joiners that are remembered. Members that have restarted always are.
pub const JOINERS_MAX: usize = 64;
/// Most messages that wait for the disk. More are dropped; those that need them ask again.
pub const WAITING_MAX: usize = 64;
/// When a node that steps down proposes that. Before, its replicas get its last writes.
pub const STEP_DOWN_MS: std::ops::Range<u64> = 300..2_500;

const _: () = assert!(PAUSE_MS < SILENT_MS);
const _: () = assert!(REPEAT_MS < JOIN_GAP_MS);
const _: () = assert!(HEARTBEAT_MS < QUIET_MS && QUIET_MS < SILENT_MS);
const _: () = assert!(SILENT_MS < QUORUM_LOST_MS);
const _: () = assert!(3 * HEARTBEAT_MS < SILENT_MS);
