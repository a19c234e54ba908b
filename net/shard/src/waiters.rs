//! The clients that wait for elements: a queue for each key, in the order of their arrival.
//!
//! A write to a key wakes its first waiter, whose own core then executes its command again. Until it has, the key is
//! not taken by the waiters behind it, nor by a blocking command that has just come. A waiter that leaves wakes the next.
//!
//! Other commands on the key wait meanwhile, so the waiter has its element before the writer's next command, as in Redis.
//!
//! A stream keeps its entries, so its readers are woken by *news*: all plain ones, and the first of each group. So
//! are all who wait for a string that another client computes.
//!
//! A waiter is gone once its owner drops it, which needs no shard. So is the turn of one that does not come in time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use fulmar_engine::{Cache, CollectionType, Database, Key, Time};
use hashbrown::HashTable;

use crate::change::Consumer;
use crate::{Account, Budget, Cause, Change, Charge, KeyEvent};

/// How long a waiter that was woken keeps its turn.
const TURN_MS: u64 = 100;
/// After waiters have kept other commands waiting for a whole turn, none waits for them for this long.
const LAPSE_MS: u64 = 1_000;
/// Waiters that are gone are removed after this time, or when they may be half of all. A group learns then that its stream has expired.
const SWEEP_MS: u64 = 1_000;
const SWEEP_COUNT_MIN: usize = 1_024;
/// Queues are counted in groups of so many, to spare the budget most updates.
const CHARGED_COUNT: usize = 128;

/// A command that waits for elements.
pub struct Waiter {
    /// Lower numbers have come earlier.
    number: u64,
    is_woken: AtomicBool,
    pub(crate) keys_max: AtomicUsize,
    /// The [arrivals](Queue::arrivals) of the key to which it moves its element.
    destination: OnceLock<Arc<AtomicUsize>>,
    ring: Box<dyn Fn() + Send + Sync>,
}

impl Waiter {
    /// The memory of the queue for one key.
    pub const QUEUE_BYTES: usize = 500;

    /// Any thread may call `ring`, to have the command executed again.
    pub fn new(number: u64, ring: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            number,
            is_woken: AtomicBool::new(false),
            keys_max: AtomicUsize::new(usize::MAX),
            destination: OnceLock::new(),
            ring: Box::new(ring),
        })
    }

    /// Whether it was woken since its command last found nothing.
    pub fn is_woken(&self) -> bool {
        self.is_woken.load(Ordering::Acquire)
    }

    /// Whether its command runs although a key's waiters have their turns, and so gets a place behind them.
    /// One whose timeout could pass meanwhile waits for them instead, lest it reports a key with elements as empty.
    pub fn passes_others(&self, timeout_ms: Option<u64>) -> bool {
        self.is_woken() || timeout_ms.is_none_or(|ms| ms > TURN_MS)
    }

    /// Lets the command take elements only from its first `count` keys, since another node's key comes before the others.
    pub fn limit_keys(&self, count: usize) {
        self.keys_max.store(count, Ordering::Relaxed);
    }

    pub(crate) fn ring(&self) {
        (self.ring)();
    }

    fn wake(&self) {
        if !self.is_woken.swap(true, Ordering::Release) {
            self.destination
                .get()
                .map(|count| count.fetch_add(1, Ordering::Relaxed));
            self.ring();
        }
    }

    fn end_turn(&self) {
        if self.is_woken.swap(false, Ordering::Relaxed) {
            self.destination
                .get()
                .map(|count| count.fetch_sub(1, Ordering::Relaxed));
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.end_turn();
    }
}

/// What a waiter wants of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interest {
    /// To take elements of a collection of this type.
    Elements(CollectionType),
    /// To read new entries of a stream; with others of the group whose name has this hash.
    Entries(Option<u64>),
    /// To read the key after its next write.
    Write,
}

impl Interest {
    /// Whether any write of the key concerns it.
    fn is_in_news(self) -> bool {
        !matches!(self, Self::Elements(_))
    }
}

/// A waiter in a queue.
struct Place {
    waiter: Weak<Waiter>,
    interest: Interest,
    /// It is woken then in any case.
    due: Time,
    woken_at: Option<Time>,
    /// Its stream has changed since it, or another of its group, has found nothing.
    has_news: bool,
}

impl Place {
    /// Whether it comes before those behind it that have this interest.
    fn holds_up(&self, interest: Interest, now: Time) -> bool {
        let is_late = self.woken_at.is_some_and(|at| now.0 >= at.0 + TURN_MS);
        self.interest == interest && self.waiter.strong_count() > 0 && !is_late
    }

    fn wake(&mut self, now: Time) {
        self.woken_at.get_or_insert(now);
        self.waiter.upgrade().inspect(|waiter| waiter.wake());
    }
}

/// Whether other commands on a key wait for its waiters.
#[derive(Clone, Copy)]
enum Delivery {
    /// No waiter has been woken since the last look.
    Done,
    Open,
    /// A command has been waiting since then.
    Awaited(Time),
    /// Nothing waits until then.
    Lapsed(Time),
}

struct Queue {
    delivery: Delivery,
    key: Box<[u8]>,
    placed: (Database, u16, u64),
    places: BTreeMap<u64, Place>,
    /// The number of woken waiters of other keys that will move an element here. Those may be in other shards.
    arrivals: Option<Arc<AtomicUsize>>,
    /// It is among those in which a waiter has its turn.
    is_listed: bool,
    /// Some of them have wanted entries.
    has_readers: bool,
}

impl Queue {
    fn key(&self) -> Key<'_> {
        let (database, range, hash) = self.placed;
        Key::new(&self.key, range, hash).in_database(database)
    }

    fn is_of(&self, key: &Key<'_>) -> bool {
        self.placed.0 == key.database() && *self.key == *key.bytes()
    }

    /// Wakes the waiter whose turn it is; false if there is none, or nothing for it.
    fn wake_first(&mut self, cache: &Cache, now: Time) -> bool {
        while let Some(first) = self.places.first_entry()
            && first.get().waiter.strong_count() == 0
        {
            first.remove();
        }
        let there = kind_of(&self.key(), cache, now).map(Interest::Elements);
        there.is_some_and(|there| self.wake_one(there, now))
    }

    fn wake_one(&mut self, interest: Interest, now: Time) -> bool {
        let is_due = |one: &&mut Place| {
            one.holds_up(interest, now)
                && (one.has_news || matches!(interest, Interest::Elements(_)))
        };
        self.places
            .values_mut()
            .find(is_due)
            .map(|first| first.wake(now))
            .is_some()
    }

    fn is_delivering(&mut self, cache: &Cache, now: Time) -> bool {
        let has_arrivals = self
            .arrivals
            .as_ref()
            .is_some_and(|count| count.load(Ordering::Relaxed) > 0);
        let since = match self.delivery {
            Delivery::Done if !has_arrivals => return false,
            Delivery::Lapsed(until) if now < until => return false,
            Delivery::Done | Delivery::Open | Delivery::Lapsed(_) => now,
            Delivery::Awaited(since) => since,
        };
        let is_coming = |one: &Place| {
            matches!(one.interest, Interest::Entries(_))
                && one.woken_at.is_some()
                && one.holds_up(one.interest, now)
        };
        self.delivery = match self.wake_first(cache, now)
            || has_arrivals
            || self.has_readers && self.places.values().any(is_coming)
        {
            false => Delivery::Done,
            true if now.0 >= since.0 + TURN_MS => Delivery::Lapsed(Time(now.0 + LAPSE_MS)),
            true => Delivery::Awaited(since),
        };
        matches!(self.delivery, Delivery::Awaited(_))
    }

    fn is_unused(&self) -> bool {
        self.places.is_empty() && !self.is_destination()
    }

    fn is_destination(&self) -> bool {
        self.arrivals
            .as_ref()
            .is_some_and(|count| Arc::strong_count(count) > 1)
    }

    fn note_news(&mut self) {
        for place in self.places.values_mut().take_while(|_| self.has_readers) {
            place.has_news = place.interest.is_in_news();
        }
    }

    /// Wakes those that have news; true if a group is among them, or if one waits for a time.
    fn wake_readers(&mut self, now: Time) -> bool {
        let (mut groups, mut is_timed) = (BTreeSet::new(), false);
        for place in self.places.values_mut().take_while(|_| self.has_readers) {
            let is_due = match place.interest {
                Interest::Entries(group) => {
                    place.has_news
                        && place.holds_up(place.interest, now)
                        && group.is_none_or(|group| groups.insert(group))
                }
                Interest::Write => place.has_news,
                Interest::Elements(_) => false,
            };
            is_timed |= place.due < Time::NEVER && place.waiter.strong_count() > 0;
            if is_due || place.due <= now {
                place.wake(now);
            }
        }
        is_timed || !groups.is_empty()
    }
}

fn queue_of<'q>(queues: &'q mut HashTable<Queue>, key: &Key<'_>) -> &'q mut Queue {
    let new = || Queue {
        key: key.bytes().into(),
        placed: (key.database(), key.range(), key.hash()),
        places: BTreeMap::new(),
        arrivals: None,
        delivery: Delivery::Done,
        is_listed: false,
        has_readers: false,
    };
    queues
        .entry(key.hash(), |queue| queue.is_of(key), |queue| queue.placed.2)
        .or_insert_with(new)
        .into_mut()
}

fn kind_of(key: &Key<'_>, cache: &Cache, now: Time) -> Option<CollectionType> {
    Some(cache.peek(key, now)?.collection()?.kind())
}

/// The queues of a shard.
#[derive(Default)]
pub(crate) struct Waiters {
    queues: HashTable<Queue>,
    /// The hashes of the keys for which a waiter has its turn.
    listed: Vec<u64>,
    /// One for each core with commands that wait for a waiter.
    held_cores: Vec<Arc<Waiter>>,
    joined_count: usize,
    /// The places that the last sweep has left, and its time.
    swept: (usize, u64),
    /// For the queues, which their waiters share. Each waiter's connection counts its places.
    charge: Option<Charge>,
}

impl Waiters {
    pub(crate) fn keys_count(&self) -> usize {
        let is_awaited = |queue: &&Queue| {
            queue
                .places
                .values()
                .rev()
                .any(|one| one.waiter.strong_count() > 0)
        };
        self.queues.iter().filter(is_awaited).count()
    }

    /// Whether a waiter may take elements of this type from a key now. If it has waited, a value of another type is not
    /// its business; otherwise that is an error, which it must get.
    pub(crate) fn is_turn(
        &self,
        waiter: &Waiter,
        (key, kind): (&Key<'_>, CollectionType),
        (cache, now): (&Cache, Time),
    ) -> bool {
        let Some(queue) = self.queues.find(key.hash(), |queue| queue.is_of(key)) else {
            return true;
        };
        match kind_of(key, cache, now) == Some(kind) {
            true => !(queue.places.range(..waiter.number))
                .any(|(_, one)| one.holds_up(Interest::Elements(kind), now)),
            false => !queue.places.contains_key(&waiter.number),
        }
    }

    /// Whether a command on `key` must wait for a waiter. If so, `core` is rung when one has come.
    pub(crate) fn is_delivering(
        &mut self,
        key: &Key<'_>,
        core: &Arc<Waiter>,
        cache: &Cache,
        now: Time,
    ) -> bool {
        let queue = self.queues.find_mut(key.hash(), |queue| queue.is_of(key));
        let is_delivering = queue.is_some_and(|queue| queue.is_delivering(cache, now));
        if is_delivering && !self.held_cores.iter().any(|one| Arc::ptr_eq(one, core)) {
            self.held_cores.push(Arc::clone(core));
        }
        is_delivering
    }

    fn ring_held_cores(&mut self) {
        self.held_cores.drain(..).for_each(|core| (core.ring)());
    }

    /// Commands on `key` wait for a waiter whenever that is woken. It must not have joined a queue yet.
    pub(crate) fn add_destination(&mut self, waiter: &Waiter, key: &Key<'_>) {
        waiter.destination.get_or_init(|| {
            Arc::clone(
                queue_of(&mut self.queues, key)
                    .arrivals
                    .get_or_insert_default(),
            )
        });
        self.joined_count += 1;
    }

    /// Whether a waiter will move its element to `key`.
    pub(crate) fn is_destination(&self, key: &Key<'_>) -> bool {
        self.queues
            .find(key.hash(), |queue| queue.is_of(key))
            .is_some_and(Queue::is_destination)
    }

    /// A waiter has found nothing, and wants to look again when it is `due`. It keeps its place if it has one.
    pub(crate) fn join(
        &mut self,
        waiter: &Arc<Waiter>,
        key: &Key<'_>,
        interest: Interest,
        due: Time,
    ) {
        self.ring_held_cores();
        let queue = queue_of(&mut self.queues, key);
        queue.has_readers |= interest.is_in_news();
        if due < Time::NEVER && !std::mem::replace(&mut queue.is_listed, true) {
            self.listed.push(key.hash());
        }
        if let Interest::Entries(Some(_)) = interest {
            let group = queue
                .places
                .values_mut()
                .filter(|one| one.interest == interest);
            group.for_each(|one| (one.has_news, one.due) = (false, one.due.min(due)));
        }
        let place = Place {
            waiter: Arc::downgrade(waiter),
            interest,
            due,
            woken_at: None,
            has_news: false,
        };
        queue.places.insert(waiter.number, place);
        waiter.end_turn();
        self.joined_count += 1;
    }

    pub(crate) fn charge(&mut self, budget: Option<&Arc<Budget>>) {
        let bytes = self.queues.len() / CHARGED_COUNT * CHARGED_COUNT * Waiter::QUEUE_BYTES;
        if bytes != self.charge.as_ref().map_or(0, Charge::bytes) {
            (self.charge)
                .get_or_insert_with(|| Charge::new(Account::Connections, budget))
                .set(bytes);
        }
    }

    pub(crate) fn leave(&mut self, waiter: &Waiter, key: &Key<'_>, now: Time) {
        self.ring_held_cores();
        waiter.end_turn();
        if let Ok(mut entry) = self.queues.find_entry(key.hash(), |queue| queue.is_of(key)) {
            let left = entry.get_mut().places.remove(&waiter.number);
            if let Some(group @ Interest::Entries(Some(_))) = left.map(|place| place.interest) {
                entry.get_mut().wake_one(group, now);
            }
            if entry.get().is_unused() {
                entry.remove();
            }
        }
    }

    /// A key may have elements for the first in its queue.
    pub(crate) fn wake(&mut self, key: &Key<'_>, cache: &Cache, now: Time) {
        if let Some(queue) = self.queues.find_mut(key.hash(), |queue| queue.is_of(key))
            && queue.wake_first(cache, now)
            && !std::mem::replace(&mut queue.is_listed, true)
        {
            self.listed.push(key.hash());
        }
    }

    /// The same after a change that concerns the readers of a stream too.
    pub(crate) fn tell(&mut self, key: &Key<'_>, cache: &Cache, now: Time) {
        if let Some(queue) = self.queues.find_mut(key.hash(), |queue| queue.is_of(key)) {
            if matches!(queue.delivery, Delivery::Done) {
                queue.delivery = Delivery::Open;
            }
            queue.note_news();
            if queue.wake_readers(now) && !std::mem::replace(&mut queue.is_listed, true) {
                self.listed.push(key.hash());
            }
            if queue.arrivals.is_some() {
                self.ring_held_cores();
            }
            self.wake(key, cache, now);
        }
    }

    /// The same for any key.
    fn tell_all(&mut self, cache: &Cache, now: Time) {
        self.queues.iter_mut().for_each(Queue::note_news);
        self.listed = self.queues.iter().map(|queue| queue.placed.2).collect();
        self.tick(|_| false, cache, now);
    }

    /// Begins the turns that a long command has given. Its time stood still at `since`, and no waiter could come meanwhile.
    pub(crate) fn begin_turns(&mut self, since: Time, now: Time) {
        for &hash in &self.listed {
            let queues = self.queues.iter_hash_mut(hash);
            for place in queues.flat_map(|queue| queue.places.values_mut()) {
                if place.woken_at == Some(since) {
                    place.woken_at = Some(now);
                }
            }
        }
    }

    /// Passes on the turns of waiters that are late or gone. Those of a locked key can't come, and so are not late.
    pub(crate) fn tick(&mut self, is_locked: impl Fn(&[u8]) -> bool, cache: &Cache, now: Time) {
        self.ring_held_cores();
        let mut listed = std::mem::take(&mut self.listed);
        listed.sort_unstable();
        listed.dedup();
        for hash in listed {
            for queue in self
                .queues
                .iter_hash_mut(hash)
                .filter(|one| one.placed.2 == hash)
            {
                queue.is_listed =
                    is_locked(&queue.key) || queue.wake_first(cache, now) | queue.wake_readers(now);
                self.listed.extend(queue.is_listed.then_some(hash));
            }
        }
        let (left_count, swept_ms) = self.swept;
        if self.joined_count > left_count + SWEEP_COUNT_MIN || now.0 >= swept_ms + SWEEP_MS {
            self.sweep(cache, now);
        }
    }

    /// It also tells groups of a stream that has expired or was evicted.
    fn sweep(&mut self, cache: &Cache, now: Time) {
        (self.joined_count, self.swept) = (0, (0, now.0));
        self.queues.retain(|queue| {
            queue.places.retain(|_, one| one.waiter.strong_count() > 0);
            self.swept.0 += queue.places.len();
            if queue.has_readers && cache.peek(&queue.key(), now).is_none() {
                let groups = queue
                    .places
                    .values_mut()
                    .filter(|one| matches!(one.interest, Interest::Entries(Some(_))));
                groups.for_each(|one| one.wake(now));
            }
            !queue.is_unused()
        });
        self.queues
            .shrink_to(SWEEP_COUNT_MIN, |queue| queue.placed.2);
    }
}

impl Consumer for Waiters {
    fn is_active(&self) -> bool {
        !self.queues.is_empty()
    }

    fn consume(&mut self, change: &Change<'_>, cache: &mut Cache, now: Time) {
        match *change {
            // The readers of a group must not wake each other.
            Change::Key(
                key,
                Cause::Bookkeeping | Cause::Command(Some(KeyEvent::XGroupCreateConsumer)),
                _,
            ) if kind_of(key, cache, now) == Some(CollectionType::Stream) => {}
            Change::Key(key, Cause::Annotation, _) if kind_of(key, cache, now).is_some() => {}
            Change::Key(key, ..) => self.tell(key, cache, now),
            Change::Flush(_) | Change::Swap(_) => self.tell_all(cache, now),
            _ => {}
        }
    }
}
