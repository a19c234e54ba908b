//! The TLS configuration for new connections.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fulmar_engine::Time;
use rustls::pki_types::{IpAddr, ServerName};

use super::files::{Configs, TlsConfig, TlsError, TlsNodes, UserField};
use super::names::common_name;
use super::stream::TlsStream;
use crate::host::Files;

/// The time between two checks of the files.
const CHECK_MS: u64 = 1_000;
/// The most refused connections that are logged per second.
const REFUSALS_LOGGED_MAX: u32 = 20;

/// The kind of client or node at the other side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Resp,
    Http,
    /// Another node has connected.
    InboundNode,
    /// This node connects to another one.
    OutboundNode,
}

/// The current configuration, which all cores share.
pub(crate) struct TlsSettings(Mutex<Current>);

struct Current {
    config: TlsConfig,
    configs: Arc<Configs>,
    /// The modification time of each file at the last check.
    changed: Vec<Option<Duration>>,
    checked_at: Time,
    /// The last reload could not open a file, which may pass without a change to that file.
    is_to_retry: bool,
    /// The second of the last refused connection, and the number of them in it.
    refusals: (u64, u32),
}

impl TlsSettings {
    pub(crate) fn new(config: TlsConfig, files: &dyn Files) -> Result<Self, TlsError> {
        let changed = modification_times(&config, files);
        let configs = Arc::new(Configs::from_files(&config, files)?);
        Ok(Self(Mutex::new(Current {
            config,
            configs,
            changed,
            checked_at: Time(0),
            is_to_retry: false,
            refusals: (0, 0),
        })))
    }

    pub(crate) fn config(&self) -> TlsConfig {
        self.lock().config.clone()
    }

    /// The TLS state of a new connection; `None` for nodes if there are no CA certificates to verify them.
    pub(crate) fn stream(&self, purpose: Purpose) -> Option<TlsStream> {
        let configs = Arc::clone(&self.lock().configs);
        let nodes = configs.nodes.as_ref();
        let stream = match purpose {
            Purpose::Resp => TlsStream::accept(&configs.resp),
            Purpose::Http => TlsStream::accept(&configs.http),
            Purpose::InboundNode => TlsStream::accept(&nodes?.0),
            Purpose::OutboundNode => {
                // The name is not verified: nodes prove that they belong to the cluster, not their address.
                let name = ServerName::IpAddress(IpAddr::V4([127, 0, 0, 1].into()));
                TlsStream::connect(&nodes?.1, name)
            }
        };
        stream
            .inspect_err(|error| tracing::error!("cannot set up TLS for a connection: {error}"))
            .ok()
    }

    /// The user's name from a client's certificate, if the settings take it from there.
    pub(crate) fn user_name(&self, stream: &TlsStream) -> Option<String> {
        match self.lock().config.user_field {
            UserField::Off => None,
            UserField::CommonName => common_name(stream.certificate()?),
        }
    }

    /// Whether this node uses TLS when it connects to another one, which understands TLS or not.
    pub(crate) fn is_used_with_node(&self, understands_tls: bool) -> bool {
        match self.lock().config.nodes {
            TlsNodes::No => false,
            TlsNodes::Yes => understands_tls,
            TlsNodes::Only => true,
        }
    }

    /// Whether connections without TLS, of nodes or of clients, are refused on a port that understands both.
    pub(crate) fn is_required(&self, of_node: bool) -> bool {
        let config = &self.lock().config;
        match of_node {
            true => config.nodes == TlsNodes::Only,
            false => config.is_resp_encrypted,
        }
    }

    /// Whether another refused connection may be logged in this second.
    pub(crate) fn may_log_refusal(&self, now: Time) -> bool {
        let (second, count) = &mut self.lock().refusals;
        if *second != now.0 / 1_000 {
            (*second, *count) = (now.0 / 1_000, 0);
        }
        *count += 1;
        *count <= REFUSALS_LOGGED_MAX
    }

    /// Changes the settings and reads the files. If these can't be used, the current configuration stays.
    pub(crate) fn change(
        &self,
        files: &dyn Files,
        change: impl FnOnce(&mut TlsConfig),
    ) -> Result<(), TlsError> {
        let mut config = self.config();
        change(&mut config);
        let new = Self::new(config, files)?;
        *self.lock() = new.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        Ok(())
    }

    /// Checks the files once per second, and reads them again if one has changed. If a new certificate and the key
    /// don't match yet, the next change triggers another attempt.
    pub(crate) fn check_files(&self, files: &dyn Files, now: Time) {
        let (config, before) = {
            let mut current = self.lock();
            if now.0 < current.checked_at.0 + CHECK_MS {
                return;
            }
            current.checked_at = now;
            (current.config.clone(), current.changed.clone())
        };
        let changed = modification_times(&config, files);
        if changed != before {
            self.lock().changed = changed;
            self.reload(files);
        } else if self.lock().is_to_retry && Configs::from_files(&config, files).is_ok() {
            self.reload(files);
        }
    }

    /// Reads the files again.
    pub(crate) fn reload(&self, files: &dyn Files) {
        let path = self.config().certificate;
        let path = path.display();
        match self.change(files, |_| {}) {
            Ok(()) => tracing::info!("reloaded the certificate {path} for new connections"),
            Err(error) => {
                self.lock().is_to_retry = matches!(error, TlsError::File { .. });
                tracing::warn!("cannot reload the certificate {path}: {error}");
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Current> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn modification_times(config: &TlsConfig, files: &dyn Files) -> Vec<Option<Duration>> {
    let paths = [
        Some(&config.certificate),
        Some(&config.key),
        config.authority.as_ref(),
    ];
    let time = |path: &PathBuf| files.modified(path);
    paths.into_iter().flatten().map(time).collect()
}
