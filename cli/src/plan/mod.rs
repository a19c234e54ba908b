//! `fulmar plan`: how many nodes a workload needs, and which resource is the limit.

mod measured;
mod model;

use std::fmt::Write;
use std::process::ExitCode;

use clap::Args;

use crate::settings::LayoutName;
use crate::size::Size;
use crate::tool::INVALID;
use model::{Limit, Load, NoPlan, Plan, Usage};

/// With fewer primaries for each core, one more or less makes a large difference.
const RANGES_PER_CORE_MIN: u64 = 2;

/// Reads `100000`, `100k` or `1.5M`, as loadgen does.
fn parse_rate(text: &str) -> Result<f64, String> {
    let (number, factor) = match text.as_bytes().last() {
        Some(b'k') => (&text[..text.len() - 1], 1e3),
        Some(b'M') => (&text[..text.len() - 1], 1e6),
        _ => (text, 1.0),
    };
    let rate = number.parse::<f64>().map(|number| number * factor);
    let rate = rate.ok().filter(|rate| rate.is_finite() && *rate >= 0.0);
    rate.ok_or_else(|| "expected a number of requests, such as 100000 or 100k".to_owned())
}

/// The workload and the hardware.
#[derive(Args)]
pub(crate) struct Arguments {
    /// Total size of the keys and values stored at any one time, such as 1TB
    #[arg(long, value_name = "SIZE")]
    data: Size,
    /// Requests per second, such as 100000 or 100k
    #[arg(long, value_name = "N", value_parser = parse_rate)]
    rps: f64,
    /// Average value size
    #[arg(long, value_name = "SIZE")]
    value_size: Size,
    /// Average key size
    #[arg(long, value_name = "SIZE", default_value = "32")]
    key_size: Size,
    /// Original size of the values divided by their compressed size; see compression_ratio in INFO
    #[arg(long, value_name = "RATIO", default_value_t = 1.0)]
    compression_ratio: f64,
    /// Replicas per key range
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(0..=3))]
    replicas: u64,
    /// How keys are laid out over the nodes
    #[arg(long, default_value = "spread")]
    layout: LayoutName,
    /// Total memory available to Fulmar on each node
    #[arg(long, value_name = "SIZE", default_value = "64GiB")]
    node_memory: Size,
    /// Flash available to Fulmar on each node, for rarely used values
    #[arg(long, value_name = "SIZE")]
    node_flash: Option<Size>,
    /// With --node-flash: fraction of reads that are served from flash, from 0 to 1
    #[arg(
        long,
        value_name = "SHARE",
        default_value_t = 0.3,
        requires = "node_flash"
    )]
    cold_share: f64,
    /// Cores available to Fulmar on each node
    #[arg(long, value_name = "N", default_value_t = 8)]
    node_cores: u64,
    /// Network bandwidth of each node, in Gbit/s
    #[arg(long, value_name = "GBIT", default_value_t = 10.0)]
    node_network: f64,
    /// Fraction of requests that are writes, from 0 to 1
    #[arg(long, value_name = "SHARE", default_value_t = 0.1)]
    write_share: f64,
    /// Fraction of keys that have a TTL, from 0 to 1
    #[arg(long, value_name = "SHARE", default_value_t = 1.0)]
    ttl_share: f64,
    /// Assume that clients pipeline about 16 commands at a time
    #[arg(long)]
    pipelined: bool,
    /// Assume that clients are not cluster-aware, so nodes forward their requests
    #[arg(long)]
    forwarded: bool,
    /// Number of zones that the nodes span; with replicas and more than one zone, plan for the loss of a whole zone
    #[arg(long, value_name = "N", default_value_t = 1)]
    zones: u64,
}

/// Prints the plan, or why there is none.
pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let load = arguments.load();
    match load.plan() {
        Ok(plan) => {
            out!("{}", report(&load, &plan));
            ExitCode::SUCCESS
        }
        Err(error) => {
            errln!("fulmar: {error}");
            match error {
                NoPlan::Input | NoPlan::Ratio | NoPlan::NotForFlash => ExitCode::from(INVALID),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

impl Arguments {
    fn load(&self) -> Load {
        Load {
            data_bytes: self.data.0,
            key_bytes: self.key_size.0,
            value_bytes: self.value_size.0,
            compression_ratio: self.compression_ratio,
            ttl_share: self.ttl_share,
            requests_per_second: self.rps,
            write_share: self.write_share,
            is_pipelined: self.pipelined,
            is_forwarded: self.forwarded,
            replicas: self.replicas,
            is_whole: self.layout == LayoutName::Whole,
            node_bytes: self.node_memory.0,
            node_flash_bytes: self.node_flash.map_or(0, |size| size.0),
            cold_share: self.cold_share,
            node_cores: self.node_cores,
            node_bits_per_second: self.node_network * 1e9,
            zones: self.zones,
        }
    }
}

fn report(load: &Load, plan: &Plan) -> String {
    let mut text = String::new();
    write_report(load, plan, &mut text).expect("a String takes any text");
    text
}

fn write_report(load: &Load, plan: &Plan, out: &mut String) -> std::fmt::Result {
    let Plan {
        nodes, nodes_left, ..
    } = *plan;
    let why = match plan.decided_by {
        Limit::Memory => "memory",
        Limit::Flash => "flash",
        Limit::Cpu => "CPU",
        Limit::Network => "the network",
        Limit::Copies => "the need to keep copies and a quorum after a failure",
    };
    writeln!(out, "{nodes} nodes; what decides is {why}\n")?;
    writeln!(
        out,
        "items      {} of {:.0} B in memory, {} copies of each",
        plan.items,
        plan.item_bytes,
        load.replicas + 1
    )?;
    writeln!(
        out,
        "a node     {} for items, of {} in all; start it with --shards {} --max-memory {}MiB{}{}",
        gib(plan.node_data_bytes),
        gib(load.node_bytes as f64),
        load.node_cores,
        load.limit_bytes() >> 20,
        if load.is_whole { " --layout whole" } else { "" },
        match load.replicas {
            1 => String::new(),
            count => format!(" --replicas {count}"),
        }
    )?;
    if load.has_flash() {
        writeln!(
            out,
            "flash      add --flash-dir DIR --flash-size {}MiB; half of the memory stays for hot values",
            load.node_flash_bytes >> 20
        )?;
    }
    writeln!(
        out,
        "\n{:<28}{:>16}{:>16}",
        "",
        "all nodes",
        format!("{nodes_left} left")
    )?;
    let mut row = |name: &str, of: &dyn Fn(&Usage) -> String| {
        writeln!(
            out,
            "{name:<28}{:>16}{:>16}",
            of(&plan.whole),
            of(&plan.after_loss)
        )
    };
    row("primaries of a node", &|one| spread(one.primaries))?;
    row("copies of a node", &|one| spread(one.copies))?;
    row("items of a node", &|one| gib(one.data_bytes))?;
    row("memory, fullest node", &|one| percent(one.memory_share))?;
    if load.has_flash() {
        row("flash: values of a node", &|one| gib(one.flash_bytes))?;
        row("flash: reads a second", &|one| {
            format!("{:.0}", one.flash_reads)
        })?;
        row("flash: written a day", &|one| {
            gib(one.flash_written_bytes * 86_400.0)
        })?;
    }
    row("CPU, busiest node's cores", &|one| percent(one.cpu_share))?;
    row("network: clients", &|one| megabits(one.client_bits))?;
    row("network: replication", &|one| {
        megabits(one.replication_bits)
    })?;
    row("network: heartbeats, gossip", &|one| {
        megabits(one.membership_bits)
    })?;
    row("network, in all", &|one| percent(one.network_share))?;
    if !load.is_whole && plan.whole.primaries.0 < RANGES_PER_CORE_MIN * load.node_cores {
        writeln!(
            out,
            "\nA node leads only {} ranges, too few to spread evenly over {} cores: each range is served by one\n\
         core. Fewer nodes with more memory, or nodes with fewer cores, would waste less.",
            plan.whole.primaries.0, load.node_cores
        )?;
    }
    writeln!(
        out,
        "\nThe plan uses 95 % of the memory, and half of each core and of the network. It does not cover\n\
         hot keys: one core executes all writes of a key. docs/tasks/size.md lists the assumptions."
    )
}

fn spread((fewest, most): (u64, u64)) -> String {
    if fewest == most {
        most.to_string()
    } else {
        format!("{fewest} - {most}")
    }
}

fn gib(bytes: f64) -> String {
    format!("{:.1} GiB", bytes / (1_u64 << 30) as f64)
}

fn percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

fn megabits(bits: f64) -> String {
    format!("{:.2} Mbit/s", bits / 1e6)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{Arguments, parse_rate, report};

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: Arguments,
    }

    #[test]
    fn rates_are_read_as_loadgen_reads_them() {
        for text in ["100000", "100k", "0.1M"] {
            assert_eq!(parse_rate(text), Ok(100_000.0), "{text}");
        }
        for text in ["", "k", "100K", "many"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_plan_is_a_page_for_people() {
        let words = "plan --data 1TB --rps 100000 --value-size 1KiB --replicas 1";
        let line = Line::try_parse_from(words.split(' ')).expect("a command line");
        let load = line.arguments.load();
        let text = report(&load, &load.plan().expect("possible"));
        assert!(text.contains(" nodes; what decides is memory\n"), "{text}");
        assert!(text.contains("\nitems      946969697 of "), "{text}");
        assert!(text.lines().all(|line| line.len() <= 100), "{text}");
    }

    #[test]
    fn it_says_when_ranges_are_too_few_for_the_cores() {
        for (cores, is_said) in [(8, false), (64, true)] {
            let words =
                format!("plan --data 1TB --rps 100000 --value-size 1KiB --node-cores {cores}");
            let load = Line::try_parse_from(words.split(' '))
                .expect("a command line")
                .arguments
                .load();
            let text = report(&load, &load.plan().expect("possible"));
            assert_eq!(text.contains("too few to spread"), is_said, "{text}");
        }
    }

    #[test]
    fn a_rate_is_a_number_of_requests() {
        assert_eq!(parse_rate("1.5k"), Ok(1_500.0));
        for text in ["-5", "inf", "nan", "k", ""] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
