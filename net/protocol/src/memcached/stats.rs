//! `stats`: the fields of INFO under memcached's names.

use super::encoder::Shape;
use super::{ServerCommand, VERSION};

/// The argument of `stats`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Group {
    General,
    Settings,
    Slabs,
    /// One class with all keys, for the tools that go on to dump each class.
    Items,
    /// About slab classes, which are not memcached's.
    Empty,
}

/// A name of memcached, and that of INFO. The section `Memcached` has memcached's names already.
type Names = &'static [(&'static str, &'static str)];

const GENERAL: Names = &[
    ("pid", "process_id"),
    ("uptime", "uptime_in_seconds"),
    ("fulmar_version", "fulmar_version"),
    ("pointer_size", "arch_bits"),
    ("rusage_user", "used_cpu_user"),
    ("rusage_system", "used_cpu_sys"),
    ("max_connections", "maxclients"),
    ("curr_connections", "connected_clients"),
    ("total_connections", "total_connections_received"),
    ("rejected_connections", "rejected_connections"),
    ("bytes_read", "total_net_input_bytes"),
    ("bytes_written", "total_net_output_bytes"),
    ("limit_maxbytes", "maxmemory"),
    ("threads", "shards"),
    ("bytes", "used_memory"),
    ("evictions", "evicted_keys"),
    ("reclaimed", "expired_keys"),
];
const SETTINGS: Names = &[
    ("maxbytes", "maxmemory"),
    ("maxconns", "maxclients"),
    ("num_threads", "shards"),
    ("tcpport", "tcpport"),
    ("item_size_max", "item_size_max"),
];
const SLABS: Names = &[("total_malloced", "used_memory")];

impl Group {
    /// What executes `stats` with this argument, and the shape of its reply.
    pub(super) fn command(argument: &[u8]) -> Option<(ServerCommand<'static>, Shape)> {
        let group = match argument {
            b"" => Self::General,
            b"settings" => Self::Settings,
            b"slabs" => Self::Slabs,
            b"items" => Self::Items,
            b"sizes" => Self::Empty,
            b"reset" => return Some((ServerCommand::ResetStats, Shape::Reset)),
            _ => return None,
        };
        Some((ServerCommand::Stats, Shape::Stats(group)))
    }

    /// Its names and values.
    pub(super) fn fields(self, info: &str) -> Vec<(&str, &str)> {
        let fields_of = |text| str::lines(text).filter_map(|line| line.split_once(':'));
        let value_of =
            |name| fields_of(info).find_map(|(other, value)| (other == name).then_some(value));
        let (names, fixed): (Names, Names) = match self {
            Self::General => (GENERAL, &[("version", VERSION), ("accepting_conns", "1")]),
            Self::Settings => (
                SETTINGS,
                &[
                    ("cas_enabled", "yes"),
                    ("flush_enabled", "yes"),
                    ("lru_crawler", "no"),
                ],
            ),
            Self::Slabs => (SLABS, &[("active_slabs", "0")]),
            Self::Items => (&[("items:1:number", "curr_items")], &[]),
            Self::Empty => (&[], &[]),
        };
        let renamed = names
            .iter()
            .filter_map(|&(name, of_info)| Some((name, value_of(of_info)?)));
        let mut all: Vec<_> = renamed.chain(fixed.iter().copied()).collect();
        if let (Self::General, Some((_, behind))) = (self, info.split_once("# Memcached")) {
            let section = behind.split('#').next().unwrap_or_default();
            all.extend(
                fields_of(section)
                    .filter(|(name, _)| SETTINGS.iter().all(|(other, _)| name != other)),
            );
        }
        all
    }
}
