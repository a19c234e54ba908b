//! Members with their scores outside of the shards: what is made of several keys, or stored under another.

use fulmar_shard::{Direction, Element, Expiry, Keyspace, Purpose, Value, ValueSink};

use super::reply::Shown;
use super::*;

/// The score of a member of a plain set.
pub(super) const SCORE_IN_SET: f64 = 1.0;

#[derive(Clone, Copy, Debug)]
struct Member {
    start: usize,
    end: usize,
    score: f64,
}

/// A list of members.
#[derive(Clone, Debug, Default)]
pub(super) struct Members {
    names: Vec<u8>,
    members: Vec<Member>,
}

impl Members {
    /// The members with these ranks of a set or a sorted set. Memory is reserved for them and for a reply of them.
    pub(super) fn copy(
        keys: &mut Keyspace<'_>,
        key: &[u8],
        ranks: Range<usize>,
        purpose: Purpose,
    ) -> Parsed<Self> {
        let (mut copy, entry) = (Self::default(), keys.entry(key));
        let Some(Value::Collection(source)) = entry.peek() else {
            return Ok(copy);
        };
        let bytes = source.bytes_of(ranks.clone()) + ranks.len() * size_of::<Member>();
        keys.reserve_for(key, 3 * bytes, purpose)?;
        if let Some(Value::Collection(source)) = keys.entry(key).peek() {
            let is_set = source.kind() == CollectionType::Set;
            source.visit(ranks, Direction::Forward, |one| {
                copy.push(
                    &one.name.bytes(),
                    if is_set { SCORE_IN_SET } else { one.score() },
                );
                true
            });
        }
        Ok(copy)
    }

    pub(super) fn push(&mut self, name: &[u8], score: f64) {
        let start = self.names.len();
        self.names.extend_from_slice(name);
        let end = self.names.len();
        self.members.push(Member { start, end, score });
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        (self.members.iter()).map(|one| (&self.names[one.start..one.end], one.score))
    }

    /// Gives each member the score that `update` returns, or removes it.
    pub(super) fn update(&mut self, mut update: impl FnMut(&[u8], f64) -> Option<f64>) {
        self.members.retain_mut(|one| {
            let score = update(&self.names[one.start..one.end], one.score);
            score.map(|score| one.score = score).is_some()
        });
    }

    /// Sorts them by name, and lets `combine` make one score of those with the same, in their order so far.
    pub(super) fn sort_by_name(&mut self, combine: impl Fn(f64, f64) -> f64) {
        let name = |one: &Member| &self.names[one.start..one.end];
        self.members.sort_by_key(name);
        self.members.dedup_by(|next, kept| {
            let is_same = name(next) == name(kept);
            if is_same {
                kept.score = combine(kept.score, next.score);
            }
            is_same
        });
    }

    /// The score of a name, once they are sorted by name.
    pub(super) fn score_of(&self, name: &[u8]) -> Option<f64> {
        let found =
            (self.members).binary_search_by_key(&name, |one| &self.names[one.start..one.end]);
        Some(self.members[found.ok()?].score)
    }

    /// Gives them the order of a sorted set.
    pub(super) fn sort_by_score(&mut self) {
        let name = |one: &Member| &self.names[one.start..one.end];
        self.members.sort_unstable_by(|one, other| {
            let by_score = (one.score + 0.0).total_cmp(&(other.score + 0.0));
            by_score.then_with(|| name(one).cmp(name(other)))
        });
    }

    pub(super) fn reply(&self, shown: Shown, reply: &mut dyn ValueSink) {
        let writer = shown.begin(self.len(), reply);
        for (name, score) in self.iter() {
            writer.write(Element::new(name, &score.to_le_bytes()), reply);
        }
    }

    /// Makes them the value of the first key, and replies with their number.
    pub(super) fn store(
        &self,
        call: &mut Call<'_>,
        kind: CollectionType,
        event: KeyEvent,
    ) -> Replied {
        let score_bytes = if kind == CollectionType::Set {
            0
        } else {
            size_of::<f64>()
        };
        let mut target = call.keys.entry(call.args[1]);
        let count = target.store_collection((kind, Expiry::Never), Some(event), |edit| {
            (self.iter()).try_for_each(|(name, score)| {
                edit.put(name, &score.to_le_bytes()[..score_bytes])
                    .map(drop)
            })
        })?;
        call.reply_count(count)
    }
}
