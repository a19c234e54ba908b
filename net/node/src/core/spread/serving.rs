//! Decides how many cores serve clients, by their load. Pure.

/// Loads are in thousandths of the time. A core with more than this is full.
const FULL: u32 = 900;
/// More cores serve if one was full for this many ticks,
const FULL_TICKS: u32 = 2;
/// and if this much of a CPU was idle meanwhile, in thousandths. Otherwise another core would compete with
/// those that serve, or with their clients.
const IDLE_MIN: u64 = 500;
/// Fewer cores serve if the load of each of them would then be below this,
const ROOMY: u32 = 700;
/// for this many ticks.
const ROOMY_TICKS: u32 = 10;

/// The state of the decision.
#[derive(Default)]
pub(super) struct Serving {
    full_ticks: u32,
    roomy_ticks: u32,
    /// The idle time of all CPUs together when a core became full.
    idle_ms: Option<u64>,
}

impl Serving {
    /// How many of `cores_count` cores should serve. `loads` are those of the cores that serve now, since the
    /// last tick. `idle_ms` is the idle time of the CPUs, if it is known.
    pub(super) fn decide(
        &mut self,
        loads: &[u32],
        cores_count: usize,
        tick_ms: u64,
        idle_ms: impl FnOnce() -> Option<u64>,
    ) -> usize {
        let count = loads.len();
        let is_full = count < cores_count && loads.iter().any(|&load| load >= FULL);
        let enough = loads.iter().sum::<u32>() / ROOMY + 1;
        let enough = usize::try_from(enough).expect("at most 1,024 cores");
        self.roomy_ticks = if enough < count {
            self.roomy_ticks + 1
        } else {
            0
        };
        if self.roomy_ticks >= ROOMY_TICKS {
            self.roomy_ticks = 0;
            return enough;
        }
        if !is_full {
            self.full_ticks = 0;
            return count;
        }
        let now_ms = idle_ms();
        if self.full_ticks == 0 {
            self.idle_ms = now_ms;
        }
        self.full_ticks += 1;
        if self.full_ticks <= FULL_TICKS {
            return count;
        }
        self.full_ticks = 0;
        let passed_ms = u64::from(FULL_TICKS) * tick_ms;
        let idle = now_ms.zip(self.idle_ms);
        let idle = idle.map_or(u64::MAX, |(now_ms, then_ms)| {
            now_ms.saturating_sub(then_ms) * 1_000 / passed_ms
        });
        match idle >= IDLE_MIN {
            true => (2 * count).min(cores_count),
            false => count,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ROOMY_TICKS, Serving};

    /// The number of serving cores after `ticks` ticks with these loads and `idle_cpus` idle CPUs.
    fn after(serving: &mut Serving, loads: &[u32], ticks: u64, idle_cpus: u64) -> usize {
        let mut count = loads.len();
        for tick in 0..ticks {
            count = serving.decide(loads, 8, 100, || Some(tick * 100 * idle_cpus));
            if count != loads.len() {
                break;
            }
        }
        count
    }

    #[test]
    fn more_cores_serve_when_one_is_full_and_a_cpu_is_idle() {
        let after = |loads: &[u32], ticks, idle| after(&mut Serving::default(), loads, ticks, idle);
        assert_eq!(after(&[850], 100, 1), 1, "not full");
        assert_eq!(after(&[990], 100, 0), 1, "no CPU is idle");
        assert_eq!(after(&[990], 2, 1), 1, "not for long enough");
        assert_eq!(after(&[990], 3, 1), 2);
        assert_eq!(after(&[100, 950, 100, 0, 100], 3, 1), 8);
        assert_eq!(after(&[1_000; 8], 100, 1), 8, "all do");
        let mut serving = Serving::default();
        let unknown = (0..3).map(|_| serving.decide(&[990], 8, 100, || None));
        assert_eq!(unknown.max(), Some(2));
    }

    #[test]
    fn fewer_serve_after_a_while_with_little_to_do() {
        let mut serving = Serving::default();
        let ticks = u64::from(ROOMY_TICKS);
        assert_eq!(after(&mut serving, &[300, 300], ticks - 1, 1), 2);
        assert_eq!(
            after(&mut serving, &[400, 400], 1, 1),
            2,
            "one core's work and more"
        );
        assert_eq!(
            after(&mut serving, &[300, 300], ticks - 1, 1),
            2,
            "from the start again"
        );
        assert_eq!(after(&mut serving, &[300, 300], 1, 1), 1);
        assert_eq!(after(&mut serving, &[300, 300, 300, 0], ticks, 1), 2);
        assert_eq!(after(&mut serving, &[0], 100, 1), 1, "the last one stays");
    }
}
