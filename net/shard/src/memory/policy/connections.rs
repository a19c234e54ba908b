//! Which connection may receive long input, and how long it waits for memory.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::{Cache, ShareId, Time};

use super::{
    CLIENTS_BASE_BYTES_PER_SHARD, Denial, Input, LARGE_OVERDRAFT_BYTES, OVERDRAFT_BYTES_MAX,
    Purpose, STARVING_MS, TURN_MS, UNASKED_BYTES_MAX, VALUE_WAIT_MS_MAX, WAIT_MS_MAX,
    WIDE_VALUE_BYTES,
};
use crate::memory::{Account, Budget, Charge, Held, Shortage, Transit};

impl Budget {
    /// Whether the limit has room for another client of `bytes`, beside those that take `taken`.
    pub(in crate::memory) fn fits_client(&self, bytes: usize, taken: usize) -> bool {
        taken + bytes <= self.limit() / 2
            && self.obtainable_bytes(self.limit()) >= bytes.cast_signed()
    }

    /// Whether the users or the slow log may grow by `more`, to `bytes`.
    pub(in crate::memory) fn fits_records(&self, more: usize, bytes: usize) -> bool {
        bytes <= self.limit() / 4 && self.obtainable_bytes(self.limit()) >= more.cast_signed()
    }

    /// Whether eviction can make room for all buffers.
    pub fn can_cover_buffers(&self) -> bool {
        self.obtainable_bytes(self.limit()) >= 0
    }

    /// What clients and buffers would take beyond all that the base has for them, if they grew by `more_bytes`.
    pub fn excess_bytes(&self, more_bytes: usize) -> usize {
        let bytes_max = OVERDRAFT_BYTES_MAX
            + CLIENTS_BASE_BYTES_PER_SHARD * self.shards_count()
            + self.reserve_bytes() / 2;
        (self.overdraft_bytes() + self.client_bytes().from_base + more_bytes)
            .saturating_sub(bytes_max)
    }

    /// What an incomplete command may hold without asking. This is less while buffers take much beyond the limit.
    pub fn unasked_bytes_max(&self) -> usize {
        UNASKED_BYTES_MAX / if self.is_overdrawn() { 4 } else { 1 }
    }

    /// Reserves in `charge` the `bytes` that a connection is about to take.
    ///
    /// # Errors
    /// There is no room now.
    pub fn admit(
        &self,
        kind: Input,
        bytes: usize,
        charge: &mut Charge,
        transit: &mut Transit,
        held: &mut dyn Held,
        now: Time,
    ) -> Result<(), Denial> {
        // The wait is not ended if it fails, so the next parts don't wait again.
        let has_waited = transit
            .waits_since
            .is_some_and(|at| now.0 >= at.0 + TURN_MS);
        let reserved = match kind {
            Input::Command => return self.admit_command(bytes, charge, transit, held, now),
            _ if !has_waited && self.is_ahead_of_flash(held) => {
                return Err(self.wait(transit, TURN_MS, now));
            }
            Input::NodeData | Input::StringReply | Input::ReadReply
                if self.in_transit_bytes() > self.limit() / 4 =>
            {
                Err(Shortage::Full)
            }
            Input::NodeData | Input::StringReply => charge.reserve(bytes, Purpose::Work, held),
            Input::ReadReply | Input::WriteReply => charge.reserve(bytes, Purpose::ReplyPart, held),
        };
        if reserved.is_ok() {
            transit.end_wait();
            return Ok(());
        }
        // Earlier replies get a moment to leave.
        if kind == Input::WriteReply && (has_waited || self.in_transit_bytes() == 0) {
            return charge
                .reserve(bytes, Purpose::OnlyCopy, held)
                .or(Err(Denial::Refuse));
        }
        self.starving_at.store(now.0, Relaxed);
        if !matches!(kind, Input::StringReply | Input::ReadReply) || reserved != Err(Shortage::Full)
        {
            return Err(self.wait(transit, TURN_MS, now));
        }
        // Otherwise each of the replies behind a refused one would stop the link for as long again.
        if now.0 < self.reads_refused_until.load(Relaxed) {
            transit.end_wait();
            return Err(Denial::Refuse);
        }
        let denial = self.wait(transit, TURN_MS, now);
        if denial == Denial::Refuse {
            self.reads_refused_until.store(now.0 + TURN_MS, Relaxed);
        }
        Err(denial)
    }

    /// Whether a link takes the next part of a write's reply, or lets earlier replies leave first.
    ///
    /// [`admit`](Self::admit) would not make it wait while there are items: they make room for each part that it admits.
    ///
    /// # Errors
    /// It is to wait; or all links have waited in vain, since the clients of those replies may not read at all.
    pub fn pace_write_reply(&self, now: Time) -> Result<(), Denial> {
        let loan = self.loan_bytes_max();
        // The margin is for what a link still receives when it pauses.
        let has_many = self.bytes_of(Account::Messages) > self.unread_bytes_max()
            && self.obtainable_bytes(0) < loan.cast_signed();
        if !has_many && !self.lacks_reply_room() {
            self.links_paused_at.store(u64::MAX, Relaxed);
            return Ok(());
        }
        self.lend(loan);
        match now
            .0
            .saturating_sub(self.links_paused_at.fetch_min(now.0, Relaxed))
        {
            ..TURN_MS => Err(Denial::Wait),
            _ => Err(Denial::Refuse),
        }
    }

    /// Whether a link takes any reply. Each client may leave a short one unread, but a crowd of them has to stop somewhere.
    ///
    /// # Errors
    /// It is to wait; or the links have waited in vain.
    pub fn pace_replies(&self, now: Time) -> Result<(), Denial> {
        if !self.are_buffers_at_bound() {
            if self.flood_began_at.load(Relaxed) != u64::MAX {
                self.flood_began_at.store(u64::MAX, Relaxed);
            }
            return Ok(());
        }
        match now
            .0
            .saturating_sub(self.flood_began_at.fetch_min(now.0, Relaxed))
        {
            ..TURN_MS => Err(Denial::Wait),
            _ => Err(Denial::Refuse),
        }
    }

    /// A link can wait no longer.
    pub fn note_flooded(&self) {
        self.flood_began_at.store(0, Relaxed);
    }

    /// Whether forwarded writes get room only for the replies that are never refused.
    #[inline]
    pub fn is_flooded(&self) -> bool {
        self.flood_began_at.load(Relaxed) == 0 && self.are_buffers_at_bound()
    }

    /// Whether buffers take so much that each client has been disconnected that may be, and replies have a part in that.
    fn are_buffers_at_bound(&self) -> bool {
        let (loan, replies) = (
            self.loan_bytes_max(),
            [Account::Connections, Account::Messages],
        );
        let bytes_max = loan + LARGE_OVERDRAFT_BYTES;
        let is_over = self.buffers_bytes() > self.buffers_bytes_max() + bytes_max
            || self.uncovered_bytes() > bytes_max && !self.can_cover_buffers();
        is_over && replies.map(|one| self.bytes_of(one)).iter().sum::<usize>() > loan
    }

    /// While much is in transit, clients take turns: if all went on, none might get to its end.
    fn admit_command(
        &self,
        bytes: usize,
        charge: &mut Charge,
        transit: &mut Transit,
        held: &mut dyn Held,
        now: Time,
    ) -> Result<(), Denial> {
        let (all_bytes, limit) = (self.in_transit_bytes(), self.limit());
        let others_bytes = all_bytes.saturating_sub(transit.bytes());
        if self.is_ahead_of_flash(held) {
            return Err(self.wait(transit, WAIT_MS_MAX, now));
        }
        // Leases end by themselves, so they are worth waiting for.
        let has_leases = now.0 < self.leases_awaited_until.load(Relaxed);
        let full_wait_ms = if has_leases { WAIT_MS_MAX } else { 0 };
        // Those who wait keep their buffers, and these already take more than can be made up for.
        if self.limit_overdraft(held) == Err(Shortage::Full) {
            return Err(self.wait(transit, full_wait_ms, now));
        }
        let may_go_on =
            all_bytes <= limit / 8 || others_bytes <= limit / 3 && transit.take_turn(self, now);
        match (may_go_on && !self.would_cost_flash_keys(bytes, held))
            .then(|| charge.reserve(bytes, Purpose::Work, held))
        {
            Some(Ok(())) => {
                transit.end_wait();
                Ok(())
            }
            // Nobody has anything that the client could wait for.
            Some(Err(Shortage::Full)) if others_bytes == 0 => {
                Err(self.wait(transit, full_wait_ms, now))
            }
            _ => Err(self.wait(transit, WAIT_MS_MAX, now)),
        }
    }

    /// Whether input has to wait for the disk: at the end of the overdraft, values make room at once, even if that evicts them.
    fn is_ahead_of_flash(&self, held: &mut dyn Held) -> bool {
        self.overdraft_bytes() > self.overdraft_bytes_max() / 2 && self.awaits_flash(held)
    }

    /// Makes room for a command's next bytes without evicting stubs or outrunning the disk; true if that is impossible now. A command that waits or is
    /// refused loses nothing, whereas a page of stubs stands for megabytes on flash.
    fn would_cost_flash_keys(&self, bytes: usize, held: &mut dyn Held) -> bool {
        // The rest of the overdraft is for short buffers, and for the pages that the command will fill.
        let allowed = self.available().max(0).unsigned_abs() + self.overdraft_bytes_max() / 4 * 3;
        let lacking = (self.overdraft_bytes() + bytes).saturating_sub(allowed);
        let has_stubs = |cache: &mut Cache| cache.flash_stats().items > 0;
        let may_give = |cache: &Cache| {
            cache.free_bytes() > 0 || !(cache.has_only_stubs() || cache.is_flash_behind())
        };
        lacking > 0
            && self.fits_buffers(bytes)
            && (0..self.shards_count()).any(|place| self.with(place, held, has_stubs) == Some(true))
            && self.make_room_among(
                &may_give,
                self.available() + lacking.cast_signed(),
                usize::MAX,
                held,
            ) == Err(Shortage::Busy)
    }

    /// Thousands of leases take memory, too. If there is none, a read of many keys waits a while for those that are being sent.
    pub fn delays_leases(&self, transit: &mut Transit, held: &mut dyn Held, now: Time) -> bool {
        let has_leases = |place| {
            held.engine(place)
                .is_some_and(|cache| cache.stats().leased_bytes > 0)
        };
        // The rest is for the commands that are still arriving.
        let is_short = self.overdraft_bytes() > OVERDRAFT_BYTES_MAX / 4 * 3;
        if is_short
            && (0..self.shards_count()).any(has_leases)
            && !self.may_lease_late(transit, now)
        {
            self.leases_awaited_until.store(now.0 + TURN_MS, Relaxed);
            return self.wait(transit, u64::MAX, now) == Denial::Wait;
        }
        transit.end_wait();
        false
    }

    /// Reads that have waited long go on one by one, the oldest first. All at once would exceed the fixed base.
    pub(in crate::memory) fn may_lease_late(&self, transit: &Transit, now: Time) -> bool {
        let Some(Time(since)) = transit.waits_since.filter(|at| now.0 >= at.0 + WAIT_MS_MAX) else {
            return false;
        };
        // The oldest may have left, so the turn is kept for it only for a while.
        let is_oldest = since <= self.late_read_since.fetch_min(since, Relaxed);
        let interval_ms = if is_oldest { TURN_MS } else { 2 * TURN_MS };
        let take_turn = |last| (now.0 >= last + interval_ms).then_some(now.0);
        let has_turn = self
            .leased_late_at
            .try_update(Relaxed, Relaxed, take_turn)
            .is_ok();
        if has_turn {
            self.late_read_since.store(u64::MAX, Relaxed);
        }
        has_turn
    }

    /// Prepares for the next part of a value of `len` bytes that is received into a shard.
    pub fn prepare_value(&self, len: usize, held: &mut dyn Held) {
        self.collect_unused(held);
        self.repay_bursts(held);
        if (WIDE_VALUE_BYTES..self.limit()).contains(&len)
            && self.shards_count() > 1
            && !self.keeps_items()
        {
            // If a disk is behind, the next part waits for it. No shard gives up newer items instead.
            let is_behind = Cell::new(false);
            let may_give = |cache: &Cache| {
                is_behind.set(is_behind.get() || cache.awaits_flash());
                !is_behind.get() && !cache.has_only_stubs()
            };
            let wanted = WIDE_VALUE_BYTES.cast_signed() / 4;
            // Without success the shard makes room itself.
            let _ = self.make_room_among(&may_give, wanted, usize::MAX, held);
        }
    }

    /// Whether such a value fits once other clients' leases and values have gone.
    pub fn may_fit_later(&self, len: usize, cache: &Cache, share: ShareId) -> bool {
        cache.policy_of(share).may_lose(false) && len < self.value_bytes_max(cache, share) / 8 * 7
    }

    /// Whether a part of such a value goes on waiting.
    pub fn wait_for_shard(&self, transit: &mut Transit, now: Time) -> Denial {
        self.wait(transit, VALUE_WAIT_MS_MAX, now)
    }

    pub(super) fn wait(&self, transit: &mut Transit, ms_max: u64, now: Time) -> Denial {
        let waited_ms = now
            .0
            .saturating_sub(transit.waits_since.get_or_insert(now).0);
        if waited_ms >= STARVING_MS {
            self.starving_at.store(now.0, Relaxed);
        }
        if waited_ms < ms_max {
            return Denial::Wait;
        }
        transit.end_wait();
        Denial::Refuse
    }
}
