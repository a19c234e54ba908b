//! A node's memory: one budget for the items of all shards and for all buffers.
//!
//! ```text
//! Budget --+-- each shard's limit
//!          +-- each Account ---- Charges, one for each owner
//!          +-- the clients ----- a ClientCharge for each
//!          +-- free memory, the last of which is a reserve for Claims
//! ```
//! A shard takes free memory before it evicts, and a long buffer is [reserved](Charge::reserve) before it is allocated.
//! If nothing is free, whoever needs memory makes room: the shard with the oldest items gives up pages. There is a reserve
//! only where a policy or a share's minimum keeps items. `policy.rs` has the rules.

mod balance;
mod balancer;
mod bursts;
mod charge;
mod claim;
mod clients;
mod held_changes;
mod policy;
mod records;
mod room;
mod share_balance;
mod shares;
#[cfg(test)]
mod tests;
mod transit;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU16, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use fulmar_engine::Eviction;
use fulmar_engine::limits::SHARES_MAX;

pub use self::balancer::Balancer;
pub use self::charge::{Account, Buffer, Charge};
pub use self::claim::Claim;
use self::clients::ClientBytes;
pub use self::clients::ClientCharge;
pub(crate) use self::held_changes::HeldChanges;
pub use self::policy::{
    Denial, Input, OVERDRAFT_BYTES_MAX, Purpose, SHORT_REPLY_BYTES, UNASKED_BYTES_MAX, Writes,
    share_reserve_bytes,
};
pub use self::records::RecordsCharge;
pub(crate) use self::room::limit_of;
pub use self::room::{Engines, Held, Shortage};
use self::shares::Division;
pub use self::transit::Transit;
use self::transit::Turn;

/// What stays available while a lower limit is deferred, for samples and dictionaries.
const WORKING_BYTES: isize = 6 << 20;

/// The memory of a node.
#[derive(Debug)]
pub struct Budget {
    limit: AtomicUsize,
    /// Negative while buffers are overdrawn, or after the limit was lowered.
    free: AtomicIsize,
    /// Lower limits don't hold yet, and what `free` will lose when they do.
    is_deferring: AtomicBool,
    deferred: AtomicUsize,
    accounts: [AtomicUsize; Account::ALL.len()],
    /// What long commands, replies and messages take on their way, in buffers or in shards.
    in_transit: AtomicUsize,
    /// What all shards hold back as followers, and what they have spilled as primaries.
    held_changes: [AtomicUsize; 2],
    turn: Mutex<Turn>,
    clients: Mutex<ClientBytes>,
    /// When a connection was last seen that has waited too long.
    starving_at: AtomicU64,
    /// Since when no link has found room for the reply to a write; `u64::MAX` if the last one has.
    links_paused_at: AtomicU64,
    /// Since when they wait before any reply: `u64::MAX` if they don't, and 0 if that was in vain.
    flood_began_at: AtomicU64,
    /// Until then no link waits for the memory of a read's reply, since one has just waited in vain.
    reads_refused_until: AtomicU64,
    /// When a read last went on although there was no memory for its leases.
    leased_late_at: AtomicU64,
    /// When the oldest of the reads that have asked since then began to wait.
    late_read_since: AtomicU64,
    /// Until when reads are known to wait for memory for their leases.
    leases_awaited_until: AtomicU64,
    /// What long replies have borrowed, and whether one has done so since the last tick.
    loan: AtomicUsize,
    is_loan_new: AtomicBool,
    /// The node's policy keeps some items.
    keeps_items: AtomicBool,
    /// That or a share's does.
    needs_claims: AtomicBool,
    division: Division,
    /// The address of the shares that each shard has.
    given_shares: Box<[AtomicUsize]>,
    /// A shard may have much more than it uses.
    has_unused: AtomicBool,
    /// What each shard could give back at the last tick.
    unused: Box<[AtomicUsize]>,
    /// What each shard could evict then.
    evictable: Box<[AtomicUsize]>,
    /// Which were calm when they were last seen.
    are_calm: Box<[AtomicBool]>,
    /// A shard in a burst has not got its memory from the others.
    has_burst_debt: AtomicBool,
    /// The shares that bursts have taken above their maximums.
    indebted_shares: AtomicU16,
    /// The age of each share's oldest items at the last tick.
    oldest_idle_bytes: [AtomicU64; SHARES_MAX],
    claimed: AtomicUsize,
    /// For each shard, the claims that include it.
    claims: Box<[AtomicUsize]>,
    /// Those of them whose writes were admitted, and so may use the margin.
    admitted_claims: Box<[AtomicUsize]>,
    /// What each shard may still take beyond the limit. It is not in `free`, where other claims could take it.
    credits: Box<[AtomicUsize]>,
    engines: OnceLock<Weak<dyn Engines>>,
}

impl Budget {
    /// A budget of which the shards have nothing yet.
    pub fn new(limit: usize, shards_count: usize, eviction: Eviction) -> Arc<Self> {
        Arc::new(Self {
            limit: AtomicUsize::new(limit),
            free: AtomicIsize::new(limit.cast_signed()),
            is_deferring: AtomicBool::new(false),
            deferred: AtomicUsize::new(0),
            accounts: Default::default(),
            held_changes: Default::default(),
            turn: Mutex::default(),
            clients: Mutex::default(),
            starving_at: AtomicU64::new(0),
            links_paused_at: AtomicU64::new(u64::MAX),
            flood_began_at: AtomicU64::new(u64::MAX),
            reads_refused_until: AtomicU64::new(0),
            leases_awaited_until: AtomicU64::new(0),
            leased_late_at: AtomicU64::new(0),
            late_read_since: AtomicU64::new(u64::MAX),
            in_transit: AtomicUsize::new(0),
            loan: AtomicUsize::new(0),
            is_loan_new: AtomicBool::new(false),
            keeps_items: AtomicBool::new(!eviction.may_lose(false)),
            needs_claims: AtomicBool::new(!eviction.may_lose(false)),
            division: Division::new(),
            given_shares: (0..shards_count).map(|_| AtomicUsize::new(0)).collect(),
            has_unused: AtomicBool::new(false),
            are_calm: (0..shards_count).map(|_| AtomicBool::new(true)).collect(),
            has_burst_debt: AtomicBool::new(false),
            indebted_shares: AtomicU16::new(0),
            oldest_idle_bytes: Default::default(),
            claimed: AtomicUsize::new(0),
            unused: (0..shards_count).map(|_| AtomicUsize::new(0)).collect(),
            evictable: (0..shards_count).map(|_| AtomicUsize::new(0)).collect(),
            claims: (0..shards_count).map(|_| AtomicUsize::new(0)).collect(),
            admitted_claims: (0..shards_count).map(|_| AtomicUsize::new(0)).collect(),
            credits: (0..shards_count).map(|_| AtomicUsize::new(0)).collect(),
            engines: OnceLock::new(),
        })
    }

    /// The number of shards.
    pub fn shards_count(&self) -> usize {
        self.claims.len()
    }

    /// The limit of the node.
    pub fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    /// More memory can be used at once. With less, room has to be made.
    pub fn set_limit(&self, bytes: usize) {
        let before = self.limit.swap(bytes, Relaxed);
        let change = bytes.cast_signed() - (before + self.deferred.swap(0, Relaxed)).cast_signed();
        let deferred = match self.is_deferring() {
            true => (WORKING_BYTES - self.available() - change)
                .min(-change)
                .max(0),
            false => 0,
        };
        self.deferred.fetch_add(deferred.unsigned_abs(), Relaxed);
        self.free.fetch_add(change + deferred, Relaxed);
    }

    /// While this is on, nothing is evicted for a lower limit of the node or of a share.
    pub(crate) fn set_deferring(&self, is_on: bool) {
        self.is_deferring.store(is_on, Relaxed);
        if !is_on {
            self.free
                .fetch_sub(self.deferred.swap(0, Relaxed).cast_signed(), Relaxed);
        }
    }

    pub(crate) fn is_deferring(&self) -> bool {
        self.is_deferring.load(Relaxed)
    }

    pub(crate) fn deferred_bytes(&self) -> usize {
        self.deferred.load(Relaxed)
    }

    /// Whether the node's own policy keeps some items.
    #[inline]
    pub fn keeps_items(&self) -> bool {
        self.keeps_items.load(Relaxed)
    }

    fn has_reserve(&self) -> bool {
        self.needs_claims() || self.division.has_minimums.load(Relaxed)
    }

    /// Whether writes can fail for lack of memory, so that those that belong together need a claim.
    #[inline]
    pub fn needs_claims(&self) -> bool {
        self.needs_claims.load(Relaxed)
    }

    /// The memory of one account's buffers.
    pub fn bytes_of(&self, account: Account) -> usize {
        self.accounts[account as usize].load(Relaxed)
    }

    /// The memory of all buffers.
    pub fn buffers_bytes(&self) -> usize {
        self.accounts.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }

    /// What long commands, replies and messages take on their way. It ends by itself, so it is worth waiting for.
    pub fn in_transit_bytes(&self) -> usize {
        self.in_transit.load(Relaxed)
    }

    /// What any shard or buffer can take without an eviction; negative if room has to be made.
    pub fn available(&self) -> isize {
        self.free.load(Relaxed) - (self.reserve_bytes() + self.claimed.load(Relaxed)).cast_signed()
    }

    /// The memory of buffers for which the items have yet to make room.
    pub fn overdraft_bytes(&self) -> usize {
        self.uncovered_bytes().saturating_sub(self.loan_bytes())
    }

    /// What long replies have borrowed.
    pub fn loan_bytes(&self) -> usize {
        self.loan.load(Relaxed)
    }

    fn uncovered_bytes(&self) -> usize {
        self.available()
            .min(0)
            .unsigned_abs()
            .min(self.buffers_bytes())
    }
}
