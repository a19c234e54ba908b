//! Sends the gaps of ranges. They go before all else, so a follower that has a write also knows that its key has changed.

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
            while let Some(part) = copy.gaps.read(&mut followed.gaps_cursor) {
                batch.push(
                    range,
                    followed.term,
                    Seq(0),
                    EntryKind::Gap { part: &part },
                    part.len(),
                );
                if batch.is_full() {
                    self.gap_news = Some(ranges.clone());
                    return false;
                }
            }
        }
        true
    }
}
