//! Computes how many nodes a load needs. Pure arithmetic; the data is in `measured.rs`.
//!
//! A number of nodes is enough if, without one of them (or without a whole zone), each node has enough memory
//! for all copies of its ranges, enough CPU for their operations, and enough network bandwidth. The number of
//! ranges differs by at most one between nodes. A node's cores share its memory by need.

use super::measured as m;
use super::measured::Cost;

/// The requirements, and the properties of a node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Load {
    /// The size of all keys and values that exist at the same time.
    pub(super) data_bytes: u64,
    pub(super) key_bytes: u64,
    pub(super) value_bytes: u64,
    pub(super) compression_ratio: f64,
    /// Share of the items that have a TTL.
    pub(super) ttl_share: f64,
    pub(super) requests_per_second: f64,
    pub(super) write_share: f64,
    /// Clients use pipelining.
    pub(super) is_pipelined: bool,
    /// Clients don't know the cluster's map, so most operations are forwarded.
    pub(super) is_forwarded: bool,
    pub(super) replicas: u64,
    /// One node is the primary of all keys.
    pub(super) is_whole: bool,
    /// The memory of a node that Fulmar may use.
    pub(super) node_bytes: u64,
    /// The same for flash; 0: it has none.
    pub(super) node_flash_bytes: u64,
    /// Share of the reads that go to flash.
    pub(super) cold_share: f64,
    pub(super) node_cores: u64,
    pub(super) node_bits_per_second: f64,
    /// The number of zones. With one zone a node may be lost, with more a whole zone.
    pub(super) zones: u64,
}

/// What determines the number of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Memory,
    Flash,
    Cpu,
    Network,
    /// With fewer nodes there would not be enough copies, or no node could be lost.
    Copies,
}

/// Why there is no plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoPlan {
    #[error(
        "fractions such as --write-share must be from 0 to 1; sizes, cores, zones and the network bandwidth must be above 0, and realistic"
    )]
    Input,
    #[error("a node of this size has no memory left for data; raise --node-memory")]
    NodeTooSmall,
    #[error(
        "--compression-ratio must be from 1 to 100, and only values of 128 B to 16 KiB are compressed"
    )]
    Ratio,
    #[error(
        "only values of 512 B to 1 MiB go to flash, with keys of up to 250 B; leave --node-flash out"
    )]
    NotForFlash,
    #[error("256 nodes of this kind are not enough (limited by {0:?}); use larger nodes")]
    TooMany(Limit),
    #[error(
        "one node of this kind can't serve all keys (limited by {0:?}); use a larger one, or --layout spread"
    )]
    TooLargeForOne(Limit),
}

/// The usage with this number of nodes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Plan {
    pub(super) nodes: u64,
    /// The number of nodes left after one node or zone is lost.
    pub(super) nodes_left: u64,
    pub(super) decided_by: Limit,
    pub(super) items: u64,
    /// The memory of one copy of an item.
    pub(super) item_bytes: f64,
    /// The memory of a node for items.
    pub(super) node_data_bytes: f64,
    /// The usage with all nodes, and with those that are left.
    pub(super) whole: Usage,
    pub(super) after_loss: Usage,
}

/// The usage of the busiest node, averaged over time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Usage {
    /// The minimum and maximum number of ranges per node: as primary, and in any role.
    pub(super) primaries: (u64, u64),
    pub(super) copies: (u64, u64),
    /// The memory of items on the fullest node, and that as a share of what it can hold.
    pub(super) data_bytes: f64,
    pub(super) memory_share: f64,
    /// Its records on flash, and its reads and written bytes there in a second.
    pub(super) flash_bytes: f64,
    pub(super) flash_reads: f64,
    pub(super) flash_written_bytes: f64,
    /// The load of the busiest core.
    pub(super) cpu_share: f64,
    /// Bits per second in the busier direction: clients, replication, heartbeats and gossip.
    pub(super) client_bits: f64,
    pub(super) replication_bits: f64,
    pub(super) membership_bits: f64,
    pub(super) network_share: f64,
}

impl Load {
    /// The smallest sufficient number of nodes.
    ///
    /// # Errors
    /// See [`NoPlan`].
    pub(super) fn plan(&self) -> Result<Plan, NoPlan> {
        let is_share = |share: f64| (0.0..=1.0).contains(&share);
        let shares =
            is_share(self.ttl_share) && is_share(self.write_share) && is_share(self.cold_share);
        let sizes = self.data_bytes > 0
            && (1..=u32::MAX.into()).contains(&self.key_bytes.saturating_add(self.value_bytes));
        let machine = (1..=u16::MAX.into()).contains(&self.node_cores)
            && self.zones > 0
            && self.node_bits_per_second > 0.0;
        if !shares || !sizes || !machine || self.requests_per_second.is_nan() {
            return Err(NoPlan::Input);
        }
        let ratio_max = if m::COMPRESSED_BYTES.contains(&self.value_bytes) {
            100.0
        } else {
            1.0
        };
        if !(1.0..=ratio_max).contains(&self.compression_ratio) {
            return Err(NoPlan::Ratio);
        }
        if self.has_flash()
            && !(m::FLASH_VALUE_BYTES.contains(&self.value_bytes)
                && self.key_bytes <= m::FLASH_KEY_BYTES_MAX)
        {
            return Err(NoPlan::NotForFlash);
        }
        if self.node_data_bytes() <= 0.0 {
            return Err(NoPlan::NodeTooSmall);
        }
        // With one node more than there are copies, all copies exist even after the loss of a node. Three
        // nodes have a quorum after the loss of one.
        let fewest = match self.replicas {
            0 => 1,
            replicas => (replicas + 2)
                .max(3)
                .max(if self.zones > 1 { self.zones } else { 0 }),
        };
        let mut decided_by = Limit::Copies;
        for nodes in fewest..=m::NODES_MAX {
            let nodes_left = self.nodes_left(nodes);
            match self.lacking(nodes_left) {
                None => {
                    return Ok(Plan {
                        nodes,
                        nodes_left,
                        decided_by,
                        items: self.items(),
                        item_bytes: self.item_bytes(),
                        node_data_bytes: self.node_data_bytes(),
                        whole: self.usage(nodes),
                        after_loss: self.usage(nodes_left),
                    });
                }
                Some(limit) if self.is_whole && limit != Limit::Copies => {
                    return Err(NoPlan::TooLargeForOne(limit));
                }
                Some(limit) => decided_by = limit,
            }
        }
        Err(NoPlan::TooMany(decided_by))
    }

    /// The nodes that are left when one is lost, or the largest zone. Without replicas a loss means lost
    /// data, so the plan is for all nodes.
    fn nodes_left(&self, nodes: u64) -> u64 {
        match (self.replicas, self.zones) {
            (0, _) => nodes,
            (_, 1) => nodes - 1,
            (_, zones) => nodes - nodes.div_ceil(zones),
        }
    }

    /// The limit that a cluster of `nodes` nodes would exceed, if any.
    fn lacking(&self, nodes: u64) -> Option<Limit> {
        if nodes <= self.replicas {
            return Some(Limit::Copies);
        }
        let usage = self.usage(nodes);
        if usage.memory_share > m::MEMORY_SHARE_MAX {
            Some(Limit::Memory)
        } else if usage.flash_bytes > m::FLASH_SHARE_MAX * self.node_flash_bytes as f64 {
            Some(Limit::Flash)
        } else if usage.cpu_share > m::CPU_SHARE_MAX {
            Some(Limit::Cpu)
        } else if usage.network_share > m::NETWORK_SHARE_MAX {
            Some(Limit::Network)
        } else {
            None
        }
    }

    pub(super) fn usage(&self, nodes: u64) -> Usage {
        let copies = m::RANGES * (self.replicas + 1).min(nodes);
        let dealt = |count: u64| match self.is_whole {
            true => (count / nodes / m::RANGES * m::RANGES, m::RANGES),
            false => (count / nodes, count.div_ceil(nodes)),
        };
        let (primaries, copies) = (dealt(m::RANGES), dealt(copies));
        let range_bytes = self.items() as f64 * self.item_bytes() / m::RANGES as f64;
        let data_bytes = copies.1 as f64 * range_bytes;
        // No shard can outgrow its arena, however much memory the node has.
        let core_share = self.core_ranges(copies.1) * range_bytes / m::SHARD_BYTES_MAX as f64;
        let (client_bits, replication_bits) = self.bits(nodes, primaries.1);
        let heartbeats_per_second = if nodes <= m::DIRECT_MEMBERS_MAX {
            (nodes - 1) as f64 * m::HEARTBEATS_PER_SECOND
        } else {
            m::RELAYED_HEARTBEATS_PER_SECOND
        };
        let heartbeats = heartbeats_per_second * (m::HEARTBEAT_BYTES + nodes as f64);
        let gossip = if nodes > 1 {
            m::GOSSIP_PER_SECOND * m::GOSSIP_BYTES
        } else {
            0.0
        };
        let membership_bits = (heartbeats + gossip) * 8.0;
        let bits = client_bits + replication_bits + membership_bits;
        let on_flash = |ranges: u64| f64::from(self.has_flash()) * ranges as f64 / m::RANGES as f64;
        let record_bytes = self.value_bytes as f64 / self.compression_ratio + m::RECORD_BYTES;
        let flash_reads = on_flash(primaries.1)
            * self.requests_per_second
            * (1.0 - self.write_share)
            * self.cold_share;
        let flash_bytes = on_flash(copies.1) * self.items() as f64 * record_bytes;
        let demotions = on_flash(copies.1) * self.requests_per_second * self.write_share
            + flash_reads * m::REWRITTEN_SHARE;
        let flash_writes =
            demotions * m::write_amplification(flash_bytes / self.node_flash_bytes.max(1) as f64);
        let flash_us = flash_reads * m::FLASH_READ_US
            + (flash_reads + flash_writes) * record_bytes * m::FLASH_BYTE_US;
        Usage {
            primaries,
            flash_bytes,
            flash_reads,
            flash_written_bytes: flash_writes * record_bytes,
            copies,
            data_bytes,
            memory_share: core_share.max(data_bytes / self.node_data_bytes())
                / if self.has_flash() {
                    m::STUBS_SHARE_MAX
                } else {
                    1.0
                },
            cpu_share: self.cpu_share(nodes, primaries.1, copies.1)
                + flash_us / 1e6 / self.node_cores as f64,
            client_bits,
            replication_bits,
            membership_bits,
            network_share: bits / self.node_bits_per_second,
        }
    }

    /// The ranges of a node's fullest core.
    fn core_ranges(&self, ranges: u64) -> f64 {
        let share = 1.0 / self.node_cores as f64;
        let mean = ranges as f64 * share;
        let deviation = (mean * (1.0 - share)).sqrt();
        (mean + m::CORE_DEVIATIONS * deviation)
            .ceil()
            .min(ranges as f64)
    }

    pub(super) fn items(&self) -> u64 {
        self.data_bytes.div_ceil(self.key_bytes + self.value_bytes)
    }

    pub(super) fn has_flash(&self) -> bool {
        self.node_flash_bytes > 0
    }

    /// The maximum memory of one copy of an item. With flash, that of a cold one.
    pub(super) fn item_bytes(&self) -> f64 {
        let bytes = self.key_bytes + self.value_bytes;
        let own = self.key_bytes as f64
            + self.value_bytes as f64 / self.compression_ratio
            + m::ITEM_BYTES
            + m::TTL_BYTES * self.ttl_share;
        if self.has_flash() {
            self.key_bytes as f64 + m::STUB_BYTES
        } else if bytes <= m::FINE_CLASS_BYTES_MAX {
            own
        } else if bytes <= m::CHUNK_BYTES_MAX {
            own * (1.0 + m::CLASS_WASTE_MAX) * (1.0 + m::PAGE_TAIL_MAX)
        } else {
            let segments = self.value_bytes.div_ceil(m::SEGMENT_BYTES) as f64;
            own + segments * m::SEGMENT_HEAD_BYTES + m::LAST_SEGMENT_WASTE_MAX
        }
    }

    /// A node's `--max-memory`: the total minus the needs of the process.
    pub(super) fn limit_bytes(&self) -> u64 {
        let base = m::BASE_BYTES + self.node_cores * m::BASE_BYTES_PER_SHARD;
        let limit = self.node_bytes.saturating_sub(base);
        limit.min(self.node_cores.saturating_mul(m::SHARD_BYTES_MAX))
    }

    /// A node's memory for items: its limit minus the log.
    pub(super) fn node_data_bytes(&self) -> f64 {
        let shard = self.limit_bytes() as f64 / self.node_cores as f64;
        let log = (shard * m::LOG_SHARE).min(m::LOG_BYTES_MAX);
        let log = if self.replicas > 0 { log } else { 0.0 };
        (shard - log) * self.node_cores as f64
    }

    fn cost(&self) -> Cost {
        if self.is_pipelined {
            m::COST_P16
        } else {
            m::COST_P1
        }
    }

    /// CPU utilization of the busiest node. A request arrives at any core, usually not its shard's home core.
    fn cpu_share(&self, nodes: u64, primaries: u64, copies: u64) -> f64 {
        let cost = self.cost();
        let crossing = 1.0 - 1.0 / self.node_cores as f64;
        let own_share = primaries as f64 / m::RANGES as f64;
        let replica_share = (copies.saturating_sub(primaries)) as f64 / m::RANGES as f64;
        let replicas = self.replicas.min(nodes - 1) as f64;
        let writes = self.requests_per_second * self.write_share;
        let reads = self.requests_per_second - writes;
        let get = cost.get_us + crossing * cost.other_shard_us;
        let set = cost.set_us + crossing * cost.other_shard_us;
        let mut us = own_share * (reads * get + writes * set);
        us += own_share * writes * replicas * cost.replicated_primary * cost.set_us;
        us += replica_share * writes * cost.replicated_replica * cost.set_us;
        if self.compression_ratio > 1.0 {
            us += self.value_bytes as f64
                * (own_share * reads * m::DECOMPRESS_US
                    + (own_share + replica_share) * writes * m::COMPRESS_US);
        }
        if self.is_forwarded {
            // Requests arrive evenly at all nodes, so all but one in `nodes` are forwarded.
            let away = 1.0 - 1.0 / nodes as f64;
            let first = away / nodes as f64 * cost.forwarded_first;
            let second = own_share * away * (cost.forwarded_second - 1.0);
            us += (reads * get + writes * set) * (first + second);
        }
        us / 1e6 / self.node_cores as f64
    }

    /// The bits per second in the busier direction of the busiest node: of clients, and of replication.
    fn bits(&self, nodes: u64, primaries: u64) -> (f64, f64) {
        let batch = if self.is_pipelined { m::PIPELINE } else { 1.0 };
        let share = primaries as f64 / m::RANGES as f64;
        let writes = self.requests_per_second * self.write_share;
        let reads = self.requests_per_second - writes;
        let (key, value) = (self.key_bytes as f64, self.value_bytes as f64);
        let on_wire = |bytes: f64| {
            let packets = (bytes * batch / m::PACKET_BYTES).ceil().max(1.0) / batch;
            bytes + packets * m::TCP_HEAD_BYTES
        };
        let comes =
            reads * on_wire(key + m::GET_BYTES) + writes * on_wire(key + value + m::SET_BYTES);
        let goes = reads * on_wire(value + m::GOT_BYTES) + writes * on_wire(m::STORED_BYTES);
        let mut client = share * comes.max(goes) * 8.0;
        if self.is_forwarded {
            // A forwarded operation enters one node and leaves it for another, and so does the reply.
            let away = 1.0 - 1.0 / nodes as f64;
            client += away * (comes + goes) * 8.0 / nodes as f64;
        }
        let entry = key + value + m::ENTRY_BYTES;
        let replicas = self.replicas.min(nodes - 1) as f64;
        let packets = entry / m::PACKET_BYTES * m::TCP_HEAD_BYTES;
        (client, share * writes * replicas * (entry + packets) * 8.0)
    }
}

#[cfg(test)]
mod tests {
    use super::{Limit, Load, NoPlan};

    const GIB: u64 = 1 << 30;

    fn load() -> Load {
        Load {
            data_bytes: 1_000_000_000_000,
            key_bytes: 32,
            value_bytes: 1_024,
            compression_ratio: 1.0,
            ttl_share: 1.0,
            requests_per_second: 100_000.0,
            write_share: 0.1,
            is_pipelined: false,
            is_forwarded: false,
            replicas: 1,
            is_whole: false,
            node_bytes: 64 * GIB,
            node_flash_bytes: 0,
            cold_share: 0.3,
            node_cores: 8,
            node_bits_per_second: 10e9,
            zones: 1,
        }
    }

    #[test]
    fn with_flash_the_keys_or_the_file_decide() {
        let plan = |gb: u64, value_bytes| {
            Load {
                node_bytes: 32_000_000_000,
                node_flash_bytes: gb * 1_000_000_000,
                value_bytes,
                ..load()
            }
            .plan()
            .map(|plan| (plan.nodes, plan.decided_by))
        };
        assert_eq!(plan(400, 1_024), Ok((14, Limit::Memory)));
        assert_eq!(plan(400, 8_192), Ok((9, Limit::Flash)));
        assert_eq!(plan(400, 100), Err(NoPlan::NotForFlash));
    }

    #[test]
    fn compression_trades_memory_for_cpu() {
        let (plain, compressed) = (
            load(),
            Load {
                compression_ratio: 4.0,
                ..load()
            },
        );
        assert!((3.3..3.6).contains(&(plain.item_bytes() / compressed.item_bytes())));
        assert!(compressed.usage(20).cpu_share > plain.usage(20).cpu_share);
        assert_eq!(
            Load {
                value_bytes: 64,
                ..compressed
            }
            .plan(),
            Err(NoPlan::Ratio)
        );
        assert_eq!(
            Load {
                compression_ratio: f64::NAN,
                ..plain
            }
            .plan(),
            Err(NoPlan::Ratio)
        );
    }

    #[test]
    fn the_fewest_nodes_are_enough_and_one_less_is_not() {
        let load = load();
        let plan = load.plan().expect("possible");
        assert_eq!(plan.decided_by, Limit::Memory);
        assert_eq!(plan.nodes_left, plan.nodes - 1);
        assert!(plan.after_loss.memory_share <= 0.95);
        assert!(load.usage(plan.nodes_left - 1).memory_share > 0.95);
        assert!(plan.whole.memory_share <= plan.after_loss.memory_share);
        // Two copies of 947 million items of about 1.18 KB fill 35 nodes of 60.7 GiB to the brim.
        assert_eq!(plan.items, 946_969_697);
        assert_eq!(plan.nodes, 38);
        let with_cores = |node_cores| Load { node_cores, ..load }.plan().expect("possible").nodes;
        assert_eq!([4, 16].map(with_cores), [38, 38]);
        // Half of the node is all that one shard can hold.
        assert!(with_cores(2) > 38);
        let one_core = Load {
            node_cores: 1,
            node_bytes: 8 * GIB,
            ..load
        };
        assert_eq!(one_core.core_ranges(41), 41.0);
    }

    #[test]
    fn an_item_costs_what_was_measured() {
        let bytes = |key_bytes, value_bytes, ttl_share| {
            let load = Load {
                key_bytes,
                value_bytes,
                ttl_share,
                ..load()
            };
            load.item_bytes()
        };
        assert_eq!(bytes(16, 32, 0.0), 16.0 + 32.0 + 26.0);
        assert_eq!(bytes(16, 32, 1.0), 16.0 + 32.0 + 34.0);
        assert_eq!(bytes(16, 112, 0.0), 154.0);
        assert!((bytes(16, 113, 0.0) - 155.0 * 1.0625 * 1.016).abs() < 1e-9);
        assert!((bytes(16, 4_080, 0.0) - 4_122.0 * 1.0625 * 1.016).abs() < 1e-9);
        assert!((bytes(16, 4_081, 0.0) - (4_123.0 + 12.0 + 245.76)).abs() < 1e-9);
        let two_segments = bytes(16, (64 << 10) + 1, 0.0);
        assert!((two_segments - (65_537.0 + 42.0 + 24.0 + 245.76)).abs() < 1e-9);
    }

    #[test]
    fn ranges_differ_by_one_at_most() {
        let usage = load().usage(50);
        assert_eq!((usage.primaries, usage.copies), ((40, 41), (81, 82)));
        let usage = load().usage(2_048 / 8);
        assert_eq!((usage.primaries, usage.copies), ((8, 8), (16, 16)));
        // There are no more copies than nodes.
        let usage = load().usage(1);
        assert_eq!(
            (usage.primaries, usage.copies),
            ((2_048, 2_048), (2_048, 2_048))
        );
    }

    #[test]
    fn few_bytes_need_as_many_nodes_as_survive_a_loss() {
        let small = Load {
            data_bytes: GIB,
            requests_per_second: 1_000.0,
            ..load()
        };
        let nodes = |replicas, zones| {
            let load = Load {
                replicas,
                zones,
                ..small
            };
            let plan = load.plan().expect("possible");
            (plan.nodes, plan.nodes_left, plan.decided_by)
        };
        assert_eq!(nodes(0, 1), (1, 1, Limit::Copies));
        assert_eq!(nodes(1, 1), (3, 2, Limit::Copies));
        assert_eq!(nodes(2, 1), (4, 3, Limit::Copies));
        // One of three zones may fail: with two nodes in each, four are left.
        assert_eq!(nodes(1, 3), (3, 2, Limit::Copies));
        assert_eq!(nodes(3, 3), (6, 4, Limit::Copies));
    }

    #[test]
    fn cpu_and_network_decide_where_they_are_short() {
        let busy = Load {
            data_bytes: GIB,
            requests_per_second: 5e6,
            ..load()
        };
        let plan = busy.plan().expect("possible");
        assert_eq!(plan.decided_by, Limit::Cpu);
        assert!(plan.after_loss.cpu_share <= 0.5);
        assert!(busy.usage(plan.nodes_left - 1).cpu_share > 0.5);
        let pipelined = Load {
            is_pipelined: true,
            ..busy
        };
        assert!(pipelined.plan().expect("possible").nodes < plan.nodes);
        let forwarded = Load {
            is_forwarded: true,
            ..busy
        };
        assert!(forwarded.plan().expect("possible").nodes > plan.nodes);
        let narrow = Load {
            is_pipelined: true,
            node_bits_per_second: 1e9,
            ..busy
        };
        assert_eq!(narrow.plan().expect("possible").decided_by, Limit::Network);
    }

    #[test]
    fn what_cannot_be_planned_is_said() {
        let no_plan = |load: Load| load.plan().expect_err("impossible");
        let wrong = Load {
            write_share: 1.1,
            ..load()
        };
        assert_eq!(no_plan(wrong), NoPlan::Input);
        let empty = Load {
            data_bytes: 0,
            ..load()
        };
        assert_eq!(no_plan(empty), NoPlan::Input);
        let tiny = Load {
            node_bytes: (24 << 20) + 8 * (12 << 20),
            ..load()
        };
        assert_eq!(no_plan(tiny), NoPlan::NodeTooSmall);
        let huge = Load {
            data_bytes: 100_000_000_000_000,
            ..load()
        };
        assert_eq!(no_plan(huge), NoPlan::TooMany(Limit::Memory));
    }
}
