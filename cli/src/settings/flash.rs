//! The settings of the flash tier.

use fulmar_server::FlashConfig;

use super::{Settings, SettingsError};
use crate::size::Size;

const SIZE_MIN: Size = Size(16 << 20);

impl Settings {
    /// An empty directory name turns it off.
    pub(super) fn flash_config(&self) -> Result<Option<FlashConfig>, SettingsError> {
        match (&self.flash_dir, self.flash_size) {
            (None, None) if self.flash_write_limit.is_none() => Ok(None),
            (None, _) => Err(SettingsError::NoFlashDirectory),
            (Some(directory), _) if directory.as_os_str().is_empty() => Ok(None),
            (Some(directory), Some(size)) if size.0 >= SIZE_MIN.0 => Ok(Some(FlashConfig {
                directory: std::path::absolute(directory).unwrap_or_else(|_| directory.clone()),
                bytes_max: size.0,
                write_limit: self
                    .flash_write_limit
                    .map(|size| size.0)
                    .filter(|&bytes| bytes > 0),
            })),
            (Some(_), _) => Err(SettingsError::FlashSize(SIZE_MIN)),
        }
    }
}
