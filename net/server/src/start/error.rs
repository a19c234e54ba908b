//! Errors at the start of a server.

use std::io;
use std::net::{IpAddr, SocketAddr};

use fulmar_node::{Bind, BootError};

use super::prepare::ClusterStartError;
use crate::io::unix_socket::UnixSocketError;

/// Why a server can't start. Each message says what to do. Nothing keeps running.
#[expect(missing_docs, reason = "the texts say what they mean")]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The directory of snapshots is locked.
    #[error("--snapshot-dir {}: another server uses it; give each its own", .0.display())]
    SnapshotsInUse(std::path::PathBuf),
    #[error(
        "cannot listen on {address}: {error}; choose another port or stop the process that uses it"
    )]
    Listen {
        address: SocketAddr,
        error: io::Error,
    },
    #[error("--bind {0}: this machine has no such address; write -{0} to make it optional")]
    NoSuchAddress(IpAddr),
    #[error("--bind {0}: this machine has none of these addresses")]
    NoAddress(Bind),
    /// It can't listen on the Unix socket.
    #[error(transparent)]
    UnixSocket(#[from] UnixSocketError),
    #[error(
        "io_uring is not allowed here ({0}); allow it in the container's seccomp profile and set \
         sysctl kernel.io_uring_disabled=0"
    )]
    IoUringForbidden(io::Error),
    #[error("the kernel's io_uring lacks features that Fulmar needs; run Linux 6.1 or later")]
    KernelTooOld,
    #[error(
        "the kernel's io_uring refuses a ring of provided buffers ({0}), as some Ubuntu 24.04 kernels do (6.8.0-136 \
         and later); run another kernel"
    )]
    BuffersRefused(io::Error),
    #[error(
        "the limit of locked memory is {bytes} bytes; {bytes_min} are needed in addition to the memory locked by this \
         user's other processes; raise it with `ulimit -l` or LimitMEMLOCK="
    )]
    MemlockTooLow { bytes: u64, bytes_min: u64 },
    #[error(
        "the limit of open files is {limit}, and {cores} shards need {needed}; raise it with `ulimit -n` or \
         LimitNOFILE=, or lower --shards"
    )]
    TooFewDescriptors { limit: u64, needed: u64, cores: u16 },
    /// Its users, certificates or memory can't be used.
    #[error(transparent)]
    Boot(#[from] BootError),
    #[error("cannot start core {core}: {reason}")]
    Core { core: usize, reason: String },
    /// The node can't start in its cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterStartError),
    #[error("cannot start a thread: {0}; raise `ulimit -u` or the control group's pids.max")]
    Thread(io::Error),
    #[error("cannot get random numbers from the kernel: {0}")]
    Random(getrandom::Error),
}

impl StartError {
    pub(crate) fn core(core: usize, error: &io::Error) -> Self {
        if let Some(code @ libc::EAGAIN) = error.raw_os_error() {
            return Self::Thread(io::Error::from_raw_os_error(code));
        }
        let reason = error.to_string();
        Self::Core { core, reason }
    }
}
