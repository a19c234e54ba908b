//! The TLS settings of a server, and the certificates and keys that it reads from PEM files.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};

/// The number of session tickets that a client gets per connection. One is enough, since the next connection gets
/// another.
const TICKETS: usize = 1;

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
    #[error("{flag} {path}: {error}", path = .path.display())]
    File {
        /// The flag that named the file.
        flag: &'static str,
        /// Its path.
        path: PathBuf,
        /// Why.
        error: io::Error,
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
    pub(super) fn from_files(config: &TlsConfig) -> Result<Self, TlsError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let flag = "--tls-cert-file";
        let chain = certificates(flag, &config.certificate)?;
        let key = key(&config.key)?;
        let authority = config.authority.as_deref();
        let roots = authority.map(roots).transpose()?.map(Arc::new);
        let verifier = |is_optional| {
            let (path, roots) = authority.zip(roots.clone())?;
            let builder = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider));
            let builder = match is_optional {
                true => builder.allow_unauthenticated(),
                false => builder,
            };
            let built = builder.build();
            Some(built.map_err(|error| unfit("--tls-ca-cert-file", path, &error)))
        };
        let server = |clients: Option<Arc<dyn rustls::server::danger::ClientCertVerifier>>| {
            let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
            let builder = builder
                .with_safe_default_protocol_versions()
                .expect("it knows all of them");
            let builder = match clients {
                Some(verifier) => builder.with_client_cert_verifier(verifier),
                None => builder.with_no_client_auth(),
            };
            let mut server_config = builder
                .with_single_cert(chain.clone(), key.clone_key())
                .map_err(|error| unfit("--tls-key-file", &config.key, &error))?;
            server_config.send_tls13_tickets = TICKETS;
            server_config.ticketer = aws_lc_rs::Ticketer::new()
                .map_err(|error| unfit("--tls-key-file", &config.key, &error))?;
            Ok::<ServerConfig, TlsError>(server_config)
        };
        let for_clients = match config.auth_clients {
            AuthClients::No => None,
            asked => {
                let verifier = verifier(asked == AuthClients::Optional);
                let why = "--tls-auth-clients yes and optional";
                Some(verifier.ok_or(TlsError::NoAuthority(why))??)
            }
        };
        let resp = server(for_clients)?;
        let mut http = resp.clone();
        http.alpn_protocols = vec![b"http/1.1".to_vec()];
        let nodes = match (verifier(false).transpose()?, &roots) {
            (Some(verifier), Some(roots)) => {
                let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
                let client = builder
                    .with_safe_default_protocol_versions()
                    .expect("it knows all of them")
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::new(NodeVerifier {
                        roots: Arc::clone(roots),
                        provider: Arc::clone(&provider),
                    }))
                    .with_client_auth_cert(chain.clone(), key.clone_key())
                    .map_err(|error| unfit("--tls-key-file", &config.key, &error))?;
                Some((Arc::new(server(Some(verifier))?), Arc::new(client)))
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

fn unfit(flag: &'static str, path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError::Unfit {
        flag,
        path: path.to_owned(),
        error: error.to_string(),
    }
}

fn read(flag: &'static str, path: &Path) -> Result<Vec<u8>, TlsError> {
    let text = fs::read(path).map_err(|error| TlsError::File {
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
        pem::Error::MissingSectionEnd { .. } => "a block of it has no end",
        pem::Error::IllegalSectionStart { .. } => "a block of it begins wrongly",
        _ => "what is between BEGIN and END is damaged",
    };
    unfit(flag, path, &error)
}

fn certificates(flag: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = read(flag, path)?;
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

fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let flag = "--tls-key-file";
    let text = read(flag, path)?;
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        pem::Error::NoItemsFound => TlsError::Nothing {
            flag,
            path: path.to_owned(),
            what: "private key without a passphrase",
        },
        error => damaged(flag, path, &error),
    })
}

fn roots(path: &Path) -> Result<RootCertStore, TlsError> {
    let flag = "--tls-ca-cert-file";
    let mut roots = RootCertStore::empty();
    for certificate in certificates(flag, path)? {
        let added = roots.add(certificate);
        added.map_err(|error| unfit(flag, path, &error))?;
    }
    Ok(roots)
}

/// Accepts nodes whose certificates were signed by a CA, whatever their address is.
#[derive(Debug)]
struct NodeVerifier {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let certificate = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
