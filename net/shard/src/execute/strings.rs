//! Reads of values, and writes to parts of them.

use std::ops::Range;

use fulmar_engine::{Expiry as EngineExpiry, ItemValue, Key, Time};
use fulmar_protocol::CommandError;
use fulmar_protocol::command::table::CommandId;
use fulmar_protocol::command::{BadExpiry, Expiry, Value};

use super::{Context, failure};
use crate::key_events::KeyEvent;
use crate::shard::Content;
use crate::value_sink::LEASED_QUARTERS_MAX;
use crate::{LEASED_BYTES_MIN, Leased, Shard, ValueSink};

impl Context<'_> {
    #[inline]
    pub(super) fn get(&mut self, key: &[u8]) -> Result<(), CommandError> {
        let (shard, key) = self.shards.locate(key);
        reply_get(shard, &key, self.now.time, self.reply);
        Ok(())
    }

    pub(super) fn get_del(&mut self, key: &[u8]) -> Result<(), CommandError> {
        self.get(key)?;
        let (shard, key) = self.shards.locate(key);
        shard.delete(&key, self.now);
        Ok(())
    }

    pub(super) fn del_if_equal(
        &mut self,
        key: &[u8],
        value: Value<'_>,
    ) -> Result<(), CommandError> {
        let is_equal = self.has_value(key, value)?;
        if is_equal {
            let (shard, key) = self.shards.locate(key);
            shard.delete(&key, self.now);
        }
        self.reply.integer(is_equal.into());
        Ok(())
    }

    /// Whether a key exists and has this value.
    pub(super) fn has_value(&mut self, key: &[u8], value: Value<'_>) -> Result<bool, CommandError> {
        let bytes = self.bytes(value)?;
        let (shard, key) = self.shards.locate(key);
        let item = shard.cache.peek(&key, self.now.time);
        Ok(item.is_some_and(|item| {
            let mut rest = &bytes[..];
            let mut is_next = |part: &[u8]| {
                let behind = rest.strip_prefix(part);
                rest = behind.unwrap_or_default();
                behind.is_some()
            };
            item.value().len() == bytes.len() && item.value().parts().all(&mut is_next)
        }))
    }

    pub(super) fn get_ex(
        &mut self,
        key: &[u8],
        expiry: Option<Expiry>,
    ) -> Result<(), CommandError> {
        let (shard, key) = self.shards.locate(key);
        let deadline = match expiry {
            Some(Expiry::At(deadline)) => Some(self.now.time_of(deadline)),
            Some(Expiry::Never | Expiry::Bad(_)) | None => None,
        };
        let Some(item) = shard.cache.get(&key, self.now.time) else {
            shard.report(KeyEvent::KeyMiss, &key);
            self.reply.null();
            return Ok(());
        };
        match expiry {
            Some(Expiry::Bad(BadExpiry::NotAnInteger)) => return Err(CommandError::NotAnInteger),
            Some(Expiry::Bad(BadExpiry::OutOfRange)) => {
                return Err(CommandError::InvalidExpireTime(CommandId::GetEx));
            }
            _ => {}
        }
        let is_past = deadline.is_some_and(|deadline| deadline <= self.now.time);
        let change = match (expiry, deadline) {
            (Some(_), Some(deadline)) if !is_past => Some(EngineExpiry::At(deadline)),
            (Some(_), None) if item.deadline().is_some() => Some(EngineExpiry::Never),
            _ => None,
        };
        // This comes before the reply, since it may fail for lack of memory, and must not find the value
        // leased.
        if let Some(expiry) = change {
            let set = shard.set_expiry(&key, expiry, self.now);
            set.map_err(failure::store)?;
        }
        match shard.cache.peek(&key, self.now.time) {
            Some(item) => reply_value(self.reply, &item.value()),
            None => self.reply.null(),
        }
        shard.note_read(&key);
        if is_past {
            shard.delete(&key, self.now);
        }
        Ok(())
    }

    pub(super) fn mget(&mut self, keys: &[&[u8]]) -> Result<(), CommandError> {
        self.reply.array(keys.len());
        self.get_each(keys);
        Ok(())
    }

    pub(super) fn get_each(&mut self, keys: &[&[u8]]) {
        let (time, bytes_max) = (self.now.time, self.shards.reply_bytes_max());
        self.for_each_key(keys, |shard, key, reply| {
            match reply.copied_bytes() > bytes_max {
                true => reply.error(&CommandError::ReplyTooLong),
                false => reply_get(shard, key, time, reply),
            }
        });
    }

    pub(super) fn str_len(&mut self, key: &[u8]) -> Result<(), CommandError> {
        let bytes_count = self.read(key, |value| value.len());
        self.reply.integer(length(bytes_count.unwrap_or(0)));
        Ok(())
    }

    /// The result of `act` for a key's value; `None` if there is no such key.
    pub(super) fn read<R>(
        &mut self,
        key: &[u8],
        act: impl FnOnce(&ItemValue<'_>) -> R,
    ) -> Option<R> {
        let (shard, key) = self.shards.locate(key);
        let Some(item) = shard.cache.get(&key, self.now.time) else {
            shard.report(KeyEvent::KeyMiss, &key);
            return None;
        };
        let result = act(&item.value());
        shard.note_read(&key);
        Some(result)
    }

    pub(super) fn get_range(
        &mut self,
        key: &[u8],
        start: i64,
        end: i64,
    ) -> Result<(), CommandError> {
        let (shard, key) = self.shards.locate(key);
        let Some(item) = shard.cache.get(&key, self.now.time) else {
            shard.report(KeyEvent::KeyMiss, &key);
            self.reply.bulk(b"");
            return Ok(());
        };
        let value = item.value();
        let range = resolve_range(start, end, value.len());
        match value.as_slice() {
            Some(bytes) => self.reply.bulk(&bytes[range]),
            None if range.len() >= LEASED_BYTES_MIN && self.reply.takes_leases() => {
                reply_long(shard, &key, range, self.now.time, self.reply);
            }
            None => reply_part(self.reply, &value, range),
        }
        shard.note_read(&key);
        Ok(())
    }

    pub(super) fn append(&mut self, key: &[u8], value: Value<'_>) -> Result<(), CommandError> {
        let now = self.now;
        let content = self.content(value)?;
        let (shard, key) = self.shards.locate(key);
        let bytes_count = match content {
            Content::Bytes(suffix) => shard.append(&key, suffix, now),
            Content::Chain(staged) if shard.cache.peek(&key, now.time).is_none() => {
                let bytes_count = staged.chain.len();
                let (event, content) = (Some(KeyEvent::Append), Content::Chain(staged));
                let stored = shard.store_as(event, &key, content, EngineExpiry::Never, now);
                stored.map(|()| bytes_count)
            }
            Content::Chain(staged) => {
                let suffix = shard.unstage(staged);
                shard.append(&key, &suffix, now)
            }
        };
        self.reply
            .integer(length(bytes_count.map_err(failure::grow)?));
        Ok(())
    }

    pub(super) fn set_range(
        &mut self,
        key: &[u8],
        offset: i64,
        value: Value<'_>,
    ) -> Result<(), CommandError> {
        let now = self.now;
        let offset = usize::try_from(offset).map_err(|_| CommandError::OffsetOutOfRange)?;
        let bytes = self.bytes(value)?;
        let (shard, key) = self.shards.locate(key);
        if bytes.is_empty() {
            let item = shard.cache.peek(&key, now.time);
            let bytes_count = item.map_or(0, |item| item.value().len());
            self.reply.integer(length(bytes_count));
            return Ok(());
        }
        let end = offset.checked_add(bytes.len());
        if end.is_none_or(|end| end > shard.value_bytes_max()) {
            return Err(CommandError::StringTooLong);
        }
        let bytes_count = shard
            .set_range(KeyEvent::SetRange, &key, offset, &bytes, now)
            .map_err(failure::grow)?;
        self.reply.integer(length(bytes_count));
        Ok(())
    }
}

/// Reads a key and replies with its value.
#[inline]
fn reply_get(shard: &mut Shard, key: &Key<'_>, time: Time, reply: &mut dyn ValueSink) {
    match shard.cache.get(key, time) {
        Some(item) => {
            let value = item.value();
            match value.as_slice() {
                Some(bytes) => reply.bulk(bytes),
                None if value.len() < LEASED_BYTES_MIN || !reply.takes_leases() => {
                    reply.bulk_parts(value.len(), &mut value.parts());
                }
                None => {
                    let all = 0..value.len();
                    reply_long(shard, key, all, time, reply);
                }
            }
        }
        None => {
            shard.report(KeyEvent::KeyMiss, key);
            return reply.null();
        }
    }
    shard.note_read(key);
}

/// Replies with a long part of a live key's value, as a lease, or as a copy if too much is leased.
#[cold]
fn reply_long(
    shard: &mut Shard,
    key: &Key<'_>,
    range: Range<usize>,
    time: Time,
    reply: &mut dyn ValueSink,
) {
    let stats = shard.cache.stats();
    if stats.leased_bytes < stats.memory_bytes_max / 4 * LEASED_QUARTERS_MAX {
        let mut lease = shard.cache.lease(key, time).expect("the key is live");
        lease.narrow(range);
        let shard = shard.index();
        reply.bulk_leased(Leased { shard, lease });
    } else {
        let item = shard.cache.peek(key, time).expect("the key is live");
        reply_part(reply, &item.value(), range);
    }
}

/// Replies with a copy of a part of a long value.
fn reply_part(reply: &mut dyn ValueSink, value: &ItemValue<'_>, range: Range<usize>) {
    reply.bulk_parts(range.len(), &mut value.parts_in(range));
}

/// Replies with a copy of a value.
#[inline]
fn reply_value(reply: &mut dyn ValueSink, value: &ItemValue<'_>) {
    match value.as_slice() {
        Some(bytes) => reply.bulk(bytes),
        None => reply.bulk_parts(value.len(), &mut value.parts()),
    }
}

/// A length as an integer reply.
pub(super) fn length(bytes_count: usize) -> i64 {
    i64::try_from(bytes_count).expect("values are far shorter")
}

/// The range of a value from `start` to `end`, both inclusive; negative ones count from its end.
pub(super) fn resolve_range(start: i64, end: i64, bytes_count: usize) -> Range<usize> {
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    cut_range(start, end, bytes_count)
}

/// The same, except that two ends before the value mean its first byte, whatever their order.
pub(super) fn cut_range(start: i64, end: i64, bytes_count: usize) -> Range<usize> {
    let count = length(bytes_count);
    let from_end = |at: i64| {
        if at < 0 {
            at.saturating_add(count).max(0)
        } else {
            at
        }
    };
    let (start, end) = (from_end(start), from_end(end).min(count - 1));
    match (usize::try_from(start), usize::try_from(end)) {
        (Ok(start), Ok(end)) if start <= end => start..end + 1,
        _ => 0..0,
    }
}

#[cfg(test)]
mod tests {
    use super::resolve_range;

    #[test]
    fn ranges_are_resolved_as_in_redis() {
        for (start, end, bytes_count, expected) in [
            (0, -1, 5, 0..5),
            (0, 0, 5, 0..1),
            (-3, -1, 5, 2..5),
            (-1, -3, 5, 0..0),
            (3, 1, 5, 0..0),
            (-100, 100, 5, 0..5),
            (-100, -50, 5, 0..1),
            (5, 9, 5, 0..0),
            (0, -1, 0, 0..0),
            (i64::MIN, i64::MAX, 5, 0..5),
        ] {
            assert_eq!(
                resolve_range(start, end, bytes_count),
                expected,
                "{start} {end}"
            );
        }
    }
}
