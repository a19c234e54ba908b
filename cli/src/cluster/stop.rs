//! `fulmar cluster stop`: stops all nodes at one point of their logs, each with a snapshot.

use std::collections::BTreeSet;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use super::status::{Member, Status};
use crate::node::{Node, NodeError, PONG_MAX};
use crate::tool::Ending;

const ROUND_GAP: Duration = Duration::from_millis(20);
/// Replicas get this long for the last writes. The primaries' snapshots have them in any case.
const REPLICAS_WAIT: Duration = Duration::from_secs(2);
/// Frozen nodes decide nothing, so only a change that was under way needs another attempt.
const ATTEMPTS_COUNT: usize = 5;
/// How long each attempt waits for a node that steps down or has stalled to join again and merge its writes.
const STEP_DOWN_WAIT: Duration = Duration::from_secs(10);
/// Longer than a node takes to join, or than gossip takes to forget a dead one.
const OUTSIDERS_WAIT: Duration = Duration::from_secs(10);
/// A node gives up a snapshot by itself if that makes no progress.
const SAVE_MAX: Duration = Duration::from_hours(24);

pub(super) fn run(mut first: Node) -> Result<Ending, NodeError> {
    let members = first.status()?.members;
    for _ in 0..ATTEMPTS_COUNT {
        let outsiders = lasting_outsiders(&mut first)?;
        // One that has only just appeared gets its time in the next attempt.
        if let Some(mut nodes) = freeze(&mut first, &members)?
            && first.status()?.outsiders == outsiders
        {
            // A member knows only of those that it has seen die.
            let statuses = nodes.iter_mut().flat_map(Node::status);
            let dead = BTreeSet::from_iter(statuses.flat_map(|status| status.dead));
            shut_down(nodes)?;
            for node in &outsiders {
                errln!(
                    "fulmar: node {node} is not a member, so it was not stopped; send it SIGTERM"
                );
            }
            // Nobody can tell a stalled node from a dead one, so this is no failure.
            for node in dead.iter().filter(|&one| !outsiders.contains(one)) {
                errln!(
                    "fulmar: node {node} was taken for dead, so it was not stopped; if it still runs, send it SIGTERM"
                );
            }
            return Ok(match outsiders.is_empty() {
                true => Ending::Well,
                false => Ending::Unwell,
            });
        }
    }
    errln!("fulmar: the cluster keeps changing, so nothing was stopped; try again");
    Ok(Ending::Unwell)
}

/// Waits for the nodes that are no members to join, and returns those that have not.
fn lasting_outsiders(first: &mut Node) -> Result<Vec<String>, NodeError> {
    let asked = Instant::now();
    loop {
        let outsiders = first.status()?.outsiders;
        if outsiders.is_empty() || asked.elapsed() >= OUTSIDERS_WAIT {
            return Ok(outsiders);
        }
        sleep(ROUND_GAP);
    }
}

/// Pauses the writes of all members, has them save, and returns them. `None` if the topology has changed meanwhile, or is about to.
fn freeze(first: &mut Node, expected: &[Member]) -> Result<Option<Vec<Node>>, NodeError> {
    let (asked, mut status) = (Instant::now(), first.status()?);
    // A member that has stalled during an earlier attempt was removed, but is still running.
    let is_away = |one: &Member, status: &Status| {
        let is_member = |other: &Member| other.address() == one.address();
        !status.members.iter().any(is_member)
    };
    while status.step_down || expected.iter().any(|one| is_away(one, &status)) {
        if asked.elapsed() >= STEP_DOWN_WAIT {
            return Ok(None);
        }
        sleep(ROUND_GAP);
        status = first.status()?;
    }
    let connect = |member: &Member| first.another(&member.address());
    let mut nodes: Vec<Node> = status
        .members
        .iter()
        .map(connect)
        .collect::<Result<_, _>>()?;
    nodes.iter_mut().try_for_each(Node::ping)?;
    // FREEZE would say so, too, but only after the nodes before have paused their writes.
    for node in &mut nodes {
        let info = node.query::<String>(&["INFO", "persistence"], PONG_MAX);
        if info.is_ok_and(|info| info.contains("snapshots_enabled:0")) {
            return Err(node.refused("snapshots are off: start it with --snapshot-dir".to_owned()));
        }
    }
    let (started, mut quiet_count) = (Instant::now(), 0);
    // In the first quiet round a node may have got a write after it was asked. Nodes go on by themselves if this fails.
    while quiet_count < 2 && started.elapsed() < REPLICAS_WAIT {
        let behind = nodes.iter_mut().map(|node| node.ask::<u64>(&["FREEZE"]));
        quiet_count = if behind.sum::<Result<u64, _>>()? == 0 {
            quiet_count + 1
        } else {
            0
        };
        sleep(ROUND_GAP);
    }
    save(first, &mut nodes).inspect_err(|_| {
        errln!("fulmar: not all nodes have saved a snapshot, so nothing was stopped");
    })?;
    Ok((first.status()?.epoch == status.epoch).then_some(nodes))
}

/// Has all nodes save while they stay frozen. Nobody learns whether the snapshot of a stopping node fails.
fn save(first: &mut Node, nodes: &mut [Node]) -> Result<(), NodeError> {
    let begin = |node: &Node| {
        let mut saver = node.another(node.address())?;
        Ok(thread::spawn(move || try_saving(&mut saver)))
    };
    let mut saves: Vec<_> = nodes.iter().map(begin).collect::<Result<_, NodeError>>()?;
    while !saves.is_empty() {
        sleep(ROUND_GAP);
        stay_frozen(nodes)?;
        // Or the node's idle timeout could close this connection.
        first.ping()?;
        for save in saves.extract_if(.., |save| save.is_finished()) {
            save.join().expect("a query does not panic")?;
        }
    }
    Ok(())
}

/// Has a node save a snapshot; false if this user may not ask for that.
pub(super) fn try_saving(node: &mut Node) -> Result<bool, NodeError> {
    match node.query::<()>(&["SAVE"], SAVE_MAX) {
        // Stopping has never needed that right.
        Err(NodeError::Refused { address, text }) if text.starts_with("NOPERM") => {
            errln!(
                "fulmar: {address}: this user may not run SAVE, so the node stops without that test; check its exit code"
            );
            Ok(false)
        }
        saved => saved.map(|()| true),
    }
}

fn stay_frozen(nodes: &mut [Node]) -> Result<(), NodeError> {
    (nodes.iter_mut()).try_for_each(|node| node.ask::<u64>(&["FREEZE"]).map(drop))
}

fn shut_down(mut nodes: Vec<Node>) -> Result<(), NodeError> {
    stay_frozen(&mut nodes)?;
    let failures: Vec<_> = nodes
        .iter_mut()
        .filter_map(|node| node.shut_down().err())
        .collect();
    if let count @ 1.. = nodes.len() - failures.len() {
        let all = nodes.len();
        outln!(
            "{count} of {all} nodes are stopping. Each writes its snapshot, and exits with 5 if it can't."
        );
    }
    failures.into_iter().next().map_or(Ok(()), Err)
}
