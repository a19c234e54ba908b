//! Digests of ranges, to compare copies.
//!
//! The sum of a hash of each item: its key, its value, and whether it expires. For a collection its stamp, its size
//! and a bounded sample stand in for the value. The order of the items does
//! not matter, so cores with different indexes agree. The hash must be the same on all nodes, so it is
//! murmur3, not the keyed hash of the index. Digests can be compared if both were taken at the same term and
//! position.

use std::io::Read;

use murmur3::murmur3_x64_128;

use super::limits::{ELEMENT_COST_BYTES, READ_AHEAD_KEYS};
use super::{ItemView, Replication, Stamp, Store, Wanted};
use crate::{Range, Seq, Term};

/// What a copy holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The position it was taken at.
    pub term: Term,
    /// The position it was taken at.
    pub seq: Seq,
    /// Number of items.
    pub items: u64,
    /// The sum of their hashes.
    pub sum: u128,
}

/// Why there is no digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoDigest {
    /// There is no whole copy here.
    NoCopy,
    /// The copy was written meanwhile: try again.
    Moved,
}

/// A digest being taken.
#[derive(Debug)]
pub struct DigestWalk {
    range: Range,
    cursor: u64,
    /// How many items the next step should visit: fewer if values are long.
    items_wanted: usize,
    /// The keys of the last step whose values were on flash.
    unread: Vec<Box<[u8]>>,
    digest: Digest,
}

/// Most items of a step; it can visit up to an index table more.
const ITEMS_PER_STEP: usize = 256;
/// Items of the first step, when nothing is known of their lengths.
const ITEMS_OF_FIRST_STEP: usize = 8;
/// About how many bytes a step should hash: a tenth of a millisecond's work.
const BYTES_PER_STEP: usize = 256 << 10;

impl DigestWalk {
    /// Begins at the copy's position.
    ///
    /// # Errors
    /// [`NoDigest::NoCopy`].
    pub fn new(range: Range, replication: &Replication) -> Result<Self, NoDigest> {
        let position = replication.position(range);
        let Some(position) = position.filter(|position| position.is_complete) else {
            return Err(NoDigest::NoCopy);
        };
        Ok(Self {
            range,
            cursor: 0,
            items_wanted: ITEMS_OF_FIRST_STEP,
            unread: Vec::new(),
            digest: Digest {
                term: position.term,
                seq: position.seq,
                items: 0,
                sum: 0,
            },
        })
    }

    /// The range whose copy it walks.
    pub fn range(&self) -> Range {
        self.range
    }

    /// Visits some more items; gives the digest at the end.
    ///
    /// # Errors
    /// [`NoDigest`]; it cannot go on then.
    pub fn step(
        &mut self,
        replication: &Replication,
        store: &dyn Store,
    ) -> Result<Option<Digest>, NoDigest> {
        let digest = self.digest;
        let position = replication.position(self.range);
        let Some(position) = position.filter(|position| position.is_complete) else {
            return Err(NoDigest::NoCopy);
        };
        if (position.term, position.seq) != (digest.term, digest.seq) {
            return Err(NoDigest::Moved);
        }
        match self.unread.is_empty() {
            true => self.walk(store),
            false => self.read_fetched(store),
        }
        Ok((self.cursor == 0 && self.unread.is_empty()).then_some(self.digest))
    }

    fn read_fetched(&mut self, store: &dyn Store) {
        while let Some(key) = self
            .unread
            .pop_if(|key| store.want(self.range, key, Wanted::Now))
        {
            store.read(self.range, &key, &mut |item| self.digest.add(item));
            store.want(self.range, &key, Wanted::NoMore);
        }
        self.unread
            .iter()
            .rev()
            .take(READ_AHEAD_KEYS)
            .for_each(|key| _ = store.want(self.range, key, Wanted::Soon));
    }

    fn walk(&mut self, store: &dyn Store) {
        let (mut items, mut bytes) = (0, 0);
        self.cursor = store.walk_range(self.range, self.cursor, self.items_wanted, &mut |item| {
            items += 1;
            bytes += item.key.len() + item.head.value_bytes;
            bytes += item.head.elements_count.min(ITEMS_PER_STEP) * ELEMENT_COST_BYTES;
            match store.has_values_on_flash() && !store.want(self.range, item.key, Wanted::NoMore) {
                true => self.unread.push(item.key.into()),
                false => self.digest.add(item),
            }
        });
        let fit = BYTES_PER_STEP / (bytes / items.max(1)).max(1);
        self.items_wanted = fit.clamp(1, ITEMS_PER_STEP);
    }
}

impl Digest {
    fn add(&mut self, item: ItemView<'_>) {
        self.items += 1;
        self.sum = self.sum.wrapping_add(hash(item));
    }
}

/// The hash of an item: its key's length, its key, whether it expires, its value.
fn hash(item: ItemView<'_>) -> u128 {
    let key_bytes = (item.key.len() as u64).to_le_bytes();
    let expires = [u8::from(item.head.ttl_ms.is_some())];
    let head = key_bytes
        .as_slice()
        .chain(item.key)
        .chain(expires.as_slice());
    if let Some(elements) = item.elements {
        let stamp = item.head.stamp.and_then(Stamp::to_bits);
        let mut sum = stamp.map_or(0, u128::from) ^ (item.head.elements_count as u128) << 96;
        elements.sample(&mut |mut record| sum = sum.wrapping_add(murmur(&mut record)));
        return murmur(&mut head.chain(sum.to_le_bytes().as_slice()));
    }
    let value = Parts {
        parts: item.parts,
        part: &[],
    };
    murmur(&mut head.chain(value))
}

fn murmur(bytes: &mut impl Read) -> u128 {
    murmur3_x64_128(bytes, 0).expect("memory can be read")
}

/// A value's pieces as one stream.
struct Parts<'i, 'v> {
    parts: &'i mut dyn Iterator<Item = &'v [u8]>,
    part: &'v [u8],
}

impl Read for Parts<'_, '_> {
    fn read(&mut self, target: &mut [u8]) -> std::io::Result<usize> {
        while self.part.is_empty() {
            match self.parts.next() {
                Some(part) => self.part = part,
                None => return Ok(0),
            }
        }
        self.part.read(target)
    }
}

#[cfg(test)]
mod tests {
    use super::{ItemView, hash};
    use crate::replication::ItemHead;

    fn of(key: &[u8], parts: &[&[u8]], ttl_ms: Option<u64>) -> u128 {
        hash(ItemView {
            attributes: &[],
            key,
            elements: None,
            head: ItemHead {
                elements_count: 0,
                value_bytes: 0,
                ttl_ms,
                stamp: None,
            },
            parts: &mut parts.iter().copied(),
        })
    }

    #[test]
    fn the_hash_is_of_content_alone() {
        let long = vec![b'v'; 1_000];
        let whole = of(b"key", &[&long], Some(1));
        assert_eq!(
            of(b"key", &[&long[..7], &long[7..23], &long[23..]], Some(99)),
            whole
        );
        assert_ne!(of(b"key", &[&long], None), whole);
        assert_ne!(of(b"kez", &[&long], Some(1)), whole);
        assert_ne!(of(b"key", &[&long[1..]], Some(1)), whole);
        assert_ne!(of(b"ke", &[b"y"], None), of(b"key", &[], None));
    }
}
