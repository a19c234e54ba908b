//! Simulates whole nodes in virtual time. A seed determines the entire schedule, so a failure can be replayed with
//! `FULMAR_SIM_SEED=n`; add `FULMAR_SIM_TRACE=1` for a trace. `FULMAR_SIM_SEEDS=n` runs `n` schedules instead of the
//! default few dozen, as `.ci/long seeds` does.

mod checkers;
mod data;
mod faults;
mod items;
mod network;
mod node;
mod place;
mod random;
mod scale;
mod scenarios;
mod scheduler;
mod world;

use std::collections::BTreeMap;
use std::num::NonZero;
use std::thread;
use std::time::Instant;

use fulmar_cluster::Bug;

use data::InjectedBugs;
use world::{Options, Report, run};

/// The default number of schedules; four in five have 3 to 7 nodes.
const SEEDS: u64 = 64;
/// One schedule in this many uses the production placement.
const REAL_PLACEMENT_EVERY: u64 = 16;
/// In every third schedule, cores carry out their coordinator's requests with up to this delay.
const LAG_MS: u64 = 40;
/// An injected bug must be detected within this many schedules.
const SABOTAGED_SEEDS: u64 = 2_000;
/// The number of large-cluster schedules, and their node count.
const LARGE_SEEDS: u64 = 2;
const LARGE_NODES: u16 = 50;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn percentile(sorted: &[u64], permille: usize) -> u64 {
    let last = sorted.len().saturating_sub(1);
    sorted.get(last * permille / 1_000).copied().unwrap_or(0)
}

fn summarize<'a>(reports: impl Iterator<Item = &'a Report>) -> String {
    let reports: Vec<&Report> = reports.collect();
    let sum = |of: fn(&Report) -> u64| reports.iter().map(|report| of(report)).sum::<u64>();
    let mut failovers: Vec<u64> = reports
        .iter()
        .flat_map(|r| r.failovers_ms.clone())
        .collect();
    failovers.sort_unstable();
    format!(
        "{} schedules of {} virtual s, {} faults, {} decisions, {} elections, {} lost ranges, \
         {} divergences, {} aborted hand-overs, {} writes, {} acknowledgements, {} duties checked, {} ranges handed over, \
         {} packets, {} without a quorum\n\
         failovers: {}, ms min {} median {} p99 {} max {}",
        reports.len(),
        sum(|r| r.virtual_ms) / 1_000,
        sum(|r| r.faults),
        sum(|r| r.decisions),
        sum(|r| r.elections),
        sum(|r| r.lost_ranges),
        sum(|r| r.divergences),
        sum(|r| r.aborted_hand_overs),
        sum(|r| r.writes),
        sum(|r| r.acknowledged),
        sum(|r| r.checked),
        sum(|r| r.handed_over),
        sum(|r| r.packets),
        sum(|r| u64::from(r.is_quorum_gone)),
        failovers.len(),
        percentile(&failovers, 0),
        percentile(&failovers, 500),
        percentile(&failovers, 990),
        percentile(&failovers, 1_000),
    )
}

/// Runs independent schedules in parallel, one per processor.
fn run_all(seeds: Vec<u64>, slots: u16) -> BTreeMap<u64, Report> {
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let run_share = |first: usize| {
        let share = seeds.iter().skip(first).step_by(threads);
        let run_one = |&seed: &u64| {
            // Placement takes most of the time, so most schedules have a simple one.
            let options = Options {
                has_real_placement: seed.is_multiple_of(REAL_PLACEMENT_EVERY) && slots == 0,
                relays: seed % 2 == 1,
                slots,
                lag_ms: if seed % 3 == 2 { LAG_MS } else { 0 },
                ..Options::default()
            };
            (seed, run(seed, options))
        };
        share.map(run_one).collect::<Vec<_>>()
    };
    thread::scope(|scope| {
        let shares: Vec<_> = (0..threads)
            .map(|first| scope.spawn(move || run_share(first)))
            .collect();
        let reports = shares
            .into_iter()
            .map(|share| share.join().expect("it didn't panic"));
        reports.flatten().collect()
    })
}

#[test]
fn schedules_keep_the_invariants() {
    let started = Instant::now();
    let seeds = match (number("FULMAR_SIM_SEED"), number("FULMAR_SIM_SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, Some(count)) => {
            let first = number("FULMAR_SIM_FIRST").unwrap_or(0);
            first..first + count
        }
        (None, None) => 0..SEEDS,
    };
    judge(&run_all(seeds.collect(), 0), started);
}

/// A failover that arrives as a delta rightly loses a write that only the cut-off side has.
#[test]
fn topologies_that_arrive_as_deltas_are_checked() {
    judge(&run_all(vec![51_179], 0), Instant::now());
}

#[test]
fn large_clusters_keep_the_invariants() {
    let started = Instant::now();
    let count = number("FULMAR_SIM_LARGE_SEEDS").unwrap_or(LARGE_SEEDS);
    judge(&run_all((0..count).collect(), LARGE_NODES), started);
}

fn judge(reports: &BTreeMap<u64, Report>, started: Instant) {
    let mut violations = Vec::new();
    for (seed, report) in reports {
        if let Some(violation) = &report.violation {
            println!("seed {seed}: {violation}");
            violations.push(seed);
        }
    }
    println!("{}", summarize(reports.values()));
    println!("in {} ms", started.elapsed().as_millis());
    assert!(violations.is_empty(), "seeds {violations:?}");
}

/// Runs seeds from `first` on until a checker reports a violation that contains `words`.
fn notices(first: u64, options: Options, words: &str) {
    let seeds = first..first + SABOTAGED_SEEDS;
    let violations = seeds.filter_map(|seed| run(seed, options).violation);
    let mut others = Vec::new();
    for violation in violations {
        if violation.contains(words) {
            return;
        }
        others.push(violation);
    }
    panic!("nothing says {words:?}, but {others:?}");
}

#[test]
#[ignore = "needs planted bugs: .ci/long bugs"]
fn quorums_that_are_too_small_are_noticed() {
    Bug::put_back(Some(Bug::SmallQuorum));
    notices(0, Options::default(), "has two topologies");
}

#[test]
#[ignore = "needs planted bugs: .ci/long bugs"]
fn processes_that_ignore_their_incarnation_are_noticed() {
    Bug::put_back(Some(Bug::IgnoresIncarnations));
    notices(0, Options::default(), "acts");
}

#[test]
fn promises_without_seals_are_noticed() {
    let bugs = InjectedBugs {
        never_seals: true,
        ..InjectedBugs::default()
    };
    let options = Options {
        bugs,
        is_deaf: true,
        ..Options::default()
    };
    notices(0, options, "voted");
}

#[test]
#[ignore = "needs planted bugs: .ci/long bugs"]
fn followers_that_ignore_terms_are_noticed() {
    Bug::put_back(Some(Bug::IgnoresTerms));
    // Few schedules expose this bug; one comes soon after this seed.
    notices(1_500, Options::default(), "copies differ");
}

#[test]
fn batches_that_are_applied_late_are_noticed() {
    let bugs = InjectedBugs {
        applies_late_batches: true,
        ..InjectedBugs::default()
    };
    let options = Options {
        bugs,
        ..Options::default()
    };
    notices(0, options, "copies differ");
}

#[test]
fn writes_that_are_not_paused_are_noticed() {
    let bugs = InjectedBugs {
        never_pauses_writes: true,
        ..InjectedBugs::default()
    };
    let options = Options {
        bugs,
        ..Options::default()
    };
    notices(0, options, "was not handed over");
}

/// The same schedules as in `promises_without_seals_are_noticed`, with seals.
#[test]
fn members_that_some_do_not_hear_lose_nothing() {
    let options = Options {
        is_deaf: true,
        ..Options::default()
    };
    for seed in 0..40 {
        assert_eq!(run(seed, options).violation, None, "seed {seed}");
    }
}

#[test]
fn without_faults_nothing_is_lost() {
    let options = Options {
        is_calm: true,
        ..Options::default()
    };
    let seeds = number("FULMAR_SIM_SEED").map_or(0..40, |seed| seed..seed + 1);
    let reports: Vec<Report> = seeds.map(|seed| run(seed, options)).collect();
    println!("{}", summarize(reports.iter()));
    for (seed, report) in (0..).zip(&reports) {
        assert_eq!(report.violation, None, "seed {seed}");
        let losses = (report.lost_ranges, report.divergences, report.elections);
        assert_eq!(losses, (0, 0, 0), "seed {seed}");
        assert_eq!(report.aborted_hand_overs, 0, "seed {seed}");
        assert_eq!(report.held, report.writes, "seed {seed}");
    }
}
