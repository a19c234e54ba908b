//! When the faults are over, all running nodes agree on a topology in which every range has all its copies.

use fulmar_node::status::ClusterView;

use crate::plan::Setup;
use crate::world::Process;

/// Says what is still missing.
pub(crate) fn check(processes: &[&Process], setup: &Setup) -> Result<(), String> {
    if processes
        .iter()
        .any(|process| process.node.stats().persistence.loading.is_some())
    {
        return Err("a snapshot is being loaded".to_owned());
    }
    if !setup.is_cluster {
        return Ok(());
    }
    let views: Option<Vec<_>> = processes
        .iter()
        .map(|process| process.node.cluster())
        .collect();
    let views = views.ok_or("a node has no cluster")?;
    let first = views.first().ok_or("no node runs")?.topology();
    let holders = first
        .members()
        .iter()
        .filter(|member| !member.is_vote_only());
    let replicas = usize::from(setup.replicas).min(holders.count().saturating_sub(1));
    let is_ready = |view: &ClusterView| {
        view.status().is_ready
            && !view.status().is_provisional
            && view.silent_members().next().is_none()
    };
    let problem = if !views.iter().all(|view| is_ready(view)) {
        "a node is not ready"
    } else if processes
        .iter()
        .any(|process| process.node.merges_count() > 0)
    {
        "a node has something to merge"
    } else if views
        .iter()
        .any(|view| view.topology().epoch() != first.epoch())
    {
        "the nodes have different topologies"
    } else if first.members().len() != views.len()
        || views.iter().any(|view| first.member(view.own()).is_none())
    {
        "the members are not the running nodes"
    } else if first
        .ranges()
        .any(|(_, copies)| copies.replicas.len() != replicas || !copies.learners.is_empty())
    {
        "copies are missing or moving"
    } else if views.iter().any(|view| view.has_moves()) {
        "ranges are still to be moved"
    } else {
        return Ok(());
    };
    Err(format!("{problem}, in epoch {}", first.epoch().0))
}
