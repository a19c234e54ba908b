//! Whoever sends requests, and what the path keeps for it.

use std::net::SocketAddr;
use std::sync::Arc;

use fulmar_cluster::Epoch;
use fulmar_commands::Transaction;
use fulmar_commands::acl::User;
use fulmar_commands::table::CommandId;
use fulmar_shard::{Database, Input, Now, Transit, Waiter};

use super::jobs::news::News;
use super::rates::Meter;
use super::submit::RunningJob;
use super::tracked::ForeignReads;
use super::writes::Writes;
use super::{Context, Stage};
use crate::admin::authenticate_by_certificate;
use crate::admin::sentinel::is_sentinel_for;
use crate::client::registry::{Entry, Registration};
use crate::client::service::Service;
use crate::client::state::{ClientState, Login};
use crate::client::tracking::Tracking;
use crate::cluster::map::endpoint::Endpoint;
use crate::cluster::route::ClientMode;
use crate::dispatch::Dispatcher;
use crate::dispatch::confirmations::ConfirmedRanges;
use crate::dispatch::halt::Attempt;
use crate::dispatch::held_shards::HeldShards;
use crate::dispatch::receipts::DueReceipt;
use crate::dispatch::replica_room::Stored;
use crate::forward::reply_need::Pipelining;
use crate::forward::reply_window::ReplyWindow;
use crate::host::Socket;
use crate::host::socket::ClientAddress;
use crate::hot::order::HotOrder;
use crate::shards::token::Tokens;
use crate::wire::output::Output;

/// Where requests come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A client that is listed: of RESP, or of memcached.
    Resp,
    /// The same while the server is full: only commands about the server are allowed.
    Operator,
    /// The rights of each request were checked before its body was read.
    Http,
    /// Another node, which has checked the rights, and had the topology of this epoch.
    Node { epoch: Epoch, is_local: bool },
    /// This node has forwarded them, and has got their keys since.
    Returned,
}

impl Origin {
    /// Whether a request may take several steps. Others share their client with those of other connections.
    #[inline]
    pub(super) fn can_wait(self) -> bool {
        matches!(self, Self::Resp | Self::Operator | Self::Http)
    }

    pub(super) fn is_resp(self) -> bool {
        matches!(self, Self::Resp | Self::Operator)
    }
}

/// The checks that a client's requests need. They are worked out when users, pauses or monitors change, not for each request.
#[derive(Default)]
pub(super) struct Checks {
    /// Requests must be [admitted](Client::admit): for one of the reasons below, or by the client's mode.
    pub(super) is_restricted: bool,
    /// The client's user may not do everything.
    pub(super) is_limited: bool,
    /// Its user may do only so much in a second.
    pub(super) has_rates: bool,
    /// Some commands are paused.
    pub(super) is_paused: bool,
    /// See [`Client::give_up_pops`].
    pub(super) has_given_up: bool,
    /// There are clients that use MONITOR.
    pub(super) is_monitored: bool,
    /// Its cluster has a sole primary.
    pub(super) is_whole: bool,
    /// The cluster has been spread since the client selected its database.
    pub(super) has_lost_database: bool,
}

/// The sender of requests.
pub(crate) struct Client {
    pub(crate) state: Box<ClientState>,
    pub(crate) registration: Registration,
    pub(super) origin: Origin,
    pub(crate) transaction: Transaction,
    /// The request that is not done yet.
    pub(super) waiting: Option<RunningJob>,
    pub(crate) transit: Transit,
    /// Its writes, in a cluster.
    pub(super) writes: Option<Box<Writes>>,
    /// What other nodes must learn before it gets its reply.
    pub(super) news: Vec<News>,
    pub(super) foreign_reads: Option<Box<ForeignReads>>,
    /// The version of the users when its own was last looked up.
    users_generation: u64,
    pub(super) checks: Checks,
    pub(super) meter: Meter,
    /// Set while a write with an id is executed. One that ends later takes it along.
    pub(super) receipt: Option<Box<DueReceipt>>,
    /// The same for a request whose reply may need [confirmation](super::confirmed).
    pub(super) confirmed: Option<ConfirmedRanges>,
    /// What that request stores, once its replicas have room for it.
    pub(super) stored: Option<Stored>,
    /// Set while such a request is placed.
    pub(super) needs_primary: bool,
    /// A [long reply](super::jobs::long_reply) to its present command was given up.
    pub(crate) reads_at_once: bool,
    /// How often its present command was [split](super::jobs::split) or has used copies, and was aborted.
    pub(crate) aborts_count: u8,
    /// Changes whenever a request ends that has had to wait.
    pub(crate) wait_number: u16,
    pub(super) hot_order: HotOrder,
    /// Set while a command is executed that may wait for an element.
    pub(crate) waiter: Option<Arc<Waiter>>,
    /// What that command has left with [`Steps::Blocked`](fulmar_shard::Steps).
    pub(crate) resolved: Box<str>,
    /// It must stay on its core: another one's links could overtake its messages.
    pub(crate) has_used_links: bool,
    /// Its last script or transaction was suspended. The next may be as long, even with another text. `None` before its first.
    pub(super) was_long: Option<bool>,
    /// Its command has turned out to be long, and waits for its turn to begin.
    pub(super) awaits_long: bool,
    /// Its input is known to end with its present command.
    pub(crate) is_last_command: bool,
    /// Whether it is likely to send its next command without waiting for a reply.
    pub(crate) pipelining: Pipelining,
    pub(crate) reply_window: ReplyWindow,
    /// It has closed its sending side.
    pub(crate) has_closed: bool,
    /// It has done so, or the node is stopping.
    pub(crate) is_input_over: bool,
}

impl Client {
    /// A client of RESP or of memcached, which is listed from now on.
    pub(crate) fn connected(
        socket: &dyn Socket,
        service: Service,
        dispatcher: &Dispatcher<'_>,
    ) -> Self {
        let process = dispatcher.process();
        let users_generation = process.access.generation();
        let user = Arc::clone(process.access.users().default_user());
        let (mut state, registration) =
            (process.clients).register(socket.address(), user, dispatcher.now());
        state.endpoint = match service {
            Service::Replica => Endpoint::Replica,
            Service::Core => Endpoint::Core(dispatcher.own_shard()),
            _ => Endpoint::Primary,
        };
        state.is_cluster_client = matches!(service, Service::ClusterClient | Service::Core);
        state.is_at_sentinel = is_sentinel_for(&state, process);
        state.is_at_open_sentinel = process.config.is_sentinel_open && state.is_at_sentinel;
        registration.publish_client(&state);
        let origin = match service {
            Service::Operator => Origin::Operator,
            _ => Origin::Resp,
        };
        let mut client = Self::new(origin, state, registration, users_generation);
        client.restrict(dispatcher);
        client
    }

    /// A client that is not listed, and whose rights are checked elsewhere.
    pub(crate) fn unlisted(origin: Origin, dispatcher: &Dispatcher<'_>) -> Self {
        let (access, now) = (&dispatcher.process().access, dispatcher.now());
        let nobody = SocketAddr::from(([0, 0, 0, 0], 0));
        let address = ClientAddress::Tcp {
            remote: nobody,
            local: nobody,
        };
        let state = ClientState::new(0, address, Arc::clone(access.users().default_user()), now);
        let registration = Arc::new(Entry::new(state.clone(), now));
        let mut client = Self::new(origin, state, registration, access.generation());
        client.restrict(dispatcher);
        client
    }

    fn new(
        origin: Origin,
        state: ClientState,
        registration: Registration,
        users_generation: u64,
    ) -> Self {
        Self {
            state: Box::new(state),
            registration,
            origin,
            transaction: Transaction::default(),
            waiting: None,
            transit: Transit::default(),
            writes: None,
            news: Vec::new(),
            foreign_reads: None,
            users_generation,
            checks: Checks::default(),
            meter: Meter::default(),
            receipt: None,
            confirmed: None,
            stored: None,
            needs_primary: false,
            reads_at_once: false,
            aborts_count: 0,
            wait_number: 0,
            hot_order: HotOrder::default(),
            waiter: None,
            resolved: Box::default(),
            has_used_links: false,
            was_long: None,
            awaits_long: false,
            is_last_command: false,
            pipelining: Pipelining::No,
            reply_window: ReplyWindow::default(),
            has_closed: false,
            is_input_over: false,
        }
    }

    /// Stands for the client of a forwarded command. The rights of `user` limit its scripts.
    #[inline]
    pub(crate) fn stand_in(
        &mut self,
        origin: Origin,
        reads_replicas: bool,
        user: Option<Arc<User>>,
    ) {
        (self.origin, self.state.is_readonly, self.checks.is_limited) =
            (origin, reads_replicas, user.is_some());
        if let Some(user) = user {
            self.state.user = user;
        }
    }

    #[inline]
    pub(super) fn mode(&self) -> ClientMode {
        let is_at_replica = self.state.endpoint == Endpoint::Replica;
        ClientMode {
            is_cluster_aware: self.state.is_cluster_client
                || is_at_replica && !self.checks.is_whole,
            reads_replicas: self.state.reads_replicas() && !self.needs_primary,
            is_at_replica: is_at_replica && !self.needs_primary,
        }
    }

    /// The endpoint whose keys its commands on all keys mean.
    pub(super) fn endpoint(&self) -> Endpoint {
        match self.mode().is_cluster_aware || self.is_read_only() {
            true => self.state.endpoint,
            false => Endpoint::Primary,
        }
    }

    /// Whether it takes this node for a replica of Redis.
    pub(super) fn is_read_only(&self) -> bool {
        self.state.endpoint == Endpoint::Replica && self.state.sees_one_server(self.checks.is_whole)
    }

    /// The held shards as this client sees them: in its database, and through its endpoint.
    pub(super) fn shards<'t, 'n>(
        &self,
        tokens: &'t mut Tokens<'n>,
        dispatcher: &Dispatcher<'n>,
    ) -> HeldShards<'t, 'n> {
        let mut shards = dispatcher.shards(tokens, None);
        (shards.database, shards.endpoint) = (self.state.database, self.endpoint());
        shards
    }

    /// Its state, if its user may not do everything.
    #[inline]
    pub(super) fn limited(&self) -> Option<&ClientState> {
        self.checks.is_limited.then_some(&self.state)
    }

    // --- rights ---

    /// Applies changes of users, pauses and monitors; false if its connection must be closed.
    #[inline]
    pub(crate) fn renew(&mut self, dispatcher: &Dispatcher<'_>) -> bool {
        dispatcher.process().access.generation() == self.users_generation
            || self.look_up_user(dispatcher)
    }

    #[cold]
    fn look_up_user(&mut self, dispatcher: &Dispatcher<'_>) -> bool {
        let access = &dispatcher.process().access;
        let generation = access.generation();
        // In a spread cluster it would read a part of the keys, or write to another database than it means.
        if self.checks.is_whole
            && !dispatcher.process().is_whole()
            && (self.is_read_only()
                || self.transaction.any_queued(|spec, args| {
                    spec.id == CommandId::SELECT && args.last() != Some(&&b"0"[..])
                }))
        {
            return false;
        }
        if self.origin.is_resp() {
            let users = access.users();
            let Some(user) = self.registration.renewed(&self.state.user, &users) else {
                return false;
            };
            // It was let in only because this node had yet to learn the cluster's password.
            let connected_ms = dispatcher.now().unix_ms_at(self.state.created);
            if self.state.login != Login::Proven
                && !user.is_open()
                && access.was_closed_before(connected_ms)
            {
                if self.state.is_subscriber() && !self.state.is_at_open_sentinel
                    || self.state.is_monitor
                {
                    return false;
                }
                self.state.login = Login::Required;
            }
            self.state.login = self.state.login.max(Login::of_new_client(user));
            self.renew_user(user);
        } else if self.checks.has_rates
            && let Some(user) = access.users().get(self.state.user.name())
        {
            self.renew_user(user);
        }
        self.users_generation = generation;
        self.restrict(dispatcher);
        true
    }

    /// Takes over what a long transaction has made of a copy of its state.
    pub(super) fn adopt(&mut self, state: &ClientState, dispatcher: &Dispatcher<'_>) {
        if state.tracking.is_on() && !self.state.tracking.is_on() {
            // It has missed the transaction's reads.
            dispatcher.process().tracking.invalidate(state.id, None);
        }
        let was_closing = std::mem::replace(&mut *self.state, state.clone()).is_closing;
        // The copy's user may be outdated.
        self.state.is_closing |= !self.look_up_user(dispatcher) || was_closing;
    }

    /// Makes it the user of this name; false if there is none.
    pub(crate) fn take_certified(&mut self, name: &str, dispatcher: &Dispatcher<'_>) -> bool {
        let is_known = authenticate_by_certificate(
            name,
            &mut self.state,
            dispatcher.process(),
            dispatcher.now(),
        );
        self.registration.publish_client(&self.state);
        self.restrict(dispatcher);
        is_known
    }

    /// Updates the flags that tell whether its requests need further checks.
    pub(super) fn restrict(&mut self, dispatcher: &Dispatcher<'_>) {
        let (process, state) = (dispatcher.process(), &self.state);
        self.checks.is_paused = self.origin.can_wait()
            && (process.clients.paused(dispatcher.now()).is_some()
                || process.snapshots.is_loading());
        if self.origin.is_resp() {
            self.checks.is_monitored = process.monitors.are_some();
            self.checks.is_limited = !state.is_authenticated() || !state.user.may_do_everything();
        }
        self.checks.is_whole = process.is_whole();
        self.checks.has_lost_database =
            state.database != Database::FIRST && process.databases().is_spread;
        self.checks.has_rates = self.origin.can_wait() && state.user.has_rates();
        self.checks.is_restricted = self.checks.is_paused
            || self.checks.has_given_up
            || self.checks.has_rates
            || self.checks.has_lost_database
            || self.is_read_only()
            || self.origin == Origin::Operator
            || self.origin == Origin::Resp
                && (self.checks.is_monitored
                    || self.checks.is_limited
                    || state.is_only_subscriber());
    }

    // --- its connection ---

    /// Appends about `bytes_max` of the messages for it to the replies.
    pub(crate) fn take_pushes(&self, output: &mut Output, bytes_max: usize) {
        let before = output.pushed_bytes();
        (self.registration.mailbox).deliver(output, self.state.version(), bytes_max);
        self.exempt_pushes(output.pushed_bytes() - before);
    }

    /// Whether it has messages that can be appended now, since no reply is incomplete.
    pub(crate) fn has_pushes(&self) -> bool {
        self.registration.mailbox.has_some() && self.stage() != Some(Stage::Replying)
    }

    /// Updates what CLIENT LIST shows of its last command and its transaction.
    #[inline]
    pub(crate) fn publish_activity(&self, now: Now) {
        self.registration.mark_active(now, self.state.last_command);
        let queued = (self.transaction.is_open()).then(|| self.transaction.commands_count());
        (self.registration).publish_transaction(queued, self.transaction.watches_count());
    }

    pub(crate) fn has_news(&self) -> bool {
        !self.news.is_empty()
    }

    /// Whether it has something to do without new input.
    #[inline]
    pub(crate) fn has_pending(&self) -> bool {
        self.waiting.is_some() || self.foreign_reads.is_some() || self.transit.is_waiting()
    }

    /// Makes room for `bytes` more of a long command.
    #[cold]
    pub(crate) fn make_room(&mut self, bytes: usize, context: &mut Context<'_, '_>) -> Attempt {
        context.make_room(Input::Command, bytes, &mut self.transit)
    }

    /// Whether it has no memory to account for.
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_none()
            && self.transit.is_empty()
            && self.transaction.is_unused()
            && self.state.heap_bytes() == 0
    }

    /// What it has sent of commands that are not executed yet, in buffers and in shards.
    #[inline]
    pub(crate) fn arriving_bytes(&self) -> usize {
        let waiting = match self.stage() {
            Some(Stage::Unstarted { input_bytes, .. }) => input_bytes,
            _ => 0,
        };
        waiting
            + if self.transaction.is_open() {
                self.transaction.heap_bytes() + self.transaction.staged_bytes()
            } else {
                0
            }
    }

    /// Its memory outside of the shards.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        self.state.heap_bytes()
            + self.transaction.heap_bytes()
            + self
                .waiting
                .as_ref()
                .map_or(0, |waiting| waiting.job.heap_bytes())
    }

    /// Releases what it has in shards and registers.
    pub(crate) fn close(&mut self, dispatcher: &mut Dispatcher<'_>) {
        let process = dispatcher.process();
        dispatcher
            .cleanups
            .end_transaction(self.transaction.abandon());
        self.end_waiting(dispatcher);
        if self.state.is_subscriber() {
            dispatcher.cleanups.end_subscriptions(&self.registration);
        }
        if self.state.is_monitor {
            process.monitors.remove(&self.registration);
            process.access.renew();
        }
        if self.state.tracking.is_on() {
            (process.tracking).set(&self.registration, &Tracking::default(), None);
        }
        self.registration.mailbox.close();
        process.clients.unregister(self.state.id);
    }
}
