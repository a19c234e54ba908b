//! Sequences of calls on collections, checked against plain maps and vectors, in a cache that is mostly full.
//!
//! The input's bytes choose the limit, the policy, the calls and their arguments. A key may be absent after an
//! eviction, but one that is present must be whole. The fuzz target `collections` searches for inputs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use fulmar_engine::{
    Cache, Collection, CollectionType, Config, Direction, Editor, Eviction, Expiry, FieldDeadline,
    Key, KeyHasher, LongReadId, Progress, Put, ShareId, StoreError, Time,
};

const HASHER: KeyHasher = KeyHasher::new([1, 2, 3, 4]);
const KEYS_COUNT: usize = 12;
const CALLS_PER_CHECK: usize = 8;
const READS_MAX: usize = 3;

type Pair = (Vec<u8>, Vec<u8>);

struct Input<'a>(&'a [u8]);

impl Input<'_> {
    fn below(&mut self, count: usize) -> usize {
        let mut byte = || usize::from(self.0.split_off_first().copied().unwrap_or(0));
        (byte() << 8 | byte()) % count.max(1)
    }
}

/// Many elements from one number.
struct Maker(u64);

impl Maker {
    fn below(&mut self, count: usize) -> usize {
        self.0 = (self.0.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1);
        usize::try_from(self.0 >> 33).expect("31 bits") % count.max(1)
    }

    /// A few are at the limits of leaves, of packed collections and of segments.
    fn text(&mut self, count: usize, padding: usize) -> Vec<u8> {
        let number = self.below(count);
        let length = match number % 397 {
            100..=107 => 240 + number % 20,
            200 => 4_000 + number % 200,
            300 if number.is_multiple_of(3) => 20_000 + number * 3,
            _ => padding + number % 9,
        };
        let mut text = vec![b'.'; length];
        text.extend(number.to_string().bytes().filter(|_| number > 0));
        text
    }

    fn value(&mut self, kind: CollectionType, count: usize) -> Vec<u8> {
        match (kind, self.below(8)) {
            (CollectionType::Hash, _) => self.text(count, 3),
            (CollectionType::SortedSet, rare @ 0..4) => {
                let scores = [0.0, -0.0, f64::INFINITY, f64::NEG_INFINITY];
                scores[rare].to_le_bytes().to_vec()
            }
            (CollectionType::SortedSet, _) => {
                (self.below(count) as f64 - 50.5).to_le_bytes().to_vec()
            }
            _ => Vec::new(),
        }
    }
}

#[derive(Clone, Default)]
struct Model {
    named: BTreeMap<Vec<u8>, Vec<u8>>,
    deadlines: BTreeMap<Vec<u8>, FieldDeadline>,
    list: VecDeque<Vec<u8>>,
}

fn score(value: &[u8]) -> f64 {
    f64::from_le_bytes(value.try_into().expect("a score"))
}

fn elements(collection: &Collection<'_>, direction: Direction) -> Vec<Pair> {
    let mut all = Vec::new();
    collection.visit(0..collection.len(), direction, |one| {
        all.push((one.name.bytes().to_vec(), one.value.bytes().to_vec()));
        true
    });
    all
}

impl Model {
    fn is_empty(&self) -> bool {
        self.named.is_empty() && self.list.is_empty()
    }

    /// Makes one change here and in the editor.
    fn change(&mut self, editor: &mut Editor<'_>, maker: &mut Maker, shape: [usize; 3]) -> bool {
        let ([action, count, padding], kind) = (shape, editor.view().kind());
        let (name, len) = (maker.text(count, padding), self.list.len());
        if kind != CollectionType::List {
            if action == 0 {
                assert_eq!(editor.remove(&name), self.named.remove(&name).is_some());
                self.deadlines.remove(&name);
                return true;
            }
            let deadline = match kind == CollectionType::Hash && action > 2 && maker.below(4) > 0 {
                true => FieldDeadline::at(i64::try_from(maker.below(1_000)).expect("small")),
                false => FieldDeadline::NEVER,
            };
            if kind == CollectionType::Hash && action == 4 && self.named.contains_key(&name) {
                let is_set = editor.set_deadline(&name, deadline).is_ok();
                self.deadlines.extend(is_set.then_some((name, deadline)));
                return is_set;
            }
            let mut value = maker.value(kind, count);
            if kind == CollectionType::SortedSet && action == 1 {
                value = (self.named.len() as f64 * 1e6).to_le_bytes().to_vec();
            }
            let Ok(put) = editor.put_until(&name, &value, deadline) else {
                return false;
            };
            let old_deadline = self.deadlines.insert(name.clone(), deadline);
            let expected = match self.named.insert(name, value.clone()) {
                None => Put::Added,
                Some(old) if old == value && old_deadline == Some(deadline) => Put::Unchanged,
                Some(_) => Put::Replaced,
            };
            assert_eq!(put, expected);
            return true;
        }
        let rank = [maker.below(len), 0, len, maker.below(len + 1)][action % 4];
        match action {
            0 => {
                let longest = if maker.below(50) == 0 { len } else { 3 };
                let ranks = rank..len.min(rank + maker.below(longest));
                editor.remove_range(ranks.clone());
                self.list.drain(ranks);
            }
            4 if len > 0 && editor.replace(rank, &name).is_ok() => self.list[rank] = name,
            1..4 if editor.insert(rank, &name).is_ok() => self.list.insert(rank, name),
            _ => return false,
        }
        true
    }

    fn compare(&self, collection: &Collection<'_>, maker: &mut Maker) {
        let found = elements(collection, Direction::Forward);
        assert!(
            found
                .iter()
                .rev()
                .eq(&elements(collection, Direction::Backward))
        );
        let mut expected: Vec<Pair> = self.named.clone().into_iter().collect();
        expected.extend(self.list.iter().map(|name| (name.clone(), Vec::new())));
        let mut ordered = found.clone();
        match collection.kind() {
            CollectionType::Hash | CollectionType::Set => ordered.sort(),
            CollectionType::SortedSet => {
                expected.sort_by(|a, b| (score(&a.1) + 0.0).total_cmp(&(score(&b.1) + 0.0)));
            }
            CollectionType::List | CollectionType::Stream => {}
        }
        assert!(ordered == expected, "{} of {}", found.len(), expected.len());
        let now = FieldDeadline::at(i64::try_from(maker.below(1_000)).expect("small"));
        let is_expired = |&rank: &usize| {
            self.deadlines
                .get(&found[rank].0)
                .is_some_and(|&at| at <= now)
        };
        let expired: Vec<_> = (0..found.len()).filter(is_expired).collect();
        assert_eq!(collection.expired_ranks(now), expired);
        if collection.kind() != CollectionType::List {
            let mut get = collection.getter();
            for (name, value) in found
                .iter()
                .filter(|_| maker.below(3) > 0)
                .chain(found.iter().rev().take(3))
            {
                assert!(get(name).is_some_and(|one| one.value.is(value)));
            }
            assert!(get(b"nobody has this name").is_none());
        }
        for rank in [0, found.len() - 1, maker.below(found.len())] {
            let (name, value) = &found[rank];
            assert!(collection.at(rank).name.is(name));
            if collection.kind() != CollectionType::List {
                assert_eq!(collection.rank_of(name), Some(rank));
                assert!(collection.get(name).is_some_and(|one| one.value.is(value)));
            }
            if collection.kind() == CollectionType::SortedSet {
                let below = found.partition_point(|one| score(&one.1) < score(value));
                let up_to = found.partition_point(|one| score(&one.1) <= score(value));
                assert_eq!(collection.count_below(score(value), false), below);
                assert_eq!(collection.count_below(score(value), true), up_to);
                let ranks = below.saturating_sub(200)..below;
                assert_eq!(
                    collection.bytes_of(ranks.clone()),
                    ranks
                        .map(|rank| collection.at(rank).bytes_count())
                        .sum::<usize>()
                );
                assert_eq!(
                    collection.count_while(|one| one.score() < score(value)),
                    below
                );
            }
        }
    }
}

struct World {
    cache: Cache,
    models: [Model; KEYS_COUNT],
    now: Time,
    limit: usize,
    /// The long reads: the number of the key that each began with, and the elements that it has yet to find.
    reads: Vec<(usize, LongReadId, VecDeque<Pair>)>,
}

/// The last keys are too long for a packed collection.
fn with_key<R>(number: usize, act: impl FnOnce(&Key<'_>) -> R) -> R {
    let bytes = format!("{number}{}", "k".repeat(number / 10 * 4_000)).into_bytes();
    act(&Key::new(&bytes, 0, HASHER.hash(&bytes)))
}

fn kind_of(number: usize) -> CollectionType {
    CollectionType::ALL[number % 4]
}

impl World {
    /// Forgets a key that is gone, which takes an eviction or a deadline.
    fn note_absence(&mut self, number: usize) {
        if with_key(number, |key| self.cache.peek(key, self.now).is_none()) {
            let stats = self.cache.stats();
            let may_be_gone = stats.evicted > 0 || self.now.0 > 0;
            assert!(
                may_be_gone || self.models[number].is_empty(),
                "a key is lost"
            );
            self.models[number] = Model::default();
        }
    }

    fn compare(&mut self, number: usize, maker: &mut Maker) {
        self.note_absence(number);
        if let Some(item) = with_key(number, |key| self.cache.peek(key, self.now)) {
            self.models[number].compare(&item.collection().expect("a collection"), maker);
        }
    }

    fn call(&mut self, input: &mut Input<'_>) {
        let (number, now) = (input.below(KEYS_COUNT), self.now);
        let maker = &mut Maker(input.below(1 << 16) as u64);
        let count = [1, 3, 20, 130, 600, 2_500][input.below(6)];
        let shape = [
            input.below(5),
            [40, 400, 9_000][input.below(3)],
            [0, 20, 200][input.below(3)],
        ];
        let other = (number + 4) % KEYS_COUNT;
        self.note_absence(number);
        let cache = &mut self.cache;
        match input.below(32) {
            0 => {
                with_key(number, |key| cache.delete(key, now));
                self.models[number] = Model::default();
            }
            1 | 2 => {
                let expiry = [
                    Expiry::Never,
                    Expiry::At(Time(now.0 + 50)),
                    Expiry::At(Time(1 << 40)),
                ];
                _ = with_key(number, |key| cache.set_expiry(key, expiry[count % 3], now));
            }
            3 => {
                self.now.0 += input.below(40) as u64;
                cache.advance(self.now, count);
            }
            4..8 => {
                for string in 0..count.min(600) {
                    let (name, value) = (format!("s{string}"), vec![7; 30 + shape[2] * shape[0]]);
                    let key = Key::new(name.as_bytes(), 0, HASHER.hash(name.as_bytes()));
                    _ = cache.set(&key, &value, Expiry::At(Time(now.0 + 100)), now);
                }
            }
            8 | 9 => cache.set_reserved_bytes(input.below(4) * self.limit / 6),
            10 => {
                let rename =
                    |from: &Key<'_>| with_key(other, |to| cache.rename_tree(from, to, now));
                if with_key(number, rename) == Ok(true) {
                    self.models[other] = std::mem::take(&mut self.models[number]);
                }
            }
            11 | 12 => self.replace(number, maker, count, shape, input.below(20) == 0),
            13 | 14 => self.scan(number, maker, shape),
            15 => self.expire_fields(FieldDeadline::at(
                i64::try_from(input.below(400)).expect("small"),
            )),
            _ => self.edit(number, maker, count, shape),
        }
        self.compare(number, maker);
        self.read_on(number);
    }

    /// Takes a step of each long read, and may begin one. Whatever happens to its key, a read finds no other elements.
    fn read_on(&mut self, number: usize) {
        let (cache, now) = (&mut self.cache, self.now);
        self.reads.retain_mut(|(number, id, expected)| {
            let left_count = expected.len() * 7 / 8;
            let progress = with_key(*number, |key| {
                cache.long_read_step((key, *id), now, &mut |one| {
                    let found = (one.name.bytes().to_vec(), one.value.bytes().to_vec());
                    assert!(expected.pop_front() == Some(found), "a wrong element");
                    expected.len() > left_count
                })
            });
            assert!(progress != Progress::Done || expected.is_empty());
            progress == Progress::More
        });
        with_key(number, |key| {
            let all = cache.peek(key, now).and_then(|item| item.collection());
            if let Some(all) = all.filter(|all| !all.is_packed() && self.reads.len() < READS_MAX) {
                let expected = elements(&all, Direction::Forward);
                let id = cache.long_read_begin(key, (0..expected.len(), Direction::Forward), now);
                self.reads.push((number, id, expected.into()));
            }
        });
    }

    /// The timers lead to all expired fields.
    fn expire_fields(&mut self, now: FieldDeadline) {
        let (cache, mut bytes) = (&mut self.cache, Vec::new());
        while cache.next_field_deadline() <= now {
            let key = cache
                .take_due_hash(&mut bytes)
                .expect("no database was flushed");
            let remove = |editor: &mut Editor<'_>| editor.remove_expired(now, 100);
            let removed = cache.edit_collection(&key, CollectionType::Hash, self.now, remove);
            removed.expect("a removal needs no memory");
            cache.restart_field_timer(&key, FieldDeadline::at(0));
        }
        for Model {
            named, deadlines, ..
        } in &mut self.models
        {
            deadlines.retain(|_, at| *at > now);
            named.retain(|name, _| deadlines.contains_key(name));
        }
    }

    fn edit(&mut self, number: usize, maker: &mut Maker, count: usize, shape: [usize; 3]) {
        let mut model = self.models[number].clone();
        let change =
            |editor: &mut Editor<'_>| (0..count).all(|_| model.change(editor, maker, shape));
        let (cache, now) = (&mut self.cache, self.now);
        match with_key(number, |key| {
            cache.edit_collection(key, kind_of(number), now, change)
        }) {
            Ok(_) => self.models[number] = model,
            Err(error) => assert!(error == StoreError::OutOfMemory && shape[0] != 0, "{error}"),
        }
    }

    fn replace(
        &mut self,
        number: usize,
        maker: &mut Maker,
        count: usize,
        shape: [usize; 3],
        flushes: bool,
    ) {
        let (cache, mut model) = (&mut self.cache, Model::default());
        let mut draft = cache.draft_begin(ShareId::DEFAULT, kind_of(number));
        let mut editor = cache.draft_editor(&mut draft).expect("it is new");
        (0..count).all(|_| model.change(&mut editor, maker, shape));
        if flushes {
            cache.flush();
            self.models = Default::default();
        }
        cache.check_integrity();
        if with_key(number, |key| {
            cache.set_draft(key, draft, Expiry::Never, self.now)
        })
        .is_ok()
        {
            assert!(!flushes, "a spoilt draft was stored");
            self.models[number] = model;
        }
    }

    /// What stays while the collection changes must be visited.
    fn scan(&mut self, number: usize, maker: &mut Maker, shape: [usize; 3]) {
        let mut missing: BTreeSet<_> = self.models[number].named.keys().cloned().collect();
        let (mut cursor, step) = (Some(0), missing.len() / 5);
        while let Some(at) = cursor.filter(|_| !missing.is_empty()) {
            let item = with_key(number, |key| self.cache.peek(key, self.now));
            let (collection, mut count) = (item.and_then(|item| item.collection()), 0);
            cursor = collection.expect("it has elements").scan(at, &mut |one| {
                missing.remove(&*one.name.bytes());
                count += 1;
                count <= step
            });
            assert!(cursor.is_none_or(|next| at < next && next < 1 << 52));
            self.edit(number, maker, 30, shape);
            self.note_absence(number);
            missing.retain(|name| self.models[number].named.contains_key(name));
        }
        assert!(missing.is_empty(), "a scan has missed {}", missing.len());
    }
}

/// Returns the number of pages that were emptied.
///
/// # Panics
/// If the cache and the model differ.
pub(crate) fn run(data: &[u8]) -> u64 {
    let mut input = Input(data);
    let limit = [900 << 10, 2 << 20, 8 << 20][input.below(3)];
    let mut config = Config::new(limit, HASHER);
    config.eviction = [
        Eviction::Lru,
        Eviction::S3Fifo,
        Eviction::VolatileLru,
        Eviction::Never,
    ][input.below(4)];
    let mut world = World {
        cache: Cache::new(config).expect("enough memory"),
        models: Default::default(),
        now: Time(0),
        limit,
        reads: Vec::new(),
    };
    world.cache.set_kept_trees_bytes_max(limit / 3);
    if input.below(2) == 0 {
        world.cache.stamp_collections();
    }
    while !input.0.is_empty() {
        (0..CALLS_PER_CHECK).for_each(|_| world.call(&mut input));
        world.cache.check_integrity();
    }
    for number in 0..KEYS_COUNT {
        world.compare(number, &mut Maker(0));
        with_key(number, |key| world.cache.delete(key, world.now));
    }
    while world.cache.advance(Time(1 << 30), 1_000) {}
    let stats = world.cache.stats();
    assert_eq!(
        (stats.pages_in_use, stats.value_bytes),
        (0, 0),
        "memory is left"
    );
    stats.pages_given_up
}

/// `FULMAR_SEEDS` asks for more.
#[test]
#[cfg_attr(miri, ignore)]
fn collections_agree_with_the_model() {
    let seeds_count =
        std::env::var("FULMAR_SEEDS").map_or(12, |text| text.parse().expect("a number"));
    let run_seed = |seed| {
        println!("seed {seed}");
        let mut maker = Maker(seed);
        let data: Vec<u8> = (0..3_000)
            .map(|_| maker.below(256).to_le_bytes()[0])
            .collect();
        run(&data)
    };
    // In seed 44, a hash with deadlines is evicted while it becomes a tree.
    let pages_count: u64 = (0..seeds_count).chain([44]).map(run_seed).sum();
    assert!(pages_count > 100, "{pages_count} pages were emptied");
}

#[test]
fn a_collection_has_a_limit_and_a_type() {
    let config = Config {
        elements_max: 200,
        ..Config::new(1 << 20, HASHER)
    };
    let (mut cache, now) = (Cache::new(config).expect("enough memory"), Time(0));
    with_key(0, |key| {
        let fill =
            |editor: &mut Editor<'_>| (0..=200).try_for_each(|rank| editor.insert(rank, b"x"));
        let filled = cache.edit_collection(key, CollectionType::List, now, fill);
        assert_eq!(filled, Ok(Err(StoreError::TooManyElements)));
        let other = cache.edit_collection(key, CollectionType::Set, now, |_| ());
        assert_eq!(other, Err(StoreError::WrongType));
        assert_eq!(cache.append(key, b"x", now), Err(StoreError::WrongType));
        assert!(cache.lease(key, now).is_none());
    });
}

#[test]
#[cfg_attr(miri, ignore)]
fn a_long_read_has_the_elements_of_its_beginning() {
    for seed in 0..40_u8 {
        let (mut maker, mut model, now) = (Maker(seed.into()), Model::default(), Time(0));
        let mut cache = Cache::new(Config::new(32 << 20, HASHER)).expect("enough memory");
        let kind = CollectionType::ALL[usize::from(seed % 4)];
        let direction = [Direction::Forward, Direction::Backward][maker.below(2)];
        let mut change = |cache: &mut Cache, maker: &mut Maker, action| {
            let act = |editor: &mut Editor<'_>| model.change(editor, maker, [action, 900, 5]);
            with_key(0, |key| cache.edit_collection(key, kind, now, act)).expect("there is room");
        };
        (0..900).for_each(|_| change(&mut cache, &mut maker, 2));
        with_key(0, |key| {
            let all = cache.peek(key, now).and_then(|item| item.collection());
            let mut expected = elements(&all.expect("it was stored"), Direction::Forward);
            let ranks = maker.below(100)..expected.len() - maker.below(100);
            expected = expected.drain(ranks.clone()).collect();
            if direction == Direction::Backward {
                expected.reverse();
            }
            let id = cache.long_read_begin(key, (ranks, direction), now);
            let (mut found, mut progress) = (Vec::new(), Progress::More);
            while progress == Progress::More {
                for action in 0..5 {
                    change(&mut cache, &mut maker, action);
                }
                progress = cache.long_read_step((key, id), now, &mut |one| {
                    found.push((one.name.bytes().to_vec(), one.value.bytes().to_vec()));
                    maker.below(5) > 0
                });
            }
            assert!(
                progress == Progress::Done && found == expected,
                "seed {seed}"
            );
            let id = cache.long_read_begin(key, (0..1, direction), now);
            cache.flush();
            let fill = |editor: &mut Editor<'_>| (0..200).try_for_each(|_| editor.insert(0, b"x"));
            assert_eq!(
                cache.edit_collection(key, CollectionType::List, now, fill),
                Ok(Ok(()))
            );
            assert_eq!(
                cache.long_read_step((key, id), now, &mut |_| true),
                Progress::GivenUp
            );
        });
    }
}

#[test]
#[cfg_attr(miri, ignore)]
fn a_deleted_tree_is_kept_for_its_reader_until_a_write_needs_the_memory() {
    let (much, little) = (8 << 20, 1 << 20);
    for (eviction, kept_bytes_max, written_count, expected) in [
        (Eviction::Lru, [much, much], 1_000, Progress::Done),
        (Eviction::Lru, [much, much], 30_000, Progress::GivenUp),
        (Eviction::Lru, [little, much], 1_000, Progress::GivenUp),
        (Eviction::Lru, [much, little], 1_000, Progress::GivenUp),
        (Eviction::Never, [much, much], 1_000, Progress::GivenUp),
    ] {
        let (mut config, now) = (Config::new(5 << 20, HASHER), Time(0));
        config.eviction = eviction;
        let mut cache = Cache::new(config).expect("enough memory");
        cache.set_kept_trees_bytes_max(kept_bytes_max[0]);
        with_key(0, |key| {
            let fill = |cache: &mut Cache, count, byte| {
                let act = |editor: &mut Editor<'_>| {
                    (0..count).try_for_each(|rank| editor.insert(rank, &[byte; 100]))
                };
                assert_eq!(
                    cache.edit_collection(key, CollectionType::List, now, act),
                    Ok(Ok(()))
                );
            };
            fill(&mut cache, 30_000, b'o');
            let id = cache.long_read_begin(key, (0..30_000, Direction::Forward), now);
            cache.delete(key, now);
            cache.set_kept_trees_bytes_max(kept_bytes_max[1]);
            fill(&mut cache, written_count, b'n');
            cache.check_integrity();
            let progress =
                cache.long_read_step((key, id), now, &mut |one| one.name.bytes()[0] == b'o');
            assert_eq!(progress, expected);
        });
    }
}

#[test]
fn a_sorted_list_is_searched_from_either_end() {
    let mut cache = Cache::new(Config::new(8 << 20, HASHER)).expect("enough memory");
    let element = |rank: usize| format!("{rank:05}{}", "x".repeat(rank * rank % 300));
    let grow = |editor: &mut Editor<'_>| {
        for len in 1..=1_200 {
            editor
                .insert(len - 1, element(len - 1).as_bytes())
                .expect("room");
            for (rank, direction) in (0..=len)
                .filter(|_| len < 40 || len % 100 == 0)
                .flat_map(|rank| [(rank, Direction::Forward), (rank, Direction::Backward)])
            {
                let wanted = element(rank).into_bytes();
                let (found, text) = editor
                    .view()
                    .search(direction, |one| one.compare(&wanted).is_lt());
                assert_eq!(
                    (found, text.map(|text| text.is(&wanted))),
                    (rank, (rank < len).then_some(true))
                );
            }
        }
    };
    with_key(0, |key| {
        cache.edit_collection(key, CollectionType::List, Time(0), grow)
    })
    .expect("room");
}

#[test]
fn the_slots_of_empty_elements_fill_whole_leaves() {
    let mut cache = Cache::new(Config::new(8 << 20, HASHER)).expect("enough memory");
    let fill = |editor: &mut Editor<'_>| {
        let length_at = |rank: usize| if rank % 975 == 974 { 300 } else { 0 };
        (0..4_000).for_each(|rank| {
            editor
                .insert(rank, &vec![1; length_at(rank)])
                .expect("room");
        });
        for rank in 0..4_000 {
            assert_eq!(
                [
                    editor.view().at(rank).name.len(),
                    editor.view().bytes_of(rank..rank + 1)
                ],
                [length_at(rank); 2]
            );
        }
    };
    with_key(0, |key| {
        cache.edit_collection(key, CollectionType::List, Time(0), fill)
    })
    .expect("room");
    cache.check_integrity();
}

#[test]
fn long_elements_are_counted_exactly_in_a_deep_tree() {
    let mut cache = Cache::new(Config::new(64 << 20, HASHER)).expect("enough memory");
    let (mut maker, mut lengths) = (Maker(1), Vec::new());
    for _ in 0..40 {
        let change = |editor: &mut Editor<'_>| {
            for _ in 0..1_500 {
                let length = [200, 200, 300 + maker.below(200)][maker.below(3)];
                let rank = maker.below(lengths.len() + 1);
                editor.insert(rank, &vec![1; length]).expect("room");
                lengths.insert(rank, length);
            }
            let start = maker.below(lengths.len());
            let removed = start..lengths.len().min(start + maker.below(1_400));
            editor.remove_range(removed.clone());
            lengths.drain(removed);
            let ranks =
                maker.below(lengths.len() / 2)..lengths.len() - maker.below(lengths.len() / 2);
            let long = lengths[ranks.clone()]
                .iter()
                .filter(|&&length| length > 200);
            assert_eq!(editor.view().long_bytes_of(ranks), long.sum());
        };
        with_key(0, |key| {
            cache.edit_collection(key, CollectionType::List, Time(0), change)
        })
        .expect("room");
        cache.check_integrity();
    }
}
