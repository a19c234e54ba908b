//! Sends the receipts of writes.
//!
//! A value is read when it is sent, so it may have any write so far. Therefore a batch has other entries only behind all receipts.

use super::FollowerSender;
use super::batch::{Batch, SendContext};
use crate::replication::EntryKind;
use crate::{FormatLevel, Seq};

impl FollowerSender {
    /// False if they have filled the batch.
    pub(super) fn send_receipts(
        &mut self,
        context: &SendContext<'_>,
        batch: &mut Batch<'_>,
    ) -> bool {
        let receipts = context
            .store
            .receipts()
            .filter(|_| context.format_level >= FormatLevel::RECEIPTS);
        let Some(receipts) = receipts.filter(|all| all.last_number() > self.last_receipt) else {
            return true;
        };
        if let (Some((number, at)), Some(any)) = (
            receipts.forgotten_after(self.last_receipt),
            self.followed.first(),
        ) {
            let age_ms = context.now.ms_since(at);
            batch.push_marker(
                any.range,
                any.term,
                Seq(0),
                EntryKind::ReceiptsDropped { age_ms },
            );
            self.last_receipt = number;
        }
        for (number, mut receipt, writes) in receipts.after(self.last_receipt) {
            for &(range, seq) in writes {
                if let Some(followed) = context
                    .copies
                    .place(range)
                    .and_then(|place| self.of_place(place))
                {
                    batch.push(
                        range,
                        followed.term,
                        seq,
                        EntryKind::Receipt(receipt),
                        receipt.reply.len(),
                    );
                    receipt.reply = &[];
                }
            }
            if batch.is_full() {
                self.last_receipt = number;
                return false;
            }
        }
        self.last_receipt = receipts.last_number();
        true
    }
}
