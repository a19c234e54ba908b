//! The replication of a shard.
//!
//! The changes that commands make are appended to the log. Writes that other nodes send
//! as primaries are applied through [`ShardStore`].

mod absent_keys;
mod effects;
mod fetches;
mod held_writes;
mod intent;
mod merge;
mod names;
mod old_values;
mod pieces;
mod pins;
mod recent_edits;
mod replacement;
mod rollback;
mod room;
mod store;
mod unversioned;
mod whole;

use effects::Way;
use fulmar_cluster::replication::{LogOffset, Replication, Stamp};
use fulmar_cluster::{FormatLevel, Range, Time};
use fulmar_engine::limits::{INLINE_ITEM_BYTES_MAX, VALUE_BYTES_MAX};
use fulmar_engine::{Cache, Item, Key, KeyHasher};
use intent::{Hints, Intent};
use old_values::OldValues;
use pieces::Arriving;
use pins::Pins;
use recent_edits::RecentEdits;
use std::cell::RefCell;
use std::sync::Arc;

pub(crate) use self::held_writes::UNLOGGED;
use crate::memory::HeldChanges;
use crate::{Budget, Cause, Change, Charge, Claim, Effect, Now, Shard, Writes};

pub(crate) use held_writes::HeldWrites;
use names::Names;
pub use names::{Labels, WHOLE_DATABASES_COUNT};
pub use store::ShardStore;

/// A command is a large write if followers must be sent this much for it, which takes some turns.
const LARGE_WRITE_BYTES: usize = 4 << 20;
/// An element of a collection takes a follower as long as this many bytes of a string.
const ELEMENT_BYTES: usize = 512;

/// A shard's replication, and its state in the shard.
pub(crate) struct Replica {
    pub(crate) replication: Replication,
    hasher: KeyHasher,
    pub(crate) labels: Labels,
    /// Those that it had before its late copies got their present primary.
    pub(crate) former_labels: Labels,
    /// The memory limit of the primary of all keys, if that is another node.
    pub(crate) sole_primary_mib: Option<u32>,
    merge_charge: Option<Charge>,
    /// That charge, when the node last had room.
    granted_merge_bytes: usize,
    hints: Hints,
    /// Long values that are arriving, by the number of their stage.
    stages: Vec<Option<Arriving>>,
    pins: Pins,
    /// Set while a long command has the shard.
    pub(crate) held: Option<Box<HeldWrites>>,
    old_values: OldValues,
    held_changes: HeldChanges,
    spilled: HeldChanges,
    budget: Option<Arc<Budget>>,
    recent_edits: RecentEdits,
    /// The present command may write several keys.
    is_transaction: bool,
    /// Where it begins in the log.
    command_at: LogOffset,
    pub(crate) absent_keys: absent_keys::AbsentKeys,
    pub(crate) unversioned: unversioned::UnversionedWrites,
    /// The range and hash of the key that the present command has logged last. The range tells its database.
    last_logged: Option<(u16, u64)>,
    /// About how much followers must be sent for the present command's long values.
    command_bytes: usize,
    /// Where the last large write ends in the log.
    last_large_write: LogOffset,
    has_lost_values: bool,
}

impl Replica {
    #[inline]
    fn names(&self) -> Names {
        Names {
            labels: self.labels,
            format_level: self.replication.format_level(),
        }
    }

    /// Whether followers need some turns for what the present command has written.
    #[inline]
    pub(crate) fn is_write_large(&self) -> bool {
        self.command_bytes >= LARGE_WRITE_BYTES
    }

    #[inline]
    fn expect_several_keys(&mut self, are_several: bool) {
        self.is_transaction = are_several;
        self.replication.expect_several_keys(are_several);
    }

    /// Appends a change to the log.
    #[inline(always)]
    pub(crate) fn log(&mut self, change: Change<'_>, cache: &mut Cache, now: Now) {
        match change {
            Change::Key(key, cause, effect) => {
                if let (Cause::Command(event), Effect::Deleted | Effect::Missing) = (cause, effect)
                {
                    self.track_deletion(key, event, cache);
                }
                self.log_write(cache, key, (effect, Intent::of(cause)), now);
            }
            Change::Flush(database) => {
                let invalidates = self.track_flush(database);
                let label = database.map(|one| self.labels.of(one));
                self.replication
                    .log_flush(label, invalidates, now.cluster_time());
            }
            Change::Swap(both) => self.log_swap(both, cache, now),
            Change::Boundary => {
                self.replication.begin_command();
                (self.command_bytes, self.hints.is_next_building) = (0, false);
                (self.command_at, self.last_logged) = (self.replication.log_head(), None);
                self.expect_several_keys(true);
            }
            Change::Range(range) => self.absent_keys.forget_range(range.index()),
            Change::Event(..) | Change::AllShards => {}
        }
    }

    /// Not inlined, since it would make the code of every write larger, and a single node does not need it.
    #[inline(never)]
    fn log_write(
        &mut self,
        cache: &mut Cache,
        key: &Key<'_>,
        (effect, intent): (Effect<'_>, Intent),
        now: Now,
    ) {
        let invalidates = self.track_write(key, intent, now);
        self.last_logged = Some((key.range(), key.hash()));
        if !matches!(effect, Effect::Missing) {
            self.absent_keys.forget(key);
        }
        if let Some(bytes_max) = self.held.is_some().then(|| self.effect_bytes_max())
            && let Some(held) = &mut self.held
        {
            held.invalidated.extend(invalidates.then(|| key.hash()));
            return held.push(key, effect, bytes_max, cache);
        }
        self.append(cache, key, (effect, invalidates), now);
    }

    #[inline(always)]
    fn append(
        &mut self,
        cache: &mut Cache,
        key: &Key<'_>,
        (effect, invalidates): (Effect<'_>, bool),
        now: Now,
    ) {
        let (range, bytes, time) = (range_of(key), &*self.names().of(key), now.cluster_time());
        if !invalidates && self.replication.is_primary(range) {
            self.replication.spare_other_copies();
        }
        let way = match effect {
            Effect::Edited(Some(_), changes) => self.way_of(key, changes.len(), cache, now),
            _ => Way::WholeValue,
        };
        let stamp = match effect {
            Effect::Deleted | Effect::Missing => {
                self.replication.log_deletion(range, bytes, time);
                None
            }
            Effect::Short => self.replication.log_change(range, bytes, time).and(None),
            Effect::Edited(Some(before), changes) if way != Way::WholeValue => {
                self.command_bytes += changes.len();
                let deadline = cache
                    .peek_any(key, now.time)
                    .and_then(|item| item.deadline());
                let deadline = deadline.map(|deadline| Time(deadline.0));
                let in_log = if way == Way::InLog { changes } else { &[] };
                let stamp =
                    (self.replication).log_effect(range, bytes, (before, in_log), deadline, time);
                if way == Way::Spilled {
                    stamp.inspect(|_| self.replication.spill(changes));
                    self.charge_spilled(0, cache);
                }
                stamp
            }
            Effect::Whole | Effect::Edited(..) => {
                // A string that was fetched stays until it is sent, so that it goes with the rest of its transaction.
                if cache.has_stub(key) && self.replication.followers().next().is_some() {
                    cache.keep_value(key);
                }
                self.command_bytes += cache
                    .peek_any(key, now.time)
                    .map_or(0, |item| bytes_to_send(&item));
                self.replication.log_change(range, bytes, time)
            }
        };
        self.old_values
            .set_logged_until(key, self.replication.log_head());
        set_stamp(cache, key, stamp);
    }

    /// Not inlined, since it would make the code of every read larger, and a single node does not need it.
    #[inline(never)]
    pub(crate) fn note_read(&mut self, key: &Key<'_>) {
        self.replication
            .note_read(range_of(key), &self.names().of(key), key.hash());
    }
}

impl Shard {
    /// Lets it use the reserve for replicated writes, as their primary may have.
    ///
    /// Half of the reserve is left to the node's own workers, and to compression if that is behind. A replica of all keys has
    /// no workers. If it is as large as its primary, a failover leaves them what they had there.
    pub fn claim_for_replica(&mut self, now: Now) -> Option<Claim> {
        let budget = self.budget.as_ref().filter(|one| one.is_full())?.clone();
        let primary_mib = self.replica.as_ref()?.sole_primary_mib;
        let is_as_large = primary_mib.is_some_and(|mib| budget.limit() >> 20 >= mib as usize);
        let writes = if is_as_large && !self.batch_awaits_room(now) {
            Writes::Admitted
        } else {
            Writes::Storing(0)
        };
        budget.claim(writes, self)
    }

    /// Starts to replicate this shard. `hasher` is that of its engine.
    pub fn start_replication(&mut self, replication: Replication, hasher: KeyHasher) {
        self.cache.set_reserved_bytes(replication.log_bytes_max());
        self.cache.stamp_collections();
        self.replica = Some(Box::new(Replica {
            replication,
            hasher,
            labels: Labels::default(),
            former_labels: Labels::default(),
            sole_primary_mib: None,
            merge_charge: None,
            granted_merge_bytes: 0,
            hints: Hints::default(),
            stages: Vec::new(),
            pins: Pins::default(),
            held: None,
            old_values: OldValues::new(),
            held_changes: HeldChanges::default(),
            spilled: HeldChanges::spilled(),
            budget: self.budget.clone(),
            recent_edits: RecentEdits::default(),
            is_transaction: false,
            command_at: LogOffset(0),
            absent_keys: absent_keys::AbsentKeys::default(),
            unversioned: unversioned::UnversionedWrites::default(),
            last_logged: None,
            command_bytes: 0,
            last_large_write: LogOffset(0),
            has_lost_values: false,
        }));
    }

    /// Makes its buffers count towards a node's memory.
    pub fn set_budget(&mut self, budget: &Arc<Budget>) {
        self.budget = Some(Arc::clone(budget));
        if let Some(replica) = &mut self.replica {
            replica.budget.clone_from(&self.budget);
        }
    }

    /// Its replication, if it has one.
    #[inline]
    pub fn replication(&self) -> Option<&Replication> {
        self.replica.as_deref().map(|replica| &replica.replication)
    }

    /// Calls `act` with its replication and its items at `now`; `None` if it has no replication.
    pub fn replicate<R>(
        &mut self,
        now: Now,
        act: impl FnOnce(&mut Replication, &mut ShardStore<'_>) -> R,
    ) -> Option<R> {
        let index = self.index();
        let Self {
            cache,
            consumers,
            replica,
            budget,
            receipts,
            ..
        } = self;
        let names = replica.as_ref()?.names();
        let Replica {
            replication,
            hasher,
            stages,
            pins,
            old_values,
            held_changes,
            former_labels,
            ..
        } = replica.as_deref_mut()?;
        let mut store = ShardStore {
            index,
            cache,
            consumers,
            stages,
            budget: budget.as_ref(),
            pins,
            old_values,
            held_changes,
            receipts,
            hasher: *hasher,
            names,
            former_labels: *former_labels,
            value_bytes_max: self.value_bytes_max,
            time: now.time,
            late_ms: 0,
            wishes: RefCell::default(),
            claim: None,
        };
        // Where nothing can be evicted, an excess would come out of the minimums.
        let can_evict = store.budget.is_none_or(|budget| !budget.keeps_items());
        let exceeded = store.cache.exceed_maximums(can_evict);
        // The primary has accepted these values, perhaps under a higher limit.
        store.cache.limit_values(VALUE_BYTES_MAX);
        let result = act(replication, &mut store);
        let wishes = store.wishes.into_inner();
        cache.limit_values(self.value_bytes_max);
        cache.exceed_maximums(exceeded);
        pins.release_unused(cache);
        if !old_values.is_empty() {
            old_values.trim(replication, budget.as_ref());
        }
        if let Some(replica) = replica
            .as_mut()
            .filter(|one| one.replication.spilled_bytes() > 0)
        {
            replica.replication.free_spilled();
            replica.charge_spilled(0, cache);
        }
        if !wishes.is_empty() {
            self.fetch_for_followers(wishes, now);
        }
        self.charge_receipts();
        Some(result)
    }

    /// Where the last command ends in the log, if it was a large write.
    #[inline]
    pub fn take_large_write(&mut self) -> Option<LogOffset> {
        let replica = self.replica.as_mut().filter(|one| one.is_write_large())?;
        (replica.command_bytes, replica.last_large_write) = (0, replica.replication.log_head());
        Some(replica.last_large_write)
    }

    /// The last result of [`take_large_write`](Self::take_large_write).
    pub fn last_large_write(&self) -> LogOffset {
        self.replica
            .as_ref()
            .map_or(LogOffset(0), |one| one.last_large_write)
    }

    /// Ends a command that may write to a key. If it has done nothing because the key is missing, that is logged as a
    /// deletion: the key may have been evicted only here, and a failover would bring back what was to be removed.
    pub fn end_write(&mut self, key: &Key<'_>, now: Now) {
        if let Some(replica) = &mut self.replica
            && replica.last_logged.take() != Some((key.range(), key.hash()))
        {
            if self.cache.peek_any(key, now.time).is_none() {
                replica.log_write(
                    &mut self.cache,
                    key,
                    (Effect::Missing, Intent::FindsNothing),
                    now,
                );
            }
            (replica.last_logged, replica.hints.is_next_building) = (None, false);
        }
    }

    /// Whether writers should wait for the followers, since the values that transactions have replaced take much memory.
    #[inline]
    pub fn has_many_old_values(&self) -> bool {
        self.replica
            .as_ref()
            .is_some_and(|one| one.old_values.is_half_full(&one.replication))
    }

    /// Whether [`has_many_old_values`](Self::has_many_old_values) has become true since the last call.
    pub fn take_old_values_alarm(&mut self) -> bool {
        self.replica
            .as_mut()
            .is_some_and(|one| std::mem::take(&mut one.old_values.is_newly_half_full))
    }

    /// The command that has just begun writes only one key, so followers may get its value early.
    #[inline]
    pub fn limit_to_one_key(&mut self) {
        if let Some(replica) = &mut self.replica {
            replica.expect_several_keys(false);
        }
    }

    /// A key is about to be replaced or deleted. Keeps its value if a follower is being sent it, or may be.
    #[inline]
    pub(crate) fn keep_for_followers(&mut self, key: &Key<'_>, now: Now) {
        if self.replica.is_some() {
            self.keep_replicated_value(key, now);
        }
    }

    #[inline(never)]
    fn keep_replicated_value(&mut self, key: &Key<'_>, now: Now) {
        if let Some(replica) = &mut self.replica
            && replica.is_transaction
            && replica.replication.format_level() < FormatLevel::HOLDS
        {
            replica.old_values.keep(
                (key, replica.labels.of(key.database())),
                replica.command_at,
                &replica.replication,
                &self.cache,
                now.time,
            );
        }
        if self.replication().is_some_and(Replication::has_transfers) {
            self.replicate(now, |replication, store| {
                replication.pin_if_sending(&store.names.of(key), store);
            });
        }
    }

    /// The stamp of a key's value, if a write of `bytes_count` bytes to it is to be logged as an effect. One that makes
    /// up most of the value is not.
    pub(crate) fn stamp_for_effect(
        &self,
        key: &Key<'_>,
        bytes_count: usize,
        now: Now,
    ) -> Option<Stamp> {
        self.replication()?;
        self.stamp_of(&self.cache.peek(key, now.time)?, bytes_count)
    }

    pub(crate) fn stamp_of(&self, item: &Item<'_>, bytes_count: usize) -> Option<Stamp> {
        let bytes_max = self.replica.as_ref()?.effect_bytes_max();
        let pays = match item.string().map(|value| value.len()) {
            // A follower may keep a shorter value in one piece, which has no room for a stamp.
            Some(length) => length > INLINE_ITEM_BYTES_MAX && bytes_count <= bytes_max.min(length),
            None => bytes_count <= bytes_max,
        };
        item.stamp().filter(|_| pays).map(Stamp::from_bits)
    }
}

fn bytes_to_send(item: &Item<'_>) -> usize {
    match item.collection() {
        Some(all) if all.is_packed() => 0,
        Some(all) => all.len() * ELEMENT_BYTES + all.bytes_of(0..all.len()),
        None => item.value().len(),
    }
}

fn range_of(key: &Key<'_>) -> Range {
    Range::from_index(key.plain_range()).expect("the engine has the cluster's ranges")
}

fn set_stamp(cache: &mut Cache, key: &Key<'_>, stamp: Option<Stamp>) {
    if let Some(bits) = stamp.and_then(Stamp::to_bits) {
        cache.set_stamp(key, bits);
    }
}
