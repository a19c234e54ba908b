//! Opens and syncs the file of the flash tier.

use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use fulmar_engine::flash::{Aligned, BLOCK_BYTES, Header, HeaderError};
use fulmar_node::host::FlashFiles;
use rustix::fs::{
    FallocateFlags, FlockOperation, IFlags, OFlags, fallocate, fcntl_setfl, flock, fstatfs,
    fstatvfs, ioctl_getflags, ioctl_setflags,
};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::System;

/// Reads wait while the file is cut, so that goes in steps.
const CUT_BYTES: u64 = 16 << 20;

impl FlashFiles for System {
    fn open_flash(&self, path: &Path, new: &Header) -> io::Result<(RawFd, Header)> {
        let (file, mut block) = (open_private(path)?, [0; BLOCK_BYTES]);
        let (found, len) = (
            file.read_at(&mut block, 0)
                .map(|_| Header::decode(&block))?,
            file.metadata()?.len(),
        );
        let header = match found {
            Ok(header) if len >= header.file_bytes => {
                extend(&file, len, new.file_bytes)?;
                header
            }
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
                        |_| "it has been cut short".to_owned(),
                    );
                    tracing::warn!("{} begins empty, since {why}", path.display());
                }
                new.clone()
            }
        };
        if is_copied_on_write(&file) {
            tracing::warn!(
                "{} is a copy-on-write file, so it can fill its disk; remove it, and the next start creates it without copy-on-write",
                path.display()
            );
        }
        if fcntl_setfl(&file, OFlags::DIRECT).is_err() {
            tracing::warn!(
                "{} allows no direct I/O, so it takes memory in the page cache",
                path.display()
            );
        }
        Ok((self.flash_file.get_or_init(|| file).as_raw_fd(), header))
    }

    fn sync_flash(&self, header: &Header) -> io::Result<()> {
        let (file, mut block) = (
            self.flash_file.get().ok_or(io::ErrorKind::NotFound)?,
            Aligned::new(BLOCK_BYTES),
        );
        block.copy_from_slice(&header.encode());
        file.write_all_at(&block, 0)?;
        file.sync_data()?;
        let len = file.metadata()?.len();
        if !header.has_surplus() && len > header.file_bytes {
            for steps in (0..(len - header.file_bytes).div_ceil(CUT_BYTES)).rev() {
                file.set_len(header.file_bytes + steps * CUT_BYTES)?;
            }
            tracing::info!(
                bytes = header.file_bytes,
                "the flash file has shrunk to --flash-size"
            );
        }
        Ok(())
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

fn create(file: &File, header: &Header) -> io::Result<()> {
    file.set_len(0)?;
    // Only an empty file takes this flag. Without it, btrfs needs new room for each overwrite.
    if is_copied_on_write(file) {
        let _ = ioctl_getflags(file).and_then(|flags| {
            ioctl_setflags(file, flags.difference(IFlags::COMPRESSED) | IFlags::NOCOW)
        });
    }
    extend(file, 0, header.file_bytes)?;
    file.write_all_at(&header.encode(), 0)?;
    file.sync_all()
}

fn is_copied_on_write(file: &File) -> bool {
    fstatfs(file).is_ok_and(|system| i128::from(system.f_type) == libc::BTRFS_SUPER_MAGIC.into())
        && !ioctl_getflags(file).is_ok_and(|flags| flags.contains(IFlags::NOCOW))
}

/// Takes all its room at once, so that the disk can't become full under it.
fn extend(file: &File, len: u64, new_len: u64) -> io::Result<()> {
    if new_len <= len {
        return Ok(());
    }
    let disk = fstatvfs(file)?;
    let room = (disk.f_bavail.saturating_mul(disk.f_frsize))
        .saturating_add(len)
        .min(getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX));
    if room < new_len {
        return Err(io::Error::other(format!(
            "there is room for only {} MiB; lower --flash-size",
            room >> 20
        )));
    }
    match fallocate(file, FallocateFlags::empty(), len, new_len - len) {
        Err(Errno::OPNOTSUPP) => file.set_len(new_len),
        allocated => Ok(allocated.inspect_err(|_| _ = file.set_len(len))?),
    }
}
