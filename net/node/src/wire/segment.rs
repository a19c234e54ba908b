//! A long value among replies, which is sent from where it lies: from a shard, or from a buffer that its receivers share.

use std::cell::OnceCell;
use std::ops::Range;
use std::sync::Arc;

use fulmar_protocol::http::Escaping;
use fulmar_shard::{Account, Budget, Buffer, LEASED_BYTES_MIN, Leased};

/// A long value, and its position between the bytes of replies.
#[derive(Debug)]
pub(crate) struct Segment {
    /// The number of bytes before it.
    pub(super) at: usize,
    pub(super) body: Body,
    pub(super) coding: Coding,
}

/// Where a long value lies while it is sent, in any protocol.
#[derive(Debug)]
pub(super) enum Body {
    /// With the bytes of a compressed value, for as long as they are being read.
    Leased(Leased, OnceCell<Box<[u8]>>),
    Shared(Arc<Shared>, Range<usize>),
}

/// What must be done to a value when it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coding {
    None,
    /// It is in the body of an HTTP response.
    Escaped(Escaping),
    /// It is in a reply to another node, at this offset.
    Framed {
        request: u32,
        offset: u64,
    },
    /// Only its length was asked for.
    Omitted,
}

/// A message, or another node's reply. A long one counts towards the memory limit until its last receiver has read it.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) bytes: Buffer,
}

impl Shared {
    pub(crate) fn new(bytes: Vec<u8>, budget: &Arc<Budget>) -> Arc<Self> {
        let budget = (bytes.len() >= LEASED_BYTES_MIN).then_some(budget);
        Arc::new(Self {
            bytes: Buffer::new(bytes, Account::Messages, budget),
        })
    }

    pub(super) fn is_long(&self) -> bool {
        self.bytes.is_counted()
    }
}

impl Segment {
    /// Its lease, which must be given back.
    pub(crate) fn into_lease(self) -> Option<Leased> {
        match self.body {
            Body::Leased(leased, _) => Some(leased),
            Body::Shared(..) => None,
        }
    }
}

impl From<Leased> for Body {
    fn from(leased: Leased) -> Self {
        Self::Leased(leased, OnceCell::new())
    }
}

impl Body {
    pub(super) fn is_compressed(&self) -> bool {
        matches!(self, Self::Leased(leased, _) if leased.lease.is_compressed())
    }

    /// Frees what was decompressed. A reply may have more such values than would fit into memory.
    pub(super) fn end_reading(&mut self) {
        if let Self::Leased(_, plain) = self {
            plain.take();
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Leased(leased, _) => leased.lease.value_bytes(),
            Self::Shared(_, range) => range.len(),
        }
    }

    /// Removes its last byte, which is then copied: a segment needs a byte behind it.
    pub(super) fn split_off_last(&mut self) -> u8 {
        let (last, len) = (
            self.parts_from(0).last().and_then(<[u8]>::last).copied(),
            self.len(),
        );
        match self {
            Self::Leased(leased, _) => leased.lease.narrow(0..len - 1),
            Self::Shared(_, range) => range.end -= 1,
        }
        self.end_reading();
        last.expect("it is long")
    }

    /// Its bytes, piece by piece, from the piece with this index on.
    pub(super) fn parts_from(&self, first: usize) -> impl Iterator<Item = &[u8]> + Clone {
        (first..).map_while(|index| match self {
            Self::Leased(Leased { lease, .. }, plain) => {
                let mut parts = lease.parts().iter().skip(index).map(|span| {
                    // SAFETY: the engine neither changes nor frees these bytes while the lease is held.
                    unsafe { std::slice::from_raw_parts(span.as_ptr(), span.len()) }
                });
                match lease.is_compressed() {
                    true => (index == 0)
                        .then(|| &**plain.get_or_init(|| lease.decompress(parts).into())),
                    false => parts.next(),
                }
            }
            Self::Shared(shared, range) => (index == 0).then(|| &shared.bytes[range.clone()]),
        })
    }
}
