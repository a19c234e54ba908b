//! WAIT: waits until enough followers have this connection's writes.
//!
//! ```text
//! own ranges:      checked under their shards' tokens, again after each acknowledgement
//! others' ranges:  a request to their primaries, which answer when there are enough, or after a while
//! ```
//! No further command is decoded meanwhile. WAIT ends at once with 0 if there can't be any more
//! acknowledgements: the primary of a write has died, or there is no majority.

use fulmar_cluster::{Epoch, NodeId, RangeSet, Time};
use fulmar_commands::table;
use fulmar_commands::table::{CommandId, CommandSpec, Scope};
use fulmar_protocol::ReplySink;
use fulmar_protocol::command::Argv;
use fulmar_protocol::resp::{RespVersion, Token, next_token};
use fulmar_shard::Outcome as Executed;

use super::{Context, RespSession, Stop};
use crate::forward::forwards::{Destination, Forward, Reply, Target};
use crate::process::view::{Owner, View};
use crate::request::acknowledgements::Acknowledgements;
use crate::request::pending::Pending;
use crate::request::writes::Writes;
use crate::script::CoreScripts;
use crate::shards::dispatch::Outcome;
use crate::shards::message::ReplyForm;

/// How long another node may take to answer one request.
const REQUEST_MS_MAX: u64 = 2_000;
/// How long a WAIT that has expired still accepts answers of other nodes.
const GRACE_MS: u64 = 100;
/// The pause after a node could not be reached.
const PAUSE_MS: u64 = 50;

/// The current WAIT.
#[derive(Debug)]
pub(super) struct Waiting {
    needed: usize,
    /// `None`: it never expires.
    deadline: Option<Time>,
    /// The epoch of the topology by which the ranges were split.
    epoch: Option<Epoch>,
    own: Option<Acknowledgements>,
    others: Vec<Request>,
    has_asked: bool,
}

/// Numbers of requests are distinct from those of a command's parts.
const REQUESTS_START: usize = 1 << 32;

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

enum WaitState {
    /// It ends with this reply.
    Over(usize),
    /// It waits for an acknowledgement, an answer, or its deadline.
    Open,
    /// A token is taken.
    Busy,
}

impl RespSession {
    pub(super) fn begin_wait(
        &mut self,
        replicas: i64,
        timeout_ms: u64,
        context: &mut Context<'_, '_>,
    ) -> Outcome {
        // All earlier writes must have been executed.
        if context.output.pending_count() > 0 {
            return Outcome::Wait;
        }
        let now = context.dispatcher.now().cluster_time();
        self.waiting = Some(Box::new(Waiting {
            needed: usize::try_from(replicas).unwrap_or(0),
            deadline: (timeout_ms > 0).then(|| Time(now.0.saturating_add(timeout_ms))),
            epoch: None,
            own: None,
            others: Vec::new(),
            has_asked: false,
        }));
        Outcome::Done
    }

    /// Continues the WAIT; `None` if there is none any more.
    pub(super) fn run_wait(&mut self, context: &mut Context<'_, '_>) -> Option<Stop> {
        let mut waiting = self.waiting.take()?;
        let count = match self.check(&mut waiting, context) {
            WaitState::Over(count) => count,
            WaitState::Busy => {
                self.waiting = Some(waiting);
                return Some(Stop::Again);
            }
            WaitState::Open => {
                context.dispatcher.wakeups.waiting.push(context.id);
                self.waiting = Some(waiting);
                return Some(Stop::Wait);
            }
        };
        if let Some(writes) = &mut self.writes {
            writes.note_reported(count);
        }
        self.client.replicas_acknowledged = u32::try_from(count).unwrap_or(u32::MAX);
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.encoder(context.output).integer(count);
        context.dispatcher.count(CommandId::WAIT, Executed::Done);
        None
    }

    fn check(&mut self, waiting: &mut Waiting, context: &mut Context<'_, '_>) -> WaitState {
        let view = context.dispatcher.nodes().and_then(|nodes| nodes.view());
        let Some(view) = view.cloned() else {
            return WaitState::Over(0);
        };
        if view.cluster.status().is_provisional {
            return WaitState::Over(0);
        }
        let writes = match &mut self.writes {
            Some(writes) if !writes.ranges().is_empty() => writes,
            // Without writes, the reply is the number of replicas that all ranges have.
            _ => return WaitState::Over(view.cluster.replicas_count_min()),
        };
        writes.follow(&view);
        if writes.is_lost() {
            return WaitState::Over(0);
        }
        if waiting.epoch != Some(view.topology().epoch()) {
            waiting.split(writes, &view);
        }
        if let Some(own) = &mut waiting.own
            && !own.is_enough()
        {
            let placement = context.dispatcher.placement();
            let shards = own.shards(&placement);
            if !context.dispatcher.try_take_all(context.tokens, &shards) {
                let now = context.dispatcher.now().cluster_time();
                let is_late = waiting
                    .deadline
                    .is_some_and(|at| now >= at.plus_ms(GRACE_MS));
                return if is_late {
                    WaitState::Over(waiting.count())
                } else {
                    WaitState::Busy
                };
            }
            own.check(&placement, context.tokens);
        }
        waiting.ask(writes.epoch(), &mut self.requests_count, context);
        let now = context.dispatcher.now().cluster_time();
        if waiting.is_over(now) {
            return WaitState::Over(waiting.count());
        }
        WaitState::Open
    }

    /// Handles the answer of another node, or its absence.
    pub(super) fn fill_wait(&mut self, number: usize, reply: &Reply) {
        if let Some(waiting) = &mut self.waiting {
            waiting.answered(number, reply);
        }
    }

    /// When the WAIT must be checked without an event; `None` if there is none.
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        let waiting = self.waiting.as_ref()?;
        Some(match waiting.deadline {
            None => Time(u64::MAX),
            Some(deadline) if waiting.is_asking() => deadline.plus_ms(GRACE_MS),
            Some(deadline) => deadline,
        })
    }

    // --- what is written ---

    /// Notes the writes of a command that is executed now or soon.
    pub(super) fn record_writes(
        &mut self,
        spec: &'static CommandSpec,
        args: &[&[u8]],
        context: &Context<'_, '_>,
    ) {
        let Some(view) = context.dispatcher.nodes().and_then(|nodes| nodes.view()) else {
            return;
        };
        let is_cluster_aware = self.client.is_cluster_client;
        let scripts = &context.dispatcher.scripts;
        if spec.id == CommandId::EXEC {
            let (writes, transaction) = (&mut self.writes, &self.transaction);
            transaction.visit_queue(|args| {
                if let Ok(spec) = table::lookup(args)
                    && spec.is_write()
                {
                    note(writes, (spec, args), view, scripts, is_cluster_aware);
                }
            });
        } else if spec.is_write() {
            note(
                &mut self.writes,
                (spec, args),
                view,
                scripts,
                is_cluster_aware,
            );
        } else {
            return;
        }
        self.client.replicas_acknowledged = 0;
    }

    #[inline]
    pub(super) fn record_write(&mut self, range: fulmar_cluster::Range, context: &Context<'_, '_>) {
        if let Some(view) = context.dispatcher.nodes().and_then(|nodes| nodes.view()) {
            self.writes
                .get_or_insert_with(|| Box::new(Writes::new(view)))
                .note(range, view);
            self.client.replicas_acknowledged = 0;
        }
    }
}

fn note(
    writes: &mut Option<Box<Writes>>,
    (spec, args): (&'static CommandSpec, &[&[u8]]),
    view: &View,
    scripts: &CoreScripts<'_>,
    is_cluster_aware: bool,
) {
    let writes = writes.get_or_insert_with(|| Box::new(Writes::new(view)));
    if spec.scope == Scope::AllShards {
        let is_meant = |range| !is_cluster_aware || view.owner(range) == Owner::Own;
        fulmar_cluster::Range::all()
            .filter(|&range| is_meant(range))
            .for_each(|range| writes.note(range, view));
    }
    if spec.scope == Scope::Script && !scripts.uses_only_declared_keys(spec, args) {
        let first = spec.keys_in(args).next().map(fulmar_cluster::Range::of);
        writes.note_node(first.map_or(Owner::Own, |range| view.owner(range)), view);
    }
    for key in spec.keys_in(args) {
        writes.note(fulmar_cluster::Range::of(key), view);
    }
}

impl Waiting {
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
            let number = REQUESTS_START + *asked_count;
            *asked_count += 1;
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
            let argv = Argv {
                args: &args,
                staged: &[],
            };
            let destination = Destination {
                connection: context.id,
                target: Target::Part(number),
                form: ReplyForm::Resp(RespVersion::Resp2),
            };
            let args = Pending::new(&argv, Vec::new());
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

    fn answered(&mut self, number: usize, reply: &Reply) {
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
