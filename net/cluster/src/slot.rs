//! Slots and ranges, as Redis Cluster's specification defines the first.
//!
//! ```text
//! key or its {hash tag} --CRC16/XMODEM mod 16384--> slot --/ 8--> range
//! ```

use std::sync::LazyLock;

use crc::{CRC_16_XMODEM, Crc, Table};

/// Number of hash slots, fixed by the Redis Cluster specification.
pub const SLOTS_COUNT: u16 = 16_384;
/// Consecutive slots that are placed, moved and replicated together.
pub const SLOTS_PER_RANGE: u16 = 8;
/// Number of ranges.
pub const RANGES_COUNT: u16 = SLOTS_COUNT / SLOTS_PER_RANGE;

static CRC: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

const _: () = assert!(SLOTS_COUNT.is_multiple_of(SLOTS_PER_RANGE));

/// One of the 16,384 hash slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

impl Slot {
    /// The slot of `key`: of its hash tag if it has a non-empty one, else of all its bytes.
    ///
    /// O(length of the hashed part).
    #[inline]
    pub fn of(key: &[u8]) -> Self {
        Self(checksum(hash_tag(key)) % SLOTS_COUNT)
    }

    /// The slot's number, below [`SLOTS_COUNT`].
    #[inline]
    pub const fn number(self) -> u16 {
        self.0
    }

    /// The range that holds this slot.
    #[inline]
    pub const fn range(self) -> Range {
        Range(self.0 / SLOTS_PER_RANGE)
    }
}

/// One of the 2,048 ranges: eight consecutive slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Range(u16);

/// A key of each range.
static KEYS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let (mut keys, mut missing_count) = (vec![String::new(); RANGES_COUNT.into()], RANGES_COUNT);
    for key in (0_u32..).map(|number| format!("fulmar:range:{number}")) {
        let place = &mut keys[usize::from(Range::of(key.as_bytes()).index())];
        if place.is_empty() {
            (*place, missing_count) = (key, missing_count - 1);
        }
        if missing_count == 0 {
            break;
        }
    }
    keys
});

impl Range {
    /// One of its keys, which no client is likely to use.
    pub fn any_key(self) -> &'static str {
        &KEYS[usize::from(self.index())]
    }

    /// The range of `key`.
    #[inline]
    pub fn of(key: &[u8]) -> Self {
        Slot::of(key).range()
    }

    /// The range by all bytes of `key`, ignoring hash tags. Without a cluster no client depends on slots, so
    /// keys with one tag are spread like others.
    #[inline(always)]
    pub fn of_all_bytes(key: &[u8]) -> Self {
        Slot(checksum(key) % SLOTS_COUNT).range()
    }

    /// The range with this index, if it is below [`RANGES_COUNT`].
    #[inline]
    pub const fn from_index(index: u16) -> Option<Self> {
        if index < RANGES_COUNT {
            Some(Self(index))
        } else {
            None
        }
    }

    /// All ranges, by rising index.
    pub fn all() -> impl ExactSizeIterator<Item = Self> + Clone {
        (0..RANGES_COUNT).map(Self)
    }

    /// The range's index, below [`RANGES_COUNT`].
    #[inline]
    pub const fn index(self) -> u16 {
        self.0
    }
}

/// Every command computes this. The crate takes 16 bytes at a time, but the rest one after the other, which is
/// most of a usual key. Here the lookups of a block of any length don't depend on each other.
#[inline(always)]
fn checksum(bytes: &[u8]) -> u16 {
    let (mut crc, mut rest) = match bytes {
        [first, rest @ ..] if bytes.len() % 2 == 1 => (CRC.table()[0][usize::from(*first)], rest),
        _ => (0, bytes),
    };
    while add_block::<16>(&mut crc, &mut rest) {}
    if !rest.is_empty() {
        add_block::<8>(&mut crc, &mut rest);
        add_block::<4>(&mut crc, &mut rest);
        add_block::<2>(&mut crc, &mut rest);
    }
    crc
}

/// Moves the first `N` bytes into a checksum; false if there are fewer.
#[inline(always)]
fn add_block<const N: usize>(crc: &mut u16, bytes: &mut &[u8]) -> bool {
    let Some((block, rest)) = bytes.split_first_chunk::<N>() else {
        return false;
    };
    let carried = crc.to_be_bytes();
    (*crc, *bytes) = (0, rest);
    for (at, byte) in block.iter().enumerate() {
        let byte = byte ^ carried.get(at).unwrap_or(&0);
        *crc ^= CRC.table()[N - 1 - at][usize::from(byte)];
    }
    true
}

/// The part of a key that is hashed: the bytes between the first `{` and the next `}` if there are any.
#[inline]
fn hash_tag(key: &[u8]) -> &[u8] {
    // Most keys have no tag, and this compares 8 bytes at a time.
    let has_brace = |word: &[u8; 8]| word.iter().fold(false, |has, &byte| has | (byte == b'{'));
    if key.last_chunk().is_some_and(|last| !has_brace(last))
        && !key.as_chunks().0.iter().any(has_brace)
    {
        return key;
    }
    let Some(open) = key.iter().position(|&byte| byte == b'{') else {
        return key;
    };
    let rest = &key[open + 1..];
    match rest.iter().position(|&byte| byte == b'}') {
        None | Some(0) => key,
        Some(close) => &rest[..close],
    }
}

#[cfg(test)]
mod tests {
    use super::{CRC, Range, Slot, checksum};

    #[test]
    fn the_checksum_is_the_standard_one_at_every_length() {
        let bytes: Vec<u8> = (1..=80_u8).map(|byte| byte.wrapping_mul(157)).collect();
        for length in 0..=bytes.len() {
            assert_eq!(checksum(&bytes[..length]), CRC.checksum(&bytes[..length]));
        }
    }

    #[test]
    fn slots_match_the_specification() {
        // `CLUSTER KEYSLOT` of redis-server 7.0.15.
        for (key, slot) in [
            ("", 0),
            ("foo", 12_182),
            ("123456789", 12_739),
            ("somekey", 11_058),
        ] {
            assert_eq!(Slot::of(key.as_bytes()).number(), slot, "{key}");
        }
    }

    #[test]
    fn hash_tags_share_a_slot() {
        let user = Slot::of(b"user1000");
        assert_eq!(Slot::of(b"{user1000}.following"), user);
        assert_eq!(Slot::of(b"a{user1000}{other}"), user);
        assert_eq!(Slot::of(b"{user1000"), Slot::of(b"{user1000"));
        assert_ne!(Slot::of(b"foo{}{bar}"), Slot::of(b"bar"));
        assert_eq!(Slot::of(b"foo{{bar}}zap"), Slot::of(b"{bar"));
    }

    #[test]
    fn ranges_are_eight_slots() {
        assert_eq!(Range::of(b"foo").index(), 12_182 / 8);
        assert_eq!(Range::of_all_bytes(b"foo"), Range::of(b"foo"));
        assert_ne!(Range::of_all_bytes(b"{foo}1"), Range::of(b"{foo}1"));
        assert!(Range::from_index(2_047).is_some());
        assert!(Range::from_index(2_048).is_none());
    }
}
