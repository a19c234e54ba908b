//! Asynchronous replication of ranges between the cores of nodes.
//!
//! Pure: what is sent and received is plain data, items are reached through [`Store`], time is an argument. One
//! `Replication` per core; the caller holds that core's shard.
//!
//! | when | call |
//! |---|---|
//! | a topology was decided | `collect_invalidations`, `handle_topology` |
//! | a promise was given | `seal`, `positions` |
//! | a command is about to replace or delete a key | `pin_if_sending` |
//! | a command, script or transaction that may write begins | `begin_command` |
//! | a command changed a key | `log_change`, `log_deletion` or `log_effect`; FLUSHALL: `log_flush`; and `track` |
//! | a command read a key | `note_read` |
//! | a connection to a follower's core opens, closes | `handle_connected`, `handle_disconnected` |
//! | it can take bytes | `poll_batch`, until it gives none |
//! | messages of that core arrive | `begin_control`, `handle_control` for each message |
//! | a sole primary's cut arrives | `begin_cut`, before its batches |
//! | a batch of a primary's core arrives | `begin_batch`, `handle_entry` for each entry, `end_batch` |
//! | that connection can take bytes | `poll_control`; when it closes, `handle_source_closed` |
//! | the free memory may have changed | `set_rooms` |
//! | a message of a merge arrives | `handle_merge` |
//! | at the turn's end and on every tick | `advance`, `poll_merges` |

mod codec;
mod confirmations;
mod copies;
mod copy;
mod cut;
mod digest;
mod followers;
mod history;
mod key_set;
mod lag;
pub mod limits;
mod log;
mod merge;
mod message;
mod primaries;
mod receipts;
mod restore;
mod room;
mod sender;
mod source;
mod stamp;
mod state;
mod store;
mod topology;
mod touches;

pub use codec::{
    ControlEncoder, EntryEncoder, HEADER_BYTES, ReplicationError, decode_control, decode_entry,
    pass_entry,
};
pub use confirmations::{Confirmation, Obstacle};
pub use copy::Role;
pub use cut::{Coverage, Cut, Flow};
pub use digest::{Digest, DigestWalk, NoDigest};
pub use history::{Fork, History, PrimaryTerm};
pub use lag::{Backlog, Lag, Unsaved};
pub use limits::{
    ACK_POSITIONS_MAX, BATCH_BYTES_MAX, BATCH_ENTRIES_MAX, FORKS_MAX, Limits, PART_BYTES_MAX,
    SET_BYTES_MAX, SET_PARTS_MAX,
};
pub use log::{Log, LogEntry, LogKind, LogOffset};
pub use merge::{Forgotten, KeyChange, MergeStore, Reach, Scope, SendMerge};
pub use message::{
    Address, Control, ControlSink, CopyPosition, Entry, EntryKind, EntrySink, Header, Lane,
    RemoteCore, StartFrom, Tail,
};
pub use receipts::{Fate, Receipt, Receipts, WriteId};
pub use restore::SavedCopy;
pub use room::{Room, ShareRooms, WriteKind};
pub use source::Verdict;
pub use stamp::{Effect, Stamp};
pub use state::{Counts, Replication, Write};
pub use store::{
    Elements, EncodedRecency, HeldBytes, ItemHead, ItemView, Piece, Pinned, StageId, Store, Wanted,
};
