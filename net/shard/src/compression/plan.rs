//! Which keys are compressed with which dictionary, and how that is learnt from samples.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use fulmar_engine::limits::DICTIONARIES_MAX;
use fulmar_engine::{Codebook, Compressor, Dictionary, Effort, ShareId};

use super::samples::Samples;

/// The bytes of samples that a group needs for its own dictionary, and that all others need for theirs.
const GROUP_BYTES_MIN: usize = 128 << 10;
const REST_BYTES_MIN: usize = 48 << 10;
/// More samples make no better dictionary.
const TRAINED_BYTES_MAX: usize = 1 << 20;
/// One sample in so many is held out, to judge by.
const HELD_OUT_GAP: usize = 8;
/// A dictionary must save this fraction of those, and a new one this fraction of what an older one leaves.
const SAVING_DIVISOR: usize = 4;
const IMPROVEMENT_DIVISOR: usize = 16;
/// A longer word in a key is an id.
const WORD_BYTES_MAX: usize = 20;

/// The keys of one share that differ only in their ids, such as `user:17:cart` and `user:4f2a:cart`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group(ShareId, u32);

impl Group {
    pub(super) fn of(share: ShareId, key: &[u8]) -> Self {
        let is_name = |word: &&[u8]| {
            word.len() <= WORD_BYTES_MAX
                && !word.iter().any(u8::is_ascii_digit)
                && !word.iter().all(u8::is_ascii_hexdigit)
        };
        let letters = key
            .split(|byte| !byte.is_ascii_alphanumeric())
            .filter(is_name)
            .flatten();
        Self(
            share,
            letters.fold(0, |hash, &byte| {
                hash.wrapping_mul(131).wrapping_add(byte.into())
            }),
        )
    }
}

/// `None`: the strings are left alone.
type Choice = Option<Arc<Codebook>>;

#[derive(Clone, Default)]
pub(super) struct Plan {
    groups: BTreeMap<Group, Choice>,
    /// A dictionary has pieces of values, so no two shares use the same.
    rest: BTreeMap<ShareId, Choice>,
}

#[derive(Clone, Copy)]
pub(super) struct Quota {
    pub(super) groups_max: usize,
    pub(super) has_one_share: bool,
    /// Including those that only old items use.
    pub(super) dictionaries_max: usize,
}

impl Plan {
    pub(super) fn codebook(&self, share: ShareId, key: &[u8]) -> Option<&Codebook> {
        self.groups
            .get(&Group::of(share, key))
            .or_else(|| self.rest.get(&share))?
            .as_deref()
    }

    fn choices(&self) -> impl Iterator<Item = &Choice> + Clone {
        self.groups.values().chain(self.rest.values())
    }

    pub(super) fn codebooks_of(&self, share: ShareId) -> impl Iterator<Item = &Arc<Codebook>> {
        self.groups
            .range(Group(share, 0)..=Group(share, u32::MAX))
            .map(|(_, choice)| choice)
            .chain(self.rest.get(&share))
            .flatten()
    }

    /// Each of them once.
    pub(super) fn codebooks(&self) -> impl Iterator<Item = &Arc<Codebook>> {
        let all = self.choices().flatten();
        all.clone()
            .enumerate()
            .filter(move |(place, one)| {
                !all.clone()
                    .take(*place)
                    .any(|other| Arc::ptr_eq(one, other))
            })
            .map(|(_, one)| one)
    }

    pub(super) fn is_like(&self, other: &Self) -> bool {
        let address = |choice: &Choice| choice.as_ref().map(Arc::as_ptr);
        self.groups.keys().eq(other.groups.keys())
            && self.rest.keys().eq(other.rest.keys())
            && self.choices().map(address).eq(other.choices().map(address))
    }

    /// The same without those of a share's dictionaries that are not `in_use`.
    pub(super) fn pruned(&self, share: ShareId, in_use: impl Fn(&Arc<Dictionary>) -> bool) -> Self {
        let stays = |of: ShareId, choice: &Choice| {
            of != share || choice.as_ref().is_some_and(|one| in_use(one.dictionary()))
        };
        let mut plan = self.clone();
        plan.groups.retain(|group, choice| stays(group.0, choice));
        plan.rest.retain(|&of, choice| stays(of, choice));
        plan
    }

    /// The plan for a share whose strings are like these samples. `known` are all dictionaries in use.
    pub(super) fn revised(
        &self,
        (share, samples): (ShareId, &Samples),
        known: Vec<Arc<Dictionary>>,
        quota: Quota,
    ) -> Self {
        let mut by_group = BTreeMap::<Group, Vec<&[u8]>>::new();
        samples
            .iter()
            .for_each(|(group, sample)| by_group.entry(group).or_default().push(sample));
        let mut by_size = Vec::from_iter(by_group);
        // Groups keep their places, since a change has all their strings compressed again.
        by_size.sort_by_cached_key(|(group, samples)| {
            Reverse(bytes_of(samples) << u8::from(self.groups.contains_key(group)))
        });

        // Whatever the others have taken, a share gets one.
        let is_first = self.codebooks_of(share).next().is_none()
            && known.len() < DICTIONARIES_MAX
            && !quota.has_one_share;
        let new_max = quota
            .dictionaries_max
            .saturating_sub(known.len())
            .max(is_first.into());
        let mut judge = Judge {
            old: self,
            known,
            has_one_share: quota.has_one_share,
            new_max,
            compressor: Compressor::default(),
        };
        let (mut plan, mut rest) = (self.pruned(share, |_| false), Vec::new());
        for (group, samples) in by_size {
            let has_room = plan.groups.len() < quota.groups_max;
            match self.groups.get(&group) {
                old if has_room && bytes_of(&samples) >= GROUP_BYTES_MIN => {
                    _ = plan
                        .groups
                        .insert(group, judge.choose(share, &samples, old.cloned().flatten()));
                }
                Some(old) if has_room => _ = plan.groups.insert(group, old.clone()),
                _ => rest.extend(samples),
            }
        }
        let old = self.rest.get(&share).cloned().flatten();
        let borrowed = plan.codebooks_of(share).next().cloned();
        let choice = match (bytes_of(&rest), old, borrowed) {
            (REST_BYTES_MIN.., old, _) => judge.choose(share, &rest, old),
            // These are too few to train with, but they tell whether the old one still suits them.
            (1.., Some(old), Some(borrowed)) => {
                let [new_bytes, old_bytes] =
                    [&borrowed, &old].map(|one| stored_bytes(&mut judge.compressor, &rest, one));
                Some(if beats(new_bytes, old_bytes) {
                    borrowed
                } else {
                    old
                })
            }
            (1.., old, None) => old,
            (_, _, borrowed) => borrowed,
        };
        plan.rest.extend(choice.map(|choice| (share, Some(choice))));
        plan
    }
}

/// Compares dictionaries on samples that they were not trained with.
struct Judge<'a> {
    old: &'a Plan,
    known: Vec<Arc<Dictionary>>,
    /// Otherwise it is not known whose a dictionary is, unless the old plan has it.
    has_one_share: bool,
    new_max: usize,
    compressor: Compressor,
}

impl Judge<'_> {
    fn choose(&mut self, share: ShareId, samples: &[&[u8]], present: Choice) -> Choice {
        let held_out: Vec<_> = samples.iter().copied().step_by(HELD_OUT_GAP).collect();
        let mut measure = |codebook: Arc<Codebook>| {
            (
                stored_bytes(&mut self.compressor, &held_out, &codebook),
                codebook,
            )
        };
        let mut best = present.map(&mut measure).or_else(|| {
            let codebooks = self.known.iter().filter_map(|dictionary| {
                let in_use = self
                    .old
                    .codebooks_of(share)
                    .find(|one| Arc::ptr_eq(one.dictionary(), dictionary));
                in_use.cloned().or_else(|| {
                    self.has_one_share
                        .then(|| Arc::new(Codebook::new(Arc::clone(dictionary))))
                })
            });
            codebooks.map(&mut measure).min_by_key(|&(bytes, _)| bytes)
        });
        if self.new_max > 0 {
            let new = measure(Arc::new(Codebook::new(Arc::new(train(samples)))));
            if best.as_ref().is_none_or(|&(bytes, _)| beats(new.0, bytes)) {
                (best, self.new_max) = (Some(new), self.new_max - 1);
            }
        }
        let plain = bytes_of(&held_out);
        best.filter(|&(bytes, _)| bytes <= plain - plain / SAVING_DIVISOR)
            .map(|(_, codebook)| codebook)
    }
}

/// What a dictionary leaves of these samples.
fn stored_bytes(compressor: &mut Compressor, samples: &[&[u8]], codebook: &Codebook) -> usize {
    let mut block = Vec::new();
    let stored = samples.iter().map(|sample| {
        block.clear();
        compressor.compress(sample, codebook, Effort::Thorough, &mut block);
        block.len().min(sample.len())
    });
    stored.sum()
}

/// Whether a change of the dictionary is worth it.
fn beats(new_bytes: usize, old_bytes: usize) -> bool {
    new_bytes < old_bytes - old_bytes / IMPROVEMENT_DIVISOR
}

/// Learns from the samples that are not held out.
fn train(samples: &[&[u8]]) -> Dictionary {
    let gap = bytes_of(samples).div_ceil(TRAINED_BYTES_MAX * HELD_OUT_GAP / (HELD_OUT_GAP - 1));
    let chosen: Vec<_> = samples
        .chunks(HELD_OUT_GAP)
        .flat_map(|some| &some[1..])
        .copied()
        .step_by(gap)
        .collect();
    Dictionary::train(
        &chosen.concat(),
        &Vec::from_iter(chosen.iter().map(|one| one.len())),
    )
}

fn bytes_of(samples: &[&[u8]]) -> usize {
    samples.iter().map(|sample| sample.len()).sum()
}
