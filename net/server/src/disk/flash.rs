//! Opens the file of the flash tier.

use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use fulmar_engine::flash::{BLOCK_BYTES, Header, HeaderError};
use fulmar_node::host::FlashFiles;
use rustix::fs::{FallocateFlags, FlockOperation, OFlags, fallocate, fcntl_setfl, flock, fstatvfs};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::System;

impl FlashFiles for System {
    fn open_flash(&self, path: &Path, new: Header) -> io::Result<(RawFd, Header)> {
        let (file, mut block) = (open_private(path)?, [0; BLOCK_BYTES]);
        let (found, len) = (
            file.read_at(&mut block, 0)
                .map(|_| Header::decode(&block))?,
            file.metadata()?.len(),
        );
        let header = match found {
            Ok(header) if header.file_bytes == new.file_bytes && len == new.file_bytes => header,
            Err(error @ HeaderError::Newer(_)) => {
                return Err(io::Error::other(format!(
                    "{error}; remove it to start without its values"
                )));
            }
            found => {
                create(&file, new)?;
                if len > 0 {
                    let why = found.map_or_else(
                        |error| error.to_string(),
                        |_| "its size has changed".to_owned(),
                    );
                    tracing::warn!("{} begins empty, since {why}", path.display());
                }
                new
            }
        };
        if fcntl_setfl(&file, OFlags::DIRECT).is_err() {
            tracing::warn!(
                "{} allows no direct I/O, so it takes memory in the page cache",
                path.display()
            );
        }
        Ok((self.flash_file.get_or_init(|| file).as_raw_fd(), header))
    }
}

fn open_private(path: &Path) -> io::Result<File> {
    path.parent()
        .filter(|directory| !directory.exists())
        .map(|directory| {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)
        })
        .transpose()?;
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(libc::O_NOFOLLOW)
        .open(path)?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK) {
        return Err(io::Error::other(
            "another server uses it; give each its own directory",
        ));
    }
    file.set_permissions(Permissions::from_mode(0o600))?;
    Ok(file)
}

/// Takes all its room at once, so that the disk can't become full under it.
fn create(file: &File, header: Header) -> io::Result<()> {
    let disk = fstatvfs(file)?;
    let room = (disk.f_bavail.saturating_mul(disk.f_frsize))
        .saturating_add(file.metadata()?.blocks() * 512)
        .min(getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX));
    if room < header.file_bytes {
        return Err(io::Error::other(format!(
            "there is room for only {} MiB; lower --flash-size",
            room >> 20
        )));
    }
    file.set_len(0)?;
    match fallocate(file, FallocateFlags::empty(), 0, header.file_bytes) {
        Err(Errno::OPNOTSUPP) => file.set_len(header.file_bytes)?,
        allocated => allocated.inspect_err(|_| _ = file.set_len(0))?,
    }
    file.write_all_at(&header.encode(), 0)?;
    file.sync_all()
}
