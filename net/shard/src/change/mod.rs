//! The stream of changes: every write to a shard is made in this folder, which then emits one [`Change`].
//!
//! ```text
//! a command --> Keyspace   --+                +--> the replication log
//!                            +--> Change -----+--> snapshot, COPY, WATCH, waiters     (consumers)
//! a primary --> ShardStore --+                +--> keyspace events, tracking          (listeners)
//! ```
//! The engine expires and evicts items in the middle of other calls, when nothing may look at it. So these two causes reach
//! only listeners, which don't get the engine. Loading a snapshot emits nothing, since the shard serves nobody yet.

mod collection_edit;
mod consumers;
pub(crate) mod effect;
mod listeners;
mod string_edit;
mod write;

use fulmar_cluster::Range;
use fulmar_cluster::replication::Stamp;
use fulmar_engine::{Database, Key};

pub use self::collection_edit::CollectionEdit;
pub(crate) use self::consumers::{Consumer, Consumers};
pub use self::listeners::Listener;
pub(crate) use self::listeners::end_flush;
pub use self::string_edit::{Edit, Extent};
use crate::KeyEvent;

/// What has happened in a shard.
#[derive(Clone, Copy)]
pub enum Change<'a> {
    /// One key was written or removed.
    Key(&'a Key<'a>, Cause, Effect<'a>),
    /// A keyspace event that is no change by itself, such as a miss, or the second event of a write. Consumers get only `new`.
    Event(&'a Key<'a>, KeyEvent),
    /// One database was emptied, or all.
    Flush(Option<Database>),
    /// Two databases have exchanged their keys.
    Swap([Database; 2]),
    /// All shards have done a flush or a swap. Each listener is told this once, by any one shard.
    AllShards,
    /// A range's keys were dropped, or this node's role for the range has changed.
    Range(Range),
    /// The changes so far are whole commands, scripts and transactions. Comes before each that writes.
    Boundary,
}

/// Why a key has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A command. Without an event, the command reports one later.
    Command(Option<KeyEvent>),
    /// A command has recorded something that gives waiting clients nothing new, such as a group's pending entries.
    Bookkeeping,
    /// A read has changed attributes, such as the version, or has stored a lock without a value. For clients this is no write.
    Annotation,
    /// The key's primary has sent the change.
    Replication,
    /// The key's deadline has passed.
    Expiry,
    /// Its memory was needed.
    Eviction,
}

/// What has become of a key.
#[derive(Clone, Copy)]
pub enum Effect<'a> {
    /// The key is gone: also by a rename, with its last element, or for lack of room in a replica.
    Deleted,
    /// The key was to be deleted, but clients could not see it. Replicas may still have it.
    Missing,
    /// The key has a new string that is too short to have a stamp.
    Short,
    /// All of the value may have changed.
    Whole,
    /// These encoded edits were made. The stamp is that of the value before them, if replicas can apply them.
    Edited(Option<Stamp>, &'a [u8]),
}

impl<'a> Change<'a> {
    /// The keyspace event, if there is one.
    pub fn event(&self) -> Option<(&'a Key<'a>, KeyEvent)> {
        match *self {
            Self::Key(_, _, Effect::Missing) => None,
            Self::Event(key, event) | Self::Key(key, Cause::Command(Some(event)), _) => {
                Some((key, event))
            }
            Self::Key(key, Cause::Expiry, _) => Some((key, KeyEvent::Expired)),
            Self::Key(key, Cause::Eviction, _) => Some((key, KeyEvent::Evicted)),
            _ => None,
        }
    }

    /// The key, if what clients have read of it may be outdated now.
    pub fn outdated_key(&self) -> Option<(&'a Key<'a>, Cause)> {
        match *self {
            Self::Key(_, Cause::Annotation, _) | Self::Key(_, _, Effect::Missing) => None,
            Self::Key(key, cause, _) => Some((key, cause)),
            _ => None,
        }
    }
}

impl Cause {
    /// An edit without an event is bookkeeping.
    fn of_edit(event: Option<KeyEvent>) -> Self {
        event.map_or(Self::Bookkeeping, |_| Self::Command(event))
    }
}
