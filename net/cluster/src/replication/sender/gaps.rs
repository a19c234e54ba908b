//! Sends the gaps of ranges, and the invalidations of a branch. They go before all else, so a follower that has a write also knows that its key has changed.

use super::FollowerSender;
use super::batch::{Batch, SendContext};
use super::followed::Stage;
use crate::replication::EntryKind;
use crate::{Range, Seq};

impl FollowerSender {
    pub(in crate::replication) fn note_gap_news(&mut self, range: Range) {
        self.gap_news.get_or_insert_default().insert(range);
    }

    /// False if they have filled the batch.
    #[cold]
    pub(super) fn send_gaps(&mut self, context: &SendContext<'_>, batch: &mut Batch<'_>) -> bool {
        let ranges = self.gap_news.take().unwrap_or_default();
        for range in ranges
            .iter()
            .filter(|_| context.format_level >= crate::FormatLevel::MERGES)
        {
            let followed = self
                .of_range(context.copies, range)
                .filter(|one| one.is_served() || one.stage == Stage::Waiting);
            let Some((followed, copy)) = followed.zip(context.copies.get(range)) else {
                continue;
            };
            let term = followed.term;
            while !batch.is_full()
                && let Some(part) = copy.gaps.read(&mut followed.gaps_cursor)
            {
                batch.push(
                    range,
                    term,
                    Seq(0),
                    EntryKind::Gap { part: &part },
                    part.len(),
                );
            }
            while !batch.is_full()
                && let Some(part) = copy.read_unsaved(&mut followed.invalidations_cursor)
            {
                batch.push(
                    range,
                    term,
                    Seq(0),
                    EntryKind::Invalidated { part: &part },
                    part.len(),
                );
            }
            if batch.is_full() {
                self.gap_news = Some(ranges.clone());
                return false;
            }
        }
        true
    }
}
