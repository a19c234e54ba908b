//! Named bounds of the engine: sizes of what it stores and work per call.

/// Longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 16 * 1024 - 1;

/// Longest value that `Config::value_bytes_max` may allow, in bytes.
pub const VALUE_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Largest item (header, extensions, key and value) that lives in one chunk; the value of a larger one is a
/// chain of segments. 16 chunks of this size fill a page. Below it, rounding up to a slab class wastes at
/// most about 6 %; above it, a chain wastes less than that.
pub const INLINE_ITEM_BYTES_MAX: usize = 4096;

/// A value up to this length lies in its item's chunk however long the key is, so that numbers are always in one piece.
pub const SHORT_VALUE_BYTES_MAX: usize = 64;

/// A collection with more elements, or with more bytes in its packed form, is a tree. The bytes leave room in one chunk for
/// an ordinary key.
pub const PACKED_ELEMENTS_MAX: usize = 128;
/// See [`PACKED_ELEMENTS_MAX`].
pub const PACKED_BYTES_MAX: usize = INLINE_ITEM_BYTES_MAX - 256;

/// Most elements that `Config::elements_max` may allow in one collection.
pub const ELEMENTS_MAX: usize = 1_000_000_000;

/// The lengths of the strings that may be compressed. Longer ones are sent without a copy.
pub const COMPRESSED_BYTES: std::ops::RangeInclusive<usize> = 128..=16 * 1024;

/// The string of a longer key stays plain. So compression always saves more than further extensions would take.
pub const COMPRESSED_KEY_BYTES_MAX: usize = 1024;

/// The lengths of the strings that go to flash.
pub const FLASH_VALUE_BYTES: std::ops::RangeInclusive<usize> = 512..=1 << 20;

/// The string of a longer key does not.
pub const FLASH_KEY_BYTES_MAX: usize = 250;

/// Longest dictionary: LZ4 reaches back no further.
pub const DICTIONARY_BYTES_MAX: usize = 64 * 1024;

/// Most dictionaries that the items of a cache use at a time.
pub const DICTIONARIES_MAX: usize = 31;

/// Most shares, including the default one.
pub const SHARES_MAX: usize = 16;

/// Items of other shares that one eviction passes over, while they wait to be moved after a change of the shares.
pub const STRAYS_PASSED_MAX: usize = 4096;

/// The same for all evictions between two ticks.
pub const STRAYS_PASSED_PER_TICK: usize = 32 * STRAYS_PASSED_MAX;

/// Bytes of a tree's node.
pub const NODE_BYTES: usize = 1024;

/// Chunks of dead trees that are freed at a time, apart from `Cache::advance`: a page of nodes.
pub const DEAD_CHUNKS_PER_STEP: usize = PAGE_BYTES / NODE_BYTES;

/// Moving a node counts as this many chunks, since it has many links.
pub const CHUNKS_PER_NODE: usize = 4;

/// Bytes in a page, the unit in which memory moves between slab classes and the system.
pub const PAGE_BYTES: usize = 64 * 1024;

/// Most expired items (or wheel entries moved to a finer level) one call of `Cache::advance`
/// handles, whatever its caller allows.
pub const ADVANCE_WORK_MAX: usize = 1024;

/// Leased items that an eviction skips in one class before it takes a page from another class.
pub const EVICTION_SKIPS_MAX: usize = 16;

/// Items that must stay or are in use, and that one eviction passes over in a class, where a policy keeps some
/// items. There are many only after a change of the policy.
pub const PASSED_OVER_MAX: usize = 128;

/// Items of a class that are compared to find the one that expires soonest.
pub const COMPARED_ITEMS_MAX: usize = 16;

/// Used items that S3-FIFO spares in one eviction. After that it evicts the next one even if it was used.
pub const EVICTION_REINSERTS_MAX: usize = 32;

/// When a class looks for a page, it checks the next item to be evicted of at most this many classes with
/// older items. Each item may turn out to be in use.
pub const DONORS_PER_LOOK_MAX: usize = 4;

/// When no other class had older items, a class looks for a page again after this many evictions.
pub const EVICTIONS_PER_LOOK: u8 = 64;

/// What one such search has seen holds for all classes during this many evictions.
pub const EVICTIONS_PER_SEARCH: u64 = 128;

/// Chunks that one call empties in a page that is needed now. Emptying a chunk moves its content and may
/// evict one item.
pub const EVACUATED_CHUNKS_MAX: usize = 128;

/// Chunks that every write empties while a page is being emptied.
pub const EVACUATED_BY_THE_WAY: usize = 48;

/// A call that needs a whole page, and gets one from the reserve, empties as much of another page as a write
/// of this many bytes does.
pub const EVACUATED_AT_ONCE_BYTES: usize = 16 * 1024;

/// How many pages with free chunks are compared to find the emptiest.
pub const PARTIAL_PAGES_MAX: usize = 16;

/// Free pages that are kept resident: 4 MiB, two huge pages. With 1 GB of new items a second they last for 4
/// ms, the time to make more pages resident.
pub const AHEAD_PAGES: usize = 64;

/// Free pages that one call gives back to the system.
pub const RETURNED_PAGES_MAX: usize = 8;

/// Pages that are kept free for the index and for classes without items.
pub const RESERVED_PAGES_MAX: usize = 8;

/// Smaller caches keep one page in this many free, at least one.
pub const PAGES_PER_RESERVED: usize = 128;

/// Mean number of entries per index table at which the range gets one more table.
pub const TABLE_ENTRIES_MEAN_MAX: usize = 384;

/// Most entries that one step of index growth moves. Since hashes are keyed, no table gets more.
pub const INDEX_MOVES_MAX: usize = 1024;

/// Index tables that one removal moves out of a page that is being emptied.
pub const INDEX_RUNS_MAX: usize = 4;

/// Random probes that `Cache::random` makes before it walks from table to table.
pub const RANDOM_PROBES_MAX: usize = 64;

/// Index tables that `Cache::random` walks from a random place when its probes missed.
pub const RANDOM_TABLES_MAX: usize = 65_536;

/// Empty index buckets that one `Cache::scan` call visits at most.
pub const SCAN_BUCKETS_MAX: usize = 1024;

/// Most ranges that the keys of a database can be divided into.
pub const RANGES_COUNT_MAX: u16 = 1 << RANGE_BITS;

/// Bits of a key's range; those above them tell the database.
pub(crate) const RANGE_BITS: u32 = 11;

/// Most databases that a cache can have. There is a number more, for one that was flushed.
pub const DATABASES_COUNT_MAX: u8 = 31;

const _: () = assert!(KEY_BYTES_MAX < 1 << 14);
const _: () = assert!(VALUE_BYTES_MAX < u32::MAX as usize);
const _: () = assert!(INLINE_ITEM_BYTES_MAX <= 1 << 12);
const _: () = assert!(SHORT_VALUE_BYTES_MAX < 1 << 12);
const _: () = assert!(ELEMENTS_MAX < i32::MAX as usize);
