//! The command line: every flag with its unit, its default and its bounds.
//!
//! Flags are only parsed here; `config` combines them and checks them against each other.

use crate::units::{parse_duration, parse_duration_nonzero};
use crate::wire::Protocol;
use crate::workload::{Distribution, Rate, Type, ValueSizes};
use clap::Parser;
use clap::error::ErrorKind;
use clap_complete::Shell;
use fulmar::login::Login;
use std::path::PathBuf;
use std::time::Duration;

/// The maximum number of connections, over all threads.
const CONNECTIONS_MAX: i64 = 1_000_000;
/// The maximum number of threads.
const THREADS_MAX: i64 = 1_024;
/// The maximum number of keys that a counter is split across.
const COUNTER_PARTS_MAX: i64 = 1_024;
/// The maximum number of runs per target.
const ROUNDS_MAX: i64 = 1_000;
/// The maximum number of requests in flight on one connection.
const PIPELINE_MAX: i64 = 4_096;

/// Load generator for caches that speak RESP (Redis), memcached's protocols or HTTP.
///
/// With --rate, runs an open loop: requests follow a fixed schedule, and latency is measured from the scheduled time,
/// so server stalls count in full (no coordinated omission). Without --rate, runs a closed loop: each connection sends
/// its next request when a reply arrives, and latency is measured from the time of sending.
///
/// Sizes are in bytes, or take a suffix: B, KiB, MiB, GiB. Durations are in seconds, or take a suffix: us, ms, s, m, h.
///
/// Exit codes: 0 on success; 1 if the target failed (refused or closed a connection, hung, or returned errors or wrong
/// values); 2 on invalid usage; 130 or 143 if stopped by a signal. After a failure under load or a first signal, the
/// results so far are printed.
#[derive(Parser, Clone, Debug)]
#[command(name = "loadgen", version)]
pub(crate) struct Args {
    /// Server to test, or a list of nodes to spread connections across; put IPv6 addresses in brackets. Repeat the
    /// option to test several targets in turn and compare them by name.
    #[arg(
        long = "target",
        value_name = "[NAME=]HOST:PORT,...",
        default_value = "127.0.0.1:6379"
    )]
    pub(crate) targets: Vec<String>,

    /// With several targets: number of full-length runs per target.
    #[arg(long, value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u32).range(1..=ROUNDS_MAX))]
    pub(crate) rounds: u32,

    /// Protocol to use.
    #[arg(long, value_enum, default_value_t = Protocol::Resp)]
    pub(crate) protocol: Protocol,

    /// Use the cluster client library, which discovers all nodes from those in --target. Each connection becomes
    /// --pipeline concurrent callers, and failed calls do not end the run.
    #[arg(long)]
    pub(crate) cluster: bool,

    /// With --cluster: batch writes for this long; write latency then covers only buffering.
    #[arg(long, value_name = "SECONDS", value_parser = parse_duration_nonzero)]
    pub(crate) batch: Option<Duration>,

    /// With --cluster: split each counter across N keys.
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u32).range(1..=COUNTER_PARTS_MAX))]
    pub(crate) counter_parts: u32,

    /// Total number of connections, spread evenly across threads.
    #[arg(long, short = 'c', value_name = "N", default_value_t = 50,
          value_parser = clap::value_parser!(u32).range(1..=CONNECTIONS_MAX))]
    pub(crate) connections: u32,

    /// Number of threads, each with its own event loop.
    #[arg(long, short = 't', value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u32).range(1..=THREADS_MAX))]
    pub(crate) threads: u32,

    /// Requests in flight per connection: constant in a closed loop, the maximum in an open loop.
    #[arg(long, short = 'P', value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u32).range(1..=PIPELINE_MAX))]
    pub(crate) pipeline: u32,

    /// Total requests per second (open loop), with an optional k or M suffix; 0 runs a closed loop.
    #[arg(long, short = 'r', value_name = "R", default_value = "0", value_parser = parse_rate)]
    pub(crate) rate: RateFlag,

    /// How long to send and measure requests; defaults to 10 s unless --requests is given.
    #[arg(long, short = 'd', value_name = "SECONDS", value_parser = parse_duration_nonzero)]
    pub(crate) duration: Option<Duration>,

    /// Stop after N measured requests, or after --duration if that comes first. With --rate, a slow target may get fewer.
    #[arg(long, short = 'n', value_name = "N",
          value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) requests: Option<u64>,

    /// Number of distinct keys.
    #[arg(long, value_name = "N", default_value_t = 100_000,
          value_parser = clap::value_parser!(u64).range(1..=u64::MAX / 2))]
    pub(crate) keys: u64,

    /// Data type of the keys. Reports label writes as SET and reads as GET for every type.
    #[arg(long = "type", value_enum, default_value_t = Type::String)]
    pub(crate) kind: Type,

    /// With --type: number of elements in each key. Fields and members are as long as keys.
    #[arg(long, value_name = "N", default_value_t = 10,
          value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) elements: u64,

    /// With --type: each read returns several elements instead of one.
    #[arg(long)]
    pub(crate) ranges: bool,

    /// Key size in bytes.
    #[arg(long, value_name = "BYTES", default_value = "16",
          value_parser = crate::units::parse_size)]
    pub(crate) key_size: u64,

    /// Value size in bytes. Give a fixed size such as 32, or a distribution: uniform:LOW..HIGH, exp:MEAN (exponential) or
    /// zipf:THETA:LOW..HIGH. With zipf, a higher THETA gives more short values. You can also list sizes with weights:
    /// 32:90,1024:10 makes 90 % of the values 32 bytes long.
    #[arg(long, value_name = "SPEC", default_value = "32", value_parser = ValueSizes::parse)]
    pub(crate) value_size: ValueSizes,

    /// Use each line of this file as a value, to measure compression on real data.
    #[arg(long, value_name = "FILE", conflicts_with = "value_size")]
    pub(crate) values: Option<PathBuf>,

    /// Distribution of requests over keys: uniform | zipf:THETA (0 < THETA < 2).
    #[arg(long, value_name = "SPEC", default_value = "uniform",
          value_parser = Distribution::parse)]
    pub(crate) distribution: Distribution,

    /// Number of hot keys (with --type, elements), which receive --hot-share percent of all requests; 0 means none.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) hot_keys: u64,

    /// Percentage of requests that go to the hot keys, divided evenly among them.
    #[arg(long, value_name = "PERCENT", default_value = "90", value_parser = parse_percent)]
    pub(crate) hot_share: f64,

    /// Switch to a new set of hot keys at this interval.
    #[arg(long, value_name = "SECONDS", value_parser = parse_duration_nonzero)]
    pub(crate) hot_shift: Option<Duration>,

    /// Ratio of writes to reads to counter increments (on `counter:N`, N below --keys); 0:1 sends only reads, 0:0:1
    /// only increments.
    #[arg(long, value_name = "SET:GET[:INCR]", default_value = "1:10", value_parser = Ratio::parse)]
    pub(crate) ratio: Ratio,

    /// Time to live of written keys, such as 60 or 500ms.
    #[arg(long, value_name = "SECONDS", value_parser = parse_duration_nonzero)]
    pub(crate) ttl: Option<Duration>,

    /// Write every key (with --type, every element) once before measuring (closed loop, pipelined).
    #[arg(long)]
    pub(crate) prefill: bool,

    /// Send the same load for this long before measuring.
    #[arg(long, value_name = "SECONDS", default_value = "0", value_parser = parse_duration)]
    pub(crate) warmup: Duration,

    #[command(flatten)]
    pub(crate) login: Login,

    /// Random seed for keys, values and the mix of operations.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) seed: u64,

    /// Check every value that GET returns, and count mismatches as errors.
    #[arg(long)]
    pub(crate) verify: bool,

    /// Give up when a connection with requests in flight receives nothing for this long; with --cluster, each call's
    /// time-out.
    #[arg(long, value_name = "SECONDS", default_value = "10",
          value_parser = parse_duration_nonzero)]
    pub(crate) timeout: Duration,

    /// With --rate: keep sending overdue requests for up to this long after the run ends.
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = parse_duration)]
    pub(crate) grace: Duration,

    /// Write an HdrHistogram interval log (V2, compressed, one-second intervals, values in nanoseconds).
    #[arg(long, value_name = "FILE")]
    pub(crate) hdr: Option<PathBuf>,

    /// Write a single-page HTML report with plots.
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,

    /// Write all results as JSON.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,

    /// Print progress to standard error every second, even if it is not a terminal.
    #[arg(long)]
    pub(crate) progress: bool,

    /// Print a shell completion script and exit.
    #[arg(long, value_name = "SHELL", exclusive = true, hide_short_help = true)]
    pub(crate) completions: Option<Shell>,

    /// Write the manual page to this directory and exit.
    #[arg(long, value_name = "DIR", exclusive = true, hide_short_help = true)]
    pub(crate) man: Option<PathBuf>,
}

impl Args {
    /// Reads the process's arguments. `Err` holds what to print and the exit code.
    pub(crate) fn from_command_line() -> Result<Self, (String, u8)> {
        Self::try_parse().map_err(|error| match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => (error.to_string(), 0),
            _ => (one_line(&error.to_string()), 2),
        })
    }
}

/// The first paragraph of clap's message, on one line.
fn one_line(message: &str) -> String {
    let paragraph = message.lines().take_while(|line| !line.trim().is_empty());
    let line = paragraph.map(str::trim).collect::<Vec<_>>().join(" ");
    line.strip_prefix("error: ").unwrap_or(&line).to_owned()
}

/// `--rate`: `None` is a closed loop. A newtype, because clap treats `Option` as an optional flag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RateFlag(pub(crate) Option<Rate>);

fn parse_percent(text: &str) -> Result<f64, String> {
    let percent = text
        .parse()
        .ok()
        .filter(|percent| (0.0..=100.0).contains(percent));
    percent.ok_or_else(|| format!("'{text}' is not a percentage (0 to 100)"))
}

fn parse_rate(text: &str) -> Result<RateFlag, String> {
    Rate::parse(text).map(RateFlag)
}

/// The mix of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ratio {
    /// The weight of writes.
    pub(crate) sets: u32,
    /// The weight of reads.
    pub(crate) gets: u32,
    /// The weight of increments.
    pub(crate) increments: u32,
}

impl Ratio {
    fn parse(text: &str) -> Result<Self, String> {
        let parts: Option<Vec<u32>> = text.split(':').map(|part| part.parse().ok()).collect();
        let (sets, gets, increments) = match parts.as_deref() {
            Some(&[sets, gets]) => (sets, gets, 0),
            Some(&[sets, gets, increments]) => (sets, gets, increments),
            _ => {
                return Err(format!(
                    "'{text}' is not a ratio (SET:GET or SET:GET:INCR, whole numbers, e.g. 1:10)"
                ));
            }
        };
        if (sets, gets, increments) == (0, 0, 0) {
            return Err("at least one number of the ratio must be above zero".to_owned());
        }
        Ok(Self {
            sets,
            gets,
            increments,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Args, Ratio, one_line};
    use clap::{CommandFactory, Parser};

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn every_flag_has_help() {
        for argument in Args::command().get_arguments() {
            assert!(argument.get_help().is_some(), "{}", argument.get_id());
        }
    }

    #[test]
    fn bad_flags_are_one_clear_line() {
        for (arguments, part) in [
            (vec!["loadgen", "--rate", "fast"], "'fast' is not a rate"),
            (
                vec!["loadgen", "--protocol", "ftp"],
                "[possible values: resp, http, memcached, meta]",
            ),
            (vec!["loadgen", "--pipeline", "0"], "--pipeline"),
            (
                vec!["loadgen", "--hot-share", "101"],
                "'101' is not a percentage",
            ),
            (
                vec!["loadgen", "--hot-share", "NaN"],
                "'NaN' is not a percentage",
            ),
            (vec!["loadgen", "--duration", "0"], "must be more than zero"),
            (vec!["loadgen", "--ratio", "0:0"], "above zero"),
            (vec!["loadgen", "--nonsense"], "--nonsense"),
            (vec!["loadgen", "stray"], "stray"),
        ] {
            let error = Args::try_parse_from(&arguments)
                .expect_err("refused")
                .to_string();
            let line = one_line(&error);
            assert!(line.contains(part), "{arguments:?}: {line}");
            assert!(!line.contains('\n'), "{line}");
            assert!(!line.starts_with("error"), "{line}");
        }
    }

    #[test]
    fn ratios_are_read() {
        let ratio = |sets, gets, increments| {
            Ok(Ratio {
                sets,
                gets,
                increments,
            })
        };
        assert_eq!(Ratio::parse("1:10"), ratio(1, 10, 0));
        assert_eq!(Ratio::parse("0:1"), ratio(0, 1, 0));
        assert_eq!(Ratio::parse("1:2:3"), ratio(1, 2, 3));
        for text in ["", ":", "1", "1:", "-1:2", "1:2:3:4", "0:0", "0:0:0"] {
            assert!(Ratio::parse(text).is_err(), "{text}");
        }
    }
}
