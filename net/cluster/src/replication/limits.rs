//! Named bounds of replication.

/// Memory and time that one core gives to replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Size of the log. Its memory is touched as it fills.
    pub log_bytes_max: usize,
    /// Age at which entries of the log are dropped.
    pub log_age_ms_max: u64,
    /// Bytes on their way to one follower that are not acknowledged.
    pub window_bytes_max: usize,
    /// Most bytes a second of full syncs, so that clients don't wait for them. `u64::MAX` is no limit.
    pub sync_bytes_per_second: u64,
    /// Memory for the keys that are written while a range has a gap or no quorum. With 0, nothing is merged.
    pub changed_keys_bytes_max: usize,
}

/// The log takes this fraction of a core's memory by default.
pub const LOG_MEMORY_DIVISOR: usize = 20;
/// Age of the log's oldest entries by default. Its memory is set aside anyway, so a node may be away for long.
pub const LOG_AGE_MS_MAX: u64 = 24 * 60 * 60_000;
/// This fraction of the log's memory is for the keys that followers were sent while they catch up.
pub const SENT_KEYS_DIVISOR: usize = 32;
/// Smallest log: a few entries with the longest keys.
pub const LOG_BYTES_MIN: usize = 256 * 1024;
/// Largest log, whatever the memory limit.
pub const LOG_BYTES_MAX: usize = 1 << 31;
/// Unacknowledged bytes to one follower by default.
pub const WINDOW_BYTES_MAX: usize = 4 << 20;

/// Bytes a second of a core's full syncs, until its node sets another pace.
pub const SYNC_BYTES_PER_SECOND: u64 = 32 << 20;
/// No follower slows a full sync below so many bytes a second.
pub const SYNC_RATE_MIN: u64 = 256 * 1024;
/// A full sync pauses while a follower has not acknowledged this many bytes of it. New writes, and the end of a
/// hand-over, would have to wait behind them.
pub const SYNC_WINDOW_BYTES_MAX: usize = 512 * 1024;
/// A core counts as being filled for this long after an item of a full sync.
pub const FILLING_MS: u64 = 1_000;
/// After a pause, a full sync makes up for at most this long.
pub const SYNC_BURST_MS: u64 = 20;
/// Batches on their way to one follower that are not acknowledged.
pub const WINDOW_BATCHES_MAX: usize = 64;
/// A batch ends with the entry that reaches this many bytes of keys and values.
pub const BATCH_BYTES_MAX: usize = 256 * 1024;
/// Most entries of a batch.
pub const BATCH_ENTRIES_MAX: usize = 1_024;
/// A buffer of held entries ends with the one that reaches this many bytes, so that little of it is unused.
pub const HELD_RUN_BYTES: usize = 2 * 1024;
/// While some replicas are partial, they are looked at this often.
pub const PARTIAL_CHECKED_MS: u64 = 10;
/// A batch goes on to the end of a command, so that a copy gets its writes together. It may exceed the bounds above by
/// this factor for that.
pub const BATCH_OVERRUN_FACTOR: usize = 3;
/// What an element of a piece counts beside its bytes, since storing it takes the follower as long.
pub const ELEMENT_COST_BYTES: usize = 64;
/// Most entries of the log that are read for one batch. Many may not be sent: those of ranges that the
/// follower doesn't have, and those of keys that the batch contains already.
pub const BATCH_SCAN_MAX: usize = 8_192;
/// Longest key: that of the engine, and what tells its database.
pub const KEY_BYTES_MAX: usize = 16 * 1024 + 7;
/// Longest value that is sent as one entry. Longer ones are sent in parts.
pub const SET_BYTES_MAX: usize = 64 * 1024;
/// Most pieces of a value that is sent as one entry.
pub const SET_PARTS_MAX: usize = 32;
/// Longest part of a long value.
pub const PART_BYTES_MAX: usize = 64 * 1024;
/// Longest effect. It is applied in one step; a larger change sends the whole value.
pub const EFFECT_BYTES_MAX: usize = 16 << 20;
/// Nor may an effect take more than this fraction of the log.
pub const EFFECT_LOG_DIVISOR: usize = 8;
/// Memory for the keys of the long values that wait for one follower. That is several GiB of values; beyond it
/// their ranges get a full sync.
pub const TRANSFERS_BYTES_MAX: usize = 8 << 20;
/// Values that a follower waits for from each primary's core; others count as evicted. It remembers as many that came.
pub const MISSING_KEYS_MAX: usize = 1_024;
/// Memory for the keys of further values, which it has in an older state or on flash without their stamps. Beyond it a new session brings their effects again.
pub const QUEUED_BYTES_MAX: usize = 4 << 20;
/// A follower that loses a value again within this time asks for it no sooner. The wait doubles each time,
pub const MISSING_RETRY_MS: u64 = 1_000;
/// up to this.
pub const MISSING_RETRY_MS_MAX: u64 = 60_000;
/// How often the waits for missing values are looked at.
pub const MISSING_CHECKED_MS: u64 = 100;
/// How often a follower that is behind is told the last write of its ranges.
pub const LAST_WRITES_MS: u64 = 100;
/// Items that a full sync takes from the index at a time. A call may return up to an index table more.
pub const SYNC_ITEMS_PER_STEP: usize = 64;
/// Items of a range that are dropped at a time; a call may drop an index table more.
pub const DROP_ITEMS_PER_STEP: usize = 512;
/// Items that a batch drops while it is applied, when ranges are flushed. A copy with more is dropped
/// in steps, and filled again.
pub const FLUSH_ITEMS_PER_BATCH: usize = 8_192;
/// The followers of a sole primary drop each flushed range at once, and so stay complete. It counts as this much, to keep
/// their steps short.
pub const FLUSH_COST_BYTES: usize = BATCH_BYTES_MAX / 4;
/// Keys that a rewinding copy asks for at a time.
pub const FETCH_KEYS_MAX: usize = 256;
/// Keys that are asked for in one group of messages end with the one that reaches this many bytes.
pub const ASKED_BYTES_MAX: usize = 256 * 1024;
/// Entries of its own log that a rewinding core looks at in one step.
pub const REWIND_SCAN_MAX: usize = 8_192;
/// Positions in one acknowledgement.
pub const ACK_POSITIONS_MAX: usize = 512;
/// A range that was offered and not answered is offered again after this time.
pub const OFFER_RETRY_MS: u64 = 2_000;
/// Such offers are looked for this often.
pub const OFFERS_CHECKED_MS: u64 = 100;
/// How often a session without writes is checked for a follower that no longer takes part.
pub(super) const ACKS_CHECKED_MS: u64 = 1_000;
/// A new session begins when nothing was acknowledged for this long.
pub const STALL_MS: u64 = 10_000;
/// A key that is read all the time is reported to its copies again after this time, or sooner.
pub const TOUCH_MS: u64 = 60_000;
/// How often reads are reported, unless writes replace the items faster.
pub const TOUCHES_REPORT_MS: u64 = 250;
/// Size of the ring of read keys to be reported. At most half of it is filled between two reports.
pub const TOUCHES_BYTES_MAX: usize = 256 * 1024;
/// How many of these keys are read for one batch.
pub const TOUCHES_PER_BATCH: usize = 512;
/// Places in the table of keys that were reported.
pub const TOUCHES_PLACES: usize = 64 * 1024;
/// The longest reply that a receipt keeps.
pub const RECEIPT_REPLY_BYTES_MAX: usize = 16 * 1024;

/// How long a receipt is kept.
pub const RECEIPT_MS_MAX: u64 = 60_000;

/// Changes of a range's primary that a copy remembers.
pub const FORKS_MAX: usize = 8;
/// What a batch's entry costs beside its key and value: an estimate, for windows and lags.
pub const ENTRY_OVERHEAD_BYTES: usize = 24;

/// Gaps that a copy remembers.
pub const GAPS_MAX: usize = 4;
/// How long changed keys are tracked behind a gap, if the range has an older copy's keys.
pub const TRACKED_MS: u64 = 3_600_000;
/// How long they are tracked if it went on empty or half filled.
pub const TRACKED_EMPTY_MS: u64 = 24 * 60 * 60_000;
/// How long deletions of protected keys are tracked.
pub const TRACKED_DELETIONS_MS: u64 = 7 * TRACKED_EMPTY_MS;
/// How often the ages of gaps are looked at.
pub const TRACKING_CHECKED_MS: u64 = 1_000;
/// The changed keys that a core writes into a snapshot, at most.
pub const SAVED_CHANGED_KEYS_BYTES_MAX: usize = 256 * 1024;
/// Patterns that a set of changed keys has, at most. Each key of the range is matched against all.
pub const CHANGED_PATTERNS_MAX: usize = 256;
/// Sets of invalidations that a range keeps apart. Later ones are added to the last.
pub const DISCARDED_MAX: usize = 3;
/// Ranges that a core merges at a time.
pub const MERGES_AT_ONCE: usize = 32;
/// A request of a merge ends with the record or entry that reaches this many bytes.
pub const MERGE_STEP_BYTES: usize = 8 * 1024;
/// A request of a merge is repeated after this time. The wait doubles each time,
pub const MERGE_RESEND_MS: u64 = 50;
/// up to this.
pub const MERGE_RESEND_MS_MAX: u64 = 1_000;
/// How long the end of a merge waits for the replicas. One without room may never catch up.
pub const MERGE_CONFIRM_MS_MAX: u64 = 5_000;
/// Of a core's stale copies that need a full sync, this fraction is emptied at a time for each primary.
pub const REFILLED_DIVISOR: usize = 64;
/// At least so many are, to keep their primaries busy.
pub const REFILLED_MIN: usize = 4;

impl Limits {
    /// The default limits for a core with this much memory.
    pub fn for_memory(memory_bytes: usize) -> Self {
        let log_bytes_max = (memory_bytes / LOG_MEMORY_DIVISOR).clamp(LOG_BYTES_MIN, LOG_BYTES_MAX);
        Self {
            log_bytes_max,
            changed_keys_bytes_max: log_bytes_max,
            log_age_ms_max: LOG_AGE_MS_MAX,
            window_bytes_max: WINDOW_BYTES_MAX,
            sync_bytes_per_second: SYNC_BYTES_PER_SECOND,
        }
    }
}

const _: () = assert!(SET_BYTES_MAX <= BATCH_BYTES_MAX);
const _: () = assert!(PART_BYTES_MAX <= BATCH_BYTES_MAX);

/// So many values are fetched from flash ahead of the one that is waited for.
pub const READ_AHEAD_KEYS: usize = 32;
