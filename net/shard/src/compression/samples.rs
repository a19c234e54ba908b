//! A fair sample of one share's strings in a shard. It is drawn from memory, so writes pay nothing for it.

use std::collections::BTreeSet;

use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Cache, ShareId, Time, shrinks_to};

use super::plan::Group;
use crate::Random;

const DRAWS_PER_STEP: usize = 32;
/// The first samples are a probe. More are drawn only if these shrink by this fraction.
const PROBE_BYTES: usize = 64 << 10;
const PROBE_DIVISOR: usize = 16;
/// The most items that are drawn for the probe, and the most draws in all, of which many may hit free memory.
const PROBE_ITEMS_MAX: usize = 4_096;
const DRAWS_MAX: usize = 1 << 17;
/// A draw hits a random byte. An item of n times this size is taken once in n times, or long strings would count twice.
const FAIR_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct Samples {
    /// Those of the share when the first sample was drawn.
    pages: Vec<u32>,
    bytes: Vec<u8>,
    lengths: Vec<(Group, usize)>,
    /// The hashes of their keys. A string that is drawn twice would seem to shrink.
    seen: BTreeSet<u64>,
    bytes_max: usize,
    draws_count: usize,
    items_count: usize,
    /// The shard's strings must have at least so many bytes.
    worth_bytes: usize,
    /// The sum of each draw's estimate of those.
    estimates: usize,
    /// `None` before the end of the probe.
    shrinks: Option<bool>,
}

impl Samples {
    pub(super) fn new(bytes_max: usize, worth_bytes: usize) -> Self {
        Self {
            bytes_max,
            worth_bytes,
            ..Self::default()
        }
    }

    /// Takes a step; false at the end.
    pub(super) fn draw(
        &mut self,
        (cache, share): (&Cache, ShareId),
        random: &mut Random,
        now: Time,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> bool {
        if self.pages.is_empty() {
            self.pages = cache.pages_of(share);
        }
        if self.pages.is_empty() {
            return false;
        }
        for _ in 0..DRAWS_PER_STEP {
            self.draws_count += 1;
            let drawn = cache
                .sample_page(
                    self.pages[random.below(self.pages.len())],
                    random.next(),
                    now,
                )
                .inspect(|_| self.items_count += 1);
            let Some((_, item)) = drawn.filter(|(database, item)| {
                item.is_compressible()
                    && cache.shares().of_key(*database, item.key()) == share
                    && is_wanted(item.key())
            }) else {
                continue;
            };
            self.estimates +=
                self.pages.len() * PAGE_BYTES / cache.bytes_of(&item) * item.value().len();
            if random.below(cache.bytes_of(&item)) < FAIR_BYTES
                && self.seen.insert(cache.hasher().hash(item.key()))
            {
                self.bytes.reserve(item.value().len());
                item.value().copy_to(&mut self.bytes);
                self.lengths
                    .push((Group::of(share, item.key()), item.value().len()));
            }
        }
        let len = self.bytes.len();
        if self.shrinks.is_none() && len >= PROBE_BYTES {
            self.shrinks = Some(
                self.estimates / self.draws_count >= self.worth_bytes
                    && shrinks_to(&self.bytes, len - len / PROBE_DIVISOR),
            );
        }
        // A small share may have fewer strings than are wanted.
        let has_more = self.draws_count < DRAWS_MAX
            && self.items_count
                < PROBE_ITEMS_MAX
                    + (8 * cache.len()).min(self.pages.len() * PAGE_BYTES / FAIR_BYTES * 4);
        has_more
            && self
                .shrinks
                .map_or(self.items_count < PROBE_ITEMS_MAX, |shrinks| {
                    shrinks && len < self.bytes_max
                })
    }

    pub(super) fn is_promising(&self) -> bool {
        self.shrinks == Some(true)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Group, &[u8])> {
        let mut rest = &self.bytes[..];
        self.lengths
            .iter()
            .map_while(move |&(group, len)| Some((group, rest.split_off(..len)?)))
    }
}
