//! The file with the records. It is written in the background, since that may take long.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use super::records::Records;
use crate::config::Config;
use crate::host::Host;
use crate::locks::lock;

const NAME: &str = "shares.records";

pub(super) struct RecordsFile {
    path: PathBuf,
    state: Mutex<State>,
}

struct State {
    /// What is to be written next.
    text: Option<String>,
    /// Of the last write; `None` while a thread writes.
    result: Option<Result<(), String>>,
}

impl RecordsFile {
    /// `None` if the node has no directory.
    pub(super) fn of(config: &Config) -> Option<Arc<Self>> {
        let of_cluster = config.cluster.as_ref().map(|cluster| &cluster.directory);
        let directory = of_cluster.or_else(|| Some(&config.snapshots.as_ref()?.directory))?;
        Some(Arc::new(Self {
            path: directory.join(NAME),
            state: Mutex::new(State {
                text: None,
                result: Some(Ok(())),
            }),
        }))
    }

    /// When the configuration file was edited, if that was after the last save.
    pub(super) fn edited_unix_ms(&self, config: &Config, host: &dyn Host) -> Option<u64> {
        host.edited_since(config.file.as_ref()?, &self.path)
    }

    pub(super) fn read(&self, host: &dyn Host) -> Result<Records, String> {
        let (mut records, path) = (Records::default(), self.path.display());
        match host.read(&self.path) {
            Ok(text) => records
                .merge(&text)
                .map_err(|line| format!("line {line} of {path} is damaged; fix or remove it"))?,
            // A directory for snapshots that can't be used does not stop a server.
            Err(_) if host.modified(&self.path).is_none() => {}
            Err(error) => {
                return Err(format!(
                    "cannot read {path}: {error}{}",
                    host.access_advice(&self.path, &error)
                ));
            }
        }
        Ok(records)
    }

    pub(super) fn save(self: &Arc<Self>, records: &Records, host: &Arc<dyn Host>) {
        let mut state = lock(&self.state);
        state.text = Some(records.text_for_disk());
        if state.result.take().is_some() {
            drop(state);
            let (own, files) = (Arc::clone(self), Arc::clone(host));
            if let Err(error) = host.in_background("shares", Box::new(move || own.write(&*files))) {
                lock(&self.state).result = Some(Err(self.report(&error)));
            }
        }
    }

    /// Whether all that was saved is on the disk; `None` if that is not known yet.
    pub(super) fn result(&self) -> Option<Result<(), String>> {
        lock(&self.state).result.clone()
    }

    fn write(&self, host: &dyn Host) {
        let (mut state, mut result) = (lock(&self.state), Ok(()));
        while let Some(text) = state.text.take() {
            drop(state);
            result = host
                .replace(&self.path, text.as_bytes())
                .map_err(|error| self.report(&error));
            state = lock(&self.state);
        }
        state.result = Some(result);
    }

    fn report(&self, error: &io::Error) -> String {
        tracing::error!("cannot save the shares to {}: {error}", self.path.display());
        error.to_string()
    }
}
