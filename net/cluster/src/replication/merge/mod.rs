//! Merging: before a node gives up what it has of a range, the range's primary takes what is still of use.
//!
//! | the node has | the primary |
//! |---|---|
//! | [`Invalidations`]: the keys that it deleted or replaced in writes that are discarded | drops its cached values of these keys |
//! | a *late copy*, with writes from a [`Gap`](gaps::Gap) in the primary's copy | stores the items that clients have not changed since |
//!
//! Each range is merged by requests of its own, one at a time. A new primary makes them begin again.

mod accepted;
mod backup;
mod changed_keys;
mod dropping;
mod gaps;
mod incoming;
mod invalidations;
mod item_reader;
mod late_copy;
mod message;
mod outgoing;
mod store;
mod tracking;

use std::collections::{BTreeMap, VecDeque};

pub(super) use changed_keys::RecordCursor;
pub use changed_keys::{Forgotten, KeyChange, Reach, Scope};
pub(super) use dropping::{names_where, swept_names};
pub(super) use gaps::{GapCursor, Gaps, Point};
pub(super) use invalidations::Invalidations;
pub use store::MergeStore;

use self::message::{Body, Message};
use super::{Header, Replication, ReplicationError, Write};
use crate::message::Field;
use crate::{FormatLevel, NodeId, Range, RangeSet, Time};

/// Takes a message for another core. False if it can't be sent now.
pub type SendMerge<'a> = dyn FnMut(&Header, &[u8]) -> bool + 'a;

/// What is merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Invalidations,
    LateCopy,
}

/// The merges of one core.
#[derive(Default)]
pub(super) struct Merges {
    waiting: VecDeque<(Range, Subject)>,
    outgoing: BTreeMap<(Range, Subject), outgoing::Outgoing>,
    interrupted: BTreeMap<Range, outgoing::Interrupted>,
    incoming: BTreeMap<(Range, Subject, NodeId), incoming::Incoming>,
    /// The late copies that primaries have accepted, but not got to the end. They stay in here when this node leaves.
    unfinished: RangeSet,
    backup: backup::Backup,
    awaits_kept_snapshot: bool,
    steps_count: u64,
    /// Some merge has had to begin again since the last topology, so further steps may lead nowhere.
    has_restarted: bool,
    /// Some range may need to know which keys are written.
    is_tracking: bool,
    /// The memory of the changed keys. It may be too high until they are counted again.
    tracked_bytes: usize,
    checked: Option<Time>,
    /// The last swap of databases, and a bit for each database that was ever swapped here.
    last_swap: Option<(Write, u32)>,
    /// By how much this node's stale copies were too old for evictable keys when it returned.
    pub(super) overdue_ms: u64,
}

impl Replication {
    /// Whether all members understand merges.
    pub(super) fn can_merge(&self) -> bool {
        self.format_level >= FormatLevel::MERGES && self.limits.changed_keys_bytes_max > 0
    }

    /// Rises while its merges make progress.
    pub fn merge_steps_count(&self) -> u64 {
        self.merges.steps_count
    }

    /// Notes that this node was away for so much longer than cached values may be stale.
    pub fn set_overdue_ms(&mut self, ms: u64) {
        self.merges.overdue_ms = ms;
    }

    /// How many merges this core has yet to send.
    #[inline]
    pub fn merges_count(&self) -> usize {
        self.merges.waiting.len() + self.merges.outgoing.len()
    }

    /// How many merges the primaries have yet to confirm. That includes the copies that may turn out to be late when their new
    /// primaries make their offers. O(ranges).
    #[cold]
    pub fn unconfirmed_merges_count(&self) -> usize {
        let awaits_offers = self
            .copies
            .iter()
            .any(|copy| copy.source().is_some() && copy.may_become_late());
        let confirmed = self
            .merges
            .outgoing
            .values()
            .filter(|one| one.is_confirmed());
        self.merges_count() - confirmed.count() + usize::from(awaits_offers)
    }

    /// How many merges wait for their next attempt, since their primaries had no room for the rest.
    pub fn merges_without_room_count(&self) -> usize {
        let interrupted = self.merges.interrupted.values();
        interrupted.filter(|one| one.is_refused).count()
    }

    /// How many late copies have keys that their primaries want, and still lack.
    pub fn unfinished_late_copies_count(&self) -> usize {
        self.merges.unfinished.iter().count()
    }

    /// Whether [`poll_merges`](Self::poll_merges) may have work.
    #[inline]
    pub fn has_merges(&self) -> bool {
        self.merges_count() > 0 || !self.merges.incoming.is_empty()
    }

    /// Sends the requests and replies that are due. Some may be for this core itself.
    pub fn poll_merges(&mut self, store: &mut dyn MergeStore, now: Time, send: &mut SendMerge<'_>) {
        self.send_replies(store, now, send);
        self.send_requests(store, now, send);
    }

    /// The range that a message of a merge is about.
    pub fn range_of_merge(mut message: &[u8]) -> Option<Range> {
        Range::read(&mut message).ok()
    }

    /// Handles a message of a merge. Unless it `may_write` to that range, a request is dropped, and will be repeated.
    ///
    /// # Errors
    /// The bytes are not a message.
    pub fn handle_merge(
        &mut self,
        (header, mut bytes): (&Header, &[u8]),
        may_write: bool,
        store: &mut dyn MergeStore,
        now: Time,
    ) -> Result<(), ReplicationError> {
        let Message {
            range,
            subject,
            term,
            body,
        } = Message::read(&mut bytes)?;
        self.confirmations.quiet_since = None;
        let is_meant = self
            .copies
            .get(range)
            .is_some_and(|copy| copy.term == term && copy.branch.is_none());
        match body {
            _ if !is_meant || header.to != self.own => {}
            Body::Reply(reply) => self.handle_reply(header, (range, subject), reply),
            Body::Request(request) if self.is_primary(range) && may_write => {
                return self.handle_request(header, (range, subject), (request, bytes), store, now);
            }
            Body::Request(_) => {}
        }
        Ok(())
    }

    /// The memory of the changed keys, and of the requests that are under way.
    pub fn merge_bytes(&self) -> usize {
        let requests = self
            .merges
            .outgoing
            .values()
            .map(outgoing::Outgoing::heap_bytes);
        let copies = self
            .merges
            .incoming
            .values()
            .map(incoming::Incoming::heap_bytes);
        let settled = (self.merges.interrupted.values()).map(|one| one.settled.heap_bytes());
        self.merges.tracked_bytes + requests.chain(copies).chain(settled).sum::<usize>()
    }
}
