//! WAIT: waits until enough followers have this connection's writes.
//!
//! ```text
//! own ranges:      checked under their shards' tokens, again after each acknowledgement
//! others' ranges:  a request to their primaries, which answer when there are enough, or after a while
//! ```
//! No further command is decoded meanwhile. WAIT ends at once with 0 if there can't be any more
//! acknowledgements: the primary of a write has died, or there is no majority.

use fulmar_cluster::{Epoch, NodeId, Range, RangeSet, Time};
use fulmar_commands::table::{CommandId, CommandSpec, Scope};
use fulmar_protocol::resp::{RespVersion, Token, next_token};

use super::acknowledgements::Acknowledgements;
use super::pending::Pending;
use super::waiting::Work;
use super::writes::Writes;
use super::{Attempt, Client, Context, Event};
use crate::forward::forwards::{Destination, Forward, Reply, Target};
use crate::process::view::{Owner, View};
use crate::shards::dispatch::Dispatcher;
use crate::shards::message::ReplyForm;

/// How long another node may take to answer one request.
const REQUEST_MS_MAX: u64 = 2_000;
/// How long a WAIT that has expired still accepts answers of other nodes.
const GRACE_MS: u64 = 100;
/// The pause after a node could not be reached.
const PAUSE_MS: u64 = 50;

/// The current WAIT.
#[derive(Debug)]
pub(super) struct Acknowledged {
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
    pub(super) fn begin_wait(
        &mut self,
        (replicas, timeout_ms): (i64, u64),
        form: ReplyForm,
        context: &Context<'_, '_>,
    ) -> Attempt {
        // All earlier writes must have been executed.
        context.require_no_pending()?;
        let deadline = (timeout_ms > 0).then(|| Time(context.now().0.saturating_add(timeout_ms)));
        let waiting = Acknowledged::new(usize::try_from(replicas).unwrap_or(0), deadline);
        self.begin(Work::Acknowledgements(Box::new(waiting)), form);
        Ok(())
    }

    pub(super) fn run_wait(
        &mut self,
        waiting: &mut Acknowledged,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let count = self.count_replicas(waiting, context)?;
        if let Some(writes) = &mut self.writes {
            writes.note_reported(count);
        }
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.state.replicas_acknowledged = count;
        context.reply(CommandId::WAIT, form, |sink| sink.integer(count.into()));
        Ok(())
    }

    pub(super) fn count_replicas(
        &mut self,
        waiting: &mut Acknowledged,
        context: &mut Context<'_, '_>,
    ) -> Attempt<usize> {
        let view = context.dispatcher.nodes().and_then(|nodes| nodes.view());
        let Some(view) = view.cloned() else {
            return Ok(0);
        };
        if view.cluster.status().is_provisional {
            return Ok(0);
        }
        let writes = match &mut self.writes {
            Some(writes) if !writes.ranges().is_empty() => writes,
            // Without writes, the reply is the number of replicas that all ranges have.
            _ => return Ok(view.cluster.replicas_count_min()),
        };
        writes.follow(&view);
        if writes.is_lost() {
            return Ok(0);
        }
        if waiting.epoch != Some(view.topology().epoch()) {
            waiting.split(writes, &view);
        }
        if let Some(own) = &mut waiting.own
            && !own.is_enough()
        {
            let placement = *context.dispatcher.placement();
            if !context.try_take(&own.shards(&placement)) {
                let now = context.dispatcher.now().cluster_time();
                let is_late = waiting
                    .deadline
                    .is_some_and(|at| now >= at.plus_ms(GRACE_MS));
                return if is_late {
                    Ok(waiting.count())
                } else {
                    Err(Event::Turn.into())
                };
            }
            own.check(&placement, context.tokens);
        }
        waiting.ask(writes.epoch(), &mut self.parts_count, context);
        let now = context.dispatcher.now().cluster_time();
        if waiting.is_over(now) {
            return Ok(waiting.count());
        }
        context.dispatcher.wakeups.waiting.push(context.id);
        Err(Event::Reply.into())
    }

    /// Notes the writes of a request that is executed now or soon.
    #[inline(never)]
    pub(super) fn record_writes(
        &mut self,
        request: &super::Request<'_, '_>,
        dispatcher: &Dispatcher<'_>,
    ) {
        let (true, Some(view)) = (
            self.origin.is_resp(),
            dispatcher.nodes().and_then(|nodes| nodes.view()),
        ) else {
            return;
        };
        let is_exec = request.spec.id == CommandId::EXEC;
        if is_exec && !self.transaction.writes() {
            return;
        }
        let writes = self
            .writes
            .get_or_insert_with(|| Box::new(Writes::new(view)));
        self.state.replicas_acknowledged = 0;
        let first = request.first.filter(|_| request.spec.has_one_key);
        if let Some(range) = first.and_then(|(_, key)| Range::from_index(key.range())) {
            return writes.note(range, view);
        }
        let mut note = |spec, args: &[&[u8]]| {
            note(
                writes,
                (spec, args),
                self.state.is_cluster_client,
                view,
                dispatcher,
            );
        };
        match is_exec {
            true => (self.transaction.commands())
                .filter(|(spec, _)| spec.is_write())
                .for_each(|(spec, args)| note(spec, &args)),
            false => note(request.spec, request.argv.args),
        }
    }
}

fn note(
    writes: &mut Writes,
    (spec, args): (&'static CommandSpec, &[&[u8]]),
    is_cluster_aware: bool,
    view: &View,
    dispatcher: &Dispatcher<'_>,
) {
    if spec.scope == Scope::AllShards {
        let is_meant = |range| !is_cluster_aware || view.owner(range) == Owner::Own;
        Range::all()
            .filter(|&range| is_meant(range))
            .for_each(|range| writes.note(range, view));
    }
    if spec.scope == Scope::Script && !dispatcher.scripts.uses_only_declared_keys(spec, args) {
        let first = spec.keys_in(args).next().map(Range::of);
        writes.note_node(first.map_or(Owner::Own, |range| view.owner(range)), view);
    }
    for key in spec.keys_in(args) {
        writes.note(Range::of(key), view);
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

    /// When it must be checked without an event.
    pub(super) fn wakes_at(&self) -> Time {
        match self.deadline {
            None => Time(u64::MAX),
            Some(deadline) if self.is_asking() => deadline.plus_ms(GRACE_MS),
            Some(deadline) => deadline,
        }
    }

    /// Its memory in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.others.capacity() * size_of::<Request>()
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
    ///
    /// Each request has its own number, so that late answers can be recognized. `asked_count` is the number
    /// of all requests of this connection.
    fn ask(&mut self, epoch: Epoch, asked_count: &mut usize, context: &mut Context<'_, '_>) {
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
            let Some(nodes) = context.dispatcher.nodes_mut() else {
                return;
            };
            if !nodes.has_room(1, context.id) {
                return;
            }
            let number = *asked_count + 1;
            *asked_count = number;
            let texts = [needed as u64, left_ms.min(REQUEST_MS_MAX), epoch.0];
            let texts = texts.map(|value| value.to_string());
            let ranges = request.ranges.encode();
            let args: [&[u8]; 5] = [
                b"WAIT",
                texts[0].as_bytes(),
                texts[1].as_bytes(),
                texts[2].as_bytes(),
                &ranges,
            ];
            let destination = Destination {
                connection: context.id,
                target: Target::Part(number),
                form: ReplyForm::Part(RespVersion::Resp2),
            };
            let args = Pending::of(&args);
            nodes.forward(Forward::new(
                destination,
                CommandId::WAIT,
                args,
                true,
                request.node,
                None,
                now,
            ));
            request.asked = Some(number);
            request.not_before = now.plus_ms(PAUSE_MS);
        }
    }

    pub(super) fn answered(&mut self, number: usize, reply: &Reply) {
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
