//! Making room, the policy: which bin gives up a page.
//!
//! If a bin has a page's worth of free chunks more than it needs, that page costs nobody an item. Otherwise
//! the page comes from the bin whose next item to be evicted is the oldest. Its age is estimated as if the
//! page were gone already: else a bin of few pages would be emptied for one old item.
//!
//! Under a policy that keeps some items, a bin gives up a page only if the items that may go and the free chunks
//! together are as many as a page has: the items that stay move there.
//!
//! An item's age counts from when it came to its place in its list; under LRU that is its last use. S3-FIFO
//! has two kinds of list, which age at different speeds, so only lists of one kind are compared. It is the
//! kind from which a single S3-FIFO over the whole share would evict: first lists if all of them together
//! have more than their tenth of the share, else main lists. So a bin that is only scanned takes no more
//! than that from the others. Near the tenth it is the kind from which the needy bin itself would
//! evict, so that pages don't move back and forth.
//!
//! Under `VolatileTtl`, ages decide only among the bins whose items expire about as soon as any. The others are *late*.

use std::cmp::Reverse;

use crate::cache::Cache;
use crate::cache::s3_fifo::FIRST_DIVISOR;
use crate::eviction::Eviction;
use crate::order::{ListId, ListKind, Lists, Queues};
use crate::shares::{ShareId, ShareSet};
use crate::slab::{Bin, ClassId, Slab};

/// A bin may keep this fraction of its chunks free, and a page's worth.
const FREE_DIVISOR: usize = 16;
/// Of more than twice so many donors only the best are tried.
const DONORS_MAX: usize = 56;
/// First lists count as long, or short, if they differ from their tenth by more than this fraction of it.
const TOLERANCE: usize = 5;
/// Items are late if they have over so many times as long to live as others.
const LATE_FACTOR: u64 = 2;

/// A bin that can give up a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Donor {
    /// The page is looked for at this list's tail.
    pub(super) list: ListId,
    /// It has a page's worth of free chunks.
    pub(super) has_spare: bool,
}

/// In which order bins should give up pages, best last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank(u64);

impl Rank {
    const SPARE: Self = Self(u64::MAX);
    const OF_KIND: u64 = 1 << 63;

    /// A bin whose next item to be evicted has this age, once the bin has a page less.
    fn idle(uses: u64) -> Self {
        Self(uses | Self::OF_KIND)
    }

    /// The same, but its items are of the kind that should stay.
    fn idle_of_other_kind(uses: u64) -> Self {
        Self(uses)
    }
}

/// The shares among which a page is looked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Candidates {
    /// These may lose free chunks,
    pub(super) all: ShareSet,
    /// and these items.
    pub(super) evicting: ShareSet,
}

impl Candidates {
    pub(super) fn only(share: ShareId) -> Self {
        let only = ShareSet::EMPTY.with(share);
        Self {
            all: only,
            evicting: only,
        }
    }
}

/// How the items of a share are compared.
#[derive(Clone, Copy)]
struct Measure {
    /// Of the lists that are to lose items.
    kind: ListKind,
    /// Their ages count so many times, since S3-FIFO's first lists turn over faster than the lists of other shares.
    factor: u64,
    /// A bin is late if all its sampled items have longer to live.
    ms_left_max: Option<u64>,
}

impl Measure {
    /// `near` is the kind if none is clearly too long. O(classes).
    fn of(cache: &Cache, share: ShareId, near: ListKind) -> Self {
        let lists = &cache.lists;
        if lists.queues(share) != Queues::Fifo {
            return Self {
                kind: ListKind::First,
                factor: 1,
                ms_left_max: least_ms_left(cache, share).map(|ms| ms.saturating_mul(LATE_FACTOR)),
            };
        }
        let (mut first_bytes, mut all_bytes) = (0, 0);
        for bin in Bin::all_of(share) {
            let bytes = |kind| lists.count(ListId::new(bin, kind)) * bin.chunk_bytes();
            first_bytes += bytes(ListKind::First);
            all_bytes += bytes(ListKind::First) + bytes(ListKind::Main);
        }
        match is_long(first_bytes, all_bytes)
            || near == ListKind::First && !is_short(first_bytes, all_bytes)
        {
            true => Self {
                kind: ListKind::First,
                factor: all_bytes.checked_div(first_bytes).unwrap_or(1) as u64,
                ms_left_max: None,
            },
            false => Self {
                kind: ListKind::Main,
                factor: 1,
                ms_left_max: None,
            },
        }
    }

    fn is_late(self, cache: &Cache, bin: Bin) -> bool {
        (self.ms_left_max).is_some_and(|ms_max| cache.sampled_ms_left(bin).all(|ms| ms > ms_max))
    }

    /// `None` if the bin has no page to give by evicting.
    fn rank(self, cache: &Cache, bin: Bin) -> Option<(Rank, ListId)> {
        let (lists, slab) = (&cache.lists, &cache.slab);
        let (list, is_of_kind) = eviction_list(lists, bin, self.kind);
        let count = lists.count(list);
        (count > 0 && can_lose_a_page(lists, slab, bin, count)).then(|| {
            let idle = idle_without_a_page(lists, slab, list);
            (
                if slab.spares_stubs_of(bin) {
                    Rank(0)
                } else if is_of_kind && !self.is_late(cache, bin) {
                    Rank::idle(idle * self.factor)
                } else {
                    Rank::idle_of_other_kind(idle)
                },
                list,
            )
        })
    }
}

/// The least time within which all sampled items of some bin expire, if their share evicts by that. A bin's last page does not count, since new
/// items would take it back at once.
fn least_ms_left(cache: &Cache, share: ShareId) -> Option<u64> {
    let (lists, slab) = (&cache.lists, &cache.slab);
    if cache.policies[share.index()] != Eviction::VolatileTtl {
        return None;
    }
    let can_give = |&bin: &Bin| {
        let count = lists.count(ListId::new(bin, ListKind::First));
        lists.pages_to_go(slab, bin) > 1
            && can_lose_a_page(lists, slab, bin, count)
            && !slab.spares_stubs_of(bin)
    };
    let bins = slab.bins_of(share).filter(can_give);
    bins.filter_map(|bin| cache.sampled_ms_left(bin).max())
        .min()
}

/// Bins with items or free chunks, in the order in which they should give up a page.
pub(super) fn by_preference(
    cache: &Cache,
    candidates: Candidates,
) -> impl Iterator<Item = Donor> + use<> {
    ranked(cache, candidates, None).0
}

/// A bin that looks for a page.
#[derive(Clone, Copy)]
pub(super) struct Needy {
    bin: Bin,
    candidates: Candidates,
    measure: Measure,
    /// A donor must have a higher one.
    rank: Rank,
}

/// What a search has seen. It spares the next bins theirs, each of which costs as much as dozens of evictions.
#[derive(Clone, Copy)]
pub(super) struct Findings {
    candidates: Candidates,
    kind: ListKind,
    rank_max: Rank,
}

impl Needy {
    pub(super) fn new(cache: &Cache, candidates: Candidates, bin: Bin) -> Self {
        let (lists, slab) = (&cache.lists, &cache.slab);
        let near = if may_lose(lists, bin, ListKind::Main) {
            ListKind::Main
        } else {
            ListKind::First
        };
        let measure = Measure::of(cache, bin.share, near);
        let is_spared = slab.spares_stubs_of(bin) || measure.is_late(cache, bin);
        let idle_max = match may_lose(lists, bin, measure.kind) && !is_spared {
            true => idle_with_a_page(lists, slab, ListId::new(bin, measure.kind)),
            false => 0,
        };
        Self {
            bin,
            candidates,
            measure,
            rank: Rank::idle(idle_max * measure.factor),
        }
    }

    /// Whether an earlier search would have found no donor for it.
    pub(super) fn is_hopeless(&self, findings: Findings) -> bool {
        (self.candidates, self.measure.kind) == (findings.candidates, findings.kind)
            && self.rank > findings.rank_max.max(Rank::idle(0))
    }

    /// The bins that should give up a page for it, best first. None if the others' items are as old or younger: then it evicts
    /// its own.
    pub(super) fn search(self, cache: &Cache) -> (impl Iterator<Item = Donor> + use<>, Findings) {
        let (donors, rank_max) = ranked(cache, self.candidates, Some(self));
        (
            donors,
            Findings {
                candidates: self.candidates,
                kind: self.measure.kind,
                rank_max,
            },
        )
    }
}

/// The donors, and the highest rank of any bin.
fn ranked(
    cache: &Cache,
    candidates: Candidates,
    needy: Option<Needy>,
) -> (impl Iterator<Item = Donor> + use<>, Rank) {
    let (lists, slab) = (&cache.lists, &cache.slab);
    let mut donors = [(
        Rank::SPARE,
        ListId::new(ClassId::NODE.into(), ListKind::First),
    ); 2 * DONORS_MAX];
    let sort = |donors: &mut [(Rank, ListId)]| {
        donors.sort_unstable_by_key(|&(rank, list)| Reverse((rank, list.bin())));
    };
    let (mut count, mut rank_max) = (0, Rank(0));
    for share in candidates
        .all
        .iter()
        .filter(|&share| slab.pages_of(share) > 0)
    {
        let measure = candidates.evicting.contains(share).then(|| match needy {
            Some(needy) if needy.bin.share == share => needy.measure,
            _ => Measure::of(cache, share, ListKind::First),
        });
        // A bin is left without free chunks rather than that nothing can be written.
        let free_divisor = if needy.is_none() && lists.queues(share) == Queues::Parted {
            usize::MAX
        } else {
            FREE_DIVISOR
        };
        for bin in slab.bins_of(share) {
            let found = match has_spare(slab, bin, free_divisor) {
                true => Some((Rank::SPARE, ListId::new(bin, ListKind::First))),
                false => measure.and_then(|measure| measure.rank(cache, bin)),
            };
            rank_max = found.map_or(rank_max, |(rank, _)| rank.max(rank_max));
            if let Some(found) = found.filter(|&(rank, _)| {
                needy.is_none_or(|needy| rank > needy.rank && bin != needy.bin)
            }) {
                if count == donors.len() {
                    sort(&mut donors);
                    count = DONORS_MAX;
                }
                donors[count] = found;
                count += 1;
            }
        }
    }
    sort(&mut donors[..count]);
    let donor = |(rank, list)| Donor {
        list,
        has_spare: rank == Rank::SPARE,
    };
    (donors.into_iter().take(count).map(donor), rank_max)
}

/// Whether a bin would evict from this kind of list next, or nearly so.
fn may_lose(lists: &Lists, bin: Bin, kind: ListKind) -> bool {
    let first = lists.count(ListId::new(bin, ListKind::First));
    let main = lists.count(ListId::new(bin, ListKind::Main));
    match kind {
        ListKind::First => first > 0 && !is_short(first, first + main),
        ListKind::Main => main > 0 && !is_long(first, first + main),
    }
}

/// The list from which a bin would evict to give up a page, and whether it is of this kind and long enough
/// for that.
fn eviction_list(lists: &Lists, bin: Bin, kind: ListKind) -> (ListId, bool) {
    let of_kind = ListId::new(bin, kind);
    let other = ListId::new(bin, kind.other());
    let (count, other_count) = (lists.count(of_kind), lists.count(other));
    let has_enough = || count >= bin.chunks_per_page() || count >= other_count * FIRST_DIVISOR;
    if lists.queues(bin.share) != Queues::Fifo || (may_lose(lists, bin, kind) && has_enough()) {
        return (of_kind, true);
    }
    (if other_count > 0 { other } else { of_kind }, false)
}

fn is_long(first: usize, all: usize) -> bool {
    first * FIRST_DIVISOR * TOLERANCE > all * (TOLERANCE + 1)
}

fn is_short(first: usize, all: usize) -> bool {
    first * FIRST_DIVISOR * TOLERANCE < all * (TOLERANCE - 1)
}

/// Whether the bin has a page's worth of free chunks beyond `1 / free_divisor` of all its chunks.
fn has_spare(slab: &Slab, bin: Bin, free_divisor: usize) -> bool {
    let per_page = bin.chunks_per_page();
    let chunks = slab.owned_count(bin) * per_page;
    per_page > 1
        && slab
            .free_chunks_count(bin)
            .checked_sub(per_page)
            .is_some_and(|beyond| beyond >= chunks / free_divisor)
}

/// Whether the bin's unevictable items fit in one page less after `count` evictions. A single tree may be enough.
fn can_lose_a_page(lists: &Lists, slab: &Slab, bin: Bin, count: usize) -> bool {
    lists.queues(bin.share) != Queues::Parted
        || bin.has_nodes()
        || lists.count(ListId::new(bin, ListKind::Main)) == 0
        || count + slab.free_chunks_count(bin) >= bin.chunks_per_page()
}

/// A lower bound of the age of a list's tail once its bin has a page less.
fn idle_without_a_page(lists: &Lists, slab: &Slab, list: ListId) -> u64 {
    let pages = lists.pages_to_go(slab, list.bin()) as u64;
    match lists.tail_idle(list) {
        None => 0,
        Some(_) if pages <= 1 => lists.head_idle_min(list),
        Some(idle) => idle.min / pages * (pages - 1),
    }
}

/// An upper bound of the age of a list's tail once its bin has a page more.
fn idle_with_a_page(lists: &Lists, slab: &Slab, list: ListId) -> u64 {
    let pages = lists.pages_to_go(slab, list.bin()).max(1) as u64;
    match lists.tail_idle(list) {
        None => 0,
        Some(idle) => (idle.max / pages).saturating_mul(pages + 1),
    }
}
