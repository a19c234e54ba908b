//! What this process uses of the machine.

use std::fs;

use fulmar_node::host::ProcessFacts;
use rustix::process::getpid;
use rustix::system::uname;

pub(crate) fn process_facts() -> ProcessFacts {
    let system = uname();
    let (cpu_user_us, cpu_system_us) = cpu_us();
    ProcessFacts {
        process_id: getpid().as_raw_nonzero().get().unsigned_abs(),
        operating_system: format!(
            "{} {} {}",
            system.sysname().to_string_lossy(),
            system.release().to_string_lossy(),
            system.machine().to_string_lossy()
        ),
        resident_bytes: resident_bytes(),
        cpu_user_us,
        cpu_system_us,
    }
}

/// The resident memory of this process.
fn resident_bytes() -> u64 {
    let statm = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: u64 = statm
        .split(' ')
        .nth(1)
        .and_then(|pages| pages.parse().ok())
        .unwrap_or(0);
    pages * rustix::param::page_size() as u64
}

/// The CPU time of this process in microseconds: user, system.
fn cpu_us() -> (u64, u64) {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The second field is a name in parentheses, which may contain blanks.
    let fields = stat.rsplit(')').next().unwrap_or_default();
    let ticks = |index: usize| -> u64 {
        let field = fields.split_whitespace().nth(index);
        field.and_then(|ticks| ticks.parse().ok()).unwrap_or(0)
    };
    let us_per_tick = 1_000_000 / rustix::param::clock_ticks_per_second();
    (ticks(11) * us_per_tick, ticks(12) * us_per_tick)
}
