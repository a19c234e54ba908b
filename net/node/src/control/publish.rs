//! What the other cores and operators see of the cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_cluster::Layout;
use fulmar_cluster::coordinator::Serving as ServingState;
use fulmar_cluster::membership::Identity;
use fulmar_cluster::{Member, NodeId, Time, Topology};
use fulmar_shard::Bug;

use super::tasks::Task;
use super::{Control, readiness as waiting};
use crate::cluster::map::endpoint::{MemberPorts, MemberView};
use crate::cluster::map::status::WAITING_FOR_MEMORY;
use crate::cluster::map::view::{ClusterStatus, ClusterView};
use crate::cluster::operator_requests::AdminStatus;
use crate::cluster::serving::Serving;
use crate::cluster::view::View;
use crate::forward::forwards::DEFERRED_MS_MAX;

/// After this time clients are sent to a new owner even if it has not shown that it has the topology.
pub(super) const INFORM_MS_MAX: u64 = 500;
/// The same for a node that has left: it hears nobody any more, and a quorum has the topology.
const LEFT_INFORM_MS: u64 = 50;

/// A copy that does not fit is begun again and again. The message stays between the attempts.
const NO_ROOM_MS: u64 = 5_000;
const NO_ROOM: &str = "its replicas don't fit --max-memory, and nothing may be evicted";
const NO_DISK: &str = "waiting for its node directory to become writable; until then this node does not vote, which can block failovers";
const MERGING: &str = "waiting for the primaries to take the keys and invalidations that only this node has; if this lasts, they lack memory, or this node cannot save a snapshot";

impl Control<'_> {
    /// Publishes the status for operators, if it has changed.
    pub(super) fn publish_status(&mut self, now: Time) {
        if (self.process.cores.iter()).any(|core| core.counters.lacks_room.get() > 0) {
            self.lacked_room_at = Some(now);
        }
        let mut filling = self.coordinator.filling();
        if let Some(filling) = filling.as_mut().filter(|_| self.lacks_room(now)) {
            filling.progressed_at = None;
        }
        let status = AdminStatus {
            moves: self.coordinator.moves(),
            filling,
            counters: self.coordinator.counters(),
            is_failing_over: self.coordinator.is_failing_over(),
            waiting_for: self.waiting_for(now),
            outsiders: (self.coordinator.decided())
                .map_or_default(|topology| self.discovery.outsiders(topology)),
            dead: (self.coordinator.dead_nodes())
                .filter(|&node| {
                    (self.coordinator.decided())
                        .is_none_or(|one| !self.discovery.is_replaced(node, one))
                })
                .map(|node| self.discovery.describe(node))
                .collect(),
            is_cluster_stopping: self.coordinator.is_cluster_stopping(),
            ..self.admin_status
        };
        self.wait_log.note(status.waiting_for.as_deref(), now);
        if let ranges @ 1.. = status.counters.lost_ranges - self.admin_status.counters.lost_ranges {
            tracing::error!(
                ranges,
                "keys are lost: no member had a complete copy of their ranges; a node that returns with one brings them back"
            );
        }
        if status != self.admin_status {
            self.shared.admin.publish_status(status.clone());
            self.admin_status = status;
        }
    }

    fn lacks_room(&self, now: Time) -> bool {
        (self.lacked_room_at).is_some_and(|at| now.ms_since(at) < NO_ROOM_MS)
    }

    fn waiting_for(&self, now: Time) -> Option<String> {
        let mut text = match (self.coordinator.decided(), &self.founding) {
            _ if self.has_left => return None,
            (None, _)
                if self
                    .process
                    .config
                    .cluster
                    .as_ref()
                    .is_some_and(|one| one.is_vote_only) =>
            {
                "waiting for a cluster at format level 4 or higher, which --vote-only needs"
                    .to_owned()
            }
            (None, founding) => founding
                .as_ref()?
                .waits_for(self.coordinator.met(now).count()),
            (Some(topology), _) if self.coordinator.serves(now) != ServingState::Decided => {
                waiting::for_members(
                    self.shared.own,
                    topology,
                    &self.coordinator,
                    &self.discovery,
                )
            }
            _ if self.step_downs.is_successor => {
                "waiting for the writes of a node that has stepped down for lack of memory"
                    .to_owned()
            }
            _ if self.has_failing_disk => NO_DISK.to_owned(),
            _ if self.lacks_room(now) && !Bug::HidesLackOfRoom.is_on() => {
                format!("{WAITING_FOR_MEMORY}: {NO_ROOM}")
            }
            _ if self.process.merges_count() > 0 => MERGING.to_owned(),
            _ if self.shared.admin.is_synced() => return None,
            _ if self.coordinator.moves().is_paused => {
                "waiting for copies: rebalancing is paused".to_owned()
            }
            _ => "waiting for copies to be filled".to_owned(),
        };
        for name in self.discovery.unresolved(self.shared) {
            text.push_str(&format!("; {name} does not resolve"));
        }
        Some(text)
    }

    /// Publishes the state of this node and a new view, if these have changed.
    pub(super) fn publish_state(&mut self, now: Time) {
        (self.shared.overload_ms).store(self.coordinator.overload_ms(), Ordering::Relaxed);
        // The decision that admits a restarted node may still be waiting for a shard.
        let (own, incarnation) = (self.shared.own, self.shared.incarnation);
        let mut serving_state = match &self.installed {
            _ if self.is_being_deposed() => ServingState::Unconfirmed,
            Some(topology) if topology.is_life_of(own, incarnation) => self.coordinator.serves(now),
            _ => ServingState::Outside,
        };
        if self
            .woken_at
            .is_some_and(|at| self.coordinator.contact() >= Some(at))
        {
            self.woken_at = None;
        }
        if self.woken_at.is_some() && serving_state == ServingState::Decided {
            serving_state = ServingState::Unconfirmed;
        }
        if serving_state == ServingState::Decided {
            self.restart.current_at = Some((now, 0));
        }
        if let Some(topology) = self.coordinator.decided() {
            let is_cut_off = serving_state != ServingState::Decided;
            (self.process.access).follow_cluster(is_cut_off, topology.format_level());
        }
        let mut silent: Vec<NodeId> = self.coordinator.silent_members(now).collect();
        // The coordinator forgets a member that it removes, but the shards have yet to learn of that.
        silent.extend(self.silent.iter().filter(|&&id| {
            let is_in = |topology: &Topology| topology.member(id).is_some();
            self.installed.as_deref().is_some_and(is_in)
                && !self.coordinator.decided().is_some_and(|one| is_in(one))
        }));
        if silent != self.silent {
            self.silent = silent;
            self.is_view_old = true;
        }
        let serving = match serving_state {
            ServingState::Outside => Serving::Outside,
            ServingState::Unconfirmed => Serving::Unconfirmed,
            ServingState::Decided if self.step_downs.is_successor => Serving::Unconfirmed,
            ServingState::Decided | ServingState::Provisional => Serving::Everything,
            ServingState::Refused => Serving::Reads,
        };
        self.idle_since = (!serving.executes(false)).then(|| self.idle_since.unwrap_or(now));
        let is_down = self
            .idle_since
            .is_some_and(|since| now.ms_since(since) >= DEFERRED_MS_MAX);
        self.shared.set_down(is_down);
        if self.shared.serving() != serving {
            self.shared.lease.set(serving);
            self.is_view_old = true;
        }
        if std::mem::take(&mut self.is_view_old)
            && let Some(topology) = &self.installed
        {
            if let Some(members) = self.discovery.remember(topology) {
                self.disk.remember(members);
            }
            let before = self.shared.views.current();
            let mut view = self.view(topology, serving_state);
            if let Some(before) = &before {
                view = view.after(&before.cluster);
            }
            // A node that restarted into a branch has nothing, and must not let a rolling restart go on.
            let is_decided = serving_state == ServingState::Decided;
            if !self.shared.admin.is_synced() && is_decided && is_synced(&view) {
                tracing::info!("all copies are complete");
                self.shared.admin.mark_synced();
            }
            let view = Arc::new(View::new(view, before.as_deref()));
            view.mark_informed(|member| self.coordinator.has_shown(member, view.topology()));
            if self.tasks.iter().any(Task::is_install) {
                view.mark_superseded();
            }
            self.published = Some((now, Arc::clone(&view)));
            if self.shared.set_whole(topology.is_whole()) {
                // Clients need other checks now.
                self.process.access.renew();
            }
            self.shared.views.publish(Arc::clone(&view));
            self.announce_master(&view.cluster);
            self.shared.bump_ack_generation();
            self.wake_all = true;
        }
        if let Some((at, view)) = &self.published {
            // A member that this node can't hear may still be reachable for clients.
            let inform_ms = if self.has_left {
                LEFT_INFORM_MS
            } else {
                INFORM_MS_MAX
            };
            if now.ms_since(*at) > inform_ms {
                view.note_late();
            }
            view.mark_informed(|member| self.coordinator.has_shown(member, view.topology()));
        }
    }

    fn view(&self, topology: &Arc<Topology>, serving_state: ServingState) -> ClusterView {
        let unknown = MemberPorts {
            resp: 0,
            replaced_resp: None,
            cluster_clients: None,
            cores_count: 0,
            tls: None,
            replica: 0,
            http: None,
            cluster: 0,
        };
        let member_view = |id: NodeId| {
            if id == self.shared.own {
                return self.shared.member_view.clone();
            }
            match self.discovery.identity_of(id) {
                Some(identity) => member_view(identity, !self.silent.contains(&id)),
                None => MemberView::new("".into(), unknown, false),
            }
        };
        let members = topology.members().iter();
        let members = members.map(|member| member_view(member.id)).collect();
        let is_serving = matches!(
            serving_state,
            ServingState::Decided | ServingState::Provisional
        );
        let status = ClusterStatus {
            is_serving,
            is_ready: is_serving && !self.has_learners,
            // Other cores may still use an older view.
            is_provisional: matches!(
                serving_state,
                ServingState::Provisional | ServingState::Refused
            ) || topology.branch().is_some(),
            refuses_writes: serving_state == ServingState::Refused,
        };
        let own = (self.shared.own, self.shared.member_view.clone());
        ClusterView::new(Arc::clone(topology), own, members, status)
    }
}

/// Whether a member has complete copies of all ranges that it should have.
fn is_synced(view: &ClusterView) -> bool {
    // A node that comes back as a standby must not let a rolling restart go on before its replacement is filled.
    if view.topology().layout() == Layout::Whole {
        return !view.has_moves();
    }
    let (copies, learned) = view.own_copies();
    if view
        .topology()
        .member(view.own())
        .is_some_and(Member::is_vote_only)
    {
        return copies == 0;
    }
    // Other nodes may still be replacing the copies that this one had before its restart.
    copies > 0 && learned == 0 && view.own_copies_to_fill() == 0 && !view.lacks_copies()
}

fn member_view(identity: &Identity, is_heard: bool) -> MemberView {
    let ports = MemberPorts {
        resp: identity.resp_port,
        replaced_resp: identity.replaced_resp_port(),
        cluster_clients: identity.client_port(),
        cores_count: identity.core_ports_count(),
        tls: identity.tls_port(),
        replica: identity.replica_read_port,
        http: identity.http_port,
        cluster: identity.cluster_address.port(),
    };
    MemberView::new(identity.announce_host.as_str().into(), ports, is_heard)
}
