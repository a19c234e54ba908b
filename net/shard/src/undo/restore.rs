//! Puts back what the undo log has saved. These are ordinary writes, so replicas, snapshots and waiters follow them.

use fulmar_engine::{Attributes, Database, Key};
use fulmar_protocol::CommandError;

use super::{Edits, Record, Whole};
use crate::keyspace::expiry_of;
use crate::{Change, Content, Entry, KeyEvent, Now, Shard, Writes};

const EVENT: Option<KeyEvent> = Some(KeyEvent::Restore);
/// Short elements take up to this many times more memory in a tree than in the log.
const STORED_FACTOR: usize = 4;
/// A new page for each size class.
const NEW_PAGES_BYTES: usize = 4 << 20;

impl Shard {
    /// Takes back the recorded writes. A key that was evicted meanwhile may stay missing.
    /// With `keeps_stores`, a key that is new or was only stored to keeps its new value.
    ///
    /// # Errors
    /// Some key could not be restored.
    pub fn undo(&mut self, keeps_stores: bool, now: Now) -> Result<(), CommandError> {
        let (log, mut result) = (std::mem::take(&mut self.undo_log), Ok(()));
        let bytes = STORED_FACTOR * log.bytes_count + NEW_PAGES_BYTES;
        let _claim =
            (self.budget.clone()).and_then(|budget| budget.claim(Writes::Exceeding(bytes), self));
        self.begin_command(now);
        let exceeded = self.cache.exceed_maximums(true);
        self.swap_back(log.origins, now);
        for record in log.records.into_iter().rev() {
            let is_new = matches!((&record.whole, record.edits), (Some(Whole::Missing), None));
            if !(keeps_stores && (record.only_stores || is_new)) {
                result = self.restore(record, now).and(result);
            }
        }
        self.cache.exceed_maximums(exceeded);
        result
    }

    /// All shards have the same `origins`, so they make the same swaps.
    fn swap_back(&mut self, mut origins: Vec<Database>, now: Now) {
        if origins.is_empty() {
            return;
        }
        for database in (0..).map(Database).take(origins.len()) {
            let place = usize::from(database.0);
            while origins[place] != database {
                let origin = origins[place];
                self.swap_databases([database, origin], now);
                origins.swap(place, origin.0.into());
            }
        }
        self.emit(|| Change::AllShards, now);
    }

    fn restore(&mut self, record: Record, now: Now) -> Result<(), CommandError> {
        let (name, mut rest) = record.bytes.split_at(record.key_len);
        let mut pieces = std::iter::from_fn(|| take_last_piece(&mut rest));
        let (key, expiry) = (
            self.cache.key(name).in_database(record.database),
            record.expiry,
        );
        let mut entry = Entry::new(self, key, now);
        match record.whole.and_then(|whole| Some((whole, pieces.next()?))) {
            None => {}
            // This is not a client's deletion, which would also discard the value that a late node brings back.
            Some((Whole::Missing, _)) => {
                if self.cache.peek_any(&key, now.time).is_some() && self.delete(&key, None, now) {
                    self.report(KeyEvent::Del, &key);
                }
            }
            Some((Whole::String(attributes, compressed), piece)) => {
                let attributes = attributes.map_or(Attributes::NONE, |all| *all);
                entry.store_item(Content::Bytes(piece), (expiry, attributes), EVENT)?;
                if let Some(compressed) = compressed {
                    self.cache.adopt_compressed(&key, &compressed);
                }
            }
            Some((Whole::OnFlash(saved), _)) => {
                self.store_on_flash(&key, &saved.1, (expiry, saved.0), now);
            }
            Some((Whole::Collection(kind), piece)) => {
                entry.store_collection((kind, expiry), EVENT, |edit| edit.apply(piece))?;
            }
        }
        match record.edits {
            None => {}
            Some(Edits::String { len, attributes }) => {
                self.restore_string(key, (len, attributes), pieces, now)?;
            }
            Some(Edits::Collection { kind, len }) => {
                Entry::new(self, key, now).edit_collection(kind, EVENT, |edit| {
                    let is_evicted = edit.view().len() != len;
                    pieces
                        .filter(|_| !is_evicted)
                        .try_for_each(|piece| edit.apply(piece))
                })?;
            }
        }
        match self.cache.peek(&key, now.time) {
            Some(item) if expiry_of(&item) != expiry => {
                Entry::new(self, key, now).set_expiry(expiry)
            }
            _ => Ok(()),
        }
    }

    fn restore_string<'p>(
        &mut self,
        key: Key<'_>,
        (len, attributes): (usize, Attributes),
        pieces: impl Iterator<Item = &'p [u8]>,
        now: Now,
    ) -> Result<(), CommandError> {
        self.cache.give_up_value(&key);
        let Some(item) = self.cache.peek(&key, now.time) else {
            return Ok(());
        };
        let (mut value, kept) = (item.value().to_vec(), (expiry_of(&item), attributes));
        for (&offset, bytes) in pieces.filter_map(<[u8]>::split_first_chunk) {
            value[usize::from_le_bytes(offset)..][..bytes.len()].copy_from_slice(bytes);
        }
        value.truncate(len);
        // The new value is stored before the old one is freed.
        let _claim =
            (self.budget.clone()).and_then(|budget| budget.claim(Writes::Exceeding(2 * len), self));
        Entry::new(self, key, now).store_item(Content::Bytes(&value), kept, EVENT)
    }
}

fn take_last_piece<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let (rest, &len) = bytes.split_last_chunk()?;
    *bytes = rest;
    bytes.split_off(rest.len() - u32::from_le_bytes(len) as usize..)
}
