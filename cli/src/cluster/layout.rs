//! `fulmar cluster layout`: checks that the keys fit, and changes the layout.

use std::thread::sleep;
use std::time::{Duration, Instant};

use fulmar_cluster::Layout;

use super::progress;
use super::status::Status;
use crate::node::{Node, NodeError, REPLY_MAX, info_field};
use crate::size::Size;
use crate::tool::Ending;

/// A node proposes a layout for ten seconds.
const DECISION_MAX: Duration = Duration::from_secs(12);
const ROUND_GAP: Duration = Duration::from_millis(50);
/// The rest of a node's memory is for its log and its buffers.
const ITEMS_PERCENT: u64 = 90;

pub(super) fn run(mut node: Node, layout: Layout, waits: bool) -> Result<Ending, NodeError> {
    let status = node.status()?;
    if let Some(primary) = status.sole_primary_address() {
        node = node.another(&primary)?;
    } else if layout == Layout::Whole
        && let Some(reason) = why_too_large(&node, &status)?
    {
        errln!("fulmar: {reason}");
        return Ok(Ending::Unwell);
    }
    let started = Instant::now();
    while node.status()?.layout.as_deref() != Some(layout.name()) {
        if started.elapsed() > DECISION_MAX {
            errln!(
                "fulmar: the nodes have not agreed on the new layout yet; see `fulmar cluster status`"
            );
            return Ok(Ending::Unwell);
        }
        node.ask::<()>(&["LAYOUT", layout.name(), "FORCE"])?;
        sleep(ROUND_GAP);
    }
    outln!("the layout is {layout}");
    if waits {
        progress::watch_moves(node, false)
    } else {
        Ok(Ending::Well)
    }
}

/// Any member that holds keys may come to hold all, so the smallest counts.
fn why_too_large(node: &Node, status: &Status) -> Result<Option<String>, NodeError> {
    let (mut bytes, mut rooms) = (0, Vec::new());
    for member in status.members.iter().filter(|one| !one.is_vote_only()) {
        let mut node = node.another(&member.address())?;
        let info: String = node.query(&["INFO", "memory"], REPLY_MAX)?;
        let number = |name| {
            info_field(&info, name)
                .and_then(|text| text.parse::<u64>().ok())
                .ok_or_else(|| node.unknown())
        };
        let copies_count = (member.primaries + member.replicas + member.learners).max(1);
        bytes += number("used_memory")?.saturating_sub(number("used_memory_connections")?)
            * member.primaries as u64
            / copies_count as u64;
        rooms.push((number("maxmemory")? / 100 * ITEMS_PERCENT, member.address()));
    }
    Ok(rooms.into_iter().min().filter(|&(room, _)| bytes > room).map(|(room, address)| {
        format!("the keys take {}, and {address} has room for {}; raise its maxmemory, or delete keys", Size(bytes), Size(room))
    }))
}
