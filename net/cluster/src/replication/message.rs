//! The messages between cores of different nodes about copies: plain, borrowed data.
//!
//! ```text
//! primary's core                                        follower's core
//!    Offer ------------------------------------------>     may rewind, may empty its copy
//!    <------------------------------------ Start, Fetch
//!    Follow, or SyncBegin .. SyncEnd ---------------->
//!    Set, Edit, Delete, Flush, Reached -------------->
//!    <------------------------------------- Ack, Missing
//! ```
//! Entries travel in numbered batches of a session; a session is begun by the primary's core whenever
//! a connection is new, or when the follower asks for it ([`Control::Reset`]).

#![expect(missing_docs, reason = "names that say enough have no comment")]

use super::receipts::Receipt;
use super::room::ShareRooms;
use crate::{Epoch, Incarnation, NodeId, Range, Seq, ShardIndex, Term};

use super::{Effect, EncodedRecency, Fork, ItemHead, Stamp};

/// A core of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RemoteCore {
    pub node: NodeId,
    /// The index of its shard.
    pub core: ShardIndex,
}

/// A core of one start of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    pub core: RemoteCore,
    /// Which start of its node.
    pub incarnation: Incarnation,
}

/// The header of a batch and of a group of control messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The newest topology that the sender acts on.
    pub epoch: Epoch,
    pub from: Address,
    pub to: Address,
    /// The session, numbered by the primary's core, rising.
    pub session: u64,
    /// Of a batch: its number in the session, from 1. Of control messages: the number of the last applied
    /// batch, which they acknowledge.
    pub number: u64,
    /// Of control messages: the number of their group in the session, from 1. Of a batch: 1 if it has a
    /// [`Hold`](EntryKind::Hold), else 0.
    pub group: u64,
}

/// One step of a range's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    pub range: Range,
    /// The term in which it is sent. The receiver refuses any other term than that of its topology.
    pub term: Term,
    /// See [`EntryKind`]. For a change: the range's last write when the value was read, which is that of the
    /// change or a later one.
    pub seq: Seq,
    pub kind: EntryKind<'a>,
}

/// A session carries one long value at a time in each lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lane(pub(super) u8);

impl Lane {
    /// The only lane at format level 1. Its values are never edited on their way.
    pub(super) const ONLY: Self = Self(0);
    /// The lane of full syncs, whose speed is limited.
    pub(super) const SYNC: Self = Self(8);
    pub(super) const COUNT: usize = 9;

    /// The lane for values of about this size: up to 256 KiB, up to 1 MiB, up to 4 MiB and so on. So no value waits
    /// for a much longer one, and all values under way together are not much longer than the longest.
    pub(super) fn for_size(value_bytes: usize) -> Self {
        let lanes = (1..Self::SYNC.0).zip((18..).step_by(2));
        let mut fitting = lanes.filter(|&(_, bits)| value_bytes <= 1 << bits);
        Self(fitting.next().map_or(Self::SYNC.0 - 1, |(lane, _)| lane))
    }

    pub(super) fn index(self) -> usize {
        self.0.into()
    }
}

/// Bytes that continue the `offset` bytes sent before them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tail<'a> {
    pub offset: u64,
    pub bytes: &'a [u8],
}

/// What an entry says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind<'a> {
    /// The sender is the range's primary, and this is its history, the oldest fork first. The follower
    /// answers with [`Control::Start`].
    Offer {
        /// At most `FORKS_MAX`.
        history: &'a [Fork],
    },
    /// The changes after `seq` follow, as `Start` asked.
    Follow,
    /// The log does not reach back to what `Start` asked for: empty the copy, and start from nothing.
    Resync,
    /// A full sync begins; `seq` is the last write before it.
    SyncBegin {
        /// Names this sync, to go on with it in another session.
        sync: u64,
        /// As in `Offer`.
        history: &'a [Fork],
    },
    /// All items that were there are sent, and all changes up to `seq`.
    SyncEnd,
    /// A key's value.
    Set {
        key: &'a [u8],
        /// The value, piece by piece; at most `SET_PARTS_MAX`, together `SET_BYTES_MAX`.
        value: &'a [&'a [u8]],
        /// Milliseconds that it has left, if it expires.
        ttl_ms: Option<u64>,
        /// From format level 2 on, if the value has one.
        stamp: Option<Stamp>,
        /// Its [attributes](super::ItemView::attributes), at most 255 bytes; none before format level 2.
        attributes: &'a [u8],
    },
    /// A key's collection, if one piece of at most `SET_BYTES_MAX` has all of it.
    SetCollection {
        key: &'a [u8],
        head: ItemHead,
        piece: &'a [u8],
    },
    /// A long value or a large collection begins. Its parts come in order, in this and later batches, with other entries in between.
    ValueBegin {
        lane: Lane,
        key: &'a [u8],
        /// The value as it is now.
        head: ItemHead,
    },
    /// The next bytes of a lane's value; at most `PART_BYTES_MAX`, and at least one.
    ValuePart { lane: Lane, bytes: &'a [u8] },
    /// A lane's value was edited: change the parts that have arrived. Later parts have the change.
    ValueEdit { lane: Lane, changes: Tail<'a> },
    /// A lane's value is complete.
    ValueEnd {
        lane: Lane,
        /// The value as it is now. `None` in the lane of format level 1, where it can't have changed.
        head: Option<ItemHead>,
        /// As in `Set`.
        attributes: &'a [u8],
    },
    /// A lane's value was replaced: forget its parts.
    ValueAbort { lane: Lane },
    /// A long value was edited. The effect's changes are only their last part, if `offset` is not 0.
    Edit {
        key: &'a [u8],
        effect: Effect<'a>,
        /// How many bytes of the changes came before, as `EditPart`.
        offset: u64,
        /// Milliseconds that the key has left, if it expires.
        ttl_ms: Option<u64>,
    },
    /// A part of the changes of the next `Edit` or `ValueEdit`, if they are longer than `PART_BYTES_MAX`.
    EditPart { changes: Tail<'a> },
    /// The range's last write is `seq`, so that the follower knows how far it is behind.
    LastWrite,
    /// The key is not there.
    Delete { key: &'a [u8] },
    /// The range was emptied: in the database with this label, or in all.
    Flush { label: Option<u8> },
    /// The key was read at its primary. Positions don't cover this: if it is lost, it is not repeated.
    Touch { key: &'a [u8] },
    /// How recently the value of the next entry was used. Its range, term and number are not sent.
    Recency(EncodedRecency),
    /// The receipt of the write `seq`, which comes before that write.
    Receipt(Receipt<'a>),
    /// Receipts up to this age were dropped before they could be sent.
    ReceiptsDropped { age_ms: u64 },
    /// A part of the range's gaps, of at most `PART_BYTES_MAX`.
    Gap { part: &'a [u8] },
    /// A part of the invalidations that the primary has made in a branch, of at most `PART_BYTES_MAX`.
    Invalidated { part: &'a [u8] },
    /// The primary is about to delete the keys that this record includes. A follower may have more of them.
    Sweep { record: &'a [u8] },
    /// All writes up to `seq` are sent. The follower takes that as its position, and acknowledges it.
    Reached,
    /// The range's changes in this batch and the following ones may be parts of transactions: don't apply them yet.
    Hold,
    /// With this batch, the range has whole transactions.
    Release,
    /// All keys asked for with [`Control::Fetch`] up to the last [`Control::FetchEnd`] are sent.
    Fetched,
}

/// A message from a follower's core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control<'a> {
    /// Positions that were reached. The header's number alone is an acknowledgement, too.
    Ack {
        /// At most `ACK_POSITIONS_MAX`; only those that changed.
        positions: &'a [CopyPosition],
    },
    /// Answers an offer: what this copy has.
    Start {
        range: Range,
        /// The term of the offer.
        term: Term,
        /// What to start from.
        from: StartFrom,
    },
    /// Asks for the value of a key that the follower wrote, or was sent, after the fork.
    Fetch {
        range: Range,
        /// The term of the offer.
        term: Term,
        key: &'a [u8],
    },
    /// Asks for the value of a key that an effect did not fit, because the follower has evicted it.
    Missing {
        range: Range,
        term: Term,
        key: &'a [u8],
    },
    /// Ends a group of fetches.
    FetchEnd,
    /// By the receiver's newer topology the sender is not the range's primary in that term.
    Refuse { range: Range, term: Term },
    /// A batch is missing: begin a new session.
    Reset,
    /// Full syncs should bring at most so many bytes a second.
    SyncRate(u64),
    /// The follower has flash, where strings lose their stamps.
    HasFlash,
    /// What the follower has room for from now on.
    Rooms(&'a ShareRooms),
    /// A learner lacks room for some items of a finished full sync. Its copy stays incomplete until it gets another `SyncEnd`.
    SyncPaused { range: Range, term: Term },
    /// It has these items now, and asks for that `SyncEnd`.
    SyncResumed { range: Range, term: Term },
}

/// What a copy has, as it answers an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartFrom {
    /// Nothing: it is empty, and needs a full sync.
    Nothing,
    /// Everything up to here.
    Seq(Seq),
    /// Part of a full sync, and the changes up to here.
    Sync {
        sync: u64,
        /// The last position that was reached.
        seq: Seq,
    },
}

/// The position of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyPosition {
    pub range: Range,
    /// The term in which its primary numbered `seq`.
    pub term: Term,
    /// The last write that it has; it may have some later ones, too.
    pub seq: Seq,
    /// Whether it is a whole copy, not one that is being filled.
    pub is_complete: bool,
}

/// Takes a batch's entries, in order.
pub trait EntrySink {
    /// The next entry.
    fn entry(&mut self, entry: &Entry<'_>);
}

/// Takes a follower's messages, in order.
pub trait ControlSink {
    /// The next message.
    fn control(&mut self, control: &Control<'_>);
}

impl<F: FnMut(&Entry<'_>)> EntrySink for F {
    fn entry(&mut self, entry: &Entry<'_>) {
        self(entry);
    }
}
