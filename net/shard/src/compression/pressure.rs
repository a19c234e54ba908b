//! How badly a node and its shares need the room that compression makes.

use fulmar_engine::limits::{PAGE_BYTES, SHARES_MAX};
use fulmar_engine::{Cache, Effort, ShareId, ShareSet, Shares, Traffic};

use crate::Budget;

/// Memory gets short when less than this many percent would be free without compression. It stays so for ten percent more.
const FREE_PERCENT: usize = 20;
const LASTING_PERCENT: usize = 10;
/// It is tight with less than this free for each shard, or this fraction of the limit.
const TIGHT_BYTES: usize = 8 << 20;
const TIGHT_DIVISOR: usize = 5;
/// Between two reviews the shards may be written this fraction of the lowest limit.
const UNCHECKED_DIVISOR: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pressure {
    #[default]
    None,
    /// Strings are compressed, as time allows.
    Short,
    /// The next writes would evict, so they compress first.
    Evicting,
    /// Or they would be refused.
    Refusing,
}

/// What a shard tells of itself, in bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Report {
    pub(super) spare: usize,
    evictable: usize,
    saved: u64,
    pub(super) values: u64,
    tables: u64,
    pub(super) has_pass: bool,
    /// The learner's tick has not counted it yet.
    pub(super) is_new: bool,
    /// What a large write needs in one piece. It counts as used.
    pub(super) expected: Option<(ShareId, usize)>,
    /// The memory and the traffic of each share.
    pub(super) shares: [(usize, Traffic); SHARES_MAX],
}

impl Report {
    pub(super) fn of(cache: &Cache) -> Self {
        let stats = cache.stats();
        let mut report = Self {
            spare: cache.spare_bytes(),
            evictable: cache.evictable_bytes(),
            saved: cache.saved_bytes(),
            values: stats.value_bytes,
            tables: stats.compression_bytes,
            has_pass: cache.owed_effort() == Some(Effort::Fast) || cache.has_strays(),
            is_new: true,
            expected: None,
            shares: Default::default(),
        };
        // Also of a share that was just deleted, so that no count falls.
        for id in ShareId::all() {
            report.shares[id.index()].1 = cache.traffic_of(id);
        }
        for (id, _) in cache.shares().iter() {
            report.shares[id.index()].0 = cache.page_bytes_of(id);
        }
        report
    }
}

/// The free memory of a node, as one shard sees it.
pub(super) struct Room<'a> {
    budget: &'a Budget,
    shares: &'a Shares,
    free: usize,
    /// As if all had as little to spare as this one, which would evict before it gets theirs.
    own_free: usize,
    evictable: usize,
    saved: u64,
    expected: Option<(ShareId, usize)>,
}

impl<'a> Room<'a> {
    pub(super) fn new(
        budget: &'a Budget,
        shares: &'a Shares,
        reports: &[Report],
        shard: usize,
    ) -> Self {
        let expected = reports
            .iter()
            .filter_map(|one| one.expected)
            .max_by_key(|&(_, bytes)| bytes);
        let promised = budget.deferred_bytes() + expected.map_or(0, |(_, bytes)| bytes);
        let available = budget.available() - promised.cast_signed();
        Self {
            expected,
            budget,
            shares,
            free: reports
                .iter()
                .map(|one| one.spare)
                .sum::<usize>()
                .saturating_add_signed(available),
            own_free: (reports[shard].spare * reports.len()).saturating_add_signed(available),
            evictable: reports.iter().map(|one| one.evictable).sum(),
            saved: reports.iter().map(|one| one.saved).sum(),
        }
    }

    /// Whether the node or any share is short of memory.
    pub(super) fn is_short(&self, was_short: bool) -> bool {
        let is_short = |free: usize, limit: usize, saved: u64| {
            let free_min = (limit / 100 * FREE_PERCENT).max(self.margin_bytes(limit))
                + usize::from(was_short) * (limit / 100 * LASTING_PERCENT);
            (free as u64) < saved + free_min as u64
        };
        is_short(self.free, self.budget.limit(), self.saved)
            || self
                .shares
                .iter()
                .any(|(id, share)| is_short(self.free_of(id), share.bytes_max, self.saved_in(id)))
    }

    /// Savings are not counted by share, so each is given a part by its size.
    fn saved_in(&self, share: ShareId) -> u64 {
        let pages_of = |id| (self.shares.usage().bytes_of(id) / PAGE_BYTES) as u64;
        let all: u64 = self.shares.iter().map(|(id, _)| pages_of(id)).sum();
        self.saved / all.max(1) * pages_of(share)
    }

    /// Whether the node needs the memory of compression's tables, which exceeds that of all its values.
    pub(super) fn is_crowded_by_tables(&self, reports: &[Report]) -> bool {
        let sum = |of: fn(&Report) -> u64| reports.iter().map(of).sum::<u64>();
        self.free < self.tight_bytes(self.budget.limit())
            && sum(|one| one.values + one.saved) < sum(|one| one.tables)
    }

    pub(super) fn pressure_on(&self, share: ShareId, is_short: bool) -> Pressure {
        if !is_short {
            return Pressure::None;
        }
        let tight_bytes = self.tight_bytes(self.budget.limit());
        let is_share_tight = self.free_of(share) < self.tight_bytes(self.shares[share].bytes_max);
        if self.budget.may_refuse(ShareSet::EMPTY.with(share))
            && (is_share_tight || self.free + self.evictable < tight_bytes)
        {
            Pressure::Refusing
        } else if self.free_of(share) < self.margin_bytes(self.shares[share].bytes_max)
            || self.own_free < self.margin_bytes(self.budget.limit())
        {
            Pressure::Evicting
        } else {
            Pressure::Short
        }
    }

    pub(super) fn unchecked_bytes(&self) -> u64 {
        let lowest = self
            .shares
            .iter()
            .map(|(_, share)| share.bytes_max)
            .fold(self.budget.limit(), usize::min);
        (lowest / UNCHECKED_DIVISOR / self.budget.shards_count()).min(TIGHT_BYTES) as u64
    }

    fn free_of(&self, share: ShareId) -> usize {
        let expected = self.expected.filter(|&(of, _)| of == share);
        self.shares[share].bytes_max.saturating_sub(
            self.shares.usage().bytes_of(share) + expected.map_or(0, |(_, bytes)| bytes),
        )
    }

    /// With less than this free, writes must not get ahead of compression. A shard that begins needs its part for tables and a page
    /// of each size, before it has freed any. One more part is for the buffers of the writers that wait.
    pub(super) fn margin_bytes(&self, limit: usize) -> usize {
        (TIGHT_BYTES * (self.budget.shards_count() + 1)).min(limit / 2)
    }

    fn tight_bytes(&self, limit: usize) -> usize {
        (TIGHT_BYTES * self.budget.shards_count()).min(limit / TIGHT_DIVISOR)
    }
}
