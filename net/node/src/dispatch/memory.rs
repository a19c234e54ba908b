//! A core's part of the memory budget: what its connections hold, and who waits for more.
//!
//! Short buffers are counted when they are filled. Anything longer asks first. While much is in transit, only one client
//! of the node goes on: if all did, none might get to its end.

use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::ShardIndex;
use fulmar_engine::Time;
use fulmar_protocol::CommandError;
use fulmar_shard::{Charge, Held, OVERDRAFT_BYTES_MAX, Shortage};

use super::halt::{Attempt, Event};
use crate::forward::frames::FrameOf;
use crate::locks::lock;
use crate::process::Process;
use crate::process::transit::{Holding, TURN_MS};

/// The budget is told when the memory of a core's connections has changed by this much.
const CHARGED_STEP_BYTES: usize = 128 * 1_024;
/// The most pages that are emptied in a turn for buffers that are filled already.
const PAGES_PER_TURN: usize = 2;
/// Beyond this fraction of the limit in transit, clients take turns.
const TRANSIT_DIVISOR: usize = 8;
/// How long a client waits for memory before its command is refused.
pub(crate) const WAIT_MS_MAX: u64 = 5_000;
/// After a wait this long, clients that hold much and make no progress are disconnected.
const STARVING_MS: u64 = 1_000;

/// The memory of one core's connections.
pub(crate) struct Memory<'n> {
    process: &'n Process,
    own: ShardIndex,
    connection_bytes: usize,
    /// The part of it that is used for other nodes.
    nodes_bytes: usize,
    /// What it was when the budget was last told.
    told_bytes: usize,
    charge: Charge,
    /// Room for buffers that are filled in this turn, and counted by its end.
    reserved: Option<Charge>,
    /// The items may have to make room.
    is_short: bool,
    /// A write fails unless its shard can get memory from the others, so their tokens must not be held.
    pub(super) is_full: bool,
    /// Clients may have to be disconnected.
    pub(crate) must_shed: bool,
}

impl<'n> Memory<'n> {
    pub(super) fn new(process: &'n Process, own: ShardIndex) -> Self {
        Self {
            process,
            own,
            connection_bytes: 0,
            nodes_bytes: 0,
            told_bytes: 0,
            charge: process.budget.charge(0),
            reserved: None,
            is_short: false,
            is_full: false,
            must_shed: false,
        }
    }

    // --- counting ---

    /// Updates the memory of one connection.
    #[inline]
    pub(crate) fn account(&mut self, before: usize, after: usize) {
        self.connection_bytes = self.connection_bytes + after - before;
        if self.connection_bytes.abs_diff(self.told_bytes) >= CHARGED_STEP_BYTES {
            self.tell_budget();
        }
    }

    /// Updates the memory that is used for other nodes.
    pub(super) fn account_nodes(&mut self, bytes: usize) {
        if bytes != self.nodes_bytes {
            self.account(self.nodes_bytes, bytes);
            self.nodes_bytes = bytes;
        }
    }

    /// Updates what a connection has in transit.
    #[cold]
    pub(crate) fn hold(&self, holding: &mut Holding, bytes: usize) {
        if bytes > 0 {
            return holding
                .charge
                .get_or_insert_with(|| self.process.budget.charge(0))
                .set_in_transit(bytes);
        }
        holding.charge = None;
        let (number, used_at) = &mut *lock(&self.process.transit.turn);
        if holding.turn.take() == Some(*number) {
            *used_at = None;
        }
    }

    /// To be called once a tick.
    pub(crate) fn tick(&mut self) {
        self.tell_budget();
    }

    fn bytes(&self) -> usize {
        let tracking = if self.own.0 == 0 {
            self.process.tracking.bytes()
        } else {
            0
        };
        self.connection_bytes + usize::try_from(tracking).unwrap_or(0)
    }

    #[cold]
    fn tell_budget(&mut self) {
        self.told_bytes = self.connection_bytes;
        self.charge.set(self.bytes());
        let counters = &self.process.thread(self.own.index()).counters;
        counters.connection_bytes.set(self.connection_bytes as u64);
        // The control thread leaves eviction to the cores.
        self.is_short = self.own.index() < self.process.cores.len();
    }

    /// Whether clients' input must be taken in small steps.
    #[inline]
    pub(crate) fn is_tight(&self) -> bool {
        self.connection_bytes - self.nodes_bytes > OVERDRAFT_BYTES_MAX / 2
    }

    /// Whether the core must not sleep.
    pub(super) fn has_work(&self) -> bool {
        self.is_short
    }

    /// Whether [`end_turn`](Self::end_turn) or the core has something to do.
    #[inline]
    pub(crate) fn needs_care(&self) -> bool {
        self.is_short || self.reserved.is_some() || self.must_shed
    }

    pub(crate) fn end_turn(&mut self) {
        self.reserved = None;
        let budget = &self.process.budget;
        self.is_short = self.is_short
            && budget.make_room(-budget.loan_bytes().cast_signed(), PAGES_PER_TURN, &mut ())
                == Err(Shortage::Shrinking);
    }

    // --- asking ---

    /// To be called before a connection's commands, while no token is held.
    #[inline]
    pub(crate) fn prepare_writes(&mut self) {
        let budget = &self.process.budget;
        budget.collect_unused(&mut ());
        if self.is_short {
            self.limit_overdraft();
        }
        self.is_full = budget.is_full();
    }

    /// Many connections can fill more buffers in one turn than the items make room for at its end.
    #[cold]
    fn limit_overdraft(&self) {
        // If nothing can be evicted, long commands are refused early instead.
        let _ = self.process.budget.limit_overdraft(&mut ());
    }

    /// What an incomplete command may hold without asking. It is less while buffers take much beyond the limit.
    pub(crate) fn free_bytes(&self) -> usize {
        match self.process.budget.overdraft_bytes() > OVERDRAFT_BYTES_MAX {
            true => Holding::FREE_BYTES / 4,
            false => Holding::FREE_BYTES,
        }
    }

    /// Makes room for `bytes` that a client's command is about to take.
    pub(crate) fn admit(
        &mut self,
        holding: &mut Holding,
        bytes: usize,
        held: &mut dyn Held,
        now: Time,
    ) -> Attempt {
        let budget = &self.process.budget;
        let (all_bytes, limit) = (budget.in_transit_bytes(), budget.limit());
        let others_bytes = all_bytes.saturating_sub(holding.bytes());
        // Those who wait keep their buffers, and these already take more than can be made up for.
        if budget.limit_overdraft(held) == Err(Shortage::Full) {
            holding.waits_since = None;
            return Err(CommandError::OutOfMemory.into());
        }
        let may_go_on = all_bytes <= limit / TRANSIT_DIVISOR
            || others_bytes <= limit / 3 && self.process.transit.take_turn(holding, now);
        match may_go_on.then(|| self.reserve(bytes, held)) {
            Some(Ok(())) => {
                holding.waits_since = None;
                Ok(())
            }
            // Nobody has anything that it could wait for.
            Some(Err(Shortage::Full)) if others_bytes == 0 => {
                holding.waits_since = None;
                Err(CommandError::OutOfMemory.into())
            }
            _ => self.wait(holding, WAIT_MS_MAX, now),
        }
    }

    /// The same for what another node sends. That delays all of its clients, so it does not wait for long.
    pub(crate) fn admit_frame(
        &mut self,
        holding: &mut Holding,
        (bytes, frame): (usize, FrameOf),
        held: &mut dyn Held,
        now: Time,
    ) -> Attempt {
        let budget = &self.process.budget;
        let reserved = match frame {
            FrameOf::WriteReply => budget.reserve_reply_part(bytes, held),
            _ if budget.in_transit_bytes() > budget.limit() / 4 => Err(Shortage::Full),
            FrameOf::Command | FrameOf::String => budget.reserve(bytes, held),
            FrameOf::ReadReply => budget.reserve_reply_part(bytes, held),
        };
        if reserved.map(|charge| self.keep(charge)).is_err() {
            // Earlier replies get a moment to leave. The wait is not ended, so the next parts don't wait again.
            let has_waited = holding
                .waits_since
                .is_some_and(|at| now.0 >= at.0 + TURN_MS);
            if matches!(frame, FrameOf::WriteReply)
                && (has_waited || budget.in_transit_bytes() == 0)
            {
                self.keep(budget.force_reply(bytes, held));
                return Ok(());
            }
            self.starve(now);
            return self.wait(holding, TURN_MS, now);
        }
        holding.waits_since = None;
        Ok(())
    }

    fn reserve(&mut self, bytes: usize, held: &mut dyn Held) -> Result<(), Shortage> {
        self.process
            .budget
            .reserve(bytes, held)
            .map(|charge| self.keep(charge))
    }

    fn keep(&mut self, charge: Charge) {
        match &mut self.reserved {
            Some(reserved) => reserved.merge(charge),
            None => self.reserved = Some(charge),
        }
    }

    /// Lets a command wait for memory, or refuses it if it has waited for `ms_max`.
    pub(crate) fn wait(&mut self, holding: &mut Holding, ms_max: u64, now: Time) -> Attempt {
        let waited_ms = now
            .0
            .saturating_sub(holding.waits_since.get_or_insert(now).0);
        if waited_ms >= STARVING_MS {
            self.starve(now);
        }
        if waited_ms >= ms_max {
            let budget = &self.process.budget;
            let (buffers_bytes, in_transit_bytes) =
                (budget.buffers_bytes(), budget.in_transit_bytes());
            tracing::debug!(
                waited_ms,
                buffers_bytes,
                in_transit_bytes,
                available_bytes = budget.available(),
                "no memory for a command"
            );
            holding.waits_since = None;
            return Err(CommandError::OutOfMemory.into());
        }
        Err(Event::Memory.into())
    }

    fn starve(&self, now: Time) {
        self.process.transit.starving_at.store(now.0, Relaxed);
    }

    // --- shedding ---

    /// Whether the buffers take more than they may for long.
    pub(crate) fn are_buffers_large(&self) -> bool {
        let budget = &self.process.budget;
        budget.buffers_bytes() > budget.limit() / 2
            || budget.overdraft_bytes() > 2 * OVERDRAFT_BYTES_MAX && !self.is_short
    }

    /// Whether clients that make no progress keep memory from others: in buffers, or as leases.
    pub(crate) fn is_blocked(&self, now: Time) -> bool {
        let Process {
            transit,
            budget,
            cores,
            ..
        } = self.process;
        let starving_at = transit.starving_at.load(Relaxed);
        let leased_bytes = || cores.iter().map(|core| core.leased_bytes()).sum::<u64>();
        starving_at > 0 && now.0 < starving_at + TURN_MS
            || leased_bytes() > budget.limit() as u64 / 4 * 3
    }

    /// Tells the other cores how much its largest client holds; true if none of theirs holds more.
    pub(crate) fn has_largest(&self, bytes: usize) -> bool {
        let largest = &self.process.transit.largest;
        largest[self.own.index()].store(bytes, Relaxed);
        largest.iter().all(|other| other.load(Relaxed) <= bytes)
    }
}
