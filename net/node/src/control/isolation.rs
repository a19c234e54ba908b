//! Fails over from a member whose heartbeats arrive, but to which no connection opens.
//!
//! A node that can't connect to a member reports that by datagram, and those who hear it try a new connection themselves. A member
//! that a quorum has reported falls silent, and is replaced like a dead one. It can't join again until connections work.

use std::collections::BTreeMap;

use bytes::Buf;
use fulmar_cluster::datagram::{DATAGRAM_PAYLOAD_BYTES_MAX, DatagramKind};
use fulmar_cluster::{NodeId, Time, Topology};

use super::Control;
use crate::forward::remote_nodes::RemoteNodes;

/// A member is reported once it has been unreachable for this long. The links to one that has just restarted are tried sooner.
const UNREACHABLE_MS: u64 = 2_500;
const REPORT_MS: u64 = 500;
/// How long a report counts.
const VALID_MS: u64 = 3 * REPORT_MS;
/// Longer than a failover takes.
const SILENT_MS: u64 = 5_000;

#[derive(Default)]
pub(super) struct Isolation {
    /// The members to which this node can't connect, and since when.
    unreachable: BTreeMap<NodeId, Time>,
    reported_at: Time,
    /// The last report of each other member.
    reports: BTreeMap<NodeId, Report>,
    /// The members to which this node tries to connect because of a report.
    probes: BTreeMap<NodeId, Probe>,
    /// Until when this node is silent, unless it has taken part again since.
    pub(super) silent_until: Option<Time>,
}

struct Report {
    unreachable: Vec<NodeId>,
    at: Time,
}

struct Probe {
    /// An open connection proves nothing, since it may be older than the fault.
    needs_new_link: bool,
    asked_at: Time,
}

impl Isolation {
    fn handle_report(&mut self, from: NodeId, unreachable: Vec<NodeId>, now: Time) {
        // The fault may be the sender's, or that of all nodes.
        let is_news = (unreachable.iter()).any(|node| !self.probes.contains_key(node));
        let sender = (is_news || self.probes.contains_key(&from)).then_some(from);
        for node in unreachable.iter().copied().chain(sender) {
            let new = Probe {
                needs_new_link: true,
                asked_at: now,
            };
            self.probes.entry(node).or_insert(new).asked_at = now;
        }
        let at = now;
        self.reports.insert(from, Report { unreachable, at });
    }

    /// Whether a quorum reports a node. A member that reaches no quorum itself does not count: if the certificates of all nodes
    /// have expired, a failover can't help.
    fn is_isolated(&self, node: NodeId, topology: &Topology) -> bool {
        topology.is_quorum(|member| {
            self.reports.get(&member).is_some_and(|report| {
                report.unreachable.contains(&node)
                    && topology.is_quorum(|other| !report.unreachable.contains(&other))
            })
        })
    }

    /// Takes the members that are unreachable now, and returns those to report.
    fn due_report(&mut self, unreachable: Vec<NodeId>, now: Time) -> Vec<NodeId> {
        let since = |node| (node, self.unreachable.get(&node).copied().unwrap_or(now));
        self.unreachable = unreachable.into_iter().map(since).collect();
        let is_due = now.ms_since(self.reported_at) >= REPORT_MS
            && (self.unreachable.values()).any(|&at| now.ms_since(at) >= UNREACHABLE_MS);
        if !is_due {
            return Vec::new();
        }
        self.reported_at = now;
        self.unreachable.keys().copied().collect()
    }

    fn expire(&mut self, now: Time) {
        (self.reports).retain(|_, report| now.ms_since(report.at) < VALID_MS);
        (self.probes).retain(|_, probe| now.ms_since(probe.asked_at) < VALID_MS);
    }
}

impl Control<'_> {
    /// To be called once a tick.
    pub(crate) fn watch_isolation(&mut self, now: Time, nodes: &mut RemoteNodes<'_>) {
        let (own, isolation) = (self.shared.own, &mut self.isolation);
        isolation.expire(now);
        for (&node, probe) in (isolation.probes.iter_mut()).filter(|(node, _)| **node != own) {
            if std::mem::take(&mut probe.needs_new_link) {
                nodes.renew_control_link(node);
            }
            nodes.want_control_link(node);
        }
        let reported = isolation.due_report(self.shared.detours.unreachable(), now);
        if (self.newest.as_ref()).is_some_and(|topology| isolation.is_isolated(own, topology)) {
            tracing::error!(
                "a quorum can't connect to this node, so it gives up its ranges; check its certificate, \
                 and the firewall for TCP on its cluster port"
            );
            isolation.reports.clear();
            isolation.silent_until = Some(now.plus_ms(SILENT_MS));
            self.stop_serving();
        }
        if !reported.is_empty() {
            let ids = [own].into_iter().chain(reported);
            let payload = Vec::from_iter(ids.flat_map(|node| node.0.to_le_bytes()));
            // A node that misses more than fit reaches no quorum.
            if payload.len() <= DATAGRAM_PAYLOAD_BYTES_MAX {
                self.send_to_members(DatagramKind::Unreachable, &payload);
            }
        }
    }

    pub(super) fn handle_unreachable(&mut self, mut payload: &[u8], now: Time) {
        let is_member =
            |&node: &NodeId| (self.newest.as_ref()).is_some_and(|one| one.member(node).is_some());
        let mut ids = std::iter::from_fn(|| payload.try_get_u64_le().ok().map(NodeId));
        if let Some(from) = ids.next().filter(is_member) {
            let unreachable = ids.filter(is_member).collect();
            self.isolation.handle_report(from, unreachable, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::topology::Parts;
    use fulmar_cluster::{Member, NodeId, Time, Topology};

    use super::{Isolation, UNREACHABLE_MS, VALID_MS};
    use crate::cluster::route::tests::view;

    /// Whether node 2 of so many is isolated after these reports, and still when they are old.
    fn verdicts(count: u64, reports: &[(u64, &[u64])]) -> [bool; 2] {
        let parts = view().topology().to_parts();
        let member = |id| Member {
            id: NodeId(id),
            ..parts.members[0].clone()
        };
        let members = (1..=count).map(member).collect();
        let topology = Topology::new(Parts { members, ..parts }).expect("consistent");
        let mut isolation = Isolation::default();
        for &(from, named) in reports {
            let named = named.iter().copied().map(NodeId).collect();
            isolation.handle_report(NodeId(from), named, Time(0));
        }
        [VALID_MS - 1, VALID_MS].map(|now| {
            isolation.expire(Time(now));
            isolation.is_isolated(NodeId(2), &topology)
        })
    }

    #[test]
    fn only_a_quorum_that_reaches_a_quorum_isolates_a_node() {
        assert_eq!(verdicts(3, &[(1, &[2]), (3, &[2])]), [true, false]);
        assert_eq!(verdicts(2, &[(1, &[2])]), [true, false]);
        let two_of_five = [1, 3, 4].map(|from| (from, &[2, 5][..]));
        assert_eq!(verdicts(5, &two_of_five), [true, false]);
        assert_eq!(verdicts(3, &[(1, &[2])]), [false; 2]);
        assert_eq!(verdicts(3, &[(1, &[2, 3]), (3, &[1, 2])]), [false; 2]);
    }

    #[test]
    fn a_member_that_is_reached_again_in_time_is_not_reported() {
        let (mut isolation, node) = (Isolation::default(), NodeId(2));
        for (now, is_unreachable, is_reported) in [
            (0, true, false),
            (1_000, false, false),
            (2_000, true, false),
            (1_999 + UNREACHABLE_MS, true, false),
            (2_000 + UNREACHABLE_MS, true, true),
            (2_100 + UNREACHABLE_MS, true, false),
        ] {
            let unreachable = Vec::from_iter(is_unreachable.then_some(node));
            let reported = isolation.due_report(unreachable, Time(now));
            assert_eq!(reported == [node], is_reported, "at {now}");
        }
    }
}
