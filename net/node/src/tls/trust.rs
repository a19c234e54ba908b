//! Which certificates of the other side are accepted.
//!
//! webpki decides, except for two kinds that it refuses, that the usual `openssl` commands make and that Redis takes:
//!
//! - A certificate that is itself in the CA file, typically a self-signed one. Its holder has the CA's key.
//! - A certificate of version 1 that a CA of that file has signed. It has no extensions, so only its signature and
//!   its dates need checking.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use x509_cert::der::oid::db::rfc5280::ID_CE_NAME_CONSTRAINTS;
use x509_cert::der::{Any, Decode, Encode};
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_cert::{Certificate, Version};

use super::names::common_name;

/// The certificates of a CA file, and how others are checked against them.
#[derive(Clone, Debug)]
pub(super) struct Trust {
    listed: Arc<[CertificateDer<'static>]>,
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
    /// Whether a client must have a certificate.
    pub(super) is_mandatory: bool,
    /// Whether a server's certificate must have the name by which it was reached.
    pub(super) checks_name: bool,
}

impl Trust {
    pub(super) fn new(
        listed: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        listed.iter().try_for_each(|one| roots.add(one.clone()))?;
        let roots = Arc::new(roots);
        let builder =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        Ok(Self {
            listed: listed.into(),
            roots,
            clients: builder
                .build()
                .map_err(|error| Error::General(error.to_string()))?,
            algorithms: provider.signature_verification_algorithms,
            is_mandatory: true,
            checks_name: false,
        })
    }

    /// Checks a certificate that webpki has refused with `error`.
    fn reconsider(
        &self,
        bytes: &CertificateDer<'_>,
        error: Error,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Ok(certificate) = Certificate::from_der(bytes) else {
            return Err(error);
        };
        let content = certificate.tbs_certificate();
        if !self.listed.contains(bytes) {
            if content.version() != Version::V1 || content.extensions().is_some() {
                return Err(error);
            }
            let mut issuers = self
                .listed
                .iter()
                .filter_map(|one| Certificate::from_der(one).ok());
            if !issuers.any(|issuer| self.has_signed(&issuer, &certificate)) {
                return Err(Error::General(format!(
                    "a certificate of version 1 must be signed by a certificate of the CA file itself; {MAKE_VERSION_3}"
                )));
            }
        }
        let validity = content.validity();
        match now.as_secs() {
            now if now < validity.not_before.to_unix_duration().as_secs() => {
                Err(CertificateError::NotValidYet.into())
            }
            now if now > validity.not_after.to_unix_duration().as_secs() => {
                Err(CertificateError::Expired.into())
            }
            _ => Ok(()),
        }
    }

    fn has_signed(&self, issuer: &Certificate, certificate: &Certificate) -> bool {
        let (content, own) = (certificate.tbs_certificate(), issuer.tbs_certificate());
        // Only webpki can apply name constraints.
        let mut extensions = own.extensions().into_iter().flatten();
        if content.issuer() != own.subject()
            || extensions.any(|one| one.extn_id == ID_CE_NAME_CONSTRAINTS)
        {
            return false;
        }
        let (Ok(message), Some(signature)) = (content.to_der(), certificate.signature().as_bytes())
        else {
            return false;
        };
        let wanted = identifier(content.signature());
        let algorithms = self.algorithms.all.iter().copied();
        let algorithms = algorithms.filter(|one| *one.signature_alg_id() == *wanted);
        is_signature_of(issuer, algorithms, &message, signature)
    }

    fn check_name(
        &self,
        certificate: &CertificateDer<'_>,
        name: &ServerName<'_>,
    ) -> Result<(), Error> {
        if !self.checks_name || self.listed.contains(certificate) {
            return Ok(());
        }
        match ParsedCertificate::try_from(certificate) {
            Ok(parsed) => verify_server_name(&parsed, name),
            // Version 1 has no other name.
            Err(_)
                if common_name(certificate)
                    .is_some_and(|own| own.eq_ignore_ascii_case(&name.to_str())) =>
            {
                Ok(())
            }
            Err(_) => Err(CertificateError::NotValidForName.into()),
        }
    }

    fn check_tls12(
        &self,
        message: &[u8],
        bytes: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = of_version_1(bytes) else {
            return verify_tls12_signature(message, bytes, signed, &self.algorithms);
        };
        let schemes = self
            .algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter().copied());
        match is_signature_of(&certificate, algorithms, message, signed.signature()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn check_tls13(
        &self,
        message: &[u8],
        bytes: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match of_version_1(bytes).as_ref().and_then(public_key) {
            Some(key) => {
                verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms)
            }
            None => verify_tls13_signature(message, bytes, signed, &self.algorithms),
        }
    }
}

/// How to get a certificate that every program takes.
const MAKE_VERSION_3: &str = "make one of version 3 by adding `-extfile <(echo subjectAltName=DNS:NAME)` to `openssl x509 -req`";

/// The certificate, if it is of version 1.
fn of_version_1(bytes: &CertificateDer<'_>) -> Option<Certificate> {
    let certificate = Certificate::from_der(bytes).ok()?;
    (certificate.tbs_certificate().version() == Version::V1).then_some(certificate)
}

/// The encoded public key of a certificate.
pub(super) fn public_key(certificate: &Certificate) -> Option<Vec<u8>> {
    certificate
        .tbs_certificate()
        .subject_public_key_info()
        .to_der()
        .ok()
}

/// An algorithm's identifier as rustls has it: without the header of its sequence.
fn identifier(algorithm: &AlgorithmIdentifierOwned) -> Vec<u8> {
    let sequence = Any::encode_from(algorithm);
    sequence.map_or_default(|any| any.value().to_vec())
}

fn is_signature_of(
    signer: &Certificate,
    algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = signer.tbs_certificate().subject_public_key_info();
    let (kind, key) = (
        identifier(&key.algorithm),
        key.subject_public_key.raw_bytes(),
    );
    let mut fitting = algorithms.filter(|one| *one.public_key_alg_id() == *kind);
    fitting.any(|one| one.verify_signature(key, message, signature).is_ok())
}

/// The methods that both of rustls's verifiers have.
macro_rules! handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.check_tls12(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.check_tls13(message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for Trust {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if let Err(error) = self
            .clients
            .verify_client_cert(certificate, intermediates, now)
        {
            self.reconsider(certificate, error, now)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    handshake_signatures!();
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = ParsedCertificate::try_from(certificate).and_then(|parsed| {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )
        });
        verified.or_else(|error| self.reconsider(certificate, error, now))?;
        self.check_name(certificate, name)?;
        Ok(ServerCertVerified::assertion())
    }

    handshake_signatures!();
}
