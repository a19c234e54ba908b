//! Memory: one arena cut into pages, pages cut into chunks of a slab class.
//!
//! This module allocates and frees chunks and gives typed access to their bytes. It knows nothing of
//! eviction, nor whether anyone still needs a chunk.

mod bin;
mod classes;
mod handle;
mod lines;
mod pages;
mod region;
mod store;

pub(crate) use bin::Bin;
pub(crate) use classes::{CLASSES_COUNT, ClassId};
pub(crate) use handle::Handle;
pub(crate) use lines::{LINE_BYTES, LineId, PAGE_LINES};
pub(crate) use pages::BINS_BYTES;
#[cfg(test)]
pub(crate) use region::HUGE_PAGE_BYTES;
pub(crate) use region::Plain;
pub use region::{Populate, Span};
pub(crate) use store::{PAGE_TABLE_ENTRY_BYTES, Slab};
