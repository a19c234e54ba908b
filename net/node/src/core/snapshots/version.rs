//! Tells whether a node has changed since its last snapshot.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::dispatch::Dispatcher;
use crate::report::collect::node_stats;

/// A number that changes with all that a snapshot must have. Evictions count, since deleting an evicted key changes nothing.
pub(in crate::core) fn data_version(dispatcher: &Dispatcher<'_>) -> u64 {
    let (stats, mut hasher) = (node_stats(dispatcher.process()), DefaultHasher::new());
    let replication = &stats.shards.replication;
    (
        stats.shards.changes_count,
        stats.shards.engine.evicted,
        replication.led_writes,
        replication.followed_writes,
    )
        .hash(&mut hasher);
    dispatcher
        .view()
        .map(|view| {
            (
                view.topology().epoch().0,
                view.topology().branch().is_some(),
            )
        })
        .hash(&mut hasher);
    dispatcher.scripts.library_summary().hash(&mut hasher);
    // A snapshot points into the flash file.
    stats
        .flash
        .map(|(_, disk)| disk.written_bytes)
        .hash(&mut hasher);
    hasher.finish()
}
