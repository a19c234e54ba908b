//! What follows from this node's memory limit, and from those of smaller members.

use fulmar_cluster::{Member, Time, Topology};

use super::Control;
use crate::process::Process;

/// Operators change the limit node by node, so keys should not move for each.
const NEW_LIMIT_MS: u64 = 60_000;
/// A merge that finds no room is repeated every second. If that lasts this long, the node is full.
const REFUSING_MS: u64 = 3_000;
/// If stepping down has not helped, all members lack memory.
const STEP_DOWN_PAUSE_MS: u64 = 600_000;

/// The merges for which this node had no room.
#[derive(Default)]
pub(super) struct Refusals {
    count: u64,
    /// The first and the last of the latest series.
    first_at: Time,
    last_at: Time,
    may_step_down_at: Time,
}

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

    /// A large node that returns can't take over before its keys are merged, and a small primary may have no room for them.
    pub(super) fn step_down_if_too_small(&mut self, now: Time) {
        let (refusals, count) = (
            &mut self.refusals,
            self.process.total(|counters| &counters.refused_merges),
        );
        if std::mem::replace(&mut refusals.count, count) == count {
            return;
        }
        if now.ms_since(std::mem::replace(&mut refusals.last_at, now)) >= REFUSING_MS {
            refusals.first_at = now;
        }
        let is_small = self.installed.as_ref().is_some_and(|topology| {
            let own = topology.member(self.shared.own);
            own.is_some_and(|own| {
                topology
                    .members()
                    .iter()
                    .any(|other| own.is_smaller_than(other))
            })
        });
        if is_small
            && now.ms_since(refusals.first_at) >= REFUSING_MS
            && now >= refusals.may_step_down_at
        {
            tracing::warn!(
                "this node has no room for the keys of a returning one, and leaves its ranges to the larger members"
            );
            refusals.may_step_down_at = now.plus_ms(STEP_DOWN_PAUSE_MS);
            self.coordinator.step_down(now);
        }
    }
}

fn offered_mib(process: &Process) -> Option<u32> {
    let config = process.config.cluster.as_ref()?;
    config.memory_mib(
        process.budget.limit() as u64,
        process.config.flash.is_some(),
    )
}

/// Logs and counts the ranges whose primaries are smaller than this node, and too small for what it has of each.
pub(super) fn report_small_primaries(
    process: &Process,
    topology: &Topology,
    range_bytes: u64,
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
        let needed_mib = Some((count * range_bytes) >> 20).filter(|&needed| needed > mib.into())?;
        tracing::warn!(
            "node {} has only {mib} MiB for {needed_mib} MiB of keys, so it probably lacks some",
            member.id
        );
        Some(count)
    };
    topology.members().iter().filter_map(of_member).sum()
}
