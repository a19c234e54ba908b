//! The files for TLS that a login names.

use std::fs;
use std::path::PathBuf;

use fulmar::login::Login;

/// The certificates and the key for TLS, in PEM.
#[derive(Clone, Debug)]
pub(crate) struct Certificates {
    pub(crate) authorities: Vec<u8>,
    pub(crate) identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl Certificates {
    /// The certificates, if TLS is used.
    pub(crate) fn read(login: &Login) -> Result<Option<Self>, String> {
        if !login.tls {
            return Ok(None);
        }
        let read = |path: &PathBuf| {
            fs::read(path).map_err(|error| format!("{path}: {error}", path = path.display()))
        };
        let authorities = login.tls_ca_cert_file.as_ref();
        let authorities = authorities.ok_or("TLS needs --tls-ca-cert-file")?;
        let identity = login
            .tls_cert_file
            .as_ref()
            .zip(login.tls_key_file.as_ref());
        let identity = identity.map(|(own, key)| Ok::<_, String>((read(own)?, read(key)?)));
        Ok(Some(Self {
            authorities: read(authorities)?,
            identity: identity.transpose()?,
        }))
    }
}
