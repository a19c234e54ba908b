//! How far the memory limit can change while the server runs.

use fulmar_cluster::replication::Limits;
use fulmar_engine::{ARENA_BYTES_MAX, flash};

use super::{Config, SHARD_BYTES_MIN};
use crate::host::Machine;

/// The bounds of the memory limit.
pub(crate) struct MemoryLimit {
    least: u64,
    most: u64,
    shards: u16,
}

impl MemoryLimit {
    pub(crate) fn new(config: &Config, machine: &dyn Machine) -> Self {
        let (bytes, shards) = (config.memory_bytes_max, u64::from(config.shards));
        // The size of the replication logs does not change with the limit.
        let log_bytes = match &config.cluster {
            Some(_) => replication_limits(config).log_bytes_max as u64,
            None => 0,
        };
        // Neither does the size of the flash tier's buffers and tables.
        let flash_bytes = match &config.flash {
            Some(_) => flash::side_bytes_max(shard_bytes(config)) as u64,
            None => 0,
        };
        Self {
            least: bytes.min(shards * (SHARD_BYTES_MIN + log_bytes + flash_bytes)),
            most: bytes.max(
                machine
                    .memory_bytes()
                    .min(shards * shard_bytes_max(config, machine)),
            ),
            shards: config.shards,
        }
    }

    /// Why the limit can't be `bytes`; `None` if it can.
    pub(crate) fn refusal(&self, bytes: u64) -> Option<String> {
        let Self {
            least,
            most,
            shards,
        } = self;
        if bytes < *least {
            return Some(format!(
                "argument must be at least {least}, for {shards} shards"
            ));
        }
        (bytes > *most).then(|| {
            format!("argument must be at most {most}, the address space reserved at startup")
        })
    }
}

/// The most memory that a shard can ever have. Address space for it is reserved at the start.
pub(crate) fn shard_bytes_max(config: &Config, machine: &dyn Machine) -> u64 {
    let bytes = match machine.is_address_space_scarce() {
        true => config.memory_bytes_max / u64::from(config.shards),
        false => config.memory_bytes_max.max(machine.memory_bytes()),
    };
    bytes.min(ARENA_BYTES_MAX as u64)
}

/// The limits of a shard's replication.
pub(crate) fn replication_limits(config: &Config) -> Limits {
    Limits::for_memory(shard_bytes(config))
}

fn shard_bytes(config: &Config) -> usize {
    usize::try_from(config.memory_bytes_max / u64::from(config.shards)).unwrap_or(usize::MAX)
}
