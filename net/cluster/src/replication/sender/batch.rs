//! A batch under construction, and the data that it is made from.

use crate::replication::copies::Copies;
use crate::replication::key_set::KeySet;
use crate::replication::limits::{
    BATCH_BYTES_MAX, BATCH_ENTRIES_MAX, BATCH_OVERRUN_FACTOR, ENTRY_OVERHEAD_BYTES, Limits,
};
use crate::replication::touches::Touches;
use crate::replication::{Entry, EntryKind, EntrySink, Log, Store};
use crate::{FormatLevel, Range, Seq, Term, Time};

/// The data that a batch is made from. None of it changes meanwhile.
pub(in crate::replication) struct SendContext<'a> {
    pub(in crate::replication) copies: &'a Copies,
    pub(in crate::replication) log: &'a Log,
    pub(in crate::replication) touches: &'a Touches,
    pub(in crate::replication) store: &'a dyn Store,
    pub(in crate::replication) has_old_values: bool,
    pub(in crate::replication) has_values_on_flash: bool,
    pub(in crate::replication) has_unlogged: bool,
    /// Values are sent with their recency.
    pub(in crate::replication) has_ages: bool,
    pub(in crate::replication) is_for_cut: bool,
    pub(in crate::replication) limits: &'a Limits,
    pub(in crate::replication) format_level: FormatLevel,
    pub(in crate::replication) now: Time,
}

impl SendContext<'_> {
    /// Whether all followers understand effects, stamps and lanes.
    pub(super) fn has_effects(&self) -> bool {
        self.format_level >= FormatLevel::EFFECTS
    }

    /// Whether they can hold back parts of transactions.
    pub(super) fn has_holds(&self) -> bool {
        self.format_level >= FormatLevel::HOLDS
    }

    /// See [`Store::is_unlogged`].
    #[inline]
    pub(super) fn is_unlogged(&self, range: Range, key: &[u8]) -> bool {
        self.has_unlogged && self.store.is_unlogged(range, key)
    }

    /// The entry that goes before a key's value, unless that was just used.
    #[inline]
    pub(super) fn recency(&self, range: Range, key: &[u8]) -> Option<EntryKind<'static>> {
        self.has_ages
            .then(|| self.store.recency(range, key))?
            .map(EntryKind::Recency)
    }

    /// An item's attributes, if they do. Otherwise these are only the version of a watched key.
    pub(super) fn understood<'v>(&self, attributes: &'v [u8]) -> &'v [u8] {
        if self.has_effects() { attributes } else { &[] }
    }
}

/// A batch under construction.
pub(super) struct Batch<'a> {
    sink: &'a mut dyn EntrySink,
    pub(super) keys: &'a mut KeySet,
    pub(super) bytes: usize,
    pub(super) entries: usize,
}

impl<'a> Batch<'a> {
    pub(super) fn new(sink: &'a mut dyn EntrySink, keys: &'a mut KeySet) -> Self {
        Self {
            sink,
            keys,
            bytes: 0,
            entries: 0,
        }
    }

    /// Adds an entry whose key and value have `bytes` bytes.
    #[inline]
    pub(super) fn push(
        &mut self,
        range: Range,
        term: Term,
        seq: Seq,
        kind: EntryKind<'_>,
        bytes: usize,
    ) {
        self.sink.entry(&Entry {
            range,
            term,
            seq,
            kind,
        });
        self.bytes += bytes + ENTRY_OVERHEAD_BYTES;
        self.entries += 1;
    }

    pub(super) fn push_marker(&mut self, range: Range, term: Term, seq: Seq, kind: EntryKind<'_>) {
        self.push(range, term, seq, kind, 0);
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES_MAX || self.entries >= BATCH_ENTRIES_MAX
    }

    /// Whether it must end even in the middle of a command.
    pub(super) fn is_overfull(&self) -> bool {
        self.bytes >= BATCH_OVERRUN_FACTOR * BATCH_BYTES_MAX
            || self.entries >= BATCH_OVERRUN_FACTOR * BATCH_ENTRIES_MAX
    }

    pub(super) fn bytes_left(&self) -> usize {
        BATCH_BYTES_MAX.saturating_sub(self.bytes)
    }
}
