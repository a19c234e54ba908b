//! What a node that is not ready is waiting for, in words for the log, `status` and `/-/readyz`.

use fulmar_cluster::coordinator::Coordinator;
use fulmar_cluster::{NodeId, Time, Topology};

use super::discovery::Discovery;

/// A wait is logged once it has lasted this long,
const FIRST_LOG_MS: u64 = 2_000;
/// and again after this time if its reason has changed,
const CHANGED_LOG_MS: u64 = 5_000;
/// or after this if not.
const SAME_LOG_MS: u64 = 60_000;
/// The most missing members that are named.
const NAMED_MAX: usize = 4;

/// Decides when a wait is logged.
#[derive(Default)]
pub(super) struct WaitLog {
    since: Option<Time>,
    logged: Option<(Time, String)>,
}

impl WaitLog {
    pub(super) fn note(&mut self, waiting_for: Option<&str>, now: Time) {
        let Some(text) = waiting_for else {
            return *self = Self::default();
        };
        let due = match &self.logged {
            None => self.since.get_or_insert(now).plus_ms(FIRST_LOG_MS),
            Some((at, last)) if last == text => at.plus_ms(SAME_LOG_MS),
            Some((at, _)) => at.plus_ms(CHANGED_LOG_MS),
        };
        if now >= due {
            tracing::info!("{text}");
            self.logged = Some((now, text.to_owned()));
        }
    }
}

/// Why node `own` is not a member of `topology` with a quorum behind it.
pub(super) fn for_members(
    own: NodeId,
    topology: &Topology,
    coordinator: &Coordinator,
    discovery: &Discovery,
) -> String {
    let missing: Vec<NodeId> = coordinator.unheard_members().collect();
    let what = if !topology.is_quorum(|id| !missing.contains(&id)) {
        "a quorum".to_owned()
    } else if topology.member(own).is_some() && !missing.is_empty() {
        format!(
            "the other members, until {} s after the start",
            coordinator.restart_wait_ms() / 1_000
        )
    } else {
        "the members to admit this node".to_owned()
    };
    let count = topology.members().len();
    let mut text = format!(
        "waiting for {what}: {} of {count} members are present",
        count - missing.len()
    );
    let mut names: Vec<String> = missing
        .iter()
        .take(NAMED_MAX)
        .map(|&id| discovery.describe(id))
        .collect();
    if missing.len() > NAMED_MAX {
        names.push(format!("and {} more", missing.len() - NAMED_MAX));
    }
    if !names.is_empty() {
        text.push_str(&format!("; missing: {}", names.join(", ")));
    }
    text
}
