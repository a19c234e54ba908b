//! The headings under which `--help` and the manual list the settings.

use clap::Arg;

/// Each heading with its first setting. It holds for the settings that follow, up to the next one.
const TOPICS: [(&str, &str); 11] = [
    ("config", "Configuration file"),
    ("bind", "Addresses and ports"),
    ("requirepass", "Access"),
    ("tls_port", "TLS"),
    ("shards", "Cores and memory"),
    ("flash_dir", "Flash"),
    ("snapshot_dir", "Snapshots"),
    ("sampling", "Sampling and hot keys"),
    ("timeout", "Clients and scripts"),
    ("log_format", "Logging"),
    ("cluster", "Cluster"),
];

/// Gives each flag its heading. To be called with all flags in their order.
pub(super) fn assign() -> impl FnMut(Arg) -> Arg {
    let mut current = None;
    move |flag| {
        let topic = TOPICS.iter().find(|(first, _)| flag.get_id() == first);
        current = topic.map(|&(_, heading)| heading).or(current);
        flag.help_heading(current)
    }
}
