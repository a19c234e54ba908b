//! Sends long values in parts, over several batches, with other entries in between.
//!
//! A value is not copied first, and its writers don't wait:
//!
//! - Parts are read only when the log has been sent to its head, and effects on the value are sent meanwhile. So
//!   what the follower has assembled is always the beginning of the present value.
//! - A collection is sent in pieces of whole elements. What the follower has is always a subset of it, and of a list a
//!   prefix. One that is replaced starts over. If that recurs, or it grows as fast as it is sent, its writers do wait.
//! - A string that is replaced is pinned and sent to its end; then the key is sent again. Starting over instead
//!   would never end if it is replaced faster than it can be sent.
//! - A string on flash waits here for its read, however short it is. So does a value that a long command is changing.
//! - Eviction and expiry are not in the log, but then the item is gone.
//!
//! A transfer delays the position of its range, and the values of about its size behind it.

use super::FollowerSender;
use super::batch::{Batch, SendContext};
use super::item::Sent;
use super::sync_permit::SyncPermit;
use super::transfers::{Origin, Progress, Transfer};
use crate::replication::limits::{ELEMENT_COST_BYTES, PART_BYTES_MAX, READ_AHEAD_KEYS};
use crate::replication::{Elements, EntryKind, ItemView, Lane, LogOffset, Store, Wanted};
use crate::{Range, Seq, Term};

impl FollowerSender {
    /// Sends a key's value, or queues it if it is long.
    pub(super) fn send_value(
        &mut self,
        context: &SendContext<'_>,
        (range, term): (Range, Term),
        key: &[u8],
        origin: Origin,
        batch: &mut Batch<'_>,
    ) -> Sent {
        let sent = context.send_item(range, term, key, batch);
        match sent {
            Sent::Whole if self.transfers.is_empty() => {}
            Sent::Whole => {
                self.transfers.remove(key);
                self.has_reached = true;
            }
            Sent::Long(value_bytes) => {
                let lane = context.lane(origin, value_bytes);
                self.transfers.want(key, (range, term), lane, origin);
            }
        }
        sent
    }

    /// Keeps the present value of `key` if it is being sent. The log ends at `head`.
    pub(in crate::replication) fn pin_if_sending(
        &mut self,
        key: &[u8],
        head: LogOffset,
        store: &mut dyn Store,
    ) {
        if let Some(transfer) = self.transfers.get_mut(key)
            && let Some(progress) = &mut transfer.progress
            && progress.pinned.is_none()
        {
            progress.pinned = store.pin(transfer.range, key).map(|pinned| (pinned, head));
        }
    }

    /// Whether long values are waiting or under way.
    #[inline]
    pub(in crate::replication) fn has_transfers(&self) -> bool {
        !self.transfers.is_empty()
    }

    /// Fills the batch with parts; the lanes take turns at being first. A full sync's values need its `permit`.
    /// Returns how many bytes these took.
    pub(super) fn send_transfers(
        &mut self,
        context: &SendContext<'_>,
        mut permit: Option<&mut SyncPermit>,
        batch: &mut Batch<'_>,
    ) -> usize {
        let mut paced_bytes = 0;
        let first = self.next_lane;
        for lane in (first..Lane::COUNT).chain(0..first) {
            while let Some(key) = self.transfers.first_of(lane).filter(|_| !batch.is_full()) {
                self.send_aborts(batch);
                let transfer = self.transfers.get_mut(&key).expect("it is in a lane");
                let pace = permit.as_deref_mut().filter(|_| transfer.is_paced);
                let bytes_max = match &pace {
                    Some(permit) => permit.bytes_left().min(batch.bytes_left()),
                    None if transfer.is_paced => 0,
                    None => batch.bytes_left(),
                };
                if bytes_max == 0 || context.is_unlogged(transfer.range, &key) {
                    break;
                }
                let is_pinned = transfer
                    .progress
                    .as_ref()
                    .is_some_and(|one| one.pinned.is_some());
                if !is_pinned && !context.want(transfer.range, &key, Wanted::Now) {
                    self.transfers
                        .in_lane(lane)
                        .take(READ_AHEAD_KEYS)
                        .for_each(|(range, key)| _ = context.want(range, key, Wanted::Soon));
                    break;
                }
                self.next_lane = (lane + 1) % Lane::COUNT;
                let (range, term, bytes_before) = (transfer.range, transfer.term, batch.bytes);
                let step = context.send_parts(&key, transfer, bytes_max, batch);
                if let Some(permit) = pace {
                    permit.spend(batch.bytes - bytes_before);
                    paced_bytes += batch.bytes - bytes_before;
                } else if let Some(permit) =
                    permit.as_deref_mut().filter(|_| transfer.advances_sync())
                {
                    permit.note_progress(batch.bytes - bytes_before);
                }
                match step {
                    Step::Paused => break,
                    Step::Ended(value_bytes) => {
                        let lane = context.lane(Origin::Change, value_bytes);
                        self.transfers.finish(&key, lane);
                        context.want(range, &key, Wanted::NoMore);
                    }
                    Step::Gone => {
                        self.transfers.restart(&key);
                        self.send_value(context, (range, term), &key, Origin::Change, batch);
                    }
                }
                self.repeat_reached(context, range);
            }
        }
        self.send_aborts(batch);
        paced_bytes
    }

    pub(super) fn send_aborts(&mut self, batch: &mut Batch<'_>) {
        for (lane, range, term) in self.transfers.aborted.drain(..) {
            batch.push_marker(range, term, Seq(0), EntryKind::ValueAbort { lane });
        }
    }
}

/// What became of a transfer.
enum Step {
    Paused,
    /// It is complete, with this many bytes.
    Ended(usize),
    /// Its value was evicted or has expired.
    Gone,
}

impl SendContext<'_> {
    fn lane(&self, origin: Origin, value_bytes: usize) -> Lane {
        match origin {
            _ if !self.has_effects() => Lane::ONLY,
            Origin::Sync => Lane::SYNC,
            Origin::Change | Origin::Fetch => Lane::for_size(value_bytes),
        }
    }

    /// Sends the next bytes of a value, at most `bytes_max`.
    fn send_parts(
        &self,
        key: &[u8],
        transfer: &mut Transfer,
        bytes_max: usize,
        batch: &mut Batch<'_>,
    ) -> Step {
        let (range, term, lane) = (transfer.range, transfer.term, transfer.lane);
        let seq = self.copies.get(range).expect("it is at home here").seq;
        let progress = &mut transfer.progress;
        let pinned = progress.as_ref().and_then(|one| one.pinned.clone());
        let (mut step, mut is_outrun) = (Step::Gone, false);
        let mut send = |item: ItemView<'_>| {
            let (head, attributes) = (item.head, self.understood(item.attributes));
            let mut push = |kind: EntryKind<'_>, bytes| {
                // The follower decides at the start whether it has room, and at the end where the value belongs.
                if !matches!(kind, EntryKind::ValuePart { .. })
                    && let Some(recency) = self.recency(range, key)
                {
                    batch.push_marker(range, term, seq, recency);
                }
                batch.push(range, term, seq, kind, bytes);
            };
            let progress = progress.get_or_insert_with(|| {
                push(EntryKind::ValueBegin { lane, key, head }, key.len());
                Progress {
                    sent_bytes: 0,
                    piece: None,
                    cursor: 0,
                    elements_left: 2 * head.elements_count,
                    seen: self.log.head(),
                    pinned: None,
                }
            });
            if let Some(elements) = item.elements {
                step = Step::Paused;
                if send_pieces(elements, progress, bytes_max, |bytes, cost| {
                    push(EntryKind::ValuePart { lane, bytes }, cost);
                }) {
                    let head = Some(head);
                    push(
                        EntryKind::ValueEnd {
                            lane,
                            head,
                            attributes,
                        },
                        0,
                    );
                    step = Step::Ended(0);
                } else if progress.elements_left == 0 {
                    (progress.elements_left, is_outrun) = (head.elements_count, true);
                }
                return;
            }
            let end = head.value_bytes.min(progress.sent_bytes + bytes_max);
            let mut part_at = 0;
            while progress.sent_bytes < end {
                let part = item
                    .parts
                    .next()
                    .expect("the parts have the value's length");
                let wanted = part.get(progress.sent_bytes - part_at..part.len().min(end - part_at));
                for bytes in wanted.unwrap_or_default().chunks(PART_BYTES_MAX) {
                    push(EntryKind::ValuePart { lane, bytes }, bytes.len());
                    progress.sent_bytes += bytes.len();
                }
                part_at += part.len();
            }
            step = Step::Paused;
            if end == head.value_bytes {
                let head = (lane != Lane::ONLY).then_some(head);
                push(
                    EntryKind::ValueEnd {
                        lane,
                        head,
                        attributes,
                    },
                    0,
                );
                step = Step::Ended(end);
            }
        };
        match &pinned {
            Some((pinned, _)) => self.store.read_pinned(pinned, &mut send),
            None => self.store.read(range, key, &mut send),
        };
        if is_outrun {
            transfer.note_setback();
        }
        step
    }
}

/// Passes the next parts of a collection to `push`, each with its cost, about `bytes_max` in all. True at its end.
fn send_pieces(
    elements: &dyn Elements,
    progress: &mut Progress,
    bytes_max: usize,
    mut push: impl FnMut(&[u8], usize),
) -> bool {
    let mut bytes_left = bytes_max;
    while bytes_left > 0 {
        let next = || elements.piece(progress.cursor, bytes_left.min(PART_BYTES_MAX));
        let Some(mut piece) = progress.piece.take().or_else(next) else {
            return true;
        };
        if progress.sent_bytes == 0 {
            progress.cursor = piece.next;
            progress.elements_left = progress.elements_left.saturating_sub(piece.elements_count);
        }
        let rest = &(*piece.bytes).as_ref()[progress.sent_bytes..];
        let part = &rest[..rest.len().min(PART_BYTES_MAX)];
        let cost = part.len() + std::mem::take(&mut piece.elements_count) * ELEMENT_COST_BYTES;
        push(part, cost);
        bytes_left = bytes_left.saturating_sub(cost);
        (progress.sent_bytes, progress.piece) = match part.len() < rest.len() {
            true => (progress.sent_bytes + part.len(), Some(piece)),
            false => (0, None),
        };
    }
    false
}
