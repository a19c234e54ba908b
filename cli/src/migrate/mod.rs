//! `fulmar import` and `fulmar export`.
//!
//! ```text
//! RDB file ------+
//! snapshot, AOF -+ (put together in a scratch keyspace)
//! PSYNC ---------+--> records --> loader --> RESTORE
//! SCAN and DUMP -+
//! PSYNC's commands ------------> follower --> the same commands
//! tracking's changed keys -----> mirror --> DUMP and RESTORE again
//! memcached's items ------------------------> MCSET
//! ```
//!
//! An export reads by SCAN and DUMP. It writes an RDB file, or uses the loader and the mirror as an import does.

/// Prints a line of the report.
macro_rules! say {
($($text:tt)*) => {
        match super::IS_STDOUT_TAKEN.load(std::sync::atomic::Ordering::Relaxed) {
            true => errln!($($text)*),
            false => outln!($($text)*),
        }
};
}

mod append_only;
mod clock;
mod doubts;
mod export;
mod files;
mod flash_file;
mod follower;
mod import;
mod key_copy;
mod loader;
mod losses;
mod memcached;
mod mirror;
mod owners;
mod pipeline;
mod progress;
mod remote;
mod replayed;
mod replica;
mod scan;
mod snapshots;
mod sources;
mod tracking;

use std::io;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use fulmar_commands::rdb::Damage;

use self::clock::unix_ms;
pub(crate) use self::export::Export;
pub(crate) use self::import::Import;
use crate::node::NodeError;
use crate::node::info_field;

/// How long an import tries to reach a lost source, and to settle all doubts at the end.
const PATIENCE: Duration = Duration::from_secs(10);
/// The writes to a source count as stopped if there is none for so long.
const QUIET_MIN: Duration = Duration::from_millis(500);

/// An export writes its file there.
static IS_STDOUT_TAKEN: AtomicBool = AtomicBool::new(false);

/// Why a migration has stopped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Damage(#[from] Damage),
    #[error(transparent)]
    Snapshot(#[from] fulmar_shard::snapshot::Damage),
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(
        "some keys are unavailable: their primary can't be reached from here, or has no quorum; see fulmar cluster status"
    )]
    Unsettled,
    #[error("interrupted")]
    Interrupted,
    #[error("{0}")]
    Other(String),
}

impl Failure {
    /// Names the file or the server that an error of reading or writing is about.
    fn about(self, name: impl std::fmt::Display) -> Self {
        match self {
            Self::Damage(_) | Self::Snapshot(_) | Self::File(_) => {
                Self::Other(format!("{name}: {self}"))
            }
            other => other,
        }
    }
}

type Done<T = ()> = Result<T, Failure>;

fn number<N: std::str::FromStr>(arg: &[u8]) -> Option<N> {
    str::from_utf8(arg).ok()?.parse().ok()
}
