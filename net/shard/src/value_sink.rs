//! Replies with long values, which a sink may send from the engine's memory under a lease.

use fulmar_cluster::ShardIndex;
use fulmar_engine::Lease;
use fulmar_protocol::{ReplySink, resp};

/// Shorter values are copied, which costs less than a lease.
pub const LEASED_BYTES_MIN: usize = 16 * 1_024;
/// Once a buffer has this many bytes, all but short values are leased, so that it does not grow with them.
pub(crate) const LONG_REPLY_BYTES: usize = 256 * 1_024;
pub(crate) const SHORT_VALUE_BYTES: usize = 1_024;

/// A value under a lease, which the owner of this gives back to the shard.
#[derive(Debug)]
#[must_use = "a lease pins memory until it is released"]
pub struct Leased {
    /// The shard that has the value.
    pub shard: ShardIndex,
    /// Refers to the value's memory.
    pub lease: Lease,
}

/// A sink that can send long values without a copy.
pub trait ValueSink: ReplySink {
    /// Its buffer, with all replies but their leased values; empty if it is not in RESP.
    fn written(&self) -> &[u8] {
        &[]
    }

    /// Its buffer, if a string is sent as its mere bytes. These may then be appended instead.
    fn unframed(&mut self) -> Option<&mut Vec<u8>> {
        None
    }

    /// Appends bytes that are RESP already, for a string that is written in steps.
    ///
    /// # Panics
    /// If it is not in RESP. No command takes steps then.
    fn append_resp(&mut self, bytes: &[u8]) {
        unreachable!("{} bytes of RESP for another protocol", bytes.len());
    }

    /// The memory that it needs to deliver a reply of this length and this many values; `usize::MAX` if it can't.
    fn memory_for(&self, bytes: usize, values_count: usize) -> usize {
        let _ = values_count;
        bytes
    }

    /// Whether it can deliver such a reply. A short one is never refused.
    fn can_deliver(&self, bytes: usize, values_count: usize) -> bool {
        bytes < LEASED_BYTES_MIN || self.memory_for(bytes, values_count) < usize::MAX
    }

    /// Whether its reader has offered less room than such a reply needs, and would send the command again with more.
    fn exceeds_offer(&self, bytes: usize) -> bool {
        let _ = bytes;
        false
    }

    /// Whether [`bulk_leased`](Self::bulk_leased) may be called.
    fn takes_leases(&self) -> bool {
        false
    }

    /// A binary-safe string: the leased value, between the two parts of `around`.
    ///
    /// # Panics
    /// If [`takes_leases`](Self::takes_leases) is false.
    fn bulk_leased(&mut self, leased: Leased, around: [&[u8]; 2]) {
        unreachable!("no leases are taken: {leased:?} {around:?}");
    }
}

/// This copies all values.
impl ValueSink for resp::Encoder<'_> {
    fn append_resp(&mut self, bytes: &[u8]) {
        self.bulk_part(bytes);
    }

    fn written(&self) -> &[u8] {
        self.buffer()
    }
}
