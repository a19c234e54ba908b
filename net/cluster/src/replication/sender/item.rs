//! One key's value as an entry.

use arrayvec::ArrayVec;

use super::batch::{Batch, SendContext};
use crate::replication::limits::{ELEMENT_COST_BYTES, SET_BYTES_MAX, SET_PARTS_MAX};
use crate::replication::{Elements, EntryKind, ItemHead, ItemView, LogOffset, Wanted};
use crate::{Range, Seq, Term};

/// The result of sending a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    /// Its value was sent, or the fact that it doesn't exist.
    Whole,
    /// Its value, of this length, is too long for one entry, or can't be read now; nothing was sent.
    Long(usize),
}

impl SendContext<'_> {
    /// See [`Store::want`](crate::replication::Store::want).
    #[inline]
    pub(super) fn want(&self, range: Range, key: &[u8], wanted: Wanted) -> bool {
        !self.has_values_on_flash || self.store.want(range, key, wanted)
    }

    /// Whether a value that fits one entry must be fetched first. A long one is fetched by its transfer.
    #[inline]
    pub(super) fn awaits_short(&self, range: Range, key: &[u8], wanted: Wanted) -> bool {
        self.has_values_on_flash
            && self
                .store
                .head(range, key)
                .is_some_and(|head| head.value_bytes <= SET_BYTES_MAX)
            && !self.want(range, key, wanted)
    }

    /// Sends a key's value unless it is long.
    pub(super) fn send_item(
        &self,
        range: Range,
        term: Term,
        key: &[u8],
        batch: &mut Batch<'_>,
    ) -> Sent {
        let seq = self.copies.get(range).expect("it is at home here").seq;
        if self.is_unlogged(range, key) {
            return Sent::Long(usize::MAX);
        }
        let mut sent = Sent::Whole;
        let is_there = self.store.read(range, key, &mut |item| {
            if let Some(elements) = item.elements {
                sent = send_collection(
                    (range, term, seq),
                    (key, self.recency(range, key)),
                    (item.head, elements),
                    batch,
                );
                return;
            }
            let ItemHead {
                value_bytes,
                ttl_ms,
                stamp,
                ..
            } = item.head;
            if value_bytes > SET_BYTES_MAX || !self.want(range, key, Wanted::Soon) {
                sent = Sent::Long(value_bytes);
                return;
            }
            self.want(range, key, Wanted::NoMore);
            let mut parts = ArrayVec::<&[u8], SET_PARTS_MAX>::new();
            for part in item.parts {
                if parts.try_push(part).is_err() {
                    sent = Sent::Long(value_bytes);
                    return;
                }
            }
            if let Some(recency) = self.recency(range, key) {
                batch.push_marker(range, term, seq, recency);
            }
            let kind = EntryKind::Set {
                key,
                value: &parts,
                ttl_ms,
                stamp: stamp.filter(|_| self.has_effects()),
                attributes: self.understood(item.attributes),
            };
            batch.push(
                range,
                term,
                seq,
                kind,
                key.len() + value_bytes + item.attributes.len(),
            );
        });
        if !is_there {
            batch.push(range, term, seq, EntryKind::Delete { key }, key.len());
        }
        sent
    }

    /// Sends what a key was before the first transaction behind `entry`; false if none has changed it.
    #[inline(never)]
    pub(super) fn send_old_item(
        &self,
        range: Range,
        key: &[u8],
        entry: LogOffset,
        batch: &mut Batch<'_>,
    ) -> bool {
        let (copy, entries_before) = (
            self.copies.get(range).expect("it is at home here"),
            batch.entries,
        );
        let send = &mut |item: ItemView<'_>| {
            let (value, attributes) = (
                item.parts.next().unwrap_or_default(),
                self.understood(item.attributes),
            );
            let kind = EntryKind::Set {
                key,
                value: &[value],
                ttl_ms: item.head.ttl_ms,
                stamp: None,
                attributes,
            };
            batch.push(
                range,
                copy.term,
                copy.seq,
                kind,
                key.len() + value.len() + attributes.len(),
            );
        };
        // A value from an earlier term may have been undone by a rewind.
        let is_old = entry >= copy.start_offset().max(copy.rewound_at)
            && self.store.read_old(range, key, entry, send);
        if is_old && batch.entries == entries_before {
            batch.push(
                range,
                copy.term,
                copy.seq,
                EntryKind::Delete { key },
                key.len(),
            );
        }
        is_old
    }
}

/// Sends a collection unless it is large.
fn send_collection(
    (range, term, seq): (Range, Term, Seq),
    (key, recency): (&[u8], Option<EntryKind<'_>>),
    (head, elements): (ItemHead, &dyn Elements),
    batch: &mut Batch<'_>,
) -> Sent {
    // This is more than its piece takes.
    let cost = elements.bytes_count() + head.elements_count * ELEMENT_COST_BYTES;
    if cost > SET_BYTES_MAX {
        return Sent::Long(cost);
    }
    let piece = elements
        .piece(0, usize::MAX)
        .expect("it has elements")
        .bytes;
    let piece = (*piece).as_ref();
    if let Some(recency) = recency {
        batch.push_marker(range, term, seq, recency);
    }
    let kind = EntryKind::SetCollection { key, head, piece };
    batch.push(range, term, seq, kind, key.len() + cost);
    Sent::Whole
}
