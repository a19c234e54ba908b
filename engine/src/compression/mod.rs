//! Compressed strings: LZ4 blocks that refer to a dictionary. `cache::compress` converts items.
//!
//! ```text
//! samples --train--> Dictionary --+--> Codebook   its tables for compressing, shared by all caches
//!                                 +--> Decoder    one cache's copy, in a slot that envelopes name
//! ```

mod decoders;
mod dictionary;
mod envelope;
mod lz4;

use std::borrow::Cow;
use std::sync::Arc;

pub(crate) use decoders::{Decoder, Decoders, Slot};
pub use dictionary::Dictionary;
pub(crate) use envelope::{Envelope, block_of};
pub use lz4::{Codebook, Compressor, Effort, shrinks_to};

/// A string in its compressed form.
#[derive(Clone, Debug)]
pub struct Compressed<'a> {
    /// What the block refers to.
    pub dictionary: &'a Arc<Dictionary>,
    /// How it was made.
    pub effort: Effort,
    /// The length of the string.
    pub len: usize,
    /// An LZ4 block.
    pub block: Cow<'a, [u8]>,
}
