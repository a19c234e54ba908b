//! The resources of the machine that this process may use, checked before the first thread starts.

pub(crate) mod allocator;
pub(crate) mod clocks;
mod control_group;
mod cpu_list;
pub(crate) mod numa;
pub(crate) mod populate;
pub(crate) mod usage;

use std::fs;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::start::error::StartError;
use control_group::Limits;

pub use cpu_list::parse_cpus;

/// The RLIMIT_MEMLOCK that glommio requires.
const MEMLOCK_BYTES_MIN: u64 = 512 * 1_024;
/// The memory that a core's rings lock, including that of glommio.
const MEMLOCK_BYTES_PER_CORE: u64 = 512 * 1_024;
/// Descriptors for other things than clients and cores.
const DESCRIPTORS_RESERVED: u64 = 128;
/// Descriptors that a process has before its first core, and some for its start.
const DESCRIPTORS_OF_PROCESS: u64 = 20;
/// Descriptors of a core, for listeners, and for rings or timers and events.
const DESCRIPTORS_PER_CORE: u64 = 12;
/// Descriptors of a core for its links to and from another node, one per purpose.
const DESCRIPTORS_PER_PEER: u64 = 2 * 3;
/// If descriptors are short, clients leave enough for so many other nodes.
const USUAL_PEERS_COUNT: u64 = 50;

/// The resources that this process may use.
#[derive(Clone, Debug, PartialEq)]
pub struct Granted {
    /// CPUs that it may run on, in ascending order.
    pub cpus: Vec<usize>,
    /// The CPU time that its control groups allow, as a number of CPUs; `None`: no limit.
    pub cpu_quota: Option<f64>,
    /// Memory, in bytes.
    pub memory_bytes: u64,
    /// The memory is limited by a control group, and not by the machine.
    pub is_memory_of_group: bool,
}

impl Granted {
    /// Reads the present limits.
    pub fn read() -> Self {
        let machine_bytes = memory_bytes();
        let limits = Limits::of_this_process();
        // If version 1 has no limit, the file has a number that exceeds any machine's memory.
        let group_bytes = limits.memory_bytes.unwrap_or(u64::MAX);
        Self {
            cpus: cpus(),
            cpu_quota: limits.cpu_quota,
            memory_bytes: machine_bytes.min(group_bytes),
            is_memory_of_group: group_bytes < machine_bytes,
        }
    }
}

/// CPUs that this process may run on, in ascending order.
pub fn cpus() -> Vec<usize> {
    let set = rustix::thread::sched_getaffinity(None).unwrap_or_default();
    (0..rustix::thread::CpuSet::MAX_CPU)
        .filter(|&cpu| set.is_set(cpu))
        .collect()
}

/// The idle time of these CPUs since the machine's start, all together. It includes the time of low-priority
/// processes (`nice`). `None` if the system does not report it.
pub(crate) fn idle_ms(cpus: &[usize]) -> Option<u64> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    parse_idle(&text, cpus).map(|ticks| ticks * 1_000 / rustix::param::clock_ticks_per_second())
}

/// Restricts this thread to these CPUs. If that is refused, it may run on any.
pub fn pin_to(cpus: &[usize]) {
    let mut set = rustix::thread::CpuSet::new();
    for &cpu in cpus {
        set.set(cpu);
    }
    let _ = rustix::thread::sched_setaffinity(None, &set);
}

/// Keeps this thread from taking the CPU of another when it wakes.
///
/// Its priority stays. With a lower one it would wait for seconds on a busy machine while it holds the kernel's lock on
/// the address space, and so would each core that maps memory.
pub(crate) fn yield_to_others() {
    // SAFETY: its fields, which depend on the C library, are all integers.
    let parameters: libc::sched_param = unsafe { std::mem::zeroed() };
    // SAFETY: it only reads the parameters. If it fails, the thread is scheduled as before.
    unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &raw const parameters) };
}

/// Whether even unused address space is limited: `ulimit -v` counts it, and the strict mode of
/// `vm.overcommit_memory` reserves memory for it.
pub(crate) fn is_address_space_scarce() -> bool {
    let is_strict = || {
        fs::read_to_string("/proc/sys/vm/overcommit_memory").is_ok_and(|mode| mode.trim() == "2")
    };
    getrlimit(Resource::As).current.is_some() || is_strict()
}

/// Raises the limit of locked memory as far as allowed, since all processes of a user share it. Whether the
/// rings of all cores fit is only known when they start: before Linux 6.14, and with CAP_IPC_LOCK, they need
/// less.
pub(crate) fn raise_memlock(cores: u16) -> Result<(), StartError> {
    let limit = getrlimit(Resource::Memlock);
    let current = limit.maximum;
    let raised = setrlimit(Resource::Memlock, Rlimit { current, ..limit });
    let bytes = if raised.is_ok() {
        current
    } else {
        limit.current
    };
    if bytes.is_none_or(|bytes| bytes >= MEMLOCK_BYTES_MIN) {
        Ok(())
    } else {
        Err(memlock_too_low(cores))
    }
}

/// The error if the rings of these cores need more locked memory.
pub(crate) fn memlock_too_low(cores: u16) -> StartError {
    StartError::MemlockTooLow {
        bytes: getrlimit(Resource::Memlock).current.unwrap_or(u64::MAX),
        bytes_min: MEMLOCK_BYTES_MIN.max(u64::from(cores) * MEMLOCK_BYTES_PER_CORE),
    }
}

/// Checks whether there are enough descriptors for these cores, since glommio panics without them.
pub(crate) fn check_descriptors(cores: u16) -> Result<(), StartError> {
    let needed = DESCRIPTORS_OF_PROCESS + u64::from(cores) * DESCRIPTORS_PER_CORE;
    match getrlimit(Resource::Nofile).current {
        Some(limit) if limit < needed => Err(StartError::TooFewDescriptors {
            limit,
            needed,
            cores,
        }),
        _ => Ok(()),
    }
}

/// Raises the limit of open files, as far as allowed, for `clients_max` clients and these cores. Returns how
/// many clients are possible.
pub(crate) fn raise_descriptors(clients_max: usize, cores: u16, is_clustered: bool) -> usize {
    let needed_with = |peers_count| {
        DESCRIPTORS_RESERVED
            + u64::from(cores)
                * (DESCRIPTORS_PER_CORE
                    + u64::from(is_clustered) * peers_count * DESCRIPTORS_PER_PEER)
    };
    let limit = getrlimit(Resource::Nofile);
    // If the limit is low, the links to other nodes must not use all of it.
    let reserved = needed_with(USUAL_PEERS_COUNT).min(limit.maximum.unwrap_or(u64::MAX) / 2);
    let wanted = needed_with(fulmar_cluster::topology::MEMBERS_MAX as u64)
        .saturating_add(clients_max as u64);
    if limit.current.is_none_or(|current| current >= wanted) {
        return clients_max;
    }
    let current = wanted.min(limit.maximum.unwrap_or(u64::MAX));
    let raised = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: Some(current),
            ..limit
        },
    );
    let now = if raised.is_ok() {
        current
    } else {
        limit.current.unwrap_or(u64::MAX)
    };
    let clients = now.saturating_sub(reserved).max(1).min(clients_max as u64);
    usize::try_from(clients).expect("at most clients_max")
}

/// The idle time of these CPUs in ticks: the second, fourth and fifth number behind `cpu7`. The second is
/// that of low-priority processes. The fifth is that of CPUs whose threads wait for I/O, which includes
/// threads that sleep in io_uring.
fn parse_idle(text: &str, cpus: &[usize]) -> Option<u64> {
    let idle = |line: &str| {
        let (number, times) = line.strip_prefix("cpu")?.split_once(' ')?;
        let is_meant = { number.parse() }.is_ok_and(|cpu| cpus.contains(&cpu));
        let mut times = times
            .split_whitespace()
            .map(|ticks| ticks.parse().unwrap_or(0));
        let (low, idle, waiting) = (times.nth(1)?, times.nth(1)?, times.next()?);
        is_meant.then_some(low + idle + waiting)
    };
    text.lines()
        .filter_map(idle)
        .reduce(|sum, ticks| sum + ticks)
}

/// The memory of the machine.
pub(crate) fn memory_bytes() -> u64 {
    let text = fs::read_to_string("/proc/meminfo").ok();
    { text.as_deref().and_then(parse_meminfo) }.unwrap_or(u64::MAX)
}

fn parse_meminfo(text: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.starts_with("MemTotal:"))?;
    let kibibytes: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kibibytes * 1_024)
}

#[cfg(test)]
mod tests {
    use super::{Granted, parse_idle, parse_meminfo};

    #[test]
    fn meminfo_is_in_kibibytes() {
        assert_eq!(
            parse_meminfo("MemFree: 1 kB\nMemTotal:       2048 kB\n"),
            Some(2_097_152)
        );
        assert_eq!(parse_meminfo("nothing"), None);
    }

    #[test]
    fn idle_time_is_that_of_the_cpus_meant_and_of_what_gives_way() {
        let text = "cpu  9 9 9 900 9 9\ncpu0 1 2 3 400 5 6 7\ncpu1 1 2 3 300 5 6\ncpu2 1 2 3 200 5\nintr 7\n";
        assert_eq!(parse_idle(text, &[0, 2, 7]), Some(614));
        assert_eq!(parse_idle(text, &[7]), None);
        assert_eq!(parse_idle("nothing", &[0]), None);
    }

    #[test]
    fn this_machine_has_memory_and_a_cpu() {
        let granted = Granted::read();
        assert!(granted.memory_bytes > 1 << 20);
        assert!(!granted.cpus.is_empty());
    }
}
