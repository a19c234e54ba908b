//! One shard that learns and compresses, without threads or a pace.

use std::ops::Range;
use std::sync::Arc;

use fulmar_engine::{Config, Effort, Eviction, Expiry, KeyHasher, Time};

use super::plan::Group;
use super::{Demand, Learner, Lesson};
use crate::{Account, Budget, Charge, Now, Random, Shard, ShardIndex};

struct Rig {
    shard: Shard,
    budget: Arc<Budget>,
    learner: Arc<Learner>,
    now: Now,
}

impl Rig {
    fn new() -> Self {
        let config = Config::new(32 << 20, KeyHasher::new([1, 2, 3, 4]));
        let budget = Budget::new(64 << 20, 1, Eviction::Lru);
        let learner = Learner::new(&budget, vec!["secret".to_owned()], true);
        let mut shard = Shard::new(ShardIndex(0), config, 1).expect("sane limits");
        shard.learn_with(Arc::clone(&learner));
        Self {
            shard,
            budget,
            learner,
            now: Now {
                time: Time(1),
                unix_ms: 1,
            },
        }
    }

    /// Values of 960 bytes from a vocabulary, a second later.
    fn write(&mut self, prefix: &str, words: Range<u64>) {
        self.now.time.0 += 1_000;
        for number in 0..1_000 {
            let (name, cache, random) = (
                format!("{prefix}:{number}"),
                &mut self.shard.cache,
                &mut self.shard.random,
            );
            let value = Vec::from_iter(
                (0..40).flat_map(|_| word(words.start + random.next() % (words.end - words.start))),
            );
            cache
                .set(
                    &cache.key(name.as_bytes()),
                    &value,
                    Expiry::Never,
                    self.now.time,
                )
                .expect("it fits");
        }
    }

    /// Works until there are samples, or nothing is left to do.
    fn next_lesson(&mut self) -> Option<Lesson> {
        self.now.time.0 += 1;
        while self.shard.compression_demand(self.now) > Demand::Watch {
            if let Some(lesson) = self
                .shard
                .compress(Effort::Thorough, self.now, &mut || true)
            {
                return Some(lesson);
            }
        }
        None
    }

    /// Returns the number of lessons.
    fn settle(&mut self) -> usize {
        std::iter::from_fn(|| self.next_lesson())
            .map(Lesson::learn)
            .count()
    }
}

fn word(number: u64) -> Vec<u8> {
    let mut random = Random(number);
    [(); 3].map(|()| random.next().to_le_bytes()).concat()
}

#[test]
fn keys_that_differ_in_their_ids_are_one_group() {
    let [one, two, other] = ["user:17:cart", "user:0b9e-beef-77:cart", "user:17:profile"]
        .map(|key| Group::of(fulmar_engine::ShareId::DEFAULT, key.as_bytes()));
    assert!(one == two && one != other);
}

#[test]
fn random_bytes_cost_neither_training_nor_memory() {
    let mut rig = Rig::new();
    rig.write("zip", 0..u64::MAX);
    assert_eq!(
        (rig.settle(), rig.shard.cache.stats().compression_bytes),
        (0, 0)
    );
}

#[test]
fn lessons_get_rare_until_the_values_change() {
    let mut rig = Rig::new();
    let mut round = |words| {
        rig.write("page", words);
        (rig.settle(), rig.shard.cache.stats().value_bytes)
    };
    let lessons_count: usize = (0..20).map(|_| round(0..300).0).sum();
    assert!((2..=6).contains(&lessons_count), "{lessons_count}");
    let [_, (_, bytes)] = [(); 2].map(|()| round(300..600));
    assert!(bytes < 240_000, "{bytes}");
}

#[test]
fn no_dictionary_has_an_exempt_value() {
    let mut rig = Rig::new();
    rig.write("page", 0..100);
    rig.write("secret", 100..200);
    rig.settle();
    let is_known = |number| {
        let word = word(number);
        rig.shard
            .cache
            .dictionaries()
            .any(|one| one.bytes().windows(word.len()).any(|piece| piece == word))
    };
    assert!((0..100).any(is_known) && !(100..200).any(is_known));
}

#[test]
fn a_lesson_from_before_a_flush_leaves_no_dictionary() {
    let mut rig = Rig::new();
    rig.write("page", 0..100);
    let lesson = rig.next_lesson().expect("the values shrink");
    rig.shard.flush(None, rig.now);
    rig.write("page", 100..200);
    assert!(rig.next_lesson().is_none());
    lesson.learn();
    assert_eq!(rig.learner.dictionaries_count(), 0);
    assert_eq!((rig.settle(), rig.learner.dictionaries_count()), (1, 1));
}

#[test]
fn no_dictionary_outlives_the_last_value_while_memory_is_short() {
    let mut rig = Rig::new();
    let mut buffers = Charge::new(Account::Connections, &rig.budget);
    buffers.set(48 << 20);
    rig.write("page", 0..100);
    assert_eq!((rig.settle(), rig.learner.dictionaries_count()), (1, 1));
    let (cache, now) = (&mut rig.shard.cache, rig.now.time);
    for number in 0..1_000 {
        assert!(cache.delete(&cache.key(format!("page:{number}").as_bytes()), now));
    }
    cache.tick(now);
    assert_eq!((rig.settle(), rig.learner.dictionaries_count()), (0, 0));
}

#[test]
fn a_lower_limit_waits_for_a_shard_that_does_not_report() {
    let mut rig = Rig::new();
    for prefix in ["a", "b", "c"] {
        rig.write(prefix, 0..u64::MAX);
    }
    rig.settle();
    rig.learner.defer_shrinking();
    for reports in [false, true] {
        for _ in 0..10 {
            if reports {
                rig.settle();
            }
            rig.learner.tick();
        }
        assert_eq!(rig.budget.is_deferring(), !reports);
    }
}

#[test]
fn new_values_wait_for_a_routine_lesson_that_delays_their_own() {
    let mut rig = Rig::new();
    let is_awaited = |rig: &Rig| {
        rig.shard
            .compression
            .as_ref()
            .unwrap()
            .outlook
            .awaited
            .is_some()
    };
    let _routine = loop {
        rig.write("page", 0..300);
        match rig.next_lesson() {
            Some(lesson) if rig.now.time > Time(4_000) && !is_awaited(&rig) => break lesson,
            Some(lesson) => lesson.learn(),
            None => assert!(rig.now.time < Time(200_000)),
        }
        rig.settle();
    };
    for (words, is_new) in [(0..300, false), (300..600, true)] {
        rig.write("page", words);
        assert_eq!([rig.settle(), rig.settle()], [0, 0]);
        assert_eq!(is_awaited(&rig), is_new);
    }
}
