//! Commands on a list.

use bytes::Bytes;

use super::{Call, count, elements, signed, with_arguments};
use crate::command::Command;
use crate::value::Value;

/// The key of a list. Its methods make [`Call`]s. Index 0 is the front, and -1 the back.
#[derive(Clone, Debug)]
pub struct List {
    key: Bytes,
}

impl List {
    /// The one at this key. If the key does not exist, it is empty.
    #[must_use]
    pub fn new(key: impl AsRef<[u8]>) -> Self {
        let key = Bytes::copy_from_slice(key.as_ref());
        Self { key }
    }

    /// Puts one or more elements at the front, one after the other. Returns the new length.
    pub fn push_front<E: AsRef<[u8]>>(&self, elements: impl IntoIterator<Item = E>) -> Call<usize> {
        let command = Command::write("LPUSH").key(&self.key);
        Call::new(with_arguments(command, elements), count)
    }

    /// Appends one or more elements. Returns the new length.
    pub fn push_back<E: AsRef<[u8]>>(&self, elements: impl IntoIterator<Item = E>) -> Call<usize> {
        let command = Command::write("RPUSH").key(&self.key);
        Call::new(with_arguments(command, elements), count)
    }

    /// Removes and returns up to `count` elements from the front.
    pub fn pop_front(&self, count: usize) -> Call<Vec<Bytes>> {
        let command = Command::write("LPOP").key(&self.key);
        Call::new(command.integer(signed(count)), elements)
    }

    /// Removes and returns up to `count` elements from the back.
    pub fn pop_back(&self, count: usize) -> Call<Vec<Bytes>> {
        let command = Command::write("RPOP").key(&self.key);
        Call::new(command.integer(signed(count)), elements)
    }

    /// The element at an index.
    pub fn get(&self, index: i64) -> Call<Option<Bytes>> {
        let command = Command::read("LINDEX").key(&self.key).integer(index);
        Call::new(command, Value::into_bytes)
    }

    /// The elements from index `first` to index `last`, both included.
    pub fn range(&self, first: i64, last: i64) -> Call<Vec<Bytes>> {
        let command = Command::read("LRANGE").key(&self.key);
        Call::new(command.integer(first).integer(last), elements)
    }

    /// Keeps only the elements from index `first` to index `last`, both included. Never executed twice.
    pub fn trim(&self, first: i64, last: i64) -> Call<()> {
        let command = Command::write("LTRIM").key(&self.key);
        Call::new(command.integer(first).integer(last), |reply| {
            reply.into_bytes().map(drop)
        })
    }

    /// The number of elements.
    pub fn len(&self) -> Call<usize> {
        Call::new(Command::read("LLEN").key(&self.key), count)
    }
}
