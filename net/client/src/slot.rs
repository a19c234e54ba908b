//! The slot of a key, as defined by Redis Cluster's specification.
//!
//! The servers' implementation is in `fulmar-cluster`, which also contains membership and placement. A client
//! needs only the ten lines below. A test compares the two.

use crc::{CRC_16_XMODEM, Crc};

/// Number of hash slots.
pub(crate) const SLOTS_COUNT: u16 = 16_384;

const CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// The slot of `key`: that of its hash tag if it has a non-empty one, else that of the whole key.
pub(crate) fn slot_of(key: &[u8]) -> u16 {
    CRC.checksum(hash_tag(key).unwrap_or(key)) % SLOTS_COUNT
}

/// The core that has a slot in a node with this many: they get runs of eight in turn.
pub(crate) fn core_of(slot: u16, cores_count: usize) -> usize {
    usize::from(slot / 8) % cores_count
}

/// The bytes between the first `{` and the next `}`, if there are any.
pub(crate) fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let open = memchr::memchr(b'{', key)?;
    let rest = &key[open + 1..];
    let close = memchr::memchr(b'}', rest)?;
    (close > 0).then_some(&rest[..close])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop};
    use proptest::{prop_assert_eq, prop_oneof, proptest};

    use super::{core_of, slot_of};

    proptest! {
        #[test]
        fn slots_are_those_of_the_servers(
            key in prop::collection::vec(prop_oneof![any::<u8>(), proptest::sample::select(b"{}".as_slice())], 0..24)
        ) {
            prop_assert_eq!(slot_of(&key), fulmar_cluster::Slot::of(&key).number());
            let home = fulmar_cluster::ShardIndex::home_of(fulmar_cluster::Range::of(&key), 6);
            prop_assert_eq!(core_of(slot_of(&key), 6), home.index());
        }
    }
}
