//! The shards' memory acts as one pool: the newest values that fit are kept, whatever the history and the shard.
//!
//! A random walk over value lengths, hash tags, deadlines and write rates, for hours of virtual time. The shards are
//! compared with a perfect LRU of the same limit; the share of its bytes that they lack is their shortfall. No value
//! that fits is refused, and the limit holds. The long form prints each step:
//! `FULMAR_WALK_MIB=256 cargo test --release -p fulmar-shard --test shard memory:: -- --nocapture`.

mod budget;
mod perfect_lru;

use std::sync::{Arc, Mutex, MutexGuard};

use fastrand::Rng;
use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Cache, Config, Eviction, Expiry, Key, KeyHasher, Time};
use fulmar_shard::{Balancer, Budget, Engines};

use perfect_lru::{ITEM_BYTES, PerfectLru};

const MIB: usize = 1 << 20;
/// Measurements of the shortfall per step.
const LOOKS: usize = 4;
/// The interval at which memory is rebalanced between shards.
const TICK_MS: u64 = 100;
/// A core's turns between two ticks, and the work budget of each turn.
const TURNS_PER_TICK: usize = 800;
const WORK_PER_TURN: usize = 128;
/// The minimum and maximum time to write as many bytes as all shards hold.
const TURN_MS: (f64, f64) = (2_500.0, 5e6);
/// One key in this many has a deadline.
const KEYS_PER_DEADLINE: usize = 5;
/// The longest TTL.
const TTL_MS_MAX: f64 = 1e7;

struct Caches(Vec<Mutex<Cache>>);

impl Caches {
    fn at(&self, place: usize) -> MutexGuard<'_, Cache> {
        self.0[place].try_lock().expect("it is not in use")
    }

    fn all(&self) -> impl Iterator<Item = MutexGuard<'_, Cache>> {
        (0..self.0.len()).map(|place| self.at(place))
    }

    fn limits(&self) -> usize {
        self.all()
            .map(|cache| usize::try_from(cache.stats().memory_bytes_max).expect("64 bits"))
            .sum()
    }
}

impl Engines for Caches {
    fn visit(&self, place: usize, work: &mut dyn FnMut(&mut Cache)) {
        if let Ok(mut cache) = self.0[place].try_lock() {
            work(&mut cache);
        }
    }
}

struct Setup {
    limit: usize,
    shards_count: usize,
    value_bytes_max: usize,
    eviction: Eviction,
}

/// The workload of one step.
#[derive(Debug)]
struct Step {
    lengths: Vec<usize>,
    /// How many keys in ten share one hash tag.
    tagged: usize,
    turn_ms: f64,
    /// Reads of old keys per new key.
    reads: usize,
}

struct Walk {
    setup: Setup,
    caches: Arc<Caches>,
    budget: Arc<Budget>,
    balancer: Balancer,
    hasher: KeyHasher,
    perfect: PerfectLru,
    random: Rng,
    now_ms: f64,
    next_tick_ms: u64,
    keys_count: u64,
}

impl Walk {
    fn new(setup: Setup) -> Self {
        let hasher = KeyHasher::new([1, 2, 3, 4]);
        let mut config = Config::new(setup.limit / setup.shards_count, hasher);
        config.growth_bytes_max = setup.limit;
        config.value_bytes_max = setup.value_bytes_max;
        config.eviction = setup.eviction;
        let cache = |_| Mutex::new(Cache::new(config).expect("address space"));
        let caches = Arc::new(Caches((0..setup.shards_count).map(cache).collect()));
        let budget = Budget::new(setup.limit, setup.shards_count, setup.eviction);
        budget.supply(Arc::<Caches>::downgrade(&caches));
        Self {
            caches,
            balancer: Balancer::new(Arc::clone(&budget), setup.value_bytes_max),
            budget,
            hasher,
            perfect: PerfectLru::new(setup.limit),
            random: Rng::with_seed(1),
            now_ms: 0.0,
            next_tick_ms: TICK_MS,
            keys_count: 0,
            setup,
        }
    }

    /// A log-uniform random number up to `max`.
    fn any_up_to(&mut self, max: f64) -> f64 {
        max.powf(self.random.f64())
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "below the limit"
    )]
    fn step(&mut self) -> Step {
        let value_bytes_max = self.setup.value_bytes_max as f64;
        let lengths = 0..self.random.usize(1..5);
        Step {
            lengths: lengths
                .map(|_| self.any_up_to(value_bytes_max) as usize)
                .collect(),
            tagged: [0, 0, 5, 10][self.random.usize(0..4)],
            turn_ms: TURN_MS.0 * self.any_up_to(TURN_MS.1 / TURN_MS.0),
            reads: match self.setup.eviction {
                Eviction::Lru => self.random.usize(0..3),
                // With reads, other policies do not keep the most recently used items.
                _ => 0,
            },
        }
    }

    /// Writes new keys until they fill `bytes` of memory.
    fn write(&mut self, step: &Step, bytes: usize) {
        let mut written = 0;
        // A tag maps to one shard; each key encodes its shard.
        let tag = self.random.u64(..);
        while written < bytes {
            let is_tagged = self.random.usize(0..10) < step.tagged;
            let home = if is_tagged { tag } else { self.random.u64(..) };
            self.keys_count += 1;
            let key = (self.keys_count << 8) | (home % self.setup.shards_count as u64);
            let len = step.lengths[self.random.usize(0..step.lengths.len())];
            let has_deadline = self.random.usize(0..KEYS_PER_DEADLINE) == 0;
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "some hours"
            )]
            let deadline_ms = has_deadline
                .then(|| (self.now_ms + 1.0 + self.any_up_to(TTL_MS_MAX)).ceil() as u64);
            self.set(key, len, deadline_ms);
            let bytes = len + size_of_val(&key) + ITEM_BYTES;
            written += bytes;
            self.pass(step.turn_ms * bytes as f64 / self.setup.limit as f64);
            for _ in 0..step.reads {
                self.read();
            }
        }
    }

    fn set(&mut self, key: u64, len: usize, deadline_ms: Option<u64>) {
        let (place, now) = (self.place(key), self.now());
        let expiry = deadline_ms.map_or(Expiry::Never, |deadline_ms| Expiry::At(Time(deadline_ms)));
        let bytes = key.to_le_bytes();
        let named = self.key(&bytes);
        self.budget.collect_unused(&mut ());
        let stored = self
            .caches
            .at(place)
            .set(&named, &vec![7; len], expiry, now);
        assert_eq!(stored, Ok(()), "{len} bytes fit");
        self.perfect.set(key, len, deadline_ms);
    }

    /// Reads one of the newest million keys and, like a client, writes it again on a miss.
    fn read(&mut self) {
        let number = self.keys_count - self.random.u64(0..self.keys_count.min(1_000_000));
        let mut keys = (0..self.setup.shards_count as u64).map(|home| (number << 8) | home);
        let found = keys.find_map(|key| Some((key, self.perfect.get(key)?)));
        let Some((key, (len, deadline_ms))) = found else {
            return;
        };
        let (place, now) = (self.place(key), self.now());
        let bytes = key.to_le_bytes();
        let named = self.key(&bytes);
        if self.caches.at(place).get(&named, now).is_some() {
            self.perfect.touch(key);
        } else {
            self.set(key, len, deadline_ms);
        }
    }

    /// Advances time and runs the shards' background work.
    fn pass(&mut self, ms: f64) {
        self.now_ms += ms;
        while self.now_ms >= self.next_tick_ms as f64 {
            let now = Time(self.next_tick_ms);
            for mut cache in self.caches.all() {
                let mut turns = 0..TURNS_PER_TICK;
                while turns.next().is_some() && cache.advance(now, WORK_PER_TURN) {}
            }
            let _ = self.budget.make_room(0, usize::MAX, &mut ());
            self.balancer.tick();
            self.next_tick_ms += TICK_MS;
        }
        self.perfect.advance(self.now().0);
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "some hours"
    )]
    fn now(&self) -> Time {
        Time(self.now_ms as u64)
    }

    fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        Key::new(bytes, 0, self.hasher.hash(bytes))
    }

    fn place(&self, key: u64) -> usize {
        usize::from(key.to_le_bytes()[0])
    }

    fn is_kept(&self, key: u64) -> bool {
        let bytes = key.to_le_bytes();
        let cache = self.caches.at(self.place(key));
        cache.peek(&self.key(&bytes), self.now()).is_some()
    }

    /// The share of a perfect LRU's bytes that is missing.
    fn shortfall(&self) -> f64 {
        let missing = self.perfect.missing(|key| self.is_kept(key));
        missing as f64 / self.setup.limit as f64
    }

    fn limit_holds(&self) {
        let used = self.caches.all().map(|cache| {
            let stats = cache.stats();
            stats.pages_resident * PAGE_BYTES as u64 + stats.reserved_bytes
        });
        assert!(used.sum::<u64>() <= self.setup.limit as u64);
        assert!(self.caches.limits() <= self.setup.limit);
    }

    /// Returns the mean and the largest shortfall. Each step writes as many bytes as all shards hold.
    fn run(mut self, steps: usize, is_told: bool) -> (f64, f64) {
        let mut shortfalls = Vec::new();
        let fill = Step {
            lengths: vec![100],
            tagged: 0,
            turn_ms: TURN_MS.0,
            reads: 0,
        };
        self.write(&fill, self.setup.limit);
        for _ in 0..steps {
            let step = self.step();
            for _ in 0..LOOKS {
                self.write(&step, self.setup.limit / LOOKS);
                self.limit_holds();
                shortfalls.push(self.shortfall());
            }
            if is_told {
                println!("{step:?}: {:.3?}", &shortfalls[shortfalls.len() - LOOKS..]);
            }
        }
        for cache in self.caches.all() {
            cache.check_integrity();
        }
        let mean = shortfalls.iter().sum::<f64>() / shortfalls.len() as f64;

        (mean, shortfalls.into_iter().fold(0.0, f64::max))
    }
}

fn walk(eviction: Eviction) {
    let long = std::env::var("FULMAR_WALK_MIB").ok();
    let (mib, steps, shards_counts) = match &long {
        Some(mib) => (mib.parse().expect("a number"), 6, &[1, 2, 4, 8][..]),
        None => (32, 3, &[1, 4][..]),
    };
    let limit = mib * MIB;
    for value_bytes_max in [16 << 10, limit / 64] {
        for &shards_count in shards_counts {
            let setup = Setup {
                limit,
                shards_count,
                value_bytes_max,
                eviction,
            };
            let (mean, most) = Walk::new(setup).run(steps, long.is_some());
            println!(
                "{}, {shards_count} shards, up to {value_bytes_max} B: {:.1} % are missing, at most {:.1}",
                eviction.name(),
                mean * 100.0,
                most * 100.0
            );
            // With little memory, the per-shard overhead is a larger share.
            let allowed = match (long.is_some(), value_bytes_max > 16 << 10) {
                (true, false) => 0.07,
                (true, true) => 0.12,
                (false, false) => 0.11,
                (false, true) => 0.16,
            };
            assert!(mean <= allowed, "{mean:.3} is missing");
        }
    }
}

#[test]
fn the_newest_values_are_there_whatever_came_before() {
    walk(Eviction::Lru);
}

#[test]
fn so_they_are_under_s3_fifo() {
    walk(Eviction::S3Fifo);
}

/// The writes take at most two seconds, so rebalancing must keep up with them.
#[test]
fn one_tag_gets_what_others_do_not_use() {
    let setup = Setup {
        limit: 256 * MIB,
        shards_count: 4,
        value_bytes_max: MIB,
        eviction: Eviction::Lru,
    };
    let mut walk = Walk::new(setup);
    let step = Step {
        lengths: vec![1_000],
        tagged: 10,
        turn_ms: 1_700.0,
        reads: 0,
    };
    for allowed in [0.0, 0.1] {
        walk.write(&step, 150 * MIB);
        let missing = walk.shortfall();
        assert!(missing <= allowed, "{missing:.3} is missing");
    }
}

/// One shard has nearly all the memory when the others receive long values, two at once.
#[test]
fn a_value_that_is_longer_than_its_shard_finds_room() {
    let mut walk = Walk::new(Setup {
        limit: 256 * MIB,
        shards_count: 4,
        value_bytes_max: 64 * MIB,
        eviction: Eviction::Lru,
    });
    for number in 0..300_000 {
        walk.set(number << 8, 1_000, None);
        walk.pass(0.01);
    }
    let missing = walk.shortfall();
    assert!(missing < 0.14, "{missing:.3} of what one tag could have");
    for len in [30 * MIB, 60 * MIB] {
        let keys = [1, 2, 3].map(|home| (len as u64) << 8 | home);
        for key in keys {
            walk.set(key, len, None);
            if len < 32 * MIB && key & 1 == 1 {
                continue;
            }
            walk.pass(1_000.0);
            walk.limit_holds();
        }
        for key in keys {
            let bytes = key.to_le_bytes();
            let cache = walk.caches.at(walk.place(key));
            let item = cache.peek(&walk.key(&bytes), walk.now());
            assert_eq!(item.map(|item| item.value().len()), Some(len));
        }
    }
}

/// The limit falls and rises while one shard gets more writes than the others.
#[test]
fn memory_follows_a_limit_that_changes() {
    let mut walk = Walk::new(Setup {
        limit: 128 * MIB,
        shards_count: 4,
        value_bytes_max: MIB,
        eviction: Eviction::Lru,
    });
    let step = Step {
        lengths: vec![100, 3_000],
        tagged: 5,
        turn_ms: TURN_MS.0,
        reads: 0,
    };
    for limit in [128, 24, 100, 40] {
        walk.setup.limit = limit * MIB;
        walk.budget.set_limit(limit * MIB);
        walk.write(&step, 20 * MIB);
        walk.pass(1_000.0);
        walk.write(&step, 150 * MIB);
        walk.limit_holds();
        walk.pass(1_000.0);
        walk.limit_holds();
        let held: usize = walk.caches.all().map(|cache| cache.evictable_bytes()).sum();
        assert!(
            held > limit * MIB * 3 / 4,
            "{held} bytes of {limit} MiB are used"
        );
    }
}

#[test]
fn a_long_value_gets_the_memory_that_others_have_freed() {
    let mut walk = Walk::new(Setup {
        limit: 64 * MIB,
        shards_count: 2,
        value_bytes_max: 64 * MIB,
        eviction: Eviction::Lru,
    });
    for number in 0..70_000 {
        walk.set((number << 8) | (number % 2), 1_000, None);
    }
    walk.caches.all().for_each(|mut cache| cache.flush());
    walk.pass(1_000.0);
    walk.set(0, 40 * MIB, None);
    walk.pass(2_000.0);
    assert!(walk.is_kept(0));
    walk.limit_holds();
}

#[test]
fn a_lower_limit_evicts_nothing_that_fits() {
    let mut walk = Walk::new(Setup {
        limit: 512 * MIB,
        shards_count: 2,
        value_bytes_max: 64 * MIB,
        eviction: Eviction::Lru,
    });
    walk.set(0, 60 * MIB, None);
    walk.setup.limit = 80 * MIB;
    walk.budget.set_limit(80 * MIB);
    walk.pass(1_000.0);
    assert!(walk.is_kept(0));
    walk.limit_holds();
}

#[test]
fn the_ghost_of_s3_fifo_shrinks_with_the_limit() {
    let mut walk = Walk::new(Setup {
        limit: 1_024 * MIB,
        shards_count: 2,
        value_bytes_max: MIB,
        eviction: Eviction::S3Fifo,
    });
    walk.budget.set_limit(16 * MIB);
    walk.pass(1_000.0);
    (0..10).for_each(|number| walk.set((number << 8) | (number % 2), MIB, None));
    assert_eq!(
        walk.caches.all().map(|cache| cache.len()).sum::<usize>(),
        10
    );
}

#[test]
fn where_nothing_may_go_one_shard_gets_what_is_free_and_no_more() {
    let mut walk = Walk::new(Setup {
        limit: 64 * MIB,
        shards_count: 4,
        value_bytes_max: 1_000,
        eviction: Eviction::Never,
    });
    let mut refused = 0;
    let mut stored = 0;
    for number in 0..100_000_u64 {
        let bytes = (number << 8).to_le_bytes();
        let (key, now) = (walk.key(&bytes), walk.now());
        let outcome = walk.caches.at(0).set(&key, &[7; 1_000], Expiry::Never, now);
        match outcome {
            Ok(()) => stored += 1,
            Err(_) => refused += 1,
        }
        walk.pass(0.01);
    }
    assert!(refused > 0 && stored * 1_000 > 48 * MIB, "{stored} stored");
    assert_eq!(walk.caches.at(0).len(), stored);
    walk.limit_holds();
}

#[test]
fn the_limit_holds_if_all_shards_fill_up_with_items_that_must_stay() {
    let mut walk = Walk::new(Setup {
        limit: 64 * MIB,
        shards_count: 8,
        value_bytes_max: 8_000,
        eviction: Eviction::Never,
    });
    let mut stored = 0;
    for number in 0..20_000_u64 {
        let bytes = number.to_le_bytes();
        let (key, now) = (walk.key(&bytes), walk.now());
        let place = walk.random.usize(0..8);
        stored += usize::from(
            walk.caches
                .at(place)
                .set(&key, &[7; 8_000], Expiry::Never, now)
                .is_ok(),
        );
        walk.pass(0.03);
    }
    assert!(stored * 8_000 > 54 * MIB, "{stored} stored");
    walk.limit_holds();
}

#[test]
fn no_memory_is_lost_or_made_where_engines_are_in_use() {
    (0..40).for_each(fill_while_some_are_in_use);
}

fn fill_while_some_are_in_use(seed: u64) {
    let mut walk = Walk::new(Setup {
        limit: 32 * MIB,
        shards_count: 4,
        value_bytes_max: 1_000,
        eviction: Eviction::Lru,
    });
    walk.random = Rng::with_seed(seed);
    let caches = Arc::clone(&walk.caches);
    for turn in 0..40 {
        // Writes go to one shard, then to another; on every second tick one shard is busy.
        for _ in 0..walk.random.usize(0..10_000) {
            let bytes = walk.random.u64(..).to_le_bytes();
            let stored =
                caches
                    .at(turn / 20)
                    .set(&walk.key(&bytes), &[7; 500], Expiry::Never, Time(0));
            assert_eq!(stored, Ok(()));
        }
        let in_use = (turn % 2 == 1).then(|| caches.at(walk.random.usize(0..4)));
        walk.balancer.tick();
        walk.balancer.resume();
        drop(in_use);
        walk.limit_holds();
    }
    while walk.balancer.resume() {
        for mut cache in caches.all() {
            cache.advance(Time(0), WORK_PER_TURN);
        }
    }
    assert_eq!(
        caches.limits().cast_signed() + walk.budget.available(),
        32 << 20,
        "seed {seed}"
    );
}
