//! Hands out the room in the regions.
//!
//! ```text
//! ready --> open --> used --no live byte, and it is needed--> retired --the header is on the disk--> ready
//! ```
//! Only a region that a snapshot may point into waits for the header. That is how a start after a crash knows what was overwritten.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::header::{Generation, Header, RegionEntry};
use super::regions::{Pin, Regions};

/// This fraction of the regions is kept ready, but at least so many. Half of them are for compaction alone.
const SPARE_DIVISOR: usize = 24;
const SPARE_MIN: usize = 3;

/// Records that have outlived their neighbours are likely to live on, so they get regions of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    New,
    Moved,
}

/// Room for one segment.
pub(super) struct Extent {
    pub(super) position: u64,
    pub(super) len: usize,
    pub(super) pin: Pin,
}

#[derive(Clone, Copy)]
struct Region {
    is_used: bool,
    /// As in its entry.
    is_saved: bool,
    is_needed: bool,
    /// What was too short for the next record. Compaction would not win it back.
    slack_bytes: u64,
}

pub(super) struct Space {
    pub(super) regions: Arc<Regions>,
    all: Vec<Region>,
    ready: VecDeque<usize>,
    /// How many of its kept regions compaction has opened. The next ready ones replace them. Otherwise new records would lose
    /// a whole region at once, after their writes were let in.
    pub(super) taken_count: usize,
    /// Each with the revision of the header that it waits for.
    retired: VecDeque<(usize, u64)>,
    /// For each stream: its region, and what is left of that.
    open: [Option<(usize, Range<u64>)>; 2],
    /// The spare regions of a file of another size, by the region that they lie in now. Compaction begins there if none is empty.
    leftovers: Vec<(usize, Range<u64>)>,
    opened_count: u64,
    first_generation: Generation,
    /// Rises when the header has to be written.
    pub(super) revision: u64,
    /// Somebody has asked for room. Until then nothing is given up for it.
    pub(super) is_wanted: bool,
    /// Otherwise the last snapshot keeps its regions, even if they seem empty: it is being loaded, or the next start will load it.
    pub(super) may_reclaim: bool,
}

impl Space {
    pub(super) fn new(
        header: &Header,
        regions: Arc<Regions>,
        first_generation: Generation,
    ) -> Self {
        let all = header.regions.iter().map(|entry| Region {
            is_used: true,
            is_saved: entry.is_saved,
            is_needed: entry.is_needed,
            slack_bytes: 0,
        });
        for region in (0..header.regions.len()).filter(|&one| !header.regions[one].is_saved) {
            regions.renew(region, first_generation);
        }
        Self {
            all: all.collect(),
            ready: VecDeque::new(),
            taken_count: 0,
            retired: VecDeque::new(),
            open: [None, None],
            leftovers: regions
                .found
                .unsaved_spans()
                .flat_map(|span| regions.grid.divide(span))
                .collect(),
            opened_count: 0,
            first_generation,
            revision: (header.file_bytes != regions.found.file_bytes).into(),
            regions,
            is_wanted: false,
            may_reclaim: false,
        }
    }

    // --- figures ---

    /// The regions that are ready, or will be.
    pub(super) fn spare_count(&self) -> usize {
        self.ready.len() + self.retired.len()
    }

    pub(super) fn wanted_count(&self) -> usize {
        (self.regions.grid.count / SPARE_DIVISOR).max(SPARE_MIN)
    }

    /// The ready regions that new records don't get.
    pub(super) fn kept_count(&self) -> usize {
        self.wanted_count() / 2
    }

    /// The same without those that compaction has opened.
    fn kept_ready_count(&self) -> usize {
        self.ready.len().min(self.kept_count() - self.taken_count)
    }

    /// Whether new records are about to find no room.
    pub(super) fn is_short(&self) -> bool {
        self.spare_count() < (self.kept_count() + self.wanted_count()).div_ceil(2)
    }

    pub(super) fn awaits_header(&self) -> bool {
        !self.retired.is_empty()
    }

    /// What a stream has for itself.
    pub(super) fn room_bytes(&self, stream: Stream) -> u64 {
        let count = match stream {
            Stream::New => self.ready.len() - self.kept_ready_count(),
            Stream::Moved => self.kept_ready_count(),
        };
        count as u64 * self.regions.grid.region_bytes
            + self.open[stream as usize]
                .as_ref()
                .map_or(0, |(_, rest)| rest.end - rest.start)
    }

    pub(super) fn used(&self) -> impl Iterator<Item = usize> {
        (0..self.regions.grid.count).filter(|&region| self.all[region].is_used)
    }

    /// About the room that a region's live records would take elsewhere.
    pub(super) fn moving_bytes(&self, region: usize) -> u64 {
        let size = self.regions.grid.region_bytes;
        let filled_permille = 1 + 999 * size.saturating_sub(self.all[region].slack_bytes) / size;
        self.regions.live_bytes(region) * 1_000 / filled_permille
    }

    pub(super) fn has_surplus(&self) -> bool {
        self.regions.live_bytes(self.regions.grid.count) > 0
    }

    /// Whether only a snapshot keeps the file from being cut.
    pub(super) fn is_surplus_empty(&self) -> bool {
        self.may_reclaim && self.all[self.regions.grid.count].is_saved && !self.has_surplus()
    }

    /// No snapshot before the last one counts any more.
    pub(super) fn drop_surplus(&mut self) {
        let surplus = self.regions.grid.count;
        if self.is_surplus_empty()
            && !self.all[surplus].is_needed
            && self.regions.renew(surplus, self.first_generation)
        {
            self.all[surplus].is_saved = false;
            self.revision += 1;
        }
    }

    // --- room ---

    /// At least `bytes_min`, and at most `bytes_max`.
    pub(super) fn claim(
        &mut self,
        stream: Stream,
        bytes_min: usize,
        bytes_max: usize,
    ) -> Option<Extent> {
        self.is_wanted = true;
        let fits = |(_, rest): &(usize, Range<u64>)| rest.end - rest.start >= bytes_min as u64;
        let (region, rest) = if self.open[stream as usize].as_ref().is_some_and(fits)
            || self.open_next(stream).is_some()
        {
            self.open[stream as usize].as_mut()?
        } else if stream == Stream::Moved {
            self.drop_leftovers_of(&[]);
            self.leftovers.iter_mut().find(|one| fits(one))?
        } else {
            return None;
        };
        let len = usize::try_from(rest.end - rest.start).ok()?.min(bytes_max);
        let position = self.regions.generation(*region).position(rest.start);
        rest.start += len as u64;
        Some(Extent {
            position,
            len,
            pin: self.regions.pin(*region),
        })
    }

    /// Also drops those of the regions that were reused. Returns the bytes of the others.
    pub(super) fn drop_leftovers_of(&mut self, victims: &[usize]) -> u64 {
        self.leftovers.retain(|(region, _)| {
            !victims.contains(region) && self.regions.generation(*region) == Generation::MIXED
        });
        self.leftovers
            .iter()
            .map(|(_, rest)| rest.end - rest.start)
            .sum()
    }

    fn open_next(&mut self, stream: Stream) -> Option<()> {
        (stream == Stream::Moved || self.ready.len() > self.kept_ready_count()).then_some(())?;
        let is_kept = stream == Stream::Moved && self.kept_ready_count() > 0;
        let region = self.ready.pop_front()?;
        self.taken_count += usize::from(is_kept);
        self.opened_count += 1;
        self.regions
            .opened_at(region)
            .store(self.opened_count, Relaxed);
        if let Some((full, rest)) =
            self.open[stream as usize].replace((region, self.regions.grid.span(region)))
        {
            self.all[full].is_used = true;
            self.add_slack(full, rest.end - rest.start);
        }
        self.refill();
        Some(())
    }

    pub(super) fn add_slack(&mut self, region: usize, bytes: u64) {
        self.all[region].slack_bytes += bytes;
    }

    /// Takes as many empty regions as are needed. The dead records in the others may still be of use.
    pub(super) fn refill(&mut self) {
        while self.spare_count() < self.wanted_count()
            && let Some(region) = self.best_empty()
            && self.regions.renew(region, self.first_generation)
        {
            let empty = Region {
                is_used: false,
                is_saved: false,
                is_needed: false,
                slack_bytes: 0,
            };
            if std::mem::replace(&mut self.all[region], empty).is_saved {
                self.revision += 1;
                self.retired.push_back((region, self.revision));
            } else {
                self.make_ready(region);
            }
        }
    }

    fn make_ready(&mut self, region: usize) {
        self.ready.push_back(region);
        self.taken_count = self.taken_count.saturating_sub(1);
    }

    fn best_empty(&self) -> Option<usize> {
        let takes_saved = match self.may_reclaim {
            false => self.is_wanted && self.spare_count() <= self.kept_count(),
            true => self.is_wanted || self.has_surplus(),
        };
        let empty = self.used().filter(|&region| {
            let Region {
                is_saved,
                is_needed,
                ..
            } = self.all[region];
            self.regions.live_bytes(region) == 0
                && (!is_saved || takes_saved && (self.may_reclaim || !is_needed))
        });
        empty.min_by_key(|&region| {
            // The end of a file of version 1 is the most likely to be unused.
            let saved_rank = self.all[region]
                .is_saved
                .then_some(std::cmp::Reverse(region));
            (saved_rank, self.regions.opened_at(region).load(Relaxed))
        })
    }

    // --- the header ---

    pub(super) fn note_snapshot(&mut self) {
        for (number, region) in self.all.iter_mut().enumerate() {
            region.is_needed = self.regions.live_bytes(number) > 0;
            region.is_saved |= region.is_needed;
        }
    }

    pub(super) fn entries(&self) -> Vec<RegionEntry> {
        let entry = |(number, region): (usize, &Region)| RegionEntry {
            generation: self.regions.generation(number),
            is_saved: region.is_saved,
            is_needed: region.is_needed,
        };
        self.all.iter().enumerate().map(entry).collect()
    }

    pub(super) fn note_synced(&mut self, revision: u64) {
        while let Some((region, _)) = self
            .retired
            .pop_front_if(|(_, awaited)| *awaited <= revision)
        {
            self.make_ready(region);
        }
    }
}
