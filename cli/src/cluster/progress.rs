//! Commands that start an operation and show its progress until it is done.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fulmar_cluster::coordinator::timing::{EXTRA_TIMEOUT_MS_MAX, OPERATOR_REQUEST_MS, SILENT_MS};
use fulmar_server::WAITING_FOR_MEMORY;

use super::status::{self, Status};
use super::stop;
use crate::line::Line;
use crate::node::{Node, NodeError, PONG_MAX, info_number};
use crate::tool::Ending;

/// The wait ends when the node has not answered for this long, and has neither handed over a range nor stopped.
const DRAIN_STALL_MAX: Duration = Duration::from_secs(45);
/// Moves that stand still for so long are given up, if a reason shows.
const MOVES_STALL_MAX: Duration = Duration::from_secs(20);
/// The same without a reason. One large range may take minutes.
const MOVES_SILENCE_MAX: Duration = Duration::from_mins(30);
/// A node repeats its failover request for ten seconds.
const FAILOVER_MAX: Duration = Duration::from_secs(20);
/// CLUSTER BRANCH holds for so long.
const BRANCH_MAX: Duration = Duration::from_millis(OPERATOR_REQUEST_MS);
/// A member that has died counts as heard for at most so long.
const HEARD_MAX: Duration = Duration::from_millis(SILENT_MS + EXTRA_TIMEOUT_MS_MAX);

/// Whether to start or cancel moves.
pub(super) enum Moves {
    /// Start, with this many copies at a time.
    Go(Option<u16>),
    Cancel,
}

impl Line {
    fn leave(&self, what: &str) -> Ending {
        self.end();
        outln!("{what} goes on; `fulmar cluster status` shows its progress");
        Ending::Interrupted
    }
}

/// Sends CLUSTER DRAIN, and watches its progress from another member.
pub(super) fn drain(mut node: Node, waits: bool) -> Result<Ending, NodeError> {
    let status = node.status()?;
    let own = status.node.clone();
    let others = status
        .members
        .iter()
        .filter(|member| member.node != own && member.heard);
    let others: Vec<String> = others.map(status::Member::address).collect();
    let lost_before = lost_ranges(&node, if waits { &others } else { &[] });
    let info = node.query::<String>(
        &["INFO", "memory", "flash", "persistence", "keyspace"],
        PONG_MAX,
    );
    let info = info.unwrap_or_default();
    let has_last_keys = status.members.len() == 1 && info.contains(":keys=");
    let loses_all = has_last_keys && info.contains("snapshots_enabled:0");
    let has_saved = has_last_keys
        && !loses_all
        && waits
        && stop::try_saving(&mut node).inspect_err(|_| {
            errln!("fulmar: the last node has not saved a snapshot, so it was not stopped");
        })?;
    node.ask::<()>(&["DRAIN"])?;
    if loses_all {
        outln!(
            "{} is the last node and has no --snapshot-dir, so its keys are gone",
            node.address()
        );
    }
    let ending = if loses_all {
        Ending::Unwell
    } else {
        Ending::Well
    };
    if !waits {
        return Ok(ending);
    }
    let mut line = Line::new()?;
    let (mut left, mut moved) = (status.primaries(&own), Instant::now());
    while moved.elapsed() < DRAIN_STALL_MAX {
        let seen = look(&node, &others).unwrap_or_else(|| status.clone());
        if seen.primaries(&own) < left {
            (left, moved) = (seen.primaries(&own), Instant::now());
        }
        let answer = node.another(node.address()).map(|mut node| node.status());
        // The node has its own time limit.
        if matches!(&answer, Ok(Ok(status)) if status.draining) {
            moved = Instant::now();
        }
        let is_gone = answer.is_err();
        match seen.member(&own) {
            Some(member) => line.show(format!(
                "{} of {} ranges are handed over{}",
                status.primaries(&own).saturating_sub(member.primaries),
                status.primaries(&own),
                seen.moves.estimate()
            )),
            None => line.show("the node has left the cluster; waiting until it stops".to_owned()),
        }
        if is_gone {
            line.end();
            // If no other member answers, the last that was seen holds.
            let after = look(&node, &others);
            let left = after.as_ref().map_or(left, |after| after.primaries(&own));
            if left > 0 && status.members.len() > 1 {
                outln!(
                    "{} has stopped without handing over {left} ranges; its log says what was lost",
                    node.address()
                );
                return Ok(Ending::Unwell);
            }
            // A node that was declared dead has no ranges either.
            let rises = (lost_ranges(&node, &others).into_iter())
                .filter_map(|(member, count)| count.checked_sub(*lost_before.get(&member)?));
            if let lost @ 1.. = rises.sum::<u64>() {
                outln!(
                    "{} has stopped, but a failover has lost {lost} ranges during the drain",
                    node.address()
                );
                return Ok(Ending::Unwell);
            }
            if let Some((drained, after)) = status.member(&own).zip(after)
                && let Some(reason) = shortage(drained, &info, &after)
            {
                outln!(
                    "{} has stopped, but {reason}, so it probably lacks some",
                    node.address()
                );
                return Ok(Ending::Unwell);
            }
            outln!("{} is drained and has stopped", node.address());
            if has_saved {
                outln!(
                    "It has saved a snapshot, and now adds the latest writes. Let its process end."
                );
            }
            return Ok(ending);
        }
        if line.wait() {
            return Ok(line.leave("draining"));
        }
    }
    line.end();
    outln!("{} has not stopped yet", node.address());
    Ok(Ending::Unwell)
}

/// Why a smaller member that has taken over can't have all its keys. `info` is that of the drained node.
fn shortage(drained: &status::Member, info: &str, after: &Status) -> Option<String> {
    // A node that names its memory does not count its flash as room, and then neither do the others.
    let on_flash = info_number(info, "flash_used_bytes")
        .filter(|_| drained.memory_mib.is_none())
        .unwrap_or(0);
    let bytes = info_number(info, "used_memory_dataset")? + on_flash;
    let range_bytes = bytes / drained.copies_count().max(1);
    after.members.iter().find_map(|member| {
        let is_smaller = |mib: &u32| on_flash > 0 || Some(*mib) < drained.memory_mib;
        let mib = member.memory_mib.filter(is_smaller)?;
        // Its other ranges may be much smaller than those of the drained node.
        let needed_mib = bytes.min(member.primaries as u64 * range_bytes) >> 20;
        (needed_mib > mib.into()).then(|| {
            format!(
                "{} has only {mib} MiB for {needed_mib} MiB of keys",
                member.address()
            )
        })
    })
}

/// The statuses of the nodes that answer.
fn statuses(node: &Node, addresses: &[String]) -> impl Iterator<Item = Status> {
    addresses.iter().filter_map(|address| {
        let mut other = node.another(address).ok()?;
        // A ping gives up on a stalled node much sooner.
        other.require_answer().and_then(|()| other.status()).ok()
    })
}

fn look(node: &Node, addresses: &[String]) -> Option<Status> {
    statuses(node, addresses).next()
}

/// By member. Each loss is counted by the one that has proposed its failover.
fn lost_ranges(node: &Node, addresses: &[String]) -> BTreeMap<String, u64> {
    statuses(node, addresses)
        .map(|one| (one.node, one.lost_ranges))
        .collect()
}

/// Sends CLUSTER FAILOVER to the node's replica port.
pub(super) fn fail_over(mut node: Node, waits: bool) -> Result<Ending, NodeError> {
    let before = node.status()?;
    let own = before.node.clone();
    let unknown = || NodeError::Unknown(node.address().to_owned());
    let replica = before.member(&own).ok_or_else(unknown)?.replica_address();
    let answer = node.another(&replica)?.ask::<()>(&["FAILOVER"]);
    answer.map_err(|error| match error {
        // The operator knows the node by the address in `--node`.
        NodeError::Refused { text, .. } => NodeError::Refused {
            address: node.address().to_owned(),
            text,
        },
        error => error,
    })?;
    if !waits {
        return Ok(Ending::Well);
    }
    let mut line = Line::new()?;
    let (started, mut has_had_all) = (Instant::now(), false);
    while started.elapsed() < FAILOVER_MAX {
        let status = node.status()?;
        let count = status.primaries(&own);
        line.show(format!(
            "primary of {count} ranges (was {})",
            before.primaries(&own)
        ));
        // The request may end before the status shows its last hand-over, or after balancing has begun to undo it.
        has_had_all |= status
            .member(&own)
            .is_none_or(|member| member.replicas == 0);
        if has_had_all && !status.failing_over {
            line.end();
            return Ok(Ending::Well);
        }
        if line.wait() {
            return Ok(line.leave("the failover"));
        }
    }
    line.end();
    outln!("some primary roles were not handed over in time");
    Ok(Ending::Unwell)
}

/// CLUSTER REBALANCE.
pub(super) fn rebalance(mut node: Node, wanted: &Moves, waits: bool) -> Result<Ending, NodeError> {
    let status = match wanted {
        Moves::Go(_) => status_once_dead_are_removed(&mut node),
        Moves::Cancel => node.status(),
    };
    // The user may lack the right to ask.
    if status.is_ok_and(|status| !status.has_quorum()) {
        errln!(
            "fulmar: {} has no quorum, so it can't change the moves",
            node.address()
        );
        return Ok(Ending::Unwell);
    }
    match wanted {
        Moves::Cancel => node.ask::<()>(&["REBALANCE", "CANCEL"])?,
        Moves::Go(None) => node.ask::<()>(&["REBALANCE"])?,
        Moves::Go(Some(limit)) => {
            node.ask::<()>(&["REBALANCE", "LIMIT", &limit.to_string()])?;
        }
    }
    if !waits {
        return Ok(Ending::Well);
    }
    watch_moves(node, matches!(wanted, Moves::Cancel))
}

/// Shows the moves until they are over, or stand still.
pub(super) fn watch_moves(mut node: Node, is_cancelled: bool) -> Result<Ending, NodeError> {
    let mut line = Line::new()?;
    let (mut calm, mut last_left, mut moved) = (0, usize::MAX, Instant::now());
    loop {
        let status = node.status()?;
        let moves = &status.moves;
        line.show(match &status.waiting_for {
            Some(what) => format!("{}; {what}", status::moves(moves)),
            None => status::moves(moves),
        });
        let is_done = if is_cancelled {
            moves.paused && moves.filling == 0
        } else {
            !moves.paused && moves.to_fill == 0 && moves.to_hand_over == 0
        };
        // The request takes a moment to show in the status.
        calm = if is_done { calm + 1 } else { 0 };
        if calm == 2 {
            line.end();
            return Ok(Ending::Well);
        }
        let left = moves.to_fill + moves.to_hand_over;
        if left != last_left {
            (last_left, moved) = (left, Instant::now());
        }
        if let Some(reason) = why_stalled(&node, &status, moved.elapsed()).filter(|_| !is_done) {
            line.end();
            outln!(
                "the moves stand still: {reason}; `fulmar cluster status` shows whether they go on"
            );
            return Ok(Ending::Unwell);
        }
        if line.wait() {
            return Ok(line.leave("moving"));
        }
    }
}

/// Why waiting for moves is pointless, when they have not advanced for so long.
fn why_stalled(node: &Node, status: &Status, time: Duration) -> Option<String> {
    if time < MOVES_STALL_MAX {
        return None;
    }
    let filling = status.members.iter().filter(|member| member.learners > 0);
    let addresses = Vec::from_iter(filling.map(status::Member::address));
    let of_full = statuses(node, &addresses).find_map(|other| {
        let text = other.waiting_for.as_ref();
        let text = text.filter(|text| text.starts_with(WAITING_FOR_MEMORY))?;
        Some(format!(
            "{} is {text}",
            other.member(&other.node)?.address()
        ))
    });
    of_full.or_else(|| match status.moves.paused && status.moves.filling == 0 {
        true => Some("they are paused".to_owned()),
        false => {
            (time >= MOVES_SILENCE_MAX).then(|| "no range has arrived for half an hour".to_owned())
        }
    })
}

/// Sends CLUSTER ADOPT. The node must be the founder of the branch.
pub(super) fn adopt(mut node: Node) -> Result<Ending, NodeError> {
    let status = status_once_deaths_are_noticed(&mut node)?;
    let heard_count = status.members.iter().filter(|member| member.heard).count();
    if status.refuses_writes
        || status.branch_founder.is_none() && 2 * heard_count <= status.members.len()
    {
        node = found_branch(node)?;
    }
    let status = node.status()?;
    let founder = status.branch_founder.as_ref();
    if let Some(founder) = founder.filter(|founder| **founder != status.node) {
        let member = status.member(founder);
        let address = member.map_or_else(|| founder.clone(), status::Member::address);
        outln!(
            "this side of the partition was founded by {address}: run `fulmar cluster adopt` on that node"
        );
        return Ok(Ending::Unwell);
    }
    let has_quorum = founder.is_none() && 2 * heard_count > status.members.len();
    node.ask::<()>(&["ADOPT"]).map_err(|error| match error {
        NodeError::Refused { address, text } if has_quorum => NodeError::Refused {
            address,
            text: format!("{text} (the cluster still has a quorum)"),
        },
        other => other,
    })?;
    outln!("adopted: this side of the partition is now a separate cluster with a new ID");
    Ok(Ending::Well)
}

/// Waits until all members that count as heard answer. Those that are still heard after [`HEARD_MAX`] are alive, although
/// this program can't reach them.
fn status_once_deaths_are_noticed(node: &mut Node) -> Result<Status, NodeError> {
    let started = Instant::now();
    loop {
        let is_late = started.elapsed() > HEARD_MAX;
        let status = node.status()?;
        let is_gone = |member: &status::Member| {
            let other = node.another(&member.address());
            matches!(
                other.and_then(|mut other| other.ping()),
                Err(NodeError::Connection { .. } | NodeError::Silent(_) | NodeError::Address(_))
            )
        };
        let is_heard = |member: &&status::Member| member.heard && member.node != status.node;
        if is_late || !status.members.iter().filter(is_heard).any(is_gone) {
            return Ok(status);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Also waits for the failover of those members, if there is a quorum for it.
fn status_once_dead_are_removed(node: &mut Node) -> Result<Status, NodeError> {
    let (mut status, noticed) = (status_once_deaths_are_noticed(node)?, Instant::now());
    while status.has_quorum()
        && status.members.iter().any(|one| !one.heard)
        && noticed.elapsed() < HEARD_MAX
    {
        std::thread::sleep(Duration::from_millis(50));
        status = node.status()?;
    }
    Ok(status)
}

/// Makes a side form a branch although it has `--minority refuse` or lacks the data, and returns the founder.
fn found_branch(mut node: Node) -> Result<Node, NodeError> {
    let members = node
        .status()?
        .members
        .into_iter()
        .filter(|member| member.heard);
    let mut side = members
        .map(|member| node.another(&member.address()))
        .collect::<Result<Vec<_>, _>>()?;
    // The founder is the most senior, and goes last so that the others answer it.
    side.iter_mut().rev().try_for_each(allow_branch)?;
    let started = Instant::now();
    for one in &mut side {
        while one.status()?.branch_founder.is_none() && started.elapsed() < BRANCH_MAX {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    Ok(side.into_iter().next().unwrap_or(node))
}

/// Sends CLUSTER BRANCH. A node refuses that until it misses its quorum, which is a little later than it misses the members.
fn allow_branch(node: &mut Node) -> Result<(), NodeError> {
    let started = Instant::now();
    loop {
        match node.ask::<()>(&["BRANCH"]) {
            Err(NodeError::Refused { .. }) if started.elapsed() < HEARD_MAX => {
                std::thread::sleep(Duration::from_millis(50));
            }
            answer => return answer,
        }
    }
}

impl Status {
    fn primaries(&self, node: &str) -> usize {
        self.member(node).map_or(0, |member| member.primaries)
    }
}
