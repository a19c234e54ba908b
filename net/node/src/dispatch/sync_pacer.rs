//! Gives full syncs what a core has to spare. Their rate rises at each tick, and halves when clients or heartbeats wait.

use fulmar_cluster::replication::limits::SYNC_BYTES_PER_SECOND;
use fulmar_shard::Shard;

use super::Dispatcher;
use crate::stats::load_meter::LoadMeter;

/// The bounds of the rate beside clients, in bytes a second. Copies must become complete under any load.
const RATE_MIN: u64 = 16 << 20;
const RATE_MAX: u64 = 512 << 20;
/// Requests queue up at a core that runs or waits for a CPU for more thousandths of the time.
const LOAD_MAX: u32 = 500;
/// Fewer commands in a tick are only those of monitoring.
const CLIENT_COMMANDS_MIN: u64 = 20;
/// The rate is kept through pauses of this length, as between two topologies.
const PAUSE_MS_MAX: u64 = 1_000;

/// It exists while its core sends or receives full syncs.
pub(super) struct SyncPacer {
    rate: u64,
    meter: LoadMeter,
    commands_count: u64,
    ends_at_ms: u64,
}

/// What a core has seen in a tick.
#[derive(Clone, Copy)]
struct Tick {
    has_clients: bool,
    load: u32,
    has_late_heartbeats: bool,
}

fn next_rate(rate: u64, tick: Tick) -> u64 {
    let rate = rate.min(RATE_MAX);
    if tick.has_late_heartbeats || tick.has_clients && tick.load > LOAD_MAX {
        RATE_MIN.max(rate / 2)
    } else if tick.has_clients {
        RATE_MAX.min(rate + rate / 8)
    } else {
        4 * rate
    }
}

impl Dispatcher<'_> {
    /// To be called once a tick.
    pub(super) fn pace_syncs(&mut self, shard: &mut Shard) {
        let (now, host) = (self.now(), &*self.process.host);
        let Some((replication, shared)) = shard.replication().zip(self.process.cluster.as_ref())
        else {
            return;
        };
        let is_active =
            replication.is_filling_others() || replication.is_being_filled(now.cluster_time());
        if !is_active && self.sync_pacer.is_none() {
            return;
        }
        // Other cores use this shard too.
        let stats = shard.cache().stats();
        let commands_count = self.handle.commands.all_calls_count() + stats.hits + stats.misses;
        let mut pacer = match self.sync_pacer.take() {
            None => SyncPacer {
                rate: SYNC_BYTES_PER_SECOND,
                meter: LoadMeter::new(host),
                commands_count,
                ends_at_ms: 0,
            },
            Some(mut pacer) => {
                let tick = Tick {
                    has_clients: commands_count.abs_diff(pacer.commands_count)
                        >= CLIENT_COMMANDS_MIN,
                    load: pacer.meter.take_load(host),
                    has_late_heartbeats: self.process.control.counters.has_late_heartbeats.get()
                        > 0,
                };
                SyncPacer {
                    rate: next_rate(pacer.rate, tick),
                    commands_count,
                    ..pacer
                }
            }
        };
        if is_active {
            pacer.ends_at_ms = now.time.0 + PAUSE_MS_MAX;
        }
        let is_over = now.time.0 >= pacer.ends_at_ms;
        if is_over || shared.admin.status().moves.learners_per_node_max.is_some() {
            pacer.rate = pacer.rate.min(SYNC_BYTES_PER_SECOND);
        }
        shard.replicate(now, |replication, _| replication.set_sync_rate(pacer.rate));
        self.sync_pacer = (!is_over).then_some(pacer);
    }
}

#[cfg(test)]
mod tests {
    use super::{RATE_MAX, RATE_MIN, Tick, next_rate};

    /// The mean rate in MiB/s of a core that clients load by so many thousandths, and each MiB/s by two more.
    fn mean_rate(clients_load: u32, has_late_heartbeats: bool) -> u64 {
        let rates = std::iter::successors(Some(RATE_MIN), |&rate| {
            let load = clients_load + u32::try_from(rate >> 19).ok()?;
            Some(next_rate(
                rate,
                Tick {
                    has_clients: clients_load > 0,
                    load,
                    has_late_heartbeats,
                },
            ))
        });
        (rates.skip(30).take(100).sum::<u64>() / 100) >> 20
    }

    #[test]
    fn syncs_take_what_clients_and_heartbeats_leave() {
        assert!(mean_rate(0, false) >= RATE_MAX >> 20);
        assert!((120..200).contains(&mean_rate(100, false)));
        assert_eq!(
            [mean_rate(900, false), mean_rate(0, true)],
            [RATE_MIN >> 20; 2]
        );
    }
}
