//! Calls between steps of compression, checked against a map. The input's bytes choose them.

use std::collections::BTreeMap;
use std::num::NonZeroU128;
use std::sync::{Arc, LazyLock};

use fulmar_engine::{
    Attributes, Cache, Codebook, Compressed, Compressor, Config, Database, Dictionary, Effort,
    Eviction, Expiry, Guide, Item, Key, KeyHasher, Lease, ShareId, StoreError, Time,
};

const LENGTHS: [usize; 10] = [0, 100, 300, 700, 1_500, 3_000, 3_900, 4_000, 9_000, 16_200];
pub(crate) const NOW: Time = Time(0);

static CODEBOOKS: LazyLock<[Codebook; 2]> = LazyLock::new(|| {
    [0, 1].map(|kind| {
        Codebook::new(Arc::new(Dictionary::train(
            &text(kind, 0, 40_000),
            &[400; 100],
        )))
    })
});

/// Compresses all strings with the dictionary of one kind, if there is one.
pub(crate) struct Kind(pub(crate) usize);

impl Guide for Kind {
    fn codebook(&self, _: ShareId, _: &[u8]) -> Option<&Codebook> {
        CODEBOOKS.get(self.0)
    }

    fn note_resized(&mut self, _: &Key<'_>, _: usize) {}
}

/// Words from the vocabulary of a kind. Beyond the second kind none is repeated.
pub(crate) fn text(kind: usize, seed: usize, len: usize) -> Vec<u8> {
    let hash =
        |one: usize, two: u64| KeyHasher::new([one as u64, 2, 3, 4]).hash(&two.to_le_bytes());
    let words = (0..).map(|place| hash(seed, place) % if kind < 2 { 200 } else { u64::MAX });
    words
        .flat_map(|word| [word, !word])
        .flat_map(|half| hash(kind, half).to_le_bytes())
        .take(len)
        .collect()
}

pub(crate) fn cache(bytes: usize, eviction: Eviction) -> Cache {
    Cache::new(Config {
        eviction,
        databases_count: 2,
        ..Config::new(bytes, KeyHasher::new([1, 2, 3, 4]))
    })
    .expect("sane limits")
}

/// All that compression must not change.
type State = (Vec<u8>, Option<Time>, Attributes, Option<NonZeroU128>);

fn state_of(item: Item<'_>) -> State {
    let value = item
        .string()
        .filter(|_| item.collection().is_none())
        .expect("it is a string");
    let bytes = Vec::from_iter(value.parts()).concat();
    assert!(value.len() == bytes.len() && value.as_slice().is_none_or(|all| all == bytes));
    value.with_parts(|_| assert!(value.to_vec() == bytes));
    (bytes, item.deadline(), item.attributes(), item.stamp())
}

fn name_of(number: u8) -> Vec<u8> {
    vec![number / 2; [9, 20, 300, 1_024, 1_100][usize::from(number) / 2 % 16 % 5]]
}

struct Pair {
    cache: Cache,
    states: BTreeMap<u8, State>,
    leases: Vec<(Lease, Vec<u8>)>,
    kind: Kind,
}

impl Pair {
    fn state(&self, number: u8) -> Option<State> {
        let found = self
            .cache
            .peek(
                &self
                    .cache
                    .key(&name_of(number))
                    .in_database(Database(number % 2)),
                NOW,
            )
            .map(state_of);
        assert!(
            found.as_ref() == self.states.get(&number)
                || found.is_none() && self.cache.stats().evicted > 0,
            "key {number}"
        );
        found
    }

    fn call(&mut self, [call, number, one, two]: [u8; 4], rest: &[u8]) {
        let (name, old, (one, two)) = (
            name_of(number),
            self.state(number),
            (usize::from(one), usize::from(two)),
        );
        let (key, mut value) = (
            self.cache.key(&name).in_database(Database(number % 2)),
            old.map(|old| old.0),
        );
        let expiry = [
            Expiry::Never,
            Expiry::Keep,
            Expiry::At(Time(9)),
            Expiry::At(Time(1 << 40)),
        ][two % 4];
        let written = match call % 32 {
            0..10 => self.cache.set(
                &key,
                value.insert(text(two % 5 / 2, one, LENGTHS[one % LENGTHS.len()] + two)),
                expiry,
                NOW,
            ),
            10 => {
                value.get_or_insert_default().extend(&name);
                self.cache.append(&key, &name, NOW).map(drop)
            }
            11 => {
                let value = value.get_or_insert_default();
                value.resize(value.len().max(one * two / 8 + 1), 0);
                value[one * two / 8] = call;
                self.cache
                    .set_range(&key, one * two / 8, &[call], NOW)
                    .map(drop)
            }
            12 | 13 => self.cache.set_expiry(&key, expiry, NOW).map(drop),
            14 => {
                let attributes = Attributes {
                    version: Some(self.cache.new_version()),
                    read_at: (one > 127).then_some(NOW),
                    ..Attributes::with_flags(7)
                };
                self.cache
                    .set_attributes(&key, expiry, attributes, NOW)
                    .map(drop)
            }
            15 => {
                assert_eq!(self.cache.delete(&key, NOW), value.take().is_some());
                Ok(())
            }
            16 | 17 => self.adopt(&key, &mut value, (one, two), rest),
            _ => return self.other(call % 32, (&key, value), one),
        };
        if written.is_ok() {
            self.cache
                .set_stamp(&key, NonZeroU128::MIN.saturating_add(one as u128));
            self.states.remove(&number);
            let found = self.cache.peek(&key, NOW).map(state_of);
            assert!(
                found.as_ref().map(|found| &found.0) == value.as_ref()
                    || found.is_none() && self.cache.stats().evicted > 0
            );
            self.states.extend(found.map(|found| (number, found)));
        }
    }

    /// Stores a block as a snapshot does: one of the input, or a good one with a damaged byte.
    fn adopt(
        &mut self,
        key: &Key<'_>,
        value: &mut Option<Vec<u8>>,
        (one, two): (usize, usize),
        rest: &[u8],
    ) -> Result<(), StoreError> {
        let (mut block, len, effort) = (Vec::new(), 100 + two * (1 + one % 70), Effort::Fast);
        if one % 2 == 0 {
            block.extend(rest.iter().take(one));
        } else {
            Compressor::default().compress(&text(0, one, len), &CODEBOOKS[0], effort, &mut block);
            block
                .iter_mut()
                .skip(one / 2)
                .zip(rest.first())
                .for_each(|(byte, &damage)| *byte ^= damage);
        }
        let dictionary = CODEBOOKS[0].dictionary();
        if let Some(plain) = dictionary.decompress(&block, len) {
            self.cache
                .set(key, value.insert(plain), Expiry::Never, NOW)?;
            self.cache.adopt_compressed(
                key,
                &Compressed {
                    dictionary: std::borrow::Cow::Borrowed(dictionary),
                    effort,
                    len,
                    block: block.into(),
                },
            );
        }
        Ok(())
    }

    fn other(&mut self, call: u8, (key, value): (&Key<'_>, Option<Vec<u8>>), choice: usize) {
        let cache = &mut self.cache;
        match (call, choice) {
            (18, _) if self.leases.len() < 3 => {
                self.leases.extend(cache.lease(key, NOW).zip(value));
            }
            (18, _) => {
                let (lease, value) = self.leases.remove(choice % 3);
                assert!(
                    cache.leased_value(&lease).to_vec() == value
                        && lease.value_bytes() == value.len()
                );
                cache.release(lease);
            }
            (19 | 20, _) => _ = cache.get(key, NOW),
            (21, _) => cache.decompress(key),
            (22, 0..4) => {
                cache.flush();
                self.states.clear();
            }
            (22, 4..20) => cache.set_eviction(Eviction::ALL[choice % 5]),
            (22, 20..40) => cache.sweep_begin(),
            (22, 40..50) => cache.end_compressing(),
            (22, 50..150) => cache.sweep_end(),
            (22, _) => {
                self.kind = Kind(choice % 5 / 2);
                cache.begin_compressing();
            }
            (23, _) => {
                cache.sweep(choice, NOW, &mut |_, _, _| true);
                cache.advance(NOW, choice);
                cache.tick(NOW);
            }
            _ => (0..choice / 32).for_each(|_| {
                cache.compress_step([Effort::Fast, Effort::Thorough][choice % 2], &mut self.kind);
            }),
        }
    }
}

pub(crate) fn run(data: &[u8]) {
    let [size, policy, calls @ ..] = data else {
        return;
    };
    let cache = cache(
        (1 << 20) + usize::from(*size) * 20_000,
        Eviction::ALL[usize::from(*policy) % 5],
    );
    let mut pair = Pair {
        cache,
        states: BTreeMap::new(),
        leases: Vec::new(),
        kind: Kind(0),
    };
    pair.cache.begin_compressing();
    for (place, &call) in calls.as_chunks().0.iter().enumerate() {
        pair.call(call, &calls[4 * place + 4..]);
        if place % 32 == 31 {
            pair.cache.check_integrity();
        }
    }
    pair.states
        .keys()
        .for_each(|&number| _ = pair.state(number));
    pair.leases
        .into_iter()
        .for_each(|(lease, _)| pair.cache.release(lease));
    pair.cache.check_integrity();
    pair.cache.flush();
    assert_eq!(pair.cache.dictionaries().count(), 0);
}
