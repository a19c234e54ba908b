//! Encodes the items of a late copy, a few at a time. Nobody writes to such a copy, but its items may expire or be evicted.

use std::collections::HashSet;
use std::hash::BuildHasher;

use super::MergeStore;
use crate::replication::limits::MERGE_STEP_BYTES;
use crate::replication::{
    Elements, Entry, EntryEncoder, EntryKind, EntrySink, ItemView, Lane, Piece, Wanted,
};
use crate::{Epoch, Range, Seq};

/// One value is under way at a time.
pub(super) const LANE: Lane = Lane::SYNC;

#[derive(Default)]
pub(super) struct ItemReader {
    cursor: u64,
    is_walked: bool,
    /// The keys that are not sent yet. The last is next.
    names: Vec<Box<[u8]>>,
    begun: Option<BegunValue>,
    /// The keys of the present request, each with the number of items that end before it.
    sent: Vec<(Box<[u8]>, usize)>,
    /// The last request had an item without room. The next item probably has none either, so it goes alone.
    has_skipped: bool,
}

#[derive(Default)]
struct BegunValue {
    /// The bytes that are sent of the string, or of the piece.
    offset: usize,
    piece: Option<Piece>,
}

/// The items that a primary has stored or turned down. When the merge begins again, they are only named: the primary would
/// take what it has stored for a client's value, and the item for unmerged.
#[derive(Default)]
pub(super) struct Settled {
    hashes: HashSet<u64>,
    /// Those of the items that end in the present request, in their order.
    unanswered: Vec<u64>,
}

impl Settled {
    /// The primary has settled this many items of the present request.
    pub(super) fn handle_reply(&mut self, count: u32) {
        self.hashes
            .extend(self.unanswered.drain(..).take(count as usize));
    }

    pub(super) fn heap_bytes(&self) -> usize {
        (self.hashes.capacity() + self.unanswered.capacity()) * size_of::<u64>()
    }
}

impl ItemReader {
    /// The primary had no room for the item behind the settled ones, and has read no further. The rest is sent again.
    pub(super) fn skip(&mut self, settled_count: u32) {
        let unread = self.sent.drain(..).rev();
        let unread = unread.take_while(|&(_, before)| before > settled_count as usize);
        self.names.extend(unread.map(|(name, _)| name));
        (self.begun, self.has_skipped) = (None, true);
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_walked && self.names.is_empty()
    }

    /// The next entries. There are none at the end, while a value is read from flash, and until the ages are known.
    pub(super) fn read(
        &mut self,
        range: Range,
        settled: &mut Settled,
        store: &dyn MergeStore,
    ) -> Vec<u8> {
        let mut out = Vec::new();
        if store.lacks_ages() {
            return out;
        }
        let sends_singly = std::mem::take(&mut self.has_skipped);
        self.sent.clear();
        while out.len() < MERGE_STEP_BYTES
            && !self.is_done()
            && (!sends_singly || settled.unanswered.is_empty())
        {
            let Some(name) = self.names.last() else {
                (self.names, self.cursor) = store.names_from(range, self.cursor);
                self.is_walked = self.cursor == 0;
                continue;
            };
            let (database, key) = store.resolve(range, name);
            let key = [
                &[
                    store.former_number(database),
                    store.is_value(range, name).into(),
                ],
                key,
            ]
            .concat();
            let hash = settled.hashes.hasher().hash_one(&key);
            let is_settled = settled.hashes.contains(&hash);
            let before = settled.unanswered.len();
            let mut push = |kind: EntryKind<'_>| {
                let is_last = ends_item(kind);
                settled.unanswered.extend(is_last.then_some(hash));
                let recency = is_last.then(|| store.recency(range, name)).flatten();
                for kind in recency.map(EntryKind::Recency).into_iter().chain([kind]) {
                    EntryEncoder(&mut out).entry(&Entry {
                        range,
                        term: Epoch(0),
                        seq: Seq(0),
                        kind,
                    });
                }
            };
            if is_settled {
                push(EntryKind::Touch { key: &key });
                self.sent.extend(self.names.pop().zip(Some(before)));
                continue;
            }
            if !store.want(range, name, Wanted::Now) {
                break;
            }
            let mut begun = self.begun.take();
            store.read(range, name, &mut |item| {
                self.begun = continue_item(&key, item, begun.take(), &mut push);
            });
            if self.begun.is_none() {
                store.want(range, name, Wanted::NoMore);
                self.sent.extend(self.names.pop().zip(Some(before)));
            }
        }
        out
    }
}

pub(super) fn ends_item(kind: EntryKind<'_>) -> bool {
    matches!(kind, EntryKind::Set { .. } | EntryKind::ValueEnd { .. })
}

/// Pushes an item's next entry. Returns `None` after its last.
fn continue_item(
    key: &[u8],
    item: ItemView<'_>,
    begun: Option<BegunValue>,
    push: &mut dyn FnMut(EntryKind<'_>),
) -> Option<BegunValue> {
    let ItemView {
        head,
        attributes,
        parts,
        elements,
        ..
    } = item;
    let Some(mut begun) = begun else {
        if elements.is_some() || head.value_bytes > MERGE_STEP_BYTES {
            push(EntryKind::ValueBegin {
                lane: LANE,
                key,
                head,
            });
            return Some(BegunValue::default());
        }
        push(EntryKind::Set {
            key,
            value: &Vec::from_iter(parts),
            ttl_ms: head.ttl_ms,
            stamp: None,
            attributes,
        });
        return None;
    };
    let rest = match elements {
        Some(elements) => begun.rest_of_piece(elements),
        None => rest_of_part(parts, begun.offset),
    };
    let Some(bytes) = rest.and_then(|rest| rest.chunks(MERGE_STEP_BYTES).next()) else {
        push(EntryKind::ValueEnd {
            lane: LANE,
            head: Some(head),
            attributes,
        });
        return None;
    };
    push(EntryKind::ValuePart { lane: LANE, bytes });
    begun.offset += bytes.len();
    Some(begun)
}

impl BegunValue {
    fn rest_of_piece(&mut self, elements: &dyn Elements) -> Option<&[u8]> {
        if self
            .piece
            .as_ref()
            .is_none_or(|piece| self.offset == (*piece.bytes).as_ref().len())
        {
            let cursor = self.piece.take().map_or(0, |piece| piece.next);
            (self.piece, self.offset) = (elements.piece(cursor, MERGE_STEP_BYTES), 0);
        }
        Some(&(*self.piece.as_ref()?.bytes).as_ref()[self.offset..])
    }
}

fn rest_of_part<'a>(
    parts: &mut dyn Iterator<Item = &'a [u8]>,
    mut offset: usize,
) -> Option<&'a [u8]> {
    for part in parts {
        match offset.checked_sub(part.len()) {
            Some(rest) => offset = rest,
            None => return Some(&part[offset..]),
        }
    }
    None
}
