use std::cell::Cell;
use std::collections::{HashMap, HashSet};

use super::{Full, Index, Items, RangeIndex, mix};
use crate::key::Database;
use crate::limits::{INDEX_MOVES_MAX, INDEX_RUNS_MAX, PAGE_BYTES, TABLE_ENTRIES_MEAN_MAX};
use crate::slab::{Handle, Slab};

const FIRST: Database = Database::FIRST;

/// The entry `n` has hash mix(n), and range n modulo this.
#[derive(Clone, Copy)]
pub(super) struct Numbers(pub(super) u32);

impl Numbers {
    fn range_of(self, number: u32) -> u16 {
        u16::try_from(number % self.0).expect("small")
    }
}

impl Items for Numbers {
    fn hash(&self, _: &Slab, handle: Handle) -> u64 {
        hash_of(handle.0)
    }

    fn range(&self, _: &Slab, handle: Handle) -> u16 {
        self.range_of(handle.0)
    }
}

fn hash_of(number: u32) -> u64 {
    mix(u64::from(number))
}

/// An index with its pages.
struct Alone {
    slab: Slab,
    index: Index,
    numbers: Numbers,
}

impl Alone {
    fn new(ranges_count: u32, pages_count: usize) -> Self {
        Self {
            slab: Slab::new(pages_count).expect("address space"),
            index: Index::new(u16::try_from(ranges_count).expect("small")),
            numbers: Numbers(ranges_count),
        }
    }

    fn try_insert(&mut self, number: u32) -> Result<(), Full> {
        let (range, hash) = (self.numbers.range_of(number), hash_of(number));
        let handle = Handle(number);
        self.index
            .insert(&mut self.slab, range, hash, handle, &self.numbers)
    }

    fn insert(&mut self, number: u32) {
        self.try_insert(number).expect("a page");
    }

    fn remove(&mut self, number: u32) {
        let (range, hash) = (self.numbers.range_of(number), hash_of(number));
        let handle = Handle(number);
        self.index
            .remove(&mut self.slab, range, hash, handle, &self.numbers);
    }

    fn find(&self, number: u32) -> Option<Handle> {
        let is_match = |handle: Handle| handle.0 == number;
        let range = self.numbers.range_of(number);
        self.index
            .find(&self.slab, range, hash_of(number), is_match)
    }

    fn scan(&self, cursor: u64, count: usize, mut visit: impl FnMut(u32)) -> u64 {
        let mut visit = |handle: Handle| visit(handle.0);
        self.index.scan(
            &self.slab,
            (FIRST, 0..usize::MAX),
            cursor,
            count,
            &self.numbers,
            &mut visit,
        )
    }

    fn check_integrity(&self) {
        self.index.check_integrity(&self.slab, &self.numbers);
        self.slab.check_integrity();
    }
}

#[test]
fn agrees_with_a_map_under_churn() {
    for ranges_count in [1, 7, 900] {
        let mut alone = Alone::new(ranges_count, 100);
        let mut oracle = HashSet::new();
        let mut state = 1;
        for step in 0..40_000u32 {
            state = mix(state);
            let number = u32::try_from(state % 8_000).expect("small");
            if oracle.remove(&number) {
                alone.remove(number);
                assert_eq!(alone.find(number), None);
            } else {
                oracle.insert(number);
                alone.insert(number);
                assert_eq!(alone.find(number), Some(Handle(number)));
            }
            if step % 1000 == 0 {
                alone.check_integrity();
            }
        }
        let held = alone.index.iter(&alone.slab);
        let held: HashSet<u32> = held.map(|(_, handle)| handle.0).collect();
        assert_eq!(held, oracle);
        for number in oracle {
            assert_eq!(alone.find(number), Some(Handle(number)));
        }
    }
}

#[test]
fn a_step_of_growth_moves_one_table() {
    /// Counts the hashes that it is asked for.
    struct Counting(Cell<usize>);

    impl Items for Counting {
        fn hash(&self, _: &Slab, handle: Handle) -> u64 {
            self.0.set(self.0.get() + 1);
            hash_of(handle.0)
        }

        fn range(&self, _: &Slab, _: Handle) -> u16 {
            0
        }
    }
    let mut alone = Alone::new(1, 100);
    let counting = Counting(Cell::new(0));
    for number in 0..100_000 {
        counting.0.set(0);
        let (slab, hash) = (&mut alone.slab, hash_of(number));
        alone
            .index
            .insert(slab, 0, hash, Handle(number), &counting)
            .expect("a page");
        // Once to count the halves of a table, once to move them, and the tables in a page.
        let asked = counting.0.get();
        assert!(asked <= 2 * INDEX_MOVES_MAX, "asked {asked} times");
    }
    let tables = alone.index.databases.range(0).tables().count();
    assert!(tables >= 100_000 / TABLE_ENTRIES_MEAN_MAX);
}

#[test]
fn a_removal_moves_few_tables_to_other_pages() {
    let mut alone = Alone::new(900, 100);
    (0..30_000).for_each(|number| alone.insert(number));
    let pages_of = |alone: &Alone| -> Vec<u32> {
        let ranges = alone.index.databases.iter().map(|(_, range)| range);
        let tables = ranges.flat_map(RangeIndex::tables);
        tables.map(|table| table.start().page()).collect()
    };
    let (mut before, mut most) = (pages_of(&alone), 0);
    for number in 0..29_000 {
        alone.remove(number);
        let after = pages_of(&alone);
        let moved = before.iter().zip(&after).filter(|(was, is)| was != is);
        most = most.max(moved.count());
        before = after;
    }
    // The table that lost an entry may be rebuilt elsewhere.
    assert!((2..=INDEX_RUNS_MAX + 1).contains(&most), "{most}");
    alone.check_integrity();
}

#[test]
fn walk_visits_every_entry_that_stays_exactly_once_while_the_index_grows() {
    let mut alone = Alone::new(3, 1_000);
    (0..5_000).for_each(|number| alone.insert(number));
    let mut seen: HashMap<u32, u32> = HashMap::new();
    let (mut cursor, mut next, mut steps) = (0, 5_000, 0);
    loop {
        let numbers = alone.numbers;
        let mut visit = |handle: Handle| *seen.entry(handle.0).or_default() += 1;
        cursor = alone
            .index
            .walk(&alone.slab, (FIRST, 0..3), cursor, 10, &numbers, &mut visit);
        if cursor == 0 {
            break;
        }
        steps += 1;
        for _ in 0..2_000 {
            alone.insert(next);
            next += 1;
        }
    }
    assert!(steps > 10 && next > 30_000);
    assert!((0..5_000).all(|number| seen[&number] == 1));
    assert!(seen.values().all(|&times| times == 1));
}

#[test]
fn scan_visits_every_entry_that_stays_while_the_index_grows_and_shrinks() {
    for ranges_count in [1u32, 5] {
        let mut alone = Alone::new(ranges_count, 100);
        (0..5_000).for_each(|number| alone.insert(number));
        let mut seen = HashSet::new();
        let (mut cursor, mut next) = (0, 5_000);
        loop {
            cursor = alone.scan(cursor, 10, |number| _ = seen.insert(number));
            if cursor == 0 {
                break;
            }
            for _ in 0..12 {
                alone.insert(next);
                next += 1;
            }
            (next - 4..next).for_each(|number| alone.remove(number));
        }
        assert!((0..5_000).all(|number| seen.contains(&number)));
    }
}

#[test]
fn scan_of_an_idle_index_visits_each_entry_once() {
    let mut alone = Alone::new(3, 100);
    (0..10_000).for_each(|number| alone.insert(number));
    let (mut cursor, mut seen, mut calls) = (0, Vec::new(), 0);
    loop {
        let before = seen.len();
        cursor = alone.scan(cursor, 100, |number| seen.push(number));
        calls += 1;
        assert!(cursor < 1 << 42);
        assert!(seen.len() - before <= 100 + 24);
        if cursor == 0 {
            break;
        }
    }
    assert!(calls > 10);
    seen.sort_unstable();
    assert!(seen.iter().copied().eq(0..10_000));
}

#[test]
fn cursors_from_outside_are_harmless() {
    let mut alone = Alone::new(3, 100);
    (0..100).for_each(|number| alone.insert(number));
    for cursor in [u64::MAX, 1, 3 << 30, (2 << 30) | 0x3FFF_FFFF, 77 << 42] {
        alone.scan(cursor, 10, |_| {});
    }
    assert_eq!(alone.scan(super::cursor_of_range(3), 10, |_| {}), 0);
}

#[test]
fn random_reaches_every_entry_of_a_small_index() {
    let mut alone = Alone::new(50, 10);
    (0..10).for_each(|number| alone.insert(number));
    let mut seen = HashSet::new();
    for random in 0..2_000 {
        let found = alone
            .index
            .random(&alone.slab, (FIRST, 0..50), random, |_| true);
        seen.insert(found.expect("not empty").0);
    }
    assert_eq!(seen.len(), 10);
    let found = alone
        .index
        .random(&alone.slab, (FIRST, 0..50), 1, |_| false);
    assert_eq!(found, None);
    let entries: Vec<_> = alone.index.iter(&alone.slab).collect();
    for range in 0..50u16 {
        let place = usize::from(range);
        let one = (FIRST, place..place + 1);
        let found = alone.index.random(&alone.slab, one, 7, |_| true);
        let is_found = |&(number, handle): &(u16, Handle)| (number, Some(handle)) == (range, found);
        let is_held = entries.iter().any(|(number, _)| *number == range);
        assert_eq!(entries.iter().any(is_found), is_held);
    }
}

#[test]
fn pages_come_back_when_entries_leave() {
    for ranges_count in [4, 500] {
        let mut alone = Alone::new(ranges_count, 100);
        (0..20_000).for_each(|number| alone.insert(number));
        let full = alone.slab.index_count();
        (0..15_000).for_each(|number| alone.remove(number));
        alone.check_integrity();
        let left = alone.slab.index_count();
        assert!(left <= full / 3 + 1, "{left} pages of {full} for a quarter");
        (15_000..20_000).for_each(|number| alone.remove(number));
        alone.check_integrity();
        assert_eq!(alone.slab.index_count(), 0);
        assert_eq!(alone.slab.in_use_count(), 0);
    }
}

/// At all numbers of entries, so that tables are just grown, just split, or full.
#[test]
fn entries_cost_little_at_every_size() {
    let entries_count = if cfg!(debug_assertions) {
        250_000
    } else {
        400_000
    };
    for ranges_count in [1, 64, 1_000] {
        let mut alone = Alone::new(ranges_count, 1_000);
        let mut most = 0.0f64;
        for number in 0..entries_count {
            alone.insert(number);
            if number >= 150_000 && number % 1_000 == 0 {
                let bytes = alone.slab.index_count() * PAGE_BYTES + alone.index.heap_bytes();
                most = most.max(bytes as f64 / f64::from(number + 1));
            }
        }
        println!("{ranges_count} ranges: at most {most:.2} bytes an entry");
        assert!(most < 8.2, "{most} bytes with {ranges_count} ranges");
    }
}

#[test]
fn cleared_pages_are_free_at_once() {
    let mut alone = Alone::new(4, 100);
    for round in 1..=3 {
        (0..round * 7_000).for_each(|number| alone.insert(number));
        alone.index.clear(&mut alone.slab);
        alone.check_integrity();
        assert_eq!((alone.index.len(), alone.slab.in_use_count()), (0, 0));
        assert_eq!(alone.find(7), None);
    }
}

#[test]
fn without_pages_tables_are_filled_to_the_last_slot() {
    let mut alone = Alone::new(2, 1);
    let mut count = 0;
    while alone.try_insert(count).is_ok() {
        count += 1;
    }
    alone.check_integrity();
    assert!(count > 7_000, "{count} entries in a page");
    assert!((0..count).all(|number| alone.find(number).is_some()));
    assert_eq!(alone.try_insert(count), Err(Full), "nothing changed");
    for number in (0..count).step_by(2) {
        alone.remove(number);
    }
    alone.check_integrity();
    (0..count)
        .step_by(2)
        .take(1_000)
        .for_each(|number| alone.insert(number));
    alone.check_integrity();
}
