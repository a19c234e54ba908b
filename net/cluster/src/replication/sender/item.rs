//! One key's value as it is now, as an entry.

use arrayvec::ArrayVec;

use super::batch::{Batch, SendContext};
use crate::replication::limits::{ELEMENT_COST_BYTES, SET_BYTES_MAX, SET_PARTS_MAX};
use crate::replication::{Elements, EntryKind, ItemHead};
use crate::{Range, Seq, Term};

/// The result of sending a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    /// Its value was sent, or the fact that it doesn't exist.
    Whole,
    /// Its value, of this length, is too long for one entry; nothing was sent.
    Long(usize),
}

impl SendContext<'_> {
    /// Sends a key's value unless it is long.
    pub(super) fn send_item(
        &self,
        range: Range,
        term: Term,
        key: &[u8],
        batch: &mut Batch<'_>,
    ) -> Sent {
        let seq = self.copies.get(range).expect("it is at home here").seq;
        let mut sent = Sent::Whole;
        let is_there = self.store.read(range, key, &mut |item| {
            if let Some(elements) = item.elements {
                sent = send_collection((range, term, seq), key, (item.head, elements), batch);
                return;
            }
            let ItemHead {
                value_bytes,
                ttl_ms,
                stamp,
                ..
            } = item.head;
            if value_bytes > SET_BYTES_MAX {
                sent = Sent::Long(value_bytes);
                return;
            }
            let mut parts = ArrayVec::<&[u8], SET_PARTS_MAX>::new();
            for part in item.parts {
                if parts.try_push(part).is_err() {
                    sent = Sent::Long(value_bytes);
                    return;
                }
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
}

/// Sends a collection unless it is large.
fn send_collection(
    (range, term, seq): (Range, Term, Seq),
    key: &[u8],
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
    let kind = EntryKind::SetCollection { key, head, piece };
    batch.push(range, term, seq, kind, key.len() + cost);
    Sent::Whole
}
