//! The default shard count and memory limit, derived from the resources that the server may use.
//!
//! Half of the memory is for data and connections. The other half is for the process itself and for the socket buffers
//! and files that the kernel charges to it. The process's overhead grows with each shard, so the shard count is capped
//! to keep that overhead within a quarter of the memory.

use std::hash::{BuildHasher, RandomState};

use fulmar_server::machine::Granted;
use fulmar_server::{ARENA_BYTES_MAX, SHARD_BYTES_MIN, base_bytes_max};

use crate::size::Size;

pub(super) const SHARDS_MAX: u16 = 1_024;
/// In a smaller shard, the partly filled pages of all item sizes leave little room.
const SHARD_SIZE_MIN: Size = Size(16 << 20);

/// The number of shards for this many CPUs, and the reason.
///
/// A quota is rounded down. Two busy threads with a quota of 1.5 CPUs would use it up after three quarters of
/// each period, and all clients would then wait for the next one, usually for 25 ms.
pub(crate) fn shards(granted: &Granted, cpus_count: usize, limit: Option<Size>) -> (u16, String) {
    let by_cpus = u16::try_from(cpus_count).unwrap_or(u16::MAX);
    let by_memory = (1..=SHARDS_MAX)
        .take_while(|&shards| base_bytes_max(shards) <= granted.memory_bytes / 4)
        .last()
        .unwrap_or(1);
    let mut least = (by_cpus, "one per CPU".to_owned());
    if let Some(quota) = granted.cpu_quota
        && quota < f64::from(least.0)
    {
        #[expect(clippy::cast_possible_truncation, reason = "less than a u16")]
        let whole = quota as u16;
        let thousandths = (quota * 1_000.0).round() / 1_000.0;
        least = (whole, format!("a CPU quota of {thousandths}"));
    }
    if by_memory < least.0.max(1) {
        least = (
            by_memory,
            format!("more would take too much of {}", memory(granted)),
        );
    }
    let by_limit = limit.and_then(|limit| u16::try_from(limit.0 / SHARD_SIZE_MIN.0).ok());
    if let Some(count) = by_limit.filter(|&count| count.max(1) < least.0) {
        least = (
            count,
            format!("one per {SHARD_SIZE_MIN} of the memory limit"),
        );
    }
    (least.0.clamp(1, SHARDS_MAX), least.1)
}

/// Rotates the list to start at a random CPU. Under a quota, other processes usually share the same CPUs, and they
/// should not all crowd onto the first CPU socket.
pub(super) fn begin_anywhere(cpus: &mut [usize]) {
    // This is the standard library's only source of random numbers.
    let random = RandomState::new().hash_one(()) % cpus.len().max(1) as u64;
    cpus.rotate_left(usize::try_from(random).expect("less than their number"));
}

/// The memory limit for this many shards, and the reason.
pub(crate) fn max_memory(granted: &Granted, shards: u16) -> (Size, String) {
    let half = granted.memory_bytes / 2;
    let most = u64::from(shards) * ARENA_BYTES_MAX as u64;
    if half > most {
        return (Size(most), "as much as the shards can have".to_owned());
    }
    let beside_base = (granted.memory_bytes / 4 * 3).saturating_sub(base_bytes_max(shards));
    let memory = memory(granted);
    if half <= beside_base {
        return (Size(half), format!("half of {memory}"));
    }
    let least = u64::from(shards) * SHARD_BYTES_MIN;
    let limit = beside_base.max(least).min(half);
    (Size(limit), format!("what is left of {memory}"))
}

/// Explains the shard count and the memory limit, where they equal the defaults.
pub(crate) fn explain(
    granted: &Granted,
    cpus_count: usize,
    shards: u16,
    limit: Size,
) -> Option<String> {
    let (shards_default, why_shards) = self::shards(granted, cpus_count, Some(limit));
    let (limit_default, why_limit) = max_memory(granted, shards);
    let noun = if shards == 1 { "shard" } else { "shards" };
    let parts = [
        (shards == shards_default).then(|| format!("{shards} {noun} ({why_shards})")),
        (limit == limit_default).then(|| format!("{limit} ({why_limit})")),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| format!("by default: {}", parts.join(", ")))
}

/// The available memory, and what limits it.
pub(crate) fn memory(granted: &Granted) -> String {
    let size = Size(granted.memory_bytes);
    match granted.is_memory_of_group {
        true => format!("the {size} that the control group allows"),
        false => format!("this machine's {size}"),
    }
}

#[cfg(test)]
mod tests {
    use fulmar_server::machine::Granted;
    use fulmar_server::{ARENA_BYTES_MAX, base_bytes_max};

    use super::{begin_anywhere, explain, max_memory, shards};
    use crate::size::Size;

    fn granted(memory_mib: u64, cpu_quota: Option<f64>) -> Granted {
        Granted {
            cpus: vec![0, 1],
            cpu_quota,
            memory_bytes: memory_mib << 20,
            is_memory_of_group: true,
        }
    }

    #[test]
    fn there_is_a_shard_for_each_whole_cpu_that_is_granted() {
        for (quota, cpus_count, expected) in [
            (None, 1, 1),
            (None, 64, 64),
            (Some(0.01), 64, 1),
            (Some(0.5), 64, 1),
            (Some(1.5), 64, 1),
            (Some(2.0), 64, 2),
            (Some(3.999), 64, 3),
            (Some(64.0), 2, 2),
            (Some(f64::INFINITY), 2, 2),
            (None, 100_000, 1_024),
        ] {
            let (count, why) = shards(&granted(1 << 20, quota), cpus_count, None);
            assert_eq!(count, expected, "{quota:?} of {cpus_count}: {why}");
        }
        for (mib, expected) in [(8, 1), (96, 6), (1 << 30, 16)] {
            assert_eq!(
                shards(&granted(1 << 20, None), 16, Some(Size(mib << 20))).0,
                expected
            );
        }
    }

    /// Whatever the machine, the process cannot outgrow what it is granted.
    #[test]
    fn limit_and_base_leave_a_quarter_to_the_system() {
        for memory_mib in [64, 128, 256, 300, 512, 1_024, 4_096, 1 << 20] {
            for cpus_count in [1, 2, 8, 64, 1_024] {
                let granted = granted(memory_mib, None);
                let (shards, _) = shards(&granted, cpus_count, None);
                let (limit, why) = max_memory(&granted, shards);
                let all = limit.0 + base_bytes_max(shards);
                assert!(
                    all <= granted.memory_bytes / 4 * 3,
                    "{memory_mib} MiB, {cpus_count} CPUs: {shards} shards, {limit}, {why}"
                );
                assert!(limit.0 >= u64::from(shards) * super::SHARD_BYTES_MIN);
            }
        }
    }

    /// As in a container that only has a CPU quota.
    #[test]
    fn a_shard_gets_no_more_than_it_can_have() {
        let (limit, _) = max_memory(&granted(256 << 10, Some(1.0)), 1);
        assert_eq!(limit, Size(ARENA_BYTES_MAX as u64));
    }

    #[test]
    fn any_cpu_can_be_the_first_and_none_is_lost() {
        let mut firsts = [false; 4];
        for _ in 0..1_000 {
            let mut cpus = [0, 1, 2, 3];
            begin_anywhere(&mut cpus);
            firsts[cpus[0]] = true;
            cpus.sort_unstable();
            assert_eq!(cpus, [0, 1, 2, 3]);
        }
        assert_eq!(firsts, [true; 4]);
        begin_anywhere(&mut []);
    }

    #[test]
    fn the_greeting_says_where_the_defaults_come_from() {
        let explain = |memory_mib, quota, count, limit_mib: u64| {
            explain(&granted(memory_mib, quota), 2, count, Size(limit_mib << 20))
        };
        assert_eq!(
            explain(512, Some(0.5), 1, 256).as_deref(),
            Some(
                "by default: 1 shard (a CPU quota of 0.5), \
                 256MiB (half of the 512MiB that the control group allows)"
            )
        );
        assert_eq!(
            explain(512, None, 2, 64).as_deref(),
            Some("by default: 2 shards (one per CPU)")
        );
        assert_eq!(explain(512, None, 3, 64), None);
    }
}
