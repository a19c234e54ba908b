//! BGSAVE, and what INFO says about snapshots.

use std::fmt;

use fulmar_protocol::{CommandError, ReplySink};

use super::Node;
use super::info::field;

/// The state of a node's snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Persistence {
    /// Whether it has a directory for them.
    pub is_on: bool,
    /// While one is loaded: the bytes so far, and those of the file.
    pub loading: Option<(u64, u64)>,
    /// The items that were loaded at the start.
    pub loaded_items: u64,
    /// Whether one is being written.
    pub is_saving: bool,
    /// The time of the newest one; without any, that of the start.
    pub saved_unix_ms: u64,
    /// The size of the newest one.
    pub saved_bytes: u64,
    /// How long it took to write the last one.
    pub saving_ms: u64,
    /// How many were written.
    pub saves_count: u64,
    /// How many could not be written.
    pub failures_count: u64,
    /// Why the last attempt has failed, if it has.
    pub failure: Option<String>,
}

impl Persistence {
    /// LASTSAVE.
    pub(crate) fn saved_unix_seconds(&self) -> i64 {
        (self.saved_unix_ms / 1_000).cast_signed()
    }

    /// The section of INFO.
    pub(super) fn write(&self, out: &mut String) -> fmt::Result {
        field(out, "loading", u8::from(self.loading.is_some()))?;
        if let Some((bytes, all)) = self.loading {
            field(out, "loading_total_bytes", all)?;
            field(out, "loading_loaded_bytes", bytes)?;
            let percent = 100.0 * bytes as f64 / all as f64;
            field(out, "loading_loaded_perc", format_args!("{percent:.2}"))?;
        }
        field(out, "rdb_bgsave_in_progress", u8::from(self.is_saving))?;
        field(out, "rdb_last_save_time", self.saved_unix_seconds())?;
        let status = if self.failure.is_some() { "err" } else { "ok" };
        field(out, "rdb_last_bgsave_status", status)?;
        let seconds = (self.saves_count > 0).then(|| (self.saving_ms / 1_000).cast_signed());
        field(out, "rdb_last_bgsave_time_sec", seconds.unwrap_or(-1))?;
        field(out, "rdb_saves", self.saves_count)?;
        field(out, "rdb_last_load_keys_loaded", self.loaded_items)?;
        field(out, "snapshots_enabled", u8::from(self.is_on))?;
        field(out, "snapshot_bytes", self.saved_bytes)?;
        field(out, "aof_enabled", 0)
    }
}

pub(super) fn save_in_background(
    may_wait: bool,
    node: &mut dyn Node,
    reply: &mut dyn ReplySink,
) -> Result<(), CommandError> {
    let is_saving = node.persistence().is_saving;
    if is_saving && !may_wait {
        return Err(CommandError::Other("Background save already in progress"));
    }
    node.request_snapshot()?;
    reply.status(match is_saving {
        true => "Background saving scheduled",
        false => "Background saving started",
    });
    Ok(())
}
