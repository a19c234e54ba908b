//! When memory is tight, a write compresses what came before it. So no writer is faster than compression.

use fulmar_engine::limits::{COMPRESSED_BYTES, PAGE_BYTES};
use fulmar_engine::{Cache, Effort, Key, Lag, Time};

use super::{Pressure, WATCH_MS};
use crate::change::Consumer;
use crate::{Change, Now, Shard};

/// So much may stay in the queue, for an idle moment in which it is compressed thoroughly.
const LEFT_BYTES_MAX: usize = 128 << 10;
/// A write takes one step of a pass for each so many of its bytes. It stops when it has made its own room.
const BYTES_PER_STEP: usize = 128;
/// The most that one write compresses for those before it.
const PAID_BYTES_MAX: usize = 1 << 20;
/// What a batch from another node counts as.
const BATCH_BYTES: usize = 64 << 10;

/// Whether writes must call [`Shard::prepare_write`]. As a consumer it costs the other shards' commands no further test of a flag.
pub(crate) struct WriteCheck {
    is_on: bool,
    due_bytes: u64,
}

impl Default for WriteCheck {
    fn default() -> Self {
        Self {
            is_on: false,
            due_bytes: u64::MAX,
        }
    }
}

impl Consumer for WriteCheck {
    fn is_active(&self) -> bool {
        self.is_on
    }

    fn consume(&mut self, _: &Change<'_>, _: &mut Cache, _: Time) {}
}

impl Shard {
    /// Whether [`prepare_write`](Self::prepare_write) may have something to do or to say.
    #[inline]
    pub fn checks_writes(&self) -> bool {
        self.consumers.write_check.is_on || self.consumers.flash.is_some()
    }

    /// Makes room for so many bytes for a key, or for any, and says how far that work is behind. To be called between commands.
    pub fn prepare_write(&mut self, key: Option<&Key<'_>>, bytes: usize, now: Now) -> Lag {
        let lag = self
            .consumers
            .write_check
            .is_on
            .then(|| self.compress_for_write(key, bytes, now));
        self.cache.trim_segments();
        lag.flatten()
            .unwrap_or(Lag::None)
            .max(self.cache.flash_lag(key, bytes))
    }

    /// The same for a write that is refused unless all its `bytes` are free at once. True if it should wait.
    #[cold]
    pub fn prepare_large_write(&mut self, key: &Key<'_>, bytes: usize, now: Now) -> bool {
        let Some(own) = &mut self.compression else {
            return false;
        };
        own.expected = Some((self.cache.share_of(key), bytes));
        (own.expected_until, own.reviewed_at) = (Time(now.time.0 + WATCH_MS), None);
        self.review_for_write(now.time);
        self.compress_for_write(Some(key), bytes, now) >= Some(Lag::Much)
    }

    /// Whether so many bytes, stored in one step, could displace more than the write buffers of flash take.
    pub fn outruns_flash(&mut self, bytes: usize) -> bool {
        self.cache.trim_segments();
        bytes > 0 && self.cache.outruns_flash(bytes)
    }

    /// [`prepare_write`](Self::prepare_write) for a batch of items from another node or a snapshot. True if it should wait.
    #[inline]
    pub fn batch_awaits_room(&mut self, now: Now) -> bool {
        self.checks_writes() && self.prepare_write(None, BATCH_BYTES, now) > Lag::None
    }

    /// To be called after a value was stored. A tick would find out too late that memory gets short.
    #[inline(always)]
    pub(crate) fn note_stored(&mut self) {
        if self.cache.compressible_bytes_ever() >= self.consumers.write_check.due_bytes {
            self.check_writes(true, u64::MAX);
        }
    }

    /// If not now, then after so many bytes of strings.
    #[cold]
    #[inline(never)]
    pub(super) fn check_writes(&mut self, is_on: bool, after_bytes: u64) {
        self.consumers.write_check = WriteCheck {
            is_on,
            due_bytes: self
                .cache
                .compressible_bytes_ever()
                .saturating_add(after_bytes),
        };
        self.consumers.refresh();
    }

    /// Also draws the first samples of a lesson, which tell whether it is worth waiting for.
    #[cold]
    fn review_for_write(&mut self, now: Time) -> Option<()> {
        self.review_compression(now);
        let own = self.compression.as_mut()?;
        own.has_news = true;
        let mut lesson = own.lesson.take_if(|lesson| !lesson.is_promising())?;
        while lesson.draw(self, now) && !lesson.is_promising() {}
        self.compression.as_mut()?.lesson = lesson.if_promising(&self.cache);
        Some(())
    }

    fn compress_for_write(&mut self, key: Option<&Key<'_>>, bytes: usize, now: Now) -> Option<Lag> {
        let own = self.compression.as_mut()?;
        // An edit or a RENAME of a compressed string stores far more than its arguments. The next write pays for that.
        let written_bytes = self.cache.compressible_bytes_ever();
        let paid_bytes = std::mem::replace(&mut own.paid_bytes, written_bytes + bytes as u64);
        let unpaid_bytes = written_bytes
            .saturating_sub(paid_bytes)
            .min(PAID_BYTES_MAX as u64);
        let owed_bytes = bytes + usize::try_from(unpaid_bytes).expect("it is bounded");
        if own.has_burst(&self.cache) || own.outlook.awaited.is_some() {
            self.review_for_write(now.time);
        }
        let (outlook, share) = (
            &self.compression.as_ref()?.outlook,
            key.map(|key| self.cache.share_of(key)),
        );
        let pressure = share.map_or_else(
            || outlook.highest_pressure(),
            |share| outlook.pressures[share.index()],
        );
        (pressure >= Pressure::Evicting).then_some(())?;
        let is_refusing = pressure == Pressure::Refusing;
        let lack = if is_refusing {
            Lag::Blocking
        } else {
            Lag::Much
        };
        let awaited = outlook
            .awaited
            .filter(|(of, _)| share.is_none_or(|share| of.contains(share)));
        let awaits_lesson = awaited.is_some_and(|(_, is_training)| is_training || is_refusing);

        // In a cache that evicts anyway, a few more items are not worth a stall.
        let has_kept_all = now.time >= self.compression.as_ref()?.evicts_until;
        if awaited.is_some()
            && has_kept_all
            && bytes >= *COMPRESSED_BYTES.start()
            && self.cache.lacks_room(key, outlook.margin_bytes)
        {
            return Some(Lag::Blocking);
        }
        let left_bytes = if is_refusing { 0 } else { LEFT_BYTES_MAX };
        let has_backlog =
            self.pay_for(owed_bytes, left_bytes) || is_refusing && self.has_fast_pass();
        Some(match () {
            () if (awaits_lesson || has_backlog)
                && (is_refusing || bytes > PAGE_BYTES)
                && self.cache.lacks_room(key, bytes + PAGE_BYTES) =>
            {
                lack
            }
            () if awaits_lesson && bytes >= *COMPRESSED_BYTES.start() => Lag::Some,
            () => Lag::None,
        })
    }

    /// Compresses the queue down to `left_bytes`, and older strings until `bytes` are saved. True if the queue is still too long.
    fn pay_for(&mut self, bytes: usize, left_bytes: usize) -> bool {
        let queued_max = left_bytes.max(
            self.cache
                .queued_bytes()
                .saturating_sub((2 * bytes).min(PAID_BYTES_MAX)),
        );
        let bytes = bytes.min(PAID_BYTES_MAX);
        let saved_min = self.cache.saved_bytes() + 2 * bytes as u64;
        let mut steps = 0..if self.has_fast_pass() {
            bytes / BYTES_PER_STEP
        } else {
            0
        };
        let mut is_owed = |cache: &Cache| {
            cache.queued_bytes() > queued_max
                || cache.saved_bytes() < saved_min && steps.next().is_some()
        };
        if is_owed(&self.cache) {
            self.compress_while(Effort::Fast, &mut is_owed);
        }
        self.cache.queued_bytes() > left_bytes
    }

    fn has_fast_pass(&self) -> bool {
        self.cache.pass_effort() == Some(Effort::Fast)
    }
}
