//! What merging needs to know of the items, beyond what replication does.

use std::borrow::Cow;

use crate::Range;
use crate::replication::Store;

/// Copies that have parted may label their databases differently, so merging goes by the numbers that clients use.
pub trait MergeStore: Store {
    /// The database and the key that a name stands for.
    fn resolve<'n>(&self, range: Range, name: &'n [u8]) -> (u8, &'n [u8]);

    /// The name of a key; `None` if there is no such database.
    fn name_of<'k>(&self, database: u8, key: &'k [u8]) -> Option<Cow<'k, [u8]>>;

    /// What logs call a database. A swap exchanges the labels.
    fn label_of(&self, database: u8) -> u8;

    /// The database that has this label.
    fn database_of(&self, label: u8) -> u8;

    /// The number that a database had in the late copies, before the present primary's swaps.
    fn former_number(&self, database: u8) -> u8;

    /// Whether a key matches the text of a [`Scope::Pattern`](super::Scope).
    fn is_match(&self, pattern: &[u8], key: &[u8]) -> bool;

    /// Whether an item is a string or a hash. Other types may be queues.
    fn is_value(&self, range: Range, name: &[u8]) -> bool;

    /// The longest string that can be stored.
    fn value_bytes_max(&self) -> usize;

    /// Deletes a key, and tells clients that it was evicted.
    fn evict(&mut self, range: Range, name: &[u8]);

    /// Like [`Store::backdate`], but the key's followers get its recency too.
    fn backdate_own(
        &mut self,
        range: Range,
        name: &[u8],
        recency: crate::replication::EncodedRecency,
    );
}
