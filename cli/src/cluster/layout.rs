//! `fulmar cluster layout`: checks that the keys fit, and changes the layout.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::thread::sleep;
use std::time::{Duration, Instant};

use fulmar_cluster::Layout;

use super::progress;
use super::status::{Member, Status};
use crate::node::{Node, NodeError, REPLY_MAX, info_number};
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
    // Only a new layout ends a pause.
    let is_paused = status.moves.paused && status.layout.as_deref() == Some(layout.name());
    if is_paused && status.moves.to_fill + status.moves.to_hand_over > 0 {
        errln!("fulmar: the moves are paused; resume them with `fulmar cluster rebalance`");
        Ok(Ending::Unwell)
    } else if waits && !is_paused {
        progress::watch_moves(node, false)
    } else {
        Ok(Ending::Well)
    }
}

/// The memory that some keys take in the whole cluster, and the least that any member has for them.
#[derive(Default)]
struct Need {
    bytes: u64,
    rooms: BTreeSet<(u64, String)>,
}

impl Need {
    fn add(&mut self, member: &Member, bytes: u64, room: u64) {
        self.bytes += bytes * member.primaries as u64 / member.copies_count().max(1);
        self.rooms.insert((room, member.address()));
    }

    fn shortage(&self) -> Option<String> {
        let (room, address) = self.rooms.first().filter(|(room, _)| self.bytes > *room)?;
        Some(format!(
            "{}, and {address} has room for {}",
            Size(self.bytes),
            Size(*room)
        ))
    }
}

/// Any member that holds keys may come to hold all, so the smallest counts.
fn why_too_large(node: &Node, status: &Status) -> Result<Option<String>, NodeError> {
    let (mut all, mut shares) = (Need::default(), BTreeMap::<String, Need>::new());
    for member in status.members.iter().filter(|one| !one.is_vote_only()) {
        let mut node = node.another(&member.address())?;
        let info: String = node.query(&["INFO", "memory"], REPLY_MAX)?;
        let number = |name| info_number(&info, name);
        let [Some(used), Some(connections), Some(limit)] =
            ["used_memory", "used_memory_connections", "maxmemory"].map(number)
        else {
            return Err(node.unknown());
        };
        all.add(
            member,
            used.saturating_sub(connections),
            limit / 100 * ITEMS_PERCENT,
        );
        // The user may lack the right to list them.
        let listed: Vec<HashMap<String, String>> = node
            .query(&["SHARE", "LIST"], REPLY_MAX)
            .unwrap_or_default();
        for share in listed {
            let number = |name| share.get(name)?.parse::<u64>().ok();
            if let (Some(name), Some(bytes), Some(max)) =
                (share.get("name"), number("bytes"), number("max_bytes"))
            {
                shares
                    .entry(name.clone())
                    .or_default()
                    .add(member, bytes, max);
            }
        }
    }
    let of_share = |(name, need): (&String, &Need)| {
        Some(format!(
            "the keys of the share '{name}' take {}; raise its MAX, or delete keys",
            need.shortage()?
        ))
    };
    Ok((all.shortage())
        .map(|sizes| format!("the keys take {sizes}; raise its maxmemory, or delete keys"))
        .or_else(|| shares.iter().find_map(of_share)))
}
