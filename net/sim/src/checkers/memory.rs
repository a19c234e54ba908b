//! A node's memory stays within its limit, and all of it returns when the clients have left and the keys are deleted.

use fulmar_engine::Stats;
use fulmar_engine::limits::PAGE_BYTES;
use fulmar_node::status::NodeStats;

use super::replicas::content;
use super::timeline::Timeline;
use super::{Case, Verdict, require};
use crate::kernel::MS;
use crate::world::Process;

/// What a core's idle links may keep.
const LINKS_BYTES_MAX: u64 = 256 << 10;

/// What compression may take in a shard, however small that is.
const COMPRESSION_BYTES_MAX: u64 = 3 << 19;
/// How long a node may take to say that its replicas don't fit.
const TELLING_US_MAX: u64 = 1_000 * MS;
/// Its status then begins with these words.
const NO_ROOM: &str = "waiting for memory";

pub(crate) fn items_bytes(stats: &Stats) -> u64 {
    stats.pages_in_use * PAGE_BYTES as u64 + stats.index_bytes
}

/// A node whose replicas don't fit says so.
pub(crate) fn check_told(
    process: &mut Process,
    machine: usize,
    timeline: &Timeline,
    now: u64,
) -> Verdict {
    let lacks_room = |index| {
        Some(
            process
                .node
                .take_shard(index)?
                .get()
                .replication()?
                .lacks_room(),
        )
    };
    // A new session forgets what had no room, until that is sent again. The status stays meanwhile.
    let is_still_told = process.lacks_room_since.is_some()
        && (process.node.waiting_for()).is_some_and(|text| text.starts_with(NO_ROOM));
    let lacks_room = process
        .shards()
        .any(|index| lacks_room(index) == Some(true));
    let lacks_room = lacks_room || is_still_told;
    process.lacks_room_since = lacks_room.then(|| process.lacks_room_since.unwrap_or(now));
    let since = process.lacks_room_since.unwrap_or(now);
    let is_told = now - since <= TELLING_US_MAX
        || process.is_draining
        || timeline.was_stopping(&Case::of_machine(machine, now..now))
        || process.node.waiting_for().is_some()
        || timeline.excuses_delay(
            &Case::of_machine(machine, since..now),
            now - since,
            TELLING_US_MAX,
        );
    require(is_told, || {
        format!("node {machine} does not say that its replicas lack room")
    })
}

pub(crate) fn check_limit(process: &Process, published: &NodeStats) -> Verdict {
    let (mut items_bytes, mut reserved_bytes) = (0, 0);
    for index in process.shards() {
        let Some(mut shard) = process.node.take_shard(index) else {
            return Ok(());
        };
        let stats = shard.get().cache().stats();
        items_bytes += self::items_bytes(&stats);
        reserved_bytes += stats.reserved_bytes;
    }
    let limit = process.memory_bytes_max;
    require(items_bytes + reserved_bytes <= limit, || {
        format!("a node's items take {items_bytes} B and its logs {reserved_bytes} B of {limit}")
    })?;
    let buffers_bytes = published
        .shards
        .engine
        .reserved_bytes
        .saturating_sub(reserved_bytes);
    require(
        items_bytes + reserved_bytes + buffers_bytes
            <= limit + fulmar_shard::OVERDRAFT_BYTES_MAX as u64,
        || {
            format!(
                "a node's items take {items_bytes} B and its buffers {buffers_bytes} B of {limit}: {:?}",
                process.node.buffer_bytes()
            )
        },
    )
}

/// Dictionaries don't pile up, however often the values change and the node restarts.
pub(crate) fn check_dictionaries(process: &Process, stats: &NodeStats) -> Verdict {
    let (bytes, limit) = (
        stats.shards.engine.compression_bytes,
        process.memory_bytes_max,
    );
    require(
        bytes <= limit / 16 + process.shards().count() as u64 * COMPRESSION_BYTES_MAX,
        || {
            format!(
                "{} dictionaries take {bytes} B of {limit}",
                stats.dictionaries_count
            )
        },
    )
}

pub(crate) fn check_clients_gone(process: &Process) -> Result<(), String> {
    match process.node.stats().clients {
        0 => Ok(()),
        count => Err(format!("a node still holds {count} clients")),
    }
}

/// Says what a node still holds.
pub(crate) fn check_returned(process: &Process) -> Result<(), String> {
    let (stats, links_bytes) = (
        process.node.stats(),
        process.shards().count() as u64 * LINKS_BYTES_MAX,
    );
    let connection_bytes = process.node.connection_bytes().saturating_sub(links_bytes);
    let (engine, channels) = (stats.shards.engine, stats.channels);
    let held = [
        ("clients", stats.clients),
        ("items", engine.items),
        ("pages", engine.pages_in_use),
        ("dictionaries", stats.dictionaries_count as u64),
        ("bytes for compression", engine.compression_bytes),
        ("stubs", stats.shards.flash.items),
        (
            "bytes for flash",
            process
                .node
                .buffer_bytes()
                .iter()
                .filter(|(name, _)| name.starts_with("flash"))
                .map(|&(_, bytes)| bytes as u64)
                .sum(),
        ),
        ("leased bytes", engine.leased_bytes),
        ("bytes of incomplete values", engine.uncommitted_bytes),
        ("watched keys", stats.shards.watched_keys),
        (
            "subscriptions",
            (channels.channels + channels.patterns) as u64,
        ),
        (
            "tracking clients and keys",
            (stats.tracking.clients + stats.tracking.keys) as u64,
        ),
        ("hot copies", stats.cluster.hot_copies),
        ("bytes for connections", connection_bytes),
    ];
    let left = held.into_iter().find(|&(_, count)| count > 0);
    left.map_or(Ok(()), |(what, count)| {
        let keys = content(process).unwrap_or_default().into_keys().take(3);
        let keys: Vec<_> = keys.map(|key| key.1.escape_ascii().to_string()).collect();
        Err(format!(
            "a node still holds {count} {what}, and the keys {keys:?}"
        ))
    })
}
