//! Commands on keys of any type: deletion, existence, deadlines.

use fulmar_engine::{Expiry, ItemValue, Time};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::number::parse_i64;
use fulmar_protocol::command::table::CommandId;
use fulmar_protocol::command::{Deadline, ExpireCondition, KeyProperty, Move, Restore, TtlForm};

use super::strings::length;
use super::{Context, failure};
use crate::dump;
use crate::key_events::KeyEvent;
use crate::shard::Content;

/// TTL's reply for a key that does not exist.
const NO_KEY: i64 = -2;
/// TTL's reply for a key that does not expire.
const NO_DEADLINE: i64 = -1;

/// The commands whose reply is a number of keys.
#[derive(Clone, Copy, Debug)]
pub(super) enum Counted {
    Deleted,
    Existing,
    Touched,
}

impl Context<'_> {
    /// Replies to DEL, EXISTS or TOUCH.
    pub(super) fn reply_count(&mut self, of: Counted, keys: &[&[u8]]) -> Result<(), CommandError> {
        let count = self.count(of, keys);
        self.reply.integer(count);
        Ok(())
    }

    /// Executes one of them on `keys`; returns its reply.
    pub(super) fn count(&mut self, of: Counted, keys: &[&[u8]]) -> i64 {
        let (now, time) = (self.now, self.now.time);
        let mut count = 0;
        self.for_each_key(keys, |shard, key, _| {
            let is_true = match of {
                Counted::Deleted => shard.delete(key, now),
                Counted::Existing => shard.cache.peek(key, time).is_some(),
                Counted::Touched => {
                    let was_there = shard.cache.touch(key, time);
                    if was_there {
                        shard.note_read(key);
                    }
                    was_there
                }
            };
            if !is_true && !matches!(of, Counted::Deleted) {
                shard.report(KeyEvent::KeyMiss, key);
            }
            count += i64::from(is_true);
        });
        count
    }

    pub(super) fn type_of(&mut self, key: &[u8]) -> Result<(), CommandError> {
        let (shard, key) = self.shards.locate(key);
        let exists = shard.cache.peek(&key, self.now.time).is_some();
        if !exists {
            shard.report(KeyEvent::KeyMiss, &key);
        }
        self.reply.status(if exists { "string" } else { "none" });
        Ok(())
    }

    /// OBJECT, and MEMORY USAGE.
    pub(super) fn inspect(
        &mut self,
        key: &[u8],
        property: KeyProperty,
    ) -> Result<(), CommandError> {
        let (shard, key) = self.shards.locate(key);
        let Some(item) = shard.cache.peek(&key, self.now.time) else {
            self.reply.null();
            return Ok(());
        };
        match property {
            KeyProperty::Encoding => self.reply.bulk(encoding(&item.value()).as_bytes()),
            KeyProperty::References => self.reply.integer(1),
            KeyProperty::Bytes => {
                let bytes_count = shard.cache.footprint(&key, self.now.time);
                self.reply.integer(length(bytes_count.unwrap_or(0)));
            }
            KeyProperty::Frequency => return Err(CommandError::FrequencyNotTracked),
            KeyProperty::IdleTime => return Err(CommandError::IdleTimeNotTracked),
        }
        Ok(())
    }

    pub(super) fn expire(
        &mut self,
        key: &[u8],
        at: Deadline,
        condition: ExpireCondition,
    ) -> Result<(), CommandError> {
        let (shard, key) = self.shards.locate(key);
        let Some(item) = shard.cache.peek(&key, self.now.time) else {
            self.reply.integer(0);
            return Ok(());
        };
        let ms_left = item.deadline().map(|deadline| self.now.ms_left(deadline));
        let ms_until = self.now.ms_until(at);
        if !holds(condition, ms_left, ms_until) {
            self.reply.integer(0);
            return Ok(());
        }
        if ms_until <= 0 {
            shard.delete(&key, self.now);
        } else {
            let expiry = Expiry::At(self.now.time_of(at));
            let set = shard.set_expiry(&key, expiry, self.now);
            set.map_err(failure::store)?;
        }
        self.reply.integer(1);
        Ok(())
    }

    pub(super) fn ttl(&mut self, key: &[u8], form: TtlForm) -> Result<(), CommandError> {
        let (shard, key) = self.shards.locate(key);
        let item = shard.cache.peek(&key, self.now.time);
        let reply = match item.map(|item| item.deadline()) {
            None => {
                shard.report(KeyEvent::KeyMiss, &key);
                NO_KEY
            }
            Some(None) => NO_DEADLINE,
            Some(Some(deadline)) => self.ttl_of(deadline, form),
        };
        self.reply.integer(reply);
        Ok(())
    }

    pub(super) fn persist(&mut self, key: &[u8]) -> Result<(), CommandError> {
        let (shard, key) = self.shards.locate(key);
        let item = shard.cache.peek(&key, self.now.time);
        let expires = item.is_some_and(|item| item.deadline().is_some());
        if expires {
            let set = shard.set_expiry(&key, Expiry::Never, self.now);
            set.map_err(failure::store)?;
        }
        self.reply.integer(i64::from(expires));
        Ok(())
    }

    /// RENAME, RENAMENX, COPY and MOVE.
    pub(super) fn move_value(&mut self, one: &Move<'_>) -> Result<(), CommandError> {
        let time = self.now.time;
        let is_rename = matches!(one.id, CommandId::Rename | CommandId::RenameNx);
        let (shard, key) = self.shards.locate(one.from);
        let database = match one.database {
            Some(index) => shard.databases().find(index, one.id)?,
            None => key.database(),
        };
        let is_same = one.from == one.to && key.database() == database;
        if is_same && !is_rename {
            return Err(CommandError::SameKey);
        }
        let Some(item) = shard.cache.get(&key, time) else {
            if is_rename {
                return Err(CommandError::NoSuchKey);
            }
            if one.id == CommandId::Copy {
                shard.report(KeyEvent::KeyMiss, &key);
            }
            self.reply.integer(0);
            return Ok(());
        };
        if !is_same {
            let expiry = item.deadline().map_or(Expiry::Never, Expiry::At);
            let mut value = Vec::with_capacity(item.value().len());
            item.value().copy_to(&mut value);
            let (shard, key) = self.shards.locate(one.to);
            let key = key.in_database(database);
            if !one.replaces && shard.cache.peek(&key, time).is_some() {
                self.reply.integer(0);
                return Ok(());
            }
            let stored = shard.store_as(None, &key, Content::Bytes(&value), expiry, self.now);
            stored.map_err(failure::store)?;
            let (left, came) = match one.id {
                CommandId::Copy => (None, KeyEvent::CopyTo),
                CommandId::Move => (Some(KeyEvent::MoveFrom), KeyEvent::MoveTo),
                _ => (Some(KeyEvent::RenameFrom), KeyEvent::RenameTo),
            };
            if let Some(left) = left {
                let (shard, key) = self.shards.locate(one.from);
                shard.delete_silently(&key, self.now);
                shard.report(left, &key);
            }
            let (shard, key) = self.shards.locate(one.to);
            shard.report(came, &key.in_database(database));
        }
        match one.id {
            CommandId::Rename => self.reply.ok(),
            _ => self.reply.integer(i64::from(!is_same)),
        }
        Ok(())
    }

    pub(super) fn dump(&mut self, key: &[u8]) -> Result<(), CommandError> {
        match self.read(key, dump::encode) {
            Some(payload) => self.reply.bulk(&payload),
            None => self.reply.null(),
        }
        Ok(())
    }

    pub(super) fn restore(&mut self, restore: &Restore<'_>) -> Result<(), CommandError> {
        let (shard, key) = self.shards.locate(restore.key);
        let bytes_max = shard.value_bytes_max();
        if !restore.replaces && shard.cache.peek(&key, self.now.time).is_some() {
            return Err(CommandError::BusyKey);
        }
        let deadline = restore.deadline()?;
        let value = dump::decode(&self.bytes(restore.payload)?, bytes_max)?;
        let expiry = deadline.map_or(Expiry::Never, |at| Expiry::At(self.now.time_of(at)));
        let (shard, key) = self.shards.locate(restore.key);
        if matches!(expiry, Expiry::At(deadline) if deadline <= self.now.time) {
            shard.delete(&key, self.now);
        } else {
            let stored = shard.store_as(None, &key, Content::Bytes(&value), expiry, self.now);
            stored.map_err(failure::store)?;
            shard.report(KeyEvent::Restore, &key);
        }
        self.reply.ok();
        Ok(())
    }

    fn ttl_of(&self, deadline: Time, form: TtlForm) -> i64 {
        let seconds = |ms: i64| ms.saturating_add(500) / 1_000;
        match form {
            TtlForm::Seconds => seconds(self.now.ms_left(deadline)),
            TtlForm::Milliseconds => self.now.ms_left(deadline),
            TtlForm::UnixSeconds => seconds(self.now.unix_ms_of(deadline)),
            TtlForm::UnixMilliseconds => self.now.unix_ms_of(deadline),
        }
    }
}

/// Whether the condition of EXPIRE allows a deadline in `ms_until` milliseconds to replace one in `ms_left`,
/// or none.
fn holds(condition: ExpireCondition, ms_left: Option<i64>, ms_until: i64) -> bool {
    if condition.if_none && ms_left.is_some() {
        return false;
    }
    if condition.if_some && ms_left.is_none() {
        return false;
    }
    if condition.if_later && ms_left.is_none_or(|left| ms_until <= left) {
        return false;
    }
    !(condition.if_earlier && ms_left.is_some_and(|left| ms_until >= left))
}

/// The encoding that Redis would report for a value.
fn encoding(value: &ItemValue<'_>) -> &'static str {
    /// The longest string that Redis embeds in the object.
    const EMBEDDED_BYTES_MAX: usize = 44;
    let number = value.as_slice().and_then(parse_i64);
    match number {
        Some(_) => "int",
        None if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
        None => "raw",
    }
}
