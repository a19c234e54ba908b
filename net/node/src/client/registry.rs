//! The connected RESP clients of all cores, for CLIENT LIST, and the number of all connections.
//!
//! Each connection owns its state. The register has a copy that is updated when the client changes its
//! settings, and some atomics that are updated with its activity. Locks are taken when a client connects,
//! disconnects, changes its settings, or lists the others, but never per command.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_cluster::ShardIndex;
use fulmar_commands::acl::{User, Users};
use fulmar_commands::table::{COMMANDS, CommandId};
use fulmar_engine::Time;
use fulmar_protocol::resp::RespVersion;
use fulmar_shard::Now;

use super::pushes::{Mailbox, Push, Pushes};
use super::service::Service;
use super::state::ClientState;
use super::subscriptions::Names;
use crate::cluster::map::endpoint::Endpoint;
use crate::config::Config;
use crate::host::socket::ClientAddress;
use crate::locks::lock;

/// The shortest time between two messages about wrong passwords in the log.
const REFUSED_MS_MIN: u64 = 1_000;
/// HTTP connections beyond `maxclients`, for health checks: if these got no answer, the server might be
/// restarted and lose its data.
const PAGES_MAX: usize = 16;
/// RESP connections from this machine beyond `maxclients`, for an operator.
const OPERATORS_MAX: usize = 1;

const BLOCKED: u8 = 1;

/// How CLIENT UNBLOCK ends a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unblocking {
    Timeout = 2,
    Error,
}

/// The register of clients.
pub(crate) struct Clients {
    count: AtomicUsize,
    /// The number of connections beyond `count_max`.
    pages: AtomicUsize,
    operators: AtomicUsize,
    count_max: AtomicU32,
    timeout_seconds: AtomicU32,
    next_id: AtomicU64,
    next_ticket: AtomicU64,
    blocked: AtomicU64,
    /// When a wrong password was last logged.
    refused_ms: AtomicU64,
    entries: Mutex<BTreeMap<u64, Registration>>,
    /// Until when the clients' commands are paused. The lowest bit says that only their writes are.
    pause: AtomicU64,
}

/// A client's entry, which its connection shares.
pub(crate) type Registration = Arc<Entry>;

/// A client in the register. The fields that each request reads come first, so that they share a cache line.
#[repr(C)]
pub(crate) struct Entry {
    last_active: AtomicU64,
    /// The number of commands queued in its transaction, plus 1; 0: no transaction is open.
    queued: AtomicUsize,
    watched_keys: AtomicUsize,
    /// An index into the command table, or beyond it.
    last_command: AtomicUsize,
    /// It is being served, or had unfinished commands when it was last served.
    is_busy: AtomicBool,
    /// Messages to this client from other connections.
    pub(crate) mailbox: Mailbox,
    /// Bytes received but not yet executed, and bytes of replies not yet sent.
    input_bytes: AtomicUsize,
    output_bytes: AtomicUsize,
    /// The client that gets its invalidation messages has disconnected.
    is_redirect_broken: AtomicBool,
    /// Its connection must be closed.
    is_killed: AtomicBool,
    /// 0 unless it waits for an element; then [`BLOCKED`], or an [`Unblocking`] once it is to stop.
    blocking: AtomicU8,
    /// It is no cluster client.
    is_plain: AtomicBool,
    is_sentinel_guest: AtomicBool,
    /// The number of its [`Endpoint`].
    endpoint: AtomicU32,
    /// The client's id.
    pub(crate) id: u64,
    state: Mutex<ClientState>,
    /// Its subscriptions.
    pub(crate) names: Mutex<Names>,
}

impl Clients {
    pub(crate) fn new(config: &Config) -> Self {
        let count_max = u32::try_from(config.clients_max).unwrap_or(u32::MAX);
        Self {
            count: AtomicUsize::new(0),
            pages: AtomicUsize::new(0),
            operators: AtomicUsize::new(0),
            count_max: AtomicU32::new(count_max),
            timeout_seconds: AtomicU32::new(0),
            next_id: AtomicU64::new(1),
            next_ticket: AtomicU64::new(1),
            blocked: AtomicU64::new(0),
            refused_ms: AtomicU64::new(0),
            entries: Mutex::default(),
            pause: AtomicU64::new(0),
        }
    }

    // --- how many there are ---

    /// Counts another connection, unless the limit is reached.
    pub(crate) fn try_enter(&self, service: Service) -> bool {
        let (count, max) = self.places(service);
        let enters = count.fetch_add(1, Ordering::Relaxed) < max;
        if !enters {
            self.leave(service);
        }
        enters
    }

    pub(crate) fn leave(&self, service: Service) {
        self.places(service).0.fetch_sub(1, Ordering::Relaxed);
    }

    /// The number of connections of this kind, and the limit.
    fn places(&self, service: Service) -> (&AtomicUsize, usize) {
        match service {
            Service::Pages => (&self.pages, PAGES_MAX),
            Service::Operator => (&self.operators, OPERATORS_MAX),
            _ => (&self.count, self.count_max() as usize),
        }
    }

    pub(crate) fn count(&self) -> usize {
        let counts = [&self.count, &self.pages, &self.operators];
        let counts = counts.map(|count| count.load(Ordering::Relaxed));
        counts.iter().sum()
    }

    /// A client begins or ceases to wait for an element, for replicas, or for the end of a pause.
    pub(crate) fn set_blocked(&self, is_blocked: bool) {
        match is_blocked {
            true => self.blocked.fetch_add(1, Ordering::Relaxed),
            false => self.blocked.fetch_sub(1, Ordering::Relaxed),
        };
    }

    pub(crate) fn next_ticket(&self) -> u64 {
        self.next_ticket.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn blocked_count(&self) -> u64 {
        self.blocked.load(Ordering::Relaxed)
    }

    pub(crate) fn count_max(&self) -> u32 {
        self.count_max.load(Ordering::Relaxed)
    }

    /// Changes `maxclients`. The limit of open files must allow it.
    pub(crate) fn set_count_max(&self, count_max: u32) {
        self.count_max.store(count_max, Ordering::Relaxed);
    }

    /// Seconds after which an idle client is disconnected; 0: never.
    pub(crate) fn timeout_seconds(&self) -> u32 {
        self.timeout_seconds.load(Ordering::Relaxed)
    }

    pub(crate) fn set_timeout_seconds(&self, seconds: u32) {
        self.timeout_seconds.store(seconds, Ordering::Relaxed);
    }

    // --- identity ---

    /// Logs that a client gave a wrong password, but not every time.
    pub(crate) fn log_wrong_password(&self, client: &ClientState, now: Now) {
        let (now_ms, before) = (now.time.0, self.refused_ms.load(Ordering::Relaxed));
        if before > 0 && now_ms < before + REFUSED_MS_MIN {
            return;
        }
        self.refused_ms.store(now_ms, Ordering::Relaxed);
        tracing::warn!(client = %client.address, "authentication failed: a client sent a wrong password");
    }

    /// Adds a client, and returns its state with a new id.
    pub(crate) fn register(
        &self,
        address: ClientAddress,
        user: Arc<User>,
        now: Now,
    ) -> (ClientState, Registration) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let state = ClientState::new(id, address, user, now);
        let registration = Arc::new(Entry::new(state.clone(), now));
        lock(&self.entries).insert(id, Arc::clone(&registration));
        (state, registration)
    }

    /// The entry of a connected client.
    pub(crate) fn get(&self, id: u64) -> Option<Registration> {
        lock(&self.entries).get(&id).cloned()
    }

    pub(crate) fn unregister(&self, id: u64) {
        lock(&self.entries).remove(&id);
    }

    /// Marks the clients whose connections must be closed; returns their number.
    pub(crate) fn kill(&self, is_meant: &dyn Fn(&ClientState) -> bool) -> usize {
        let entries = self.entries();
        let meant = entries.iter().filter(|entry| is_meant(&entry.state()));
        let new = meant.filter(|entry| !entry.is_killed.swap(true, Ordering::Relaxed));
        new.count()
    }

    /// The same for the clients that have lost their user, or the right to a subscription.
    /// The users' generation must have changed, so that no killed client begins another command.
    pub(crate) fn kill_revoked(&self, users: &Users) {
        let entries: Vec<_> = lock(&self.entries).values().cloned().collect();
        for entry in entries {
            let user = Arc::clone(&lock(&entry.state).user);
            if entry.renewed(&user, users).is_none() {
                entry.is_killed.store(true, Ordering::Relaxed);
                // It is busy once more while its core closes it, and must not be listed again then.
                if !entry.is_busy.load(Ordering::Relaxed) {
                    self.unregister(entry.id);
                }
            }
        }
    }

    /// All clients by rising id, except for killed ones of which no command can be executed any more.
    fn entries(&self) -> Vec<Registration> {
        let entries = lock(&self.entries);
        entries
            .values()
            .filter(|entry| !entry.is_killed() || entry.is_busy.load(Ordering::Relaxed))
            .cloned()
            .collect()
    }

    pub(crate) fn pause(&self, until: Option<(Time, bool)>) {
        let encode = |(until, only_writes): (Time, bool)| {
            until.0.min(u64::MAX >> 1) << 1 | u64::from(only_writes)
        };
        self.pause.store(until.map_or(0, encode), Ordering::SeqCst);
    }

    /// Until when commands are paused, or only writes if the flag is set.
    #[inline]
    pub(crate) fn paused(&self, now: Now) -> Option<(Time, bool)> {
        let pause = self.pause.load(Ordering::SeqCst);
        (now.time.0 < pause >> 1).then_some((Time(pause >> 1), pause & 1 == 1))
    }

    /// Calls `visit` with each client, by rising id.
    pub(crate) fn visit(&self, visit: &mut dyn FnMut(&ClientState)) {
        for entry in self.entries() {
            visit(&entry.state());
        }
    }
}

impl Entry {
    pub(crate) fn new(state: ClientState, now: Now) -> Self {
        Self {
            last_active: AtomicU64::new(now.time.0),
            queued: AtomicUsize::new(0),
            watched_keys: AtomicUsize::new(0),
            last_command: AtomicUsize::new(usize::MAX),
            is_busy: AtomicBool::new(false),
            mailbox: Mailbox::default(),
            input_bytes: AtomicUsize::new(0),
            output_bytes: AtomicUsize::new(0),
            is_redirect_broken: AtomicBool::new(false),
            is_killed: AtomicBool::new(false),
            blocking: AtomicU8::new(0),
            is_plain: AtomicBool::new(true),
            is_sentinel_guest: AtomicBool::new(false),
            endpoint: AtomicU32::new(Endpoint::Primary.number()),
            id: state.id,
            state: Mutex::new(state),
            names: Mutex::default(),
        }
    }

    /// Notes that the client has just sent something.
    #[inline]
    pub(crate) fn mark_active(&self, now: Now, last_command: Option<CommandId>) {
        self.last_active.store(now.time.0, Ordering::Relaxed);
        if let Some(id) = last_command {
            self.last_command.store(id.index(), Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Ordering::Relaxed);
    }

    /// Updates the number of bytes that wait in the connection.
    pub(crate) fn set_buffered_bytes(&self, input_bytes: usize, output_bytes: usize) {
        self.input_bytes.store(input_bytes, Ordering::Relaxed);
        self.output_bytes.store(output_bytes, Ordering::Relaxed);
    }

    /// Updates the state of its transaction. `queued` is the number of commands if one is open.
    #[inline]
    pub(crate) fn publish_transaction(&self, queued: Option<usize>, watched_keys: usize) {
        let queued = queued.map_or(0, |count| count + 1);
        self.queued.store(queued, Ordering::Relaxed);
        self.watched_keys.store(watched_keys, Ordering::Relaxed);
    }

    pub(crate) fn set_redirect_broken(&self, is_broken: bool) {
        (self.is_redirect_broken).store(is_broken, Ordering::Relaxed);
    }

    /// The client's version of RESP.
    pub(crate) fn version(&self) -> RespVersion {
        lock(&self.state).version()
    }

    /// Sends a message, unless the client could take it for a reply. With RESP2 only a subscriber can tell
    /// them apart, and only if messages of this kind are sent to subscribers at all.
    pub(crate) fn push(&self, pushes: &Pushes, push: Push, is_for_subscribers: bool) {
        // Both locks are held until the message is in the mailbox: a change of either applies only to later
        // messages.
        let names = lock(&self.names);
        let state = lock(&self.state);
        if state.version() == RespVersion::Resp3 || is_for_subscribers && !names.is_empty() {
            pushes.send(&self.mailbox, push);
        }
    }

    pub(crate) fn set_blocked(&self, is_blocked: bool) {
        self.blocking.store(is_blocked.into(), Ordering::Relaxed);
    }

    /// Whether it waits for an element.
    pub(crate) fn is_blocked(&self) -> bool {
        self.blocking.load(Ordering::Relaxed) > 0
    }

    /// Tells it to stop waiting; false if it does not wait. The caller must have it served.
    pub(crate) fn unblock(&self, how: Unblocking) -> bool {
        (self
            .blocking
            .compare_exchange(BLOCKED, how as u8, Ordering::Relaxed, Ordering::Relaxed))
        .is_ok()
    }

    pub(crate) fn unblocking(&self) -> Option<Unblocking> {
        let told = self.blocking.load(Ordering::Relaxed);
        [Unblocking::Timeout, Unblocking::Error]
            .into_iter()
            .find(|&how| how as u8 == told)
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Relaxed)
    }

    /// The present version of this client's user; `None` if its connection must be closed.
    pub(crate) fn renewed<'u>(&self, before: &User, users: &'u Users) -> Option<&'u Arc<User>> {
        let user = users
            .get(before.name())
            .filter(|user| user.is_same(before))?;
        (!self.is_killed() && lock(&self.names).are_allowed(user)).then_some(user)
    }

    /// Updates the copy of the client's settings.
    pub(crate) fn publish_client(&self, state: &ClientState) {
        self.is_sentinel_guest
            .store(state.is_at_open_sentinel, Ordering::Relaxed);
        let is_at_replica = state.endpoint == Endpoint::Replica;
        self.endpoint
            .store(state.endpoint.number(), Ordering::Relaxed);
        self.is_plain.store(
            !is_at_replica && !state.is_cluster_client,
            Ordering::Relaxed,
        );
        *lock(&self.state) = state.clone();
    }

    pub(crate) fn is_plain(&self) -> bool {
        self.is_plain.load(Ordering::Relaxed)
    }

    /// Whether it gets the keyspace events of other nodes. In the layout `whole`, a replica stands for all keys too.
    pub(crate) fn gets_all_events(&self, is_whole: bool) -> bool {
        self.is_plain() || is_whole && self.is_at(Endpoint::Replica)
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        lock(&self.state).is_encrypted
    }

    pub(crate) fn is_at_port(&self, port: Option<u16>) -> bool {
        lock(&self.state).address.is_at_port(port)
    }

    /// Whether it may have subscribed without a password.
    pub(crate) fn is_sentinel_guest(&self) -> bool {
        self.is_sentinel_guest.load(Ordering::Relaxed)
    }

    pub(crate) fn is_at_sentinel(&self) -> bool {
        lock(&self.state).is_at_sentinel
    }

    pub(crate) fn is_at(&self, endpoint: Endpoint) -> bool {
        self.endpoint.load(Ordering::Relaxed) == endpoint.number()
    }

    /// Whether it takes its endpoint for the primary of another shard only.
    pub(crate) fn is_at_other_core(&self, shard: ShardIndex) -> bool {
        let endpoint = Endpoint::of_number(self.endpoint.load(Ordering::Relaxed));
        matches!(endpoint, Some(Endpoint::Core(own)) if own != shard) && !self.is_plain()
    }

    pub(crate) fn last_active(&self) -> Time {
        Time(self.last_active.load(Ordering::Relaxed))
    }

    /// Fills in the sizes of its buffers, and the state of its transaction.
    pub(crate) fn describe_load(&self, state: &mut ClientState) {
        state.activity.input_bytes = self.input_bytes.load(Ordering::Relaxed);
        state.activity.output_bytes = self.output_bytes.load(Ordering::Relaxed);
        state.activity.queued_commands = self.queued.load(Ordering::Relaxed).checked_sub(1);
        state.activity.watched_keys = self.watched_keys.load(Ordering::Relaxed);
        state.tracking.is_redirect_broken = self.is_redirect_broken.load(Ordering::Relaxed);
    }

    fn state(&self) -> ClientState {
        let mut state = lock(&self.state).clone();
        state.last_active = self.last_active();
        let last_command = self.last_command.load(Ordering::Relaxed);
        state.last_command = COMMANDS.get(last_command).map(|spec| spec.id);
        state.activity.is_blocked = self.is_blocked();
        self.describe_load(&mut state);
        state
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use fulmar_commands::acl::Users;
    use fulmar_engine::Time;
    use fulmar_shard::Now;

    use super::{Entry, Registration};
    use crate::client::state::ClientState;
    use crate::host::socket::ClientAddress;

    /// The entry of a client that is served nowhere.
    pub(crate) fn registration(id: u64) -> Registration {
        let user = Arc::clone(Users::default().default_user());
        let now = Now {
            time: Time(0),
            unix_ms: 0,
        };
        let state = ClientState::new(id, ClientAddress::Unix("".into()), user, now);
        Arc::new(Entry::new(state, now))
    }
}
