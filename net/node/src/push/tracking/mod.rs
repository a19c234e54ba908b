//! Client-side caching: remembers which clients have read which keys, and informs them of changes.
//!
//! ```text
//! a client with tracking reads a key -> its id is added to the key's entry, under the token of the key's shard
//! the key changes                    -> the shard calls `note`: the entry is removed, and its clients get a message
//! ```
//! Invariants:
//! 1. A client is added after its reply was written or its place reserved, and before the token is released.
//!    So a change comes either before the read, or it finds the entry, and the message follows the reply.
//! 2. Whenever an entry is removed, all its clients are informed.
//! 3. Only one lock is held at a time: a part of the table, the clients, then those of `Entry::push`.
//!
//! While no client uses tracking, shards don't report changes.

mod executing;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use fulmar_cluster::{Range, ShardIndex};
use fulmar_commands::table::{CommandSpec, Flags, Scope};
use fulmar_engine::KeyHasher;
use fulmar_protocol::ReplySink;
use fulmar_protocol::resp::{Encoder, RespVersion};
use fulmar_shard::{Cause, Change, Listener, RangeOf, Shard, ShardMask};

use self::executing::Executors;
pub(crate) use self::executing::{Executing, TrackingClient};
use self::table::Table;
use crate::client::pushes::{Push, PushKind, Pushes, text_in};
use crate::client::registry::Registration;
use crate::client::state::ClientState;
use crate::client::tracking::Tracking as TrackingMode;
use crate::config::Config;
use crate::host::Host;
use crate::shards::token::Tokens;

/// The default of `tracking-table-max-keys`.
const KEYS_MAX: u64 = 1_000_000;
/// The most memory of the table, as a fraction of the node's memory.
const MEMORY_SHARE: u64 = 8;
/// The most keys that are dropped at a tick if there are too many.
const DROPPED_PER_TICK: usize = 10_000;
/// A key is dropped once most of its readers, and more than so many, have stopped tracking.
const GONE_READERS_MIN: usize = 64;

/// What follows the head of an invalidation of all keys.
const ALL_KEYS: [&str; 2] = ["$-1\r\n", "_\r\n"];
const INVALIDATE: &PushKind = &PushKind::new([
    "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n",
    ">2\r\n$10\r\ninvalidate\r\n",
])
.with_summary(ALL_KEYS);
const REDIRECT_BROKEN: &PushKind = &PushKind::new([
    "*2\r\n$21\r\ntracking-redir-broken\r\n",
    ">2\r\n$21\r\ntracking-redir-broken\r\n",
]);

/// The state of client-side caching.
pub(crate) struct Tracking {
    pushes: Arc<Pushes>,
    host: Arc<dyn Host>,
    pub(crate) executors: Executors,
    range_of: RangeOf,
    table: Table,
    keys_max: AtomicU64,
    bytes_max: AtomicU64,
    clients: RwLock<BTreeMap<u64, Arc<Tracker>>>,
    clients_count: AtomicUsize,
    /// Clients that use BCAST, by prefix.
    by_prefix: RwLock<Prefixes>,
    prefixes_count: AtomicUsize,
    /// There may have been changes of which they were not informed.
    has_missed: AtomicBool,
    /// At the last tick the node was informed of all changes of its keys.
    was_informed: AtomicBool,
}

type Prefixes = BTreeMap<Box<[u8]>, Vec<Arc<Tracker>>>;

/// A client that uses tracking.
struct Tracker {
    client: Registration,
    /// The client that gets the messages instead, and the id by which it was named.
    redirect: Option<(u64, Option<Registration>)>,
    is_no_loop: bool,
    prefixes: Vec<Box<[u8]>>,
}

impl Tracker {
    /// Whether the client wants to know about changes by the client `by`.
    fn cares(&self, by: Option<u64>) -> bool {
        !self.is_no_loop || by != Some(self.client.id)
    }

    /// Sends the message that some keys, or all, are outdated.
    fn notify(&self, pushes: &Pushes, push: Push) {
        let Some((id, target)) = &self.redirect else {
            return self.client.push(pushes, push, false);
        };
        match target.as_ref().filter(|target| target.mailbox.is_open()) {
            Some(target) => target.push(pushes, push, true),
            None => {
                self.client.set_redirect_broken(true);
                let push = pushes.message(REDIRECT_BROKEN, format!(":{id}\r\n").into_bytes());
                self.client.push(pushes, push, false);
            }
        }
    }

    fn notify_all(&self, pushes: &Pushes) {
        let null = text_in(ALL_KEYS, self.client.version());
        self.notify(pushes, pushes.message(INVALIDATE, null.into()));
    }
}

impl Tracking {
    pub(crate) fn new(
        config: &Config,
        pushes: &Arc<Pushes>,
        host: &Arc<dyn Host>,
        hasher: KeyHasher,
    ) -> Self {
        Self {
            pushes: Arc::clone(pushes),
            host: Arc::clone(host),
            executors: Executors::new(config.shards),
            range_of: config.range_of(),
            table: Table::new(hasher),
            keys_max: AtomicU64::new(KEYS_MAX),
            bytes_max: AtomicU64::new(config.memory_bytes_max / MEMORY_SHARE),
            clients: RwLock::default(),
            clients_count: AtomicUsize::new(0),
            by_prefix: RwLock::default(),
            prefixes_count: AtomicUsize::new(0),
            has_missed: AtomicBool::new(false),
            was_informed: AtomicBool::new(false),
        }
    }

    // --- tracking clients ---

    /// Changes a client's settings. `target` is the client that gets the messages instead.
    pub(crate) fn set(
        &self,
        client: &Registration,
        wanted: &TrackingMode,
        target: Option<Registration>,
    ) {
        let id = client.id;
        let tracker = wanted.is_on().then(|| {
            Arc::new(Tracker {
                client: Arc::clone(client),
                redirect: (wanted.redirect != 0).then_some((wanted.redirect, target)),
                is_no_loop: wanted.is_no_loop,
                prefixes: wanted.prefixes.iter().cloned().collect(),
            })
        });
        client.set_redirect_broken(false);
        // Both change under one lock, so that each message finds one of them.
        let mut clients = write(&self.clients);
        let old = match &tracker {
            Some(tracker) => clients.insert(id, Arc::clone(tracker)),
            None => clients.remove(&id),
        };
        self.clients_count.store(clients.len(), Ordering::Relaxed);
        drop(clients);
        let old_prefixes = old.as_ref().map_or(&[][..], |old| &old.prefixes);
        if wanted.prefixes.is_empty() && old_prefixes.is_empty() {
            return;
        }
        let mut by_prefix = write(&self.by_prefix);
        for prefix in old_prefixes {
            if let Some(trackers) = by_prefix.get_mut(prefix) {
                trackers.retain(|tracker| tracker.client.id != id);
                if trackers.is_empty() {
                    by_prefix.remove(prefix);
                }
            }
        }
        for prefix in &wanted.prefixes {
            let trackers = by_prefix.entry(prefix.clone()).or_default();
            trackers.extend(tracker.clone());
        }
        (self.prefixes_count).store(by_prefix.len(), Ordering::Relaxed);
    }

    // --- shards ---

    const LISTENER: &str = "tracking";

    /// Starts or stops a shard's reports of changes, as clients need them. Called at each tick of its core.
    pub(crate) fn tick(self: &Arc<Self>, shard: &mut Shard) {
        let is_wanted = self.clients_count.load(Ordering::Relaxed) > 0;
        if is_wanted && self.listen(shard) && self.has_broadcasts() {
            self.has_missed.store(true, Ordering::Relaxed);
        } else if !is_wanted && shard.has_listener(Self::LISTENER) {
            shard.set_listener(Self::LISTENER, None);
        }
    }

    /// Starts a shard's reports of changes; false if it already sends them.
    pub(crate) fn listen(self: &Arc<Self>, shard: &mut Shard) -> bool {
        let is_new = !shard.has_listener(Self::LISTENER);
        if is_new {
            let (own, index) = (Arc::clone(self), shard.index());
            let listener: Listener = Arc::new(move |change| own.note(change, index));
            shard.set_listener(Self::LISTENER, Some(listener));
        }
        is_new
    }

    // --- what is read ---

    /// Until the result is dropped, all that `core` executes counts as the client's, if it uses
    /// tracking. The shards must be held.
    pub(crate) fn begin<'n>(
        self: &'n Arc<Self>,
        client: &ClientState,
        core: usize,
        shards: &ShardMask,
        tokens: &mut Tokens<'_>,
    ) -> Option<Executing<'n>> {
        let tracking = &client.tracking;
        if !tracking.is_on() {
            return None;
        }
        for shard in shards.iter() {
            self.listen(tokens.shard(shard));
        }
        let client = TrackingClient {
            id: client.id,
            keeps_values: tracking.is_next_noted(),
        };
        Some(self.executors.begin(client, core, *shards))
    }

    /// `core` has executed a command, and still holds its shards.
    pub(crate) fn track_read(&self, core: usize, spec: &CommandSpec, args: &[&[u8]]) {
        // Scripts report the keys that they read.
        if spec.flags.contains(Flags::READONLY) && spec.scope != Scope::Script {
            self.track_keys(core, spec.keys_in(args));
        }
    }

    /// The client whose command `core` executes must be informed when one of these keys changes, if it
    /// uses tracking.
    pub(crate) fn track_keys<'k>(&self, core: usize, keys: impl Iterator<Item = &'k [u8]>) {
        let Some(TrackingClient {
            id,
            keeps_values: true,
        }) = self.executors.client(core)
        else {
            return;
        };
        let readers_max = 2 * self.clients_count.load(Ordering::Relaxed) + GONE_READERS_MIN;
        for key in keys {
            let range = self.range_of.range(key);
            // A key that never changes would collect the ids of all clients that have ever read it.
            if self.table.insert(range, key, id) > readers_max
                && let Some(readers) = self.table.take(range, key)
            {
                self.notify(&readers, key, None);
            }
            // Two are dropped for each new key, so that a lower `keys_max` is reached after some time.
            let _ = self.drop_one() && self.drop_one();
        }
    }

    /// Removes any key if there are too many; false if there are not.
    fn drop_one(&self) -> bool {
        let keys_max = self.keys_max.load(Ordering::Relaxed);
        let has_room = keys_max == 0 || self.table.keys_count() as u64 <= keys_max;
        if has_room && self.table.bytes() <= self.bytes_max.load(Ordering::Relaxed) {
            return false;
        }
        match self.table.take_any(self.host.random()) {
            Some((key, readers)) => self.notify(&readers, &key, None),
            None => return false,
        }
        true
    }

    /// Tells a client that some keys, or all, are outdated already, because its reads of them were not noted.
    pub(crate) fn invalidate(&self, id: u64, keys: Option<&[Box<[u8]>]>) {
        let clients = read(&self.clients);
        match (clients.get(&id), keys) {
            (Some(tracker), Some(keys)) => {
                tracker.notify(
                    &self.pushes,
                    invalidation(&self.pushes, keys.iter().map(|key| &**key)),
                );
            }
            (Some(tracker), None) => tracker.notify_all(&self.pushes),
            (None, _) => {}
        }
    }

    // --- what changes ---

    /// Called by shards.
    fn note(&self, change: &Change<'_>, shard: ShardIndex) {
        match (*change, change.outdated_key()) {
            (_, Some((key, Cause::Expiry | Cause::Eviction))) => {
                self.invalidate_key(key.bytes(), None);
            }
            (_, Some((key, _))) => self.invalidate_key(key.bytes(), self.executors.writer(shard)),
            (Change::Range(range), _) => {
                self.has_missed.store(true, Ordering::Relaxed);
                self.drop_range(range);
            }
            (Change::AllShards, _) => self.invalidate_all(),
            _ => {}
        }
    }

    /// A key was changed, by this client if it uses tracking.
    fn invalidate_key(&self, key: &[u8], by: Option<u64>) {
        if self.has_broadcasts() {
            self.broadcast(key, by);
        }
        if let Some(readers) = self.table.take(self.range_of.range(key), key) {
            self.notify(&readers, key, by);
        }
    }

    /// Tells the clients that have read a key that it is outdated.
    fn notify(&self, readers: &[u64], key: &[u8], by: Option<u64>) {
        let push = invalidation(&self.pushes, std::iter::once(key));
        let clients = read(&self.clients);
        let trackers = readers.iter().filter_map(|id| clients.get(id));
        for tracker in trackers.filter(|tracker| tracker.cares(by)) {
            tracker.notify(&self.pushes, push.clone());
        }
    }

    fn broadcast(&self, key: &[u8], by: Option<u64>) {
        let mut push = None;
        let by_prefix = read(&self.by_prefix);
        let fitting = by_prefix
            .iter()
            .filter(|(prefix, _)| key.starts_with(prefix));
        let trackers = fitting.flat_map(|(_, trackers)| trackers);
        for tracker in trackers.filter(|tracker| tracker.cares(by)) {
            let push = push.get_or_insert_with(|| invalidation(&self.pushes, std::iter::once(key)));
            tracker.notify(&self.pushes, push.clone());
        }
    }

    /// Tells all clients that all keys are outdated.
    pub(crate) fn invalidate_all(&self) {
        self.table.clear();
        let clients = read(&self.clients);
        clients
            .values()
            .for_each(|one| one.notify_all(&self.pushes));
    }

    pub(crate) fn has_broadcasts(&self) -> bool {
        self.prefixes_count.load(Ordering::Relaxed) > 0
    }

    /// The clients that use BCAST, and those that get their messages.
    pub(crate) fn broadcast_clients(&self) -> BTreeSet<u64> {
        let by_prefix = read(&self.by_prefix);
        let with_target = |one: &Arc<Tracker>| {
            [
                one.client.id,
                one.redirect.as_ref().map_or(one.client.id, |(id, _)| *id),
            ]
        };
        by_prefix.values().flatten().flat_map(with_target).collect()
    }

    /// To be called once a tick, for what could not be done before. `is_informed`: the node is informed of
    /// all changes of its keys.
    pub(crate) fn catch_up(&self, is_informed: bool) {
        if self.was_informed.swap(is_informed, Ordering::Relaxed) && !is_informed {
            self.invalidate_all();
        }
        if self.has_missed.swap(false, Ordering::Relaxed) {
            let by_prefix = read(&self.by_prefix);
            let mut told = BTreeSet::new();
            for tracker in by_prefix.values().flatten() {
                if told.insert(tracker.client.id) {
                    tracker.notify_all(&self.pushes);
                }
            }
        }
        for _ in 0..DROPPED_PER_TICK {
            if !self.drop_one() {
                break;
            }
        }
        if self.clients_count.load(Ordering::Relaxed) == 0 && self.table.keys_count() > 0 {
            self.drop_some_ranges();
        }
    }

    /// Drops a tick's share of the keys, since freeing a million would stall the core.
    fn drop_some_ranges(&self) {
        let left_count = self.table.keys_count().saturating_sub(DROPPED_PER_TICK);
        for range in Range::all().take_while(|_| self.table.keys_count() > left_count) {
            self.drop_range(range);
        }
    }

    fn drop_range(&self, range: Range) {
        for (key, readers) in self.table.take_range(range) {
            self.notify(&readers, &key, None);
        }
    }

    // --- figures ---

    pub(crate) fn set_memory_bytes_max(&self, bytes: u64) {
        self.bytes_max
            .store(bytes / MEMORY_SHARE, Ordering::Relaxed);
    }

    pub(crate) fn keys_max(&self) -> u64 {
        self.keys_max.load(Ordering::Relaxed)
    }

    pub(crate) fn set_keys_max(&self, count: u64) {
        self.keys_max.store(count, Ordering::Relaxed);
    }

    /// The memory that it takes.
    pub(crate) fn bytes(&self) -> u64 {
        self.table.bytes()
    }

    pub(crate) fn counts(&self) -> TrackingCounts {
        TrackingCounts {
            clients: self.clients_count.load(Ordering::Relaxed),
            keys: self.table.keys_count(),
            items: self.table.items_count(),
            prefixes: self.prefixes_count.load(Ordering::Relaxed),
        }
    }
}

/// The message that these keys are outdated. Their array is the same in both versions of RESP.
fn invalidation<'k>(pushes: &Pushes, keys: impl ExactSizeIterator<Item = &'k [u8]>) -> Push {
    let mut out = Vec::new();
    let mut encoder = Encoder::new(&mut out, RespVersion::Resp2);
    encoder.array(keys.len());
    keys.for_each(|key| encoder.bulk(key));
    pushes.message(INVALIDATE, out)
}

fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

fn write<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

/// The size of the tables for client-side caching.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingCounts {
    /// Clients with tracking enabled.
    pub clients: usize,
    /// Keys that any of them have read.
    pub keys: usize,
    /// Pairs of such a key and a client that has read it.
    pub items: usize,
    /// Prefixes of clients that use BCAST.
    pub prefixes: usize,
}
