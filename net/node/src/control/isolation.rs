//! Fails over from a member whose heartbeats arrive, but to which no connection opens, or which can open none itself.
//!
//! ```text
//! a core can't connect, or another node says so --> probe --fails--> report by datagram --lasts--> accusation
//! ```
//! A member that a quorum accuses falls silent, and is replaced like a dead one. It can't join again until connections work.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use fulmar_cluster::datagram::{DATAGRAM_PAYLOAD_BYTES_MAX, DatagramKind};
use fulmar_cluster::{Epoch, NodeId, Time, Topology};

use super::Control;
use crate::forward::remote_nodes::RemoteNodes;

/// Probes are reported once they have failed for this long. The link to a member that has just restarted opens sooner.
const REPORTED_MS: u64 = 2_500;
/// The report accuses once nothing has changed for this long. So a connection that was begun before a repair has had a successor.
const ACCUSED_MS: u64 = 6_000;
const REPEAT_MS: u64 = 500;
/// How long a report counts.
const VALID_MS: u64 = 3 * REPEAT_MS;
/// Longer than a failover takes.
const SILENT_MS: u64 = 5_000;
/// Of two nodes, neither can tell whose fault it is.
const MEMBERS_MIN: usize = 3;

#[derive(Default)]
pub(super) struct Isolation {
    /// The members to which this node keeps trying to connect.
    probes: BTreeMap<NodeId, Probe>,
    /// What the probes have found, and since when.
    own: (Report, Time),
    sent_at: Time,
    /// The last report of each other member, and when it came.
    reports: BTreeMap<NodeId, (Report, Time)>,
    /// Until when this node is silent, unless it has taken part again since.
    pub(super) silent_until: Option<Time>,
}

struct Probe {
    /// An open connection proves nothing, since it may be older than the fault.
    needs_new_link: bool,
    wanted_at: Time,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Report {
    epoch: Epoch,
    /// Its sender can connect to a quorum. Otherwise a failover can't help, as when the certificates of all nodes have expired.
    accuses: bool,
    unreachable: Vec<NodeId>,
}

impl Report {
    fn encode(&self, from: NodeId) -> Vec<u8> {
        let mut payload = Vec::new();
        payload.put_u64_le(from.0);
        payload.put_u64_le(self.epoch.0);
        payload.put_u8(self.accuses.into());
        // A node that misses more than fit reaches no quorum.
        let count_max = (DATAGRAM_PAYLOAD_BYTES_MAX - payload.len()) / size_of::<NodeId>();
        (self.unreachable.iter().take(count_max)).for_each(|node| payload.put_u64_le(node.0));
        payload
    }

    fn decode(mut payload: &[u8]) -> Option<(NodeId, Self)> {
        let from = NodeId(payload.try_get_u64_le().ok()?);
        let report = Self {
            epoch: Epoch(payload.try_get_u64_le().ok()?),
            accuses: payload.try_get_u8().ok()? != 0,
            unreachable: std::iter::from_fn(|| payload.try_get_u64_le().ok().map(NodeId)).collect(),
        };
        Some((from, report))
    }
}

impl Isolation {
    fn probe(&mut self, node: NodeId, now: Time) {
        let new = Probe {
            needs_new_link: true,
            wanted_at: now,
        };
        self.probes.entry(node).or_insert(new).wanted_at = now;
    }

    fn handle_report(&mut self, from: NodeId, report: Report, now: Time) {
        // The fault may be that of all nodes. One other sender shows that.
        let is_news = (report.unreachable.iter()).any(|node| !self.probes.contains_key(node));
        let sender = (is_news || self.probes.contains_key(&from)).then_some(from);
        (report.unreachable.iter().copied().chain(sender)).for_each(|node| self.probe(node, now));
        self.reports.insert(from, (report, now));
    }

    fn is_accused(&self, node: NodeId, topology: &Topology) -> bool {
        let accuses = |(report, _): &(Report, Time)| {
            // A node that is cut off can't fetch a newer topology.
            report.accuses && report.epoch >= topology.epoch() && report.unreachable.contains(&node)
        };
        topology.members().len() >= MEMBERS_MIN
            && topology.is_quorum(|member| self.reports.get(&member).is_some_and(accuses))
    }

    /// The members that say that they can't connect to a quorum.
    fn stranded(&self, topology: &Topology) -> impl Iterator<Item = NodeId> {
        (self.reports.iter())
            .filter(|(_, (report, _))| {
                !topology.is_quorum(|node| !report.unreachable.contains(&node))
            })
            .map(|(&node, _)| node)
    }

    /// Takes what the probes show now, and returns the report to send.
    fn due_report(&mut self, mut found: Report, now: Time) -> Option<Report> {
        // Moves can raise the epoch for minutes.
        self.own.0.epoch = found.epoch;
        if found != self.own.0 {
            self.own = (found.clone(), now);
        }
        let unchanged_ms = now.ms_since(self.own.1);
        let is_due = unchanged_ms >= REPORTED_MS && now.ms_since(self.sent_at) >= REPEAT_MS;
        (is_due && !found.unreachable.is_empty()).then(|| {
            self.sent_at = now;
            found.accuses &= unchanged_ms >= ACCUSED_MS;
            found
        })
    }

    fn expire(&mut self, topology: &Topology, now: Time) {
        (self.reports).retain(|_, (_, at)| now.ms_since(*at) < VALID_MS);
        // A probe that fails goes on, whatever has begun it.
        self.probes.retain(|node, probe| {
            topology.member(*node).is_some()
                && (now.ms_since(probe.wanted_at) < VALID_MS
                    || self.own.0.unreachable.contains(node))
        });
    }
}

impl Control<'_> {
    /// To be called once a tick.
    pub(crate) fn watch_isolation(&mut self, now: Time, nodes: &mut RemoteNodes<'_>) {
        let (Some(view), own) = (nodes.view().cloned(), self.shared.own) else {
            return;
        };
        let (isolation, topology) = (&mut self.isolation, view.topology());
        isolation.expire(topology, now);
        // The fault may be this node's own. Only probes of all members tell whether it still reaches a quorum.
        if !self.shared.detours.unreachable().is_empty() {
            (topology.members().iter()).for_each(|member| isolation.probe(member.id, now));
        }
        let mut unreachable = Vec::new();
        for (&node, probe) in &mut isolation.probes {
            let is_new = std::mem::take(&mut probe.needs_new_link);
            if node != own && view.is_heard(node) && !nodes.probe(node, is_new) {
                unreachable.push(node);
            }
        }
        let is_reached = |node| node == own || view.is_heard(node) && !unreachable.contains(&node);
        let has_quorum = topology.is_quorum(is_reached);
        let stranded: Vec<_> = (isolation.stranded(topology))
            .filter(|&node| node != own && is_reached(node))
            .collect();
        // Without a quorum beside them, this node would pass for stranded too, and the reports would keep each other alive.
        if topology.is_quorum(|node| is_reached(node) && !stranded.contains(&node)) {
            unreachable.extend(stranded);
            unreachable.sort_unstable();
        }
        let found = Report {
            epoch: topology.epoch(),
            accuses: !unreachable.is_empty() && has_quorum,
            unreachable,
        };
        let due = isolation.due_report(found, now);
        if !isolation.reports.is_empty() && isolation.is_accused(own, topology) {
            tracing::error!(
                "a quorum can't connect to this node, or it can't connect to a quorum, so it gives up its ranges; \
                 check its certificate, and the firewall for TCP to and from the cluster ports"
            );
            isolation.reports.clear();
            isolation.silent_until = Some(now.plus_ms(SILENT_MS));
            self.stop_serving();
        } else if let Some(report) = due {
            self.send_to_members(DatagramKind::Unreachable, &report.encode(own));
        }
    }

    pub(super) fn handle_unreachable(&mut self, payload: &[u8], now: Time) {
        if let Some((from, report)) = Report::decode(payload) {
            self.isolation.handle_report(from, report, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::topology::Parts;
    use fulmar_cluster::{Epoch, Member, NodeId, Time, Topology};

    use super::{ACCUSED_MS, Isolation, REPORTED_MS, Report, VALID_MS};
    use crate::cluster::route::tests::view;

    fn report(epoch: u64, accuses: bool) -> Report {
        Report {
            epoch: Epoch(epoch),
            accuses,
            unreachable: vec![NodeId(2), NodeId(5)],
        }
    }

    /// Whether node 2 of so many is accused in epoch 1 after these reports, and still when they are old.
    fn verdicts(count: u64, reports: &[(u64, Report)]) -> [bool; 2] {
        let parts = view().topology().to_parts();
        let member = |id| Member {
            id: NodeId(id),
            ..parts.members[0].clone()
        };
        let members = (1..=count).map(member).collect();
        let topology = Topology::new(Parts { members, ..parts }).expect("consistent");
        let mut isolation = Isolation::default();
        for (from, sent) in reports {
            let (from, report) = Report::decode(&sent.encode(NodeId(*from))).expect("whole");
            isolation.handle_report(from, report, Time(0));
        }
        [VALID_MS - 1, VALID_MS].map(|now| {
            isolation.expire(&topology, Time(now));
            isolation.is_accused(NodeId(2), &topology)
        })
    }

    #[test]
    fn only_a_quorum_that_knows_the_epoch_accuses_a_node() {
        let [first, third, fourth] = [1, 3, 4].map(|from| (from, report(from, true)));
        let all = [first.clone(), third, fourth];
        assert_eq!(verdicts(3, &all[..2]), [true, false]);
        assert_eq!(verdicts(5, &all), [true, false]);
        assert_eq!(verdicts(5, &all[..2]), [false; 2]);
        assert_eq!(verdicts(2, &all[..1]), [false; 2]);
        for other in [report(1, false), report(0, true)] {
            assert_eq!(verdicts(3, &[first.clone(), (3, other)]), [false; 2]);
        }
    }

    #[test]
    fn a_report_accuses_only_after_a_time_without_change() {
        let mut isolation = Isolation::default();
        for (now, found, sent) in [
            (1, report(1, false), None),
            (REPORTED_MS, report(1, false), None),
            (20_000, report(1, false), Some(false)),
            // It has reached a quorum again.
            (21_000, report(1, true), None),
            (21_000 + REPORTED_MS, report(1, true), Some(false)),
            (21_000 + ACCUSED_MS, report(1, true), Some(true)),
            (21_100 + ACCUSED_MS, report(1, true), None),
            (30_000, report(2, true), Some(true)),
            (40_000, Report::default(), None),
            (50_000, Report::default(), None),
        ] {
            let due = isolation.due_report(found, Time(now));
            assert_eq!(due.map(|report| report.accuses), sent, "at {now}");
        }
    }
}
