//! The data for the plan: measured figures, and constants of the protocol.
//!
//! If a figure was not measured for this project, or is a limit, its comment says so.

/// Ranges of a cluster: `net/cluster/src/slot.rs`.
pub(super) const RANGES: u64 = 2_048;
/// The maximum number of members: `net/cluster/src/topology`.
pub(super) const NODES_MAX: u64 = 256;
/// Per-item overhead, and the bytes that a TTL adds. Slightly above what `benches/compare/memory.py` shows for a full cache, to allow
/// for sizes that fit their class less well.
pub(super) const ITEM_BYTES: f64 = 26.0;
pub(super) const TTL_BYTES: f64 = 8.0;
/// Up to this size the steps between classes are included in `ITEM_BYTES`. Above it, this is the most that is
/// wasted by rounding up to a class, and by the unused end of a page: docs/internals/engine.md, "Classes".
pub(super) const FINE_CLASS_BYTES_MAX: u64 = 128;
pub(super) const CLASS_WASTE_MAX: f64 = 0.0625;
pub(super) const PAGE_TAIL_MAX: f64 = 0.016;
/// Longer items are chains of segments: docs/internals/engine.md, "An item of up to 4,096 B".
pub(super) const CHUNK_BYTES_MAX: u64 = 4_096;
pub(super) const SEGMENT_BYTES: u64 = 64 << 10;
pub(super) const SEGMENT_HEAD_BYTES: f64 = 12.0;
pub(super) const LAST_SEGMENT_WASTE_MAX: f64 = 0.06 * 4_096.0;
/// One shard's cache: docs/internals/engine.md, "Memory".
pub(super) const SHARD_BYTES_MAX: u64 = (32 << 30) - (64 << 10);
/// The memory that a process uses on top of its limit: `net/server/src/start/`.
pub(super) const BASE_BYTES: u64 = 24 << 20;
pub(super) const BASE_BYTES_PER_SHARD: u64 = 12 << 20;
/// The replication log's share of a shard's memory: `net/cluster/src/replication/limits.rs`.
pub(super) const LOG_SHARE: f64 = 0.05;
pub(super) const LOG_BYTES_MAX: f64 = (1_u64 << 31) as f64;

/// How many more ranges a node's fullest core has than the average, in standard deviations of a random
/// distribution. A range's home core is fixed, so the copies of a node are not spread evenly over its cores.
/// With 38 nodes of 8 cores, the target of `placement` gave the fullest core 18 ranges, while the average is
/// 13.5. That is 1.3 deviations.
pub(super) const CORE_DEVIATIONS: f64 = 1.5;

/// Server CPU of one operation in microseconds, on a 2 GHz Xeon. The tables named below are from a CPU that is about twice as fast.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Cost {
    /// On the node that has the key, with one shard: docs/reference/performance.md, "CPU per command".
    pub(super) get_us: f64,
    pub(super) set_us: f64,
    /// The additional cost if another core has the shard: docs/internals/benchmarks.md, "Several cores".
    pub(super) other_shard_us: f64,
    /// What each replica adds to a SET, at the primary and at the replica, as a fraction of a SET without
    /// replicas: `benches/compare/cluster_price.py --rounds 7`, with `--pipeline` 1 and 16.
    pub(super) replicated_primary: f64,
    pub(super) replicated_replica: f64,
    /// A forwarded operation, at the node that forwards it and at the one that executes it, as a fraction of
    /// a direct one: the same runs, as the mean of GET and SET.
    pub(super) forwarded_first: f64,
    pub(super) forwarded_second: f64,
}

/// One command at a time on each connection.
pub(super) const COST_P1: Cost = Cost {
    get_us: 12.0,
    set_us: 11.3,
    other_shard_us: 1.0,
    replicated_primary: 0.32,
    replicated_replica: 0.49,
    forwarded_first: 1.12,
    forwarded_second: 0.35,
};
/// Sixteen at a time.
pub(super) const COST_P16: Cost = Cost {
    get_us: 0.97,
    set_us: 1.06,
    other_shard_us: 0.2,
    replicated_primary: 0.49,
    replicated_replica: 0.55,
    forwarded_first: 1.44,
    forwarded_second: 0.77,
};
/// The values that are compressed, and the microseconds for each of their bytes. `docs/internals/compression.md`.
pub(super) const COMPRESSED_BYTES: std::ops::RangeInclusive<u64> = 128..=16_384;
pub(super) const COMPRESS_US: f64 = 0.03;
pub(super) const DECOMPRESS_US: f64 = 0.000_8;
/// The values that go to flash, and their longest key. `docs/internals/flash.md`.
pub(super) const FLASH_VALUE_BYTES: std::ops::RangeInclusive<u64> = 512..=1 << 20;
pub(super) const FLASH_KEY_BYTES_MAX: u64 = 250;
/// What such a value leaves in memory beside its key, with a TTL; and what it takes on flash beside itself. The check `flash.sizing`.
pub(super) const STUB_BYTES: f64 = 60.0;
pub(super) const RECORD_BYTES: f64 = 8.0;
/// Stubs get at most this share of the memory.
pub(super) const STUBS_SHARE_MAX: f64 = 0.5;
/// The CPU of a read from flash, and of each byte that is read or written. `benches/compare/flash_cost.py`.
pub(super) const FLASH_READ_US: f64 = 25.0;
pub(super) const FLASH_BYTE_US: f64 = 0.001;
/// The share of the reads from flash whose value comes back into memory, and has to be written again later. This is an estimate.
pub(super) const REWRITTEN_SHARE: f64 = 0.015;
/// The highest planned use of a flash file. It evicts from 75 % on.
pub(super) const FLASH_SHARE_MAX: f64 = 0.7;

/// How often a value is written, with compaction, if this share of the file is live and overwrites are random. This model is 5 to 17 % above
/// what `docs/reference/performance.md` has measured.
pub(super) fn write_amplification(used_share: f64) -> f64 {
    (0.5 / (0.92 - used_share.min(FLASH_SHARE_MAX))).max(1.0)
}

/// The number of commands in a batch of a client with pipelining.
pub(super) const PIPELINE: f64 = 16.0;

/// Header bytes per packet: Ethernet, IPv4, and TCP with timestamps.
pub(super) const TCP_HEAD_BYTES: f64 = 14.0 + 20.0 + 32.0;
/// The largest payload of a packet with the usual MTU of 1,500.
pub(super) const PACKET_BYTES: f64 = 1_448.0;
/// RESP around key and value: `*2 $3 GET $nn` and `$nnnn`; `*3 $3 SET $nn $nnnn` and `+OK`.
pub(super) const GET_BYTES: f64 = 22.0;
pub(super) const GOT_BYTES: f64 = 10.0;
pub(super) const SET_BYTES: f64 = 32.0;
pub(super) const STORED_BYTES: f64 = 5.0;
/// Per-entry overhead in a batch between nodes: `ENTRY_OVERHEAD_BYTES`, an estimate.
pub(super) const ENTRY_BYTES: f64 = 24.0;

/// A heartbeat's datagram with Ethernet, IPv4 and UDP: 88 B of message, 25 B of kind, cluster and code. Each member adds 1 B.
pub(super) const HEARTBEAT_BYTES: f64 = 88.0 + 25.0 + 42.0;
/// The heartbeat rate to each other member, in clusters of up to `DIRECT_MEMBERS_MAX` members.
pub(super) const HEARTBEATS_PER_SECOND: f64 = 5.0;
pub(super) const DIRECT_MEMBERS_MAX: u64 = 10;
/// A node's total heartbeat rate in larger clusters.
pub(super) const RELAYED_HEARTBEATS_PER_SECOND: f64 = 40.0;
/// The upper bound on gossip: messages to 3 nodes every 200 ms while there are updates, probes, and member list
/// requests to 2 nodes every 2 s, all in maximum-size datagrams. `net/cluster/src/membership/config.rs`.
pub(super) const GOSSIP_PER_SECOND: f64 = 15.0 + 4.0 + 2.0;
pub(super) const GOSSIP_BYTES: f64 = 1_200.0 + 42.0;

/// The highest planned use of a node's memory. The rest is for connections, and for what shards keep free while memory
/// moves between them.
pub(super) const MEMORY_SHARE_MAX: f64 = 0.95;
/// The highest planned load of a core, so that queues stay short. This is a choice and not a measurement.
pub(super) const CPU_SHARE_MAX: f64 = 0.5;
/// The same for a node's network.
pub(super) const NETWORK_SHARE_MAX: f64 = 0.5;
