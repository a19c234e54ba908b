//! The ids under which servers keep the replies to writes.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::time::Instant;

use crate::command::Command;
use crate::lock::lock;

/// Slots that no call uses, each with its last sequence number. A server keeps one reply for a slot, so they are reused.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slots(Arc<Mutex<Vec<(i64, u32)>>>);

/// The id of one attempt at a write.
#[derive(Debug)]
pub(crate) struct WriteId {
    slot: i64,
    sequence: u32,
    made_at: Instant,
    free: Slots,
}

impl Slots {
    pub(crate) fn next_id(&self) -> WriteId {
        let fresh = || {
            (
                (RandomState::new().hash_one(()) >> 1).cast_signed().max(1),
                0,
            )
        };
        let (slot, last) = lock(&self.0).pop().unwrap_or_else(fresh);
        WriteId {
            slot,
            sequence: last.wrapping_add(1),
            made_at: Instant::now(),
            free: self.clone(),
        }
    }
}

impl WriteId {
    /// The command that precedes the write.
    pub(crate) fn announcement(&self) -> Bytes {
        self.append_to(Command::read("WRITEID"))
            .into_request()
            .frame
    }

    /// The command that asks what has become of the write.
    pub(crate) fn inquiry(&self, key: &[u8]) -> Bytes {
        self.append_to(Command::read("RECEIPT").arg(key))
            .into_request()
            .frame
    }

    pub(crate) fn is_younger_than(&self, ms: i64) -> bool {
        self.made_at.elapsed().as_millis() < ms.unsigned_abs().into()
    }

    fn append_to(&self, command: Command) -> Command {
        command.integer(self.slot).integer(self.sequence.into())
    }
}

impl Drop for WriteId {
    fn drop(&mut self) {
        lock(&self.free.0).push((self.slot, self.sequence));
    }
}
