//! The planted bugs that this simulator must find, and the plans that suit each: small ones that are likely to show it.

use fulmar_shard::Bug;

use super::Plan;

/// Clients that take much of a run's time. A plan with one suits only the bugs whose words name it.
const COSTLY: [&str; 6] = ["Hot", "Confirmed", "Heavy", "Documents", "Filler", "Unruly"];

// Words by which the rarer kinds of plans can be told.
const MANY_WRITERS: &str = "KeysByHttp, Keys,";
const SLOW_DETOURS: &str = "for 9000 ms: Delay";
const ROLLING_RESTART: &str = "for 800 ms: Drain";
/// With `Partition`, one that lasts for seconds. Without it, staggered deaths.
const EARLY: &str = "at 700 ms";
const ALWAYS_WHOLE: &str = "Whole, changes_layout: false";

/// Each bug, with the words that a plan must [mention](Plan::mentions) to [suit](Plan::suits) it.
#[rustfmt::skip]
pub const BUGS: [(Bug, &[&str]); 42] = [
    (Bug::ReleasesBeforeLongValues, &["2 nodes", ALWAYS_WHOLE, "!replicas: 0", "Delay", "ms: 30 }"]),
    (Bug::WritesIntoOpenCut, &["2 nodes", ALWAYS_WHOLE, "!replicas: 0"]),
    (Bug::WaitsForQuorumForEver, &["3 nodes", "Whole", "is_damaged: true"]),
    (Bug::WaitsAddUp, &["3 nodes", "Spread", "Refuse", EARLY, "!Partition", MANY_WRITERS]),
    (Bug::ForwardsClusterWrites, &["3 nodes", "Spread", "changes_layout: false", "KeysByMap", ": Stall", "!Kill", "!Partition"]),
    // From format level 3 on, the sender has also cancelled the late write, by asking for its receipt.
    (Bug::ExecutesLateCommands, &["3 nodes", "is_upgraded: true", "delivers_late: true"]),
    (Bug::RepeatsAtNewOwner, &["2 nodes", "is_upgraded: true", ROLLING_RESTART, "element_us: 60"]),
    (Bug::IgnoresReceipts, &["2 nodes", "Reset", "KeyCommands"]),
    (Bug::RepeatsRefusedWrites, &["3 nodes", "Spread", "Refuse", "Blackout", "!Kill", MANY_WRITERS]),
    (Bug::OvertakesDetour, &["Spread", SLOW_DETOURS]),
    (Bug::OvertakesDeferred, &["3 nodes", "Spread", "Join"]),
    (Bug::HidesPartialWrites, &["2 nodes", "Spread", "LongScripts", "busy_ms: 50,"]),
    (Bug::PublishOvertakes, &["2 nodes", "Publisher", "Subscriber"]),
    (Bug::ForwardsDigestOnly, &["2 nodes", "is_upgraded: true", "Join"]),
    (Bug::RefusesWatch, &["1 nodes", "LongScripts", "Transactions", "busy_ms: 50,"]),
    (Bug::IgnoresCachingInMulti, &["1 nodes", "Caching"]),
    (Bug::BusyNodeFallsSilent, &["3 nodes", "CoreStall"]),
    (Bug::GivesUpOnBusyNode, &["3 nodes", "CoreStall"]),
    (Bug::WritesAfterRefusedRead, &["1 nodes", "Batches"]),
    (Bug::SkipsUndo, &["1 nodes", "Batches"]),
    (Bug::EvictsForLongReply, &["1 nodes", "Batches"]),
    (Bug::RefusesDrainWhenFull, &["1 nodes", "Filler", "Batches", "eviction: Never"]),
    (Bug::TrimsByCountOnly, &["1 nodes", "Batches"]),
    (Bug::RewritesSlidingKeys, &["1 nodes", "SlidingTtl", "snapshot_ms: Some", "!Some(0)"]),
    (Bug::DropsProtectedKeys, &["is_cluster: false", "snapshot_ms: Some", "eviction: Never", "Kill"]),
    (Bug::OverwritesRefusedSnapshot, &["1 nodes", "snapshot_ms: Some", "loses_power: true"]),
    (Bug::ForgetsClusterStop, &["2 nodes", "is_damaged: true"]),
    (Bug::ReportsFalseLoss, &["1 nodes", "is_cluster: true", "StopAll"]),
    (Bug::HidesLackOfRoom, &["2 nodes", "Filler", "eviction: Never", "!replicas: 0"]),
    (Bug::IgnoresMinimums, &["1 nodes", "Filler", "Tenant"]),
    (Bug::ForgetsInvalidations, &["3 nodes", "Serve", "Partition", "is_upgraded: false"]),
    (Bug::ForgetsAges, &["2 nodes", "eviction: Lru, tenant_policy: None", "flash: None", "Join"]),
    (Bug::IgnoresLeaseHolders, &["2 nodes", "HotWriter"]),
    (Bug::CopyOvertakes, &["2 nodes", "HotWriter"]),
    (Bug::ShowsUnconfirmed, &["3 nodes", "Confirmed", "Partition"]),
    (Bug::ConfirmsInBranch, &["3 nodes", "Confirmed", "Serve", "Partition"]),
    (Bug::ConfirmsWhenDeposed, &["3 nodes", "Confirmed", "Partition"]),
    (Bug::IgnoresMissingCopies, &["5 nodes", "Confirmed", "Spread", "replicas: 1", EARLY, "Partition"]),
    (Bug::ReservesNoShards, &["Crowd", "cores: [8]"]),
    (Bug::IgnoresIntents, &["Crowd", "cores: [8]"]),
    (Bug::IgnoresLateCopies, &["3 nodes", "loads_after_crash: true", "replicas: 0"]),
    (Bug::LeadsWithoutData, &["3 nodes", ALWAYS_WHOLE, "replicas: 0", "Serve", EARLY, "Partition"]),
];

impl Plan {
    /// Whether its text has all these words, but none of those that follow a `!`.
    pub fn mentions<'w>(&self, words: impl IntoIterator<Item = &'w str>) -> bool {
        let text = self.to_string();
        words.into_iter().all(|word| match word.strip_prefix('!') {
            Some(word) => !text.contains(word),
            None => text.contains(word),
        })
    }

    /// Whether it mentions a bug's words, and has no costly client beside those that they name.
    pub fn suits(&self, words: &[&str]) -> bool {
        let is_spared = |&client: &&str| {
            words.iter().any(|word| word.starts_with(client)) || !self.mentions([client])
        };
        self.mentions(words.iter().copied()) && COSTLY.iter().all(is_spared)
    }
}
