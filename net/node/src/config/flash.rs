//! The flash tier's part of the configuration.

use std::path::PathBuf;

/// The name of the file in its directory.
pub const FLASH_FILE: &str = "cache.flash";

/// Where cold strings go.
#[derive(Clone, Debug)]
pub struct FlashConfig {
    /// The directory of the file.
    pub directory: PathBuf,
    /// The file is never longer.
    pub bytes_max: u64,
    /// The most bytes that are written in a second, on average.
    pub write_limit: Option<u64>,
}

impl FlashConfig {
    /// The file.
    pub fn file(&self) -> PathBuf {
        self.directory.join(FLASH_FILE)
    }
}
