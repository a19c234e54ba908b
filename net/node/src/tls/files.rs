//! The TLS settings of a server, and the certificates and keys that it reads from PEM files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use x509_cert::Certificate;
use x509_cert::der::Decode;

use super::trust::{Trust, public_key};
use crate::host::Files;

/// The number of session tickets that a client gets per connection. One is enough, since the next connection gets
/// another.
const TICKETS: usize = 1;

const UNKNOWN_KEY: &str = "the key must be RSA of at least 2048 bits, ECDSA or Ed25519; make one with `openssl genpkey -algorithm RSA`";

/// Whether clients must have a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AuthClients {
    /// They must.
    #[default]
    Yes,
    /// They are not asked for one.
    No,
    /// A certificate is optional; an invalid one is refused.
    Optional,
}

impl AuthClients {
    /// As the flag and CONFIG GET spell it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::No => "no",
            Self::Optional => "optional",
        }
    }
}

/// The field of a client's certificate with the name of its user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UserField {
    /// None.
    #[default]
    Off,
    /// The common name of its subject.
    CommonName,
}

impl UserField {
    /// As the flag and CONFIG GET spell it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::CommonName => "CN",
        }
    }
}

/// Whether nodes use TLS with each other. A node that has a certificate accepts TLS in any case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsNodes {
    /// This node connects without TLS.
    #[default]
    No,
    /// It connects with TLS to nodes that understand it, and accepts connections without.
    Yes,
    /// It connects only with TLS, and refuses connections without.
    Only,
}

impl TlsNodes {
    /// As the flag and CONFIG GET spell it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::No => "no",
            Self::Yes => "yes",
            Self::Only => "only",
        }
    }
}

/// The TLS settings of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfig {
    /// The port for RESP. If it is also the port without TLS, only TLS is accepted there.
    pub port: Option<u16>,
    /// The port for HTTP, in the same way.
    pub http_port: Option<u16>,
    /// RESP is only accepted with TLS. The server sets this by comparing the ports.
    pub is_resp_encrypted: bool,
    /// The file with the certificate, and the intermediate certificates up to that of the CA.
    pub certificate: PathBuf,
    /// The file with its private key.
    pub key: PathBuf,
    /// The file with the CA certificates that verify clients and other nodes.
    pub authority: Option<PathBuf>,
    /// Whether clients must have a certificate.
    pub auth_clients: AuthClients,
    /// The field of their certificates with the name of a user.
    pub user_field: UserField,
    /// Whether nodes use TLS with each other.
    pub nodes: TlsNodes,
}

/// Why files can't be used. The text names the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// It can't be read.
    #[error("{flag} {path}: {error}{advice}", path = .path.display())]
    File {
        /// The flag that named the file.
        flag: &'static str,
        /// Its path.
        path: PathBuf,
        /// Why.
        error: io::Error,
        /// What an operator can do about it.
        advice: String,
    },
    /// It does not contain what is expected.
    #[error("{flag} {path}: no {what} in it; PEM is needed: a block that begins with -----BEGIN", path = .path.display())]
    Nothing {
        /// The flag that named the file.
        flag: &'static str,
        /// Its path.
        path: PathBuf,
        /// What is expected.
        what: &'static str,
    },
    /// Its content can't be used.
    #[error("{flag} {path}: {error}", path = .path.display())]
    Unfit {
        /// The flag that named the file.
        flag: &'static str,
        /// Its path.
        path: PathBuf,
        /// Why.
        error: String,
    },
    /// Certificates must be verified, but there is no file with CA certificates.
    #[error("--tls-ca-cert-file is needed for {0}")]
    NoAuthority(&'static str),
}

/// The rustls configurations for new connections.
pub(super) struct Configs {
    pub(super) resp: Arc<ServerConfig>,
    pub(super) http: Arc<ServerConfig>,
    /// For both sides of connections between nodes, if there are CA certificates to verify them.
    pub(super) nodes: Option<(Arc<ServerConfig>, Arc<ClientConfig>)>,
}

impl Configs {
    /// Reads the files.
    pub(super) fn from_files(config: &TlsConfig, files: &dyn Files) -> Result<Self, TlsError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let own = identity(files, &config.certificate, &config.key, &provider)?;
        let trust = config
            .authority
            .as_deref()
            .map(|path| trust(files, path, Vec::new(), &provider));
        let trust = trust.transpose()?;
        let server = |clients: Option<Trust>| {
            let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
            let builder = builder
                .with_safe_default_protocol_versions()
                .expect("it knows all of them");
            let builder = match clients {
                Some(trust) => builder.with_client_cert_verifier(Arc::new(trust)),
                None => builder.with_no_client_auth(),
            };
            let mut server_config = builder.with_cert_resolver(own.clone());
            server_config.send_tls13_tickets = TICKETS;
            server_config.ticketer = aws_lc_rs::Ticketer::new()
                .map_err(|error| unfit("--tls-key-file", &config.key, &error))?;
            Ok::<ServerConfig, TlsError>(server_config)
        };
        let for_clients = match config.auth_clients {
            AuthClients::No => None,
            asked => {
                let why = "--tls-auth-clients yes and optional";
                let mut trust = trust.clone().ok_or(TlsError::NoAuthority(why))?;
                trust.is_mandatory = asked == AuthClients::Yes;
                Some(trust)
            }
        };
        let resp = server(for_clients)?;
        let mut http = resp.clone();
        http.alpn_protocols = vec![b"http/1.1".to_vec()];
        let nodes = match trust {
            // Nodes are accepted by their CA, whatever their address is.
            Some(trust) => {
                let client = client(trust.clone(), Some(Arc::clone(&own)), &provider);
                Some((Arc::new(server(Some(trust))?), Arc::new(client)))
            }
            _ if config.nodes != TlsNodes::No => {
                return Err(TlsError::NoAuthority("--tls-cluster"));
            }
            _ => None,
        };
        Ok(Self {
            resp: Arc::new(resp),
            http: Arc::new(http),
            nodes,
        })
    }
}

/// The TLS settings of a tool that connects to a server.
#[derive(Clone, Copy, Debug)]
pub struct TlsClient<'a> {
    /// The file with the CA certificates.
    pub authority: Option<&'a Path>,
    /// The files with the tool's certificate and key.
    pub identity: Option<(&'a Path, &'a Path)>,
    /// How the server is recognized.
    pub server: ServerCheck<'a>,
}

/// How a tool recognizes its server.
#[derive(Clone, Copy, Debug)]
pub enum ServerCheck<'a> {
    /// A CA has signed its certificate for the name by which it is reached.
    Name,
    /// It has the certificate in this file, or any that a CA has signed: it may not have reloaded the file yet.
    Own(&'a Path),
}

impl TlsClient<'_> {
    /// Reads the files.
    ///
    /// # Errors
    /// One of them can't be used.
    pub fn config(&self, files: &dyn Files) -> Result<ClientConfig, TlsError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let mut trust = match (self.server, self.authority) {
            (ServerCheck::Name, None) => return Err(TlsError::NoAuthority("TLS")),
            (ServerCheck::Name, Some(path)) | (ServerCheck::Own(path), None) => {
                trust(files, path, Vec::new(), &provider)?
            }
            (ServerCheck::Own(own), Some(path)) => trust(
                files,
                path,
                certificates(files, "--tls-cert-file", own)?,
                &provider,
            )?,
        };
        trust.checks_name = matches!(self.server, ServerCheck::Name);
        let own = self
            .identity
            .map(|(certificate, key)| identity(files, certificate, key, &provider));
        Ok(client(trust, own.transpose()?, &provider))
    }
}

fn client(
    trust: Trust,
    own: Option<Arc<SingleCertAndKey>>,
    provider: &Arc<CryptoProvider>,
) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_safe_default_protocol_versions()
        .expect("it knows all of them")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(trust));
    match own {
        Some(own) => builder.with_client_cert_resolver(own),
        None => builder.with_no_client_auth(),
    }
}

/// A certificate with its key. They are compared here, since rustls can't read a certificate of version 1.
fn identity(
    files: &dyn Files,
    certificate: &Path,
    key_path: &Path,
    provider: &CryptoProvider,
) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let chain = certificates(files, "--tls-cert-file", certificate)?;
    let key = provider
        .key_provider
        .load_private_key(key(files, key_path)?);
    let key = key.map_err(|_| unfit("--tls-key-file", key_path, &UNKNOWN_KEY))?;
    let public = key.public_key().map(|public| public.to_vec());
    let own = CertifiedKey::new(chain, key);
    if own.keys_match().is_err() {
        let shown = certificate.display();
        let first = Certificate::from_der(&own.cert[0]).map_err(|error| {
            let text = format!(
                "it is not a valid certificate ({error}); see `openssl x509 -text -in {shown}`"
            );
            unfit("--tls-cert-file", certificate, &text)
        })?;
        if public_key(&first) != public {
            let text = format!(
                "it is not the key of the first certificate in {shown}; compare `openssl pkey -pubout` and `openssl x509 -pubkey`"
            );
            return Err(unfit("--tls-key-file", key_path, &text));
        }
    }
    Ok(Arc::new(own.into()))
}

fn unfit(flag: &'static str, path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError::Unfit {
        flag,
        path: path.to_owned(),
        error: error.to_string(),
    }
}

fn read(files: &dyn Files, flag: &'static str, path: &Path) -> Result<Vec<u8>, TlsError> {
    let text = files.read(path).map_err(|error| TlsError::File {
        advice: files.access_advice(path, &error),
        flag,
        path: path.to_owned(),
        error,
    })?;
    // Some editors begin a file with a byte order mark.
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text);
    Ok(text.to_vec())
}

fn damaged(flag: &'static str, path: &Path, error: &pem::Error) -> TlsError {
    let error = match error {
        pem::Error::MissingSectionEnd { .. } => "a PEM block has no END line",
        pem::Error::IllegalSectionStart { .. } => "a PEM block has a malformed BEGIN line",
        _ => "what is between BEGIN and END is damaged",
    };
    unfit(flag, path, &error)
}

fn certificates(
    files: &dyn Files,
    flag: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = read(files, flag, path)?;
    let found: Result<Vec<_>, pem::Error> = CertificateDer::pem_slice_iter(&text).collect();
    let found = found.map_err(|error| damaged(flag, path, &error))?;
    match found.is_empty() {
        true => Err(TlsError::Nothing {
            flag,
            path: path.to_owned(),
            what: "certificate",
        }),
        false => Ok(found),
    }
}

fn key(files: &dyn Files, path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let flag = "--tls-key-file";
    let text = read(files, flag, path)?;
    let is_encrypted = text.windows(9).any(|word| word == b"ENCRYPTED");
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        _ if is_encrypted => {
            let shown = path.display();
            unfit(flag, path, &format!("a private key without a passphrase is needed; make one with `openssl pkey -in {shown} -out plain.key`"))
        }
        pem::Error::NoItemsFound => TlsError::Nothing {
            flag,
            path: path.to_owned(),
            what: "private key without a passphrase",
        },
        error => damaged(flag, path, &error),
    })
}

/// Trusts the certificates in the CA file, and `more`.
fn trust(
    files: &dyn Files,
    path: &Path,
    mut more: Vec<CertificateDer<'static>>,
    provider: &Arc<CryptoProvider>,
) -> Result<Trust, TlsError> {
    let flag = "--tls-ca-cert-file";
    more.extend(certificates(files, flag, path)?);
    Trust::new(more, provider).map_err(|error| unfit(flag, path, &error))
}
