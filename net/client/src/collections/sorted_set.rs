//! Commands on a sorted set.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use super::{
    Call, Converted, Page, count, optional, page, pairs, parsed, scan, signed, with_arguments,
};
use crate::command::Command;
use crate::value::Value;

/// The key of a sorted set: distinct members in the order of their scores. Its methods make [`Call`]s.
#[derive(Clone, Debug)]
pub struct SortedSet {
    key: Bytes,
}

impl SortedSet {
    /// The one at this key. If the key does not exist, it is empty.
    #[must_use]
    pub fn new(key: impl AsRef<[u8]>) -> Self {
        let key = Bytes::copy_from_slice(key.as_ref());
        Self { key }
    }

    /// Sets the scores of one or more members. Returns how many are new.
    pub fn add<M: AsRef<[u8]>>(&self, members: impl IntoIterator<Item = (M, f64)>) -> Call<usize> {
        let command = Command::idempotent_write("ZADD").key(&self.key);
        let add = |command: Command, (member, score)| command.arg(text(score)).arg(member);
        Call::new(members.into_iter().fold(command, add), count)
    }

    /// Adds to a member's score, which is 0 if there is none. Returns the new score.
    pub fn increment(&self, member: impl AsRef<[u8]>, by: f64) -> Call<f64> {
        let command = Command::write("ZINCRBY").key(&self.key).arg(text(by));
        Call::new(command.arg(member), parsed)
    }

    /// The score of a member.
    pub fn score(&self, member: impl AsRef<[u8]>) -> Call<Option<f64>> {
        let command = Command::read("ZSCORE").key(&self.key).arg(member);
        Call::new(command, |reply| optional(reply, parsed))
    }

    /// The number of members before this one.
    pub fn rank(&self, member: impl AsRef<[u8]>) -> Call<Option<usize>> {
        let command = Command::read("ZRANK").key(&self.key).arg(member);
        Call::new(command, |reply| optional(reply, count))
    }

    /// Up to `limit` members whose scores are in a range, from the lowest up.
    pub fn range(&self, scores: impl RangeBounds<f64>, limit: usize) -> Call<Vec<(Bytes, f64)>> {
        let command = with_range(Command::read("ZRANGEBYSCORE").key(&self.key), &scores);
        Call::new(with_limit(command, limit), scored)
    }

    /// Up to `limit` members, from the highest score down.
    pub fn highest(&self, limit: usize) -> Call<Vec<(Bytes, f64)>> {
        let command = Command::read("ZREVRANGEBYSCORE").key(&self.key);
        Call::new(with_limit(command.arg("+inf").arg("-inf"), limit), scored)
    }

    /// The number of members whose scores are in a range.
    pub fn count(&self, scores: impl RangeBounds<f64>) -> Call<usize> {
        let command = Command::read("ZCOUNT").key(&self.key);
        Call::new(with_range(command, &scores), count)
    }

    /// About `count` members with their scores. The first step has the cursor 0.
    pub fn scan(&self, cursor: u64, count: usize) -> Call<Page<(Bytes, f64)>> {
        let command = scan("ZSCAN", &self.key, cursor, count);
        Call::new(command, |reply| page(reply, scored))
    }

    /// Removes and returns up to `count` members, from the lowest score up.
    pub fn pop_lowest(&self, count: usize) -> Call<Vec<(Bytes, f64)>> {
        let command = Command::write("ZPOPMIN").key(&self.key);
        Call::new(command.integer(signed(count)), scored)
    }

    /// Removes one or more members. Returns how many existed.
    pub fn remove<M: AsRef<[u8]>>(&self, members: impl IntoIterator<Item = M>) -> Call<usize> {
        let command = Command::idempotent_write("ZREM").key(&self.key);
        Call::new(with_arguments(command, members), count)
    }

    /// Removes the members whose scores are in a range. Returns their number.
    pub fn remove_range(&self, scores: impl RangeBounds<f64>) -> Call<usize> {
        let command = Command::idempotent_write("ZREMRANGEBYSCORE").key(&self.key);
        Call::new(with_range(command, &scores), count)
    }

    /// The number of members.
    pub fn len(&self) -> Call<usize> {
        Call::new(Command::read("ZCARD").key(&self.key), count)
    }
}

/// The shortest text that gives this score again.
fn text(score: f64) -> String {
    format!("{score:e}")
}

fn with_range(command: Command, scores: &impl RangeBounds<f64>) -> Command {
    let end = |bound: Bound<&f64>, unbounded: &str| match bound {
        Bound::Included(&score) => text(score),
        Bound::Excluded(&score) => format!("({}", text(score)),
        Bound::Unbounded => unbounded.to_owned(),
    };
    let command = command.arg(end(scores.start_bound(), "-inf"));
    command.arg(end(scores.end_bound(), "+inf"))
}

fn with_limit(command: Command, limit: usize) -> Command {
    with_arguments(command, ["WITHSCORES", "LIMIT", "0"]).integer(signed(limit))
}

fn scored(reply: Value) -> Converted<Vec<(Bytes, f64)>> {
    pairs(reply, parsed)
}
