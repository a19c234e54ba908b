//! The flash file beside a snapshot.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use fulmar_server::FLASH_FILE;
use fulmar_server::flash::{BLOCK_BYTES, Header, Location};

pub(super) struct FlashFile {
    file: File,
    pub(super) header: Header,
}

impl FlashFile {
    /// `None` unless it can be read, and has this id.
    pub(super) fn beside(snapshot: &Path, id: u64) -> Option<Self> {
        let (file, mut block) = (
            File::open(snapshot.with_file_name(FLASH_FILE)).ok()?,
            [0; BLOCK_BYTES],
        );
        file.read_exact_at(&mut block, 0).ok()?;
        Some(Self {
            header: Header::decode(&block)
                .ok()
                .filter(|header| header.id == id)?,
            file,
        })
    }

    pub(super) fn read(&self, location: &Location) -> Option<Vec<u8>> {
        let (position, len) = location.blocks();
        let mut blocks = vec![0; len];
        self.file
            .read_exact_at(&mut blocks, self.header.offset_of(position))
            .ok()?;
        location.decode(&blocks).map(Vec::from)
    }
}
