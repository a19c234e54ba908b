//! A cache with flash beside a map of what was written, and a disk that may damage any byte. The input decides all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::flash::{Header, Log};
use fulmar_engine::{Cache, Config, Eviction, Expiry, KeyHasher, Time};

pub(crate) const NOW: Time = Time(0);

/// A cache, and its file in memory.
pub(crate) struct Rig {
    pub(crate) cache: Cache,
    pub(crate) log: Arc<Log>,
    pub(crate) file: Vec<u8>,
}

impl Rig {
    pub(crate) fn new(memory_bytes: usize, file_bytes: usize, eviction: Eviction) -> Self {
        let mut cache = Cache::new(Config {
            eviction,
            ..Config::new(memory_bytes, KeyHasher::new([1, 2, 3, 4]))
        })
        .expect("address space");
        let log = Log::new(Header::new(7, file_bytes as u64), 0, 2, Vec::new());
        cache.use_flash(Arc::clone(&log));
        Self {
            cache,
            log,
            file: vec![0; file_bytes],
        }
    }

    fn at(&mut self, position: u64, len: usize) -> &mut [u8] {
        &mut self.file[usize::try_from(self.log.header.offset_of(position)).expect("it is small")..]
            [..len]
    }

    /// What a core does between commands.
    pub(crate) fn turn(&mut self) {
        for segment in self.log.unwritten.take() {
            self.at(segment.position(), segment.blocks().len())
                .copy_from_slice(segment.blocks());
        }
        self.cache.trim_flash();
        self.cache.advance(NOW, 128);
    }

    pub(crate) fn get(&mut self, name: &[u8]) -> Option<Vec<u8>> {
        let key = self.cache.key(name);
        if let Some(fetch) = self.cache.begin_fetch(&key, drop) {
            let (position, len) = fetch.location.blocks();
            fetch.end(fetch.location.decode(self.at(position, len)).map(Box::from));
        }
        self.cache.want_value(&key, NOW);
        self.cache.use_value(&key);
        Some(self.cache.get(&key, NOW)?.value().to_vec())
    }
}

/// Those with even seeds shrink.
pub(crate) fn value(seed: usize, len: usize) -> Vec<u8> {
    let mut state = seed as u64;
    let word = |_| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        if seed.is_multiple_of(2) {
            state >> 62
        } else {
            state
        }
        .to_le_bytes()
    };
    (0..).flat_map(word).take(len).collect()
}

/// Returns the number of hits on flash.
pub(crate) fn run(input: &[u8]) -> u64 {
    let [policy, steps @ ..] = input else {
        return 0;
    };
    let policy_of = |number: u8| Eviction::ALL[usize::from(number) % Eviction::ALL.len()];
    let (mut rig, mut written) = (
        Rig::new(2 << 20, 1 << 20, policy_of(*policy)),
        BTreeMap::new(),
    );
    rig.log.compresses.store(true, Relaxed);
    for (seed, &[kind, number, size]) in steps.as_chunks().0.iter().enumerate() {
        let name = vec![number; [9, 30, 250, 251][usize::from(number % 16).saturating_sub(12)]];
        let (key, expiry) = (
            rig.cache.key(&name),
            [
                Expiry::Never,
                Expiry::At(Time(1 << 20)),
                Expiry::At(Time(1 << 40)),
            ][seed % 3],
        );
        let new = value(
            seed,
            [40, 512, 2_000, 4_070, 9_000, 70_000][usize::from(size % 6)],
        );
        match kind {
            ..80 if rig.cache.set(&key, &new, expiry, NOW).is_ok() => _ = written.insert(name, new),
            80..160 => assert!(
                rig.get(&name)
                    .is_none_or(|found| Some(&found) == written.get(&name))
            ),
            160..170
                if rig.get(&name).is_some() && rig.cache.append(&key, b"more", NOW).is_ok() =>
            {
                written.entry(name).or_default().extend(b"more");
            }
            170..185 => _ = rig.cache.set_expiry(&key, expiry, NOW),
            185..190 => _ = (rig.cache.delete(&key, NOW), written.remove(&name)),
            190..200 => _ = rig.cache.demote_now(&key),
            200..240 => rig.turn(),
            240..245 => _ = rig.cache.flush_flash(),
            245..250 => rig.file[usize::from(number) << 12 | usize::from(size)] ^= 1,
            250 => rig.cache.set_eviction(policy_of(size)),
            251 if size < 32 => {
                rig.cache.flush();
                written.clear();
            }
            252 => rig.cache.check_integrity(),
            _ => rig.cache.tick(NOW),
        }
    }
    rig.cache.check_integrity();
    rig.cache.flash_stats().hits
}
