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
//! A write that may have been executed is settled by its receipt; see `doubts`. Below format level 3 it is repeated only if that
//! makes no difference, or with `--unanswered-writes repeat`. Otherwise the client is told that the outcome is unknown.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::sync::Arc;

use fulmar_cluster::replication::WriteId;
use fulmar_cluster::{Epoch, NodeId, Range, Time};
use fulmar_commands::Turn;
use fulmar_commands::acl::User;
use fulmar_commands::table::{CommandId, Group};
use fulmar_engine::Intent;
use fulmar_protocol::node::{ForwardStatus, HOPS_MAX, OutOfStep, Part, Status};
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::Database;
use fulmar_shard::{Budget, Bug, Denial, Input};

use super::reply_need::ReplyNeed;
use super::short_replies::ShortReplies;
use crate::cluster::map::endpoint::MapPorts;
use crate::host::ConnectionId;
use crate::link::links::Ended;
use crate::wire::form::ReplyForm;
use crate::wire::output::ReplyId;
use crate::wire::pending::Pending;

pub(super) mod combining;
mod doubts;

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
/// The reply to an older command does not pause its link. So pauses delay no command for longer, or for twice as long
/// if the only other way is to refuse writes.
const PAUSED_MS_MAX: u64 = 1_000;
/// A command that was not executed is tried again after a random time between these two, or earlier if
/// something changes.
const RETRY_MS_MIN: u64 = 20;
const RETRY_MS_MAX: u64 = 50;
/// The most allocations of finished commands that are kept for later ones.
const SPARE_MAX: usize = 1_024;
/// For each place. So many time-outs in a row take longer than a silent link lasts.
const ABANDONED_MAX: usize = 32;

/// Identifies a forwarded command. An id is reused only after its slot was used 2^16 times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestId(pub(crate) u32);

impl RequestId {
    fn index(self) -> usize {
        (self.0 & 0xFFFF) as usize
    }
}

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
    pub(crate) database: Database,
    pub(crate) is_for_sole_primary: bool,
    /// A replica may answer it.
    pub(crate) may_read_replica: bool,
    pub(crate) is_untouched: bool,
    /// Its command or transaction has other parts, which may have run.
    pub(crate) is_one_of_several: bool,
    /// It is a part of a transaction that only reads, so its reply may be dropped.
    pub(crate) only_reads: bool,
    /// It is an attempt of a blocking command, which is not sent again once its client has gone.
    pub(crate) is_blocking: bool,
    /// It is a pop whose client waits for it, so it can be sent again with more room for its reply.
    pub(crate) may_get_offer: bool,
    pub(crate) reply_need: Option<Box<ReplyNeed>>,
    /// Its client has yet to get earlier replies.
    pub(crate) is_behind_replies: bool,
    /// Its reply may be longer than it would be after a revocation.
    pub(super) has_revocable_room: bool,
    /// The user whose rights limit the commands of its scripts; `None`: they are not limited.
    pub(crate) user: Option<Arc<User>>,
    /// It is never sent: if another node gets its keys, its client is redirected.
    pub(crate) redirection: Option<Redirection>,
    /// The id of its last attempt, if it is a write, and the time of that.
    pub(crate) write_id: Option<WriteId>,
    sent_at: Time,
    /// It was routed by the topology of a minority.
    pub(crate) was_in_branch: bool,
    /// Only a minority has said that an earlier attempt was not executed. For a read: that of a later write of its key.
    is_cancelled_in_branch: bool,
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
    /// Its place among the increments with which it was sent last.
    pub(super) turn: Option<Turn>,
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
    /// The generations of its last commands that were given up. Their replies may still come, so these are skipped.
    abandoned: Vec<u16>,
    /// That of the ids of its writes.
    slot: Option<NonZeroU64>,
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
    /// Increments that were sent together with others.
    pub(crate) combined: u64,
}

/// The forwarded commands of a core.
#[derive(Debug)]
pub(crate) struct Forwards {
    counts: ForwardCounts,
    places: Vec<Place>,
    free: Vec<u16>,
    /// Commands that are sent again when the topology or a link has changed.
    waiting: VecDeque<Box<Forward>>,
    doubts: doubts::Doubts,
    combining: combining::Combining,
    filled: Vec<Filled>,
    pub(super) short_replies: ShortReplies,
    #[expect(clippy::vec_box, reason = "the boxes are what is kept")]
    spare: Vec<Box<Forward>>,
    /// The clients whose commands have begun to wait since the last call.
    delayed: Vec<Destination>,
    /// Commands on a detour that a direct link has replaced, and their clients.
    on_old_detours: Vec<(RequestId, ConnectionId)>,
    /// The ids of the commands that their nodes are keeping, as during CLIENT PAUSE.
    pub(super) kept: BTreeSet<u32>,
    /// The client, node and deadline of each command that has failed since the last call.
    failed: Vec<(ConnectionId, NodeId, Time)>,
    /// Bytes of incomplete replies.
    replies_bytes: usize,
    /// Bytes of the arguments of all commands, and the limit beyond which no further commands are accepted.
    args_bytes: usize,
    args_bytes_max: usize,
}

impl Forward {
    #[inline(always)]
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
            database: Database::FIRST,
            is_for_sole_primary: false,
            may_read_replica: false,
            is_untouched: false,
            is_one_of_several: false,
            only_reads: false,
            is_blocking: false,
            may_get_offer: false,
            reply_need: None,
            is_behind_replies: false,
            has_revocable_room: false,
            user: None,
            redirection: None,
            write_id: None,
            sent_at: now,
            was_in_branch: false,
            is_cancelled_in_branch: false,
            hops: 1,
            deadline: now.plus_ms(FORWARD_MS_MAX),
            busy_until: now,
            lasts_ms: 0,
            answer_by: None,
            retry_at: now,
            epoch_sent: Epoch(0),
            turn: None,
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

    /// When it is given up, unless its node is busy for longer.
    pub(crate) fn deadline(&self) -> Time {
        self.deadline.max(self.busy_until)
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

    /// Whether it may write. A transaction's queue is checked as a whole.
    pub(crate) fn may_write(&self) -> bool {
        self.id
            .is_some_and(|id| id == CommandId::EXEC || id.spec().is_write())
    }

    /// When its last attempt was sent, if it is a write.
    pub(super) fn sent_at(&self) -> Time {
        self.sent_at
    }

    /// Whether its owner may ask for more room. After a lost attempt it could not be told that nothing was removed.
    pub(super) fn gets_offer(&self) -> bool {
        self.may_get_offer && !self.was_sent
    }

    /// Reserves the memory that its owner has asked for, if any. The wait for that has a bound of its own.
    ///
    /// # Errors
    /// There is no room now.
    #[inline]
    pub(super) fn reserve_reply(&mut self, budget: &Arc<Budget>, now: Time) -> Result<(), Denial> {
        let Some(need) = self.reply_need.as_mut().filter(|need| !need.is_reserved()) else {
            return Ok(());
        };
        self.deadline = now.plus_ms(FORWARD_MS_MAX);
        need.reserve(budget, &mut (), now)
    }

    pub(crate) fn kind_of_reply(&self) -> Input {
        match self.id.map(CommandId::spec) {
            _ if self.may_write() && !self.only_reads => Input::WriteReply,
            Some(spec) if spec.has_one_key && spec.group == Group::String => Input::NodeData,
            _ => Input::ReadReply,
        }
    }

    /// Whether the reply to this write may wait in the link for memory. A node that has left would not keep it.
    pub(crate) fn may_pause_link(&self, now: Time, lacks_room: bool) -> bool {
        let ms_max = PAUSED_MS_MAX * (1 + u64::from(lacks_room));
        self.answer_by.is_none() && now.ms_since(self.sent_at) < ms_max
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
        self.deadline() <= now
    }

    /// Whether to send it again at `now`, with the topology of this epoch.
    pub(crate) fn is_due(&self, now: Time, epoch: Epoch, has_changed: bool) -> bool {
        epoch >= self.epoch_wanted && (has_changed || self.retry_at <= now)
    }
}

impl Forwards {
    /// Accepts no further commands at `args_bytes_max` bytes of arguments.
    pub(crate) fn new(args_bytes_max: usize, random: u64) -> Self {
        Self {
            doubts: doubts::Doubts::new(random),
            combining: combining::Combining::default(),
            places: Vec::new(),
            free: Vec::new(),
            waiting: VecDeque::new(),
            filled: Vec::new(),
            short_replies: ShortReplies::default(),
            spare: Vec::new(),
            delayed: Vec::new(),
            on_old_detours: Vec::new(),
            kept: BTreeSet::new(),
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

    /// Whether there is room for a command that was accepted before. Its arguments exist already, and it must not fail
    /// because those for a stalled node have taken all room.
    pub(crate) fn has_room_to_keep(&self) -> bool {
        self.count() + NODE_REQUESTS_RESERVE / 2 < FORWARDS_MAX
    }

    /// Whether there is room for a request that only nodes send.
    pub(crate) fn has_room_for_request(&self) -> bool {
        self.count() < FORWARDS_MAX
    }

    /// The command in a box that has been used before, if there is one.
    #[inline(always)]
    pub(crate) fn boxed(&mut self, forward: Forward) -> Box<Forward> {
        let Some(mut spare) = self.spare.pop() else {
            return Box::new(forward);
        };
        if let Some(next) = self.spare.last() {
            Intent::Write.get(&raw const **next, size_of::<Forward>());
        }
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
        match forward.is_inquiry() {
            true => self.answer_inquiry(forward, reply),
            false => self.filled.push(Filled {
                destination: forward.destination,
                reply,
            }),
        }
    }

    fn count(&self) -> usize {
        self.places.len() - self.free.len()
            + self.waiting.len()
            + self.doubts.answered_count()
            + self.combining.unsent_count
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
        while place.abandoned.contains(&place.generation) {
            place.generation = place.generation.wrapping_add(1);
        }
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
            forward.is_idempotent || forward.write_id.is_some() || !forward.was_sent,
            "it may have been executed"
        );
        let earlier = self.places[id.index()].forward.replace(forward);
        debug_assert!(earlier.is_none(), "an id belongs to one command");
    }

    fn get(&mut self, id: RequestId) -> Option<&mut Place> {
        let place = self.places.get_mut(id.index())?;
        (u32::from(place.generation) == id.0 >> 16 && place.forward.is_some()).then_some(place)
    }

    /// Takes a command whose reply may be on its way.
    fn abandon(&mut self, id: RequestId) -> Option<Box<Forward>> {
        let place = self.get(id)?;
        // The other increments of its group may still need their receipt.
        place
            .slot
            .take_if(|_| place.forward.as_ref().is_some_and(|one| one.turn.is_some()));
        place.abandoned.truncate(ABANDONED_MAX - 1);
        place.abandoned.insert(0, place.generation);
        self.take(id)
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
        if let Some(members) = self.members_of(id, true) {
            return self.answer_members(&members, bytes, is_last);
        }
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
                // A job that has sent it as a part sends it again itself.
                if forward.may_get_offer
                    && matches!(forward.destination.target, Target::Reply(_))
                    && let Some(bytes) = ReplyNeed::bytes_in(&reply)
                {
                    forward.reply_need.get_or_insert_default().set(bytes);
                    (forward.write_id, forward.retry_at) = (None, Time(0));
                    return self.keep_waiting(forward);
                }
                if reply.starts_with(b"-") && forward.stays_unknown_after(&reply) {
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
            if let Some(need) = &mut forward.reply_need {
                need.note_arrived(bytes.len());
            }
            self.replies_bytes += bytes.len();
        }
    }

    /// Removes a command whose reply has been passed on.
    fn recycle(&mut self, forward: Box<Forward>) {
        self.args_bytes -= forward.args.heap_bytes();
        if self.spare.len() < SPARE_MAX
            && forward.args.is_inline()
            && forward.reply.capacity() == 0
            && forward.reply_need.is_none()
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
        if let Some(forward) = self.abandon(id) {
            self.refuse(&forward, &CommandError::OutOfMemory);
        }
    }

    fn fail_at(&mut self, id: RequestId) {
        if let Some(forward) = self.abandon(id) {
            self.fail(&forward, Failure::Unknown);
        }
    }

    /// Handles the status of a command that was not executed. `epoch` is that of this node's topology.
    pub(crate) fn handle_status(&mut self, status: &Status, epoch: Epoch, now: Time) {
        let id = RequestId(status.request);
        for member in self
            .members_of(id, status.status != ForwardStatus::Working)
            .unwrap_or_else(|| vec![id])
        {
            self.apply_status(member, status, epoch, now);
        }
    }

    fn apply_status(&mut self, id: RequestId, status: &Status, epoch: Epoch, now: Time) {
        if status.status == ForwardStatus::Working {
            self.kept.insert(id.0);
            let forward = self.get(id).and_then(|place| place.forward.as_mut());
            return (forward.into_iter())
                .for_each(|one| one.deadline = now.plus_ms(FORWARD_MS_MAX));
        }
        let Some(mut forward) = self.take(id) else {
            return;
        };
        forward.reply.clear();
        forward.refused = Some(status.status);
        forward.write_id = None;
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
        for Forward { destination, .. } in sent.filter(|forward| {
            !forward.is_idempotent && is_lost(forward) && !forward.can_be_settled()
        }) {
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
            if let Some(mut forward) = self.abandon(id) {
                forward.reply.clear();
                if let Some(write_id) = forward
                    .write_id
                    .filter(|_| was_sent && forward.can_be_settled())
                {
                    self.counts.retried += 1;
                    self.doubt(id, forward, write_id, now);
                    continue;
                }
                forward.write_id = None;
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
        let is_awaited = |one: &Forward| {
            !one.is_idempotent && !one.can_be_settled()
                || one.may_write() && working.contains(&one.path())
        };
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
        if forward.is_inquiry() {
            // If this node answers it next, that must not pass for an answer of the last one asked.
            forward.epoch_sent = Epoch(0);
        }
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
    pub(crate) fn hand_back(&mut self, mut forward: Box<Forward>) {
        // It reserves for itself here, which must not count twice.
        forward.reply_need = None;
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
            Target::Part(_) if !forward.is_inquiry() => self.hand_back(forward),
            _ => self.fail(&forward, Failure::NotExecuted),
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

    /// Gives the commands for a node the time that they may lose, since this core pauses its link.
    pub(crate) fn allow_pauses(&mut self, node: NodeId) {
        let all = sent_in_mut(&mut self.places).chain(&mut self.waiting);
        for forward in all.filter(|one| one.node == node) {
            let until = forward.deadline.plus_ms(PAUSED_MS_MAX);
            forward.busy_until = forward.busy_until.max(until);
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
            .chain(self.doubts.writes())
            .chain(self.combining.unsent())
            .map(|one| one.args.heap_bytes());
        assert_eq!(self.args_bytes, args_bytes.sum::<usize>());
    }

    /// Gives up the commands whose deadline is over.
    pub(crate) fn expire(&mut self, now: Time) {
        self.forget_abandoned_groups();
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
        self.counts.failed += u64::from(!forward.is_inquiry());
        self.failed.push((
            forward.destination.connection,
            forward.node,
            forward.deadline,
        ));
        self.leave(forward, Reply::Failed(failure));
    }
}

#[cfg(test)]
mod tests;
