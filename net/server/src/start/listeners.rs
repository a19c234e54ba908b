//! The listening sockets of all services.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use fulmar_cluster::membership::CLIENT_PORT_OFFSET;
use fulmar_node::{Config, Listener, Port, Ports};

use super::error::StartError;
use crate::io::listener::{Place, is_missing, listen_at_all, places};
use crate::io::sockets::KernelSocket;
use crate::io::unix_socket;
use crate::io::unix_socket::SocketFile;

/// The listening sockets of all services.
pub(super) struct Listeners {
    pub(super) places: Vec<Place>,
    pub(super) by_core: Vec<Vec<Listener>>,
    pub(super) for_control: Vec<Listener>,
}

impl Listeners {
    pub(super) fn new(config: &Config) -> Result<Self, StartError> {
        let places = places(&config.bind).map_err(|(address, error)| {
            if is_missing(&error) {
                return StartError::NoSuchAddress(address.ip());
            }
            let address = SocketAddr::new(address.ip(), config.port);
            StartError::Listen { address, error }
        })?;
        if places.is_empty() {
            return Err(StartError::NoAddress(config.bind.clone()));
        }
        Ok(Self {
            places,
            for_control: Vec::new(),
            by_core: (0..config.shards).map(|_| Vec::new()).collect(),
        })
    }

    /// Listens on all addresses for a service. Returns the port; 0 asks for any.
    pub(super) fn add(&mut self, port: u16, service: Port) -> Result<u16, StartError> {
        self.listen(port, service, false)
    }

    fn listen(&mut self, port: u16, service: Port, is_encrypted: bool) -> Result<u16, StartError> {
        let (sockets, port) = listen_at_all(&self.places, port, self.by_core.len())
            .map_err(|(address, error)| StartError::Listen { address, error })?;
        for sockets in sockets {
            self.give(sockets, service, is_encrypted);
        }
        Ok(port)
    }

    /// Listens on the ports for clients. If the two ports of a protocol are equal, the port is for TLS only.
    pub(super) fn add_for_clients(&mut self, config: &Config) -> Result<Ports, StartError> {
        if !config.has_tcp {
            return Ok(Ports::default());
        }
        let tls = config.tls.as_ref();
        let is_twice = |port: u16, tls: Option<u16>| port != 0 && tls == Some(port);
        let (tls_port, tls_http_port) = tls.map_or((None, None), |tls| (tls.port, tls.http_port));
        let mut add = |port, service, tls_port: Option<u16>| {
            let is_encrypted = is_twice(port, tls_port);
            let unencrypted = self.listen(port, service, is_encrypted)?;
            let tls = match tls_port {
                Some(port) if !is_encrypted => Some(self.listen(port, service, true)?),
                tls => tls,
            };
            Ok::<_, StartError>((unencrypted, tls))
        };
        let (resp, tls) = add(config.port, Port::Resp, tls_port)?;
        let (http, tls_http) = match (config.http_port, tls_http_port) {
            (Some(port), tls) => {
                let (http, tls) = add(port, Port::Http, tls)?;
                (Some(http), tls)
            }
            (None, Some(port)) => (None, Some(self.listen(port, Port::Http, true)?)),
            (None, None) => (None, None),
        };
        let (port, tls_memcached_port) = (config.memcached.port, config.memcached.tls_port);
        for (port, is_encrypted) in [
            (port.filter(|_| port != tls_memcached_port), false),
            (tls_memcached_port, true),
        ] {
            port.map(|port| self.listen(port, Port::Memcached, is_encrypted))
                .transpose()?;
        }
        let is_new = |&port: &u16| port != config.port && Some(port) != tls_port;
        if let Some(port) = config.sentinel_port.filter(is_new) {
            // A client has one setting of TLS for the Sentinels and their master.
            let service = tls_port.map_or(Port::Resp, |_| Port::Sentinel);
            self.listen(port, service, is_twice(config.port, tls_port))?;
        }
        Ok(Ports {
            resp,
            http,
            tls,
            tls_http,
        })
    }

    /// Listens on the port for cluster clients, or on the default one if none is configured. Returns the
    /// port. 0 means none.
    pub(super) fn add_for_cluster_clients(
        &mut self,
        wanted: Option<u16>,
        resp_port: u16,
    ) -> Result<Option<u16>, StartError> {
        let usual = || resp_port.checked_add(CLIENT_PORT_OFFSET);
        let Some(port) = wanted.or_else(usual).filter(|&port| port != 0) else {
            return Ok(None);
        };
        match self.add(port, Port::ClusterClient) {
            Err(StartError::Listen { address, error }) if wanted.is_none() => {
                tracing::warn!(
                    "cannot listen on {address}: {error}; cluster clients will share the RESP port unless you set \
                     --cluster-client-port"
                );
                Ok(None)
            }
            port => port.map(Some),
        }
    }

    /// Lets each core listen on a port of its own, from `first` on.
    pub(super) fn add_for_cores(&mut self, first: u16) -> Result<(), StartError> {
        tracing::info!(
            "the cores listen at the ports {first} to {}",
            usize::from(first) + self.by_core.len() - 1
        );
        for (core, port) in self.by_core.iter_mut().zip(first..=u16::MAX) {
            let (sockets, _) = listen_at_all(&self.places, port, 1)
                .map_err(|(address, error)| StartError::Listen { address, error })?;
            let listener = |socket| Listener::new(Box::new(KernelSocket(socket)), Port::Core);
            core.extend(sockets.into_iter().flatten().map(listener));
        }
        Ok(())
    }

    /// Listens on the Unix sockets that are configured. The first core accepts their connections for all.
    pub(super) fn add_unix_sockets(
        &mut self,
        config: &Config,
    ) -> Result<Vec<SocketFile>, StartError> {
        let mut files = Vec::new();
        for (unix, port) in [
            (&config.unix_socket, Port::Resp),
            (&config.memcached.unix_socket, Port::Memcached),
        ] {
            if let Some((socket, file)) = unix.as_ref().map(unix_socket::listen).transpose()? {
                self.by_core[0].push(Listener::for_all_cores(
                    Box::new(KernelSocket(socket)),
                    port,
                ));
                files.push(file);
            }
        }
        Ok(files)
    }

    /// Gives each core one of these sockets.
    fn give(&mut self, sockets: Vec<OwnedFd>, service: Port, is_encrypted: bool) {
        for (core, socket) in self.by_core.iter_mut().zip(sockets) {
            let socket = Box::new(KernelSocket(socket));
            core.push(match is_encrypted {
                true => Listener::encrypted(socket, service),
                false => Listener::new(socket, service),
            });
        }
    }
}
