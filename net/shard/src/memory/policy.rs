//! Who gets memory, who waits for it, and who is refused. All fractions of the limit and all waiting times stand here.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::replication::WriteKind;
use fulmar_engine::limits::PAGE_BYTES;
use fulmar_engine::{Cache, ShareId, ShareSet, Time};

use super::room::PAGES_PER_STEP;
use super::{Account, Budget, Charge, Claim, Held, Shortage, Transit};
use crate::Bug;

/// Buffers may take this much for which the items have not made room yet. It is a part of the process's fixed base.
pub const OVERDRAFT_BYTES_MAX: usize = 8 << 20;
/// For so little they never do, or a full server would evict for a client that only connects and reads.
const IGNORED_OVERDRAFT_BYTES: usize = 2 * PAGE_BYTES;
/// Shards in a [burst](super::bursts) may owe so much of the base beside the buffers.
pub(super) const BURST_DEBT_BYTES_MAX: usize = 4 << 20;
/// And a share may be so far above its maximum.
pub(super) const SHARE_DEBT_BYTES_MAX: usize = 1 << 20;
/// Long replies may take this much of the base, with one, two, or more shards. The items never make room for that.
const LOANS_BYTES_MAX: [usize; 3] = [8 << 20, 12 << 20, 16 << 20];
/// What is left of the overdraft beside a whole loan.
const OVERDRAFT_BYTES_MIN: usize = 2 << 20;
/// So much of the base is for the first few hundred clients.
pub(super) const CLIENTS_FREE_BYTES: usize = 1 << 20;
/// And so much for those for whom the items can't make room.
pub(super) const CLIENTS_BASE_BYTES_PER_SHARD: usize = 3 << 20;
/// The users have so much of the base, and so has the slow log, which needs less at its default length.
pub(super) const RECORDS_FREE_BYTES: usize = 1 << 20;
/// A reply up to this length may use the overdraft as well.
pub const SHORT_REPLY_BYTES: usize = 1 << 20;
/// The replies that are on their way evict at most this fraction of the limit.
const REPLY_DIVISOR: usize = 32;
/// And this one with the memory for computing them, which is several times as much.
const COMPUTED_DIVISOR: usize = 8;
/// A forwarded pop is first offered this fraction of the room for replies, and at least what any client may leave unsent.
const OFFER_DIVISOR: usize = 128;
const OFFER_BYTES_MIN: usize = 256 << 10;
/// How long it waits for the memory of a longer reply.
const REPLY_WAIT_MS_MAX: u64 = 2_000;
/// So many copies of a part of a reply can exist on its way.
const PART_COPIES: usize = 4;
/// The reserve is this fraction of the limit, within these bounds.
const RESERVE_DIVISOR: usize = 32;
const RESERVE_BYTES: (usize, usize) = (2 << 20, 64 << 20);
/// This fraction of it is kept from [`Writes::Draining`], and at least what SWAPDB can take without asking.
const MARGIN_DIVISOR: usize = 8;
const MARGIN_BYTES_MIN: usize = 2 * PAGE_BYTES;
/// The reserve of a share is this fraction of its maximum, within the same bounds.
const SHARE_RESERVE_DIVISOR: usize = 16;
/// With less free memory, a connection's next commands may use it up.
pub(super) const FULL_BYTES: isize = 2 << 20;
/// A connection may have this much in transit without asking.
pub const UNASKED_BYTES_MAX: usize = 64 << 10;
/// A value of this length displaces the oldest items of the node, not those of its shard, in steps of a quarter of it.
const WIDE_VALUE_BYTES: usize = 1 << 20;
/// A client loses its turn when it has not used it for this long. A link waits no longer, since it delays many clients.
pub(super) const TURN_MS: u64 = 200;
/// How long a client's command waits for memory, and how long a part of a value waits for room in its shard.
const WAIT_MS_MAX: u64 = 5_000;
const VALUE_WAIT_MS_MAX: u64 = 2_000;
/// After a wait this long, clients that hold much and make no progress are disconnected.
const STARVING_MS: u64 = 1_000;

/// What a buffer is for. A reply evicts very little, since a mistaken count must not empty the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To store something or to compute a short reply. This evicts like any write.
    Work,
    /// A reply: it gets what is free, then the loan, and then a little of the items' memory.
    Reply,
    /// A reply, and the copies from which it is computed, as by a union or a sort. It may evict more than other replies.
    Computed,
    /// A reply that can be sent while it is read instead, and so evicts nothing.
    ReplyInSteps,
    /// The next part of a reply whose length is not known.
    ReplyPart,
    /// The only copy of what has just left a shard, such as the reply of a pop. It is never refused.
    OnlyCopy,
}

impl Purpose {
    /// The purpose of a copy for a command whose reply may or may not grow with it.
    pub fn work_if(is_reply_short: bool) -> Self {
        if is_reply_short {
            Self::Work
        } else {
            Self::Computed
        }
    }
}

/// What is arriving on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// A client's long command.
    Command,
    /// From another node: a command, a message, or one stored string.
    NodeData,
    /// Another node's reply to a read.
    ReadReply,
    /// Another node's reply to a write.
    WriteReply,
}

/// Writes that belong together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    /// They store this many bytes, and get half of the reserve beside these.
    Storing(usize),
    /// They free memory before they store this many bytes, and get a quarter of the reserve.
    Freeing(usize),
    /// Redis allows them on a full server. They get the reserve but for its [margin](Budget::margin_bytes), and are never refused.
    Draining,
    /// They were admitted before: by a primary, before a restart, or together with others. They get all of the reserve, and are
    /// never refused.
    Admitted,
    /// They move a value, whose old place is freed at once. They get the whole pages among this many bytes beyond the limit, and
    /// are never refused.
    Moving(usize),
}

impl Writes {
    /// What they store, and how many quarters of the reserve may be in use then; `None` if they are never refused.
    pub(super) fn needs(self) -> Option<(usize, usize)> {
        match self {
            Self::Storing(bytes) => Some((bytes, 2)),
            Self::Freeing(bytes) => Some((bytes, 3)),
            Self::Draining | Self::Admitted | Self::Moving(_) => None,
        }
    }
}

/// The reserve of a share with this maximum, in a node with this limit.
pub fn share_reserve_bytes(bytes_max: usize, limit: usize) -> usize {
    bounded_reserve(bytes_max / SHARE_RESERVE_DIVISOR, limit)
}

fn bounded_reserve(bytes: usize, limit: usize) -> usize {
    bytes.clamp(RESERVE_BYTES.0, RESERVE_BYTES.1).min(limit / 8)
}

fn sum(of_shards: &[AtomicUsize]) -> usize {
    of_shards.iter().map(|bytes| bytes.load(Relaxed)).sum()
}

/// Why a connection does not get memory now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// The connection is to ask again soon.
    Wait,
    /// Its command fails.
    Refuse,
}

impl Charge {
    /// Whether so much could be reserved, if room is made.
    pub(crate) fn may_reserve(&self, bytes: usize, purpose: Purpose, held: &mut dyn Held) -> bool {
        self.budget
            .as_ref()
            .is_none_or(|budget| budget.allows(bytes, purpose, held))
    }

    /// Adds the memory of a buffer that is about to be allocated, and makes room for it.
    ///
    /// # Errors
    /// There is no room now, and the charge is unchanged.
    pub fn reserve(
        &mut self,
        bytes: usize,
        purpose: Purpose,
        held: &mut dyn Held,
    ) -> Result<(), Shortage> {
        match self.may_reserve(bytes, purpose, held) {
            true => self.reserve_allowed(bytes, purpose, held),
            false => Err(Shortage::Full),
        }
    }

    /// The same for a part of what [`may_reserve`](Self::may_reserve) has allowed.
    pub(crate) fn reserve_allowed(
        &mut self,
        bytes: usize,
        purpose: Purpose,
        held: &mut dyn Held,
    ) -> Result<(), Shortage> {
        let (Some(budget), before) = (self.budget.clone(), self.bytes()) else {
            return Ok(());
        };
        if purpose != Purpose::Work {
            budget.lend(bytes);
        }
        // Counted first, so that two callers can't get the same free memory.
        self.set(before + bytes);
        match budget.limit_overdraft(held) {
            Err(_) if purpose == Purpose::OnlyCopy => Ok(()),
            made => made.inspect_err(|_| self.set(before)),
        }
    }
}

impl Budget {
    // --- buffers ---

    /// Whether the buffers may grow by so much, even if items must be evicted for that.
    pub fn fits_buffers(&self, bytes: usize) -> bool {
        self.buffers_bytes().saturating_add(bytes) <= self.buffers_bytes_max()
    }

    /// Whether a command may wait that takes so much meanwhile. Its wait may have no end, so it gets less than other buffers.
    pub fn fits_blocked(&self, bytes: usize) -> bool {
        bytes <= SHORT_REPLY_BYTES
            || self.buffers_bytes() + bytes <= (self.limit() / 4).max(OVERDRAFT_BYTES_MAX)
    }

    fn buffers_bytes_max(&self) -> usize {
        (self.limit() / 4 * 3).max(OVERDRAFT_BYTES_MAX)
    }

    fn allows(&self, bytes: usize, purpose: Purpose, held: &mut dyn Held) -> bool {
        match purpose {
            Purpose::Work => self.fits_buffers(bytes),
            Purpose::Reply => self.allows_reply(bytes, self.limit() / REPLY_DIVISOR, held),
            Purpose::Computed => self.allows_reply(bytes, self.limit() / COMPUTED_DIVISOR, held),
            Purpose::ReplyInSteps => self.allows_reply(bytes, 0, held),
            Purpose::ReplyPart => {
                let is_modest =
                    self.buffers_bytes() < self.loan_bytes_max() + self.limit() / REPLY_DIVISOR;
                // The buffers of the link that brings the part are outside of the loan.
                let owed_max = self.loan_bytes_max() + OVERDRAFT_BYTES_MIN / 2;
                (is_modest || self.spare_bytes(0, held) > -owed_max.cast_signed())
                    && self.allows(bytes, Purpose::Reply, held)
            }
            Purpose::OnlyCopy => true,
        }
    }

    fn allows_reply(&self, bytes: usize, evicted_max: usize, held: &mut dyn Held) -> bool {
        let spare = self.spare_bytes(bytes.saturating_sub(self.loan_bytes_max()), held);
        let evicted = self.buffers_bytes().saturating_sub(self.loan_bytes_max());
        let evicted_max = evicted_max.saturating_sub(evicted);
        // A short reply is served even while a long one has the loan.
        let lent_max = match bytes {
            ..=SHORT_REPLY_BYTES => self.uncovered_bytes_max(),
            _ => self.loan_bytes_max(),
        };
        let fits = bytes <= (lent_max + evicted_max).saturating_add_signed(spare);
        if !fits && Bug::EvictsForLongReply.is_on() {
            let _ = self.make_room(self.limit().cast_signed(), usize::MAX, held);
        }
        fits
    }

    /// About the longest reply that could be reserved now. This asks no shard.
    pub fn reply_room(&self) -> usize {
        self.loan_bytes_max()
            .saturating_add_signed(self.obtainable_bytes(self.limit() / REPLY_DIVISOR))
            .max(SHORT_REPLY_BYTES)
    }

    /// How long this node's own part of a read from several nodes may be. It may evict, also for the copy that merges the parts.
    pub fn gathered_reply_room(&self) -> usize {
        let left_bytes = self
            .buffers_bytes_max()
            .saturating_sub(self.buffers_bytes());
        self.reply_room().max(left_bytes) / 2
    }

    /// How long the reply to a forwarded write may be, if nothing can be reserved for it.
    pub fn unreserved_reply_room(&self) -> usize {
        if !self.has_many_unread_replies() {
            return self.reply_room();
        }
        // Only free memory, also for the reply's copy. Otherwise each reply would evict the room for the next.
        (self.obtainable_bytes(0).max(0).unsigned_abs() / 2).max(SHORT_REPLY_BYTES)
    }

    /// Whether clients hold all that the replies to forwarded writes may have. The links' own buffers are no reason, since a
    /// pause does not free them.
    #[inline]
    pub fn lacks_reply_room(&self) -> bool {
        self.in_transit_bytes() > self.unread_bytes_max()
            && self.unreserved_reply_room() <= SHORT_REPLY_BYTES
    }

    /// Whether a forwarded write may go on waiting for that to end.
    pub fn may_await_reply_room(&self, transit: &mut Transit, now: Time) -> bool {
        self.wait(transit, REPLY_WAIT_MS_MAX, now) == Denial::Wait
    }

    /// What unread replies may take before a full node pauses its links.
    fn unread_bytes_max(&self) -> usize {
        (self.limit() / REPLY_DIVISOR).max(self.loan_bytes_max() / 2)
    }

    /// How long the reply to a forwarded pop may be without a reservation.
    pub fn reply_offer(&self) -> usize {
        (self.reply_room() / OFFER_DIVISOR).max(OFFER_BYTES_MIN)
    }

    /// Reserves the memory for a longer one, whose command has waited for that this long.
    ///
    /// # Errors
    /// There is no room now.
    pub fn admit_reply(
        self: &Arc<Self>,
        bytes: usize,
        waited_ms: u64,
        held: &mut dyn Held,
    ) -> Result<Charge, Denial> {
        let mut charge = Charge::new(Account::Connections, self);
        match charge.reserve(bytes, Purpose::Reply, held) {
            Ok(()) => Ok(charge),
            Err(_) if waited_ms >= REPLY_WAIT_MS_MAX => Err(Denial::Refuse),
            // Earlier replies may leave.
            Err(_) if bytes <= self.reply_room() + self.buffers_bytes() => Err(Denial::Wait),
            Err(_) => Err(Denial::Refuse),
        }
    }

    /// Lends memory to a reply whose buffers come and go, so that they evict nothing. Returns how long one of its parts may be.
    pub fn lend_for_parts(&self) -> usize {
        self.lend(self.loan_bytes_max());
        let room = self
            .loan_bytes_max()
            .saturating_add_signed(self.obtainable_bytes(0));
        room.max(SHORT_REPLY_BYTES) / PART_COPIES
    }

    /// How much a node keeps of deleted collections whose replies are still being sent.
    pub(super) fn kept_trees_bytes_max(&self) -> usize {
        self.limit() / 3
    }

    /// What would be available after evicting at most so much, going by the last tick.
    fn obtainable_bytes(&self, evicted_max: usize) -> isize {
        let evictable = if self.has_reserve() {
            sum(&self.evictable)
        } else {
            usize::MAX
        };
        self.available()
            .saturating_add_unsigned(evictable.min(evicted_max) + sum(&self.unused))
    }

    fn lend(&self, bytes: usize) {
        if self.available() < (bytes + self.loan_bytes_max()).cast_signed() && bytes > 0 {
            // A reply's buffer is somewhat larger than estimated.
            let loan = (self.uncovered_bytes() + 2 * bytes).min(self.loan_bytes_max());
            self.is_loan_new.store(true, Relaxed);
            self.loan.fetch_max(loan, Relaxed);
        }
    }

    /// Ends the loans of the replies that were sent. To be called once a tick.
    pub(crate) fn settle_loan(&self) {
        if !self.is_loan_new.swap(false, Relaxed) {
            self.loan.fetch_min(self.uncovered_bytes(), Relaxed);
        }
    }

    fn loan_bytes_max(&self) -> usize {
        LOANS_BYTES_MAX[self.shards_count().clamp(1, LOANS_BYTES_MAX.len()) - 1]
    }

    /// The bound on the loan and the overdraft together. The reserve adds to it, since it is mostly unused.
    fn uncovered_bytes_max(&self) -> usize {
        self.loan_bytes_max() + OVERDRAFT_BYTES_MIN + self.reserve_bytes().min(RESERVE_BYTES.0)
    }

    /// Whether the items have to make room, for buffers or for a lower limit.
    pub fn owes_room(&self) -> bool {
        self.available() < -(self.loan_bytes() + IGNORED_OVERDRAFT_BYTES).cast_signed()
    }

    fn overdraft_bytes_max(&self) -> usize {
        OVERDRAFT_BYTES_MAX.min(self.uncovered_bytes_max() - self.loan_bytes())
    }

    /// Whether a page would be free without the buffers that may be overdrawn.
    pub(super) fn lacks_only_for_buffers(&self) -> bool {
        let bytes = (self.buffers_bytes()).min(self.overdraft_bytes_max() + self.loan_bytes());
        self.available() + bytes.cast_signed() >= PAGE_BYTES.cast_signed()
    }

    /// Makes room for the buffers beyond [`OVERDRAFT_BYTES_MAX`].
    ///
    /// # Errors
    /// There is none now.
    pub fn limit_overdraft(&self, held: &mut dyn Held) -> Result<(), Shortage> {
        match self.overdraft_bytes() <= self.overdraft_bytes_max() {
            true => Ok(()),
            false => self.make_room_for_buffers(0, usize::MAX, held),
        }
    }

    /// Makes room for so many more bytes of buffers, which may use the overdraft.
    ///
    /// # Errors
    /// There is none, even after `pages_max` pages were emptied.
    pub fn make_room_for_buffers(
        &self,
        bytes: usize,
        pages_max: usize,
        held: &mut dyn Held,
    ) -> Result<(), Shortage> {
        let allowed = self.overdraft_bytes_max() + self.loan_bytes();
        // After the limit was lowered, the items owe more than the buffers.
        let owed = self.available().min(0) + self.uncovered_bytes().cast_signed();
        let wanted = owed + bytes.cast_signed() - allowed.cast_signed();
        self.make_room(wanted, pages_max, held)
    }

    // --- connections ---

    /// Whether the limit has room for another client of `bytes`, beside those that take `taken`.
    pub(super) fn fits_client(&self, bytes: usize, taken: usize) -> bool {
        taken + bytes <= self.limit() / 2
            && self.obtainable_bytes(self.limit()) >= bytes.cast_signed()
    }

    /// Whether the users or the slow log may grow by `more`, to `bytes`.
    pub(super) fn fits_records(&self, more: usize, bytes: usize) -> bool {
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
            Input::NodeData | Input::ReadReply if self.in_transit_bytes() > self.limit() / 4 => {
                Err(Shortage::Full)
            }
            Input::NodeData => charge.reserve(bytes, Purpose::Work, held),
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
        Err(self.wait(transit, TURN_MS, now))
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
            && self.allows(bytes, Purpose::Work, held)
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
    pub(super) fn may_lease_late(&self, transit: &Transit, now: Time) -> bool {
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

    fn wait(&self, transit: &mut Transit, ms_max: u64, now: Time) -> Denial {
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

    // --- signs of too many buffers ---

    /// Whether replies should lease all values that they can.
    pub(crate) fn has_many_buffers(&self) -> bool {
        self.buffers_bytes() > self.limit() / 8
    }

    /// Whether another node's reply to a write may evict nothing more.
    pub fn has_many_unread_replies(&self) -> bool {
        self.bytes_of(Account::Messages) > self.limit() / 4 + self.loan_bytes_max()
    }

    fn is_overdrawn(&self) -> bool {
        self.overdraft_bytes() > OVERDRAFT_BYTES_MAX
    }

    /// Whether the buffers take more than they may for long. `is_shrinking`: the items are still making room.
    pub fn are_buffers_large(&self, is_shrinking: bool) -> bool {
        self.buffers_bytes() > self.limit() / 2
            || self.overdraft_bytes() > 2 * OVERDRAFT_BYTES_MAX && !is_shrinking
    }

    /// Whether clients that make no progress keep memory from others: in buffers, or as leases.
    pub fn is_blocked(&self, leased_bytes: u64, now: Time) -> bool {
        let starving_at = self.starving_at.load(Relaxed);
        starving_at > 0 && now.0 < starving_at + TURN_MS
            || leased_bytes > self.limit() as u64 / 4 * 3
    }

    // --- the reserve ---

    /// Lets the held shards use the reserve; `None` if memory might still run out between the writes.
    pub fn claim(self: &Arc<Self>, writes: Writes, held: &mut dyn Held) -> Option<Claim> {
        self.claim_in(ShareSet::EMPTY, writes, held)
    }

    /// The same for writes that must also fit these shares.
    pub fn claim_in(
        self: &Arc<Self>,
        shares: ShareSet,
        writes: Writes,
        held: &mut dyn Held,
    ) -> Option<Claim> {
        match writes {
            Writes::Moving(bytes) => Some(self.overdraw(bytes, held)),
            Writes::Draining => Some(self.overdraw(0, held)),
            Writes::Admitted => Some(self.claim_all(held)),
            // The second is so within a transaction or a script.
            _ if !self.needs_claims() || self.is_claimed(held) => Some(Claim::default()),
            _ => self.try_claim(shares, writes, held),
        }
    }

    /// A claim for writes whose shards are not held yet. It lasts longer than others, so it is only given while much is free.
    pub fn claim_ahead(self: &Arc<Self>, bytes: usize) -> Option<Claim> {
        let spare_bytes = FULL_BYTES.max((self.limit() / RESERVE_DIVISOR).cast_signed());
        (self.available() > bytes.cast_signed() + spare_bytes)
            .then(|| self.claim(Writes::Storing(bytes), &mut ()))?
    }

    /// Whether the next writes may find no memory, since little is free in the node or in a share, and some items can't be evicted.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.needs_claims() && (self.is_node_full() || self.division.has_full_share())
    }

    /// The same, whatever the shares have.
    #[inline]
    pub fn is_node_full(&self) -> bool {
        self.keeps_items() && !self.has_spare_memory()
    }

    /// Whether the next writes find free memory in the node, without evictions.
    #[inline]
    pub fn has_spare_memory(&self) -> bool {
        self.available() >= FULL_BYTES
    }

    /// Whether so much of the reserve is in use that nothing new may be stored, not even in gaps of the pages that came
    /// from it. Otherwise producers would keep these pages, until consumers can't work.
    pub fn is_reserve_low(&self, shares: ShareSet, held: &mut dyn Held) -> bool {
        let least = self.middle_of_reserve() - self.claimed.load(Relaxed).cast_signed();
        self.may_refuse(shares)
            && self.make_room(least, PAGES_PER_STEP, held) == Err(Shortage::Full)
            || !self.is_claimed(held) && !self.admits(Writes::Storing(0), shares, held)
    }

    /// The kinds of writes that a replica takes in a share. Compound and moving ones end where they end for its own clients.
    pub(crate) fn writes_as_replica(&self, share: ShareId, held: &mut dyn Held) -> WriteKind {
        if !self.is_full() {
            return WriteKind::Storing;
        }
        // Where the node can evict, replicated writes exceed the maximums.
        let shares = ShareSet::from_iter(self.keeps_items().then_some(share));
        let mut fits = |quarters: usize, writes| {
            !self.needs_more_reserve(self.reserve_bytes() / 4 * quarters, held)
                && self.admits(writes, shares, held)
        };
        // Single commands get a quarter of the reserve, since the same keys never take quite the same memory at a replica.
        if fits(1, Writes::Storing(self.shares()[share].reserve_bytes / 4)) {
            WriteKind::Storing
        } else if fits(2, Writes::Storing(0)) {
            WriteKind::Compound
        } else if fits(3, Writes::Freeing(0)) {
            WriteKind::Moving
        } else {
            WriteKind::Draining
        }
    }

    /// About how much they can store before half of the reserve is used. `cache` is one of the node's engines.
    pub(crate) fn bytes_as_replica(&self, share: ShareId, cache: &Cache) -> usize {
        let mut free = self.obtainable_bytes(self.limit()) - self.middle_of_reserve();
        if self.keeps_items() && !cache.policy_of(share).may_lose(true) {
            let spare = cache.unused_bytes() - cache.free_bytes();
            let above = spare + cache.shares()[share].reserve_bytes / 2;
            free = free.min(self.room_in(share).saturating_add_unsigned(above));
        }
        free.max(0).unsigned_abs().max(UNASKED_BYTES_MAX)
    }

    /// Whether the items take more of the reserve than this, and can't give it back.
    fn needs_more_reserve(&self, used_max: usize, held: &mut dyn Held) -> bool {
        let least = -(used_max + self.passing_bytes()).cast_signed();
        self.available() < least
            && !self.awaits_flash(held)
            && match self.make_room(least, PAGES_PER_STEP, held) {
                Ok(()) | Err(Shortage::Shrinking) => false,
                Err(Shortage::Busy) => {
                    self.available()
                        .saturating_add_unsigned(sum(&self.evictable))
                        < least
                }
                Err(Shortage::Full) => true,
            }
    }

    /// Whether the items alone take more than the present writes of a shard may use, and can give nothing back now.
    pub(crate) fn is_exceeded(&self, place: usize, held: &mut dyn Held) -> bool {
        let usable_bytes = self.reserve_bytes() - self.withheld_bytes(place);
        let least = usable_bytes + self.passing_bytes() + self.claimed.load(Relaxed);
        self.needs_claims()
            && (self.make_room(-least.cast_signed(), PAGES_PER_STEP, held))
                .is_err_and(|shortage| shortage != Shortage::Shrinking)
    }

    /// The memory that is kept for writes which must not fail on a full server.
    pub fn reserve_bytes(&self) -> usize {
        if self.has_reserve() {
            bounded_reserve(self.limit() / RESERVE_DIVISOR, self.limit())
        } else {
            0
        }
    }

    /// The last part of the reserve, which only admitted writes get. The same keys never take quite the same memory at a
    /// replica or after a restart.
    pub fn margin_bytes(&self) -> usize {
        let bytes = self.reserve_bytes();
        (bytes / MARGIN_DIVISOR)
            .max(MARGIN_BYTES_MIN)
            .min(bytes / 4)
    }

    /// The part of the reserve that the present writes of a shard don't get even with a claim.
    pub(super) fn withheld_bytes(&self, place: usize) -> usize {
        match self.admitted_claims[place].load(Relaxed) {
            0 => self.margin_bytes(),
            _ => 0,
        }
    }

    /// Whether the items take more than half of the reserve.
    pub(crate) fn is_deep_in_reserve(&self) -> bool {
        self.available() < self.middle_of_reserve()
    }

    /// What is available when the items take half of the reserve.
    fn middle_of_reserve(&self) -> isize {
        -(self.reserve_bytes() / 2 + self.passing_bytes()).cast_signed()
    }

    /// The buffers that must not decide whether a write fails, since they come and go.
    pub(super) fn passing_bytes(&self) -> usize {
        self.buffers_bytes()
            .min(OVERDRAFT_BYTES_MAX + self.loan_bytes())
    }
}
