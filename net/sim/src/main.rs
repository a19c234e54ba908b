//! `fulmar-sim`: runs seeds until one has a finding, and shrinks it.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use fulmar_sim::{BUGS, Bug, Plan, Report, run, shrink, trace};

/// Runs whole nodes of Fulmar with their clients and faults, in virtual time.
#[derive(Parser)]
struct Arguments {
    /// The first seed [default: a fresh one]
    #[arg(long)]
    seed: Option<u64>,
    /// How many seeds to run [default: 1, or as many as --minutes allows]
    #[arg(long)]
    seeds: Option<u64>,
    /// Stop after this time
    #[arg(long)]
    minutes: Option<u64>,
    /// Put a mended bug back; a wrong name lists them
    #[arg(long, value_parser = bug_named)]
    bug: Option<Bug>,
    /// Run only the seeds whose plan mentions this, such as StopAll or Guard
    #[arg(long, value_name = "WORD")]
    with: Option<String>,
    /// List all seeds that have a finding, instead of shrinking the first
    #[arg(long)]
    keep_going: bool,
    /// Print the log of the run, or of its shrunk plan if it has a finding
    #[arg(long, value_name = "FILTER", num_args = 0..=1, default_missing_value = "debug")]
    trace: Option<String>,
    /// Run a busy cluster of three without faults for this long, to measure the simulator
    #[arg(long, value_name = "SECONDS")]
    busy: Option<u64>,
}

/// The sums of all runs.
#[derive(Default)]
struct Totals {
    seeds: u64,
    findings: u64,
    simulated_ms: u64,
    turns: u64,
    replies: u64,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let first = arguments.seed.unwrap_or_else(|| fastrand::u64(..1 << 48));
    let count = (arguments.seeds).unwrap_or_else(|| arguments.minutes.map_or(1, |_| u64::MAX));
    let limit = (arguments.minutes).map_or(Duration::MAX, |minutes| {
        Duration::from_secs(minutes.saturating_mul(60))
    });
    let (started, mut totals) = (Instant::now(), Totals::default());
    let is_wanted = |&seed: &u64| {
        (arguments.with.as_ref()).is_none_or(|word| Plan::new(seed).to_string().contains(word))
    };
    for seed in (0..count)
        .map(|step| first.wrapping_add(step))
        .filter(is_wanted)
    {
        let report = run_seed(seed, &arguments);
        totals.add(&report);
        if report.finding.is_some() && !arguments.keep_going || started.elapsed() >= limit {
            break;
        }
    }
    totals.print(first, started.elapsed());
    ExitCode::from(u8::from(totals.findings > 0))
}

fn run_seed(seed: u64, arguments: &Arguments) -> Report {
    let busy = |seconds: u64| Plan::busy(seed, seconds.saturating_mul(1_000));
    let mut plan = arguments.busy.map_or_else(|| Plan::new(seed), busy);
    plan.bug = arguments.bug;
    let report = run(&plan);
    let mut shown = report.finding.clone();
    if let Some(finding) = &report.finding {
        println!("seed {seed}: {finding}");
        shown = None;
        if !arguments.keep_going {
            let shrunk = shrink(plan, finding.clone());
            (plan, shown) = (shrunk.0, Some(shrunk.1));
        }
    }
    if let Some(filter) = &arguments.trace {
        println!("{plan}");
        trace(filter, || run(&plan));
    }
    if let Some(finding) = shown {
        println!("it shrinks to:\n{plan}\n{finding}");
    }
    report
}

impl Totals {
    fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.findings += u64::from(report.finding.is_some());
        self.simulated_ms += report.simulated_ms;
        self.turns += report.turns_count;
        self.replies += report.replies_count;
    }

    fn print(&self, first: u64, elapsed: Duration) {
        let Self {
            seeds,
            findings,
            turns,
            replies,
            ..
        } = self;
        let (simulated, real) = (self.simulated_ms as f64 / 1e3, elapsed.as_secs_f64());
        println!(
            "{seeds} seeds from {first} on, {findings} with a finding: {replies} replies, {turns} turns"
        );
        println!(
            "{simulated:.0} simulated seconds in {real:.1} s: {:.1} a second",
            simulated / real
        );
    }
}

fn bug_named(name: &str) -> Result<Bug, String> {
    let found = BUGS
        .into_iter()
        .find(|bug| format!("{bug:?}").eq_ignore_ascii_case(name));
    found.ok_or_else(|| format!("expected one of {BUGS:?}"))
}
