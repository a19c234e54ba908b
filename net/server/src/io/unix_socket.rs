//! The Unix socket for clients on this machine, and its file.

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use fulmar_node::UnixSocket;
use rustix::fs::{Mode, OFlags};
use socket2::{Domain, SockAddr, Socket, Type};

/// The most connections that wait to be accepted; `net.core.somaxconn` limits it, too.
const BACKLOG: i32 = 4_096;
/// The longest path that an address of a Unix socket can have.
const PATH_BYTES_MAX: usize = 107;
/// How long the socket of a killed process may still answer, until the kernel has removed its io_uring.
const TAKEN_WAIT: Duration = Duration::from_millis(500);
const TAKEN_PAUSE: Duration = Duration::from_millis(10);

/// Why the server can't listen on a Unix socket. No file was changed.
#[expect(missing_docs, reason = "the texts say what they mean")]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UnixSocketError {
    #[error("--unix-socket {path}: the path must be at most {PATH_BYTES_MAX} bytes", path = .0.display())]
    TooLong(PathBuf),
    #[error("--unix-socket {path}: in use by another process", path = .0.display())]
    InUse(PathBuf),
    #[error(
        "--unix-socket {path}: the file exists and is not a socket; remove it or choose another path",
        path = .0.display()
    )]
    NoSocket(PathBuf),
    #[error("--unix-socket {path}: {error}", path = path.display())]
    File { path: PathBuf, error: io::Error },
}

/// The file of a listening socket. It is removed when this is dropped, unless another file has replaced it.
#[derive(Debug)]
pub(crate) struct SocketFile {
    path: PathBuf,
    /// Keeps the inode number from being reused.
    inode: File,
}

/// Listens on a Unix socket. The file of a killed server is replaced.
///
/// # Errors
/// See [`UnixSocketError`].
pub(crate) fn listen(config: &UnixSocket) -> Result<(OwnedFd, SocketFile), UnixSocketError> {
    let path = &config.path;
    if path.as_os_str().len() > PATH_BYTES_MAX {
        return Err(UnixSocketError::TooLong(path.clone()));
    }
    let refuse = |error| UnixSocketError::File {
        path: path.clone(),
        error,
    };
    match fs::symlink_metadata(path) {
        Ok(found) if !found.file_type().is_socket() => {
            return Err(UnixSocketError::NoSocket(path.clone()));
        }
        Ok(_) if is_answering(path).map_err(refuse)? => {
            return Err(UnixSocketError::InUse(path.clone()));
        }
        Ok(_) => match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(refuse(error)),
            _ => {}
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(refuse(error)),
    }
    bind(path, config.mode).map_err(refuse)
}

fn bind(path: &Path, mode: Option<u32>) -> io::Result<(OwnedFd, SocketFile)> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(path)?)?;
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = SocketFile {
        path: path.into(),
        inode: rustix::fs::open(path, flags, Mode::empty())?.into(),
    };
    // This must come before the first connection.
    if let Some(mode) = mode {
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    socket.listen(BACKLOG)?;
    Ok((socket.into(), file))
}

/// Whether another process listens on the socket's file, and continues to.
fn is_answering(path: &Path) -> io::Result<bool> {
    let began = Instant::now();
    let address = SockAddr::unix(path)?;
    loop {
        let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
        match socket.connect(&address).map_err(|error| error.kind()) {
            Ok(()) => {}
            Err(io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound) => return Ok(false),
            // No connection is accepted, but a process listens.
            Err(io::ErrorKind::WouldBlock) => return Ok(true),
            Err(kind) => return Err(kind.into()),
        }
        let left = TAKEN_WAIT.saturating_sub(began.elapsed());
        if left.is_zero() {
            return Ok(true);
        }
        // This ends when the socket of a dead process does.
        let mut stream = UnixStream::from(OwnedFd::from(socket));
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(left))?;
        let ended = stream.read(&mut [0]);
        if ended.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return Ok(true);
        }
        thread::sleep(TAKEN_PAUSE);
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let number = |found: fs::Metadata| (found.dev(), found.ino());
        let own = self.inode.metadata().map(number);
        let there = fs::symlink_metadata(&self.path).map(number);
        if let (Ok(own), Ok(there)) = (own, there)
            && own == there
        {
            // If this fails, a stale file is left, which the next start replaces.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::net::UnixStream;

    use super::{UnixSocket, UnixSocketError, listen};

    fn socket(directory: &tempfile::TempDir) -> UnixSocket {
        UnixSocket {
            path: directory.path().join("fulmar.sock"),
            mode: None,
        }
    }

    #[test]
    fn the_file_has_the_permissions_and_the_life_of_its_server() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut config = socket(&directory);
        config.mode = Some(0o600);
        let (listener, file) = listen(&config).expect("a free path");
        let found = fs::metadata(&config.path).expect("it is there");
        assert_eq!(found.permissions().mode() & 0o777, 0o600);
        UnixStream::connect(&config.path).expect("it listens");
        drop((listener, file));
        assert!(!config.path.exists());
    }

    #[test]
    fn a_dead_servers_file_is_replaced_and_a_living_ones_is_not() {
        let directory = tempfile::tempdir().expect("a directory");
        let config = socket(&directory);
        let (listener, old) = listen(&config).expect("a free path");
        let error = listen(&config).expect_err("it answers");
        assert!(matches!(error, UnixSocketError::InUse(_)), "{error}");
        drop(listener);
        let (_listener, _new) = listen(&config).expect("nobody answers");
        drop(old);
        UnixStream::connect(&config.path).expect("the old one took its own file only");
    }

    #[test]
    fn a_file_that_is_no_socket_stays() {
        let directory = tempfile::tempdir().expect("a directory");
        let config = socket(&directory);
        fs::write(&config.path, "precious").expect("written");
        let error = listen(&config).expect_err("a file");
        assert!(matches!(error, UnixSocketError::NoSocket(_)), "{error}");
        assert_eq!(fs::read_to_string(&config.path).expect("there"), "precious");
    }

    #[test]
    fn a_path_that_is_too_long_is_an_error() {
        let directory = tempfile::tempdir().expect("a directory");
        let config = UnixSocket {
            path: directory.path().join("s".repeat(108)),
            mode: None,
        };
        let error = listen(&config).expect_err("at most 107 bytes");
        assert!(matches!(error, UnixSocketError::TooLong(_)), "{error}");
    }
}
