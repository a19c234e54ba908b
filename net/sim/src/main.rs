//! `fulmar-sim`: runs seeds until one has a finding, and shrinks it.

use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use clap::Parser;
use fulmar_sim::{BUGS, Bug, Plan, Report, Tally, run, shrink, trace};
use rustix::time::{ClockId, clock_gettime};

/// So many plans are searched for those that mention some words. That takes seconds, so the words may be rare.
const PLANS_MAX: u64 = 1_000_000;
const RUNS_PER_BUG_MAX: usize = 300;
/// The CPU time of an ordinary run is about a second.
const RUN_MAX: Duration = Duration::from_secs(120);

/// Runs whole nodes of Fulmar with their clients and faults, in virtual time.
#[derive(Parser)]
struct Arguments {
    /// The first seed [default: a fresh one]
    #[arg(long)]
    seed: Option<u64>,
    /// How many seeds to run [default: 1, or as many as --minutes allows]
    #[arg(long)]
    seeds: Option<u64>,
    /// Stop after this much CPU time
    #[arg(long)]
    minutes: Option<u64>,
    /// Put a mended bug back; a wrong name lists them
    #[arg(long, value_parser = bug_named)]
    bug: Option<Bug>,
    /// Put each bug back in turn, or only that of --bug, and fail if 300 plans that suit it don't show it
    #[arg(long, conflicts_with = "with")]
    find_bugs: bool,
    /// Run only the seeds whose plan mentions this, such as StopAll; join several words with +, and exclude one with !
    #[arg(long, value_name = "WORD")]
    with: Option<String>,
    /// List all seeds that have a finding, instead of shrinking the first
    #[arg(long)]
    keep_going: bool,
    /// Print the log of the run, or of its shrunk plan if it has a finding
    #[arg(long, value_name = "FILTER", num_args = 0..=1, default_missing_value = "debug", value_parser = trace_filter)]
    trace: Option<String>,
    /// Run a busy cluster of three without faults for this long, to measure the simulator
    #[arg(long, value_name = "SECONDS")]
    busy: Option<u64>,
    /// Run one server with so many busy cores, and print how much it serves
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64), conflicts_with = "busy")]
    cores: Option<u16>,
}

/// The sums of all runs.
#[derive(Default)]
struct Totals {
    seeds: u64,
    findings: u64,
    simulated_ms: u64,
    turns: u64,
    replies: u64,
    tally: Tally,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if !has_checks() {
        eprintln!(
            "this build has no debug assertions or no overflow checks; run it with `cargo sim`"
        );
        return ExitCode::from(2);
    }
    if (arguments.bug.is_some() || arguments.find_bugs) && !Bug::ARE_COMPILED_IN {
        eprintln!("this build has no planted bugs; run it with `cargo sim-bugs`");
        return ExitCode::from(2);
    }
    let first = arguments.seed.unwrap_or_else(|| fastrand::u64(..1 << 48));
    if arguments.find_bugs {
        let missed_count = BUGS
            .into_iter()
            .filter(|&(bug, _)| arguments.bug.is_none_or(|only| only == bug))
            .filter(|&(bug, words)| !finds(bug, words, first))
            .count();
        return ExitCode::from(u8::from(missed_count > 0));
    }
    let count = (arguments.seeds).unwrap_or_else(|| arguments.minutes.map_or(1, |_| u64::MAX));
    let limit = (arguments.minutes).map_or(Duration::MAX, |minutes| {
        Duration::from_secs(minutes.saturating_mul(60))
    });
    let mut totals = Totals::default();
    let is_wanted = |&seed: &u64| {
        (arguments.with.as_ref()).is_none_or(|words| Plan::new(seed).mentions(words.split('+')))
    };
    if !(0..count.min(PLANS_MAX)).any(|step| is_wanted(&first.wrapping_add(step))) {
        eprintln!("no plan of these seeds matches; --with needs the spelling that --trace prints");
        return ExitCode::from(2);
    }
    for seed in (0..count)
        .map(|step| first.wrapping_add(step))
        .filter(is_wanted)
    {
        let report = run_seed(seed, &arguments);
        totals.add(&report);
        if report.finding.is_some() && !arguments.keep_going || cpu_time() >= limit {
            break;
        }
    }
    totals.print(first, cpu_time());
    let is_usual =
        arguments.with.is_none() && arguments.busy.is_none() && arguments.cores.is_none();
    let idle = totals
        .tally
        .idle_checkers(if is_usual { totals.seeds } else { 0 });
    if !idle.is_empty() {
        println!("these checkers have judged next to nothing: {idle:?}");
    }
    ExitCode::from(u8::from(totals.findings > 0 || !idle.is_empty()))
}

/// Stable Rust has no `cfg` for overflow checks, so this tries one.
fn has_checks() -> bool {
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let overflow = std::panic::catch_unwind(|| std::hint::black_box(u8::MAX) + 1);
    std::panic::set_hook(hook);
    cfg!(debug_assertions) && overflow.is_err()
}

/// Looks for a seed that has a finding with the bug, and none without it.
fn finds(bug: Bug, words: &[&str], first: u64) -> bool {
    let (began, mut runs_count) = (cpu_time(), 0);
    let found = (0..PLANS_MAX)
        .map(|step| first.wrapping_add(step))
        .filter(|&seed| Plan::new(seed).suits(words))
        .take(RUNS_PER_BUG_MAX)
        .find_map(|seed| {
            let mut plan = Plan::new(seed);
            plan.bug = Some(bug);
            runs_count += 1;
            let finding = run_or_exit(&plan, seed).finding?;
            let is_sound = run_or_exit(&Plan::new(seed), seed).finding.is_none();
            is_sound.then_some((seed, finding))
        });
    let cost = format!("{runs_count} runs, {} s", (cpu_time() - began).as_secs());
    match &found {
        Some((seed, finding)) => println!("{bug:?}: found by seed {seed} ({cost}): {finding}"),
        None => println!("{bug:?}: not found from seed {first} on ({cost})"),
    }
    found.is_some()
}

/// An endless loop within one turn stops the virtual clock, so only another thread can report it.
fn run_or_exit(plan: &Plan, seed: u64) -> Report {
    let (_running, ended) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        let began = cpu_time();
        while ended.recv_timeout(RUN_MAX / 10) == Err(RecvTimeoutError::Timeout) {
            if cpu_time() - began > RUN_MAX {
                println!("seed {seed}: it has not ended within {RUN_MAX:?} of CPU time");
                std::process::exit(1);
            }
        }
    });
    run(plan)
}

/// Limits and figures go by this time, so that they mean the same on a busy machine.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime)
        .try_into()
        .expect("it is not negative")
}

fn run_seed(seed: u64, arguments: &Arguments) -> Report {
    let busy = |seconds: u64| Plan::busy(seed, seconds.saturating_mul(1_000));
    let mut plan = arguments.busy.map_or_else(|| Plan::new(seed), busy);
    plan = arguments
        .cores
        .map_or(plan, |cores| Plan::crowded(seed, cores));
    plan.bug = arguments.bug;
    let report = run_or_exit(&plan, seed);
    if let Some(cores) = arguments.cores {
        let (held_us, worked_us) = report.held_us;
        println!(
            "{cores} cores: {} rounds; shards were held for {held_us} us, for {worked_us} us of work",
            report.rounds_count
        );
    }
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
        self.tally.add(&report.tally);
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
        println!("{}", self.tally);
        let (simulated, real) = (self.simulated_ms as f64 / 1e3, elapsed.as_secs_f64());
        println!(
            "{seeds} seeds from {first} on, {findings} with a finding: {replies} replies, {turns} turns"
        );
        println!(
            "{simulated:.0} simulated seconds in {real:.1} s of CPU: {:.1} a second",
            simulated / real
        );
    }
}

/// A bare word would be taken for the name of a module, and match nothing.
fn trace_filter(text: &str) -> Result<String, String> {
    let has_level = |part: &str| {
        part.rsplit('=')
            .next()
            .is_some_and(|level| level.parse::<tracing::level_filters::LevelFilter>().is_ok())
    };
    match text.split(',').all(has_level) {
        true => Ok(text.to_owned()),
        false => {
            Err("expected levels, such as `info` or `warn,fulmar_node::link=debug`".to_owned())
        }
    }
}

fn bug_named(name: &str) -> Result<Bug, String> {
    let bugs = BUGS.map(|(bug, _)| bug);
    let found = bugs
        .into_iter()
        .find(|bug| format!("{bug:?}").eq_ignore_ascii_case(name));
    found.ok_or_else(|| format!("expected one of {bugs:?}"))
}
