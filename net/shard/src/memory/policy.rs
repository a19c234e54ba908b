//! Who gets memory, who waits for it, and who is refused. All fractions of the limit and all waiting times stand here,
//! also those of the submodules.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use fulmar_engine::Time;
use fulmar_engine::limits::PAGE_BYTES;

use super::{Account, Budget, Charge, Held, Shortage, Transit};
use crate::Bug;

mod connections;
mod reserve;

/// Buffers may take this much for which the items have not made room yet. It is a part of the process's fixed base.
pub const OVERDRAFT_BYTES_MAX: usize = 8 << 20;
/// With this much, slow clients are disconnected.
const LARGE_OVERDRAFT_BYTES: usize = 2 * OVERDRAFT_BYTES_MAX;
/// For so little the items never make room, or a full server would evict for a client that only connects and reads.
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
/// A restart may exceed the limit by so much rather than lose protected keys. It covers one more page for each size of items.
const RESTART_EXCESS_BYTES_PER_SHARD: usize = 8 << 20;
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
    /// From another node: a command or a message.
    NodeData,
    /// Another node's reply with one stored string, which evicts like a write.
    StringReply,
    /// Its reply to any other read.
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
    /// They store nothing new, but may need this many bytes for keys that become longer. They begin while that much of the reserve
    /// is free, and at least half of its margin.
    Growing(usize),
    /// Redis allows them on a full server. They get the reserve but for its [margin](Budget::margin_bytes), and are never refused.
    Draining,
    /// They were admitted before: by a primary, before a restart, or together with others. They get all of the reserve, and are
    /// never refused.
    Admitted,
    /// They move a value, whose old place is freed at once, or they bring back what a restart must not lose. They get
    /// the whole pages among this many bytes beyond the limit, and are never refused.
    Exceeding(usize),
}

impl Writes {
    /// What they store, and how many quarters of the reserve may be in use then; `None` if they are never refused.
    pub(super) fn needs(self) -> Option<(usize, usize)> {
        match self {
            Self::Storing(bytes) => Some((bytes, 2)),
            Self::Freeing(bytes) | Self::Growing(bytes) => Some((bytes, 3)),
            Self::Draining | Self::Admitted | Self::Exceeding(_) => None,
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
            .is_none_or(|budget| budget.allows(bytes, self.bytes(), purpose, held))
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

    /// Whether a charge of `own_bytes` may grow by `bytes`.
    fn allows(
        &self,
        bytes: usize,
        own_bytes: usize,
        purpose: Purpose,
        held: &mut dyn Held,
    ) -> bool {
        let mut allows_evicting = |max| self.allows_reply(bytes, own_bytes, max, held);
        match purpose {
            Purpose::Work => self.fits_buffers(bytes),
            Purpose::Reply => allows_evicting(self.limit() / REPLY_DIVISOR),
            Purpose::Computed => allows_evicting(self.limit() / COMPUTED_DIVISOR),
            Purpose::ReplyInSteps => allows_evicting(0),
            Purpose::ReplyPart => {
                let is_modest =
                    self.buffers_bytes() < self.loan_bytes_max() + self.limit() / REPLY_DIVISOR;
                // The buffers of the link that brings the part are outside of the loan.
                let owed_max = self.loan_bytes_max() + OVERDRAFT_BYTES_MIN / 2;
                (is_modest || self.spare_bytes(0, held) > -owed_max.cast_signed())
                    && self.allows(bytes, 0, Purpose::Reply, held)
            }
            Purpose::OnlyCopy => true,
        }
    }

    fn allows_reply(
        &self,
        bytes: usize,
        own_bytes: usize,
        evicted_max: usize,
        held: &mut dyn Held,
    ) -> bool {
        // A short reply is served even while a long one has the loan. A further piece of the long one is not: the items
        // repay what exceeds the loan, so its pieces could evict them all.
        let is_short =
            bytes <= SHORT_REPLY_BYTES && own_bytes + bytes <= self.loan_bytes_max() + evicted_max;
        let lent_max = match is_short {
            true => self.uncovered_bytes_max(),
            false => self.loan_bytes_max(),
        };
        let spare = self.spare_bytes(bytes.saturating_sub(self.loan_bytes_max()), held);
        let evicted = self.buffers_bytes().saturating_sub(self.loan_bytes_max());
        let evicted_max = evicted_max.saturating_sub(evicted);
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

    /// Whether clients hold all that the replies to forwarded writes may have. Short of a flood, the links' own buffers
    /// are no reason, since a pause does not free them.
    #[inline]
    pub fn lacks_reply_room(&self) -> bool {
        self.in_transit_bytes() > self.unread_bytes_max()
            && self.unreserved_reply_room() <= SHORT_REPLY_BYTES
            || self.is_flooded()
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
        match self.is_flooded() {
            true => 0,
            false => (self.reply_room() / OFFER_DIVISOR).max(OFFER_BYTES_MIN),
        }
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

    /// Lends memory to a long reply that grows without reserving. False if it has no room for another [`SHORT_REPLY_BYTES`].
    pub fn lend_for_growth(&self, held: &mut dyn Held) -> bool {
        self.lend(self.loan_bytes_max());
        self.allows(SHORT_REPLY_BYTES + 1, 0, Purpose::Reply, held)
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

    /// The most that long replies may borrow.
    pub fn loan_bytes_max(&self) -> usize {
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
            || self.overdraft_bytes() > LARGE_OVERDRAFT_BYTES && !is_shrinking
    }

    /// Whether clients that make no progress keep memory from others: in buffers, or as leases.
    pub fn is_blocked(&self, leased_bytes: u64, now: Time) -> bool {
        let starving_at = self.starving_at.load(Relaxed);
        starving_at > 0 && now.0 < starving_at + TURN_MS
            || leased_bytes > self.limit() as u64 / 4 * 3
    }
}
