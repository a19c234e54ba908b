//! The file of the flash tier.

use std::io;
use std::path::Path;
use std::sync::Arc;

use fulmar_engine::flash::{Aligned, Header, Segment};

use super::Descriptor;

/// Opens that file.
pub trait FlashFiles {
    /// Opens it for as long as the host exists. Unless it has a valid header and the length of `new`, it is made anew with that one.
    ///
    /// # Errors
    /// It can't be used.
    fn open_flash(&self, path: &Path, new: Header) -> io::Result<(Descriptor, Header)>;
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
