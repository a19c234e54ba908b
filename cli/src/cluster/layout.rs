//! `fulmar cluster layout`: checks that the keys fit, and changes the layout.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::thread::sleep;
use std::time::{Duration, Instant};

use fulmar_cluster::Layout;
use redis::{FromRedisValue, Value};

use super::progress;
use super::status::{Member, Status};
use crate::node::{Node, NodeError, REPLY_MAX, info_field};
use crate::size::Size;
use crate::tool::Ending;

/// A node proposes a layout for ten seconds.
const DECISION_MAX: Duration = Duration::from_secs(12);
const ROUND_GAP: Duration = Duration::from_millis(50);
/// The rest of a node's memory is for its log and its buffers.
const ITEMS_PERCENT: u64 = 90;
/// Values may be evicted from a fuller flash file.
const FLASH_PERCENT: u64 = 70;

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
    let (started, is_new) = (
        Instant::now(),
        status.layout.as_deref() != Some(layout.name()),
    );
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
    if waits && (is_new || !status.moves.paused) {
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
        let info: String = node.query(&["INFO", "memory", "flash"], REPLY_MAX)?;
        let number = |name| info_field(&info, name)?.parse::<u64>().ok();
        let [Some(used), Some(connections), Some(limit)] =
            ["used_memory", "used_memory_connections", "maxmemory"].map(number)
        else {
            return Err(node.unknown());
        };
        // Only keys that may be evicted go to flash.
        let evicts_all =
            info_field(&info, "maxmemory_policy").is_some_and(|one| one.starts_with("allkeys"));
        let [on_flash, flash_size] = ["flash_used_bytes", "flash_size_bytes"]
            .map(|name| number(name).filter(|_| evicts_all).unwrap_or(0));
        let room = limit / 100 * ITEMS_PERCENT + flash_size / 100 * FLASH_PERCENT;
        all.add(member, used.saturating_sub(connections) + on_flash, room);
        // The user may lack the right to list them.
        let listed: Vec<HashMap<String, Value>> = node
            .query(&["SHARE", "LIST"], REPLY_MAX)
            .unwrap_or_default();
        for share in listed {
            let text = |name| String::from_redis_value_ref(share.get(name)?).ok();
            let number = |name| text(name)?.parse::<u64>().ok();
            let may_use_flash =
                flash_size > 0 && text("policy").is_some_and(|one| one.starts_with("allkeys"));
            if let (Some(name), Some(bytes), Some(max)) =
                (text("name"), number("bytes"), number("max_bytes"))
                && !may_use_flash
            {
                shares.entry(name).or_default().add(member, bytes, max);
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
