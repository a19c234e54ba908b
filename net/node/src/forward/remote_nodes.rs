//! A core's view of the other nodes: its links to them, and the commands that it has forwarded.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_cluster::{Epoch, FormatLevel, Incarnation, NodeId, ShardIndex, Time};
use fulmar_protocol::node::{OutOfStep, Part, Purpose, Reply, Status};
use fulmar_shard::{Budget, Bug};

use super::forwards::{
    Destination, FORWARD_MS_MAX, Failure, Filled, Forward, ForwardCounts, Forwards, RequestId,
};
use super::frames as command;
use super::patience::Patience;
use super::short_replies::ShortReplies;
use crate::cluster::serving::Serving;
use crate::cluster::shared::Shared;
use crate::cluster::view::{CachedView, Owner, View};
use crate::cuts::CutLeader;
use crate::host::{ConnectionId, Delivery};
use crate::link::greeting::LocalNode;
use crate::link::links::{BUSY_MS_MAX, Ended, LinkAction, LinkName, Links, Remote, SILENT_MS_MAX};
use crate::link::relays::Relays;
use crate::link::replicate::Broken;

mod replication;
mod reply_room;
mod sending;

/// The other nodes, as one core sees them.
pub(crate) struct RemoteNodes<'n> {
    shared: &'n Shared,
    budget: &'n Arc<Budget>,
    view: CachedView,
    /// The version of the list of busy nodes that `links` has.
    busy_version: u64,
    /// The last tick at which some member was busy.
    busy_at: Option<Time>,
    stall_check_at: Option<Time>,
    links: Links,
    /// Connections of links that must be closed since the last tick.
    broken_connections: Vec<ConnectionId>,
    /// Connections between other nodes that go through this one.
    pub(crate) relays: Relays,
    forwards: Forwards,
    /// The nodes whose links were paused since the last tick.
    paused: Vec<NodeId>,
    /// This core has revoked the node's room for replies, and has yet to wake the control thread.
    has_revoked: bool,
    /// A write was sent with some room since this core last revoked all.
    has_announced_room: bool,
    patience: Patience,
    now: Time,
    /// The view or a link has changed, so waiting commands may be sent.
    has_changed: bool,
    broken: Broken,
    /// Only that of core 0 is used.
    pub(crate) leader: CutLeader,
    /// The index of this core, and the number of cores.
    core: ShardIndex,
    cores: u16,
    /// When a full sync continues that is limited in its speed.
    sync_at: Option<Time>,
    is_timer_set: bool,
}

/// An idle core turns more often than this. A longer gap was a long command or a stall, and counts for no deadline.
pub(crate) const TURN_GAP_MS_MAX: u64 = 250;
/// The timer is never set further ahead than this, since a command that begins to wait later must not wait for it.
const TIMER_MS_MAX: u64 = 10;

impl<'n> RemoteNodes<'n> {
    pub(crate) fn new(
        shared: &'n Shared,
        budget: &'n Arc<Budget>,
        core: ShardIndex,
        cores: u16,
        (value_bytes_max, shard_bytes): (usize, usize),
        random: u64,
    ) -> Self {
        let bytes_max = command::core_bytes_max(value_bytes_max);
        Self {
            shared,
            budget,
            core,
            cores,
            sync_at: None,
            is_timer_set: false,
            view: CachedView::default(),
            busy_version: 0,
            busy_at: None,
            stall_check_at: None,
            links: Links::default(),
            broken_connections: Vec::new(),
            relays: Relays::default(),
            forwards: Forwards::new((shard_bytes / 8).clamp(1 << 20, bytes_max), random),
            paused: Vec::new(),
            has_revoked: false,
            has_announced_room: false,
            patience: Patience::default(),
            now: Time(0),
            has_changed: false,
            broken: Broken::default(),
            leader: CutLeader::default(),
        }
    }

    pub(crate) fn shared(&self) -> &'n Shared {
        self.shared
    }

    /// The identity of this core for other nodes.
    pub(crate) fn own(&self) -> LocalNode<'n> {
        LocalNode {
            secret: &self.shared.secret,
            cluster: self.shared.cluster(),
            format_level: self.format_level(),
            node: self.shared.own,
            incarnation: self.shared.incarnation,
            cores: self.cores,
            // The control thread greets as the first core.
            core: self.core.0 % self.cores,
        }
    }

    /// The format level of the current topology.
    pub(crate) fn format_level(&self) -> FormatLevel {
        self.view()
            .map_or(FormatLevel::FIRST, |view| view.topology().format_level())
    }

    /// The epoch of the current topology; 0 before there is one.
    pub(crate) fn epoch(&self) -> Epoch {
        let view = self.view.get();
        view.map_or(Epoch(0), |view| view.topology().epoch())
    }

    /// The topology for this turn; `None` before there is one.
    #[inline]
    pub(crate) fn view(&self) -> Option<&Arc<View>> {
        self.view.get()
    }

    /// The start of this turn.
    pub(crate) fn now(&self) -> Time {
        self.now
    }

    /// Whether messages between this node and a living member may be late, since either of them is busy.
    pub(crate) fn is_slow(&self, node: NodeId) -> bool {
        let busy = &self.links.busy;
        (busy.contains(&node) || busy.contains(&self.shared.own))
            && self.shared.serving() != Serving::Unconfirmed
            && self.view().is_some_and(|view| view.is_heard(node))
    }

    pub(crate) fn is_any_slow(&self) -> bool {
        self.links.busy.iter().any(|&node| self.is_slow(node))
    }

    /// How much longer than usual another node's connection may be silent. A node that was busy needs time for its next ping.
    pub(crate) fn grace_ms(&self) -> u64 {
        let was_busy = (self.busy_at).is_some_and(|at| self.now.ms_since(at) < SILENT_MS_MAX);
        u64::from(was_busy || !self.links.busy.is_empty()) * BUSY_MS_MAX
    }

    // --- one turn ---

    /// Begins a turn, and applies a new view.
    #[inline]
    pub(crate) fn start_turn(&mut self, now: Time) {
        debug_assert!(now >= self.now, "a core's time never goes back");
        self.shared.lease.detect_stall(now);
        self.shared
            .busy
            .refresh(&mut self.links.busy, &mut self.busy_version);
        if let gap_ms @ TURN_GAP_MS_MAX.. = now.ms_since(std::mem::replace(&mut self.now, now)) {
            self.forwards.postpone(gap_ms);
        }
        if self.view.refresh(&self.shared.views) {
            self.has_changed = true;
            self.drop_other_side();
            self.reroute();
        }
    }

    /// Stops waiting for former members.
    fn reroute(&mut self) {
        if let Some(view) = self.view.get() {
            let topology = view.topology();
            let is_member = |node| topology.member(node).is_some();
            let working: Vec<_> = self.links.reached(Purpose::Forward, self.now).collect();
            self.forwards.handle_members(self.now, &working, is_member);
        }
    }

    /// Called in a branch, where the owners on the other side are still primaries there. This side now
    /// executes the commands that were sent to them, so these must not arrive when the partition ends.
    fn drop_other_side(&mut self) {
        let view = self.view.get();
        let Some(view) = view.filter(|view| view.topology().branch().is_some()) else {
            return;
        };
        let silent: Vec<NodeId> = view.cluster.silent_members().collect();
        for node in silent {
            for (connection, ended) in self.links.cut(node, self.now) {
                self.broken_connections.extend(connection);
                self.handle_broken_link(ended);
            }
        }
    }

    /// Connections that must be closed because their links have ended.
    pub(crate) fn take_broken(&mut self) -> Vec<ConnectionId> {
        std::mem::take(&mut self.broken_connections)
    }

    /// Sends commands that were waiting for a change, or are due. Returns whether the view or a link has changed.
    pub(crate) fn turn(&mut self, has_gone: impl FnMut(ConnectionId) -> bool) -> bool {
        self.send_groups();
        self.forwards.check_old_detours();
        self.has_changed |= self.forwards.resolve_doubts(self.now);
        let is_time = self.has_changed || !self.is_timer_set;
        if is_time && self.forwards.has_waiting() {
            self.send_again(has_gone);
        }
        std::mem::take(&mut self.has_changed)
    }

    /// Has all waiting commands tried at the next turn, without their pauses.
    pub(crate) fn retry_now(&mut self) {
        self.has_changed = true;
    }

    /// A client waits for the cluster.
    pub(crate) fn note_parked(&mut self, client: ConnectionId) {
        self.patience.note_parked(client, self.now);
    }

    /// The next time at which this core must wake, asked at the end of a turn. There is one timer at a time.
    pub(crate) fn timer_wanted(&mut self) -> Option<Time> {
        if self.is_timer_set {
            return None;
        }
        let retry = if self.forwards.has_answered_inquiries() {
            Some(self.now)
        } else {
            self.forwards.next_retry(self.epoch())
        };
        let at = [retry, self.sync_at].into_iter().flatten().min()?;
        self.is_timer_set = true;
        Some(at.clamp(self.now.plus_ms(1), self.now.plus_ms(TIMER_MS_MAX)))
    }

    /// The timer has fired.
    pub(crate) fn timer_fired(&mut self) {
        self.is_timer_set = false;
    }

    /// Notes which links still deliver what was sent. To be called before [`tick`](Self::tick).
    pub(crate) fn note_delivery(&mut self, delivery: impl FnMut(ConnectionId) -> Option<Delivery>) {
        self.links.note_delivery(self.now, delivery);
    }

    /// Asks the kernel about the links to the replicas, if one of them is late.
    #[inline]
    pub(crate) fn detect_stalls(&mut self, delivery: impl FnMut(ConnectionId) -> Option<Delivery>) {
        if self.stall_check_at.take_if(|at| *at <= self.now).is_some() {
            let stall_ms = replication::stall_ms(self.shared);
            self.links.detect_stalls(stall_ms, self.now, delivery);
        }
    }

    /// To be called once a tick: gives up expired commands. Returns the links that need something.
    pub(crate) fn tick(&mut self) -> Vec<(ConnectionId, LinkAction)> {
        if cfg!(debug_assertions) {
            self.forwards.check_integrity();
        }
        self.patience.tick(self.now);

        self.links.overload_ms = self.shared.overload_ms.load(Ordering::Relaxed);
        for (node, relay) in self.forwards.paths_in_use() {
            self.links.keep_open(
                LinkName {
                    relay,
                    ..Remote::Node(node).link_for(Purpose::Forward)
                },
                self.now,
            );
        }
        let view = self.view.get();
        (self.links).renew_outdated(|node| Some(view?.topology().member(node)?.incarnation));
        let mut actions = Vec::new();
        for (id, action, ended) in self.links.check_timeouts(self.now) {
            match (action, ended.name.remote, ended.name.purpose) {
                (LinkAction::Break, ..) => self.handle_broken_link(ended),
                // An AWAIT may still be open on it.
                (LinkAction::Leave, Remote::Node(node), Purpose::Forward) => {
                    self.forwards.handle_broken(&ended, node, self.now);
                }
                _ => {}
            }
            actions.push((id, action));
        }
        if !self.links.busy.is_empty() {
            self.busy_at = Some(self.now);
            let reached = self.links.reached(Purpose::Forward, self.now);
            let slow: Vec<_> = reached.filter(|&(node, _)| self.is_slow(node)).collect();
            self.forwards.wait_for(&slow, self.now);
        }
        for node in self.paused.drain(..) {
            self.forwards.allow_pauses(node);
        }
        self.forwards.expire(self.now);
        let view = self.view.get();
        self.links.start_detours(self.now, || {
            let members = view.map_or(&[][..], |view| view.topology().members());
            let others = members.iter().map(|member| member.id);
            others.filter(|&id| id != self.shared.own).collect()
        });
        let is_heard = |&node: &NodeId| view.is_some_and(|view| view.is_heard(node));
        let unreachable = self.links.unreachable(self.now).filter(is_heard);
        (self.shared.detours).set(self.core, self.links.detours(), unreachable);
        if let Some(view) = self.view.get() {
            self.links
                .retain(self.now, |node| view.topology().member(node).is_some());
        }
        actions
    }

    /// The memory of commands on their way, and of all that waits for links.
    pub(crate) fn heap_bytes(&self) -> usize {
        let waiting = self.links.heap_bytes() + self.relays.heap_bytes();
        waiting + self.forwards.heap_bytes()
    }

    pub(crate) fn forward_counts(&self) -> ForwardCounts {
        self.forwards.counts()
    }

    // --- commands ---

    /// Whether `count` more commands can be forwarded.
    pub(crate) fn has_room(&self, count: usize) -> bool {
        self.forwards.has_room(count)
    }

    pub(crate) fn has_room_for_first(
        &self,
        client: ConnectionId,
        count: usize,
        bytes: usize,
    ) -> bool {
        let waited_ms = self.now.ms_since(self.waits_since(client));
        self.forwards.has_room_for_first(count, bytes, waited_ms)
    }

    pub(crate) fn has_room_for_request(&self) -> bool {
        self.forwards.has_room_for_request()
    }

    /// A box for a command, so that it is filled in where it stays.
    #[inline(always)]
    pub(crate) fn boxed(&mut self, forward: Forward) -> Box<Forward> {
        self.forwards.boxed(forward)
    }

    /// Sends a command to another node, now or as soon as that can be reached.
    #[inline]
    pub(crate) fn forward(&mut self, mut forward: Box<Forward>) {
        let client = forward.destination.connection;
        forward.is_idempotent |=
            self.shared().config.repeats_writes && self.format_level() < FormatLevel::RECEIPTS;
        self.keep_within_budget(&mut forward);
        self.forwards.enter(&mut forward);
        let is_heard = || self.view().is_some_and(|view| view.is_heard(forward.node));
        if self
            .patience
            .has_given_up(client, forward.node, is_heard, self.now)
        {
            return self.forwards.fail(&forward, Failure::NotExecuted);
        }
        match self.forwards.may_combine(&forward) && self.format_level() >= FormatLevel::LEASES {
            true => self.combine(forward),
            false => self.send_or_keep(forward),
        }
    }

    /// The time from which the deadline of a client's next command counts.
    pub(crate) fn waits_since(&self, client: ConnectionId) -> Time {
        self.patience.start(client, self.now)
    }

    fn keep_within_budget(&self, forward: &mut Forward) {
        let since = self.waits_since(forward.destination.connection);
        forward.due_by(since.plus_ms(FORWARD_MS_MAX));
    }

    /// Parts of a client's command, which may wait until `deadline`, have come back unexecuted.
    pub(crate) fn note_returned(&mut self, client: ConnectionId, deadline: Time) {
        self.patience.note_failed(client, None, deadline, self.now);
    }

    /// Input has arrived from a client that had no command waiting.
    #[inline]
    pub(crate) fn note_fresh_input(&mut self, client: ConnectionId) {
        self.patience.refill(client);
    }

    /// Keeps a command that can't be executed here yet. It fails if there is no room.
    pub(crate) fn keep(&mut self, mut forward: Box<Forward>) {
        self.keep_within_budget(&mut forward);
        let has_room = self.forwards.has_room_to_keep();
        self.forwards.enter(&mut forward);
        if has_room {
            self.forwards.retry_later(forward, self.now);
        } else {
            self.forwards.drop_lost(forward);
        }
    }

    fn send_again(&mut self, mut has_gone: impl FnMut(ConnectionId) -> bool) {
        let epoch = self.epoch();
        // Commands of one connection follow each other.
        let mut waiting = None;
        let unanswered = self.forwards.first_sent_before(epoch);
        for mut forward in self.forwards.take_waiting() {
            if forward.is_blocking && has_gone(forward.destination.connection) {
                self.forwards.fail(&forward, Failure::NotExecuted);
                continue;
            }
            let connection = Some(forward.destination.connection);
            let is_due = forward.is_due(self.now, epoch, self.has_changed);
            // Inquiries have no order to keep, and all other commands of their client wait for them.
            let keeps_order = !forward.is_inquiry();
            if !is_due || keeps_order && waiting == connection {
                waiting = connection;
                self.forwards.keep_waiting(forward);
                continue;
            }
            let first = unanswered.get(&forward.destination.connection);
            let is_behind = first.is_some_and(|&first| first < forward.destination.target)
                || self.forwards.is_in_doubt(forward.destination.connection);
            if keeps_order && is_behind {
                waiting = connection;
                self.forwards.retry_later(forward, self.now);
                continue;
            }
            let view = self.view.get();
            let branch = view.and_then(|view| Some((epoch, view.topology().branch()?)));
            if !forward.enter_branch(branch) {
                self.forwards.fail(&forward, Failure::NotExecuted);
                continue;
            }
            match view
                .zip(forward.range)
                .map(|(view, range)| view.owner(range))
            {
                Some(Owner::Own) => {
                    self.forwards.hand_back(forward);
                    continue;
                }
                Some(Owner::Node(node)) => forward.node = node,
                None => {}
            }
            // Without a quorum no failover will come.
            if self.shared.serving() == Serving::Reads
                && view.is_some_and(|view| !view.is_heard(forward.node))
            {
                self.forwards.fail(&forward, Failure::Down);
                continue;
            }
            if let Some(forward) = self.send(forward) {
                waiting = connection;
                self.forwards.retry_later(forward, self.now);
            }
        }
    }

    /// Sends a published message to the other members that `is_meant` names. It is lost for those that can't be
    /// reached now.
    pub(crate) fn publish(&mut self, frames: &[u8], is_meant: impl Fn(NodeId) -> bool) {
        let Some(view) = self.view.get() else {
            return;
        };
        let members = view.topology().members().iter();
        for member in members.filter(|member| member.id != self.shared.own && is_meant(member.id)) {
            let name = Remote::Node(member.id).link_for(Purpose::Forward);
            if let Some(out) = self.links.writer_for_channels(name, self.now) {
                out.extend_from_slice(frames);
            }
        }
    }

    // --- what links bring ---

    /// Handles the beginning of a reply.
    ///
    /// # Errors
    /// This frame is not allowed after the earlier ones.
    pub(crate) fn handle_reply(&mut self, reply: &Reply<'_>) -> Result<(), OutOfStep> {
        let id = RequestId(reply.request);
        self.forwards.handle_reply(id, reply.bytes, reply.is_last)
    }

    /// The command whose client waits for the reply of which this is a part.
    pub(crate) fn awaiting(&mut self, part: &Part<'_>) -> Option<&Forward> {
        self.forwards.sent(RequestId(part.stream))
    }

    /// There is no memory for that reply.
    pub(crate) fn drop_reply(&mut self, part: &Part<'_>) {
        self.forwards.drop_reply(RequestId(part.stream));
    }

    /// Handles a further part of a reply.
    ///
    /// # Errors
    /// This frame is not allowed after the earlier ones.
    pub(crate) fn handle_part(&mut self, part: &Part<'_>) -> Result<(), OutOfStep> {
        self.forwards.handle_part(part)
    }

    pub(crate) fn handle_status(&mut self, status: &Status) {
        let epoch = self.epoch();
        self.forwards.handle_status(status, epoch, self.now);
    }

    /// This node has answered an inquiry itself.
    pub(crate) fn answer_inquiry(&mut self, inquiry: &Forward, reply: super::forwards::Reply) {
        self.forwards.answer_inquiry(inquiry, reply);
    }

    /// The clients whose commands have begun to wait.
    pub(crate) fn take_delayed(&mut self) -> Vec<Destination> {
        self.forwards.take_delayed()
    }

    pub(crate) fn short_replies(&mut self) -> &mut ShortReplies {
        &mut self.forwards.short_replies
    }

    pub(crate) fn take_filled(&mut self) -> Vec<Filled> {
        for (client, node, deadline) in self.forwards.take_failed() {
            // The requests about hot keys don't wait for each other.
            if client != ConnectionId::HOT_KEYS && !Bug::WaitsAddUp.is_on() {
                self.patience
                    .note_failed(client, Some(node), deadline, self.now);
            }
        }
        self.forwards.take_filled()
    }

    // --- links ---

    /// The connections of all links.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.links.connections()
    }

    /// The buffer for the coordinator's messages to another node; `None` while this can't be reached, or if
    /// too much is waiting.
    pub(crate) fn control_writer(&mut self, remote: Remote) -> Option<&mut Vec<u8>> {
        self.links
            .writer(remote.link_for(Purpose::Control), self.now)
    }

    /// Asks for the link of these messages. Returns whether it is open.
    pub(crate) fn want_control_link(&mut self, node: NodeId) -> bool {
        self.links
            .want(Remote::Node(node).link_for(Purpose::Control), self.now)
    }

    /// Asks for that link too, on a new connection if it `is_new`. Returns false while it fails, also through other nodes.
    pub(crate) fn probe(&mut self, node: NodeId, is_new: bool) -> bool {
        let name = Remote::Node(node).link_for(Purpose::Control);
        self.links.probe(name, is_new, self.now)
    }

    pub(crate) fn take_wanted_links(&mut self) -> Vec<LinkName> {
        self.links.take_wanted(self.now)
    }

    /// The address at which another node listens for nodes.
    pub(crate) fn address_of(&self, remote: Remote) -> Option<SocketAddr> {
        match remote {
            Remote::Node(node) => self.shared.address_of(node),
            Remote::Seed(place) => self.shared.seeds.address(place),
        }
    }

    /// Whether a link still needs a connected socket.
    pub(crate) fn is_connecting(&self, name: LinkName) -> bool {
        self.links.is_connecting(name)
    }

    pub(crate) fn link_connected(&mut self, name: LinkName, id: ConnectionId) {
        self.links.connected(name, id, self.now);
    }

    /// The other side of a link is authenticated.
    pub(crate) fn link_opened(
        &mut self,
        name: LinkName,
        id: ConnectionId,
        incarnation: Incarnation,
    ) {
        tracing::debug!(link = ?name, "a link has opened");
        self.links.note_incarnation(id, incarnation);
        if let (Remote::Node(node), Purpose::Forward, None) =
            (name.remote, name.purpose, name.relay)
        {
            self.forwards.handle_direct(node);
        }
        if let Some((connection, ended)) = self.links.opened(id, self.now) {
            self.broken_connections.extend(connection);
            self.handle_broken_link(ended);
        }
        self.has_changed = true;
    }

    /// Whether a link that is being greeted is still needed.
    pub(crate) fn is_of_use(&mut self, name: LinkName) -> bool {
        self.links.is_of_use(name, self.now)
    }

    /// Whether a new link leaves commands on earlier connections valid.
    pub(crate) fn keeps_earlier(&self, name: LinkName) -> bool {
        self.links.keeps_earlier(name)
    }

    /// Bytes have arrived on a link.
    #[inline]
    pub(crate) fn link_heard(&mut self, id: ConnectionId) {
        self.links.heard(id, self.now);
    }

    pub(crate) fn note_pong(&mut self, name: LinkName, sent_at: Time) {
        self.links.note_pong(name, sent_at);
    }

    pub(crate) fn link_failed(&mut self, name: LinkName) {
        self.links.failed(name, self.now);
        self.handle_broken_link(Ended {
            name,
            was_open: false,
        });
    }

    pub(crate) fn link_ended(&mut self, id: ConnectionId, is_refused: bool) {
        if let Some(ended) = self.links.ended(id, is_refused, self.now) {
            self.handle_broken_link(ended);
        }
    }

    /// The other node stops, and has executed none of the commands that it has not answered.
    pub(crate) fn handle_drained(&mut self, id: ConnectionId) {
        if let Some(ended) = self.links.ended(id, false, self.now) {
            self.handle_broken_link(Ended {
                was_open: false,
                ..ended
            });
        }
    }

    fn handle_broken_link(&mut self, ended: Ended) {
        tracing::debug!(link = ?ended.name, ended.was_open, "a link has broken");
        let Remote::Node(node) = ended.name.remote else {
            return;
        };
        match ended.name.purpose {
            Purpose::Forward => {
                self.forwards.handle_broken(&ended, node, self.now);
            }
            // A detour that never opened carried nothing.
            Purpose::Replicate if ended.was_open || ended.name.relay.is_none() => {
                self.broken.note(node);
            }
            Purpose::Replicate => {}
            // The coordinator repeats its messages.
            Purpose::Control | Purpose::Relay => {}
        }
        if let Some((connection, direct)) = self.links.break_direct(&ended, self.now) {
            self.broken_connections.push(connection);
            self.handle_broken_link(direct);
        }
    }

    pub(crate) fn flush_links(
        &mut self,
        mut send: impl FnMut(ConnectionId, &mut Vec<u8>) -> usize,
    ) {
        self.links.flush(self.now, &mut send);
        self.relays.flush(send);
    }
}

#[cfg(test)]
mod tests;
