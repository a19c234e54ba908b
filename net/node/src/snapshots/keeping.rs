//! Keeps a snapshot that may have the only copies of some keys. A mark beside it makes that hold after a crash too.

use fulmar_engine::Time;

use super::found::{KEPT, write_mark};
use super::{Snapshots, State};
use crate::host::Host;
use crate::locks::lock;

const MARK_RETRY_MS: u64 = 5_000;

impl Snapshots {
    /// No later snapshot may replace the present one. False while a crash would undo that.
    pub(crate) fn keep_file(&self, host: &dyn Host) -> bool {
        let mut state = lock(&self.state);
        if let Some(id) = state.replaceable.take() {
            tracing::warn!(
                "this node's snapshot may have keys that the cluster lacks. {KEPT}; `fulmar import` restores them"
            );
            match &state.attempt {
                Some(attempt) if attempt.is_closed() => state.keeps_closing = true,
                Some(attempt) => attempt.file.keep_previous(),
                None => {}
            }
            self.mark_kept(id, &mut state, host);
        }
        state.unmarked.is_none() && !state.keeps_closing
    }

    /// It waits for the disk, but only once for each file that is kept.
    pub(crate) fn mark_kept(&self, id: u64, state: &mut State, host: &dyn Host) {
        let has_failed = self
            .config
            .as_ref()
            .is_some_and(|config| !write_mark(&config.kept_file(), id, host));
        state.unmarked = has_failed.then(|| (id, Time(host.boot_ms() + MARK_RETRY_MS)));
    }

    /// To be called once a tick.
    pub(crate) fn retry_mark(&self, host: &dyn Host) {
        let mut state = lock(&self.state);
        if let Some((id, _)) = state.unmarked.filter(|(_, at)| host.boot_ms() >= at.0) {
            self.mark_kept(id, &mut state, host);
        }
    }
}
