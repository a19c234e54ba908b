//! What follows from this node's memory limit, and from those of smaller members.

use fulmar_cluster::{Member, Time, Topology};

use super::Control;
use crate::process::Process;

/// Operators change the limit node by node, so keys should not move for each.
const NEW_LIMIT_MS: u64 = 60_000;

impl Control<'_> {
    pub(super) fn follow_memory_limit(&mut self, now: Time) {
        let limit = self.process.budget.limit();
        if limit != self.memory.0 {
            self.memory = (limit, now);
        } else if now.ms_since(self.memory.1) >= NEW_LIMIT_MS
            && let Some(mib) = offered_mib(self.process)
        {
            self.coordinator.set_memory_mib(mib);
        }
    }
}

fn offered_mib(process: &Process) -> Option<u32> {
    let config = process.config.cluster.as_ref()?;
    config.memory_mib(
        process.budget.limit() as u64,
        process.tuning.eviction(),
        &process.config,
    )
}

/// Logs and counts the ranges whose primaries are smaller than this node, and too small for what it has of each.
pub(super) fn report_small_primaries(
    process: &Process,
    topology: &Topology,
    bytes: u64,
    ranges_count: u64,
) -> u64 {
    let of_member = |member: &Member| {
        let own = Member {
            memory_mib: offered_mib(process),
            ..member.clone()
        };
        let mib = member.memory_mib.filter(|_| member.is_smaller_than(&own))?;
        let count = topology
            .ranges()
            .filter(|(_, copies)| copies.primary == member.id)
            .count() as u64;
        // Its other ranges may be much smaller than those of this node.
        let needed_bytes = bytes / ranges_count * count.min(ranges_count);
        let needed_mib = Some(needed_bytes >> 20).filter(|&needed| needed > mib.into())?;
        tracing::warn!(
            "node {} has only {mib} MiB for {needed_mib} MiB of keys, so it probably lacks some",
            member.id
        );
        Some(count)
    };
    topology.members().iter().filter_map(of_member).sum()
}
