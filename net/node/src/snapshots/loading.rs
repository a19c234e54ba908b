//! Loads a snapshot. Each core reads some of its streams, a block in each turn, while clients get LOADING.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use fulmar_cluster::{RangeSet, ShardIndex};
use fulmar_engine::Time;
use fulmar_shard::snapshot::{Blocks, Contents, Damage};
use fulmar_shard::{Charge, Now, ShardMask};

use super::found::report_refusal;
use super::work::{Pace, take_all};
use crate::process::locks::lock;
use crate::shards::dispatch::Dispatcher;
use crate::shards::token::Tokens;

const LOG_MS: u64 = 2_000;

/// What the cores share.
pub(super) struct Load {
    pub(super) contents: Contents,
    began: Time,
    /// How far each core has come in the file.
    offsets: Box<[AtomicU64]>,
    reading_count: AtomicUsize,
    damage: Mutex<Option<Damage>>,
}

/// A core's part.
pub(super) struct Reader {
    load: Arc<Load>,
    /// `None` once it has read all.
    blocks: Option<Blocks>,
    /// The stream of the last block, and the shards that have yet to get their records of it.
    unapplied: Option<(usize, ShardMask)>,
    memory: Charge,
    logged: Time,
}

impl Load {
    pub(super) fn new(contents: Contents, cores_count: usize, now: Now) -> Self {
        let (items, bytes) = (contents.summary.items_count(), contents.bytes_count());
        tracing::info!(items, bytes, "loading the snapshot");
        Self {
            contents,
            began: now.time,
            offsets: (0..cores_count).map(|_| AtomicU64::new(0)).collect(),
            reading_count: AtomicUsize::new(cores_count),
            damage: Mutex::new(None),
        }
    }

    /// The bytes that all cores have passed, and those of the file.
    pub(super) fn progress(&self) -> (u64, u64) {
        let offsets = self.offsets.iter().map(|one| one.load(Ordering::Relaxed));
        (offsets.min().unwrap_or(0), self.contents.bytes_count())
    }
}

impl Reader {
    pub(super) fn new(load: Arc<Load>, dispatcher: &Dispatcher<'_>) -> Self {
        let (core, count) = (dispatcher.core(), load.offsets.len());
        Self {
            blocks: Some(load.contents.blocks(|stream| stream % count == core)),
            unapplied: None,
            memory: dispatcher.process().budget.charge(0),
            logged: load.began,
            load,
        }
    }

    pub(super) fn turn(&mut self, dispatcher: &Dispatcher<'_>) -> Pace {
        let (process, now) = (dispatcher.process(), dispatcher.now());
        if self.blocks.is_some() && !process.snapshots.is_contended(now) {
            let goes_on = lock(&self.load.damage).is_none()
                && self.step(dispatcher).unwrap_or_else(|damage| {
                    lock(&self.load.damage).get_or_insert(damage);
                    false
                });
            let end = self.load.contents.bytes_count();
            let offset = (self.blocks.as_ref().filter(|_| goes_on)).map_or(end, Blocks::offset);
            self.load.offsets[dispatcher.core()].store(offset, Ordering::Relaxed);
            if !goes_on {
                self.blocks = None;
                self.load.reading_count.fetch_sub(1, Ordering::Release);
            }
        }
        if dispatcher.core() == 0 {
            if self.load.reading_count.load(Ordering::Acquire) == 0 {
                self.finish(dispatcher);
            } else if now.time.0 >= self.logged.0 + LOG_MS {
                let (bytes, all) = self.load.progress();
                tracing::info!("loading the snapshot: {} %", 100 * bytes / all);
                self.logged = now.time;
            }
        }
        if self.blocks.is_some() {
            Pace::Now
        } else {
            Pace::Soon
        }
    }

    /// Applies a block, as far as its shards are free. False at the end.
    fn step(&mut self, dispatcher: &Dispatcher<'_>) -> Result<bool, Damage> {
        let (process, contents) = (dispatcher.process(), &self.load.contents);
        let Some(blocks) = &mut self.blocks else {
            return Ok(false);
        };
        let (stream, unapplied) = match self.unapplied.take() {
            Some((stream, shards)) => (stream, Some(shards)),
            None => match blocks.next(contents)? {
                Some(stream) => (stream, None),
                None => return Ok(false),
            },
        };
        self.memory.set(blocks.records.capacity());
        let records =
            contents.summary.streams[stream].place(&blocks.records, dispatcher.placement());
        let records = records.ok_or_else(|| Damage::At(blocks.offset()))?;
        let shards = unapplied.unwrap_or_else(|| records.iter().map(|one| one.shard).collect());
        let is_busy = |&index: &ShardIndex| {
            let mut tokens = Tokens::new(&process.shards);
            if tokens.try_take(index) {
                // What was in memory before may include the reserve.
                let _reserve = process.budget.claim_rest(0, tokens.shard(index));
                tokens.shard(index).load(&records, dispatcher.now());
            }
            !tokens.holds(index)
        };
        let left: ShardMask = shards.iter().filter(is_busy).collect();
        self.unapplied = (!left.is_empty()).then_some((stream, left));
        Ok(true)
    }

    /// Lets the node serve, with all of the snapshot or none of it.
    fn finish(&self, dispatcher: &Dispatcher<'_>) {
        let (process, summary) = (dispatcher.process(), &self.load.contents.summary);
        let (snapshots, host) = (&process.snapshots, &*process.host);
        let (Some(config), Some(mut tokens)) = (&snapshots.config, take_all(dispatcher)) else {
            return;
        };
        let damage = lock(&self.load.damage).take();
        let whole = damage.is_none().then_some(summary);
        let (mut items, mut dropped, mut ranges) = (0, 0, RangeSet::EMPTY);
        for index in (0..process.config.shards).map(ShardIndex) {
            let loaded = tokens.shard(index).end_loading(whole, dispatcher.now());
            (items, dropped) = (items + loaded.items_count, dropped + loaded.dropped_count);
            ranges.insert_all(&loaded.ranges);
            if tokens.shard(index).cache.may_have_large_tree() {
                process.note_large_collections();
            }
        }
        let ms = dispatcher.now().time.0 - self.load.began.0;
        if let Some(damage) = &damage {
            report_refusal(config, &damage.to_string(), host);
        } else {
            dispatcher.scripts.restore_libraries(&summary.libraries);
            tracing::info!(
                ms,
                "loaded {items} of the snapshot's {} items",
                summary.items_count()
            );
        }
        if dropped > 0 {
            tracing::error!(
                "{dropped} items did not fit --max-memory or --max-value-size. The snapshot \
                 is kept, after the next one as {}",
                config.refused_file().display()
            );
        }
        let mut state = lock(&snapshots.state);
        (state.load, state.ended_at) = (None, dispatcher.now().time);
        state.keeps_old = damage.is_some() || dropped > 0;
        state.stats.loaded_items = items;
        if damage.is_none() {
            state.stats.saved_unix_ms = summary.unix_ms;
            (state.restored, state.is_unused) = (Some((ranges, summary.occasion)), true);
        }
        drop(state);
        if process.cluster.is_none() {
            snapshots.note_serving(host);
        }
        snapshots.is_loading.store(false, Ordering::Relaxed);
    }
}
