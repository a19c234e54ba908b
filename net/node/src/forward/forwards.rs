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

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::sync::Arc;

use fulmar_cluster::replication::WriteId;
use fulmar_cluster::topology::Branch;
use fulmar_cluster::{Epoch, NodeId, Range, Time};
use fulmar_commands::Turn;
use fulmar_commands::acl::User;
use fulmar_commands::table::{CommandId, Group};
use fulmar_engine::Intent;
use fulmar_protocol::CommandError;
use fulmar_protocol::node::ForwardStatus;
use fulmar_shard::{Budget, Database, Denial, Input, UNASKED_BYTES_MAX};

use super::reply_need::ReplyNeed;
use super::short_replies::ShortReplies;
use crate::cluster::map::endpoint::MapPorts;
use crate::host::ConnectionId;
use crate::wire::form::ReplyForm;
use crate::wire::output::ReplyId;
use crate::wire::pending::Pending;

pub(super) mod combining;
mod doubts;
mod replies;
mod retries;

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
/// The memory for arguments is split into two rooms, and a command may use the second only after waiting this long for the
/// first. Otherwise the fastest clients would take both.
const SECOND_ROOM_MS: u64 = 100;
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
    /// The milder kind of revocation would shrink the room for its reply.
    pub(super) has_long_room: bool,
    /// The user whose rights limit the commands of its scripts; `None`: they are not limited.
    pub(crate) user: Option<Arc<User>>,
    /// It is never sent: if another node gets its keys, its client is redirected.
    pub(crate) redirection: Option<Redirection>,
    /// The id of its last attempt, if it is a write, and the time of that.
    pub(crate) write_id: Option<WriteId>,
    sent_at: Time,
    /// The minority that has cancelled an earlier attempt; for a read, that of a later write of its key. For an inquiry,
    /// the minority that it asks.
    branch: Option<(Epoch, Branch)>,
    /// The first room for arguments was full when it came.
    is_in_second_room: bool,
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
    /// Bytes of the arguments of all commands in each of the two rooms, and the limit of each.
    args_bytes: [usize; 2],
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
            has_long_room: false,
            user: None,
            redirection: None,
            write_id: None,
            sent_at: now,
            branch: None,
            is_in_second_room: false,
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
            Some(spec) if spec.has_one_key && spec.group == Group::String => Input::StringReply,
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
            args_bytes: [0; 2],
            args_bytes_max,
            counts: ForwardCounts::default(),
        }
    }

    /// The memory of arguments and incomplete replies.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.args_bytes[0] + self.args_bytes[1] + self.replies_bytes
    }

    /// Whether there is room for `count` further commands of clients.
    pub(crate) fn has_room(&self, count: usize) -> bool {
        self.has_places(count) && self.args_bytes[0] < self.args_bytes_max
    }

    /// The same for so many bytes of a client that has no command under way. Pipelines take the room for arguments as soon as it
    /// is free. So such a client's short command needs none, and a long one gets a second room after a while.
    pub(crate) fn has_room_for_first(&self, count: usize, bytes: usize, waited_ms: u64) -> bool {
        let has_second_room =
            waited_ms >= SECOND_ROOM_MS && self.args_bytes[1] < self.args_bytes_max;
        self.has_places(count) && (bytes <= UNASKED_BYTES_MAX || has_second_room)
    }

    fn has_places(&self, count: usize) -> bool {
        self.count() + count + NODE_REQUESTS_RESERVE <= FORWARDS_MAX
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
    pub(crate) fn enter(&mut self, forward: &mut Forward) {
        forward.is_in_second_room = self.args_bytes[0] >= self.args_bytes_max;
        self.args_bytes[usize::from(forward.is_in_second_room)] += forward.args.heap_bytes();
    }

    fn free_room(&mut self, forward: &Forward) {
        self.args_bytes[usize::from(forward.is_in_second_room)] -= forward.args.heap_bytes();
    }

    /// Removes a finished command and reports its result.
    fn leave(&mut self, forward: &Forward, reply: Reply) {
        self.free_room(forward);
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
