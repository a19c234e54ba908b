//! A cache with flash beside a map of what was written, and a disk that may damage any byte. The input decides all.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::flash::{Fetch, Header, Log, LogConfig, SnapshotFigures};
use fulmar_engine::{Cache, Config, Eviction, Expiry, KeyHasher, Reclaim, Time};

pub(crate) const NOW: Time = Time(0);

/// A cache, and its file in memory.
pub(crate) struct Rig {
    pub(crate) cache: Cache,
    pub(crate) log: Arc<Log>,
    pub(crate) file: Vec<u8>,
    /// From the last snapshot.
    pub(crate) saved: SnapshotFigures,
    pub(crate) written_bytes: usize,
    turns_count: usize,
}

impl Rig {
    pub(crate) fn new(memory_bytes: usize, file_bytes: usize, eviction: Eviction) -> Self {
        Self::open(
            memory_bytes,
            (Header::new(7, file_bytes as u64).encode(), file_bytes),
            SnapshotFigures::default(),
            eviction,
        )
    }

    /// With an earlier file, which is to have this length.
    pub(crate) fn open(
        memory_bytes: usize,
        (mut file, file_bytes): (Vec<u8>, usize),
        saved: SnapshotFigures,
        eviction: Eviction,
    ) -> Self {
        file.resize(file_bytes.max(file.len()), 0);
        let mut cache = Cache::new(Config {
            eviction,
            ..Config::new(memory_bytes, KeyHasher::new([1, 2, 3, 4]))
        })
        .expect("address space");
        let log = Log::new(
            Header::decode(&file).expect("it is valid"),
            LogConfig {
                file_bytes: file_bytes as u64,
                saved,
                random: 99 << 48,
                ..LogConfig::default()
            },
        );
        cache.use_flash(Arc::clone(&log));
        Self {
            cache,
            log,
            file,
            saved,
            written_bytes: 0,
            turns_count: 0,
        }
    }

    fn at(&mut self, position: u64, len: usize) -> &mut [u8] {
        &mut self.file[usize::try_from(self.log.header.offset_of(position)).expect("it is small")..]
            [..len]
    }

    /// What a core does between commands.
    pub(crate) fn turn(&mut self) {
        self.turns_count += 1;
        if self.turns_count.is_multiple_of(64) {
            self.tick();
        }
        while self.step() != Reclaim::Done {}
        self.cache.advance(NOW, 128);
    }

    pub(crate) fn tick(&mut self) {
        self.cache.tick(NOW);
        self.log.tick();
    }

    fn step(&mut self) -> Reclaim {
        self.write();
        self.log.plan(self.cache.shares(), true);
        let mut reads = Vec::new();
        let left = self.cache.reclaim_flash(drop, |fetch| reads.push(fetch));
        for fetch in reads {
            self.read(&fetch);
        }
        left
    }

    pub(crate) fn write(&mut self) {
        for segment in self.log.unwritten.take() {
            self.written_bytes += segment.blocks().len();
            self.at(segment.position(), segment.blocks().len())
                .copy_from_slice(segment.blocks());
        }
        if self.log.needs_sync() {
            let saved = self.log.sync(|header| {
                if !header.has_surplus() {
                    self.file
                        .truncate(header.file_bytes.try_into().expect("it is small"));
                }
                (&mut self.file[..]).write_all(&header.encode())
            });
            saved.expect("it fits");
        }
    }

    fn read(&mut self, fetch: &Fetch) {
        let (position, len) = fetch.location.blocks();
        fetch.end(fetch.decode(self.at(position, len)));
    }

    pub(crate) fn get(&mut self, name: &[u8]) -> Option<Vec<u8>> {
        let key = self.cache.key(name);
        if let Some(fetch) = self.cache.begin_fetch(&key, drop) {
            self.read(&fetch);
        }
        self.cache.locate_value(&key, NOW);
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
        Rig::new(2 << 20, 1_100 << 10, policy_of(*policy)),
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
            200..220 => _ = rig.step(),
            220..238 => rig.turn(),
            238..240 => rig.log.note_snapshot(),
            240..245 => _ = rig.cache.flush_flash(),
            245..250 => rig.file[usize::from(number) << 12 | usize::from(size)] ^= 1,
            250 => rig.cache.set_eviction(policy_of(size)),
            251 if size < 32 => {
                rig.cache.flush();
                written.clear();
            }
            252 => rig.cache.check_integrity(),
            _ => rig.tick(),
        }
    }
    rig.cache.check_integrity();
    rig.cache.flash_stats().hits
}
