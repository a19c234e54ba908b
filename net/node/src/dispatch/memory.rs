//! A core's part of the memory budget: what its connections hold.
//!
//! Their buffers change with each request, so they don't charge the budget themselves, which all cores share. The core adds
//! them up, and charges the sum in steps.

use std::sync::atomic::Ordering::Relaxed;

use fulmar_cluster::ShardIndex;
use fulmar_engine::Time;
use fulmar_engine::limits::PAGE_BYTES;
use fulmar_shard::{Account, Charge, ClientCharge, OVERDRAFT_BYTES_MAX, Shortage};

use crate::process::Process;
use crate::process::core_handle::CoreHandle;
use crate::wire::output::OUTPUT_BYTES_MAX;

/// The budget is told when the memory of a core's connections has grown by this much.
const CHARGED_STEP_BYTES: usize = 128 * 1_024;
/// Or has shrunk by this much, which is more than the buffers that come and go in a usual turn.
const RETURNED_STEP_BYTES: usize = 512 * 1_024;
/// So much of its freed buffers may stay resident until the heap's next regular trim.
const FREED_BYTES_MAX: usize = 4 << 20;
/// While memory is tight, the input of all clients gets this fraction of the limit, and at least so much on each core.
const INPUT_DIVISOR: usize = 32;
const INPUT_BYTES_MIN: usize = OVERDRAFT_BYTES_MAX / 4;
/// The least that one client then receives at a time.
const STEP_BYTES_MIN: usize = 512;
/// Memory is tight when the buffers of a core's clients take this much.
const TIGHT_BYTES: usize = OVERDRAFT_BYTES_MAX / 2;
/// With less of the fixed base left, long commands stay in their sockets while another waits.
const HOLDING_BYTES: usize = 5 << 20;
/// With less, commands that could wait without end are refused.
const REFUSING_BYTES: usize = 3 << 20;
/// While memory is tight, all clients share this much for messages that are copied without asking.
const FEW_MESSAGES_BYTES: usize = OVERDRAFT_BYTES_MAX / 4;
/// The least that each of them gets.
const FEW_MESSAGES_BYTES_MIN: usize = 2 << 10;
/// What the copies of messages leave of the overdraft, since the mailboxes use the fixed base too.
const MESSAGES_MARGIN_BYTES: usize = OVERDRAFT_BYTES_MAX / 4 * 3;
/// The most pages that are emptied in a turn for buffers that are filled already.
const PAGES_PER_TURN: usize = 2;

/// The memory of one core's connections.
pub(crate) struct Memory<'n> {
    process: &'n Process,
    own: ShardIndex,
    connection_bytes: usize,
    /// The part of it that is used for other nodes.
    nodes_bytes: usize,
    /// What it was when the budget was last told.
    told_bytes: usize,
    /// The most that it was since freed memory was last returned to the system.
    peak_bytes: usize,
    /// Memory is tight when the clients' part is at least this.
    tight_bytes: usize,
    charge: Charge,
    /// Room for buffers that are filled in this turn, and counted by its end.
    pub(crate) reserved: Charge,
    /// The items may have to make room.
    is_short: bool,
    /// They do that later, since it would cost some of them now.
    pub(crate) is_waiting: bool,
    /// A write fails unless its shard can get memory from the others, so their tokens must not be held.
    pub(crate) is_full: bool,
    /// Clients may have to be disconnected.
    pub(crate) must_shed: bool,
    /// Writes may have to wait for flash or compression, so the input of bulk loads must stay in their sockets.
    pub(crate) holds_writers: bool,
    /// That or [`is_tight`](Self::is_tight) has become true, so the receives without a limit must be looked at.
    pub(crate) must_limit_input: bool,
    /// They were, and no tick has seen it relaxed since.
    has_limited_input: bool,
    /// Since the last tick, the messages about some evictions have taken more memory than those have freed.
    is_eviction_futile: bool,
}

impl<'n> Memory<'n> {
    pub(super) fn new(process: &'n Process, own: ShardIndex) -> Self {
        Self {
            process,
            own,
            connection_bytes: 0,
            nodes_bytes: 0,
            told_bytes: 0,
            peak_bytes: 0,
            tight_bytes: TIGHT_BYTES,
            charge: Charge::new(Account::Connections, &process.budget),
            reserved: Charge::new(Account::Connections, &process.budget),
            is_short: false,
            is_waiting: false,
            is_full: false,
            must_shed: false,
            holds_writers: process.flash.is_some(),
            must_limit_input: false,
            has_limited_input: false,
            is_eviction_futile: false,
        }
    }

    // --- counting ---

    /// Counts what a new client takes while it is idle; `None` if there is no memory for it.
    pub(crate) fn admit_client(&mut self, bytes: usize) -> Option<ClientCharge> {
        let charge = self.process.budget.admit_client(bytes)?;
        self.is_short |= self.process.budget.available() < 0;
        Some(charge)
    }

    /// Updates the memory of one connection.
    #[inline]
    pub(crate) fn account(&mut self, before: usize, after: usize) {
        self.connection_bytes = self.connection_bytes + after - before;
        if self.connection_bytes >= self.told_bytes + CHARGED_STEP_BYTES
            || self.connection_bytes + RETURNED_STEP_BYTES <= self.told_bytes
        {
            self.tell_budget();
        }
    }

    /// Updates the memory that is used for other nodes.
    pub(super) fn account_nodes(&mut self, bytes: usize) {
        if bytes != self.nodes_bytes {
            let before = std::mem::replace(&mut self.nodes_bytes, bytes);
            self.account(before, bytes);
        }
    }

    /// To be called once a tick.
    pub(crate) fn tick(&mut self) {
        // With clients in the fixed base, that has no room for a burst.
        self.tight_bytes = if self.process.budget.has_clients_in_base() {
            0
        } else {
            TIGHT_BYTES
        };
        self.has_limited_input &= self.is_tight();
        self.is_eviction_futile = false;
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
        self.peak_bytes = self.peak_bytes.max(self.told_bytes);
        if self.peak_bytes - self.told_bytes >= FREED_BYTES_MAX {
            self.peak_bytes = self.told_bytes;
            self.process.host.return_freed_memory();
        }
        self.must_limit_input |=
            self.is_tight() && !std::mem::replace(&mut self.has_limited_input, true);
        self.charge.set(self.bytes());
        self.must_shed |= self.is_crowded();
        let counters = &self.process.thread(self.own.index()).counters;
        counters.connection_bytes.set(self.connection_bytes as u64);
        // The control thread leaves eviction to the cores.
        self.is_short = self.own.index() < self.process.cores.len();
    }

    /// Whether clients' input must be taken in small steps.
    #[inline]
    pub(crate) fn is_tight(&self) -> bool {
        self.connection_bytes - self.nodes_bytes >= self.tight_bytes
    }

    /// While input is limited: the part of each of this core's connections.
    pub(crate) fn input_bytes_each(&self, connections_count: usize) -> Option<usize> {
        (self.is_tight() || self.has_limited_input).then(|| {
            let bytes = self.process.budget.limit() / INPUT_DIVISOR / self.process.cores.len();
            (bytes.max(INPUT_BYTES_MIN) / connections_count.max(1)).max(STEP_BYTES_MIN)
        })
    }

    pub(super) fn set_holds_writers(&mut self, holds: bool) {
        if !std::mem::replace(&mut self.holds_writers, holds) && holds {
            (self.must_limit_input, self.is_short) = (true, true);
        }
    }

    /// Whether over so many bytes of values have yet to go to flash for the buffers, such as those of held changes. If so, this core sees to it.
    pub(super) fn owes_room_to_flash(&mut self, bytes: usize) -> bool {
        let budget = &self.process.budget;
        let owes = self.process.flash.is_some()
            && budget.overdraft_bytes() > bytes
            && budget.can_cover_buffers();
        self.is_short |= owes;
        owes
    }

    /// Whether the core must not sleep.
    pub(super) fn has_work(&self) -> bool {
        self.is_short && !self.is_waiting
    }

    /// Whether [`end_turn`](Self::end_turn) or the core has something to do.
    #[inline]
    pub(crate) fn needs_care(&self) -> bool {
        self.is_short || self.reserved.bytes() > 0 || self.must_shed
    }

    pub(crate) fn end_turn(&mut self) {
        self.reserved.set(0);
        let budget = &self.process.budget;
        let owes = self.is_short && budget.owes_room();
        self.is_waiting = owes && self.process.flash.is_some() && budget.awaits_flash(&mut ());
        let made = (owes && !self.is_waiting).then(|| budget.cover_buffers(PAGES_PER_TURN));
        self.is_waiting |= made == Some(Err(Shortage::Busy));
        self.is_short = self.is_waiting || made == Some(Err(Shortage::Shrinking));
    }

    /// To be called before a connection's commands, while no token is held.
    #[inline]
    pub(crate) fn prepare_writes(&mut self) {
        let budget = &self.process.budget;
        budget.settle(&mut ());
        budget.collect_unused(&mut ());
        budget.repay_bursts(&mut ());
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

    /// Whether there is memory for a command that waits for an element, or for its EXEC.
    #[inline]
    pub(crate) fn can_keep_command(&self) -> bool {
        !self.is_tight() || self.has_room(REFUSING_BYTES)
    }

    /// Whether there is memory for more commands that may have to wait a while.
    pub(crate) fn can_take_commands(&self) -> bool {
        !self.is_tight() || self.has_room(HOLDING_BYTES)
    }

    #[cold]
    fn has_room(&self, bytes: usize) -> bool {
        let budget = &self.process.budget;
        budget.excess_bytes(bytes) == 0 || budget.can_cover_buffers()
    }

    // --- shedding ---

    /// Whether the buffers take more than they may for long.
    pub(crate) fn are_buffers_large(&self) -> bool {
        self.process.budget.are_buffers_large(self.is_short)
    }

    /// Whether the fixed base is used up, and this core's clients have a part in that.
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_tight() && self.process.budget.excess_bytes(0) > 0
    }

    /// So many bytes of messages may be copied for each client without asking.
    pub(crate) fn few_messages_bytes(&self) -> usize {
        match self.is_tight() {
            true => (FEW_MESSAGES_BYTES / self.process.clients.count().max(1))
                .clamp(FEW_MESSAGES_BYTES_MIN, OUTPUT_BYTES_MAX),
            false => OUTPUT_BYTES_MAX,
        }
    }

    /// Whether there is room for more copies of messages than that.
    pub(crate) fn admit_messages(&mut self, bytes: usize, may_evict: bool) -> bool {
        let (budget, mail) = (&self.process.budget, &self.process.pushes.memory);
        while budget.fits_buffers(bytes) {
            let pages_max = usize::from(may_evict && !self.is_eviction_futile) * PAGES_PER_TURN;
            let before = mail.bytes();
            let made =
                budget.make_room_for_buffers(bytes + MESSAGES_MARGIN_BYTES, pages_max, &mut ());
            if pages_max == 0 || made != Err(Shortage::Shrinking) {
                return made.is_ok();
            }
            self.is_eviction_futile = mail.bytes() > before + pages_max * PAGE_BYTES;
        }
        false
    }

    /// How much has to be freed in a crowded base, of the `held_bytes` of the clients that may be disconnected.
    pub(crate) fn bytes_to_shed(&self, held_bytes: usize) -> usize {
        self.limit_overdraft();
        match self.process.budget.excess_bytes(0) {
            0 => 0,
            excess => {
                (excess + RETURNED_STEP_BYTES).min(held_bytes.saturating_sub(TIGHT_BYTES / 2))
            }
        }
    }

    /// Whether clients that make no progress keep memory from others: in buffers, or as leases.
    pub(crate) fn is_blocked(&self, now: Time) -> bool {
        let leased_bytes = self
            .process
            .cores
            .iter()
            .map(CoreHandle::leased_bytes)
            .sum();
        self.process.budget.is_blocked(leased_bytes, now)
    }

    /// Tells the other cores how much its largest client holds; true if none of theirs holds more.
    pub(crate) fn has_largest(&self, bytes: usize) -> bool {
        let largest = &self.process.sheddable_bytes;
        largest[self.own.index()].store(bytes, Relaxed);
        largest.iter().all(|other| other.load(Relaxed) <= bytes)
    }
}
