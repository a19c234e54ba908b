//! Remembers the counts of HyperLogLogs until their values change. Redis writes a count into the value, which would make a read a write.

use fulmar_engine::ItemValue;
use fulmar_protocol::CommandError;

use super::Entry;
use crate::replica::UNLOGGED;

/// A key's hash chooses its place among so many.
const PLACES_COUNT: usize = 1_024;
/// A shorter value is counted about as fast as it gets a version.
const REMEMBERED_BYTES_MIN: usize = 32;

/// Those of one shard: none, or [`PLACES_COUNT`].
#[derive(Default)]
pub(crate) struct Memo(Vec<Counted>);

#[derive(Clone, Copy, Default)]
struct Counted {
    key_hash: u64,
    stamp_or_version: u128,
    count: i64,
}

impl Entry<'_, '_> {
    /// Reads what `count` makes of its string; `None` if it is missing. All callers must count in the same way.
    ///
    /// # Errors
    /// It has another type, or `count` fails.
    pub fn read_count(
        &mut self,
        count: fn(&ItemValue<'_>) -> Result<i64, CommandError>,
    ) -> Result<Option<i64>, CommandError> {
        let (key_hash, place) = (
            self.key.hash(),
            (self.key.hash() >> 32) as usize % PLACES_COUNT,
        );
        let item = self.shard.cache.peek(&self.key, self.now.time);
        let Some(item) = item.filter(|item| {
            // All writes of a long command give the same stamp.
            item.string()
                .is_some_and(|value| value.len() >= REMEMBERED_BYTES_MIN)
                && item.stamp() != UNLOGGED.to_bits()
        }) else {
            return self.read_string(count)?.transpose();
        };
        let attributes = item.attributes();
        let known = item
            .stamp()
            .map(u128::from)
            .or_else(|| Some(attributes.version?.0.into()));
        if let Some(&one) = self.shard.memo.0.get(place)
            && (one.key_hash, Some(one.stamp_or_version)) == (key_hash, known)
        {
            return self.read_string(|_| one.count);
        }
        let counted = self.read_string(count)?.transpose()?;
        if let Some((count, stamp_or_version)) =
            counted.zip(known.or_else(|| Some(self.give_version(attributes).ok()?.0.into())))
        {
            self.shard.memo.0.resize(PLACES_COUNT, Counted::default());
            self.shard.memo.0[place] = Counted {
                key_hash,
                stamp_or_version,
                count,
            };
        }
        Ok(counted)
    }
}
