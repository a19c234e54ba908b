//! What INFO and the metrics say about snapshots.

/// The state of a node's snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Persistence {
    /// Whether it has a directory for them.
    pub is_on: bool,
    /// While one is loaded: the bytes so far, and those of the file.
    pub loading: Option<(u64, u64)>,
    /// Whether clients are served meanwhile.
    pub is_serving_early: bool,
    /// The items that were loaded at the start.
    pub loaded_items: u64,
    /// Whether one is being written.
    pub is_saving: bool,
    /// The time of the newest one; without any, that of the start.
    pub saved_unix_ms: u64,
    /// The shards' count of changes when the newest one was made.
    pub saved_changes_count: u64,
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
}
