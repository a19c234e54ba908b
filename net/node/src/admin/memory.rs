//! MEMORY STATS.

use fulmar_protocol::ReplySink;

use super::NodeHandle;
use crate::report::info::used_bytes;

/// Replies to MEMORY STATS with those fields of Redis that apply here.
pub(super) fn reply_memory_stats(node: &mut NodeHandle<'_, '_>, reply: &mut dyn ReplySink) {
    let stats = node.stats().shards;
    let engine = &stats.engine;
    let (used, dataset) = (used_bytes(engine), engine.key_bytes + engine.value_bytes);
    let percentage = 100.0 * dataset as f64 / used.max(1) as f64;
    let numbers = [
        ("total.allocated", used),
        ("clients.normal", engine.reserved_bytes),
        ("overhead.total", used.saturating_sub(dataset)),
        ("keys.count", stats.keys_count()),
        ("keys.bytes-per-key", used / engine.items.max(1)),
        ("dataset.bytes", dataset),
    ];
    reply.map(numbers.len() + 1);
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(number.cast_signed());
    }
    reply.bulk(b"dataset.percentage");
    reply.bulk(format!("{percentage:.2}").as_bytes());
}
