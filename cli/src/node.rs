//! A RESP client for one node, or for a server that data moves in from.

use std::io::{self, BufRead, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use fulmar::login::Login;
use fulmar_server::{ServerCheck, System, TlsClient};
use redis::{FromRedisValue, Parser, RedisError, Value};
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConnection, StreamOwned};

const BUFFER_BYTES: usize = 64 << 10;
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// The reply timeout. Digests of many items are slow to compute.
pub(crate) const REPLY_MAX: Duration = Duration::from_secs(60);
/// Longest wait for the answer to a PING.
pub(crate) const PONG_MAX: Duration = Duration::from_secs(3);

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
    /// The node is connected, but silent.
    #[error("{0} did not answer in time")]
    Silent(String),
    /// The node refuses this side's certificate, or wants one.
    #[error(
        "{address} refuses the client's certificate ({alert:?}); set --tls-cert-file and --tls-key-file to a certificate that the server trusts and whose extended key usage allows clientAuth"
    )]
    Certificate {
        address: String,
        alert: AlertDescription,
    },
    /// The node replied with an error.
    #[error("{address} refuses: {text}")]
    Refused { address: String, text: String },
    /// This version of the program does not understand the reply.
    #[error(
        "{0} sent a reply that this version does not understand; if that port has TLS, use --tls"
    )]
    Unknown(String),
    /// Signals can't be caught.
    #[error("cannot wait for signals: {0}")]
    Signals(io::Error),
}

impl NodeError {
    /// Whether the node has answered a TLS handshake, and refuses this side's certificate.
    pub(crate) fn is_certificate_refused(&self) -> bool {
        matches!(self, Self::Certificate { .. })
    }

    fn of(address: &str, error: io::Error) -> Self {
        let address = address.to_owned();
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        match cause {
            Some(&rustls::Error::AlertReceived(
                alert @ (AlertDescription::BadCertificate
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::CertificateUnknown
                | AlertDescription::CertificateRequired
                | AlertDescription::UnknownCA),
            )) => Self::Certificate { address, alert },
            _ if error.kind() == io::ErrorKind::WouldBlock => Self::Silent(address),
            _ => Self::Connection {
                address,
                error: error.into(),
            },
        }
    }
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A connection to one node.
pub(crate) struct Node {
    address: String,
    login: Login,
    socket: TcpStream,
    stream: io::BufReader<Box<dyn Stream>>,
    parser: Parser,
}

impl Node {
    pub(crate) fn connect(address: &str, login: &Login) -> Result<Self, NodeError> {
        Self::connect_to(address, login, None)
    }

    /// Like `connect`. With TLS, a server that has the certificate in `own` is accepted under any name.
    pub(crate) fn connect_to(
        address: &str,
        login: &Login,
        own: Option<&PathBuf>,
    ) -> Result<Self, NodeError> {
        let mut login = login.clone();
        let address = &login.take_from(address).map_err(NodeError::Login)?;
        let tls = login
            .tls
            .then(|| begin_tls(address, &login, own))
            .transpose()?;
        let found = address.to_socket_addrs();
        let found = found.map_err(|_| NodeError::Address(address.clone()))?;
        let failed = |error| NodeError::of(address, error);
        let socket = connect_any(found).map_err(failed)?;
        let clone = socket.try_clone().map_err(failed)?;
        let mut node = Self {
            address: address.clone(),
            login: login.clone(),
            socket,
            stream: io::BufReader::with_capacity(
                BUFFER_BYTES,
                match tls {
                    Some(tls) => Box::new(StreamOwned::new(tls, clone)),
                    None => Box::new(clone),
                },
            ),
            parser: Parser::new(),
        };
        node.socket.set_nodelay(true).map_err(failed)?;
        if let Some((user, password)) = login.credentials() {
            node.log_in(user, password)?;
        }
        Ok(node)
    }

    /// Nodes of 0.1.0 know only HELLO; Redis before 6 and some proxies know only AUTH.
    fn log_in(&mut self, user: &str, password: &str) -> Result<(), NodeError> {
        match self.query(&["HELLO", "2", "AUTH", user, password], PONG_MAX) {
            Err(NodeError::Refused { text, .. }) if !text.starts_with("WRONGPASS") => match user {
                "default" => self.query(&["AUTH", password], PONG_MAX),
                _ => self.query(&["AUTH", user, password], PONG_MAX),
            },
            result => result,
        }
    }

    /// Connects to another node of the same cluster.
    pub(crate) fn another(&self, address: &str) -> Result<Self, NodeError> {
        Self::connect(address, &self.login)
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn login(&self) -> &Login {
        &self.login
    }

    pub(crate) fn query<T: FromRedisValue>(
        &mut self,
        words: &[&str],
        wait: Duration,
    ) -> Result<T, NodeError> {
        self.execute(redis::Cmd::new().arg(words), wait)
    }

    pub(crate) fn execute<T: FromRedisValue>(
        &mut self,
        command: &redis::Cmd,
        wait: Duration,
    ) -> Result<T, NodeError> {
        self.set_wait(wait)?;
        self.send(&command.get_packed_command())?;
        // The parser would hide the cause of an error.
        let filled = self.stream.fill_buf().map(drop);
        filled.map_err(|error| self.failure(error))?;
        let reply = self.receive()?.extract_error();
        let reply = reply.map_err(|error| self.refusal(error))?;
        T::from_redis_value(reply).map_err(|_| self.unknown())
    }

    /// Sets how long a read or a write may take.
    pub(crate) fn set_wait(&self, wait: Duration) -> Result<(), NodeError> {
        (self.socket.set_read_timeout(Some(wait)))
            .and_then(|()| self.socket.set_write_timeout(Some(wait)))
            .map_err(|error| self.failure(error))
    }

    pub(crate) fn send(&mut self, commands: &[u8]) -> Result<(), NodeError> {
        let stream = self.stream.get_mut();
        let sent = stream.write_all(commands).and_then(|()| stream.flush());
        sent.map_err(|error| self.failure(error))
    }

    /// The next reply, which may be an error.
    pub(crate) fn receive(&mut self) -> Result<Value, NodeError> {
        let reply = self.parser.parse_value(&mut self.stream);
        reply.map_err(|error| self.refusal(error))
    }

    /// What arrives, if that is no reply. All replies before it must have been received.
    pub(crate) fn input(&mut self) -> &mut dyn BufRead {
        &mut self.stream
    }

    pub(crate) fn has_buffered_input(&self) -> bool {
        !self.stream.buffer().is_empty()
    }

    pub(crate) fn failure(&self, error: io::Error) -> NodeError {
        NodeError::of(&self.address, error)
    }

    /// For a reply that is an error with this text.
    pub(crate) fn refused(&self, text: String) -> NodeError {
        let address = self.address.clone();
        NodeError::Refused { address, text }
    }

    pub(crate) fn unknown(&self) -> NodeError {
        NodeError::Unknown(self.address.clone())
    }

    fn refusal(&self, error: RedisError) -> NodeError {
        let address = self.address.clone();
        match (error.code(), error.detail()) {
            (Some(code), detail) => self.refused(format!("{code} {}", detail.unwrap_or_default())),
            _ if error.is_timeout() => NodeError::Silent(address),
            _ if error.is_io_error() || error.is_connection_dropped() => {
                NodeError::Connection { address, error }
            }
            _ => NodeError::Unknown(address),
        }
    }
}

/// Connects to the first of a name's addresses that answers.
fn connect_any(addresses: impl Iterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let mut result = Err(io::ErrorKind::NotFound.into());
    for address in addresses {
        result = result.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_MAX));
    }
    result
}

fn begin_tls(
    address: &str,
    login: &Login,
    own: Option<&PathBuf>,
) -> Result<ClientConnection, NodeError> {
    let of_system = || openssl_probe::probe().cert_file.filter(|_| own.is_none());
    let authority = login.tls_ca_cert_file.clone().or_else(of_system);
    let client = TlsClient {
        authority: authority.as_deref(),
        identity: login
            .tls_cert_file
            .as_deref()
            .zip(login.tls_key_file.as_deref()),
        server: own.map_or(ServerCheck::Name, |own| ServerCheck::Own(own)),
    };
    let config = client
        .config(&System::default())
        .map_err(|error| NodeError::Login(error.to_string()))?;
    let host = address
        .rsplit_once(':')
        .map(|(host, _)| host.trim_matches(['[', ']']));
    let name = host.and_then(|host| ServerName::try_from(host.to_owned()).ok());
    let name = name.ok_or_else(|| NodeError::Address(address.to_owned()))?;
    ClientConnection::new(Arc::new(config), name)
        .map_err(|error| NodeError::Login(error.to_string()))
}

/// A field in the reply to INFO.
pub(crate) fn info_field<'i>(info: &'i str, name: &str) -> Option<&'i str> {
    info.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// The same for a field that is a number.
pub(crate) fn info_number(info: &str, name: &str) -> Option<u64> {
    info_field(info, name)?.parse().ok()
}
