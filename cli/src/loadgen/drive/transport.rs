//! A connection's socket, with TLS if that is used.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream as StdStream};
use std::sync::Arc;
use std::time::Duration;

use mio::net::TcpStream;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::certificates::Certificates;

/// The timeout for the TLS handshake and for the reply to AUTH.
const BEGIN_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) enum Transport {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

/// The credentials and TLS settings for new connections.
#[derive(Debug)]
pub(super) struct Beginning {
    login: Option<(String, String)>,
    tls: Option<(ServerName<'static>, Arc<ClientConfig>)>,
}

impl Beginning {
    pub(super) fn new(
        login: Option<(&str, &str)>,
        certificates: Option<&Certificates>,
        host: &str,
    ) -> io::Result<Self> {
        let tls = certificates.map(|certificates| {
            let host = host
                .trim_start_matches('[')
                .trim_end_matches(']')
                .to_owned();
            let name = ServerName::try_from(host).map_err(io::Error::other)?;
            Ok::<_, io::Error>((name, config(certificates)?))
        });
        Ok(Self {
            login: login.map(|(user, password)| (user.to_owned(), password.to_owned())),
            tls: tls.transpose()?,
        })
    }

    /// Connects. Blocks until the TLS handshake and authentication are done, if either is needed.
    pub(super) fn connect(&self, address: SocketAddr) -> io::Result<Transport> {
        if self.login.is_none() && self.tls.is_none() {
            return TcpStream::connect(address).map(Transport::Plain);
        }
        let mut socket = StdStream::connect_timeout(&address, BEGIN_MAX)?;
        socket.set_read_timeout(Some(BEGIN_MAX))?;
        let Some((name, config)) = &self.tls else {
            self.log_in(&mut socket)?;
            return Ok(Transport::Plain(non_blocking(socket)?));
        };
        let connection = ClientConnection::new(Arc::clone(config), name.clone());
        let mut stream = StreamOwned::new(connection.map_err(io::Error::other)?, socket);
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock)?;
        }
        self.log_in(&mut stream)?;
        let stream = StreamOwned::new(stream.conn, non_blocking(stream.sock)?);
        Ok(Transport::Tls(Box::new(stream)))
    }

    fn log_in(&self, stream: &mut (impl Read + Write)) -> io::Result<()> {
        let Some((user, password)) = &self.login else {
            return Ok(());
        };
        let (user_len, password_len) = (user.len(), password.len());
        write!(
            stream,
            "*3\r\n$4\r\nAUTH\r\n${user_len}\r\n{user}\r\n${password_len}\r\n{password}\r\n"
        )?;
        let mut reply = Vec::new();
        while !reply.ends_with(b"\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte)?;
            reply.push(byte[0]);
        }
        if reply != b"+OK\r\n" {
            let text = String::from_utf8_lossy(reply.trim_ascii());
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
        Ok(())
    }
}

fn non_blocking(socket: StdStream) -> io::Result<TcpStream> {
    socket.set_nonblocking(true)?;
    Ok(TcpStream::from_std(socket))
}

fn config(certificates: &Certificates) -> io::Result<Arc<ClientConfig>> {
    let chain = |pem| {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
        all.map_err(io::Error::other)
    };
    let mut roots = RootCertStore::empty();
    for certificate in chain(&certificates.authorities)? {
        roots.add(certificate).map_err(io::Error::other)?;
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots);
    Ok(Arc::new(match &certificates.identity {
        None => builder.with_no_client_auth(),
        Some((own, key)) => {
            let key = PrivateKeyDer::from_pem_slice(key).map_err(io::Error::other)?;
            let config = builder.with_client_auth_cert(chain(own)?, key);
            config.map_err(io::Error::other)?
        }
    }))
}

impl Transport {
    pub(super) fn socket(&mut self) -> &mut TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => &mut stream.sock,
        }
    }

    /// Whether written bytes are waiting for room in the socket's buffer.
    pub(super) fn has_unsent(&self) -> bool {
        match self {
            Self::Plain(_) => false,
            Self::Tls(stream) => stream.conn.wants_write(),
        }
    }
}

impl Read for Transport {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(buffer),
            Self::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Transport {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(bytes),
            Self::Tls(stream) => match stream.write(bytes)? {
                // The TLS buffer stays full until the socket accepts more bytes.
                0 if !bytes.is_empty() => Err(io::ErrorKind::WouldBlock.into()),
                count => Ok(count),
            },
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(_) => Ok(()),
            Self::Tls(stream) => stream.flush(),
        }
    }
}
