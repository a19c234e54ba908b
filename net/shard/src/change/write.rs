//! The writes that replace or remove whole values, and the calls by which all writes emit their changes.

use fulmar_cluster::replication::Role;
use fulmar_cluster::{Range, Topology};
use fulmar_engine::flash::Location;
use fulmar_engine::limits::INLINE_ITEM_BYTES_MAX;
use fulmar_engine::{
    Attributes, Cache, Database, Draft, Expiry, Freshness, IncrError, Key, StoreError,
};
use fulmar_protocol::CommandError;

use super::effect::ChangesEncoder;
use crate::hot_keys::Use;
use crate::keyspace::failure;
use crate::survey::Touch;
use crate::transfer::ItemRecord;
use crate::transfer::attributes::ENCODED_BYTES_MAX;
use crate::{Cause, Change, Content, Effect, KeyEvent, Now, Shard};

impl Shard {
    // --- emitting ---

    /// Passes a change that this node has made to the consumers and to the replication log.
    #[inline(always)]
    pub(crate) fn emit<'a>(&mut self, change: impl Fn() -> Change<'a>, now: Now) {
        self.consumers.emit(&change, &mut self.cache, now.time);
        if let Some(replica) = &mut self.replica {
            replica.log(change(), &mut self.cache, now);
        }
    }

    /// Emits a command's write, and counts it as a use of the key.
    #[inline(always)]
    pub(crate) fn emit_write(
        &mut self,
        key: &Key<'_>,
        cause: Cause,
        effect: Effect<'_>,
        is_new: bool,
        now: Now,
    ) {
        if is_new {
            self.emit(move || Change::Event(key, KeyEvent::New), now);
        }
        self.changes_count +=
            u64::from(!matches!(effect, Effect::Missing) && cause != Cause::Annotation);
        debug_assert!(
            matches!(
                cause,
                Cause::Annotation | Cause::Command(Some(KeyEvent::HExpired))
            ) || !self.leases.has_valid(key, now.time),
            "a write has revoked its key's lease"
        );
        if self.hot_keys.note(Use::Write, key) && self.has_leases() {
            self.keep_leased_keys(now.time);
        }
        self.survey.note(Touch::Write, key, &self.cache, now.time);
        self.emit(move || Change::Key(key, cause, effect), now);
    }

    /// Whether the next write creates its key, if anybody wants to know.
    #[inline(always)]
    pub(super) fn is_new(&self, key: &Key<'_>, now: Now) -> bool {
        self.consumers.want_new_keys() && self.lacks(key, now)
    }

    #[cold]
    fn lacks(&self, key: &Key<'_>, now: Now) -> bool {
        self.cache.peek(key, now.time).is_none()
    }

    /// Whether anything but the replication log follows its changes.
    #[inline]
    pub fn has_consumers(&self) -> bool {
        self.consumers.is_any_active
    }

    /// Emits [`Change::Boundary`]. To be called before each command, script or transaction that writes.
    #[inline]
    pub fn begin_command(&mut self, now: Now) {
        self.emit(|| Change::Boundary, now);
    }

    // --- one key ---

    /// Keeps a value for an undo, and for followers.
    #[inline(always)]
    pub(crate) fn prepare_to_replace(&mut self, key: &Key<'_>, now: Now) {
        self.undo_log.save_value(&self.cache, key, now.time);
        self.keep_for_followers(key, now);
    }

    /// Lets `store` give a key a new value. Without an `event` the value is moved or restored, so the key counts as new.
    #[inline(always)]
    fn replace(
        &mut self,
        key: &Key<'_>,
        event: Option<KeyEvent>,
        now: Now,
        store: impl FnOnce(&mut Cache) -> Result<Effect<'static>, StoreError>,
    ) -> Result<(), StoreError> {
        let is_new = self.consumers.want_new_keys() && (event.is_none() || self.lacks(key, now));
        self.prepare_to_replace(key, now);
        let effect = store(&mut self.cache)?;
        self.note_stored();
        self.emit_write(key, Cause::Command(event), effect, is_new, now);
        Ok(())
    }

    /// Stores a string; a chain is freed if that fails.
    #[inline(always)]
    pub(crate) fn store(
        &mut self,
        event: Option<KeyEvent>,
        key: &Key<'_>,
        content: Content<'_>,
        expiry: Expiry,
        now: Now,
    ) -> Result<(), StoreError> {
        debug_assert!(!matches!(&content, Content::Chain(staged) if staged.shard != self.index()));
        self.replace(
            key,
            event,
            now,
            #[inline(always)]
            |cache| match content {
                Content::Bytes(bytes) => {
                    cache.set(key, bytes, expiry, now.time)?;
                    let may_be_chain = key.bytes().len() + bytes.len() > INLINE_ITEM_BYTES_MAX / 2;
                    Ok(if may_be_chain {
                        Effect::Whole
                    } else {
                        Effect::Short
                    })
                }
                Content::Chain(staged) => cache
                    .set_chain(key, staged.chain, expiry, now.time)
                    .map(|()| Effect::Whole),
            },
        )?;
        self.report_deadline(event, key, expiry, now);
        Ok(())
    }

    /// Like [`store`](Self::store), for a string with attributes.
    pub(crate) fn store_with_attributes(
        &mut self,
        event: Option<KeyEvent>,
        key: &Key<'_>,
        content: Content<'_>,
        (expiry, attributes): (Expiry, Attributes),
        now: Now,
    ) -> Result<(), CommandError> {
        if let Err(error) = self.require_attributes() {
            if let Content::Chain(staged) = content {
                self.free_staged(staged);
            }
            return Err(error);
        }
        let store = |cache: &mut Cache| match content {
            Content::Bytes(bytes) => cache.set_with(key, bytes, expiry, attributes, now.time),
            Content::Chain(staged) => {
                cache.set_chain_with(key, staged.chain, expiry, attributes, now.time)
            }
        };
        if attributes.is_hidden() {
            self.prepare_to_replace(key, now);
            store(&mut self.cache).map_err(failure::store)?;
            // A lock alone is no write, so it must not keep out the value that a late node brings back.
            let cause = match (attributes.freshness, event) {
                (Freshness::Reserved, None) => Cause::Annotation,
                _ => Cause::of_edit(event),
            };
            self.emit_write(key, cause, Effect::Whole, false, now);
        } else {
            self.replace(key, event, now, |cache| {
                store(cache).map(|()| Effect::Whole)
            })
            .map_err(failure::store)?;
        }
        self.report_deadline(event, key, expiry, now);
        Ok(())
    }

    #[inline(always)]
    fn report_deadline(&self, event: Option<KeyEvent>, key: &Key<'_>, expiry: Expiry, now: Now) {
        if let (Some(KeyEvent::Set), Expiry::At(deadline)) = (event, expiry) {
            self.report(KeyEvent::Expire, key);
            if deadline <= now.time {
                self.report(KeyEvent::Expired, key);
            }
        }
    }

    /// Gives a key a string that is on flash. If that is lost by now, the key is missing.
    pub(crate) fn store_on_flash(
        &mut self,
        key: &Key<'_>,
        location: &Location,
        kept: (Expiry, Attributes),
        now: Now,
    ) {
        let _ = self.replace(key, Some(KeyEvent::Restore), now, |cache| {
            Ok(if cache.set_on_flash(key, location, kept, now.time) {
                Effect::Whole
            } else {
                Effect::Deleted
            })
        });
    }

    /// Stores a collection that is not empty.
    pub(crate) fn store_draft(
        &mut self,
        key: &Key<'_>,
        (draft, expiry): (Draft, Expiry),
        event: Option<KeyEvent>,
        now: Now,
    ) -> Result<(), CommandError> {
        let store = |cache: &mut Cache| {
            cache
                .set_draft(key, draft, expiry, now.time)
                .map(|()| Effect::Whole)
        };
        self.replace(key, event, now, store).map_err(failure::store)
    }

    /// Gives the tree of `from` to another key of this shard; false if there is no tree. The caller reports the events.
    pub(crate) fn rename_tree(
        &mut self,
        from: &Key<'_>,
        to: &Key<'_>,
        now: Now,
    ) -> Result<bool, CommandError> {
        self.undo_log.save_value(&self.cache, from, now.time);
        self.prepare_to_replace(to, now);
        let is_renamed = (self.cache.rename_tree(from, to, now.time)).map_err(failure::store)?;
        if is_renamed {
            self.emit_write(to, Cause::Command(None), Effect::Whole, true, now);
            self.emit_write(from, Cause::Command(None), Effect::Deleted, false, now);
        }
        Ok(is_renamed)
    }

    /// Adds `delta` to a key's integer.
    pub(crate) fn incr(&mut self, key: &Key<'_>, delta: i64, now: Now) -> Result<i64, IncrError> {
        let is_new = self.is_new(key, now);
        self.prepare_to_replace(key, now);
        let sum = self.cache.incr(key, delta, now.time)?;
        self.emit_write(
            key,
            Cause::Command(Some(KeyEvent::IncrBy)),
            Effect::Short,
            is_new,
            now,
        );
        Ok(sum)
    }

    /// Deletes a key; true if it existed.
    #[inline]
    pub(crate) fn delete(&mut self, key: &Key<'_>, event: Option<KeyEvent>, now: Now) -> bool {
        self.prepare_to_replace(key, now);
        let has_existed = self.cache.delete(key, now.time);
        let effect = if has_existed {
            Effect::Deleted
        } else {
            Effect::Missing
        };
        self.emit_write(key, Cause::Command(event), effect, false, now);
        has_existed
    }

    /// Changes the attributes and the deadline of a live or hidden string. Without an `event` that is an annotation.
    pub(crate) fn set_attributes(
        &mut self,
        key: &Key<'_>,
        (expiry, attributes): (Expiry, Attributes),
        event: Option<KeyEvent>,
        now: Now,
    ) -> Result<(), CommandError> {
        self.require_attributes()?;
        self.undo_log.save_value(&self.cache, key, now.time);
        let item = self.cache.peek_any(key, now.time);
        let before = item.and_then(|item| self.stamp_of(&item, ENCODED_BYTES_MAX));
        if before.is_none() {
            self.keep_for_followers(key, now);
        }
        if !(self.cache.set_attributes(key, expiry, attributes, now.time))
            .map_err(failure::store)?
        {
            return Ok(());
        }
        let (mut edits, mut effect) = (Vec::new(), Effect::Whole);
        if let Some(item) = before.and_then(|_| self.cache.peek_any(key, now.time)) {
            ChangesEncoder(&mut edits)
                .attributes(&ItemRecord::of(&item).encode_attributes(now.time));
            effect = Effect::Edited(before, &edits);
        }
        self.changes_count += u64::from(event.is_some());
        let cause = event.map_or(Cause::Annotation, |_| Cause::Command(event));
        self.emit(|| Change::Key(key, cause, effect), now);
        Ok(())
    }

    // --- many keys ---

    pub(crate) fn swap_databases(&mut self, [one, two]: [Database; 2], now: Now) {
        if one != two {
            self.undo_log.save_swap([one, two]);
            self.changes_count += 1;
            self.swaps_count = self.swaps_count.wrapping_add(1);
            if let Some(replica) = &mut self.replica {
                replica.log(Change::Swap([one, two]), &mut self.cache, now);
            }
            self.cache.swap_databases_and(one, two, |cache| {
                self.consumers
                    .emit(|| Change::Swap([one, two]), cache, now.time);
            });
        }
    }

    /// Deletes all keys of one database, or of all.
    pub(crate) fn flush(&mut self, database: Option<Database>, now: Now) {
        if self.has_other_primary() {
            return;
        }
        let database = database.filter(|_| !self.databases().is_spread);
        self.undo_log.give_up();
        self.changes_count +=
            database.map_or_else(|| self.cache.len(), |one| self.cache.database_len(one)) as u64;
        match database {
            Some(database) => self.cache.flush_database(database),
            None => self.cache.flush(),
        }
        if self.cache.is_empty() {
            self.was_emptied = true;
            self.survey.reset(true);
            self.forget_dictionaries();
        }
        self.budget.iter().for_each(|budget| budget.note_unused());
        self.emit(|| Change::Flush(database), now);
    }

    /// Applies a new topology, and emits the readable ranges whose role on this node changes.
    pub fn install(&mut self, topology: &Topology, now: Now) {
        let role = |shard: &Self, range| {
            shard
                .replication()
                .map_or(Role::None, |one| one.role(range))
        };
        if !self.gets_receipts() && Range::all().any(|range| role(self, range) != Role::None) {
            self.note_missing_receipts(now);
        }
        self.depose_locks(topology, now);
        self.leases.end_all();
        self.replicate(now, |replication, store| {
            replication.collect_invalidations(topology, store);
        });
        if let Some(replica) = self
            .replica
            .as_mut()
            .filter(|one| one.replication.merges_count() == 0)
        {
            replica.former_labels = replica.labels;
        }
        // The writes in a snapshot have no receipts.
        if self
            .replication()
            .is_some_and(|one| one.promotes_restored(topology))
        {
            self.note_missing_receipts(now);
        }
        self.drop_labels(topology);
        let was_sole_primary = self.replication().is_some_and(|one| one.is_sole_primary());
        let roles: Vec<Role> = Range::all().map(|range| role(self, range)).collect();
        self.replicate(now, |replication, store| {
            replication.handle_topology(topology, store);
        });
        if let Some(replica) = &mut self.replica {
            let is_other = !replica.replication.is_sole_primary();
            let primary = topology.sole_primary().filter(|_| is_other);
            replica.sole_primary_mib = primary.and_then(|id| topology.member(id)?.memory_mib);
        }
        self.reopen_databases(was_sole_primary);
        for (range, before) in Range::all().zip(roles) {
            if before != role(self, range) && matches!(before, Role::Primary | Role::Replica) {
                self.emit(|| Change::Range(range), now);
            }
        }
        self.flush_if_due(now);
    }
}
