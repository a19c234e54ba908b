//! The settings of TLS.

use std::path::PathBuf;

use clap::ValueEnum;
use fulmar::login::Login;
use fulmar_server::{AuthClients, TlsConfig, TlsNodes, UserField};
use serde::{Deserialize, Serialize};

use super::Settings;

/// Whether clients must have a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Asked {
    /// Require a certificate
    Yes,
    /// Do not ask for a certificate
    No,
    /// Accept clients without a certificate, but reject invalid certificates
    Optional,
}

/// The client certificate field that holds the user name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize, Serialize)]
pub(super) enum Field {
    /// Do not take the user name from the certificate
    #[value(name = "off")]
    #[serde(rename = "off")]
    Off,
    /// Use the common name
    #[value(name = "CN")]
    #[serde(rename = "CN", alias = "cn")]
    CommonName,
}

/// Whether connections between nodes use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Nodes {
    /// Connect in plaintext; also accept TLS if a certificate is configured
    No,
    /// Connect with TLS to nodes that support it; also accept plaintext
    Yes,
    /// Require TLS on all connections between nodes
    Only,
}

/// Why TLS can't be used. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsSettingsError {
    #[error("{0} is needed because {1} enables TLS")]
    Missing(&'static str, &'static str),
}

impl Settings {
    /// Makes a local client use TLS if there is no plain port. Its files default to the server's own. Returns
    /// the server's certificate then.
    pub(crate) fn encrypt_local(&self, login: &mut Login) -> Option<&PathBuf> {
        if self.tls_port != Some(self.resp_port()) {
            return None;
        }
        login.tls = true;
        for (given, own) in [
            (&mut login.tls_ca_cert_file, &self.tls_ca_cert_file),
            (&mut login.tls_cert_file, &self.tls_cert_file),
            (&mut login.tls_key_file, &self.tls_key_file),
        ] {
            *given = given.take().or_else(|| own.clone());
        }
        self.tls_cert_file.as_ref()
    }

    pub(super) fn tls(&self) -> Result<Option<TlsConfig>, TlsSettingsError> {
        let nodes = self.tls_cluster.max(self.tls_replication);
        let is_cluster = nodes > Some(Nodes::No);
        // As in redis.conf, 0 turns it off.
        let port = self.tls_port.filter(|&port| port > 0);
        let http_port = self.tls_http_port.filter(|&port| port > 0);
        let reasons = [
            (port.is_some(), "--tls-port"),
            (http_port.is_some(), "--tls-http-port"),
            (self.tls_memcached_port > Some(0), "--tls-memcached-port"),
            (is_cluster, "--tls-cluster"),
            (self.tls_cert_file.is_some(), "--tls-cert-file"),
            (self.tls_key_file.is_some(), "--tls-key-file"),
        ];
        let Some((_, reason)) = reasons.into_iter().find(|(is_given, _)| *is_given) else {
            return Ok(None);
        };
        let missing = |flag| TlsSettingsError::Missing(flag, reason);
        let certificate = self.tls_cert_file.clone();
        let key = self.tls_key_file.clone();
        Ok(Some(TlsConfig {
            port,
            http_port,
            is_resp_encrypted: false,
            certificate: certificate.ok_or_else(|| missing("--tls-cert-file"))?,
            key: key.ok_or_else(|| missing("--tls-key-file"))?,
            authority: self.tls_ca_cert_file.clone(),
            auth_clients: match self.tls_auth_clients {
                None | Some(Asked::Yes) => AuthClients::Yes,
                Some(Asked::No) => AuthClients::No,
                Some(Asked::Optional) => AuthClients::Optional,
            },
            user_field: match self.tls_auth_clients_user {
                None | Some(Field::Off) => UserField::Off,
                Some(Field::CommonName) => UserField::CommonName,
            },
            nodes: match nodes {
                None | Some(Nodes::No) => TlsNodes::No,
                Some(Nodes::Yes) => TlsNodes::Yes,
                Some(Nodes::Only) => TlsNodes::Only,
            },
        }))
    }
}
