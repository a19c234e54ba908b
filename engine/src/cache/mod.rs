//! The cache: items found by key, kept in the order of a policy, ended by deadline.
//!
//! One type over several files, by what its calls do:
//!
//! | file | calls |
//! |---|---|
//! | `read` | get, peek, touch, scan, walk, random |
//! | `write` | set, delete; how an item enters the index |
//! | `expiry` | set_expiry, advance |
//! | `counter`, `edit` | incr; append and set_range |
//! | `grow` | the same on long values, in their place |
//! | `attributes` | client flags, versions, grace times; hidden items |
//! | `chain` | long values streamed in |
//! | `collections`, `editor` | hashes, sets, sorted sets and lists: as values of keys; their elements |
//! | `compress` | strings stored in fewer bytes |
//! | `flash` | strings that go to a disk, and come back |
//! | `field_timers` | hashes whose fields expire |
//! | `long_reads`, `string_reads` | a large collection or a long string, read in steps |
//! | `sweep` | all items in their order of use, read in steps |
//! | `idle` | how long an item was not used |
//! | `backdate` | items that keep the age that they had in another cache |
//! | `lease` | items pinned while they are sent |
//! | `depart` | how an item leaves, whatever the reason |
//! | `evict` | making room: the mechanism |
//! | `policy`, `s3_fifo`, `parted` | what a use means to an item, which one goes next; set_eviction |
//! | `evacuate`, `donor` | pages that change hands: mechanism, policy |
//! | `shares` | their limits and counters; items that change shares |
//! | `budget` | the memory limit, reserved bytes |
//! | `bursts` | whether it is about to evict what it has just stored |
//! | `databases` | those beside the first: swap_databases, flush_database |
//! | `flush`, `integrity` | flush, drop_range; check_integrity |

mod attributes;
mod backdate;
mod budget;
mod bursts;
mod chain;
mod collections;
mod compress;
mod counter;
mod databases;
mod depart;
mod donor;
mod edit;
mod editor;
mod evacuate;
mod evict;
mod expiry;
mod field_timers;
mod flash;
mod flush;
mod grow;
mod idle;
mod integrity;
mod lease;
mod long_reads;
mod parted;
mod policy;
mod read;
mod s3_fifo;
mod samples;
mod shares;
mod string_reads;
mod sweep;
#[cfg(test)]
mod tests;
mod write;

use std::sync::Arc;

use budget::Unneeded;
pub use budget::{Lag, Need, Supply};
pub use chain::{Chain, Rooms};
pub use collections::{Draft, PackedCopy};
pub use compress::{Guide, Traffic};
pub use editor::{Editor, Put};
use evacuate::Evacuation;
use field_timers::FieldTimers;
pub use flash::Reclaim;
pub use idle::Idleness;
pub use lease::Lease;
use lease::LeaseTable;
pub use long_reads::{LongReadId, Progress};
pub(crate) use s3_fifo::FIRST_DIVISOR;
pub use samples::SAMPLED_STRING_BYTES_MAX;
pub use string_reads::StringReadId;
pub use sweep::SWEEP_MEMORY_DIVISOR;

use crate::attributes::Version;
use crate::collection::PackedBuffer;
use crate::collection::tree::Trees;
use crate::config::{ARENA_BYTES_MAX, Config, ConfigError};
use crate::eviction::Eviction;
use crate::flash::Tier;
use crate::ghost::Ghost;
use crate::index::{Index, Items};
use crate::item::{Layout, Meta, key_of};
use crate::key::{Database, Key, KeyHasher};
use crate::limits::{ELEMENTS_MAX, NODE_BYTES, PAGE_BYTES};
use crate::order::{ListId, ListKind, Lists};
use crate::probe;
use crate::shares::Shares;
use crate::slab::{Bin, CLASSES_COUNT, ClassId, Handle, Populate, Slab};
use crate::stats::Stats;
use crate::time::Time;
use crate::wheel::Wheel;

/// A single-owner cache. See the crate's documentation for its shape and invariants.
///
/// All calls but `flush`, `set_reserved_bytes` and `check_integrity` touch a bounded number of
/// items, apart from the segments of the value they are about; none allocates for items that fit
/// one chunk, except when the index grows.
pub struct Cache {
    slab: Slab,
    index: Index,
    lists: Lists,
    /// The policy is [`Eviction::Auto`], and the configuration has the one that is chosen.
    is_choosing: bool,
    are_policies_suspended: bool,
    /// While collections are padded: by class, the bytes that its collections have taken in larger chunks.
    padded_bytes: Vec<usize>,
    shares: Arc<Shares>,
    /// That by which each share evicts now.
    policies: Vec<Eviction>,
    /// One for each share, if there are several.
    ledgers: Vec<shares::Ledger>,
    /// There is one while chunks may lie in pages of the wrong share.
    relocation: Option<shares::Relocation>,
    /// How many of them evictions may pass over until the next tick.
    strays_to_pass: usize,
    /// See [`Cache::exceed_maximums`].
    exceeds_maximums: bool,
    /// See [`Cache::shrink_reserve`].
    is_reserve_shrunk: bool,
    /// Used only by S3-FIFO.
    ghost: Option<Ghost>,
    /// Lists still to be sorted after a policy change, each with the number of items left at its tail. The last list is
    /// next.
    unsorted: Option<Vec<(ListId, usize)>>,
    wheel: Wheel,
    field_timers: FieldTimers,
    leases: LeaseTable,
    /// The latest `now` of any call, so that time never goes back.
    latest: Time,
    /// See [`Cache::hold_expiry`].
    held_at: Option<Time>,
    /// See [`Cache::pause_expiry`].
    expiry_paused_until: Time,
    /// Counts items that have left or moved: tells whether a handle that was found before an allocation is
    /// still valid.
    handle_generation: u64,
    bursts: bursts::Bursts,
    uncommitted_count: usize,
    compression: compress::Compression,
    flash: Option<Box<Tier>>,
    trees: Trees,
    long_reads: long_reads::LongReads,
    string_reads: string_reads::StringReads,
    sweep: Option<Box<sweep::Sweep>>,
    age_demand: idle::AgeDemand,
    /// The items of trees that no key has yet.
    anchors: Vec<Handle>,
    /// Tells drafts that their memory is gone.
    flushes_count: u64,
    /// Kept for the next packed collection that is edited.
    buffer: PackedBuffer,
    stamps_collections: bool,
    /// Flushed databases whose items are being removed, in order, and the cursor in the first.
    flushed: Vec<Database>,
    flushed_cursor: u64,
    /// Ranges with a higher number take no new keys.
    open_range_max: u16,
    evacuation: Option<Evacuation>,
    /// The version that is given next.
    next_version: Version,
    /// Per bin, the evictions until it looks for another bin's page again.
    evictions_to_look: Vec<u8>,
    /// With the number of evictions before it.
    last_search: Option<(donor::Findings, u64)>,
    reserved_bytes: usize,
    unneeded: Unneeded,
    supply: Option<Box<dyn Supply>>,
    /// Bytes of the tables that do not grow.
    side_bytes: usize,
    /// A use doesn't make an item younger.
    is_untouched: bool,
    /// Notified of expired and evicted items.
    listener: Option<Listener>,
    /// A sample, each behind its length.
    evicted_keys: Vec<u8>,
    stats: Stats,
    config: Config,
}

/// Whether an item expired or was evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Its deadline is past. Reported when its memory is reclaimed.
    Expired,
    /// Its memory was needed for something else.
    Evicted,
}

type Listener = Box<dyn Fn(&Key<'_>, End) + Send>;

impl Cache {
    /// An empty cache. Maps the arena's address space; memory follows as items come.
    ///
    /// # Errors
    /// If the limits make no sense, or the system refuses the address space.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        config.check()?;

        let growth_bytes_max = config.growth_bytes_max.min(ARENA_BYTES_MAX);
        let is_choosing = config.eviction == Eviction::Auto;
        let config = Config {
            // A change to LRU pays within a turnover, one to S3-FIFO only after several.
            eviction: if is_choosing {
                Eviction::S3Fifo
            } else {
                config.eviction
            },
            growth_bytes_max: growth_bytes_max.max(config.memory_bytes_max),
            elements_max: config.elements_max.min(ELEMENTS_MAX),
            ..config
        };
        let pages_count = Self::pages_count(&config, config.memory_bytes_max)?;
        let arena_pages_count = Self::pages_count(&config, config.growth_bytes_max)?;
        let mut cache = Self {
            slab: Slab::new(arena_pages_count).map_err(ConfigError::Map)?,
            index: Index::new(config.ranges_count),
            lists: Lists::new(config.eviction.queues()),
            ghost: (config.eviction == Eviction::S3Fifo)
                .then(|| Ghost::new(config.memory_bytes_max)),
            is_choosing,
            are_policies_suspended: false,
            padded_bytes: Vec::new(),
            shares: Arc::default(),
            policies: vec![config.eviction],
            ledgers: Vec::new(),
            relocation: None,
            strays_to_pass: 0,
            exceeds_maximums: false,
            is_reserve_shrunk: false,
            unsorted: None,
            wheel: Wheel::new(),
            field_timers: FieldTimers::default(),
            leases: LeaseTable::new(),
            latest: Time(0),
            held_at: None,
            expiry_paused_until: Time(0),
            handle_generation: 0,
            bursts: bursts::Bursts::default(),
            uncommitted_count: 0,
            compression: compress::Compression::default(),
            flash: None,
            trees: Trees::default(),
            long_reads: long_reads::LongReads::default(),
            string_reads: string_reads::StringReads::default(),
            sweep: None,
            age_demand: idle::AgeDemand::default(),
            anchors: Vec::new(),
            flushes_count: 0,
            buffer: PackedBuffer::default(),
            stamps_collections: false,
            flushed: Vec::new(),
            flushed_cursor: 0,
            open_range_max: u16::MAX,
            evacuation: None,
            next_version: config.first_version,
            evictions_to_look: vec![0; CLASSES_COUNT],
            last_search: None,
            reserved_bytes: 0,
            unneeded: Unneeded::UNKNOWN,
            supply: None,
            side_bytes: Self::side_bytes_for(&config),
            is_untouched: false,
            listener: None,
            evicted_keys: Vec::new(),
            stats: Stats::default(),
            config,
        };
        cache.slab.keep_reserve(cache.reserve_count(pages_count));
        cache.fit_budget();
        Ok(cache)
    }

    /// Reports the keys of expired and evicted items to `listener` from now on; `None` stops the reports.
    pub fn set_end_listener(&mut self, listener: Option<Listener>) {
        self.listener = listener;
    }

    /// Call while the item still exists in this range. Flushed and hidden items are not reported.
    #[inline]
    fn report_end(&self, range: u16, handle: Handle, end: End) {
        if let Some(listener) = &self.listener {
            let (database, _) = Database::of_range(range);
            if database.0 < self.config.databases_count && !self.slab.meta(handle).is_hidden() {
                let key = self.item(handle).key();
                listener(&Key::new(key, range, self.config.hasher.hash(key)), end);
            }
        }
    }

    /// Lets `populator` make memory resident before it is needed, one huge page at a time, as far as the
    /// limit allows. From now on calls that take a page may call it with a [`Populate`]. It should pass that
    /// to another thread to [`run`](Populate::run); the next one comes when that has run or was dropped.
    /// Meanwhile the cache avoids that memory: it takes small pages, or at the limit evicts. Without a
    /// populator, the call that first touches a huge page waits until the system has cleared it, which can
    /// take milliseconds. Caches below 64 MiB, which have no huge pages, do not call it.
    pub fn populate_by(&mut self, populator: impl FnMut(Populate) + Send + 'static) {
        self.slab.populate_by(Box::new(populator));
    }

    /// A key of the first database.
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key::new(
            bytes,
            (self.config.range_of)(bytes),
            self.config.hasher.hash(bytes),
        )
    }

    /// Number of items, including expired ones that aren't reclaimed yet. O(1).
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// Number of items of one range, as [`len`](Self::len) counts them. O(1).
    pub fn range_len(&self, range: u16) -> usize {
        self.index.range_len(range)
    }

    /// Sizes the index for the numbers of items that empty ranges are about to get, in place of those of an earlier call.
    pub fn expect_items(&mut self, counts: impl IntoIterator<Item = (u16, usize)>) {
        self.index.expect_nothing();
        for (range, count) in counts {
            self.index.expect(range, count);
        }
        self.fit_budget();
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes of the nodes and blobs of all trees.
    fn trees_bytes(&self) -> usize {
        let bytes = |bin| {
            self.slab.owned_count(bin) * PAGE_BYTES - self.slab.free_chunks_count(bin) * NODE_BYTES
        };
        self.node_bins().map(bytes).sum::<usize>() + self.trees.blob_bytes
    }

    fn node_bins(&self) -> impl Iterator<Item = Bin> {
        self.lists
            .shares()
            .map(|share| Bin::new(share, ClassId::NODE))
    }

    /// Counters and gauges. O(1).
    pub fn stats(&self) -> Stats {
        let index_pages = self.slab.index_count();
        Stats {
            value_bytes: self.stats.value_bytes + self.trees_bytes() as u64,
            compressed_items: self.compression.decoders.items_count,
            saved_bytes: self.compression.decoders.saved_bytes,
            compression_bytes: self.compression.bytes as u64,
            items: self.index.len() as u64,
            items_with_ttl: self.wheel.count() as u64,
            pages_in_use: (self.slab.in_use_count() - index_pages) as u64,
            pages_resident: (self.slab.resident_count() - self.slab.withheld_count() - index_pages)
                as u64,
            pages_total: self.slab.resident_max().saturating_sub(index_pages) as u64,
            index_bytes: (self.index.heap_bytes() + index_pages * PAGE_BYTES) as u64,
            reserved_bytes: self.reserved_bytes as u64,
            memory_bytes_max: self.config.memory_bytes_max as u64,
            ..self.stats
        }
    }

    /// Does the periodic upkeep. To be called several times a second.
    pub fn tick(&mut self, now: Time) {
        self.lists.set_time(&mut self.slab, now);
        self.tick_age_table(now);
        self.free_unused_dictionaries();
        self.resume_stalled();
        self.tick_shares();
        self.tick_flash();
    }

    /// Sets the counters of events to zero.
    pub fn reset_stats(&mut self) {
        self.stats.reset_events();
        self.flash.iter_mut().for_each(|tier| tier.reset_stats());
        self.ledgers.iter_mut().for_each(shares::Ledger::reset);
    }

    /// What hashes its keys, and the names in its large collections.
    pub fn hasher(&self) -> KeyHasher {
        self.config.hasher
    }

    /// Notes the time, and returns the latest that was noted.
    #[inline]
    fn observe(&mut self, now: Time) -> Time {
        self.latest = self.latest.max(now);
        self.latest
    }

    #[inline(always)]
    fn find(&self, key: &Key<'_>) -> Option<Handle> {
        probe::count(|work| work.keys += 1);
        let slab = &self.slab;
        self.index.find(
            slab,
            key.range(),
            key.hash(),
            #[inline(always)]
            move |handle| key.is(key_of(slab, handle)),
        )
    }

    /// The items as the index sees them.
    fn indexed(config: &Config) -> Indexed {
        Indexed {
            hasher: config.hasher,
            range_of: config.range_of,
        }
    }

    /// The list that an item is in.
    #[inline]
    fn list_of(&self, handle: Handle, meta: Meta) -> ListId {
        let kind = if meta.has(Meta::MAIN) {
            ListKind::Main
        } else {
            ListKind::First
        };
        ListId::new(self.list_bin_of(handle, meta), kind)
    }

    /// The bin of that list.
    #[inline(always)]
    fn list_bin_of(&self, handle: Handle, meta: Meta) -> Bin {
        match self.is_divided() {
            false => self.list_class_of(handle, meta).into(),
            true if meta.has(Meta::CHAIN) => Bin::new(
                self.slab.bin_of(handle).share,
                self.list_class_of(handle, meta),
            ),
            true => self.slab.bin_of(handle),
        }
    }

    /// The class of that list. A plain string is always in the best fitting class, so its header tells the class
    /// without a look at the page table.
    #[inline(always)]
    fn list_class_of(&self, handle: Handle, meta: Meta) -> ClassId {
        if !meta.has(Meta::CHAIN | Meta::ENCODED) {
            let layout = Layout::of(&self.slab, handle, meta);
            ClassId::fitting(layout.bytes()).expect("an item fits its chunk")
        } else if meta.has(Meta::CHAIN) {
            ClassId::from_index(meta.value_field())
        } else {
            self.slab.class_of(handle)
        }
    }
}

/// What the index asks about items.
struct Indexed {
    hasher: KeyHasher,
    range_of: fn(&[u8]) -> u16,
}

impl Items for Indexed {
    fn hash(&self, slab: &Slab, handle: Handle) -> u64 {
        self.hasher.hash(key_of(slab, handle))
    }

    fn range(&self, slab: &Slab, handle: Handle) -> u16 {
        (self.range_of)(key_of(slab, handle))
    }

    fn prefetch(&self, slab: &Slab, handle: Handle) {
        slab.prefetch(handle);
    }
}
