//! A RESP client for one node.

use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use redis::{Client, ClientTlsConfig, Connection, FromRedisValue, RedisError, TlsCertificates};

use super::status::Status;
use crate::login::{Certificates, Login};

const CONNECT_MAX: Duration = Duration::from_secs(3);
/// The reply timeout. Digests of many items are slow to compute.
const REPLY_MAX: Duration = Duration::from_secs(60);
/// Longest wait for the answer to a PING.
const PONG_MAX: Duration = Duration::from_secs(3);

/// Why a request to a node failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    /// Not `HOST:PORT`, or the host does not resolve.
    #[error("--node {0}: expected HOST:PORT with a host that resolves")]
    Address(String),
    /// The user or TLS options are invalid.
    #[error("{0}")]
    Login(String),
    /// The node is unreachable, or the connection was closed.
    #[error("{address}: {error}")]
    Connection { address: String, error: RedisError },
    /// The node replied with an error.
    #[error("{address} refuses: {text}")]
    Refused { address: String, text: String },
    /// This version of the program does not understand the reply.
    #[error("{0} sent a reply that this version does not understand")]
    Unknown(String),
    /// Signals can't be caught.
    #[error("cannot wait for signals: {0}")]
    Signals(std::io::Error),
}

/// A connection to one node.
pub(crate) struct Node {
    address: String,
    login: Login,
    connection: Connection,
}

impl Node {
    pub(crate) fn connect(address: &str, login: &Login) -> Result<Self, NodeError> {
        let mut login = login.clone();
        let address = &login.take_from(address).map_err(NodeError::Login)?;
        let wrong = || NodeError::Address(address.clone());
        let mut found = address.to_socket_addrs().map_err(|_| wrong())?;
        let found: SocketAddr = found.next().ok_or_else(wrong)?;
        let failed = |error| NodeError::Connection {
            address: address.clone(),
            error,
        };
        let client = match login.certificates().map_err(NodeError::Login)? {
            None => Client::open((found.ip().to_string(), found.port())),
            Some(Certificates {
                authorities,
                identity,
            }) => {
                let client_tls = identity.map(|(client_cert, client_key)| ClientTlsConfig {
                    client_cert,
                    client_key,
                });
                let certificates = TlsCertificates {
                    client_tls,
                    root_cert: Some(authorities),
                };
                Client::build_with_tls(format!("rediss://{address}"), certificates)
            }
        };
        let client = client.map_err(failed)?;
        let connection = client
            .get_connection_with_timeout(CONNECT_MAX)
            .map_err(failed)?;
        connection
            .set_read_timeout(Some(REPLY_MAX))
            .map_err(failed)?;
        connection
            .set_write_timeout(Some(REPLY_MAX))
            .map_err(failed)?;
        let mut node = Self {
            address: address.clone(),
            login: login.clone(),
            connection,
        };
        if let Some((user, password)) = login.credentials() {
            // Nodes of 0.1.0 know HELLO, but not AUTH.
            node.query::<()>(
                redis::cmd("HELLO")
                    .arg(2)
                    .arg("AUTH")
                    .arg(user)
                    .arg(password),
            )?;
        }
        Ok(node)
    }

    /// Connects to another node of the same cluster.
    pub(super) fn another(&self, address: &str) -> Result<Self, NodeError> {
        Self::connect(address, &self.login)
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Whether the node answers promptly.
    pub(crate) fn ping(&mut self) -> Result<(), NodeError> {
        let limited = self.connection.set_read_timeout(Some(PONG_MAX));
        limited.map_err(|error| NodeError::Connection {
            address: self.address.clone(),
            error,
        })?;
        self.query(&redis::cmd("PING"))
    }

    /// Sends CLUSTER with these arguments.
    pub(super) fn ask<T: FromRedisValue>(&mut self, words: &[&str]) -> Result<T, NodeError> {
        let mut command = redis::cmd("CLUSTER");
        words.iter().for_each(|word| {
            command.arg(*word);
        });
        self.query(&command)
    }

    fn query<T: FromRedisValue>(&mut self, command: &redis::Cmd) -> Result<T, NodeError> {
        command.query(&mut self.connection).map_err(|error| {
            let address = self.address.clone();
            match (error.code(), error.detail()) {
                (Some(code), detail) => NodeError::Refused {
                    address,
                    text: format!("{code} {}", detail.unwrap_or_default()),
                },
                _ if error.is_io_error() || error.is_connection_dropped() => {
                    NodeError::Connection { address, error }
                }
                _ => NodeError::Unknown(address),
            }
        })
    }

    pub(super) fn status_text(&mut self) -> Result<String, NodeError> {
        self.ask(&["STATUS"])
    }

    pub(super) fn read_status(&self, text: &str) -> Result<Status, NodeError> {
        serde_json::from_str(text).map_err(|_| NodeError::Unknown(self.address.clone()))
    }

    pub(super) fn status(&mut self) -> Result<Status, NodeError> {
        let text = self.status_text()?;
        self.read_status(&text)
    }
}
