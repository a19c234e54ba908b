//! Counts the keys and bytes of each pattern, a little in each tick, and again when the shard has changed.
//!
//! A small shard is walked. Of a large one, pairs of samples are drawn: a random key, and the key of a random byte. The
//! first kind alone would miss a few large values, and the second many small ones. A sample's weight is the inverse of
//! its chance to be drawn in either way. The biggest keys are counted exactly.

use fulmar_cluster::replication::Role;
use fulmar_engine::{Database, Item, SAMPLED_STRING_BYTES_MAX, Stats, Time};

use super::BigKey;
use super::patterns::{Figure, Patterns, TYPES};
use crate::{Random, Shard, Value};

/// A little less than the time between two ticks.
const TICK_MS: u64 = 90;
const PAIRS_PER_TICK: usize = 96;
const PAIRS_COUNT: usize = 30 * PAIRS_PER_TICK;
const WALKED_ITEMS_MAX: usize = 4_096;
/// A change by this fraction calls for the next census, and a smaller one after this time.
const TOLERANCE_DIVISOR: u64 = 256;
const REPEAT_MS: u64 = 30_000;
/// Smaller keys are well represented in the samples.
const EXACT_BYTES_MIN: usize = 4_096;
const BIGGEST_COUNT: usize = 16;
/// A longer key is not listed.
const KEY_BYTES_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct Census {
    stage: Stage,
    stepped_ms: u64,
    /// When the last one began, and what the shard was like.
    seen: Option<(Time, Stats, f64)>,
    biggest: Vec<BigKey>,
    /// Those that the present census has counted exactly.
    exact: Vec<BigKey>,
}

#[derive(Clone, Copy, Default)]
enum Stage {
    #[default]
    Done,
    /// With its cursor.
    Walk(Database, u64),
    /// With the pairs so far.
    Samples(usize),
}

impl Census {
    pub(super) fn biggest(&self) -> &[BigKey] {
        &self.biggest
    }

    pub(super) fn step(
        &mut self,
        shard: &Shard,
        (patterns, random): (&mut Patterns, &mut Random),
        (stats, own_share): (&Stats, f64),
        now: Time,
    ) {
        let (cache, ms) = (
            &shard.cache,
            now.0
                .saturating_sub(std::mem::replace(&mut self.stepped_ms, now.0)),
        );
        match self.stage {
            Stage::Done
                if patterns.has_changed_shape || self.is_outdated(stats, own_share, now) =>
            {
                self.seen = Some((now, *stats, own_share));
                self.begin(shard, patterns, now);
            }
            Stage::Done => {}
            // It has grown, so this would take too long.
            Stage::Walk(..) if cache.len() > 2 * WALKED_ITEMS_MAX => {
                self.begin(shard, patterns, now);
            }
            Stage::Walk(database, cursor) => {
                let next = cache.walk(database, cursor, 2 * PAIRS_PER_TICK, now, &mut |item| {
                    self.add(shard, (database, &item), 1.0, patterns);
                });
                let mut later = (database.0 + 1..cache.databases_count()).map(Database);
                self.stage = match next {
                    0 => later
                        .find(|&one| cache.database_len(one) > 0)
                        .map_or(Stage::Done, |one| Stage::Walk(one, 0)),
                    _ => Stage::Walk(database, next),
                };
                if let Stage::Done = self.stage {
                    patterns.end_census(1.0);
                }
            }
            Stage::Samples(count) => {
                // A shard that is lent to another core misses its tick.
                let more = PAIRS_PER_TICK
                    * usize::try_from(ms / TICK_MS).map_or(1, |ticks| ticks.clamp(1, 4));
                self.draw(shard, more, (patterns, random), now);
                self.stage = Stage::Samples(count + more);
                if count + more >= PAIRS_COUNT {
                    patterns.end_census(1.0 / (count + more) as f64);
                    self.stage = Stage::Done;
                }
            }
        }
    }

    /// At once if keys have come or gone, or bytes; later if they were only written.
    fn is_outdated(&self, stats: &Stats, own_share: f64, now: Time) -> bool {
        let Some((then, old, old_share)) = &self.seen else {
            return true;
        };
        let has_changed = |of: fn(&Stats) -> u64, whole: u64| {
            of(stats).abs_diff(of(old)) > whole / TOLERANCE_DIVISOR
        };
        let keys_count = if stats.items > WALKED_ITEMS_MAX as u64 {
            stats.items
        } else {
            0
        };
        has_changed(|it| it.items, keys_count)
            || has_changed(
                |it| it.deleted + it.expired + it.evicted + it.flushed,
                keys_count,
            )
            || has_changed(|it| it.items_with_ttl, keys_count)
            || has_changed(|it| it.value_bytes, stats.value_bytes)
            || has_changed(|it| it.pages_in_use, stats.pages_in_use)
            || own_share.to_bits() != old_share.to_bits()
                && (keys_count == 0 || (own_share - old_share).abs() > 0.01)
            || stats.sets != old.sets && now.0 >= then.0 + REPEAT_MS
    }

    fn begin(&mut self, shard: &Shard, patterns: &mut Patterns, now: Time) {
        let cache = &shard.cache;
        patterns.begin_census();
        self.exact.clear();
        for old in std::mem::take(&mut self.biggest) {
            if let Some(item) = cache
                .peek(&cache.key(&old.key).in_database(old.database), now)
                .filter(|_| shard.has_key_as(Role::Primary, &old.key))
            {
                let bytes = cache.bytes_of(&item);
                self.note_size((old.database, &item), bytes);
                if bytes >= EXACT_BYTES_MIN {
                    count(
                        &mut patterns.find(item.key(), false).counted[1],
                        &item,
                        bytes,
                        1.0,
                    );
                    self.exact.push(old);
                }
            }
        }
        self.stage = match cache.len() {
            ..=WALKED_ITEMS_MAX => Stage::Walk(Database::FIRST, 0),
            _ => Stage::Samples(0),
        };
    }

    fn draw(
        &mut self,
        shard: &Shard,
        pairs_count: usize,
        (patterns, random): (&mut Patterns, &mut Random),
        now: Time,
    ) {
        let cache = &shard.cache;
        let lengths: Vec<usize> = (0..cache.databases_count())
            .map(|number| cache.database_len(Database(number)))
            .collect();
        let (keys_count, bytes_count) =
            (lengths.iter().sum::<usize>(), cache.sampled_bytes() as f64);
        for _ in (0..pairs_count).take_while(|_| keys_count > 0) {
            let (mut nth, mut database) = (random.below(keys_count), Database::FIRST);
            while let Some(rest) = nth.checked_sub(lengths[usize::from(database.0)]) {
                (nth, database.0) = (rest, database.0 + 1);
            }
            let by_key = cache
                .random(database, random.next(), now)
                .map(|item| (database, item));
            for (database, item) in by_key
                .into_iter()
                .chain(cache.sample_memory(random.next(), now))
            {
                let exposed_bytes = cache.bytes_of(&item).min(
                    item.string()
                        .map_or(usize::MAX, |_| SAMPLED_STRING_BYTES_MAX),
                );
                let chance = 1.0 / keys_count as f64 + exposed_bytes as f64 / bytes_count;
                self.add(shard, (database, &item), 1.0 / chance, patterns);
            }
        }
    }

    fn add(
        &mut self,
        shard: &Shard,
        (database, item): (Database, &Item<'_>),
        weight: f64,
        patterns: &mut Patterns,
    ) {
        if shard.has_key_as(Role::Primary, item.key())
            && !self.exact.iter().any(|one| one.is((database, item)))
        {
            let bytes = shard.cache.bytes_of(item);
            count(
                &mut patterns.find(item.key(), true).counted[0],
                item,
                bytes,
                weight,
            );
            self.note_size((database, item), bytes);
        }
    }

    fn note_size(&mut self, (database, item): (Database, &Item<'_>), bytes: usize) {
        let place = self.biggest.partition_point(|one| one.bytes >= bytes);
        if place < BIGGEST_COUNT
            && !self.biggest.iter().any(|one| one.is((database, item)))
            && item.key().len() <= KEY_BYTES_MAX
        {
            self.biggest.truncate(BIGGEST_COUNT - 1);
            let (key, type_name) = (item.key().to_vec(), Value::of(item).type_name());
            self.biggest.insert(
                place,
                BigKey {
                    key,
                    database,
                    type_name,
                    bytes,
                },
            );
        }
    }
}

impl BigKey {
    fn is(&self, (database, item): (Database, &Item<'_>)) -> bool {
        self.database == database && self.key == item.key()
    }
}

fn count(figures: &mut super::Figures, item: &Item<'_>, bytes: usize, weight: f64) {
    let type_index = TYPES
        .iter()
        .position(|&name| name == Value::of(item).type_name());
    figures[Figure::Keys as usize] += weight;
    figures[Figure::Saved as usize] += weight * item.value().saved_bytes() as f64;
    figures[Figure::Bytes as usize] += weight * bytes as f64;
    figures[Figure::Expiring as usize] += item.deadline().map_or(0.0, |_| weight);
    figures[Figure::Types as usize + type_index.expect("all types are listed")] += weight;
}
