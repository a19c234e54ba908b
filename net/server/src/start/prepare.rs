//! Prepares a node of a cluster before its cores start: its identity, its new incarnation on the disk, and
//! its sockets.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use fulmar_cluster::NodeId;
use fulmar_node::{ClusterConfig, State};

use crate::disk::directory::Directory;
use crate::io::listener::listen;
use crate::io::resend::resend_early;

/// Attempts to find a port that is free for both TCP and UDP.
const PORT_ATTEMPTS: usize = 16;

/// Why a node of a cluster can't start.
#[expect(missing_docs, reason = "the texts say what they mean")]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterStartError {
    #[error(
        "no port is left for replica reads, which use the port after --port; --port must be below 65535"
    )]
    NoReplicaPort,
    /// The ports of the cores have none to follow.
    #[error(
        "--core-ports needs a --cluster-client-port other than 0, and one port for each core above it, up to 65535"
    )]
    NoCorePorts,
    /// Another process uses the directory, and two must not have the same identity.
    #[error("the node directory {path} is in use by another process", path = .0.display())]
    DirectoryInUse(PathBuf),
    #[error(
        "cannot use the node directory {path}: {error}; set --node-dir to a writable directory",
        path = path.display()
    )]
    Directory { path: PathBuf, error: io::Error },
    #[error(
        "{path} holds no valid node state; use another --node-dir to start as a new node",
        path = .0.display()
    )]
    NoState(PathBuf),
    #[error("cannot listen on {address}: {error}; choose another --cluster-port")]
    Listen {
        address: SocketAddr,
        error: io::Error,
    },
    #[error("cannot start the thread that writes the node's state: {0}")]
    Thread(io::Error),
}

/// A node that is ready to start.
pub(crate) struct Prepared {
    pub(crate) state: State,
    pub(crate) directory: Directory,
    /// For other nodes.
    pub(crate) listener: OwnedFd,
    pub(crate) udp: UdpSocket,
    /// The port of the listener and the datagram socket.
    pub(crate) port: u16,
}

impl Prepared {
    /// Reads this node's identity, or creates one with the id `fresh`; increases the incarnation on the disk,
    /// and binds the sockets.
    ///
    /// # Errors
    /// See [`ClusterStartError`].
    pub(crate) fn new(
        config: &ClusterConfig,
        ip: IpAddr,
        fresh: NodeId,
        unix_ms: u64,
    ) -> Result<Self, ClusterStartError> {
        let path = &config.directory;
        let refuse = |error: io::Error| match error.kind() {
            io::ErrorKind::WouldBlock => ClusterStartError::DirectoryInUse(path.clone()),
            io::ErrorKind::InvalidData => ClusterStartError::NoState(path.clone()),
            _ => ClusterStartError::Directory {
                path: path.clone(),
                error,
            },
        };
        let mut directory = Directory::open(path).map_err(refuse)?;
        let stored = directory.load().map_err(refuse)?;
        let state = State::for_start(stored.as_deref(), fresh, unix_ms)
            .ok_or_else(|| ClusterStartError::NoState(path.clone()))?;
        let (listener, udp, port) = bind(ip, config.port)
            .map_err(|(address, error)| ClusterStartError::Listen { address, error })?;
        directory.store(&state.encode()).map_err(refuse)?;
        Ok(Self {
            state,
            directory,
            listener,
            udp,
            port,
        })
    }
}

/// Creates a listener and a datagram socket with the same port.
pub(crate) fn bind(
    ip: IpAddr,
    port: u16,
) -> Result<(OwnedFd, UdpSocket, u16), (SocketAddr, io::Error)> {
    let mut attempts = 0;
    loop {
        let refused = |error| (SocketAddr::new(ip, port), error);
        let (mut sockets, bound) = listen(ip, port, 1).map_err(refused)?;
        let listener = sockets.remove(0);
        attempts += 1;
        match UdpSocket::bind(SocketAddr::new(ip, bound)) {
            Ok(udp) => {
                udp.set_nonblocking(true).map_err(refused)?;
                resend_early(&listener).map_err(refused)?;
                return Ok((listener, udp, bound));
            }
            // The port that the kernel has chosen for TCP may be in use for UDP.
            Err(_) if port == 0 && attempts < PORT_ATTEMPTS => {}
            Err(error) => return Err((SocketAddr::new(ip, bound), error)),
        }
    }
}
