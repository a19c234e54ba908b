//! Commands that were forwarded to the nodes that own their keys, and the replies to them.
//!
//! ```text
//! session --argv--> Forwards --frame--> link --> owner
//!    ^                 |  ^                       |
//!    +---- Filled <----+  +------- reply ---------+
//! ```
//! A command that was not executed is tried again until its deadline: when the topology or a link has
//! changed, or else after a while. This applies if the link never opened, or if the node is not serving, has
//! been restarted, or has not installed this node's topology yet. An owner that has the same topology but not
//! the keys counts as a hop, and the number of hops is limited.
//!
//! The waiting commands of one connection are tried again in their order, and its next commands wait behind
//! them. Otherwise a later command on the same key could be executed first.
//!
//! A command that may have been executed is repeated only if that makes no difference, or with
//! `--unanswered-writes repeat`. Otherwise the client is told that the outcome is unknown.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use fulmar_cluster::{Epoch, NodeId, Range, Time};
use fulmar_commands::acl::User;
use fulmar_commands::table::{CommandId, Group};
use fulmar_protocol::node::{ForwardStatus, HOPS_MAX, OutOfStep, Part, Status};
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::{Budget, Bug, Input};

use super::short_replies::ShortReplies;
use crate::cluster::map::endpoint::MapPorts;
use crate::host::ConnectionId;
use crate::link::links::Ended;
use crate::wire::form::ReplyForm;
use crate::wire::output::ReplyId;
use crate::wire::pending::Pending;

/// The most forwarded commands of one core at the same time.
pub(crate) const FORWARDS_MAX: usize = 1 << 16;
/// The part of them that clients' commands leave free. News has been applied here already, so it can't be refused.
const NODE_REQUESTS_RESERVE: usize = 4_096;
/// How long a node that has left still answers clients and other nodes before it closes their connections, so
/// that requests which are on their way are redirected and not lost.
pub(crate) const LINGER_MS: u64 = 500;
/// How long a client waits for another node, including a failover.
pub(crate) const FORWARD_MS_MAX: u64 = 2_800;
/// How long a command waits at that node: the refusal must be back before its sender gives up.
pub(crate) const DEFERRED_MS_MAX: u64 = 2_500;
/// How long a client still waits when that node is no longer busy. It is enough for a failover.
const AFTER_BUSY_MS: u64 = 1_000;
/// A command that was not executed is tried again after a random time between these two, or earlier if
/// something changes.
const RETRY_MS_MIN: u64 = 20;
const RETRY_MS_MAX: u64 = 50;
/// The most allocations of finished commands that are kept for later ones.
const SPARE_MAX: usize = 1_024;

/// Identifies a forwarded command. An id is reused only after its slot was used 2^16 times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestId(pub(crate) u32);

/// A node, and the node through which it is reached if the link is a detour.
pub(crate) type Path = (NodeId, Option<NodeId>);

/// Where a reply is to go.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Destination {
    pub(crate) connection: ConnectionId,
    pub(crate) target: Target,
    pub(crate) form: ReplyForm,
}

/// Which reply of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    /// The reply to a command.
    Reply(ReplyId),
    /// One node's part of a reply.
    Part(usize),
}

/// Why a command has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// It was not executed.
    NotExecuted,
    /// It was not executed, and the node that has the keys does not serve.
    Down,
    /// It was not executed: it is too long to be forwarded.
    TooLong,
    /// It may have been executed.
    Unknown,
}

impl From<Failure> for CommandError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotExecuted => Self::TryAgain,
            Failure::Down => Self::ClusterDown,
            Failure::TooLong => Self::ValueTooLong,
            Failure::Unknown => Self::OutcomeUnknown,
        }
    }
}

/// How a client that knows the map is sent to another node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Redirection {
    /// The ports that it is given.
    pub(crate) ports: MapPorts,
}

/// A forwarded command.
#[derive(Debug)]
pub(crate) struct Forward {
    pub(crate) destination: Destination,
    /// `None` for a request that only nodes send.
    pub(crate) id: Option<CommandId>,
    pub(crate) args: Pending,
    /// Whether executing it twice has the same result as once.
    pub(crate) is_idempotent: bool,
    /// The node to which it was sent last, and the node between, if there was one.
    pub(crate) node: NodeId,
    pub(crate) relay: Option<NodeId>,
    /// The range of its keys, by which it is routed again; `None`: it is only for that node.
    pub(crate) range: Option<Range>,
    /// A replica may answer it.
    pub(crate) may_read_replica: bool,
    /// The user whose rights limit the commands of its scripts; `None`: they are not limited.
    pub(crate) user: Option<Arc<User>>,
    /// It is never sent: if another node gets its keys, its client is redirected.
    pub(crate) redirection: Option<Redirection>,
    hops: u8,
    deadline: Time,
    /// It does not expire before this either, since its node or this core was busy.
    busy_until: Time,
    /// How long it is meant to wait at that node.
    lasts_ms: u64,
    /// How long the node to which it was sent may still answer, if it has left since.
    answer_by: Option<Time>,
    /// When it is tried again if nothing changes.
    retry_at: Time,
    /// The epoch of the topology by which it was sent last.
    epoch_sent: Epoch,
    /// When it was sent last, if it is a read whose reply may be reused.
    pub(crate) keepable_since: Option<Time>,
    /// It waits for a topology of this epoch.
    epoch_wanted: Epoch,
    /// Why it was not executed the last time.
    refused: Option<ForwardStatus>,
    /// It was sent to a node that was lost since.
    was_sent: bool,
    /// The bytes so far of a reply in several frames, and the length of the first of them.
    reply: Vec<u8>,
    reply_begun: Option<usize>,
}

/// The result of a forwarded command.
#[derive(Debug)]
pub(crate) enum Reply {
    /// The reply in RESP, as the node sent it.
    Bytes(Vec<u8>),
    /// There is no reply.
    Failed(Failure),
    /// This node must execute it now; or it is a part of a command that must be split again.
    Returned(Box<Forward>),
}

/// A forwarded command that is finished or was returned.
#[derive(Debug)]
pub(crate) struct Filled {
    pub(crate) destination: Destination,
    pub(crate) reply: Reply,
}

#[derive(Debug, Default)]
struct Place {
    generation: u16,
    forward: Option<Box<Forward>>,
}

impl Place {
    fn id(&self, index: usize) -> RequestId {
        RequestId(u32::from(self.generation) << 16 | u32::try_from(index).expect("16 bits"))
    }
}

fn sent_in(places: &[Place]) -> impl Iterator<Item = &Forward> {
    places.iter().filter_map(|place| place.forward.as_deref())
}

fn sent_in_mut(places: &mut [Place]) -> impl Iterator<Item = &mut Box<Forward>> {
    places.iter_mut().filter_map(|place| place.forward.as_mut())
}

/// Numbers of forwarded commands of a core since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ForwardCounts {
    pub(crate) sent: u64,
    /// Commands that had to be sent again.
    pub(crate) retried: u64,
    /// Commands that had no reply.
    pub(crate) failed: u64,
}

/// The forwarded commands of a core.
#[derive(Debug)]
pub(crate) struct Forwards {
    counts: ForwardCounts,
    places: Vec<Place>,
    free: Vec<u16>,
    /// Commands that are sent again when the topology or a link has changed.
    waiting: VecDeque<Box<Forward>>,
    filled: Vec<Filled>,
    pub(super) short_replies: ShortReplies,
    #[expect(clippy::vec_box, reason = "the boxes are what is kept")]
    spare: Vec<Box<Forward>>,
    /// The clients whose commands have begun to wait since the last call.
    delayed: Vec<Destination>,
    /// Commands on a detour that a direct link has replaced, and their clients.
    on_old_detours: Vec<(RequestId, ConnectionId)>,
    /// The client, node and deadline of each command that has failed since the last call.
    failed: Vec<(ConnectionId, NodeId, Time)>,
    /// Bytes of incomplete replies.
    replies_bytes: usize,
    /// Bytes of the arguments of all commands, and the limit beyond which no further commands are accepted.
    args_bytes: usize,
    args_bytes_max: usize,
}

impl Forward {
    pub(crate) fn new(
        destination: Destination,
        id: impl Into<Option<CommandId>>,
        args: Pending,
        is_idempotent: bool,
        node: NodeId,
        range: Option<Range>,
        now: Time,
    ) -> Self {
        Self {
            destination,
            id: id.into(),
            args,
            is_idempotent,
            node,
            relay: None,
            range,
            may_read_replica: false,
            user: None,
            redirection: None,
            hops: 1,
            deadline: now.plus_ms(FORWARD_MS_MAX),
            busy_until: now,
            lasts_ms: 0,
            answer_by: None,
            retry_at: now,
            epoch_sent: Epoch(0),
            keepable_since: None,
            epoch_wanted: Epoch(0),
            refused: None,
            was_sent: false,
            reply: Vec::new(),
            reply_begun: None,
        }
    }

    /// It is meant to wait this long at the other node.
    pub(crate) fn allow_wait(&mut self, ms: u64) {
        (self.lasts_ms, self.deadline) = (ms, self.deadline.plus_ms(ms));
    }

    /// Makes its deadline earlier.
    pub(crate) fn due_by(&mut self, deadline: Time) {
        self.deadline = self.deadline.min(deadline.plus_ms(self.lasts_ms));
    }

    /// The number of this attempt, in which only those count that reached an owner with the same topology but
    /// without the keys.
    pub(crate) fn hops(&self) -> u8 {
        self.hops
    }

    /// Whether its reply may be reused, if the owner allows it.
    pub(crate) fn is_keepable(&self) -> bool {
        self.id
            .is_some_and(|id| super::hot_copies::may_be_copied(id, self.args.count()))
            && !self.may_read_replica
    }

    /// Whether it may write. A transaction's queue is checked as a whole.
    pub(crate) fn may_write(&self) -> bool {
        self.id
            .is_some_and(|id| id == CommandId::EXEC || id.spec().is_write())
    }

    /// Whether its owner must know how long a reply fits here, since the reply can't be refused once it is made.
    #[inline]
    pub(crate) fn needs_reply_room(&self, args: &[&[u8]], budget: &Budget) -> bool {
        let Some(spec) = self.id.map(CommandId::spec) else {
            return false;
        };
        // One string evicts like a write.
        self.may_write()
            && spec.returns_data(args)
            && (spec.group != Group::String || budget.has_reserve())
    }

    pub(crate) fn kind_of_reply(&self) -> Input {
        match self.id.map(CommandId::spec) {
            _ if self.may_write() => Input::WriteReply,
            Some(spec) if spec.has_one_key && spec.group == Group::String => Input::NodeData,
            _ => Input::ReadReply,
        }
    }

    /// Its node was lost, so no reply is expected any more.
    pub(crate) fn note_lost(&mut self) {
        self.was_sent = true;
    }

    /// Whether it may have been executed by a node that was lost, and must not be repeated.
    pub(crate) fn may_be_executed(&self) -> bool {
        self.was_sent && self.may_write()
    }

    fn path(&self) -> Path {
        (self.node, self.relay)
    }

    fn is_expired(&self, now: Time) -> bool {
        self.deadline.max(self.busy_until) <= now
    }

    /// Whether to send it again at `now`, with the topology of this epoch.
    pub(crate) fn is_due(&self, now: Time, epoch: Epoch, has_changed: bool) -> bool {
        epoch >= self.epoch_wanted && (has_changed || self.retry_at <= now)
    }
}

impl Forwards {
    /// Accepts no further commands at `args_bytes_max` bytes of arguments.
    pub(crate) fn new(args_bytes_max: usize) -> Self {
        Self {
            places: Vec::new(),
            free: Vec::new(),
            waiting: VecDeque::new(),
            filled: Vec::new(),
            short_replies: ShortReplies::default(),
            spare: Vec::new(),
            delayed: Vec::new(),
            on_old_detours: Vec::new(),
            failed: Vec::new(),
            replies_bytes: 0,
            args_bytes: 0,
            args_bytes_max,
            counts: ForwardCounts::default(),
        }
    }

    /// The memory of arguments and incomplete replies.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.args_bytes + self.replies_bytes
    }

    /// Whether there is room for `count` further commands of clients.
    pub(crate) fn has_room(&self, count: usize) -> bool {
        self.count() + count + NODE_REQUESTS_RESERVE <= FORWARDS_MAX
            && self.args_bytes < self.args_bytes_max
    }

    /// Whether there is room for a request that only nodes send.
    pub(crate) fn has_room_for_request(&self) -> bool {
        self.count() < FORWARDS_MAX
    }

    /// The command in a box that has been used before, if there is one.
    #[inline]
    pub(crate) fn boxed(&mut self, forward: Forward) -> Box<Forward> {
        let Some(mut spare) = self.spare.pop() else {
            return Box::new(forward);
        };
        *spare = forward;
        spare
    }

    /// Counts a command that is about to be sent, or to wait, for the first time.
    pub(crate) fn enter(&mut self, forward: &Forward) {
        self.args_bytes += forward.args.heap_bytes();
    }

    /// Removes a finished command and reports its result.
    fn leave(&mut self, forward: &Forward, reply: Reply) {
        self.args_bytes -= forward.args.heap_bytes();
        self.filled.push(Filled {
            destination: forward.destination,
            reply,
        });
    }

    fn count(&self) -> usize {
        self.places.len() - self.free.len() + self.waiting.len()
    }

    /// Whether any are waiting to be sent again.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn counts(&self) -> ForwardCounts {
        self.counts
    }

    /// An id for a command that is about to be sent. It must then be passed to [`put`](Self::put).
    pub(crate) fn reserve(&mut self) -> RequestId {
        let index = self.free.pop().unwrap_or_else(|| {
            self.places.push(Place::default());
            u16::try_from(self.places.len() - 1).expect("has_room was asked")
        });
        let place = &mut self.places[usize::from(index)];
        place.generation = place.generation.wrapping_add(1);
        place.id(index.into())
    }

    /// Stores a command that was sent with this reserved id, by the topology of `epoch`.
    pub(crate) fn put(&mut self, id: RequestId, mut forward: Box<Forward>, epoch: Epoch) {
        self.counts.sent += 1;
        forward.epoch_sent = epoch;
        debug_assert!(
            forward.reply.is_empty(),
            "an attempt begins without a reply"
        );
        debug_assert!(
            forward.is_idempotent || !forward.was_sent,
            "it may have been executed"
        );
        let earlier = self.places[(id.0 & 0xFFFF) as usize]
            .forward
            .replace(forward);
        debug_assert!(earlier.is_none(), "an id belongs to one command");
    }

    /// The command with this id, if its reply may be reused.
    pub(crate) fn keepable(&mut self, id: RequestId) -> Option<(&Forward, Time)> {
        let forward = self.get(id)?.forward.as_deref()?;
        Some((forward, forward.keepable_since?))
    }

    fn get(&mut self, id: RequestId) -> Option<&mut Place> {
        let place = self.places.get_mut((id.0 & 0xFFFF) as usize)?;
        (u32::from(place.generation) == id.0 >> 16 && place.forward.is_some()).then_some(place)
    }

    fn take(&mut self, id: RequestId) -> Option<Box<Forward>> {
        let mut forward = self.get(id)?.forward.take()?;
        self.free
            .push(u16::try_from(id.0 & 0xFFFF).expect("16 bits"));
        self.replies_bytes -= forward.reply.len();
        forward.reply_begun = None;
        forward.answer_by = None;
        Some(forward)
    }

    /// Handles the reply to a command, or its beginning. An unknown id belongs to a command that was given
    /// up.
    ///
    /// # Errors
    /// A reply to this command has already begun.
    pub(crate) fn handle_reply(
        &mut self,
        id: RequestId,
        bytes: &[u8],
        is_last: bool,
    ) -> Result<(), OutOfStep> {
        let Some(Place {
            forward: Some(forward),
            ..
        }) = self.get(id)
        else {
            return Ok(());
        };
        if forward.reply_begun.is_some() {
            return Err(OutOfStep);
        }
        forward.reply_begun = Some(bytes.len());
        self.extend(id, bytes, is_last);
        Ok(())
    }

    /// Handles the next part of a reply. The last part completes it.
    ///
    /// # Errors
    /// It is not the next one.
    pub(crate) fn handle_part(&mut self, part: &Part<'_>) -> Result<(), OutOfStep> {
        let id = RequestId(part.stream);
        let Some(Place {
            forward: Some(forward),
            ..
        }) = self.get(id)
        else {
            return Ok(());
        };
        let begun = forward.reply_begun.ok_or(OutOfStep)?;
        if part.is_aborted {
            match forward.may_write() {
                true => self.fail_at(id),
                false => self.drop_reply(id),
            }
            return Ok(());
        }
        if part.offset != (forward.reply.len() - begun) as u64 {
            return Err(OutOfStep);
        }
        self.extend(id, part.bytes, part.is_last);
        Ok(())
    }

    /// Appends to a reply.
    fn extend(&mut self, id: RequestId, bytes: &[u8], is_last: bool) {
        if is_last {
            if let Some(mut forward) = self.take(id) {
                if forward.reply.is_empty()
                    && self.short_replies.try_push(&forward.destination, bytes)
                {
                    return self.recycle(forward);
                }
                forward.reply.extend_from_slice(bytes);
                let reply = std::mem::take(&mut forward.reply);
                // An error says nothing about an earlier attempt.
                if forward.may_be_executed() && reply.starts_with(b"-") {
                    return self.fail(&forward, Failure::Unknown);
                }
                self.leave(&forward, Reply::Bytes(reply));
            }
            return;
        }
        if let Some(Place {
            forward: Some(forward),
            ..
        }) = self.get(id)
        {
            forward.reply.extend_from_slice(bytes);
            self.replies_bytes += bytes.len();
        }
    }

    /// Removes a command whose reply has been passed on.
    fn recycle(&mut self, forward: Box<Forward>) {
        self.args_bytes -= forward.args.heap_bytes();
        if self.spare.len() < SPARE_MAX && forward.args.is_inline() && forward.reply.capacity() == 0
        {
            self.spare.push(forward);
        }
    }

    /// The command with this id, if its reply is awaited.
    pub(crate) fn sent(&mut self, id: RequestId) -> Option<&Forward> {
        self.get(id)?.forward.as_deref()
    }

    /// Gives up the reply to a read, for which there is no memory here or at its node.
    pub(crate) fn drop_reply(&mut self, id: RequestId) {
        if let Some(forward) = self.take(id) {
            self.refuse(&forward, &CommandError::OutOfMemory);
        }
    }

    fn fail_at(&mut self, id: RequestId) {
        if let Some(forward) = self.take(id) {
            self.fail(&forward, Failure::Unknown);
        }
    }

    /// Handles the status of a command that was not executed. `epoch` is that of this node's topology.
    pub(crate) fn handle_status(&mut self, status: &Status, epoch: Epoch, now: Time) {
        let id = RequestId(status.request);
        if status.status == ForwardStatus::Working {
            let forward = self.get(id).and_then(|place| place.forward.as_mut());
            return (forward.into_iter())
                .for_each(|one| one.deadline = now.plus_ms(FORWARD_MS_MAX));
        }
        let Some(mut forward) = self.take(id) else {
            return;
        };
        forward.reply.clear();
        forward.refused = Some(status.status);
        let knows = Epoch(status.epoch);
        let waited_ms = FORWARD_MS_MAX.saturating_sub(forward.deadline.ms_since(now));
        match status.status {
            // The command has waited at the owner, and later ones may have been executed since.
            ForwardStatus::TryAgain if waited_ms + RETRY_MS_MAX >= DEFERRED_MS_MAX => {
                return self.fail(&forward, Failure::NotExecuted);
            }
            // The owner has no quorum. If the write were sent again, it would come after the client's next commands.
            ForwardStatus::Down
                if knows == forward.epoch_sent
                    && forward.may_write()
                    && !Bug::RepeatsRefusedWrites.is_on() =>
            {
                return self.fail(&forward, Failure::Down);
            }
            ForwardStatus::Refused => return self.fail(&forward, Failure::TooLong),
            ForwardStatus::Moved if knows >= epoch => {
                // It can't be sent to another node.
                if forward.range.is_none() {
                    return self.drop_lost(forward);
                }
                if knows == forward.epoch_sent {
                    if forward.hops == HOPS_MAX {
                        return self.fail(&forward, Failure::NotExecuted);
                    }
                    forward.hops += 1;
                }
                forward.epoch_wanted = knows;
            }
            // This node's topology does not have the new start of the other node yet.
            ForwardStatus::OtherIncarnation
            | ForwardStatus::Moved
            | ForwardStatus::TryAgain
            | ForwardStatus::Down
            | ForwardStatus::Working => {}
        }
        self.retry_later(forward, now);
    }

    /// A link to a node broke, whether direct or through another node. Commands that were sent on it may have
    /// been executed, unless it never opened.
    pub(crate) fn handle_broken(&mut self, link: &Ended, node: NodeId, now: Time) {
        self.give_up(link.was_open, now, |forward| {
            forward.node == node && forward.relay == link.name.relay
        });
    }

    /// The direct link to a node has opened. Commands on it could overtake those that are still on a detour.
    pub(crate) fn handle_direct(&mut self, node: NodeId) {
        for (index, place) in (0..).zip(&self.places) {
            if let Some(forward) = &place.forward
                && forward.node == node
                && forward.relay.is_some()
                // An AWAIT may last for seconds, and has no order to keep.
                && forward.id.is_some()
            {
                (self.on_old_detours).push((place.id(index), forward.destination.connection));
            }
        }
    }

    /// The links on which replies to clients' commands are due.
    pub(crate) fn paths_in_use(&self) -> BTreeSet<Path> {
        sent_in(&self.places)
            .filter(|one| one.id.is_some())
            .map(Forward::path)
            .collect()
    }

    /// Whether the next commands of a client have to wait for one on a replaced detour.
    pub(crate) fn is_behind_detour(&self, client: ConnectionId) -> bool {
        self.on_old_detours
            .iter()
            .any(|&(_, other)| other == client)
    }

    /// Forgets those that were answered. To be called at the end of a turn, when clients whose commands wait are
    /// stopped from sending more.
    pub(crate) fn check_old_detours(&mut self) {
        let mut all = std::mem::take(&mut self.on_old_detours);
        all.retain(|&(id, _)| self.get(id).is_some());
        self.on_old_detours = all;
    }

    /// Stops waiting for the replies to some commands: they are sent again, or their outcome is unknown.
    fn give_up(&mut self, was_sent: bool, now: Time, is_lost: impl Fn(&Forward) -> bool) {
        // A write that is repeated must not come after a later one of its client that is not.
        let mut last_unrepeated = BTreeMap::new();
        let sent = sent_in(&self.places);
        for Forward { destination, .. } in
            sent.filter(|forward| !forward.is_idempotent && is_lost(forward))
        {
            let last = last_unrepeated
                .entry(destination.connection)
                .or_insert(destination.target);
            *last = destination.target.max(*last);
        }
        let is_overtaken = |forward: &Forward| {
            let Destination {
                connection, target, ..
            } = forward.destination;
            forward.may_write()
                && last_unrepeated
                    .get(&connection)
                    .is_some_and(|&last| target < last)
        };
        for index in 0..self.places.len() {
            let place = &self.places[index];
            if !place.forward.as_deref().is_some_and(&is_lost) {
                continue;
            }
            let id = place.id(index);
            if let Some(mut forward) = self.take(id) {
                forward.reply.clear();
                if was_sent {
                    forward.note_lost();
                }
                if forward.is_idempotent && !is_overtaken(&forward) || !was_sent {
                    self.counts.retried += 1;
                    self.retry_later(forward, now);
                } else {
                    self.fail(&forward, Failure::Unknown);
                }
            }
        }
    }

    /// Handles a new topology. Only the node that got a command knows whether it was executed, and one that has left
    /// still answers for a while. A client's commands wait for that together, if one of them must not be repeated or is a
    /// write on a `working` link. Other clients' commands are sent again at once.
    pub(crate) fn handle_members(
        &mut self,
        now: Time,
        working: &[Path],
        is_member: impl Fn(NodeId) -> bool,
    ) {
        let is_orphaned = |forward: &Forward| !is_member(forward.node);
        let is_awaited =
            |one: &Forward| !one.is_idempotent || one.may_write() && working.contains(&one.path());
        let awaited = sent_in(&self.places).filter(|one| is_orphaned(one) && is_awaited(one));
        let clients: BTreeSet<_> = awaited
            .filter(|_| !Bug::RepeatsAtNewOwner.is_on())
            .map(|forward| forward.destination.connection)
            .collect();
        self.give_up(true, now, |forward| {
            is_orphaned(forward) && !clients.contains(&forward.destination.connection)
        });
        for forward in sent_in_mut(&mut self.places) {
            if is_orphaned(forward) {
                forward
                    .answer_by
                    .get_or_insert_with(|| now.plus_ms(LINGER_MS));
            }
        }
    }

    /// Keeps a command until the topology or a link changes, or for a while.
    pub(crate) fn retry_later(&mut self, mut forward: Box<Forward>, now: Time) {
        // Commands of one connection have the same delay, those of others don't, so that not all are sent at
        // once.
        let connection = forward.destination.connection.index() as u64;
        let spread = connection % (RETRY_MS_MAX - RETRY_MS_MIN + 1);
        forward.retry_at = now.plus_ms(RETRY_MS_MIN + spread);
        self.delayed.push(forward.destination);
        self.waiting.push_back(forward);
    }

    /// Keeps a command with its present times.
    pub(crate) fn keep_waiting(&mut self, forward: Box<Forward>) {
        self.waiting.push_back(forward);
    }

    /// When the first waiting command is due if nothing changes. `epoch` is that of the current topology.
    pub(crate) fn next_retry(&self, epoch: Epoch) -> Option<Time> {
        let able = self.waiting.iter().filter(|one| one.epoch_wanted <= epoch);
        able.map(|forward| forward.retry_at).min()
    }

    /// The clients whose commands have begun to wait since the last call.
    pub(crate) fn take_delayed(&mut self) -> Vec<Destination> {
        std::mem::take(&mut self.delayed)
    }

    /// The waiting commands, with those of each connection in their order.
    pub(crate) fn take_waiting(&mut self) -> VecDeque<Box<Forward>> {
        let mut again = std::mem::take(&mut self.waiting);
        again.make_contiguous().sort_by_key(|forward| {
            let destination = &forward.destination;
            (destination.connection, destination.target)
        });
        again
    }

    /// Each client's first command that was sent before `epoch` and has no answer yet. It may still be refused, so
    /// the client's later commands must not be resent meanwhile.
    pub(crate) fn first_sent_before(&self, epoch: Epoch) -> BTreeMap<ConnectionId, Target> {
        let mut firsts = BTreeMap::new();
        let sent = sent_in(&self.places);
        for Forward { destination, .. } in sent.filter(|one| one.epoch_sent < epoch) {
            let first = (firsts.entry(destination.connection)).or_insert(destination.target);
            *first = destination.target.min(*first);
        }
        firsts
    }

    /// Answers a command with an error instead of sending it.
    pub(crate) fn refuse(&mut self, forward: &Forward, error: &CommandError) {
        let mut reply = Vec::new();
        Encoder::new(&mut reply, RespVersion::Resp2).error(error);
        self.leave(forward, Reply::Bytes(reply));
    }

    /// Returns a command whose keys this node owns by now, to be executed here.
    pub(crate) fn hand_back(&mut self, forward: Box<Forward>) {
        self.args_bytes -= forward.args.heap_bytes();
        self.filled.push(Filled {
            destination: forward.destination,
            reply: Reply::Returned(forward),
        });
    }

    /// Ends a command that its node did not execute and that no other node can execute. If it is a part of a
    /// command, this is split again.
    pub(crate) fn drop_lost(&mut self, forward: Box<Forward>) {
        match forward.destination.target {
            Target::Part(_) => self.hand_back(forward),
            Target::Reply(_) => self.fail(&forward, Failure::NotExecuted),
        }
    }

    /// Gives more time to the commands that these nodes have yet to look at. Each node comes with the relay of a link that
    /// reaches it: what was sent another way may be lost.
    pub(crate) fn wait_for(&mut self, busy: &[Path], now: Time) {
        let sent = sent_in_mut(&mut self.places).filter(|one| busy.contains(&one.path()));
        let unsent = (self.waiting.iter_mut())
            .filter(|one| one.refused.is_none() && one.redirection.is_none())
            .filter(|one| busy.iter().any(|&(node, _)| node == one.node));
        for forward in sent.chain(unsent) {
            forward.busy_until = forward.busy_until.max(now.plus_ms(AFTER_BUSY_MS));
        }
    }

    /// Gives more time to all commands, since this core has not looked at its links for so long.
    #[cold]
    pub(crate) fn postpone(&mut self, ms: u64) {
        let sent = sent_in_mut(&mut self.places);
        for forward in sent.chain(&mut self.waiting) {
            forward.busy_until = forward.busy_until.max(forward.deadline).plus_ms(ms);
            forward.answer_by = forward.answer_by.map(|at| at.plus_ms(ms));
        }
    }

    /// Panics if its counts differ from its commands.
    pub(crate) fn check_integrity(&self) {
        let sent = || sent_in(&self.places);
        assert_eq!(
            sent().count() + self.free.len(),
            self.places.len(),
            "a place is free or in use"
        );
        assert!(self.count() <= FORWARDS_MAX);
        assert_eq!(
            self.replies_bytes,
            sent().map(|one| one.reply.len()).sum::<usize>()
        );
        let args_bytes = sent()
            .chain(self.waiting.iter().map(Box::as_ref))
            .map(|one| one.args.heap_bytes());
        assert_eq!(self.args_bytes, args_bytes.sum::<usize>());
    }

    /// Gives up the commands whose deadline is over.
    pub(crate) fn expire(&mut self, now: Time) {
        self.give_up(true, now, |forward| {
            forward.answer_by.is_some_and(|at| at <= now)
        });
        for index in 0..self.places.len() {
            let place = &self.places[index];
            if place
                .forward
                .as_ref()
                .is_some_and(|one| one.is_expired(now))
            {
                self.fail_at(place.id(index));
            }
        }
        for _ in 0..self.waiting.len() {
            let Some(forward) = self.waiting.pop_front() else {
                break;
            };
            if !forward.is_expired(now) {
                self.waiting.push_back(forward);
            } else if forward.refused == Some(ForwardStatus::Down) {
                self.fail(&forward, Failure::Down);
            } else {
                self.fail(&forward, Failure::NotExecuted);
            }
        }
    }

    pub(super) fn take_failed(&mut self) -> Vec<(ConnectionId, NodeId, Time)> {
        std::mem::take(&mut self.failed)
    }

    /// The results since the last call.
    pub(crate) fn take_filled(&mut self) -> Vec<Filled> {
        std::mem::take(&mut self.filled)
    }

    pub(crate) fn fail(&mut self, forward: &Forward, failure: Failure) {
        let failure = match failure {
            Failure::NotExecuted | Failure::Down if forward.may_be_executed() => Failure::Unknown,
            failure => failure,
        };
        self.counts.failed += 1;
        self.failed.push((
            forward.destination.connection,
            forward.node,
            forward.deadline,
        ));
        self.leave(forward, Reply::Failed(failure));
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::{Epoch, NodeId, Range, Time};
    use fulmar_commands::table::CommandId;
    use fulmar_protocol::command::Argv;
    use fulmar_protocol::node::{ForwardStatus, Part, Purpose, Status};
    use fulmar_protocol::resp::RespVersion;

    use super::{
        Destination, FORWARD_MS_MAX, Failure, Forward, Forwards, LINGER_MS, Reply, RequestId,
        Target,
    };
    use crate::host::ConnectionId;
    use crate::link::links::{Ended, LinkName, Remote};
    use crate::wire::form::ReplyForm;
    use crate::wire::pending::Pending;

    const NODE: NodeId = NodeId(1);

    fn forward(part: usize, is_idempotent: bool) -> Box<Forward> {
        let destination = Destination {
            connection: ConnectionId::new(0, 0),
            target: Target::Part(part),
            form: ReplyForm::Resp(RespVersion::Resp2),
        };
        let args: &[&[u8]] = &[b"GET", b"key"];
        let args = Pending::new(&Argv { args, staged: &[] }, Vec::new());
        Box::new(Forward::new(
            destination,
            CommandId::named("get"),
            args,
            is_idempotent,
            NODE,
            Some(Range::of(b"key")),
            Time(0),
        ))
    }

    #[test]
    fn only_a_read_by_the_owner_may_be_kept() {
        let mut forward = forward(0, true);
        for (id, is_keepable, may_write) in [
            (CommandId::named("get"), true, false),
            (CommandId::named("mget"), false, false),
            (CommandId::named("set"), false, true),
            (CommandId::named("flushall"), false, true),
            (CommandId::named("exec"), false, true),
        ] {
            forward.id = Some(id);
            forward.may_read_replica = false;
            assert_eq!(forward.is_keepable(), is_keepable, "{id:?}");
            assert_eq!(forward.may_write(), may_write, "{id:?}");
            forward.may_read_replica = true;
            assert!(!forward.is_keepable());
        }
    }

    fn insert(forwards: &mut Forwards, forward: Box<Forward>) -> RequestId {
        forwards.enter(&forward);
        put(forwards, forward, 5)
    }

    fn put(forwards: &mut Forwards, forward: Box<Forward>, epoch: u64) -> RequestId {
        let id = forwards.reserve();
        forwards.put(id, forward, Epoch(epoch));
        id
    }

    fn filled(forwards: &mut Forwards) -> Vec<(usize, Result<Vec<u8>, Failure>)> {
        let part = |target| match target {
            Target::Part(part) => part,
            Target::Reply(_) => unreachable!("the tests use parts"),
        };
        let taken = forwards.take_filled().into_iter();
        let reply = |reply| match reply {
            Reply::Bytes(bytes) => Ok(bytes),
            Reply::Failed(failure) => Err(failure),
            Reply::Returned(_) => unreachable!("nothing was given back"),
        };
        taken
            .map(|filled| (part(filled.destination.target), reply(filled.reply)))
            .collect()
    }

    fn part(id: RequestId, offset: u64, bytes: &[u8], is_last: bool) -> Part<'_> {
        Part {
            stream: id.0,
            offset,
            bytes,
            is_last,
            is_aborted: false,
        }
    }

    fn status(id: RequestId, status: ForwardStatus, epoch: u64) -> Status {
        Status {
            request: id.0,
            status,
            epoch,
        }
    }

    /// Resends the commands that are due.
    fn send_again(
        forwards: &mut Forwards,
        now: Time,
        epoch: u64,
        has_changed: bool,
    ) -> Vec<RequestId> {
        let mut ids = Vec::new();
        for forward in forwards.take_waiting() {
            if forward.is_due(now, Epoch(epoch), has_changed) {
                ids.push(put(forwards, forward, epoch));
            } else {
                forwards.keep_waiting(forward);
            }
        }
        ids
    }

    fn break_link(forwards: &mut Forwards, node: NodeId, was_open: bool) {
        let name = Remote::Node(node).link_for(Purpose::Forward);
        forwards.handle_broken(&Ended { name, was_open }, node, Time(0));
    }

    #[test]
    fn what_went_by_way_of_another_outlives_the_direct_link() {
        let mut forwards = Forwards::new(1_000_000);
        let mut sent = forward(1, true);
        sent.relay = Some(NodeId(7));
        insert(&mut forwards, sent);
        break_link(&mut forwards, NODE, true);
        assert!(!forwards.has_waiting());
        let ended = Ended {
            name: LinkName {
                relay: Some(NodeId(7)),
                ..Remote::Node(NODE).link_for(Purpose::Forward)
            },
            was_open: true,
        };
        forwards.handle_broken(&ended, NODE, Time(0));
        assert_eq!(forwards.take_waiting().len(), 1);
    }

    #[test]
    fn replies_find_their_places_and_late_ones_none() {
        let mut forwards = Forwards::new(1_000_000);
        let first = insert(&mut forwards, forward(1, true));
        let second = insert(&mut forwards, forward(2, true));
        assert_eq!(forwards.handle_reply(second, b"$5\r\nhe", false), Ok(()));
        assert_eq!(forwards.handle_reply(first, b"+OK\r\n", true), Ok(()));
        // Frames out of sequence change nothing.
        assert!(forwards.handle_reply(second, b"again", false).is_err());
        assert!(forwards.handle_part(&part(second, 1, b"l", false)).is_err());
        assert_eq!(forwards.handle_part(&part(second, 0, b"ll", false)), Ok(()));
        assert_eq!(
            forwards.handle_part(&part(second, 2, b"o\r\n", true)),
            Ok(())
        );
        let expected = [
            (1, Ok(b"+OK\r\n".to_vec())),
            (2, Ok(b"$5\r\nhello\r\n".to_vec())),
        ];
        assert_eq!(filled(&mut forwards), expected);
        let third = insert(&mut forwards, forward(3, true));
        assert_ne!(third, second, "the place is the same, the id is not");
        assert_eq!(forwards.handle_reply(second, b"late", true), Ok(()));
        assert_eq!(
            forwards.handle_reply(RequestId(u32::MAX), b"never", true),
            Ok(())
        );
        assert!(
            forwards
                .handle_part(&part(third, 0, b"no beginning", true))
                .is_err()
        );
        assert!(filled(&mut forwards).is_empty());
    }

    #[test]
    fn a_write_that_was_sent_once_is_never_said_not_to_be_executed() {
        for (id, was_open, expected) in [
            (CommandId::named("set"), true, Failure::Unknown),
            (CommandId::named("set"), false, Failure::NotExecuted),
            (CommandId::named("get"), true, Failure::NotExecuted),
        ] {
            let mut forwards = Forwards::new(1_000_000);
            let mut sent = forward(1, true);
            sent.id = Some(id);
            insert(&mut forwards, sent);
            break_link(&mut forwards, NODE, was_open);
            assert!(filled(&mut forwards).is_empty(), "it is tried again");
            forwards.expire(Time(FORWARD_MS_MAX));
            assert_eq!(filled(&mut forwards), [(1, Err(expected))], "{id:?}");
        }
    }

    #[test]
    fn arguments_take_so_much_memory_until_their_commands_are_over() {
        let bytes = forward(1, true).args.heap_bytes();
        let mut forwards = Forwards::new(3 * bytes);
        let first = insert(&mut forwards, forward(1, true));
        insert(&mut forwards, forward(2, true));
        assert!(forwards.has_room(1));
        let third = insert(&mut forwards, forward(3, true));
        assert!(!forwards.has_room(1));
        // A command that is to be retried is still pending.
        forwards.handle_status(
            &status(third, ForwardStatus::TryAgain, 5),
            Epoch(5),
            Time(0),
        );
        assert!(!forwards.has_room(1));
        assert_eq!(forwards.handle_reply(first, b"+OK\r\n", true), Ok(()));
        assert!(forwards.has_room(1));
        for again in forwards.take_waiting() {
            forwards.hand_back(again);
        }
        forwards.expire(Time(FORWARD_MS_MAX));
        assert_eq!((forwards.args_bytes, forwards.count()), (0, 0));
    }

    #[test]
    fn a_write_is_not_repeated_behind_a_later_one_that_is_not() {
        let mut forwards = Forwards::new(1_000_000);
        for (part, is_idempotent) in [true, false, true].into_iter().enumerate() {
            let mut write = forward(part, is_idempotent);
            write.id = Some(CommandId::named("set"));
            insert(&mut forwards, write);
        }
        forwards.give_up(true, Time(0), |_| true);
        assert_eq!(
            filled(&mut forwards),
            [(0, Err(Failure::Unknown)), (1, Err(Failure::Unknown))]
        );
        assert_eq!(forwards.take_waiting().len(), 1);
    }

    #[test]
    fn a_reply_that_is_dropped_gives_its_memory_back() {
        let mut forwards = Forwards::new(1_000_000);
        let first = insert(&mut forwards, forward(1, true));
        let second = insert(&mut forwards, forward(2, true));
        assert_eq!(forwards.handle_reply(first, &[b'1'; 60], false), Ok(()));
        assert_eq!(forwards.handle_reply(second, &[b'2'; 41], false), Ok(()));
        forwards.drop_reply(second);
        assert!(
            matches!(&filled(&mut forwards)[..], [(2, Ok(reply))] if reply.starts_with(b"-OOM"))
        );
        // The rest of the failed reply is dropped, and the other reply continues.
        assert_eq!(forwards.handle_part(&part(second, 0, b"x", true)), Ok(()));
        assert_eq!(
            forwards.handle_part(&part(first, 0, &[b'1'; 40], false)),
            Ok(())
        );
        assert_eq!(
            forwards.handle_part(&part(first, 40, &[b'1'; 5], true)),
            Ok(())
        );
        assert_eq!(filled(&mut forwards), [(1, Ok(vec![b'1'; 105]))]);
        assert_eq!(forwards.heap_bytes(), 0);
    }

    #[test]
    fn a_broken_link_leaves_idempotent_commands_to_be_sent_again() {
        let mut forwards = Forwards::new(1_000_000);
        insert(&mut forwards, forward(1, true));
        insert(&mut forwards, forward(2, false));
        break_link(&mut forwards, NodeId(9), true);
        break_link(&mut forwards, NODE, true);
        assert_eq!(filled(&mut forwards), [(2, Err(Failure::Unknown))]);
        assert_eq!(forwards.take_waiting().len(), 1);
        assert!(!forwards.has_waiting());
    }

    #[test]
    fn a_command_on_a_lost_detour_does_not_wait_for_its_busy_node() {
        let mut forwards = Forwards::new(1_000_000);
        for (part, relay) in [(1, None), (2, Some(NodeId(9)))] {
            let mut command = forward(part, false);
            command.relay = relay;
            insert(&mut forwards, command);
        }
        forwards.wait_for(&[(NODE, None)], Time(FORWARD_MS_MAX));
        forwards.expire(Time(FORWARD_MS_MAX));
        assert_eq!(filled(&mut forwards), [(2, Err(Failure::Unknown))]);
    }

    #[test]
    fn what_a_link_that_never_opened_took_was_not_executed() {
        let mut forwards = Forwards::new(1_000_000);
        insert(&mut forwards, forward(1, false));
        break_link(&mut forwards, NODE, false);
        assert!(filled(&mut forwards).is_empty());
        assert_eq!(forwards.take_waiting().len(), 1);
    }

    #[test]
    fn refusals_of_a_node_that_is_behind_or_not_serving_do_not_count() {
        let mut forwards = Forwards::new(1_000_000);
        let mut id = insert(&mut forwards, forward(1, false));
        let mut now = Time(0);
        for round in 0..40 {
            let why = [
                ForwardStatus::Moved,
                ForwardStatus::TryAgain,
                ForwardStatus::OtherIncarnation,
                ForwardStatus::Down,
            ];
            forwards.handle_status(&status(id, why[round % 4], 4), Epoch(5), now);
            assert!(send_again(&mut forwards, now.plus_ms(19), 5, false).is_empty());
            now = now.plus_ms(50);
            let ids = send_again(&mut forwards, now, 5, false);
            assert_eq!(ids.len(), 1, "round {round}");
            id = ids[0];
        }
        assert!(filled(&mut forwards).is_empty());
        // After a change, the command is resent without delay.
        forwards.handle_status(&status(id, ForwardStatus::Moved, 4), Epoch(5), now);
        assert_eq!(send_again(&mut forwards, now, 6, true).len(), 1);
        forwards.expire(Time(FORWARD_MS_MAX));
        assert_eq!(filled(&mut forwards), [(1, Err(Failure::Unknown))]);
    }

    #[test]
    fn the_topology_of_who_knows_more_is_waited_for() {
        let mut forwards = Forwards::new(1_000_000);
        let id = insert(&mut forwards, forward(1, false));
        forwards.handle_status(&status(id, ForwardStatus::Moved, 9), Epoch(5), Time(0));
        assert!(send_again(&mut forwards, Time(1_000), 8, true).is_empty());
        assert_eq!(send_again(&mut forwards, Time(1_000), 9, true).len(), 1);
        assert!(filled(&mut forwards).is_empty());
    }

    #[test]
    fn an_owner_of_the_same_topology_that_is_none_is_asked_twice() {
        let mut forwards = Forwards::new(1_000_000);
        let id = insert(&mut forwards, forward(1, false));
        forwards.handle_status(&status(id, ForwardStatus::Moved, 5), Epoch(5), Time(0));
        let ids = send_again(&mut forwards, Time(50), 5, false);
        assert!(filled(&mut forwards).is_empty());
        forwards.handle_status(&status(ids[0], ForwardStatus::Moved, 5), Epoch(5), Time(50));
        assert_eq!(filled(&mut forwards), [(1, Err(Failure::NotExecuted))]);
    }

    #[test]
    fn those_of_a_connection_are_tried_again_in_their_order() {
        let mut forwards = Forwards::new(1_000_000);
        // Places are freed in the order of the replies, and reused in reverse order.
        let ids: Vec<RequestId> = (0..3)
            .map(|part| insert(&mut forwards, forward(part, true)))
            .collect();
        for id in ids {
            assert_eq!(forwards.handle_reply(id, b"+OK\r\n", true), Ok(()));
        }
        for part in 3..6 {
            insert(&mut forwards, forward(part, true));
        }
        break_link(&mut forwards, NODE, true);
        let again = forwards.take_waiting();
        let order = again.iter().map(|one| one.destination.target);
        assert!(order.eq([3, 4, 5].map(Target::Part)));
    }

    #[test]
    fn a_command_of_an_older_topology_counts_until_it_is_answered() {
        let mut forwards = Forwards::new(1_000_000);
        let [_, id] = [3, 2].map(|part| insert(&mut forwards, forward(part, true)));
        let first = |forwards: &Forwards, epoch| {
            forwards
                .first_sent_before(Epoch(epoch))
                .into_values()
                .next()
        };
        assert_eq!(
            (first(&forwards, 5), first(&forwards, 6)),
            (None, Some(Target::Part(2)))
        );
        forwards.handle_status(
            &status(id, ForwardStatus::OtherIncarnation, 5),
            Epoch(6),
            Time(0),
        );
        assert_eq!(first(&forwards, 6), Some(Target::Part(3)));
    }

    #[test]
    fn a_refusal_that_came_with_a_new_topology_does_not_count() {
        let mut forwards = Forwards::new(1_000_000);
        let mut id = insert(&mut forwards, forward(1, false));
        // Sent under one topology and refused under the next, which this node has by then, too.
        for epoch in 6..16 {
            forwards.handle_status(
                &status(id, ForwardStatus::Moved, epoch),
                Epoch(epoch),
                Time(0),
            );
            let ids = send_again(&mut forwards, Time(50), epoch, false);
            assert_eq!(ids.len(), 1, "epoch {epoch}");
            id = ids[0];
        }
        assert!(filled(&mut forwards).is_empty());
    }

    #[test]
    fn a_node_that_handed_its_keys_over_says_what_became_of_a_command() {
        let mut forwards = Forwards::new(1_000_000);
        insert(&mut forwards, forward(1, true));
        forwards.handle_members(Time(0), &[], |node| node == NODE);
        assert!(!forwards.has_waiting(), "a member answers");
        forwards.handle_members(Time(0), &[], |_| false);
        assert_eq!(forwards.take_waiting().len(), 1, "the first is sent again");
        // A node that has left lingers, and either reports that a command was not executed or stays silent.
        let id = insert(&mut forwards, forward(2, false));
        insert(&mut forwards, forward(3, false));
        insert(&mut forwards, forward(4, true));
        forwards.handle_members(Time(0), &[], |_| false);
        assert!(!forwards.has_waiting(), "the fourth must not overtake");
        forwards.handle_status(&status(id, ForwardStatus::Moved, 6), Epoch(6), Time(0));
        assert_eq!(forwards.take_waiting().len(), 1, "the second is sent again");
        forwards.expire(Time(LINGER_MS - 1));
        assert_eq!(filled(&mut forwards), []);
        forwards.expire(Time(LINGER_MS));
        assert_eq!(filled(&mut forwards), [(3, Err(Failure::Unknown))]);
        assert_eq!(forwards.take_waiting().len(), 1, "the fourth is sent again");
    }

    #[test]
    fn a_write_to_a_drained_node_keeps_its_known_outcome() {
        let (mut forwards, mut write) = (Forwards::new(1_000_000), forward(1, true));
        write.id = Some(CommandId::named("set"));
        let id = insert(&mut forwards, write);
        forwards.handle_members(Time(0), &[(NODE, None)], |_| false);
        forwards.handle_status(&status(id, ForwardStatus::Moved, 6), Epoch(6), Time(0));
        assert!(!forwards.take_waiting()[0].may_be_executed());
    }

    #[test]
    fn a_refused_write_is_unknown_if_an_earlier_attempt_was_lost() {
        let mut forwards = Forwards::new(1_000_000);
        let [first, second, third] = [1, 2, 3].map(|number| {
            let mut write = forward(number, true);
            (write.id, write.was_sent) = (Some(CommandId::named("set")), number > 1);
            insert(&mut forwards, write)
        });
        for id in [first, second] {
            forwards.handle_status(&status(id, ForwardStatus::Down, 5), Epoch(5), Time(0));
        }
        forwards
            .handle_reply(third, b"-BUSY\r\n", true)
            .expect("in step");
        let expected = [
            (1, Failure::Down),
            (2, Failure::Unknown),
            (3, Failure::Unknown),
        ];
        assert_eq!(
            filled(&mut forwards),
            expected.map(|(number, why)| (number, Err(why)))
        );
    }

    #[test]
    fn at_the_deadline_clients_are_told_what_is_known() {
        let mut forwards = Forwards::new(1_000_000);
        for (number, why) in [(1, ForwardStatus::Down), (2, ForwardStatus::TryAgain)] {
            let id = insert(&mut forwards, forward(number, true));
            forwards.handle_status(&status(id, why, 4), Epoch(5), Time(0));
        }
        let id = insert(&mut forwards, forward(3, true));
        insert(&mut forwards, forward(4, true));
        forwards.handle_status(&status(id, ForwardStatus::Refused, 5), Epoch(5), Time(0));
        assert_eq!(filled(&mut forwards), [(3, Err(Failure::TooLong))]);
        forwards.expire(Time(FORWARD_MS_MAX - 1));
        assert!(filled(&mut forwards).is_empty());
        forwards.expire(Time(FORWARD_MS_MAX));
        let mut failed = filled(&mut forwards);
        failed.sort_by_key(|(number, _)| *number);
        let expected = [
            (1, Err(Failure::Down)),
            (2, Err(Failure::NotExecuted)),
            (4, Err(Failure::Unknown)),
        ];
        assert_eq!(failed, expected);
    }
}
