//! Small files that a node reads and replaces: users and certificates.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use fulmar_node::host::Files;

use crate::system::System;

impl Files for System {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let mode = fs::metadata(path).map_or(0o600, |known| known.permissions().mode() & 0o777);
        let beside = beside(path);
        // One that a crash left may have other permissions.
        let _ = fs::remove_file(&beside);
        let mut options = fs::OpenOptions::new();
        options.write(true).create_new(true).mode(mode);
        let mut file = options.open(&beside)?;
        // The umask may have taken some away.
        _ = file.set_permissions(fs::Permissions::from_mode(mode));
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&beside, path)?;
        sync_directory_of(path)
    }

    fn modified(&self, path: &Path) -> Option<Duration> {
        // Unlike the time of modification, `mv` and `rsync -a` can't keep this one.
        let known = fs::metadata(path).ok()?;
        Some(Duration::new(
            known.ctime().try_into().ok()?,
            known.ctime_nsec().try_into().ok()?,
        ))
    }

    fn access_advice(&self, path: &Path, error: &io::Error) -> String {
        access_advice(path, error)
    }
}

/// Where a file is written before it replaces the one at `path`.
pub(super) fn beside(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    name.into()
}

/// Makes the name of a file durable.
pub(super) fn sync_directory_of(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|one| !one.as_os_str().is_empty());
    match fs::File::open(directory.unwrap_or_else(|| Path::new(".")))?.sync_all() {
        // Some file systems can't sync a directory.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

/// The command that lets this process use `path`, to be appended to the text of `error`. Empty if permissions are not
/// the cause.
pub fn access_advice(path: &Path, error: &io::Error) -> String {
    let (user, path) = (rustix::process::geteuid().as_raw(), path.display());
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            format!("; the server runs as user {user}: try `chown {user} {path}`")
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            format!("; {path} must be writable (with systemd: ReadWritePaths=)")
        }
        _ => String::new(),
    }
}
