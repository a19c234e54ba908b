//! The right of writes that belong together to use the reserve, so that they are refused whole or run whole.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::ShareSet;
use fulmar_engine::limits::PAGE_BYTES;

use super::{Budget, Held, Writes};

/// What a stored argument takes beside its bytes and their rounding: half of an item's header and index entry.
const ARGUMENT_OVERHEAD_BYTES: usize = 32;
/// The values of [`size_of_item`].
const SIZES_COUNT: usize = 8 * (PAGE_BYTES.ilog2() as usize + 2);

/// The right of some shards to use the reserve, until this is dropped.
#[derive(Debug, Default)]
#[must_use]
pub struct Claim(Option<Claimed>);

#[derive(Debug)]
struct Claimed {
    budget: Arc<Budget>,
    bytes: usize,
    /// The shards whose credit it has raised, from what to what. Such claims end in the reverse order of their making.
    credits: Vec<(usize, Range<usize>)>,
    places: Vec<usize>,
    /// Its writes may use the margin of the reserve.
    is_admitted: bool,
    /// The bytes count towards each of these.
    shares: ShareSet,
}

impl Budget {
    /// The most memory that arguments of these lengths need when they are stored. Each size may need a new page in each
    /// shard.
    pub fn bytes_to_store(&self, lengths: impl Iterator<Item = usize>) -> usize {
        let (mut bytes, mut pages_counts) = (0, [0; SIZES_COUNT]);
        for length in lengths {
            bytes += length + length / 4 + ARGUMENT_OVERHEAD_BYTES;
            // Names, options and most keys are that short. Half of the reserve has their pages.
            if length >= ARGUMENT_OVERHEAD_BYTES {
                let count = &mut pages_counts[size_of_item(length.min(PAGE_BYTES))];
                *count = self.shards_count().min(*count + 1);
            }
        }
        bytes + pages_counts.iter().sum::<usize>() * PAGE_BYTES
    }

    /// A claim that always succeeds, on the reserve without its margin, and on the whole pages among `bytes` beyond the limit.
    pub(super) fn overdraw(self: &Arc<Self>, bytes: usize, held: &mut dyn Held) -> Claim {
        let credit = bytes - bytes % PAGE_BYTES;
        let mut claim = self.new_claim(0, ShareSet::EMPTY, false, held);
        if let Some(claimed) = claim.0.as_mut().filter(|_| credit > 0) {
            for &place in &claimed.places {
                let before = self.credits[place].fetch_add(credit, Relaxed);
                claimed.credits.push((place, before..before + credit));
            }
        }
        claim
    }

    /// A claim that always succeeds, on all of the reserve.
    pub(super) fn claim_all(self: &Arc<Self>, held: &mut dyn Held) -> Claim {
        self.new_claim(0, ShareSet::EMPTY, true, held)
    }

    /// False if the shard has less credit. The bytes count as claimed, and leave the free memory when the claim ends
    /// or is [settled](Claim::settle_credit).
    pub(super) fn take_credit(&self, place: usize, bytes: usize) -> bool {
        let is_taken = self.credits[place]
            .try_update(Relaxed, Relaxed, |credit| credit.checked_sub(bytes))
            .is_ok();
        if is_taken {
            self.claimed.fetch_add(bytes, Relaxed);
        }
        is_taken
    }

    /// A claim for writes that can be refused.
    pub(super) fn try_claim(
        self: &Arc<Self>,
        shares: ShareSet,
        writes: Writes,
        held: &mut dyn Held,
    ) -> Option<Claim> {
        let (bytes, _) = writes.needs()?;
        let claim = self.new_claim(bytes, shares, true, held);
        if !self.make_room_in(shares, writes, 0, held) {
            return None;
        }
        let used_max = self.used_reserve_max(writes)?;
        let least = -(used_max + self.passing_bytes()).cast_signed();
        self.make_room(least, usize::MAX, held).ok().map(|()| claim)
    }

    /// Whether the held shards have a claim already.
    pub fn is_claimed(&self, held: &mut dyn Held) -> bool {
        let mut places = (0..self.shards_count())
            .filter(|&place| held.engine(place).is_some())
            .peekable();
        places.peek().is_some() && places.all(|place| self.claims[place].load(Relaxed) > 0)
    }

    fn new_claim(
        self: &Arc<Self>,
        bytes: usize,
        shares: ShareSet,
        is_admitted: bool,
        held: &mut dyn Held,
    ) -> Claim {
        self.division.add_claimed(shares, bytes.cast_signed());
        self.claimed.fetch_add(bytes, Relaxed);
        let budget = Arc::clone(self);
        let mut claim = Claim(Some(Claimed {
            budget,
            bytes,
            credits: Vec::new(),
            places: Vec::new(),
            is_admitted,
            shares,
        }));
        (0..self.shards_count())
            .filter(|&place| held.engine(place).is_some())
            .for_each(|place| claim.include(place));
        claim
    }
}

impl Claim {
    /// Lets it cover a shard that was not held when it was made.
    pub fn include(&mut self, place: usize) {
        if let Some(Claimed {
            budget,
            places,
            is_admitted,
            ..
        }) = &mut self.0
        {
            budget.claims[place].fetch_add(1, Relaxed);
            budget.admitted_claims[place].fetch_add(usize::from(*is_admitted), Relaxed);
            places.push(place);
        }
    }

    /// Takes the credit that was used so far out of the free memory, and renews it. Memory that is freed afterwards
    /// then pays for it, and no other claim can take that.
    pub(crate) fn settle_credit(&self) {
        let Some(Claimed {
            budget, credits, ..
        }) = &self.0
        else {
            return;
        };
        for (place, raised) in credits {
            let credit = &budget.credits[*place];
            let taken = raised.end - credit.load(Relaxed).max(raised.start);
            credit.fetch_add(taken, Relaxed);
            budget.free.fetch_sub(taken.cast_signed(), Relaxed);
            budget.claimed.fetch_sub(taken, Relaxed);
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some(Claimed {
            budget,
            bytes,
            credits,
            places,
            is_admitted,
            shares,
        }) = &self.0
        {
            for (place, raised) in credits {
                let left = budget.credits[*place].fetch_min(raised.start, Relaxed);
                let taken = raised.end - left.max(raised.start);
                budget.free.fetch_sub(taken.cast_signed(), Relaxed);
                budget.claimed.fetch_sub(taken, Relaxed);
            }
            budget.claimed.fetch_sub(*bytes, Relaxed);
            budget.division.add_claimed(*shares, -bytes.cast_signed());
            for &place in places {
                budget.claims[place].fetch_sub(1, Relaxed);
                budget.admitted_claims[place].fetch_sub(usize::from(*is_admitted), Relaxed);
            }
        }
    }
}

/// Divides lengths of at least 8 about as finely as the slab classes do: eight steps from one power of two to the next.
fn size_of_item(length: usize) -> usize {
    let power = length.ilog2() as usize;
    8 * power + (length >> (power - 3)) - 8
}
