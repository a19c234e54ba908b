//! All reasons for which a checker lets something pass, each with the sentence of the docs that allows it.
//!
//! A checker first finds a violation, and then asks whether an excuse covers that [`Case`]. Each use is counted.

use std::ops::Range as Span;

use fulmar_cluster::Range;

use super::timeline::Timeline;
use super::{Verdict, Violation};

macro_rules! excuses {
    ($($name:ident: $page:literal, $sentence:literal;)*) => {
        /// A documented limit of a promise.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Excuse {
            $(#[doc = $sentence] $name,)*
        }

        impl Excuse {
            /// Each excuse, a page of `docs/`, and the words there that allow it.
            pub const ALL: &[(Self, &str, &str)] = &[$((Self::$name, $page, $sentence),)*];
        }
    };
}

excuses! {
    Failover: "internals/cluster.md", "A failover loses the writes that the replica lacks.";
    LostRange: "tasks/cluster.md", "`lost` counts ranges that had no complete copy";
    IncompleteCopy: "internals/cluster.md", "The range counts as lost in the last three cases, even if a late copy brings its keys back.";
    SpareCopy: "tasks/layouts.md", "the cluster may finish the move and delete the copy on the old node";
    OtherSide: "tasks/cluster.md", "the branch's writes are discarded when the partition heals";
    OldSnapshot: "tasks/back-up.md", "it brings back values and locks that were deleted since";
    Invalidated: "guarantees.md", "The key is dropped even if the side with the quorum has written it since";
    ProtectedKey: "guarantees.md", "All these keys keep the values that they have on the side with the quorum.";
    LateCopy: "tasks/back-up.md", "Late keys come back one by one, so a transaction may be restored in part.";
    NoMerges: "internals/merges.md", "Below format level 4 nothing is merged";
    Evicted: "guarantees.md", "Each node evicts independently";
    FailedStore: "reference/memcached.md", "a `set` that fails for lack of memory removes the key's old value";
    FailedGuardStore: "reference/guard.md", "Another caller may also be chosen if the first one fails to store its value for lack of memory.";
    FullMemory: "reference/memory.md", "Writes that need memory get `OOM`.";
    UsedUpReserve: "reference/memory.md", "and the like use the reserve, and get `OOM` only when the reserve is used up";
    LongReply: "reference/memory.md", "`OOM`, and nothing is removed; ask for less at a time";
    FullDisk: "tasks/back-up.md", "or if the disk stalls for 30 s. Each failure is logged with its cause.";
    Unavailable: "reference/differences.md", "If the command has not reached its keys after 3 s, it gets `TRYAGAIN`.";
    SlowHandOver: "internals/cluster.md", "clients get TRYAGAIN within 3 s while the pause continues";
    MovingKeys: "reference/commands.md", "gets `TRYAGAIN` if nodes join or leave, or ranges move, during that transaction";
    UnknownOutcome: "internals/cluster.md", "no primary of its range can be reached within its 3 s";
    PartialWrite: "reference/differences.md", "also gets `ERR outcome is unknown` if only some of those nodes execute it";
    Overtaken: "internals/cluster.md", "If its client has meanwhile written to the same key, it fails instead";
    LongReceipt: "internals/cluster.md", "its reply is longer than 16 KiB";
    RefusedRepeat: "internals/cluster.md", "may or may not have survived a failover, and its repetition is refused";
    LateWrite: "reference/differences.md", "Such a write may still be executed later, even after writes that the client sends on its new connection.";
    NoReceipts: "internals/cluster.md", "Below format level 3 there are no receipts";
    BusyScript: "reference/scripts.md", "commands that need the script's shards get `BUSY`";
    EndedScript: "reference/scripts.md", "a script gets only one second instead of `--script-time-limit`: if it is delaying a failover, or if its server is stopping";
    BusyNode: "internals/cluster.md", "Their forwarded commands and connections then wait for it.";
    SharedLink: "internals/cluster.md", "Reads go on, unless they share a [connection between nodes]";
    StalledNode: "internals/cluster.md", "it executes nothing until there is new contact";
    FailingPipeline: "reference/differences.md", "together, they add at most 0.3 s per destination node";
    LapsedReservation: "reference/differences.md", "If a node takes too long to check its keys, `EXEC` gets `TRYAGAIN`.";
    LaggingReplica: "internals/cluster.md", "nobody waits for it until it answers again, so the bound does not hold for it";
    SlowLink: "internals/cluster.md", "A burst that is already confirmed takes as long as the link needs for it";
    Unconfirmed: "tasks/confirm.md", "writes are refused after a node fails, until a new replica has all the range's keys";
    FullReplica: "reference/memory.md", "If the replica is full and can evict nothing, it stops acknowledging the primary's writes to that range.";
    LostMessage: "reference/differences.md", "`PUBLISH` and `SPUBLISH` reach all reachable nodes";
    OldFormatLevel: "tasks/upgrade.md", "scans may miss keys that move";
    LateRights: "tasks/secure.md", "Other nodes get them when they return.";
    LateInvalidation: "reference/differences.md", "may have missed changes, so it too invalidates the keys that its clients have read";
    ClockJump: "reference/types.md", "Unlike keys, fields expire early or late if someone changes the system clock.";
    ShiftedSnapshot: "tasks/back-up.md", "If the system clock is changed between saving and loading, the TTLs shift.";
    JobOnItsWay: "tasks/queues.md", "a job that was on its way from that node to a worker is lost";
}

/// What an excuse has to cover: some keys, as seen through some nodes, for some time.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    /// `None`: it concerns all keys, as FLUSHALL does.
    pub(crate) keys: Option<Vec<String>>,
    /// The machines to which its clients are connected, as bits.
    pub(crate) machines: u16,
    pub(crate) span: Span<u64>,
}

impl Case {
    pub(crate) fn of_key(key: &str, span: Span<u64>) -> Self {
        Self {
            keys: Some(vec![key.to_owned()]),
            machines: 0,
            span,
        }
    }

    pub(crate) fn of_machine(machine: usize, span: Span<u64>) -> Self {
        Self {
            keys: Some(Vec::new()),
            machines: 1 << machine,
            span,
        }
    }

    pub(crate) fn through(mut self, machine: usize) -> Self {
        self.machines |= 1 << machine;
        self
    }

    /// The same from an earlier time on.
    pub(super) fn extended(&self, us: u64) -> Self {
        Self {
            span: self.span.start.saturating_sub(us)..self.span.end,
            ..self.clone()
        }
    }

    pub(super) fn ranges(&self) -> Vec<Range> {
        match &self.keys {
            Some(keys) => keys.iter().map(|key| Range::of(key.as_bytes())).collect(),
            None => Range::all().collect(),
        }
    }
}

impl Timeline {
    /// Returns `applies`, and counts the excuse if it does.
    pub(crate) fn excuse(&self, excuse: Excuse, case: &Case, applies: bool) -> bool {
        if applies {
            tracing::debug!("excused by {excuse:?}: {case:?}");
            *self.tally.borrow_mut().excused.entry(excuse).or_default() += 1;
        }
        applies
    }

    /// Whether the keys may lack writes of that time.
    pub(crate) fn excuses_loss(&self, case: &Case) -> bool {
        self.excuse(Excuse::Evicted, case, self.was_evicted(case))
            || self.excuse(Excuse::Invalidated, case, self.was_invalidated(case))
            || self.excuse(Excuse::Failover, case, self.has_failed_over(case))
    }

    /// Whether something that should take `us_max` may take `us`, since its nodes were busy or did not run.
    pub(crate) fn excuses_delay(&self, case: &Case, us: u64, us_max: u64) -> bool {
        let running_us = us.saturating_sub(self.stalled_us(case));
        self.excuse(Excuse::StalledNode, case, running_us <= us_max)
            || self.excuse(
                Excuse::BusyNode,
                case,
                running_us <= us_max + self.busy_us(case),
            )
            || self.excuse(
                Excuse::SharedLink,
                case,
                running_us <= us_max + self.held_back_us(case),
            )
    }

    /// Lets a violation pass if its keys may lack writes.
    pub(crate) fn unless_lost(&self, verdict: Verdict, case: &Case) -> Verdict {
        verdict
            .or_else(|violation: Violation| self.excuses_loss(case).then_some(()).ok_or(violation))
    }
}
