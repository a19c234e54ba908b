//! Members with their scores outside of the shards: what is made of several keys, or stored under another.

use fulmar_engine::{Intent, KeyHasher, key_of_score, short};
use fulmar_shard::Target;
use fulmar_shard::{Direction, Element, Expiry, Keyspace, Purpose, Value, ValueSink};

use super::reply::Shown;
use super::score::encode_score;
use super::*;
use crate::data::steps::{AHEAD_COUNT, Pause, TextId, Texts, key_of_text};

/// The score of a member of a plain set.
pub(super) const SCORE_IN_SET: f64 = 1.0;

#[derive(Clone, Copy, Debug)]
struct Member {
    /// What it was last sorted or looked up by. Names decide among equal keys.
    key: u64,
    name: TextId,
    score: f64,
}

impl Member {
    /// Both keys must be of the names.
    #[inline]
    fn has_name_of(&self, other: &Self, names: &Texts) -> bool {
        self.key == other.key && names.compare(self.name, other.name).is_eq()
    }
}

/// A list of members.
#[derive(Clone, Debug, Default)]
pub(super) struct Members {
    names: Texts,
    members: Vec<Member>,
}

/// The memory for `count` members whose names have `bytes`.
fn reserved_bytes(bytes: usize, count: usize, purpose: Purpose) -> usize {
    let list_bytes = count * size_of::<Member>();
    match purpose {
        Purpose::Work => bytes + 2 * list_bytes,
        // The reply takes the place of the second list, which only sorting needs.
        _ => 2 * (bytes + list_bytes),
    }
}

fn key_of_name(name: &[u8], hasher: Option<&KeyHasher>) -> u64 {
    hasher.map_or_else(|| key_of_text(name), |hasher| hasher.hash(name))
}

impl Members {
    /// Adds the members with these ranks of a set or a sorted set, with their scores times `weight`. Memory is reserved for them,
    /// for sorting them, and for a reply of them if that is the purpose.
    pub(super) fn copy(
        &mut self,
        keys: &mut Keyspace<'_>,
        key: &[u8],
        (ranks, weight): (Range<usize>, f64),
        purpose: Purpose,
    ) -> Replied {
        let entry = keys.entry(key);
        let Some(Value::Collection(source)) = entry.peek() else {
            return Ok(());
        };
        let (bytes, is_set) = (
            source.bytes_of(ranks.clone()),
            source.kind() == CollectionType::Set,
        );
        keys.expect_bytes(bytes)?;
        keys.reserve_for(key, reserved_bytes(bytes, ranks.len(), purpose), purpose)?;
        self.members.reserve(ranks.len());
        self.names.0.reserve(bytes);
        keys.visit(
            key,
            (ranks, Direction::Forward),
            #[inline(always)]
            |one| {
                self.push(
                    &one.name.bytes(),
                    zero_if_nan(weight * if is_set { SCORE_IN_SET } else { one.score() }),
                );
                true
            },
        )
    }

    pub(super) fn push(&mut self, name: &[u8], score: f64) {
        self.members.push(Member {
            key: 0,
            name: self.names.push(name),
            score,
        });
    }

    /// What [`copy`](Self::copy) would have reserved for them.
    pub(super) fn reserved_bytes(&self, purpose: Purpose) -> usize {
        reserved_bytes(self.names.0.len(), self.len(), purpose)
    }

    /// Frees the memory of the members that were dropped.
    pub(super) fn shrink(&mut self, steps: &mut impl Pause) -> Replied {
        let old = std::mem::take(&mut self.names);
        steps.for_each(&mut self.members, |one| {
            one.name = self.names.push(old.get(one.name));
        })?;
        self.members.shrink_to_fit();
        steps.free(old.0)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.names.0.len() + size_of_val(&self.members[..])
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        self.iter_from(0)
    }

    pub(super) fn iter_from(&self, index: usize) -> impl Iterator<Item = (&[u8], f64)> {
        self.members
            .iter()
            .enumerate()
            .skip(index)
            .map(|(index, one)| {
                if let Some(later) = self.members.get(index + AHEAD_COUNT) {
                    self.names.prefetch(later.name);
                }
                (self.names.get(one.name), one.score)
            })
    }

    /// Their names, and their scores to be changed. One that becomes NaN is dropped by [`compact`](Self::compact).
    pub(super) fn scores_mut(&mut self) -> impl Iterator<Item = (&[u8], &mut f64)> {
        self.members
            .iter_mut()
            .map(|one| (self.names.get(one.name), &mut one.score))
    }

    pub(super) fn compact(&mut self, steps: &mut impl Pause) -> Replied {
        let mut count = 0;
        steps.for_each(0..self.len(), |index| {
            self.members[count] = self.members[index];
            count += usize::from(!self.members[index].score.is_nan());
        })?;
        self.members.truncate(count);
        Ok(())
    }

    fn set_keys(&mut self, key_of: impl Fn(&[u8], f64) -> u64, steps: &mut impl Pause) -> Replied {
        steps.for_each(&mut self.members, |one| {
            one.key = key_of(self.names.get(one.name), one.score);
        })
    }

    fn sort(&mut self, steps: &mut impl Pause) -> Replied {
        steps.sort(
            &mut self.members,
            #[inline(always)]
            |one, other| {
                one.key
                    .cmp(&other.key)
                    .then_with(|| self.names.compare(one.name, other.name))
            },
        )
    }

    /// Lets `combine` make one score of those with the same name. They keep their order, which is mostly that of their scores.
    pub(super) fn unite(
        &mut self,
        hasher: &KeyHasher,
        combine: fn(f64, f64) -> f64,
        steps: &mut impl Pause,
    ) -> Replied {
        self.set_keys(|name, _| hasher.hash(name), steps)?;
        let Self { names, members } = self;
        // Each slot has an index plus one. So the table begins as untouched memory, and no step has to clear it.
        let (mut slots, mut count) = (vec![0_usize; (2 * members.len()).next_power_of_two()], 0);
        let mask = slots.len() - 1;
        #[expect(clippy::cast_possible_truncation, reason = "it is a hash")]
        let home_of = |one: &Member| one.key as usize & mask;
        steps.for_each(0..members.len(), |index| {
            if let Some(later) = members.get(index + AHEAD_COUNT) {
                Intent::Write.get(&raw const slots[home_of(later)], 1);
            }
            let (next, mut slot) = (members[index], home_of(&members[index]));
            while let Some(kept) = slots[slot].checked_sub(1).map(|index| &mut members[index]) {
                if kept.has_name_of(&next, names) {
                    return kept.score = combine(kept.score, next.score);
                }
                slot = (slot + 1) & mask;
            }
            members[count] = next;
            count += 1;
            slots[slot] = count;
        })?;
        members.truncate(count);
        steps.free(slots)
    }

    /// The same, but sorts them by name. With a hasher they get the order of a large set, so those from such sets are only merged.
    pub(super) fn sort_by_name(
        &mut self,
        hasher: Option<&KeyHasher>,
        combine: fn(f64, f64) -> f64,
        steps: &mut impl Pause,
    ) -> Replied {
        self.set_keys(|name, _| key_of_name(name, hasher), steps)?;
        self.sort(steps)?;
        let (names, members, mut last) = (&self.names, &mut self.members, 0);
        steps.for_each(1..members.len(), |index| {
            let (kept, next) = (members[last], members[index]);
            if kept.has_name_of(&next, names) {
                members[last].score = combine(kept.score, next.score);
            } else {
                last += 1;
                members[last] = next;
            }
        })?;
        members.truncate(last + 1);
        Ok(())
    }

    /// The score of a name, once they are sorted by name without a hasher.
    pub(super) fn score_of(&self, name: &[u8]) -> Option<f64> {
        Some(self.members[self.find(name, None)?].score)
    }

    /// Lets [`compact`](Self::compact) drop a name, once they are sorted by name with this hasher.
    pub(super) fn strike_out(&mut self, name: &[u8], hasher: Option<&KeyHasher>) {
        if let Some(index) = self.find(name, hasher) {
            self.members[index].score = f64::NAN;
        }
    }

    fn find(&self, name: &[u8], hasher: Option<&KeyHasher>) -> Option<usize> {
        let key = key_of_name(name, hasher);
        let order = |one: &Member| {
            (one.key.cmp(&key)).then_with(|| short::compare(self.names.get(one.name), name))
        };
        self.members.binary_search_by(order).ok()
    }

    /// Gives them the order of a sorted set.
    pub(super) fn sort_by_score(&mut self, steps: &mut impl Pause) -> Replied {
        self.set_keys(|_, score| key_of_score(score), steps)?;
        self.sort(steps)
    }

    pub(super) fn reply(
        self,
        shown: Shown,
        reply: &mut dyn ValueSink,
        steps: &mut impl Pause,
    ) -> Replied {
        let writer = shown.begin(self.len(), reply);
        steps.for_each(self.iter(), |(name, score)| {
            writer.write(Element::new(name, &score.to_le_bytes()), reply);
        })?;
        self.free(steps)
    }

    /// Makes them the value of the first key, and replies with their number. They must differ, and be sorted for a sorted set.
    pub(super) fn store(
        self,
        call: &mut Call<'_>,
        kind: CollectionType,
        event: KeyEvent,
    ) -> Replied {
        let score_bytes = if kind == CollectionType::Set {
            0
        } else {
            size_of::<f64>()
        };
        let count = call.keys.store_collection(
            call.args[1],
            (kind, Expiry::Never),
            Some(event),
            |new| {
                new.edit(|edit| edit.reserve(self.len()))?;
                new.for_each(self.iter(), |edit, (name, score)| {
                    let bytes = encode_score(score, || edit.view().is_packed());
                    edit.append(name, &bytes[..score_bytes])
                })?;
                self.free(new.keys)
            },
        )?;
        call.reply_count(count)
    }

    pub(super) fn free(self, steps: &mut impl Pause) -> Replied {
        steps
            .free(self.names.0)
            .and_then(|()| steps.free(self.members))
    }
}

pub(super) fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
