//! Strings that are being read from the disk, or wait for their commands.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, OnceLock};

use super::{Location, record};

/// A string that nobody has asked for during so many ticks is dropped.
const IDLE_TICKS_MAX: u8 = 10;

/// Where the string of a stub is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// In memory, until the next [`trim_flash`](crate::Cache::trim_flash).
    Ready,
    /// It is being read.
    Coming,
    /// Only on the disk.
    OnDisk,
}

/// The read of one string. It can be ended without access to the cache.
#[derive(Debug)]
pub struct Fetch {
    /// What to read.
    pub location: Location,
    /// It is for compaction, and gets several records as they are. Nobody waits for it, so it has no time-out.
    pub is_raw: bool,
    value: OnceLock<Option<Box<[u8]>>>,
    /// What accounts for its memory.
    _charge: Box<dyn Debug + Send + Sync>,
}

impl Fetch {
    pub(super) fn of_records(
        position: u64,
        bytes: usize,
        charge: Box<dyn Debug + Send + Sync>,
    ) -> Arc<Self> {
        let len = bytes - record::HEADER_BYTES;
        let location = Location {
            position,
            len,
            stored_len: len,
            checksum: 0,
            dictionary: None,
        };
        Arc::new(Self {
            location,
            is_raw: true,
            value: OnceLock::new(),
            _charge: charge,
        })
    }

    /// What it is to [end](Self::end) with, from the blocks of its location.
    pub fn decode(&self, blocks: &[u8]) -> Option<Box<[u8]>> {
        match self.is_raw {
            true => blocks.get(self.location.in_blocks()).map(Box::from),
            false => self.location.decode(blocks).map(Box::from),
        }
    }

    /// The stored bytes of one of a raw read's records, unless that is damaged.
    pub(crate) fn stored(&self, location: &Location) -> Option<&[u8]> {
        location.stored(
            self.value()?
                .get(usize::try_from(location.position - self.location.position).ok()?..)?,
        )
    }

    /// Gives it its string; `None` if that is lost. Only the first call counts.
    pub fn end(&self, value: Option<Box<[u8]>>) {
        let _ = self.value.set(value);
    }

    pub(super) fn value(&self) -> Option<&[u8]> {
        self.value.get()?.as_deref()
    }

    /// `None` if it has failed.
    pub(crate) fn availability(&self) -> Option<Availability> {
        self.value
            .get()
            .map_or(Some(Availability::Coming), |value| {
                value.as_ref().map(|_| Availability::Ready)
            })
    }
}

/// Those of one cache. One that the disk or a lease still has is never dropped.
#[derive(Default)]
pub(crate) struct Fetches {
    /// With their idle ticks.
    by_position: BTreeMap<u64, (Arc<Fetch>, u8)>,
    used: Vec<u64>,
}

impl Fetches {
    pub(super) fn get(&self, position: u64) -> Option<&Arc<Fetch>> {
        self.by_position.get(&position).map(|(fetch, _)| fetch)
    }

    pub(crate) fn add(
        &mut self,
        location: Location,
        charge: Box<dyn Debug + Send + Sync>,
    ) -> Arc<Fetch> {
        let fetch = Arc::new(Fetch {
            location,
            is_raw: false,
            value: OnceLock::new(),
            _charge: charge,
        });
        self.by_position
            .insert(fetch.location.position, (Arc::clone(&fetch), 0));
        fetch
    }

    pub(crate) fn note_wanted(&mut self, position: u64) {
        self.by_position
            .entry(position)
            .and_modify(|(_, idle_ticks)| *idle_ticks = 0);
    }

    /// It stays until the next tick.
    pub(crate) fn note_popular(&mut self, position: u64) {
        self.by_position
            .entry(position)
            .and_modify(|(_, idle_ticks)| *idle_ticks = IDLE_TICKS_MAX - 1);
    }

    pub(crate) fn note_used(&mut self, position: u64) {
        if let Some((_, idle_ticks)) = self.by_position.get_mut(&position) {
            *idle_ticks = IDLE_TICKS_MAX;
            if self.used.last() != Some(&position) {
                self.used.push(position);
            }
        }
    }

    #[inline]
    pub(super) fn drop_used(&mut self) {
        while let Some(position) = self.used.pop() {
            if self.by_position.get(&position).is_some_and(is_over) {
                self.by_position.remove(&position);
            }
        }
    }

    pub(super) fn tick(&mut self) {
        self.by_position.retain(|_, entry| {
            entry.1 = entry.1.saturating_add(1);
            !is_over(entry)
        });
    }
}

fn is_over((fetch, idle_ticks): &(Arc<Fetch>, u8)) -> bool {
    *idle_ticks >= IDLE_TICKS_MAX && Arc::strong_count(fetch) == 1
}
