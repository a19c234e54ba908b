//! A read of very many elements, whose reply is written in steps while other commands are served.

use std::ops::Range;

use fulmar_engine::{Database, Direction, Element, Key, LongReadId, Progress};

use super::Keyspace;
use crate::{Charge, Now, Purpose, Shard, ShardSet, Steps, ValueSink};

/// A step ends after about this many bytes of elements, each of which counts this much more.
pub(super) const STEP_BYTES: usize = 256 << 10;
const ELEMENT_COST_BYTES: usize = 48;

/// Writes the next element of a reply, and before the first one its head.
pub type ElementWriter = Box<dyn FnMut(Element<'_>, &mut dyn ValueSink) + Send>;

/// The rest of such a read. It sees its collection as that was when the command was executed.
pub struct LongRead {
    key: (Database, Box<[u8]>),
    long_read: LongReadId,
    write: ElementWriter,
    /// The memory for the whole reply, if there was any.
    charge: Option<Charge>,
}

impl LongRead {
    /// Its key.
    pub fn key(&self) -> &[u8] {
        &self.key.1
    }

    /// Ends it early. `shard` is that of its key.
    pub fn end(self, shard: &mut Shard) {
        shard.cache.long_read_end(self.long_read);
    }

    /// Whether its parts may be kept until all are there.
    pub fn has_room(&self) -> bool {
        self.charge.is_some()
    }

    /// Writes the next part of the reply. The key's shard must be held. If it gives up, the earlier parts are void.
    pub fn step(
        &mut self,
        shards: &mut dyn ShardSet,
        now: Now,
        reply: &mut dyn ValueSink,
    ) -> Progress {
        if let Some(budget) = shards.budget().filter(|_| !self.has_room()) {
            budget.lend_for_parts();
        }
        let (shard, key) = shards.locate(&self.key.1);
        shard.long_read_step(
            &key.in_database(self.key.0),
            self.long_read,
            now,
            &mut |element| (self.write)(element, reply),
        )
    }
}

impl Shard {
    pub(super) fn long_read_step(
        &mut self,
        key: &Key<'_>,
        id: LongReadId,
        now: Now,
        visit: &mut dyn FnMut(Element<'_>),
    ) -> Progress {
        let mut bytes = 0;
        self.cache
            .long_read_step((key, id), now.time, &mut |element| {
                visit(element);
                bytes += ELEMENT_COST_BYTES + element.bytes_count();
                bytes < STEP_BYTES
            })
    }
}

impl Keyspace<'_> {
    /// Lets `write` make the command's reply later, from these elements of a collection that is not packed.
    /// The command must be one that [may take steps](Self::may_take_steps). `bytes` is about the reply's length.
    pub fn read_later(
        &mut self,
        key: &[u8],
        ranks: (Range<usize>, Direction),
        bytes: usize,
        write: ElementWriter,
    ) {
        // Without that memory, each part is sent before the next is read.
        let _ = self.reserve_for(key, bytes, Purpose::ReplyInSteps);
        let (shard, placed) = self.shards.locate(key);
        shard.note_long_reply(&placed, bytes);
        let read = LongRead {
            key: (placed.database(), key.into()),
            long_read: shard.cache.long_read_begin(&placed, ranks, self.now.time),
            write,
            charge: self.copies.take().filter(|charge| charge.bytes() > 0),
        };
        self.shards.leave(Steps::Read(read));
    }
}
