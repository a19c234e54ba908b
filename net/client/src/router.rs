//! Sends commands to the nodes that the map names, and retries them according to the rules.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::command::{Kind, Request};
use crate::connection::{Connection, PendingReply, Role};
use crate::discovery::Discovery;
use crate::error::{Error, Result};
use crate::hot::HotKeys;
use crate::local_cache::Place;
use crate::nodes::Nodes;
use crate::options::{Options, ReadFrom};
use crate::retry::{Attempts, Decision, Outcome};
use crate::topology::Topology;
use crate::value::Value;
use crate::write_id::Slots;

#[derive(Debug)]
pub(crate) struct Router {
    pub(crate) discovery: Discovery,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) hot: HotKeys,
    pub(crate) slots: Slots,
    pub(crate) options: Arc<Options>,
}

/// An endpoint, and the role of the connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Target {
    address: Arc<str>,
    role: Role,
    /// The generation of the local cache when the map was read.
    generation: u64,
    /// The address comes from the map of a cluster.
    has_map: bool,
}

/// A command of a batch that is not answered yet.
#[derive(Debug)]
struct Call {
    /// Its index in the batch.
    index: usize,
    request: Request,
    attempts: Attempts,
    /// The node that a redirection named.
    named: Option<Arc<str>>,
}

/// A step for some commands of a batch.
#[derive(Debug)]
enum Step {
    /// An attempt with the commands for one node.
    Ask(Target, Vec<Call>),
    Pause(Instant, Vec<Call>),
}

impl Router {
    /// Executes a command within the time-out.
    pub(crate) async fn call(&self, request: &Request) -> Result<Value> {
        if let Some(value) = self.kept(request) {
            // A task that only reads kept values must let the connections read their invalidations.
            consume_budget().await;
            return Ok(value);
        }
        let deadline = Instant::now() + self.options.timeout;
        let mut attempts = Attempts::new(request);
        let mut named = None;
        let result = loop {
            if Instant::now() >= deadline {
                break Err(attempts.end());
            }
            let target = self.target(request, &attempts, named.take(), &self.read_map());
            let outcome = match attempts.must_wait_for(&target.address, target.has_map) {
                true => Outcome::AwaitsFence,
                false => {
                    self.attempt(request, &mut attempts, &target, deadline)
                        .await
                }
            };
            match attempts.decide(outcome, &target.address, &self.options) {
                Decision::Done(result) => break result,
                Decision::Redirect(address) => named = Some(address),
                Decision::Retry(pause) => sleep_until(deadline.min(Instant::now() + pause)).await,
            }
            self.discovery.request();
        };
        self.note_write(request);
        result
    }

    /// Executes commands that don't depend on each other, within the time-out. Returns their results in the
    /// same order.
    ///
    /// The commands for one node are sent in this order on one connection, and those of one slot all go to
    /// the same node. A command that is sent again comes after the others, and does not wait for other nodes.
    /// If this is dropped, nothing more is sent, since it does not use separate tasks.
    pub(crate) async fn call_all(&self, mut requests: Vec<Request>) -> Vec<Result<Value>> {
        let deadline = Instant::now() + self.options.timeout;
        read_what_is_written(&mut requests);
        let kept = |request| self.kept(request).ok_or_else(Error::timed_out);
        let mut results: Vec<Result<Value>> = requests.iter().map(kept).collect();
        let is_asked: Vec<bool> = results.iter().map(Result::is_err).collect();
        consume_budget().await;
        let calls = requests
            .into_iter()
            .enumerate()
            .filter(|(index, _)| is_asked[*index])
            .map(|(index, request)| Call {
                index,
                attempts: Attempts::new(&request),
                request,
                named: None,
            });
        let mut round = Round {
            pending: calls.collect(),
            ..Round::default()
        };
        let mut steps = FuturesUnordered::new();
        loop {
            for (index, result) in round.done.drain(..) {
                results[index] = result;
            }
            if Instant::now() >= deadline {
                for mut call in round.pending.drain(..) {
                    self.note_write(&call.request);
                    results[call.index] = Err(call.attempts.end());
                }
            }
            steps.extend(
                self.plan(round)
                    .into_iter()
                    .map(|step| self.take(step, deadline)),
            );
            match steps.next().await {
                Some(next) => round = next,
                None => return results,
            }
        }
    }

    /// The next steps for the commands that must be sent again.
    fn plan(&self, round: Round) -> Vec<Step> {
        if let Some(until) = round.not_before {
            return vec![Step::Pause(until, round.pending)];
        }
        let map = self.read_map();
        let mut groups: HashMap<Target, Vec<Call>> = HashMap::new();
        for mut call in round.pending {
            let target = self.target(&call.request, &call.attempts, call.named.take(), &map);
            groups.entry(target).or_default().push(call);
        }
        groups
            .into_iter()
            .map(|(target, calls)| Step::Ask(target, calls))
            .collect()
    }

    async fn take(&self, step: Step, deadline: Instant) -> Round {
        match step {
            Step::Ask(target, calls) => self.ask(&target, calls, deadline).await,
            Step::Pause(until, pending) => {
                sleep_until(deadline.min(until)).await;
                Round {
                    pending,
                    ..Round::default()
                }
            }
        }
    }

    async fn ask(&self, target: &Target, calls: Vec<Call>, deadline: Instant) -> Round {
        let mut round = Round::default();
        // All wait together, which keeps their order.
        let must_wait = |call: &Call| call.attempts.must_wait_for(&target.address, target.has_map);
        let connection = match calls.iter().any(must_wait) {
            true => Err(Outcome::AwaitsFence),
            false => {
                let slots: Vec<u16> = calls
                    .iter()
                    .filter_map(|call| call.request.slot())
                    .collect();
                self.connection(target, &slots, deadline).await
            }
        };
        let connection = match connection {
            Ok(connection) => connection,
            Err(outcome) => {
                for call in calls {
                    round.add(call, outcome.clone(), self, target);
                }
                return round;
            }
        };
        let (sender, mut pending) = mpsc::channel(calls.len().max(1));
        let is_inquiring = calls.iter().any(|call| call.attempts.is_inquiring());
        let slots = connection.has_receipts.then_some(&self.slots);
        let send_all = async {
            for mut call in calls {
                if is_inquiring && !call.attempts.is_inquiring() {
                    let _ = sender.try_send((call, None, Err(Outcome::AwaitsFence)));
                    continue;
                }
                let place = self.begin(&call.request, target, &connection);
                let sent = send(
                    &connection,
                    call.attempts.frames(&call.request, slots),
                    deadline,
                )
                .await;
                // The channel has room for all of them, and its receiver lives longer than this.
                let _ = sender.try_send((call, place, sent));
            }
            drop(sender);
        };
        let receive_all = async {
            while let Some((call, place, sent)) = pending.recv().await {
                let outcome = match sent {
                    Ok(reply) => wait(&connection, reply, deadline).await,
                    Err(outcome) => outcome,
                };
                self.fill(place, &outcome);
                round.add(call, outcome, self, target);
            }
        };
        tokio::join!(send_all, receive_all);
        round
    }

    async fn attempt(
        &self,
        request: &Request,
        attempts: &mut Attempts,
        target: &Target,
        deadline: Instant,
    ) -> Outcome {
        let connection = match self
            .connection(target, request.slot().as_slice(), deadline)
            .await
        {
            Ok(connection) => connection,
            Err(outcome) => return outcome,
        };
        let place = self.begin(request, target, &connection);
        let frames = attempts.frames(request, connection.has_receipts.then_some(&self.slots));
        match send(&connection, frames, deadline).await {
            Ok(pending) => {
                let outcome = wait(&connection, pending, deadline).await;
                self.fill(place, &outcome);
                outcome
            }
            Err(outcome) => outcome,
        }
    }

    async fn connection(
        &self,
        target: &Target,
        slots: &[u16],
        deadline: Instant,
    ) -> std::result::Result<Connection, Outcome> {
        let pool = self.nodes.pool(&target.address, target.role);
        match timeout_at(deadline, pool.connection_for(slots)).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(error)) => Err(Outcome::Unreachable(error)),
            Err(_) => Err(Outcome::TimedOut { was_sent: false }),
        }
    }

    /// The map, and the generation of the local cache before it was read.
    fn read_map(&self) -> (u64, Arc<Topology>) {
        let cache = self.options.local_cache.as_ref();
        let generation = cache.map_or(0, |cache| cache.generation());
        (generation, self.discovery.map())
    }

    /// The node for a command. A copy or a replica is tried only once; if that fails, the primary is used.
    fn target(
        &self,
        request: &Request,
        attempts: &Attempts,
        named: Option<Arc<str>>,
        (generation, map): &(u64, Arc<Topology>),
    ) -> Target {
        let to = |address: Arc<str>, role| Target {
            address,
            role,
            generation: *generation,
            has_map: map.epoch() > 0,
        };
        let any_node = || map.any_node().cloned().unwrap_or_else(|| "".into());
        let Some((slot, key)) = request.slot().zip(request.key.as_deref()) else {
            return to(any_node(), Role::Plain);
        };
        let is_kept = self.options.local_cache.is_some() && request.may_be_kept();
        let at_owner = match is_kept {
            true => Role::Tracking,
            false => Role::Routed,
        };
        if let Some(address) = attempts.only_node().or(named) {
            return to(address, at_owner);
        }
        let is_new_read = request.may_be_old() && attempts.is_first() && !is_kept;
        let zone = self.options.zone.as_deref().filter(|_| is_new_read);
        let is_near = |address: &&Arc<str>| zone.is_some_and(|zone| map.is_in_zone(address, zone));
        let any_near = |all: &[Arc<str>]| {
            fastrand::choice(Vec::from_iter(all.iter().filter(is_near))).cloned()
        };
        let has_others = map.nodes().len() > 1;
        if is_new_read && has_others && request.is_get() && self.hot.may_be_read_anywhere(key) {
            return to(any_near(map.nodes()).unwrap_or_else(any_node), Role::Plain);
        }
        let Some(holders) = map.holders(slot) else {
            return to(any_node(), at_owner);
        };
        if is_near(&&holders.primary) {
            return to(Arc::clone(&holders.primary), at_owner);
        } else if let Some(address) = any_near(&holders.replicas) {
            return to(address, Role::Replica);
        }
        let replica = match self.options.read_from {
            ReadFrom::Replica if is_new_read => fastrand::choice(holders.replicas.iter()),
            ReadFrom::Any if is_new_read => holders
                .replicas
                .get(fastrand::usize(..=holders.replicas.len())),
            _ => None,
        };
        match replica {
            Some(address) => to(Arc::clone(address), Role::Replica),
            None => to(Arc::clone(&holders.primary), at_owner),
        }
    }

    /// The locally kept reply to a command, if there is one.
    fn kept(&self, request: &Request) -> Option<Value> {
        let cache = self.options.local_cache.as_ref()?;
        cache.get(request.key.as_deref().filter(|_| request.may_be_kept())?)
    }

    /// Creates an entry for the reply to a command that is about to be sent, if the reply can be kept.
    fn begin(&self, request: &Request, target: &Target, connection: &Connection) -> Option<Place> {
        let cache = self.options.local_cache.as_ref()?;
        let (key, connection) = (request.key.as_deref()?, connection.tracked_as?);
        cache.begin(key, connection, target.generation)
    }

    fn fill(&self, place: Option<Place>, outcome: &Outcome) {
        if let (Some(place), Outcome::Answered(value)) = (place, outcome) {
            let cache = self.options.local_cache.iter();
            cache.for_each(|cache| cache.fill(&place, value));
        }
    }

    fn note_write(&self, request: &Request) {
        if let (Some(key), Kind::IdempotentWrite | Kind::Write) = (&request.key, request.kind) {
            self.hot.mark_written(key);
            let cache = self.options.local_cache.iter();
            cache.for_each(|cache| cache.remove(key));
        } else if let Some(cache) = &self.options.local_cache
            && request.key.is_none()
            && request.changes_any_key()
        {
            cache.clear();
        }
    }
}

/// If a batch both reads and writes a key, the read must be answered by the same node and on the same
/// connection as the write. This compares slots, which all keys of a command share.
fn read_what_is_written(requests: &mut [Request]) {
    let writes = requests.iter().filter(|request| request.kind != Kind::Read);
    let written: HashSet<u16> = writes.filter_map(Request::slot).collect();
    if written.is_empty() {
        return;
    }
    for request in requests {
        if request.slot().is_some_and(|slot| written.contains(&slot)) {
            request.read_at_primary();
        }
    }
}

async fn send(
    connection: &Connection,
    (prefix, frame): (Option<Bytes>, Bytes),
    deadline: Instant,
) -> std::result::Result<PendingReply, Outcome> {
    let unsent = Outcome::TimedOut { was_sent: false };
    // If the queue has room, a request would be sent even though the deadline has passed.
    if Instant::now() >= deadline {
        return Err(unsent);
    }
    match timeout_at(deadline, connection.send_behind(prefix, frame)).await {
        Ok(sent) => sent.map_err(|lost| Outcome::Lost(lost, connection.fence.clone())),
        Err(_) => Err(unsent),
    }
}

async fn wait(connection: &Connection, mut pending: PendingReply, deadline: Instant) -> Outcome {
    match timeout_at(deadline, pending.wait()).await {
        Ok(Ok(value)) => Outcome::Answered(value),
        Ok(Err(lost)) => Outcome::Lost(lost, connection.fence.clone()),
        Err(_) => Outcome::TimedOut {
            was_sent: pending.cancel(),
        },
    }
}

/// The results of one attempt with several commands, in their order.
#[derive(Debug, Default)]
struct Round {
    done: Vec<(usize, Result<Value>)>,
    pending: Vec<Call>,
    /// When to continue, if not at once.
    not_before: Option<Instant>,
}

impl Round {
    fn add(&mut self, mut call: Call, outcome: Outcome, router: &Router, target: &Target) {
        match call
            .attempts
            .decide(outcome, &target.address, &router.options)
        {
            Decision::Done(result) => {
                router.note_write(&call.request);
                self.done.push((call.index, result));
            }
            Decision::Redirect(address) => {
                call.named = Some(address);
                self.add_pending(call, router);
            }
            Decision::Retry(pause) => {
                self.not_before = self.not_before.max(Some(Instant::now() + pause));
                self.add_pending(call, router);
            }
        }
    }

    fn add_pending(&mut self, call: Call, router: &Router) {
        router.discovery.request();
        self.pending.push(call);
    }
}
