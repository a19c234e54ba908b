//! Commands on a set.

use bytes::Bytes;

use super::{Call, Page, count, elements, flag, page, scan, signed, with_arguments};
use crate::command::Command;

/// The key of a set: distinct members in no order. Its methods make [`Call`]s.
#[derive(Clone, Debug)]
pub struct Set {
    key: Bytes,
}

impl Set {
    /// The one at this key. If the key does not exist, it is empty.
    #[must_use]
    pub fn new(key: impl AsRef<[u8]>) -> Self {
        let key = Bytes::copy_from_slice(key.as_ref());
        Self { key }
    }

    /// Adds one or more members. Returns how many are new.
    pub fn add<M: AsRef<[u8]>>(&self, members: impl IntoIterator<Item = M>) -> Call<usize> {
        let command = Command::idempotent_write("SADD").key(&self.key);
        Call::new(with_arguments(command, members), count)
    }

    /// Whether this is a member.
    pub fn contains(&self, member: impl AsRef<[u8]>) -> Call<bool> {
        Call::new(Command::read("SISMEMBER").key(&self.key).arg(member), flag)
    }

    /// All members.
    pub fn all(&self) -> Call<Vec<Bytes>> {
        Call::new(Command::read("SMEMBERS").key(&self.key), elements)
    }

    /// About `count` members. The first step has the cursor 0.
    pub fn scan(&self, cursor: u64, count: usize) -> Call<Page<Bytes>> {
        let command = scan("SSCAN", &self.key, cursor, count);
        Call::new(command, |reply| page(reply, elements))
    }

    /// Removes and returns up to `count` members, chosen at random.
    pub fn pop(&self, count: usize) -> Call<Vec<Bytes>> {
        let command = Command::write("SPOP").key(&self.key);
        Call::new(command.integer(signed(count)), elements)
    }

    /// Removes one or more members. Returns how many existed.
    pub fn remove<M: AsRef<[u8]>>(&self, members: impl IntoIterator<Item = M>) -> Call<usize> {
        let command = Command::idempotent_write("SREM").key(&self.key);
        Call::new(with_arguments(command, members), count)
    }

    /// The number of members.
    pub fn len(&self) -> Call<usize> {
        Call::new(Command::read("SCARD").key(&self.key), count)
    }
}
