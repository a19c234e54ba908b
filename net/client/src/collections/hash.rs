//! Commands on a hash.

use bytes::Bytes;

use super::{Call, Page, bytes, count, flag, page, pairs, scan, with_arguments};
use crate::command::Command;
use crate::value::Value;

/// The key of a hash: fields with a value each. Its methods make [`Call`]s.
#[derive(Clone, Debug)]
pub struct Hash {
    key: Bytes,
}

impl Hash {
    /// The one at this key. If the key does not exist, it is empty.
    #[must_use]
    pub fn new(key: impl AsRef<[u8]>) -> Self {
        let key = Bytes::copy_from_slice(key.as_ref());
        Self { key }
    }

    /// Sets one or more fields. Returns how many are new.
    pub fn set<F: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Call<usize> {
        let command = Command::idempotent_write("HSET").key(&self.key);
        let add = |command: Command, (field, value)| command.arg(field).arg(value);
        Call::new(fields.into_iter().fold(command, add), count)
    }

    /// The value of a field.
    pub fn get(&self, field: impl AsRef<[u8]>) -> Call<Option<Bytes>> {
        let command = Command::read("HGET").key(&self.key).arg(field);
        Call::new(command, Value::into_bytes)
    }

    /// The values of one or more fields, in their order.
    pub fn get_many<F: AsRef<[u8]>>(
        &self,
        fields: impl IntoIterator<Item = F>,
    ) -> Call<Vec<Option<Bytes>>> {
        let command = with_arguments(Command::read("HMGET").key(&self.key), fields);
        Call::new(command, |reply| {
            let values = reply.into_array()?.into_iter();
            values.map(Value::into_bytes).collect()
        })
    }

    /// All fields with their values.
    pub fn all(&self) -> Call<Vec<(Bytes, Bytes)>> {
        let command = Command::read("HGETALL").key(&self.key);
        Call::new(command, |reply| pairs(reply, bytes))
    }

    /// About `count` fields with their values. The first step has the cursor 0.
    pub fn scan(&self, cursor: u64, count: usize) -> Call<Page<(Bytes, Bytes)>> {
        let command = scan("HSCAN", &self.key, cursor, count);
        Call::new(command, |reply| page(reply, |found| pairs(found, bytes)))
    }

    /// Whether a field exists.
    pub fn contains(&self, field: impl AsRef<[u8]>) -> Call<bool> {
        Call::new(Command::read("HEXISTS").key(&self.key).arg(field), flag)
    }

    /// Adds to the number in a field, which is 0 if there is none. Returns the new number.
    pub fn increment(&self, field: impl AsRef<[u8]>, by: i64) -> Call<i64> {
        let command = Command::write("HINCRBY").key(&self.key).arg(field);
        Call::new(command.integer(by), Value::into_integer)
    }

    /// Removes one or more fields. Returns how many existed.
    pub fn remove<F: AsRef<[u8]>>(&self, fields: impl IntoIterator<Item = F>) -> Call<usize> {
        let command = Command::idempotent_write("HDEL").key(&self.key);
        Call::new(with_arguments(command, fields), count)
    }

    /// The number of fields.
    pub fn len(&self) -> Call<usize> {
        Call::new(Command::read("HLEN").key(&self.key), count)
    }
}
