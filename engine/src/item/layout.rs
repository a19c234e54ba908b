//! Where the parts of an item lie inside its chunk.
//!
//! ```text
//! byte  0      4          8      12
//!       meta | previous | next | TTL 12 or 16 | chain 28 | attributes 4, 12 or 28
//!            | long key 4 | key | value
//!
//! TTL:      wheel previous | wheel next | deadline u32 (ms modulo 2^32), or u64 in two words
//! chain:    first segment | last segment | value length u32 | stamp 16
//!           of a tree: root | root of the index | number of elements u32 | stamp 16
//! attributes: client flags u32 | version u64 | end of the lock u64 | ms of its freshness u32
//!           | freshness 3 bits, second of the last read + 1 above them
//! long key: key length u32
//!
//! segment:  meta | previous | next | payload
//! ```
//! Extensions are there only when flagged. A 16 B key with a 32 B value takes 12 + 48 = 60 bytes,
//! 72 with a deadline less than 24 days away.

use crate::attributes::{Attributes, Freshness, Version};
use crate::item::header::{Kind, Meta};
use crate::slab::{Handle, Slab};
use crate::time::Time;

/// Bytes before a segment's payload.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 12;

const HEADER_BYTES: u8 = 12;
const TTL_AT: usize = HEADER_BYTES as usize;
const TTL_NEAR_BYTES: u8 = 12;
const TTL_FAR_BYTES: u8 = 16;
const CHAIN_BYTES: u8 = 28;
const STAMP_AT: usize = 12;
const STAMP_BYTES: usize = 16;
/// By the two bits of [`Meta::ATTRIBUTES`].
const ATTRIBUTES_BYTES: [u8; 4] = [0, 12, 4, 28];
const FRESHNESS_BITS: u32 = 3;
const LONG_KEY_BYTES: usize = 4;

const FLAGS_SHIFT: u32 = 24;
const TTL_BYTES: [u8; 4] = [0, TTL_NEAR_BYTES, TTL_FAR_BYTES, TTL_FAR_BYTES];
const KEY_AT: [u8; 32] = build_key_at();

const fn build_key_at() -> [u8; 32] {
    let mut table = [0; 32];
    let mut flags = 0;
    while flags < 32u32 {
        let meta = flags << FLAGS_SHIFT;
        let mut at = HEADER_BYTES + TTL_BYTES[(flags & 3) as usize];
        if meta & Meta::CHAIN != 0 {
            at += CHAIN_BYTES;
        }
        table[flags as usize] = at + ATTRIBUTES_BYTES[(flags >> 3) as usize];
        flags += 1;
    }
    table
}

/// How a deadline is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TtlForm {
    /// Not at all.
    None,
    /// As 32 bits, unambiguous because it lies less than 2^32 ms after the wheel's time.
    Near,
    /// As 64 bits.
    Far,
}

impl TtlForm {
    /// The flag that says so.
    pub(crate) const fn flag(self) -> u32 {
        match self {
            Self::None => 0,
            Self::Near => Meta::TTL_NEAR,
            Self::Far => Meta::TTL_FAR,
        }
    }
}

/// Offsets and sizes of one item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The extension flags this was made from.
    pub(crate) flags: u32,
    /// Where the key starts.
    pub(crate) key_at: usize,
    /// Length of the key.
    pub(crate) key_len: usize,
    /// Length of the value in this chunk: 0 if it is a chain.
    pub(crate) inline_len: usize,
}

impl Layout {
    /// The flags that say what the chunk has.
    pub(crate) const EXTENSIONS: u32 = Meta::ENCODED | Meta::TTL | Meta::CHAIN | Meta::ATTRIBUTES;

    /// The layout of an item with these extensions.
    #[inline]
    pub(crate) fn new(key_len: usize, inline_len: usize, extensions: u32) -> Self {
        let long = if key_len >= Meta::KEY_ESCAPE {
            LONG_KEY_BYTES
        } else {
            0
        };
        let key_at = usize::from(KEY_AT[((extensions >> FLAGS_SHIFT) & 31) as usize]) + long;
        Self {
            flags: extensions & Self::EXTENSIONS,
            key_at,
            key_len,
            inline_len,
        }
    }

    /// The layout of the item at `handle`, whose meta word is `meta`.
    #[inline(always)]
    pub(crate) fn of(slab: &Slab, handle: Handle, meta: Meta) -> Self {
        let key_at = usize::from(KEY_AT[((meta.0 >> FLAGS_SHIFT) & 31) as usize]);
        let inline_len = if meta.has(Meta::CHAIN) {
            0
        } else {
            meta.value_field()
        };
        let flags = meta.0 & Self::EXTENSIONS;
        if meta.key_field() == Meta::KEY_ESCAPE {
            let key_len = slab.word(handle, key_at) as usize;
            Self {
                flags,
                key_at: key_at + LONG_KEY_BYTES,
                key_len,
                inline_len,
            }
        } else {
            Self {
                flags,
                key_at,
                key_len: meta.key_field(),
                inline_len,
            }
        }
    }

    /// Where the inline value starts.
    #[inline]
    pub(crate) const fn value_at(&self) -> usize {
        self.key_at + self.key_len
    }

    /// Bytes in the chunk.
    #[inline]
    pub(crate) const fn bytes(&self) -> usize {
        self.value_at() + self.inline_len
    }

    /// Writes what the layout itself needs in the chunk, besides the meta word.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "keys are at most 16 KiB")]
    pub(crate) fn write_key(&self, slab: &mut Slab, handle: Handle, key: &[u8]) {
        debug_assert!(key.len() == self.key_len);
        if self.key_len >= Meta::KEY_ESCAPE {
            slab.set_word(handle, self.key_at - LONG_KEY_BYTES, self.key_len as u32);
        }
        slab.bytes_mut(handle, self.key_at, self.key_len)
            .copy_from_slice(key);
    }
}

/// The segments of a long value: the ends of their chain, and their payload in all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Segments {
    pub(crate) first: Handle,
    pub(crate) last: Handle,
    pub(crate) len: usize,
}

impl Segments {
    /// The chain of an empty value.
    pub(crate) const NONE: Self = Self {
        first: Handle::NONE,
        last: Handle::NONE,
        len: 0,
    };
}

/// The segment behind this one. The last one's link is its item, or nothing while it has none.
#[inline]
pub(crate) fn segment_after(slab: &Slab, segment: Handle) -> Option<Handle> {
    let next = slab.next(segment).some()?;
    slab.prefetch_onwards(segment, next);
    (slab.meta(next).kind() == Kind::Segment).then_some(next)
}

/// The key of the item at a handle.
#[inline(always)]
pub(crate) fn key_of(slab: &Slab, handle: Handle) -> &[u8] {
    let layout = Layout::of(slab, handle, slab.meta(handle));
    slab.bytes(handle, layout.key_at, layout.key_len)
}

/// Access to the extensions of the item at a handle. The meta word says which are there.
pub(crate) struct Extensions;

impl Extensions {
    /// The wheel's back link.
    #[inline]
    pub(crate) fn wheel_previous(slab: &Slab, handle: Handle) -> Handle {
        Handle(slab.word(handle, TTL_AT))
    }

    pub(crate) fn set_wheel_previous(slab: &mut Slab, handle: Handle, to: Handle) {
        slab.set_word(handle, TTL_AT, to.0);
    }

    /// The wheel's forward link.
    #[inline]
    pub(crate) fn wheel_next(slab: &Slab, handle: Handle) -> Handle {
        Handle(slab.word(handle, TTL_AT + 4))
    }

    pub(crate) fn set_wheel_next(slab: &mut Slab, handle: Handle, to: Handle) {
        slab.set_word(handle, TTL_AT + 4, to.0);
    }

    /// The deadline in ms. `base_ms` is the wheel's time: at or before every stored deadline.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "arithmetic modulo 2^32")]
    pub(crate) fn deadline_ms(slab: &Slab, handle: Handle, meta: Meta, base_ms: u64) -> u64 {
        let low = slab.word(handle, TTL_AT + 8);
        if meta.has(Meta::TTL_FAR) {
            u64::from(low) | u64::from(slab.word(handle, TTL_AT + 12)) << 32
        } else {
            base_ms + u64::from(low.wrapping_sub(base_ms as u32))
        }
    }

    /// Stores a deadline in the form that `meta` says.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "split into words, or modulo 2^32"
    )]
    pub(crate) fn set_deadline_ms(slab: &mut Slab, handle: Handle, meta: Meta, deadline_ms: u64) {
        slab.set_word(handle, TTL_AT + 8, deadline_ms as u32);
        if meta.has(Meta::TTL_FAR) {
            slab.set_word(handle, TTL_AT + 12, (deadline_ms >> 32) as u32);
        }
    }

    #[inline]
    pub(crate) fn chain(slab: &Slab, handle: Handle, meta: Meta) -> Segments {
        let at = Self::chain_at(meta);
        Segments {
            first: Handle(slab.word(handle, at)),
            last: Handle(slab.word(handle, at + 4)),
            len: slab.word(handle, at + 8) as usize,
        }
    }

    /// The segments of a long string; none for any other value.
    #[inline]
    pub(crate) fn segments(slab: &Slab, handle: Handle, meta: Meta) -> Segments {
        match meta.has(Meta::CHAIN) && !meta.is_tree() {
            true => Self::chain(slab, handle, meta),
            false => Segments::NONE,
        }
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "values are at most 512 MiB"
    )]
    pub(crate) fn set_chain(slab: &mut Slab, handle: Handle, meta: Meta, chain: Segments) {
        let at = Self::chain_at(meta);
        slab.set_word(handle, at, chain.first.0);
        slab.set_word(handle, at + 4, chain.last.0);
        slab.set_word(handle, at + 8, chain.len as u32);
    }

    /// The stamp of a long value; 0 if it has none.
    pub(crate) fn stamp(slab: &Slab, handle: Handle, meta: Meta) -> u128 {
        let bytes = slab.bytes(handle, Self::chain_at(meta) + STAMP_AT, STAMP_BYTES);
        u128::from_le_bytes(bytes.try_into().expect("16 bytes"))
    }

    pub(crate) fn set_stamp(slab: &mut Slab, handle: Handle, meta: Meta, stamp: u128) {
        slab.bytes_mut(handle, Self::chain_at(meta) + STAMP_AT, STAMP_BYTES)
            .copy_from_slice(&stamp.to_le_bytes());
    }

    #[inline]
    pub(crate) fn client_flags(slab: &Slab, handle: Handle, meta: Meta) -> u32 {
        match meta.has(Meta::ATTRIBUTES) {
            true => slab.word(handle, Self::attributes_at(meta)),
            false => 0,
        }
    }

    #[inline]
    pub(crate) fn attributes(slab: &Slab, handle: Handle, meta: Meta) -> Attributes {
        let mut all = Attributes::with_flags(Self::client_flags(slab, handle, meta));
        if !meta.has(Meta::VERSION) {
            return all;
        }
        let word = |index: usize| slab.word(handle, Self::attributes_at(meta) + 4 * index);
        let number = |index| {
            Some(u64::from(word(index)) | u64::from(word(index + 1)) << 32)
                .filter(|&number| number > 0)
        };
        all.version = number(1).map(Version);
        if meta.has(Meta::CLIENT_FLAGS) {
            let code = word(6).to_le_bytes()[0] % (1 << FRESHNESS_BITS);
            let second = u64::from(word(6) >> FRESHNESS_BITS).checked_sub(1);
            all.locked_until = number(3).map(Time);
            all.freshness = Freshness::from_numbers(code, word(5)).expect("it was stored");
            all.read_at = second.map(|second| Time(second * 1_000));
        }
        all
    }

    /// Stores those for which `meta` says that there is room.
    #[inline]
    #[expect(
        clippy::cast_possible_truncation,
        reason = "split into words; seconds wrap after 17 years"
    )]
    pub(crate) fn set_attributes(slab: &mut Slab, handle: Handle, meta: Meta, all: &Attributes) {
        if !meta.has(Meta::ATTRIBUTES) {
            return;
        }
        let at = Self::attributes_at(meta);
        let mut set = |index: usize, word| slab.set_word(handle, at + 4 * index, word);
        set(0, all.client_flags);
        if !meta.has(Meta::VERSION) {
            return;
        }
        let version = all.version.map_or(0, |version| version.0);
        set(1, version as u32);
        set(2, (version >> 32) as u32);
        if meta.has(Meta::CLIENT_FLAGS) {
            let (lock_ms, (code, ms)) = (
                all.locked_until.map_or(0, |at| at.0),
                all.freshness.to_numbers(),
            );
            let second = all.read_at.map_or(0, |at| at.0 / 1_000 + 1) as u32;
            set(3, lock_ms as u32);
            set(4, (lock_ms >> 32) as u32);
            set(5, ms);
            set(6, second << FRESHNESS_BITS | u32::from(code));
        }
    }

    #[inline]
    fn attributes_at(meta: Meta) -> usize {
        let before = meta.0 & (Meta::TTL | Meta::CHAIN);
        usize::from(KEY_AT[(before >> FLAGS_SHIFT) as usize])
    }

    #[inline]
    fn chain_at(meta: Meta) -> usize {
        debug_assert!(meta.has(Meta::CHAIN));
        TTL_AT + usize::from(TTL_BYTES[((meta.0 >> FLAGS_SHIFT) & 3) as usize])
    }
}

#[cfg(test)]
mod tests {
    use super::{Extensions, Layout, Segments};
    use crate::attributes::{Attributes, Version};
    use crate::item::header::Meta;
    use crate::slab::{ClassId, Handle, Slab};

    #[test]
    fn budgeted_sizes_hold() {
        assert_eq!(Layout::new(16, 32, 0).bytes(), 60);
        assert_eq!(Layout::new(16, 32, Meta::TTL_NEAR).bytes(), 72);
        assert_eq!(Layout::new(16, 32, Meta::TTL_FAR).bytes(), 76);
        assert_eq!(Layout::new(255, 0, 0).bytes(), 12 + 4 + 255);
    }

    #[test]
    fn what_is_written_is_read_back() {
        for key_len in [0, 1, 254, 255, 256, 4000] {
            for flags in [
                0,
                Meta::TTL_NEAR,
                Meta::TTL_FAR,
                Meta::TTL_FAR | Meta::CHAIN,
                Meta::VERSION,
                Meta::VERSION | Meta::TTL_NEAR,
                Meta::VERSION | Meta::TTL_NEAR | Meta::CHAIN,
                Meta::VERSION | Meta::TTL_FAR | Meta::CHAIN,
            ] {
                let mut slab = Slab::new(1).expect("address space");
                let handle = slab
                    .allocate(ClassId::SEGMENT_LARGE.into())
                    .expect("a page");
                let chain = Segments {
                    first: handle,
                    last: Handle(9),
                    len: 77,
                };
                let layout = Layout::new(key_len, 0, flags);
                let meta = Meta::item(key_len, 0, flags);
                slab.set_meta(handle, meta);
                let key = vec![b'k'; key_len];
                layout.write_key(&mut slab, handle, &key);
                if meta.has(Meta::TTL) {
                    Extensions::set_deadline_ms(&mut slab, handle, meta, (7 << 32) + 5);
                    let base_ms = (7 << 32) - 1;
                    let deadline = Extensions::deadline_ms(&slab, handle, meta, base_ms);
                    assert_eq!(deadline, (7 << 32) + 5);
                }
                if meta.has(Meta::CHAIN) {
                    Extensions::set_chain(&mut slab, handle, meta, chain);
                    assert_eq!(Extensions::chain(&slab, handle, meta), chain);
                }
                let attributes = Attributes {
                    version: meta
                        .has(Meta::VERSION)
                        .then_some(Version(0x0102_0304_0506_0708)),
                    ..Attributes::NONE
                };
                Extensions::set_attributes(&mut slab, handle, meta, &attributes);
                assert_eq!(Extensions::attributes(&slab, handle, meta), attributes);
                if meta.has(Meta::CHAIN) {
                    assert_eq!(Extensions::chain(&slab, handle, meta), chain);
                }
                assert_eq!(Layout::of(&slab, handle, meta), layout);
                assert_eq!(slab.bytes(handle, layout.key_at, key_len), &key[..]);
            }
        }
    }
}
