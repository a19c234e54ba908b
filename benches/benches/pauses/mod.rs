//! Times single calls.
//!
//! CPU time is that of the thread, but in a virtual machine it includes time that the hypervisor used. Wall time also
//! includes other work of the machine. So the same calls are made twice. What a call takes both times is due to its
//! code, and the longest such time is in the column "recurring". "Faulted" is the longest CPU time of a call in which the
//! system made memory resident.

use std::collections::HashMap;
use std::time::Instant;

use hdrhistogram::Histogram;
use nix::sys::resource::{UsageWho, getrusage};
use rustix::time::{ClockId, clock_gettime};

/// The limit for the CPU time of a call.
const CPU_NS_MAX: u64 = 1_000_000;
/// How often the whole series of calls is repeated.
const ROUNDS: usize = 2;

/// Times of one kind of call.
pub(crate) struct Calls {
    name: &'static str,
    cpu_ns: Histogram<u64>,
    wall_ns: Histogram<u64>,
    /// The CPU time of calls that used memory which was not resident.
    faulted_ns: Histogram<u64>,
    /// For each call: its shortest CPU time of all rounds so far.
    least_ns: Vec<u32>,
    /// The number of calls in this round so far.
    count: usize,
}

/// The calls of all kinds, over all rounds.
pub(crate) struct Rounds {
    calls: HashMap<&'static str, Calls>,
    is_last: bool,
}

impl Rounds {
    /// Runs a series of calls several times, and prints a table.
    pub(crate) fn run(series: impl Fn(&mut Self)) {
        println!(
            "| call | calls | CPU p50 | CPU p99.9 | CPU max | recurring | wall p99.9 | wall max | faulted | CPU max |"
        );
        println!("|---|---|---|---|---|---|---|---|---|---|");
        let mut rounds = Self {
            calls: HashMap::new(),
            is_last: false,
        };
        for round in 1..=ROUNDS {
            rounds.is_last = round == ROUNDS;
            series(&mut rounds);
        }
    }

    pub(crate) fn begin(&mut self, name: &'static str) -> Calls {
        self.calls.remove(name).unwrap_or_else(|| Calls::new(name))
    }

    pub(crate) fn end(&mut self, mut calls: Calls) {
        if self.is_last {
            return calls.print();
        }
        calls.count = 0;
        self.calls.insert(calls.name, calls);
    }
}

impl Calls {
    fn new(name: &'static str) -> Self {
        let histogram = || Histogram::new(3).expect("3 digits");
        Self {
            name,
            cpu_ns: histogram(),
            wall_ns: histogram(),
            faulted_ns: histogram(),
            least_ns: Vec::new(),
            count: 0,
        }
    }

    pub(crate) fn time<R>(&mut self, call: impl FnOnce() -> R) -> R {
        let faults = faults_count();
        let (cpu, wall) = (cpu_ns(), Instant::now());
        let result = call();
        let (wall, cpu) = (wall.elapsed(), cpu_ns() - cpu);
        self.cpu_ns.record(cpu).expect("it resizes");
        let least = u32::try_from(cpu).unwrap_or(u32::MAX);
        match self.least_ns.get_mut(self.count) {
            Some(before) => *before = least.min(*before),
            None => self.least_ns.push(least),
        }
        self.count += 1;
        if faults_count() > faults {
            self.faulted_ns.record(cpu).expect("it resizes");
        }
        let wall_ns = u64::try_from(wall.as_nanos()).expect("not centuries");
        self.wall_ns.record(wall_ns).expect("it resizes");
        result
    }

    fn print(&self) {
        let micros = |histogram: &Histogram<u64>, quantile| {
            histogram.value_at_quantile(quantile) as f64 / 1000.0
        };
        println!(
            "| {} | {} | {:.1} | {:.1} | {:.1} | {:.1} | {:.1} | {:.1} | {} | {:.1} |{}",
            self.name,
            self.cpu_ns.len(),
            micros(&self.cpu_ns, 0.5),
            micros(&self.cpu_ns, 0.999),
            micros(&self.cpu_ns, 1.0),
            f64::from(self.least_ns.iter().copied().max().unwrap_or(0)) / 1000.0,
            micros(&self.wall_ns, 0.999),
            micros(&self.wall_ns, 1.0),
            self.faulted_ns.len(),
            micros(&self.faulted_ns, 1.0),
            match self.cpu_ns.len() - self.cpu_ns.count_between(0, CPU_NS_MAX) {
                0 => String::new(),
                count => format!(" {count} above 1 ms"),
            }
        );
    }
}

fn cpu_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    u64::try_from(time.tv_sec * 1_000_000_000 + time.tv_nsec).expect("time is positive")
}

/// The number of page faults of this thread so far.
fn faults_count() -> u64 {
    let usage = getrusage(UsageWho::RUSAGE_THREAD).expect("a thread");
    u64::try_from(usage.minor_page_faults()).expect("a count")
}
