//! A file that is written many times over.

use std::sync::Arc;

use fulmar_engine::flash::Location;
use fulmar_engine::{Attributes, Dictionary, Eviction};

use super::model::{NOW, Rig, value};
use super::{LATER, fill, name};

const MEMORY: usize = 4 << 20;
const FILE: usize = 40 << 20;
const LEN: usize = 3_000;

/// So many values take this part of the file.
const fn percent(part: usize) -> usize {
    FILE / LEN * part / 100
}

fn filled(count: usize, eviction: Eviction) -> Rig {
    let mut rig = Rig::new(MEMORY, FILE, eviction);
    fill(&mut rig, 0..count, |_| LEN, LATER);
    rig
}

/// How many of these keys exist. Each of them must have its value.
fn kept(rig: &mut Rig, numbers: impl Iterator<Item = usize>) -> usize {
    rig.cache.check_integrity();
    let is_kept = |&number: &usize| {
        rig.turn();
        let exists = rig.cache.peek(&rig.cache.key(&name(number)), NOW).is_some();
        assert!(
            rig.get(&name(number)) == exists.then(|| value(number, LEN)),
            "{number}"
        );
        exists
    };
    numbers.filter(is_kept).count()
}

fn save(rig: &mut Rig, count: usize) -> Vec<(usize, Location)> {
    rig.cache.flush_flash();
    rig.saved = rig.log.snapshot_figures();
    rig.log.note_snapshot();
    rig.log.note_snapshot_saved();
    rig.log.request_sync();
    rig.write();
    (0..count)
        .filter_map(|number| {
            Some((
                number,
                rig.cache
                    .peek(&rig.cache.key(&name(number)), NOW)?
                    .location()?,
            ))
        })
        .collect()
}

fn restart(old: Rig, file_bytes: usize, stubs: &[(usize, Location)]) -> Rig {
    let mut rig = Rig::open(MEMORY, (old.file, file_bytes), old.saved, Eviction::Lru);
    for (number, location) in stubs {
        rig.cache.load_on_flash(
            &rig.cache.key(&name(*number)),
            location,
            (LATER, Attributes::NONE),
            NOW,
        );
    }
    rig
}

#[test]
fn overwrites_lose_nothing_that_fits() {
    let (count, mut rng) = (percent(75), fastrand::Rng::with_seed(1));
    let mut rig = filled(count, Eviction::Lru);
    for number in std::iter::repeat_with(|| rng.usize(..count)).take(percent(400)) {
        fill(&mut rig, number..number + 1, |_| LEN, LATER);
    }
    assert_eq!(kept(&mut rig, 0..count), count);
    assert!(
        rig.written_bytes < 15 * FILE,
        "{}",
        rig.written_bytes / FILE
    );
}

#[test]
fn a_value_that_is_only_read_is_written_once() {
    let count = percent(40);
    let mut rig = filled(count, Eviction::Lru);
    let twice_in_each_round = (0..12 * count).map(|step| step / 2 % count);
    assert_eq!(kept(&mut rig, twice_in_each_round), 12 * count);
    let stats = rig.cache.flash_stats();
    assert!(
        stats.promoted > 4 * count as u64 && stats.reused > stats.promoted / 10 * 9,
        "{stats:?}"
    );
}

#[test]
fn a_changed_value_does_not_get_its_old_record() {
    let mut rig = filled(percent(20), Eviction::Lru);
    kept(&mut rig, [1, 1].into_iter());
    let (name, new) = (name(1), value(3, LEN));
    rig.cache
        .set(&rig.cache.key(&name), &new, LATER, NOW)
        .expect("it fits");
    fill(&mut rig, 2..percent(20), |_| LEN, LATER);
    assert!(rig.cache.has_stub(&rig.cache.key(&name)) && rig.get(&name) == Some(new));
}

#[test]
fn a_full_file_keeps_what_is_used() {
    for eviction in [Eviction::Lru, Eviction::S3Fifo, Eviction::VolatileLru] {
        let (mut rig, used) = (
            filled(percent(50), eviction),
            (0..300).chain((300..percent(50)).step_by(20)),
        );
        for round in 5..30 {
            used.clone()
                .for_each(|number| _ = rig.cache.touch(&rig.cache.key(&name(number)), NOW));
            fill(
                &mut rig,
                percent(10 * round)..percent(10 * round + 10),
                |_| LEN,
                LATER,
            );
        }
        assert_eq!(kept(&mut rig, used.clone()), used.count(), "{eviction:?}");
        assert_eq!(
            kept(&mut rig, percent(220)..percent(300)),
            percent(300) - percent(220),
            "{eviction:?}"
        );
        assert!(rig.written_bytes < FILE * 33 / 10);
    }
}

#[test]
fn a_start_after_a_crash_knows_what_was_overwritten() {
    for file_bytes in [FILE, 2 * FILE] {
        let mut rig = filled(percent(70), Eviction::Lru);
        let stubs = save(&mut rig, percent(70));
        fill(&mut rig, percent(70)..percent(130), |_| LEN, LATER);
        let count = kept(&mut restart(rig, file_bytes, &stubs), 0..percent(70));
        assert!((percent(20)..percent(45)).contains(&count), "{count}");
    }
}

#[test]
fn a_second_crash_after_a_change_of_size_brings_back_no_overwritten_record() {
    for file_bytes in [FILE / 4 * 3, FILE / 4 * 5, 3 * FILE] {
        let mut rig = filled(percent(70), Eviction::Lru);
        let stubs = save(&mut rig, percent(70));
        fill(&mut rig, percent(70)..percent(130), |_| LEN, LATER);
        let mut rig = restart(rig, file_bytes, &stubs);
        let count = rig.cache.len();
        rig.write();
        let mut rig = restart(rig, file_bytes, &stubs);
        assert_eq!(rig.cache.len(), count);
        assert!(kept(&mut rig, 0..percent(70)) > percent(10));
    }
}

#[test]
fn crashes_between_changes_of_size_lose_only_overwritten_records() {
    let mut rig = filled(percent(70), Eviction::Lru);
    let stubs = save(&mut rig, percent(70));
    fill(&mut rig, percent(70)..percent(130), |_| LEN, LATER);
    let mut rig = restart(rig, FILE, &stubs);
    let count = rig.cache.len();
    for file_bytes in [FILE / 4 * 5, 3 * FILE, FILE, 2 * FILE, 2 * FILE] {
        rig.write();
        rig = restart(rig, file_bytes, &stubs);
        assert_eq!(rig.cache.len(), count);
    }
    assert!(kept(&mut rig, 0..percent(70)) > percent(10));
}

#[test]
fn what_was_overwritten_between_two_changes_of_size_stays_gone() {
    let mut rig = filled(percent(70), Eviction::Lru);
    let stubs = save(&mut rig, percent(70));
    let mut rig = restart(rig, FILE / 4 * 5, &stubs);
    fill(&mut rig, percent(70)..percent(150), |_| LEN, LATER);
    for _ in 0..2 {
        rig.write();
        rig = restart(rig, 2 * FILE, &stubs);
    }
    assert!(kept(&mut rig, 0..percent(70)) > 0);
}

#[test]
fn a_file_of_another_size_keeps_its_values() {
    let mut rig = filled(percent(90), Eviction::Lru);
    (0..percent(90))
        .filter(|number| number % 3 != 0 || *number < percent(10))
        .for_each(|number| _ = rig.cache.delete(&rig.cache.key(&name(number)), NOW));
    let count = save(&mut rig, percent(90)).len();
    for file_bytes in [3 * FILE, FILE / 2, FILE] {
        let stubs = save(&mut rig, percent(90));
        rig = restart(rig, file_bytes, &stubs);
        assert_eq!(kept(&mut rig, 0..percent(90)), count);
        assert_eq!(rig.log.awaits_snapshot(), file_bytes < FILE);
        save(&mut rig, 0);
        assert_eq!(rig.file.len(), file_bytes);
    }
}

#[test]
fn a_file_shrinks_although_no_region_is_empty() {
    let mut rig = filled(percent(90), Eviction::Lru);
    (0..percent(90))
        .filter(|number| number % 3 != 0)
        .for_each(|number| _ = rig.cache.delete(&rig.cache.key(&name(number)), NOW));
    let stubs = save(&mut rig, percent(90));
    let mut rig = restart(rig, FILE / 2, &stubs);
    assert_eq!(kept(&mut rig, 0..percent(90)), stubs.len());
    save(&mut rig, 0);
    assert_eq!(rig.file.len(), FILE / 2);
}

#[test]
fn the_keys_of_a_failed_write_go_at_once() {
    let mut rig = filled(100, Eviction::Lru);
    (0..10).for_each(|number| assert!(rig.cache.demote_now(&rig.cache.key(&name(number)))));
    rig.cache.flush_flash();
    rig.log
        .unwritten
        .take()
        .iter()
        .for_each(|segment| segment.fail());
    assert_eq!(kept(&mut rig, 0..100), 90);
}

#[test]
fn writes_during_a_load_spare_the_records_whose_stubs_are_to_come() {
    let mut rig = filled(percent(70), Eviction::Lru);
    let stubs = save(&mut rig, percent(70));
    let mut rig = restart(rig, FILE, &[]);
    for number in percent(100)..percent(150) {
        rig.cache
            .set(
                &rig.cache.key(&name(number)),
                &value(number, LEN),
                LATER,
                NOW,
            )
            .expect("it evicts");
        rig.log.plan(rig.cache.shares(), false);
        rig.write();
        rig.cache.trim_flash();
    }
    assert!(rig.cache.flash_stats().demoted > 1_000);
    assert!(stubs.iter().all(|(_, location)| rig.log.has(location)));
}

#[test]
fn a_restart_keeps_strings_of_more_dictionaries_than_it_would_make() {
    let mut rig = Rig::new(MEMORY, 32 << 20, Eviction::Lru);
    fill(&mut rig, 0..4_000, |_| 2_000, LATER);
    let mut stubs = save(&mut rig, 9);
    for (number, location) in &mut stubs {
        location.dictionary = Dictionary::new(&name(*number)).map(Arc::new);
        location.len += 1;
    }
    assert_eq!(restart(rig, 32 << 20, &stubs).cache.len(), 9);
}
