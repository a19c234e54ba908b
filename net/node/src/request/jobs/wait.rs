//! WAIT: waits until enough followers have this connection's writes.
//!
//! ```text
//! own ranges:      checked under their shards' tokens, again after each acknowledgement
//! others' ranges:  a request to their primaries, which answer when there are enough, or after a while
//! ```
//! No further command is decoded meanwhile. WAIT ends at once with 0 if there can't be any more
//! acknowledgements: the primary of a write has died, or there is no majority.

use fulmar_cluster::{Epoch, NodeId, RangeSet, Time};
use fulmar_commands::table::CommandId;
use fulmar_protocol::resp::{Token, next_token};

use crate::cluster::view::{Owner, View};
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::forward::forwards::Reply;
use crate::forward::node_request::{AcksRequest, NodeRequest};
use crate::request::acknowledgements::Acknowledgements;
use crate::request::writes::Writes;
use crate::request::{Client, Context, Job, Stage};
use crate::wire::form::ReplyForm;

/// How long another node may take to answer one request.
const REQUEST_MS_MAX: u64 = 2_000;
/// How long a WAIT that has expired still accepts answers of other nodes.
const GRACE_MS: u64 = 100;
/// The pause after a node could not be reached.
const PAUSE_MS: u64 = 50;

/// The current WAIT.
#[derive(Debug)]
pub(crate) struct Acknowledged {
    needed: usize,
    /// `None`: it never expires.
    deadline: Option<Time>,
    /// The epoch of the topology by which the ranges were split.
    epoch: Option<Epoch>,
    own: Option<Acknowledgements>,
    others: Vec<Request>,
    has_asked: bool,
}

/// A request to another node.
#[derive(Debug)]
struct Request {
    node: NodeId,
    ranges: RangeSet,
    /// The number of the open request.
    asked: Option<usize>,
    not_before: Time,
    /// The last answer.
    count: usize,
}

impl Client {
    pub(crate) fn begin_wait(
        &mut self,
        (replicas, timeout_ms): (i64, u64),
        form: ReplyForm,
        context: &Context<'_, '_>,
    ) -> Attempt {
        // All earlier writes must have been executed.
        context.require_no_pending()?;
        let deadline = (timeout_ms > 0).then(|| Time(context.now().0.saturating_add(timeout_ms)));
        let waiting = Acknowledged::new(usize::try_from(replicas).unwrap_or(0), deadline);
        self.begin(Box::new(waiting), form);
        Ok(())
    }
}

impl Job for Acknowledged {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let count = match self.count_replicas(client.writes.as_deref_mut(), context) {
            // The client has gone, and the acknowledgement may never come.
            Err(Halt::Wait(Event::Reply)) if client.is_input_over && self.deadline.is_none() => {
                client.state.is_closing = true;
                return Ok(());
            }
            counted => counted?,
        };
        if let Some(writes) = &mut client.writes {
            let possible =
                (context.dispatcher.view()).map_or(0, |view| view.cluster.replicas_count_min());
            writes.note_reported(count, self.needed.min(possible));
        }
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        client.state.replicas_acknowledged = count;
        context.reply(CommandId::WAIT, form, |sink| sink.integer(count.into()));
        Ok(())
    }

    fn handle_reply(&mut self, number: usize, reply: Reply) {
        let mut requests = self.others.iter_mut();
        let Some(request) = requests.find(|one| one.asked == Some(number)) else {
            return;
        };
        request.asked = None;
        if let Reply::Bytes(bytes) = reply
            && let Some(Token::Integer(count)) = next_token(&mut bytes.as_slice())
        {
            request.count = usize::try_from(count).unwrap_or(0);
        }
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.others.capacity() * size_of::<Request>()
    }

    fn stage(&self) -> Stage {
        Stage::Blocked
    }
}

impl Acknowledged {
    pub(super) fn new(needed: usize, deadline: Option<Time>) -> Self {
        Self {
            needed,
            deadline,
            epoch: None,
            own: None,
            others: Vec::new(),
            has_asked: false,
        }
    }

    /// The number of replicas that have `writes`, once that is enough or the time is over.
    pub(super) fn count_replicas(
        &mut self,
        writes: Option<&mut Writes>,
        context: &mut Context<'_, '_>,
    ) -> Attempt<usize> {
        let view = context.dispatcher.view();
        let Some(view) = view.cloned() else {
            return Ok(0);
        };
        if view.cluster.status().is_provisional {
            return Ok(0);
        }
        let writes = match writes {
            Some(writes) if !writes.ranges().is_empty() => writes,
            // Without writes, the reply is the number of replicas that all ranges have.
            _ => return Ok(view.cluster.replicas_count_min()),
        };
        writes.follow(&view);
        if writes.is_lost() {
            return Ok(0);
        }
        if self.epoch != Some(view.topology().epoch()) {
            self.split(writes, &view);
        }
        if let Some(own) = &mut self.own
            && !own.is_enough()
            && let Err(halt) = own.check(context)
        {
            let is_late = self
                .deadline
                .is_some_and(|at| context.now() >= at.plus_ms(GRACE_MS));
            return is_late.then(|| self.count()).ok_or(halt);
        }
        self.ask(writes.epoch(), context);
        let now = context.dispatcher.now().cluster_time();
        if self.is_over(now) {
            return Ok(self.count());
        }
        context
            .dispatcher
            .wait_for_acks(context.id, self.wakes_at());
        Err(Event::Reply.into())
    }

    /// When it must be checked without an event.
    fn wakes_at(&self) -> Time {
        match self.deadline {
            None => Time(u64::MAX),
            Some(deadline) if self.is_asking() => deadline.plus_ms(GRACE_MS),
            Some(deadline) => deadline,
        }
    }

    /// Groups the ranges by the nodes that have them.
    fn split(&mut self, writes: &Writes, view: &View) {
        self.epoch = Some(view.topology().epoch());
        self.others.clear();
        let mut own = RangeSet::EMPTY;
        for range in writes.ranges().iter() {
            match view.owner(range) {
                Owner::Own => own.insert(range),
                Owner::Node(node) => self.request(node).ranges.insert(range),
            }
        }
        self.own =
            (!own.is_empty()).then(|| Acknowledgements::new(&own, writes.epoch(), self.needed));
    }

    fn request(&mut self, node: NodeId) -> &mut Request {
        let found = self.others.iter().position(|one| one.node == node);
        let place = found.unwrap_or_else(|| {
            self.others.push(Request {
                node,
                ranges: RangeSet::EMPTY,
                asked: None,
                not_before: Time(0),
                count: 0,
            });
            self.others.len() - 1
        });
        &mut self.others[place]
    }

    /// Sends a request to each node that has not confirmed enough acknowledgements.
    fn ask(&mut self, epoch: Epoch, context: &mut Context<'_, '_>) {
        let now = context.dispatcher.now().cluster_time();
        let needed = self.needed;
        let left_ms = self
            .deadline
            .map_or(u64::MAX, |end| end.0.saturating_sub(now.0));
        let is_first = !std::mem::replace(&mut self.has_asked, true);
        for request in &mut self.others {
            let is_enough = request.count >= needed && (needed > 0 || !is_first);
            let is_late = left_ms == 0 && !is_first;
            if request.asked.is_some() || is_enough || is_late || now < request.not_before {
                continue;
            }
            if context.require_room(1).is_err() {
                return;
            }
            let acks = AcksRequest {
                needed,
                ms: left_ms.min(REQUEST_MS_MAX),
                epoch,
                ranges: &request.ranges.encode(),
            };
            request.asked =
                context
                    .dispatcher
                    .ask(context.id, request.node, NodeRequest::Acks(acks));
            request.not_before = now.plus_ms(PAUSE_MS);
        }
    }

    fn is_asking(&self) -> bool {
        self.others.iter().any(|request| request.asked.is_some())
    }

    fn is_over(&self, now: Time) -> bool {
        let own = self.own.as_ref().is_none_or(Acknowledgements::is_enough);
        let others = self.others.iter().all(|one| one.count >= self.needed);
        if own && others && (self.needed > 0 || !self.is_asking()) {
            return true;
        }
        self.deadline.is_some_and(|deadline| {
            now >= deadline.plus_ms(GRACE_MS) || (now >= deadline && !self.is_asking())
        })
    }

    fn count(&self) -> usize {
        let own = self.own.iter().map(Acknowledgements::count);
        let others = self.others.iter().map(|request| request.count);
        own.chain(others).min().unwrap_or(0)
    }
}
