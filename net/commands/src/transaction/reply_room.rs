//! How long a transaction's reply may grow. A short reply reserves no memory, so the sum of them is checked here.

use std::num::NonZeroUsize;

use fulmar_shard::{SHORT_REPLY_BYTES, ShardSet};

#[derive(Debug, Default)]
pub(super) struct ReplyRoom {
    /// Set while memory is short.
    bytes_max: Option<NonZeroUsize>,
}

impl ReplyRoom {
    /// Whether more data may follow a reply of this length, whose memory is already counted.
    #[inline]
    pub(super) fn allows(&mut self, bytes: usize, shards: &mut dyn ShardSet) -> bool {
        if bytes <= SHORT_REPLY_BYTES {
            return true;
        }
        let budget = shards.budget().cloned();
        self.bytes_max = match budget.is_none_or(|budget| budget.lend_for_growth(shards)) {
            true => None,
            // A few short replies may still follow a long one that has taken all the room.
            false => self
                .bytes_max
                .or_else(|| NonZeroUsize::new(bytes + SHORT_REPLY_BYTES)),
        };
        self.bytes_max.is_none_or(|max| bytes <= max.get())
    }
}
