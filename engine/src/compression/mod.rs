//! Compressed strings: LZ4 blocks that refer to a dictionary. `cache::compress` converts items.
//!
//! ```text
//! samples --train--> Dictionary --+--> Codebook   its tables for compressing, shared by all caches
//!                                 +--> Decoder    one cache's copy, in a slot that envelopes name
//! ```

mod decoders;
mod dictionary;
mod encoder;
mod envelope;
mod lz4;

use std::borrow::Cow;
use std::sync::Arc;

pub(crate) use decoders::{Decoder, Decoders, Slot};
pub use dictionary::Dictionary;
pub(crate) use envelope::{Envelope, block_of};
pub use lz4::{Codebook, Compressor, Effort, shrinks_to};
pub(crate) use lz4::{compress_within, decompress};

/// A string in its compressed form.
#[derive(Clone, Debug)]
pub struct Compressed<'a> {
    /// What the block refers to.
    pub dictionary: Cow<'a, Arc<Dictionary>>,
    /// How it was made.
    pub effort: Effort,
    /// The length of the string.
    pub len: usize,
    /// An LZ4 block.
    pub block: Cow<'a, [u8]>,
}

impl Compressed<'_> {
    /// A copy that outlives its item.
    pub fn into_owned(self) -> Compressed<'static> {
        Compressed {
            dictionary: Cow::Owned(self.dictionary.into_owned()),
            effort: self.effort,
            len: self.len,
            block: Cow::Owned(self.block.into_owned()),
        }
    }
}
