//! One core's replication: its copies, and the log of what is written. `followers` and `primaries` are its two sides.

use super::confirmations::Confirmations;
use super::copies::Copies;
use super::copy::{RangeCopy, Role};
use super::key_set::KeySet;
use super::limits::SENT_KEYS_DIVISOR;
use super::merge::Merges;
use super::sender::{FollowerSender, SyncPermit};
use super::source::Source;
use super::touches::Touches;
use super::{
    Address, CopyPosition, Effect, HeldBytes, Limits, Log, LogEntry, LogKind, RemoteCore, Stamp,
    Store,
};
use crate::message::Position;
use crate::{
    Bug, ClusterId, Epoch, FormatLevel, HomeTable, Incarnation, NodeId, Range, RangeSet, Seq,
    ShardIndex, Term, Time, Topology,
};

/// A write, as its range's primary numbered it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    /// The range.
    pub range: Range,
    /// The primary's term.
    pub term: Term,
    /// Its number.
    pub seq: Seq,
}

/// Event counts since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Keys that this node wrote as a primary and that were replaced by the values of another primary.
    pub divergent_keys: u64,
    /// Batches of others that were not applied because a topology says so.
    pub refused_batches: u64,
    /// Full syncs begun.
    pub full_syncs: u64,
    /// Writes that copies knew they lacked when they became primaries.
    pub writes_behind: u64,
    /// Ranges that went on here from a stale copy, such as a snapshot from before a crash.
    pub rolled_back_ranges: u64,
    /// Ranges that went on here from a copy that may have parts of transactions.
    pub torn_ranges: u64,
    /// Cached values that were dropped here because another node had deleted or replaced them.
    pub invalidated_keys: u64,
    /// Keys that were stored here from other nodes' late copies.
    pub merged_keys: u64,
    /// Keys of this node's late copies that were given up, although nobody else may have what they had.
    pub unmerged_keys: u64,
    /// How often a late copy had a key that may not be evicted, and there was no room for it here.
    pub refused_merges: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.divergent_keys += other.divergent_keys;
        self.refused_batches += other.refused_batches;
        self.full_syncs += other.full_syncs;
        self.writes_behind += other.writes_behind;
        self.rolled_back_ranges += other.rolled_back_ranges;
        self.torn_ranges += other.torn_ranges;
        self.invalidated_keys += other.invalidated_keys;
        self.merged_keys += other.merged_keys;
        self.unmerged_keys += other.unmerged_keys;
        self.refused_merges += other.refused_merges;
    }
}

/// One core's replication. See the module for the order of calls.
pub struct Replication {
    pub(super) own: Address,
    pub(super) epoch: Epoch,
    pub(super) format_level: FormatLevel,
    pub(super) is_whole: bool,
    pub(super) limits: Limits,
    pub(super) copies: Copies,
    /// Changes only with the topology.
    pub(super) primary_ranges: RangeSet,
    pub(super) log: Log,
    /// Whether the present command has logged something; `None` before the first command.
    has_logged: Option<bool>,
    /// It may write on other cores too, whose followers take over together.
    is_command_shared: bool,
    /// The last cut of its sole primary is held.
    pub(super) is_cut_held: bool,
    /// What the store was last told of that and other held changes.
    pub(super) held_bytes: HeldBytes,
    pub(super) touches: Touches,
    pub(super) senders: Vec<FollowerSender>,
    pub(super) sources: Vec<Source>,
    pub(super) sealed: Vec<NodeId>,
    /// See [`keep_moved`](Self::keep_moved).
    pub(super) moved: RangeSet,
    pub(super) sync_permit: SyncPermit,
    pub(super) last_session: u64,
    pub(super) primary_terms_count: u64,
    pub(super) keys: KeySet,
    pub(super) counts: Counts,
    pub(super) merges: Merges,
    pub(super) confirmations: Confirmations,
    pub(super) cluster: Option<ClusterId>,
    /// No write has followed the snapshot of the restored copies on this node.
    pub(super) is_snapshot_final: bool,
    /// The source whose batch is being applied, and the sender whose messages are being taken.
    pub(super) applying: Option<usize>,
    pub(super) hearing: Option<usize>,
    /// The epoch in which these messages were sent.
    pub(super) heard_epoch: Epoch,
}

impl Replication {
    /// The state of a core that holds nothing yet. `homes` says which ranges of the node are at home on
    /// `core`.
    pub fn new(
        node: NodeId,
        incarnation: Incarnation,
        core: ShardIndex,
        homes: &HomeTable,
        limits: Limits,
    ) -> Self {
        Self {
            own: Address {
                core: RemoteCore { node, core },
                incarnation,
            },
            epoch: Epoch(0),
            format_level: FormatLevel::FIRST,
            is_whole: false,
            limits,
            copies: Copies::new(homes, core),
            primary_ranges: RangeSet::EMPTY,
            log: Log::new(
                limits.log_bytes_max - limits.log_bytes_max / SENT_KEYS_DIVISOR,
                limits.log_age_ms_max,
            ),
            has_logged: None,
            is_command_shared: false,
            is_cut_held: false,
            held_bytes: HeldBytes::default(),
            touches: Touches::new(),
            senders: Vec::new(),
            sources: Vec::new(),
            sealed: Vec::new(),
            moved: RangeSet::EMPTY,
            sync_permit: SyncPermit::default(),
            last_session: 0,
            primary_terms_count: 0,
            keys: KeySet::new(),
            counts: Counts::default(),
            merges: Merges::default(),
            confirmations: Confirmations::default(),
            cluster: None,
            is_snapshot_final: false,
            applying: None,
            hearing: None,
            heard_epoch: Epoch(0),
        }
    }

    /// Notes that a command, a script or a transaction begins. Followers apply all of its writes in one step.
    #[inline]
    pub fn begin_command(&mut self) {
        (self.has_logged, self.is_command_shared) = (Some(false), false);
    }

    /// Notes whether that command may write several keys, which may be on other cores.
    #[inline]
    pub fn expect_several_keys(&mut self, are_several: bool) {
        self.is_command_shared = are_several && self.is_whole;
    }

    /// Notes that the next write is no invalidation: if it is discarded, other values of its key may stay.
    #[inline]
    pub fn spare_other_copies(&mut self) {
        self.log.spare_next();
    }

    /// Notes that a command deleted a key.
    #[inline]
    pub fn log_deletion(&mut self, range: Range, key: &[u8], now: Time) {
        self.log(range, LogKind::Deleted(key), now);
    }

    /// Notes that a command wrote or deleted a key, and returns the stamp that a long value gets, if followers
    /// understand stamps. Does nothing if this node is not the range's primary.
    #[inline]
    pub fn log_change(&mut self, range: Range, key: &[u8], now: Time) -> Option<Stamp> {
        let stamp = self.log(range, LogKind::Changed(key), now);
        stamp.filter(|_| self.format_level >= FormatLevel::EFFECTS)
    }

    /// Logs a write that changes nothing, so that the followers have something to acknowledge.
    pub(super) fn log_nothing(&mut self, range: Range, now: Time) {
        self.begin_command();
        self.spare_other_copies();
        self.log_change(range, range.any_key().as_bytes(), now);
    }

    /// The longest changes that [`log_effect`](Self::log_effect) takes; 0 until all members understand effects.
    pub fn logged_effect_bytes_max(&self) -> usize {
        match self.format_level >= FormatLevel::EFFECTS {
            true => self.log.effect_bytes_max(),
            false => 0,
        }
    }

    /// Like [`log_change`](Self::log_change), for changes to the value with the stamp `before`, after
    /// which it has this `deadline`.
    ///
    /// # Panics
    /// If the changes are too long.
    pub fn log_effect(
        &mut self,
        range: Range,
        key: &[u8],
        (before, changes): (Stamp, &[u8]),
        deadline: Option<Time>,
        now: Time,
    ) -> Option<Stamp> {
        assert!(changes.len() <= self.logged_effect_bytes_max());
        let term = self.copies.get(range)?.term;
        let effect = Effect {
            before,
            term,
            changes,
        };
        self.log(range, LogKind::Edited(key, effect, deadline), now)
    }

    /// Gives changes of any length to the effect that was just logged without any. They take no room in the log.
    pub fn spill(&mut self, changes: &[u8]) {
        assert!(changes.len() <= super::limits::EFFECT_BYTES_MAX);
        self.log.spill(changes);
    }

    /// The memory of such changes.
    #[inline]
    pub fn spilled_bytes(&self) -> usize {
        self.log.spilled_bytes()
    }

    /// Frees those that all followers have. Amid a transaction they only hold them, and may need them again.
    pub fn free_spilled(&mut self) {
        let first = self.first_unacknowledged();
        self.log.free_spilled(if self.log.is_joined(first) {
            self.log.oldest()
        } else {
            first
        });
    }

    /// Notes that a command read the key with this hash. Does nothing unless others follow its range.
    #[inline]
    pub fn note_read(&mut self, range: Range, key: &[u8], hash: u64) {
        if !self.senders.is_empty() && self.is_primary(range) {
            self.touches.note_read(range, key, hash);
        }
    }

    /// Notes that a command has emptied all ranges of this core. Ranges whose primary this node is are
    /// emptied on their followers, too. Copies of others' ranges are filled again by their primaries.
    /// Only a sole primary may name one database, by its `label`.
    pub fn log_flush(&mut self, label: Option<u8>, invalidates: bool, now: Time) {
        for place in 0..self.copies.count() {
            let range = self.copies.at(place).range;
            if !invalidates && self.is_primary(range) {
                self.spare_other_copies();
            }
            self.log(range, LogKind::Flushed(label), now);
        }
        // Also the copies without a role, which were kept for this node's return.
        for copy in self.copies.iter_mut().filter(|copy| !copy.is_primary()) {
            copy.set_empty();
        }
        self.copies.find_partial_replicas(now);
        self.queue_answers();
        if cfg!(debug_assertions) {
            self.check_integrity();
        }
    }

    #[inline]
    pub(super) fn log(&mut self, range: Range, kind: LogKind<'_>, now: Time) -> Option<Stamp> {
        let copy = self
            .copies
            .get_mut(range)
            .filter(|copy| copy.is_primary())?;
        copy.seq = copy.seq.next();
        copy.head = copy.seq;
        let (term, seq) = (copy.term, copy.seq);
        self.touches.note_write();
        let is_joined = (self.has_logged.as_mut())
            .is_some_and(|has_logged| std::mem::replace(has_logged, true));
        if is_joined || self.is_command_shared {
            copy.last_transaction = seq;
            self.log.note_transaction(is_joined);
        }
        let copies = &mut self.copies;
        let entry = LogEntry { range, seq, kind };
        self.log
            .append(&entry, now, |range, seq| copies.note_dropped(range, seq));
        Some(Stamp { term, seq })
    }

    /// The last write to `range`; `None` if this node is not its primary.
    pub fn last_write(&self, range: Range) -> Option<Write> {
        let copy = self.copies.get(range).filter(|copy| copy.is_primary())?;
        let (term, seq) = (copy.term, copy.seq);
        Some(Write { range, term, seq })
    }

    /// Whether this node is the primary of a range, and stays so in the same term by a newer topology.
    pub fn stays_primary(&self, range: Range, topology: &Topology) -> bool {
        let (copies, node) = (topology.copies(range), self.own.core.node);
        self.last_write(range)
            .is_some_and(|write| write.term == copies.term)
            && copies.primary == node
            && topology.is_life_of(node, self.own.incarnation)
    }

    /// The format level of its topology.
    pub fn format_level(&self) -> FormatLevel {
        self.format_level
    }

    /// Whether this node is the primary of a range at home on this core.
    #[inline]
    pub fn is_primary(&self, range: Range) -> bool {
        self.copies.get(range).is_some_and(RangeCopy::is_primary)
    }

    /// The ranges at home on this core whose primary this node is.
    pub fn primary_ranges(&self) -> impl Iterator<Item = Range> + '_ {
        self.primary_ranges.iter()
    }

    /// The role of this node for a range at home on this core.
    pub fn role(&self, range: Range) -> Role {
        self.copies.get(range).map_or(Role::None, RangeCopy::role)
    }

    /// Where the state of a range begins, to prefetch it.
    #[inline]
    pub fn address_of(&self, range: Range) -> Option<*const u8> {
        self.copies
            .get(range)
            .map(|copy| std::ptr::from_ref(copy).cast())
    }

    /// How far this core's copy of a range is; `None` if it has none.
    pub fn position(&self, range: Range) -> Option<CopyPosition> {
        self.copies.get(range)?.position()
    }

    /// The positions of the copies that are held here, among `ranges`, as a promise tells them. A copy that
    /// started empty in a branch has term 0.
    pub fn positions(&self, ranges: impl Iterator<Item = Range>) -> impl Iterator<Item = Position> {
        ranges
            .filter_map(|range| {
                self.copies
                    .get(range)?
                    .position_as_candidate(self.epoch, self.merges.overdue_ms > 0)
            })
            .filter(|position| !position.is_stale || self.format_level >= FormatLevel::MERGES)
    }

    /// Does some of the remaining work: drops copies that were given up, and old entries of the log. True if
    /// there is more, here or in `poll_control`.
    pub fn advance(&mut self, store: &mut dyn Store, now: Time) -> bool {
        // If this node is deposed, the entries that its followers lack tell what it has invalidated.
        let (can_merge, copies) = (self.can_merge(), &mut self.copies);
        let first_needed = || {
            self.senders
                .iter()
                .map(FollowerSender::first_unacknowledged)
                .min()
                .filter(|_| can_merge)
        };
        self.log.expire(now, first_needed, |range, seq| {
            copies.note_dropped(range, seq);
        });
        if self.is_tracking() {
            self.advance_tracking(now);
        }
        self.advance_missed_holders(now);
        if self.copies.has_outdated() {
            self.copies.empty_outdated(self.lacks_room());
        }
        self.touches.advance(store.items_count(), now);
        for sender in &mut self.senders {
            if sender.tick(self.epoch, now) {
                self.last_session += 1;
                sender.begin_session(self.last_session);
            }
        }
        for source in &mut self.sources {
            source.tick(&self.copies, store, now);
        }
        self.copies.tick(now);
        if self.copies.awaits_values {
            self.copies.awaits_values = self.sources.iter().any(Source::awaits_values);
        }
        if self.held_bytes.total() > 0
            && self
                .sources
                .iter()
                .all(|one| one.held_bytes().next().is_none())
        {
            self.count_held(store);
        }
        let is_emptying = self.empty_some(store);
        let wants_ages = (self.is_filling_others() || self.is_merging_items())
            && self.format_level >= FormatLevel::RECENCY;
        // The turn after the last step sends the first items.
        let lacks_ages = wants_ages && store.lacks_ages();
        if wants_ages {
            store.find_ages();
            self.sync_permit.progress += u64::from(lacks_ages);
        }
        is_emptying || lacks_ages || self.sources.iter().any(Source::is_rewinding)
    }

    /// Whether it sends full syncs, or is about to.
    #[inline]
    pub fn is_filling_others(&self) -> bool {
        self.senders.iter().any(FollowerSender::wants_sync)
    }

    fn empty_some(&mut self, store: &mut dyn Store) -> bool {
        let Some(copy) = self.copies.first_emptying() else {
            return false;
        };
        if !copy.continue_emptying(store)
            && let Some(from) = copy.source()
        {
            let range = copy.range;
            let source = self.sources.iter_mut().find(|one| one.from == from);
            source.into_iter().for_each(|one| one.queue_answer(range));
        }
        self.copies.first_emptying().is_some()
    }

    /// Checks the invariants of all copies: for tests, after each event.
    ///
    /// # Panics
    /// If one does not hold.
    pub fn check_integrity(&self) {
        if !Bug::IgnoresTerms.is_on() {
            self.copies.check_integrity();
        }
    }

    /// Whether some of its replicas are being filled anew, or may have parts of transactions. Clients must not read them.
    #[inline]
    pub fn has_partial_replicas(&self) -> bool {
        self.copies.has_partial_replicas()
    }

    /// Whether its copies lack values for which there was no memory.
    pub fn lacks_room(&self) -> bool {
        self.sources.iter().any(Source::lacks_room)
    }

    /// Whether a primary has sent a flush of all databases since the last call.
    pub fn take_flush(&mut self) -> bool {
        std::mem::take(&mut self.copies.was_flushed)
    }

    /// When a primary's flush of database 0 last arrived here.
    pub fn followed_flush_at(&self) -> Option<Time> {
        self.copies.flushed_at
    }

    /// When a primary's write last arrived here.
    pub fn followed_write_at(&self) -> Option<Time> {
        self.copies.changed_at
    }

    /// Whether it is receiving full syncs.
    pub fn is_being_filled(&self, now: Time) -> bool {
        self.copies
            .filled_at
            .is_some_and(|at| now.ms_since(at) < super::limits::FILLING_MS)
    }

    /// Event counts since the start.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Memory of the logs, once they are full.
    pub fn log_bytes_max(&self) -> usize {
        self.limits.log_bytes_max + Touches::BYTES_MAX
    }
}
