//! The file of the flash tier.

use std::io;
use std::path::Path;
use std::sync::Arc;

use fulmar_engine::flash::{Aligned, Header, Segment};

use super::Descriptor;

/// Opens and syncs that file.
pub trait FlashFiles {
    /// Opens it for as long as the host exists. It gets at least the length of `new`, and that header unless it has a valid one.
    ///
    /// # Errors
    /// It can't be used.
    fn open_flash(&self, path: &Path, new: &Header) -> io::Result<(Descriptor, Header)>;

    /// Writes its header, makes it durable, and then cuts off what the header no longer needs. This blocks.
    ///
    /// # Errors
    /// The disk has failed.
    fn sync_flash(&self, header: &Header) -> io::Result<()>;
}

/// The memory of one operation on it.
pub enum DiskIo {
    /// It is filled.
    Read(Aligned),
    /// Its blocks are written.
    Write(Arc<Segment>),
}

impl DiskIo {
    /// All of these must be transferred.
    pub fn blocks(&self) -> &[u8] {
        match self {
            Self::Read(buffer) => buffer,
            Self::Write(segment) => segment.blocks(),
        }
    }
}
