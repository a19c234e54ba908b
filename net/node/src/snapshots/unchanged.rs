//! While nothing changes, a node writes no regular snapshots. It only notes on disk that its last one is still current.

use std::sync::{Arc, OnceLock};

use fulmar_engine::Time;

use super::State;
use super::found::stored_id;
use crate::config::snapshots::SnapshotConfig;
use crate::host::Host;

/// What a node knows of its last regular snapshot.
pub(super) struct Unchanged {
    /// The version of its data when that began.
    version: u64,
    /// A note that is being written: its time, and whether that has worked.
    note: Option<(u64, Arc<OnceLock<bool>>)>,
}

impl State {
    /// Why the latest attempt has not saved all that the next start needs.
    pub(crate) fn any_failure(&self) -> Option<&String> {
        self.failure.as_ref().or(self.rules_failure.as_ref())
    }

    /// A regular snapshot is due. True if the last one does as well. It is then noted as current until `unix_ms`.
    pub(super) fn renews_file(
        &mut self,
        version: u64,
        config: &SnapshotConfig,
        host: &Arc<dyn Host>,
        now: Time,
        unix_ms: u64,
    ) -> bool {
        let id = self.replaceable.filter(|_| self.any_failure().is_none());
        let last = self.unchanged.replace(Unchanged {
            version,
            note: None,
        });
        // If the last note hangs, a snapshot reports the disk.
        let Some(id) =
            id.filter(|_| last.is_some_and(|last| last.version == version && last.note.is_none()))
        else {
            return false;
        };
        let config = config.clone();
        let outcome = Arc::new(OnceLock::new());
        self.unchanged = Some(Unchanged {
            version,
            note: Some((unix_ms, Arc::clone(&outcome))),
        });
        self.ended_at = now;
        let own_host = Arc::clone(host);
        let write = move || {
            let note = format!("{id:016x} {unix_ms}\n");
            let is_there = stored_id(&config, &*own_host) == Some(id);
            outcome.get_or_init(|| {
                is_there
                    && own_host
                        .replace(&config.current_file(), note.as_bytes())
                        .is_ok()
            });
        };
        host.in_background("snapshot", Box::new(write)).is_ok()
    }

    /// Takes the outcome of a note. True if it has failed, so that a snapshot is needed after all.
    pub(super) fn has_renewal_failed(&mut self) -> bool {
        let ended = self
            .unchanged
            .as_mut()
            .and_then(|one| one.note.take_if(|(_, outcome)| outcome.get().is_some()));
        ended.is_some_and(|(unix_ms, outcome)| {
            let is_written = outcome.get() == Some(&true);
            if is_written {
                self.stats.saved_unix_ms = self.stats.saved_unix_ms.max(unix_ms);
            }
            !is_written
        })
    }
}

/// The last Unix time in milliseconds at which the snapshot with this id was noted as current.
pub(super) fn current_until(config: &SnapshotConfig, id: u64, host: &dyn Host) -> Option<u64> {
    let note = String::from_utf8(host.read(&config.current_file()).ok()?).ok()?;
    note.strip_prefix(&format!("{id:016x} "))?
        .trim_end()
        .parse()
        .ok()
}
