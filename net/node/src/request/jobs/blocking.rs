//! Commands that wait for an element: BLPOP and its kin.
//!
//! Such a command is divided into *runs* of keys that are on one node. Each run is attempted in turn, as an ordinary
//! command. One that finds nothing has got a place in its keys' queues, and is attempted again when it is woken.
//!
//! ```text
//! this node                          the node of a run
//!   AS-WAITER 7 BLPOP a b 0    -->     +BLOCKED            never sent twice, since it may pop
//!   AWAIT 7 10000              -->     :1 after a push     may be repeated, since it changes nothing
//!   AS-WAITER 7 BLPOP a b 0    -->     the element
//! ```
//! A run may pop only from the keys before those that other runs have yet to look at. If a later key has something, the run says
//! which, and is attempted again in that key's turn. Below format level 3, a run has only keys that follow each other.
//!
//! Only one run is attempted at a time, so a command gets one element. While it only waits, a failover costs it nothing.

use std::sync::Arc;

use fulmar_cluster::{self as cluster, FormatLevel, NodeId, Time};
use fulmar_commands::table::{Blocking, CommandId, CommandSpec, Division};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_protocol::node::BLOCKED;
use fulmar_protocol::resp::{Token, next_token};
use fulmar_shard::Database;
use fulmar_shard::{Denial, Outcome, Waiter};
use smallvec::SmallVec;

use crate::client::registry::Unblocking;
use crate::dispatch::Dispatcher;
use crate::dispatch::fanout::Subcommand;
use crate::dispatch::halt::{Attempt, Event, Halt};
use crate::dispatch::waits::{Alarm, ClusterState};
use crate::forward::forwards::{FORWARD_MS_MAX, Failure, Reply};
use crate::forward::node_request::NodeRequest;
use crate::forward::patience::LAST_CHANCE_MS;
use crate::forward::reply_need::ReplyNeed;
use crate::host::ConnectionId;
use crate::request::place::Place;
use crate::request::writes::Writes;
use crate::request::{Client, Context, Job, Request, Stage};
use crate::wire::form::ReplyForm;
use crate::wire::pending::Pending;
use crate::wire::translate::append_reply;

/// How long one AWAIT lasts at most.
const AWAIT_MS_MAX: u64 = 10_000;
const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
/// What a key takes in its shard's queues, beside its bytes.
const PLACE_BYTES: usize = 400;

pub(crate) struct Blocked {
    spec: &'static CommandSpec,
    args: Pending,
    blocking: Blocking,
    /// Its deadline and its connection.
    alarm: Alarm,
    /// What its runs were made for; `None`: they must be made.
    cluster: Option<ClusterState>,
    runs: SmallVec<Run, 1>,
    /// All its runs have found nothing. Until then a timeout would claim what is not known.
    has_waited: bool,
    /// It may have an element to take, but writes wait for a replica. Its timeout does not count meanwhile.
    is_held_back: bool,
    /// When it gives up if the cluster does not let it look.
    refused_at: Time,
    /// The result of another node's attempt.
    result: Option<Result<Vec<u8>, Failure>>,
    /// Set if the last attempt has found an element, but no room for its reply here.
    reply_need: Option<Box<ReplyNeed>>,
    /// Those of its connection before this command.
    earlier_writes: Option<Box<Writes>>,
}

struct Run {
    /// The positions of its keys among the arguments.
    keys: SmallVec<usize, 4>,
    held: Held,
    state: State,
}

/// Its places in the queues.
enum Held {
    Nowhere,
    Here(Arc<Waiter>),
    /// By this ticket.
    At(NodeId, u64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Due,
    /// Another node attempts it, as the part with this number.
    Sent(usize),
    /// The key at this position is its first that has something.
    Found(usize),
    /// It has found nothing.
    Empty,
    /// The same, and the part with this number is an AWAIT.
    Awaited(usize),
}

impl Client {
    /// False if the request is to be executed as any other.
    #[inline(never)]
    pub(crate) fn begin_blocking(
        &mut self,
        request: &Request<'_, '_>,
        context: &mut Context<'_, '_>,
    ) -> Attempt<bool> {
        let (spec, args) = (request.spec, request.argv.args);
        let blocks = spec.blocks.filter(|_| self.origin.can_wait());
        let Some(blocking) = blocks.map_or(Ok(None), |blocks| blocks(args))? else {
            return Ok(false);
        };
        context.require_no_pending()?;
        if blocking.division != Division::None
            && self.can_pop_now(args[blocking.keys.start], context)
        {
            return Ok(false);
        }
        // Even its first attempt may have to wait, for a shard or another node.
        let budget = &context.dispatcher.process().budget;
        if !(context.dispatcher.memory.can_keep_command()
            && budget.fits_blocked(blocking.keys.len() * (PLACE_BYTES + Waiter::QUEUE_BYTES)))
            && !args[blocking.keys.clone()]
                .iter()
                .any(|key| exists(key, self.state.database, context) == Some(true))
        {
            return Err(CommandError::OutOfMemory.into());
        }
        // The clock is rounded down, and a timeout must not come early.
        let deadline = (blocking.timeout_ms).map_or(u64::MAX, |ms| context.now().0 + ms + 1);
        let blocked = Blocked {
            spec,
            args: Pending::of(args),
            blocking,
            alarm: (Time(deadline), context.id, 0),
            cluster: None,
            runs: SmallVec::new(),
            has_waited: false,
            is_held_back: false,
            refused_at: Time(deadline).max(context.waits_since().plus_ms(FORWARD_MS_MAX)),
            result: None,
            reply_need: None,
            earlier_writes: self.writes.clone(),
        };
        self.begin(Box::new(blocked), request.form);
        Ok(true)
    }

    /// Whether a key has an element that nobody else can take first. Its shard stays held then, unless memory is full.
    fn can_pop_now(&self, key: &[u8], context: &mut Context<'_, '_>) -> bool {
        let (dispatcher, tokens) = (&*context.dispatcher, &mut *context.tokens);
        if dispatcher.nodes().is_some() || dispatcher.memory.is_full {
            return false;
        }
        let (shard, key) = dispatcher.placement().place(key);
        tokens.try_take(shard)
            && !tokens.shard(shard).has_consumers()
            && tokens
                .shard(shard)
                .cache()
                .peek(&key.in_database(self.state.database), dispatcher.now().time)
                .is_some()
    }
}

/// Whether this node has a key; `None` if its shard is busy.
#[cold]
fn exists(key: &[u8], database: Database, context: &mut Context<'_, '_>) -> Option<bool> {
    let (shard, key) = context.dispatcher.placement().place(key);
    let (key, now) = (key.in_database(database), context.dispatcher.now().time);
    let tokens = &mut *context.tokens;
    tokens
        .try_take(shard)
        .then(|| tokens.shard(shard).cache().peek(&key, now).is_some())
}

/// What follows the word, if a reply says that its command has found nothing.
fn resolved_in(mut reply: &[u8]) -> Option<&[u8]> {
    match next_token(&mut reply)? {
        Token::Status(text) => text.strip_prefix(BLOCKED.as_bytes()),
        _ => None,
    }
}

fn pass_on(id: CommandId, reply: &[u8], form: ReplyForm, context: &mut Context<'_, '_>) {
    context.dispatcher.count(id, Outcome::of(reply));
    append_reply(reply, form, context.output.replies());
    if let (Outcome::Failed, ReplyForm::Resp(_)) = (Outcome::of(reply), form) {
        context.dispatcher.count_error(reply);
    }
}

impl Job for Blocked {
    fn step(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let is_new = !self.has_waited;
        let attempt = match self.attempt_runs(client, form, context) {
            Err(Halt::Wait(Event::Cluster))
                if (!self.has_waited || self.is_held_back) && context.now() >= self.refused_at =>
            {
                Err(CommandError::TryAgain.into())
            }
            Err(Halt::Wait(Event::Element | Event::Cluster | Event::Tick | Event::Replicas))
                if self.has_waited
                    && (context.now() >= self.alarm.0 && !self.is_held_back
                        || client.is_input_over) =>
            {
                self.time_out(client, form, context)
            }
            Err(Halt::Wait(Event::Element))
                if is_new && !context.dispatcher.memory.can_keep_command() =>
            {
                Err(CommandError::OutOfMemory.into())
            }
            attempt => attempt,
        };
        if !matches!(attempt, Err(Halt::Wait(_))) {
            client.registration.set_blocked(false);
        }
        attempt
    }

    fn handle_reply(&mut self, part: usize, reply: Reply) {
        let is_meant = |run: &Run| [State::Sent(part), State::Awaited(part)].contains(&run.state);
        let Some(index) = self.runs.iter().position(is_meant) else {
            return;
        };
        let run = &mut self.runs[index];
        let was_attempt = std::mem::replace(&mut run.state, State::Due) == State::Sent(part);
        if was_attempt {
            if let Reply::Bytes(bytes) = &reply
                && let Some(bytes) = ReplyNeed::bytes_in(bytes)
            {
                return self.reply_need.get_or_insert_default().set(bytes);
            }
            self.reply_need = None;
        }
        match reply {
            Reply::Bytes(bytes) if !was_attempt && bytes == b":0\r\n" => run.state = State::Empty,
            Reply::Bytes(bytes) if resolved_in(&bytes).is_some() => {
                self.resolve(index, resolved_in(&bytes).unwrap_or_default());
            }
            _ if !was_attempt => {}
            Reply::Bytes(bytes) => (run.held, self.result) = (Held::Nowhere, Some(Ok(bytes))),
            Reply::Failed(failure) => self.result = Some(Err(failure)),
            Reply::Returned(_) => self.result = Some(Err(Failure::NotExecuted)),
        }
    }

    fn end(&mut self, dispatcher: &mut Dispatcher<'_>) {
        dispatcher.waits.clear_alarm(&self.alarm);
        for run in &mut self.runs {
            run.leave(self.alarm.1, dispatcher);
        }
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Self>() + 2 * self.args.heap_bytes() + self.blocking.keys.len() * PLACE_BYTES
    }

    fn stage(&self) -> Stage {
        if self.has_waited {
            Stage::Blocked
        } else {
            Stage::Working
        }
    }
}

impl Blocked {
    fn time_out(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        // The commands behind it must not pop for a client that is gone either.
        client.state.is_closing |= client.is_input_over;
        context.reply(self.spec.id, form, |sink| sink.null_array());
        Ok(())
    }

    fn attempt_runs(
        &mut self,
        client: &mut Client,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        if (self.runs.iter()).any(|run| matches!(run.state, State::Sent(_))) {
            return Err(Event::Reply.into());
        }
        match (self.result.take(), client.registration.unblocking()) {
            (Some(Ok(reply)), _) => {
                client.note_foreign_keys(
                    (self.spec, &self.args.args()),
                    false,
                    &context.dispatcher.scripts,
                );
                pass_on(self.spec.id, &reply, form, context);
                return Ok(());
            }
            (Some(Err(Failure::NotExecuted)), _) if client.is_input_over => {
                return self.time_out(client, form, context);
            }
            (Some(Err(Failure::NotExecuted)), _) => return Err(Event::Cluster.into()),
            (Some(Err(failure)), _) => return Err(CommandError::from(failure).into()),
            (None, Some(Unblocking::Error)) => return Err(CommandError::script(UNBLOCKED).into()),
            (None, Some(Unblocking::Timeout)) => return self.time_out(client, form, context),
            (None, None) if self.has_waited && client.is_input_over => {
                return Err(Event::Element.into());
            }
            (None, None) => {}
        }
        if let Some(nodes) = context.dispatcher.nodes_mut().filter(|_| self.has_waited) {
            // The time that it has waited for an element does not count against its parts.
            nodes.note_fresh_input(context.id);
        }
        self.divide(client.mode().is_cluster_aware, context.dispatcher);
        while let Some((_, index)) = self.due_runs().min() {
            match self.attempt_run(client, index, form, context) {
                Err(Halt::Wait(Event::Element)) => {
                    self.resolve(index, std::mem::take(&mut client.resolved).as_bytes());
                }
                Err(Halt::Wait(Event::Replicas)) => {
                    let (args, keys) = (self.args.args(), &self.runs[index].keys);
                    self.is_held_back = self.due_runs().count() > 1
                        || keys.iter().any(|&at| {
                            exists(args[at], client.state.database, context) != Some(false)
                        });
                    self.begin_waiting(client, context);
                    return Err(Event::Replicas.into());
                }
                other => return other,
            }
        }
        self.is_held_back = false;
        self.begin_waiting(client, context);
        self.await_others(context)
    }

    /// The runs that must be attempted: the position of each one's first key that may have something, and its index.
    fn due_runs(&self) -> impl Iterator<Item = (usize, usize)> {
        self.runs
            .iter()
            .zip(0..)
            .filter_map(|(run, index)| Some((run.next_key()?, index)))
    }

    /// From now on its timeout counts, and it takes nothing for a client that has gone.
    fn begin_waiting(&mut self, client: &mut Client, context: &mut Context<'_, '_>) {
        if !std::mem::replace(&mut self.has_waited, true) {
            context.dispatcher.waits.set_alarm(self.alarm);
            client.registration.set_blocked(true);
        }
    }

    fn attempt_run(
        &mut self,
        client: &mut Client,
        index: usize,
        form: ReplyForm,
        context: &mut Context<'_, '_>,
    ) -> Attempt {
        let next_other = self.due_runs().filter(|&(_, other)| other != index).min();
        let (spec, run, mut count) = (self.spec, &mut self.runs[index], itoa::Buffer::new());
        let mut args = self.args.args();
        let Blocking { keys, division, .. } = &self.blocking;
        for (to, &from) in keys.clone().zip(&run.keys) {
            args[to] = args[from];
        }
        args.drain(keys.start + run.keys.len()..keys.end);
        let keys_max = next_other
            .and_then(|(other, _)| run.keys.iter().position(|&own| own > other))
            .filter(|&count| count > 0);
        if *division == Division::Counted {
            args[keys.start - 1] = count.format(run.keys.len()).as_bytes();
        }
        if client.checks.is_restricted {
            client.admit(spec, &args, context)?;
        }
        let chains = &mut Vec::new();
        let request = &mut Request::of(spec, &args, chains, form);
        client.needs_primary = !client
            .confirmed_ranges(request, context.dispatcher)
            .is_empty();
        let place = client.place(request, context.dispatcher);
        client.needs_primary = false;
        let place = place?;
        if spec.is_write() {
            // The earlier attempts have written nothing, so a failover since then has lost nothing.
            client.writes.clone_from(&self.earlier_writes);
            client.record_writes(request, context.dispatcher);
        }
        let Place::Node(node) = place else {
            if place == Place::Several {
                return Err(Event::Cluster.into());
            }
            client
                .waiter
                .insert(run.waiter(context))
                .limit_keys(keys_max.unwrap_or(usize::MAX));
            let attempt = client.execute_paced(request, context);
            client.waiter = None;
            return attempt;
        };
        if spec.is_write() {
            context.require_no_flood()?;
        }
        context.require_room(1)?;
        if let Some(need) = &mut self.reply_need {
            let (budget, now) = (&context.dispatcher.process().budget, context.now());
            match need.reserve(budget, context.tokens, now) {
                Ok(()) => {}
                // It looks again, since another client may have taken those elements.
                Err(denial) if need.note_denied(denial, now) => {}
                Err(Denial::Wait) => return Err(Event::Memory.into()),
                Err(Denial::Refuse) => return Err(CommandError::OutOfMemory.into()),
            }
            self.refused_at = self.refused_at.max(now.plus_ms(FORWARD_MS_MAX));
        }
        let ticket = run.ticket(node, context);
        let command = Subcommand {
            node,
            id: Some(spec.id),
            args: NodeRequest::Blocking {
                ticket,
                keys_max,
                args: &args,
            }
            .encode(),
            may_repeat: spec.may_repeat(&args),
            version: form.version(),
        };
        let part = context.dispatcher.next_part();
        (run.state, client.has_used_links) = (State::Sent(part), true);
        let deadline = self.refused_at.max(context.now().plus_ms(LAST_CHANCE_MS));
        context
            .dispatcher
            .send_part(context.id, part, command, |forward| {
                forward.database = client.state.database;
                forward.is_blocking = true;
                forward.may_get_offer = ReplyNeed::applies_to(spec, &args);
                forward.reply_need = self.reply_need.as_mut().and_then(|need| need.hand_over());
                if !self.has_waited {
                    forward.due_by(deadline);
                }
            });
        Err(Event::Reply.into())
    }

    /// Asks other nodes to tell when their runs are woken.
    fn await_others(&mut self, context: &mut Context<'_, '_>) -> Attempt {
        let ms = self.alarm.0.ms_since(context.now()).min(AWAIT_MS_MAX);
        for run in self.runs.iter_mut().filter(|run| run.state == State::Empty) {
            if let (Held::At(node, ticket), 1..) = (&run.held, ms) {
                let (node, ticket) = (*node, *ticket);
                context.require_room(1).map_err(|_| Event::Element)?;
                let part =
                    context
                        .dispatcher
                        .ask(context.id, node, NodeRequest::Await { ticket, ms });
                run.state = State::Awaited(part.ok_or(Event::Element)?);
            }
        }
        Err(Event::Element.into())
    }

    /// Makes its runs, if the cluster has changed. One that stays the same keeps its places.
    fn divide(&mut self, stays_whole: bool, dispatcher: &mut Dispatcher<'_>) {
        let stays_whole = stays_whole || self.blocking.division == Division::None;
        let cluster = Some(dispatcher.cluster_state());
        if std::mem::replace(&mut self.cluster, cluster) == cluster {
            return;
        }
        let (keys, mut earlier) = (self.blocking.keys.clone(), std::mem::take(&mut self.runs));
        let mut add = |keys: SmallVec<usize, 4>| {
            let same = earlier.iter_mut().find(|run| run.keys == keys);
            let held = same.map_or(Held::Nowhere, |run| {
                std::mem::replace(&mut run.held, Held::Nowhere)
            });
            self.runs.push(Run {
                keys,
                held,
                state: State::Due,
            });
        };
        match dispatcher.view().filter(|_| !stays_whole) {
            None => add(keys.collect()),
            Some(view) => {
                let args = self.args.args();
                let mut owned: Vec<_> = keys
                    .map(|at| {
                        (
                            view.topology().copies(cluster::Range::of(args[at])).primary,
                            at,
                        )
                    })
                    .collect();
                if view.topology().format_level() >= FormatLevel::RECEIPTS {
                    owned.sort_unstable();
                }
                for run in owned.chunk_by(|one, next| one.0 == next.0) {
                    add(run.iter().map(|&(_, at)| at).collect());
                }
            }
        }
        for mut run in earlier {
            run.leave(self.alarm.1, dispatcher);
        }
    }

    /// A run has taken nothing. Its words are the index of a key that has something, or else replace the last arguments.
    fn resolve(&mut self, index: usize, words: &[u8]) {
        let run = &mut self.runs[index];
        run.state = State::Empty;
        if self.blocking.division != Division::None {
            let found = parse_i64(words.trim_ascii())
                .and_then(|index| run.keys.get(usize::try_from(index).ok()?));
            run.state = found.map_or(State::Empty, |&at| State::Found(at));
            return;
        }
        let words = words
            .split(|&byte| byte == b' ')
            .filter(|word| !word.is_empty());
        if let Some(kept @ 1..) = self.args.count().checked_sub(words.clone().count())
            && (self.blocking.keys.end..self.args.count()).contains(&kept)
        {
            let args: Vec<_> = self
                .args
                .args()
                .into_iter()
                .take(kept)
                .chain(words)
                .collect();
            self.args = Pending::of(&args);
        }
    }
}

impl Run {
    fn next_key(&self) -> Option<usize> {
        match (self.state, &self.held) {
            (State::Found(at), _) => Some(at),
            (State::Due, _) => Some(self.keys[0]),
            (_, Held::Here(waiter)) => waiter.is_woken().then_some(self.keys[0]),
            _ => None,
        }
    }

    fn waiter(&mut self, context: &mut Context<'_, '_>) -> Arc<Waiter> {
        if let Held::Here(waiter) = &self.held {
            return Arc::clone(waiter);
        }
        self.leave(context.id, context.dispatcher);
        let waiter = context.dispatcher.new_waiter(context.id, 0);
        self.held = Held::Here(Arc::clone(&waiter));
        waiter
    }

    fn ticket(&mut self, node: NodeId, context: &mut Context<'_, '_>) -> u64 {
        if let Held::At(at, ticket) = self.held
            && at == node
        {
            return ticket;
        }
        self.leave(context.id, context.dispatcher);
        let ticket = context.dispatcher.next_ticket();
        self.held = Held::At(node, ticket);
        ticket
    }

    fn leave(&mut self, connection: ConnectionId, dispatcher: &mut Dispatcher<'_>) {
        match std::mem::replace(&mut self.held, Held::Nowhere) {
            // Without room to send this, the ticket expires.
            Held::At(node, ticket) => {
                _ = dispatcher.ask(connection, node, NodeRequest::Await { ticket, ms: 0 });
            }
            Held::Here(waiter) => dispatcher.cleanups.end_waiter(waiter),
            Held::Nowhere => {}
        }
    }
}
