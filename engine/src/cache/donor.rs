//! Making room, the policy: which class gives up a page.
//!
//! If a class has a page's worth of free chunks more than it needs, that page costs nobody an item. Otherwise
//! the page comes from the class whose next item to be evicted is the oldest. Its age is estimated as if the
//! page were gone already: else a class of few pages would be emptied for one old item.
//!
//! Under a policy that keeps some items, a class gives up a page only if the items that may go and the free chunks
//! together are as many as a page has: the items that stay move there.
//!
//! An item's age counts from when it came to its place in its list; under LRU that is its last use. S3-FIFO
//! has two kinds of list, which age at different speeds, so only lists of one kind are compared. It is the
//! kind from which a single S3-FIFO over the whole memory would evict: first lists if all of them together
//! have more than their share of the memory, else main lists. So a class that is only scanned takes no more
//! than that share from the others. Near the share it is the kind from which the needy class itself would
//! evict, so that pages don't move back and forth.

use std::cmp::Reverse;

use crate::cache::s3_fifo::FIRST_SHARE;
use crate::order::{ListId, ListKind, Lists, Queues};
use crate::slab::{CLASSES_COUNT, ClassId, Slab};

/// A class may keep this fraction of its chunks free, and a page's worth.
const FREE_SHARE: usize = 16;
/// First lists count as long, or short, if they differ from their share by more than this fraction of it.
const SHARE_TOLERANCE: usize = 5;

/// A class that can give up a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Donor {
    /// The page is looked for at this list's tail.
    pub(super) list: ListId,
    /// It has a page's worth of free chunks.
    pub(super) has_spare: bool,
}

/// In which order classes should give up pages, best last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank(u64);

impl Rank {
    const SPARE: Self = Self(u64::MAX);
    const OF_KIND: u64 = 1 << 63;

    /// A class whose next item to be evicted has this age, once the class has a page less.
    fn idle(uses: u64) -> Self {
        Self(uses | Self::OF_KIND)
    }

    /// The same, but its items are of the kind that should stay.
    fn idle_of_other_kind(uses: u64) -> Self {
        Self(uses)
    }
}

/// Classes with items or free chunks, in the order in which they should give up a page.
pub(super) fn by_preference(lists: &Lists, slab: &Slab) -> impl Iterator<Item = Donor> + use<> {
    let kind = kind_to_lose(lists).unwrap_or(ListKind::First);
    let free_share = match lists.queues() {
        Queues::One | Queues::Fifo => FREE_SHARE,
        // A class is left without free chunks rather than that nothing can be written.
        Queues::Parted => usize::MAX,
    };
    ranked(lists, slab, kind, free_share, Rank(0))
}

/// The classes that should give up a page for `needy`, best first. None if the others' items are as old or
/// younger: then `needy` evicts its own.
pub(super) fn for_class(
    lists: &Lists,
    slab: &Slab,
    needy: ClassId,
) -> impl Iterator<Item = Donor> + use<> {
    let kind = kind_to_lose(lists).unwrap_or_else(|| {
        if may_lose(lists, needy, ListKind::Main) {
            ListKind::Main
        } else {
            ListKind::First
        }
    });
    let idle_max = if may_lose(lists, needy, kind) {
        idle_with_a_page(lists, slab, ListId::new(needy, kind))
    } else {
        0
    };
    ranked(
        lists,
        slab,
        kind,
        FREE_SHARE,
        Rank::idle(idle_max.saturating_add(1)),
    )
    .filter(move |donor| donor.list.class() != needy)
}

fn ranked(
    lists: &Lists,
    slab: &Slab,
    kind: ListKind,
    free_share: usize,
    rank_min: Rank,
) -> impl Iterator<Item = Donor> + use<> {
    let mut donors = [(Rank::SPARE, ListId::new(ClassId::SEGMENT_LARGE, kind)); CLASSES_COUNT];
    let mut count = 0;
    for class in ClassId::all() {
        let (list, is_of_kind) = eviction_list(lists, class, kind);
        let rank = match lists.count(list) {
            _ if has_spare(slab, class, free_share) => Rank::SPARE,
            0 => continue,
            count if !can_lose_a_page(lists, slab, class, count) => continue,
            _ if is_of_kind => Rank::idle(idle_without_a_page(lists, slab, list)),
            _ => Rank::idle_of_other_kind(idle_without_a_page(lists, slab, list)),
        };
        donors[count] = (rank, list);
        count += usize::from(rank >= rank_min);
    }
    donors[..count].sort_unstable_by_key(|&(rank, list)| Reverse((rank, list.class())));
    donors.into_iter().take(count).map(|(rank, list)| {
        let has_spare = rank == Rank::SPARE;
        Donor { list, has_spare }
    })
}

/// The kind of list that is too long for the whole; `None` if none clearly is. O(classes).
fn kind_to_lose(lists: &Lists) -> Option<ListKind> {
    if lists.queues() != Queues::Fifo {
        return Some(ListKind::First);
    }
    let (mut first_bytes, mut all_bytes) = (0, 0);
    for class in ClassId::all() {
        let bytes = |kind| lists.count(ListId::new(class, kind)) * class.chunk_bytes();
        first_bytes += bytes(ListKind::First);
        all_bytes += bytes(ListKind::First) + bytes(ListKind::Main);
    }
    if is_long(first_bytes, all_bytes) {
        Some(ListKind::First)
    } else if is_short(first_bytes, all_bytes) {
        Some(ListKind::Main)
    } else {
        None
    }
}

/// Whether a class would evict from this kind of list next, or nearly so.
fn may_lose(lists: &Lists, class: ClassId, kind: ListKind) -> bool {
    let first = lists.count(ListId::new(class, ListKind::First));
    let main = lists.count(ListId::new(class, ListKind::Main));
    match kind {
        ListKind::First => first > 0 && !is_short(first, first + main),
        ListKind::Main => main > 0 && !is_long(first, first + main),
    }
}

/// The list from which a class would evict to give up a page, and whether it is of this kind and long enough
/// for that.
fn eviction_list(lists: &Lists, class: ClassId, kind: ListKind) -> (ListId, bool) {
    let of_kind = ListId::new(class, kind);
    let other = ListId::new(class, kind.other());
    let (count, other_count) = (lists.count(of_kind), lists.count(other));
    let has_enough = || count >= class.chunks_per_page() || count >= other_count * FIRST_SHARE;
    if lists.queues() != Queues::Fifo || (may_lose(lists, class, kind) && has_enough()) {
        return (of_kind, true);
    }
    (if other_count > 0 { other } else { of_kind }, false)
}

fn is_long(first: usize, all: usize) -> bool {
    first * FIRST_SHARE * SHARE_TOLERANCE > all * (SHARE_TOLERANCE + 1)
}

fn is_short(first: usize, all: usize) -> bool {
    first * FIRST_SHARE * SHARE_TOLERANCE < all * (SHARE_TOLERANCE - 1)
}

/// Whether the class has a page's worth of free chunks beyond `1 / free_share` of all its chunks.
fn has_spare(slab: &Slab, class: ClassId, free_share: usize) -> bool {
    let per_page = class.chunks_per_page();
    let chunks = slab.owned_count(class) * per_page;
    per_page > 1 && slab.free_chunks_count(class) >= per_page + chunks / free_share
}

/// Whether the class's unevictable items fit in one page less after `count` evictions. A single tree may be enough.
fn can_lose_a_page(lists: &Lists, slab: &Slab, class: ClassId, count: usize) -> bool {
    lists.queues() != Queues::Parted
        || class == ClassId::NODE
        || lists.count(ListId::new(class, ListKind::Main)) == 0
        || count + slab.free_chunks_count(class) >= class.chunks_per_page()
}

/// A lower bound of the age of a list's tail once its class has a page less.
fn idle_without_a_page(lists: &Lists, slab: &Slab, list: ListId) -> u64 {
    let pages = lists.pages_to_go(slab, list.class()) as u64;
    match lists.tail_idle(list) {
        None => 0,
        Some(_) if pages <= 1 => lists.head_idle_min(list),
        Some(idle) => idle.min / pages * (pages - 1),
    }
}

/// An upper bound of the age of a list's tail once its class has a page more.
fn idle_with_a_page(lists: &Lists, slab: &Slab, list: ListId) -> u64 {
    let pages = lists.pages_to_go(slab, list.class()).max(1) as u64;
    match lists.tail_idle(list) {
        None => 0,
        Some(idle) => (idle.max / pages).saturating_mul(pages + 1),
    }
}
