//! Tells a replica that is cut off from one that is slow, before writers would begin to wait for it.
//!
//! The kernel of a slow node still acknowledges bytes, or closes its window. After a cut, bytes stay in flight.

use fulmar_cluster::{NodeId, Time};
use fulmar_protocol::node::Purpose;

use super::{Links, Remote, State};
use crate::host::{ConnectionId, Delivery};

/// How long a stall counts. A lossy link also delays the replica's answers, which this side's kernel does not show.
const RECOVERY_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct StallWatch {
    /// The count of acknowledged bytes, and since when more have been in flight.
    in_flight: Option<(u64, Time)>,
    counts_until: Time,
}

impl StallWatch {
    fn observe(&mut self, delivery: Delivery, stall_ms: u64, now: Time) {
        match self.in_flight {
            _ if !delivery.is_in_flight || delivery.is_receiver_full => self.in_flight = None,
            Some((bytes, since)) if bytes == delivery.acknowledged_bytes => {
                if now.ms_since(since) >= stall_ms {
                    self.counts_until = now.plus_ms(RECOVERY_MS);
                }
            }
            _ => self.in_flight = Some((delivery.acknowledged_bytes, now)),
        }
    }
}

impl Links {
    /// Looks for replication links on which nothing has been delivered for `stall_ms`.
    pub(crate) fn detect_stalls(
        &mut self,
        stall_ms: u64,
        now: Time,
        mut delivery: impl FnMut(ConnectionId) -> Option<Delivery>,
    ) {
        for link in &mut self.links {
            if let (Purpose::Replicate, State::Open(id)) = (link.name.purpose, link.state)
                && let Some(delivery) = delivery(id)
            {
                link.stalls.observe(delivery, stall_ms, now);
                self.stalls_count_until = self.stalls_count_until.max(link.stalls.counts_until);
            }
        }
    }

    /// Whether replication to some node has stalled recently, or is wanted but has no open link.
    pub(crate) fn has_unreachable_replica(&self, now: Time) -> bool {
        let all = || (self.links.iter()).filter(|link| link.name.purpose == Purpose::Replicate);
        let is_open = |remote| {
            all().any(|link| link.name.remote == remote && matches!(link.state, State::Open(_)))
        };
        now < self.stalls_count_until
            || all()
                .any(|link| now.ms_since(link.used_at) < RECOVERY_MS && !is_open(link.name.remote))
    }

    /// Whether replication to a node has stalled recently.
    #[inline]
    pub(crate) fn has_stalled(&self, node: NodeId, now: Time) -> bool {
        now < self.stalls_count_until
            && (self.links.iter()).any(|link| {
                link.name.remote == Remote::Node(node) && now < link.stalls.counts_until
            })
    }
}

#[cfg(test)]
mod tests {
    use super::{Delivery, RECOVERY_MS, StallWatch, Time};

    #[test]
    fn only_bytes_that_stay_in_flight_are_a_stall() {
        for (ms, acknowledged_bytes, is_in_flight, is_receiver_full, counts_until) in [
            (60, 0, true, false, 60 + RECOVERY_MS),
            (59, 0, true, false, 0),
            (60, 1, true, false, 0),
            (60, 0, false, false, 0),
            (60, 0, true, true, 0),
        ] {
            let delivery = Delivery {
                acknowledged_bytes,
                is_in_flight,
                is_receiver_full,
            };
            let mut watch = StallWatch::default();
            watch.observe(
                Delivery {
                    acknowledged_bytes: 0,
                    ..delivery
                },
                60,
                Time(0),
            );
            watch.observe(delivery, 60, Time(ms));
            assert_eq!(watch.counts_until, Time(counts_until), "{delivery:?}");
        }
    }
}
