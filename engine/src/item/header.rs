//! The meta word at the start of every chunk.
//!
//! ```text
//! bit   0 ..  7   item: key length; 255 = the length is in the long-key extension
//! bit   8 .. 19   item: value length, or with CHAIN the slab class in whose list it is
//! bit  20         item: ENCODED, a collection, a compressed string or a stub; with CHAIN and the class of nodes a tree
//! bit  21         item: in the class's main list (S3-FIFO)
//! bit   0 .. 21   segment: bytes of payload
//! bit  22 .. 23   kind: 0 free, 1 item, 2 segment, 3 zombie (laid out like an item)
//! bit  24         item: TTL extension, 12 bytes (deadline as u32)
//! bit  24         segment: a tree's node, with its format and its height in place of the payload
//! bit  25         item: TTL extension, 16 bytes (deadline as u64); together with bit 24 the item is hidden
//! bit  26         item: CHAIN, the value is a chain of segments
//! bit  27 .. 28   item: attributes: 0 none, 2 client flags, 1 also a version, 3 all
//! bit  29         item, zombie: leased
//! bit  29         segment: there was no memory to cut it to size
//! bit  30         item: its list has an age mark here
//! bit  30         segment: of a leased value
//! bit  31         item: used since it came to its place in the list (S3-FIFO)
//! bit  31         segment: uncommitted
//! ```

use crate::slab::ClassId;

const KIND_SHIFT: u32 = 22;
const VALUE_SHIFT: u32 = 8;
const VALUE_MASK: u32 = (1 << 12) - 1;
const KEY_MASK: u32 = 0xFF;
const PAYLOAD_MASK: u32 = (1 << KIND_SHIFT) - 1;

/// The kind of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Not in use.
    Free,
    /// In the index.
    Item,
    /// Part of a long value.
    Segment,
    /// An item that left the index while it was leased.
    Zombie,
}

/// The word. Its meaning depends on the kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta(pub(crate) u32);

impl Meta {
    /// A free chunk.
    pub(crate) const FREE: Self = Self(0);
    /// Key length that stands for "see the long-key extension".
    pub(crate) const KEY_ESCAPE: usize = 255;

    pub(crate) const ENCODED: u32 = 1 << 20;
    pub(crate) const MAIN: u32 = 1 << 21;
    const NODE: u32 = 1 << 24;
    pub(crate) const TTL_NEAR: u32 = 1 << 24;
    pub(crate) const TTL_FAR: u32 = 1 << 25;
    pub(crate) const TTL: u32 = Self::TTL_NEAR | Self::TTL_FAR;
    pub(crate) const HIDDEN: u32 = Self::TTL;
    pub(crate) const CHAIN: u32 = 1 << 26;
    pub(crate) const VERSION: u32 = 1 << 27;
    pub(crate) const CLIENT_FLAGS: u32 = 1 << 28;
    pub(crate) const ATTRIBUTES: u32 = Self::VERSION | Self::CLIENT_FLAGS;
    pub(crate) const LEASED: u32 = 1 << 29;
    pub(crate) const UNCUT: u32 = 1 << 29;
    pub(crate) const MARKED: u32 = 1 << 30;
    pub(crate) const SEGMENT_LEASED: u32 = 1 << 30;
    pub(crate) const USED: u32 = 1 << 31;
    pub(crate) const UNCOMMITTED: u32 = 1 << 31;
    /// An item's S3-FIFO flags.
    pub(crate) const FIFO_FLAGS: u32 = Self::MAIN | Self::USED;
    /// The flags that an item keeps when it is overwritten in place.
    pub(crate) const KEPT: u32 = Self::MARKED | Self::FIFO_FLAGS;

    /// An item's word. `flags` are those above; `value_field` is the value's length, or the class.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "both are asserted to fit their fields"
    )]
    pub(crate) fn item(key_len: usize, value_field: usize, flags: u32) -> Self {
        debug_assert!(value_field <= VALUE_MASK as usize);
        let key = key_len.min(Self::KEY_ESCAPE) as u32;
        Self(key | (value_field as u32) << VALUE_SHIFT | 1 << KIND_SHIFT | flags)
    }

    /// A segment with this much payload.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "a segment is at most a page"
    )]
    pub(crate) fn segment(payload_bytes: usize) -> Self {
        debug_assert!(payload_bytes <= PAYLOAD_MASK as usize);
        Self(payload_bytes as u32 | 2 << KIND_SHIFT)
    }

    /// A tree's node. A leaf has the height 0.
    pub(crate) fn node(format: u8, height: u8) -> Self {
        Self::segment(u16::from_le_bytes([format, height]).into()).with(Self::NODE)
    }

    #[inline]
    pub(crate) fn is_node(self) -> bool {
        self.kind() == Kind::Segment && self.has(Self::NODE)
    }

    #[inline]
    pub(crate) const fn node_format(self) -> u8 {
        self.0.to_le_bytes()[0]
    }

    #[inline]
    pub(crate) const fn node_height(self) -> u8 {
        self.0.to_le_bytes()[1]
    }

    /// Whether an item is not [fresh](crate::Freshness).
    #[inline]
    pub(crate) const fn is_hidden(self) -> bool {
        self.0 & Self::TTL == Self::HIDDEN
    }

    /// Whether an item's value is a tree.
    #[inline]
    pub(crate) const fn is_tree(self) -> bool {
        self.has(Self::CHAIN)
            && self.has(Self::ENCODED)
            && self.value_field() == ClassId::NODE.index()
    }

    #[inline]
    pub(crate) const fn kind(self) -> Kind {
        match (self.0 >> KIND_SHIFT) & 3 {
            0 => Kind::Free,
            1 => Kind::Item,
            2 => Kind::Segment,
            _ => Kind::Zombie,
        }
    }

    /// The same item as a zombie.
    pub(crate) const fn into_zombie(self) -> Self {
        Self(self.0 | 3 << KIND_SHIFT)
    }

    /// Whether one of these flags is set.
    #[inline]
    pub(crate) const fn has(self, flags: u32) -> bool {
        self.0 & flags != 0
    }

    /// With these flags set.
    #[inline]
    pub(crate) const fn with(self, flags: u32) -> Self {
        Self(self.0 | flags)
    }

    /// With these flags cleared.
    #[inline]
    pub(crate) const fn without(self, flags: u32) -> Self {
        Self(self.0 & !flags)
    }

    /// The key length, unless it is `KEY_ESCAPE`.
    #[inline]
    pub(crate) const fn key_field(self) -> usize {
        (self.0 & KEY_MASK) as usize
    }

    /// The value length, or the class.
    #[inline]
    pub(crate) const fn value_field(self) -> usize {
        ((self.0 >> VALUE_SHIFT) & VALUE_MASK) as usize
    }

    /// With another value length or class.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "asserted to fit the field")]
    pub(crate) fn with_value_field(self, value_field: usize) -> Self {
        debug_assert!(value_field <= VALUE_MASK as usize);
        Self(self.0 & !(VALUE_MASK << VALUE_SHIFT) | (value_field as u32) << VALUE_SHIFT)
    }

    /// A segment's payload in bytes.
    #[inline]
    pub(crate) const fn payload_bytes(self) -> usize {
        (self.0 & PAYLOAD_MASK) as usize
    }

    /// With another payload length.
    #[expect(clippy::cast_possible_truncation, reason = "asserted to fit the field")]
    pub(crate) fn with_payload_bytes(self, payload_bytes: usize) -> Self {
        debug_assert!(payload_bytes <= PAYLOAD_MASK as usize);
        Self(self.0 & !PAYLOAD_MASK | payload_bytes as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::{Kind, Meta};

    #[test]
    fn fields_do_not_disturb_each_other() {
        for (key_len, value_len) in [(0, 0), (254, 0), (0, 4_095), (254, 4_095), (7, 4000)] {
            for flags in [
                0,
                Meta::TTL_NEAR,
                Meta::TTL_FAR | Meta::CHAIN,
                Meta::FIFO_FLAGS,
            ] {
                let meta = Meta::item(key_len, value_len, flags);
                assert_eq!(meta.kind(), Kind::Item);
                assert_eq!(meta.key_field(), key_len);
                assert_eq!(meta.value_field(), value_len);
                assert_eq!(meta.has(Meta::TTL), flags & Meta::TTL != 0);
                assert_eq!(meta.with_value_field(5).with_value_field(value_len), meta);
                assert_eq!(meta.with(Meta::MARKED).without(Meta::MARKED), meta);
                assert_eq!(meta.into_zombie().kind(), Kind::Zombie);
                assert_eq!(meta.into_zombie().key_field(), key_len);
            }
        }
    }

    #[test]
    fn long_keys_escape() {
        assert_eq!(Meta::item(255, 0, 0).key_field(), Meta::KEY_ESCAPE);
        assert_eq!(Meta::item(16_383, 0, 0).key_field(), Meta::KEY_ESCAPE);
    }

    #[test]
    fn segment_holds_a_page() {
        let meta = Meta::segment(65_524).with(Meta::UNCOMMITTED);
        assert_eq!(meta.kind(), Kind::Segment);
        assert_eq!(meta.payload_bytes(), 65_524);
        assert_eq!(meta.with_payload_bytes(3).payload_bytes(), 3);
        assert!(meta.with_payload_bytes(3).has(Meta::UNCOMMITTED));
    }
}
