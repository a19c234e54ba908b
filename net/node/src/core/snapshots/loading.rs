//! Loads a snapshot. Each core reads some of its streams, a block in each turn, while clients get LOADING or are [served early](crate::snapshots::early).
//!
//! When memory is short, the streams advance together. Otherwise the old items of a fast one would take the room of
//! the others' new items.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fulmar_cluster::{Range, RangeSet, ShardIndex};
use fulmar_engine::Time;
use fulmar_shard::snapshot::{Backwards, Blocks, Damage, Pass, Placed};
use fulmar_shard::{Account, Charge, ShardMask};

use super::work::{Pace, take_all};
use crate::dispatch::Dispatcher;
use crate::locks::lock;
use crate::process::Process;
use crate::shards::token::Tokens;
use crate::snapshots::Restored;
use crate::snapshots::early::Early;
use crate::snapshots::found::{KEPT, report_refusal};
use crate::snapshots::load::Load;

const LOG_MS: u64 = 2_000;
/// How often a block waits a millisecond for busy shards that may have room for it. Their core may have lost its CPU for a while.
const WAITS_MAX: u32 = 1_000;
/// Clients can keep the shards busy for ever.
const WAITS_BESIDE_CLIENTS_MAX: u32 = 32;

/// The reading of one stream.
struct Stream {
    blocks: Blocks,
    /// It takes the place of `blocks` if clients are served early.
    backwards: Option<Backwards>,
    items_count: u64,
}

/// A core's part.
pub(super) struct Reader {
    load: Arc<Load>,
    /// Its unfinished streams; the last is being read. `None` once it has reported its end.
    streams: Option<Vec<Stream>>,
    block: Vec<u8>,
    /// The shards that have yet to get their records of that.
    unapplied: Option<ShardMask>,
    /// How often it has waited to make room for that.
    waits_count: u32,
    memory: Charge,
    logged: Time,
}

impl Reader {
    pub(super) fn new(load: Arc<Load>, dispatcher: &Dispatcher<'_>) -> Self {
        let (core, count) = (dispatcher.core(), dispatcher.process().cores.len());
        let own = load.contents.streams().skip(core).step_by(count);
        let serves_early = dispatcher.process().snapshots.serves_early;
        let stream = |blocks: Blocks| Stream {
            backwards: serves_early.then(|| Backwards::new(blocks.clone(), &load.contents)),
            blocks,
            items_count: 0,
        };
        Self {
            streams: Some(own.map(stream).collect()),
            block: Vec::new(),
            unapplied: None,
            waits_count: 0,
            memory: Charge::new(Account::Snapshots, &dispatcher.process().budget),
            logged: dispatcher.now().time,
            load,
        }
    }

    pub(super) fn is_of(&self, load: &Arc<Load>) -> bool {
        Arc::ptr_eq(&self.load, load)
    }

    pub(super) fn turn(&mut self, dispatcher: &Dispatcher<'_>) -> Pace {
        let (now, snapshots) = (dispatcher.now(), &dispatcher.process().snapshots);
        if snapshots.serves_early && snapshots.early.get().is_none() {
            if dispatcher.core() == 0 {
                self.serve_early(dispatcher);
            }
            return Pace::Soon;
        }
        let pace = self.step(dispatcher).unwrap_or_else(|damage| {
            lock(&self.load.damage).get_or_insert(damage);
            self.load.is_abandoned.store(true, Ordering::Relaxed);
            Pace::Now
        });
        let is_abandoned = self.load.is_abandoned.load(Ordering::Relaxed);
        if self
            .streams
            .take_if(|all| all.is_empty() || is_abandoned)
            .is_some()
        {
            self.load.reading_count.fetch_sub(1, Ordering::Release);
        }
        if dispatcher.core() == 0 {
            if self.load.reading_count.load(Ordering::Acquire) == 0 {
                self.end_pass(dispatcher);
            } else if now.time.0 >= self.logged.0 + LOG_MS {
                let (bytes, all) = self.load.progress();
                tracing::info!("loading the snapshot: {} %", 100 * bytes / all);
                self.logged = now.time;
            }
        }
        pace
    }

    fn serve_early(&self, dispatcher: &Dispatcher<'_>) {
        let (process, summary) = (dispatcher.process(), &self.load.contents.summary);
        if let Some(mut tokens) = take_all(dispatcher) {
            tokens.for_each(|shard| shard.serve_while_loading(dispatcher.now()));
            dispatcher.scripts.restore_libraries(&summary.libraries);
            process.snapshots.serve_early(
                Early::new(summary, &process.budget, process.config.eviction),
                &*process.host,
            );
        }
    }

    /// Applies a block of its slowest stream, as far as the shards are free.
    fn step(&mut self, dispatcher: &Dispatcher<'_>) -> Result<Pace, Damage> {
        let (process, load, now) = (dispatcher.process(), &*self.load, dispatcher.now());
        let Some(streams) = &mut self.streams else {
            return Ok(Pace::Soon);
        };
        if self.unapplied.is_none() {
            streams.sort_by_key(|one| std::cmp::Reverse(load.position(one.blocks.stream())));
            let noted_bytes: usize = streams
                .iter()
                .flat_map(|one| &one.backwards)
                .map(Backwards::heap_bytes)
                .sum();
            self.memory.set(self.block.capacity() + noted_bytes);
        }
        let Some(Stream {
            blocks,
            backwards,
            items_count,
        }) = streams.last_mut()
        else {
            return Ok(Pace::Now);
        };
        let stream = blocks.stream();
        if self.unapplied.is_none() {
            if load.is_ahead(stream, &process.budget)
                || backwards
                    .as_ref()
                    .is_some_and(|one| !one.read_ahead(&load.contents))
            {
                return Ok(Pace::Soon);
            }
            let has_block = match backwards {
                Some(backwards) => backwards.next(&load.contents, &mut self.block)?,
                None => blocks.next(&load.contents, &mut self.block)?,
            };
            if !has_block {
                load.set_position(stream, u64::MAX);
                streams.pop();
                return Ok(Pace::Now);
            }
            self.waits_count = 0;
        }
        let records =
            load.contents.summary.streams[stream].place(&self.block, dispatcher.placement());
        let mut records = records.ok_or_else(|| Damage::At(blocks.offset()))?;
        let early = process.snapshots.early();
        if let Some((backwards, early)) = backwards.as_mut().zip(early) {
            backwards.select(&mut records, |record| early.defer(record));
        }
        leave_out_unusable(&mut records, load, process);
        let shards =
            (self.unapplied).get_or_insert_with(|| records.iter().map(|one| one.shard).collect());
        if self.waits_count < early.map_or(WAITS_MAX, |_| WAITS_BESIDE_CLIENTS_MAX)
            && !(process.budget).make_room_for(&records, load.used_bytes.load(Ordering::Relaxed))
        {
            self.waits_count += 1;
            return Ok(Pace::Soon);
        }
        let is_busy = |&index: &ShardIndex| {
            let mut tokens = dispatcher.tokens();
            if dispatcher.take_for_chore(index, &mut tokens) {
                if tokens.shard(index).batch_awaits_room(now) {
                    return true;
                }
                process.budget.settle(&mut tokens);
                let writes = tokens.shard(index).loading_writes(&process.budget);
                let _reserve = process.budget.claim(writes, tokens.shard(index));
                if let Some(early) = early {
                    early.leave_out_hidden(index, &mut records);
                }
                load.apply(&records, tokens.shard(index), now);
            }
            !tokens.holds(index)
        };
        *shards = shards.iter().filter(is_busy).collect();
        if self.unapplied.take_if(|left| left.is_empty()).is_some() {
            *items_count =
                items_count.saturating_add_signed(records.iter().map(Placed::items_count).sum());
            load.set_position(stream, *items_count);
            if backwards.as_ref().is_none_or(Backwards::is_loading) {
                load.read_bytes
                    .fetch_add(self.block.len() as u64, Ordering::Relaxed);
            }
        }
        Ok(self.unapplied.map_or(Pace::Now, |_| Pace::Soon))
    }

    /// Starts over if a shard wants that, and otherwise finishes.
    fn end_pass(&self, dispatcher: &Dispatcher<'_>) {
        let (process, load) = (dispatcher.process(), &*self.load);
        let Some(mut tokens) = take_all(dispatcher) else {
            return;
        };
        let indices = || (0..process.config.shards).map(ShardIndex);
        if load.is_abandoned.load(Ordering::Relaxed) {
            indices().for_each(|index| tokens.shard(index).abandon_pass());
        }
        let wanted = indices()
            .filter_map(|index| tokens.shard(index).wanted_pass())
            .max();
        let Some(pass) = wanted.filter(|_| lock(&load.damage).is_none()) else {
            return self.finish(tokens, dispatcher);
        };
        if pass < Pass::Tight && self.stop_for_fewer_shards(process) {
            return;
        }
        match pass {
            Pass::All => {
                tracing::warn!("a value is too large for --max-memory; starting over without it");
            }
            Pass::Tight => tracing::info!(
                "the keys don't fit --max-memory; starting over to pack them tighter"
            ),
            Pass::Primaries => tracing::warn!(
                "the keys that may not be evicted don't fit --max-memory; starting over without the replicas"
            ),
            Pass::Protected => tracing::warn!(
                "the keys that may not be evicted don't fit --max-memory; starting over to keep the most recently used"
            ),
        }
        let (summary, primaries) = (&load.contents.summary, &process.snapshots.primaries);
        indices().for_each(|index| tokens.shard(index).begin_pass(pass, summary, primaries));
        // One shard may have taken all memory.
        let _ = (process.budget).make_room(
            process.budget.limit().cast_signed(),
            usize::MAX,
            &mut tokens,
        );
        let mut next = Load::new(Arc::clone(&load.contents), process.cores.len(), load.began);
        *next.used_bytes.get_mut() = load.used_bytes.load(Ordering::Relaxed);
        lock(&process.snapshots.state).load = Some(Arc::new(next));
    }

    /// Each shard leaves some memory unused, so the keys of a full server may not fit more of them. False if the node goes on.
    fn stop_for_fewer_shards(&self, process: &Process) -> bool {
        let (snapshots, count) = (&process.snapshots, process.config.shards);
        let saved = u16::try_from(self.load.contents.summary.streams.len()).unwrap_or(count);
        let stops = saved < count && snapshots.config.as_ref().is_some_and(|one| one.may_restart);
        if stops && snapshots.wanted_shards.set(saved).is_ok() {
            tracing::warn!(
                "the keys that may not be evicted don't fit {count} shards; starting over with the snapshot's {saved}. More shards need a higher --max-memory"
            );
            snapshots.skip_last();
            process.stop();
        }
        stops
    }

    /// Lets the node serve, with all of the snapshot or none of it.
    fn finish(&self, mut tokens: Tokens<'_>, dispatcher: &Dispatcher<'_>) {
        let (process, summary) = (dispatcher.process(), &self.load.contents.summary);
        let (snapshots, host) = (&process.snapshots, &*process.host);
        let Some(config) = &snapshots.config else {
            return;
        };
        let damage = lock(&self.load.damage).take();
        let incomplete = lock(&self.load.incomplete).clone();
        let whole = damage.is_none().then_some(summary);
        let (mut items, mut dropped, mut ranges) = (0, 0, RangeSet::EMPTY);
        for index in (0..process.config.shards).map(ShardIndex) {
            let loaded = tokens.shard(index).end_loading(whole, dispatcher.now());
            (items, dropped) = (items + loaded.items_count, dropped + loaded.dropped_count);
            ranges.insert_all(&loaded.ranges);
            tokens.shard(index).mark_incomplete(&incomplete);
            // No client waits for this. In a cluster, only a range's primary may do it.
            if process.cluster.is_none() && snapshots.early().is_none() {
                tokens
                    .shard(index)
                    .expire_fields(dispatcher.now(), usize::MAX);
            }
            if tokens.shard(index).cache().may_have_large_tree() {
                process.note_large_collections();
            }
        }
        if snapshots.early().is_some() {
            // Clients may have added some.
            items = items.min(summary.items_count().saturating_sub(dropped));
        }
        items = items.min(summary.items_count());
        let ms = dispatcher.now().time.0 - self.load.began.0;
        if let Some((damage, _)) = damage.as_ref().zip(snapshots.early()) {
            tracing::error!("the rest of the snapshot is not loaded, because {damage}. {KEPT}");
        } else if let Some(damage) = &damage {
            report_refusal(config, &damage.to_string(), host);
        } else {
            dispatcher.scripts.restore_libraries(&summary.libraries);
            tracing::info!(
                ms,
                "loaded {items} of the snapshot's {} items",
                summary.items_count()
            );
        }
        // A key that was written during the snapshot may have been counted twice.
        dropped = dropped.min(summary.items_count().saturating_sub(items));
        if dropped > 0 {
            tracing::error!(
                "{dropped} items did not fit --max-memory or --max-value-size, so the snapshot is not loaded whole. {KEPT}"
            );
        }
        if let bytes @ 1.. = process.budget.items_excess_bytes() {
            tracing::warn!(
                bytes,
                "the keys take more than --max-memory, so writes that need memory get OOM; delete keys, or raise the limit"
            );
        }
        if snapshots.skips_evictable {
            tracing::warn!(
                "the snapshot's evictable keys are left out, since it is older than --snapshot-max-age. {KEPT}"
            );
        }
        let has_outdated = self.load.has_outdated.load(Ordering::Relaxed);
        if has_outdated {
            tracing::warn!(
                "some keys are left out, since they are older than --snapshot-max-age: the node had not caught up on their ranges when it saved the snapshot. {KEPT}"
            );
        }
        let lacks_protected = self.load.lacks_protected.load(Ordering::Relaxed);
        if lacks_protected {
            tracing::error!(
                "keys that may not be evicted are left out, since their values are in the missing flash file. {KEPT}"
            );
        }
        if process.cluster.is_none()
            && let missing @ 1.. = summary.missing_ranges_count()
        {
            tracing::error!(
                ranges = missing,
                "keys are lost: the snapshot is from only one node of a cluster; `fulmar import` restores those of all nodes"
            );
        }
        let mut state = lock(&snapshots.state);
        (state.load, state.ended_at) = (None, dispatcher.now().time);
        // The next snapshot would leave out the copies that lack their values on flash.
        let is_partial = snapshots.skips_evictable
            || has_outdated
            || lacks_protected
            || snapshots.lacks_flash && process.cluster.is_some();
        // The cluster may discard the writes of a branch.
        let is_provisional = summary
            .copies()
            .any(|copy| copy.history.written_branch(copy.seq).is_some());
        let is_whole = damage.is_none() && dropped == 0 && !is_partial && !is_provisional;
        state.replaceable = (is_whole && !snapshots.is_kept).then(|| self.load.contents.id());
        state.stats.loaded_items = items;
        if damage.is_none() {
            state.stats.saved_unix_ms = snapshots.current_unix_ms;
            state.stats.saved_bytes = self.load.contents.bytes_count();
            // Loading does not count, or a large node would always be too late.
            let now_unix_ms = dispatcher.now().unix_ms.max(0).unsigned_abs();
            let age_ms_of = |unix_ms| now_unix_ms.saturating_sub(unix_ms).saturating_sub(ms);
            let (stale_ranges, stale_unix_ms) = summary
                .stale_ranges()
                .unwrap_or((RangeSet::EMPTY, snapshots.current_unix_ms));
            state.stale_ranges = stale_ranges;
            state.saved_ranges = ranges.clone();
            (state.restored, state.is_unused) = (
                Some(Restored {
                    ranges,
                    occasion: summary.occasion,
                    age_ms: age_ms_of(snapshots.current_unix_ms),
                    stale_age_ms: age_ms_of(stale_unix_ms),
                    bytes: self.load.contents.bytes_count(),
                }),
                true,
            );
        }
        drop(state);
        if process.cluster.is_none() {
            snapshots.note_serving(host);
        }
        snapshots.is_loading.store(false, Ordering::Relaxed);
        if let Some(early) = snapshots.early.get() {
            early.end();
        }
    }
}

/// Removes the records that are too old, or whose values were on a flash file that is gone.
fn leave_out_unusable(records: &mut Vec<Placed<'_>>, load: &Load, process: &Process) {
    let snapshots = &process.snapshots;
    let outdated = Some(&snapshots.outdated_ranges).filter(|ranges| !ranges.is_empty());
    if !snapshots.skips_evictable && !snapshots.lacks_flash && outdated.is_none() {
        return;
    }
    let (shares, mut incomplete) = (process.budget.shares(), lock(&load.incomplete));
    let spares_protected = (snapshots.config.as_ref()).is_some_and(|one| one.has_default_age);
    let unusable = records.extract_if(.., |record| {
        let is_evictable = || record.is_evictable(&shares, process.config.eviction);
        // A single server computes other ranges than the cluster did.
        let is_outdated = outdated
            .is_some_and(|ranges| ranges.contains(Range::of(record.key.bytes())))
            && (!spares_protected || is_evictable());
        if is_outdated {
            load.has_outdated.store(true, Ordering::Relaxed);
        }
        let lacks_value = snapshots.lacks_flash && record.location().is_some();
        if lacks_value && !is_evictable() {
            load.lacks_protected.store(true, Ordering::Relaxed);
        }
        is_outdated || snapshots.skips_evictable && is_evictable() || lacks_value
    });
    unusable
        .filter_map(|record| Range::from_index(record.range()))
        .for_each(|range| incomplete.insert(range));
}
