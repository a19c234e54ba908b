//! Decides which node executes a request: this one, another, or several. Some clients are redirected instead.

use std::cmp::Ordering;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::{Epoch, NodeId, Range, Slot};
use fulmar_commands::scan_cursor;
use fulmar_commands::table::{CommandId, CommandSpec, Scope};
use fulmar_protocol::CommandError;
use fulmar_protocol::node::ForwardStatus;
use fulmar_shard::{Bug, ScanPart};

use super::jobs::scan::goes_by_ranges;
use super::{Client, Origin, Request};
use crate::cluster::route::{ClientMode, ClusterRoute, route_in_cluster};
use crate::cluster::serving::Serving;
use crate::cluster::view::{Owner, View};
use crate::dispatch::Dispatcher;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::forward::forwards::Redirection;
use crate::forward::remote_nodes::RemoteNodes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Here,
    Node(NodeId),
    /// It is divided into parts.
    Several,
}

impl Client {
    /// The place of a request in a cluster.
    #[inline(never)]
    pub(super) fn place(
        &self,
        request: &Request<'_, '_>,
        dispatcher: &Dispatcher<'_>,
    ) -> Attempt<Place> {
        let Some(nodes) = dispatcher.nodes() else {
            return Ok(Place::Here);
        };
        let (spec, args) = (request.spec, request.argv.args);
        // Most commands have one key, whose range is known. It is this node's, or their client is a plain one.
        if let (true, Some((_, key)), Some(view)) = (spec.has_one_key, &request.first, nodes.view())
            && let Some(range) = Range::from_index(key.range())
            && nodes.shared().serving() == Serving::Everything
        {
            match view.owner(range) {
                Owner::Own if !self.is_behind(view) => return Ok(Place::Here),
                Owner::Node(node)
                    if self.origin.can_wait() && self.mode() == ClientMode::default() =>
                {
                    return Ok(Place::Node(node));
                }
                _ => {}
            }
        }
        match spec.id {
            _ if spec.is_on_data() => {
                match self.place_command(spec, args, (self.mode(), spec.is_write()), nodes) {
                    Err(Halt::Refuse(CommandError::CrossSlot)) if self.origin.can_wait() => {
                        Err(self.cross_slot(spec).into())
                    }
                    placed => placed,
                }
            }
            CommandId::EXEC => self.place_queue(nodes),
            CommandId::WATCH if !self.transaction.is_open() => self.place_watch(spec, args, nodes),
            _ if spec.has_shard_channels() => self.place_shard_channels(spec, args, nodes),
            _ => Ok(Place::Here),
        }
    }

    /// The place of a command on keys. `stays`: if its client knows the map, it must not be forwarded.
    pub(super) fn place_command(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
        (mut mode, stays): (ClientMode, bool),
        nodes: &RemoteNodes<'_>,
    ) -> Attempt<Place> {
        mode.reads_replicas =
            mode.reads_replicas && nodes.shared().partial_shards_count.load(Relaxed) == 0;
        let route = |view: &View| route_in_cluster(spec, args, view, mode);
        let view = self.require_serving(spec.is_write(), route, nodes)?;
        let forwards_all = Bug::ForwardsClusterWrites.is_on();
        let place = match route(view) {
            ClusterRoute::Local => Place::Here,
            ClusterRoute::Sequential if self.origin.can_wait() && goes_by_ranges(args, view) => {
                Place::Several
            }
            ClusterRoute::Sequential => place_cursor(args, view),
            ClusterRoute::Broadcast => match self.origin {
                // All nodes must flush in the same epoch, or a range that moves between them is missed.
                Origin::Node {
                    epoch,
                    is_local: true,
                } if spec.is_write() => require_epoch(epoch, view).map(|()| Place::Here)?,
                Origin::Node { is_local: true, .. } => Place::Here,
                Origin::Node { .. } => return Err(Halt::Return(ForwardStatus::Refused)),
                _ => Place::Several,
            },
            ClusterRoute::Moved(_, node) | ClusterRoute::Forward(node) if forwards_all => {
                Place::Node(node)
            }
            ClusterRoute::Moved(slot, _) => return Err(self.moved(slot, view)),
            ClusterRoute::Forward(_) if mode.is_cluster_aware && stays => {
                return Err(self.await_redirection());
            }
            ClusterRoute::Forward(node) => Place::Node(node),
            ClusterRoute::CrossSlot if self.origin.can_wait() => {
                return Err(CommandError::CrossSlot.into());
            }
            ClusterRoute::CrossSlot | ClusterRoute::Split => Place::Several,
        };
        match self.origin {
            Origin::Node { .. } if place != Place::Here || self.is_late(spec, args, view) => {
                Err(Halt::Return(ForwardStatus::Moved))
            }
            Origin::Returned if place != Place::Here => Err(CommandError::CrossSlot.into()),
            _ if !self.origin.can_wait() && !nodes.shared().serving().executes(spec.is_write()) => {
                Err(Halt::Return(ForwardStatus::Down))
            }
            _ => Ok(place),
        }
    }

    /// The topology, if this node takes a command now. A node outside of the cluster has no keys, and forwards all
    /// commands. Once it is down, it only takes those whose `route` leads to a node that it hears.
    pub(super) fn require_serving<'v>(
        &self,
        is_write: bool,
        route: impl FnOnce(&View) -> ClusterRoute,
        nodes: &'v RemoteNodes<'_>,
    ) -> Attempt<&'v View> {
        let (shared, view) = (nodes.shared(), nodes.view().map(|view| &**view));
        let is_taken = match (shared.serving(), view) {
            (Serving::Everything, Some(_)) => true,
            (Serving::Reads, Some(_)) if !self.origin.can_wait() => true,
            (Serving::Outside, _) if !self.origin.can_wait() => {
                return Err(Halt::Return(ForwardStatus::Down));
            }
            (Serving::Reads, _) if is_write => {
                return Err(CommandError::ClusterDownReadsOnly.into());
            }
            // No failover will come, so waiting for a silent node would only hold up the commands behind this one.
            (Serving::Reads, Some(view)) => !needs_silent_node(route(view), view),
            (Serving::Unconfirmed, _) if shared.is_down() && self.origin.can_wait() => false,
            (Serving::Outside, None) => false,
            (Serving::Outside, Some(view)) => {
                !shared.is_down()
                    || Bug::WaitsForQuorumForEver.is_on()
                    || leads_to_heard_node(route(view), view)
            }
            (Serving::Unconfirmed, _) | (_, None) => return Err(Event::Cluster.into()),
        };
        Ok(view.filter(|_| is_taken).ok_or(CommandError::ClusterDown)?)
    }

    /// A queue is executed here if all its keys are. Otherwise it is divided, unless its client is redirected.
    fn place_queue(&self, nodes: &RemoteNodes<'_>) -> Attempt<Place> {
        if !self.transaction.is_open() || self.transaction.is_aborted() {
            return Ok(Place::Here);
        }
        // All nodes must list their keys in the same epoch, or a range that moves between them is missed or repeated.
        if let (Origin::Node { epoch, .. }, Some(view)) = (self.origin, nodes.view())
            && view.sole_owner().is_none()
            && self.transaction.has_whole_shards()
            && (self.transaction).any_queued(|spec, _| spec.id == CommandId::KEYS)
        {
            require_epoch(epoch, view)?;
        }
        let (mode, is_watching) = (self.queue_mode(), self.transaction.watches_count() > 0);
        let stays = is_watching || self.transaction.writes();
        let mut place = match self.transaction.has_foreign_watches() {
            true => Place::Several,
            false => Place::Here,
        };
        for (spec, args) in self
            .transaction
            .commands()
            .filter(|(spec, _)| spec.is_on_data())
        {
            match self.place_command(spec, &args, (mode, stays), nodes) {
                Ok(Place::Here) => {}
                Ok(_) if !(is_watching && mode.is_cluster_aware) => place = Place::Several,
                // Its keys have moved since it was queued.
                Ok(_) | Err(Halt::Refuse(CommandError::CrossSlot)) => {
                    return Err(CommandError::TryAgain.into());
                }
                Err(halt) => return Err(halt),
            }
        }
        Ok(place)
    }

    /// Checks that a command can be queued.
    pub(super) fn place_queued(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
        nodes: &RemoteNodes<'_>,
    ) -> Attempt {
        let view = nodes.view().ok_or(CommandError::ClusterDown)?;
        let (mode, is_watching) = (self.mode(), self.transaction.watches_count() > 0);
        Err(match route_in_cluster(spec, args, view, mode) {
            ClusterRoute::Local => return Ok(()),
            ClusterRoute::Moved(slot, _) => self.moved(slot, view),
            ClusterRoute::CrossSlot | ClusterRoute::Sequential => self.cross_slot(spec).into(),
            _ if mode.is_cluster_aware && (is_watching || spec.is_write()) => {
                self.await_redirection()
            }
            _ => return Ok(()),
        })
    }

    /// The mode for its queue: one that writes reads no replicas.
    pub(super) fn queue_mode(&self) -> ClientMode {
        let mut mode = self.mode();
        mode.reads_replicas = mode.reads_replicas && !self.transaction.writes();
        mode.is_at_replica &= mode.reads_replicas;
        mode
    }

    fn cross_slot(&self, spec: &CommandSpec) -> CommandError {
        match spec.scope == Scope::Script && !self.mode().is_cluster_aware {
            true => CommandError::ScriptAcrossNodes,
            false => CommandError::CrossSlot,
        }
    }

    /// A client that knows the map can watch only this node's keys.
    fn place_watch(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
        nodes: &RemoteNodes<'_>,
    ) -> Attempt<Place> {
        let mode = ClientMode {
            is_cluster_aware: self.mode().is_cluster_aware,
            ..ClientMode::default()
        };
        match (
            self.place_command(spec, args, (mode, true), nodes),
            nodes.view(),
        ) {
            (Ok(Place::Node(_)) | Err(Halt::Refuse(CommandError::CrossSlot)), _)
                if !mode.is_cluster_aware =>
            {
                Ok(Place::Several)
            }
            (Ok(Place::Node(_)), Some(view)) => Err(self.moved(Slot::of(args[1]), view)),
            (place, _) => place,
        }
    }

    /// A client that knows the map is sent to the slot of such channels. Others can use them at any node.
    fn place_shard_channels(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
        nodes: &RemoteNodes<'_>,
    ) -> Attempt<Place> {
        let mut slots =
            (spec.channels.positions(args.len())).map(|position| Slot::of(args[position]));
        // Channels can be left at any node.
        let is_bound = self.mode().is_cluster_aware && spec.id != CommandId::SUNSUBSCRIBE;
        let (true, Some(first), Some(view)) = (is_bound, slots.next(), nodes.view()) else {
            return Ok(Place::Here);
        };
        if slots.any(|slot| slot != first) {
            return Err(CommandError::CrossSlot.into());
        }
        let range = first.range();
        let is_here =
            view.owner(range) == Owner::Own || self.mode().reads_replicas && view.is_replica(range);
        match !is_here && view.is_owner_informed(range) {
            true => Err(self.moved(first, view)),
            false => Ok(Place::Here),
        }
    }

    /// The replica port writes no keys, not even those of its own node. A write to other nodes' keys is redirected when it is placed.
    #[cold]
    pub(super) fn refuse_at_replica_port(
        &self,
        spec: &CommandSpec,
        args: &[&[u8]],
        dispatcher: &Dispatcher<'_>,
    ) -> Attempt {
        match (spec.keys_in(args).next().map(Slot::of), dispatcher.view()) {
            _ if spec.writes_all_keys() => Err(CommandError::ReadOnly.into()),
            (Some(slot), Some(view)) if view.owner(slot.range()) == Owner::Own => {
                Err(self.moved(slot, view))
            }
            _ => Ok(()),
        }
    }

    fn moved(&self, slot: Slot, view: &View) -> Halt {
        view.cluster_for(self.state.map_ports())
            .moved(slot.number())
            .into()
    }

    /// Lets a cluster client's command wait until the new owner has the topology, and would not send the client
    /// back. A write is not forwarded meanwhile: the client may give up on this node and send the write to the new
    /// owner, then newer ones, which a forwarded copy could undo. For the same reason it is refused once the client
    /// has hung up, since the range may come back to this node.
    fn await_redirection(&self) -> Halt {
        match self.is_input_over {
            true => CommandError::TryAgain.into(),
            false => Event::Cluster.into(),
        }
    }

    /// How it is redirected; `None` if its commands are forwarded.
    pub(crate) fn redirection(&self) -> Option<Redirection> {
        let ports = self.state.map_ports();
        (self.mode().is_cluster_aware).then_some(Redirection { ports })
    }

    /// Whether it is another node, and had an older topology. Nearly all have the same.
    #[inline]
    fn is_behind(&self, view: &View) -> bool {
        matches!(self.origin, Origin::Node { epoch, .. } if epoch < view.topology().epoch())
    }

    /// Whether another node sent a write before this one became the owner of its keys. It was meant for an earlier
    /// owner, and has been sent again since.
    fn is_late(&self, spec: &CommandSpec, args: &[&[u8]], view: &View) -> bool {
        let is_newer = |key| {
            let term = view.topology().copies(Range::of(key)).term;
            matches!(self.origin, Origin::Node { epoch, .. } if term > epoch)
        };
        spec.is_write()
            && self.is_behind(view)
            // A sole primary also gets writes without keys.
            && spec.keys_in(args).chain(view.sole_owner().map(|_| &b""[..])).any(is_newer)
            && !Bug::ExecutesLateCommands.is_on()
    }
}

/// Lets another node's command go on only by the topology that it was sent in.
fn require_epoch(sent_in: Epoch, view: &View) -> Attempt {
    match sent_in.cmp(&view.topology().epoch()) {
        Ordering::Less => Err(Halt::Return(ForwardStatus::Moved)),
        Ordering::Equal => Ok(()),
        Ordering::Greater => Err(Event::Cluster.into()),
    }
}

/// Below format level 3, a SCAN of the whole cluster visits the members by seniority, and its cursor has the current one. A new member is
/// the last, so it disturbs nothing. When one leaves, those behind it move up.
fn place_cursor(args: &[&[u8]], view: &View) -> Place {
    match scan_cursor(args).and_then(|cursor| view.key_holders.get(ScanPart::member_of(cursor))) {
        Some(&node) if node != view.own() => Place::Node(node),
        _ => Place::Here,
    }
}

/// This node's part of such a SCAN.
pub(super) fn scan_part(view: &View) -> ScanPart {
    let own = view.key_holders.iter().position(|&node| node == view.own());
    ScanPart::of_member(own.unwrap_or(usize::MAX), view.key_holders.len())
}

#[cold]
fn leads_to_heard_node(route: ClusterRoute, view: &View) -> bool {
    let (ClusterRoute::Forward(node) | ClusterRoute::Moved(_, node)) = route else {
        return false;
    };
    view.is_heard(node)
}

#[cold]
fn needs_silent_node(route: ClusterRoute, view: &View) -> bool {
    match route {
        ClusterRoute::Forward(_) => !leads_to_heard_node(route, view),
        ClusterRoute::Broadcast => view.cluster.silent_members().next().is_some(),
        _ => false,
    }
}
