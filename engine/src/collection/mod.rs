//! Hashes, sets, sorted sets, lists and streams: their formats, and how they are read.
//!
//! All are sequences of [`Element`]s. A small one is `packed` into its item's value, and is an ordinary item to
//! the rest of the engine. A large one is a `tree` of chunks. `cache::editor` changes both.

mod element;
mod field_deadline;
mod packed;
pub(crate) mod tree;
mod view;

pub(crate) use element::score_of;
pub use element::{Element, Text, key_of_score};
pub(crate) use field_deadline::DEADLINE_BYTES;
pub use field_deadline::FieldDeadline;
pub(crate) use packed::{Found, Packed, PackedBuffer};
pub use view::{Collection, Direction};

/// The type of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectionType {
    /// Names with values.
    Hash,
    /// Names.
    Set,
    /// Names with scores, ordered by score and then by name. An element's value is the little-endian `f64`, never NaN.
    SortedSet,
    /// Names in the order that they are given; they may repeat.
    List,
    /// A list of records, whose meaning is the caller's.
    Stream,
}

impl CollectionType {
    /// All of them. Their places are stored and sent, so they never change.
    pub const ALL: [Self; 5] = [
        Self::Hash,
        Self::Set,
        Self::SortedSet,
        Self::List,
        Self::Stream,
    ];

    /// Whether its elements have positions and no names. Whatever is said of lists holds for these.
    #[inline]
    pub fn is_list(self) -> bool {
        matches!(self, Self::List | Self::Stream)
    }
}
